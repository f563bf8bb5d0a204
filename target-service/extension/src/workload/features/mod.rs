//! The loads of self-destructing messages, stories, pinned chats, encrypted messages and files.
//!
//! Each has accounts of its own, whose devices poll instead of holding a stream, and records [`Observation`]s.

mod canary;
mod devices;
mod encrypted;
mod expiring;
mod files;
mod pins;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use async_trait::async_trait;
use firedrill_core::history::{Class, Subject};
use firedrill_workload::{
    WorkloadError,
    client::{AttemptResult, CallFailure},
    engine::Intent,
    messaging::{Op, Source},
};

use self::devices::Devices;
use super::{
    ChatState, class,
    generator::{policy, run_bounded},
    loads::{
        features::{DevicesEntry, EncryptedEntry, FileEntry, SelfDestructEntry},
        settings_of,
    },
};
use crate::history::Observation;

pub(super) const CLASSES: [Class; 5] = [
    class::SELF_DESTRUCT,
    class::STORY,
    class::PIN,
    class::ENCRYPTED,
    class::FILE,
];

/// How long one step of the final reads is retried.
const FINAL_STEP_TIMEOUT: Duration = Duration::from_secs(15);
/// The limit for all final reads of a load, which include any transfer in progress.
const FINAL_TIMEOUT: Duration = Duration::from_secs(600);
/// How many devices per second empty their log, so that it does not look like a backlog.
const POLLS_PER_S: f64 = 4.0;

type Called<T = ()> = Result<T, CallFailure>;

#[async_trait]
trait Feature: Send + Sync {
    /// Returns the `turn` that the other methods get for the load's operation `number`. Called once, when that is due.
    fn choose(&self, _devices: &Devices, number: u64) -> u64 {
        number
    }

    /// Returns the shard that operation `turn` mostly uses.
    fn shard(&self, devices: &Devices, turn: u64) -> String;

    /// Makes one attempt at operation `turn`. It can be cancelled at any await.
    async fn attempt(&self, devices: &Arc<Devices>, turn: u64) -> Called;

    /// Makes the next of the reads after the load. Returns false once there is none.
    async fn read_back(&self, devices: &Devices) -> Called<bool>;
}

/// A load whose devices have logged in.
pub(super) struct FeatureLoad {
    devices: Arc<Devices>,
    feature: Box<dyn Feature>,
}

/// Returns a load's feature, its number of users, and the devices of each.
fn feature(chat: &ChatState, load: usize) -> Option<(Box<dyn Feature>, u32, u32)> {
    let spec = &chat.plan.loads[load];
    match spec.class {
        class::SELF_DESTRUCT => settings_of(spec).map(|it: SelfDestructEntry| {
            (
                Box::new(expiring::Expiring::messages(it.after.as_millis())) as _,
                it.users,
                1,
            )
        }),
        class::STORY => settings_of(spec)
            .map(|it: DevicesEntry| (Box::new(expiring::Expiring::stories()) as _, it.users, it.devices)),
        class::PIN => {
            settings_of(spec).map(|it: DevicesEntry| (Box::<pins::Pins>::default() as _, it.users, it.devices))
        }
        class::ENCRYPTED => settings_of(spec)
            .map(|it: EncryptedEntry| (Box::new(encrypted::Encrypted::new(&it)) as _, it.users, it.devices)),
        // One more user downloads.
        class::FILE => settings_of(spec).map(|it: FileEntry| {
            (
                Box::new(files::Files::new(&it, chat.plan.engine.streams)) as _,
                it.users + 1,
                1,
            )
        }),
        _ => None,
    }
}

pub(super) async fn prepare(chat: Arc<ChatState>) -> Result<Vec<Arc<FeatureLoad>>, WorkloadError> {
    let mut loads = Vec::new();
    for load in 0..chat.plan.loads.len() {
        let Some((feature, users, per_user)) = feature(&chat, load) else {
            continue;
        };
        let devices = Devices::log_in(&chat, load, users, per_user).await.map_err(|error| {
            WorkloadError::Incomplete(format!(
                "failed to log in the users of load {load}: {}; check that the service is up",
                error.reason
            ))
        })?;
        let devices = Arc::new(devices);
        loads.push(Arc::new(FeatureLoad { devices, feature }));
    }
    Ok(loads)
}

pub(super) async fn read_back(loads: Vec<Arc<FeatureLoad>>) {
    let tasks = loads.into_iter().map(|load| async move {
        let (began, read) = (
            load.devices.now(),
            tokio::time::timeout(FINAL_TIMEOUT, load.read_all()).await,
        );
        let error = read.map_or_else(|late| Some(late.to_string()), |it| it.err().map(|it| it.reason));
        let searched = canary::search(&load.devices).await;
        load.devices.record(
            began,
            Observation::Finished {
                error: error.or(searched.err().map(|it| it.to_string())),
            },
        );
    });
    run_bounded(tasks.collect(), CLASSES.len()).await;
}

async fn as_attempt<T>(call: impl Future<Output = Called<T>>) -> AttemptResult<T> {
    AttemptResult {
        result: call.await,
        answered_by: None,
    }
}

impl FeatureLoad {
    async fn read_all(&self) -> Called {
        let call = || as_attempt(self.feature.read_back(&self.devices));
        while self
            .devices
            .chat
            .retry_until("feature", self.devices.now().plus(FINAL_STEP_TIMEOUT), call)
            .await?
        {}
        Ok(())
    }

    pub(super) fn sources(self: &Arc<Self>) -> Vec<Source> {
        let (spec, policy) = (self.devices.spec(), policy(&self.devices.chat, self.devices.load));
        let (load, mut turns) = (Arc::clone(self), 0..);
        let operations = Source::load(spec, move |intended| {
            let (turn, policy) = (load.feature.choose(&load.devices, turns.next()?), policy.clone());
            let intent = Intent {
                id: load.devices.chat.plan.engine.next_id(),
                session: 0,
                class: load.devices.spec().class,
                shard: load.feature.shard(&load.devices, turn),
                groups: BTreeMap::new(),
                probe: false,
                intended,
                subject: Subject::Nothing,
            };
            Some(Op::new(&load, intent, move |load, intent| async move {
                let call = || as_attempt(load.feature.attempt(&load.devices, turn));
                // The engine records the outcome.
                drop(load.devices.chat.plan.engine.perform(&intent, &policy, call).await);
            }))
        });
        let (load, mut turns) = (Arc::clone(self), 0..);
        let poll = move |_| {
            let (load, turn) = (Arc::clone(&load), turns.next()?);
            Some(Op::background(async move { drop(load.devices.empty_log(turn).await) }))
        };
        let gets_messages = matches!(spec.class, class::SELF_DESTRUCT | class::ENCRYPTED);
        std::iter::once(operations)
            .chain(Source::probes(POLLS_PER_S, gets_messages.then_some(poll).into_iter()))
            .collect()
    }
}
