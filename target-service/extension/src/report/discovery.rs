//! Query rate of the discovery service for each system's gateways, in steady state and at its peak.

use std::time::Duration;

use firedrill_analysis::window::{History, SystemView};
use firedrill_core::{base::Nanos, history::Phase};
use serde::Serialize;

use crate::history::DiscoverySample;

/// Window over which the peak is averaged, so that caches refreshing at the same moment do not look like a storm.
const PEAK_WINDOW: Duration = Duration::from_secs(5);

/// Rate of answered discovery queries for one system.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(crate) struct DiscoveryMetrics {
    /// The system.
    pub(crate) system: String,
    /// Queries per second in the steady phase.
    pub(crate) steady_per_s: f64,
    /// Queries per second in the busiest five seconds after the steady phase.
    pub(crate) peak_per_s: f64,
}

/// Returns the rates of every system that has enough samples.
pub(crate) fn discovery_metrics(history: &History) -> Vec<DiscoveryMetrics> {
    let steady = history.phases.window(Phase::Steady, history.ended);
    history
        .systems
        .values()
        .filter_map(|it| system_metrics(it, steady?))
        .collect()
}

fn system_metrics(system: &SystemView, (from, to): (Nanos, Nanos)) -> Option<DiscoveryMetrics> {
    let samples: Vec<&DiscoverySample> = system.events().collect();
    let since = |at: Nanos| &samples[samples.partition_point(|sample| sample.at < at)..];
    let between = |from, to| per_second(since(from).first()?, since(to).first()?);
    let window_rates = since(to)
        .iter()
        .filter_map(|sample| between(sample.at, sample.at.plus(PEAK_WINDOW)));
    Some(DiscoveryMetrics {
        system: system.name.clone(),
        steady_per_s: between(from, to)?,
        peak_per_s: window_rates.max_by(f64::total_cmp)?,
    })
}

/// Returns the rate between two samples, or `None` if the counter was reset by a restart.
#[expect(clippy::cast_precision_loss, reason = "query counts are far below 2^52")]
fn per_second(earlier: &DiscoverySample, later: &DiscoverySample) -> Option<f64> {
    let answers = later.answers.checked_sub(earlier.answers)?;
    (later.at > earlier.at).then(|| answers as f64 / later.at.since(earlier.at).as_secs_f64())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the rates for counter samples five seconds apart. The steady phase runs from the second sample to the
    /// third.
    fn rates(counts: &[u64]) -> Option<(f64, f64)> {
        let sample = |(answers, number): (&u64, u64)| DiscoverySample {
            at: Nanos::from_millis(number * 5000),
            system: "main".to_owned(),
            answers: *answers,
        };
        let mut system = SystemView::default();
        system.custom = counts.iter().zip(0..).map(sample).map(Into::into).collect();
        let metrics = system_metrics(&system, (Nanos::from_millis(5000), Nanos::from_millis(10_000)))?;
        Some((metrics.steady_per_s, metrics.peak_per_s))
    }

    #[test]
    fn peak_is_busiest_window_after_steady_phase() {
        assert_eq!(rates(&[0, 900, 910, 920, 1220, 1230]), Some((2.0, 60.0)));
    }

    #[test]
    fn ignores_restarts_and_needs_enough_samples() {
        assert_eq!(rates(&[0, 900, 910, 5, 20]), Some((2.0, 3.0)));
        assert_eq!(rates(&[0, 900, 910]), None);
        assert_eq!(rates(&[]), None);
    }
}
