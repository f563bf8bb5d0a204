//! Computes the metrics of a run. The counts of operations come from the analysis's snapshot, and the final values from its
//! result. The histograms come from the events, because each observation can name a trace.

mod definitions;
mod series;

/// What the workloads know about their clients at one moment.
#[derive(Clone, Copy, Debug)]
pub struct ClientState {
    /// Deliveries of acknowledged messages that have not arrived.
    pub backlog: u64,
    /// Sessions with an open stream.
    pub sessions_connected: u64,
    /// All sessions.
    pub sessions_total: u64,
}

#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, SystemTime},
};

use firedrill_analysis::{
    metrics::Measurement,
    verdict::{RunAnalysis, headline::is_main_row},
};
use firedrill_core::{
    base::{Exit, Nanos, expr},
    history::{
        Class, Event, FaultChange, FaultEvent, Header, MigrationChange, MigrationEnd, MigrationEvent, Operation,
        Outcome, Snapshot, phase_name,
    },
};
use firedrill_report::trace::run_attributes;
use opentelemetry::{KeyValue, metrics::Meter};

use self::{
    definitions::*,
    series::{Registry, Series},
};
pub(crate) use definitions::Kind;
pub use definitions::{METRICS, Metric};
pub(crate) use series::RunSeries;

use crate::operations::{Finished, outcome};

const OUTCOMES: [Outcome; 4] = [Outcome::Ok, Outcome::Failed, Outcome::Unknown, Outcome::Shed];

/// The metrics of one run.
#[derive(Debug)]
pub(crate) struct RunMetrics {
    registry: Registry,
    origin: SystemTime,
    /// The series that every operation updates, by system and class. Looking them up by their attributes is slower.
    classes: BTreeMap<String, BTreeMap<Class, ClassSeries>>,
    phase: Option<String>,
    /// By id. Bursts count as their flap.
    faults: BTreeMap<String, FaultSeries>,
}

#[derive(Debug)]
struct ClassSeries {
    /// Each counter with its current value.
    outcomes: BTreeMap<Outcome, (Arc<Series>, u64)>,
    duration: Option<Arc<Series>>,
    lag: Option<Arc<Series>>,
}

#[derive(Debug)]
struct FaultSeries {
    gauge: Option<Arc<Series>>,
    /// The ids of the fault itself or its bursts, while they are in effect.
    active: BTreeSet<String>,
}

#[expect(clippy::cast_precision_loss, reason = "counts are far below 2^52")]
const fn float(count: u64) -> f64 {
    count as f64
}

impl RunMetrics {
    /// Creates the metrics of a run that began at `origin`. With a `meter`, they are also recorded for OTLP.
    pub(crate) fn new(header: &Header, origin: SystemTime, meter: Option<Meter>) -> Self {
        let run = run_attributes(header).map(|(name, value)| KeyValue::new(name, value.to_owned()));
        let registry = Registry {
            series: RunSeries::default(),
            meter,
            run: run.into(),
        };
        registry.set(&FAULTS, &[], 0.0);
        Self {
            registry,
            origin,
            classes: BTreeMap::new(),
            phase: None,
            faults: BTreeMap::new(),
        }
    }

    pub(crate) fn series(&self) -> RunSeries {
        self.registry.series.clone()
    }

    /// Records an event, and the operations and deliveries that it `finished`.
    pub(crate) fn on_event(&mut self, event: &Event, finished: &[Finished]) {
        let system = match event {
            Event::Op(attempt) => {
                self.on_attempt(attempt);
                &attempt.system
            }
            Event::Delivered(delivery) => &delivery.system,
            Event::Phase(event) => return self.enter(Some(phase_name(event.phase))),
            Event::Fault(event) => return self.on_fault(event),
            Event::Migration(event) => return self.on_migration(event),
            Event::Violation(violation) => {
                let series = self.registry.get(&VIOLATIONS, &[&violation.system, &violation.check]);
                return series.iter().for_each(|it| it.add(1));
            }
            _ => return,
        };
        for operation in finished {
            let done = self.wall(operation.done);
            let series = self.class(system, operation.class);

            if let Some(duration) = series.duration.as_ref().filter(|_| operation.outcome == Outcome::Ok) {
                let seconds = operation.done.since(operation.intended).as_secs_f64();
                duration.observe(seconds, operation.trace.map(|trace| (trace, done)));
            }
        }
    }

