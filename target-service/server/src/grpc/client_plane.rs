//! The Messaging and Admin services: translates gRPC requests to [`ClientApi`] calls with a deadline, and refusals to
//! gRPC statuses. One handler serves every method, so tonic's call path is compiled once.

use std::{
    convert::Infallible,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use chat_node::{
    Call, ClientApi, MessageId, PROTOCOL_HEADER, Protocols, Reason, Refusal, Request, Response, TraceContext,
    messaging_attributes, number_attribute,
};
use firedrill_proto::chat::v1::SendResponse;
use opentelemetry::KeyValue;
use prost::{Message as _, bytes::Bytes};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio_stream::{Stream, StreamExt as _, wrappers::ReceiverStream};
use tonic::{
    Status,
    body::Body,
    codegen::http,
    metadata::MetadataMap,
    server::{Grpc, NamedService},
};
use tower::Service;

use super::{RawCodec, status::to_status, trace::ServerCall};
use crate::host::BoxFuture;

/// Maximum request size in bytes. Larger requests are refused as INVALID.
pub(super) const REQUEST_BYTES_MAX: usize = 256 << 10;
/// Retry delay at the concurrency limit. Most in-flight calls finish within milliseconds.
const RETRY_FULL: Duration = Duration::from_millis(100);

/// Maximum number of admin calls in flight. The separate limit lets a node that is saturated by clients report its status.
pub(super) const ADMIN_CALLS_MAX: usize = 64;

/// The encoded messages of a response. A unary response has one.
type Messages = Pin<Box<dyn Stream<Item = Result<Bytes, Status>> + Send>>;

/// Makes a [`ClientFrontend`] the Admin service, or else the Messaging service.
#[derive(Clone)]
pub(super) struct Named<const ADMIN: bool>(pub(super) ClientFrontend);

impl<const ADMIN: bool> NamedService for Named<ADMIN> {
    const NAME: &'static str = if ADMIN { "chat.v1.Admin" } else { "chat.v1.Messaging" };
}

impl<const ADMIN: bool> Service<http::Request<Body>> for Named<ADMIN> {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        self.0.clone().serve(request)
    }
}

/// Passes calls to a [`ClientApi`] and limits how many are in flight over all connections.
#[derive(Clone)]
pub(super) struct ClientFrontend {
    api: Arc<dyn ClientApi>,
    calls: Arc<Semaphore>,
    calls_max: usize,
}

impl ClientFrontend {
    pub(super) fn new(api: Arc<dyn ClientApi>, calls_max: usize) -> Self {
        Self {
            api,
            calls: Arc::new(Semaphore::new(calls_max)),
            calls_max,
        }
    }

    /// Serves one gRPC call.
    fn serve(self, request: http::Request<Body>) -> BoxFuture<'static, Result<http::Response<Body>, Infallible>> {
        let uri = request.uri().clone();
        let handler = tower::service_fn(move |request| -> BoxFuture<'static, _> {
            let (frontend, uri) = (self.clone(), uri.clone());
            Box::pin(async move { frontend.observe(uri.path(), request).await })
        });
        Box::pin(async move {
            let mut grpc = Grpc::new(RawCodec).max_decoding_message_size(REQUEST_BYTES_MAX);
            Ok(grpc.server_streaming(handler, request).await)
        })
    }

    /// Decodes, runs and records one call.
    async fn observe(&self, path: &str, request: tonic::Request<Bytes>) -> Result<tonic::Response<Messages>, Status> {
        let (metadata, _, body) = request.into_parts();
        let request = Request::decode(path, body).ok_or_else(|| Status::unimplemented("no such method"))?;
        let request = request.map_err(|error| Status::internal(error.to_string()))?;
        let mut observed = ServerCall::start(&request.path()[1..], &metadata);
        let is_send = matches!(request, Request::Send(_));
        if let (Some(span), Request::Send(send)) = (&mut observed.span, &request) {
            span.set(messaging_attributes("send"));
            span.set([number_attribute("messaging.message.body.size", send.body.len())]);
        }
        let answer = async {
            let (call, agreed, _permit) = self.admit(observed.trace(), &metadata)?;
            let response = self.api.call(request, call).await.map_err(|it| to_status(&it))?;
            Ok::<_, Status>((response, agreed))
        };
        let answer = answer.await;
        if is_send
            && let (Some(span), Ok((response, _))) = (&mut observed.span, &answer)
            && let Some(sent) = response.decode::<SendResponse>()
        {
            let (conversation, position) = (sent.conversation, sent.position);
            let id = MessageId { conversation, position };
            span.set([id.attribute(), KeyValue::new("chat.duplicate", sent.repeated)]);
        }
        let (response, agreed) = observed.finish(answer)?;
        let messages: Messages = match response {
            Response::Message(bytes) => Box::pin(tokio_stream::once(Ok(bytes))),
            Response::Stream(events) => Box::pin(ReceiverStream::new(events).map(|event| match event {
                Ok(event) => Ok(event.encode_to_vec().into()),
                Err(refusal) => Err(to_status(&refusal)),
            })),
        };
        let mut response = tonic::Response::new(messages);
        response.metadata_mut().insert(PROTOCOL_HEADER, agreed.into());
        Ok(response)
    }

    /// Reads a call's headers and takes a slot. Also returns the agreed protocol version.
    fn admit(
        &self,
        trace: Option<TraceContext>,
        metadata: &MetadataMap,
    ) -> Result<(Call, u32, SemaphorePermit<'_>), Status> {
        let (timeout, speaks) = (deadline(metadata)?, caller_protocols(metadata)?);
        // Negotiate here, because a gateway has no node loop that would check the version.
        let agreed = speaks.negotiate(self.api.speaks()).map_err(|it| to_status(&it))?;
        let permit = self.calls.try_acquire().map_err(|_| {
            let full = format!("{} calls are in flight at this node", self.calls_max);
            to_status(&Refusal::new(Reason::Overloaded, full).with_retry_after(RETRY_FULL))
        })?;
        Ok((Call { timeout, speaks, trace }, agreed, permit))
    }
}

