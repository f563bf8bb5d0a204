//! The messaging workload against a three-node broker in memory, which counts what it loses and can have one bug.

mod generated;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, OnceLock},
    time::Duration,
};

use async_trait::async_trait;
use firedrill::{
    analysis::metrics::Measurement,
    backend::Capability,
    base::{Exit, RunClock, lock},
    check::Verdict,
    controller::RunOutcome,
    fault::{
        BoxError, FaultContext, FaultGroup, FaultKind, FaultKindInfo, Footprint, ResolveContext, ResolvedFault,
        SpecError, Toggle, register_fault,
    },
    history::{Class, FaultScope, GroupStatus, NodeStatus, ReadItem},
    register_system,
    scenario::{Findings, SystemEntry, SystemInfo, SystemSettings, Systems},
    system::capability,
    target::{Topology, TopologyNode},
    workload::{
        Balancer, Workload, WorkloadError,
        client::{AttemptResult, CallFailure, OpClient, Put},
        items::ItemConfig,
        messaging::{self, ConnectionEvent, EventSink, MessagingWorkload, Session, SessionClient},
        payload,
    },
};
use firedrill_core::plan::Guarantee;
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::in_memory::{InMemory, Model, run_scenario};

/// The number of nodes that accept logins.
const NODES: usize = 3;
/// The lowest ID of a marker.
const FIRST_MARKER: u64 = 1 << 63;
const VICTIM: &str = "u7";
/// How long a login takes, one after the other.
const LOGIN: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
enum Bug {
    None,
    StarvesOne,
    DropsAcrossNodes,
    ForgetsOffline,
    HoldsUntilLogin,
    RefusesOne,
    /// One node keeps its connections, but accepts no new ones.
    RefusesAtOneNode,
    /// The client's bug: it goes on reading.
    IgnoresPause,
    Duplicates,
    Leaks,
    Reorders,
    /// A crashed node returns, but exchanges nothing with the others.
    ReturnsApart,
    /// Every member of a consumer group gets each message.
    IgnoresGroups,
    /// The messages for one member of each consumer group vanish.
    DropsOneMember,
    /// Some messages arrive only well after the last one was sent.
    Trickles,
    /// This user gets nothing after logging in again.
    DeafAfterLogin(usize),
    /// After a crash, nothing passes from the first node to the second.
    LosesDirection([usize; 2]),
    /// After a crash, this node drops the messages for topics.
    LosesTopics(usize),
    /// After a crash, this node drops the direct messages that the load sends.
    LosesInboxes(usize),
    /// A crash erases the stored messages, which have all been delivered.
    ForgetsHistory,
    /// Every send is refused while a paused session has messages waiting.
    RefusesForSlowConsumer,
    /// The same, but only for the first 1.5 s.
    RefusesBrieflyForSlowConsumer,
    /// The same from 6 s until 11 s after the first such send.
    RefusesLaterForSlowConsumer,
    /// A tenth of the sends is refused.
    RefusesSome,
    /// Both [`Bug::RefusesSome`] and [`Bug::RefusesBrieflyForSlowConsumer`].
    RefusesSomeAndForSlowConsumer,
    /// Every delivery waits while a paused session has messages waiting.
    WaitsForSlowConsumer,
    /// Some sends fail after the message has reached only some subscribers.
    FailsDuringFanOut,
    /// After a crash, this node acknowledges and delivers messages, but does not store them.
    StopsStoring(usize),
    /// After a crash, this node drops every tenth message that it acknowledges.
    DropsSome(usize),
    /// After a crash, this node drops the messages that are as large as the load's.
    DropsLarge(usize),
    /// This user can send nothing after logging in again.
    MuteAfterLogin(usize),
    /// Every delivery waits while a node is down.
    WaitsForCrashedNode,
    /// Once a crashed node has returned, the messages from the first node are dropped if their recipient left the second
    /// node more than a second ago.
    ForgetsOfflineAfterCrash([usize; 2]),
    /// After a crash, this node drops the messages for the inboxes of the last shard.
    LosesShard(usize),
    /// This node returns from a crash without its copy of the stored messages.
    ReturnsEmpty(usize),
    /// The same, and a read that names no node asks this one.
    ReturnsEmptyAndIsAsked(usize),
    /// This node returns its copy of the load's messages backwards.
    ReturnsReversed(usize),
    /// A tenth of the sends is refused, but this node has them in its copy.
    StoresRefused(usize),
    /// The first read of each inbox that names no node lacks the messages from before the crash.
    LagsAtFirstRead,
    /// So does every third read after it, as if a proxy took turns between three servers.
    ForgetsAtEveryThirdRead,
    /// No user can log in again while a session is paused.
    RefusesLoginsForPausedConsumer,
    /// After a crash, this node cannot be read.
    RefusesReads(usize),
    /// After a crash, this node delivers each message that it accepts twice.
    DuplicatesAfterCrash(usize),
    /// After a crash, this node also delivers each message that it accepts to one more user.
    LeaksAfterCrash(usize),
    /// After a crash, this node names the wrong sender.
    MisnamesAfterCrash(usize),
    /// After the load, later messages of the same sender overtake one message through this node.
    ReordersAfterLoad(usize),
    /// After a crash, this node's own copy lacks the messages that the node accepts.
    KeepsNoOwnMessages(usize),
    /// After the load, this node stores the messages that it accepts wrongly. Every copy has the mistake.
    Misstores(usize, Mistake),
    /// The same, but only the node's own copy has the mistake.
    MisstoresOwnCopy(usize, Mistake),
    /// After a crash, this node delivers nothing to the last user whose first node it is.
    ForgetsOneUser(usize),
    /// No message is ever stored.
    StoresNothing,
    /// Once a crashed node has returned, the messages for one member of each consumer group vanish.
    DropsOneMemberAfterCrash,
    /// A tenth of the messages is dropped, and the first member of each consumer group gets all the others.
    IsLossyWithIdleMembers,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
enum Mistake {
    Twice,
    AlsoInOtherInboxes,
    Backwards,
    /// Each sender's messages keep their order.
    SortedBySender,
}

/// What a broker can do besides delivering.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, JsonSchema)]
struct Features {
    /// The number of further nodes, which refuse every login.
    passive_nodes: usize,
    read: Read,
    claims_atomic_fan_out: bool,
    /// The node with a shard's index leads that shard, which takes no sends while that node is down. With 0, the nodes
    /// report no status.
    shards: usize,
    has_subscription_leaders: bool,
}

/// What the client's read returns.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
enum Read {
    #[default]
    Missing,
    History,
    /// The same, and each node can be asked for its own copy.
    Replicas,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
struct Settings {
    name: String,
    bug: Bug,
    /// Whether the bug shows before the first step.
    from_start: bool,
    allows_loss: bool,
    order: String,
    #[serde(default)]
    features: Features,
    /// The name of a broker without which this one refuses every send.
    #[serde(default)]
    needs: Option<String>,
}

impl Settings {
    fn guarantee(&self) -> Guarantee {
        Guarantee {
            allows_loss: self.allows_loss,
            allows_duplicates: false,
            order: serde_json::from_value(self.order.as_str().into()).unwrap(),
            atomic_fan_out: self.features.claims_atomic_fan_out,
        }
    }
}

type Key = (String, u32);
type Message = (String, Vec<u8>);

#[derive(Default)]
struct Mailbox {
    is_member: bool,
    inbox: String,
    /// The connection and its node.
    link: Option<(u64, usize)>,
    /// The node and time in milliseconds of its last disconnect.
    left: (usize, f64),
    is_paused: bool,
    queue: Vec<Message>,
    held: Vec<Message>,
    logins: u32,
}

#[derive(Default)]
struct State {
    mailboxes: BTreeMap<Key, Mailbox>,
    down: BTreeSet<usize>,
    has_crashed: bool,
    /// Chooses among the three members of a consumer group.
    rng: Option<ChaCha8Rng>,
    last_sent_ms: f64,
    /// When a send first met a slow consumer.
    slow_since_ms: Option<f64>,
    /// Deliveries of the load that were dropped.
    dropped: u64,
    /// The user and time of each login, in milliseconds.
    logins: Vec<(usize, f64)>,
    /// The users whose connection a crash closed, once for each device.
    closed: Vec<usize>,
    /// The stored messages of each inbox.
    history: BTreeMap<String, Vec<Vec<u8>>>,
    /// The acknowledged messages of the load that were erased from `history`.
    erased: u64,
    /// The length of each inbox's history at the crash.
    stored_at_crash: BTreeMap<String, usize>,
    /// The number of the load's sends that were not refused.
    accepted: u64,
    /// Counts the sends for [`Bug::DropsSome`].
    sent_after_crash: u64,
    /// The load's sends since [`State::refuses_next`] last refused one.
    since_refusal: u64,
    /// The latest senders and inboxes of the sends that it refused.
    lately_refused: Vec<[String; 2]>,
    /// Those sends, by inbox.
    refused_messages: BTreeMap<String, Vec<Vec<u8>>>,
    /// How often each inbox has been read without naming a node.
    reads: BTreeMap<String, u32>,
    /// The markers that the afflicted node has accepted after the crash.
    own_markers: BTreeSet<Option<u64>>,
    /// The node of each user's first login.
    homes: BTreeMap<usize, usize>,
    sent_to_users_after_load: bool,
    /// When [`Bug::ReordersAfterLoad`] held its message back.
    held_back_ms: Option<f64>,
    /// The inboxes that the load has written to.
    used: BTreeSet<String>,
    /// The logins that a passive node refused, by user.
    refused: BTreeMap<usize, u32>,
}

impl State {
    /// Returns true for about every tenth send. It spares the senders and inboxes of the last few refusals, because a user who
    /// is refused again and again has an outage.
    fn refuses_next(&mut self, names: [&String; 2]) -> bool {
        self.since_refusal += 1;
        let mut latest = self.lately_refused.iter().rev().take(7);
        if self.since_refusal < 10 || latest.any(|it| it[0] == *names[0] || it[1] == *names[1]) {
            return false;
        }
        self.since_refusal = 0;
        self.lately_refused.push(names.map(String::clone));
        true
    }

