//! Tests of replica groups, and of replicas receiving invalid messages.

use std::{
    assert_matches,
    collections::{BTreeMap, BTreeSet},
};

use bytes::Bytes;
use firedrill_proto::chat::v1::{
    ConfState, ConfigChange, EntryKind, LogEntry, RaftMessage, RaftMessageKind, Role, Snapshot,
};
use proptest::prelude::*;
use prost::Message as _;

use super::{
    Change, TransferError, changes_members, convert,
    rig::{Rig, prepared},
};

/// A group with reliable delivery, except to and from partitioned nodes.
struct Group {
    rigs: BTreeMap<u64, Rig>,
    partitioned: Vec<u64>,
}

impl Group {
    fn new(nodes: u64) -> Self {
        let voters: Vec<u64> = (1..=nodes).collect();
        let rigs = voters.iter().map(|node| (*node, Rig::new(*node, &voters))).collect();
        Self {
            rigs,
            partitioned: Vec::new(),
        }
    }

    /// Delivers messages until none are left. The bound is far above what any exchange needs.
    fn settle(&mut self) {
        for _ in 0..200 {
            let sent: Vec<RaftMessage> = self.rigs.values_mut().flat_map(Rig::process_ready).collect();
            if sent.is_empty() {
                return;
            }
            for message in sent {
                let (from, to) = (message.from, message.to);
                if self.partitioned.contains(&from) || self.partitioned.contains(&to) {
                    continue;
                }
                if let Some(rig) = self.rigs.get_mut(&to) {
                    rig.replica.step(from, message).unwrap();
                }
            }
        }
        panic!("the messages never stop");
    }

    fn tick(&mut self, times: usize) {
        for _ in 0..times {
            self.rigs.values_mut().for_each(|rig| rig.replica.tick());
            self.settle();
        }
    }

    fn leader(&mut self) -> u64 {
        for _ in 0..200 {
            let leading =
                |(id, rig): (&u64, &Rig)| (rig.replica.is_leader() && !self.partitioned.contains(id)).then_some(*id);
            if let Some(leader) = self.rigs.iter().find_map(leading) {
                return leader;
            }
            self.tick(1);
        }
        panic!("no leader");
    }

    fn propose(&mut self, count: u8) {
        let leader = self.leader();
        for one in 0..count {
            self.rig(leader).replica.propose(Bytes::from(vec![one])).unwrap();
            self.settle();
        }
    }

    fn rig(&mut self, node: u64) -> &mut Rig {
        self.rigs.get_mut(&node).unwrap()
    }

    fn commands(&self, node: u64) -> Vec<u8> {
        self.rigs[&node]
            .applied
            .iter()
            .flat_map(|entry| entry.data.to_vec())
            .collect()
    }
}

#[test]
fn entries_replicate_and_read_confirms_at_commit() {
    let mut group = Group::new(3);
    group.propose(5);
    group.tick(4);
    for node in 1..=3 {
        assert_eq!(group.commands(node), [0, 1, 2, 3, 4]);
    }
    let leader = group.leader();
    let commit = group.rig(leader).replica.commit();
    group.rig(leader).replica.read_index(77);
    group.settle();
    let read = group.rig(leader).reads[0];
    assert_eq!((read.context, read.index), (77, commit));
}

#[test]
fn read_is_not_confirmed_without_majority() {
    let mut group = Group::new(3);
    group.propose(1);
    let leader = group.leader();
    group.partitioned = (1..=3).filter(|node| *node != leader).collect();
    group.rig(leader).replica.read_index(1);
    group.tick(5);
    assert!(group.rig(leader).reads.is_empty());
    group.tick(40);
    assert!(!group.rig(leader).replica.is_leader(), "the leader stepped down");
}

#[test]
fn fast_campaign_skips_timeout_and_lease() {
    let mut group = Group::new(3);
    group.propose(3);
    let old = group.leader();
    group.partitioned = vec![old];
    let successor = 1 + old % 3;
    assert!(group.rig(successor).replica.campaign_fast());
    group.settle();
    assert!(group.rig(successor).replica.is_leader(), "without a single tick");
    assert_eq!(group.commands(successor), [0, 1, 2]);
    group.partitioned.clear();
    group.tick(3);
    assert_eq!(group.rig(old).replica.role(), Role::Follower);
    assert!(
        !group.rig(successor).replica.campaign_fast(),
        "a leader does not campaign"
    );
}

