//! Distribution of recovery times over repeated faults of one kind within a run.
//!
//! A single kill hits one point in the heartbeat cycle, so several are needed to predict the next.

use std::collections::BTreeMap;

use firedrill_core::base::stats::quantile;
use firedrill_core::history::Class;
use serde::{Deserialize, Serialize};

use crate::{
    metrics::{
        Measurement,
        recovery::{ALL_CLIENTS, Row},
    },
    window::History,
};

/// Minimum number of faults for which a distribution is reported.
const FAULTS_MIN: usize = 3;
type MetricColumn = (&'static str, &'static str, fn(&Row) -> Measurement);

/// The metrics reported per fault: label, name in run.json, and accessor.
const METRICS: [MetricColumn; 2] = [
    ("time_to_first_success", "time_to_first_success_ms", |row| {
        row.time_to_first_success_ms
    }),
    ("time_to_recover", "time_to_recover_ms", |row| row.time_to_recover_ms),
];

/// The values of one metric over all faults of one kind.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct FaultDistribution {
    /// The faults' kind, such as `kill`.
    pub kind: String,
    /// The system.
    pub system: String,
    /// The class of operations.
    #[schemars(with = "String")]
    pub class: Class,
    /// The metric's name in the `recovery` rows.
    #[serde(deserialize_with = "crate::static_name::read")]
    pub metric: crate::static_name::StaticName,
    /// The metric's display name.
    #[serde(skip)]
    label: crate::static_name::StaticName,
    /// The values in fault order, in milliseconds. Null if the system did not recover within the run.
    pub values_ms: Vec<Option<f64>>,
    /// How far the lower and the upper limit of each value are from it. The first is negative.
    #[serde(skip)]
    errors_ms: Vec<[f64; 2]>,
    /// Number of faults without a measurement, because they met no traffic or too little.
    pub unmeasured: usize,
}

impl FaultDistribution {
    /// Returns a title such as `10 × kill  put.time_to_first_success`.
    #[must_use]
    pub fn title(&self) -> String {
        format!(
            "{} × {}  {}.{}",
            self.values_ms.len(),
            self.kind,
            self.class,
            self.label
        )
    }

    /// Returns the given quantile, or `None` if it falls on a fault without a recovery.
    #[must_use]
    pub fn quantile_ms(&self, fraction: f64) -> Option<f64> {
        let never = |value: &Option<f64>| value.unwrap_or(f64::INFINITY);
        let mut sorted: Vec<f64> = self.values_ms.iter().map(never).collect();
        sorted.sort_by(f64::total_cmp);
        quantile(&sorted, fraction).filter(|value| value.is_finite())
    }

    /// Returns the minimum, median, p95 and maximum. Each bound covers that quantile of any values within their bounds.
    pub fn stats(&self) -> [(&'static str, Measurement); 4] {
        let shifted = |side: usize| {
            let values = self.values_ms.iter().zip(&self.errors_ms);
            let values = values.map(|(value, errors)| value.map(|ms| ms + errors[side]));
            Self {
                values_ms: values.collect(),
                ..self.clone()
            }
        };
        let (lower, upper) = (shifted(0), shifted(1));
        [("min", 0.0), ("median", 0.5), ("p95", 0.95), ("max", 1.0)].map(|(name, fraction)| {
            let [Some(low), Some(value), Some(high)] = [&lower, self, &upper].map(|it| it.quantile_ms(fraction)) else {
                return (name, Measurement::Never);
            };
            (name, Measurement::count(value).including(low).including(high))
        })
    }

    /// Formats the minimum, median, p95 and maximum, each with its error bound.
    #[must_use]
    pub fn format_stats(&self) -> String {
        let stats = self.stats().map(|(name, time)| format!("{name} {}", time.with_bound()));
        stats.join("  ")
    }
}

/// Returns the distributions for each fault kind that occurred at least three times, per affected class.
#[must_use]
pub(crate) fn repeated<'a>(history: &'a History, rows: impl Iterator<Item = &'a Row>) -> Vec<FaultDistribution> {
    let kinds: BTreeMap<&str, &str> = history
        .faults
        .iter()
        // Skip the parent of a flap, which would count its bursts twice.
        .filter(|fault| fault.bursts == 0)
        .map(|fault| (fault.id.as_str(), fault.kind.as_str()))
        .collect();
    let mut groups: BTreeMap<(&str, &str, Class), Vec<&Row>> = BTreeMap::new();
    for row in rows.filter(|row| row.group == ALL_CLIENTS) {
        if let Some(kind) = kinds.get(row.fault.as_str()) {
            groups.entry((&row.system, kind, row.class)).or_default().push(row);
        }
    }
    let of = |((system, kind, class), rows): (&(&str, &str, Class), &Vec<&Row>)| {
        let (system, kind, class, rows) = ((*system).to_owned(), (*kind).to_owned(), *class, rows.clone());
        METRICS.map(move |(label, metric, read)| {
            let value_of = |row: &&Row| match read(row) {
                Measurement::Value { value, below, above } => Some((Some(value), [-below, above])),
                Measurement::Never => Some((None, [0.0; 2])),
                Measurement::None | Measurement::Unresolved => None,
            };
            let (values_ms, errors_ms): (Vec<_>, Vec<_>) = rows.iter().filter_map(value_of).unzip();
            FaultDistribution {
                kind: kind.clone(),
                system: system.clone(),
                class,
                metric,
                label,
                unmeasured: rows.len() - values_ms.len(),
                values_ms,
                errors_ms,
            }
        })
    };
    groups
        .iter()
        .flat_map(of)
        .filter(|found| found.values_ms.len() >= FAULTS_MIN)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(values_ms: Vec<Option<f64>>) -> FaultDistribution {
        FaultDistribution {
            kind: "kill".to_owned(),
            system: "main".to_owned(),
            class: Class::Put,
            metric: "time_to_first_success_ms",
            label: "time_to_first_success",
            unmeasured: 0,
            errors_ms: vec![[-2.0, 2.0], [0.0; 2], [-4.0, 15.0]],
            values_ms,
        }
    }

    #[test]
    fn never_sorts_as_the_largest_value() {
        let three = of(vec![Some(20.0), None, Some(10.0)]);
        assert_eq!(three.quantile_ms(0.0), Some(10.0));
        assert_eq!(three.quantile_ms(0.5), Some(20.0));
        assert_eq!(three.quantile_ms(1.0), None);
        assert_eq!(three.title(), "3 × kill  put.time_to_first_success");
        // The smallest value may be as high as 25 ms, which would make it the median.
        assert_eq!(
            three.format_stats(),
            "min 10 ms [6, 22]  median 20 ms [18, 25]  p95 never  max never"
        );
    }
}
