//! Tests that each injected bug has its effect, and that the correct machine shows none of them.

use super::support::{Shard, fence, send};
use crate::chat::{InjectedBug, Reply, ids};

const MESSAGES: u64 = 205;

/// Returns a shard, the accounts of Ann and Bob, and the session of Ann's device. Bob has no device yet.
pub(super) fn two_users() -> (Shard, u64, u64, u64) {
    let mut shard = Shard::alone();
    let (ann, bob) = (shard.user("1111111"), shard.user("2222222"));
    let session = shard.session(ann, 1, 1);
    (shard, ann, bob, session)
}

/// Sends messages from Ann to Bob one at a time and returns Bob's deliveries as (sequence, client id, body).
fn deliveries_with(bug: Option<InjectedBug>) -> Vec<(u64, u64, Vec<u8>)> {
    let (mut shard, ann, bob, session) = two_users();
    shard.session(bob, 1, 1);
    shard.machine.set_injected_bugs(bug);
    for n in 1..=MESSAGES {
        shard.run(send((ann, 1, session), bob, n, &format!("message {n}")));
        shard.pump();
        shard.time_ms += 10;
    }
    shard.time_ms += 2000;
    shard.run(fence(&[]));
    let deliveries = shard.deliveries(bob, 1);
    let sequences: Vec<u64> = deliveries.iter().map(|it| it.0).collect();
    assert_eq!(
        sequences,
        (1..=deliveries.len() as u64).collect::<Vec<_>>(),
        "no sequence gaps under any bug"
    );
    deliveries
}

fn ids_of(deliveries: &[(u64, u64, Vec<u8>)]) -> Vec<u64> {
    deliveries.iter().map(|it| it.1).collect()
}

#[test]
fn without_bugs_delivery_is_ordered_and_exactly_once() {
    let deliveries = deliveries_with(None);
    assert_eq!(ids_of(&deliveries), (1..=MESSAGES).collect::<Vec<_>>());
    assert!(
        deliveries
            .iter()
            .all(|it| it.2 == format!("message {}", it.1).into_bytes())
    );
}

#[test]
fn redeliver_duplicates_every_fiftieth() {
    let ids = ids_of(&deliveries_with(Some(InjectedBug::Redeliver)));
    let twice: Vec<u64> = ids.windows(2).filter(|w| w[0] == w[1]).map(|w| w[0]).collect();
    assert_eq!(twice, [50, 100, 150, 200]);
}

#[test]
fn reorder_swaps_neighbours_and_loses_none() {
    let mut ids = ids_of(&deliveries_with(Some(InjectedBug::Reorder)));
    let back: Vec<u64> = ids.windows(2).filter(|w| w[0] > w[1]).map(|w| w[1]).collect();
    // A delivery that releases a held one is not held itself, but is counted.
    assert_eq!(back, [50, 100, 150, 200]);
    ids.sort_unstable();
    assert_eq!(ids, (1..=MESSAGES).collect::<Vec<_>>());
}

#[test]
fn last_held_delivery_is_released_after_timeout() {
    let (mut shard, ann, bob, session) = two_users();
    shard.session(bob, 1, 1);
    shard.machine.set_injected_bugs(Some(InjectedBug::Reorder));
    for n in 1..=50 {
        shard.run(send((ann, 1, session), bob, n, "x"));
    }
    shard.pump();
    assert_eq!(shard.deliveries(bob, 1).len(), 49);
    shard.time_ms += 1000;
    let applied = shard.apply(fence(&[]));
    assert_eq!(applied.delivered, [bob].into());
    assert_eq!(shard.deliveries(bob, 1).len(), 50);
}

#[test]
fn drop_delivery_loses_messages_without_sequence_gap() {
    let ids = ids_of(&deliveries_with(Some(InjectedBug::DropDelivery)));
    let missing: Vec<u64> = (1..=MESSAGES).filter(|id| !ids.contains(id)).collect();
    assert_eq!(missing, [100, 200]);
}

#[test]
fn corrupt_changes_delivered_bodies() {
    let deliveries = deliveries_with(Some(InjectedBug::Corrupt));
    let wrong: Vec<u64> = deliveries
        .iter()
        .filter(|it| it.2 != format!("message {}", it.1).into_bytes())
        .map(|it| it.1)
        .collect();
    assert_eq!(wrong, [100, 200]);
}

#[test]
fn dup_store_stores_retry_again() {
    let (mut shard, ann, bob, session) = two_users();
    shard.machine.set_injected_bugs(Some(InjectedBug::DupStore));
    for position in 1..=2 {
        let conversation = ids::conversation_id(ann, bob);
        let want = Reply::Sent {
            conversation,
            position,
            repeated: false,
        };
        assert_eq!(shard.run(send((ann, 1, session), bob, 1, "x")), want);
    }
}

