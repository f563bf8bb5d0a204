//! Collects recovery metrics from the results of many runs. For example: `send downtime` was 300 ms, 100 ms and `never`.

use std::collections::{BTreeMap, BTreeSet};

use firedrill_core::base::{Class, Exit, stats::median};
use serde::Serialize;

use super::column::Column;
use crate::{
    metrics::{
        Measurement,
        recovery::{ALL_CLIENTS, RUN},
    },
    verdict::RunResult,
};

/// Identifies one metric in one row of the recovery table.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Key {
    /// The scenario.
    pub scenario: String,
    /// The system.
    pub system: String,
    /// The fault's id, or `run`.
    pub fault: String,
    /// The class of operations. Empty for `writes_lost`.
    pub class: String,
    /// `all`, or a label such as `zone:europe`.
    pub group: String,
    /// The metric.
    #[serde(flatten)]
    pub column: Column,
}

impl Key {
    /// Returns whether tables show this metric: it covers the whole run, all clients and a class under load.
    #[must_use]
    pub fn is_headline(&self) -> bool {
        self.fault == RUN
            && self.group == ALL_CLIENTS
            && (self.column == Column::WRITES_LOST
                || Class::named(&self.class).is_some_and(|class| class.info().headline))
    }

    /// Returns the label used in tables, without the unit.
    #[must_use]
    pub fn label(&self) -> String {
        let metric = self.column.short_name().replace('_', " ");
        format!("{} {metric}", self.class).trim_start().to_owned()
    }
}

/// The metrics of a set of runs.
#[derive(Clone, Debug, Default)]
pub struct Readings {
    /// Each run's reading, by metric.
    pub metrics: BTreeMap<Key, Vec<Measurement>>,
    /// Number of included runs, by scenario.
    pub runs: BTreeMap<String, usize>,
    /// Number of runs excluded because the harness failed, was interrupted or could not heal.
    pub excluded: usize,
    /// Number of included runs that were inconclusive (exit code 5).
    pub inconclusive: usize,
    /// Runs that exceeded a budget and would otherwise be inconclusive, for example because a fault missed.
    pub failed_and_inconclusive: usize,
    /// Number of included runs that exceeded a budget or violated a check.
    pub failed: usize,
    /// Number of those runs that violated a check.
    pub violated: usize,
    /// The scenario, and the text and system of each budget that a run exceeded.
    /// [`Readings::add_run`] does not know them.
    pub exceeded: BTreeSet<(String, String)>,
    /// The distinct values of each version field across the runs.
    pub versions: BTreeMap<String, BTreeSet<String>>,
}

/// A set of runs does not have exactly one scenario.
#[derive(Debug, thiserror::Error)]
pub enum RelabelError {
    /// It is empty.
    #[error("no usable runs found")]
    NoRuns,
    /// It has runs of at least these two scenarios.
    #[error("found runs of both {0} and {1}; each directory must contain runs of a single scenario")]
    SeveralScenarios(String, String),
}

impl Readings {
    /// Adds a run. `None` stands for one that was not analyzed.
    pub fn add_run(&mut self, run: Option<&RunResult>) {
        let Some((run, exit)) = run.and_then(|run| Some((run, run.completed()?))) else {
            self.excluded += 1;
            return;
        };
        self.inconclusive += usize::from(exit == Exit::Inconclusive);
        self.failed_and_inconclusive += usize::from(exit == Exit::Budget && run.exits().contains(&Exit::Inconclusive));
        self.failed += usize::from(matches!(exit, Exit::Budget | Exit::Violation));
        self.violated += usize::from(exit == Exit::Violation);
        *self.runs.entry(run.scenario.clone()).or_default() += 1;
        let versions = run.versions.iter().map(|(name, value)| (name.as_str(), value));
        for (name, value) in versions.chain([("backend", &run.backend)]) {
            self.versions.entry(name.to_owned()).or_default().insert(value.clone());
        }
        for row in &run.rows {
            for &column in Column::ALL {
                let key = Key {
                    scenario: run.scenario.clone(),
                    system: row.system.clone(),
                    fault: row.fault.clone(),
                    class: row.class.to_string(),
                    group: row.group.clone(),
                    column,
                };
                self.metrics.entry(key).or_default().extend(row.column(column.name));
            }
        }
        // Each system has its own reading, so that a smaller loss in a cache cannot hide a new loss in the database.
        let only_system = run.rows.first().filter(|_| run.data_loss_by_system.is_empty());
        let only_system = only_system.map(|row| &row.system).zip(run.data_loss.as_ref());
        for (system, loss) in run.data_loss_by_system.iter().chain(only_system) {
            let key = Key {
                scenario: run.scenario.clone(),
                system: system.clone(),
                fault: RUN.to_owned(),
                class: String::new(),
                group: ALL_CLIENTS.to_owned(),
                column: Column::WRITES_LOST,
            };
            #[expect(clippy::cast_precision_loss, reason = "counts are far below 2^52")]
            let reading = match (loss.lost, loss.unverified) {
                (0, 1..) => Measurement::Unresolved,
                (lost, _) => Measurement::count(lost as f64),
            };
            self.metrics.entry(key).or_default().push(reading);
        }
    }

