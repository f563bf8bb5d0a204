//! A node's OpenTelemetry metrics. They are exported over OTLP if the standard environment variables enable it
//! (`process/telemetry.rs`), and discarded otherwise. The node's behaviour does not depend on them.
//!
//! [`METRICS`] is the single definition: the instruments and the table in target-service/docs/metrics.md are generated
//! from it, and a test checks that each metric reaches a collector. Names follow OpenTelemetry conventions where they
//! exist and use `chat.*` otherwise. No metric contains user ids, phone numbers or message bodies.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use opentelemetry::{
    KeyValue,
    metrics::{Counter, Gauge, Histogram, Meter},
};

use crate::{admission::Class, serving::answer::Answer, telemetry::meters};

/// The type of a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A monotonic sum.
    Counter,
    /// A current value.
    Gauge,
    /// A distribution.
    Histogram,
}

impl Kind {
    /// Returns the OpenTelemetry name.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Counter => "counter",
            Self::Gauge => "gauge",
            Self::Histogram => "histogram",
        }
    }
}

/// The definition of one metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Metric {
    /// The metric name.
    pub name: &'static str,
    /// The instrument type.
    pub kind: Kind,
    /// The unit, in UCUM notation.
    pub unit: &'static str,
    /// The attributes of each data point.
    pub attributes: &'static [&'static str],
    /// The description.
    pub about: &'static str,
}

macro_rules! metrics {
    ($($constant:ident: $kind:ident $name:literal, $unit:literal, [$($attribute:literal),*], $about:literal;)+) => {
        $(
            const $constant: Metric = Metric {
                name: $name,
                kind: Kind::$kind,
                unit: $unit,
                attributes: &[$($attribute),*],
                about: $about,
            };
        )+

        /// All metrics of a node.
        pub const METRICS: &[Metric] = &[$($constant),+];
    };
}

metrics! {
    OPERATIONS: Counter "chat.operations", "{operation}", ["chat.operation", "chat.class", "chat.outcome"],
        "Answered calls, by operation, admission class and outcome (`ok` or the refusal reason).";
    DURATION: Histogram "chat.operation.duration", "s", ["chat.operation", "chat.class", "chat.outcome"],
        "Time from a call's arrival at the node to its reply, including queueing. For a stream, the time until \
         it starts.";
    QUEUE_DEPTH: Gauge "chat.queue.depth", "{item}", ["chat.queue"],
        "Queued items: calls and peer batches for the event loop (`inbox`, `peers`), calls in admission \
         control by class (`gate.send` and so on), pending proposals and reads (`proposals`, `reads`), outbox \
         items (`outbox`) and entries for devices (`deliveries`).";
    QUEUE_BYTES: Gauge "chat.queue.bytes", "By", ["chat.queue"],
        "Bytes of peer batches queued for the event loop (`peers`).";
    GATE_WAIT: Gauge "chat.admission.wait", "s", [],
        "Time needed to serve all calls queued in admission control.";
    REFUSALS: Counter "chat.admission.refusals", "{call}", ["chat.class", "chat.reason"],
        "Calls rejected by admission control: `shed` because of overload, or `expired` in the queue.";
    SESSIONS: Gauge "chat.sessions", "{session}", [],
        "Open device streams on the node.";
    TERM: Gauge "chat.raft.term", "{term}", ["chat.shard"],
        "The term of the node's replica of a shard, or of the placement group (`placement`).";
    APPLIED: Gauge "chat.raft.applied", "{entry}", ["chat.shard"],
        "Index of the last entry that the replica has applied.";
    COMMITTED: Gauge "chat.raft.committed", "{entry}", ["chat.shard"],
        "Index of the last entry that the replica knows to be committed.";
    LEADER: Gauge "chat.raft.leader", "{node}", ["chat.shard"],
        "Id of the shard's leader as known to the node, or 0 if unknown.";
    LEADS: Gauge "chat.raft.leads", "{shard}", [],
        "Number of shards that the node leads.";
    FSYNC: Histogram "chat.log.fsync.duration", "s", [],
        "Duration of one log sync, which covers all shards in a loop iteration.";
    LOG_BYTES: Gauge "chat.log.size", "By", [],
        "Size of the log on disk.";
    PEER_DROPPED: Counter "chat.peer.dropped", "{batch}", [],
        "Peer batches dropped because the event loop was behind.";
    MALFORMED: Counter "chat.peer.malformed", "{message}", [],
        "Malformed peer messages.";
    QUARANTINED: Gauge "chat.shards.quarantined", "{shard}", [],
        "Replicas on the node that are quarantined because their state is damaged.";
    SNAPSHOTS: Gauge "chat.snapshots", "{transfer}", ["chat.direction"],
        "Snapshot transfers in progress to followers (`out`) and from leaders (`in`).";
}

