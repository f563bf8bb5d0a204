//! The `pin` load. Two devices of a user change the list that they last saw at once, and one of them loses.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use async_trait::async_trait;
use firedrill_core::base::Nanos;
use firedrill_proto::chat::v1::{Caller, PinList, PinsRequest, SetPinsRequest};
use xxhash_rust::xxh3::xxh3_64;

use super::{Called, Feature, devices::Devices};
use crate::history::Observation;

/// The chats that each user chooses from.
const CHATS: u64 = 8;

#[derive(Default)]
pub(super) struct Pins {
    /// The devices that have made their final read.
    finished: AtomicU64,
}

fn record(devices: &Devices, number: u64, began: Nanos, list: &PinList, offered: Option<u64>) {
    let Caller { user, device, .. } = devices.caller(number);
    devices.record(
        began,
        Observation::Pins {
            user,
            device,
            version: list.version,
            chats: list.conversations.clone(),
            offered,
        },
    );
}

async fn read(devices: &Devices, device: u64) -> Called<PinList> {
    let began = devices.now();
    let list = devices.call(device, |caller| PinsRequest { caller, epoch: 0 }).await?;
    record(devices, device, began, &list, None);
    Ok(list)
}

async fn toggle(
    devices: &Devices,
    device: u64,
    PinList {
        version,
        mut conversations,
    }: PinList,
) -> Called {
    let (chat, began) = (xxh3_64(&device.to_le_bytes()) % CHATS + 1, devices.now());
    match conversations.contains(&chat) {
        true => conversations.retain(|it| *it != chat),
        false => conversations.insert(0, chat),
    }
    devices.record(
        began,
        Observation::PinsOffered {
            user: devices.caller(device).user,
            version: version + 1,
            chats: conversations.clone(),
        },
    );
    let list = devices
        .call(device, |caller| SetPinsRequest {
            caller,
            epoch: 0,
            version,
            conversations,
        })
        .await?;
    record(devices, device, began, &list, Some(version + 1));
    Ok(())
}

#[async_trait]
impl Feature for Pins {
    fn shard(&self, devices: &Devices, turn: u64) -> String {
        devices.account_shard(turn)
    }

    async fn attempt(&self, devices: &Arc<Devices>, turn: u64) -> Called {
        let list = read(devices, turn).await?;
        tokio::try_join!(
            toggle(devices, turn, list.clone()),
            toggle(devices, turn + devices.users, list)
        )
        .map(drop)
    }

    async fn read_back(&self, devices: &Devices) -> Called<bool> {
        read(devices, self.finished.load(Ordering::Relaxed)).await?;
        Ok(self.finished.fetch_add(1, Ordering::Relaxed) + 1 < devices.count())
    }
}
