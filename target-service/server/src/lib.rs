//! A replicated messaging service that serves as firedrill's bundled system under test.
//!
//! A front end (`grpc`, or the simulator) passes client calls to a node's event loop (`node`), which proposes commands
//! to replicas (`consensus`), persists them (`storage`) and applies them to the chat state (`chat`). Time, randomness,
//! the network and the disk are accessed only through `env`.

pub mod client;
pub mod discovery;
pub mod edge;
pub mod grpc;
pub mod host;
pub mod process;
pub mod registry;
pub mod statuspage;

pub use chat_node as node;
pub use chat_state::{backup, chat, consensus, env, placement, storage};
