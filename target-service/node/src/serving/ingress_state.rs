//! The queues and rate limits that client calls pass before they reach a shard.

use std::{sync::Arc, time::Duration};

use chat_state::env::{Clock, Streams};
use prost::Message;

use crate::{
    admission::{AdmissionController, LoginLimit},
    config::NodeConfig,
    serving::{
        answer::{Answer, Refusal},
        api::ReplyTo,
        inbox::QueuedCall,
        verification::SmsProviderStub,
    },
    telemetry::span::TraceContext,
};

/// The entry of client calls into a node.
pub(crate) struct Ingress {
    pub(crate) config: Arc<NodeConfig>,
    pub(crate) clock: Clock,
    /// Queues and sheds client calls.
    pub(crate) admission: AdmissionController<QueuedCall>,
    pub(crate) logins: LoginLimit,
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
            sms_provider: SmsProviderStub::new(&config.verification, codes),
            call_trace: None,
            refused: 0,
            config,
            clock,
        }
    }

    pub(crate) fn answer(&mut self, to: ReplyTo, answer: Answer<impl Message>) {
        self.refused += u64::from(answer.is_err());
        to.send(answer);
    }

    pub(crate) fn refuse(&mut self, to: ReplyTo, refusal: Refusal) {
        self.refused += 1;
        to.refuse(refusal);
    }
}
