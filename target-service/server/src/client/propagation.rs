//! Sends the W3C trace context with a client's calls.

use chat_node::{Span, TraceContext};
use opentelemetry::trace::SpanKind;
use tonic::{
    Code,
    metadata::{Ascii, MetadataMap, MetadataValue},
};

use super::error::{CallError, UnknownCause};
use crate::grpc::{TRACEPARENT, code, rpc_span, status_code};

/// Tells a server not to trace a call. It is constant, so HTTP/2 sends it only once per connection, and no sampler by
/// trace id ratio selects it.
const UNSAMPLED: &str = "00-ffffffffffffffffffffffffffffffff-ffffffffffffffff-00";

/// The trace that a client's calls belong to.
#[derive(Clone, Debug, Default)]
pub(super) enum Propagation {
    /// None, so the server may start one.
    #[default]
    None,
    /// The one in this `traceparent`. The caller records the client span.
    Header(MetadataValue<Ascii>),
    /// That of this span, under which each call gets a client span.
    Child(TraceContext),
}

impl Propagation {
    pub(super) fn header(traceparent: &str) -> Self {
        traceparent.parse().map_or(Self::None, Self::Header)
    }

    pub(super) fn under(parent: Option<TraceContext>) -> Self {
        parent.map_or_else(|| Self::Header(MetadataValue::from_static(UNSAMPLED)), Self::Child)
    }

    /// Writes the context for a call of `path` into `metadata`. Returns the call's client span, if it has one.
    pub(super) fn start(&self, path: &'static str, metadata: &mut MetadataMap) -> Option<Span> {
        let (header, span) = match self {
            Self::None => return None,
            Self::Header(header) => (header.clone(), None),
            Self::Child(parent) => {
                let span = parent.child(rpc_span(path.trim_start_matches('/'), SpanKind::Client));
                let context = span.as_ref().map_or(*parent, Span::context);
                (context.to_string().parse().ok()?, span)
            }
        };
        metadata.insert(TRACEPARENT, header);
        span
    }
}

/// Ends a client span with the call's `error`, if any.
pub(super) fn finish(span: Option<Span>, error: Option<&CallError>) {
    let Some(mut span) = span else {
        return;
    };
    span.set([status_code(error.map_or(Code::Ok, code_of))]);
    match error {
        None => span.end(),
        Some(error) => span.fail(error.code(), &error.to_string()),
    }
}

const fn code_of(error: &CallError) -> Code {
    match error {
        CallError::Refused(refusal) => code(refusal.reason),
        CallError::NotSent(_) => Code::Unavailable,
        CallError::Unknown { cause, .. } => match cause {
            UnknownCause::Deadline => Code::DeadlineExceeded,
            UnknownCause::Lost => Code::Unavailable,
            UnknownCause::Maybe | UnknownCause::Other => Code::Unknown,
        },
    }
}
