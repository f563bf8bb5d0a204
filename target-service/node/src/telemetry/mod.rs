//! Defines and records the metrics of a node.

pub(crate) mod meters;
pub(crate) mod metrics;
pub(crate) mod sampling;
