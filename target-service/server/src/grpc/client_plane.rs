//! The Messaging service: translates gRPC requests to [`ClientApi`] calls with a deadline, and refusals to gRPC
//! statuses.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use chat_node::{
    Answer, Call, ClientApi, MessageId, PROTOCOL_HEADER, Protocols, Reason, Refusal, Subscription, TraceContext,
    messaging_attributes, number_attribute,
};
use firedrill_proto::chat::v1::{
    AcknowledgeRequest, AcknowledgeResponse, ChangeGroupRequest, ChangeGroupResponse, ContactsRequest,
    ContactsResponse, HistoryRequest, HistoryResponse, ImportContactsRequest, ImportContactsResponse, MembersRequest,
    MembersResponse, OpenRequest, OpenResponse, OpenSessionRequest, OpenSessionResponse, PresenceRequest,
    PresenceResponse, RequestCodeRequest, RequestCodeResponse, RoutesRequest, RoutesResponse, SendRequest,
    SendResponse, SignUpRequest, SignUpResponse, SubscribeEvent, SubscribeRequest, UpdateReceiptRequest,
    UpdateReceiptResponse, messaging_server::Messaging,
};
use opentelemetry::KeyValue;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio_stream::Stream;
use tonic::{Request, Response, Status, metadata::MetadataMap};

use super::{status::to_status, trace::ServerCall};
use crate::host::BoxFuture;

/// Retry delay at the concurrency limit. Most in-flight calls finish within milliseconds.
const RETRY_FULL: Duration = Duration::from_millis(100);

pub(super) type Reply<T> = Result<Response<T>, Status>;

/// A method of [`ClientApi`].
type Method<'a, Q, T> = fn(&'a (dyn ClientApi + 'static), Q, Call) -> BoxFuture<'a, Answer<T>>;

/// Passes calls to a [`ClientApi`] and limits how many are in flight over all connections.
#[derive(Clone)]
pub(crate) struct ClientFrontend {
    api: Arc<dyn ClientApi>,
    calls: Arc<Semaphore>,
    calls_max: usize,
}

impl ClientFrontend {
    pub(crate) fn new(api: Arc<dyn ClientApi>, calls_max: usize) -> Self {
        Self {
            api,
            calls: Arc::new(Semaphore::new(calls_max)),
            calls_max,
        }
    }

    /// Runs and records one call of the fully qualified RPC `name`.
    pub(crate) async fn call<'a, Q, T>(
        &'a self,
        name: &'static str,
        request: Request<Q>,
        method: Method<'a, Q, T>,
    ) -> Reply<T> {
        let observed = ServerCall::start(name, request.metadata());
        let reply = self.run(observed.trace(), request, method).await;
        observed.finish(reply)
    }

    /// Runs one call, or refuses it at the concurrency limit.
    async fn run<'a, Q, T>(
        &'a self,
        trace: Option<TraceContext>,
        request: Request<Q>,
        method: Method<'a, Q, T>,
    ) -> Reply<T> {
        let (call, agreed, _permit) = self.admit(trace, request.metadata())?;
        let answer = method(&*self.api, request.into_inner(), call).await;
        let mut response = answer.map(Response::new).map_err(|refusal| to_status(&refusal))?;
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

/// Adapts a device's subscription to a gRPC stream.
#[derive(Debug)]
pub(crate) struct Events(Subscription);

impl Stream for Events {
    type Item = Result<SubscribeEvent, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let event = self.0.poll_recv(cx);
        event.map(|event| event.map(|answer| answer.map_err(|refusal| to_status(&refusal))))
    }
}

#[tonic::async_trait]
impl Messaging for ClientFrontend {
    type SubscribeStream = Events;

    async fn request_code(&self, request: Request<RequestCodeRequest>) -> Reply<RequestCodeResponse> {
        self.call("chat.v1.Messaging/RequestCode", request, ClientApi::request_code)
            .await
    }

    async fn presence(&self, request: Request<PresenceRequest>) -> Reply<PresenceResponse> {
        self.call("chat.v1.Messaging/Presence", request, ClientApi::presence)
            .await
    }

    async fn sign_up(&self, request: Request<SignUpRequest>) -> Reply<SignUpResponse> {
        self.call("chat.v1.Messaging/SignUp", request, ClientApi::sign_up).await
    }

    async fn open_session(&self, request: Request<OpenSessionRequest>) -> Reply<OpenSessionResponse> {
        self.call("chat.v1.Messaging/OpenSession", request, ClientApi::open_session)
            .await
    }

    async fn send(&self, request: Request<SendRequest>) -> Reply<SendResponse> {
        let mut observed = ServerCall::start("chat.v1.Messaging/Send", request.metadata());
        if let Some(span) = &mut observed.span {
            span.set(messaging_attributes("send"));
            span.set([number_attribute(
                "messaging.message.body.size",
                request.get_ref().body.len(),
            )]);
        }
        let reply = self.run(observed.trace(), request, ClientApi::send).await;
        if let (Some(span), Ok(response)) = (&mut observed.span, &reply) {
            let SendResponse {
                conversation,
                position,
                repeated,
            } = *response.get_ref();
            let id = MessageId { conversation, position };
            span.set([id.attribute(), KeyValue::new("chat.duplicate", repeated)]);
        }
        observed.finish(reply)
    }

    async fn subscribe(&self, request: Request<SubscribeRequest>) -> Reply<Events> {
        let started = self.call("chat.v1.Messaging/Subscribe", request, ClientApi::subscribe);
        Ok(started.await?.map(Events))
    }

    async fn acknowledge(&self, request: Request<AcknowledgeRequest>) -> Reply<AcknowledgeResponse> {
        self.call("chat.v1.Messaging/Acknowledge", request, ClientApi::acknowledge)
            .await
    }

    async fn open(&self, request: Request<OpenRequest>) -> Reply<OpenResponse> {
        self.call("chat.v1.Messaging/Open", request, ClientApi::open).await
    }

    async fn sync(&self, request: Request<OpenRequest>) -> Reply<OpenResponse> {
        self.call("chat.v1.Messaging/Sync", request, ClientApi::sync).await
    }

    async fn update_receipt(&self, request: Request<UpdateReceiptRequest>) -> Reply<UpdateReceiptResponse> {
        self.call("chat.v1.Messaging/UpdateReceipt", request, ClientApi::update_receipt)
            .await
    }

    async fn import_contacts(&self, request: Request<ImportContactsRequest>) -> Reply<ImportContactsResponse> {
        self.call("chat.v1.Messaging/ImportContacts", request, ClientApi::import_contacts)
            .await
    }

    async fn contacts(&self, request: Request<ContactsRequest>) -> Reply<ContactsResponse> {
        self.call("chat.v1.Messaging/Contacts", request, ClientApi::contacts)
            .await
    }

    async fn change_group(&self, request: Request<ChangeGroupRequest>) -> Reply<ChangeGroupResponse> {
        self.call("chat.v1.Messaging/ChangeGroup", request, ClientApi::change_group)
            .await
    }

    async fn members(&self, request: Request<MembersRequest>) -> Reply<MembersResponse> {
        self.call("chat.v1.Messaging/Members", request, ClientApi::members)
            .await
    }

    async fn history(&self, request: Request<HistoryRequest>) -> Reply<HistoryResponse> {
        self.call("chat.v1.Messaging/History", request, ClientApi::history)
            .await
    }

    async fn routes(&self, request: Request<RoutesRequest>) -> Reply<RoutesResponse> {
        self.call("chat.v1.Messaging/Routes", request, ClientApi::routes).await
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
        let mut request = Request::new(());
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
