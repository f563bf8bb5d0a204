//! Checks that the system serves untargeted clients and recovers after the heal.

pub(crate) mod blast_radius;
pub(crate) mod liveness;
pub(crate) mod node_recovery;
mod paths;
