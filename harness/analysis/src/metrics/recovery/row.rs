//! One row of the recovery table.

use std::collections::BTreeMap;

use firedrill_core::{
    base::expr::{Metric, metric_named},
    history::Class,
};
use serde::{Deserialize, Serialize};

use crate::metrics::{
    Measurement,
    recovery::{episode::RUN, gaps::ClientGaps, sample::ALL_CLIENTS},
};

/// One row of the recovery table. Times without `_after_heal` count from the fault's effect.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct Row {
    /// The fault's id, or `run`.
    pub fault: String,
    /// The system.
    pub system: String,
    /// The operation class.
    #[schemars(with = "String")]
    pub class: Class,
    /// `all`, or a label such as `zone:europe`.
    pub group: String,
    /// Whether the fault needed healing, so that metrics from the heal apply.
    #[serde(skip)]
    pub heals: bool,
    /// Time to the first client-visible error or latency above the baseline limit.
    pub time_to_impact_ms: Measurement,
    /// Time to the system's first reaction.
    pub detect_ms: Measurement,
    /// Time until a new leader reports itself.
    pub failover_ms: Measurement,
    /// Time to the first success that depended on the affected shard.
    pub time_to_first_success_ms: Measurement,
    /// Time to the end of the last relapse.
    pub time_to_recover_ms: Measurement,
    /// Time from the heal to the first success that depended on the affected shard.
    pub time_to_first_success_after_heal_ms: Measurement,
    /// Time from the heal to the end of the last relapse.
    pub time_to_recover_after_heal_ms: Measurement,
    /// Time from the heal until the backlog returns to its earlier level.
    pub drained_after_heal_ms: Measurement,
    /// Time from the heal until 99% of sessions have reconnected.
    pub sessions_back_after_heal_ms: Measurement,
    /// Time from the heal until each group has as many caught-up replicas as before, on any nodes.
    pub replica_catch_up_ms: Measurement,
    /// Time from the heal until operations, sessions and the backlog have all recovered.
    pub time_to_full_recovery_ms: Measurement,
    /// Time from the heal until the status page reports all clear.
    pub all_clear_after_heal_ms: Measurement,
    /// The longest time in which a shard, key, session, recipient or node got no success.
    pub worst_gap_ms: Measurement,
    /// Total time outside the baseline.
    pub downtime_ms: Measurement,
    /// How many times the service left the baseline again.
    pub relapses: Measurement,
    /// The largest fraction of bad operations in one window after the first recovery.
    pub second_dip: Measurement,
    /// The area between the goodput before and during the fault, in user-seconds.
    pub lost_user_seconds: Measurement,
    /// Successes per second during the fault, relative to the steady phase.
    pub goodput: Measurement,
    /// Mean attempts per operation during the fault.
    pub amplification: Measurement,
    /// The largest error bound among this row's times, in milliseconds.
    pub bound_ms: f64,
    /// The error bound of each time, in milliseconds.
    pub bounds_ms: BTreeMap<String, f64>,
    /// The smallest and the largest value that each time may have, in milliseconds.
    pub intervals_ms: BTreeMap<String, [f64; 2]>,
    /// The error bound of each other metric, in that metric's unit.
    pub bounds: BTreeMap<String, f64>,
    /// `time_to_recover_ms` for other success ratios.
    pub time_to_recover_at_ms: BTreeMap<String, Measurement>,
    /// The distribution of each client's longest latency.
    pub client_gap_ms: Option<ClientGaps>,
    /// The consecutive parts of `time_to_recover_ms`. Only the rows of single faults over all clients have them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stages: Vec<super::stage::Stage>,
    /// The total length of each kind of stage that a budget can name.
    #[serde(skip)]
    pub stage_totals_ms: BTreeMap<Metric, Measurement>,
}

