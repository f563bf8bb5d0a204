//! One example for each of the state machine's rules.

use std::assert_matches;

use firedrill_proto::chat::v1::{
    AcceptOutboxCommand, Caller, HistoryRequest, IssueCodeCommand, OpenSessionResponse, OutboxItem, SendResponse,
    SignUpCommand, SignUpResponse, command::Command as Kind,
};

use super::support::{Client, Shard, acknowledge, at, fence, memory, open, send, sign_up, trim};
use crate::chat::{ChatError, Committed, Machine, Refused, Reply, Settings, ids, validate::DEVICES_MAX};

const ANN: &str = "+49 30 11111";
const BOB: &str = "+49 30 22222";

/// Returns a shard and two users, Ann and Bob, each as (user, device, session).
fn pair(change: fn(&mut Settings)) -> (Shard, Client, Client) {
    let mut shard = Shard::configured(change);
    let [ann, bob] = shard.clients();
    (shard, ann, bob)
}

const fn acknowledged(acknowledged: u64) -> Reply {
    Reply::Acknowledged { acknowledged }
}

fn issue_code(phone: &str, code: &str, monotonic_ms: u64) -> Kind {
    let (phone, code) = (phone.to_owned(), code.to_owned());
    Kind::IssueCode(IssueCodeCommand {
        phone,
        code,
        monotonic_ms,
    })
}

fn sign_up_verified(phone: &str, code: &str, monotonic_ms: u64) -> Kind {
    Kind::SignUp(SignUpCommand {
        phone: phone.to_owned(),
        code: code.to_owned(),
        verified: true,
        monotonic_ms,
    })
}

#[test]
fn one_account_per_phone_in_any_spelling() {
    let mut shard = Shard::alone();
    let user = shard.user(ANN);
    assert_eq!(
        shard.run(sign_up("493011111")),
        Reply::SignedUp(SignUpResponse {
            user,
            created: false,
            credential: 0
        })
    );
    assert_ne!(shard.user(BOB), user);
    assert_eq!(shard.machine.counts().accounts, 2);
    assert_eq!(ids::bucket(user), ids::phone_bucket("493011111"));
    assert_eq!(shard.refused(sign_up("x")), Refused::PhoneInvalid);
}

#[test]
fn verified_sign_up_requires_issued_code() {
    let mut shard = Shard::configured(|settings| settings.code_ms = 1000);
    let sign_up = |code: &str| sign_up_verified(ANN, code, 0);
    let issue = |phone: &str, code: &str| issue_code(phone, code, 0);
    let wrong = Reply::Refused(Refused::WrongCode);
    assert_eq!(shard.run(sign_up("")), wrong);
    assert_eq!(shard.run(issue(ANN, "12345")), wrong, "too short");
    shard.run(issue(ANN, "111111"));
    shard.run(issue(ANN, "222222"));
    assert_eq!(shard.run(sign_up("111111")), wrong, "only the newer code is valid");
    assert_eq!(shard.machine.counts().accounts, 0);
    let Reply::SignedUp(SignUpResponse {
        user, created: true, ..
    }) = shard.run(sign_up("222222"))
    else {
        panic!("the right code was refused");
    };
    let again = Reply::SignedUp(SignUpResponse {
        user,
        created: false,
        credential: 0,
    });
    assert_eq!(shard.run(sign_up("222222")), again, "a retry gets the original reply");
    for _ in 0..4 {
        assert_eq!(shard.run(sign_up("000000")), wrong);
    }
    assert_eq!(shard.run(sign_up("222222")), wrong, "too many wrong attempts");
    shard.run(issue(ANN, "333333"));
    shard.time_ms += 1000;
    assert_eq!(shard.run(sign_up("333333")), again);
    shard.time_ms += 1;
    assert_eq!(shard.run(sign_up("333333")), wrong, "expired");
    let before = shard.machine.snapshot().unwrap().len();
    shard.run(issue(BOB, "444444"));
    assert!(
        shard.machine.snapshot().unwrap().len() <= before,
        "expired codes are removed"
    );
}

