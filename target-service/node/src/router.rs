//! Client-side routing: the shard map and a guess at each shard's leader, corrected by the outcome of each attempt.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use chat_state::chat::ids;
use firedrill_proto::chat::v1::RoutesResponse;

use crate::{Reason, Refusal, RoutingKey};

/// The destination of an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Target {
    /// The node.
    pub node: u64,
    /// The shard that the request belongs to.
    pub shard: u32,
    /// The epoch of the shard map that was used.
    pub epoch: u64,
}

#[derive(Debug, Default)]
struct Shard {
    members: Vec<u64>,
    leader: Option<u64>,
    /// Highest term seen in a leader hint.
    term: u64,
    /// Index of the member to try while no leader is known.
    next: usize,
    /// Nodes at which an attempt failed, with the highest term known then. A hint at one is ignored unless its term is
    /// later.
    failed: BTreeMap<u64, u64>,
}

impl Shard {
    fn target(&self) -> u64 {
        self.leader
            .unwrap_or_else(|| self.members[self.next % self.members.len()])
    }

    /// Stops targeting `node` and moves on to the next member.
    fn move_past(&mut self, node: u64) {
        if self.leader == Some(node) {
            self.leader = None;
        }
        let at = self.members.iter().position(|member| *member == node);
        self.next = at.unwrap_or(self.next).wrapping_add(1) % self.members.len();
    }

    fn hint(&mut self, from: u64, leader: Option<u64>, term: u64) {
        let newest = self.term;
        self.term = newest.max(term);
        let useful = leader.filter(|leader| {
            *leader != from && term >= newest && self.failed.get(leader).is_none_or(|failed| term > *failed)
        });
        match useful {
            Some(leader) => self.leader = Some(leader),
            None => self.move_past(from),
        }
    }

    fn failed(&mut self, node: u64) {
        self.failed.insert(node, self.term);
        self.move_past(node);
    }

    fn record_success(&mut self, node: u64) {
        self.failed.remove(&node);
        self.leader = Some(node);
    }
}

#[derive(Debug, Default)]
struct Map {
    epoch: u64,
    shards: Vec<Shard>,
    /// Conversation slots that have moved, and their new shard.
    slots: BTreeMap<u32, u32>,
    stale: bool,
}

/// Why a shard map cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum InvalidMap {
    /// The map of this epoch has no nodes for this shard.
    #[error("the shard map of epoch {0} has no nodes for shard {1}")]
    NoNodes(u64, u32),
    /// The map of this epoch is empty.
    #[error("the shard map of epoch {0} has no shards")]
    NoShards(u64),
}

/// The client's view of the shard map. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Router {
    map: Arc<Mutex<Map>>,
}

impl Router {
    /// Creates an empty router. Call [`Router::install`] before use.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    fn map(&self) -> MutexGuard<'_, Map> {
        self.map.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Installs a shard map unless a newer one is known. Its leaders are adopted, except nodes at which an attempt has
    /// failed under the same epoch.
    ///
    /// # Errors
    /// Fails if the map has no shards, or a shard is missing or has no nodes.
    pub fn install(&self, routes: &RoutesResponse) -> Result<(), InvalidMap> {
        let mut shards = Vec::new();
        for number in 0..routes.shards {
            let route = routes.routes.iter().find(|route| route.shard == number);
            let route = route.filter(|route| !route.nodes.is_empty());
            let route = route.ok_or(InvalidMap::NoNodes(routes.epoch, number))?;
            shards.push(Shard {
                members: route.nodes.clone(),
                leader: (route.leader != 0).then_some(route.leader),
                ..Shard::default()
            });
        }
        if shards.is_empty() {
            return Err(InvalidMap::NoShards(routes.epoch));
        }
        let mut map = self.map();
        if routes.epoch < map.epoch {
            return Ok(());
        }
        if map.shards.len() == shards.len() {
            for (new, old) in shards.iter_mut().zip(&map.shards) {
                if routes.epoch == map.epoch {
                    new.leader = new
                        .leader
                        .filter(|leader| !old.failed.contains_key(leader))
                        .or(old.leader);
                    (new.term, new.next, new.failed) = (old.term, old.next, old.failed.clone());
                } else {
                    // The node that sent this map may not hold the shard, so fall back to the previous leader.
                    let previous_leader = old.leader.filter(|leader| new.members.contains(leader));
                    new.leader = new.leader.or(previous_leader);
                }
            }
        }
        *map = Map {
            epoch: routes.epoch,
            shards,
            slots: routes.slots.iter().map(|it| (it.slot, it.shard)).collect(),
            stale: false,
        };
        Ok(())
    }

