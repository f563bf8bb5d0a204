//! Lifecycle of the simulated nodes: start, stop, crash, power loss and fault application.

use std::{
    cell::RefCell,
    collections::BTreeMap,
    net::{Ipv4Addr, SocketAddr},
    rc::Rc,
    sync::Arc,
};

use chat_node as node;
use chat_node::{ClientApi as _, NodeConfig, NodeDeps, NodeError, PLACEMENT, Retention, Versions};
use chat_state::{
    env::{Clock, Disk, SimDisk, Streams, WallClock},
    placement,
    storage::log::{Log, LogOptions},
};
use firedrill_proto::chat::v1::{AbortOperationRequest, MoveReplicaRequest, PlacementMap, TransferLeaderRequest};
use rand::RngExt as _;
use rand_chacha::ChaCha8Rng;
use tokio::{
    task::{AbortHandle, JoinError},
    time::Instant,
};

use crate::{
    SimOptions,
    client::World,
    nemesis::{Action, Victim},
    raft_safety,
};

/// A wall clock that follows virtual time with a constant offset.
struct SimWall {
    start: Instant,
    offset_ms: u64,
}

impl WallClock for SimWall {
    fn now_ms(&self) -> u64 {
        u64::try_from(self.start.elapsed().as_millis())
            .unwrap_or(u64::MAX)
            .saturating_add(self.offset_ms)
    }
}

/// Error text of an injected sync failure.
const SYNC_FAILED: &str = "the device reported a write error";
/// Error text of a disk that lost power.
const POWER_CUT: &str = "the machine went down";

/// Arbitrary wall-clock time at which every simulation starts.
const EPOCH_MS: u64 = 1_700_000_000_000;

/// Returns a clock that is skewed by `offset_ms`.
pub(crate) fn clock(start: Instant, offset_ms: u64) -> Clock {
    Clock::new(Arc::new(SimWall {
        start,
        offset_ms: EPOCH_MS + offset_ms,
    }))
}

/// Returns the initial placement map, as the nodes compute it.
pub(crate) fn initial_map(options: &SimOptions) -> PlacementMap {
    let nodes: Vec<u64> = (1..=options.nodes).collect();
    let members = (0..options.shards as usize).map(|shard| {
        let held = if options.spread { 3 } else { nodes.len() };
        let mut members: Vec<u64> = (0..held).map(|i| nodes[(shard + i) % nodes.len()]).collect();
        members.sort_unstable();
        members
    });
    placement::initial_map(1, &nodes, members)
}

/// All nodes of a simulation. Clones share the same state.
#[derive(Clone)]
pub(crate) struct Cluster {
    inner: Rc<RefCell<Inner>>,
    world: World,
    start: Instant,
    options: SimOptions,
}

struct Inner {
    rng: ChaCha8Rng,
    disks: BTreeMap<u64, SimDisk>,
    running: BTreeMap<u64, Running>,
    boots: u64,
    /// Nodes with an injected disk fault, and the text of the error with which each must exit.
    expected_error: BTreeMap<u64, &'static str>,
    /// Whether to restart a node that exits late because of an earlier fault.
    restart_on_exit: bool,
    /// Whether nodes still start with mixed protocol versions.
    mixed_versions: bool,
    /// Number of starts with protocol version 1 and with version 2.
    versions: (u64, u64),
    /// How many faults of each kind took effect.
    fault_counts: BTreeMap<&'static str, u64>,
}

struct Running {
    boot: u64,
    abort: AbortHandle,
}

impl Inner {
    /// Chooses the protocol version for a node's next start. Finalization stays off while versions are mixed, because
    /// any node may be downgraded.
    fn choose_version(&mut self) -> Versions {
        let protocol = match self.mixed_versions {
            true => self.rng.random_range(1..=2),
            false => 2,
        };
        self.versions.0 += u64::from(protocol == 1);
        self.versions.1 += u64::from(protocol == 2);
        Versions {
            protocol,
            finalize: !self.mixed_versions,
            ..Versions::default()
        }
    }
}

impl Cluster {
    pub(crate) fn new(world: World, start: Instant, options: &SimOptions, streams: Streams) -> Self {
        let disks = (1..=options.nodes).map(|id| (id, SimDisk::new()));
        let inner = Inner {
            rng: streams.stream("cluster"),
            disks: disks.collect(),
            running: BTreeMap::new(),
            boots: 0,
            expected_error: BTreeMap::new(),
            restart_on_exit: false,
            mixed_versions: options.mixed_versions,
            versions: (0, 0),
            fault_counts: BTreeMap::new(),
        };
        if options.lying_disks {
            for disk in inner.disks.values() {
                disk.set_ignore_fsync(Some("log"));
            }
        }
        Self {
            inner: Rc::new(RefCell::new(inner)),
            world,
            start,
            options: options.clone(),
        }
    }

