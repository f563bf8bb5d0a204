//! Spans, independent of any exporter, and the trace of a whole run. See docs/telemetry.md.

#[cfg(feature = "otlp")]
pub(crate) mod otlp;
mod run;

use firedrill_core::{
    base::Nanos,
    history::{Header, TraceContext},
};

pub use run::{run_trace, violation_span};

use crate::render_error::RenderError;

/// The version of the OpenTelemetry semantic conventions that attribute names follow.
pub const SCHEMA_URL: &str = "https://opentelemetry.io/schemas/1.45.0";

/// Maximum number of events per span. Further events are counted in [`Span::events_dropped`].
const EVENTS_MAX: usize = 128;

/// The value of an attribute.
#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    /// Text.
    Text(String),
    /// An integer.
    Integer(i64),
    /// A finite number.
    Float(f64),
    /// True or false.
    Bool(bool),
}

impl From<&str> for Value {
    fn from(text: &str) -> Self {
        Self::Text(text.to_owned())
    }
}

impl From<&String> for Value {
    fn from(text: &String) -> Self {
        Self::Text(text.clone())
    }
}

impl From<u64> for Value {
    /// OTLP has only signed integers, so a larger one, such as a random seed, becomes text.
    fn from(number: u64) -> Self {
        i64::try_from(number).map_or_else(|_| Self::Text(number.to_string()), Self::Integer)
    }
}

impl From<f64> for Value {
    fn from(number: f64) -> Self {
        Self::Float(number)
    }
}

impl From<bool> for Value {
    fn from(flag: bool) -> Self {
        Self::Bool(flag)
    }
}

/// Attribute names and values.
pub type Attributes = Vec<(String, Value)>;

/// A span's role, numbered as in OTLP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SpanKind {
    /// Not part of a remote call.
    Internal = 1,
    /// A request to a server.
    Client = 3,
    /// Sending a message.
    Producer = 4,
    /// Receiving a message.
    Consumer = 5,
}

/// A finished span. Times are on the run clock.
#[derive(Clone, Debug, PartialEq)]
pub struct Span {
    /// Its trace and id.
    pub context: TraceContext,
    /// The id of its parent.
    pub parent: Option<u64>,
    /// Its name, such as `firedrill.fault kill`.
    pub name: String,
    /// Its role.
    pub kind: SpanKind,
    /// When it began.
    pub start: Nanos,
    /// When it ended; not before `start`.
    pub end: Nanos,
    /// Its attributes.
    pub attributes: Attributes,
    /// The time, name and attributes of each event.
    pub events: Vec<(Nanos, &'static str, Attributes)>,
    /// The number of events beyond the limit.
    pub events_dropped: u32,
    /// Related spans.
    pub links: Vec<TraceContext>,
    /// The status description, if it failed.
    pub error: Option<String>,
}

impl Span {
    /// Creates an internal span without attributes.
    #[must_use]
    pub fn new(context: TraceContext, parent: Option<u64>, name: String, (start, end): (Nanos, Nanos)) -> Self {
        Self {
            context,
            parent,
            name,
            kind: SpanKind::Internal,
            start,
            end: end.max(start),
            attributes: Vec::new(),
            events: Vec::new(),
            events_dropped: 0,
            links: Vec::new(),
            error: None,
        }
    }

    /// Adds an attribute.
    pub fn set(&mut self, name: impl Into<String>, value: impl Into<Value>) {
        self.attributes.push((name.into(), value.into()));
    }

    /// Returns an attribute.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&Value> {
        self.attributes.iter().find(|it| it.0 == name).map(|it| &it.1)
    }

    /// Sets the error status and `error.type`.
    pub fn fail(&mut self, error_type: &str, description: &str) {
        self.set("error.type", error_type);
        self.error = Some(description.to_owned());
    }

    fn event<const N: usize>(&mut self, at: Nanos, name: &'static str, attributes: [(&str, Value); N]) {
        if self.events.len() < EVENTS_MAX {
            let attributes = attributes.map(|(name, value)| (format!("firedrill.{name}"), value));
            self.events.push((at, name, attributes.into()));
        } else {
            self.events_dropped = self.events_dropped.saturating_add(1);
        }
    }
}

/// Returns the attributes that identify a run in every signal.
#[must_use]
pub fn run_attributes(header: &Header) -> [(&'static str, &str); 2] {
    let scenario = header.plan.scenario.as_str();
    [
        ("firedrill.run.id", header.run_id.as_str()),
        ("firedrill.scenario", scenario),
    ]
}

/// Returns the wall-clock time of the run clock's origin, in nanoseconds since the Unix epoch.
///
/// # Errors
/// Fails if the header's start time is invalid.
pub fn origin(header: &Header) -> Result<u64, RenderError> {
    let started: jiff::Timestamp = header.started.parse().map_err(|source| RenderError::StartTime {
        started: header.started.clone(),
        source,
    })?;
    Ok(u64::try_from(started.as_nanosecond()).unwrap_or(0))
}
