//! Checkers that evaluate correctness properties against a history, one per file.
//!
//! | check | violated when |
//! |---|---|
//! | lost-acked | an acknowledged write is missing from the final read, or never delivered to a recipient |
//! | vanished | a message that was observed is missing from a later read |
//! | stale, unseen | a read misses an acknowledged write that appears later; a delivery is pending at the end |
//! | duplicate-stored, duplicate-delivered, retry-duplicate | a message is stored twice; delivered twice; duplicated by a retry |
//! | phantom, aborted-read, corrupted, misattributed | an observed message was never sent; failed; has the wrong body; has the wrong sender or log |
//! | divergent-order, sender-reorder, causal-reorder | observers disagree on the order; FIFO order is violated; causal order is violated |
//! | stream-regress, stream-gap, bad-resume, false-current | a device's stream goes back; skips; resumes at the wrong cursor; wrongly reports being up to date |
//! | own-device-staleness | a message is missing on another device of its sender |
//! | linearizable | no single copy of a register could have given the results |
//! | node-assertion | an assertion in a node's own code fails |
//! | ownership | a node serves a shard that moved away, or no node serves it |
//! | consensus | a term has two leaders, a committed entry is lost, or replicas diverge |
//! | liveness | there is no progress after the last heal |
//! | node-recovery | a node that served before the faults fails after the last heal |
//! | blast-radius | clients that no fault targeted lose more operations than allowed |
//! | assumptions, coverage, node-exit | the run did not go as planned |
//!
//! An acknowledged operation *must* have taken effect. One with an unknown outcome *may* have, and *must* have once it
//! is observed. One that failed in every attempt must *not* have. A check with no assertions in a run is reported as
//! not exercised, with a reason, and never as passed.
//!
//! A checker has no table of the run to search. Its [`Monitor`] observes each operation once, while the events arrive. If it
//! needs hindsight, its [`Review`] observes each operation once after the end. Other crates add checkers with [`register_checker!`].

mod availability;
mod checker;
mod cluster;
mod delivery;
pub mod describe;
mod durability;
mod guarantee;
pub mod linearizable;
mod ordering;
mod registry;
mod review;
mod runner;
#[cfg(any(test, feature = "testing"))]
#[doc(hidden)]
pub mod testing;
#[cfg(test)]
mod tests;
mod validity;

pub use checker::{AffectedMessage, CheckAccumulator, Checker, Finding, Monitor, Policy, Requirement, Verdict};
pub use durability::{
    delivery_status::{DeliveryIndex, DeliveryStatus},
    lost_acked::{DataLoss, LostAcked, lost_writes},
};
pub use registry::{Registered, all, checker_named, registered_names};
pub use review::Review;
pub use runner::{Checks, Violated, evaluate};
pub(crate) use validity::node_exit::NodeExit;

pub use crate::register_checker;
