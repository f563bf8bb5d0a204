//! Tests of members, host queues and the cost of a network flap in each mode.

use std::collections::BTreeSet;

use chat_state::env::Streams;
use proptest::prelude::*;

use super::*;

fn member(id: MemberId, members: u32, incarnation: u64, mode: Mode) -> Member {
    let options = MemberOptions {
        mode,
        idle_rounds: 2,
        ..MemberOptions::default()
    };
    let rng = Streams::new(7).stream(&format!("member {id}"));
    Member::new(id, 0..members, incarnation, options, rng)
}

/// Delivers messages until none is left, and returns their number. Panics if they never stop.
fn deliver_all(members: &mut [Member]) -> usize {
    let mut delivered = 0;
    loop {
        let messages: Vec<Envelope> = members.iter_mut().flat_map(Member::drain).collect();
        if messages.is_empty() {
            return delivered;
        }
        for Envelope { from, to, body } in messages {
            delivered += 1;
            assert!(delivered < 1_000_000, "the messages never stop");
            members[to as usize].receive(from, &body);
        }
    }
}

fn mesh(members: &mut [Member]) {
    let ids: Vec<MemberId> = members.iter().map(Member::id).collect();
    for member in members.iter_mut() {
        for id in &ids {
            member.link_up(*id);
        }
    }
}

fn rounds(members: &mut [Member], many: usize) {
    for _ in 0..many {
        for member in members.iter_mut() {
            member.tick();
        }
        deliver_all(members);
    }
}

#[test]
fn session_is_found_at_its_current_member() {
    for mode in [Mode::Digests, Mode::Naive] {
        let mut members: Vec<Member> = (0..4).map(|id| member(id, 4, 1, mode)).collect();
        mesh(&mut members);
        deliver_all(&mut members);
        assert!(members[1].open(77));
        rounds(&mut members, 20);
        assert!(members.iter().all(|member| member.holder(77) == Some(1)), "{mode:?}");
        members[1].end(77);
        members[3].open(77);
        rounds(&mut members, 20);
        assert!(members.iter().all(|member| member.holder(77) == Some(3)), "{mode:?}");
        assert!(members.iter().all(|member| member.sessions() == 1), "{mode:?}");
        // Sessions of unreachable members are not reported.
        members[0].link_down(3);
        assert_eq!((members[0].holder(77), members[0].sessions()), (None, 0));
    }
}

#[test]
fn restarted_member_supersedes_its_old_state() {
    let mut members: Vec<Member> = (0..3).map(|id| member(id, 3, 5, Mode::Digests)).collect();
    members[2].open(9);
    mesh(&mut members);
    rounds(&mut members, 20);
    assert_eq!(members[0].holder(9), Some(2));
    // The clock went back, so the new incarnation is lower than the previous one.
    members[2] = member(2, 3, 4, Mode::Digests);
    members[2].open(10);
    let ids: Vec<MemberId> = vec![0, 1];
    for id in ids {
        members[id as usize].link_down(2);
        members[id as usize].link_up(2);
        members[2].link_up(id);
    }
    rounds(&mut members, 40);
    assert!(
        members
            .iter()
            .all(|member| member.holder(9).is_none() && member.holder(10) == Some(2))
    );
}

#[test]
fn session_limit_rejects_only_new_sessions() {
    let options = MemberOptions {
        sessions_max: 2,
        ..MemberOptions::default()
    };
    let mut full = Member::new(0, [0], 1, options, Streams::new(1).stream("x"));
    assert!(full.open(1) && full.open(2) && full.open(2) && !full.open(3));
    full.end(1);
    assert!(full.open(3));
    assert_eq!(full.own_sessions(), 2);
}

#[test]
fn full_queue_drops_and_counts() {
    let mut host = Host::new([member(0, 8, 1, Mode::Digests)], 3);
    let digest_from = |from| Envelope {
        from,
        to: 0,
        body: Body::Digest(std::iter::empty().collect()),
    };
    let accepted: Vec<bool> = (1..6).map(|from| host.deliver(digest_from(from))).collect();
    assert_eq!(accepted, [true, true, true, false, false]);
    while host.process_next().is_some() {}
    let status = host.status();
    assert_eq!(
        (status.queue, status.queue_peak, status.queue_max, status.dropped),
        (0, 3, 3, 2)
    );
    assert_eq!(status.received, 3);
}

#[test]
fn sends_full_copy_after_tombstones_are_pruned() {
    let mut members: Vec<Member> = (0..2).map(|id| member(id, 2, 1, Mode::Digests)).collect();
    mesh(&mut members);
    members[0].open(1);
    rounds(&mut members, 10);
    members[0].link_down(1);
    members[1].link_down(0);
    members[0].end(1);
    for session in 2..5000 {
        members[0].open(session);
        members[0].end(session);
    }
    members[0].open(5000);
    mesh(&mut members);
    rounds(&mut members, 10);
    assert_eq!((members[1].holder(1), members[1].holder(5000)), (None, Some(0)));
    assert_eq!(members[0].fingerprint(), members[1].fingerprint());
}

