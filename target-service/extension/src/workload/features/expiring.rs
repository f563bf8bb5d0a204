//! The `self_destruct` and `story` loads. The load writes items and reads them at random. Each item is also read just
//! before and just after its expiry, on a timer of its own, so that the load's rate cannot delay those reads.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use firedrill_core::{
    base::{Nanos, lock},
    history::{Event, HarnessEvent, HarnessKind},
};
use firedrill_proto::chat::v1::{PostStoryRequest, SendResponse, StoriesRequest};
use target_service::chat::validate::{STORIES_MAX, STORY_MS};
use tokio::{sync::Semaphore, task::JoinSet};
use xxhash_rust::xxh3::xxh3_64;

use super::{Called, Feature, as_attempt, devices::Devices};
use crate::{check::features::EXPIRY_TOLERANCE, history::Observation};

/// One operation in this many writes.
const CYCLE: u64 = 4;
/// After this many, the load only reads.
const ITEMS_MAX: u64 = 20_000;
/// The final reads wait for the expiry of items that last no longer than this.
const AWAITED_TTL_MAX: Duration = Duration::from_secs(120);
/// One step of that wait.
const WAIT_STEP: Duration = Duration::from_millis(100);
/// Keeps a timed read clear of the checks' tolerance.
const MARGIN: Duration = Duration::from_millis(20);
/// How long the read after an expiry is retried.
const RETRY_TIMEOUT: Duration = Duration::from_secs(600);
/// How many timed reads of one user's items are retried at once. An outage would otherwise end in a flood of them.
const RETRIES_MAX: usize = 4;
/// The limit of timed reads before an expiry.
const APPROACHES_MAX: usize = 4;

pub(super) struct Expiring {
    is_story: bool,
    ttl_ms: u64,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// When each item was first offered.
    offered: BTreeMap<u64, Nanos>,
    acknowledged: BTreeMap<u64, Item>,
    timed_reads: JoinSet<()>,
    /// When the last of them is due.
    last_due: Nanos,
    /// By user, so that a shard that is down does not hold up the reads of another.
    retries: BTreeMap<u64, Arc<Semaphore>>,
    /// Selects the device that views a story.
    reads: u64,
}

/// Item `number` is written by device `number`.
#[derive(Clone, Copy)]
struct Item {
    number: u64,
    /// `None` for a story.
    sent: Option<SendResponse>,
}

impl Item {
    async fn read(self, devices: &Devices, viewer: u64) -> Called {
        let (item, user, began) = (
            devices.item(self.number),
            devices.caller(self.number).user,
            devices.now(),
        );
        let body = if let Some(sent) = self.sent {
            devices.fetch(self.number + 1, item, sent).await?
        } else {
            let request = |caller| StoriesRequest { caller, epoch: 0, user };
            let stories = devices.call(viewer, request).await?.stories;
            stories.into_iter().find(|it| it.id == item).map(|it| it.body)
        };
        let hash = body.as_deref().map(xxh3_64);
        devices.record(began, Observation::Read { item, hash });
        Ok(())
    }

    /// Reads it at `at`, and retries for `timeout`. The final read covers an item whose reads all fail.
    async fn read_at(self, devices: &Devices, retries: &Semaphore, at: Nanos, timeout: Duration) {
        devices.chat.plan.engine.clock.sleep_until(at).await;
        let read = || as_attempt(self.read(devices, self.number + 1));
        if read().await.result.is_err() {
            let _permit = retries.acquire().await;
            drop(devices.chat.retry_until("expiry", at.plus(timeout), read).await);
        }
    }

    /// Reads it so that a response arrives just before `end`. Each read is timed by the latency of the call before it.
    async fn read_until(self, devices: &Devices, retries: &Semaphore, end: Nanos, mut latency: Duration) {
        // The first read is early, in case the service has become slower since the write.
        latency += EXPIRY_TOLERANCE;
        for _ in 0..APPROACHES_MAX {
            let at = end.minus(latency + MARGIN).max(devices.now());
            self.read_at(devices, retries, at, latency).await;
            latency = devices.now().since(at);
            if devices.now().plus(latency.max(MARGIN * 2)) > end {
                return;
            }
        }
    }
}

impl Expiring {
    pub(super) fn messages(ttl_ms: u64) -> Self {
        Self {
            is_story: false,
            ttl_ms,
            state: Mutex::default(),
        }
    }

    pub(super) fn stories() -> Self {
        Self {
            is_story: true,
            ..Self::messages(STORY_MS)
        }
    }

