//! An HTTP/1.1 connection pool that reports whether a failed request was sent.
//!
//! hyper implements the protocol. The pool is custom because library pools hide whether the request was written, and
//! that determines whether a failed attempt can have had an effect.

use std::net::SocketAddr;

use bytes::Bytes;
use firedrill_workload::{Route, client::CallFailure};
use http_body_util::{BodyExt as _, Full};
use hyper::{
    Request, Response,
    body::Incoming,
    client::conn::http1::{self, SendRequest},
    header,
};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};

use super::{
    ClientOptions, Tls,
    connect_error::not_connected,
    pool::{Connection, Lease, Pool},
};

/// The most bytes of a response body that are kept; the rest is read and dropped.
const BODY_MAX: usize = 4 << 20;

type Sender = SendRequest<Full<Bytes>>;

impl Connection for Sender {
    fn is_open(&self) -> bool {
        !self.is_closed()
    }
}

/// A response whose body is still to be read. Dropping it before the body's end closes the connection.
pub(super) struct OpenResponse {
    pub(super) response: Response<Incoming>,
    connection: Option<(Sender, Lease<Sender>)>,
}

impl OpenResponse {
    /// Returns the next part of the body, or `None` at its end.
    pub(super) async fn chunk(&mut self) -> Result<Option<Bytes>, CallFailure> {
        while let Some(frame) = self.response.body_mut().frame().await {
            let frame = frame.map_err(|_| CallFailure::unknown("answer cut short"))?;
            if let Ok(data) = frame.into_data() {
                return Ok(Some(data));
            }
        }
        if let Some((sender, lease)) = self.connection.take() {
            lease.keep(sender);
        }
        Ok(None)
    }

    /// Closes the connection if the body has not ended.
    pub(super) fn finish(self) {
        if let Some((_, lease)) = self.connection {
            lease.close();
        }
    }
}

/// Connections to the nodes of one system.
#[derive(Default)]
pub(crate) struct Http1 {
    pool: Pool<Sender>,
}

impl Http1 {
    /// Sends one request without TLS, and returns the body if it succeeds.
    pub(super) async fn fetch(&self, address: SocketAddr, method: &str, path: &str, json: &str) -> Option<Vec<u8>> {
        let options = ClientOptions {
            method: method.to_owned(),
            path: path.to_owned(),
            body: json.to_owned(),
            ..ClientOptions::default()
        };
        let mut open = self.send(address, None, &options, &Route::default()).await.ok()?;
        let mut body = Vec::new();
        while let Some(data) = open.chunk().await.ok()? {
            body.extend_from_slice(&data[..data.len().min(BODY_MAX - body.len())]);
        }
        open.response.status().is_success().then_some(body)
    }

    /// Sends one request and waits for the head of its response. If a pooled connection turns out to be closed before
    /// the request is sent, another is used within the same attempt.
    pub(super) async fn send(
        &self,
        address: SocketAddr,
        tls: Option<&Tls>,
        options: &ClientOptions,
        route: &Route,
    ) -> Result<OpenResponse, CallFailure> {
        let mut request = request(address, tls, options)?;
        // Lets the runtime poll its sockets, so that a close that has already arrived is seen before the write.
        tokio::task::yield_now().await;
        loop {
            let (mut sender, lease) = self.pool.lease(address, route, || dial(address, tls)).await?;
            if sender.ready().await.is_err() {
                if lease.is_new {
                    return Err(CallFailure::refused("connection closed"));
                }
                lease.close();
                continue;
            }
            let response = match sender.try_send_request(request).await {
                Ok(response) => response,
                Err(mut error) => match error.take_message() {
                    // The request was never sent.
                    Some(unsent) if !lease.is_new => {
                        lease.close();
                        request = unsent;
                        continue;
                    }
                    Some(_) => return Err(CallFailure::refused("connection closed")),
                    None => return Err(CallFailure::unknown("connection lost")),
                },
            };
            let connection = Some((sender, lease));
            return Ok(OpenResponse { response, connection });
        }
    }

    /// Opens `count` connections for later requests.
    pub(super) async fn open(&self, address: SocketAddr, tls: Option<&Tls>, count: usize) -> Result<(), String> {
        self.pool.open(address, count, || dial(address, tls)).await
    }
}

async fn dial(address: SocketAddr, tls: Option<&Tls>) -> Result<Sender, CallFailure> {
    let stream = firedrill_backend::dial(address)
        .await
        .map_err(|error| not_connected(&error))?;
    // A socket error here shows up on the first write.
    let _ = stream.set_nodelay(true);
    match tls {
        Some(tls) => handshake(address, tls.connect(stream).await?).await,
        None => handshake(address, stream).await,
    }
}

async fn handshake(
    address: SocketAddr,
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
) -> Result<Sender, CallFailure> {
    let (sender, connection) = http1::handshake(TokioIo::new(stream))
        .await
        .map_err(|_| CallFailure::refused("connection closed"))?;
    // Ends when the sender is dropped or the connection fails; the sender reports the failure.
    tokio::spawn(async move {
        if let Err(error) = connection.await {
            tracing::debug!(%address, %error, "connection ended");
        }
    });
    Ok(sender)
}

fn request(
    address: SocketAddr,
    tls: Option<&Tls>,
    options: &ClientOptions,
) -> Result<Request<Full<Bytes>>, CallFailure> {
    let ClientOptions {
        method,
        path,
        headers,
        body,
        ..
    } = options;
    let mut request = Request::builder()
        .method(if method.is_empty() { "GET" } else { method.as_str() })
        .uri(if path.is_empty() { "/" } else { path.as_str() });
    for (name, value) in headers {
        request = request.header(name, value);
    }
    let host = tls.map_or_else(|| address.to_string(), |tls| tls.server_name.to_str().into_owned());
    let mut defaults = vec![(header::HOST, host.as_str()), (header::USER_AGENT, "firedrill")];
    let traceparent = firedrill_workload::trace_context::current().map(|context| context.to_string());
    if let Some(traceparent) = &traceparent {
        defaults.push((header::HeaderName::from_static("traceparent"), traceparent));
    }
    if !body.is_empty() {
        defaults.push((header::CONTENT_TYPE, "application/json"));
    } else if matches!(method.as_str(), "POST" | "PUT" | "PATCH") {
        // Some servers answer 411 without it.
        defaults.push((header::CONTENT_LENGTH, "0"));
    }
    for (name, value) in defaults {
        if request.headers_ref().is_some_and(|set| !set.contains_key(&name)) {
            request = request.header(name, value);
        }
    }
    let request = request.body(Full::from(body.clone()));
    request.map_err(|_| CallFailure::rejected("invalid method, path or header"))
}