    /// Relabels these runs with the scenario of `others`, so that a mitigation can be compared with its outage.
    ///
    /// # Errors
    /// Fails unless each set has runs of exactly one scenario.
    pub fn relabel_as(self, others: &Self) -> Result<Self, RelabelError> {
        let scenario = others.only_scenario()?.to_owned();
        self.only_scenario()?;
        let metrics = self.metrics.into_iter().map(|(key, readings)| {
            let scenario = scenario.clone();
            (Key { scenario, ..key }, readings)
        });
        Ok(Self {
            metrics: metrics.collect(),
            runs: self.runs.into_values().map(|runs| (scenario.clone(), runs)).collect(),
            exceeded: self
                .exceeded
                .into_iter()
                .map(|(_, budget)| (scenario.clone(), budget))
                .collect(),
            ..self
        })
    }

    fn only_scenario(&self) -> Result<&str, RelabelError> {
        let mut names = self.runs.keys().map(String::as_str);
        match (names.next(), names.next()) {
            (Some(one), None) => Ok(one),
            (None, _) => Err(RelabelError::NoRuns),
            (Some(one), Some(other)) => Err(RelabelError::SeveralScenarios(one.to_owned(), other.to_owned())),
        }
    }

    /// Returns the readings of `key` in ascending order, with `never` as infinity.
    #[must_use]
    pub fn numbers(&self, key: &Key) -> Vec<f64> {
        let readings = self.metrics.get(key).into_iter().flatten();
        let mut numbers: Vec<f64> = readings
            .filter_map(|reading| {
                reading
                    .value()
                    .or((*reading == Measurement::Never).then_some(f64::INFINITY))
            })
            .collect();
        numbers.sort_by(f64::total_cmp);
        numbers
    }

    /// Returns the median error bound of the readings of `key`, or 0 if there are none.
    #[must_use]
    pub fn bound(&self, key: &Key) -> f64 {
        let readings = self.metrics.get(key).into_iter().flatten();
        let mut bounds: Vec<f64> = readings.filter_map(Measurement::bound).collect();
        bounds.sort_by(f64::total_cmp);
        median(&bounds).unwrap_or(0.0)
    }

    /// Returns the number of readings of `key` that equal `expected`.
    #[must_use]
    pub fn count(&self, key: &Key, expected: Measurement) -> usize {
        let readings = self.metrics.get(key).into_iter().flatten();
        readings.filter(|reading| **reading == expected).count()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::runs::testing::{downtime, readings, run};

    #[test]
    fn keeps_every_kind_of_reading() {
        let values = [
            json!(300.0),
            json!("never"),
            json!("unresolved"),
            json!(null),
            json!(100.0),
        ];
        let readings = readings(&values);
        let key = downtime();
        assert_eq!(readings.numbers(&key), [100.0, 300.0, f64::INFINITY]);
        assert_eq!(readings.count(&key, Measurement::Never), 1);
        assert_eq!(readings.count(&key, Measurement::Unresolved), 1);
        assert_eq!(readings.count(&key, Measurement::None), 1);
        assert_eq!((readings.runs["drill"], readings.excluded), (5, 0));
        assert!((readings.bound(&key) - 20.0).abs() < 1e-9);
        assert!(key.is_headline());
        assert_eq!(key.label(), "send downtime");
    }

    #[test]
    fn excludes_and_counts_incomplete_runs() {
        let mut readings = Readings::default();
        for exit in [0, 5, 6, 7, 1, 8, 130] {
            readings.add_run(Some(&run(&json!(1.0), exit)));
        }
        readings.add_run(None);
        assert_eq!(
            (readings.runs["drill"], readings.excluded, readings.inconclusive),
            (4, 4, 1)
        );
        assert_eq!(readings.numbers(&downtime()).len(), 4);
    }

    #[test]
    fn relabels_mitigation_runs_as_the_outage() {
        let outage = readings(&[json!(300.0)]);
        let of = |scenario: &str| {
            let mut run = run(&json!(100.0), 0);
            run.scenario = scenario.into();
            run
        };
        let mut mitigation = Readings::default();
        assert!(
            mitigation.clone().relabel_as(&outage).is_err(),
            "an empty set is an error"
        );
        mitigation.add_run(Some(&of("gate")));
        let relabeled = mitigation
            .clone()
            .relabel_as(&outage)
            .expect("each set has one scenario");
        assert_eq!(
            (relabeled.numbers(&downtime()), relabeled.runs["drill"]),
            (vec![100.0], 1)
        );
        mitigation.add_run(Some(&of("other")));
        let why = mitigation.relabel_as(&outage).expect_err("two scenarios").to_string();
        assert!(why.contains("gate and other"), "{why}");
    }
}
