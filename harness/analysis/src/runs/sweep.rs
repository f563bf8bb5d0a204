//! The result of a sweep: one metric for each combination of settings, with the loss and the stage that changed.

use std::collections::BTreeMap;

use firedrill_core::base::{
    Exit,
    stats::{median, median_interval},
};
use serde::Serialize;

use super::{
    column::Column,
    compare::CONFIDENCE_ALL,
    readings::Readings,
    spread::{interval, number},
};
use crate::{
    metrics::recovery::{BLIP_MAX, StageKind},
    verdict::RunResult,
};

/// The runs of one scenario with different settings.
#[derive(Clone, Debug, Serialize)]
pub struct Sweep {
    /// The scenario's name.
    pub scenario: String,
    /// The metric of each `value` and `median`.
    #[serde(flatten)]
    pub column: Column,
    /// The combinations, in the order of the sweep.
    pub points: Vec<SweepPoint>,
}

/// One combination of settings.
#[derive(Clone, Debug, Serialize)]
pub struct SweepPoint {
    /// The value of each path.
    pub settings: BTreeMap<String, String>,
    /// Its runs.
    pub runs: Vec<SweepRun>,
    /// The median over the runs that have a value.
    #[serde(serialize_with = "number")]
    pub median: Option<f64>,
    /// The median's 95 % confidence interval. It needs six values.
    #[serde(serialize_with = "interval")]
    pub median_interval: Option<(f64, f64)>,
    /// The median length of each kind of stage.
    pub stages_ms: BTreeMap<StageKind, f64>,
    /// The stage that differs most from the first combination's, and the difference in ms. `None` below 250 ms.
    pub changed_stage: Option<(StageKind, f64)>,
}

/// One run of a sweep.
#[derive(Clone, Debug, Serialize)]
pub struct SweepRun {
    /// The seed.
    pub seed: u64,
    /// The run's directory, relative to the batch's.
    pub dir: String,
    /// The run's exit code.
    pub exit_code: u8,
    /// The metric, for the class of operations in which it is highest. `None` if the run has no verdict or did not measure it.
    /// But a run that never recovered counts as infinite even without a verdict.
    #[serde(serialize_with = "number")]
    pub value: Option<f64>,
    /// The acknowledged writes that were lost. `None` if that was not checked.
    pub lost: Option<u64>,
    /// The length of each kind of stage, summed over the faults. Of each fault, the class that recovered last counts.
    pub stages_ms: BTreeMap<StageKind, f64>,
}

impl SweepRun {
    /// `result` is `None` if the run was not analyzed.
    #[must_use]
    pub fn new(seed: u64, dir: String, exit: Exit, result: Option<&RunResult>, column: Column) -> Self {
        let mut readings = Readings::default();
        readings.add_run(result);
        let keys = Vec::from_iter(
            readings
                .metrics
                .keys()
                .filter(|it| it.is_headline() && it.column == column),
        );
        let is_resolved = keys
            .iter()
            .all(|key| readings.count(key, crate::metrics::Measurement::Unresolved) == 0);
        let highest = keys.iter().flat_map(|key| readings.numbers(key)).reduce(f64::max);
        let mut rows = Vec::from_iter(
            result
                .iter()
                .flat_map(|it| &it.rows)
                .filter_map(|it| Some((it.stages.last()?.to_ms, it))),
        );
        rows.sort_by(|a, b| a.0.total_cmp(&b.0));
        let slowest = BTreeMap::from_iter(rows.into_iter().map(|(_, row)| (&row.fault, &row.stages)));
        let mut stages_ms = BTreeMap::new();
        for stage in slowest.into_values().flatten() {
            *stages_ms.entry(stage.kind).or_insert(0.0) += stage.to_ms - stage.from_ms;
        }
        let loss = result.and_then(|it| it.data_loss.as_ref());
        Self {
            seed,
            dir,
            exit_code: exit.code(),
            value: highest.filter(|it| it.is_infinite() || (is_resolved && exit != Exit::Inconclusive)),
            lost: loss.filter(|it| it.lost > 0 || it.unverified == 0).map(|it| it.lost),
            stages_ms,
        }
    }
}

impl Sweep {
    /// Adds the next combination.
    pub fn add_point(&mut self, settings: BTreeMap<String, String>, runs: Vec<SweepRun>) {
        let counted = Vec::from_iter(runs.iter().filter(|it| it.value.is_some()));
        let sorted = |of: &dyn Fn(&SweepRun) -> Option<f64>| {
            let mut values = Vec::from_iter(counted.iter().map(|it| of(it).unwrap_or(0.0)));
            values.sort_by(f64::total_cmp);
            values
        };
        let kinds = std::collections::BTreeSet::from_iter(counted.iter().flat_map(|it| it.stages_ms.keys().copied()));
        let median_of = |kind| Some((kind, median(&sorted(&|it| it.stages_ms.get(&kind).copied()))?));
        let stages_ms = BTreeMap::from_iter(kinds.into_iter().filter_map(median_of));
        let first = self.points.iter().find(|it| it.median.is_some() && !counted.is_empty());
        let changed_stage = first.and_then(|first| {
            let change = |kind| stages_ms.get(kind).unwrap_or(&0.0) - first.stages_ms.get(kind).unwrap_or(&0.0);
            let changes = stages_ms
                .keys()
                .chain(first.stages_ms.keys())
                .map(|kind| (*kind, change(kind)));
            let large = changes.filter(|(_, ms)| ms.abs() >= firedrill_core::base::millis(BLIP_MAX));
            large.max_by(|a, b| a.1.abs().total_cmp(&b.1.abs()))
        });
        let values = sorted(&|it| it.value);
        self.points.push(SweepPoint {
            settings,
            median: median(&values),
            median_interval: median_interval(&values, CONFIDENCE_ALL).map(|it| (it.low, it.high)),
            stages_ms,
            changed_stage,
            runs,
        });
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::runs::testing::run;

    fn measured(downtime: Value, exit: Exit) -> SweepRun {
        SweepRun::new(
            1,
            String::new(),
            exit,
            Some(&run(&downtime, exit.code())),
            Column::PRIMARY,
        )
    }

    #[test]
    fn run_without_a_verdict_counts_only_if_it_never_recovered() {
        assert_eq!(measured(json!(5.0), Exit::Budget).value, Some(5.0));
        assert_eq!(measured(json!(5.0), Exit::Inconclusive).value, None);
        assert_eq!(measured(json!("never"), Exit::Inconclusive).value, Some(f64::INFINITY));
    }

    #[test]
    fn names_the_stage_that_changed_and_not_the_longest() {
        let mut sweep = Sweep {
            scenario: String::new(),
            column: Column::PRIMARY,
            points: Vec::new(),
        };
        for detection in [1000.0, 1100.0, 300.0] {
            let stages_ms = [(StageKind::Detection, detection), (StageKind::Restart, 9000.0)].into();
            sweep.add_point(
                BTreeMap::new(),
                vec![SweepRun {
                    stages_ms,
                    ..measured(json!(1.0), Exit::Pass)
                }],
            );
        }
        let changed = Vec::from_iter(sweep.points.iter().map(|it| it.changed_stage));
        assert_eq!(changed, [None, None, Some((StageKind::Detection, -700.0))]);
    }
}
