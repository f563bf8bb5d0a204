//! Checks after the load that messages still pass along every path that the load used.
//!
//! The load alone does not show that. It may write nothing more to a quiet session, and users who have left a failed node
//! do not return to it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use firedrill_core::{
    base::lock,
    history::{BrokenPath, PathKind},
};
use rand::seq::SliceRandom as _;

use super::{
    FIRST_LOGINS_MAX, POLL_INTERVAL, Shared,
    markers::{self, Limits, Path},
    population::Inbox,
};
use crate::final_checks::{self, CHECK_TIMEOUT, IN_FLIGHT_MAX, PATIENCE, REDELIVERY_PATIENCE};

/// Beyond this many paths of one kind, a random sample is checked.
const PATHS_MAX: usize = 5000;
const LOGIN_TIMEOUT: Duration = Duration::from_secs(15);
/// The system chooses the member of a consumer group that gets a message. With this many markers for each member, a
/// random choice misses a member once in 3,000 checks.
const MARKERS_PER_MEMBER: usize = 8;
/// If the system must not lose messages, at least this many markers pass through each node in each direction. They find a
/// node that drops a tenth of its messages in 99 of 100 checks.
const MARKERS_PER_NODE: usize = 48;
/// If the system may lose messages, a consumer group gets this many markers for each member. A member counts as deaf if it
/// gets none while two thirds of its share are lost.
const LOSSY_MARKERS_PER_MEMBER: usize = 48;
/// Further members of a topic send a marker too, as long as that takes at most this many deliveries in total.
const DELIVERIES_MAX: usize = 2000;
/// The check of offline delivery considers this many senders of each inbox on each node.
const OFFLINE_SENDERS_MAX: usize = 8;
/// Its sessions are offline for as long as those of the load were, up to this time. A system may keep a session for a
/// moment after its connection has closed, and use its store for offline users only afterwards.
const OFFLINE_MAX: Duration = Duration::from_secs(3);
/// A session cannot send while it is offline, so the check takes several rounds.
const OFFLINE_ROUNDS_MAX: usize = 8;

/// Sends a marker to each connected session, from one of its senders. In small topics, each member sends one.
pub(super) async fn check_sessions(shared: &Arc<Shared>) {
    let is_connected = |slot: &usize| shared.states[*slot].link().is_some();
    // The drain reports the sessions that are not connected.
    let paths_to = |inbox: &Inbox| {
        let recipients: BTreeSet<usize> = inbox.subscribers.iter().copied().filter(is_connected).collect();
        let most = if inbox.is_topic { senders_per_topic(shared) } else { 1 };
        let mut senders = BTreeSet::from_iter(inbox.senders.iter().copied().filter(is_connected).take(most));
        senders.extend(recipients.first().filter(|_| senders.is_empty()));
        let senders = senders.into_iter().filter(|_| !recipients.is_empty());
        Vec::from_iter(senders.map(|sender| Path::new(sender, recipients.clone())))
    };
    let paths = shared.population.used_inboxes().flat_map(|(_, inbox)| paths_to(inbox));
    let paths = sample(shared, paths.collect(), "inboxes");
    check(shared, PathKind::ToSession, paths, 0).await;
}

