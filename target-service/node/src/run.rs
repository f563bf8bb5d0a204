//! The node's event loop: receive, process, persist, send.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use chat_state::{
    env::{Clock, Disk, Transport},
    placement,
    storage::StorageError,
};
use firedrill_proto::chat::v1::{ShutdownNotice, peer_message::Message};

use crate::{
    admin::{
        backup_state::{BackupDirError, Backups},
        replica_moves::REPORT_TICKS,
    },
    config::{NodeConfig, STOP_TIMEOUT},
    error::NodeError,
    features::clocks::PeerClocks,
    injected_bugs::NodeBugs,
    observer::Observer,
    replication::{
        failover::{Failover, RaftView},
        peer_state::Peers,
        replicas::{Replicas, never_syncs},
        shard::PendingRead,
    },
    serving::{inbox::Inbox, ingress_state::Ingress, proposer::Proposer, routes::PLACEMENT, shard_map::ShardMap},
    snapshots::state::SnapshotTransfers,
    startup::{
        identity::Identity,
        quarantine_marker::Quarantined,
        recover,
        startup_check::{PanicGuard, StartupCheck},
    },
    state::{Node, Stopping},
    telemetry::metrics::Instruments,
};

/// Maximum peer batches and calls read per loop iteration, which bounds the size of one log sync.
const PEER_BATCHES_MAX: usize = 512;
const CALLS_MAX: usize = 1024;

/// Maximum missed ticks replayed after a stall. A node that was frozen must hear from its peers before it times them
/// out.
const LATE_TICKS_MAX: u32 = 5;

/// Ticks between checks for due stream heartbeats. The heartbeats of one check share a linearizable read.
const HEARTBEAT_CHECK_TICKS: u64 = 5;

/// Ticks between runs of periodic maintenance.
const MAINTENANCE_TICKS: u64 = 64;

/// The external dependencies of a node.
pub struct NodeDeps {
    /// The clock. Must be the one passed to [`crate::channel`].
    pub clock: Clock,
    /// The node's disk.
    pub disk: Arc<dyn Disk>,
    /// The backup disk if one is configured, or why it cannot be used. The node serves either way.
    pub backups: Result<Option<Arc<dyn Disk>>, BackupDirError>,
    /// The transport to peers.
    pub transport: Arc<dyn Transport>,
    /// An optional observer.
    pub observer: Option<Arc<dyn Observer>>,
}

/// Runs a node until it is stopped through its handle. No call is answered before recovery from disk is complete.
///
/// # Errors
/// Fails on an invalid configuration or a storage or Raft error. The process must then exit with a nonzero status.
pub async fn run(config: NodeConfig, deps: NodeDeps, mut inbox: Inbox) -> Result<(), NodeError> {
    let clock = deps.clock.clone();
    let _panic_guard = PanicGuard(deps.disk.clone());
    let mut node = Node::open(config, deps)?;
    for id in node.replicas.shards.keys().copied().collect::<Vec<_>>() {
        node.replicas.check_version(id)?;
    }
    node.peers.announce_versions();
    let batch_interval = Duration::from_millis(node.config.timing.batch_ms);
    let mut next_round = Duration::ZERO;
    loop {
        if clock.now() < next_round {
            clock.sleep_until(next_round).await;
        }
        let wake = node.wake_at();
        tokio::select! {
            biased;
            Some(()) = inbox.stop.recv() => node.begin_stop(),
            Some(message) = inbox.peers.recv() => node.on_peer_event(message)?,
            Some(call) = inbox.calls.recv() => node.receive(call, &inbox),
            () = clock.sleep_until(wake) => {}
        }
        next_round = clock.now() + batch_interval;
        for _ in 0..PEER_BATCHES_MAX {
            let Ok(message) = inbox.peers.try_recv() else { break };
            node.on_peer_event(message)?;
        }
        for _ in 0..CALLS_MAX {
            let Ok(call) = inbox.calls.try_recv() else { break };
            node.receive(call, &inbox);
        }
        node.serve(&inbox);
        node.timers()?;
        node.instruments.measure(
            &inbox,
            &node.replicas,
            &node.ingress,
            &node.peers,
            &node.snapshots,
            node.ticks,
        );
        while node.flush()? {
            // Let other tasks run between rounds.
            tokio::task::yield_now().await;
        }
        if node.has_stopped() {
            // Closing takes several syncs. Reject new calls first, so that callers are redirected at once instead of
            // getting an unknown outcome later.
            inbox.calls.close();
            node.drain_admission_queue(&inbox);
            while let Ok(call) = inbox.calls.try_recv() {
                node.call(call, &inbox);
            }
            node.close()?;
            // Dropping the inbox wakes the callers of `stop`.
            return Ok(());
        }
    }
}