    fn limit(&self, devices: &Devices) -> u64 {
        if self.is_story {
            devices.users * STORIES_MAX as u64
        } else {
            ITEMS_MAX
        }
    }

    async fn write(&self, devices: &Arc<Devices>, number: u64) -> Called {
        let (item, began) = (devices.item(number), devices.now());
        let offered = *lock(&self.state).offered.entry(number).or_insert(began);
        let body = Bytes::from(format!("item {item}, which expires"));
        devices.record(
            began,
            Observation::Offered {
                item,
                hash: xxh3_64(&body),
                ttl_ms: Some(self.ttl_ms),
            },
        );
        let sent = if self.is_story {
            devices
                .call(number, |caller| PostStoryRequest {
                    caller,
                    epoch: 0,
                    id: item,
                    body,
                })
                .await?;
            devices.record(began, Observation::Acknowledged { item });
            None
        } else {
            Some(devices.send((number, number + 1), item, body, self.ttl_ms).await?)
        };
        let (mut state, written) = (lock(&self.state), Item { number, sent });
        if state.acknowledged.insert(number, written).is_some() {
            return Ok(());
        }
        let (now, ttl) = (devices.now(), Duration::from_millis(self.ttl_ms));
        let (before, after) = (
            offered.plus(ttl).minus(EXPIRY_TOLERANCE),
            now.plus(ttl + EXPIRY_TOLERANCE + MARGIN),
        );
        state.last_due = after;
        let retries = state.retries.entry(number % devices.users);
        let retries = Arc::clone(retries.or_insert_with(|| Arc::new(Semaphore::new(RETRIES_MAX))));
        let devices = Arc::clone(devices);
        state.timed_reads.spawn(async move {
            tokio::join!(
                written.read_until(&devices, &retries, before, now.since(began)),
                written.read_at(&devices, &retries, after, RETRY_TIMEOUT)
            );
        });
        Ok(())
    }

    async fn read(&self, devices: &Devices, number: u64) -> Called {
        let (viewer, item) = {
            let state = &mut *lock(&self.state);
            state.reads += 1;
            (state.reads, state.acknowledged.get(&number).copied())
        };
        // The final reads have taken it.
        let Some(item) = item else { return Ok(()) };
        item.read(devices, viewer).await
    }

    /// Warns that the run ends before its last items expire.
    fn warn_of_unseen_expiry(&self, devices: &Devices) {
        let (class, seconds) = (devices.spec().class.name(), self.ttl_ms / 1000);
        devices.chat.plan.engine.recorder.record(Event::Harness(HarnessEvent {
            at: devices.now(),
            kind: HarnessKind::Unconfirmed,
            text: format!("`{class}` items last {seconds} s, so `late-expiry` did not see the last ones expire"),
        }));
    }
}

/// An even turn writes item `turn / 2`, and an odd one reads it.
#[async_trait]
impl Feature for Expiring {
    fn choose(&self, devices: &Devices, number: u64) -> u64 {
        let (state, latest) = (lock(&self.state), (number / CYCLE).min(self.limit(devices) - 1));
        if number == latest * CYCLE {
            return latest * 2;
        }
        let random = xxh3_64(&number.to_le_bytes()) % (latest + 1);
        let read = state.acknowledged.range(random..).chain(&state.acknowledged).next();
        // With nothing to read yet, the latest write is repeated.
        read.map_or(latest * 2, |it| it.0 * 2 + 1)
    }

    fn shard(&self, devices: &Devices, turn: u64) -> String {
        match self.is_story {
            true => devices.account_shard(turn / 2),
            false => devices.conversation_shard(turn / 2),
        }
    }

    async fn attempt(&self, devices: &Arc<Devices>, turn: u64) -> Called {
        match turn % 2 {
            0 => self.write(devices, turn / 2).await,
            _ => self.read(devices, turn / 2).await,
        }
    }

    async fn read_back(&self, devices: &Devices) -> Called<bool> {
        if lock(&self.state).last_due <= devices.now() {
            let Some(item) = lock(&self.state).acknowledged.keys().next().copied() else {
                return Ok(false);
            };
            self.read(devices, item).await?;
            lock(&self.state).acknowledged.remove(&item);
        } else if Duration::from_millis(self.ttl_ms) > AWAITED_TTL_MAX {
            self.warn_of_unseen_expiry(devices);
            lock(&self.state).last_due = Nanos(0);
        } else {
            devices.chat.plan.engine.clock.sleep(WAIT_STEP).await;
        }
        Ok(true)
    }
}
