//! A node's gRPC servers and the transport between nodes.
//!
//! There are two planes on separate listeners, so that either can be cut independently. The **client plane** serves
//! Messaging, Admin and health; its handlers only translate between gRPC and `node::ClientApi`. The **peer
//! plane** serves Replication: each node opens a one-way stream to each of its peers.

mod client_plane;
mod decode_errors;
mod dial;
mod listen;
mod peer_plane;
mod peer_queue;
mod peer_transport;
mod peer_validator;
mod raw_codec;
mod sampler;
mod serve;
mod status;
mod trace;

pub use dial::{Connector, DialError, dial, set_tcp_connect};
pub(crate) use listen::listen;
pub use peer_plane::serve_peers;
pub use peer_transport::{FRAME_BYTES_MAX, PeerCounts, PeerOptions, PeerSink, PeerTransport};
pub(crate) use peer_validator::{PeerFileError, PeerValidator};
pub use raw_codec::RawCodec;
pub(crate) use sampler::{SAMPLER, Sampler};
pub(crate) use serve::server;
pub use serve::{CALLS_MAX, ServeError, serve_clients};
pub(crate) use status::code;
pub use status::{DOMAIN, from_status, to_status};
pub(crate) use trace::{ServerCall, TRACEPARENT, rpc_span, status_code};
