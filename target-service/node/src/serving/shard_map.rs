//! The newest placement map that a node knows, and the routes derived from it.

use std::{cell::Cell, collections::BTreeMap, sync::Arc};

use chat_state::{chat::Refused, injected_bug::InjectedBug, placement};
use firedrill_proto::chat::v1::{ClusterMove, PlacementMap};

use crate::{
    config::NodeConfig,
    replication::outbox::ShardLocator,
    serving::{answer::Refusal, routes::Routes, waiters::reason_of},
};

/// A node's copy of the placement map, and where it asks for a newer one.
pub(crate) struct ShardMap {
    pub(crate) config: Arc<NodeConfig>,
    pub(crate) map: PlacementMap,
    pub(crate) routes: Routes,
    /// The last node that pushed a map. It leads the placement group or knows the leader.
    pub(crate) leader_hint: u64,
    /// Selects the placement member to report to when no leader is known.
    pub(crate) rotation: usize,
    /// Set when a caller had a newer map.
    pub(crate) refresh_needed: Cell<bool>,
}

fn routes_of(config: &NodeConfig, map: &PlacementMap) -> Routes {
    if config.inject_bug.has(InjectedBug::SplitTwoOwners) && config.node % 2 == 1 {
        return Routes::from_map(map).without_slots();
    }
    Routes::from_map(map)
}

impl ShardMap {
    pub(crate) fn new(config: Arc<NodeConfig>, map: PlacementMap) -> Self {
        Self {
            routes: routes_of(&config, &map),
            config,
            map,
            leader_hint: 0,
            rotation: 0,
            refresh_needed: Cell::new(false),
        }
    }

    pub(crate) fn replace(&mut self, map: PlacementMap) {
        (self.routes, self.map) = (routes_of(&self.config, &map), map);
    }

    pub(crate) const fn locations(&self, leaders: BTreeMap<u32, u64>) -> ShardLocations<'_> {
        ShardLocations {
            routes: &self.routes,
            leaders,
        }
    }

    /// Returns the move by which another cluster replaced this one, if any.
    pub(crate) fn moved(&self) -> Option<&ClusterMove> {
        if self.config.inject_bug.has(InjectedBug::ServeAfterMove) {
            return None;
        }
        placement::moved_cluster(&self.map)
    }

    pub(crate) fn refusal_of(&self, refused: &Refused) -> Refusal {
        Refusal {
            epoch: self.routes.epoch(),
            ..Refusal::new(reason_of(refused), refused.to_string())
        }
    }
}

/// This node's view of shard members and leaders.
pub(crate) struct ShardLocations<'a> {
    routes: &'a Routes,
    leaders: BTreeMap<u32, u64>,
}

impl ShardLocator for ShardLocations<'_> {
    fn leader(&self, shard: u32) -> Option<u64> {
        self.leaders.get(&shard).copied()
    }

    fn members(&self, shard: u32) -> &[u64] {
        self.routes.members(shard)
    }
}
