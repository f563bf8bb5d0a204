//! What expiry and files need beyond the state machine. See docs/features.md.

pub(crate) mod calls;
pub(crate) mod clocks;
pub(crate) mod files;
pub(crate) mod local_copy;

use firedrill_proto::chat::v1::{ReadFileRequest, WriteFileRequest};

/// A call that is served once the leader has confirmed that its state is current.
#[derive(Debug)]
pub(crate) enum FeatureRead {
    Pins,
    /// Those of this user.
    Stories(u64),
    ReadFile(ReadFileRequest),
    /// It only reads the state, since chunks are not in the log.
    WriteFile(WriteFileRequest),
}
