//! The `self_destruct` and `story` loads. Each item is read just before and just after its expiry, and at random.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Mutex,
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use firedrill_core::base::{Nanos, lock};
use firedrill_proto::chat::v1::{PostStoryRequest, SendResponse, StoriesRequest};
use target_service::chat::validate::{STORIES_MAX, STORY_MS};
use xxhash_rust::xxh3::xxh3_64;

use super::{Called, Feature, devices::Devices};
use crate::{check::features::EXPIRY_TOLERANCE, history::Observation};

/// One operation in this many writes.
const CYCLE: u64 = 4;
/// After this many, the load only reads.
const ITEMS_MAX: u64 = 20_000;

pub(super) struct Expiring {
    is_story: bool,
    ttl_ms: u64,
    state: Mutex<State>,
}

/// Item `n` is written by device `n`.
#[derive(Default)]
struct State {
    acknowledged: BTreeMap<u64, SendResponse>,
    /// The reads that are planned, by user and time.
    due: BTreeSet<(u64, Nanos, u64)>,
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
        state.due.extend(
            [expiry.minus(EXPIRY_TOLERANCE * 2), expiry.plus(EXPIRY_TOLERANCE)]
                .map(|at| (number % devices.users, at, number)),
        );
        Ok(())
    }

    async fn read(&self, devices: &Devices, reader: u64, (number, sent): (u64, SendResponse)) -> Called {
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
        Ok(())
    }

    /// Returns one of the items of the user whose turn it is.
    fn pick(&self, devices: &Devices, turn: u64) -> Option<(u64, SendResponse)> {
        let (mut state, user) = (lock(&self.state), author(devices, turn));
        let due = state
            .due
            .range((user, Nanos(0), 0)..(user, devices.now(), 0))
            .next()
            .copied();
        let random = xxh3_64(&turn.to_le_bytes()) % (turn / CYCLE + 1).min(self.limit(devices));
        let from = due.and_then(|it| state.due.take(&it)).map_or(random, |it| it.2);
        let mut items = state.acknowledged.range(from..).chain(&state.acknowledged);
        items
            .find(|it| it.0 % devices.users == user)
            .map(|(number, sent)| (*number, *sent))
    }
}

/// Returns the user whose item operation `turn` writes or reads.
const fn author(devices: &Devices, turn: u64) -> u64 {
    (if turn.is_multiple_of(CYCLE) {
        turn / CYCLE
    } else {
        turn - turn / CYCLE
    }) % devices.users
}

#[async_trait]
impl Feature for Expiring {
    fn shard(&self, devices: &Devices, turn: u64) -> String {
        match self.is_story {
            true => devices.account_shard(author(devices, turn)),
            false => devices.conversation_shard(author(devices, turn)),
        }
    }

    async fn attempt(&self, devices: &Devices, turn: u64) -> Called {
        if turn.is_multiple_of(CYCLE) && turn / CYCLE < self.limit(devices) {
            return self.write(devices, turn / CYCLE).await;
        }
        match self.pick(devices, turn) {
            Some(item) => self.read(devices, turn, item).await,
            // The user has nothing to read yet. Its first item's own turn will be a retry.
            None => self.write(devices, author(devices, turn)).await,
        }
    }

    async fn read_back(&self, devices: &Devices) -> Called<bool> {
        let Some(item) = lock(&self.state)
            .acknowledged
            .iter()
            .next()
            .map(|(number, sent)| (*number, *sent))
        else {
            return Ok(false);
        };
        self.read(devices, item.0 + 1, item).await?;
        Ok(lock(&self.state).acknowledged.remove(&item.0).is_some())
    }
}
