//! Spans and metrics of gRPC calls, and their W3C trace context.

use std::sync::LazyLock;

use chat_node::{Span, TraceContext};
use opentelemetry::{
    Context, KeyValue,
    metrics::Histogram,
    propagation::{Extractor, TextMapPropagator as _},
    trace::{SpanBuilder, SpanKind, TraceContextExt as _},
};
use opentelemetry_sdk::propagation::TraceContextPropagator;
use tokio::time::Instant;
use tonic::{Code, Status, metadata::MetadataMap};

use super::{
    sampler::{Caller, SAMPLER, Sampler},
    status::from_status,
};

/// The header that carries the trace context.
pub(crate) const TRACEPARENT: &str = "traceparent";

/// The offset of the hexadecimal digit in a `traceparent` whose lowest bit is the sampled flag.
const FLAG_OFFSET: usize = 54;

/// Methods that are polled. They are traced only as part of a caller's trace.
const POLLED: [&str; 4] = [
    "chat.v1.Admin/Status",
    "chat.v1.Admin/Audit",
    "chat.v1.Discovery/Resolve",
    "chat.v1.StatusPage/GetStatus",
];

static DURATION: LazyLock<Histogram<f64>> = LazyLock::new(chat_node::rpc_duration);

/// Observes one incoming call. If it is dropped before [`ServerCall::finish`], the call counts as cancelled.
#[derive(Debug)]
pub(crate) struct ServerCall {
    method: &'static str,
    started: Instant,
    code: Code,
    trace: Option<TraceContext>,
    pub(super) span: Option<Span>,
}

impl ServerCall {
    /// Starts observing a call of the fully qualified `method`.
    pub(crate) fn start(method: &'static str, metadata: &MetadataMap) -> Self {
        let (span, trace) = match SAMPLER.get() {
            Some(sampler) => {
                let span = server_span(method, metadata, sampler);
                let trace = span.as_ref().map(Span::context);
                (span, trace)
            }
            // A gateway that exports nothing still passes the caller's context on.
            None if sampled_flag(metadata) == Some(true) => {
                (None, TraceContext::of(parent(metadata).span().span_context()))
            }
            None => (None, None),
        };
        Self {
            method,
            started: Instant::now(),
            code: Code::Cancelled,
            trace,
            span,
        }
    }

    /// Returns the parent for the spans of the call's work, or `None` if it is not sampled.
    pub(super) const fn trace(&self) -> Option<TraceContext> {
        self.trace
    }

    /// Records the call's reply, and returns it.
    pub(crate) fn finish<T>(mut self, reply: Result<T, Status>) -> Result<T, Status> {
        self.record(reply.as_ref().err());
        reply
    }

    fn record(&mut self, error: Option<&Status>) {
        self.code = error.map_or(Code::Ok, Status::code);
        let Some(mut span) = self.span.take() else {
            return;
        };
        span.set([status_code(self.code)]);
        match error {
            None => span.end(),
            Some(status) => {
                let kind = from_status(status).map_or(code_name(self.code), |refusal| refusal.reason.as_str());
                span.fail(kind, status.message());
            }
        }
    }
}

impl Drop for ServerCall {
    fn drop(&mut self) {
        if let Some(span) = &mut self.span {
            span.set([status_code(self.code)]);
        }
        let [system, method] = rpc_attributes(self.method);
        let error = KeyValue::new("error.type", code_name(self.code));
        let attributes = [system, method, status_code(self.code), error];
        let used = attributes.len() - usize::from(self.code == Code::Ok);
        DURATION.record(self.started.elapsed().as_secs_f64(), &attributes[..used]);
    }
}

