//! The client plane's server: its services and their shared limits.

use std::{future::Future, sync::Arc, time::Duration};

use chat_node::ClientApi;
use firedrill_proto::chat::v1::{
    admin_server::{AdminServer, SERVICE_NAME as ADMIN},
    messaging_server::{MessagingServer, SERVICE_NAME as MESSAGING},
};
use tonic::{service::Routes, transport::Server};
use tonic_health::ServingStatus;

use super::{admin_plane::AdminPlane, client_plane::ClientFrontend, decode_errors::map_decode_error, listen};
use crate::host::Listener;

/// Limits of the client plane.
#[derive(Clone, Copy, Debug)]
pub struct ClientPlaneOptions {
    /// Maximum client calls in flight over all connections. Further calls are refused immediately. A device's stream
    /// counts only until it has started; the node limits streams separately.
    pub calls_max: usize,
    /// Maximum HTTP/2 streams per connection, counting both calls and device streams.
    pub streams_per_connection: u32,
    /// Maximum request size in bytes. Larger requests are refused as INVALID.
    pub request_bytes_max: usize,
    /// HTTP/2 flow-control window per stream, in bytes.
    pub stream_window_bytes: u32,
    /// HTTP/2 flow-control window per connection, in bytes. A device that stops reading holds at most one stream
    /// window, so it takes hundreds of them to stall the connection.
    pub connection_window_bytes: u32,
    /// Interval between keep-alive pings, which detect vanished clients.
    pub keepalive_interval: Duration,
    /// Time to wait for a ping's response before closing the connection.
    pub keepalive_timeout: Duration,
}

impl Default for ClientPlaneOptions {
    fn default() -> Self {
        Self {
            calls_max: 8192,
            streams_per_connection: 16_384,
            request_bytes_max: 256 << 10,
            stream_window_bytes: 64 << 10,
            connection_window_bytes: 16 << 20,
            keepalive_interval: Duration::from_secs(2),
            keepalive_timeout: Duration::from_secs(4),
        }
    }
}

/// A listener's error.
pub type ServeError = Box<dyn std::error::Error + Send + Sync>;

/// Serves Messaging, Admin and health on `listener` until `shutdown` completes and in-flight calls have
/// ended.
///
/// # Errors
/// Fails if the listener fails.
pub async fn serve_clients(
    listener: Listener,
    api: Arc<dyn ClientApi>,
    options: ClientPlaneOptions,
    shutdown: impl Future<Output = ()> + Send,
) -> Result<(), ServeError> {
    let (reporter, health) = tonic_health::server::health_reporter();
    for service in [MESSAGING, ADMIN] {
        reporter.set_service_status(service, ServingStatus::Serving).await;
    }
    let messaging = MessagingServer::new(ClientFrontend::new(api.clone(), options.calls_max))
        .max_decoding_message_size(options.request_bytes_max);
    let admin = AdminServer::new(AdminPlane::new(api)).max_decoding_message_size(options.request_bytes_max);
    let draining = async {
        shutdown.await;
        for service in ["", MESSAGING, ADMIN] {
            reporter.set_service_status(service, ServingStatus::NotServing).await;
        }
    };
    let server = Server::builder()
        .max_concurrent_streams(options.streams_per_connection)
        .initial_stream_window_size(options.stream_window_bytes)
        .initial_connection_window_size(options.connection_window_bytes)
        .http2_keepalive_interval(Some(options.keepalive_interval))
        .http2_keepalive_timeout(Some(options.keepalive_timeout))
        // After a freeze, a node sees hundreds of calls that were already cancelled. The HTTP/2 layer must not treat
        // those resets as an attack and close the connection.
        .http2_max_pending_accept_reset_streams(Some(options.streams_per_connection as usize))
        .http2_max_local_error_reset_streams(Some(options.streams_per_connection as usize));
    let routes = Routes::new(messaging).add_service(admin).add_service(health);
    listen(server, routes, map_decode_error, listener, Box::pin(draining)).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use chat_state::chat::validate::FENCE_SESSIONS_MAX;
    use firedrill_proto::chat::v1::FenceRequest;
    use prost::Message as _;

    use super::*;

    #[test]
    fn largest_fence_fits_in_a_request() {
        let request = FenceRequest {
            shard: u32::MAX,
            sessions: vec![u64::MAX; FENCE_SESSIONS_MAX],
            epoch: u64::MAX,
        };
        assert!(request.encoded_len() <= ClientPlaneOptions::default().request_bytes_max);
    }
}