#[test]
fn store_twice_and_refuse_stored_take_effect() {
    for (bug, stored, refused) in [
        (None, 100, 0),
        (Some(InjectedBug::StoreTwice), 102, 0),
        (Some(InjectedBug::RefuseStored), 100, 1),
    ] {
        let (mut shard, ann, bob, session) = two_users();
        shard.machine.set_injected_bugs(bug);
        let replies: Vec<Reply> = (1..=100)
            .map(|n| shard.run(send((ann, 1, session), bob, n, "x")))
            .collect();
        let refusals = replies.iter().filter(|it| matches!(it, Reply::Refused(_))).count();
        let history = shard
            .machine
            .history(ids::conversation_id(ann, bob), u64::MAX, 0)
            .unwrap();
        assert_eq!((history.last_position, refusals), (stored, refused), "{bug:?}");
    }
}

#[test]
fn invent_adds_unsent_messages_with_valid_hash() {
    let deliveries = deliveries_with(Some(InjectedBug::Invent));
    let sent = |it: &(u64, u64, Vec<u8>)| it.2 == format!("message {}", it.1).into_bytes();
    let invented: Vec<_> = deliveries.iter().filter(|it| !sent(it)).collect();
    assert_eq!(invented.iter().map(|it| it.1).collect::<Vec<_>>(), [100, 200]);
    for (_, _, body) in invented {
        let (covered, hash) = body.split_last_chunk::<8>().unwrap();
        assert_eq!(u64::from_le_bytes(*hash), xxhash_rust::xxh3::xxh3_64(covered));
    }
    assert_eq!(
        deliveries.len() as u64,
        MESSAGES + 2,
        "all real messages were delivered too"
    );
}

#[test]
fn shrink_history_hides_messages_after_relogin() {
    for (bug, ends) in [(None, [5, 5]), (Some(InjectedBug::ShrinkHistory), [5, 2])] {
        let (mut shard, ann, bob, session) = two_users();
        shard.machine.set_injected_bugs(bug);
        for n in 1..=5 {
            shard.run(send((ann, 1, session), bob, n, "x"));
            shard.pump();
        }
        let mut ended = Vec::new();
        for nonce in 1..=2 {
            let session = shard.session(bob, 1, nonce);
            let page = shard.machine.threads(bob, 1, session, 0).unwrap().unwrap();
            ended.push(page.threads[0].last_position);
        }
        assert_eq!(ended, ends, "{bug:?}");
    }
}

#[test]
fn snapshot_bugs_omit_records() {
    for (bug, repeated, known) in [
        (None, true, true),
        (Some(InjectedBug::ForgetDedup), false, true),
        (Some(InjectedBug::LoseCursors), true, false),
    ] {
        let (mut shard, ann, bob, session) = two_users();
        shard.session(bob, 1, 1);
        shard.run(send((ann, 1, session), bob, 1, "x"));
        shard.pump();
        shard.machine.set_injected_bugs(bug);
        let (index, term) = shard.machine.applied();
        let snapshot = shard.machine.snapshot().unwrap();
        let mut other = Shard::alone();
        other.machine.install(index, term, &snapshot).unwrap();
        assert_eq!(other.machine.device_state(bob, 1).unwrap().is_some(), known, "{bug:?}");
        if !known {
            // The device's stream restarts after its pending entries.
            other.session(bob, 1, 2);
            assert_eq!(other.machine.deliveries(bob, 1, 0, 10).unwrap(), Vec::new(), "{bug:?}");
            continue;
        }
        let Reply::Sent { repeated: again, .. } = other.run(send((ann, 1, session), bob, 1, "x")) else {
            panic!("{bug:?}: the send was rejected");
        };
        assert_eq!(again, repeated, "{bug:?}");
    }
}

#[test]
fn replicas_with_same_bug_do_not_diverge() {
    for bug in InjectedBug::ALL {
        let name = bug.as_str();
        let digest = || {
            let mut shard = Shard::alone();
            shard.machine.set_injected_bugs(Some(*bug));
            let ann = shard.user("1111111");
            let bob = shard.user("2222222");
            let session = shard.session(ann, 1, 1);
            shard.session(bob, 2, 1);
            for n in 1..=120 {
                shard.run(send((ann, 1, session), bob, n, "x"));
                shard.pump();
            }
            shard.machine.digest().unwrap()
        };
        assert_eq!(digest(), digest(), "{name}");
    }
}