/// Finds a member of a consumer group whose messages vanish, in a system that may lose messages. A lost marker alone shows
/// nothing there, and neither does an idle member, because the system chooses who gets a message.
pub(super) async fn check_group_members(shared: &Arc<Shared>) {
    let population = &shared.population;
    let group = |slot: usize| population.members[slot].group.clone();
    let is_connected = |slot: &usize| shared.states[*slot].link().is_some();
    let path_to = |inbox: &Inbox| {
        let groups = BTreeSet::from_iter(inbox.subscribers.iter().copied().filter(|slot| group(*slot).len() > 1));
        let sender = inbox.senders.iter().copied().find(is_connected)?;
        (!groups.is_empty()).then(|| Path::new(sender, groups))
    };
    let paths = Vec::from_iter(population.used_inboxes().filter_map(|(_, inbox)| path_to(inbox)));
    if paths.is_empty() || !shared.sessions.guarantee().allows_loss {
        return;
    }
    let paths = sample(shared, paths, "consumer groups");
    let received = |slot: usize| shared.states[slot].markers_received.load(Ordering::Relaxed);
    let members = paths.iter().flat_map(Path::recipients).flat_map(group);
    let before = BTreeMap::from_iter(members.map(|slot| (slot, received(slot))));
    let markers = |path: &Path| copies(path, largest_group(shared, path) * LOSSY_MARKERS_PER_MEMBER);
    let markers = Vec::from_iter(paths.iter().flat_map(markers));
    let (count, limits) = (markers.len(), limits(shared, PATIENCE));
    let unfinished = markers::test_all(shared, markers, limits).await;
    let mut lost = BTreeMap::<usize, Vec<&Path>>::new();
    for path in unfinished.iter().filter(|path| path.is_acknowledged) {
        for recipient in path.recipients() {
            lost.entry(recipient).or_default().push(path);
        }
    }
    let mut undecided = unfinished.iter().filter(|path| !path.is_acknowledged).count();
    let mut broken = Vec::new();
    for (recipient, lost) in lost {
        let silent = group(recipient).filter(|slot| is_connected(slot) && received(*slot) == before[slot]);
        // The number of deaf members that would explain the loss.
        let deaf = 3 * lost.len() / (2 * LOSSY_MARKERS_PER_MEMBER);
        if deaf < silent.clone().count() {
            // Some of the silent members are only idle. The others may be deaf, unless the loss is random.
            undecided += if deaf > 0 { lost.len() } else { 0 };
            continue;
        }
        broken.extend(silent.map(|slot| BrokenPath {
            device: population.members[slot].session.device,
            to: shared.node_name(shared.node_of(slot)).map(str::to_owned),
            error: format!("this member got no marker, and its consumer group lost {}", lost.len()),
            ..describe_recipient(shared, lost[0], slot)
        }));
    }
    shared.record_paths(PathKind::ToGroupMember, count - unfinished.len(), undecided, broken);
}

/// Sends markers to sessions while they are offline, if the load did so and the system must not lose messages. A later fault
/// may have broken what kept those messages.
pub(super) async fn check_offline_delivery(shared: &Arc<Shared>) {
    let Some(longest) = *lock(&shared.longest_offline) else {
        return;
    };
    let (mut sent, mut unsent, mut covered) = (Vec::new(), 0, BTreeSet::new());
    for round in 0.. {
        let (paths, offline) = offline_paths(shared, &mut covered);
        if paths.is_empty() {
            break;
        } else if round >= OFFLINE_ROUNDS_MAX {
            unsent += paths.len();
            continue;
        }
        for path in send_while_offline(shared, paths, &offline, longest.min(OFFLINE_MAX)).await {
            unsent += usize::from(!path.is_acknowledged);
            sent.extend(path.is_acknowledged.then_some(path));
        }
        let is_away = |slot: &usize| shared.states[*slot].link().is_none();
        if !wait_until(shared, || !offline.iter().any(is_away)).await {
            unsent += 1;
            break;
        }
    }
    check(shared, PathKind::ToOfflineSession, sent, unsent).await;
}

/// Takes the sessions `offline`, sends a marker along each path after `pause`, and lets the sessions log in again.
async fn send_while_offline(
    shared: &Shared,
    mut paths: Vec<Path>,
    offline: &BTreeSet<usize>,
    pause: Duration,
) -> Vec<Path> {
    for slot in offline {
        let state = &shared.states[*slot];
        *lock(&state.pinned_node) = shared.node_of(*slot);
        state.is_kept_offline.send_replace(true);
        state.log_in_again.notify_one();
    }
    let clock = shared.engine.clock;
    if wait_until(shared, || {
        offline.iter().all(|slot| shared.states[*slot].link().is_none())
    })
    .await
    {
        clock.sleep(pause).await;
        let deadline = clock.now().plus(LOGIN_TIMEOUT);
        for path in &mut paths {
            path.is_final = true;
            while clock.now() < deadline && path.send_ahead(shared).await.is_err() {
                clock.sleep(4 * POLL_INTERVAL).await;
            }
        }
    }
    for slot in offline {
        shared.states[*slot].is_kept_offline.send_replace(false);
    }
    paths
}

