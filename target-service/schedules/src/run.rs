//! Runs one simulation, from seed to verdict.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::Rc,
    time::Duration,
};

use chat_node::{Call, ClientApi as _, Protocols};
use chat_state::{env::Streams, placement};
use firedrill_proto::chat::v1::{DigestRequest, StatusRequest};
use tokio::{
    task::{JoinSet, LocalSet, spawn_local},
    time::{Instant, timeout},
};

use crate::{
    Violation,
    client::{World, run_user},
    cluster::{self, Cluster},
    nemesis::schedule,
    net::Network,
    options::SimOptions,
    ownership::OwnershipChecker,
    raft_safety::RaftSafetyChecker,
    trace::Trace,
};

/// Deadline for convergence after all faults have healed.
const LIVENESS_TIMEOUT: Duration = Duration::from_secs(30);

/// How long the load continues after the faults have healed.
const LOAD_AFTER_HEAL: Duration = Duration::from_secs(2);

/// Interval between polls of the replicas' digests.
const DIGEST_INTERVAL: Duration = Duration::from_millis(500);

/// Result of a simulation.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// Violations found. Empty if the run passed.
    pub violations: Vec<Violation>,
    /// Sends that were acknowledged.
    pub acknowledged: usize,
    /// Number of node starts with protocol version 1 and with version 2.
    pub boots: (u64, u64),
    /// Terms that had a leader, over all shards.
    pub elections: usize,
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
        violations: Rc::default(),
        users: Rc::default(),
        load_running: Rc::new(Cell::new(true)),
        nodes: options.nodes,
        shards: options.shards,
    };
    let cluster = Cluster::new(world.clone(), start, options, streams);
    spawn_local(net.clone().run());
    cluster.start_all();
    let digests = Rc::new(RefCell::new(Digests::default()));
    spawn_local(watch_digests(world.clone(), Rc::clone(&digests)));
    let mut users = JoinSet::new();
    for number in 0..options.users {
        users.spawn_local(run_user(
            world.clone(),
            number,
            streams.stream(&format!("user {number}")),
        ));
    }

    // Safety phase: inject faults under load.
    let mut nemesis = streams.stream("nemesis");
    for step in schedule(&mut nemesis, options.nodes, options.shards, options.faults) {
        clock.sleep_until(step.at).await;
        cluster.action(&step.action);
    }
    // Liveness phase: heal everything, then require convergence.
    trace.event(format_args!("faults end"));
    cluster.heal();
    let healed = clock.now();
    clock.sleep(LOAD_AFTER_HEAL).await;
    world.load_running.set(false);
    let mut acknowledged = 0;
    let mut stage = "all sends complete";
    let converge = async {
        while let Some(sends) = users.join_next().await {
            acknowledged += sends.unwrap_or_default();
        }
        stage = "replicas agree";
        digests.borrow_mut().last.clear();
        while !digests.borrow().agree(&world) {
            clock.sleep(DIGEST_INTERVAL).await;
        }
        stage = "every shard activates protocol version 2";
        while !all_shards_upgraded(&world).await {
            clock.sleep(DIGEST_INTERVAL).await;
        }
        stage = "nodes stop";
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

    let mut violations = net.raft_safety(|ledger| ledger.violations().to_vec());
    net.owners(|owners| violations.extend_from_slice(owners.violations()));
    violations.extend_from_slice(&world.violations.borrow());
    violations.extend_from_slice(&digests.borrow().violations);
    Outcome {
        violations,
        acknowledged,
        boots: cluster.boots(),
        elections: net.raft_safety(|ledger: &mut RaftSafetyChecker| ledger.elections()),
        fault_counts: cluster.fault_counts(),
        converged,
        trace: trace.finish(),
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

async fn watch_digests(world: World, digests: Rc<RefCell<Digests>>) {
    loop {
        world.clock.sleep(DIGEST_INTERVAL).await;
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