    fn has_slow_consumer(&self) -> bool {
        self.mailboxes.values().any(|it| it.is_paused && !it.queue.is_empty())
    }
}

/// Returns the number in a name such as `u7`.
fn number(user: &str) -> usize {
    user[1..].parse().unwrap()
}

fn shard_name(shard: usize) -> String {
    format!("shard:{shard}")
}

/// Returns whether a body is the load's, and not a marker.
fn is_load(body: &[u8]) -> bool {
    payload::decode(body).is_some_and(|id| id < FIRST_MARKER)
}

struct Broker {
    settings: Settings,
    balancer: Balancer,
    clock: RunClock,
    sink: OnceLock<EventSink>,
    /// The first event that the workload objected to.
    objection: OnceLock<&'static str>,
    login: tokio::sync::Mutex<()>,
    state: Mutex<State>,
}

static BROKERS: Mutex<BTreeMap<String, Arc<Broker>>> = Mutex::new(BTreeMap::new());

impl Broker {
    fn has(&self, bug: Bug) -> bool {
        // The steady state has been reached by then.
        self.settings.bug == bug && (self.settings.from_start || self.clock.now().as_millis_f64() > 8000.0)
    }

    fn shard_of(&self, inbox: &str) -> Option<usize> {
        number(inbox).checked_rem(self.settings.features.shards)
    }

    /// Returns an inbox's stored messages. A copy that `has_forgotten` lacks those from before the crash.
    fn stored(&self, inbox: &str, has_forgotten: bool, with_refused: bool) -> Vec<ReadItem> {
        let state = lock(&self.state);
        let item = |(body, position): (&Vec<u8>, u64)| ReadItem {
            position,
            author: payload::author(body).unwrap(),
            item: payload::decode(body),
            hash: payload::hash(body),
        };
        let lists = [
            state.history.get(inbox),
            state.refused_messages.get(inbox).filter(|_| with_refused),
        ];
        let items = lists.into_iter().flatten().flatten().zip(1..).map(item);
        let forgotten = state.stored_at_crash.get(inbox).filter(|_| has_forgotten);
        items.skip(forgotten.copied().unwrap_or(0)).collect()
    }

