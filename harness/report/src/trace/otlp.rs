//! Generates trace.otlp.json: the run's spans in OTLP/JSON, which collectors and trace viewers can import directly. The
//! file depends only on the history, so regenerating it gives the same bytes.

use firedrill_analysis::verdict::RunAnalysis;
use firedrill_core::base::Nanos;
use opentelemetry_proto::tonic::{
    common::v1::{AnyValue, InstrumentationScope, KeyValue, any_value::Value},
    resource::v1::Resource,
    trace::v1::{
        ResourceSpans, ScopeSpans, Span, Status, TracesData,
        span::{Event, Link},
        status::StatusCode,
    },
};

use crate::{render_error::RenderError, trace};

/// Renders trace.otlp.json.
pub(crate) fn render(analysis: &RunAnalysis) -> Result<Vec<u8>, RenderError> {
    let header = &analysis.history.header;
    let origin = trace::origin(header)?;
    let version = header.versions.get("firedrill").map_or("", String::as_str);
    let spans = trace::run_trace(analysis).into_iter();
    let scope_spans = ScopeSpans {
        scope: Some(InstrumentationScope {
            name: "firedrill".to_owned(),
            version: version.to_owned(),
            ..InstrumentationScope::default()
        }),
        spans: spans.map(|span| convert_span(span, origin)).collect(),
        schema_url: trace::SCHEMA_URL.to_owned(),
    };
    let service = [("service.name", "firedrill"), ("service.version", version)];
    let resource = service.into_iter().chain(trace::run_attributes(header));
    let document = TracesData {
        resource_spans: vec![ResourceSpans {
            resource: Some(Resource {
                attributes: attributes(resource.map(|(name, value)| (name.to_owned(), value.into()))),
                ..Resource::default()
            }),
            scope_spans: vec![scope_spans],
            ..ResourceSpans::default()
        }],
    };
    let mut bytes = serde_json::to_vec_pretty(&document)?;
    bytes.push(b'\n');
    Ok(bytes)
}

fn convert_span(span: trace::Span, origin: u64) -> Span {
    let wall = |at: Nanos| origin.saturating_add(at.0);
    let events = span.events.into_iter().map(|(at, name, entries)| Event {
        time_unix_nano: wall(at),
        name: name.to_owned(),
        attributes: attributes(entries),
        ..Event::default()
    });
    let links = span.links.iter().map(|link| Link {
        trace_id: link.trace.to_be_bytes().into(),
        span_id: link.span.to_be_bytes().into(),
        ..Link::default()
    });
    Span {
        trace_id: span.context.trace.to_be_bytes().into(),
        span_id: span.context.span.to_be_bytes().into(),
        parent_span_id: span.parent.map_or_else(Vec::new, |id| id.to_be_bytes().into()),
        name: span.name,
        kind: span.kind as i32,
        start_time_unix_nano: wall(span.start),
        end_time_unix_nano: wall(span.end),
        attributes: attributes(span.attributes),
        events: events.collect(),
        dropped_events_count: span.events_dropped,
        links: links.collect(),
        status: span.error.map(|message| Status {
            code: StatusCode::Error.into(),
            message,
        }),
        ..Span::default()
    }
}

fn attributes(entries: impl IntoIterator<Item = (String, trace::Value)>) -> Vec<KeyValue> {
    let attribute = |(key, value)| KeyValue {
        key,
        value: Some(AnyValue {
            value: Some(match value {
                trace::Value::Text(text) => Value::StringValue(text),
                trace::Value::Integer(number) => Value::IntValue(number),
                trace::Value::Float(number) => Value::DoubleValue(number),
                trace::Value::Bool(flag) => Value::BoolValue(flag),
            }),
        }),
        ..KeyValue::default()
    };
    entries.into_iter().map(attribute).collect()
}
