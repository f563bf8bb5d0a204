//! Totals of the load that a run offered.

use firedrill_core::history::Outcome;

use crate::{
    metrics::Quantiles,
    window::{History, LogicalOp, SystemView},
};

/// Counts of the offered operations by outcome, and the load generator's health.
#[derive(Clone, Copy, Debug, Default, PartialEq, serde::Serialize, schemars::JsonSchema)]
pub struct LoadSummary {
    /// Operations scheduled.
    pub offered: u64,
    /// Operations acknowledged.
    pub ok: u64,
    /// Operations that definitely failed.
    pub failed: u64,
    /// Operations that may or may not have taken effect.
    pub unknown: u64,
    /// Operations never sent because the generator was at capacity.
    pub shed: u64,
    /// The generator's p99 lag, in milliseconds.
    pub lag_p99_ms: f64,
    /// The average number of processors used by the harness process under load. `None` if the OS does not report it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub processors: Option<f64>,
    /// The average number of idle processors on the host meanwhile. `None` if the OS does not report it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub idle_processors: Option<f64>,
}

impl LoadSummary {
    /// Returns the load totals as label and value, for a table.
    pub fn cells(&self) -> Vec<(&'static str, String)> {
        let mut cells = vec![
            ("offered", self.offered.to_string()),
            ("ok", self.ok.to_string()),
            ("failed", self.failed.to_string()),
            ("unknown", self.unknown.to_string()),
            ("shed", self.shed.to_string()),
            ("generator lag p99", format!("{:.2} ms", self.lag_p99_ms)),
        ];
        cells.extend(
            self.processors
                .map(|it| ("processors used by the harness", format!("{it:.2}"))),
        );
        cells
    }
}

/// Returns the operations that count as load, which excludes setup, reconnects and checks.
pub(crate) fn load_operations(history: &History) -> impl Iterator<Item = LogicalOp<'_>> {
    history
        .systems
        .values()
        .flat_map(SystemView::operations)
        .filter(|o| o.class.is_load(o.session))
}

/// Sums up the load of all systems.
pub(crate) fn load_summary(history: &History) -> LoadSummary {
    let mut load = LoadSummary {
        processors: history.phases.processors().map(|it| (it * 1000.0).round() / 1000.0),
        idle_processors: history.phases.idle_processors().map(|it| (it * 100.0).round() / 100.0),
        ..LoadSummary::default()
    };
    let mut lags = Quantiles::default();
    for operation in load_operations(history) {
        load.offered += 1;
        match operation.outcome {
            Outcome::Ok => load.ok += 1,
            Outcome::Failed => load.failed += 1,
            Outcome::Unknown => load.unknown += 1,
            Outcome::Shed => load.shed += 1,
        }
        if operation.outcome != Outcome::Shed {
            lags.add(operation.sent.since(operation.intended));
        }
    }
    if let Some((_, p99)) = lags.percentile(99) {
        load.lag_p99_ms = (firedrill_core::base::millis(p99) * 1000.0).round() / 1000.0;
    }
    load
}
