//! Converts a history to a trace: a root span, a span per phase and per fault, and span events for changes within them.
//!
//! The report's trace file and the live exporter both use this module, so they always agree. Ids are derived from the
//! header, so a workload can refer to the root span before it ends.

use std::collections::BTreeMap;

use xxhash_rust::xxh3::{xxh3_64_with_seed, xxh3_128};

use super::{Event, FaultChange, FaultEvent, Header, NodeStatus, Phase, PhaseEvent, ProcessChange};
use crate::base::Nanos;

/// The ids of a run's trace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TraceIds {
    /// The trace id. Never 0.
    pub trace: u128,
    /// The id of the root span, the parent of all others. Never 0.
    pub root: u64,
}

impl TraceIds {
    /// Derives the ids from a run's header.
    #[must_use]
    pub fn of(header: &Header) -> Self {
        let identity = format!("{}\n{}", header.started, header.plan);
        let trace = xxh3_128(identity.as_bytes()).max(1);
        Self {
            trace,
            root: Self { trace, root: 0 }.span("run"),
        }
    }

    /// Returns the id of the span called `name` in this trace.
    #[must_use]
    pub fn span(&self, name: &str) -> u64 {
        let seed = u64::try_from(self.trace & u128::from(u64::MAX)).unwrap_or(0);
        xxh3_64_with_seed(name.as_bytes(), seed).max(1)
    }

    /// Returns the W3C `traceparent` header that makes a call a child of the root span.
    #[must_use]
    pub fn traceparent(&self) -> String {
        format!("00-{:032x}-{:016x}-01", self.trace, self.root)
    }
}

/// A finished span.
#[derive(Clone, Debug, PartialEq)]
pub struct SpanRecord {
    /// Its id.
    pub id: u64,
    /// Its parent's id; 0 for the root.
    pub parent: u64,
    /// Its name, such as `firedrill.fault kill`.
    pub name: String,
    /// When it began.
    pub start: Nanos,
    /// When it ended.
    pub end: Nanos,
    /// Its attributes, by name.
    pub attributes: BTreeMap<String, String>,
    /// Its events, in time order.
    pub events: Vec<SpanEvent>,
    /// The error, or `None` on success.
    pub error: Option<String>,
}

/// An event within a span.
#[derive(Clone, Debug, PartialEq)]
pub struct SpanEvent {
    /// When it occurred.
    pub at: Nanos,
    /// Its name.
    pub name: String,
    /// Its attributes, by name.
    pub attributes: BTreeMap<String, String>,
}

/// Maximum number of events per span. Further events are counted in `firedrill.events_dropped`.
pub const EVENTS_MAX: usize = 256;

/// Turns events, in order, into finished spans.
#[derive(Clone, Debug)]
pub struct SpanTracker {
    ids: TraceIds,
    root: SpanRecord,
    phase: Option<SpanRecord>,
    faults: BTreeMap<String, SpanRecord>,
    leaders: BTreeMap<String, (String, u64)>,
}

impl SpanTracker {
    /// Creates a tracker for the run with this header.
    #[must_use]
    pub fn new(header: &Header) -> Self {
        let ids = TraceIds::of(header);
        let text = |key: &str| match &header.plan[key] {
            serde_json::Value::String(text) => text.clone(),
            other => other.to_string(),
        };
        let mut root = span(ids.root, 0, "firedrill.run".to_owned(), Nanos(0));
        for key in ["scenario", "seed", "backend"] {
            root.attributes.insert(format!("firedrill.{key}"), text(key));
        }
        Self {
            ids,
            root,
            phase: None,
            faults: BTreeMap::new(),
            leaders: BTreeMap::new(),
        }
    }

    /// Returns the trace's ids.
    #[must_use]
    pub const fn ids(&self) -> TraceIds {
        self.ids
    }