#[test]
fn new_nonce_replaces_session() {
    let (mut shard, ann, _) = pair(|_| {});
    assert_eq!(shard.session(ann.0, 1, 1), ann.2, "repeated");
    let applied = shard.apply(open(ann.0, 1, 2));
    let Reply::Opened(OpenSessionResponse { session: newer, .. }) = applied.outcomes[0].reply else {
        panic!("{applied:?}");
    };
    assert!(newer > ann.2);
    assert_eq!(applied.ended_sessions, [ann.2].into());
    assert_eq!(
        shard.refused(open(ann.0, 1, 1)),
        Refused::SessionEnded { session: newer },
        "a delayed retry must not replace the newer session"
    );
    assert_eq!(shard.session(ann.0, 1, 2), newer);
    assert_eq!(
        shard.refused(acknowledge(ann, 0)),
        Refused::SessionEnded { session: ann.2 }
    );
    assert!(shard.machine.check_session(ann.0, 1, newer).unwrap().is_ok());
    assert!(shard.machine.check_session(ann.0, 1, ann.2).unwrap().is_err());
    let stranger = ids::user_id(3, 99);
    assert_eq!(
        shard.refused(open(stranger, 1, 1)),
        Refused::NoSuchUser { user: stranger }
    );
    assert_eq!(shard.refused(open(ann.0, 11, 1)), Refused::DeviceInvalid { device: 11 });
}

#[test]
fn retried_send_is_stored_once_with_same_reply() {
    let (mut shard, ann, bob) = pair(|_| {});
    let conversation = ids::conversation_id(ann.0, bob.0);
    let answer = |position, repeated| {
        Reply::Sent(SendResponse {
            conversation,
            position,
            repeated,
        })
    };
    assert_eq!(shard.run(send(ann, bob.0, 5, "hi")), answer(1, false));
    assert_eq!(shard.run(send(bob, ann.0, 5, "hello")), answer(2, false));
    assert_eq!(shard.run(send(ann, bob.0, 5, "hi")), answer(1, true));
    assert_eq!(
        shard.refused(send(ann, bob.0, 5, "other")),
        Refused::ClientIdReused { client_id: 5 }
    );
    let carl = shard.user("5555555");
    assert_eq!(
        shard.refused(send(ann, carl, 5, "hi")),
        Refused::ClientIdReused { client_id: 5 }
    );
    let history = shard.machine.history(conversation, 0, 10).unwrap();
    assert_eq!(history.last_position, 2);
    let seen: Vec<_> = history
        .messages
        .iter()
        .map(|m| (m.position, m.sender, m.recipient, m.client_id, m.body.as_ref()))
        .collect();
    assert_eq!(
        seen,
        [(1, ann.0, bob.0, 5, &b"hi"[..]), (2, bob.0, ann.0, 5, &b"hello"[..])]
    );
    assert_eq!(shard.machine.history(conversation, 1, 10).unwrap().messages.len(), 1);
    assert_eq!(shard.machine.history(conversation, 0, 1).unwrap().messages.len(), 1);
    assert_eq!(shard.machine.history(conversation, u64::MAX, 9).unwrap().messages, []);
    assert_eq!(shard.machine.history(77, 0, 9).unwrap().last_position, 0);
    assert_eq!(shard.machine.counts().messages, 2);
}

