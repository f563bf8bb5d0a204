//! Statistical comparison of two sets of runs.
//!
//! Each metric is compared by rank ([`firedrill_core::base::stats::shift`]), which also works for skewed and censored
//! times. Since many metrics are tested at once, each interval is widened so that all of them hold together with 95 %
//! confidence (Bonferroni correction). A difference within the measurement error counts as noise regardless of the
//! ranks. An interval that leaves room for a difference that matters is undecided.

use firedrill_core::base::{
    expr::Metric,
    millis,
    stats::{median, runs_needed, shift},
};
use serde::Serialize;
use serde_json::{Value, json};

use super::{
    column::{Column, Unit},
    readings::{Key, Readings},
    scorecard::LOSS_FACTOR,
    spread,
};
use crate::metrics::{Measurement, recovery::BLIP_MAX};

/// Joint confidence level of all intervals.
pub const CONFIDENCE_ALL: f64 = 0.95;
/// A difference below this share of A's median does not matter.
const NEGLIGIBLE_SHARE: f64 = 0.1;
/// A time is too imprecise for a comparison if its error bound is this many times the difference that does not matter.
const IMPRECISE_FACTOR: f64 = 4.0;
/// A run of B is an outlier if it takes this many times as long as the slowest run of A, plus the tolerance.
const OUTLIER_FACTOR: f64 = 2.0;

/// The verdict for one metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Change {
    /// B is significantly worse than A.
    Worse,
    /// B is significantly better than A.
    Better,
    /// The whole interval is within the metric's [tolerance](MetricComparison::tolerance).
    Noise,
    /// The difference is not significant, but the interval reaches beyond the tolerance, or B has an outlier.
    Undecided,
    /// There are too few runs to decide, or a reading of B is unresolved.
    Inconclusive,
}

impl Change {
    /// Returns the label used in tables.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Worse => "worse",
            Self::Better => "better",
            Self::Noise => "noise",
            Self::Undecided => "undecided",
            Self::Inconclusive => "inconclusive",
        }
    }
}

/// The readings of one metric in one set of runs.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct Side {
    /// Number of readings.
    pub runs: usize,
    /// Number of readings that were excluded because they had too few operations.
    pub unresolved: usize,
    /// The median. `never` counts as larger than any value.
    #[serde(serialize_with = "spread::number")]
    pub median: Option<f64>,
}

/// The comparison of one metric.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct MetricComparison {
    /// Identifies the metric.
    #[serde(flatten)]
    pub key: Key,
    /// The readings of A.
    pub a: Side,
    /// The readings of B.
    pub b: Side,
    /// Estimated difference, B minus A.
    #[serde(serialize_with = "spread::number")]
    pub difference: Option<f64>,
    /// Confidence interval of the difference.
    #[serde(serialize_with = "spread::interval")]
    pub interval: Option<(f64, f64)>,
    /// The smallest `difference` that would have been significant, with these numbers of runs and this spread.
    #[serde(serialize_with = "spread::number")]
    pub smallest_visible: Option<f64>,
    /// Measurement error. Differences up to this size are noise.
    pub bound: f64,
    /// The largest difference that does not matter: both sides' measurement errors or a tenth of A's median, whichever is
    /// larger, and for a time at least 250 ms.
    pub tolerance: f64,
    /// Whether a run of B took far longer than every run of A. The medians do not show a slow minority.
    #[serde(skip)]
    pub has_outlier: bool,
    /// The verdict.
    pub change: Change,
    /// Reason for a verdict that does not follow from the interval; otherwise empty.
    pub why: String,
}

/// The comparison of two sets of runs.
#[derive(Clone, Debug, PartialEq)]
pub struct Comparison {
    /// The metrics, in the order of the recovery table.
    pub metrics: Vec<MetricComparison>,
    /// The first metric that was asked for, or else the downtime.
    pub primary_metric: Metric,
    /// Confidence level of each individual interval.
    pub confidence_each: f64,
    /// Caveats: excluded runs, scenarios on only one side, and differing versions.
    pub notes: Vec<String>,
}

