//! Samples a node's state into its metrics.

use opentelemetry::KeyValue;

use crate::{
    serving::{inbox::Inbox, routes::PLACEMENT},
    state::Node,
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

impl Node {
    /// Samples the metrics every `SAMPLE_TICKS` ticks.
    pub(crate) fn measure(&mut self, inbox: &Inbox) {
        if self.ticks < self.instruments.sampled_at_tick + SAMPLE_TICKS {
            return;
        }
        self.instruments.sampled_at_tick = self.ticks;
        self.measure_queues(inbox);
        self.measure_refusals(inbox);
        self.measure_shards();
        let to = &self.instruments;
        to.wait.record(self.admission.work().as_secs_f64(), &[]);
        to.log.record(self.log.stats().bytes, &[]);
        to.quarantined.record(self.quarantined.len() as u64, &[]);
        for (direction, count) in [("out", self.outgoing.len()), ("in", self.incoming.len())] {
            to.snapshots
                .record(count as u64, &[KeyValue::new("chat.direction", direction)]);
        }
    }

    fn measure_queues(&self, inbox: &Inbox) {
        let to = &self.instruments;
        let shards = || self.shards.values();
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
            to.depth.record(depth, &queue_attributes(queue));
        }
        for (class, _, waiting) in self.admission.counts() {
            to.depth
                .record(waiting as u64, &queue_attributes(format!("gate.{}", class.as_str())));
        }
        to.bytes
            .record(inbox.peer_budget.used() as u64, &queue_attributes("peers"));
        to.sessions
            .record(shards().map(|shard| shard.streams.len() as u64).sum(), &[]);
    }

    fn measure_refusals(&mut self, inbox: &Inbox) {
        let counts: Vec<_> = self
            .admission
            .counts()
            .map(|(class, count, _)| (class, count))
            .collect();
        let to = &mut self.instruments;
        for (class, count) in counts {
            for (reason, now) in [("shed", count.shed), ("expired", count.expired)] {
                let increase = to.delta((class.as_str(), reason), now);
                let labels = [
                    KeyValue::new("chat.class", class.as_str()),
                    KeyValue::new("chat.reason", reason),
                ];
                to.refusals.add(increase, &labels);
            }
        }
        let increase = to.delta(("peers", "dropped"), inbox.peers_dropped());
        to.dropped.add(increase, &[]);
        let increase = to.delta(("peers", "malformed"), self.malformed);
        to.malformed.add(increase, &[]);
    }

    fn measure_shards(&self) {
        let to = &self.instruments;
        let shards = self.shards.iter();
        let shards = shards.map(|(id, shard)| (*id, &shard.replica, shard.machine.applied().0));
        let placement = self.placement.iter();
        let placement = placement.map(|it| (PLACEMENT, &it.replica, it.machine.applied().0));
        let mut leads = 0;
        for (id, replica, applied) in shards.chain(placement) {
            let labels = shard_attributes(id);
            to.term.record(replica.term(), &labels);
            to.applied.record(applied, &labels);
            to.committed.record(replica.commit(), &labels);
            to.leader.record(replica.leader(), &labels);
            leads += u64::from(replica.is_leader() && id != PLACEMENT);
        }
        to.leads.record(leads, &[]);
    }
}
