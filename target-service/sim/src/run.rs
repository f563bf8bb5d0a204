//! Runs one simulation, from seed to verdict.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::Rc,
    time::Duration,
};

use chat_node::{Call, ClientApi as _, NodeHandle, Protocols, Reason};
use chat_state::{chat::ids, env::Streams, placement};
use firedrill_proto::chat::v1::{
    AuditRequest, Caller as WireCaller, ContactsRequest, DigestRequest, FenceRequest, HistoryRequest, Member,
    OpenRequest, SendRequest, StatusRequest, StoredMessage,
};
use tokio::{
    task::{JoinSet, LocalSet, spawn_local},
    time::{Instant, timeout},
};

use crate::{
    Violation, checker,
    client::{AttemptError, Caller, EPOCH, Home, World},
    cluster::{self, Cluster},
    group_workload, groups,
    matrix_cell::{self, CellResult},
    nemesis::{Action, schedule},
    net::Network,
    operation_matrix,
    options::SimOptions,
    ownership::OwnershipChecker,
    raft_safety::RaftSafetyChecker,
    records::{FinalLists, Histories, Records, body},
    trace::Trace,
    user::run_user,
};

/// Deadline for convergence after all faults have healed.
const LIVENESS_TIMEOUT: Duration = Duration::from_secs(30);

/// How long the load continues after the faults have healed.
const LOAD_AFTER_HEAL: Duration = Duration::from_secs(2);
/// The same for a matrix run, which has already had load during the operation.
const MATRIX_LOAD_AFTER_HEAL: Duration = Duration::from_millis(500);

/// Interval between polls of the replicas' digests.
const DIGEST_INTERVAL: Duration = Duration::from_millis(500);
/// Shorter interval for matrix runs. There are many of them, and their cost is proportional to simulated time.
const MATRIX_DIGEST_INTERVAL: Duration = Duration::from_millis(100);

/// Result of a simulation.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// Violations found. Empty if the run passed.
    pub violations: Vec<Violation>,
    /// Sends that were acknowledged.
    pub acknowledged: usize,
    /// Deliveries that devices received.
    pub delivered: usize,
    /// Group changes that were acknowledged.
    pub changes: usize,
    /// Stream entries other than messages that devices received.
    pub notices: u64,
    /// Number of `Open` responses: (linearizable, possibly stale).
    pub opens: (u64, u64),
    /// Number of stale route refusals: (client's epoch older, client's epoch newer).
    pub stale_routes: (u64, u64),
    /// Number of node starts with protocol version 1 and with version 2.
    pub boots: (u64, u64),
    /// Terms that had a leader, over all shards.
    pub elections: usize,
    /// Result of the cell's operation, in a matrix run.
    pub cell_result: Option<CellResult>,
    /// Faults that took effect, by kind.
    pub fault_counts: BTreeMap<&'static str, u64>,
    /// Virtual time from the end of the faults to convergence.
    pub converged: Option<Duration>,
    /// The trace's digest, event count and, if kept, lines.
    pub trace: (u64, u64, Vec<String>),
}

/// Runs one simulation to completion on the calling thread, in virtual time.
///
/// # Errors
/// Fails if the runtime cannot be created.
pub fn simulate(options: &SimOptions) -> std::io::Result<Outcome> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()?;
    Ok(LocalSet::new().block_on(&runtime, run(options)))
}

