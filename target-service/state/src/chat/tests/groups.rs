//! Tests of groups, receipts and the conversation list.

use std::assert_matches;

use firedrill_proto::chat::v1::{
    AcceptOutboxCommand, Caller, ChangeGroupResponse,
    GroupChangeKind::{self, GroupAdd, GroupCreate, GroupJoin, GroupLeave, GroupRemove},
    GroupCommand, HistoryRequest, Notice, ReceiptCommand, SendCommand, Thread, UpdateReceiptResponse,
    command::Command as Kind,
    notice::What,
    subscribe_event::Event,
};

use super::support::{Client, Shard, acknowledge, fence};
use crate::chat::{
    Refused, Reply, Settings, ids,
    validate::{BODY_BYTES_MAX, GROUP_MEMBERS_MAX},
};

pub(super) fn change(actor: Client, client_id: u64, kind: GroupChangeKind, group: u64, users: &[u64]) -> GroupCommand {
    GroupCommand {
        actor: actor.0,
        device: actor.1,
        session: actor.2,
        client_id,
        kind: kind.into(),
        conversation: group,
        users: users.to_vec(),
        open: true,
        newest_session: 0,
    }
}

impl Shard {
    fn change(&mut self, command: GroupCommand) -> Reply {
        self.run(Kind::ChangeGroup(command))
    }
}

pub(super) fn create_group(shard: &mut Shard, by: Client, users: &[u64]) -> u64 {
    let created = expect_changed(&shard.change(change(by, 1, GroupCreate, 0, users)));
    assert_eq!((created.position, created.repeated), (1, false));
    created.group
}

pub(super) fn send_to_group(from: Client, group: u64, client_id: u64, body: &str) -> Kind {
    Kind::Send(SendCommand {
        sender: from.0,
        device: from.1,
        session: from.2,
        recipient: 0,
        client_id,
        body: body.as_bytes().to_vec().into(),
        group,
        newest_session: 0,
        expires_ms: 0,
    })
}

pub(super) fn receipt(of: Client, conversation: u64, delivered: u64, read: u64) -> Kind {
    Kind::Receipt(ReceiptCommand {
        user: of.0,
        device: of.1,
        session: of.2,
        conversation,
        delivered,
        read,
    })
}

fn thread(shard: &Shard, of: Client, conversation: u64) -> Thread {
    let page = shard.machine.threads(of.0, of.1, of.2, 0).unwrap().unwrap();
    let found = page.threads.into_iter().find(|it| it.conversation == conversation);
    found.expect("the conversation is in the list")
}

/// Returns a device's entries as short strings.
fn entry_summaries(shard: &Shard, of: Client) -> Vec<String> {
    let entries = shard.machine.entries(of.0, of.1, 0, 1000).unwrap();
    let sequences: Vec<u64> = entries.iter().map(|it| it.0).collect();
    assert_eq!(sequences, (1..=entries.len() as u64).collect::<Vec<_>>());
    let summarize = |event| match event {
        Event::Delivery(it) => format!("{}:{}", it.position, String::from_utf8(it.body.to_vec()).unwrap()),
        Event::Notice(Notice { what: Some(what), .. }) => match what {
            What::Change(it) => format!("{}:{:?}", it.position, it.kind()),
            What::Receipt(it) => format!("{}/{} of {}", it.delivered, it.read, it.user),
            What::Contact(it) => format!("contact {}", it.phone),
        },
        other => panic!("{other:?}"),
    };
    entries.into_iter().map(|(_, event)| summarize(event)).collect()
}

fn history(shard: &Shard, of: Client, group: u64) -> Result<Vec<u64>, Refused> {
    let request = HistoryRequest {
        conversation: group,
        caller: Some(Caller {
            user: of.0,
            device: of.1,
            session: of.2,
        }),
        ..HistoryRequest::default()
    };
    let page = shard.machine.history_of(&request, 100).unwrap()?;
    Ok(page.messages.iter().map(|it| it.position).collect())
}

