//! Faults on the links between nodes, and between clients and nodes.

mod bandwidth;
mod connections;
mod delay;
mod dns;
mod duplicate;
mod error;
mod flap;
mod isolate;
pub(crate) mod links;
mod loss;
mod partition;
mod reorder;
mod reset;
mod rules;
mod tally;
mod until_repaired;

pub use bandwidth::Bandwidth;
pub use connections::Connections;
pub use delay::Delay;
pub use dns::Dns;
pub use duplicate::Duplicate;
pub use flap::Flap;
pub use isolate::Isolate;
pub use loss::Loss;
pub use partition::Partition;
pub use reorder::Reorder;
pub use reset::Reset;
pub use until_repaired::{OperatorAccess, UntilRepaired};

use std::collections::BTreeMap;

use firedrill_backend::{Direction, LinkId, LinkRule};

/// Link rules by link and direction.
pub type LinkRules = BTreeMap<(LinkId, Direction), LinkRule>;
