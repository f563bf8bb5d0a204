//! The servers of the client plane and the edge, and their limits.

use std::{sync::Arc, time::Duration};

use chat_node::ClientApi;
use tonic::{server::NamedService as _, service::Routes, transport::Server};
use tonic_health::ServingStatus;

use super::{
    client_plane::{ADMIN_CALLS_MAX, ClientFrontend, Named},
    decode_errors::map_decode_error,
    listen,
};
use crate::host::Listener;

/// Maximum client calls in flight over all connections. Further calls are refused immediately. A device's stream counts
/// only until it has started; the node limits streams separately.
pub const CALLS_MAX: usize = 8192;
/// Maximum HTTP/2 streams per connection, counting both calls and device streams.
const STREAMS_MAX: u32 = 16_384;
/// HTTP/2 flow-control windows, in bytes. A device that stops reading holds at most one stream window, so it takes
/// hundreds of them to stall the connection.
const STREAM_WINDOW: u32 = 64 << 10;
const CONNECTION_WINDOW: u32 = 16 << 20;

/// A listener's error.
pub type ServeError = Box<dyn std::error::Error + Send + Sync>;

/// Returns a server whose keep-alive pings detect vanished clients.
pub(crate) fn server() -> Server {
    Server::builder()
        .http2_keepalive_interval(Some(Duration::from_secs(2)))
        .http2_keepalive_timeout(Some(Duration::from_secs(4)))
}

/// Serves Messaging, Admin and health on `listener` until `shutdown` completes and in-flight calls have ended.
///
/// # Errors
/// Fails if the listener fails.
pub async fn serve_clients(
    listener: Listener,
    api: Arc<dyn ClientApi>,
    calls_max: usize,
    shutdown: impl Future<Output = ()> + Send,
) -> Result<(), ServeError> {
    let (reporter, health) = tonic_health::server::health_reporter();
    let services = ["", Named::<false>::NAME, Named::<true>::NAME];
    for service in services {
        reporter.set_service_status(service, ServingStatus::Serving).await;
    }
    let draining = async {
        shutdown.await;
        for service in services {
            reporter.set_service_status(service, ServingStatus::NotServing).await;
        }
    };
    let server = server()
        .max_concurrent_streams(STREAMS_MAX)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        // After a freeze, a node sees hundreds of calls that were already cancelled. The HTTP/2 layer must not treat
        // those resets as an attack and close the connection.
        .http2_max_pending_accept_reset_streams(Some(STREAMS_MAX as usize))
        .http2_max_local_error_reset_streams(Some(STREAMS_MAX as usize));
    let routes = Routes::new(Named::<false>(ClientFrontend::new(api.clone(), calls_max)))
        .add_service(Named::<true>(ClientFrontend::new(api, ADMIN_CALLS_MAX)))
        .add_service(health);
    listen(server, routes, map_decode_error, listener, Box::pin(draining)).await?;
    Ok(())
}