    /// Returns whether the map is missing or known to be stale.
    #[must_use]
    pub fn needs_map(&self) -> bool {
        let map = self.map();
        map.stale || map.shards.is_empty()
    }

    /// Returns the map's epoch, or 0 without a map.
    #[must_use]
    pub fn epoch(&self) -> u64 {
        self.map().epoch
    }

    /// Returns the number of shards, or 0 without a map.
    #[must_use]
    pub fn shards(&self) -> u32 {
        u32::try_from(self.map().shards.len()).unwrap_or(u32::MAX)
    }

    /// Returns the shard that a request goes to. An invalid phone number goes to shard 0, which rejects it.
    #[must_use]
    pub fn shard_of(&self, key: RoutingKey<'_>) -> u32 {
        match key {
            RoutingKey::User(user) => ids::owner(user, self.shards()),
            RoutingKey::Conversation(conversation) => self.shard_of_conversation(conversation),
            RoutingKey::Phone(phone) => ids::phone_shard(phone, self.shards()).unwrap_or(0),
            RoutingKey::Shard(shard) => shard,
            RoutingKey::Node => 0,
        }
    }

    /// Returns the home shard of a conversation.
    #[must_use]
    pub fn shard_of_conversation(&self, conversation: u64) -> u32 {
        let map = self.map();
        let shards = u32::try_from(map.shards.len()).unwrap_or(u32::MAX);
        let moved = map.slots.get(&ids::slot(conversation, shards)).copied();
        moved.unwrap_or_else(|| ids::owner(conversation, shards))
    }

    /// Returns the current target for `shard`, or `None` if there is no map or no such shard.
    #[must_use]
    pub fn target(&self, shard: u32) -> Option<Target> {
        let map = self.map();
        let node = map.shards.get(shard as usize)?.target();
        Some(Target {
            node,
            shard,
            epoch: map.epoch,
        })
    }

    /// Records a successful attempt at `target`.
    pub fn record_success(&self, target: Target) {
        self.update_shard(target, |shard| shard.record_success(target.node));
    }

    /// Records that `target` accepted a leader transfer to `to`.
    pub fn record_transfer(&self, target: Target, to: u64) {
        self.update_shard(target, |shard| {
            shard.leader = shard.members.contains(&to).then_some(to);
        });
    }

    /// Updates the routes after a failed attempt at `target`. `refusal` is `None` if the node gave no definite answer.
    pub fn failed(&self, target: Target, refusal: Option<&Refusal>) {
        match refusal {
            Some(refusal) => self.record_refusal(target, refusal),
            None => self.update_shard(target, |shard| shard.failed(target.node)),
        }
    }

    /// Sends the next attempt to the member after `target`'s node, whichever node leads.
    pub fn rotate(&self, target: Target) {
        self.update_shard(target, |shard| {
            shard.leader = None;
            shard.move_past(target.node);
        });
    }

