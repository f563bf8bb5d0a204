//! The metrics that statistics cover, with their names and units in the JSON of a batch or a comparison.

use firedrill_core::base::{did_you_mean, expr::Metric};
use serde::Serialize;

use crate::metrics::Measurement;

/// A metric that statistics cover.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Column {
    /// Which metric it is.
    #[serde(skip)]
    pub metric: Metric,
    /// Its name in run.json, such as `downtime_ms`.
    #[serde(rename = "metric")]
    pub name: &'static str,
    /// Its unit.
    pub unit: Unit,
}

impl Column {
    /// The acknowledged writes that a system lost in a run. This column has no class, and is not in the recovery table.
    pub const WRITES_LOST: Self = Self::new(Metric::Lost, "writes_lost", Unit::Count);

    /// What a sweep plots and a comparison leads with, unless the user chooses another metric.
    pub const PRIMARY: Self = Self::new(Metric::Downtime, "downtime_ms", Unit::Millis);

    /// All columns, in the order of the recovery table.
    pub const ALL: &[Self] = &[
        Self::new(Metric::TimeToImpact, "time_to_impact_ms", Unit::Millis),
        Self::new(Metric::Detect, "detect_ms", Unit::Millis),
        Self::new(Metric::Failover, "failover_ms", Unit::Millis),
        Self::new(Metric::TimeToFirstSuccess, "time_to_first_success_ms", Unit::Millis),
        Self::new(Metric::TimeToRecover, "time_to_recover_ms", Unit::Millis),
        Self::new(
            Metric::TimeToFirstSuccessAfterHeal,
            "time_to_first_success_after_heal_ms",
            Unit::Millis,
        ),
        Self::new(
            Metric::TimeToRecoverAfterHeal,
            "time_to_recover_after_heal_ms",
            Unit::Millis,
        ),
        Self::new(Metric::Drained, "drained_after_heal_ms", Unit::Millis),
        Self::new(Metric::SessionsBack, "sessions_back_after_heal_ms", Unit::Millis),
        Self::new(Metric::ReplicaCatchUp, "replica_catch_up_ms", Unit::Millis),
        Self::new(Metric::TimeToFullRecovery, "time_to_full_recovery_ms", Unit::Millis),
        Self::new(Metric::AllClear, "all_clear_after_heal_ms", Unit::Millis),
        Self::new(Metric::WorstGap, "worst_gap_ms", Unit::Millis),
        Self::PRIMARY,
        Self::new(Metric::Relapses, "relapses", Unit::Count),
        Self::new(Metric::LostUserSeconds, "lost_user_seconds", Unit::UserSeconds),
        Self::WRITES_LOST,
    ];

    const fn new(metric: Metric, name: &'static str, unit: Unit) -> Self {
        Self { metric, name, unit }
    }

    /// Returns the name without its unit, such as `downtime`.
    #[must_use]
    pub fn short_name(self) -> &'static str {
        self.name.trim_end_matches("_ms")
    }
}

impl std::str::FromStr for Column {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let hint = || did_you_mean(name, Self::ALL.iter().map(|it| it.short_name()));
        let found = Self::ALL.iter().find(|it| it.short_name() == name);
        found
            .copied()
            .ok_or_else(|| format!("unknown metric `{name}`; {}", hint()))
    }
}

/// The unit of a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Unit {
    /// Milliseconds.
    Millis,
    /// Number of occurrences.
    Count,
    /// Seconds summed over users.
    UserSeconds,
}

impl Unit {
    /// Formats a value in this unit for display. Infinity is shown as `never`.
    #[must_use]
    pub fn human(self, value: f64) -> String {
        if value.is_infinite() {
            return if value > 0.0 { "never" } else { "-never" }.to_owned();
        }
        match self {
            Self::Millis => {
                let sign = if value < 0.0 { "-" } else { "" };
                let value = rounded(value.abs());
                format!("{sign}{}", Measurement::count(value).human())
            }
            Self::Count => rounded(value).to_string(),
            Self::UserSeconds => format!("{value:.1} user-s"),
        }
    }
}

/// Rounds to three decimals, to hide floating-point and averaging artefacts.
pub(crate) fn rounded(value: f64) -> f64 {
    (value * 1000.0).round() / 1000.0
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::verdict::{RunResult, analyze_events};

    #[test]
    fn metric_list_matches_recovery_row() {
        let history = firedrill_core::history::synthetic::Script::default();
        let analysis = analyze_events(history.header(), history.events(), None);
        let document = serde_json::to_value(&analysis.result).unwrap();
        let row = document["recovery"][0].as_object().unwrap();
        let read: RunResult = serde_json::from_value(document.clone()).unwrap();
        assert_eq!(serde_json::json!(read.rows), document["recovery"]);
        let mut incomplete = document.clone();
        incomplete["recovery"][0].as_object_mut().unwrap().remove("downtime_ms");
        assert!(serde_json::from_value::<RunResult>(incomplete).is_err());
        for Column { metric, name, unit } in Column::ALL.iter().filter(|it| **it != Column::WRITES_LOST) {
            assert!(row.contains_key(*name), "{name}");
            assert!(read.rows[0].column(name).is_some(), "{name}");
            assert!(name.starts_with(metric.name()), "{name}");
            assert_eq!(name.ends_with("_ms"), *unit == Unit::Millis, "{name}");
        }
        let missing = row.keys().filter(|key| key.ends_with("_ms") && row[*key].is_number());
        let known: Vec<&str> = Column::ALL.iter().map(|it| it.name).chain(["bound_ms"]).collect();
        for key in missing {
            assert!(
                known.contains(&key.as_str()),
                "{key} is missing from the metrics used in statistics"
            );
        }
    }

    #[test]
    fn formats_values_with_units() {
        assert_eq!(Unit::Millis.human(812.0), "812 ms");
        assert_eq!(Unit::Millis.human(-1500.0), "-1.50 s");
        assert_eq!(Unit::Millis.human(f64::INFINITY), "never");
        assert_eq!(Unit::Count.human(2.5), "2.5");
        assert_eq!(Unit::UserSeconds.human(3.04), "3.0 user-s");
    }
}
