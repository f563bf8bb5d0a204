//! Tests that a full user log does not block anyone else.

use std::assert_matches;

use firedrill_proto::chat::v1::{AcceptOutboxCommand, OpenSessionResponse, command::Command as Kind};

use super::{
    groups::send_to_group,
    support::{Client, Shard, acknowledge, open, send},
};
use crate::chat::{Reply, Settings};

/// Returns a shard at protocol `version` and `N` users with one device each. Logs hold `stream_max` entries, or 2
/// before the first device.
fn shard<const N: usize>(version: u32, stream_max: u64) -> (Shard, [Client; N]) {
    let settings = Settings {
        stream_max,
        pending_max: 2,
        ..Settings::default()
    };
    let mut shard = Shard::with(0, 1, settings);
    shard.upgrade(version);
    let clients = shard.clients();
    (shard, clients)
}

#[test]
fn lost_phone_does_not_block_other_devices() {
    for version in [1, 2] {
        let (mut shard, [ann, bob]) = shard(version, 8);
        let tablet = (bob.0, 2, shard.session(bob.0, 2, 1));
        let mut sent = 0;
        for client_id in 1..=40 {
            let reply = shard.run(send(ann, bob.0, client_id, "b"));
            sent += u64::from(matches!(reply, Reply::Sent(_)));
            shard.pump();
            shard.run(acknowledge(ann, client_id));
            shard.run(acknowledge(tablet, sent));
        }
        let phone = shard.machine.device_state(bob.0, 1).unwrap().unwrap();
        let kept = shard.machine.deliveries(bob.0, 1, 0, 100).unwrap();
        if version == 1 {
            let position = (phone.acknowledged, kept.len());
            assert_eq!(position, (0, 8), "version 1 keeps everything and blocks");
            continue;
        }
        assert_eq!(sent, 40, "no send was rejected");
        let last = kept.last().unwrap().sequence;
        assert_eq!(last, 40, "the phone would receive the newest entries");
        assert!(kept.len() <= 8 && phone.acknowledged >= 32, "{phone:?}");
        let backlog = shard.machine.counts().delivery_backlog;
        assert_eq!(backlog, kept.len() as u64, "the backlog equals the retained entries");
        let state = shard.machine.device_state(bob.0, 2).unwrap().unwrap();
        assert_eq!(state.acknowledged, 40, "the tablet missed nothing");
        // A late acknowledgement from the phone changes nothing.
        shard.run(acknowledge(bob, 3));
        assert_eq!(shard.machine.device_state(bob.0, 1).unwrap().unwrap(), phone);
    }
}

#[test]
fn full_log_evicts_in_small_batches() {
    let (mut shard, [ann, bob]) = shard(2, 100);
    for client_id in 1..=101 {
        shard.run(send(ann, bob.0, client_id, "b"));
    }
    shard.pump();
    for device in [ann, bob] {
        assert_eq!(shard.deliveries(device.0, 1).len(), 101 - 16);
    }
}

#[test]
fn absent_member_does_not_block_group() {
    let (mut shard, [ann, bob]) = shard(2, 8);
    // Bob has lost his only phone; Cem signed up but never had a device.
    let cem = shard.user("5550009");
    let conversation = super::groups::create_group(&mut shard, ann, &[bob.0, cem]);
    let mut left_behind = false;
    for client_id in 2..=40 {
        let reply = shard.run(send_to_group(ann, conversation, client_id, ""));
        assert_matches!(reply, Reply::Sent(_));
        let after = shard.machine.accepted_through(0).unwrap();
        let items = shard.machine.outbox_pending(0, after, 10).unwrap();
        let accept = AcceptOutboxCommand { from_shard: 0, items };
        let applied = shard.apply(Kind::AcceptOutbox(accept));
        left_behind |= applied.left_behind.contains(&(bob.0, 1));
        shard.run(acknowledge(ann, client_id));
    }
    assert!(left_behind, "Bob's phone is reported as left behind");
    let shown: Vec<u64> = shard.deliveries(bob.0, 1).iter().map(|it| it.0).collect();
    assert!(
        shown.len() <= 8 && shown.last() == Some(&40),
        "the newest are kept: {shown:?}"
    );
    assert_eq!(shard.machine.counts().pending, 2);
    // A late first device gets the remaining entries, and its cursor shows that earlier ones were evicted.
    let opened = shard.run(open(cem, 1, 1));
    let position = match opened {
        Reply::Opened(OpenSessionResponse {
            acknowledged,
            last_sequence,
            ..
        }) => (acknowledged, last_sequence),
        other => panic!("{other:?}"),
    };
    assert_eq!(position, (38, 40));
    assert_eq!(shard.deliveries(cem, 1).len(), 2);
    let backlog = (shown.len() + 2) as u64;
    assert_eq!(
        (shard.machine.counts().pending, shard.machine.counts().delivery_backlog),
        (0, backlog)
    );
}
