//! Processes the Raft output of all replicas. Their writes share one log sync. Only then are votes and acknowledgements
//! sent, and committed entries applied and answered.

use std::time::Duration;

use chat_state::{
    chat::Committed,
    consensus::{Effects, LateEffects, changes_members},
    placement,
    storage::log::WriteBatch,
};
use firedrill_proto::chat::v1::LogEntry;

use crate::{
    error::NodeError,
    features::calls::ReadContext,
    replication::{peer_state::Peers, replicas::Replicas},
    serving::{routes::PLACEMENT, shard_map::ShardMap},
    startup::recover,
    state::Node,
    telemetry::span,
};

/// Applied placement entries between checkpoints, and entries kept before a checkpoint.
const CHECKPOINT_EVERY: u64 = 64;
const KEEP_BEHIND: u64 = 16;

impl Node {
    /// Runs one round. Returns whether another is needed.
    pub(crate) fn flush(&mut self) -> Result<bool, NodeError> {
        let me = self.peers.net.me();
        for message in self.peers.net.take_local() {
            let handled = self.on_peer_message(me, message);
            self.quarantine_on_damage(handled)?;
        }
        for shard in self.replicas.shards.values_mut() {
            shard.request_read_index();
        }
        let mut rounds = Vec::new();
        for (&id, shard) in self
            .replicas
            .shards
            .iter_mut()
            .filter(|(_, shard)| shard.replica.has_ready())
        {
            let effects = shard
                .replica
                .ready()
                .map_err(|source| NodeError::Replica { shard: id, source })?;
            rounds.push((id, effects));
        }
        if let Some(placement) = self
            .replicas
            .placement
            .as_mut()
            .filter(|placement| placement.replica.has_ready())
        {
            let effects = placement.replica.ready().map_err(|source| NodeError::Replica {
                shard: PLACEMENT,
                source,
            })?;
            rounds.push((PLACEMENT, effects));
        }
        self.persist(&mut rounds)?;
        let mut settled = Vec::with_capacity(rounds.len());
        let mut unsynced = WriteBatch::default();
        for (id, effects) in rounds {
            self.replicas.send_raft(id, effects.persisted_messages, &mut self.peers);
            let Some(replica) = self.replicas.get_mut(id) else {
                continue;
            };
            let late = replica.persisted();
            let late = late.map_err(|source| NodeError::Replica { shard: id, source })?;
            let LateEffects {
                messages,
                hard_state,
                committed,
            } = late;
            self.replicas.send_raft(id, messages, &mut self.peers);
            if let Some(state) = hard_state {
                unsynced.hard_state(id, state);
            }
            if let Some(shard) = self.replicas.shards.get_mut(&id) {
                effects.reads.into_iter().for_each(|read| shard.on_read_confirmed(read));
            }
            let mut entries = effects.committed;
            entries.extend(committed);
            settled.push((id, entries));
        }
        // Send votes and acknowledgements before applying anything.
        self.peers.flush();
        self.replicas.log.append(unsynced)?;
        let now = self.clock.now();
        for (id, entries) in settled {
            let settled = match id {
                PLACEMENT => self.apply_committed_placement(&entries, now),
                id => self.apply_committed(id, entries, now),
            };
            self.quarantine_on_damage(settled)?;
        }
        self.snapshots
            .drive(&mut self.replicas, &self.shard_map, &mut self.peers)?;
        let relieved = self.replicas.compact_log(false, &self.snapshots);
        self.quarantine_on_damage(relieved)?;
        self.peers.flush();
        let more = |shard: &crate::replication::shard::Shard| shard.replica.has_ready() || shard.wants_read();
        let placement = self
            .replicas
            .placement
            .as_ref()
            .is_some_and(|placement| placement.replica.has_ready());
        Ok(self.peers.net.has_local() || placement || self.replicas.shards.values().any(more))
    }

