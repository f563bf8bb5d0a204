//! Adds up the metrics of an episode that spans several [segments](super::segment).
//!
//! Every segment counts its times from the fault, so the longer time wins, and amounts are added. For example, a fault at 5 s
//! has an outage until 7 s in the first segment, and one from 100 s to 101 s in the second. The segments give a
//! `time_to_recover` of 2 s and 96 s, so the row has 96 s, a `downtime` of 3 s and one relapse.

use std::time::Duration;

use firedrill_core::base::{Nanos, millis};

use crate::metrics::{
    Measurement,
    recovery::{
        amplification::amplification,
        episode::Episode,
        gaps::LongestWaits,
        goodput::{SteadyRate, goodput},
        row::Row,
        row_builder::RowBuilder,
        sample::count,
    },
};

/// A mean, and the time or the number of operations that it is taken over.
#[derive(Clone, Copy, Default)]
struct Mean {
    value: Measurement,
    weight: f64,
}

impl Mean {
    fn and(self, later: Self) -> Self {
        let weight = self.weight + later.weight;
        let mean = |own, theirs| (own * self.weight + theirs * later.weight) / weight;
        Self {
            value: self.value.combined(later.value, mean),
            weight,
        }
    }
}

/// The metrics of one episode that come from samples, up to the end of the last segment.
#[derive(Clone, Default)]
pub(super) struct PartialRow {
    pub(super) row: Row,
    /// The episode's effect, and the time up to which it has been measured.
    effective: Nanos,
    pub(super) horizon: Nanos,
    /// The least and the largest number of outages.
    outages: (usize, usize),
    /// The part of the downtime's upper limit that lies outside the outages.
    unseen: Duration,
    /// The means from the effect to the end of the last segment. They include the time after the heal, because the whole run
    /// and a flap can get a later heal.
    goodput: Mean,
    amplification: Mean,
    /// Whether the affected shards have stopped serving at any time.
    is_interrupted: bool,
    /// The longest gap of a shard, and the longest starvation of a series.
    gap: Measurement,
    starvation: Measurement,
    /// The first success after the heal, which counts if any segment has an impact.
    after_heal: Measurement,
    /// Emptied when the episode has ended.
    waits: LongestWaits,
}

impl PartialRow {
    /// Adds the part of `episode` that lies in the next segment. `gap` is the longest gap of a shard in that part.
    pub(super) fn add(
        &mut self,
        segment: &RowBuilder<'_>,
        episode: &Episode,
        steady: Option<SteadyRate>,
        gap: Measurement,
    ) {
        let (mut row, mut outages, unseen) = (
            segment.row(episode),
            segment.count_outages(episode),
            segment.unseen_downtime(episode),
        );
        let mut is_resolved = segment.resolved(episode);
        let has_heal = episode.healed.is_none_or(|at| at >= episode.segment_start);
        let is_over = episode.superseded(episode.horizon) || episode.horizon >= segment.history.load_end();
        let has_other_parts = !is_over || episode.effective < episode.segment_start;
        let is_interrupted = has_other_parts && segment.is_interrupted(episode);
        if has_heal && has_other_parts {
            self.after_heal = segment.first_success_after_heal(episode);
        }
        // The run's row counts from the first fault, so the earlier values are discarded when that fault comes.
        if episode.effective != self.effective || episode.effective >= episode.segment_start {
            (self.goodput, self.amplification, self.is_interrupted) = Default::default();
        } else {
            // Only the first interruption counts, because no fault is active at the end of a segment.
            let first = self.row.time_to_first_success_ms;
            row.time_to_first_success_ms = match self.is_interrupted || (first.rank() > 0.0 && !is_interrupted) {
                true => first,
                false => first.longer(row.time_to_first_success_ms),
            };
            self.extend_times(&mut row, has_heal, outages.1 > 0);
            self.extend_amounts(&mut row, segment, episode, (outages.1 > 0, unseen));
            outages = (outages.0 + self.outages.0, outages.1 + self.outages.1);
            // Whether there are enough operations depends on their average rate over the whole episode.
            let was_resolved = self.row.relapses != Measurement::Unresolved;
            if is_resolved != was_resolved {
                segment.system.miss_forgotten_events();
            }
            is_resolved &= was_resolved;
        }
        let [least, most] = [outages.0, outages.1].map(|it| count(it.saturating_sub(1)));
        row.relapses = if is_resolved {
            Measurement::count(least).including(most)
        } else {
            Measurement::Unresolved
        };
        // A shard has no gap to measure in a segment in which it got no traffic.
        let gaps = [self.gap, gap].into_iter().filter(|it| it.value().is_some());
        self.gap = gaps.reduce(Measurement::longer).unwrap_or(gap);
        self.starvation = self
            .starvation
            .longer(segment.series.longest(episode, segment.baseline));
        self.is_interrupted |= is_interrupted;
        let normal = segment.baseline.map(|it| it.normal_latency()).unwrap_or_default();
        self.waits.add(episode, &segment.index, segment.harness_lag, normal);
        row.client_gap_ms = self.waits.distribution();
        // No series is examined for a wait within the normal latency, so one may have starved for that long.
        let unexamined = row
            .client_gap_ms
            .as_ref()
            .map_or(0.0, |it| it.max_ms.min(millis(normal)));
        row.worst_gap_ms = self.gap.longer(self.starvation).up_to(Measurement::count(unexamined));

        let means_over = |period: (Nanos, Nanos)| {
            let (attempts, operations) = amplification(segment, period);
            let successes = goodput(&segment.index, segment.baseline, steady, period);
            (
                self.goodput.and(Mean {
                    value: successes,
                    weight: period.1.since(period.0).as_secs_f64(),
                }),
                self.amplification.and(Mean {
                    value: attempts,
                    weight: count(operations),
                }),
            )
        };
        (row.goodput, row.amplification) = if !has_heal {
            (self.row.goodput, self.row.amplification)
        } else {
            let (goodput, amplification) = means_over(episode.until_heal());
            (goodput.value, amplification.value)
        };
        if is_over {
            self.waits = LongestWaits::default();
        } else {
            (self.goodput, self.amplification) = means_over((episode.counted_from(), episode.horizon));
        }
        (self.row, self.outages, self.unseen) = (row, outages, unseen);
        (self.effective, self.horizon) = (episode.effective, episode.horizon);
    }