#[test]
fn ended_session_can_only_retry_earlier_sends() {
    let (mut shard, ann, bob) = pair(|_| {});
    shard.run(send(ann, bob.0, 1, "a"));
    assert_eq!(shard.run(fence(&[ann.2, ann.2])), Reply::Fenced { sessions: 1 });
    let ended = Reply::Refused(Refused::SessionEnded { session: ann.2 });
    assert_eq!(shard.run(send(ann, bob.0, 2, "b")), ended);
    assert_eq!(shard.sent(send(ann, bob.0, 1, "a")), (1, true));
    assert!(shard.machine.is_fenced(ann.2).unwrap());
    // After a fence, the same nonce gets a new valid session. Once used, it invalidates older ones.
    let again = (ann.0, 1, shard.session(ann.0, 1, 1));
    assert_ne!(again.2, ann.2);
    assert_eq!(shard.sent(send(again, bob.0, 2, "b")).0, 2);
    let newest = (ann.0, 1, shard.session(ann.0, 1, 9));
    assert_eq!(shard.sent(send(newest, bob.0, 3, "c")).0, 3);
    assert_eq!(
        shard.refused(send(again, bob.0, 4, "d")),
        Refused::SessionEnded { session: again.2 }
    );
}

#[test]
fn replaced_session_ends_before_new_one_is_used() {
    for version in [1, 2] {
        let (mut shard, ann, bob) = pair(|_| {});
        shard.upgrade(version);
        shard.run(send(ann, bob.0, 1, "a"));
        let new = (ann.0, 1, shard.session(ann.0, 1, 2));
        let ended = Refused::SessionEnded { session: ann.2 };
        let again = shard.run(send(ann, bob.0, 1, "a"));
        assert_matches!(
            again,
            Reply::Sent(SendResponse { repeated: true, .. }),
            "a retry still gets the original reply"
        );
        let reply = shard.run(send(ann, bob.0, 2, "b"));
        match version {
            1 => assert_matches!(reply, Reply::Sent(_), "valid until the new session is used: {reply:?}"),
            _ => assert_eq!(reply, Reply::Refused(ended)),
        }
        let read = |session| HistoryRequest {
            conversation: ids::conversation_id(ann.0, bob.0),
            caller: Some(Caller {
                user: ann.0,
                device: 1,
                session,
            }),
            ..HistoryRequest::default()
        };
        assert_eq!(shard.machine.history_of(&read(ann.2), 10).unwrap(), Err(ended));
        assert!(shard.machine.history_of(&read(new.2), 10).unwrap().is_ok());
    }
}

#[test]
fn client_ids_expire_and_are_never_reaccepted() {
    let (mut shard, ann, bob) = pair(|settings| settings.dedup_ms = 1000);
    shard.run(send(ann, bob.0, 10, "a"));
    shard.time_ms += 999;
    assert!(shard.sent(send(ann, bob.0, 10, "a")).1);
    shard.time_ms += 1;
    let forgotten = |client_id| Reply::Refused(Refused::ClientIdExpired { client_id, floor: 10 });
    assert_eq!(shard.run(send(ann, bob.0, 10, "a")), forgotten(10));
    assert_eq!(shard.run(send(ann, bob.0, 9, "z")), forgotten(9));
    assert_eq!(shard.sent(send(ann, bob.0, 11, "b")).0, 2);
    // Other devices have their own floor, and time never goes back.
    assert_eq!(shard.sent(send(bob, ann.0, 9, "c")).0, 3);
    shard.time_ms = 0;
    assert_eq!(shard.run(send(ann, bob.0, 10, "a")), forgotten(10));
    assert_eq!(shard.machine.counts().time_ms, 2000);
}

#[test]
fn min_and_max_client_ids_are_accepted_once() {
    for id in [0, u64::MAX] {
        let (mut shard, ann, bob) = pair(|settings| settings.dedup_ms = 1000);
        shard.run(send(ann, bob.0, id, "a"));
        shard.time_ms += 1000;
        let again = shard.run(send(ann, bob.0, id, "a"));
        assert_matches!(again, Reply::Refused(Refused::ClientIdExpired { client_id, .. }) if client_id == id);
        assert_eq!(shard.machine.counts().messages, 1);
    }
}