    /// Applies `mistake` to the markers in the stored `items` of `inbox`.
    fn misstore(&self, inbox: &str, items: &mut Vec<ReadItem>, mistake: Mistake) {
        let (own, inboxes) = {
            let state = lock(&self.state);
            (state.own_markers.clone(), state.used.clone())
        };
        let is_own = |it: &ReadItem| own.contains(&it.item);
        let mut markers = Vec::from_iter(items.extract_if(.., |it| it.item >= Some(FIRST_MARKER)));
        match mistake {
            Mistake::Twice => markers.extend(markers.clone().into_iter().filter(is_own)),
            Mistake::AlsoInOtherInboxes => {
                let others = inboxes.iter().filter(|it| *it != inbox);
                markers.extend(others.flat_map(|it| self.stored(it, false, false)).filter(is_own));
            }
            Mistake::Backwards => markers.reverse(),
            Mistake::SortedBySender => markers.sort_by_key(|it| std::cmp::Reverse(it.author)),
        }
        items.extend(markers);
    }

    fn flush(&self, mailbox: &mut Mailbox) {
        let Some((connection, _)) = mailbox.link.filter(|_| !mailbox.is_paused) else {
            return;
        };
        for (sender, body) in mailbox.queue.drain(..) {
            // Both ways to name the sender are used.
            let is_named = connection.is_multiple_of(2) || matches!(self.settings.bug, Bug::MisnamesAfterCrash(_));
            let sender = is_named.then_some(sender.as_str());
            if let Err(objection) = self.sink.wait()(connection, ConnectionEvent::Message { body: &body, sender }) {
                self.objection.get_or_init(|| objection);
            }
        }
    }

    /// Releases the held messages once none has been sent for 1.8 s.
    async fn trickle(self: Arc<Self>) {
        while !self.has(Bug::Trickles) || self.clock.now().as_millis_f64() < lock(&self.state).last_sent_ms + 1800.0 {
            self.clock.sleep(LOGIN).await;
        }
        self.release_held(&mut lock(&self.state));
    }

    fn release_held(&self, state: &mut State) {
        for mailbox in state.mailboxes.values_mut() {
            mailbox.queue.append(&mut mailbox.held);
            self.flush(mailbox);
        }
    }

    fn with_connection(&self, connection: u64, change: impl FnOnce(&mut Mailbox)) {
        let mut state = lock(&self.state);
        let mut mailboxes = state.mailboxes.values_mut();
        if let Some(mailbox) = mailboxes.find(|it| it.link.is_some_and(|link| link.0 == connection)) {
            change(mailbox);
            self.flush(mailbox);
        }
    }
}

#[async_trait]
impl SessionClient for Broker {
    async fn set_up(&self, _: &[Session]) -> Result<(), String> {
        Ok(())
    }

    fn listen(&self, sink: EventSink) {
        self.sink.get_or_init(|| sink);
    }

    async fn connect(
        &self,
        connection: u64,
        session: &Session,
        node: Option<usize>,
        _: Duration,
    ) -> Result<(), CallFailure> {
        let _turn = self.login.lock().await;
        self.clock.sleep(LOGIN).await;
        let (node, state) = (node.unwrap(), &mut *lock(&self.state));
        if node >= NODES {
            *state.refused.entry(number(&session.user)).or_default() += 1;
        }
        if state.down.contains(&node)
            || node >= NODES
            || (self.has(Bug::RefusesAtOneNode) && node == 1)
            || (self.has(Bug::RefusesLoginsForPausedConsumer) && state.mailboxes.values().any(|it| it.is_paused))
            || (self.has(Bug::RefusesOne) && session.user == VICTIM)
        {
            return Err(CallFailure::refused("refused"));
        }
        state
            .logins
            .push((number(&session.user), self.clock.now().as_millis_f64()));
        state.homes.entry(number(&session.user)).or_insert(node);
        let mailbox = state
            .mailboxes
            .entry((session.user.clone(), session.device))
            .or_default();
        assert_eq!(mailbox.link.replace((connection, node)), None);
        mailbox.inbox.clone_from(&session.inbox);
        // A pause ends with its connection.
        mailbox.is_paused = false;
        mailbox.logins += 1;
        mailbox.is_member = session.group.is_some();
        mailbox.queue.append(&mut mailbox.held);
        self.flush(mailbox);
        Ok(())
    }

