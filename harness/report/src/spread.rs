//! Summary statistics of each metric over several runs.

use std::fmt::Write as _;

use firedrill_analysis::metrics::Measurement;
use firedrill_core::base::stats::{median, median_interval, quantile};
use serde::Serialize;
use serde_json::{Value, json};

use crate::readings::{Key, Readings, Unit, rounded};

/// Confidence level of the median's interval.
pub(crate) const CONFIDENCE: f64 = 0.95;

/// Statistics of one metric over all runs of a scenario.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Spread {
    /// Identifies the metric.
    #[serde(flatten)]
    pub key: Key,
    /// Its name in run.json.
    pub metric: &'static str,
    /// Its unit.
    pub unit: Unit,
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

fn number<S: serde::Serializer>(value: &Option<f64>, serializer: S) -> Result<S::Ok, S::Error> {
    value.map_or(Value::Null, json_number).serialize(serializer)
}

fn interval<S: serde::Serializer>(value: &Option<(f64, f64)>, serializer: S) -> Result<S::Ok, S::Error> {
    value
        .map_or(Value::Null, |(low, high)| json!([json_number(low), json_number(high)]))
        .serialize(serializer)
}

/// Converts a number to JSON. Infinity, which JSON lacks, becomes `"never"`.
pub(crate) fn json_number(value: f64) -> Value {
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
        metric: key.metric(),
        unit: key.unit(),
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

/// Formats the statistics of the headline metrics as a table, followed by caveats.
#[must_use]
pub fn spread_table(readings: &Readings) -> String {
    let mut out = String::new();
    for (scenario, runs) in &readings.runs {
        let shown: Vec<Spread> = spreads(readings)
            .into_iter()
            .filter(|spread| spread.key.scenario == *scenario && spread.key.is_headline())
            .collect();
        if shown.is_empty() {
            continue;
        }
        let head = [
            "",
            "runs",
            "min",
            "median",
            "95 % interval",
            "p95",
            "max",
            "never",
            "unresolved",
        ];
        let mut lines = vec![head.map(str::to_owned).to_vec()];
        let several = shown.iter().any(|spread| spread.key.system != shown[0].key.system);
        lines.extend(shown.iter().map(|spread| {
            let cell = |value: Option<f64>| value.map_or_else(|| "–".to_owned(), |value| spread.unit.human(value));
            let count = |count: usize| {
                if count == 0 {
                    "–".to_owned()
                } else {
                    count.to_string()
                }
            };
            let name = match several {
                true => format!("{}.{}", spread.key.system, spread.key.label()),
                false => spread.key.label(),
            };
            let interval = spread.median_interval.map_or_else(
                || "–".to_owned(),
                |(low, high)| format!("{} to {}", spread.unit.human(low), spread.unit.human(high)),
            );
            vec![
                name,
                (spread.values + spread.never).to_string(),
                cell(spread.min),
                cell(spread.median),
                interval,
                cell(spread.p95),
                cell(spread.max),
                count(spread.never),
                count(spread.unresolved),
            ]
        }));
        // Writing to a String never fails.
        let _ = writeln!(out, "\n{scenario}, {runs} runs\n{}", aligned(&lines));
    }
    if readings.runs.values().any(|runs| *runs < 6) {
        out.push_str("  a 95 % interval for the median needs at least six runs; use --repeat 6 or more\n");
    }
    if readings.excluded > 0 {
        let _ = writeln!(out, "  {} did not complete: excluded", crate::runs(readings.excluded));
    }
    if readings.inconclusive > 0 {
        let _ = writeln!(out, "  {} ended inconclusive", crate::runs(readings.inconclusive));
    }
    out
}

/// Formats aligned columns: the first left-aligned, the others right-aligned.
pub(crate) fn aligned(lines: &[Vec<String>]) -> String {
    let width = |column: usize| {
        lines
            .iter()
            .filter_map(|line| line.get(column))
            .map(|cell| cell.chars().count())
            .max()
    };
    let mut out = String::new();
    for line in lines {
        let mut text = String::from("  ");
        for (column, cell) in line.iter().enumerate() {
            let padding = " ".repeat(width(column).unwrap_or(0).saturating_sub(cell.chars().count()));
            match column {
                0 => text.extend([cell.as_str(), &padding]),
                _ => text.extend(["  ", &padding, cell.as_str()]),
            }
        }
        out.push_str(text.trim_end());
        out.push('\n');
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::readings::tests::{downtime, readings, run};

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

    #[test]
    fn table_mentions_excluded_runs() {
        let mut few = readings(&[json!(300.0), json!("never"), json!("unresolved")]);
        few.add_run(Some(&run(&json!(1.0), 130)));
        few.add_run(Some(&run(&json!(700.0), 5)));
        let table = spread_table(&few);
        let line = table
            .lines()
            .find(|line| line.contains("send downtime"))
            .expect("a line");
        for expected in ["  3  ", "300 ms", "700 ms", "never"] {
            assert!(line.contains(expected), "{line}");
        }
        assert!(table.contains("drill, 4 runs"), "{table}");
        assert!(table.contains("1 run did not complete") && table.contains("1 run ended inconclusive"));
        assert!(table.contains("--repeat 6"), "{table}");
        let many = spread_table(&readings(&[1, 2, 3, 4, 5, 6].map(|n| json!(f64::from(n) * 1000.0))));
        assert!(
            many.contains("1.00 s to 6.00 s") && !many.contains("--repeat"),
            "{many}"
        );
    }
}
