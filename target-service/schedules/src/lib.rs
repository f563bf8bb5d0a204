//! Checks the internal invariants of the chat service's replication under seeded faults, in virtual time.
//!
//! These invariants concern Raft messages and disk contents, which clients cannot see. What clients can see is checked
//! by the harness: `firedrill run --backend sim` and `firedrill explore`.
//!
//! Nodes run the production code ([`chat_node::run`]) over a simulated network, disk and wall clock. A crash drops the
//! node's only task, so none of its in-memory state survives. Faults occur while a few clients write. Then all faults
//! are healed, and the cluster must converge within a deadline, which exposes livelocks that recurring faults would hide.
//!
//! - [`raft_safety`]: one leader per term and one entry per committed index, from the messages that leaders send.
//! - [`durability`]: votes and acknowledged entries survive a power loss.
//! - `ownership`: only the nodes that hold a shard in the committed placement map serve it.
//! - `run`: replicas have the same state at the same index, durable logs agree, and the cluster converges in time.
//!
//! The same seed produces a byte-identical trace.

mod client;
mod cluster;
pub mod durability;
mod nemesis;
mod net;
mod options;
mod ownership;
pub mod raft_safety;
mod run;
mod trace;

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