#[test]
fn transfer_rejects_lagging_or_unresponsive_target() {
    let none = BTreeSet::new();
    let mut group = Group::new(3);
    group.propose(1);
    let leader = group.leader();
    let (lagging, other) = (1 + leader % 3, 1 + (leader + 1) % 3);
    assert_eq!(
        group.rig(other).replica.transfer(leader, &none),
        Err(TransferError::NotLeader)
    );
    assert_eq!(
        group.rig(leader).replica.transfer(9, &none),
        Err(TransferError::NoVoter)
    );
    group.partitioned = vec![lagging];
    group.propose(150);
    let behind = group.rig(leader).replica.transfer(lagging, &none);
    assert_matches!(behind, Err(TransferError::Behind { entries: 129.. }));
    group.tick(12);
    assert_eq!(
        group.rig(leader).replica.transfer(lagging, &none),
        Err(TransferError::Unresponsive)
    );
    let avoid = BTreeSet::from([other]);
    assert_eq!(
        group.rig(leader).replica.transfer(other, &avoid),
        Err(TransferError::Stopping)
    );
    // A leader that must step down picks a lagging voter if there is no other.
    assert_eq!(group.rig(leader).replica.transfer(0, &avoid), Ok(lagging));
    group.rig(leader).replica.abort_transfer();
    assert_eq!(group.rig(leader).replica.transfer(other, &none), Ok(other));
    group.rig(leader).replica.abort_transfer();
    assert_eq!(group.rig(leader).replica.transfer(0, &none), Ok(other));
    group.settle();
    assert!(group.rig(other).replica.is_leader());
}

#[test]
fn lost_snapshot_is_resent() {
    let mut group = Group::new(3);
    group.propose(2);
    let leader = group.leader();
    let lagging = 1 + leader % 3;
    group.partitioned = vec![lagging];
    group.propose(20);
    let index = group.rig(leader).index;
    group.rig(leader).compact(index - 2);
    // The leader learns that the follower lags; the first snapshot is dropped.
    group.partitioned.clear();
    let mut lost = 0;
    for _ in 0..400 {
        group.rigs.values_mut().for_each(|rig| rig.replica.tick());
        let sent: Vec<RaftMessage> = group.rigs.values_mut().flat_map(Rig::process_ready).collect();
        for message in sent {
            if message.kind() == RaftMessageKind::Snapshot && lost == 0 {
                lost += 1;
                continue;
            }
            let from = message.from;
            group.rig(message.to).replica.step(from, message).unwrap();
        }
    }
    group.settle();
    assert_eq!(lost, 1);
    assert_eq!(group.rig(lagging).installed.len(), 1, "the second one arrived");
    assert_eq!(group.rigs[&lagging].index, group.rigs[&leader].index);
    group.propose(1);
    group.tick(4);
    assert_eq!(group.rigs[&lagging].applied.last(), group.rigs[&leader].applied.last());
}

#[test]
fn new_snapshot_stays_on_offer_until_timeout() {
    let mut rig = Rig::new(1, &[1, 2, 3]);
    rig.replica.offer_snapshot(1, 1, Bytes::new());
    let mut ticks = 0;
    while rig.replica.retire_snapshot() {
        ticks += 1;
        assert!(ticks < 100, "the snapshot is dropped eventually");
        rig.replica.tick();
        rig.process_ready();
    }
    // The snapshot timeout, which spans many heartbeats.
    assert_eq!(ticks, 40);
}

#[test]
fn new_member_gets_snapshot_that_includes_it() {
    let mut group = Group::new(3);
    group.propose(20);
    let leader = group.leader();
    group.settle();
    let index = group.rig(leader).index;
    group.rig(leader).compact(index);
    // The first learner triggers a snapshot, which is still on offer when the second joins.
    for (version, node) in [(5, 8), (6, 9)] {
        group.rigs.insert(node, Rig::new(node, &[1, 2, 3]));
        assert!(
            group
                .rig(leader)
                .replica
                .propose_change(Change::AddLearner(node), version)
        );
        group.tick(30);
        assert_eq!(group.rigs[&node].installed.len(), 1, "node {node}");
        assert_eq!(group.rigs[&node].index, group.rigs[&leader].index);
    }
}