#[test]
fn skewed_clock_does_not_expire_client_ids() {
    let (mut shard, ann, bob) = pair(|_| {});
    shard.run(send(ann, bob.0, 1, "a"));
    let before = shard.machine.counts().time_ms;
    shard.time_ms += 10 * 24 * 60 * 60 * 1000;
    shard.run(send(ann, bob.0, 2, "b"));
    assert_eq!(shard.machine.counts().time_ms, before + 600_000);
    shard.time_ms = before;
    assert!(shard.sent(send(ann, bob.0, 1, "a")).1);
}

#[test]
fn code_is_valid_after_long_idle_period() {
    for version in [1, 2] {
        let mut shard = Shard::at_version(version);
        shard.time_ms += 8 * 60 * 60 * 1000;
        shard.run(issue_code("5550001", "123456", 0));
        // Other commands advance log time.
        for n in 2..5 {
            shard.user(&format!("555000{n}"));
        }
        let reply = shard.run(sign_up_verified("5550001", "123456", 0));
        match version {
            1 => assert_eq!(
                reply,
                Reply::Refused(Refused::WrongCode),
                "log time catches up in steps"
            ),
            _ => assert_matches!(reply, Reply::SignedUp(_)),
        }
    }
}

/// After a long outage, twenty minutes of log time pass in twenty seconds.
#[test]
fn code_survives_log_time_catch_up_then_expires() {
    const MINUTE_MS: u64 = 60 * 1000;
    let issue = |phone: &str, monotonic_ms| issue_code(phone, "123456", monotonic_ms);
    let sign_up = |monotonic_ms| sign_up_verified("5550001", "123456", monotonic_ms);
    let wrong = Reply::Refused(Refused::WrongCode);
    let issued = 10_000 * MINUTE_MS;
    for version in [1, 2] {
        let mut shard = Shard::at_version(version);
        shard.run(issue("5550001", issued));
        for _ in 0..20 {
            shard.time_ms += MINUTE_MS;
            shard.user("5550002");
        }
        // Issuing another code removes expired ones.
        shard.run(issue("5550003", issued + 20_000));
        let reply = shard.run(sign_up(issued + 20_000));
        if version == 1 {
            assert_eq!(reply, wrong, "version 1 uses log time only");
            continue;
        }
        assert_matches!(reply, Reply::SignedUp(SignUpResponse { created: true, .. }));
        assert_eq!(shard.run(sign_up(issued + 10 * MINUTE_MS + 1)), wrong, "expired");
        // The next leader's clock is days behind.
        let reply = shard.run(sign_up(0));
        assert_matches!(reply, Reply::SignedUp(SignUpResponse { created: false, .. }));
        shard.time_ms += 600 * MINUTE_MS;
        assert_eq!(shard.run(sign_up(0)), wrong, "the code expires eventually");
    }
}

#[test]
fn backlog_is_acknowledged_in_steps() {
    let (mut shard, ann, bob) = pair(|_| {});
    for id in 1..=5000 {
        shard.run(send(ann, bob.0, id, "a"));
        if id % 1000 == 0 {
            shard.pump();
        }
    }
    assert_eq!(
        shard.machine.counts().delivery_backlog,
        10_000,
        "includes the sender's own device"
    );
    assert_eq!(shard.run(acknowledge(bob, 5000)), acknowledged(4096));
    assert_eq!(shard.machine.counts().delivery_backlog, 5904);
    assert_eq!(shard.run(acknowledge(bob, 5000)), acknowledged(5000));
    assert_eq!(shard.machine.counts().delivery_backlog, 5000);
}

