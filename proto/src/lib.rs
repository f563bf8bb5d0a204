//! gRPC definitions: `chat.v1` (the messaging service) and `firedrill.v1` (the controller and drivers).
//!
//! Generated from this package's `.proto` files, which document the messages and fields.

/// The messaging service's client, peer and admin APIs.
#[expect(missing_docs, reason = "generated; the .proto files hold the docs")]
pub mod chat {
    /// Version 1.
    pub mod v1 {
        tonic::include_proto!("chat.v1");
    }
}

/// The controller API and the driver protocol.
pub mod firedrill {
    /// Version 1.
    pub mod v1 {
        tonic::include_proto!("firedrill.v1");
    }
}

/// The encoded descriptors of every service, for gRPC reflection.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));