#[test]
fn membership_changes_are_logged_in_wire_format() {
    let mut group = Group::new(3);
    let leader = group.leader();
    group.settle();
    let removed = 1 + leader % 3;
    for (version, change) in [(5, Change::AddLearner(9)), (6, Change::EnterJoint(9, removed))] {
        assert!(group.rig(leader).replica.propose_change(change, version));
        assert!(
            !group.rig(leader).replica.propose_change(Change::LeaveJoint, version),
            "one at a time"
        );
        group.tick(6);
    }
    let left: Vec<u64> = (1..=3).filter(|node| *node != removed).collect();
    let rig = group.rig(leader);
    assert_eq!(rig.replica.members().voters_outgoing, [1, 2, 3]);
    // Node 9 is not running; both halves have a majority without it.
    assert!(rig.replica.propose_change(Change::LeaveJoint, 7));
    group.tick(6);
    let rig = group.rig(leader);
    let with_new: Vec<u64> = left.iter().copied().chain([9]).collect();
    assert_eq!(rig.replica.voters(), with_new);
    let (_, members) = rig.log.shard(0).initial_state();
    assert_eq!((&members, members.version), (rig.replica.members(), 7));
    assert_eq!((&members.voters, members.voters_outgoing.len()), (&with_new, 0));
    let last = rig
        .applied
        .iter()
        .rfind(|entry| changes_members(entry))
        .unwrap()
        .clone();
    assert_eq!(members.index, last.index);
    assert!(
        rig.replica.apply_membership(&last).unwrap().is_none(),
        "reapplying a membership change has no effect"
    );
    let logged: Vec<_> = rig
        .applied
        .iter()
        .filter(|entry| entry.kind() == EntryKind::ConfigChangeV2)
        .collect();
    assert!(!logged.is_empty() && ConfigChange::decode(logged[0].data.clone()).is_ok());
}

#[test]
fn invalid_memberships_are_rejected() {
    let state = |voters: &[u64], learners: &[u64], outgoing: &[u64]| ConfState {
        voters: voters.to_vec(),
        learners: learners.to_vec(),
        voters_outgoing: outgoing.to_vec(),
        ..Default::default()
    };
    for bad in [
        state(&[], &[], &[]),
        state(&[0], &[], &[]),
        state(&[1, 1], &[], &[]),
        state(&[1], &[1], &[]),
        state(&[1], &[2], &[2]),
        ConfState {
            auto_leave: true,
            ..state(&[1], &[], &[])
        },
        ConfState {
            learners_next: vec![2],
            ..state(&[1], &[], &[])
        },
    ] {
        assert!(convert::conf_state_from_wire(&bad).is_err(), "{bad:?}");
    }
    let good = convert::conf_state_from_wire(&state(&[3, 1, 2], &[5], &[4, 1])).unwrap();
    assert_eq!(good.voters, [1, 2, 3]);
}

#[test]
fn messages_that_would_panic_raft_are_rejected() {
    let mut follower = prepared(2);
    let (term, last) = (follower.replica.term(), follower.replica.last_index());
    let message = |kind: RaftMessageKind| RaftMessage {
        kind: kind.into(),
        to: 1,
        from: 2,
        term,
        ..Default::default()
    };
    let beyond = RaftMessage {
        commit: last + 1,
        ..message(RaftMessageKind::Heartbeat)
    };
    assert!(follower.replica.step(2, beyond).is_err());
    let nothing = message(RaftMessageKind::Snapshot);
    assert!(follower.replica.step(2, nothing).is_err());
    let not_for_us = RaftMessage {
        snapshot: Some(Snapshot {
            index: 50,
            term,
            conf_state: Some(ConfState {
                voters: vec![2, 3],
                ..Default::default()
            }),
            ..Default::default()
        }),
        ..message(RaftMessageKind::Snapshot)
    };
    assert!(follower.replica.step(2, not_for_us).is_err());
    let entry = |index| LogEntry {
        kind: EntryKind::Normal.into(),
        term,
        index,
        ..Default::default()
    };
    let gap = RaftMessage {
        index: last,
        log_term: term,
        entries: vec![entry(last + 1), entry(last + 3)],
        ..message(RaftMessageKind::Append)
    };
    assert!(follower.replica.step(2, gap).is_err());
    let mut leader = prepared(1);
    let rival = RaftMessage {
        term: leader.replica.term(),
        ..message(RaftMessageKind::Heartbeat)
    };
    assert!(leader.replica.is_leader() && leader.replica.step(2, rival).is_err());
}

