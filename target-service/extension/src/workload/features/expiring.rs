//! The `self_destruct` and `story` loads. Each item is read just before and just after its expiry, and at random.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Mutex,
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
use xxhash_rust::xxh3::xxh3_64;

use super::{Called, Feature, devices::Devices};
use crate::{check::features::EXPIRY_TOLERANCE, history::Observation};

/// One operation in this many writes.
const CYCLE: u64 = 4;
/// After this many, the load only reads.
const ITEMS_MAX: u64 = 20_000;
/// The final reads wait for the expiry of items that last no longer than this.
const AWAITED_TTL_MAX: Duration = Duration::from_secs(120);
/// One step of that wait.
const WAIT_STEP: Duration = Duration::from_millis(100);

pub(super) struct Expiring {
    is_story: bool,
    ttl_ms: u64,
    state: Mutex<State>,
}

/// Item `n` is written by device `n`.
#[derive(Default)]
struct State {
    acknowledged: BTreeMap<u64, SendResponse>,
    /// The reads that are planned, by time and item.
    due: BTreeSet<(Nanos, u64)>,
    /// The planned time of each item's read that has begun and has no response yet.
    unanswered: BTreeMap<u64, Nanos>,
    /// Selects the device that views a story.
    reads: u64,
}

impl State {
    /// Returns the item to read: that of a planned read that is due, or else of one that may have failed, or else any.
    fn next_read(&mut self, now: Nanos, random: u64) -> Option<u64> {
        if let Some((at, item)) = self.due.first().copied().filter(|it| it.0 <= now) {
            self.due.pop_first();
            self.unanswered.insert(item, at);
            return Some(item);
        }
        key_from(&self.unanswered, random).or_else(|| key_from(&self.acknowledged, random))
    }

    fn note_response(&mut self, item: u64, began: Nanos) {
        if self.unanswered.get(&item).is_some_and(|planned| *planned <= began) {
            self.unanswered.remove(&item);
        }
    }

    /// Returns the earliest planned read that has no response, whether or not it has begun.
    fn first_unread(&mut self) -> Option<(Nanos, u64)> {
        let begun = std::mem::take(&mut self.unanswered).into_iter();
        self.due.extend(begun.map(|(item, at)| (at, item)));
        self.due.first().copied()
    }
}

/// Returns the first key from `start` on, wrapping around.
fn key_from<T>(items: &BTreeMap<u64, T>, start: u64) -> Option<u64> {
    items.range(start..).chain(items).next().map(|it| *it.0)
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

    async fn write(&self, devices: &Devices, number: u64) -> Called {
        let (item, began) = (devices.item(number), devices.now());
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
            SendResponse::default()
        } else {
            devices.send((number, number + 1), item, body, self.ttl_ms).await?
        };
        let (mut state, expiry) = (
            lock(&self.state),
            devices.now().plus(Duration::from_millis(self.ttl_ms)),
        );
        state.acknowledged.insert(number, sent);
        state
            .due
            .extend([expiry.minus(EXPIRY_TOLERANCE * 2), expiry.plus(EXPIRY_TOLERANCE)].map(|at| (at, number)));
        Ok(())
    }

    async fn read(&self, devices: &Devices, number: u64) -> Called {
        let (reader, sent) = {
            let state = &mut *lock(&self.state);
            state.reads += 1;
            (state.reads, state.acknowledged.get(&number).copied())
        };
        // The final reads have taken it.
        let Some(sent) = sent else { return Ok(()) };
        let (item, user, began) = (devices.item(number), devices.caller(number).user, devices.now());
        let body = if self.is_story {
            let stories = devices
                .call(reader, |caller| StoriesRequest { caller, epoch: 0, user })
                .await?
                .stories;
            stories.into_iter().find(|it| it.id == item).map(|it| it.body)
        } else {
            devices.fetch(number + 1, item, sent).await?
        };
        devices.record(
            began,
            Observation::Read {
                item,
                hash: body.as_deref().map(xxh3_64),
            },
        );
        lock(&self.state).note_response(number, began);
        Ok(())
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
        let (mut state, latest) = (lock(&self.state), (number / CYCLE).min(self.limit(devices) - 1));
        if number == latest * CYCLE {
            return latest * 2;
        }
        let random = xxh3_64(&number.to_le_bytes()) % (latest + 1);
        let read = state.next_read(devices.now(), random);
        // With nothing to read yet, the latest write is repeated.
        read.map_or(latest * 2, |item| item * 2 + 1)
    }

    fn shard(&self, devices: &Devices, turn: u64) -> String {
        match self.is_story {
            true => devices.account_shard(turn / 2),
            false => devices.conversation_shard(turn / 2),
        }
    }

    async fn attempt(&self, devices: &Devices, turn: u64) -> Called {
        match turn % 2 {
            0 => self.write(devices, turn / 2).await,
            _ => self.read(devices, turn / 2).await,
        }
    }

    async fn read_back(&self, devices: &Devices) -> Called<bool> {
        let planned = lock(&self.state).first_unread();
        match planned {
            Some(_) if Duration::from_millis(self.ttl_ms) > AWAITED_TTL_MAX => {
                self.warn_of_unseen_expiry(devices);
                lock(&self.state).due.clear();
            }
            Some((at, _)) if at > devices.now() => devices.chat.plan.engine.clock.sleep(WAIT_STEP).await,
            Some(read) => {
                self.read(devices, read.1).await?;
                lock(&self.state).due.remove(&read);
            }
            None => {
                let Some(item) = lock(&self.state).acknowledged.keys().next().copied() else {
                    return Ok(false);
                };
                self.read(devices, item).await?;
                lock(&self.state).acknowledged.remove(&item);
            }
        }
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn planned_read_is_repeated_until_it_has_a_response() {
        let mut state = State {
            acknowledged: (0..4).map(|item| (item, SendResponse::default())).collect(),
            due: [(Nanos(10), 1), (Nanos(20), 2), (Nanos(40), 3)].into(),
            ..State::default()
        };
        // A failed read does not delay one that is due.
        let reads = [5, 10, 15, 20].map(|now| state.next_read(Nanos(now), 0));
        assert_eq!(reads, [0, 1, 1, 2].map(Some));
        state.note_response(1, Nanos(15));
        // This one began too early to show the expiry.
        state.note_response(2, Nanos(19));
        assert_eq!(state.next_read(Nanos(30), 0), Some(2));
        assert_eq!(state.first_unread(), Some((Nanos(20), 2)));
    }
}