    /// Raises the counters of operations to the totals of `snapshot`.
    pub(crate) fn on_snapshot(&mut self, snapshot: &Snapshot) {
        for (system, load) in &snapshot.systems {
            for (class, own) in &load.classes {
                for (outcome, (counter, counted)) in &mut self.class(system, *class).outcomes {
                    let total = own.totals.get(outcome).unwrap_or(&0) + own.late * u64::from(*outcome == Outcome::Ok);
                    counter.add(total.saturating_sub(std::mem::replace(counted, total)));
                }
            }
        }
    }

    pub(crate) fn on_clients(&self, clients: ClientState) {
        let disconnected = clients.sessions_total.saturating_sub(clients.sessions_connected);
        self.registry.set(&BACKLOG, &[], float(clients.backlog));
        self.registry
            .set(&SESSIONS, &["connected"], float(clients.sessions_connected));
        self.registry.set(&SESSIONS, &["disconnected"], float(disconnected));
    }

    /// Records the results of the run. Without an analysis, the harness has failed.
    pub(crate) fn on_end(&mut self, analysis: Option<&RunAnalysis>) {
        self.enter(None);
        let registry = &self.registry;
        let (exit, verdict) = analysis.map_or((Exit::Internal, "unknown"), |it| (it.exit(), it.verdict.as_str()));
        if let Some(analysis) = analysis {
            self.on_analysis(analysis);
        }
        // Last, so that a scrape with the verdict has all other results.
        registry.set(&EXIT_CODE, &[], exit.code().into());
        registry.set(&VERDICT, &[verdict], 1.0);
        registry.series.end();
    }

    fn on_analysis(&self, analysis: &RunAnalysis) {
        let registry = &self.registry;
        // The rows for the whole run come first, so the limit on series drops only those of single faults.
        let mut rows: Vec<_> = analysis
            .rows()
            .filter(|row| is_main_row(&analysis.history, row))
            .collect();
        rows.sort_by_key(|row| !row.is_summary());
        let times = expr::METRICS
            .iter()
            .filter(|metric| metric.unit == expr::Unit::Millis && !metric.id.is_stage());
        for (row, metric) in rows.into_iter().flat_map(|row| times.clone().map(move |it| (row, it))) {
            let values = [row.system.as_str(), row.class.name(), &row.fault, metric.name];
            match row.measurement(metric.id) {
                // The outage outlasted the run, so the downtime so far is only a lower bound.
                _ if metric.id == expr::Metric::Downtime && row.time_to_recover_ms == Measurement::Never => {
                    registry.set(&UNFINISHED, &values, 1.0);
                }
                Some(Measurement::Value { value, below, above }) => {
                    registry.set(&RECOVERY, &values, value / 1e3);
                    registry.set(&RECOVERY_BOUND, &values, below.max(*above) / 1e3);
                    registry.set(&UNFINISHED, &values, 0.0);
                }
                Some(Measurement::Never | Measurement::Unresolved) => registry.set(&UNFINISHED, &values, 1.0),
                _ => {}
            }
        }
        if let Some(loss) = analysis.confirmed_data_loss() {
            registry.set(&WRITES, &["acknowledged"], float(loss.acknowledged));
            registry.set(&WRITES, &["lost"], float(loss.lost));
            registry.set(&WRITES, &["unverified"], float(loss.unverified));
        }
    }

    fn wall(&self, at: Nanos) -> SystemTime {
        self.origin + Duration::from_nanos(at.0)
    }

