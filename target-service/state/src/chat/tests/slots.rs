//! Randomized tests of slot handoff: three shards, users sending messages, arbitrary interleavings, and the invariants
//! that must hold.

use std::{
    assert_matches,
    collections::{BTreeMap, BTreeSet},
};

use firedrill_proto::chat::v1::{
    AcceptOutboxCommand, ChangeGroupResponse, GroupChangeKind, SendResponse, SlotCommand, SlotStage,
    command::Command as Kind, slot_command::Action,
};
use rand::{RngExt as _, seq::IndexedRandom as _};
use rand_chacha::ChaCha8Rng;

use super::{
    groups,
    support::{Client, Shard, fence, send, trim},
};
use crate::{
    chat::{InjectedBug, Refused, Reply, Settings, SlotState, ids},
    env::Streams,
};

const SHARDS: u32 = 3;
const FREEZE_MS: u64 = 1000;

/// A message's sender, recipient and, once acknowledged, position.
type Sent = (Client, u64, Option<u64>);

struct World {
    shards: Vec<Shard>,
    clients: Vec<Client>,
    rng: ChaCha8Rng,
    sent: BTreeMap<(u64, u64), Sent>,
    next_id: u64,
    handoff: u64,
    /// The names of violated invariants.
    violations: BTreeSet<&'static str>,
}

fn slots_of(shard: u32) -> Vec<u32> {
    (0..ids::slots(SHARDS)).filter(|slot| slot % SHARDS == shard).collect()
}

impl World {
    fn new(seed: u64, bug: Option<InjectedBug>) -> Self {
        let shards = (0..SHARDS).map(|shard| Shard::with(shard, SHARDS, Settings::default()));
        let mut world = Self {
            shards: shards.collect(),
            clients: Vec::new(),
            rng: Streams::new(seed).stream("slots"),
            sent: BTreeMap::new(),
            next_id: 0,
            handoff: 0,
            violations: BTreeSet::new(),
        };
        for shard in &mut world.shards {
            shard.upgrade(2);
            shard.machine.set_injected_bugs(bug);
        }
        for n in 0..6 {
            let phone = format!("55500{n:02}");
            let home = ids::phone_shard(&phone, SHARDS).unwrap() as usize;
            let user = world.shards[home].user(&phone);
            let session = world.shards[home].session(user, 1, 1);
            world.clients.push((user, 1, session));
        }
        world
    }

    fn state(&self, shard: u32) -> Option<SlotState> {
        self.shards[shard as usize].machine.slot_state().unwrap()
    }

    fn stage(&self, shard: u32) -> SlotStage {
        let state = self.state(shard).filter(|state| state.id == self.handoff);
        state.map_or(SlotStage::Unspecified, |state| state.stage)
    }

    /// Runs a command on every shard and returns the owner's reply. At most one shard may accept it.
    fn run_on_all(&mut self, kind: &Kind) -> Option<Reply> {
        let mut done = None;
        for shard in &mut self.shards {
            match shard.run(kind.clone()) {
                Reply::Refused(Refused::Misrouted { .. } | Refused::Moving { .. }) => {}
                reply => {
                    if done.is_some() {
                        self.violations.insert("one owner");
                    }
                    done = Some(reply);
                }
            }
        }
        done
    }

    fn submit(&mut self, key: (u64, u64)) {
        let (from, to, known) = self.sent[&key];
        let body = format!("{key:?}");
        match self.run_on_all(&send(from, to, key.1, &body)) {
            None => {}
            Some(Reply::Sent(SendResponse { position, repeated, .. })) => {
                let again = known.is_some_and(|known| known != position || !repeated);
                if again {
                    self.violations.insert("stored once");
                }
                self.sent.insert(key, (from, to, Some(known.unwrap_or(position))));
            }
            Some(other) => panic!("{other:?}"),
        }
    }

    fn send_message(&mut self) {
        let from = *self.clients.choose(&mut self.rng).unwrap();
        let to = *self.clients.choose(&mut self.rng).unwrap();
        if from.0 != to.0 {
            self.next_id += 1;
            let key = (from.0, self.next_id);
            self.sent.insert(key, (from, to.0, None));
            self.submit(key);
        }
    }

    fn repeat(&mut self) {
        let keys: Vec<_> = self.sent.keys().copied().collect();
        if let Some(key) = keys.choose(&mut self.rng) {
            self.submit(*key);
        }
    }