impl Node {
    fn open(config: NodeConfig, deps: NodeDeps) -> Result<Self, NodeError> {
        config.check()?;
        let identity = Identity::open(&config, &*deps.disk, &deps.clock)?;
        // These bugs break Raft on purpose, so that a check on the clients' history can be shown to notice.
        let observer = deps.observer.filter(|_| !never_syncs(config.inject_bug));
        observer.iter().for_each(|it| it.started(&identity));
        let mut log = recover::open_log(&config, deps.disk.clone())?;
        let map = recover::open_map(&config, &*deps.disk, &mut log)?;
        let (mut shards, mut quarantined) = (BTreeMap::new(), BTreeMap::new());
        let mut startup_check =
            StartupCheck::begin(&*deps.disk, config.retention.verify_bytes).map_err(StorageError::from)?;
        for id in 0..config.shards {
            if !placement::holds(&map, id, config.node) {
                recover::delete_shard(id, &*deps.disk, &mut log)?;
                continue;
            }
            if let Some(damage) = Quarantined::read(&*deps.disk, id).map_err(StorageError::from)? {
                tracing::error!(
                    shard = id,
                    file = damage.file,
                    at = damage.at,
                    what = damage.what,
                    "still quarantined"
                );
                quarantined.insert(id, damage);
                continue;
            }
            let verify = startup_check.covers(&*deps.disk, id).map_err(StorageError::from)?;
            match recover::open_shard(id, &config, &map, deps.disk.clone(), &mut log, verify) {
                Ok(shard) => drop(shards.insert(id, shard)),
                Err(error) => {
                    let damage = Quarantined::of(id, &error).ok_or(error)?;
                    damage.write(&*deps.disk).map_err(StorageError::from)?;
                    quarantined.insert(id, damage);
                }
            }
        }
        startup_check.end(&*deps.disk).map_err(StorageError::from)?;
        let placement = recover::open_placement_replica(&config, deps.disk.clone(), deps.clock.clone(), &mut log)?;
        if map.version == 0 {
            recover::save_map(&*deps.disk, &map)?;
        }
        let now = deps.clock.now();
        let mut proposer = Proposer::new(&config, deps.clock.clone());
        for shard in shards.values_mut() {
            shard.leaderless_since = Some(now);
            proposer.stamper.observe(shard.machine.counts().time_ms, now);
        }
        tracing::info!(node = config.node, zone = config.zone, shards = shards.len(), "node up");
        let (config, clock) = (Arc::new(config), deps.clock);
        let replicas = Replicas {
            config: config.clone(),
            clock: clock.clone(),
            observer,
            disk: deps.disk,
            log,
            shards,
            placement,
            quarantined,
        };
        let mut node = Self {
            started_ms: clock.wall_ms(),
            ingress: Ingress::new(config.clone(), clock.clone()),
            shard_map: ShardMap::new(config.clone(), map),
            proposer,
            bugs: NodeBugs::new(&replicas),
            replicas,
            peers: Peers::new(config.clone(), clock.clone(), deps.transport),
            clocks: PeerClocks::new(config.clone(), clock.clone()),
            snapshots: SnapshotTransfers::new(config.clone(), clock.clone()),
            backups: Backups::new(config.clone(), clock.clone(), deps.backups),
            instruments: Instruments::default(),
            next_tick: now + config.timing.tick(),
            ticks: 0,
            stopping: None,
            config,
            clock,
        };
        for id in node.replicas.all_mut().map(|(id, ..)| id).collect::<Vec<_>>() {
            node.replicas.observe_sync(id);
        }
        // The placement checkpoint may be newer than the stored map.
        if let Some(newest) = node
            .replicas
            .placement
            .as_ref()
            .map(|placement| placement.machine.map().clone())
        {
            node.adopt_map(newest, now)?;
        }
        node.report();
        Ok(node)
    }

