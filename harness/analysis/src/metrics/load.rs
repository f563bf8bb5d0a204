//! Totals of the load that a run offered. For example: 30,000 operations, of which 12 failed, sent with a p99 lag of 0.4 ms.

use std::collections::BTreeMap;

use firedrill_core::{
    base::{Nanos, millis},
    history::{ErrorCode, Outcome},
};

use crate::{
    metrics::Quantiles,
    window::{History, LogicalOp, host::saturated_share},
};

/// Counts of the offered operations by outcome, and the load generator's health.
#[derive(Clone, Copy, Debug, Default, PartialEq, serde::Serialize, serde::Deserialize, schemars::JsonSchema)]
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
    /// The share of that time, 0 to 1, in which the run had no idle processor. `None` if the host was not sampled.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub saturated_share: Option<f64>,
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

/// Sums up the operations that count as load, which excludes setup, reconnects and checks.
#[derive(Default)]
pub(crate) struct LoadTally {
    /// Only its counts of operations are filled.
    pub(crate) counts: LoadSummary,
    lags: Quantiles,
    /// The operations that were sent later than `validity.lag_p99` allows.
    late: u64,
    /// The shed operations by their error. `None` stands for an error that is not the harness's own.
    pub(crate) shed_by_error: BTreeMap<Option<ErrorCode>, u64>,
    /// For each second that may still get further sends, the sends so far.
    sent_by_second: BTreeMap<u64, u64>,
    /// The most operations that were sent in one second.
    pub(crate) peak_rate: u64,
}

impl LoadTally {
    /// Takes the next finished operations of one system.
    pub(crate) fn add(&mut self, history: &History, operations: &[LogicalOp<'_>]) {
        let (lag_max, second_of) = (history.plan().validity.lag_p99.get(), |at: Nanos| at.0 / 1_000_000_000);
        for operation in operations.iter().filter(|it| it.class.is_load(it.session)) {
            let lag = operation.sent.since(operation.intended);
            self.counts.offered += 1;
            self.late += u64::from(lag > lag_max);
            match operation.outcome {
                Outcome::Ok => self.counts.ok += 1,
                Outcome::Failed => self.counts.failed += 1,
                Outcome::Unknown => self.counts.unknown += 1,
                Outcome::Shed => {
                    self.counts.shed += 1;
                    *self
                        .shed_by_error
                        .entry(operation.error.and_then(|it| ErrorCode::of(it)))
                        .or_default() += 1;
                    continue;
                }
            }
            self.lags.add(lag);
            let sent = self.sent_by_second.entry(second_of(operation.sent)).or_default();
            *sent += 1;
            self.peak_rate = self.peak_rate.max(*sent);
        }
        let now = operations.last().map_or(0, |it| second_of(it.intended));
        self.sent_by_second.retain(|second, _| *second >= now);
    }

    /// Adds the load of another system.
    pub(crate) fn merge(&mut self, other: &Self) {
        let (own, theirs) = (&mut self.counts, &other.counts);
        own.offered += theirs.offered;
        own.ok += theirs.ok;
        own.failed += theirs.failed;
        own.unknown += theirs.unknown;
        own.shed += theirs.shed;
        self.lags.merge(&other.lags);
        self.late += other.late;
        self.peak_rate += other.peak_rate;
        for (error, count) in &other.shed_by_error {
            *self.shed_by_error.entry(*error).or_default() += count;
        }
    }

    /// Returns the share of the operations that were sent later than `validity.lag_p99` allows.
    #[expect(clippy::cast_precision_loss, reason = "counts of operations are far below 2^52")]
    pub(crate) fn late_share(&self) -> f64 {
        self.late as f64 / self.counts.offered.max(1) as f64
    }

    pub(crate) fn summary(&self, history: &History) -> LoadSummary {
        let lag_p99 = self.lags.clone().percentile(99).map_or(0.0, |(_, high)| millis(high));
        LoadSummary {
            lag_p99_ms: (lag_p99 * 1000.0).round() / 1000.0,
            processors: history.phases.processors().map(|it| (it * 1000.0).round() / 1000.0),
            saturated_share: saturated_share(history).map(|it| (it * 100.0).round() / 100.0),
            ..self.counts
        }
    }
}