fn server_span(method: &'static str, metadata: &MetadataMap, sampler: &Sampler) -> Option<Span> {
    let flag = sampled_flag(metadata);
    if flag == Some(false) && !sampler.admits(Caller::Unsampled) {
        return None;
    }
    let parent = flag.map(|_| parent(metadata)).filter(Context::has_active_span);
    let admitted = match parent {
        Some(_) => sampler.admits(Caller::Sampled),
        None => !POLLED.contains(&method) && sampler.admits(Caller::Untraced),
    };
    admitted.then(|| Span::start(rpc_span(method, SpanKind::Server), &parent.unwrap_or_default()))?
}

/// Reads only the sampled flag of the `traceparent` header, because most calls are not sampled.
fn sampled_flag(metadata: &MetadataMap) -> Option<bool> {
    let digit = *metadata.get(TRACEPARENT)?.as_encoded_bytes().get(FLAG_OFFSET)?;
    Some(char::from(digit).to_digit(16)? & 1 == 1)
}

/// Returns the caller's context, which is empty if its headers are invalid.
fn parent(metadata: &MetadataMap) -> Context {
    TraceContextPropagator::new().extract_with_context(&Context::new(), &Headers(metadata))
}

struct Headers<'a>(&'a MetadataMap);

impl Extractor for Headers<'_> {
    fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key)?.to_str().ok()
    }

    fn keys(&self) -> Vec<&str> {
        self.0.as_ref().keys().map(|key| key.as_str()).collect()
    }
}

/// Describes the span of a call of the fully qualified `method`.
pub(crate) fn rpc_span(method: &'static str, kind: SpanKind) -> SpanBuilder {
    SpanBuilder::from_name(method)
        .with_kind(kind)
        .with_attributes(rpc_attributes(method))
}

fn rpc_attributes(method: &'static str) -> [KeyValue; 2] {
    [
        KeyValue::new("rpc.system.name", "grpc"),
        KeyValue::new("rpc.method", method),
    ]
}

/// Returns the `rpc.status_code` attribute.
pub(crate) fn status_code(code: Code) -> KeyValue {
    KeyValue::new("rpc.status_code", code_name(code))
}

const fn code_name(code: Code) -> &'static str {
    match code {
        Code::Ok => "OK",
        Code::Cancelled => "CANCELLED",
        Code::Unknown => "UNKNOWN",
        Code::InvalidArgument => "INVALID_ARGUMENT",
        Code::DeadlineExceeded => "DEADLINE_EXCEEDED",
        Code::NotFound => "NOT_FOUND",
        Code::AlreadyExists => "ALREADY_EXISTS",
        Code::PermissionDenied => "PERMISSION_DENIED",
        Code::ResourceExhausted => "RESOURCE_EXHAUSTED",
        Code::FailedPrecondition => "FAILED_PRECONDITION",
        Code::Aborted => "ABORTED",
        Code::OutOfRange => "OUT_OF_RANGE",
        Code::Unimplemented => "UNIMPLEMENTED",
        Code::Internal => "INTERNAL",
        Code::Unavailable => "UNAVAILABLE",
        Code::DataLoss => "DATA_LOSS",
        Code::Unauthenticated => "UNAUTHENTICATED",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_the_flag_and_only_valid_contexts() {
        let read = |flags: &str, span: &str| {
            let mut metadata = MetadataMap::new();
            let header = format!("00-0af7651916cd43dd8448eb211c80319c-{span}-{flags}");
            metadata.insert(TRACEPARENT, header.parse().unwrap());
            let passed_on = ServerCall::start("a/b", &metadata).trace().map(|it| it.to_string());
            assert!(passed_on.as_ref().is_none_or(|it| it[..53] == header[..53]));
            (sampled_flag(&metadata), passed_on.is_some())
        };
        let span = "b7ad6b7169203331";
        assert_eq!(read("01", span), (Some(true), true));
        assert_eq!(read("03", span), (Some(true), true));
        assert_eq!(read("00", span), (Some(false), false));
        assert_eq!(read("0a", span), (Some(false), false));
        assert_eq!(read("01", "0000000000000000"), (Some(true), false));
        assert_eq!(read("01", "short"), (None, false));
    }
}
