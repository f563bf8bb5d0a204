//! The routing table: which shard owns which data and which nodes hold it, versioned by an epoch. It starts from the
//! configuration and then follows the placement map.

use std::collections::BTreeMap;

use chat_state::chat::{Refused, ids};
use firedrill_proto::chat::v1::PlacementMap;

use crate::{RoutingKey, config::NodeConfig};

/// The shard id of the placement group, on the wire and in the log.
pub const PLACEMENT: u32 = u32::MAX;

/// Maximum size of the placement group.
const PLACEMENT_NODES_MAX: usize = 5;

/// Returns the permanent members of the placement group: the first of the initial members.
pub(crate) fn placement_nodes(config: &NodeConfig) -> Vec<u64> {
    config.initial_members().into_iter().take(PLACEMENT_NODES_MAX).collect()
}

/// The shard map.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Routes {
    epoch: u64,
    members: Vec<Vec<u64>>,
    /// For each shard, the oldest epoch whose routes are still valid.
    since: Vec<u64>,
    /// For each moved conversation slot, its shard and the oldest epoch whose routes are still valid.
    slots: BTreeMap<u32, (u32, u64)>,
}

impl Routes {
    /// Computes the initial routes from `config`. All nodes get the same result.
    pub(crate) fn new(config: &NodeConfig) -> Self {
        let nodes = config.initial_members();
        let replicas = match nodes.len() {
            few if few <= config.everywhere_up_to => few,
            _ => (config.replication_factor as usize).min(nodes.len()),
        };
        let members: Vec<Vec<u64>> = (0..config.shards as usize)
            .map(|shard| {
                let mut members: Vec<u64> = (0..replicas).map(|i| nodes[(shard + i) % nodes.len()]).collect();
                members.sort_unstable();
                members
            })
            .collect();
        Self {
            epoch: config.epoch,
            since: vec![config.epoch; members.len()],
            members,
            slots: BTreeMap::new(),
        }
    }

    /// Builds the routes from a placement map.
    pub(crate) fn from_map(map: &PlacementMap) -> Self {
        Self {
            epoch: map.epoch,
            members: map.shards.iter().map(|placed| placed.members.clone()).collect(),
            since: map.shards.iter().map(|placed| placed.since_epoch).collect(),
            slots: map
                .slots
                .iter()
                .map(|it| (it.slot, (it.shard, it.since_epoch)))
                .collect(),
        }
    }

    /// Discards all slot moves.
    pub(crate) fn without_slots(mut self) -> Self {
        self.slots.clear();
        self
    }

    /// Returns a conversation's shard and the oldest epoch whose routes to it are valid.
    pub(crate) fn home(&self, conversation: u64) -> (u32, u64) {
        let slot = ids::slot(conversation, self.shards());
        let moved = self.slots.get(&slot).copied();
        moved.unwrap_or_else(|| (ids::owner(conversation, self.shards()), 0))
    }

    /// Returns whether a route to `shard` predates the last removal of one of its replicas, or is newer than this map.
    /// Epoch 0 means no route and is never stale.
    pub(crate) fn is_stale(&self, shard: u32, epoch: u64) -> bool {
        let since = self.since.get(shard as usize).copied().unwrap_or(self.epoch);
        epoch != 0 && !(since..=self.epoch).contains(&epoch)
    }

    /// Returns the map's epoch.
    pub(crate) const fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Returns the number of shards.
    pub(crate) fn shards(&self) -> u32 {
        u32::try_from(self.members.len()).unwrap_or(u32::MAX)
    }

    /// Returns the nodes that hold `shard`, sorted by id. Empty if the shard does not exist.
    pub(crate) fn members(&self, shard: u32) -> &[u64] {
        self.members.get(shard as usize).map_or(&[], Vec::as_slice)
    }

    /// Returns the shard of a request, and the oldest epoch whose routes to it are valid or 0.
    pub(crate) fn locate(&self, key: RoutingKey<'_>) -> Result<(u32, u64), Refused> {
        Ok(match key {
            RoutingKey::User(user) => (self.owner(user), 0),
            RoutingKey::Conversation(conversation) => self.home(conversation),
            RoutingKey::Phone(phone) => (ids::phone_shard(phone, self.shards())?, 0),
            RoutingKey::Shard(shard) => (shard, 0),
            RoutingKey::Node => (0, 0),
        })
    }

    /// Returns the shard of a user's account.
    pub(crate) fn owner(&self, id: u64) -> u32 {
        ids::owner(id, self.shards())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::tests::config;

    #[test]
    fn large_clusters_spread_shards_deterministically() {
        let routes = Routes::new(&config(1, 7, 14));
        assert_eq!(routes, Routes::new(&config(6, 7, 14)));
        assert_eq!(routes.members(0), [1, 2, 3]);
        assert_eq!(routes.members(6), [1, 2, 7]);
        assert!(
            (1..=7).all(|node| (0..14).filter(|it| routes.members(*it).contains(&node)).count() == 6),
            "each holds its share"
        );
    }

    #[test]
    fn added_nodes_do_not_change_initial_routes() {
        let mut grown = config(1, 4, 4);
        grown.initial_members = vec![3, 1, 2];
        assert_eq!(Routes::new(&grown), Routes::new(&config(1, 3, 4)));
        assert_eq!(placement_nodes(&grown), [1, 2, 3]);
    }

    #[test]
    fn route_is_stale_only_for_the_shard_that_lost_a_node() {
        let mut map = chat_state::placement::initial_map(3, &[1, 2, 3], vec![vec![1, 2, 3]; 2]);
        map.epoch = 5;
        map.shards[1].since_epoch = 5;
        let routes = Routes::from_map(&map);
        let stale = |shard| {
            (0..7)
                .filter(|epoch| routes.is_stale(shard, *epoch))
                .collect::<Vec<_>>()
        };
        assert_eq!(stale(0), [1, 2, 6]);
        assert_eq!(stale(1), [1, 2, 3, 4, 6]);
    }
}
