//! The scripted target: an in-memory item store whose responses follow the script.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, OnceLock},
    time::Duration,
};

use async_trait::async_trait;
use firedrill_core::{
    base::{Nanos, RngStreams, RunClock, boxed, lock},
    history::ReadItem,
};
use firedrill_workload::{
    Route,
    client::{AttemptResult, CallFailure, OpClient, Put},
    payload,
};
use rand::Rng as _;
use rand_chacha::ChaCha8Rng;

use super::{
    SHARD,
    reaction::{LISTENER, ReactionRecorder},
    script::Script,
};
use crate::{ScriptedEffect, ScriptedSpec};

pub(super) struct ScriptedClient {
    spec: ScriptedSpec,
    clock: RunClock,
    script: OnceLock<Script>,
    reaction_recorder: Arc<ReactionRecorder>,
    state: Mutex<State>,
}

struct State {
    logs: BTreeMap<String, Vec<ReadItem>>,
    rng: ChaCha8Rng,
    served: Vec<ServedAttempt>,
}

/// An attempt as the target saw it: the ground truth for what the client recorded. Attempts without a response are not
/// included.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServedAttempt {
    /// When it arrived.
    pub arrived: Nanos,
    /// When it was answered.
    pub answered: Nanos,
    /// Whether it succeeded; otherwise it was refused.
    pub ok: bool,
    /// Its log; empty for a request.
    pub log: String,
}

impl ScriptedClient {
    pub(super) fn new(spec: &ScriptedSpec, reaction_recorder: Arc<ReactionRecorder>, streams: &RngStreams) -> Self {
        Self {
            spec: spec.clone(),
            clock: reaction_recorder.clock,
            script: OnceLock::new(),
            reaction_recorder,
            state: Mutex::new(State {
                logs: BTreeMap::new(),
                rng: streams.stream("scripted"),
                served: Vec::new(),
            }),
        }
    }

    /// Returns the answered attempts in order of response. They are tracked only if some outage has a reaction.
    pub(super) fn served(&self) -> Vec<ServedAttempt> {
        lock(&self.state).served.clone()
    }

    fn has_reactions(&self) -> bool {
        self.spec.outages.iter().any(|outage| outage.reaction.is_some())
    }

    /// Starts the script now, unless it is already running, and returns it.
    pub(super) fn begin(&self) -> Script {
        let script = || Script::new(&self.spec, self.clock.now());
        self.script.get_or_init(script).clone()
    }

    /// Handles an attempt that arrives now: succeeds after the service time, or fails as scripted.
    async fn handle_attempt(&self, log: &str) -> Result<(), CallFailure> {
        let arrived = self.clock.now();
        let result = self.apply_effect().await;
        if self.has_reactions() {
            let served = ServedAttempt {
                arrived,
                answered: self.clock.now(),
                ok: result.is_ok(),
                log: log.to_owned(),
            };
            lock(&self.state).served.push(served);
        }
        result
    }

    async fn apply_effect(&self) -> Result<(), CallFailure> {
        let healthy = Duration::from_micros(self.spec.service_us);
        let effect = self.script.get().and_then(|script| script.effect_at(self.clock.now()));
        let wait = match effect {
            None => healthy,
            Some(ScriptedEffect::Dead {} | ScriptedEffect::Flapping { .. }) => {
                return Err(CallFailure::refused("dead"));
            }
            Some(ScriptedEffect::Silent {}) => std::future::pending().await,
            Some(ScriptedEffect::Errors { share }) => {
                if self.draw() < *share {
                    return Err(CallFailure::refused("error"));
                }
                healthy
            }
            Some(ScriptedEffect::Slow { factor }) => healthy.mul_f64(*factor),
        };
        self.clock.sleep(wait).await;
        Ok(())
    }

    /// Returns a uniform random number in [0, 1).
    #[expect(clippy::cast_precision_loss, reason = "53 bits fit")]
    fn draw(&self) -> f64 {
        (lock(&self.state).rng.next_u64() >> 11) as f64 / (1u64 << 53) as f64
    }
}

#[async_trait]
impl OpClient for ScriptedClient {
    fn shards(&self) -> Vec<String> {
        vec![SHARD.to_owned()]
    }

    fn shard_of(&self, _log: &str) -> String {
        SHARD.to_owned()
    }

    fn recipients(&self) -> Vec<u64> {
        if self.has_reactions() {
            vec![LISTENER]
        } else {
            Vec::new()
        }
    }

    async fn put(&self, put: &Put, _route: &Route) -> AttemptResult<Option<u64>> {
        if let Err(failure) = self.handle_attempt(&put.log).await {
            return AttemptResult::failed(failure);
        }
        let position = {
            let mut state = lock(&self.state);
            let log = state.logs.entry(put.log.clone()).or_default();
            let position = log.len() as u64 + 1;
            log.push(ReadItem {
                position,
                author: 0,
                item: Some(put.item),
                hash: payload::hash(&put.body),
            });
            position
        };
        if let (true, Some(script)) = (self.has_reactions(), self.script.get()) {
            let (reaction_recorder, script, put) = (Arc::clone(&self.reaction_recorder), script.clone(), put.clone());
            // The task ends with the delivery, at most one outage later.
            tokio::spawn(boxed(
                async move { reaction_recorder.deliver(&script, put, position).await },
            ));
        }
        AttemptResult::ok(Some(position), Some(SHARD.to_owned()))
    }

    async fn request(&self, _route: &Route) -> AttemptResult<()> {
        match self.handle_attempt("").await {
            Ok(()) => AttemptResult::ok((), Some(SHARD.to_owned())),
            Err(failure) => AttemptResult::failed(failure),
        }
    }

    async fn fence(&self, _timeout: Duration) -> AttemptResult<()> {
        // An abandoned attempt is dropped before it takes effect, so no fence is needed.
        AttemptResult::ok((), None)
    }

    async fn read(&self, log: &str, _timeout: Duration) -> AttemptResult<Vec<ReadItem>> {
        let items = lock(&self.state).logs.get(log).cloned().unwrap_or_default();
        AttemptResult::ok(items, None)
    }
}