#[test]
fn device_sequence_starts_at_registration() {
    let (mut shard, ann, bob) = pair(|_| {});
    shard.run(send(ann, bob.0, 1, "a"));
    shard.pump();
    shard.session(bob.0, 2, 1);
    shard.run(send(ann, bob.0, 2, "b"));
    let carl = shard.user("5555555");
    let carl = (carl, 1, shard.session(carl, 1, 1));
    shard.run(send(carl, bob.0, 1, "c"));
    assert_eq!(shard.machine.counts().outbox_backlog, 2);
    shard.pump();
    let first = [(1, 1, b"a".to_vec()), (2, 2, b"b".to_vec()), (3, 1, b"c".to_vec())];
    assert_eq!(shard.deliveries(bob.0, 1), first);
    assert_eq!(
        shard.deliveries(bob.0, 2),
        [(1, 2, b"b".to_vec()), (2, 1, b"c".to_vec())]
    );
    let own = [(1, 1, b"a".to_vec()), (2, 2, b"b".to_vec())];
    assert_eq!(shard.deliveries(ann.0, 1), own, "the sender's own devices get it too");
    assert_eq!(shard.machine.counts().outbox_backlog, 0);
    assert_eq!(shard.machine.counts().delivery_backlog, 8);

    assert_eq!(shard.run(acknowledge(bob, 2)), acknowledged(2));
    assert_eq!(shard.run(acknowledge(bob, 1)), acknowledged(2));
    assert_eq!(shard.deliveries(bob.0, 1), first[2..]);
    assert_eq!(shard.run(acknowledge(bob, 99)), acknowledged(3));
    assert_eq!(shard.machine.counts().delivery_backlog, 5);
    assert_eq!(shard.deliveries(bob.0, 2).len(), 2, "kept for the device that lags");
    let state = shard.machine.device_state(bob.0, 1).unwrap().unwrap();
    assert_eq!((state.acknowledged, state.last_sequence, state.incarnation), (3, 3, 1));
    assert_eq!(shard.machine.device_state(bob.0, 3).unwrap(), None);
}

#[test]
fn entry_is_kept_until_all_ten_devices_acknowledge() {
    let (mut shard, ann, bob) = pair(|_| {});
    let devices: Vec<_> = (1..=DEVICES_MAX)
        .map(|device| (bob.0, device, shard.session(bob.0, device, 2)))
        .collect();
    for (client_id, body) in [(1, "a"), (2, "b")] {
        shard.run(send(ann, bob.0, client_id, body));
    }
    shard.pump();
    let ann_backlog = 2;
    for (done, device) in devices.iter().enumerate() {
        assert_eq!(shard.deliveries(bob.0, device.1).len(), 2, "device {}", device.1);
        assert_eq!(shard.run(acknowledge(*device, 1)), acknowledged(1));
        assert_eq!(shard.deliveries(bob.0, device.1), [(2, 2, b"b".to_vec())]);
        let pending = 2 * devices.len() - (done + 1);
        assert_eq!(shard.machine.counts().delivery_backlog, pending as u64 + ann_backlog);
        let kept = shard.machine.device_state(bob.0, 1).unwrap().unwrap();
        assert_eq!(
            (kept.acknowledged, kept.last_sequence),
            (1, 2),
            "cursors are independent"
        );
    }
    assert_eq!(
        shard.refused(open(bob.0, DEVICES_MAX + 1, 1)),
        Refused::DeviceInvalid {
            device: DEVICES_MAX + 1
        }
    );
}

#[test]
fn messages_are_kept_for_first_device() {
    let mut shard = Shard::configured(|settings| settings.pending_max = 2);
    let ann = shard.user(ANN);
    let bob = shard.user(BOB);
    let ann = (ann, 1, shard.session(ann, 1, 1));
    for (client_id, body) in [(1, "a"), (2, "b"), (3, "c")] {
        shard.run(send(ann, bob, client_id, body));
    }
    let stuck = Reply::Accepted {
        from_shard: 0,
        through: 2,
    };
    assert_eq!(shard.pump(), stuck, "a full log blocks the outbox and drops nothing");
    assert_eq!(shard.pump(), stuck);
    assert_eq!(
        (shard.machine.counts().pending, shard.machine.counts().outbox_backlog),
        (2, 1)
    );
    let opened = shard.apply(open(bob, 4, 1));
    assert_matches!(
        opened.outcomes[0].reply,
        Reply::Opened(OpenSessionResponse { last_sequence: 2, .. })
    );
    assert_eq!(opened.delivered, [bob].into());
    shard.pump();
    let all = [(1, 1, b"a".to_vec()), (2, 2, b"b".to_vec()), (3, 3, b"c".to_vec())];
    assert_eq!(shard.deliveries(bob, 4), all);
    shard.session(bob, 5, 1);
    assert_eq!(shard.deliveries(bob, 5), []);
    assert_eq!(shard.machine.counts().pending, 0);
}