    /// Returns the number of faults in effect according to the events so far.
    #[must_use]
    pub fn faults_active(&self) -> usize {
        self.faults
            .values()
            .filter(|span| span.attributes.get(OUTCOME).is_some_and(|o| o == "installed"))
            .count()
    }

    /// Processes the next event and returns the spans that it ended.
    pub fn on_event(&mut self, event: &Event) -> Vec<SpanRecord> {
        match event {
            Event::Phase(event) => return self.on_phase(event),
            Event::Fault(event) => return self.on_fault(event),
            Event::Observed(sample) => {
                if let Some(status) = &sample.status {
                    self.on_status(sample.at, &sample.system, &sample.node, status);
                }
            }
            Event::Process(event) => {
                let mut attributes = attributes([("node", &event.node), ("system", &event.system)]);
                let (name, asked_for) = match &event.change {
                    ProcessChange::Started => ("process started", None),
                    ProcessChange::Stopped { asked_for } => ("process stopped", Some(asked_for)),
                    ProcessChange::Continued => ("process resumed", None),
                    ProcessChange::Ended { how, asked_for } => {
                        attributes.insert("firedrill.how".to_owned(), how.clone());
                        ("process ended", Some(asked_for))
                    }
                };
                attributes.extend(asked_for.map(|it| ("firedrill.asked_for".to_owned(), it.to_string())));
                add_event(&mut self.root, event.at, name, attributes);
            }
            Event::Harness(event) => {
                let name = format!("harness {:?}", event.kind).to_lowercase();
                add_event(&mut self.root, event.at, &name, attributes([("text", &event.text)]));
            }
            _ => {}
        }
        Vec::new()
    }

    /// Ends all open spans at `at` and returns them. The root span comes last and carries `verdict`.
    pub fn finish(&mut self, at: Nanos, verdict: &str) -> Vec<SpanRecord> {
        let mut ended: Vec<SpanRecord> = std::mem::take(&mut self.faults).into_values().collect();
        for fault in &mut ended {
            fault
                .error
                .get_or_insert_with(|| "not healed when the run ended".to_owned());
        }
        ended.extend(self.phase.take());
        for open in &mut ended {
            open.end = at;
        }
        self.root.end = at;
        self.root
            .attributes
            .insert("test.case.result.status".to_owned(), verdict.to_owned());
        if verdict != "pass" {
            self.root.error = Some(verdict.to_owned());
        }
        ended.push(self.root.clone());
        ended
    }

    fn on_phase(&mut self, event: &PhaseEvent) -> Vec<SpanRecord> {
        let ended = self.phase.take().map(|mut span| {
            span.end = event.at;
            span
        });
        let name = phase_name(event.phase);
        self.phase = Some(span(
            self.ids.span(&format!("phase {name}")),
            self.ids.root,
            format!("firedrill.phase {name}"),
            event.at,
        ));
        ended.into_iter().collect()
    }

    fn on_fault(&mut self, event: &FaultEvent) -> Vec<SpanRecord> {
        let ids = self.ids;
        let open = self.faults.entry(event.id.clone()).or_insert_with(|| {
            let mut open = span(
                ids.span(&format!("fault {}", event.id)),
                ids.root,
                format!("firedrill.fault {}", event.kind),
                event.at,
            );
            open.attributes = attributes([
                ("fault.id", &event.id),
                ("fault.targets", &event.targets.join(",")),
                ("system", &event.system),
            ]);
            open
        });
        let outcome = event.change.label();
        let (at, detail, ends) = match &event.change {
            FaultChange::Requested | FaultChange::HealRequested => (event.at, String::new(), false),
            FaultChange::Installed { effective, evidence } => (*effective, evidence.clone(), false),
            FaultChange::Indeterminate { reason } => (event.at, reason.clone(), false),
            FaultChange::Healed { healed, evidence } => (*healed, evidence.clone(), true),
            FaultChange::Skipped { reason } | FaultChange::HealFailed { reason } => (event.at, reason.clone(), true),
        };
        add_event(open, at, outcome, attributes([("evidence", &detail)]));
        match &event.change {
            FaultChange::Installed { effective, .. } => {
                // The span starts when the fault took effect, not when it was requested.
                open.start = *effective;
                open.attributes.insert(OUTCOME.to_owned(), outcome.to_owned());
            }
            FaultChange::Skipped { .. } | FaultChange::Indeterminate { .. } => {
                open.attributes.insert(OUTCOME.to_owned(), outcome.to_owned());
            }
            FaultChange::HealFailed { .. } => open.error = Some(detail),
            _ => {}
        }
        open.end = at;
        if ends {
            self.faults.remove(&event.id).into_iter().collect()
        } else {
            Vec::new()
        }
    }

