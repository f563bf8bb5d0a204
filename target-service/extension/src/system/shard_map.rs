//! Tracks the shard of each conversation: the one derived from its ID, unless its slot has been handed off.
//!
//! An operation's shard is recorded when it is scheduled, from the newest map that any node has reported to the
//! harness. The client's own map may be older.

use std::{collections::BTreeMap, sync::Mutex};

use firedrill_core::{base::lock, target::group_of};
use firedrill_proto::chat::v1::PlacementStatus;
use target_service::chat::ids;

/// Maps conversations to shards.
pub(crate) struct ConversationShards {
    shards: u32,
    moved: Mutex<MovedSlots>,
}

/// The slots that are not on their default shard, and the epoch of the map that reported them.
#[derive(Default)]
struct MovedSlots {
    epoch: u64,
    slots: BTreeMap<u32, u32>,
}

impl ConversationShards {
    /// Creates a map with no moved slots.
    pub(crate) fn new(shards: u32) -> Self {
        Self {
            shards,
            moved: Mutex::default(),
        }
    }

    pub(super) const fn shards(&self) -> u32 {
        self.shards
    }

    /// Adopts a node's placement map if it is newer than the known one.
    pub(super) fn update(&self, placement: &PlacementStatus) {
        let mut moved = lock(&self.moved);
        if placement.epoch > moved.epoch {
            *moved = MovedSlots {
                epoch: placement.epoch,
                slots: placement.slots.iter().map(|it| (it.slot, it.shard)).collect(),
            };
        }
    }

    /// Returns the name of the shard that holds `conversation`.
    pub(super) fn shard_of(&self, conversation: u64) -> String {
        let moved = lock(&self.moved);
        let moved_to = moved.slots.get(&ids::slot(conversation, self.shards)).copied();
        group_of(moved_to.unwrap_or_else(|| ids::owner(conversation, self.shards)))
    }
}

#[cfg(test)]
mod tests {
    use firedrill_proto::chat::v1::MovedSlot;

    use super::*;

    #[test]
    fn conversation_shard_follows_newest_map() {
        let shard_map = ConversationShards::new(2);
        // Bucket 5, and therefore slot 5.
        let conversation = 5 << 48;
        assert_eq!(shard_map.shard_of(conversation), "shard:1");
        let map = |epoch, moved: Option<u32>| PlacementStatus {
            epoch,
            slots: moved
                .into_iter()
                .map(|shard| MovedSlot {
                    slot: 5,
                    shard,
                    ..MovedSlot::default()
                })
                .collect(),
            ..PlacementStatus::default()
        };
        shard_map.update(&map(4, Some(0)));
        assert_eq!(shard_map.shard_of(conversation), "shard:0");
        assert_eq!(shard_map.shard_of(7 << 48), "shard:1", "other slots do not move");
        shard_map.update(&map(3, None));
        assert_eq!(shard_map.shard_of(conversation), "shard:0", "an older map is ignored");
        shard_map.update(&map(5, Some(1)));
        assert_eq!(shard_map.shard_of(conversation), "shard:1");
    }
}