#[test]
fn member_sees_messages_from_join_to_leave() {
    let mut shard = Shard::alone();
    let [ann, bob, carl, stranger] = shard.clients();
    let group = create_group(&mut shard, ann, &[bob.0]);
    assert_eq!(group, ids::group_id(ann.0, 1, 1));
    shard.run(send_to_group(ann, group, 2, "before"));
    shard.change(change(carl, 1, GroupJoin, group, &[]));
    shard.run(send_to_group(bob, group, 1, "among us"));
    let removed = shard.change(change(ann, 3, GroupRemove, group, &[carl.0]));
    assert_eq!(expect_changed(&removed).members, 2);
    shard.run(send_to_group(ann, group, 4, "after"));
    let not_member = |user| Refused::NotMember {
        conversation: group,
        user,
    };
    assert_eq!(history(&shard, carl, group), Err(not_member(carl.0)));
    let back = shard.change(change(carl, 2, GroupJoin, group, &[]));
    assert_eq!(
        back,
        Reply::Refused(not_member(carl.0)),
        "a removed user cannot rejoin on its own"
    );
    shard.change(change(bob, 2, GroupAdd, group, &[carl.0]));
    shard.run(send_to_group(carl, group, 3, "again"));
    assert_eq!(history(&shard, carl, group), Ok(vec![7, 8]));
    assert_eq!(history(&shard, ann, group), Ok((1..=8).collect()));
    for (kind, targets) in [
        (GroupAdd, vec![bob.0]),
        (GroupRemove, vec![bob.0]),
        (GroupLeave, vec![]),
    ] {
        let reply = shard.change(change(stranger, 9, kind, group, &targets));
        assert_eq!(reply, Reply::Refused(not_member(stranger.0)));
    }
    assert_eq!(
        shard.refused(send_to_group(stranger, group, 10, "x")),
        not_member(stranger.0)
    );
    let expected = Reply::Refused(not_member(bob.0));
    let reply = shard.change(change(bob, 9, GroupRemove, group, &[ann.0]));
    assert_eq!(reply, expected, "only the creator may remove others");
    shard.pump();
    assert_eq!(
        entry_summaries(&shard, carl),
        ["3:GroupJoin", "4:among us", "5:GroupRemove", "7:GroupAdd", "8:again"]
    );
    assert_eq!(entry_summaries(&shard, ann).len(), 8);
    assert!(entry_summaries(&shard, stranger).is_empty());
    let seen = thread(&shard, carl, group);
    assert_eq!((seen.group, seen.joined, seen.left, seen.unread), (true, 7, 0, 0));
    shard.change(change(carl, 4, GroupLeave, group, &[]));
    shard.pump();
    assert_eq!(thread(&shard, carl, group).left, 9);
    assert_eq!(history(&shard, stranger, group), Err(not_member(stranger.0)));
    let anonymous = HistoryRequest {
        conversation: group,
        ..HistoryRequest::default()
    };
    assert!(shard.machine.history_of(&anonymous, 9).unwrap().is_err());
}

#[test]
fn only_participants_read_direct_conversation() {
    let mut shard = Shard::alone();
    let [ann, bob, stranger] = shard.clients();
    let conversation = ids::conversation_id(ann.0, bob.0);
    shard.run(super::support::send(ann, bob.0, 1, "between us"));
    let not_member = |user| Err(Refused::NotMember { conversation, user });
    assert_eq!(history(&shard, ann, conversation), Ok(vec![1]));
    assert_eq!(history(&shard, bob, conversation), Ok(vec![1]));
    assert_eq!(history(&shard, stranger, conversation), not_member(stranger.0));
    let anonymous = HistoryRequest {
        conversation,
        ..HistoryRequest::default()
    };
    let refused = shard.machine.history_of(&anonymous, 9).unwrap().unwrap_err();
    assert_eq!(Err(refused), not_member(0));
    let ended = (ann.0, ann.1, ann.2 - 1);
    let refused = history(&shard, ended, conversation).unwrap_err();
    assert_matches!(refused, Refused::SessionEnded { .. });
}