    async fn send(&self, connection: u64, put: &Put, _: Duration) -> Result<(), CallFailure> {
        self.clock.sleep(Duration::from_millis(1)).await;
        let needed = self
            .settings
            .needs
            .as_ref()
            .map(|name| Arc::clone(&lock(&BROKERS)[name]));
        if needed.is_some_and(|it| !lock(&it.state).down.is_empty()) {
            return Err(CallFailure::refused("the other broker is down"));
        }
        let (state, shard) = (&mut *lock(&self.state), self.shard_of(&put.log));
        if shard.is_some_and(|leader| state.down.contains(&leader)) {
            return Err(CallFailure::refused("no leader"));
        }
        let (is_down, has_returned) = (!state.down.is_empty(), state.has_crashed && state.down.is_empty());
        let is_last_shard = shard.is_some_and(|it| it + 1 == self.settings.features.shards);
        let own = |(key, it): (&Key, &Mailbox)| Some((key.0.clone(), it.link.filter(|link| link.0 == connection)?.1));
        let (sender, from) = state
            .mailboxes
            .iter()
            .find_map(own)
            .ok_or(CallFailure::refused("closed"))?;
        let (is_load, has_crashed, has_slow_consumer) =
            (is_load(&put.body), state.has_crashed, state.has_slow_consumer());
        let has_logged_in_again = state
            .mailboxes
            .iter()
            .any(|((user, _), it)| *user == sender && it.logins > 1);
        let now_ms = self.clock.now().as_millis_f64();
        let slow_for_ms = has_slow_consumer.then(|| now_ms - *state.slow_since_ms.get_or_insert(now_ms));
        let is_slow = |ms: std::ops::Range<f64>| slow_for_ms.is_some_and(|it| ms.contains(&it));
        let has_both = self.has(Bug::RefusesSomeAndForSlowConsumer);
        let refuses_some = has_both || matches!(self.settings.bug, Bug::RefusesSome | Bug::StoresRefused(_));
        if is_load && refuses_some && state.refuses_next([&sender, &put.log]) {
            state
                .refused_messages
                .entry(put.log.clone())
                .or_default()
                .push(put.body.to_vec());
            return Err(CallFailure::refused("busy"));
        }
        if (has_slow_consumer && self.has(Bug::RefusesForSlowConsumer))
            || (is_slow(0.0..1500.0) && (has_both || self.has(Bug::RefusesBrieflyForSlowConsumer)))
            || (is_slow(6000.0..11_000.0) && self.has(Bug::RefusesLaterForSlowConsumer))
            || (has_logged_in_again && self.has(Bug::MuteAfterLogin(number(&sender))))
        {
            return Err(CallFailure::refused("blocked"));
        }
        let is_sampled = is_load && put.item.is_multiple_of(10);
        let is_apart = state.has_crashed && self.has(Bug::ReturnsApart);
        if is_load {
            state.last_sent_ms = self.clock.now().as_millis_f64();
            state.used.insert(put.log.clone());
        }
        let is_topic = put.log.starts_with('t');
        let is_used_inbox = !is_topic && state.used.contains(&put.log);
        let fails = is_sampled && is_topic && !state.down.is_empty() && self.has(Bug::FailsDuringFanOut);
        if has_crashed && self.has(Bug::DropsSome(from)) {
            state.sent_after_crash += 1;
        }
        let is_skipped = has_crashed
            && ((self.has(Bug::DropsSome(from)) && state.sent_after_crash.is_multiple_of(10))
                || (self.has(Bug::DropsLarge(from)) && put.body.len() > 100));
        let rng = state.rng.get_or_insert_with(|| ChaCha8Rng::seed_from_u64(0));
        // Several random losses in a row would be a real outage of the load, so its losses are evenly spaced.
        state.accepted += u64::from(is_load);
        let is_tenth = if is_load {
            state.accepted.is_multiple_of(10)
        } else {
            rng.random_ratio(1, 10)
        };
        let is_unlucky = self.has(Bug::IsLossyWithIdleMembers) && is_tenth;
        let member = rng.random_range(1..=if self.has(Bug::IsLossyWithIdleMembers) { 1 } else { 3 });
        if !(fails || self.has(Bug::StoresNothing) || (has_crashed && self.has(Bug::StopsStoring(from)))) {
            state
                .history
                .entry(put.log.clone())
                .or_default()
                .push(put.body.to_vec());
        }
        let is_afflicted = match self.settings.bug {
            Bug::KeepsNoOwnMessages(node) => node == from,
            Bug::Misstores(node, _) | Bug::MisstoresOwnCopy(node, _) => node == from && !is_load,
            _ => false,
        };
        if has_returned && is_afflicted {
            state.own_markers.insert(Some(put.item));
        }
        let is_recipient = |user: &usize| state.used.contains(&format!("u{user}"));
        let last_user_of = |node| {
            state
                .homes
                .iter()
                .rfind(|it| *it.1 == node && is_recipient(it.0))
                .map(|it| *it.0)
        };
        let forgotten = (0..NODES).find(|node| has_returned && self.has(Bug::ForgetsOneUser(*node)));
        let forgotten = forgotten.and_then(|node| Some((last_user_of(node)?, node)));
        // Only the monitors' inboxes get several markers from one sender.
        let is_held_back = self.has(Bug::ReordersAfterLoad(from))
            && !state.used.contains(&put.log)
            && state.has_crashed
            && state.sent_to_users_after_load
            && state.held_back_ms.is_none();
        state.sent_to_users_after_load |= !is_load && state.used.contains(&put.log);
        if is_held_back {
            state.held_back_ms = Some(now_ms);
        }
        let overtakes = self.has(Bug::Reorders) || state.held_back_ms.is_some_and(|at| now_ms > at + 1.5);
        let is_doubled =
            (is_sampled && self.has(Bug::Duplicates)) || (has_returned && self.has(Bug::DuplicatesAfterCrash(from)));
        let leaks = (is_sampled && self.has(Bug::Leaks)) || (has_returned && self.has(Bug::LeaksAfterCrash(from)));
        let named = if has_returned && self.has(Bug::MisnamesAfterCrash(from)) {
            VICTIM
        } else {
            &sender
        };
        let mut is_first = true;
        for ((user, device), mailbox) in &mut state.mailboxes {
            if mailbox.is_member && *device != member && !self.has(Bug::IgnoresGroups) {
                continue;
            }
            if mailbox.inbox != put.log && !(leaks && user == VICTIM) {
                continue;
            }
            if fails && !std::mem::take(&mut is_first) {
                continue;
            }
            let is_dropped = match mailbox.link {
                _ if is_skipped || is_unlucky => true,
                _ if has_returned && self.has(Bug::DropsOneMemberAfterCrash) && *device == 3 => true,
                Some((_, to)) if has_returned && is_last_shard && self.has(Bug::LosesShard(to)) => true,
                _ if mailbox.logins > 1 && self.has(Bug::DeafAfterLogin(number(user))) => true,
                Some((_, to)) if has_crashed && self.has(Bug::LosesDirection([from, to])) => true,
                Some((_, to)) if has_crashed && is_topic && self.has(Bug::LosesTopics(to)) => true,
                Some((_, to)) if has_crashed && is_used_inbox && self.has(Bug::LosesInboxes(to)) => true,
                Some((_, to)) if forgotten == Some((number(user), to)) => true,
                _ if self.has(Bug::StarvesOne) && user == VICTIM => true,
                _ if self.has(Bug::DropsOneMember) && *device == 3 => true,
                Some((_, to)) => to != from && (self.has(Bug::DropsAcrossNodes) || (is_apart && to.min(from) == 0)),
                None if has_returned && self.has(Bug::ForgetsOfflineAfterCrash([from, mailbox.left.0])) => {
                    self.clock.now().as_millis_f64() > mailbox.left.1 + 1000.0
                }
                None => self.has(Bug::ForgetsOffline),
            };
            let message = (named.to_owned(), put.body.to_vec());
            if is_dropped {
                state.dropped += u64::from(is_load);
            } else if (has_slow_consumer && self.has(Bug::WaitsForSlowConsumer))
                || (is_down && self.has(Bug::WaitsForCrashedNode))
                || is_held_back
                || (is_sampled
                    && (self.has(Bug::HoldsUntilLogin) || self.has(Bug::Trickles) || self.has(Bug::Reorders)))
            {
                mailbox.held.push(message);
            } else {
                let copies = 1 + usize::from(is_doubled);
                mailbox.queue.extend(vec![message; copies]);
                let is_overtaken = |it: &mut Message| overtakes && it.0 == sender;
                mailbox.queue.extend(mailbox.held.extract_if(.., is_overtaken));
                self.flush(mailbox);
            }
        }
        match fails {
            true => Err(CallFailure::unknown("reset")),
            false => Ok(()),
        }
    }