async fn run(options: &SimOptions) -> Outcome {
    let streams = Streams::new(options.seed);
    let start = Instant::now();
    let clock = cluster::clock(start, 0);
    let trace = Trace::new(clock.clone(), options.keep_lines);
    let net = Network::new(
        streams.stream("network"),
        clock.clone(),
        trace.clone(),
        options.thread_rng,
        OwnershipChecker::new(cluster::initial_map(options), options.nodes),
    );
    let world = World {
        net: net.clone(),
        clock: clock.clone(),
        trace: trace.clone(),
        records: Rc::new(RefCell::new(Records::new(options.group_max))),
        users: Rc::default(),
        phones: (0..options.users).map(|number| phone(options, number)).collect(),
        groups: Rc::default(),
        filler_members: Rc::new(RefCell::new(filler_members(options.group_max))),
        readers: Rc::default(),
        load_running: Rc::new(Cell::new(true)),
        mark_all_read: Rc::new(Cell::new(options.cell.is_some())),
        nodes: options.nodes,
        shards: options.shards,
        small_limits: options.small_limits,
    };
    let cluster = Cluster::new(world.clone(), start, options, streams);
    spawn_local(net.clone().run());
    cluster.start_all();
    let digests = Rc::new(RefCell::new(Digests::default()));
    let digest_interval = match options.cell {
        Some(_) => MATRIX_DIGEST_INTERVAL,
        None => DIGEST_INTERVAL,
    };
    spawn_local(watch_digests(world.clone(), Rc::clone(&digests), digest_interval));
    let mut users = JoinSet::new();
    for number in 0..options.users {
        users.spawn_local(run_user(world.clone(), number, streams));
    }

    // Safety phase: inject faults under load.
    let mut nemesis = streams.stream("nemesis");
    let mut cell_result = None;
    if let Some(cell) = options.cell {
        cell_result = Some(operation_matrix::run_cell(cell, &world, &cluster, &mut nemesis).await);
    } else {
        for step in schedule(&mut nemesis, options.nodes, options.shards, options.faults) {
            clock.sleep_until(step.at).await;
            cluster.act(&step.act);
        }
    }
    if let (Some(cell), Some(CellResult { ended: None, .. })) = (options.cell, cell_result) {
        let map = net.owners(|owners| owners.map().clone());
        let what = format!(
            "{cell} did not start or did not finish: {:?} {:?}",
            map.migrations,
            map.operations.last()
        );
        world.violation("operations end", what);
    }
    // Liveness phase: heal everything, then require convergence.
    trace.event(format_args!("faults end"));
    cluster.heal();
    let healed = clock.now();
    clock
        .sleep(if cell_result.is_some() {
            MATRIX_LOAD_AFTER_HEAL
        } else {
            LOAD_AFTER_HEAL
        })
        .await;
    world.load_running.set(false);
    let mut histories = Histories::new();
    let mut caller = Caller::new(world.clone(), streams.stream("judge"));
    let mut stage = "all sends complete";
    let converge = async {
        while users.join_next().await.is_some() {}
        if options.cell.is_some() {
            stage = "retried sends are deduplicated";
            retry_first_sends(&mut caller, &world).await;
        }
        stage = "conversations are read";
        histories = read_all(&mut caller, &world).await;
        stage = "all pending messages are delivered";
        wait_for_deliveries(&world, &histories).await;
        stage = "receipts reach their home shards";
        wait_for_receipts(&mut caller, &world).await;
        stage = "lists are read and contacts are resolved";
        read_lists(&mut caller, &world).await;
        stage = "sessions are fenced";
        // Fencing also ends the sessions' streams, so stop the readers first.
        world.readers.borrow_mut().abort_all();
        fence(&mut caller, &world).await;
        stage = "conversations are read again";
        histories = read_all(&mut caller, &world).await;
        stage = "replicas agree";
        digests.borrow_mut().last.clear();
        while !digests.borrow().agree(&world) {
            clock.sleep(digest_interval).await;
        }
        stage = "every shard activates protocol version 2";
        while !all_shards_upgraded(&world).await {
            clock.sleep(digest_interval).await;
        }
        stage = "nodes stop";
        if options.cell.is_some() {
            // Faster than stopping the nodes one by one, and the disks must be consistent either way.
            return cluster.act(&Action::PowerLossAll);
        }
        // Stop one node at a time, so that leadership can be transferred.
        for id in 1..=options.nodes {
            cluster.stop_permanently(id);
            while !cluster.is_down(id) {
                clock.sleep(Duration::from_millis(20)).await;
            }
        }
    };
    let converged = timeout(LIVENESS_TIMEOUT, converge)
        .await
        .ok()
        .map(|()| clock.now() - healed);
    if converged.is_some() {
        cluster.check_disks();
    } else {
        let what = format!("{LIVENESS_TIMEOUT:?} after the faults ended, still waiting until {stage}");
        world.violation("liveness", what);
    }
    let syncs = cluster.syncs();
    trace.event(format_args!("finished after {syncs} syncs"));

    let records = world.records.borrow();
    let mut violations = net.raft_safety(|ledger| ledger.violations().to_vec());
    net.owners(|owners| violations.extend_from_slice(owners.violations()));
    violations.extend_from_slice(records.violations());
    violations.extend_from_slice(&digests.borrow().violations);
    // The final read is either complete or empty.
    if !histories.is_empty() {
        violations.extend(checker::check_all(&records, &histories));
    }
    Outcome {
        violations,
        changes: records
            .changes
            .values()
            .filter(|change| change.position.is_some())
            .count(),
        notices: records.notices(),
        opens: records.opens,
        stale_routes: records.stale_routes,
        boots: cluster.boots(),
        acknowledged: records.acknowledged_sends(),
        delivered: records.deliveries(),
        elections: net.raft_safety(|ledger: &mut RaftSafetyChecker| ledger.elections()),
        cell_result,
        fault_counts: cluster.fault_counts(),
        converged,
        trace: trace.finish(),
    }
}

