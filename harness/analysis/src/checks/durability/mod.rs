//! Checks that acknowledged writes are stored exactly once and unchanged, and that nothing else is.

pub(crate) mod aborted_read;
pub(crate) mod corrupted;
pub(crate) mod delivery_status;
pub(crate) mod duplicate_stored;
pub(crate) mod lost_acked;
pub(crate) mod phantom;
pub(crate) mod stale;
pub(crate) mod unseen;
pub(crate) mod vanished;