#[test]
fn changes_are_idempotent_and_respect_size_limit() {
    let mut shard = Shard::alone();
    let [ann, bob, carl] = shard.clients();
    let fill: Vec<u64> = (1..GROUP_MEMBERS_MAX - 1).map(|n| ids::user_id(1, 1000 + n)).collect();
    let group = create_group(&mut shard, ann, &fill);
    let add = change(ann, 2, GroupAdd, group, &[bob.0]);
    let full = Reply::GroupChanged(ChangeGroupResponse {
        group,
        position: 2,
        members: GROUP_MEMBERS_MAX,
        repeated: false,
    });
    assert_eq!(shard.change(add.clone()), full);
    let changed = expect_changed(&shard.change(add.clone()));
    assert_eq!((changed.position, changed.repeated), (2, true));
    let other = GroupCommand {
        users: vec![carl.0],
        ..add
    };
    assert_eq!(
        shard.change(other),
        Reply::Refused(Refused::ClientIdReused { client_id: 2 })
    );
    let before = shard.machine.audit(group, 0, 10).unwrap();
    let too_many = Refused::GroupFull {
        conversation: group,
        max: GROUP_MEMBERS_MAX,
    };
    let join = shard.change(change(carl, 1, GroupJoin, group, &[]));
    assert_eq!(join, Reply::Refused(too_many));
    let leave_one_add_two = change(ann, 5, GroupAdd, group, &[carl.0, ids::user_id(1, 9)]);
    shard.change(change(bob, 1, GroupLeave, group, &[]));
    assert_eq!(
        shard.change(leave_one_add_two),
        Reply::Refused(too_many),
        "the change is atomic"
    );
    let after = shard.machine.audit(group, 0, 10).unwrap();
    assert_eq!(after.members.len() + 1, before.members.len());
    assert!(after.members.iter().all(|it| it.user != carl.0));
    let large = shard.change(change(ann, 6, GroupAdd, group, &vec![1; 201]));
    assert_matches!(large, Reply::Refused(Refused::TooMany { .. }));
    let nothing = shard.change(change(ann, 7, GroupAdd, group, &[ann.0]));
    let changed = expect_changed(&nothing);
    assert_eq!((changed.position, changed.repeated), (3, false));
    // Retrying a no-op is still a no-op, whatever happened in between.
    let again = change(ann, 12, GroupAdd, group, &[fill[0]]);
    shard.change(again.clone());
    shard.change(change(ann, 13, GroupRemove, group, &[fill[0]]));
    assert!(expect_changed(&shard.change(again)).repeated);
    let now = shard.machine.audit(group, 0, 10).unwrap().members;
    assert!(now.iter().all(|it| it.user != fill[0]), "the user stays removed");
    let none = shard.change(change(ann, 8, GroupAdd, 77, &[bob.0]));
    assert_eq!(none, Reply::Refused(Refused::NoSuchConversation { conversation: 77 }));
    shard.run(fence(&[ann.2]));
    let fenced = shard.change(change(ann, 9, GroupLeave, group, &[]));
    assert_eq!(fenced, Reply::Refused(Refused::SessionEnded { session: ann.2 }));
}

#[test]
fn group_message_uses_one_item_per_shard() {
    let shards = 3;
    let mut homes: Vec<Shard> = (0..shards)
        .map(|n| Shard::with(n, shards, Settings::default()))
        .collect();
    let mut users = Vec::new();
    for n in 0..30 {
        let phone = format!("7000{n:03}");
        let home = &mut homes[ids::phone_shard(&phone, shards).unwrap() as usize];
        let user = home.user(&phone);
        users.push((user, 1, home.session(user, 1, 1)));
        home.session(user, 2, 1);
    }
    let all: Vec<u64> = users.iter().map(|it| it.0).collect();
    let group = ids::group_id(all[0], 1, 1);
    let home = ids::owner(group, shards) as usize;
    create_group(&mut homes[home], users[0], &all);
    assert_eq!(homes[home].sent(send_to_group(users[0], group, 2, "hello")).0, 2);
    assert_eq!(homes[home].machine.counts().outbox_backlog, 2 * u64::from(shards));
    for to in 0..shards {
        let items = homes[home].machine.outbox_pending(to, 0, 100).unwrap();
        homes[to as usize].run(Kind::AcceptOutbox(AcceptOutboxCommand {
            from_shard: home as u32,
            items,
        }));
    }
    for user in &users {
        let shard = &homes[ids::owner(user.0, shards) as usize];
        assert_eq!(entry_summaries(shard, *user), ["1:GroupCreate", "2:hello"]);
        assert_eq!(entry_summaries(shard, (user.0, 2, 0)), ["1:GroupCreate", "2:hello"]);
    }
}