    fn record_refusal(&self, target: Target, refusal: &Refusal) {
        match refusal.reason {
            Reason::NotLeader => {
                self.update_shard(target, |shard| shard.hint(target.node, refusal.leader, refusal.term));
                // During a move, the leader may be a node that only a newer map lists. Follow the hint and refresh the
                // map.
                let mut map = self.map();
                let shard = map.shards.get(target.shard as usize);
                let moved = shard.is_some_and(|it| it.leader.is_some_and(|leader| !it.members.contains(&leader)));
                map.stale |= moved;
            }
            Reason::NoQuorum => self.update_shard(target, |shard| shard.failed(target.node)),
            Reason::StaleRoute => {
                let mut map = self.map();
                map.stale |= refusal.epoch > map.epoch || refusal.epoch == 0;
            }
            // Only the shard's leader returns these.
            Reason::SessionEnded
            | Reason::NoSuchUser
            | Reason::NoSuchDevice
            | Reason::NoSuchConversation
            | Reason::NotMember
            | Reason::GroupFull
            | Reason::NoSuchFile
            | Reason::DiskFull
            | Reason::WrongCode
            | Reason::Resync => self.record_success(target),
            // Any node can return these, so they carry no routing information.
            Reason::NoSuchSession
            | Reason::UnsupportedVersion
            | Reason::BrokenBuild
            | Reason::VerificationDown
            | Reason::Overloaded
            | Reason::Invalid
            | Reason::Expired
            | Reason::Maybe => {}
        }
    }

    fn update_shard(&self, target: Target, change: impl FnOnce(&mut Shard)) {
        let mut map = self.map();
        if map.epoch == target.epoch
            && let Some(shard) = map.shards.get_mut(target.shard as usize)
        {
            change(shard);
        }
    }
}

#[cfg(test)]
mod tests {
    use firedrill_proto::chat::v1::Route;
    use proptest::prelude::*;

    use super::*;

    fn routes(epoch: u64, shards: u32) -> RoutesResponse {
        let route = |shard| Route {
            shard,
            nodes: vec![1, 2, 3],
            leader: 0,
        };
        RoutesResponse {
            epoch,
            shards,
            routes: (0..shards).map(route).collect(),
            slots: Vec::new(),
            successor: Vec::new(),
        }
    }

    fn router() -> Router {
        let router = Router::new();
        assert!(router.needs_map());
        router.install(&routes(1, 2)).unwrap();
        router
    }

    fn not_leader(leader: Option<u64>, term: u64) -> Refusal {
        Refusal {
            leader,
            term,
            ..Refusal::new(Reason::NotLeader, "x")
        }
    }

    fn at(router: &Router, node: u64) -> Target {
        Target {
            node,
            ..router.target(0).unwrap()
        }
    }

    #[test]
    fn follows_hint_and_remembers_success() {
        let router = router();
        router.failed(at(&router, 1), Some(&not_leader(Some(3), 4)));
        assert_eq!(router.target(0).unwrap().node, 3);
        router.record_success(at(&router, 3));
        assert_eq!(router.target(0).unwrap().node, 3);
        assert_eq!(router.target(1).unwrap().node, 1, "the other shard is unaffected");
    }

    #[test]
    fn hint_outside_the_map_triggers_refresh() {
        let router = router();
        router.failed(at(&router, 1), Some(&not_leader(Some(3), 4)));
        assert!(!router.needs_map());
        router.failed(at(&router, 3), Some(&not_leader(Some(7), 5)));
        assert_eq!(router.target(0).unwrap().node, 7);
        assert!(router.needs_map());
        // Even the newest map may not list the node yet.
        router.install(&routes(1, 2)).unwrap();
        assert_eq!((router.target(0).unwrap().node, router.needs_map()), (7, false));
        router.failed(at(&router, 7), None);
        assert!(router.target(0).unwrap().node <= 3, "falls back to a node in the map");
    }

