//! Summary statistics of each metric over several runs. For example: the median downtime of 8 runs is 450 ms.

use firedrill_core::base::stats::{median, median_interval, quantile};
use serde::Serialize;
use serde_json::{Value, json};

use super::{
    column::rounded,
    readings::{Key, Readings},
};
use crate::metrics::Measurement;

/// Confidence level of the median's interval.
const CONFIDENCE: f64 = 0.95;

/// Statistics of one metric over all runs of a scenario.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Spread {
    /// Identifies the metric.
    #[serde(flatten)]
    pub key: Key,
    /// Number of runs with a value.
    pub values: usize,
    /// Number of runs in which the event never happened. They count as larger than any value.
    pub never: usize,
    /// Number of runs with too few operations to measure. They are excluded from the quantiles.
    pub unresolved: usize,
    /// Number of runs in which the metric did not apply, for example without an impact. They are excluded from the
    /// quantiles.
    pub absent: usize,
    /// The minimum. `"never"` if the event never happened, and null if no run has a reading.
    #[serde(serialize_with = "number")]
    pub min: Option<f64>,
    /// The median.
    #[serde(serialize_with = "number")]
    pub median: Option<f64>,
    /// The 95th percentile, which is the maximum for fewer than twenty runs.
    #[serde(serialize_with = "number")]
    pub p95: Option<f64>,
    /// The maximum.
    #[serde(serialize_with = "number")]
    pub max: Option<f64>,
    /// Confidence interval of the median at level `CONFIDENCE`. Null for fewer than six runs.
    #[serde(serialize_with = "interval")]
    pub median_interval: Option<(f64, f64)>,
}

/// Serializes a number that may be infinite.
pub(super) fn number<S: serde::Serializer>(value: &Option<f64>, serializer: S) -> Result<S::Ok, S::Error> {
    value.map_or(Value::Null, json_number).serialize(serializer)
}

/// Serializes an interval whose limits may be infinite.
pub(super) fn interval<S: serde::Serializer>(value: &Option<(f64, f64)>, serializer: S) -> Result<S::Ok, S::Error> {
    value
        .map_or(Value::Null, |(low, high)| json!([json_number(low), json_number(high)]))
        .serialize(serializer)
}

/// Converts a number to JSON. Infinity, which JSON lacks, becomes `"never"`.
fn json_number(value: f64) -> Value {
    if value.is_finite() {
        json!(rounded(value))
    } else {
        json!(if value > 0.0 { "never" } else { "-never" })
    }
}

/// Returns the statistics of every metric that applies to at least one run, in the order of the recovery table.
#[must_use]
pub fn spreads(readings: &Readings) -> Vec<Spread> {
    let all = readings.metrics.keys().map(|key| spread(readings, key));
    all.filter(|spread| spread.values + spread.never + spread.unresolved > 0)
        .collect()
}

fn spread(readings: &Readings, key: &Key) -> Spread {
    let numbers = readings.numbers(key);
    let never = readings.count(key, Measurement::Never);
    Spread {
        key: key.clone(),
        values: numbers.len() - never,
        never,
        unresolved: readings.count(key, Measurement::Unresolved),
        absent: readings.count(key, Measurement::None),
        min: numbers.first().copied(),
        median: median(&numbers),
        p95: quantile(&numbers, 0.95),
        max: numbers.last().copied(),
        median_interval: median_interval(&numbers, CONFIDENCE).map(|it| (it.low, it.high)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runs::testing::{downtime, readings};

    fn of(downtimes: &[Value]) -> Spread {
        let all = spreads(&readings(downtimes));
        all.into_iter()
            .find(|spread| spread.key == downtime())
            .expect("a spread")
    }

    #[test]
    fn spread_has_extremes_median_and_interval() {
        let spread = of(&[5, 1, 4, 2, 3, 6, 8, 7].map(|n| json!(f64::from(n) * 100.0)));
        let cell = [spread.min, spread.median, spread.p95, spread.max].map(Option::unwrap);
        assert_eq!(cell, [100.0, 450.0, 800.0, 800.0]);
        assert_eq!(spread.median_interval, Some((100.0, 800.0)));
        let written = serde_json::to_value(&spread).unwrap();
        assert_eq!(written["metric"], "downtime_ms");
        assert_eq!(written["scenario"], "drill");
        assert_eq!(written["median_interval"], json!([100.0, 800.0]));
    }

    #[test]
    fn never_is_counted_and_sorts_largest() {
        let spread = of(&[json!(1.0), json!("never"), json!("never"), json!("unresolved")]);
        assert_eq!((spread.values, spread.never, spread.unresolved), (1, 2, 1));
        let written = serde_json::to_value(&spread).unwrap();
        assert_eq!(
            (&written["min"], &written["median"], &written["max"]),
            (&json!(1.0), &json!("never"), &json!("never"))
        );
        assert_eq!(written["median_interval"], Value::Null);
    }

    #[test]
    fn omits_absent_but_keeps_unresolved_metrics() {
        assert!(
            spreads(&readings(&[json!(null), json!(null)]))
                .iter()
                .all(|it| it.key != downtime())
        );
        let spread = of(&[json!("unresolved")]);
        assert_eq!((spread.unresolved, spread.median), (1, None));
    }
}
