//! Gives clients the W3C trace context of the attempt that they are making.
//!
//! The system must be told whether to record spans before the outcome is known. Retries get the larger share, because
//! they follow a failure.

use std::collections::BTreeMap;

use firedrill_core::{
    base::{Nanos, RateLimit},
    history::{Class, TraceContext, Trigger},
};

/// First attempts sampled per second and class.
const FIRST_ATTEMPTS_PER_S: u32 = 5;
/// Operations per second and class that are sampled from a retry onwards.
const RETRIES_PER_S: u32 = 20;

tokio::task_local! {
    pub(crate) static ATTEMPT: TraceContext;
}

/// Returns the context of the current attempt, or `None` outside of one. A client sends it as the `traceparent` header,
/// so that the spans of the system under test join the operation's trace. It is not inherited by spawned tasks.
#[must_use]
pub fn current() -> Option<TraceContext> {
    ATTEMPT.try_with(|context| *context).ok()
}

/// Runs `work` with `context` as the [`current`] one.
pub async fn scope<T>(context: TraceContext, work: impl Future<Output = T>) -> T {
    ATTEMPT.scope(context, work).await
}

/// Chooses the attempts for which the system records spans.
#[derive(Debug, Default)]
pub(crate) struct Sampler {
    /// By class and whether the attempt is a retry.
    limits: BTreeMap<(Class, bool), RateLimit>,
}

impl Sampler {
    pub(crate) fn sample(&mut self, class: Class, attempt: u32, now: Nanos) -> bool {
        if class.info().trigger == Trigger::Check {
            return false;
        }
        let is_retry = attempt > 1;
        let per_s = if is_retry { RETRIES_PER_S } else { FIRST_ATTEMPTS_PER_S };
        self.limits.entry((class, is_retry)).or_default().admit(now, per_s)
    }
}