    fn class(&mut self, system: &str, class: Class) -> &mut ClassSeries {
        if !self.classes.contains_key(system) {
            self.classes.insert(system.to_owned(), BTreeMap::new());
        }
        let classes = self.classes.get_mut(system).expect("it was just inserted");
        classes.entry(class).or_insert_with(|| {
            let counter = |outcome: Outcome| {
                let series = self
                    .registry
                    .get(&OPERATIONS, &[system, class.name(), outcome.as_str()])?;
                // A rate needs a sample from before the first failure.
                series.add(0);
                Some((outcome, (series, 0)))
            };
            ClassSeries {
                outcomes: OUTCOMES.into_iter().filter_map(counter).collect(),
                duration: self.registry.get(&DURATION, &[system, class.name()]),
                lag: self.registry.get(&LAG, &[system]),
            }
        })
    }

    fn on_attempt(&mut self, attempt: &Operation) {
        let is_scheduled = attempt.attempt == 1 && attempt.class.is_load(attempt.session);
        if is_scheduled && attempt.outcome != Outcome::Shed {
            let lag = &self.class(&attempt.system, attempt.class).lag;
            let seconds = attempt.sent.since(attempt.intended).as_secs_f64();
            lag.iter().for_each(|it| it.observe(seconds, None));
        }
        if outcome(attempt) != Outcome::Ok {
            let error = attempt.error.as_deref().unwrap_or("_OTHER");
            let series = self
                .registry
                .get(&ERRORS, &[&attempt.system, attempt.class.name(), error]);
            series.inspect(|it| it.add(1));
        }
    }

    fn enter(&mut self, phase: Option<String>) {
        for (phase, value) in [(&self.phase, 0.0), (&phase, 1.0)] {
            phase.iter().for_each(|it| self.registry.set(&PHASE, &[it], value));
        }
        self.phase = phase;
    }

    fn on_fault(&mut self, event: &FaultEvent) {
        let id = event.id.split_once('.').map_or(event.id.as_str(), |(flap, _)| flap);
        match &event.change {
            FaultChange::Installed { effective, .. } => {
                let start = self.wall(*effective).duration_since(SystemTime::UNIX_EPOCH);
                let fault = self.faults.entry(id.to_owned()).or_insert_with(|| {
                    let values = [event.system.as_str(), id, &event.kind, &event.targets.join(",")];
                    self.registry
                        .set(&FAULT_START, &values, start.unwrap_or_default().as_secs_f64());
                    FaultSeries {
                        gauge: self.registry.get(&FAULT_ACTIVE, &values),
                        active: BTreeSet::new(),
                    }
                });
                fault.active.insert(event.id.clone());
            }
            FaultChange::Healed { .. } => {
                if let Some(fault) = self.faults.get_mut(id) {
                    fault.active.remove(&event.id);
                }
            }
            _ => return,
        }
        if let Some(FaultSeries {
            gauge: Some(gauge),
            active,
        }) = self.faults.get(id)
        {
            gauge.set(u8::from(!active.is_empty()).into());
        }
        let active = self.faults.values().filter(|fault| !fault.active.is_empty());
        self.registry.set(&FAULTS, &[], float(active.count() as u64));
    }

    fn on_migration(&self, event: &MigrationEvent) {
        let (done, completed) = match &event.change {
            MigrationChange::Entered { done, .. } | MigrationChange::Advanced { done } => (done, false),
            MigrationChange::Ended { done, how, .. } => (done, *how == MigrationEnd::Completed),
            _ => return,
        };
        let values = [event.system.as_str(), &event.id];
        self.registry.set(&MIGRATION_DATA, &values, float(done.bytes));
        if completed {
            self.registry.set(&MIGRATION_PROGRESS, &values, 1.0);
        } else if done.items_total > 0 {
            let share = float(done.items) / float(done.items_total);
            self.registry.set(&MIGRATION_PROGRESS, &values, share.min(1.0));
        }
    }
}
