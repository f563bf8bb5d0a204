//! Spans of sampled calls. Unsampled calls have no [`TraceContext`], and create nothing.
//!
//! Spans go to the process's global tracer provider. They use the host's clock and never affect the node's behaviour.

use std::{fmt, time::SystemTime};

use opentelemetry::{
    Context, InstrumentationScope, KeyValue,
    global::{self, BoxedSpan},
    trace::{Span as _, SpanBuilder, SpanContext, Status, TraceContextExt as _, TraceFlags, TraceState},
};

/// The version of the semantic conventions that spans and metrics follow.
pub const SCHEMA_URL: &str = "https://opentelemetry.io/schemas/1.45.0";

pub(super) fn scope() -> InstrumentationScope {
    InstrumentationScope::builder("target-service")
        .with_version(env!("CARGO_PKG_VERSION"))
        .with_schema_url(SCHEMA_URL)
        .build()
}

/// Identifies a span of a sampled trace. It is displayed as a W3C `traceparent` header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TraceContext {
    /// The trace id.
    pub trace: u128,
    /// The span id.
    pub span: u64,
    /// Whether the span belongs to another process.
    pub remote: bool,
}

impl TraceContext {
    /// Returns the context of `span`, or `None` if it is invalid or not sampled.
    #[must_use]
    pub fn of(span: &SpanContext) -> Option<Self> {
        (span.is_valid() && span.is_sampled()).then(|| Self {
            trace: u128::from_be_bytes(span.trace_id().to_bytes()),
            span: u64::from_be_bytes(span.span_id().to_bytes()),
            remote: span.is_remote(),
        })
    }

    /// Starts a child span. Returns `None` if the process does not record it.
    #[must_use]
    pub fn child(self, builder: SpanBuilder) -> Option<Span> {
        let (trace, span) = (self.trace.into(), self.span.into());
        let parent = SpanContext::new(trace, span, TraceFlags::SAMPLED, self.remote, TraceState::default());
        Span::start(builder, &Context::new().with_remote_span_context(parent))
    }
}

impl fmt::Display for TraceContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "00-{:032x}-{:016x}-01", self.trace, self.span)
    }
}

/// A span that is being recorded. If it is dropped without being ended, it fails as `CANCELLED`.
#[derive(Debug)]
pub struct Span {
    inner: BoxedSpan,
    context: TraceContext,
}

impl Span {
    /// Starts a span under `parent`, or a new trace if that is empty. Returns `None` if the process does not record it.
    #[must_use]
    pub fn start(builder: SpanBuilder, parent: &Context) -> Option<Self> {
        let inner = builder.start_with_context(&global::tracer_with_scope(scope()), parent);
        let context = TraceContext::of(inner.span_context()).filter(|_| inner.is_recording())?;
        Some(Self { inner, context })
    }

    /// Returns the context for children of this span.
    #[must_use]
    pub const fn context(&self) -> TraceContext {
        self.context
    }

    /// Adds attributes. Each key may be set only once.
    pub fn set(&mut self, attributes: impl IntoIterator<Item = KeyValue>) {
        self.inner.set_attributes(attributes);
    }

    /// Ends the span successfully.
    pub fn end(mut self) {
        self.inner.end();
    }

    pub(super) fn end_at(mut self, time: SystemTime) {
        self.inner.end_with_timestamp(time);
    }

    /// Ends the span with error status. `kind` becomes `error.type`.
    pub fn fail(mut self, kind: &'static str, message: &str) {
        self.end_with_error(kind, message);
    }

    fn end_with_error(&mut self, kind: &'static str, message: &str) {
        self.inner.set_attribute(KeyValue::new("error.type", kind));
        self.inner.set_status(Status::error(message.to_owned()));
        self.inner.end();
    }
}

impl Drop for Span {
    fn drop(&mut self) {
        if self.inner.is_recording() {
            self.end_with_error("CANCELLED", "abandoned before the outcome was known");
        }
    }
}

/// Identifies a chat message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct MessageId {
    /// The conversation.
    pub conversation: u64,
    /// The position in it, from 1.
    pub position: u64,
}

impl MessageId {
    /// Returns the `messaging.message.id` attribute.
    #[must_use]
    pub fn attribute(self) -> KeyValue {
        KeyValue::new(
            "messaging.message.id",
            format!("{}:{}", self.conversation, self.position),
        )
    }
}

/// Returns the attributes of the messaging operation `name`, which passes a message on towards its recipients.
#[must_use]
pub fn messaging_attributes(name: &'static str) -> [KeyValue; 3] {
    [
        KeyValue::new("messaging.system.name", "messaging"),
        KeyValue::new("messaging.operation.name", name),
        KeyValue::new("messaging.operation.type", "send"),
    ]
}

/// Returns the attribute for a shard. The conventions define it as text.
pub(super) fn partition(shard: u32) -> KeyValue {
    KeyValue::new("messaging.destination.partition.id", shard.to_string())
}

/// Returns an integer attribute. OTLP has only signed integers, so larger values saturate.
#[must_use]
pub fn number(key: &'static str, value: impl TryInto<i64>) -> KeyValue {
    KeyValue::new(key, value.try_into().unwrap_or(i64::MAX))
}

#[expect(
    clippy::disallowed_methods,
    reason = "span times are compared across processes, and only exported"
)]
pub(crate) fn now() -> SystemTime {
    SystemTime::now()
}