    fn on_status(&mut self, at: Nanos, system: &str, node: &str, status: &NodeStatus) {
        for group in status.groups.iter().filter(|group| group.leader) {
            // Groups and nodes of two systems may have the same names.
            let key = format!("{system}/{}", group.group);
            let known = self.leaders.get(&key);
            if known.is_some_and(|(leader, term)| (leader == node && *term == group.term) || *term > group.term) {
                continue;
            }
            self.leaders.insert(key, (node.to_owned(), group.term));
            let term = group.term.to_string();
            let attributes = attributes([
                ("system", system),
                ("group", &group.group),
                ("node", node),
                ("term", &term),
            ]);
            add_event(&mut self.root, at, "leader", attributes);
        }
    }
}

const OUTCOME: &str = "firedrill.fault.outcome";

/// The spans of a complete history, except for the verdict, which analysis supplies later.
#[derive(Clone, Debug)]
pub struct Trace {
    ended: Vec<SpanRecord>,
    tracker: SpanTracker,
}

impl Trace {
    /// Builds the trace from events in recorded order.
    #[must_use]
    pub fn of(header: &Header, events: &[Event]) -> Self {
        let mut tracker = SpanTracker::new(header);
        let ended = events.iter().flat_map(|event| tracker.on_event(event)).collect();
        Self { ended, tracker }
    }

    /// Returns the trace's ids.
    #[must_use]
    pub const fn ids(&self) -> TraceIds {
        self.tracker.ids()
    }

    /// Returns all spans of a run that ended at `at` with `verdict`. The root span comes last.
    #[must_use]
    pub fn spans(&self, at: Nanos, verdict: &str) -> Vec<SpanRecord> {
        let mut spans = self.ended.clone();
        spans.extend(self.tracker.clone().finish(at, verdict));
        spans
    }
}

/// Returns the phase's serialized name.
#[must_use]
pub fn phase_name(phase: Phase) -> String {
    match serde_json::to_value(phase) {
        Ok(serde_json::Value::String(name)) => name,
        _ => format!("{phase:?}"),
    }
}

fn span(id: u64, parent: u64, name: String, start: Nanos) -> SpanRecord {
    SpanRecord {
        id,
        parent,
        name,
        start,
        end: start,
        attributes: BTreeMap::new(),
        events: Vec::new(),
        error: None,
    }
}

/// Builds attributes in the `firedrill.` namespace.
fn attributes<const N: usize>(entries: [(&str, &str); N]) -> BTreeMap<String, String> {
    entries
        .map(|(key, value)| (format!("firedrill.{key}"), value.to_owned()))
        .into()
}