    fn read(&mut self) {
        let of = *self.clients.choose(&mut self.rng).unwrap();
        let shard = ids::owner(of.0, SHARDS) as usize;
        let page = self.shards[shard]
            .machine
            .threads(of.0, of.1, of.2, 0)
            .unwrap()
            .unwrap();
        if let Some(thread) = page.threads.choose(&mut self.rng) {
            let last = thread.last_position;
            self.shards[shard].run(groups::receipt(of, thread.conversation, last, last));
        }
    }

    /// Delivers up to `limit` outbox items from one shard to another and trims them. Returns whether there were any.
    fn deliver(&mut self, from: u32, to: u32, limit: usize) -> bool {
        let (sender, recipient) = (from as usize, to as usize);
        let after = self.shards[recipient].machine.accepted_through(from).unwrap();
        let items = self.shards[sender].machine.outbox_pending(to, after, limit).unwrap();
        let any = !items.is_empty();
        let reply = self.shards[recipient].run(Kind::AcceptOutbox(AcceptOutboxCommand {
            from_shard: from,
            items,
        }));
        let Reply::Accepted { through, .. } = reply else {
            panic!("{reply:?}")
        };
        self.shards[sender].run(trim(to, through));
        any
    }

    fn deliver_all(&mut self) {
        for _ in 0..10_000 {
            let mut any = false;
            for from in 0..SHARDS {
                for to in 0..SHARDS {
                    any |= self.deliver(from, to, 50);
                }
            }
            if !any {
                return;
            }
        }
        panic!("the outboxes never drain");
    }

    fn action(&mut self, shard: u32, action: Action, bytes: u64) -> Reply {
        self.shards[shard as usize].run(Kind::Slots(SlotCommand {
            handoff_id: self.handoff,
            action: action.into(),
            to_shard: 1,
            slots: slots_of(0)[8..].to_vec(),
            bytes,
            freeze_ms_max: FREEZE_MS,
        }))
    }

    /// Returns whether both sides have sealed and their reported totals match a recount.
    fn sealed(&self) -> bool {
        if (self.stage(0), self.stage(1)) != (SlotStage::SourceSealed, SlotStage::TargetSealed) {
            return false;
        }
        let slots = &slots_of(0)[8..];
        let [source, target] = [0, 1].map(|shard| self.state(shard).unwrap().totals);
        let counted = [0, 1].map(|shard| self.shards[shard].machine.count_slots(slots).unwrap());
        assert_eq!(source, target);
        counted == [source, target]
    }

    /// Takes a random handoff step, which may be a late one.
    fn step(&mut self) {
        let bytes = [1, 200, 2000].choose(&mut self.rng).copied().unwrap();
        match self.rng.random_range(0..20) {
            0 => drop(self.action(0, Action::Begin, 0)),
            1 if self.rng.random_bool(0.3) => drop(self.action(0, Action::FreezeSlots, 0)),
            2 if self.sealed() => drop(self.action(0, Action::Disown, 0)),
            3 if self.rng.random_bool(0.1) => drop(self.action(0, Action::Abort, 0)),
            _ => {
                self.action(0, Action::Step, bytes);
                self.action(1, Action::Step, bytes);
            }
        }
    }

    /// Drives the current handoff until it completes or is aborted.
    fn finish_handoff(&mut self) {
        for _ in 0..1000 {
            self.deliver_all();
            match self.stage(0) {
                SlotStage::SourceCopying => drop(self.action(0, Action::FreezeSlots, 0)),
                SlotStage::SourceSealed => drop(self.action(0, Action::Disown, 0)),
                SlotStage::SourceDone | SlotStage::SourceAborted | SlotStage::Unspecified => break,
                _ => {}
            }
            self.action(0, Action::Step, 1000);
        }
        for _ in 0..100 {
            self.action(1, Action::Step, 1000);
        }
        self.deliver_all();
    }

    fn run_random(&mut self, steps: usize) {
        for _ in 0..steps {
            match self.rng.random_range(0..10) {
                0..3 => self.send_message(),
                3 => self.repeat(),
                4 => self.read(),
                5..8 => {
                    let (from, to) = (self.rng.random_range(0..SHARDS), self.rng.random_range(0..SHARDS));
                    let limit = self.rng.random_range(1..6);
                    self.deliver(from, to, limit);
                }
                _ => self.step(),
            }
        }
    }