/// Compares the headline metrics of two sets of runs. If `wanted` is not empty, compares only those metrics,
/// and the lost writes if B loses more. The time to impact is compared only if it is wanted,
/// because an earlier impact harms no client unless another metric is worse too.
#[must_use]
pub fn compare(a: &Readings, b: &Readings, wanted: &[Metric]) -> Comparison {
    compare_at(a, b, wanted, CONFIDENCE_ALL)
}

/// Like [`compare`], with intervals that hold together with this `confidence`.
pub(super) fn compare_at(a: &Readings, b: &Readings, wanted: &[Metric], confidence: f64) -> Comparison {
    let is_wanted = |key: &Key| match wanted {
        [] => key.column.metric != Metric::TimeToImpact,
        metrics => metrics.contains(&key.column.metric),
    };
    let keys: Vec<&Key> = a
        .metrics
        .keys()
        .chain(b.metrics.keys().filter(|key| !a.metrics.contains_key(*key)))
        .filter(|key| a.runs.contains_key(&key.scenario) && b.runs.contains_key(&key.scenario))
        .filter(|key| key.is_headline() && is_wanted(key))
        .filter(|key| reading_count(a, key) + reading_count(b, key) > 0)
        .collect();
    let compared = keys
        .iter()
        .filter(|key| reading_count(a, key) > 0 && reading_count(b, key) > 0)
        .count();
    #[expect(clippy::cast_precision_loss, reason = "the number of metrics is small")]
    let confidence_each = 1.0 - (1.0 - confidence) / compared.max(1) as f64;
    let mut metrics: Vec<MetricComparison> = keys
        .into_iter()
        .map(|key| compare_metric(a, b, key, confidence_each))
        .collect();
    // A loss in B alone needs no statistics, so no choice of metrics may hide it.
    let losses = b
        .metrics
        .keys()
        .filter(|key| key.column.metric == Metric::Lost && !is_wanted(key));
    let losses = losses.map(|key| compare_metric(a, b, key, confidence_each));
    metrics.extend(losses.filter(|it| it.change == Change::Worse));
    metrics.sort_by(|x, y| x.key.cmp(&y.key));
    Comparison {
        metrics,
        primary_metric: wanted.first().copied().unwrap_or(Column::PRIMARY.metric),
        confidence_each,
        notes: notes(a, b),
    }
}

/// Returns the number of readings of `key`, including unresolved ones.
fn reading_count(readings: &Readings, key: &Key) -> usize {
    readings.numbers(key).len() + readings.count(key, Measurement::Unresolved)
}