fn add_event(span: &mut SpanRecord, at: Nanos, name: &str, attributes: BTreeMap<String, String>) {
    if span.events.len() < EVENTS_MAX {
        let name = name.to_owned();
        span.events.push(SpanEvent { at, name, attributes });
    } else {
        let dropped = span
            .attributes
            .entry("firedrill.events_dropped".to_owned())
            .or_insert_with(|| "0".to_owned());
        *dropped = dropped.parse::<u64>().unwrap_or(0).saturating_add(1).to_string();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Observed, build};

    fn header() -> Header {
        Header::new(serde_json::json!({"scenario": "x", "seed": 7, "backend": "process"}))
    }

    fn fault(at: u64, change: FaultChange) -> Event {
        Event::Fault(build::fault(Nanos(at), "1-kill", "n2", change))
    }

    #[test]
    fn fault_span_covers_confirmed_window() {
        let mut tracker = SpanTracker::new(&header());
        assert!(tracker.on_event(&fault(10, FaultChange::Requested)).is_empty());
        assert_eq!(tracker.faults_active(), 0, "a requested fault is not yet active");
        tracker.on_event(&fault(14, build::installed(Nanos(12))));
        assert_eq!(tracker.faults_active(), 1);
        tracker.on_event(&fault(20, FaultChange::HealRequested));
        let ended = tracker.on_event(&fault(26, build::healed(Nanos(25))));
        assert_eq!(tracker.faults_active(), 0);
        assert_eq!(ended.len(), 1);
        assert_eq!(
            (ended[0].start, ended[0].end, ended[0].parent),
            (Nanos(12), Nanos(25), tracker.ids().root)
        );
        assert_eq!(ended[0].events.len(), 4);
        assert_eq!(ended[0].error, None);
    }

    #[test]
    fn leaders_are_tracked_per_system() {
        let mut tracker = SpanTracker::new(&header());
        for (at, system, term) in [(1, "w", 9), (2, "t", 1), (3, "w", 9), (4, "t", 2)] {
            let status = build::status(|it| (it.leader, it.term) = (true, term));
            tracker.on_event(&Event::Observed(Observed {
                at: Nanos(at),
                system: system.to_owned(),
                ..build::observed(0, "n1", Some(status))
            }));
        }
        let spans = tracker.finish(Nanos(5), "pass");
        let root = spans.last().expect("the root");
        let led: Vec<_> = root
            .events
            .iter()
            .map(|it| (it.at.0, it.attributes["firedrill.system"].as_str()))
            .collect();
        assert_eq!(led, [(1, "w"), (2, "t"), (4, "t")]);
    }

    #[test]
    fn phases_are_contiguous_within_root_span() {
        let mut tracker = SpanTracker::new(&header());
        let ids = tracker.ids();
        let phase = |at, phase| Event::Phase(PhaseEvent::new(Nanos(at), phase));
        assert!(tracker.on_event(&phase(1, Phase::WarmUp)).is_empty());
        let ended = tracker.on_event(&phase(5, Phase::Disturb));
        assert_eq!(
            (ended[0].name.as_str(), ended[0].start, ended[0].end),
            ("firedrill.phase warm_up", Nanos(1), Nanos(5))
        );
        tracker.on_event(&fault(6, build::installed(Nanos(6))));
        let rest = tracker.finish(Nanos(9), "fail");
        assert_eq!(rest.len(), 3);
        let root = rest.last().unwrap();
        assert_eq!(
            (root.id, root.parent, root.start, root.end),
            (ids.root, 0, Nanos(0), Nanos(9))
        );
        assert_eq!(root.error.as_deref(), Some("fail"));
        assert!(
            rest[0].error.as_deref().unwrap().contains("not healed"),
            "an unhealed fault is marked as an error"
        );
    }

    #[test]
    fn ids_are_stable_and_differ_between_runs() {
        let a = TraceIds::of(&header());
        assert_eq!(a, TraceIds::of(&header()));
        let mut other = header();
        other.started.push('1');
        assert_ne!(a.trace, TraceIds::of(&other).trace);
        assert_eq!(a.traceparent().len(), 55);
    }

    #[test]
    fn excess_span_events_are_dropped_and_counted() {
        let mut open = span(1, 0, "x".to_owned(), Nanos(0));
        for at in 0..u64::try_from(EVENTS_MAX).unwrap() + 3 {
            add_event(&mut open, Nanos(at), "e", BTreeMap::new());
        }
        assert_eq!(open.events.len(), EVENTS_MAX);
        assert_eq!(open.attributes["firedrill.events_dropped"], "3");
    }
}
