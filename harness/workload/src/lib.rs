//! Workloads: open-loop load and fixed-rate probes against a system under test.
//!
//! Every action is recorded. The schedule is fixed before the run. Each operation is sent at its scheduled time
//! regardless of earlier outcomes, and its latency is measured from that time.
//!
//! For a system that stores items or serves requests, implement [`client::OpClient`] and use [`items::ItemWorkload`].
//! For one with sessions and deliveries, use [`messaging::MessagingWorkload`], with a [`messaging::SessionClient`] or, if
//! it has operations of its own, a [`messaging::Service`].
//! For any other, implement [`Workload`]: a [`dispatcher::Dispatcher`] releases operations on schedule, an
//! [`engine::Engine`] retries and records them, and long-lived clients register as [`messaging::ClientFaults`] to take part
//! in client faults.

mod attempt;
mod balancer;
mod broadcast;
pub mod caller;
pub mod client;
mod control;
mod disconnect;
pub mod dispatcher;
pub mod engine;
mod error;
mod final_checks;
pub mod items;
pub mod messaging;

mod noop;
mod overdue;
mod pause;
pub mod payload;
mod read_back;
mod retry;
mod schedule;
mod spec;
mod stall;
mod stats;
pub mod steady;
pub mod trace_context;
mod user_tracker;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

pub use balancer::{Balancer, Route};
pub use broadcast::ClientBroadcast;
pub use control::WorkloadControl;
pub use disconnect::{DisconnectControl, DisconnectDirective};
pub use error::WorkloadError;
pub use noop::NoopWorkload;
pub use pause::PauseControl;
pub use retry::{RetryBudget, back_off};
pub use schedule::{MergedSchedules, Schedule, ScheduleError};
pub use spec::{
    ExpectedStatus, LoadSpec, PutSettings, Ramp, RateStep, ReadMode, RegisterSettings, RequestSpec, RetrySpec,
    ScheduleSpec,
};
pub use stall::{STALL_MIN, StallWatch};
pub use stats::WorkloadStats;
pub use user_tracker::{UserTracker, UserTrackers};

use firedrill_core::history::Class;

/// All loads on one system. The controller calls the methods in the order in which they are declared.
///
/// Results are recorded as they happen; return values carry only what the controller needs to proceed.
#[async_trait::async_trait]
pub trait Workload: Send + Sync {
    /// Connects the run's user trackers. Called at most once, before any other method.
    fn track_users(&mut self, _trackers: &UserTrackers) {}

    /// Creates the accounts, sessions and streams that the load needs. These operations are recorded too.
    ///
    /// # Errors
    /// Fails if setup does not succeed within its time limits.
    async fn prepare(&mut self) -> Result<(), WorkloadError>;

    /// Starts sending.
    ///
    /// # Errors
    /// Fails if there are no clients to send with.
    async fn start(&mut self) -> Result<(), WorkloadError>;

    /// Returns the current statistics. Cheap to call.
    fn progress(&self) -> Progress;

    /// Returns a handle for reading live statistics from other tasks.
    fn stats(&self) -> WorkloadStats;

    /// Returns the handle that changes rate and client state at run time.
    fn control(&self) -> Arc<WorkloadControl>;

    /// Stops sending, and returns once every operation in flight has an outcome.
    async fn stop_sending(&mut self);

    /// Returns the number of (message, device) pairs that are acknowledged but undelivered, by the harness's own count.
    fn pending(&self) -> u64;

    /// Returns whether a run that never reached its steady state still goes through the remaining phases.
    fn drains_unsteady(&self) -> bool {
        false
    }

    /// Waits until no deliveries are pending and all devices are up to date. Returns false on timeout.
    async fn drain(&mut self, timeout: Duration) -> bool;

    /// Ends the sessions on the server, so that no earlier attempt can still take effect.
    ///
    /// # Errors
    /// Fails if the fence is not confirmed. Later reads then cannot distinguish a lost write from a late one.
    async fn fence(&mut self) -> Result<(), WorkloadError>;

    /// Reads all data back from every shard. A log that cannot be read completely is recorded as incomplete.
    async fn read_back(&mut self) -> ReadBackSummary;

    /// Closes connections and stops every task.
    async fn shut_down(&mut self);
}

/// The totals of a read-back.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReadBackSummary {
    /// Logs read completely.
    pub complete: u64,
    /// Logs not read completely.
    pub incomplete: u64,
    /// Items found.
    pub items: u64,
}

/// A snapshot of a workload's statistics.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Progress {
    /// How far the analysis is behind the run. The operations that ended in that time are missing.
    pub age: std::time::Duration,
    /// The nodes that serve requests; empty if the client does not balance load over nodes.
    pub nodes_serving: BTreeSet<String>,
    /// Statistics for each class that has had traffic.
    pub classes: BTreeMap<Class, ClassProgress>,
    /// Pending deliveries, as returned by [`Workload::pending`].
    pub pending: u64,
    /// Devices with an open stream.
    pub sessions_connected: u64,
    /// All devices.
    pub sessions_total: u64,
    /// 99th percentile of `sent - intended` of all first attempts so far, in milliseconds.
    pub lag_p99_ms: f64,
}

/// Statistics for one operation class. Totals count each operation by its last attempt.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct ClassProgress {
    /// Acknowledged.
    pub ok: u64,
    /// Definitely had no effect.
    pub failed: u64,
    /// May have taken effect.
    pub unknown: u64,
    /// Never sent.
    pub shed: u64,
    /// Operations that ended in the last second.
    pub recent: u64,
    /// Deliveries to a broker's consumer that are late, and may still arrive. They count as in flight below.
    pub overdue: u64,
    /// Success ratio, from 0 to 1, over the operations that ended in the last second and older ones still in flight.
    /// `None` if there are none.
    pub success: Option<f64>,
    /// 99th percentile latency from the scheduled time, in milliseconds, over recent successes and operations in flight
    /// for over a second. `None` if there are none.
    pub p99_ms: Option<f64>,
    /// 99th percentile latency of the successes in the steady phase so far. `None` if there were none.
    pub steady_p99_ms: Option<f64>,
    /// Median latency over the same operations as `p99_ms`.
    pub p50_ms: Option<f64>,
}