fn compare_metric(a: &Readings, b: &Readings, key: &Key, confidence: f64) -> MetricComparison {
    let (in_a, in_b) = (a.numbers(key), b.numbers(key));
    let bound = a.bound(key).max(b.bound(key));
    let found = shift(&in_a, &in_b, confidence);
    let interval = found.and_then(|shift| shift.interval);
    let least = if key.column.unit == Unit::Millis {
        millis(BLIP_MAX)
    } else {
        0.0
    };
    let share = median(&in_a).filter(|it| it.is_finite()).unwrap_or(0.0) * NEGLIGIBLE_SHARE;
    // Runs with wide error bounds, as on an overloaded host, must not make every difference look like noise.
    let is_imprecise = key.column.unit == Unit::Millis && bound > IMPRECISE_FACTOR * share.max(least);
    let errors = if is_imprecise { 0.0 } else { a.bound(key) + b.bound(key) };
    let tolerance = errors.max(share).max(least);
    let (larger, smaller) = match key.column.metric {
        Metric::TimeToImpact => (Change::Better, Change::Worse),
        _ => (Change::Worse, Change::Better),
    };
    // The ranks would overlook one such run among many.
    let worst_runs = in_a.last().zip(in_b.last()).filter(|(a, b)| {
        (a.is_finite() && b.is_infinite()) || (key.column.metric == Metric::Lost && **b > **a * f64::from(LOSS_FACTOR))
    });
    let is_duration = key.column.unit == Unit::Millis && key.column.metric != Metric::TimeToImpact;
    let slowest_runs = in_a.last().zip(in_b.last());
    let outlier = slowest_runs.filter(|(a, b)| is_duration && **b > **a * OUTLIER_FACTOR + tolerance);
    // The run without a reading may have been the worst.
    let unresolved_in_b = b.count(key, Measurement::Unresolved);
    let change = match found.zip(interval) {
        _ if worst_runs.is_some() => larger,
        Some((shift, interval)) if interval.low > 0.0 && shift.estimate > bound => larger,
        _ if unresolved_in_b > 0 => Change::Inconclusive,
        Some(_) if outlier.is_some() => Change::Undecided,
        Some((shift, interval)) if interval.high < 0.0 && -shift.estimate > bound => smaller,
        Some((_, interval)) if interval.high.max(-interval.low) <= tolerance && !is_imprecise => Change::Noise,
        Some(_) => Change::Undecided,
        None => Change::Inconclusive,
    };
    let describe = |(a, b): (&f64, &f64)| {
        let [a, b] = [a, b].map(|it| key.column.unit.human(*it));
        format!("the highest `{}` of one run is {a} in A, and {b} in B", key.label())
    };
    let why = match runs_needed(confidence) {
        _ if change == Change::Undecided => outlier.map(describe).unwrap_or_default(),
        _ if change != Change::Inconclusive => worst_runs.map(describe).unwrap_or_default(),
        _ if reading_count(a, key).min(reading_count(b, key)) == 0 => {
            format!(
                "only one side has `{}`; choose other metrics with --metric",
                key.label()
            )
        }
        _ if unresolved_in_b > 0 => format!(
            "`{}` is unresolved in {} of B; see the reports of those runs",
            key.label(),
            describe_runs(unresolved_in_b)
        ),
        Some(needed) => format!("too few runs: {needed} readings on each side are needed"),
        None => "too few runs".to_owned(),
    };
    let side = |readings: &Readings, numbers: &[f64]| Side {
        runs: numbers.len(),
        unresolved: readings.count(key, Measurement::Unresolved),
        median: median(numbers),
    };
    MetricComparison {
        key: key.clone(),
        a: side(a, &in_a),
        b: side(b, &in_b),
        difference: found.map(|shift| shift.estimate),
        interval: interval.map(|interval| (interval.low, interval.high)),
        smallest_visible: found
            .zip(interval)
            .map(|(shift, interval)| shift.estimate - interval.low)
            .filter(|it| it.is_finite())
            .map(|it| it.max(bound)),
        bound,
        tolerance,
        has_outlier: outlier.is_some(),
        change,
        why,
    }
}

/// Returns `1 run` or `2 runs`.
#[must_use]
pub fn describe_runs(count: usize) -> String {
    format!("{count} run{}", if count == 1 { "" } else { "s" })
}

fn notes(a: &Readings, b: &Readings) -> Vec<String> {
    let mut notes = Vec::new();
    for (name, here, there) in [("A", a, b), ("B", b, a)] {
        for scenario in here.runs.keys().filter(|scenario| !there.runs.contains_key(*scenario)) {
            notes.push(format!("only {name} has runs of {scenario}: not compared"));
        }
        if here.excluded > 0 {
            notes.push(format!(
                "{} of {name} did not complete: excluded",
                describe_runs(here.excluded)
            ));
        }
        if here.failed > 0 {
            notes.push(format!(
                "{} of {name} failed, {} by violating a check",
                describe_runs(here.failed),
                here.violated
            ));
        }
        if here.inconclusive > 0 {
            notes.push(format!(
                "{} of {name} ended inconclusive",
                describe_runs(here.inconclusive)
            ));
        }
    }
    let names = a.versions.keys().chain(b.versions.keys());
    for name in names.collect::<std::collections::BTreeSet<_>>() {
        let of = |readings: &Readings| {
            let values = readings.versions.get(name).into_iter().flatten();
            values.cloned().collect::<Vec<_>>().join(", ")
        };
        let (here, there) = (of(a), of(b));
        if here != there {
            notes.push(format!("{name} differs: A {here}; B {there}"));
        }
    }
    notes
}

