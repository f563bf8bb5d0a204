//! Joins the events of a history into operations, writes and deliveries.
//!
//! For example, two attempts of a send and the arrival of its message on a device are three events. Here they become one
//! [`LogicalOp`], one [`Item`] and one [`Delivery`].
//!
//! [`HistoryBuilder`] keeps each operation in a window until it is finished, and then passes it on once, as an [`Input`].
//! An operation that has nothing to check, such as an HTTP request, is then forgotten. So is an old write that went as planned,
//! which leaves a digest for the final read. Other writes and their arrivals stay in packed tables.
//!
//! Forgetting never changes a result. Whatever asks for something forgotten sets a flag, and the history is then read again.

mod audit;
mod builder;
mod clues;
mod copies;
mod counts;
mod deliveries;
mod digest;
mod extension;
mod health;
pub(crate) mod host;
mod input;
mod items;
mod missed;
mod name;
mod node_requests;
mod nodes;
mod operations;
mod queue;
mod quiet;
mod reads;
mod slices;
mod table;
#[cfg(test)]
mod tests;
mod view;
mod watermark;

pub use audit::Totals;
pub use builder::{HistoryBuilder, Observer};
pub use clues::{Clues, FailurePeriod};
pub use copies::CopyDefect;
pub use deliveries::{Arrival, ArrivedItem, Delivery, Device, Stream};
pub use extension::{HistoryExtension, RegisteredExtension};
pub use health::{HealthPeriod, NodeHealth};
pub use input::{DeviceEvent, Entry, Input, SeenItem, Source};
pub use items::{Attempt, AttemptLabels, AttemptSubject, CommitStatus, Finished, Item, LogicalOp};
pub use name::Name;
pub use nodes::{NodeResult, NodeState, RequestCounts, TrafficVerdicts, judge_traffic, node_results};
pub use reads::{Found, StoredRead};
pub use view::{History, SessionUpdate, SystemView};

pub use counts::OperationCount;
pub(crate) use items::is_served;
pub(crate) use slices::Slices;
pub(crate) use table::Packed;

pub use crate::register_history_extension;