/// The metric that nodes and edge processes record for their gRPC calls, in addition to [`METRICS`].
pub const RPC_DURATION: Metric = Metric {
    name: "rpc.server.call.duration",
    kind: Kind::Histogram,
    unit: "s",
    attributes: &["rpc.system.name", "rpc.method", "rpc.status_code", "error.type"],
    about: "Duration of a gRPC call at a node or an edge process. `error.type` is the status code of a failed call.",
};

/// Creates the instrument for [`RPC_DURATION`].
#[must_use]
pub fn rpc_duration() -> Histogram<f64> {
    durations(&meter(), &RPC_DURATION)
}

/// Upper bounds of the duration buckets, in seconds.
const DURATION_BOUNDS: [f64; 16] = [
    0.0005, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.3, 0.5, 1.0, 2.0, 5.0, 10.0, 30.0,
];
/// The class label of operator calls.
const OPERATOR: &str = "operator";

fn meter() -> Meter {
    opentelemetry::global::meter_with_scope(super::span::scope())
}

fn counter(meter: &Meter, metric: &Metric) -> Counter<u64> {
    let built = meter.u64_counter(metric.name);
    built.with_unit(metric.unit).with_description(metric.about).build()
}

fn gauge(meter: &Meter, metric: &Metric) -> Gauge<u64> {
    let built = meter.u64_gauge(metric.name);
    built.with_unit(metric.unit).with_description(metric.about).build()
}

fn durations(meter: &Meter, metric: &Metric) -> Histogram<f64> {
    let built = meter.f64_histogram(metric.name);
    let built = built.with_unit(metric.unit).with_description(metric.about);
    built.with_boundaries(DURATION_BOUNDS.to_vec()).build()
}

/// Call metrics. They are recorded outside the event loop, so they include calls that never reach it.
#[derive(Clone, Debug)]
pub(crate) struct CallMetrics {
    inner: Arc<(Counter<u64>, Histogram<f64>)>,
}

impl Default for CallMetrics {
    fn default() -> Self {
        let meter = meter();
        Self {
            inner: Arc::new((counter(&meter, &OPERATIONS), durations(&meter, &DURATION))),
        }
    }
}

impl CallMetrics {
    /// Records a call that was answered after `took`.
    pub(crate) fn record_call<T>(&self, name: &'static str, class: Option<Class>, answer: &Answer<T>, took: Duration) {
        let outcome = match answer {
            Ok(_) => "ok",
            Err(refusal) => refusal.reason.as_str(),
        };
        let labels = [
            KeyValue::new("chat.operation", name),
            KeyValue::new("chat.class", class.map_or(OPERATOR, Class::as_str)),
            KeyValue::new("chat.outcome", outcome),
        ];
        self.inner.0.add(1, &labels);
        self.inner.1.record(took.as_secs_f64(), &labels);
    }
}