#[test]
fn full_log_blocks_outbox_until_acknowledged() {
    let (mut shard, ann, bob) = pair(|settings| settings.stream_max = 1);
    shard.run(send(ann, bob.0, 1, "a"));
    shard.run(send(ann, bob.0, 2, "b"));
    assert_matches!(shard.pump(), Reply::Accepted { through: 1, .. });
    shard.run(acknowledge(bob, 1));
    assert_matches!(shard.pump(), Reply::Accepted { through: 1, .. });
    shard.run(acknowledge(ann, 1));
    assert_matches!(shard.pump(), Reply::Accepted { through: 2, .. });
    assert_eq!(shard.deliveries(bob.0, 1), [(2, 2, b"b".to_vec())]);
}

#[test]
fn full_outbox_rejects_sends() {
    let (mut shard, ann, bob) = pair(|settings| settings.outbox_max = 1);
    shard.run(send(ann, bob.0, 1, "a"));
    assert_matches!(shard.refused(send(ann, bob.0, 2, "b")), Refused::Full { max: 1, .. });
    shard.pump();
    assert_eq!(shard.sent(send(ann, bob.0, 2, "b")).0, 2);
}

#[test]
fn dead_letters_are_counted_and_do_not_block() {
    let (mut shard, ann, bob) = pair(|settings| settings.dead_letters_max = 1);
    let unknown_user = ids::user_id(1, 4242);
    shard.run(send(ann, unknown_user, 1, "a"));
    shard.run(send(ann, unknown_user, 2, "b"));
    shard.run(send(ann, bob.0, 3, "c"));
    assert_matches!(shard.pump(), Reply::Accepted { through: 3, .. });
    assert_eq!(shard.machine.counts().dead_letters, 2);
    assert_eq!(shard.deliveries(bob.0, 1), [(1, 3, b"c".to_vec())]);
}

fn item(outbox_sequence: u64, from: u64, to: u64, position: u64) -> OutboxItem {
    OutboxItem {
        outbox_sequence,
        conversation: ids::conversation_id(from, to),
        position,
        sender: from,
        sender_device: 1,
        client_id: outbox_sequence,
        recipient: to,
        body: b"x".to_vec().into(),
        ..OutboxItem::default()
    }
}

#[test]
fn outbox_is_accepted_in_order_once_without_gaps() {
    let (mut shard, ann, bob) = pair(|_| {});
    let mut accept = |from_shard, sequences: &[u64]| {
        let items = sequences.iter().map(|&n| item(n, ann.0, bob.0, n)).collect();
        shard.run(Kind::AcceptOutbox(AcceptOutboxCommand { from_shard, items }))
    };
    let through = |through| Reply::Accepted { from_shard: 0, through };
    assert_eq!(accept(0, &[2, 3]), through(0));
    assert_eq!(accept(0, &[1, 2]), through(2));
    assert_eq!(accept(0, &[1, 2, 3, 5]), through(3));
    assert_eq!(accept(0, &[]), through(3));
    assert_matches!(accept(1, &[1]), Reply::Refused(Refused::Malformed { .. }));
    let sequences: Vec<u64> = shard.deliveries(bob.0, 1).iter().map(|it| it.1).collect();
    assert_eq!(sequences, [1, 2, 3]);
    assert_eq!(shard.machine.accepted_through(0).unwrap(), 3);
}

