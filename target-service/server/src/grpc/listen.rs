//! Runs a gRPC server on a listener.
//!
//! tonic compiles a whole HTTP stack for each combination of layer and shutdown types, so every server goes through
//! the non-generic [`listen`].

use tonic::{
    body::Body,
    codegen::http::{HeaderValue, Response, header::DATE},
    service::Routes,
    transport::{Error, Server},
};
use tower::util::MapResponseLayer;

use crate::host::{BoxFuture, Listener};

/// Serves `routes` on `listener` until `shutdown` completes and in-flight calls have ended. Every response passes
/// through `map_response`.
pub(crate) fn listen(
    server: Server,
    routes: Routes,
    map_response: fn(Response<Body>) -> Response<Body>,
    listener: Listener,
    shutdown: BoxFuture<'_, ()>,
) -> BoxFuture<'_, Result<(), Error>> {
    let is_simulated = matches!(listener, Listener::Simulated(..));
    let map_response = move |response| {
        let mut response = map_response(response);
        // The real date would change the size of responses, and with it the timing under a bandwidth limit.
        if is_simulated {
            let date = HeaderValue::from_static("Thu, 01 Jan 1970 00:00:00 GMT");
            response.headers_mut().insert(DATE, date);
        }
        response
    };
    let router = server.layer(MapResponseLayer::new(map_response)).add_routes(routes);
    Box::pin(router.serve_with_incoming_shutdown(listener, shutdown))
}