/// Returns the phone number of a user.
fn phone(options: &SimOptions, number: u32) -> String {
    match options.cell {
        Some(_) => matrix_cell::phone(number),
        None => format!("10000{number:03}"),
    }
}

/// Returns nonexistent accounts that, with the creator, fill a group to one below `max`.
fn filler_members(max: u64) -> Vec<u64> {
    let buckets = 0..u16::MAX;
    let users = buckets
        .zip(1..max.saturating_sub(1))
        .map(|(bucket, n)| ids::user_id(bucket, 1_000_000 + n));
    users.collect()
}

/// Retries the first acknowledged send of each conversation, as if its response had been lost. The current home shard
/// must deduplicate it.
async fn retry_first_sends(caller: &mut Caller, world: &World) {
    let mut first = BTreeMap::new();
    for (key, sent) in &world.records.borrow().sends {
        if sent.position.is_some() {
            first.entry(sent.conversation(*key)).or_insert((*key, sent.clone()));
        }
    }
    for (conversation, (key, sent)) in first {
        let session = world.records.borrow().sessions[&(key.sender, key.device)].session;
        let request = SendRequest {
            sender: key.sender,
            device: key.device,
            session,
            recipient: sent.recipient,
            client_id: key.client_id,
            body: body(key, sent.addressee()),
            epoch: EPOCH,
            timeout_ms: 0,
            group: sent.group,
        };
        let send = async |node: NodeHandle, call: Call, _: u64| node.send(request.clone(), call).await;
        let answer = caller
            .retry_until_decided(Home::Conversation(conversation), "retried send", send)
            .await;
        let mut records = world.records.borrow_mut();
        match answer {
            Ok(answer) => records.acknowledged(key, answer.conversation, answer.position),
            Err(refusal) => {
                let what = format!("{key:?} was acknowledged, and then refused: {refusal}");
                records.violation("same answer again", what);
            }
        }
    }
}

/// Reads each user's conversations, contacts and view of every group. Polls until all imported contacts are resolved.
async fn read_lists(caller: &mut Caller, world: &World) {
    let devices: Vec<(u64, u64)> = {
        let records = world.records.borrow();
        let second = records
            .sessions
            .iter()
            .filter(|(device, _)| device.1 == group_workload::DEVICE);
        second.map(|(device, opened)| (device.0, opened.session)).collect()
    };
    let groups = world.groups.borrow().clone();
    for (user, session) in devices {
        let caller_id = Some(WireCaller {
            user,
            device: group_workload::DEVICE,
            session,
        });
        let account = ids::owner(user, world.shards);
        let request = OpenRequest {
            caller: caller_id,
            after: 0,
            epoch: EPOCH,
        };
        let sync = async |node: NodeHandle, call: Call, _: u64| node.sync(request, call).await;
        let mut lists = FinalLists {
            threads: caller.retry_until_ok(account, "sync", sync).await.threads,
            ..FinalLists::default()
        };
        loop {
            let request = ContactsRequest {
                caller: caller_id,
                after: String::new(),
                epoch: EPOCH,
            };
            let contacts = async |node: NodeHandle, call: Call, _: u64| node.contacts(request.clone(), call).await;
            lists.contacts = caller.retry_until_ok(account, "contacts", contacts).await.contacts;
            if world
                .records
                .borrow()
                .missing_contacts(user, &lists.contacts)
                .is_empty()
            {
                break;
            }
            world.clock.sleep(Duration::from_millis(100)).await;
        }
        for &group in &groups {
            let request = HistoryRequest {
                conversation: group,
                caller: caller_id,
                epoch: EPOCH,
                ..HistoryRequest::default()
            };
            let history = async |node: NodeHandle, call: Call, _: u64| node.history(request, call).await;
            let page = caller
                .retry_until_decided(Home::Conversation(group), "group history", history)
                .await;
            let seen = page
                .ok()
                .map(|page| page.messages.iter().map(|it| it.position).collect());
            lists.histories.insert(group, seen);
        }
        world.records.borrow_mut().final_lists.insert(user, lists);
    }
}