    /// Merges the recovery times of the earlier segments into `next`, the row of the new segment.
    ///
    /// If the new segment contains the heal (`has_heal`), the times after the heal come from the new segment only. For example,
    /// when a second fault is healed, the run's `time_to_recover_after_heal` counts from the second heal.
    fn extend_times(&self, next: &mut Row, has_heal: bool, has_outage: bool) {
        let earlier = &self.row;
        // Without an outage, a time is zero with the longest pause between operations as its bound. That says nothing about
        // the end of an earlier outage.
        let recovered =
            |earlier: Measurement, next: Measurement| match self.outages.1 > 0 && !has_outage && next.rank() <= 0.0 {
                true => earlier,
                false => next.longer(earlier),
            };
        if earlier.time_to_impact_ms != Measurement::None {
            next.time_to_impact_ms = earlier.time_to_impact_ms;
        }
        next.time_to_recover_ms = recovered(earlier.time_to_recover_ms, next.time_to_recover_ms);
        for (ratio, time) in &mut next.time_to_recover_at_ms {
            *time = time.longer(earlier.time_to_recover_at_ms[ratio]);
        }
        if !has_heal {
            next.time_to_first_success_after_heal_ms = next
                .time_to_first_success_after_heal_ms
                .longer(earlier.time_to_first_success_after_heal_ms);
            next.time_to_recover_after_heal_ms = recovered(
                earlier.time_to_recover_after_heal_ms,
                next.time_to_recover_after_heal_ms,
            );
            next.drained_after_heal_ms = next.drained_after_heal_ms.longer(earlier.drained_after_heal_ms);
        }
        if next.time_to_impact_ms != Measurement::None {
            next.time_to_first_success_after_heal_ms = self.after_heal;
        }
    }

    /// Merges the downtime, the lost user-seconds and the second dip of the earlier segments into `next`, the row of the new
    /// segment. `unseen` is the possible downtime outside outages, for the whole episode so far.
    fn extend_amounts(
        &self,
        next: &mut Row,
        segment: &RowBuilder<'_>,
        episode: &Episode,
        (has_outage, unseen): (bool, Duration),
    ) {
        let add = |earlier: Measurement, later: Measurement, per_second: f64| {
            let raised = |it: Measurement, seconds: f64| match it {
                Measurement::Value { value, below, above } => Measurement::Value {
                    value,
                    below,
                    above: (above + seconds * per_second).max(0.0),
                },
                other => other,
            };
            let (before, now) = (self.unseen.as_secs_f64(), unseen.as_secs_f64());
            match (self.outages.1 > 0, has_outage) {
                (true, true) => raised(earlier.combined(later, |a, b| a + b), -before),
                (true, false) if later.value().is_some() => raised(earlier, now - before),
                _ => earlier.longer(later),
            }
        };
        next.downtime_ms = add(self.row.downtime_ms, next.downtime_ms, millis(Duration::from_secs(1)));
        next.lost_user_seconds = add(
            self.row.lost_user_seconds,
            next.lost_user_seconds,
            count(segment.totals.users),
        );
        let dip = match self.outages {
            (_, 0) => next.second_dip,
            (0, _) => next.second_dip.up_to(segment.dip_throughout(episode)),
            _ => segment.dip_throughout(episode),
        };
        next.second_dip = self.row.second_dip.combined(dip, f64::max);
    }
}