    fn home_of(&self, conversation: u64) -> Option<usize> {
        let owners =
            (0..SHARDS as usize).filter(|shard| self.shards[*shard].machine.owns(conversation).unwrap().is_ok());
        let owners: Vec<usize> = owners.collect();
        (owners.len() == 1).then(|| owners[0])
    }

    /// Checks the invariants once the system is quiescent.
    fn check_invariants(&mut self) {
        let keys: Vec<_> = self.sent.keys().copied().collect();
        for key in keys {
            self.submit(key);
        }
        self.deliver_all();
        let mut stored = BTreeMap::<u64, BTreeMap<u64, (u64, u64)>>::new();
        for (key, (from, to, position)) in &self.sent {
            let conversation = ids::conversation_id(from.0, *to);
            let position = position.expect("every send is acknowledged");
            if stored.entry(conversation).or_default().insert(position, *key).is_some() {
                self.violations.insert("stored once");
            }
        }
        for (conversation, messages) in &stored {
            let Some(home) = self.home_of(*conversation) else {
                self.violations.insert("one owner");
                continue;
            };
            let history = self.shards[home].machine.history(*conversation, 0, 1000).unwrap();
            let history: Vec<_> = history
                .messages
                .iter()
                .map(|it| (it.position, (it.sender, it.client_id)))
                .collect();
            if history != messages.iter().map(|(at, key)| (*at, *key)).collect::<Vec<_>>() {
                self.violations.insert("stored once");
            }
            if history.iter().zip(1..).any(|((position, _), n)| *position != n) {
                self.violations.insert("no gaps");
            }
            // The home shard's delivered and read positions match those on the members' accounts.
            for member in self.shards[home].machine.audit(*conversation, 0, 1).unwrap().members {
                let of = self.clients.iter().find(|client| client.0 == member.user).unwrap();
                let account = &self.shards[ids::owner(of.0, SHARDS) as usize].machine;
                let page = account.threads(of.0, of.1, of.2, 0).unwrap().unwrap();
                let thread = page.threads.iter().find(|it| it.conversation == *conversation).unwrap();
                if (member.delivered, member.read) != (thread.delivered, thread.read) {
                    self.violations.insert("marks");
                }
            }
        }
        for client in self.clients.clone() {
            let account = &self.shards[ids::owner(client.0, SHARDS) as usize].machine;
            let deliveries = account.deliveries(client.0, client.1, 0, 1000).unwrap();
            let mut expected = stored.clone();
            expected.retain(|conversation, _| {
                self.clients
                    .iter()
                    .any(|other| other.0 != client.0 && ids::conversation_id(other.0, client.0) == *conversation)
            });
            let mut received = BTreeMap::<u64, BTreeMap<u64, (u64, u64)>>::new();
            for it in deliveries {
                let conversation = received.entry(it.conversation).or_default();
                if conversation.keys().next_back().is_some_and(|last| *last >= it.position) {
                    self.violations.insert("in order, once");
                }
                conversation.insert(it.position, (it.sender, it.client_id));
            }
            if received != expected {
                self.violations.insert("all delivered");
            }
        }
    }
}

fn run_seed(seed: u64, bug: Option<InjectedBug>) -> (BTreeSet<&'static str>, SlotStage) {
    let mut world = World::new(seed, bug);
    world.run_random(60);
    world.handoff = 1;
    assert_eq!(
        world.action(0, Action::Begin, 0),
        Reply::Slots(SlotStage::SourceCopying)
    );
    world.run_random(300);
    world.finish_handoff();
    let ended = world.stage(0);
    let slots = &slots_of(0)[8..];
    let (source, target) = (&world.shards[0].machine, &world.shards[1].machine);
    if ended == SlotStage::SourceDone {
        assert_eq!(source.count_slots(slots).unwrap(), (0, 0), "the source keeps nothing");
        assert_eq!(world.stage(1), SlotStage::TargetOwns);
    } else {
        assert_eq!(
            target.count_slots(slots).unwrap(),
            (0, 0),
            "nothing stays at the target"
        );
        assert_eq!(world.stage(1), SlotStage::TargetDropped);
    }
    world.run_random(60);
    world.finish_handoff();
    world.check_invariants();
    (world.violations, ended)
}

