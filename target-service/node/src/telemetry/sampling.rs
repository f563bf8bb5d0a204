//! Samples a node's state into its metrics.

use opentelemetry::KeyValue;

use crate::{
    replication::{peer_state::Peers, replicas::Replicas},
    serving::{inbox::Inbox, ingress_state::Ingress, routes::PLACEMENT},
    snapshots::state::SnapshotTransfers,
    telemetry::metrics::Instruments,
};

/// Ticks between samples.
const SAMPLE_TICKS: u64 = 32;

/// Returns the attributes that identify a shard.
fn shard_attributes(shard: u32) -> [KeyValue; 1] {
    let name = match shard {
        PLACEMENT => "placement".to_owned(),
        shard => shard.to_string(),
    };
    [KeyValue::new("chat.shard", name)]
}

fn queue_attributes(queue: impl Into<opentelemetry::StringValue>) -> [KeyValue; 1] {
    [KeyValue::new("chat.queue", queue.into())]
}

impl Instruments {
    /// Samples the metrics every `SAMPLE_TICKS` ticks.
    pub(crate) fn measure(
        &mut self,
        inbox: &Inbox,
        replicas: &Replicas,
        ingress: &Ingress,
        peers: &Peers,
        snapshots: &SnapshotTransfers,
        ticks: u64,
    ) {
        if ticks < self.sampled_at_tick + SAMPLE_TICKS {
            return;
        }
        self.sampled_at_tick = ticks;
        self.measure_queues(inbox, replicas, ingress);
        self.measure_refusals(inbox, ingress, peers);
        self.measure_shards(replicas);
        self.wait.record(ingress.admission.work().as_secs_f64(), &[]);
        self.log.record(replicas.log.stats().bytes, &[]);
        self.quarantined.record(replicas.quarantined.len() as u64, &[]);
        for (direction, count) in [("out", snapshots.outgoing.len()), ("in", snapshots.incoming.len())] {
            self.snapshots
                .record(count as u64, &[KeyValue::new("chat.direction", direction)]);
        }
    }

    fn measure_queues(&self, inbox: &Inbox, replicas: &Replicas, ingress: &Ingress) {
        let shards = || replicas.shards.values();
        let counts = || shards().map(|shard| shard.machine.counts());
        let queues = [
            ("inbox", inbox.calls.len() as u64),
            ("peers", inbox.peers.len() as u64),
            ("proposals", shards().map(|shard| shard.pending.len() as u64).sum()),
            ("reads", shards().map(|shard| shard.reads() as u64).sum()),
            ("outbox", counts().map(|counts| counts.outbox_backlog).sum()),
            ("deliveries", counts().map(|counts| counts.delivery_backlog).sum()),
        ];
        for (queue, depth) in queues {
            self.depth.record(depth, &queue_attributes(queue));
        }
        for (class, _, waiting) in ingress.admission.counts() {
            self.depth
                .record(waiting as u64, &queue_attributes(format!("gate.{}", class.as_str())));
        }
        self.bytes
            .record(inbox.peer_budget.used() as u64, &queue_attributes("peers"));
        self.sessions
            .record(shards().map(|shard| shard.streams.len() as u64).sum(), &[]);
    }

    fn measure_refusals(&mut self, inbox: &Inbox, ingress: &Ingress, peers: &Peers) {
        let counts: Vec<_> = ingress
            .admission
            .counts()
            .map(|(class, count, _)| (class, count))
            .collect();
        for (class, count) in counts {
            for (reason, now) in [("shed", count.shed), ("expired", count.expired)] {
                let increase = self.delta((class.as_str(), reason), now);
                let labels = [
                    KeyValue::new("chat.class", class.as_str()),
                    KeyValue::new("chat.reason", reason),
                ];
                self.refusals.add(increase, &labels);
            }
        }
        let increase = self.delta(("peers", "dropped"), inbox.peers_dropped());
        self.dropped.add(increase, &[]);
        let increase = self.delta(("peers", "malformed"), peers.malformed);
        self.malformed.add(increase, &[]);
    }

    fn measure_shards(&self, replicas: &Replicas) {
        let shards = replicas.shards.iter();
        let shards = shards.map(|(id, shard)| (*id, &shard.replica, shard.machine.applied().0));
        let placement = replicas.placement.iter();
        let placement = placement.map(|it| (PLACEMENT, &it.replica, it.machine.applied().0));
        let mut leads = 0;
        for (id, replica, applied) in shards.chain(placement) {
            let labels = shard_attributes(id);
            self.term.record(replica.term(), &labels);
            self.applied.record(applied, &labels);
            self.committed.record(replica.commit(), &labels);
            self.leader.record(replica.leader(), &labels);
            leads += u64::from(replica.is_leader() && id != PLACEMENT);
        }
        self.leads.record(leads, &[]);
    }
}
