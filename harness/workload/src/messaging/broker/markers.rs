//! Markers: messages outside the load, which show that a path works now. They check the health of nodes, and tell a lost
//! message from one that is still on its way, since these systems cannot be asked for their backlog.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use firedrill_core::{
    base::{Nanos, lock},
    history::{ConsumerDrained, Event, HarnessEvent, HarnessKind, HealthCheck},
};
use tokio::{sync::watch, task::JoinSet};

use super::{NOT_CONNECTED, POLL_INTERVAL, Shared, session_number};
use crate::{Route, client::Put, payload};

/// The lowest ID of a marker. No operation has such an ID.
pub(super) const FIRST: u64 = 1 << 63;
/// How long no message must arrive after the markers, because not every system keeps their order.
pub(super) const QUIET: Duration = Duration::from_secs(2);
/// How long [`confirm_losses`] waits for the logins, and for the quiet.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(15);
/// It gives up on the remaining markers when none has arrived for this long.
const MARKER_PATIENCE: Duration = Duration::from_secs(5);
const IN_FLIGHT_MAX: usize = 256;
const HEALTH_INTERVAL: Duration = Duration::from_millis(100);
/// For how long a successful login counts for a node's health.
const LOGIN_INTERVAL: Duration = Duration::from_secs(1);

/// The markers in flight, each with the slots that it has yet to reach.
#[derive(Debug, Default)]
pub(super) struct Markers {
    sent: AtomicU64,
    waiting: Mutex<BTreeMap<u64, watch::Sender<BTreeSet<usize>>>>,
}

impl Markers {
    pub(super) fn arrived(&self, id: u64, slot: usize) {
        if let Some(waiting) = lock(&self.waiting).get(&id) {
            waiting.send_if_modified(|slots| slots.remove(&slot));
        }
    }
}

/// A sender, and subscribers of one inbox that its marker has yet to reach.
struct Path {
    sender: usize,
    recipients: BTreeSet<usize>,
}

impl Path {
    /// Sends a marker, and removes the recipients that get it within the load's timeout. Fails unless all do.
    async fn test(&mut self, shared: &Shared) -> Result<(), String> {
        let Some(first) = self.recipients.first() else {
            return Ok(());
        };
        let link = shared.states[self.sender].link().ok_or(NOT_CONNECTED)?;
        let (markers, population) = (&shared.markers, &shared.population);
        let item = FIRST + markers.sent.fetch_add(1, Ordering::Relaxed);
        let marker = Put {
            item,
            log: population.inboxes[population.members[*first].inbox].address.clone(),
            body: payload::encode_from(population.members[self.sender].user, item, 0),
        };
        let (waiting, mut left) = watch::channel(self.recipients.clone());
        lock(&markers.waiting).insert(item, waiting);
        let sent = shared.sessions.send(link.connection, &marker, shared.timeout).await;
        if sent.is_ok() {
            let _ = tokio::time::timeout(shared.timeout, left.wait_for(BTreeSet::is_empty)).await;
        }
        lock(&markers.waiting).remove(&item);
        self.recipients.clone_from(&left.borrow());
        match sent {
            _ if self.recipients.is_empty() => Ok(()),
            Ok(()) => Err("acknowledged but not delivered".to_owned()),
            Err(failure) => Err(failure.reason),
        }
    }
}

/// Tests the paths until all have worked, or none has for `patience`. Returns the recipients that were not reached.
async fn test_all(shared: &Arc<Shared>, mut paths: Vec<Path>, patience: Duration) -> BTreeSet<usize> {
    let (clock, mut tests) = (shared.engine.clock, JoinSet::new());
    let mut progress = clock.now();
    loop {
        while tests.len() < IN_FLIGHT_MAX
            && clock.now().since(progress) < patience
            && let Some(mut path) = paths.pop()
        {
            let shared = Arc::clone(shared);
            tests.spawn(async move {
                if path.test(&shared).await.is_err() {
                    clock.sleep(POLL_INTERVAL * 4).await;
                }
                path
            });
        }
        match tests.join_next().await {
            Some(Ok(path)) if path.recipients.is_empty() => progress = clock.now(),
            Some(Ok(path)) => paths.insert(0, path),
            Some(Err(panic)) => std::panic::resume_unwind(panic.into_panic()),
            None => return paths.into_iter().flat_map(|path| path.recipients).collect(),
        }
    }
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
        paths.extend(by_node.into_values().map(|sender| Path {
            sender,
            recipients: recipients.clone(),
        }));
    }
    test_all(&shared, paths, Duration::MAX).await;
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
    let path = |recipients: BTreeSet<usize>| {
        Some(Path {
            sender: *recipients.first()?,
            recipients,
        })
    };
    let unreached = test_all(&shared, groups.filter_map(path).collect(), MARKER_PATIENCE).await;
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
        engine.recorder.record(Event::Harness(HarnessEvent {
            at: clock.now(),
            kind: HarnessKind::Unconfirmed,
            text: format!("{late} deliveries arrived only when their recipients logged in again, after the drain"),
        }));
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
    let mut login_due = Nanos(0);
    while !engine.is_stopping() {
        let (sent, members) = (engine.clock.now(), shared.nodes());
        if members.contains(&node) {
            let is_up =
                |slot: &usize| members.contains(&(slot - monitors.start)) && shared.states[*slot].link().is_some();
            let partner = others.iter().copied().find(is_up).unwrap_or(own);
            let pick = balancer.pick(&Route::pinned(node));
            let [mut out, mut back] = [(own, partner), (partner, own)].map(|(sender, recipient)| Path {
                sender,
                recipients: [recipient].into(),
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