    fn wake_at(&self) -> Duration {
        if self.is_stopping() {
            return self.next_tick;
        }
        let shards = self.replicas.shards.values().map(|shard| &shard.failover);
        let plans = shards.chain(self.replicas.placement.as_ref().map(|placement| &placement.failover));
        let plans = plans.filter_map(Failover::due_at);
        let others = self
            .ingress
            .sms_provider
            .due_at()
            .into_iter()
            .chain(self.ingress.admission.due_at());
        plans.chain(others).fold(self.next_tick, Duration::min)
    }

    fn timers(&mut self) -> Result<(), NodeError> {
        let now = self.clock.now();
        let stopping = self.is_stopping();
        for (shard, replica, failover) in self.replicas.all_mut().filter(|_| !stopping) {
            if failover.due(RaftView::of(replica), now) {
                tracing::info!(shard, term = replica.term(), "leader is gone, campaigning");
                replica.campaign_fast();
            }
        }
        self.issue_code();
        let mut ticks_run = 0;
        while self.next_tick <= now && ticks_run < LATE_TICKS_MAX {
            ticks_run += 1;
            self.next_tick += self.config.timing.tick();
            let ticked = self.tick(now);
            self.quarantine_on_damage(ticked)?;
        }
        if self.next_tick <= now {
            self.next_tick = now + self.config.timing.tick();
        }
        Ok(())
    }

    fn tick(&mut self, now: Duration) -> Result<(), NodeError> {
        self.ticks += 1;
        self.bugs.tick(&self.replicas, self.ticks)?;
        let leaders = self.replicas.leaders();
        let stopping = self.stopping.is_some();
        // A stopping node must not start elections, so only its leaders tick.
        for (_, replica, _) in self.replicas.all_mut().filter(|(_, it, _)| !stopping || it.is_leader()) {
            replica.tick();
        }
        let locations = self.shard_map.locations(leaders);
        let mut comparison_completed = false;
        for (&id, shard) in &mut self.replicas.shards {
            shard.serve_overdue_opens(now);
            shard.poll_transfer(now);
            shard.write_snapshot(now)?;
            shard.step_digests();
            let completed = shard.step_comparison();
            comparison_completed |= completed.map_err(|source| NodeError::Chat { shard: id, source })?;
            if shard.leader_term.is_none() || shard.machine.retired() != 0 {
                continue;
            }
            let chat = |source| NodeError::Chat { shard: id, source };
            shard.streams.resume(&shard.machine).map_err(chat)?;
            if self.ticks.is_multiple_of(HEARTBEAT_CHECK_TICKS) {
                for (device, session) in shard.streams.heartbeats_due(now) {
                    shard.read(PendingRead::Heartbeat(device, session));
                }
            }
            for to in shard.outbox.overdue(now) {
                shard
                    .outbox
                    .pump(to, &shard.machine, &locations, &mut self.peers.net, now)
                    .map_err(chat)?;
            }
            shard.begin_generation(|| self.proposer.begin_generation());
            shard.trim(now, |command| self.proposer.command(command));
        }
        if !stopping {
            self.drive_features(now)?;
            self.drive_moves(self.ticks, now);
            self.drive_slots(now)?;
            self.drive_cluster()?;
            self.replicas
                .drive_leaders(self.ticks, &self.shard_map, &mut self.peers);
            if let Some(placement) = self.replicas.placement.as_mut() {
                placement.drive(now);
            }
        }
        if self.ticks.is_multiple_of(REPORT_TICKS) {
            self.replicas.push_map(false, &mut self.peers);
        }
        let refresh_map = self.shard_map.refresh_needed.take();
        if refresh_map || comparison_completed || self.ticks.is_multiple_of(MAINTENANCE_TICKS) {
            self.report();
        }
        self.snapshots
            .drive(&mut self.replicas, &self.shard_map, &mut self.peers)?;
        self.backups.step(&self.shard_map);
        if self.ticks.is_multiple_of(MAINTENANCE_TICKS) {
            self.run_maintenance();
            let relieved = self.replicas.compact_log(true, &self.snapshots);
            self.quarantine_on_damage(relieved)?;
        }
        self.transfer_leaderships(now);
        Ok(())
    }

