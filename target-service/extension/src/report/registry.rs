//! Session registry metrics, aggregated from gateway status samples.

use std::collections::BTreeMap;

use firedrill_analysis::window::{History, SystemView};
use serde::Serialize;

use crate::history::{GatewaySample, GatewayStats};

/// Totals over the gateways of one system.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct RegistryMetrics {
    /// The system.
    pub(crate) system: String,
    /// Number of gateways that reported.
    pub(crate) gateways: usize,
    /// Peak length of any gateway's inbound queue.
    pub(crate) queue_peak: u64,
    /// Capacity of that queue.
    pub(crate) queue_max: u64,
    /// Messages received.
    pub(crate) messages: u64,
    /// Messages dropped because the queue was full.
    pub(crate) dropped: u64,
}

/// Returns the metrics of every system that has gateways.
pub(crate) fn registry_metrics(history: &History) -> Vec<RegistryMetrics> {
    history.systems.values().filter_map(of).collect()
}

fn of(system: &SystemView) -> Option<RegistryMetrics> {
    let mut metrics = RegistryMetrics {
        system: system.name.clone(),
        ..RegistryMetrics::default()
    };
    let mut last: BTreeMap<&str, &GatewayStats> = BTreeMap::new();
    for sample in system.events::<GatewaySample>() {
        let Some(status) = &sample.stats else { continue };
        let before = last.insert(&sample.gateway, status);
        // Counters reset on a restart, so a sample from an earlier incarnation is not subtracted.
        let before = before.filter(|before| before.uptime_ms <= status.uptime_ms);
        let increase = |of: fn(&GatewayStats) -> u64| of(status).saturating_sub(before.map_or(0, of));
        metrics.messages += increase(|status| status.received);
        metrics.dropped += increase(|status| status.dropped);
        metrics.queue_peak = metrics.queue_peak.max(status.queue_peak);
        metrics.queue_max = metrics.queue_max.max(status.queue_max);
    }
    metrics.gateways = last.len();
    (metrics.gateways > 0).then_some(metrics)
}

#[cfg(test)]
mod tests {
    use firedrill_core::base::Nanos;

    use super::*;

    #[test]
    fn sums_counters_across_restarts() {
        let sample = |(at, uptime_ms, received, queue_peak): (u64, u64, u64, u64)| GatewaySample {
            requested: Nanos::from_millis(at),
            at: Nanos::from_millis(at),
            system: "main".to_owned(),
            gateway: "gw-1".to_owned(),
            stats: (uptime_ms > 0).then(|| GatewayStats {
                uptime_ms,
                received,
                queue_peak,
                queue_max: 9,
                ..GatewayStats::default()
            }),
        };
        let samples = [(0, 10, 5, 3), (1, 11, 8, 7), (2, 0, 0, 0), (3, 1, 2, 1), (4, 2, 6, 2)];
        let mut system = SystemView::default();
        system.custom = samples.map(|it| sample(it).into()).into();
        let metrics = of(&system).expect("it has gateways");
        assert_eq!((metrics.messages, metrics.queue_peak, metrics.queue_max), (14, 7, 9));
        assert_eq!(of(&SystemView::default()), None);
    }
}