    /// Persists the Raft output. A leader's messages are sent before the sync.
    fn persist(&mut self, rounds: &mut [(u32, Effects)]) -> Result<(), NodeError> {
        let mut batch = WriteBatch::default();
        let mut must_sync = false;
        let mut traced = Vec::new();
        for (id, effects) in &mut *rounds {
            self.replicas
                .send_raft(*id, std::mem::take(&mut effects.messages), &mut self.peers);
            if self.bugs.acks_before_sync() {
                self.replicas
                    .send_raft(*id, std::mem::take(&mut effects.persisted_messages), &mut self.peers);
            }
            if let Some(snapshot) = effects.snapshot.take() {
                let (index, term) = (snapshot.index, snapshot.term);
                // Persist the membership before the state, because the entries that produced it will never arrive.
                let mut members = WriteBatch::default();
                members.conf_state(*id, snapshot.conf_state.clone().unwrap_or_default());
                self.replicas.log.append(members)?;
                self.replicas.sync()?;
                if let Some(placement) = self.replicas.placement.as_mut().filter(|_| *id == PLACEMENT) {
                    let shards = placement.machine.map().shards.len();
                    let restored = placement::Machine::from_snapshot(&snapshot.data, shards);
                    placement.machine = restored.map_err(|source| NodeError::Placement { source })?;
                    recover::save_placement_state(&*self.replicas.disk, &placement.machine)?;
                    placement.checkpointed = index;
                }
                self.backups.shard_lost(*id, "received a snapshot during the backup");
                if let Some(shard) = self.replicas.shards.get_mut(id) {
                    tracing::info!(shard = *id, index, "installing snapshot");
                    shard.replace_state(index, term)?;
                    shard.checkpointed = index;
                    shard.applied_bytes = 0;
                }
                batch.snapshot(*id, index, term, snapshot.conf_state.unwrap_or_default());
            }
            if let Some(shard) = self.replicas.shards.get(id) {
                traced.extend(shard.traces.writes(&effects.entries));
            }
            batch.entries(*id, std::mem::take(&mut effects.entries));
            if let Some(state) = effects.hard_state.take() {
                batch.hard_state(*id, state);
            }
            must_sync |= effects.must_sync;
        }
        // Drop received snapshots that Raft did not install.
        self.replicas
            .shards
            .values_mut()
            .for_each(|shard| shard.staged_snapshot = None);
        self.peers.flush();
        self.replicas.log.append(batch)?;
        if must_sync {
            let before = self.clock.now();
            let traced_since = (!traced.is_empty()).then(span::now);
            self.replicas.sync()?;
            rounds.iter().for_each(|(id, _)| self.replicas.observe_sync(*id));
            let took = self.clock.now().saturating_sub(before);
            self.instruments.record_sync(took);
            if let Some(start) = traced_since {
                let sync = start..span::now();
                traced.iter().for_each(|write| write.record(&sync));
            }
        }
        Ok(())
    }