fn times(row: &Row) -> [(&'static str, &Measurement); 14] {
    [
        ("time_to_impact_ms", &row.time_to_impact_ms),
        ("detect_ms", &row.detect_ms),
        ("failover_ms", &row.failover_ms),
        ("time_to_first_success_ms", &row.time_to_first_success_ms),
        ("time_to_recover_ms", &row.time_to_recover_ms),
        (
            "time_to_first_success_after_heal_ms",
            &row.time_to_first_success_after_heal_ms,
        ),
        ("time_to_recover_after_heal_ms", &row.time_to_recover_after_heal_ms),
        ("drained_after_heal_ms", &row.drained_after_heal_ms),
        ("sessions_back_after_heal_ms", &row.sessions_back_after_heal_ms),
        ("replica_catch_up_ms", &row.replica_catch_up_ms),
        ("time_to_full_recovery_ms", &row.time_to_full_recovery_ms),
        ("all_clear_after_heal_ms", &row.all_clear_after_heal_ms),
        ("worst_gap_ms", &row.worst_gap_ms),
        ("downtime_ms", &row.downtime_ms),
    ]
}

impl Row {
    /// Copies the bounds of the metrics into `bounds_ms`, `intervals_ms`, `bound_ms` and `bounds`.
    pub(crate) fn collect_bounds(&mut self) {
        let bound = |(name, time): (&str, &Measurement)| Some((name.to_owned(), time.bound()?));
        let interval = |(name, time): (&str, &Measurement)| Some((name.to_owned(), [time.low()?, time.high()?]));
        self.bounds_ms = times(self).into_iter().filter_map(bound).collect();
        self.intervals_ms = times(self).into_iter().filter_map(interval).collect();
        self.bound_ms = self.bounds_ms.values().copied().fold(0.0, f64::max);
        let others = [
            ("lost_user_seconds", &self.lost_user_seconds),
            ("goodput", &self.goodput),
            ("amplification", &self.amplification),
            ("second_dip", &self.second_dip),
        ];
        self.bounds = others.into_iter().filter_map(bound).collect();
    }

    /// Lowers the lower limits of the times that count slow operations to those in `lenient`, which is the same row with a
    /// higher latency limit.
    pub fn lower_limits_to(&mut self, lenient: &Self) {
        for (own, lenient) in [
            (&mut self.time_to_first_success_ms, lenient.time_to_first_success_ms),
            (&mut self.time_to_recover_ms, lenient.time_to_recover_ms),
            (
                &mut self.time_to_recover_after_heal_ms,
                lenient.time_to_recover_after_heal_ms,
            ),
            (&mut self.time_to_full_recovery_ms, lenient.time_to_full_recovery_ms),
            (&mut self.downtime_ms, lenient.downtime_ms),
        ] {
            if let Some(low) = lenient.low().filter(|low| Some(*low) < own.low()) {
                *own = own.including(low);
            }
        }
        self.collect_bounds();
    }

    /// Returns the metric that a budget names, such as `time_to_recover` or `drained`, or `None` if it is not a recovery metric.
    #[must_use]
    pub fn metric(&self, name: &str) -> Option<&Measurement> {
        self.measurement(metric_named(name)?.id)
    }

    /// Returns a metric, or `None` if it is not a recovery metric.
    #[must_use]
    pub fn measurement(&self, metric: Metric) -> Option<&Measurement> {
        Some(match metric {
            Metric::TimeToImpact => &self.time_to_impact_ms,
            Metric::Detect => &self.detect_ms,
            Metric::Failover => &self.failover_ms,
            Metric::TimeToFirstSuccess => &self.time_to_first_success_ms,
            Metric::TimeToRecover => &self.time_to_recover_ms,
            Metric::TimeToFirstSuccessAfterHeal => &self.time_to_first_success_after_heal_ms,
            Metric::TimeToRecoverAfterHeal => &self.time_to_recover_after_heal_ms,
            Metric::Drained => &self.drained_after_heal_ms,
            Metric::SessionsBack => &self.sessions_back_after_heal_ms,
            Metric::ReplicaCatchUp => &self.replica_catch_up_ms,
            Metric::TimeToFullRecovery => &self.time_to_full_recovery_ms,
            Metric::AllClear => &self.all_clear_after_heal_ms,
            Metric::WorstGap => &self.worst_gap_ms,
            Metric::Downtime => &self.downtime_ms,
            Metric::Relapses => &self.relapses,
            Metric::SecondDip => &self.second_dip,
            Metric::LostUserSeconds => &self.lost_user_seconds,
            Metric::Goodput => &self.goodput,
            Metric::Amplification => &self.amplification,
            _ if metric.is_stage() => self.stage_totals_ms.get(&metric).unwrap_or(&Measurement::None),
            _ => return None,
        })
    }

    /// Returns the metric that run.json calls `column`, with the larger of its errors on both sides.
    #[must_use]
    pub fn column(&self, column: &str) -> Option<Measurement> {
        let time = times(self).into_iter().find(|(name, _)| *name == column);
        let measurement = time.map(|(_, time)| time).or_else(|| self.metric(column))?;
        let bound = self.bounds_ms.get(column).or(self.bounds.get(column));
        Some(match measurement.value() {
            Some(value) => Measurement::symmetric(value, bound.copied().unwrap_or(0.0)),
            None => *measurement,
        })
    }

    /// Returns whether this row covers the whole run and all clients. Summaries list such rows first.
    #[must_use]
    pub fn is_summary(&self) -> bool {
        self.fault == RUN && self.group == ALL_CLIENTS
    }
}
