//! Faults on the links between nodes, and between clients and nodes.

mod bandwidth;
mod connections;
mod delay;
mod dns;
mod drop_reply;
mod duplicate;
mod flap;
mod isolate;
mod loss;
mod move_name;
mod partition;
mod reorder;
mod reset;
mod rules;
mod until_repaired;

pub use bandwidth::Bandwidth;
pub use connections::Connections;
pub use delay::Delay;
pub use dns::Dns;
pub use drop_reply::DropReply;
pub use duplicate::Duplicate;
pub use flap::Flap;
pub use isolate::Isolate;
pub use loss::Loss;
pub use move_name::MoveName;
pub(crate) use move_name::unseen_move;
pub use partition::Partition;
pub use reorder::Reorder;
pub use reset::Reset;
pub use until_repaired::{OperatorAccess, UntilRepaired};
