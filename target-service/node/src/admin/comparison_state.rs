//! A replica's progress in the comparison that `replica_comparison.rs` runs.

use chat_state::chat::DigestBuilder;

/// One side of a comparison.
#[derive(Debug)]
pub(crate) struct Comparison {
    pub(crate) operation: u64,
    /// Index of the entry at which the states are compared.
    pub(crate) index: u64,
    pub(crate) progress: DigestProgress,
}

#[derive(Debug)]
pub(crate) enum DigestProgress {
    Running(Box<DigestBuilder>),
    Done(u64),
}

impl Comparison {
    /// Returns the index and digest if this comparison belongs to `operation` and is complete.
    pub(crate) fn result(&self, operation: u64) -> Option<(u64, u64)> {
        match self.progress {
            DigestProgress::Done(digest) if self.operation == operation => Some((self.index, digest)),
            _ => None,
        }
    }
}
