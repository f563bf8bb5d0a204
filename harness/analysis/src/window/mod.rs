//! Joins the events of a history into operations, writes and deliveries.
//!
//! For example, two attempts of a send and the arrival of its message on a device are three events. Here they become one
//! [`LogicalOp`], one [`Item`] and one [`Delivery`].

mod audit;
mod builder;
mod copies;
mod deliveries;
mod extension;
mod input;
mod items;
mod name;
mod nodes;
mod operations;
mod queue;
mod reads;
mod table;
#[cfg(test)]
mod tests;
mod view;

pub use audit::Totals;
pub use builder::{HistoryBuilder, Observer};
pub use copies::CopyDefect;
pub use deliveries::{Arrival, Delivery, Device, Stream};
pub use extension::{HistoryExtension, RegisteredExtension};
pub use input::{DeviceEvent, Entry, Input, Sighting, Source};
pub use items::{Attempt, AttemptLabels, AttemptSubject, CommitStatus, Item, LogicalOp};
pub use name::Name;
pub use nodes::{NodeResult, NodeState, RequestCounts, TrafficVerdicts, judge_traffic, node_results};
pub use reads::{Found, StoredRead};
pub use view::{History, SessionUpdate, SystemView};

pub use crate::register_history_extension;
