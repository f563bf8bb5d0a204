//! Generates trace.otlp.json: the run's spans in OTLP/JSON, which collectors and trace viewers can import directly. The
//! file depends only on the history, so regenerating it gives the same bytes.

use firedrill_core::{
    base::Nanos,
    history::{Header, SpanRecord},
};
use opentelemetry_proto::tonic::{
    common::v1::{AnyValue, InstrumentationScope, KeyValue, any_value::Value},
    resource::v1::Resource,
    trace::v1::{
        ResourceSpans, ScopeSpans, Span, Status, TracesData,
        span::{Event, SpanKind},
        status::StatusCode,
    },
};

use crate::{analysis::RunAnalysis, output::Output, render_error::RenderError};

/// Writes trace.otlp.json.
pub(crate) struct TraceJson;

impl Output for TraceJson {
    fn file_name(&self) -> &'static str {
        "trace.otlp.json"
    }

    fn about(&self) -> &'static str {
        "the run as an OTLP/JSON trace, with a span for each phase and fault"
    }

    fn render(&self, analysis: &RunAnalysis) -> Result<Vec<u8>, RenderError> {
        let history = &analysis.history;
        let origin = origin(&history.header)?;
        let trace = history.trace.ids().trace;
        let spans = history.trace.spans(history.ended, analysis.verdict().as_str());
        let scope_spans = ScopeSpans {
            scope: Some(InstrumentationScope {
                name: "firedrill".to_owned(),
                version: history.header.versions.get("firedrill").cloned().unwrap_or_default(),
                ..InstrumentationScope::default()
            }),
            spans: spans
                .into_iter()
                .map(|span| convert_span(span, trace, origin))
                .collect(),
            ..ScopeSpans::default()
        };
        let resource = Resource {
            attributes: attributes([("service.name".to_owned(), "firedrill".to_owned())]),
            ..Resource::default()
        };
        let document = TracesData {
            resource_spans: vec![ResourceSpans {
                resource: Some(resource),
                scope_spans: vec![scope_spans],
                ..ResourceSpans::default()
            }],
        };
        let mut bytes = serde_json::to_vec_pretty(&document)?;
        bytes.push(b'\n');
        Ok(bytes)
    }
}

/// Returns the wall-clock start of the run, in nanoseconds since the Unix epoch.
fn origin(header: &Header) -> Result<i128, RenderError> {
    let started: jiff::Timestamp = header.started.parse().map_err(|source| RenderError::StartTime {
        started: header.started.clone(),
        source,
    })?;
    Ok(started.as_nanosecond())
}

fn convert_span(span: SpanRecord, trace: u128, origin: i128) -> Span {
    let wall = |at: Nanos| u64::try_from((origin + i128::from(at.0)).max(0)).unwrap_or(u64::MAX);
    let events = span.events.into_iter().map(|event| Event {
        time_unix_nano: wall(event.at),
        name: event.name,
        attributes: attributes(event.attributes),
        ..Event::default()
    });
    let code = span.error.as_ref().map_or(StatusCode::Ok, |_| StatusCode::Error);
    Span {
        trace_id: trace.to_be_bytes().into(),
        span_id: span.id.to_be_bytes().into(),
        parent_span_id: match span.parent {
            0 => Vec::new(),
            parent => parent.to_be_bytes().into(),
        },
        name: span.name,
        kind: SpanKind::Internal.into(),
        start_time_unix_nano: wall(span.start),
        end_time_unix_nano: wall(span.end),
        attributes: attributes(span.attributes),
        events: events.collect(),
        status: Some(Status {
            code: code.into(),
            message: span.error.unwrap_or_default(),
        }),
        ..Span::default()
    }
}

fn attributes(entries: impl IntoIterator<Item = (String, String)>) -> Vec<KeyValue> {
    let attribute = |(key, value)| KeyValue {
        key,
        value: Some(AnyValue {
            value: Some(Value::StringValue(value)),
        }),
        ..KeyValue::default()
    };
    entries.into_iter().map(attribute).collect()
}