    async fn disconnect(&self, connection: u64) {
        let now = self.clock.now().as_millis_f64();
        self.with_connection(connection, |it| it.left = (it.link.take().unwrap().1, now));
    }

    async fn set_paused(&self, connection: u64, is_paused: bool) {
        self.with_connection(connection, |it| {
            it.is_paused = is_paused && !self.has(Bug::IgnoresPause)
        });
        let state = &mut *lock(&self.state);
        if self.has(Bug::WaitsForSlowConsumer) && !state.has_slow_consumer() {
            self.release_held(state);
        }
    }

    fn guarantee(&self) -> Guarantee {
        self.settings.guarantee()
    }

    fn has_subscription_leaders(&self) -> bool {
        self.settings.features.has_subscription_leaders
    }

    fn reads(&self) -> bool {
        self.settings.features.read != Read::Missing
    }

    async fn read(&self, inbox: &str) -> Result<Vec<ReadItem>, CallFailure> {
        let reads = *lock(&self.state)
            .reads
            .entry(inbox.to_owned())
            .and_modify(|it| *it += 1)
            .or_default();
        let lags = (self.has(Bug::LagsAtFirstRead) && reads == 0)
            || (self.has(Bug::ForgetsAtEveryThirdRead) && reads.is_multiple_of(3));
        let mut items = self.stored(
            inbox,
            lags || matches!(self.settings.bug, Bug::ReturnsEmptyAndIsAsked(_)),
            false,
        );
        if lags && self.settings.order == "any" {
            items.reverse();
        }
        if let Bug::Misstores(_, mistake) = self.settings.bug {
            self.misstore(inbox, &mut items, mistake);
        }
        Ok(items)
    }
}

struct Client(Arc<Broker>);

#[async_trait]
impl OpClient for Client {
    fn idempotent(&self) -> bool {
        false
    }

    fn balancer(&self) -> Option<&Balancer> {
        Some(&self.0.balancer)
    }

    fn sessions(&self) -> Option<Arc<dyn SessionClient>> {
        Some(Arc::clone(&self.0) as _)
    }

    fn shards(&self) -> Vec<String> {
        (0..self.0.settings.features.shards).map(shard_name).collect()
    }

    fn shard_of(&self, inbox: &str) -> String {
        self.0.shard_of(inbox).map(shard_name).unwrap_or_default()
    }

    fn reads_through_nodes(&self) -> bool {
        self.0.settings.features.read == Read::Replicas
    }

    async fn read_through(&self, node: usize, inbox: &str) -> AttemptResult<Vec<ReadItem>> {
        if self.0.has(Bug::RefusesReads(node)) {
            return AttemptResult::failed(CallFailure::refused("no copy"));
        }
        let has_forgotten = self.0.has(Bug::ReturnsEmpty(node)) || self.0.has(Bug::ReturnsEmptyAndIsAsked(node));
        let mut items = self
            .0
            .stored(inbox, has_forgotten, self.0.has(Bug::StoresRefused(node)));
        if self.0.has(Bug::KeepsNoOwnMessages(node)) {
            items.retain(|it| !lock(&self.0.state).own_markers.contains(&it.item));
        }
        if self.0.has(Bug::ReturnsReversed(node)) {
            let markers = Vec::from_iter(items.extract_if(.., |it| it.item >= Some(FIRST_MARKER)));
            items.reverse();
            items.extend(markers);
        }
        if let Bug::MisstoresOwnCopy(afflicted, mistake) = self.0.settings.bug
            && afflicted == node
        {
            self.0.misstore(inbox, &mut items, mistake);
        }
        AttemptResult::ok(items, None)
    }

    async fn fence(&self, _: Duration) -> AttemptResult<()> {
        AttemptResult::ok((), None)
    }
}

impl SystemSettings for Settings {
    fn validate(&self, _: &SystemEntry, _: &Systems<'_>, _: &str, _: &mut Findings<'_>) {}

    fn plan(&self, _: &str, _: &SystemEntry, _: &Systems<'_>) -> serde_json::Result<Value> {
        let mut plan = serde_json::to_value(self)?;
        plan["driver"] = json!({ "guarantee": self.guarantee() });
        Ok(plan)
    }

    fn has_consumer(&self) -> bool {
        true
    }
}

register_system!(
    Settings,
    SystemInfo {
        name: "known_sessions",
        description: "a broker in memory",
        loads: &[Class::Send],
        build: |spec, _, _| Ok(InMemory::<Settings>::boxed(spec)),
        describe: |_| String::new(),
        node_main: None,
    }
);

impl Model for Settings {
    const KIND: &'static str = "known_sessions";