    #[test]
    fn ignores_stale_hint_to_failed_leader() {
        let router = router();
        router.failed(at(&router, 1), Some(&not_leader(Some(3), 4)));
        router.failed(at(&router, 3), None);
        assert_eq!(router.target(0).unwrap().node, 1);
        router.failed(at(&router, 1), Some(&not_leader(Some(3), 4)));
        assert_eq!(router.target(0).unwrap().node, 2);
        // A hint from a later term is followed.
        router.failed(at(&router, 2), Some(&not_leader(Some(3), 5)));
        assert_eq!(router.target(0).unwrap().node, 3);
    }

    #[test]
    fn ignores_hint_from_older_term() {
        let router = router();
        router.failed(at(&router, 1), Some(&not_leader(Some(3), 9)));
        router.failed(at(&router, 3), Some(&not_leader(Some(2), 8)));
        assert_ne!(router.target(0).unwrap().node, 3);
    }

    #[test]
    fn installs_only_newer_maps() {
        let router = router();
        let stale = |epoch| Refusal {
            epoch,
            ..Refusal::new(Reason::StaleRoute, "x")
        };
        router.failed(at(&router, 1), Some(&stale(1)));
        assert!(!router.needs_map(), "the node's epoch is not newer");
        router.failed(at(&router, 1), Some(&stale(2)));
        assert!(router.needs_map());
        let old = at(&router, 1);
        router.install(&routes(2, 4)).unwrap();
        assert_eq!((router.shards(), router.needs_map()), (4, false));
        router.install(&routes(1, 2)).unwrap();
        assert_eq!(router.shards(), 4);
        // An attempt made under the old map does not affect the new one.
        router.record_success(Target { node: 3, ..old });
        assert_eq!(router.target(0).unwrap().node, 1);
    }

    #[test]
    fn map_without_leader_keeps_known_leader() {
        let router = router();
        router.record_success(at(&router, 3));
        router.install(&routes(2, 2)).unwrap();
        assert_eq!(router.target(0).unwrap().node, 3);
        let mut moved = routes(3, 2);
        moved.routes[0].nodes = vec![4, 5, 6];
        router.install(&moved).unwrap();
        assert_eq!(router.target(0).unwrap().node, 4, "node 3 is no longer a member");
    }

    #[test]
    fn same_epoch_map_updates_leaders_unless_failed() {
        let router = router();
        router.record_success(at(&router, 1));
        let mut update = routes(1, 2);
        update.routes[0].leader = 2;
        router.install(&update).unwrap();
        assert_eq!(router.target(0).unwrap().node, 2);
        router.failed(at(&router, 2), None);
        router.install(&update).unwrap();
        assert_eq!(router.target(0).unwrap().node, 3);
        router.record_transfer(at(&router, 3), 1);
        assert_eq!(router.target(0).unwrap().node, 1);
    }

    #[test]
    fn rejects_incomplete_map() {
        let mut incomplete = routes(1, 3);
        incomplete.routes.remove(1);
        let error = Router::new().install(&incomplete).unwrap_err();
        assert!(error.to_string().contains("shard 1"), "{error}");
        assert!(Router::new().install(&RoutesResponse::default()).is_err());
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        /// After any past outcomes, the leader is found within two rounds of the members, provided there are no new
        /// wrong hints.
        #[test]
        fn always_finds_the_leader(
            past in proptest::collection::vec((1_u64..4, 0_u8..3, proptest::option::of(1_u64..4), 0_u64..20), 0..40),
            leader in 1_u64..4,
        ) {
            let router = router();
            for (node, kind, hint, term) in past {
                let target = at(&router, node);
                match kind {
                    0 => router.record_success(target),
                    1 => router.failed(target, None),
                    _ => router.failed(target, Some(&not_leader(hint, term))),
                }
            }
            let mut tries = 0;
            loop {
                let target = router.target(0).unwrap();
                if target.node == leader {
                    break;
                }
                router.failed(target, Some(&not_leader(None, 20)));
                tries += 1;
                prop_assert!(tries <= 6, "still at {}", target.node);
            }
        }
    }
}
