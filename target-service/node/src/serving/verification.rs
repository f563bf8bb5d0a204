//! A stub for the external SMS provider that sends verification codes. It can be made slow or failing.
//!
//! Requests that wait for it are bounded in number and time and hold no other resource, so a provider outage affects
//! only sign-ups.

use std::{collections::BTreeMap, time::Duration};

use chat_state::chat::validate::CODE_DIGITS;
use rand::RngExt as _;
use rand_chacha::ChaCha8Rng;

use crate::{
    config::Verification,
    serving::{
        answer::{Reason, Refusal},
        api::ReplyTo,
        calls::CallTarget,
    },
    telemetry::span::TraceContext,
};

/// Timeout for sending a code.
const SEND_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum codes in flight. Further requests are rejected immediately.
const IN_FLIGHT_MAX: usize = 1024;

/// Retry delay while the provider is down.
const RETRY_DOWN: Duration = Duration::from_secs(1);

/// A pending request for a verification code.
#[derive(Debug)]
pub(crate) struct CodeRequest {
    pub(crate) phone: String,
    pub(crate) target: CallTarget,
    pub(crate) trace: Option<TraceContext>,
    pub(crate) to: ReplyTo,
}

/// One node's SMS provider stub.
#[derive(Debug)]
pub(crate) struct SmsProviderStub {
    delay: Duration,
    failing: bool,
    rng: ChaCha8Rng,
    next: u64,
    /// Pending requests by completion time, with whether each will succeed.
    in_flight: BTreeMap<(Duration, u64), (CodeRequest, bool)>,
}

impl SmsProviderStub {
    pub(crate) fn new(config: &Verification, rng: ChaCha8Rng) -> Self {
        Self {
            delay: Duration::from_millis(config.delay_ms),
            failing: false,
            rng,
            next: 0,
            in_flight: BTreeMap::new(),
        }
    }

    /// Sets the delay and failure mode for later requests. Returns the previous values.
    pub(crate) const fn set(&mut self, delay: Duration, failing: bool) -> (Duration, bool) {
        let before = (self.delay, self.failing);
        (self.delay, self.failing) = (delay, failing);
        before
    }

    /// Starts sending a code, or rejects the request if too many are pending.
    pub(crate) fn send_code(&mut self, request: CodeRequest, now: Duration) {
        if self.in_flight.len() >= IN_FLIGHT_MAX {
            let message = format!("{} verification codes are already being sent", self.in_flight.len());
            let refusal = Refusal::new(Reason::Overloaded, message).with_retry_after(RETRY_DOWN);
            return request.to.refuse(refusal);
        }
        self.next += 1;
        let succeeds = !self.failing && self.delay <= SEND_TIMEOUT;
        let at = now + self.delay.min(SEND_TIMEOUT);
        self.in_flight.insert((at, self.next), (request, succeeds));
    }

    /// Returns when the next request completes.
    pub(crate) fn due_at(&self) -> Option<Duration> {
        self.in_flight.first_key_value().map(|((at, _), _)| *at)
    }

    /// Returns the next request delivered by `now`, with its code. Rejects failed requests along the way.
    pub(crate) fn next_delivered(&mut self, now: Duration) -> Option<(CodeRequest, String)> {
        while let Some(first) = self.in_flight.first_entry()
            && first.key().0 <= now
        {
            let (request, succeeds) = first.remove();
            if request.to.is_closed() {
                continue;
            }
            if succeeds {
                let code = (0..CODE_DIGITS).map(|_| char::from(b'0' + self.rng.random_range(0..10u8)));
                return Some((request, code.collect()));
            }
            let message = format!(
                "the verification code was not delivered within {:?}",
                SEND_TIMEOUT.min(self.delay)
            );
            request
                .to
                .refuse(Refusal::new(Reason::VerificationDown, message).with_retry_after(RETRY_DOWN));
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use chat_state::env::Streams;
    use tokio::sync::oneshot;

    use super::*;
    use crate::{Answer, Response};

    fn provider(config: &Verification) -> SmsProviderStub {
        SmsProviderStub::new(config, Streams::new(1).stream("codes"))
    }

    fn send_code(provider: &mut SmsProviderStub, at: u64) -> oneshot::Receiver<Answer<Response>> {
        let (to, answer) = oneshot::channel();
        let request = CodeRequest {
            phone: "12345".to_owned(),
            target: CallTarget::default(),
            trace: None,
            to: ReplyTo(to),
        };
        provider.send_code(request, Duration::from_millis(at));
        answer
    }

    #[test]
    fn requests_are_bounded_in_time_and_number() {
        let ms = Duration::from_millis;
        let mut provider = provider(&Verification {
            delay_ms: 60_000,
            ..Verification::default()
        });
        let mut late = send_code(&mut provider, 0);
        for _ in 1..IN_FLIGHT_MAX {
            send_code(&mut provider, 0);
        }
        let mut crowded = send_code(&mut provider, 0);
        assert_eq!(crowded.try_recv().unwrap().unwrap_err().reason, Reason::Overloaded);
        assert!(provider.next_delivered(SEND_TIMEOUT).is_none());
        assert_eq!(late.try_recv().unwrap().unwrap_err().reason, Reason::VerificationDown);
        drop(send_code(&mut provider, 2000));
        assert!(
            provider.next_delivered(ms(9000)).is_none(),
            "a cancelled request is dropped"
        );
    }
}
