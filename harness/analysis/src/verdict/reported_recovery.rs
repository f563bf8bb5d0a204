//! Compares the recovery metrics that a test received during the run with the final ones.
//!
//! A wait for recovery can end before the fault has had its effect, or before a relapse. The test has then asserted on
//! numbers that the run contradicts.

use std::collections::BTreeMap;

use firedrill_core::{
    base::{Nanos, expr::Metric, millis},
    history::{Class, CustomEvent, HarnessKind, register_payload},
};
use serde::{Deserialize, Serialize};

use crate::{
    metrics::{
        Measurement,
        recovery::{ALL_CLIENTS, BLIP_MAX, Row, SystemRecovery},
    },
    window::History,
};

/// The times that cover a fault's whole effect, and that the test APIs return.
const METRICS: [Metric; 6] = [
    Metric::TimeToRecover,
    Metric::Downtime,
    Metric::TimeToFirstSuccess,
    Metric::WorstGap,
    Metric::Failover,
    Metric::TimeToImpact,
];

/// What a wait for recovery returned for one operation class.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RecoveryReported {
    at: Nanos,
    system: String,
    fault: String,
    class: Class,
    /// False if the wait timed out, so that the times are not final.
    recovered: bool,
    /// The lowest and highest value of each measured time.
    intervals_ms: BTreeMap<String, (f64, f64)>,
}

impl RecoveryReported {
    /// Describes `row`, as returned at `at`.
    #[must_use]
    pub fn new(at: Nanos, row: &Row, recovered: bool) -> Self {
        let interval = |metric: Metric| {
            let (name, time) = (metric.name(), row.measurement(metric)?);
            Some((name.to_owned(), time.low().zip(time.high())?))
        };
        Self {
            at,
            system: row.system.clone(),
            fault: row.fault.clone(),
            class: row.class,
            recovered,
            intervals_ms: METRICS.into_iter().filter_map(interval).collect(),
        }
    }

    /// Describes the first metric whose final interval has nothing in common with the reported one.
    fn contradiction(&self, history: &History, recovery: &SystemRecovery) -> Option<String> {
        let is_same = |row: &&Row| row.fault == self.fault && row.class == self.class && row.group == ALL_CLIENTS;
        let row = recovery.rows.iter().find(is_same)?;
        if !self.recovered || self.is_explained_by_the_test(history, recovery) {
            return None;
        }
        METRICS.into_iter().find_map(|metric| {
            let name = metric.name();
            let (&(low, high), last) = (self.intervals_ms.get(name)?, *row.measurement(metric)?);
            let differs = match last.low().zip(last.high()) {
                // The longest gap of a healthy system grows with the time for which it is watched.
                Some((least, _)) if metric == Metric::WorstGap && least <= millis(BLIP_MAX) => false,
                Some((least, most)) => least > high || most < low,
                None => last == Measurement::Never,
            };
            differs.then(|| {
                format!(
                    "the wait for recovery from {} ended too early, at {:.3} s: it gave {}.{name} as {low:.0} to \
                     {high:.0} ms, but the final value is {}; assert on the final result, or raise `settle.stable_for`",
                    self.fault,
                    self.at.as_millis_f64() / 1e3,
                    self.class,
                    last.with_bound()
                )
            })
        })
    }

    /// Returns whether the test went on to inject another fault or to abort the run, with no outage before that. The
    /// final metrics may include the effects of either.
    fn is_explained_by_the_test(&self, history: &History, recovery: &SystemRecovery) -> bool {
        let faults = history.faults.iter().filter(|it| it.parent.is_none());
        let aborts = history.harness.iter().filter(|it| it.kind == HarnessKind::Interrupted);
        let actions = faults.filter_map(|it| it.requested).chain(aborts.map(|it| it.at));
        let Some(next) = actions.filter(|at| *at >= self.at).min() else {
            return false;
        };
        let outages = recovery.downtime.get(&self.class);
        // Operations that were in flight at `next` were scheduled a little before it.
        let mut earlier = outages.into_iter().flatten().filter(|it| it.from.plus(BLIP_MAX) < next);
        !earlier.any(|it| it.to.is_none_or(|to| to > self.at))
    }
}

impl CustomEvent for RecoveryReported {
    fn at(&self) -> Nanos {
        self.at
    }

    fn system(&self) -> &str {
        &self.system
    }
}

register_payload!(RecoveryReported as CustomEvent, "recovery_reported");

/// Describes each result of a wait for recovery that the final metrics contradict.
pub(super) fn contradictions(history: &History, recovery: &BTreeMap<String, SystemRecovery>) -> Vec<String> {
    let reported = history
        .systems
        .values()
        .flat_map(|system| system.events::<RecoveryReported>());
    reported
        .filter_map(|it| it.contradiction(history, recovery.get(&it.system)?))
        .collect()
}
