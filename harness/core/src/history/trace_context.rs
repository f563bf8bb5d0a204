//! W3C trace context (<https://www.w3.org/TR/trace-context/#traceparent-header>).

use std::fmt;

/// Identifies a span. It is displayed as a `traceparent` header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TraceContext {
    /// The trace id. Never 0.
    pub trace: u128,
    /// The span id. Never 0.
    pub span: u64,
    /// Whether receivers should record their spans.
    pub sampled: bool,
}

impl fmt::Display for TraceContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "00-{:032x}-{:016x}-0{}",
            self.trace,
            self.span,
            u8::from(self.sampled)
        )
    }
}
