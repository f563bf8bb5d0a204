//! The hook by which a load on one system reacts to the service that users get from another.

use std::{any::Any, collections::BTreeMap, fmt::Debug, sync::Arc};

use firedrill_core::base::{Nanos, RunClock};

/// The trackers of a run, by the name of the system whose users they track.
pub type UserTrackers = BTreeMap<String, Arc<dyn UserTracker>>;

/// Observes the operations that the users of one system wait for, and decides whether they stop using it. Its methods
/// must not block.
pub trait UserTracker: Any + Debug + Send + Sync {
    /// Adds a user who has one session and no account. `system` is the system's index within the run.
    fn add_anonymous_user(&self, system: u16, session: u64);

    /// Reports the start of an operation that was scheduled at `intended`.
    fn started(self: Arc<Self>, session: u64, intended: Nanos, clock: RunClock);

    /// Reports that an operation was served.
    fn served(&self, session: u64, at: Nanos);

    /// Returns whether the user of `session` has stopped using the system.
    fn has_left(&self, session: u64) -> bool;

    /// Returns a one-line summary, which is added to the history at the end of the run.
    fn summary(&self) -> String;
}