/// Fences all sessions on all shards, and checks that a later send is refused.
async fn fence(caller: &mut Caller, world: &World) {
    let sessions: Vec<u64> = world.records.borrow().sessions.values().map(|s| s.session).collect();
    for shard in 0..world.shards {
        let request = FenceRequest {
            shard,
            sessions: sessions.clone(),
            epoch: EPOCH,
        };
        let fence = async |node: NodeHandle, call: Call, _: u64| node.fence(request.clone(), call).await;
        caller.retry_until_ok(shard, "fence", fence).await;
    }
    let late = world
        .records
        .borrow()
        .sends
        .iter()
        .rfind(|(_, sent)| sent.group == 0)
        .map(|(key, sent)| (*key, sent.recipient));
    let Some((key, recipient)) = late else { return };
    let Some(opened) = world.records.borrow().sessions.get(&(key.sender, key.device)).copied() else {
        return;
    };
    let home = Home::Conversation(ids::conversation_id(key.sender, recipient));
    loop {
        let request = SendRequest {
            sender: key.sender,
            device: key.device,
            session: opened.session,
            recipient,
            client_id: key.client_id + 1,
            body: bytes::Bytes::from_static(b"too late"),
            epoch: EPOCH,
            timeout_ms: 0,
            group: 0,
        };
        let send = async |node: NodeHandle, call: Call, _: u64| node.send(request, call).await;
        match caller.attempt(world.shard(home), send).await {
            Err(AttemptError::Refused(refusal)) if refusal.reason == Reason::SessionEnded => return,
            Err(_) => world.clock.sleep(Duration::from_millis(30)).await,
            Ok(answer) => {
                let what = format!("a fenced session sent at position {}", answer.position);
                return world.violation("fenced sessions are refused", what);
            }
        }
    }
}

/// Reads every conversation linearizably, page by page.
async fn read_all(caller: &mut Caller, world: &World) -> Histories {
    let mut histories = Histories::new();
    let conversations = world.records.borrow().conversations();
    for conversation in conversations.into_keys() {
        let home = Home::Conversation(conversation);
        let messages = histories.entry(conversation).or_default();
        loop {
            let request = AuditRequest {
                conversation,
                after: messages.last().map_or(0, |m| m.position),
                limit: 50,
                epoch: EPOCH,
            };
            let audit = async |node: NodeHandle, call: Call, _: u64| node.audit(request, call).await;
            let slice = caller.retry_until_ok(home, "audit", audit).await;
            if slice.messages.is_empty() {
                let last = messages.last().map_or(0, |m| m.position);
                if last < slice.last_position {
                    let what = format!(
                        "read of conversation {conversation:x} ended at position {last} of {}",
                        slice.last_position
                    );
                    world.violation("histories are complete", what);
                }
                break;
            }
            messages.extend(slice.messages);
        }
    }
    let groups = world.records.borrow().groups();
    for group in groups {
        let home = Home::Conversation(group);
        let messages = histories.entry(group).or_default();
        // Terminates because the group's history is no longer growing.
        loop {
            let request = AuditRequest {
                conversation: group,
                after: messages.last().map_or(0, |it: &StoredMessage| it.position),
                limit: 100,
                epoch: EPOCH,
            };
            let audit = async |node: NodeHandle, call: Call, _: u64| node.audit(request, call).await;
            let slice = caller.retry_until_ok(home, "audit", audit).await;
            if slice.messages.is_empty() {
                break;
            }
            messages.extend(slice.messages);
        }
    }
    histories
}

/// Waits until the home shard of every direct conversation has all acknowledged receipts.
async fn wait_for_receipts(caller: &mut Caller, world: &World) {
    let direct = world.records.borrow().conversations();
    let receipts = world.records.borrow().acked_receipts.clone();
    for ((conversation, user), (delivered, read)) in receipts {
        // Groups are skipped because they drop the receipts of members who leave.
        while direct.contains_key(&conversation) {
            let request = AuditRequest {
                conversation,
                after: u64::MAX,
                limit: 1,
                epoch: EPOCH,
            };
            let audit = async |node: NodeHandle, call: Call, _: u64| node.audit(request, call).await;
            let members = caller
                .retry_until_ok(Home::Conversation(conversation), "audit", audit)
                .await
                .members;
            let has_receipt = |it: &Member| it.delivered >= delivered && it.read >= read;
            if members.iter().any(|it| it.user == user && has_receipt(it)) {
                break;
            }
            world.clock.sleep(Duration::from_millis(50)).await;
        }
    }
}