#[test]
fn nonexistent_members_use_little_storage() {
    let mut shard = Shard::at_version(2);
    let [ann] = shard.clients();
    let unknown_users: Vec<u64> = (1..GROUP_MEMBERS_MAX).map(|n| ids::user_id(0, 1_000_000 + n)).collect();
    let group = create_group(&mut shard, ann, &unknown_users);
    shard.pump();
    let (before, letters) = (
        shard.machine.snapshot().unwrap().len(),
        shard.machine.counts().dead_letters,
    );
    let body = "x".repeat(BODY_BYTES_MAX);
    shard.run(send_to_group(ann, group, 2, &body));
    shard.pump();
    let grown = shard.machine.snapshot().unwrap().len() - before;
    assert!(
        grown < 3 * BODY_BYTES_MAX,
        "stored in the conversation and in Ann's log, and not for each of {}: {grown} bytes",
        unknown_users.len()
    );
    assert_eq!(
        shard.machine.counts().dead_letters,
        letters + 1,
        "one dead letter is counted"
    );
}

#[test]
fn large_body_is_shared_until_last_acknowledgement() {
    let mut shard = Shard::at_version(2);
    let all: [Client; 40] = shard.clients();
    let users: Vec<u64> = all[1..].iter().map(|it| it.0).collect();
    let group = create_group(&mut shard, all[0], &users);
    shard.pump();
    let size = |shard: &Shard| shard.machine.snapshot().unwrap().len();
    let (before, body) = (size(&shard), "x".repeat(BODY_BYTES_MAX));
    shard.run(send_to_group(all[0], group, 2, &body));
    shard.pump();
    let grown = size(&shard) - before;
    assert!(
        grown < 3 * BODY_BYTES_MAX,
        "stored in the conversation and once more: {grown} bytes"
    );
    for it in all {
        assert_eq!(shard.deliveries(it.0, 1), [(2, 2, body.clone().into_bytes())]);
        shard.run(acknowledge(it, 2));
    }
    let left = size(&shard) - before;
    assert!(
        left < 2 * BODY_BYTES_MAX,
        "stored only in the conversation: {left} bytes"
    );
}

#[test]
fn receipts_are_monotonic_bounded_and_propagated() {
    let mut shard = Shard::alone();
    let [ann, bob] = shard.clients();
    let conversation = ids::conversation_id(ann.0, bob.0);
    let unknown = shard.run(receipt(bob, conversation, 1, 1));
    assert_eq!(unknown, Reply::Refused(Refused::NoSuchConversation { conversation }));
    for n in 1..=3 {
        shard.run(super::support::send(ann, bob.0, n, "x"));
    }
    shard.run(super::support::send(bob, ann.0, 1, "y"));
    shard.pump();
    assert_eq!(thread(&shard, bob, conversation).unread, 3);
    assert_eq!(thread(&shard, ann, conversation).unread, 1);
    let first = Reply::Receipted(UpdateReceiptResponse {
        delivered: 4,
        read: 2,
        unread: 1,
    });
    assert_eq!(shard.run(receipt(bob, conversation, 99, 2)), first);
    assert_eq!(
        shard.run(receipt(bob, conversation, 1, 1)),
        first,
        "positions never move back"
    );
    shard.pump();
    let receipt_summary = |user: u64| format!("4/2 of {user}");
    assert_eq!(
        entry_summaries(&shard, bob).last(),
        Some(&receipt_summary(bob.0)),
        "the user's own devices are notified"
    );
    shard.pump();
    assert_eq!(
        entry_summaries(&shard, ann).last(),
        Some(&receipt_summary(bob.0)),
        "the sender is notified"
    );
    assert_eq!(entry_summaries(&shard, bob).len(), 5, "once");
    let stranger = (ids::user_id(4, 4), 1, 1);
    assert_matches!(shard.run(receipt(stranger, conversation, 1, 1)), Reply::Refused(_));
    let audit = shard.machine.audit(conversation, 0, 1).unwrap();
    let marks: Vec<_> = audit
        .members
        .iter()
        .map(|it| (it.user, it.delivered, it.read))
        .collect();
    assert_eq!(marks, [(bob.0, 4, 2)]);
}