/// Waits for sessions to log in or out. Returns false if `is_done` is still false after [`LOGIN_TIMEOUT`].
async fn wait_until(shared: &Shared, mut is_done: impl FnMut() -> bool) -> bool {
    let clock = shared.engine.clock;
    let deadline = clock.now().plus(LOGIN_TIMEOUT);
    while !is_done() {
        if clock.now() >= deadline {
            return false;
        }
        clock.sleep(POLL_INTERVAL).await;
    }
    true
}

/// Whether a message goes to a topic, its shard, and the nodes of its sender and its recipient.
type Traffic = ((bool, String), Option<usize>, Option<usize>);

/// Returns one path for each kind of traffic and each pair of nodes that is not yet `covered`, and the sessions that must
/// be offline for those paths. It leaves out the paths whose sender is one of these sessions.
fn offline_paths(shared: &Shared, covered: &mut BTreeSet<Traffic>) -> (Vec<Path>, BTreeSet<usize>) {
    let is_connected = |slot: &usize| shared.states[*slot].link().is_some();
    let (mut paths, mut offline, mut online) = (Vec::new(), BTreeSet::new(), BTreeSet::new());
    for (_, inbox) in shared.population.used_inboxes() {
        let traffic = (inbox.is_topic, shared.client.shard_of(&inbox.address));
        let mut by_node = BTreeMap::<Option<usize>, BTreeSet<usize>>::new();
        for slot in inbox.senders.iter().copied().filter(is_connected) {
            by_node.entry(shared.node_of(slot)).or_default().insert(slot);
        }
        for sender in by_node
            .into_values()
            .flat_map(|it| it.into_iter().take(OFFLINE_SENDERS_MAX))
        {
            for &recipient in &inbox.subscribers {
                let mut members = shared.population.members[recipient].group.clone();
                let is_free = |slot: usize| slot != sender && !online.contains(&slot) && is_connected(&slot);
                if !offline.contains(&sender)
                    && members.all(is_free)
                    && covered.insert((traffic.clone(), shared.node_of(sender), shared.node_of(recipient)))
                {
                    online.insert(sender);
                    offline.extend(shared.population.members[recipient].group.clone());
                    paths.push(Path::new(sender, [recipient].into()).without_resends());
                }
            }
        }
    }
    (paths, offline)
}

/// Sends markers from each serving node to each: between the monitors, and between users who return to their first node.
pub(super) async fn check_nodes(shared: &Arc<Shared>) {
    let Some(balancer) = shared.client.balancer() else {
        return;
    };
    let serving = balancer.serving();
    let mut nodes = shared.nodes();
    nodes.retain(|node| serving.contains(&balancer.names()[*node]));
    if nodes.len() < 2 {
        return;
    }
    let mut paths = sample(shared, paths_of_load(shared, &nodes), "paths between nodes");
    paths.extend(sample(
        shared,
        paths_of_displaced(shared, &nodes),
        "paths of sessions that had left their node",
    ));
    let planned = paths.len();
    let members = |path: &Path| {
        let recipients = path.recipients().into_iter();
        let members = recipients.flat_map(|slot| shared.population.members[slot].group.clone());
        Vec::from_iter(members.chain([path.sender]))
    };
    let absent = send_home(shared, &nodes, paths.iter().flat_map(members).collect()).await;
    paths.retain(|path| !members(path).iter().any(|slot| absent.contains(slot)));
    let undecided = planned - paths.len();
    let monitors = nodes.iter().map(|node| shared.population.monitors.start + node);
    let mut repeated = Vec::new();
    for sender in monitors.clone() {
        let others = monitors.clone().filter(|recipient| *recipient != sender);
        for path in others.map(|recipient| Path::new(sender, [recipient].into())) {
            repeated.extend((0..).zip(repeat(shared, path, MARKERS_PER_NODE.div_ceil(nodes.len() - 1))));
        }
    }
    // The pairs take turns, so that later markers of a pair can overtake acknowledged ones if the system reorders.
    repeated.sort_by_key(|(round, _): &(u32, _)| *round);
    paths.extend(repeated.into_iter().map(|(_, path)| path));
    check(shared, PathKind::BetweenNodes, paths, undecided).await;
}

