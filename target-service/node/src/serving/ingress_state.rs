//! The queues and rate limits that client calls pass before they reach a shard.

use std::{sync::Arc, time::Duration};

use chat_state::env::{Clock, Streams};

use crate::{
    admission::{AdmissionController, LoginLimit},
    config::NodeConfig,
    serving::{
        answer::{Answer, Refusal, Reply},
        inbox::QueuedCall,
        verification::SmsProviderStub,
        waiters::Waiter,
    },
    telemetry::{meters::TokenBucket, span::TraceContext},
};

/// The entry of client calls into a node.
pub(crate) struct Ingress {
    pub(crate) config: Arc<NodeConfig>,
    pub(crate) clock: Clock,
    /// Queues and sheds client calls.
    pub(crate) admission: AdmissionController<QueuedCall>,
    pub(crate) logins: LoginLimit,
    pub(crate) syncs: TokenBucket,
    pub(crate) sms_provider: SmsProviderStub,
    /// The span of the call that is being dispatched, if it is sampled.
    pub(crate) call_trace: Option<TraceContext>,
    /// Number of calls refused.
    pub(crate) refused: u64,
}

impl Ingress {
    pub(crate) fn new(config: Arc<NodeConfig>, clock: Clock) -> Self {
        let (bounds, ramp) = (&config.bounds, &config.login_ramp);
        let mut logins = LoginLimit::new(bounds.logins_per_second, bounds.login_burst);
        if ramp.over_ms > 0 {
            let rates = (ramp.from_per_second, bounds.logins_per_second);
            logins.ramp(rates, Duration::from_millis(ramp.over_ms), clock.now());
        }
        let codes = Streams::new(config.seed).stream(&format!("codes/{}", config.node));
        Self {
            admission: AdmissionController::new(&config.capacity, &config.protections),
            logins,
            syncs: TokenBucket::new(bounds.syncs_per_second, bounds.sync_burst),
            sms_provider: SmsProviderStub::new(&config.verification, codes),
            call_trace: None,
            refused: 0,
            config,
            clock,
        }
    }

    pub(crate) fn answer<T>(&mut self, to: Reply<T>, answer: Answer<T>) {
        self.refused += u64::from(answer.is_err());
        // The caller may have gone away.
        let _ = to.send(answer);
    }

    pub(crate) fn reject(&mut self, waiting: Waiter, refusal: Refusal) {
        self.refused += 1;
        waiting.refuse(refusal);
    }
}
