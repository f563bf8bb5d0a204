//! Replicated state of the chat service: the state machines, Raft replicas, storage and backups. It reaches time,
//! randomness, the network and the disk only through `env`.

pub mod backup;
pub mod chat;
pub mod consensus;
pub mod env;
pub mod injected_bug;
pub mod placement;
pub mod storage;
