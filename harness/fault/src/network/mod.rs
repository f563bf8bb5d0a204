//! Faults on the links between nodes, and between clients and nodes.

pub(crate) mod bandwidth;
pub(crate) mod connections;
pub(crate) mod delay;
pub(crate) mod error;
pub(crate) mod flap;
pub(crate) mod isolate;
pub(crate) mod links;
pub(crate) mod loss;
pub(crate) mod partition;
pub(crate) mod repair;
pub(crate) mod until_repaired;