/// Waits until every device has received all expected messages.
async fn wait_for_deliveries(world: &World, histories: &Histories) {
    loop {
        let missing = {
            let records = world.records.borrow();
            let memberships = groups::memberships(&records, histories, &mut Vec::new());
            records.sessions.keys().any(|device| {
                let stream = records.streams.get(device);
                let has: std::collections::BTreeSet<_> =
                    stream.into_iter().flatten().map(crate::records::key_of).collect();
                checker::expected_deliveries(&records, histories, &memberships, *device)
                    .iter()
                    .any(|(key, _)| !has.contains(key))
            })
        };
        if !missing {
            return;
        }
        world.clock.sleep(Duration::from_millis(50)).await;
    }
}

/// Returns whether every replica reports that its shard has activated protocol version 2.
async fn all_shards_upgraded(world: &World) -> bool {
    for node in 1..=world.nodes {
        let Some(handle) = world.net.handle(node) else {
            return false;
        };
        let request = handle.status(StatusRequest {}, Call::with_timeout(Duration::from_millis(200)));
        let Ok(status) = request.await else { return false };
        if status.shards.iter().any(|shard| shard.version < Protocols::ALL.most()) {
            return false;
        }
    }
    true
}

/// Checks that all replicas of a shard have the same digest at the same index.
#[derive(Default)]
struct Digests {
    seen: BTreeMap<(u32, u64), (u64, u64)>,
    /// The last (applied, digest) of each (shard, node).
    last: BTreeMap<(u32, u64), (u64, u64)>,
    violations: Vec<Violation>,
}

impl Digests {
    fn record(&mut self, shard: u32, node: u64, applied: u64, digest: u64) {
        self.last.insert((shard, node), (applied, digest));
        let (other, known) = *self.seen.entry((shard, applied)).or_insert((node, digest));
        if known != digest {
            let what =
                format!("shard {shard} at index {applied} is {known:x} on node {other} and {digest:x} on node {node}");
            crate::report(&mut self.violations, "replicas agree", what);
        }
    }

    /// Returns whether all moves have ended, exactly the nodes in the map hold each shard, and all replicas are at the
    /// same index and have applied everything committed.
    fn agree(&self, world: &World) -> bool {
        let map = world.net.owners(|owners| owners.map().clone());
        let quiet = !map.operations.iter().any(placement::is_active)
            && !map.migrations.iter().any(placement::migration_is_active)
            && placement::moving_slots(&map).is_none();
        let others = self
            .last
            .keys()
            .any(|(shard, node)| !placement::holds(&map, *shard, *node));
        quiet
            && !others
            && (0..world.shards).all(|shard| {
                let members = &map.shards[shard as usize].members;
                let mut ends = members.iter().map(|node| self.last.get(&(shard, *node)));
                let first = ends.next().flatten();
                let committed = world.net.raft_safety(|ledger| ledger.committed_index(shard));
                first.is_some_and(|(applied, _)| *applied >= committed) && ends.all(|end| end == first)
            })
    }
}

async fn watch_digests(world: World, digests: Rc<RefCell<Digests>>, interval: Duration) {
    loop {
        world.clock.sleep(interval).await;
        for node in 1..=world.nodes {
            for shard in 0..world.shards {
                let Some(handle) = world.net.handle(node) else { continue };
                let request = handle.digest(DigestRequest { shard }, Call::with_timeout(Duration::from_millis(200)));
                match request.await {
                    Ok(answer) => digests.borrow_mut().record(shard, node, answer.applied, answer.digest),
                    Err(_) => drop(digests.borrow_mut().last.remove(&(shard, node))),
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_diverging_replicas() {
        let mut digests = Digests::default();
        digests.record(0, 1, 5, 77);
        digests.record(0, 2, 4, 78);
        digests.record(1, 2, 5, 79);
        assert!(digests.violations.is_empty());
        digests.record(0, 2, 5, 78);
        assert_eq!(digests.violations.len(), 1);
        assert_eq!(digests.violations[0].check, "replicas agree");
    }
}
