//! Gives clients the W3C trace context of the attempt that they are making.

use firedrill_core::history::TraceContext;

tokio::task_local! {
    pub(crate) static ATTEMPT: TraceContext;
}

/// Returns the context of the current attempt, or `None` outside of one. A client sends it as the `traceparent` header,
/// so that the spans of the system under test join the operation's trace. It is not inherited by spawned tasks.
#[must_use]
pub fn current() -> Option<TraceContext> {
    ATTEMPT.try_with(|context| *context).ok()
}
