//! Why link rules could not be applied, verified or lifted.

use std::time::Duration;

use firedrill_backend::{BackendError, Direction, LinkId};

#[derive(Debug, thiserror::Error)]
pub(crate) enum LinkError {
    #[error(transparent)]
    Backend(#[from] BackendError),
    #[error("{0} {1:?}: {2}")]
    Probe(LinkId, Direction, #[source] ProbeError),
    #[error("none of {sent} probe bytes was lost")]
    NoLoss { sent: usize },
    #[error("no probe passed on {} after the heal", .directions.join(", "))]
    StillBlocked { directions: Vec<String> },
}

/// How a probe contradicts a rule, which delays it by at least `least`.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ProbeError {
    #[error("the link is cut, but a probe byte arrived after {0:.1?}")]
    NotCut(Duration),
    #[error("a probe of {bytes} bytes took {took:.1?}, less than the required {least:.1?}")]
    TooFast {
        bytes: usize,
        took: Duration,
        least: Duration,
    },
    #[error(
        "a probe of {bytes} bytes did not arrive within {timeout:?}, although the expected delay is only {least:.1?}"
    )]
    Lost {
        bytes: usize,
        timeout: Duration,
        least: Duration,
    },
}
