//! Defines and records the metrics and spans of a node.

pub(crate) mod entries;
pub(crate) mod messages;
pub(crate) mod meters;
pub(crate) mod metrics;
pub(crate) mod sampling;
pub(crate) mod span;
