//! One gRPC channel per node. Each is created on first use, so that it runs on the workload's runtime.

use std::{error::Error, io, sync::Mutex, time::Duration};

use firedrill_core::base::lock;
use firedrill_workload::{client::CallFailure, trace_context};
use hyper_util::rt::TokioIo;
use tonic::{
    ConnectError, Request, Status,
    transport::{Channel, Endpoint, Uri},
};

use super::{ClientNode, connect_error::not_connected};

/// Timeout for establishing a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// How often one attempt may send a call that the node did not process.
const SENDS_MAX: usize = 4;

pub(super) struct Channels(Vec<Mutex<Option<Channel>>>);

impl Channels {
    pub(super) fn new(nodes: &[ClientNode]) -> Self {
        Self(nodes.iter().map(|_| Mutex::default()).collect())
    }

    /// Returns the channel to the node at `index`. It connects on first use and reconnects after a failure.
    pub(super) fn channel_to(&self, index: usize, node: &ClientNode) -> Result<Channel, CallFailure> {
        let mut cell = lock(&self.0[index]);
        if let Some(channel) = &*cell {
            return Ok(channel.clone());
        }
        let endpoint = Endpoint::from_shared(format!("http://{}", node.address))
            .map_err(|_| CallFailure::refused("invalid address"))?;
        let address = node.address;
        let connector = tower::service_fn(move |_: Uri| async move {
            let stream = tokio::time::timeout(CONNECT_TIMEOUT, firedrill_backend::dial(address)).await??;
            stream.set_nodelay(true)?;
            io::Result::Ok(TokioIo::new(stream))
        });
        Ok(cell.insert(endpoint.connect_with_connector_lazy(connector)).clone())
    }

    /// Makes the next call to each node open a new connection.
    pub(super) fn close(&self) {
        self.0.iter().for_each(|cell| *lock(cell) = None);
    }
}

/// Makes a call, and repeats it while the node certainly did not process it, as when it retires a connection with
/// GOAWAY. This is gRPC's transparent retry (gRFC A6); the channel reconnects by itself.
pub(super) async fn resending<T, F>(call: impl Fn() -> F) -> Result<T, Status>
where
    F: Future<Output = Result<T, Status>>,
{
    for _ in 1..SENDS_MAX {
        match call().await {
            Err(status) if is_unprocessed(&status) => {}
            result => return result,
        }
    }
    call().await
}

/// Returns whether the call was never written, or the node declared it unprocessed (RFC 9113, section 8.7).
fn is_unprocessed(status: &Status) -> bool {
    let causes = std::iter::successors(status.source(), |cause| (*cause).source());
    let mut errors = causes.filter_map(|cause| cause.downcast_ref::<hyper::Error>());
    errors.any(|error| {
        // Only streams beyond the last id of a GOAWAY get it as their error.
        let is_refused = |it: &h2::Error| it.is_go_away() || it.reason() == Some(h2::Reason::REFUSED_STREAM);
        let http2 = error.source().and_then(|cause| cause.downcast_ref::<h2::Error>());
        error.is_canceled() || http2.is_some_and(|it| it.is_remote() && is_refused(it))
    })
}

/// Wraps a message in a request that carries the current attempt's trace context.
pub(super) fn traced<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    if let Some(value) = trace_context::current().and_then(|context| context.to_string().parse().ok()) {
        request.metadata_mut().insert("traceparent", value);
    }
    request
}

/// Classifies a transport error. Returns `None` if `status` is an error returned by the node.
///
/// Only an attempt that never connected or was not processed definitely had no effect; any other may have been served.
pub(super) fn transport_failure(status: &Status) -> Option<CallFailure> {
    if is_unprocessed(status) {
        return Some(CallFailure::refused("connection closed"));
    }
    let mut cause: &(dyn Error + 'static) = status.source()?;
    let mut connecting = false;
    loop {
        connecting |= cause.is::<ConnectError>();
        if let Some(error) = cause.downcast_ref::<io::Error>()
            && connecting
        {
            return Some(not_connected(error));
        }
        match cause.source() {
            Some(source) => cause = source,
            None if connecting => return Some(CallFailure::refused("not connected")),
            None => return Some(CallFailure::unknown("connection lost")),
        }
    }
}