impl Comparison {
    /// Returns the primary metric, for the class and system in which B fares worst.
    #[must_use]
    pub fn primary(&self) -> Option<&MetricComparison> {
        let worst_first = [
            Change::Worse,
            Change::Inconclusive,
            Change::Undecided,
            Change::Noise,
            Change::Better,
        ];
        let own = self
            .metrics
            .iter()
            .filter(|it| it.key.column.metric == self.primary_metric);
        own.min_by_key(|it| worst_first.iter().position(|change| *change == it.change))
    }

    /// Returns whether any metric is worse.
    #[must_use]
    pub fn is_worse(&self) -> bool {
        self.metrics.iter().any(|metric| metric.change == Change::Worse)
    }

    /// Returns whether any metric has too few readings.
    #[must_use]
    pub fn is_inconclusive(&self) -> bool {
        self.metrics.iter().any(|metric| metric.change == Change::Inconclusive)
    }

    /// Returns whether any undecided metric may be worse by more than its tolerance.
    #[must_use]
    pub fn may_be_worse(&self) -> bool {
        let undecided = self.metrics.iter().filter(|metric| metric.change == Change::Undecided);
        undecided
            .filter_map(|it| Some((it, it.interval?)))
            .any(|(it, (low, high))| {
                let worst = if it.key.column.metric == Metric::TimeToImpact {
                    -low
                } else {
                    high
                };
                it.has_outlier || worst.max(it.bound) > it.tolerance
            })
    }

