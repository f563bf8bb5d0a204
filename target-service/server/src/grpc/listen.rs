//! Runs a gRPC server on a listener.
//!
//! tonic compiles a whole HTTP stack for each combination of layer and shutdown types, so every server goes through
//! the non-generic [`listen`].

use std::pin::Pin;

use tokio::net::TcpListener;
use tonic::{
    body::Body,
    codegen::http::Response,
    service::Routes,
    transport::{Error, Server, server::TcpIncoming},
};
use tower::util::MapResponseLayer;

pub(crate) type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Serves `routes` on `listener` until `shutdown` completes and in-flight calls have ended. Every response passes
/// through `map_response`.
pub(crate) fn listen(
    server: Server,
    routes: Routes,
    map_response: fn(Response<Body>) -> Response<Body>,
    listener: TcpListener,
    shutdown: BoxFuture<'_, ()>,
) -> BoxFuture<'_, Result<(), Error>> {
    let incoming = TcpIncoming::from(listener).with_nodelay(Some(true));
    let router = server.layer(MapResponseLayer::new(map_response)).add_routes(routes);
    Box::pin(router.serve_with_incoming_shutdown(incoming, shutdown))
}