#[test]
fn random_handoffs_preserve_invariants() {
    let mut ends = BTreeMap::<&str, u64>::new();
    for seed in 0..24 {
        let (violations, ended) = run_seed(seed, None);
        assert!(violations.is_empty(), "seed {seed}: {violations:?}");
        *ends.entry(ended.as_str_name()).or_default() += 1;
    }
    assert!(ends.len() == 2 && ends.values().all(|n| *n > 1), "{ends:?}");
}

#[test]
fn each_handoff_bug_violates_its_invariant() {
    for (bug, invariant) in [
        (InjectedBug::SplitTwoOwners, "one owner"),
        (InjectedBug::MoveWithoutDedup, "stored once"),
        (InjectedBug::MoveWithoutReadPositions, "marks"),
    ] {
        let caught = (0..20).filter(|seed| {
            let mut world = World::new(*seed, Some(bug));
            world.run_random(100);
            world.handoff = 1;
            world.action(0, Action::Begin, 0);
            world.finish_handoff();
            world.check_invariants();
            world.violations.contains(invariant)
        });
        assert!(caught.count() > 5, "{bug:?}");
    }
}

#[test]
fn moved_client_ids_stay_distinct_from_targets_own() {
    let mut world = World::new(1, None);
    let (mut moved, mut others) = (Vec::new(), Vec::new());
    for from in world.clients.clone() {
        for to in world.clients.clone() {
            let conversation = ids::conversation_id(from.0, to.0);
            match ids::owner(conversation, SHARDS) {
                _ if from.0 == to.0 => {}
                0 if slots_of(0)[8..].contains(&ids::slot(conversation, SHARDS)) => moved.push((from, to.0)),
                1 => others.push((from, to.0)),
                _ => {}
            }
        }
    }
    let both = moved.iter().find_map(|(from, to): &(Client, u64)| {
        let other = others.iter().find(|it: &&(Client, u64)| it.0 == *from)?;
        Some((*from, *to, other.1))
    });
    let (from, to, other) = both.expect("some user has a conversation on each shard");
    // The same client id is used on both shards, each with its own dedup record.
    let answer = |world: &mut World, to, body: &str| world.run_on_all(&send(from, to, 7, body)).unwrap();
    answer(&mut world, to, "a");
    answer(&mut world, other, "b");
    world.handoff = 1;
    world.action(0, Action::Begin, 0);
    world.finish_handoff();
    assert_eq!(world.stage(1), SlotStage::TargetOwns);
    for (to, body) in [(to, "a"), (other, "b")] {
        let again = answer(&mut world, to, body);
        assert_matches!(
            again,
            Reply::Sent(SendResponse {
                position: 1,
                repeated: true,
                ..
            })
        );
    }
    let reused = answer(&mut world, to, "c");
    assert_eq!(reused, Reply::Refused(Refused::ClientIdReused { client_id: 7 }));
    // An expired id is rejected and never stored again.
    let day = Settings::default().dedup_ms + 1;
    for _ in 0..200 {
        world.shards[1].time_ms += day / 100;
        world.shards[1].run(fence(&[]));
    }
    world.run_on_all(&send(from, other, 8, "later"));
    let late = answer(&mut world, to, "a");
    assert_eq!(
        late,
        Reply::Refused(Refused::ClientIdExpired { client_id: 7, floor: 7 })
    );
}

#[test]
fn freeze_rejects_sends_until_abort() {
    let mut world = World::new(2, None);
    world.run_random(200);
    world.handoff = 4;
    world.action(0, Action::Begin, 0);
    let key = *world
        .sent
        .iter()
        .find(|(_, (from, to, _))| slots_of(0)[8..].contains(&ids::slot(ids::conversation_id(from.0, *to), SHARDS)))
        .expect("some message belongs to the moved slots")
        .0;
    let (from, to, _) = world.sent[&key];
    assert!(world.run_on_all(&send(from, to, 1000, "while it copies")).is_some());
    world.action(0, Action::FreezeSlots, 0);
    let froze = world.shards[0].time_ms;
    world.shards[0].time_ms += 700;
    assert_eq!(world.run_on_all(&send(from, to, 1001, "frozen")), None);
    assert_eq!(
        world.state(0).unwrap().frozen_ms,
        froze,
        "a new leader knows when the freeze began"
    );
    let conversation = ids::conversation_id(from.0, to);
    assert_eq!(world.home_of(conversation), Some(0), "reads are allowed while frozen");
    world.action(0, Action::Abort, 0);
    assert!(world.run_on_all(&send(from, to, 1001, "frozen")).is_some());
    world.finish_handoff();
    assert_eq!(
        (world.stage(0), world.stage(1)),
        (SlotStage::SourceAborted, SlotStage::TargetDropped)
    );
    // Late commands have no effect.
    for action in [Action::Begin, Action::FreezeSlots, Action::Disown, Action::Step] {
        assert_eq!(world.action(0, action, 100), Reply::Slots(SlotStage::SourceAborted));
    }
    assert_eq!(world.home_of(conversation), Some(0));
}