    fn run_maintenance(&mut self) {
        for shard in self.replicas.shards.values_mut() {
            shard.sweep_reads();
            shard.retire_snapshots();
        }
        if let Some(placement) = &mut self.replicas.placement {
            placement.replica.retire_snapshot();
        }
        self.snapshots.sweep();
        self.peers.announce_versions();
        self.replicas.upgrade_shards(&self.peers, &mut self.proposer);
    }

    /// Starts a graceful stop. Repeated calls have no effect.
    fn begin_stop(&mut self) {
        if self.is_stopping() {
            return;
        }
        let now = self.clock.now();
        let until = now + STOP_TIMEOUT;
        tracing::info!("stopping");
        let tried = BTreeMap::new();
        self.stopping = Some(Stopping { until, tried });
        for peer in self.config.others() {
            let notice = ShutdownNotice {
                stopping: true,
                ..ShutdownNotice::default()
            };
            self.peers.net.send(peer, 0, Message::ShutdownNotice(notice));
        }
        self.transfer_leaderships(now);
    }

    /// Records that a peer is stopping, which excludes it as a transfer target for [`STOP_TIMEOUT`].
    pub(crate) fn on_peer_stopping(&mut self, peer: u64) {
        let now = self.clock.now();
        let until = now + STOP_TIMEOUT;
        self.peers.stopping.insert(peer, until);
        self.transfer_leaderships(now);
    }

    pub(crate) const fn is_stopping(&self) -> bool {
        self.stopping.is_some()
    }

    /// Transfers this node's leaderships during a stop. Tries each other voter once, except those that are stopping
    /// too.
    fn transfer_leaderships(&mut self, now: Duration) {
        if !self.is_stopping() {
            return;
        }
        let stopping_peers = self.peers.stopping();
        let Some(stopping) = &mut self.stopping else {
            return;
        };
        let mut left = 0;
        let shards = self
            .replicas
            .shards
            .iter_mut()
            .map(|(id, shard)| (*id, &mut shard.replica));
        let placement = self
            .replicas
            .placement
            .as_mut()
            .map(|placement| (PLACEMENT, &mut placement.replica));
        for (id, replica) in shards.chain(placement).filter(|(_, replica)| replica.is_leader()) {
            let target = replica.transfer_target();
            if target.is_some_and(|to| stopping_peers.contains(&to)) {
                replica.abort_transfer();
            } else if target.is_some() {
                left += 1;
                continue;
            }
            let tried = stopping.tried.entry(id).or_default();
            let avoid = tried.union(&stopping_peers).copied().collect();
            if let Ok(to) = replica.transfer(0, &avoid) {
                tried.insert(to);
                left += 1;
            }
        }
        // Held calls must be answered before the node stops.
        left += self
            .replicas
            .shards
            .values()
            .filter(|shard| shard.transfer.has_waiters())
            .count();
        if left == 0 {
            stopping.until = now;
        }
    }

    fn has_stopped(&self) -> bool {
        let now = self.clock.now();
        self.stopping.as_ref().is_some_and(|stopping| stopping.until <= now)
    }

    /// Sends `ShutdownNotice` for the groups that this node still leads, and persists everything.
    fn close(&mut self) -> Result<(), NodeError> {
        let led = self.replicas.all_mut().filter(|(_, replica, _)| replica.is_leader());
        let led: Vec<_> = led
            .map(|(id, replica, _)| (id, replica.term(), replica.voters()))
            .collect();
        for (id, term, voters) in led {
            for peer in voters.into_iter().filter(|peer| *peer != self.config.node) {
                let shutdown_notice = ShutdownNotice {
                    term,
                    ..ShutdownNotice::default()
                };
                self.peers.net.send(peer, id, Message::ShutdownNotice(shutdown_notice));
            }
        }
        self.peers.flush();
        self.replicas.log.sync()?;
        for id in self
            .replicas
            .shards
            .keys()
            .copied()
            .chain([PLACEMENT])
            .collect::<Vec<_>>()
        {
            let done = self
                .replicas
                .checkpoint(id, self.config.retention.keep_behind, &self.snapshots);
            self.quarantine_on_damage(done)?;
        }
        self.replicas.log.sync()?;
        tracing::info!(node = self.config.node, "node down");
        Ok(())
    }
}
