//! Why link rules could not be applied, verified or lifted.

use std::time::Duration;

use firedrill_backend::{BackendError, Direction, LinkId};
use firedrill_core::base::millis;

#[derive(Debug, thiserror::Error)]
pub(crate) enum LinkError {
    #[error(transparent)]
    Backend(#[from] BackendError),
    #[error("{link} {direction:?}: the link is cut, but a probe byte arrived after {:.1} ms", millis(*.took))]
    NotCut {
        link: LinkId,
        direction: Direction,
        took: Duration,
    },
    #[error(
        "{link} {direction:?}: a probe of {bytes} bytes took {:.1} ms, less than the required {:.1} ms",
        millis(*.took),
        millis(*.required)
    )]
    TooFast {
        link: LinkId,
        direction: Direction,
        bytes: usize,
        took: Duration,
        required: Duration,
    },
    #[error(
        "{link} {direction:?}: a probe of {bytes} bytes did not arrive within {timeout:?}, although the expected \
         delay is only {:.1} ms",
        millis(*.expected)
    )]
    ProbeLost {
        link: LinkId,
        direction: Direction,
        bytes: usize,
        timeout: Duration,
        expected: Duration,
    },
    #[error("none of {sent} probe bytes was lost")]
    NoLoss { sent: usize },
    #[error("no probe passed on {} after the heal", .directions.join(", "))]
    StillBlocked { directions: Vec<String> },
}