#[test]
fn accepted_sequence_is_skipped_regardless_of_content() {
    let (mut shard, ann, bob) = pair(|_| {});
    for position in [1, 2] {
        let items = vec![item(1, ann.0, bob.0, position)];
        shard.run(Kind::AcceptOutbox(AcceptOutboxCommand { from_shard: 0, items }));
    }
    assert_eq!(shard.deliveries(bob.0, 1).len(), 1);
}

#[test]
fn queries_respect_cursor_and_limits() {
    let (mut shard, ann, bob) = pair(|_| {});
    let large = "x".repeat(crate::chat::validate::BODY_BYTES_MAX);
    for n in 1..=20 {
        shard.run(send(ann, bob.0, n, &large));
    }
    let conversation = ids::conversation_id(ann.0, bob.0);
    let items = shard.machine.outbox_pending(0, 17, 2).unwrap();
    assert_eq!(items.iter().map(|it| it.outbox_sequence).collect::<Vec<_>>(), [18, 19]);
    let all = shard.machine.outbox_pending(0, 0, 1000).unwrap().len();
    assert!((1..20).contains(&all), "limited to 1 MiB: {all}");
    let mut after = 0;
    while after < 20 {
        let page = shard.machine.history(conversation, after, 1000).unwrap();
        assert!((1..20).contains(&page.messages.len()));
        assert_eq!(page.messages[0].position, after + 1);
        assert_eq!(page.last_position, 20);
        after = page.messages.last().unwrap().position;
    }
    for _ in 0..3 {
        shard.pump();
    }
    assert_eq!(shard.machine.accepted_through(0).unwrap(), 20);
    let page = shard.machine.deliveries(bob.0, 1, 3, 2).unwrap();
    assert_eq!(page.iter().map(|it| it.sequence).collect::<Vec<_>>(), [4, 5]);
    assert_eq!(shard.machine.deliveries(bob.0, 1, u64::MAX, 2).unwrap(), []);
    assert_eq!(shard.machine.deliveries(bob.0, 1, 0, 0).unwrap(), []);
}

#[test]
fn message_is_delivered_once_from_any_shard() {
    let shards = 2;
    let mut shard = Shard::with(0, shards, Settings::default());
    let phones: Vec<String> = (0..40)
        .map(|n| format!("1000{n:04}"))
        .filter(|phone| ids::phone_shard(phone, shards) == Ok(0))
        .take(2)
        .collect();
    let ann = shard.user(&phones[0]);
    let bob = shard.user(&phones[1]);
    shard.session(bob, 1, 1);
    for from_shard in [0, 1] {
        let items = vec![item(1, ann, bob, 1)];
        let reply = shard.run(Kind::AcceptOutbox(AcceptOutboxCommand { from_shard, items }));
        assert_eq!(reply, Reply::Accepted { from_shard, through: 1 });
    }
    assert_eq!(
        shard.deliveries(bob, 1).len(),
        1,
        "not delivered again after the conversation moves"
    );
}