    /// Applies committed entries, replies to their waiters and starts follow-up work.
    fn apply_committed(&mut self, id: u32, entries: Vec<LogEntry>, now: Duration) -> Result<(), NodeError> {
        let chat = |source| NodeError::Chat { shard: id, source };
        let Some(shard) = self.replicas.shards.get_mut(&id) else {
            return Ok(());
        };
        let mut outboxes = std::collections::BTreeSet::new();
        let mut comparison_started = false;
        let mut retried = Vec::new();
        if !entries.is_empty() {
            let copied = self.backups.follows(id).then(|| entries.clone());
            let mut committed = Vec::with_capacity(entries.len());
            let mut members = None;
            for entry in entries {
                shard.applied_bytes += entry.data.len() as u64;
                let changed = shard.replica.apply_membership(&entry);
                let changed = changed.map_err(|source| NodeError::Replica { shard: id, source })?;
                if let Some(observer) = &self.replicas.observer {
                    observer.applied(id, entry.index, entry.term, &entry.data);
                }
                members = changed.or(members);
                committed.push(match changes_members(&entry) {
                    true => Committed::empty(entry.index, entry.term),
                    false => Committed::decode(entry.index, entry.term, &entry.data).map_err(chat)?,
                });
            }
            if let Some(members) = members {
                // Persist the membership before the state can be checkpointed, because applied entries are not
                // replayed.
                let mut batch = WriteBatch::default();
                batch.conf_state(id, members);
                self.replicas.log.append(batch)?;
                self.replicas.log.sync()?;
            }
            let was_serving = shard.machine.retired() == 0;
            let mut copied = copied;
            // Split the batch so that each comparison sees the state right after its entry.
            for part in committed.split_inclusive(|entry| entry.as_compare_copy().is_some()) {
                let mut applied = shard.machine.apply(part).map_err(chat)?;
                let needs = shard.machine.version();
                if needs > self.config.versions.protocol {
                    let speaks = self.config.versions.protocol;
                    return Err(NodeError::Version {
                        shard: id,
                        needs,
                        speaks,
                    });
                }
                if let Some(copied) = &mut copied {
                    let copied = copied.drain(..part.len()).collect();
                    self.backups.add(&shard.machine, copied, &applied);
                }
                outboxes.append(&mut applied.outboxes);
                retried.extend(shard.continue_traces(part, &applied.outcomes));
                shard.after_apply(applied, &mut self.peers.net, now).map_err(chat)?;
                if let Some((request, proposer)) = part.last().and_then(Committed::as_compare_copy) {
                    comparison_started = true;
                    shard
                        .begin_comparison(self.config.node, request, proposer)
                        .map_err(chat)?;
                }
            }
            if was_serving && shard.machine.retired() != 0 {
                let retired = shard.retired_refusal();
                shard.streams.end_all(&retired);
            }
        }
        shard.replica.applied(shard.machine.applied().0);
        self.proposer.stamper.observe(shard.machine.counts().time_ms, now);
        shard
            .files
            .sync_with(&shard.machine, &*self.replicas.disk)
            .map_err(chat)?;
        let agreed_ms = shard
            .machine
            .has_expiries()
            .then(|| self.clocks.agreed_ms(&shard.replica.voters()))
            .flatten();
        let mut context = ReadContext {
            config: &self.config,
            disk: &*self.replicas.disk,
            net: &mut self.peers.net,
            agreed_ms,
        };
        shard
            .serve_reads(now, agreed_ms, |shard, caller, read, to| {
                context.serve(shard, caller, read, to)
            })
            .map_err(chat)?;
        if shard.replica.wants_snapshot() {
            shard.start_snapshot(&*self.replicas.disk, now)?;
        }
        let changed = shard.observe(now).map_err(chat)?;
        if shard.leader_term.is_some() {
            if changed {
                // Resume the outboxes left by earlier leaders.
                let left = shard.machine.outbox_shards().map_err(chat)?;
                outboxes.extend(left.iter().map(|outbox| outbox.to_shard));
            }
            self.replicas
                .pump_outboxes(id, outboxes, now, &self.shard_map, &mut self.peers)?;
        }
        // The outbox may have forwarded these before the retry. Its recipients' shards are not known here.
        for (message, retry) in retried {
            for shard in self.replicas.shards.values_mut() {
                shard.streams.traces.insert(message, retry);
            }
        }
        if self.replicas.checkpoint_is_due(id) {
            self.replicas
                .checkpoint(id, self.config.retention.keep_behind, &self.snapshots)?;
        }
        if comparison_started {
            // The digest of a small state is already complete.
            self.report();
        }
        Ok(())
    }

    /// Like [`Node::apply_committed`], for the placement group. Adopts a new map and pushes it to all nodes.
    fn apply_committed_placement(&mut self, entries: &[LogEntry], now: Duration) -> Result<(), NodeError> {
        let Some(placement) = &mut self.replicas.placement else {
            return Ok(());
        };
        if let Some(observer) = &self.replicas.observer {
            for entry in entries {
                observer.applied(PLACEMENT, entry.index, entry.term, &entry.data);
            }
        }
        placement.apply(entries).map_err(|source| NodeError::Replica {
            shard: PLACEMENT,
            source,
        })?;
        let (index, term) = placement.machine.applied();
        placement.replica.applied(index);
        if placement.replica.wants_snapshot() {
            placement
                .replica
                .offer_snapshot(index, term, placement.machine.snapshot());
        }
        let changed = placement.observe();
        let map = placement.machine.map().clone();
        let is_newer = map.version > self.shard_map.map.version;
        if index >= placement.checkpointed + CHECKPOINT_EVERY {
            self.replicas.checkpoint(PLACEMENT, KEEP_BEHIND, &self.snapshots)?;
        }
        self.adopt_map(map, now)?;
        if is_newer || changed {
            self.replicas.push_map(true, &mut self.peers);
        }
        Ok(())
    }
}

impl Replicas {
    fn pump_outboxes(
        &mut self,
        id: u32,
        outboxes: std::collections::BTreeSet<u32>,
        now: Duration,
        shard_map: &ShardMap,
        peers: &mut Peers,
    ) -> Result<(), NodeError> {
        if outboxes.is_empty() || self.shards.get(&id).is_some_and(|shard| shard.machine.retired() != 0) {
            return Ok(());
        }
        let leaders = self.leaders();
        let locations = shard_map.locations(leaders);
        if let Some(shard) = self.shards.get_mut(&id) {
            for to in outboxes {
                let pumped = shard.outbox.pump(to, &shard.machine, &locations, &mut peers.net, now);
                pumped.map_err(|source| NodeError::Chat { shard: id, source })?;
            }
        }
        Ok(())
    }
}