/// Returns one path for each kind of traffic that the load sent from one of `nodes` to one of them. Each topic is a kind
/// of traffic, and so are the direct messages of each size and shard.
fn paths_of_load(shared: &Shared, nodes: &[usize]) -> Vec<Path> {
    let by_home = |slots: &[usize]| {
        let mut chosen = BTreeMap::new();
        for &slot in slots {
            // A session that is still on its first node needs no login.
            match shared.states[slot].home().filter(|home| nodes.contains(home)) {
                Some(home) if shared.node_of(slot) == Some(home) => drop(chosen.insert(home, slot)),
                Some(home) => drop(chosen.entry(home).or_insert(slot)),
                None => {}
            }
        }
        chosen
    };
    let (mut paths, mut covered) = (Vec::new(), BTreeSet::new());
    for (index, inbox) in shared.population.used_inboxes() {
        let traffic = (
            inbox.is_topic.then_some(index),
            inbox.size,
            shared.client.shard_of(&inbox.address),
        );
        let recipients = by_home(&inbox.subscribers);
        for (from, sender) in by_home(&inbox.senders) {
            let new = recipients
                .iter()
                .filter(|(to, _)| covered.insert((traffic.clone(), from, **to)));
            let new: BTreeSet<usize> = new.map(|(_, slot)| *slot).collect();
            if !new.is_empty() {
                paths.push(Path::new(sender, new));
            }
        }
    }
    paths
}

/// Returns whether the session's first node is one of `nodes`, and the session is no longer connected there.
fn is_displaced(shared: &Shared, nodes: &[usize], slot: usize) -> bool {
    let home = shared.states[slot].home().filter(|home| nodes.contains(home));
    home.is_some() && shared.node_of(slot) != home
}

/// Returns a path to and a path from each session that has left its first node. That node may have forgotten only some users.
fn paths_of_displaced(shared: &Shared, nodes: &[usize]) -> Vec<Path> {
    let is_away = |slot: &usize| shared.states[*slot].link().is_some() && is_displaced(shared, nodes, *slot);
    let (mut paths, mut has_sent) = (Vec::new(), BTreeSet::new());
    for (_, inbox) in shared.population.used_inboxes() {
        let mut recipients = BTreeSet::from_iter(inbox.subscribers.iter().copied().filter(is_away));
        let senders = inbox.senders.iter().copied();
        let mut senders = Vec::from_iter(senders.filter(|slot| is_away(slot) && has_sent.insert(*slot)));
        if senders.is_empty() && !recipients.is_empty() {
            senders.push(inbox.senders[0]);
        }
        // A marker to a topic reaches every member, so the same bound applies as in `check_sessions`.
        if inbox.is_topic && senders.len() > senders_per_topic(shared) {
            senders.shuffle(&mut shared.engine.streams.stream(&inbox.log));
            senders.truncate(senders_per_topic(shared));
            shared.engine.warn(
                "after the load, a random sample of the topics' members sent a marker through their first node"
                    .to_owned(),
            );
        }
        recipients.extend(inbox.subscribers.first().filter(|_| recipients.is_empty()));
        paths.extend(senders.into_iter().map(|sender| Path::new(sender, recipients.clone())));
    }
    paths
}

fn senders_per_topic(shared: &Shared) -> usize {
    (DELIVERIES_MAX / shared.users().len()).max(1)
}

