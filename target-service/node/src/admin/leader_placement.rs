//! Transfers leadership as the placement map requires: away from draining nodes, and to the node that a migration
//! requests. Calls are held during a transfer and do not fail.

use std::collections::BTreeSet;

use chat_state::{consensus::Replica, placement};

use crate::{
    replication::{peer_state::Peers, replicas::Replicas},
    serving::shard_map::ShardMap,
};

/// Ticks between transfer attempts.
const RETRY_TICKS: u64 = 5;

impl Replicas {
    /// Starts transfers for the groups that this node should not lead.
    pub(crate) fn drive_leaders(&mut self, ticks: u64, shard_map: &ShardMap, peers: &mut Peers) {
        if !ticks.is_multiple_of(RETRY_TICKS) {
            return;
        }
        let me = self.config.node;
        let draining = placement::is_leaving(&shard_map.map, me);
        let mut avoid = peers.stopping();
        let all = self.config.peers.keys().copied();
        avoid.extend(all.filter(|node| placement::is_leaving(&shard_map.map, *node)));
        for (&id, shard) in self.shards.iter_mut().filter(|(_, shard)| shard.leader_term.is_some()) {
            let replica = &mut shard.replica;
            if replica.is_transferring() {
                continue;
            }
            match placement::requested_leader(&shard_map.map, id) {
                // If the target is not ready, retry on later ticks until the request is withdrawn.
                Some(to) if to != me => drop(replica.transfer(to, &avoid)),
                Some(_) => {}
                None if draining => transfer_to_any_voter(replica, &avoid),
                None => {}
            }
        }
        if let Some(placement) = self.placement.as_mut().filter(|_| draining) {
            let replica = &mut placement.replica;
            if replica.is_leader() && !replica.is_transferring() {
                transfer_to_any_voter(replica, &avoid);
            }
        }
    }
}

/// Transfers leadership to the most up-to-date voter that can take over immediately, if there is one.
fn transfer_to_any_voter(replica: &mut Replica, avoid: &BTreeSet<u64>) {
    let mut voters = replica.voters();
    voters.sort_by_key(|node| (u64::MAX - replica.matched(*node).unwrap_or(0), *node));
    for voter in voters {
        if replica.transfer(voter, avoid).is_ok() {
            return;
        }
    }
}