/// Parses the protocol versions that the caller supports.
fn caller_protocols(metadata: &MetadataMap) -> Result<Protocols, Status> {
    let Some(value) = metadata.get(PROTOCOL_HEADER) else {
        return Ok(Protocols::FIRST);
    };
    value.to_str().ok().and_then(Protocols::parse).ok_or_else(|| {
        let message = format!("{PROTOCOL_HEADER} is {value:?}; expected a version such as 2, or a range such as 1-2");
        to_status(&Refusal::new(Reason::Invalid, message))
    })
}

/// Parses the `grpc-timeout` header: up to eight digits and a unit.
fn deadline(metadata: &MetadataMap) -> Result<Option<Duration>, Status> {
    let Some(value) = metadata.get("grpc-timeout") else {
        return Ok(None);
    };
    let parsed = value.to_str().ok().and_then(|text| {
        let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
        if digits.is_empty() || digits.len() > 8 || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
            return None;
        }
        let number: u64 = digits.parse().ok()?;
        match unit {
            "H" => Some(Duration::from_secs(number * 3600)),
            "M" => Some(Duration::from_secs(number * 60)),
            "S" => Some(Duration::from_secs(number)),
            "m" => Some(Duration::from_millis(number)),
            "u" => Some(Duration::from_micros(number)),
            "n" => Some(Duration::from_nanos(number)),
            _ => None,
        }
    });
    match parsed {
        Some(timeout) => Ok(Some(timeout)),
        None => {
            let message = format!("grpc-timeout is {value:?}; expected up to eight digits and one of H M S m u n");
            Err(to_status(&Refusal::new(Reason::Invalid, message)))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<Option<Duration>, Status> {
        let mut metadata = MetadataMap::new();
        metadata.insert("grpc-timeout", text.parse().unwrap());
        deadline(&metadata)
    }

    #[test]
    fn largest_fence_fits_in_a_request() {
        let fence = firedrill_proto::chat::v1::FenceRequest {
            shard: u32::MAX,
            sessions: vec![u64::MAX; chat_state::chat::validate::FENCE_SESSIONS_MAX],
            epoch: u64::MAX,
        };
        assert!(fence.encoded_len() <= REQUEST_BYTES_MAX);
    }

    #[test]
    fn parses_grpc_timeout() {
        assert_eq!(deadline(&MetadataMap::new()).unwrap(), None);
        for (text, expected) in [
            ("2H", Duration::from_secs(7200)),
            ("3M", Duration::from_secs(180)),
            ("4S", Duration::from_secs(4)),
            ("99999999m", Duration::from_millis(99_999_999)),
            ("6u", Duration::from_micros(6)),
            ("0n", Duration::ZERO),
        ] {
            assert_eq!(read(text).unwrap(), Some(expected), "{text}");
        }
        // A timeout set by tonic's client round-trips.
        let mut request = tonic::Request::new(());
        request.set_timeout(Duration::from_millis(1234));
        assert_eq!(deadline(request.metadata()).unwrap(), Some(Duration::from_millis(1234)));
    }

    #[test]
    fn rejects_malformed_grpc_timeout() {
        for text in ["", "m", "5", "5x", "-1m", "123456789m", "1.5S", "५m"] {
            let Ok(value) = tonic::metadata::MetadataValue::try_from(text.as_bytes()) else {
                continue;
            };
            let mut metadata = MetadataMap::new();
            metadata.insert("grpc-timeout", value);
            let status = deadline(&metadata).unwrap_err();
            assert_eq!(status.code(), tonic::Code::InvalidArgument, "{text}");
        }
    }
}