    fn client(&self, clock: RunClock) -> Arc<dyn OpClient> {
        let broker = Arc::new(Broker {
            settings: self.clone(),
            balancer: Balancer::new((1..=NODES + self.features.passive_nodes).map(|it| format!("n{it}"))),
            clock,
            sink: OnceLock::new(),
            objection: OnceLock::new(),
            login: tokio::sync::Mutex::default(),
            state: Mutex::default(),
        });
        if self.bug == Bug::Trickles {
            tokio::spawn(Arc::clone(&broker).trickle());
        }
        lock(&BROKERS).insert(self.name.clone(), Arc::clone(&broker));
        Arc::new(Client(broker))
    }

    fn workload(config: ItemConfig) -> Result<Box<dyn Workload>, WorkloadError> {
        Ok(Box::new(MessagingWorkload::new(messaging::Broker::new(config)?)?))
    }

    fn capabilities() -> Vec<Capability> {
        vec![capability::SESSIONS]
    }

    fn topology(&self) -> Topology {
        let (mut topology, names) = (Topology::default(), (1..=NODES).map(|it| format!("n{it}")));
        for shard in 0..self.features.shards {
            topology.nodes = names
                .clone()
                .map(|name| TopologyNode {
                    name,
                    zone: String::new(),
                })
                .collect();
            topology.groups.insert(shard_name(shard), names.clone().collect());
        }
        topology
    }

    fn status(&self, node: &str) -> Option<NodeStatus> {
        let (broker, index) = (Arc::clone(lock(&BROKERS).get(&self.name)?), number(node) - 1);
        let group = |shard| GroupStatus {
            group: shard_name(shard),
            leader: shard == index,
            term: 1,
            term_inferred: false,
            commit: 0,
            applied: 0,
            digest: 0,
            in_sync: None,
        };
        let is_up = !lock(&broker.state).down.contains(&index);
        is_up.then(|| NodeStatus {
            groups: (0..self.features.shards).map(group).collect(),
            ..NodeStatus::default()
        })
    }
}

/// Closes the connections of the node with this index, which refuses new ones until the heal.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
struct Crash(usize);

register_fault!(Crash);

impl FaultKind for Crash {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "crash",
        group: FaultGroup::Dependency,
        summary: "stops a node of the broker",
        evidence: "the broker's state",
        example: "crash: 0",
        needs: &[],
        heals: true,
    };

    fn resolve(&self, _: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        let footprint = Footprint {
            scope: FaultScope::Nodes,
            ..Footprint::of(vec![format!("n{}", self.0 + 1)])
        };
        Ok(ResolvedFault::new(self.clone(), footprint))
    }
}

fn broker_of(context: &FaultContext) -> Arc<Broker> {
    let system: &InMemory<Settings> = context.system().downcast_ref().unwrap();
    Arc::clone(&lock(&BROKERS)[&system.model.name])
}

#[async_trait]
impl Toggle for Crash {
    async fn set(&self, context: &FaultContext, active: bool) -> Result<String, BoxError> {
        let broker = broker_of(context);
        let state = &mut *lock(&broker.state);
        (state.down, state.has_crashed) = (BTreeSet::from_iter(active.then_some(self.0)), true);
        if active {
            state.stored_at_crash = state
                .history
                .iter()
                .map(|(inbox, it)| (inbox.clone(), it.len()))
                .collect();
        } else if broker.has(Bug::WaitsForCrashedNode) {
            broker.release_held(state);
        }
        if active && broker.has(Bug::ForgetsHistory) {
            let erased = std::mem::take(&mut state.history).into_values().flatten();
            state.erased += erased.filter(|body| is_load(body)).count() as u64;
        }
        for ((user, _), mailbox) in &mut state.mailboxes {
            if let Some((connection, _)) = mailbox.link.take_if(|link| active && link.1 == self.0) {
                state.closed.push(number(user));
                broker.sink.wait()(connection, ConnectionEvent::Closed("reset")).unwrap();
            }
        }
        Ok(String::new())
    }

    async fn verify(&self, context: &FaultContext, active: bool) -> Result<String, BoxError> {
        let is_down = lock(&broker_of(context).state).down.contains(&self.0);
        (is_down == active)
            .then(String::new)
            .ok_or("the node's state did not change".into())
    }
}

struct Case {
    bug: Bug,
    from_start: bool,
    /// The guarantee allows loss if there is a budget for it.
    lost_max: Option<u64>,
    drain_timeout_s: u32,
    send: String,
    step: String,
}

impl Case {
    fn new(bug: Bug, send: &str, step: &str) -> Self {
        Self {
            bug,
            from_start: false,
            lost_max: None,
            drain_timeout_s: 10,
            send: send.to_owned(),
            step: step.to_owned(),
        }
    }