/// Returns the number of messages that `size` members send after they all reconnect.
fn heal_cost(mode: Mode, size: u32) -> usize {
    let mut members: Vec<Member> = (0..size).map(|id| member(id, size, 1, mode)).collect();
    mesh(&mut members);
    let round = |_| {
        members.iter_mut().for_each(Member::tick);
        deliver_all(&mut members)
    };
    let messages = (0..12).map(round).sum();
    assert!(members.iter().all(|it| it.fingerprint() == members[0].fingerprint()));
    messages
}

/// Digests scale at most quadratically, and the naive mode worse.
#[test]
fn heal_cost_is_superquadratic_only_in_naive_mode() {
    let growth = |mode| heal_cost(mode, 32) / heal_cost(mode, 8);
    // Four times the members: 16 would be quadratic, and 64 cubic.
    assert!(growth(Mode::Naive) > 32);
    assert!(growth(Mode::Digests) < 16);
}

#[test]
fn only_digest_mode_repairs_lost_messages() {
    for (mode, found) in [(Mode::Digests, Some(1)), (Mode::Naive, None)] {
        let mut members: Vec<Member> = (0..3).map(|id| member(id, 3, 1, mode)).collect();
        mesh(&mut members);
        rounds(&mut members, 20);
        members[1].open(5);
        (0..10).for_each(|_| members[1].tick());
        assert!(!members[1].drain().is_empty(), "{mode:?}: a message was dropped");
        rounds(&mut members, 40);
        assert_eq!(members[0].holder(5), found, "{mode:?}");
    }
}

#[derive(Clone, Debug)]
enum Action {
    Open(u32, u64),
    End(u32, u64),
    Tick(u32),
    Link(u32, u32, bool),
    Restart(u32),
    /// Delivers or drops the in-flight message at this index.
    Deliver(usize, bool),
}

fn actions() -> impl Strategy<Value = Vec<Action>> {
    let member_id = 0_u32..4;
    let action = prop_oneof![
        3 => (member_id.clone(), 0_u64..6).prop_map(|(at, session)| Action::Open(at, session)),
        2 => (member_id.clone(), 0_u64..6).prop_map(|(at, session)| Action::End(at, session)),
        4 => member_id.clone().prop_map(Action::Tick),
        4 => (member_id.clone(), member_id.clone(), any::<bool>()).prop_map(|(a, b, up)| Action::Link(a, b, up)),
        1 => member_id.prop_map(Action::Restart),
        8 => (any::<usize>(), any::<bool>()).prop_map(|(at, lose)| Action::Deliver(at, lose)),
    ];
    proptest::collection::vec(action, 1..120)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    /// After any loss, delay, duplication or restart, connected members converge on each owner's sessions.
    #[test]
    fn members_eventually_converge(actions in actions()) {
        let mut members: Vec<Member> = (0..4).map(|id| member(id, 4, 1, Mode::Digests)).collect();
        let mut truth = vec![BTreeSet::new(); 4];
        let mut in_flight: Vec<Envelope> = Vec::new();
        let mut incarnation = 1;
        for action in actions {
            match action {
                Action::Open(at, session) => {
                    members[at as usize].open(session);
                    truth[at as usize].insert(session);
                }
                Action::End(at, session) => {
                    members[at as usize].end(session);
                    truth[at as usize].remove(&session);
                }
                Action::Tick(at) => members[at as usize].tick(),
                Action::Link(a, b, true) => members[a as usize].link_up(b),
                Action::Link(a, b, false) => members[a as usize].link_down(b),
                Action::Restart(at) => {
                    incarnation += 1;
                    members[at as usize] = member(at, 4, incarnation, Mode::Digests);
                    truth[at as usize].clear();
                }
                Action::Deliver(at, lose) if !in_flight.is_empty() => {
                    let at = at % in_flight.len();
                    // A delivered message stays in flight, so it can be duplicated.
                    let envelope = if lose { in_flight.swap_remove(at) } else { in_flight[at].clone() };
                    if !lose {
                        members[envelope.to as usize].receive(envelope.from, &envelope.body);
                    }
                }
                Action::Deliver(..) => {}
            }
            in_flight.extend(members.iter_mut().flat_map(Member::drain));
            in_flight.truncate(200);
        }
        mesh(&mut members);
        rounds(&mut members, 40);
        for member in &members {
            prop_assert_eq!(member.fingerprint(), members[0].fingerprint());
            prop_assert_eq!(member.sessions(), truth.iter().map(BTreeSet::len).sum::<usize>());
        }
        for (at, sessions) in truth.iter().enumerate() {
            prop_assert_eq!(members[at].own_sessions(), sessions.len());
        }
        for session in 0..6 {
            let holder = members[0].holder(session);
            let open = truth.iter().any(|sessions| sessions.contains(&session));
            prop_assert_eq!(holder.is_some(), open);
            prop_assert!(holder.is_none_or(|at| truth[at as usize].contains(&session)));
        }
    }
}
