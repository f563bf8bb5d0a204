//! Recovery metrics that tests can compare with durations.

use std::{cmp::Ordering, fmt, time::Duration};

use firedrill_analysis::metrics::{Measurement, recovery::Row};
use firedrill_core::base::millis;

/// A measured time with an error bound, comparable with a [`Duration`]. If the duration lies within the bound, or the
/// time could not be measured, it is neither less nor greater.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct MeasuredTime(pub Measurement);

impl MeasuredTime {
    /// Returns the longest time. `Never` ranks above `Unresolved`, which ranks above any value.
    fn longest(all: impl Iterator<Item = Measurement>) -> Self {
        Self(all.reduce(Measurement::longer).unwrap_or(Measurement::Unresolved))
    }
}

impl PartialEq<Duration> for MeasuredTime {
    fn eq(&self, limit: &Duration) -> bool {
        self.partial_cmp(limit) == Some(Ordering::Equal)
    }
}

impl PartialOrd<Duration> for MeasuredTime {
    fn partial_cmp(&self, limit: &Duration) -> Option<Ordering> {
        let limit = millis(*limit);
        match self.0 {
            Measurement::Never => Some(Ordering::Greater),
            Measurement::Value { value, above, .. } if value + above < limit => Some(Ordering::Less),
            Measurement::Value { value, below, .. } if value - below > limit => Some(Ordering::Greater),
            Measurement::Value { .. } | Measurement::Unresolved | Measurement::None => None,
        }
    }
}

impl fmt::Display for MeasuredTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0.with_bound())
    }
}

/// The effect of one fault on clients. Times count from when the fault took effect, and each is the maximum over the
/// operation classes.
#[derive(Clone, Debug)]
pub struct Recovery {
    /// The fault's ID.
    pub fault: String,
    /// The affected nodes or links.
    pub targets: Vec<String>,
    /// Time until a client first saw an error or a deviation from the baseline.
    pub time_to_impact: MeasuredTime,
    /// Time until a new leader reported itself, for systems that report leadership.
    pub failover: MeasuredTime,
    /// Time until the first successful operation that needed the affected shard or replica group.
    pub time_to_first_success: MeasuredTime,
    /// Time until the end of the last relapse.
    pub time_to_recover: MeasuredTime,
    /// Longest time in which a shard, key, session, recipient or node got no success.
    pub worst_gap: MeasuredTime,
    /// Total time outside the baseline.
    pub downtime: MeasuredTime,
    /// The underlying metrics for each operation class, as in the report.
    pub rows: Vec<Row>,
}

impl Recovery {
    pub(super) fn new(fault: &str, targets: &[String], rows: Vec<Row>) -> Self {
        let longest = |metric: fn(&Row) -> Measurement| MeasuredTime::longest(rows.iter().map(metric));
        Self {
            fault: fault.to_owned(),
            targets: targets.to_vec(),
            time_to_impact: longest(|row| row.time_to_impact_ms),
            failover: longest(|row| row.failover_ms),
            time_to_first_success: longest(|row| row.time_to_first_success_ms),
            time_to_recover: longest(|row| row.time_to_recover_ms),
            worst_gap: longest(|row| row.worst_gap_ms),
            downtime: longest(|row| row.downtime_ms),
            rows,
        }
    }
}

impl fmt::Display for Recovery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} on {}:", self.fault, self.targets.join(", "))?;
        let several = self.rows.len() > 1;
        for row in &self.rows {
            let metrics = [
                ("time_to_impact", row.time_to_impact_ms),
                ("failover", row.failover_ms),
                ("time_to_first_success", row.time_to_first_success_ms),
                ("time_to_recover", row.time_to_recover_ms),
                ("worst_gap", row.worst_gap_ms),
            ];
            let parts = metrics.map(|(name, metric)| format!("{name} {}", MeasuredTime(metric)));
            let separator = if several { "\n  " } else { " " };
            write!(f, "{separator}{}: {}", row.class, parts.join(", "))?;
        }
        if self.rows.is_empty() {
            f.write_str(" nothing was measured")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn measured(value: f64, bound: f64) -> MeasuredTime {
        MeasuredTime(Measurement::symmetric(value, bound))
    }

    #[test]
    fn comparison_respects_error_bound() {
        let limit = Duration::from_secs(2);
        assert!(measured(1900.0, 50.0) < limit);
        assert!(measured(2100.0, 50.0) > limit);
        let near = measured(1990.0, 50.0);
        assert!(!(near < limit) && !(near > limit) && near != limit);
    }

    #[test]
    fn unmeasured_time_is_not_below_any_limit() {
        let limit = Duration::from_secs(2);
        assert!(MeasuredTime(Measurement::Never) > limit);
        assert_eq!(MeasuredTime(Measurement::None).partial_cmp(&limit), None);
        let unresolved = MeasuredTime(Measurement::Unresolved);
        assert!(!(unresolved < limit) && !(unresolved > limit));
    }

    #[test]
    fn longest_ranks_never_above_unresolved_above_values() {
        let of = |metrics: &[Measurement]| MeasuredTime::longest(metrics.iter().copied());
        let (short, long) = (Measurement::millis(5.0, 1.0), Measurement::millis(900.0, 1.0));
        assert_eq!(of(&[short, long, Measurement::None]), MeasuredTime(long));
        assert_eq!(
            of(&[long, Measurement::Never, Measurement::Unresolved]),
            MeasuredTime(Measurement::Never)
        );
        assert_eq!(
            of(&[long, Measurement::Unresolved]),
            MeasuredTime(Measurement::Unresolved)
        );
        // A missing measurement must not count as fast.
        assert_eq!(of(&[]), MeasuredTime(Measurement::Unresolved));
    }

    #[test]
    fn display_includes_error_bound() {
        assert_eq!(measured(812.0, 7.0).to_string(), "812 ± 7 ms");
        assert_eq!(MeasuredTime(Measurement::Never).to_string(), "never");
    }
}