    /// Starts every node that is down.
    pub(crate) fn start_all(&self) -> u64 {
        (1..=self.options.nodes).filter(|id| self.start(*id)).count() as u64
    }

    /// Starts a node. Returns false if it was already running.
    pub(crate) fn start(&self, id: u64) -> bool {
        let mut inner = self.inner.borrow_mut();
        if inner.running.contains_key(&id) {
            return false;
        }
        inner.boots += 1;
        let boot = inner.boots;
        let disk: Arc<dyn Disk> = Arc::new(inner.disks[&id].attach());
        let clock = clock(self.start, inner.rng.random_range(0..100));
        let mut config = self.config(id, boot);
        config.versions = inner.choose_version();
        let (handle, inbox) = node::channel(&config, clock.clone());
        self.world.net.up(id, handle);
        let parts = NodeDeps {
            clock,
            disk,
            backups: Ok(None),
            transport: self.world.net.transport(id),
            observer: Some(self.world.net.observer()),
            ack_before_sync: self.options.ack_before_sync,
        };
        self.world.trace.event(format_args!("node {id} starts"));
        // This is the node's only task, so aborting it crashes the whole node.
        let task = tokio::task::spawn_local(node::run(config, parts, inbox));
        let abort = task.abort_handle();
        inner.running.insert(id, Running { boot, abort });
        drop(inner);
        let cluster = self.clone();
        tokio::task::spawn_local(async move {
            let ended = task.await;
            cluster.ended(id, boot, ended);
        });
        true
    }

