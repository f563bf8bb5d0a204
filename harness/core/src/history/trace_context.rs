//! Trace and span ids. They are derived from the history's header, so a client can name a span before it is exported.

use std::fmt;

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed, xxh3_128, xxh3_128_with_seed};

use super::Header;

/// Identifies a span. It is displayed as a W3C `traceparent` header
/// (<https://www.w3.org/TR/trace-context/#traceparent-header>).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TraceContext {
    /// The trace id. Never 0.
    pub trace: u128,
    /// The span id. Never 0.
    pub span: u64,
    /// Whether receivers should record their spans.
    pub sampled: bool,
}

impl TraceContext {
    /// Parses a `traceparent` header. Returns `None` if it is invalid, which means that a new trace starts.
    #[must_use]
    pub fn parse(header: &str) -> Option<Self> {
        let mut fields = header.trim().split('-');
        let mut hex = |digits: usize| {
            let is_hex = |field: &&str| field.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
            let field = fields.next().filter(|field| field.len() == digits).filter(is_hex)?;
            u128::from_str_radix(field, 16).ok()
        };
        let (version, trace, span, flags) = (hex(2)?, hex(32)?, u64::try_from(hex(16)?).ok()?, hex(2)?);
        // Later versions may append fields.
        let known = version != 0xff && (version != 0 || fields.next().is_none());
        (known && trace != 0 && span != 0).then_some(Self {
            trace,
            span,
            sampled: flags & 1 == 1,
        })
    }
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

/// The ids of a run's own trace and of its operations' traces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TraceIds {
    /// The id of the run's trace. It is the caller's, if the run has a parent.
    pub trace: u128,
    /// The caller's span.
    pub parent: Option<u64>,
    /// Separates the ids of runs, even of those that share a caller's trace.
    seed: u64,
}

impl TraceIds {
    /// Derives the ids from a run's header.
    #[must_use]
    pub fn of(header: &Header) -> Self {
        let plan = serde_json::json!(header.plan);
        let identity = format!("{}{}\n{plan}", header.run_id, header.started);
        let parent = header.traceparent.as_deref().and_then(TraceContext::parse);
        Self {
            trace: parent.map_or_else(|| xxh3_128(identity.as_bytes()).max(1), |parent| parent.trace),
            parent: parent.map(|parent| parent.span),
            seed: xxh3_64(identity.as_bytes()),
        }
    }

    /// Returns the span of the run's trace that `key` identifies.
    #[must_use]
    pub fn span(&self, key: &str) -> TraceContext {
        TraceContext {
            trace: self.trace,
            span: xxh3_64_with_seed(key.as_bytes(), self.seed).max(1),
            sampled: true,
        }
    }

    /// Returns the span of the fault with this id.
    #[must_use]
    pub fn fault(&self, id: &str) -> TraceContext {
        self.span(&format!("fault {id}"))
    }

    /// Returns a span of an operation's trace. Number 0 is the root, and an attempt has its own number.
    #[must_use]
    pub fn operation(&self, id: u64, number: u64) -> TraceContext {
        let key = (u128::from(id) << 64) | u128::from(number);
        TraceContext {
            trace: xxh3_128_with_seed(&id.to_le_bytes(), self.seed).max(1),
            span: xxh3_64_with_seed(&key.to_le_bytes(), self.seed).max(1),
            sampled: true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PARENT: &str = "00-0123456789abcdef0123456789abcdef-00000000000000ab-01";

    #[test]
    fn only_valid_traceparents_parse() {
        assert_eq!(TraceContext::parse(PARENT).unwrap().to_string(), PARENT);
        assert!(!TraceContext::parse(&PARENT.replace("ab-01", "ab-02")).unwrap().sampled);
        assert!(TraceContext::parse(&format!("01{}-more", &PARENT[2..])).is_some());
        for invalid in [
            String::new(),
            PARENT.to_uppercase(),
            PARENT.replace("00ab-", "0000-"),
            PARENT.replace("-0123", "-+123"),
            format!("{PARENT}-more"),
            format!("ff{}", &PARENT[2..]),
        ] {
            assert_eq!(TraceContext::parse(&invalid), None, "{invalid}");
        }
    }

    #[test]
    fn runs_in_one_callers_trace_share_no_span_or_operation_trace() {
        let [a, b] = ["a", "b"].map(|run_id| {
            TraceIds::of(&Header {
                run_id: run_id.to_owned(),
                traceparent: Some(PARENT.to_owned()),
                ..Header::default()
            })
        });
        assert_eq!((a.trace, a.parent), (b.trace, Some(0xab)));
        assert_ne!(a.span("run"), b.span("run"));
        assert_ne!(a.operation(1, 0).trace, b.operation(1, 0).trace);
        assert_ne!(a.operation(1, 0).trace, a.operation(2, 0).trace);
        assert_eq!(a.operation(1, 0).trace, a.operation(1, 1).trace);
    }
}
