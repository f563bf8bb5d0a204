//! Drives the Raft group of each shard and exchanges messages with peers.

pub(crate) mod catch_up;
pub(crate) mod digest_queue;
pub(crate) mod digests;
pub(crate) mod failover;
pub(crate) mod flush;
pub(crate) mod leader_migration;
pub(crate) mod leader_transfer;
pub(crate) mod net;
pub(crate) mod outbox;
pub(crate) mod peer_state;
pub(crate) mod peers;
pub(crate) mod replicas;
pub(crate) mod retention;
pub(crate) mod shard;
mod traces;
pub(crate) mod transfer_state;
