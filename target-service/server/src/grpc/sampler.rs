//! Decides which incoming calls are traced.

use std::sync::{Mutex, OnceLock, PoisonError};

use chat_node::TokenBucket;
use chat_state::env::Clock;

/// Rate and burst of calls that are traced because their caller's trace is sampled. This only stops floods.
const SAMPLED_PER_SECOND: u32 = 2000;
/// Rate of calls without a trace context that start a trace.
const ROOTS_PER_SECOND: u32 = 5;
const ROOTS_BURST: u32 = 20;

/// The sampler of this process. It is unset if no spans are exported.
pub(crate) static SAMPLER: OnceLock<Sampler> = OnceLock::new();

/// What a call's `traceparent` header says.
#[derive(Clone, Copy, Debug)]
pub(super) enum Caller {
    Sampled,
    Unsampled,
    /// The header is missing or invalid.
    Untraced,
}

/// Selects the calls that get a span.
#[derive(Debug)]
pub(crate) enum Sampler {
    /// Follows the caller's decision, and traces a few calls that come without one.
    FollowCaller {
        clock: Clock,
        sampled: Mutex<TokenBucket>,
        roots: Mutex<TokenBucket>,
    },
    /// Offers every call to the SDK's sampler, which `OTEL_TRACES_SAMPLER` selects.
    Sdk,
}

impl Sampler {
    pub(crate) fn follow_caller(clock: Clock) -> Self {
        Self::FollowCaller {
            clock,
            sampled: Mutex::new(TokenBucket::new(SAMPLED_PER_SECOND, SAMPLED_PER_SECOND)),
            roots: Mutex::new(TokenBucket::new(ROOTS_PER_SECOND, ROOTS_BURST)),
        }
    }

    pub(super) fn admits(&self, caller: Caller) -> bool {
        let Self::FollowCaller { clock, sampled, roots } = self else {
            return true;
        };
        let bucket = match caller {
            Caller::Sampled => sampled,
            Caller::Untraced => roots,
            Caller::Unsampled => return false,
        };
        let mut bucket = bucket.lock().unwrap_or_else(PoisonError::into_inner);
        bucket.take(clock.now()).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn follows_the_caller_and_limits_new_traces() {
        let clock = Clock::system();
        let sampler = Sampler::follow_caller(clock.clone());
        let admitted = |caller| (0..10_000).filter(|_| sampler.admits(caller)).count();
        assert_eq!(admitted(Caller::Unsampled), 0);
        assert_eq!(admitted(Caller::Untraced), 20);
        assert_eq!(admitted(Caller::Sampled), 2000, "new traces have their own limit");
        clock.sleep(Duration::from_secs(1)).await;
        assert_eq!((admitted(Caller::Untraced), admitted(Caller::Sampled)), (5, 2000));
    }
}
