//! Checks on what the nodes report: leaders, replicas and shard ownership.

pub(crate) mod consensus;
pub(crate) mod handoff;
pub(crate) mod ownership;
pub(crate) mod replicas;
mod served;