/// Makes each of the sessions log in at its first node, if that is one of `nodes`. Returns those that could not.
async fn send_home(shared: &Shared, nodes: &[usize], mut slots: BTreeSet<usize>) -> BTreeSet<usize> {
    let is_away = |slot: &usize| is_displaced(shared, nodes, *slot);
    slots.retain(is_away);
    for batch in Vec::from_iter(slots.iter().copied()).chunks(FIRST_LOGINS_MAX) {
        for state in batch.iter().map(|slot| &shared.states[*slot]) {
            *lock(&state.pinned_node) = state.home();
            if state.link().is_some() {
                state.log_in_again.notify_one();
            }
        }
        if !wait_until(shared, || !batch.iter().any(is_away)).await {
            break;
        }
    }
    slots.retain(is_away);
    slots
}

fn sample(shared: &Shared, paths: Vec<Path>, what: &str) -> Vec<Path> {
    final_checks::sample(&shared.engine, paths, PATHS_MAX, what)
}

/// Returns the number of members of the largest consumer group that `path` leads to, or 1.
fn largest_group(shared: &Shared, path: &Path) -> usize {
    let members = |slot: &usize| shared.population.members[*slot].group.len();
    path.recipients().iter().map(members).max().unwrap_or(1)
}

/// Repeats a path to a consumer group, so that each member is likely to get a marker.
fn for_each_member(shared: &Shared, path: Path) -> Vec<Path> {
    match largest_group(shared, &path) {
        members if members > 1 && !path.is_acknowledged => repeat(shared, path, members * MARKERS_PER_MEMBER),
        _ => vec![path],
    }
}

/// Returns `count` paths like `path`, each of which must deliver its first acknowledged marker. If the system may lose
/// messages, a lost marker shows nothing, so it returns only `path`.
fn repeat(shared: &Shared, path: Path, count: usize) -> Vec<Path> {
    if shared.sessions.guarantee().allows_loss {
        return vec![path];
    }
    copies(&path, count)
}

fn copies(path: &Path, count: usize) -> Vec<Path> {
    let copy = |_| Path::new(path.sender, path.recipients()).without_resends();
    (0..count).map(copy).collect()
}

/// Tests the paths and records the result. `undecided` paths have already been left out.
async fn check(shared: &Arc<Shared>, kind: PathKind, paths: Vec<Path>, undecided: usize) {
    let mut paths = Vec::from_iter(paths.into_iter().flat_map(|path| for_each_member(shared, path)));
    paths.iter_mut().for_each(|path| path.is_final = true);
    let patience = match paths.iter().all(|path| path.resends) {
        true => PATIENCE,
        false => REDELIVERY_PATIENCE,
    };
    let (engine, count, limits) = (&shared.engine, paths.len(), limits(shared, patience));
    let unfinished = markers::test_all(shared, paths, limits).await;
    // While markers still arrive, the missing ones may only be slow.
    let has_given_up = engine.clock.now().since(shared.markers.last_arrival()) >= limits.patience;
    let failed = unfinished.iter().filter(|path| has_given_up && path.error.is_some());
    let undecided = undecided + unfinished.len() - failed.clone().count();
    let describe = |path: &Path| {
        Vec::from_iter(
            path.recipients()
                .into_iter()
                .map(|slot| describe_recipient(shared, path, slot)),
        )
    };
    shared.record_paths(kind, count - unfinished.len(), undecided, failed.flat_map(describe));
}

fn limits(shared: &Shared, patience: Duration) -> Limits {
    Limits {
        patience: patience.max(3 * shared.timeout),
        deadline: shared.engine.clock.now().plus(CHECK_TIMEOUT),
        in_flight: IN_FLIGHT_MAX,
    }
}

/// Describes a recipient that the markers of `path` did not reach.
fn describe_recipient(shared: &Shared, path: &Path, slot: usize) -> BrokenPath {
    let population = &shared.population;
    let node = |slot| shared.node_name(shared.node_of(slot)).map(str::to_owned);
    let (member, (user, device)) = (&population.members[slot], population.identity(slot));
    BrokenPath {
        inbox: population.inboxes[member.inbox].log.clone(),
        user,
        device,
        from: node(path.sender),
        to: node(slot).filter(|_| member.group.len() == 1),
        error: path.error.clone().unwrap_or_default(),
        is_refused: !path.is_acknowledged,
    }
}
