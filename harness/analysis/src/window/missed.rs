//! The flag that makes the analysis read a history again.
//!
//! For example, a checker asks for a write that only the digest still stands for. It gets no answer, and the flag is set. The second
//! pass then forgets nothing.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

/// Whether something has asked for events that were forgotten. Clones share the flag.
#[derive(Clone, Debug, Default)]
pub(super) struct Missed(Arc<AtomicBool>);

impl Missed {
    #[inline]
    pub(super) fn set_if(&self, is_missed: bool) {
        if is_missed {
            self.0.store(true, Ordering::Relaxed);
        }
    }

    pub(super) fn is_set(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}
