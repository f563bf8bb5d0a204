//! Deterministic simulation of the whole cluster on one thread, in virtual time, with fault injection.
//!
//! The seed determines the cluster size, load, delays and the schedule of partitions, crashes and power losses. Nodes
//! run the production code ([`chat_node::run`]) over a simulated network, disk and wall clock. A crash drops the node's
//! only task, so none of its in-memory state survives.
//!
//! A run has two phases. In the safety phase, faults occur under load and no invariant may be violated. In the liveness
//! phase, all faults are healed, and within a deadline every send must complete, every device must receive its
//! messages, and all replicas must agree. The separate phase exposes livelocks that recurring faults would hide.
//!
//! Instead of a random schedule, the safety phase can interrupt one placement operation in one of its phases
//! (`operation_matrix`).
//!
//! Checkers:
//! - [`raft_safety`]: one leader per term and one entry per committed index, from the messages that leaders send.
//! - [`durability`]: votes and acknowledged entries survive a power loss.
//! - [`records`]: the client history, with device streams checked as entries arrive.
//! - `groups`: group access against each group's membership history, and each user's final lists.
//! - [`checker`]: no acknowledged message is lost, duplicated, reordered or fabricated, using a final read.
//! - `ownership`: only the nodes that hold a shard in the committed placement map serve it.
//! - [`run`]: replicas have the same state at the same index, durable logs agree, and the cluster converges in time.
//!
//! The same seed produces a byte-identical trace. A test verifies this by comparing traces from two processes.

pub mod checker;
mod client;
mod cluster;
pub mod durability;
mod group_workload;
mod groups;
mod login_workload;
mod matrix_cell;
mod nemesis;
mod net;
mod operation_control;
mod operation_matrix;
mod options;
mod ownership;
pub mod raft_safety;
pub mod records;
mod rolling_restart;
mod run;
mod trace;
mod user;

pub use matrix_cell::{Cell, CellResult, InterruptKind, OperationKind, cells};
pub use nemesis::{Action, Step, Victim, schedule};
pub use options::SimOptions;
pub use run::{Outcome, simulate};

/// A violated invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// Short name of the violated check.
    pub check: &'static str,
    /// What was observed, with the values.
    pub detail: String,
}

impl std::fmt::Display for Violation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}: {}", self.check, self.detail)
    }
}

/// Maximum number of violations kept. The earliest ones are the most informative.
pub(crate) const VIOLATIONS_MAX: usize = 50;

/// Records a violation unless [`VIOLATIONS_MAX`] is reached.
pub(crate) fn report(violations: &mut Vec<Violation>, check: &'static str, detail: String) {
    if violations.len() < VIOLATIONS_MAX {
        violations.push(Violation { check, detail });
    }
}