    async fn run(&self, seed: u64) -> (RunOutcome, Arc<Broker>) {
        let Self {
            bug,
            from_start,
            drain_timeout_s,
            send,
            step,
            ..
        } = self;
        let dir = tempfile::tempdir().unwrap();
        let (name, allows_loss) = (dir.path().display().to_string(), self.lost_max.is_some());
        // A message to a topic has many deliveries.
        let (lost_max, rate) = (
            self.lost_max.unwrap_or(0),
            if send.contains("topics") { 15 } else { 80 },
        );
        let order = if send == GROUPS || *bug == Bug::Trickles {
            "any"
        } else {
            "total"
        };
        let yaml = format!(
            "version: 2\nname: sessions\ndescription: Sessions.\nseed: {seed}\n\
             system: {{ kind: known_sessions, nodes: 3, name: '{name}', bug: {bug:?}, from_start: {from_start}, allows_loss: {allows_loss}, order: {order} }}\n\
             load: [{{ send: {{ {send} }}, rate: {rate}/s, probe: 5/s }}]\n\
             steady_state: {{ for: 2s, timeout: 6s, require: ['send.success >= 99%', 'deliver.success >= 99%'] }}\n\
             steps: [{{ at: 7s, {step} }}]\nsettle: {{ stable_for: 2s, timeout: 15s }}\ndrain_timeout: {drain_timeout_s}s\n\
             expect: {{ slo: ['deliver.lost <= {lost_max}'] }}\n"
        );
        let outcome = run_scenario(yaml, dir.path()).await;
        (outcome, lock(&BROKERS).remove(&name).unwrap())
    }
}

/// One user on each node sends probes.
const PROBES: usize = 3;
const DIRECT: &str = "users: 50";
const TOPIC: &str = "users: 50, topics: 1";
const GROUPS: &str = "users: 8, devices: 3, topics: 2, consumer_groups: true";
const CRASH: &str = "crash: 0, heal_after: 2s";
const DISCONNECT: &str = "disconnect: { share: 0.5 }, heal_after: 2s";
const PAUSE: &str = "pause_clients: { share: 0.5 }, heal_after: 2s";
const RESTART: &str = "restart_clients: { share: 1 }";

fn exit(outcome: &RunOutcome) -> Exit {
    Exit::from_code(outcome.exit_code.try_into().unwrap()).unwrap()
}

fn lost(outcome: &RunOutcome) -> Measurement {
    outcome.results.as_ref().unwrap().budgets[0].actual
}

#[tokio::test]
async fn correct_broker_passes_every_client_fault() {
    for send in [
        DIRECT,
        GROUPS,
        "users: 20, devices: 3",
        "users: 12, devices: 2, topics: 3",
    ] {
        for step in [CRASH, DISCONNECT, PAUSE, RESTART] {
            let (outcome, broker) = Case::new(Bug::None, send, step).run(1).await;
            assert_eq!(broker.objection.get(), None);
            assert_eq!(exit(&outcome), Exit::Pass, "{send}, {step}: {:?}", outcome.reasons);
            assert_eq!(lost(&outcome).high(), Some(0.0));
            // A probe every 200 ms, and 17 to 21 sessions that take 20 ms each to log in elsewhere.
            let mut rows = outcome.results.as_ref().unwrap().rows.iter();
            let gap = rows
                .find(|it| it.class.name() == "send")
                .unwrap()
                .worst_gap_ms
                .value()
                .unwrap();
            assert!(step != CRASH || (199.0..=801.0).contains(&gap), "{send}: {gap} ms");
        }
    }
}

#[tokio::test]
async fn each_bug_fails_by_name() {
    for (bug, send, step, from_start, check, text) in [
        (Bug::StarvesOne, TOPIC, PAUSE, false, "liveness", "of user 7"),
        (Bug::StarvesOne, TOPIC, PAUSE, true, "liveness", "of user 7"),
        (
            Bug::DropsAcrossNodes,
            DIRECT,
            PAUSE,
            false,
            "lost-acked",
            "logged in again",
        ),
        (
            Bug::DropsAcrossNodes,
            TOPIC,
            PAUSE,
            true,
            "lost-acked",
            "logged in again",
        ),
        (
            Bug::ForgetsOffline,
            DIRECT,
            DISCONNECT,
            true,
            "lost-acked",
            "logged in again",
        ),
        (Bug::HoldsUntilLogin, DIRECT, PAUSE, false, "liveness", "still pending"),
        (Bug::RefusesOne, DIRECT, RESTART, false, "liveness", "of user 7"),
        (
            Bug::RefusesAtOneNode,
            DIRECT,
            RESTART,
            false,
            "node-recovery",
            "cannot log in",
        ),
        (
            Bug::DropsAcrossNodes,
            DIRECT,
            PAUSE,
            false,
            "node-recovery",
            "not delivered",
        ),
        (Bug::Duplicates, DIRECT, PAUSE, false, "duplicate-delivered", "again"),
        (
            Bug::Leaks,
            DIRECT,
            PAUSE,
            false,
            "misattributed",
            "in inbox:u7 instead of",
        ),
        (Bug::IgnoresGroups, GROUPS, PAUSE, false, "duplicate-delivered", "again"),
        (
            Bug::DropsOneMember,
            GROUPS,
            PAUSE,
            false,
            "lost-acked",
            "logged in again",
        ),
        (Bug::Reorders, DIRECT, PAUSE, false, "sender-reorder", "sent first"),
        (Bug::ReturnsApart, DIRECT, CRASH, true, "node-recovery", "n1 served"),
    ] {
        let case = Case {
            from_start,
            ..Case::new(bug, send, step)
        };
        let (outcome, _) = case.run(1).await;
        let mut findings = outcome.results.as_ref().unwrap().findings.iter();
        let finding = findings.find(|it| it.name == check).unwrap();
        let is_named = finding.counterexample.as_ref().is_some_and(|it| it.contains(text));
        assert!(
            finding.verdict == Verdict::Fail && is_named,
            "{bug:?}: {finding:?}, {:?}",
            outcome.reasons
        );
        assert_eq!(exit(&outcome), Exit::Violation, "{bug:?}");
    }
}

#[tokio::test]
async fn allowed_loss_does_not_excuse_a_user_who_gets_nothing() {
    for (bug, send) in [(Bug::StarvesOne, TOPIC), (Bug::DropsAcrossNodes, DIRECT)] {
        let case = Case {
            lost_max: Some(1_000_000),
            ..Case::new(bug, send, PAUSE)
        };
        let (outcome, _) = case.run(1).await;
        let is_named = outcome.reasons.iter().any(|it| it.contains("liveness is violated"));
        assert!(is_named, "{bug:?}: {:?}", outcome.reasons);
    }
}

#[tokio::test]
async fn allowed_loss_passes_with_a_short_drain() {
    let case = Case {
        from_start: true,
        lost_max: Some(1000),
        drain_timeout_s: 1,
        ..Case::new(Bug::ForgetsOffline, DIRECT, DISCONNECT)
    };
    let (outcome, _) = case.run(1).await;
    assert_eq!(exit(&outcome), Exit::Pass, "{:?}", outcome.reasons);
    assert!(lost(&outcome).value() > Some(0.0));
}

#[tokio::test]
async fn message_that_arrives_after_the_drain_timeout_violates_liveness() {
    for (drain_timeout_s, is_late) in [(1, true), (3, false)] {
        let case = Case {
            lost_max: Some(0),
            drain_timeout_s,
            ..Case::new(Bug::Trickles, DIRECT, PAUSE)
        };
        let (outcome, _) = case.run(1).await;
        let is_named = outcome.reasons.iter().any(|it| it.contains("liveness is violated"));
        assert_eq!(is_named, is_late, "{drain_timeout_s} s: {:?}", outcome.reasons);
    }
}

#[tokio::test]
async fn each_system_is_judged_by_its_own_drain() {
    for (bug, allows_loss) in [(Bug::ForgetsOffline, true), (Bug::Trickles, false)] {
        let dir = tempfile::tempdir().unwrap();
        let system = |name: &str, bug: Bug, allows_loss: bool| {
            json!({
                "kind": "known_sessions", "nodes": 3, "name": dir.path().join(name), "bug": bug,
                "from_start": false, "allows_loss": allows_loss, "order": "any",
            })
        };
        let load = ["a", "b"].map(|it| json!({ "system": it, "send": { "users": 8 }, "rate": "30/s" }));
        let step = |it| json!({ "system": it, "at": "7s", "disconnect": { "share": 0.5 }, "heal_after": "2s" });
        let scenario = json!({
            "version": 2, "name": "two", "description": "Two brokers.", "load": load, "steps": [step("a"), step("b")],
            "systems": { "a": system("a", Bug::ForgetsOffline, true), "b": system("b", bug, allows_loss) },
            "steady_state": { "for": "2s", "timeout": "6s", "require": ["send.success >= 99%"] },
            "settle": { "stable_for": "2s", "timeout": "8s" }, "drain_timeout": "1s",
        });
        let reasons = run_scenario(scenario.to_string(), dir.path()).await.reasons.join("; ");
        let blamed = ["a", "b"].map(|it| reasons.contains(&format!("liveness is violated: {it}:")));
        assert_eq!(blamed, [false, !allows_loss], "{reasons}");
    }
}

#[tokio::test]
async fn loss_counts_once_per_consumer_group() {
    for seed in 0..3 {
        let case = Case {
            from_start: true,
            lost_max: Some(1000),
            ..Case::new(Bug::ForgetsOffline, GROUPS, DISCONNECT)
        };
        let (outcome, broker) = case.run(seed).await;
        let truth = Some(lock(&broker.state).dropped as f64).filter(|it| *it > 0.0);
        assert_eq!((lost(&outcome).low(), lost(&outcome).high()), (truth, truth));
    }
}

#[tokio::test]
async fn message_that_waits_for_the_last_login_does_not_pass_as_delivered() {
    let case = Case {
        lost_max: Some(0),
        ..Case::new(Bug::HoldsUntilLogin, DIRECT, PAUSE)
    };
    let (outcome, _) = case.run(1).await;
    assert!(lost(&outcome).low() == Some(0.0) && lost(&outcome).high() > Some(0.0));
    assert_ne!(exit(&outcome), Exit::Pass);
}

#[tokio::test]
async fn client_that_reads_while_paused_is_caught() {
    let (_, broker) = Case::new(Bug::IgnoresPause, DIRECT, PAUSE).run(1).await;
    assert!(broker.objection.get().unwrap().contains("closed or paused"));
}

#[tokio::test]
async fn user_who_can_never_log_in_makes_the_run_inconclusive() {
    let case = Case {
        from_start: true,
        ..Case::new(Bug::RefusesOne, DIRECT, PAUSE)
    };
    let (outcome, _) = case.run(1).await;
    assert_eq!(exit(&outcome), Exit::Inconclusive);
    assert!(
        outcome.reasons[0].contains("only 52 of 53 sessions"),
        "{:?}",
        outcome.reasons
    );
}

/// The number lost is the broker's own count, its budget decides the verdict, and `sessions_back` ends at a login.
#[tokio::test]
async fn generated_losses_and_login_storms_match_the_broker() {
    let mut exits = BTreeSet::new();
    for seed in 0..12 {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let (users, devices) = (rng.random_range(10..40), rng.random_range(1..3));
        let topics = ["", ", topics: 5"][rng.random_range(0..2)];
        let (share, lasts_ms) = (rng.random_range(0.3..0.8), rng.random_range(500..4000));
        let send = format!("users: {users}, devices: {devices}{topics}");
        let step = format!("disconnect: {{ share: {share:.2} }}, heal_after: {lasts_ms}ms");
        let case = Case {
            from_start: true,
            lost_max: Some(120),
            ..Case::new(Bug::ForgetsOffline, &send, &step)
        };
        let (outcome, broker) = case.run(seed).await;
        let state = lock(&broker.state);
        let what = format!("seed {seed}, {send}, {step}: {:?}", outcome.reasons);
        let truth = Some(state.dropped as f64);
        assert_eq!((lost(&outcome).low(), lost(&outcome).high()), (truth, truth), "{what}");
        assert_eq!(
            exit(&outcome),
            if state.dropped > 120 { Exit::Budget } else { Exit::Pass },
            "{what}"
        );
        exits.insert(outcome.exit_code);

        // The storm's logins follow each other without a pause, apart from those of health checks.
        let of_users = state.logins.iter().filter(|it| it.0 <= users + PROBES).map(|it| it.1);
        let later: Vec<f64> = of_users.skip(users * devices + PROBES).collect();
        let storm = later.chunk_by(|a, b| b - a < 100.0).next().unwrap();
        let truth = storm[storm.len() - 1] - storm[0] + LOGIN.as_secs_f64() * 1e3;
        let mut rows = outcome.results.as_ref().unwrap().rows.iter();
        let row = rows
            .find(|it| it.class.name() == "deliver" && it.fault != "run")
            .unwrap();
        let back = row.metric("sessions_back").unwrap().value().unwrap();
        // Logins of health checks can come first, and the metric does not wait for the last 1%.
        assert!(
            (-25.0..=65.0).contains(&(back - truth)),
            "{what}: {back} ms, not {truth}"
        );
        assert!(
            row.metric("drained").unwrap().value().is_some(),
            "{what}: a loss is no backlog"
        );
    }
    assert_eq!(exits.len(), 2, "the budget must decide both ways");
}