/// The metrics that the event loop records.
pub(crate) struct Instruments {
    pub(super) depth: Gauge<u64>,
    pub(super) bytes: Gauge<u64>,
    pub(super) wait: Gauge<f64>,
    pub(super) refusals: Counter<u64>,
    pub(super) sessions: Gauge<u64>,
    pub(super) term: Gauge<u64>,
    pub(super) applied: Gauge<u64>,
    pub(super) committed: Gauge<u64>,
    pub(super) leader: Gauge<u64>,
    pub(super) leads: Gauge<u64>,
    fsync: Histogram<f64>,
    pub(super) log: Gauge<u64>,
    pub(super) dropped: Counter<u64>,
    pub(super) malformed: Counter<u64>,
    pub(super) quarantined: Gauge<u64>,
    pub(super) snapshots: Gauge<u64>,
    /// The totals already added to the counters.
    reported: BTreeMap<(&'static str, &'static str), u64>,
    pub(super) sampled_at_tick: u64,
    /// Durations of log syncs, for the status.
    pub(crate) sync_times: meters::Histogram,
}

impl Default for Instruments {
    fn default() -> Self {
        let meter = meter();
        let wait = meter.f64_gauge(GATE_WAIT.name).with_unit(GATE_WAIT.unit);
        Self {
            depth: gauge(&meter, &QUEUE_DEPTH),
            bytes: gauge(&meter, &QUEUE_BYTES),
            wait: wait.with_description(GATE_WAIT.about).build(),
            refusals: counter(&meter, &REFUSALS),
            sessions: gauge(&meter, &SESSIONS),
            term: gauge(&meter, &TERM),
            applied: gauge(&meter, &APPLIED),
            committed: gauge(&meter, &COMMITTED),
            leader: gauge(&meter, &LEADER),
            leads: gauge(&meter, &LEADS),
            fsync: durations(&meter, &FSYNC),
            log: gauge(&meter, &LOG_BYTES),
            dropped: counter(&meter, &PEER_DROPPED),
            malformed: counter(&meter, &MALFORMED),
            quarantined: gauge(&meter, &QUARANTINED),
            snapshots: gauge(&meter, &SNAPSHOTS),
            reported: BTreeMap::new(),
            sampled_at_tick: 0,
            sync_times: meters::Histogram::default(),
        }
    }
}

impl Instruments {
    pub(crate) fn record_sync(&mut self, took: Duration) {
        self.sync_times.record(took);
        self.fsync.record(took.as_secs_f64(), &[]);
    }

    /// Returns the increase of a total since it was last reported. `now` is its current value.
    pub(super) fn delta(&mut self, what: (&'static str, &'static str), now: u64) -> u64 {
        let before = self.reported.insert(what, now).unwrap_or_default();
        now.saturating_sub(before)
    }
}

/// Returns the table of metrics in target-service/docs/metrics.md.
#[must_use]
pub fn reference() -> String {
    let mut out = String::from("| name | kind | unit | attributes | meaning |\n|---|---|---|---|---|\n");
    for it in METRICS.iter().chain([&RPC_DURATION]) {
        let attributes: Vec<String> = it.attributes.iter().map(|name| format!("`{name}`")).collect();
        out.push_str(&format!(
            "| `{}` | {} | `{}` | {} | {} |\n",
            it.name,
            it.kind.as_str(),
            it.unit,
            attributes.join(", "),
            it.about
        ));
    }
    out
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, env, fs};

    use super::*;

    #[test]
    fn metrics_reference_is_up_to_date() {
        let file = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/metrics.md");
        let written = fs::read_to_string(file).unwrap();
        let start = written.find("| name | kind |").unwrap();
        let end = start + written[start..].find("\n\n").unwrap() + 1;
        if env::var("METRICS").is_ok_and(|mode| mode == "write") {
            return fs::write(file, [&written[..start], &reference(), &written[end..]].concat()).unwrap();
        }
        assert_eq!(
            written[start..end],
            reference(),
            "regenerate it: METRICS=write cargo test -p chat-node metrics"
        );
    }

    #[test]
    fn names_are_unique_and_prefixed() {
        let names: BTreeSet<_> = METRICS.iter().map(|it| it.name).collect();
        assert_eq!(names.len(), METRICS.len());
        assert!(names.iter().all(|name| name.starts_with("chat.")));
        assert!(METRICS.iter().all(|it| it.about.ends_with('.') && !it.unit.is_empty()));
    }
}