#[test]
fn large_groups_store_receipts_without_pushing() {
    let mut shard = Shard::alone();
    let [ann, bob] = shard.clients();
    let mut users: Vec<u64> = (1..20).map(|n| ids::user_id(1, 1000 + n)).collect();
    users.push(bob.0);
    let group = create_group(&mut shard, ann, &users);
    shard.run(send_to_group(ann, group, 2, "x"));
    shard.pump();
    shard.run(receipt(bob, group, 2, 2));
    shard.pump();
    shard.pump();
    assert_eq!(entry_summaries(&shard, ann).len(), 2, "no receipt was pushed");
    let members = shard.machine.audit(group, 0, 0).unwrap().members;
    let of_bob = members.iter().find(|it| it.user == bob.0).unwrap();
    assert_eq!((of_bob.delivered, of_bob.read), (2, 2));
}

#[test]
fn admin_right_passes_to_earliest_member() {
    for version in [1, 2] {
        let mut shard = Shard::at_version(version);
        let [ann, cem, eve, mut dan, mut bob] = shard.clients();
        if bob.0 < dan.0 {
            (bob, dan) = (dan, bob);
        }
        let id = create_group(&mut shard, ann, &[]);
        // Dan and Bob join together, and Dan has the lower id; Eve comes after them.
        let position = expect_changed(&shard.change(change(ann, 2, GroupAdd, id, &[bob.0, dan.0]))).position;
        expect_changed(&shard.change(change(eve, 1, GroupJoin, id, &[])));
        assert_eq!(position, 2);
        assert_eq!(
            shard.change(change(dan, 1, GroupRemove, id, &[bob.0])),
            not_member(id, dan)
        );
        expect_changed(&shard.change(change(ann, 3, GroupLeave, id, &[])));
        let removed = shard.change(change(dan, 2, GroupRemove, id, &[bob.0]));
        if version == 1 {
            assert_eq!(removed, not_member(id, dan));
            continue;
        }
        expect_changed(&removed);
        assert_eq!(
            shard.change(change(eve, 2, GroupRemove, id, &[dan.0])),
            not_member(id, eve)
        );
        // The returning creator is an ordinary member. After all leave, the next to join is the successor.
        expect_changed(&shard.change(change(ann, 4, GroupJoin, id, &[])));
        assert_eq!(
            shard.change(change(ann, 5, GroupRemove, id, &[eve.0])),
            not_member(id, ann)
        );
        for (leaver, client_id) in [(dan, 3), (eve, 3), (ann, 6)] {
            expect_changed(&shard.change(change(leaver, client_id, GroupLeave, id, &[])));
        }
        expect_changed(&shard.change(change(cem, 1, GroupJoin, id, &[])));
        let history = shard.machine.audit(id, 0, 100).unwrap().messages;
        let successors: Vec<u64> = history.iter().map(|it| it.change.as_ref().unwrap().successor).collect();
        assert_eq!(successors, [0, 0, 0, dan.0, 0, 0, eve.0, ann.0, 0, cem.0]);
        shard.pump();
        let shown = shard.machine.entries(eve.0, 1, 0, 100).unwrap();
        let notified = shown.into_iter().find_map(|(_, event)| match event {
            Event::Notice(Notice {
                what: Some(What::Change(change)),
                ..
            }) if change.successor != 0 => Some((change.actor, change.successor)),
            _ => None,
        });
        assert_eq!(notified, Some((ann.0, dan.0)), "members are notified");
    }
}

#[track_caller]
fn expect_changed(reply: &Reply) -> ChangeGroupResponse {
    match reply {
        Reply::GroupChanged(changed) => *changed,
        other => panic!("{other:?}"),
    }
}

fn not_member(conversation: u64, of: Client) -> Reply {
    Reply::Refused(Refused::NotMember {
        conversation,
        user: of.0,
    })
}