    fn config(&self, id: u64, boot: u64) -> NodeConfig {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, 1));
        let peers = (1..=self.options.nodes).map(|id| (id, address)).collect();
        NodeConfig {
            zone: format!("zone-{id}"),
            initial_members: (1..=self.options.nodes).collect(),
            bootstrap: true,
            everywhere_up_to: if self.options.spread { 0 } else { 5 },
            // Each boot gets different random timeouts.
            seed: self.options.seed ^ boot.rotate_left(32),
            inject_bug: self.options.injected_bug.into(),
            // Small limits, so that checkpoints, rotation, purging and snapshots all happen within seconds.
            retention: Retention {
                checkpoint_every: 25,
                keep_behind: 15,
                segment_bytes: 8 << 10,
                chunk_bytes: 2 << 10,
                ..Retention::default()
            },
            ..NodeConfig::new(id, peers, [address; 2], "/".into(), self.options.shards)
        }
    }

    /// Handles the exit of a node's task.
    fn ended(&self, id: u64, boot: u64, ended: Result<Result<(), NodeError>, JoinError>) {
        let mut inner = self.inner.borrow_mut();
        let current = inner.running.get(&id).is_some_and(|r| r.boot == boot);
        let what = match &ended {
            Ok(Ok(())) => "stopped".to_owned(),
            Ok(Err(error)) => format!("failed: {error}"),
            Err(join) if join.is_panic() => format!("panicked: {join}"),
            Err(_) => "was killed".to_owned(),
        };
        self.world.trace.event(format_args!("node {id} {what}"));
        let error_text = inner.expected_error.get(&id).copied();
        let expected_error =
            error_text.filter(|error_text| matches!(&ended, Ok(Err(error)) if error.to_string().contains(error_text)));
        if expected_error.is_some() {
            inner.expected_error.remove(&id);
        }
        let panicked = ended.as_ref().is_err_and(JoinError::is_panic);
        // A killed node may report a disk error, which is not a violation.
        if panicked || (current && matches!(ended, Ok(Err(_))) && expected_error.is_none()) {
            self.world
                .violation("nodes end for a reason", format!("node {id} {what}"));
        }
        if current {
            inner.running.remove(&id);
            inner.disks[&id].crash();
            self.world.net.down(id);
            if expected_error == Some(POWER_CUT) {
                self.check_disk(id, &inner.disks[&id]);
            }
        }
        // A node whose power was cut may not exit until after the heal.
        let restart_on_exit =
            current && inner.restart_on_exit && (matches!(ended, Ok(Ok(()))) || expected_error.is_some());
        drop(inner);
        if restart_on_exit {
            self.start(id);
        }
    }

    /// Kills a node, optionally with a power loss. Returns whether it was running.
    fn kill(&self, id: u64, power_loss: bool) -> bool {
        let mut inner = self.inner.borrow_mut();
        let inner = &mut *inner;
        if power_loss {
            inner.disks[&id].power_loss(&mut inner.rng);
            // Clear pending disk faults: a rebooted machine has a new write cache, and the disk is read below.
            inner.disks[&id].disarm();
            inner.expected_error.remove(&id);
        } else {
            inner.disks[&id].crash();
        }
        let running = inner.running.remove(&id);
        if let Some(running) = &running {
            self.world.net.down(id);
            running.abort.abort();
        }
        self.world
            .trace
            .event(format_args!("node {id} dies, power loss: {power_loss}"));
        if power_loss {
            self.check_disk(id, &inner.disks[&id]);
        }
        running.is_some()
    }

    /// Checks a stopped node's durable log against what it acknowledged and what was committed.
    fn check_disk(&self, id: u64, disk: &SimDisk) {
        let disk: Arc<dyn Disk> = Arc::new(disk.attach());
        let mut log = match Log::open(disk, "log", LogOptions::default()) {
            Ok(log) => log,
            Err(error) => {
                return self.world.violation("logs survive", format!("node {id}: {error}"));
            }
        };
        for shard in (0..self.options.shards).chain([PLACEMENT]) {
            let log = log.shard(shard);
            let (hard, members) = log.initial_state();
            // When a replica is removed from a node, only its vote is kept.
            let last = match members.voters.is_empty() {
                true => u64::MAX,
                false => log.last_index(),
            };
            let violation = self.world.net.durability(|p| p.find_violation(id, shard, hard, last));
            if let Some(what) = violation {
                self.world.violation("votes and acks are durable", what);
            }
            let commit = hard.commit;
            for entry in log.entries(log.first_index(), commit + 1, None).unwrap_or_default() {
                let source = format_args!("the disk of node {id}");
                let fingerprint = raft_safety::fingerprint(entry.term, &entry.data);
                self.world
                    .net
                    .raft_safety(|l| l.commit(shard, entry.index, fingerprint, source));
            }
        }
    }

    /// Applies a scheduled action, and counts it if it took effect.
    pub(crate) fn action(&self, action: &Action) {
        self.world.trace.event(format_args!("{action:?}"));
        let nodes = self.options.nodes;
        let took_effect = match action {
            Action::Heal => {
                self.world.net.heal();
                true
            }
            Action::Isolate(victim) => self.cut(*victim, true, true),
            Action::Mute(victim) => self.cut(*victim, true, false),
            Action::Deafen(victim) => self.cut(*victim, false, true),
            Action::CutOneWay(from, to) => {
                self.world.net.cut(*from, *to);
                true
            }
            Action::Split(side) => {
                for a in (1..=nodes).filter(|a| side.contains(a)) {
                    for b in (1..=nodes).filter(|b| !side.contains(b)) {
                        self.world.net.cut(a, b);
                        self.world.net.cut(b, a);
                    }
                }
                !side.is_empty() && side.len() as u64 != nodes
            }
            Action::Degrade(loss, delay) => {
                self.world.net.degrade(*loss, *delay);
                true
            }
            Action::Crash(victim) => self.kill(self.resolve(*victim), false),
            Action::PowerLoss(victim) => self.kill(self.resolve(*victim), true),
            Action::PowerLossAll => (1..=nodes).filter(|id| self.kill(*id, true)).count() > 0,
            Action::FailSync(victim) => {
                let id = self.resolve(*victim);
                let mut inner = self.inner.borrow_mut();
                let fresh = !inner.expected_error.contains_key(&id);
                if fresh {
                    inner.expected_error.insert(id, SYNC_FAILED);
                    inner.disks[&id].fail_next_sync("");
                }
                fresh
            }
            Action::CutPower(victim, calls) => {
                let id = self.resolve(*victim);
                let mut inner = self.inner.borrow_mut();
                let fresh = !inner.expected_error.contains_key(&id);
                if fresh {
                    inner.expected_error.insert(id, POWER_CUT);
                    let rng = Streams::new(inner.rng.random()).stream("cut");
                    inner.disks[&id].cut_power_after(*calls, rng);
                }
                fresh
            }
            Action::Restart => self.start_all() > 0,
            Action::Transfer(shard) => self.transfer(*shard),
            Action::Move(shard, which) => self.move_replica(*shard, *which),
            Action::Stop(victim) => self.stop(self.resolve(*victim)),
        };
        if took_effect {
            *self.inner.borrow_mut().fault_counts.entry(action.kind()).or_default() += 1;
        }
    }

    fn resolve(&self, victim: Victim) -> u64 {
        match victim {
            Victim::Node(id) => id,
            Victim::LeaderOf(shard) => self.world.net.raft_safety(|l| l.leader(shard)).unwrap_or(1),
        }
    }

    fn cut(&self, victim: Victim, out: bool, inward: bool) -> bool {
        let id = self.resolve(victim);
        for other in (1..=self.options.nodes).filter(|other| *other != id) {
            if out {
                self.world.net.cut(id, other);
            }
            if inward {
                self.world.net.cut(other, id);
            }
        }
        true
    }

    fn transfer(&self, shard: u32) -> bool {
        let leader = self.resolve(Victim::LeaderOf(shard));
        let Some(handle) = self.world.net.handle(leader) else {
            return false;
        };
        tokio::task::spawn_local(async move {
            let request = TransferLeaderRequest { shard, to: 0 };
            // The node may no longer be the leader, in which case nothing happens.
            let _ = handle.transfer_leader(request, node::Call::default()).await;
        });
        true
    }

    /// Asks the placement leader to move a replica. If a move is running, may abort it instead.
    fn move_replica(&self, shard: u32, which: u64) -> bool {
        let map = self.world.net.owners(|owners| owners.map().clone());
        let members = &map.shards[shard as usize].members;
        let free = (1..=self.options.nodes).find(|node| !members.contains(node));
        let active_move = placement::active(&map, shard).map(|operation| operation.id);
        let Some(to) = free.filter(|_| active_move.is_none() || which.is_multiple_of(3)) else {
            return false;
        };
        let from = members[usize::try_from(which).unwrap_or(0) % members.len()];
        let (net, nodes) = (self.world.net.clone(), self.options.nodes);
        tokio::task::spawn_local(async move {
            for node in 1..=nodes {
                let Some(handle) = net.handle(node) else { continue };
                // Only the placement leader can accept this, and it may refuse too.
                let call = node::Call::default();
                if let Some(operation) = active_move {
                    let _ = handle.abort_operation(AbortOperationRequest { operation }, call).await;
                } else {
                    let request = MoveReplicaRequest {
                        shard,
                        from,
                        to,
                        dry_run: false,
                    };
                    let _ = handle.move_replica(request, call).await;
                }
            }
        });
        true
    }

    /// Begins a graceful shutdown of a node, without waiting for it.
    fn stop(&self, id: u64) -> bool {
        let Some(handle) = self.world.net.handle(id) else {
            return false;
        };
        tokio::task::spawn_local(async move { handle.stop().await });
        true
    }

    /// Heals all network and disk faults, starts every node, and upgrades all nodes if versions were mixed.
    pub(crate) fn heal(&self) {
        self.world.net.heal();
        let mut inner = self.inner.borrow_mut();
        inner.disks.values().for_each(SimDisk::disarm);
        inner.restart_on_exit = true;
        let upgrade = std::mem::take(&mut inner.mixed_versions);
        let running: Vec<u64> = inner.running.keys().copied().collect();
        drop(inner);
        self.start_all();
        // Each node restarts once it has stopped. Upgrading all at once is the worst case.
        for id in running.into_iter().filter(|_| upgrade) {
            self.stop(id);
        }
    }

    /// Returns the number of node starts with protocol version 1 and with version 2.
    pub(crate) fn boots(&self) -> (u64, u64) {
        self.inner.borrow().versions
    }

    /// Stops a node gracefully without restarting it.
    pub(crate) fn stop_permanently(&self, id: u64) -> bool {
        self.inner.borrow_mut().restart_on_exit = false;
        self.stop(id)
    }

    /// Returns whether a node is down.
    pub(crate) fn is_down(&self, id: u64) -> bool {
        !self.inner.borrow().running.contains_key(&id)
    }

    /// Checks the durable logs of all nodes. They must all be down.
    pub(crate) fn check_disks(&self) {
        for (&id, disk) in &self.inner.borrow().disks {
            self.check_disk(id, disk);
        }
    }

    /// Returns how many faults of each kind took effect.
    pub(crate) fn fault_counts(&self) -> BTreeMap<&'static str, u64> {
        self.inner.borrow().fault_counts.clone()
    }

    /// Returns the total number of syncs on all disks.
    pub(crate) fn syncs(&self) -> u64 {
        self.inner.borrow().disks.values().map(SimDisk::syncs).sum()
    }
}
