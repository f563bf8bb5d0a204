//! The transport-independent API of a node. The gRPC server is a thin adapter over it.

use std::time::Duration;

use async_trait::async_trait;
use firedrill_proto::chat::v1::SubscribeEvent;
use prost::{Message, bytes::Bytes};
use tokio::sync::{mpsc, oneshot};

use crate::{
    protocol::Protocols,
    serving::{
        answer::{Answer, Refusal},
        requests::Request,
    },
    telemetry::span::TraceContext,
};

/// Per-call metadata.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Call {
    /// Time left until the caller gives up. A call that expires before it is proposed is dropped. One that expires
    /// afterwards fails with [`Reason::Maybe`](crate::Reason::Maybe).
    pub timeout: Option<Duration>,
    /// The protocol versions that the caller supports.
    pub speaks: Protocols,
    /// The parent of the spans for this call, or `None` if it is not sampled.
    pub trace: Option<TraceContext>,
}

impl Call {
    /// Lowers the timeout to the one that `request` names, if any.
    #[must_use]
    pub fn limited_by(mut self, request: &Request) -> Self {
        if let Request::Send(send) = request
            && send.timeout_ms > 0
        {
            let requested = Duration::from_millis(u64::from(send.timeout_ms));
            self.timeout = Some(self.timeout.map_or(requested, |timeout| timeout.min(requested)));
        }
        self
    }
}

/// A device's bounded event stream. Pushing pauses while the device does not read, and resumes when it does. The stream
/// ends after an `Err` or when the node stops. Dropping it unsubscribes.
pub type Subscription = mpsc::Receiver<Answer<SubscribeEvent>>;

/// The response to a [`Request`].
#[derive(Debug)]
pub enum Response {
    /// An encoded message.
    Message(Bytes),
    /// A device's stream, in response to `Subscribe`.
    Stream(Subscription),
}

impl Response {
    /// Encodes `message`.
    pub fn of(message: &impl Message) -> Self {
        Self::Message(message.encode_to_vec().into())
    }

    /// Decodes the message, or returns `None` if the response is not such a message.
    #[must_use]
    pub fn decode<T: Message + Default>(&self) -> Option<T> {
        match self {
            Self::Message(bytes) => T::decode(bytes.clone()).ok(),
            Self::Stream(_) => None,
        }
    }
}

/// The reply channel of a call. A reply to a caller that has gone away is dropped.
#[derive(Debug)]
pub(crate) struct ReplyTo(pub(super) oneshot::Sender<Answer<Response>>);

impl ReplyTo {
    pub(crate) fn respond(self, answer: Answer<Response>) {
        let _ = self.0.send(answer);
    }

    pub(crate) fn send(self, answer: Answer<impl Message>) {
        self.respond(answer.map(|message| Response::of(&message)));
    }

    pub(crate) fn refuse(self, refusal: Refusal) {
        self.respond(Err(refusal));
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.0.is_closed()
    }
}

/// The client and operator API of a node or a gateway.
#[async_trait]
pub trait ClientApi: Send + Sync + 'static {
    /// Returns the supported protocol versions.
    fn speaks(&self) -> Protocols {
        Protocols::ALL
    }

    /// Executes a request. The `.proto` files describe each.
    async fn call(&self, request: Request, call: Call) -> Answer<Response>;
}