    /// Returns the comparison as JSON.
    #[must_use]
    pub fn document(&self) -> Value {
        json!({
            "schema": "firedrill.comparison/v1",
            "worse": self.is_worse(),
            "confidence_each": self.confidence_each,
            "confidence_all": CONFIDENCE_ALL,
            "primary": self.primary(),
            "metrics": self.metrics,
            "notes": self.notes,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runs::testing::{downtime, readings, run};

    fn around(middle: f64, count: u32) -> Readings {
        let values: Vec<Value> = (0..count).map(|n| json!(middle + f64::from(n % 7) * 10.0)).collect();
        readings(&values)
    }

    fn change(a: &Readings, b: &Readings) -> MetricComparison {
        let comparison = compare(a, b, &[]);
        let found = comparison.metrics.into_iter().find(|metric| metric.key == downtime());
        found.expect("downtime is compared")
    }

    #[test]
    fn slower_is_worse_and_faster_is_better() {
        let (fast, slow) = (around(1000.0, 10), around(3000.0, 10));
        let found = change(&fast, &slow);
        assert_eq!(found.change, Change::Worse);
        assert!((found.difference.unwrap() - 2000.0).abs() < 100.0, "{found:?}");
        let (low, high) = found.interval.unwrap();
        assert!(low > 1900.0 && high < 2100.0);
        assert_eq!(change(&slow, &fast).change, Change::Better);
        assert!(compare(&fast, &slow, &[]).is_worse() && !compare(&slow, &fast, &[]).is_worse());
    }

    #[test]
    fn same_distribution_is_noise() {
        let found = change(&around(1000.0, 10), &around(1000.0, 12));
        assert_eq!((found.change, found.why.as_str()), (Change::Noise, ""));
    }

    #[test]
    fn difference_within_error_bound_is_noise() {
        let constant = |value: f64| readings(&vec![json!(value); 50]);
        // These readings have an error bound of 20 ms.
        let found = change(&constant(1000.0), &constant(1015.0));
        assert_eq!(found.change, Change::Noise, "{found:?}");
        assert!(found.interval.unwrap().0 > 0.0, "the ranks alone would call it worse");
        assert_eq!(change(&constant(1000.0), &constant(1025.0)).change, Change::Worse);
    }

    #[test]
    fn wide_interval_is_undecided() {
        let mixed = |other: f64| {
            readings(
                &[3000.0, other]
                    .repeat(4)
                    .into_iter()
                    .map(|it| json!(it))
                    .collect::<Vec<_>>(),
            )
        };
        for (other, may_be_worse) in [(9000.0, true), (500.0, false)] {
            assert_eq!(change(&mixed(3000.0), &mixed(other)).change, Change::Undecided);
            assert_eq!(compare(&mixed(3000.0), &mixed(other), &[]).may_be_worse(), may_be_worse);
        }
    }

    #[test]
    fn slow_minority_is_undecided() {
        for (slow, expected) in [(10_000.0, Change::Undecided), (2000.0, Change::Noise)] {
            let (a, mut b) = (around(1000.0, 20), around(1000.0, 18));
            (0..2).for_each(|_| b.add_run(Some(&run(&json!(slow), 0))));
            assert_eq!(change(&a, &b).change, expected);
            assert_eq!(compare(&a, &b, &[]).may_be_worse(), expected == Change::Undecided);
        }
    }

    #[test]
    fn imprecise_runs_are_undecided() {
        let with_bound = |ms| runs(|_, run| run.rows[0].bounds_ms = [("downtime_ms".to_owned(), ms)].into());
        assert!(compare(&with_bound(20.0), &with_bound(5000.0), &[]).may_be_worse());
        assert!(!compare(&with_bound(20.0), &with_bound(400.0), &[]).may_be_worse());
    }

    /// Returns eight runs, each changed by `change`.
    fn runs(change: impl Fn(usize, &mut crate::verdict::RunResult)) -> Readings {
        let mut readings = Readings::default();
        for index in 0..8 {
            let mut run = run(&json!(1000.0), 0);
            change(index, &mut run);
            readings.add_run(Some(&run));
        }
        readings
    }

    #[test]
    fn later_impact_is_no_regression() {
        let impact_after = |ms| runs(|_, run| run.rows[0].time_to_impact_ms = Measurement::count(ms));
        let (early, late, wanted) = (impact_after(10.0), impact_after(1000.0), [Metric::TimeToImpact]);
        assert!(!compare(&early, &late, &[]).is_worse() && !compare(&late, &early, &[]).is_worse());
        assert_eq!(compare(&early, &late, &wanted).metrics[0].change, Change::Better);
        assert_eq!(compare(&late, &early, &wanted).metrics[0].change, Change::Worse);
    }

    #[test]
    fn one_run_that_loses_writes_or_never_recovers_is_worse() {
        let losing = |first: u64, others: u64| {
            runs(|index, run| {
                let lost = if index == 0 { first } else { others };
                run.data_loss = Some(crate::checks::DataLoss {
                    acknowledged: 500,
                    lost,
                    ..Default::default()
                });
            })
        };
        assert!(compare(&losing(0, 0), &losing(1, 0), &[]).is_worse());
        let loss = compare(&losing(1, 0), &losing(60, 0), &[]).metrics.remove(0);
        let why = "the highest `writes lost` of one run is 1 in A, and 60 in B";
        assert_eq!((loss.change, loss.why.as_str()), (Change::Worse, why));
        assert!(compare(&losing(5, 5), &losing(50, 50), &[]).is_worse());
        let wanted = [Metric::Downtime];
        assert!(compare(&losing(0, 0), &losing(1, 0), &wanted).is_worse());
        assert_eq!(compare(&losing(1, 0), &losing(1, 0), &wanted).metrics.len(), 1);
        assert!(!compare(&losing(5, 5), &losing(5, 5), &[]).is_worse());
        let mut once_never = runs(|_, _| {});
        once_never.add_run(Some(&run(&json!("never"), 0)));
        assert!(compare(&runs(|_, _| {}), &once_never, &[]).is_worse());
    }

    #[test]
    fn smaller_loss_in_one_system_hides_no_loss_in_another() {
        let losing = |cache: u64, db: u64| {
            let loss = |lost| crate::checks::DataLoss {
                acknowledged: 500,
                lost,
                ..Default::default()
            };
            runs(|_, run| {
                run.data_loss = Some(loss(cache + db));
                run.data_loss_by_system = [("cache".to_owned(), loss(cache)), ("db".to_owned(), loss(db))].into();
            })
        };
        assert!(compare(&losing(20, 0), &losing(10, 5), &[]).is_worse());
        assert!(!compare(&losing(20, 0), &losing(10, 0), &[]).is_worse());
    }

    #[test]
    fn too_few_runs_reports_how_many_are_needed() {
        let found = change(&around(1000.0, 3), &around(9000.0, 3));
        assert_eq!(found.change, Change::Inconclusive);
        assert!(found.why.contains("5 readings on each side"), "{}", found.why);
        assert!(!compare(&around(1.0, 1), &around(9.0, 1), &[]).is_worse());
    }

    #[test]
    fn never_recovering_is_worse() {
        let found = change(&around(1000.0, 8), &readings(&vec![json!("never"); 8]));
        assert_eq!(
            (found.change, found.b.runs, found.b.median),
            (Change::Worse, 8, Some(f64::INFINITY))
        );
        let document = compare(&around(1000.0, 8), &readings(&vec![json!("never"); 8]), &[]).document();
        let metric = document["metrics"]
            .as_array()
            .unwrap()
            .iter()
            .find(|f| f["metric"] == "downtime_ms")
            .unwrap();
        assert_eq!(
            (&metric["change"], &metric["difference"]),
            (&json!("worse"), &json!("never"))
        );
    }

    #[test]
    fn notes_list_excluded_runs_and_version_changes() {
        let mut a = around(1000.0, 8);
        a.add_run(Some(&run(&json!(1.0), 130)));
        let mut other = run(&json!(1.0), 5);
        other.scenario = "another".to_owned();
        other.versions.insert("build".to_owned(), "debug".to_owned());
        let mut b = around(1000.0, 8);
        b.add_run(Some(&other));
        let notes = compare(&a, &b, &[]).notes.join("\n");
        for expected in [
            "1 run of A did not complete",
            "only B has runs of another",
            "1 run of B ended inconclusive",
            "build differs: A release; B debug, release",
        ] {
            assert!(notes.contains(expected), "{expected}: {notes}");
        }
        let unresolved = change(&a, &readings(&vec![json!("unresolved"); 8]));
        assert_eq!(
            (unresolved.change, (unresolved.a.unresolved, unresolved.b.unresolved)),
            (Change::Inconclusive, (0, 8))
        );
    }

    #[test]
    fn one_unresolved_reading_of_b_is_inconclusive_unless_b_is_worse() {
        for (middle, expected) in [
            (500.0, Change::Inconclusive),
            (1000.0, Change::Inconclusive),
            (3000.0, Change::Worse),
        ] {
            let mut b = around(middle, 10);
            b.add_run(Some(&run(&json!("unresolved"), 0)));
            assert_eq!(change(&around(1000.0, 10), &b).change, expected, "{middle}");
        }
    }

    #[test]
    fn fewer_metrics_need_fewer_runs() {
        let (a, b) = (around(1000.0, 4), around(9000.0, 4));
        assert_eq!(change(&a, &b).change, Change::Inconclusive, "two metrics at once");
        let one = compare(&a, &b, &[Metric::Downtime]);
        assert_eq!((one.metrics.len(), one.metrics[0].change), (1, Change::Worse));
        assert!((one.confidence_each - 0.95).abs() < 1e-9);
    }
}