#[test]
fn fenced_session_stays_fenced_after_handoff() {
    let mut world = World::new(3, None);
    world.run_random(50);
    world.handoff = 1;
    world.action(0, Action::Begin, 0);
    for _ in 0..100 {
        world.action(0, Action::Step, 1000);
    }
    let sessions: Vec<u64> = world.clients.iter().map(|client| client.2).collect();
    world.shards[0].run(fence(&sessions));
    world.finish_handoff();
    let (from, to) = (world.clients[0], world.clients[1].0);
    let refused = Reply::Refused(Refused::SessionEnded { session: from.2 });
    let moved =
        world.clients.clone().into_iter().find(|it| {
            it.0 != from.0 && slots_of(0)[8..].contains(&ids::slot(ids::conversation_id(from.0, it.0), SHARDS))
        });
    let to = moved.map_or(to, |it| it.0);
    if moved.is_some() {
        assert_eq!(world.run_on_all(&send(from, to, 5000, "late")), Some(refused));
    }
}

#[test]
fn group_moves_with_members_and_removal_list() {
    let mut world = World::new(4, None);
    let [ann, bob, eve] = [0, 1, 2].map(|n: usize| world.clients[n]);
    let moves = |id: &u64| slots_of(0)[8..].contains(&ids::slot(ids::group_id(ann.0, ann.1, *id), SHARDS));
    let client_id = (1..10_000)
        .find(moves)
        .expect("some client id gives a group in the moved slots");
    let group = ids::group_id(ann.0, ann.1, client_id);
    let change = |client_id, kind, users: &[u64]| Kind::ChangeGroup(groups::change(ann, client_id, kind, group, users));
    let send_message = |from, client_id| groups::send_to_group(from, group, client_id, "hello");
    let join = Kind::ChangeGroup(groups::change(eve, 20_000, GroupChangeKind::GroupJoin, group, &[]));
    world
        .run_on_all(&change(client_id, GroupChangeKind::GroupCreate, &[bob.0, eve.0]))
        .unwrap();
    world.run_on_all(&send_message(ann, 20_000)).unwrap();
    world.handoff = 1;
    world.action(0, Action::Begin, 0);
    for _ in 0..50 {
        world.action(0, Action::Step, 1000);
    }
    // These records were already copied, so they must be resent.
    world
        .run_on_all(&change(20_001, GroupChangeKind::GroupRemove, &[eve.0]))
        .unwrap();
    world.run_on_all(&send_message(bob, 20_000)).unwrap();
    let before = world.shards[0].machine.audit(group, 0, 100).unwrap();
    world.finish_handoff();
    assert_eq!(world.home_of(group), Some(1));
    assert_eq!(world.shards[1].machine.audit(group, 0, 100).unwrap(), before);
    assert_eq!(before.members.len(), 2);
    let refused = Reply::Refused(Refused::NotMember {
        conversation: group,
        user: eve.0,
    });
    assert_eq!(world.run_on_all(&join), Some(refused));
    let counted = [0, 1, 2].map(|shard: usize| world.shards[shard].machine.counts().messages);
    assert_eq!(counted, [0, 2, 0], "group changes do not count as messages");
    let again = world
        .run_on_all(&change(20_001, GroupChangeKind::GroupRemove, &[eve.0]))
        .unwrap();
    assert_matches!(
        again,
        Reply::GroupChanged(ChangeGroupResponse {
            position: 3,
            repeated: true,
            ..
        })
    );
}