fn small() -> impl Strategy<Value = u64> {
    prop_oneof![8 => 0..12_u64, 1 => any::<u64>()]
}

prop_compose! {
    fn entry()(kind in -1..5, term in small(), index in small(), data in prop::collection::vec(any::<u8>(), 0..6)) -> LogEntry {
        LogEntry { kind, term, index, data: data.into(), context: Bytes::new() }
    }
}

prop_compose! {
    fn members()(voters in prop::collection::vec(0..5_u64, 0..4), learners in prop::collection::vec(0..5_u64, 0..2),
        voters_outgoing in prop::collection::vec(0..5_u64, 0..2), auto_leave: bool) -> ConfState {
        ConfState { voters, learners, voters_outgoing, learners_next: Vec::new(), auto_leave, index: 0, version: 0 }
    }
}

prop_compose! {
    fn message()(kind in 0..18, term in small(), log_term in small(), index in small(), commit in small(), commit_term in small(),
        reject: bool, reject_hint in small(), transfer: bool, from in 2..4_u64, contiguous: bool,
        mut entries in prop::collection::vec(entry(), 0..3),
        snapshot in prop::option::of((small(), small(), members()))) -> RaftMessage {
        if contiguous {
            // Well-formed entries, which pass validation and reach raft.
            for (at, entry) in entries.iter_mut().enumerate() {
                entry.kind = EntryKind::Normal.into();
                entry.index = index.wrapping_add(1 + at as u64);
                entry.term = log_term.max(1);
            }
        }
        if kind != RaftMessageKind::Append as i32 {
            entries.clear();
        }
        let snapshot = snapshot.filter(|_| kind == RaftMessageKind::Snapshot as i32);
        RaftMessage {
            kind, to: 1, from, term, log_term, index, entries, commit, commit_term, reject, reject_hint,
            context: if transfer { Bytes::from_static(b"CampaignTransfer") } else { Bytes::new() },
            snapshot: snapshot.map(|(index, term, members)| Snapshot {
                index, term, conf_state: Some(members), data: Bytes::new(),
            }),
            ..Default::default()
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    /// The replica rejects or ignores messages that are invalid, stale or from another history, and never panics.
    #[test]
    fn no_message_panics(mode in 0..3_u8, messages in prop::collection::vec((message(), 0..3_u8), 1..40)) {
        let mut rig = prepared(mode);
        for (message, ticks) in messages {
            let _ = rig.replica.step(message.from, message);
            rig.process_ready();
            for _ in 0..ticks {
                rig.replica.tick();
                rig.process_ready();
            }
        }
    }

    #[test]
    fn valid_messages_round_trip(message in message()) {
        let mut expected = message.clone();
        if let Ok(converted) = convert::message_from_wire(1, message.from, message) {
            let back = convert::message_to_wire(converted).unwrap().unwrap();
            if let Some(members) = expected.snapshot.as_mut().and_then(|snapshot| snapshot.conf_state.as_mut()) {
                members.voters.sort_unstable();
                members.learners.sort_unstable();
                members.voters_outgoing.sort_unstable();
            }
            for (was, is) in expected.entries.iter().zip(&back.entries) {
                prop_assert_eq!((was.index, was.term, was.kind), (is.index, is.term, is.kind));
            }
            let normal = |entry: &LogEntry| entry.kind() == EntryKind::Normal;
            if expected.entries.iter().all(normal) {
                prop_assert_eq!(back, expected);
            }
        }
    }
}
