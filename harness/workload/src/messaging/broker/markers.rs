//! Markers: messages outside the load, which show that a path works now. They check the health of nodes, and tell a lost
//! message from one that is still on its way, since these systems cannot be asked for their backlog.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::ControlFlow,
    sync::{
        Arc, Mutex, Weak,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use firedrill_core::{
    base::{Nanos, lock},
    history::{ConsumerDrained, Event, HealthCheck},
};
use tokio::sync::watch;

use super::{
    NOT_CONNECTED, POLL_INTERVAL, Shared,
    integrity::{Integrity, Marker},
    session_number,
};
use crate::{
    Route,
    client::Put,
    final_checks::{self, PATIENCE},
    payload,
};

/// The lowest ID of a marker. No operation has such an ID.
pub(super) const FIRST: u64 = 1 << 63;
/// How long no message must arrive after the markers, because not every system keeps their order.
pub(super) const QUIET: Duration = Duration::from_secs(2);
/// How long [`confirm_losses`] waits for the logins, and for the quiet.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(15);
const IN_FLIGHT_MAX: usize = 256;
/// If the system may lose messages, the health check after a failed one sends this many markers in each direction, so that
/// random loss does not make a node look broken.
const LOSSY_HEALTH_MARKERS: usize = 4;
const HEALTH_INTERVAL: Duration = Duration::from_millis(100);
/// For how long a successful login counts for a node's health.
const LOGIN_INTERVAL: Duration = Duration::from_secs(1);

/// The slots that the markers of one path have yet to reach.
type Unreached = watch::Sender<BTreeSet<usize>>;

/// The markers whose paths are still being tested.
#[derive(Debug, Default)]
pub(super) struct Markers {
    sent: AtomicU64,
    /// When a marker last reached a recipient that had none yet, in nanoseconds.
    last_arrival: AtomicU64,
    /// By the marker's ID.
    waiting: Mutex<BTreeMap<u64, Weak<Unreached>>>,
    pub(super) integrity: Mutex<Integrity>,
}

impl Markers {
    pub(super) fn arrived(&self, id: u64, slot: usize, at: Nanos) {
        let unreached = lock(&self.waiting).get(&id).and_then(Weak::upgrade);
        if unreached.is_some_and(|it| it.send_if_modified(|slots| slots.remove(&slot))) {
            self.last_arrival.store(at.0, Ordering::Relaxed);
        }
    }

    pub(super) fn last_arrival(&self) -> Nanos {
        Nanos(self.last_arrival.load(Ordering::Relaxed))
    }

    /// Returns the ID of a new marker, whose arrivals count for as long as `unreached` exists.
    fn register(&self, unreached: &Arc<Unreached>) -> u64 {
        let (id, mut waiting) = (FIRST + self.sent.fetch_add(1, Ordering::Relaxed), lock(&self.waiting));
        while let Some(oldest) = waiting.first_entry().filter(|it| it.get().strong_count() == 0) {
            oldest.remove();
        }
        waiting.insert(id, Arc::downgrade(unreached));
        id
    }
}

/// A sender, and subscribers of one inbox that its markers have yet to reach.
pub(super) struct Path {
    pub(super) sender: usize,
    unreached: Arc<Unreached>,
    /// Whether a marker that was acknowledged but not delivered is followed by another.
    pub(super) resends: bool,
    /// How many markers a test sends, of which one must arrive.
    copies: usize,
    /// Whether it is part of the final checks. Its markers are then as large as the load's messages, and must be stored.
    pub(super) is_final: bool,
    /// Whether the system has acknowledged one of its markers.
    pub(super) is_acknowledged: bool,
    /// Why the latest test failed. `None` before the first test.
    pub(super) error: Option<String>,
}

impl Path {
    pub(super) fn new(sender: usize, recipients: BTreeSet<usize>) -> Self {
        Self {
            sender,
            unreached: Arc::new(Unreached::new(recipients)),
            resends: true,
            copies: 1,
            is_final: false,
            is_acknowledged: false,
            error: None,
        }
    }

    /// Makes the path work only if its first acknowledged marker arrives.
    pub(super) fn without_resends(self) -> Self {
        Self { resends: false, ..self }
    }

    /// Returns the recipients that no marker has reached yet.
    pub(super) fn recipients(&self) -> BTreeSet<usize> {
        self.unreached.borrow().clone()
    }

    fn works(&self) -> bool {
        self.unreached.borrow().is_empty()
    }

    /// Sends a marker, and fails unless all recipients get it within the load's timeout. If it arrives later, it still
    /// counts for the next test.
    async fn test(&mut self, shared: &Shared) -> Result<(), String> {
        let sent = match self.is_acknowledged && !self.resends {
            true => Ok(()),
            false => self.send_copies(shared).await,
        };
        if sent.is_ok() {
            self.is_acknowledged = true;
            let mut unreached = self.unreached.subscribe();
            let _ = tokio::time::timeout(shared.timeout, unreached.wait_for(BTreeSet::is_empty)).await;
        }
        match sent {
            _ if self.works() => Ok(()),
            Ok(()) => Err("acknowledged but not delivered".to_owned()),
            Err(reason) => Err(reason),
        }
    }

    /// Sends a marker without waiting for its delivery. A path without resends then waits for this marker when it is tested.
    pub(super) async fn send_ahead(&mut self, shared: &Shared) -> Result<(), String> {
        self.send(shared).await?;
        self.is_acknowledged = true;
        Ok(())
    }

    async fn send_copies(&self, shared: &Shared) -> Result<(), String> {
        for _ in 0..self.copies {
            self.send(shared).await?;
        }
        Ok(())
    }

    async fn send(&self, shared: &Shared) -> Result<(), String> {
        let Some(first) = self.unreached.borrow().first().copied() else {
            return Ok(());
        };
        let link = shared.states[self.sender].link().ok_or(NOT_CONNECTED)?;
        let (item, population) = (shared.markers.register(&self.unreached), &shared.population);
        let inbox = population.members[first].inbox;
        let size = if self.is_final {
            population.inboxes[inbox].size
        } else {
            0
        };
        let marker = Put {
            item,
            log: population.inboxes[inbox].address.clone(),
            body: payload::encode_from(population.members[self.sender].user, item, size),
        };
        let (id, sender, node, sent) = (item, self.sender, link.node, shared.engine.clock.now());
        let remember = |acknowledged| {
            if self.is_final {
                lock(&shared.markers.integrity).insert(Marker {
                    id,
                    inbox,
                    sender,
                    node,
                    sent,
                    acknowledged,
                });
            }
        };
        remember(None);
        let result = shared.sessions.send(link.connection, &marker, shared.timeout).await;
        result.map_err(|failure| failure.reason)?;
        remember(Some(shared.engine.clock.now()));
        Ok(())
    }
}

/// When [`test_all`] gives up, and how much it sends at once.
#[derive(Clone, Copy)]
pub(super) struct Limits {
    /// How long no marker may arrive.
    pub(super) patience: Duration,
    pub(super) deadline: Nanos,
    pub(super) in_flight: usize,
}

impl Limits {
    /// Returns limits without a deadline.
    pub(super) const fn patience(patience: Duration) -> Self {
        Self {
            patience,
            deadline: Nanos(u64::MAX),
            in_flight: IN_FLIGHT_MAX,
        }
    }
}

/// Tests the paths until all have worked, or until a limit is reached. Returns the paths that have not worked.
pub(super) async fn test_all(shared: &Arc<Shared>, paths: Vec<Path>, limits: Limits) -> Vec<Path> {
    let (clock, began) = (shared.engine.clock, shared.engine.clock.now());
    let may_start = |_: &Path| {
        clock.now().since(began.max(shared.markers.last_arrival())) < limits.patience && clock.now() < limits.deadline
    };
    let test = |mut path: Path| {
        let shared = Arc::clone(shared);
        async move {
            path.error = path.test(&shared).await.err();
            if path.error.is_some() {
                clock.sleep(POLL_INTERVAL * 4).await;
            }
            if path.works() {
                ControlFlow::Break(path)
            } else {
                ControlFlow::Continue(path)
            }
        }
    };
    let mut paths = final_checks::try_in_turn(paths, limits.in_flight, may_start, test).await;
    paths.retain(|path| !path.works());
    paths
}

/// Waits until no message has arrived for [`QUIET`], counted from now. Returns false at the `deadline`.
async fn wait_for_quiet(shared: &Shared, deadline: Nanos) -> bool {
    let (clock, began) = (shared.engine.clock, shared.engine.clock.now());
    while clock.now() < deadline {
        if clock.now().since(shared.last_delivery().max(began)) >= QUIET {
            return true;
        }
        clock.sleep(POLL_INTERVAL).await;
    }
    false
}

/// Groups slots by their inbox and by the node that `key` gives.
fn group(
    shared: &Shared,
    slots: &BTreeSet<usize>,
    key: impl Fn(usize) -> Option<usize>,
) -> BTreeMap<(usize, Option<usize>), BTreeSet<usize>> {
    let mut groups: BTreeMap<_, BTreeSet<usize>> = BTreeMap::new();
    for slot in slots {
        let inbox = shared.population.members[*slot].inbox;
        groups.entry((inbox, key(*slot))).or_default().insert(*slot);
    }
    groups
}

/// Returns once every session that lacks a message gets new ones again, through each node that one of its senders uses.
/// The caller limits the time.
pub(super) async fn flush(shared: Arc<Shared>) {
    let mut paths = Vec::new();
    for ((inbox, _), recipients) in group(&shared, &shared.lacking(), |_| None) {
        let senders = shared.population.inboxes[inbox].senders.iter();
        let by_node: BTreeMap<_, _> = senders.map(|slot| (shared.node_of(*slot), *slot)).collect();
        paths.extend(
            by_node
                .into_values()
                .map(|sender| Path::new(sender, recipients.clone())),
        );
    }
    test_all(&shared, paths, Limits::patience(Duration::MAX)).await;
}

/// Records for each session that lacks messages that the system has nothing left for it: it logged in again, got a marker
/// through its own node, and then nothing more. Without that record its messages are not counted as lost.
pub(super) async fn confirm_losses(shared: Arc<Shared>) {
    let (engine, lacking, pending) = (&shared.engine, shared.lacking(), shared.traffic.pending());
    let (clock, at) = (engine.clock, engine.clock.now());
    if lacking.is_empty() {
        return;
    }
    // Any member of a consumer group may hold the messages.
    let members = |slot: &usize| shared.population.members[*slot].group.clone();
    let links = lacking
        .iter()
        .flat_map(members)
        .map(|slot| (slot, shared.states[slot].link()));
    let mut old: BTreeMap<_, _> = links.collect();
    for (slot, _) in old.iter().filter(|(_, link)| link.is_some()) {
        shared.states[*slot].log_in_again.notify_one();
    }
    while !old.is_empty() && clock.now().since(at) < CONFIRM_TIMEOUT {
        clock.sleep(POLL_INTERVAL).await;
        old.retain(|slot, before| [None, *before].contains(&shared.states[*slot].link()));
    }
    let is_back = |slot: &usize| members(slot).all(|it| !old.contains_key(&it));
    let back = lacking.into_iter().filter(is_back).collect();
    let groups = group(&shared, &back, |slot| shared.node_of(slot)).into_values();
    let path = |recipients: BTreeSet<usize>| Some(Path::new(*recipients.first()?, recipients));
    let failed = test_all(&shared, groups.filter_map(path).collect(), Limits::patience(PATIENCE)).await;
    let unreached = failed.iter().flat_map(Path::recipients).collect();
    if wait_for_quiet(&shared, clock.now().plus(CONFIRM_TIMEOUT)).await {
        for slot in back.difference(&unreached).flat_map(members) {
            engine.recorder.record(Event::custom(ConsumerDrained {
                system: engine.system.clone(),
                session: Some(session_number(slot)),
                at,
            }));
        }
    }
    if let late @ 1.. = pending.saturating_sub(shared.traffic.pending()) {
        shared.engine.warn(format!(
            "{late} deliveries arrived only when their recipients logged in again, after the drain"
        ));
    }
}

/// Checks until the load stops that `node` accepts logins, and that markers pass in both directions between it and one other.
/// Users leave a failed node and do not return, so their messages would not show that it came back broken or apart.
pub(super) async fn monitor(shared: Arc<Shared>, node: usize) {
    let (engine, monitors) = (&shared.engine, shared.population.monitors.clone());
    let Some(balancer) = shared.client.balancer() else {
        return;
    };
    let own = monitors.start + node;
    let others = (own + 1..monitors.end).chain(monitors.start..own);
    let mut others: Vec<usize> = others.collect();
    let (mut login_due, mut copies) = (Nanos(0), 1);
    while !engine.is_stopping() {
        let (sent, members) = (engine.clock.now(), shared.nodes());
        if members.contains(&node) {
            let is_up =
                |slot: &usize| members.contains(&(slot - monitors.start)) && shared.states[*slot].link().is_some();
            let partner = others.iter().copied().find(is_up).unwrap_or(own);
            let pick = balancer.pick(&Route::pinned(node));
            let [mut out, mut back] = [(own, partner), (partner, own)].map(|(sender, recipient)| Path {
                copies,
                ..Path::new(sender, [recipient].into())
            });
            let mut error = match shared.states[own].link() {
                None => Some(format!("{NOT_CONNECTED}: {}", shared.states[own].ended.borrow().1)),
                Some(_) => {
                    let (out, back) = tokio::join!(biased; out.test(&shared), back.test(&shared));
                    out.and(back).err()
                }
            };
            if error.is_none() && sent >= login_due {
                error = shared.test_login(monitors.end + node, node).await.err();
                if error.is_none() {
                    login_due = sent.plus(LOGIN_INTERVAL);
                }
            }
            copies = if error.is_some() && shared.sessions.guarantee().allows_loss {
                LOSSY_HEALTH_MARKERS
            } else {
                1
            };
            match (&error, others.iter().position(|it| *it == partner)) {
                (None, _) => pick.into_iter().for_each(|pick| pick.succeeded()),
                // The fault may be the partner's.
                (Some(_), Some(index)) => others.rotate_left(index + 1),
                (Some(_), None) => {}
            }
            engine.recorder.record(Event::HealthCheck(HealthCheck {
                system: engine.system.clone(),
                node: balancer.names()[node].clone(),
                sent,
                done: engine.clock.now(),
                error,
            }));
        }
        engine.clock.sleep(HEALTH_INTERVAL).await;
    }
}