#[test]
fn each_destination_shard_has_its_own_outbox() {
    let shards = 4;
    let mut homes: Vec<Shard> = (0..shards)
        .map(|s| Shard::with(s, shards, Settings::default()))
        .collect();
    let users: Vec<u64> = (0..12)
        .map(|n| {
            let phone = format!("2000{n:04}");
            let home = ids::phone_shard(&phone, shards).unwrap() as usize;
            homes[home].user(&phone)
        })
        .collect();
    let sender = users[0];
    let session = homes[ids::owner(sender, shards) as usize].session(sender, 1, 1);
    for (n, &to) in users.iter().enumerate().skip(1) {
        let home = ids::owner(ids::conversation_id(sender, to), shards) as usize;
        let reply = homes[home].run(send((sender, 1, session), to, n as u64, "x"));
        assert_matches!(reply, Reply::Sent(SendResponse { position: 1, .. }));
        let wrong = (home + 1) % shards as usize;
        let reply = homes[wrong].run(send((sender, 1, session), to, n as u64, "x"));
        assert_eq!(reply, Reply::Refused(Refused::Misrouted { owner: home as u32 }));
    }
    let mut waiting = 0;
    for home in &homes {
        for outbox in home.machine.outbox_shards().unwrap() {
            let items = home.machine.outbox_pending(outbox.to_shard, 0, 100).unwrap();
            assert!(
                items
                    .iter()
                    .flat_map(|it| &it.recipients)
                    .all(|user| ids::owner(*user, shards) == outbox.to_shard)
            );
            let numbers: Vec<u64> = items.iter().map(|it| it.outbox_sequence).collect();
            assert_eq!(numbers, (1..=outbox.last_sequence).collect::<Vec<_>>());
            waiting += items.iter().map(|it| it.recipients.len()).sum::<usize>();
        }
    }
    assert_eq!(
        waiting,
        2 * (users.len() - 1),
        "each recipient, and the sender's own devices"
    );
}

#[test]
fn outbox_cannot_be_trimmed_past_its_end() {
    let (mut shard, ann, bob) = pair(|_| {});
    shard.run(send(ann, bob.0, 1, "a"));
    assert_matches!(shard.refused(trim(0, 2)), Refused::Malformed { .. });
    let done = Reply::Trimmed {
        to_shard: 0,
        through: 1,
    };
    assert_eq!(shard.run(trim(0, 1)), done);
    assert_eq!(shard.run(trim(0, 0)), done);
    assert_eq!(shard.machine.outbox_pending(0, 0, 9).unwrap(), []);
}

#[test]
fn out_of_order_batch_changes_nothing() {
    let mut shard = Shard::alone();
    let before = shard.machine.digest().unwrap();
    let good = Committed {
        index: 1,
        term: 1,
        command: Some(at(1, sign_up(ANN))),
    };
    let error = shard
        .machine
        .apply(&[good.clone(), Committed::empty(3, 1)])
        .unwrap_err();
    assert_matches!(
        error,
        ChatError::OutOfOrder {
            index: 3,
            applied: 1,
            ..
        }
    );
    assert_eq!(shard.machine.digest().unwrap(), before);
    assert_eq!(shard.machine.applied(), (0, 0));
    let applied = shard.machine.apply(&[good.clone(), Committed::empty(2, 4)]).unwrap();
    assert_eq!(applied.outcomes.len(), 1);
    assert_eq!(shard.machine.applied(), (2, 4));
    assert!(
        shard.machine.apply(std::slice::from_ref(&good)).is_err(),
        "no entry twice"
    );
    assert!(shard.machine.apply(&[Committed::empty(3, 3)]).is_err(), "no older term");
}

#[test]
fn undecodable_entry_differs_from_empty_entry() {
    assert_eq!(Committed::decode(4, 2, &[]).unwrap(), Committed::empty(4, 2));
    let error = Committed::decode(4, 2, &[0xff; 3]).unwrap_err();
    assert_matches!(error, ChatError::Undecodable { index: 4, .. });
    let mut shard = Shard::alone();
    let unknown = Committed {
        index: 1,
        term: 1,
        command: Some(Default::default()),
    };
    let applied = shard.machine.apply(&[unknown]).unwrap();
    assert_matches!(applied.outcomes[0].reply, Reply::Refused(Refused::Malformed { .. }));
}

#[test]
fn invalid_shard_number_is_rejected() {
    for (shard, shards) in [(0, 0), (2, 2), (0, ids::SHARDS_MAX + 1)] {
        assert_matches!(Machine::open(memory(), shard, shards), Err(ChatError::Mismatch { .. }));
    }
}
