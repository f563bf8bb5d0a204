//! Measures the longest gap in service, as seen by the probe and by each client.

use std::{collections::BTreeMap, time::Duration};

use firedrill_core::base::{LookupMap, Nanos, millis, sort_nearly_sorted};
use serde::Serialize;

use crate::{
    metrics::{
        Measurement,
        recovery::{
            baseline::Baseline,
            episode::{Episode, REACTION, RUN},
            harness_lag::{CATCH_UP, HarnessLag, STALL_THRESHOLD},
            sample::{IDLE_SPACINGS, Sample},
            sample_index::SampleIndex,
            thinning::{ThinnedRun, Totals},
        },
    },
    window::Name,
};

/// Sets of watched shards whose traffic is kept at one time.
const CACHED_MAX: usize = 16;

/// The distribution of each client's longest latency, from scheduled time to completion, including retries.
#[derive(Clone, Debug, PartialEq, Serialize, serde::Deserialize, schemars::JsonSchema)]
pub struct ClientGaps {
    /// The number of clients with any operation.
    pub clients: usize,
    /// The median, in milliseconds.
    pub p50_ms: f64,
    /// The 90th percentile, in milliseconds.
    pub p90_ms: f64,
    /// The 99th percentile, in milliseconds.
    pub p99_ms: f64,
    /// The maximum, in milliseconds.
    pub max_ms: f64,
    /// The error bound of these values, in milliseconds: the harness's lag on the slowest operations.
    pub bound_ms: f64,
}

/// Returns whether the operation depended on a shard that the episode affected.
pub(crate) fn is_affected(episode: &Episode, sample: &Sample<'_>) -> bool {
    affects(episode, sample.shard)
}

/// Returns whether the episode affected the shard.
pub(crate) fn affects(episode: &Episode, shard: &Name) -> bool {
    episode.shards.is_empty() || shard.is_empty() || episode.shards.iter().any(|it| shard == it)
}

/// Returns whether gaps on the operation's shard count for the episode. All shards count for the whole run.
pub(crate) fn is_watched(episode: &Episode, sample: &Sample<'_>) -> bool {
    episode.fault == RUN || is_affected(episode, sample)
}

/// Each client's longest latency, and the harness's lag in that latency.
#[derive(Clone, Default)]
pub(crate) struct LongestWaits(LookupMap<u64, (Duration, Duration)>);

impl LongestWaits {
    /// Adds the operations during the episode. One that had waited for no more than the `normal` latency when the next fault
    /// began belongs to that fault.
    pub(crate) fn add(&mut self, episode: &Episode, samples: &SampleIndex<'_>, late: &HarnessLag, normal: Duration) {
        let during = samples.overlapping(episode.watched_from, episode.horizon);
        let is_own = |s: &Sample<'_>| !episode.superseded(s.intended.plus(normal).min(s.done));
        for sample in during.filter(|s| !s.probe && is_watched(episode, s) && is_own(s)) {
            let known = self.0.entry(sample.session).or_default();
            if sample.latency() >= known.0 {
                let record_lag = Duration::from_nanos(late.at(sample.done)).min(sample.latency());
                *known = (*known).max((sample.latency(), sample.lag.max(record_lag)));
            }
        }
    }

    /// Returns the distribution over the clients, or `None` if there were no operations.
    pub(crate) fn distribution(&self) -> Option<ClientGaps> {
        let bound = millis(self.0.values().map(|(_, lag)| *lag).max()? + STALL_THRESHOLD);
        let waits = self
            .0
            .values()
            .filter_map(|(wait, _)| Measurement::millis(millis(*wait), 0.0).value());
        let mut all_ms = Vec::from_iter(waits);
        all_ms.sort_by(f64::total_cmp);
        let rank = |percent| firedrill_core::base::stats::percentile(&all_ms, percent);
        Some(ClientGaps {
            clients: all_ms.len(),
            p50_ms: rank(50)?,
            p90_ms: rank(90)?,
            p99_ms: rank(99)?,
            max_ms: rank(100)?,
            bound_ms: Measurement::millis(0.0, bound).bound().unwrap_or(bound),
        })
    }
}

/// Finds the longest gaps of successive episodes. It splits the traffic once for each set of watched shards.
pub(crate) struct Gaps<'a> {
    all: &'a [Sample<'a>],
    totals: &'a Totals<'a>,
    baseline: Option<Baseline>,
    probed: bool,
    traffic: BTreeMap<Vec<String>, Vec<Traffic<'a>>>,
}

/// Consecutive operations on one log or shard, without a break.
struct Traffic<'a> {
    samples: Vec<&'a Sample<'a>>,
    spacing: Duration,
    /// The harness's longest lag in any of the samples.
    lag_max: Duration,
    /// Where samples were dropped.
    runs: &'a [ThinnedRun],
    /// Indexes of the successful samples and of the others, each sorted by `done` and latency.
    served: Vec<u32>,
    unserved: Vec<u32>,
}

/// One end of a gap.
#[derive(Clone, Copy)]
struct GapEdge {
    at: Nanos,
    /// The latency of the successful operation.
    latency: Duration,
    /// The index of the successful operation, or `None` at the edges of the interval.
    operation: Option<usize>,
}

impl GapEdge {
    /// Returns an edge of the interval that is examined.
    const fn limit(at: Nanos) -> Self {
        Self {
            at,
            latency: Duration::ZERO,
            operation: None,
        }
    }
}

impl<'a> Gaps<'a> {
    pub(crate) fn new(all: &'a [Sample<'a>], totals: &'a Totals<'a>, baseline: Option<Baseline>) -> Self {
        Self {
            all,
            totals,
            baseline,
            probed: all.iter().any(|s| s.probe),
            traffic: BTreeMap::new(),
        }
    }

    /// Returns the longest interval between two probe successes on an affected shard. Without a probe, uses all
    /// operations on each such shard.
    pub(crate) fn worst(&mut self, episode: &Episode) -> Measurement {
        let watched = if episode.fault == RUN {
            &[]
        } else {
            episode.shards.as_slice()
        };
        if !self.traffic.contains_key(watched) {
            if self.traffic.len() == CACHED_MAX {
                self.traffic.clear();
            }
            self.traffic.insert(watched.to_vec(), self.split(episode));
        }
        let gaps = self.traffic[watched].iter();
        let gaps = gaps.filter_map(|traffic| {
            let longest = traffic.longest_gap(episode, self.interval(episode, traffic)?)?;
            let shared = episode
                .later_faults()
                .filter_map(|at| traffic.gap_across(at, episode, self.baseline, self.all));
            Some(shared.fold(longest, Measurement::up_to))
        });
        gaps.reduce(Measurement::longer).unwrap_or(Measurement::Unresolved)
    }

    /// Splits the watched operations at breaks.
    ///
    /// A probe sends at a fixed rate regardless of outcome, so a break means that its log was on another shard. Other
    /// clients may have given up, so a break in their traffic is excused only if the last client was served elsewhere.
    fn split(&self, episode: &Episode) -> Vec<Traffic<'a>> {
        // Group probes by log, because a log can be handed off to another shard mid-run.
        let mut series: BTreeMap<&str, Vec<&Sample<'_>>> = BTreeMap::new();
        for sample in self
            .all
            .iter()
            .filter(|s| s.probe == self.probed && is_watched(episode, s))
        {
            series
                .entry(sample.log.filter(|_| sample.probe).unwrap_or(sample.shard))
                .or_default()
                .push(sample);
        }
        let mut traffic = Vec::new();
        for (name, samples) in series {
            // No probe is ever dropped.
            let totals = self.totals.shard(name).filter(|_| !self.probed);
            let runs = totals.map_or(&[][..], |it| &it.runs);
            let Some(spacing) = median_spacing(&samples, runs) else {
                continue;
            };
            let chunks = samples.chunk_by(|a, b| match self.probed {
                true => b.intended.since(a.intended) <= 2 * spacing,
                false => is_thinned(runs, a, b) || !self.has_moved(a, b.intended, spacing),
            });
            traffic.extend(chunks.map(|chunk| Traffic::new(chunk.to_vec(), spacing, runs)));
        }
        traffic
    }

    /// Returns whether other shards got operations well after `from` and before `to`.
    fn is_idle(&self, from: Nanos, to: Nanos, spacing: Duration) -> bool {
        let after = from.plus(spacing * IDLE_SPACINGS);
        let next = || self.all.get(self.all.partition_point(|s| s.intended <= after));
        after < to && next().is_some_and(|s| s.intended < to)
    }

    /// Returns whether the shard of `last` was idle until `to`, while its client was served.
    fn has_moved(&self, last: &Sample<'_>, to: Nanos, spacing: Duration) -> bool {
        self.is_idle(last.intended, to, spacing) && {
            let later = &self.all[self.all.partition_point(|s| s.intended < last.intended)..];
            let mut meanwhile = later.iter().take_while(|s| s.intended < to);
            meanwhile.any(|s| s.ok && s.session == last.session)
        }
    }

    /// Returns the part of the episode that `traffic` covers, if any.
    fn interval(&self, episode: &Episode, traffic: &Traffic<'_>) -> Option<(Nanos, Nanos)> {
        let (from, to, spacing) = (episode.watched_from, episode.horizon, traffic.spacing);
        let (first, last) = (traffic.samples.first()?, traffic.samples.last()?);
        let end = match self.probed {
            true => last.intended.plus(spacing),
            false if self.has_moved(last, to, spacing) => last.done,
            false => to,
        };
        let starts_late = self.probed || self.is_idle(from, first.intended, spacing);
        let from = if starts_late { from.max(first.intended) } else { from };
        Some((from, to.min(end))).filter(|(from, to)| from < to)
    }
}

impl<'a> Traffic<'a> {
    fn new(samples: Vec<&'a Sample<'a>>, spacing: Duration, runs: &'a [ThinnedRun]) -> Self {
        let mut order: Vec<u32> = (0..).take(samples.len()).collect();
        sort_nearly_sorted(&mut order, |index| {
            (samples[*index as usize].done, samples[*index as usize].latency())
        });
        let (served, unserved) = order.into_iter().partition(|index| samples[*index as usize].ok);
        Self {
            lag_max: samples.iter().map(|it| it.lag).max().unwrap_or_default(),
            samples,
            spacing,
            runs,
            served,
            unserved,
        }
    }

    /// Returns how many of `indexes` completed before `at`.
    fn done_before(&self, indexes: &[u32], at: Nanos) -> usize {
        indexes.partition_point(|index| self.samples[*index as usize].done < at)
    }

    fn success(&self, index: u32) -> GapEdge {
        GapEdge {
            at: self.samples[index as usize].done,
            latency: self.samples[index as usize].latency(),
            operation: Some(index as usize),
        }
    }

    /// Measures the gap in which a `later_fault` began, up to its real end, if an operation on the same shard had already failed or
    /// been held up in it. Either fault may be responsible for its rest. A probe can be too sparse to show that, so `all` count.
    ///
    /// Answers that were in flight can still arrive after that fault has begun, so the gap may also open with one of them.
    fn gap_across(
        &self,
        later_fault: Nanos,
        episode: &Episode,
        baseline: Option<Baseline>,
        all: &[Sample<'_>],
    ) -> Option<Measurement> {
        let (before, after) = self.served.split_at(self.done_before(&self.served, later_fault));
        let opening = before.last().map(|it| self.success(*it));
        let opening = opening.filter(|it| it.at >= episode.watched_from.minus(self.spacing));
        let begin = opening.unwrap_or(GapEdge::limit(episode.watched_from.max(self.samples.first()?.intended)));
        let shard = self.samples[begin.operation.unwrap_or(0)].shard;
        let scheduled = |edge: &GapEdge| edge.at.minus(edge.latency);
        let last = GapEdge::limit(self.samples.last()?.intended.plus(self.spacing));
        let ends = after.iter().map(|it| self.success(*it)).chain([last]);
        let gaps = ends.scan(begin, |previous, end| Some((std::mem::replace(previous, end), end)));
        let gaps = Vec::from_iter(gaps.take_while(|(begin, _)| scheduled(begin) < later_fault));
        let was_held = |it: &Sample<'_>| match baseline {
            Some(baseline) => baseline.is_held(it) && baseline.unusual_from(it) < later_fault,
            // No latency is known to be normal for a class that had no operations in the steady phase.
            None => !it.ok || it.done > later_fault,
        };
        let earliest = gaps.iter().map(|(begin, _)| scheduled(begin)).min()?;
        let [from, to] = [earliest, later_fault].map(|at| all.partition_point(|it| it.intended < at));
        let held = all[from..to].iter().filter(|it| it.shard == shard && was_held(it));
        // The latest held operation, and the latest one that failed, decide for every gap.
        let witnesses = [held.clone().next_back(), held.clone().rfind(|it| !it.ok)];
        let is_open = |begin: &GapEdge| {
            let is_unserved = |it: &&Sample<'_>| !it.ok || it.done > begin.at;
            let mut unserved = witnesses.into_iter().flatten().filter(is_unserved);
            unserved.any(|it| it.intended >= scheduled(begin))
        };
        self.longest_of(&Vec::from_iter(gaps.into_iter().filter(|(begin, _)| is_open(begin))))
    }

    /// Returns the longest gap in an interval. The service may have worked for one spacing at each end of it, and during
    /// the closing success. The harness's lag at both ends adds to both limits.
    fn longest_gap(&self, episode: &Episode, (from, to): (Nanos, Nanos)) -> Option<Measurement> {
        let spacing = self.spacing;
        let (limit, success) = (GapEdge::limit, |index: &u32| self.success(*index));
        let (before, within) = self.served.split_at(self.done_before(&self.served, from));
        let mut previous = before.last().map_or(limit(from), success);
        // The part of a gap before this fault belongs to an earlier one.
        let earlier = |(begin, ended): &(Nanos, Option<Nanos>)| {
            *begin < episode.effective && ended.is_none_or(|ended| previous.at <= ended.plus(REACTION))
        };
        if episode.others.iter().any(earlier) {
            previous.at = previous.at.max(from.minus(spacing));
        }
        // Likewise, a gap that runs into the next fault counts only up to that fault's start.
        let ends = within
            .iter()
            .map(success)
            .take_while(|end| end.at < to)
            .chain([limit(to)]);
        // Between thinned samples, only an estimate and an upper limit are known.
        let mut thinned = None;
        let mut is_known = |gap: (Nanos, Nanos)| {
            let Some(run) = ThinnedRun::around(self.runs, gap, |it| it.wait) else {
                return true;
            };
            let (most, (value, high)) = (run.gap_max(gap, run.wait), thinned.unwrap_or_default());
            // `wait` counts from a scheduled time to a recorded success, so it already includes the harness's lag.
            thinned = Some((run.gap.min(most).max(value), most.max(high)));
            false
        };
        let gaps = ends
            .map(|end| (std::mem::replace(&mut previous, end), end))
            .filter(|(begin, end)| !episode.caused_by_later(begin.at.plus(2 * spacing), end.at))
            .filter(|(begin, end)| is_known((begin.at, end.at)));
        let known = self.longest_of(&Vec::from_iter(gaps));
        let thinned = thinned.map(|(value, high): (Duration, Duration)| {
            Measurement::interval(millis(value), millis(value), millis(high.saturating_sub(value)))
        });
        let hidden_max = thinned.and_then(|it| it.high());

        // The lower limit is that of the longest gap, which may be another one.
        let known = known.map(|it| if it.value() < hidden_max { it.including(0.0) } else { it });
        known.into_iter().chain(thinned).reduce(Measurement::longer)
    }

    /// Measures the longest of `gaps`. Its upper limit covers them all, because a stall of the harness can hide much of a gap.
    fn longest_of(&self, gaps: &[(GapEdge, GapEdge)]) -> Option<Measurement> {
        let length = |(begin, end): &&(GapEdge, GapEdge)| end.at.since(begin.at);
        let &(begin, end) = gaps.iter().max_by_key(length)?;
        let longest = self.measure(begin, end);
        let hidden_max = self.spacing + 2 * self.lag_max;
        let rivals = gaps
            .iter()
            .filter(|it| Some(millis(length(it) + hidden_max)) > longest.high());
        Some(rivals.fold(longest, |longest, &(begin, end)| {
            longest.up_to(self.measure(begin, end))
        }))
    }

    fn measure(&self, begin: GapEdge, end: GapEdge) -> Measurement {
        let spacing = self.spacing;
        // The opening success may have been recorded late, or the next operation sent late.
        let opening = begin
            .operation
            .into_iter()
            .flat_map(|it| self.samples[it..].iter().take(2));
        let late = opening.map(|s| s.lag).max().unwrap_or_default() + self.lag_at(end.at);
        // Random arrivals leave longer holes than the usual spacing.
        let hole = |index: usize| {
            Some(
                self.samples
                    .get(index)?
                    .intended
                    .since(self.samples[index.checked_sub(1)?].intended),
            )
        };
        let beside = [begin.operation.map(|it| it + 1), end.operation].into_iter().flatten();
        let holes: Duration = beside.map(|it| hole(it).unwrap_or(end.at.since(begin.at))).sum();
        let thinned = ThinnedRun::overlap(self.runs, (begin.at, end.at));
        let below = millis(holes.max(2 * spacing) + end.latency.min(spacing) + late + thinned);
        let above = millis(begin.latency.min(spacing) + late);
        Measurement::interval(millis(end.at.since(begin.at)), below, above)
    }

    /// Returns the largest lag among operations that completed together at `at`. After a stall all delayed operations
    /// complete at once, and the first may have the least lag.
    fn lag_at(&self, at: Nanos) -> Duration {
        let together = [&self.served, &self.unserved].into_iter().flat_map(|indexes| {
            let later = indexes[self.done_before(indexes, at)..].iter();
            let later = later.map(|index| self.samples[*index as usize]);
            later.take_while(|s| s.done <= at.plus(CATCH_UP))
        });
        together
            .filter(|s| s.intended <= at)
            .map(|s| s.lag)
            .max()
            .unwrap_or_default()
    }
}

/// Returns whether samples between `a` and `b` may have been dropped.
fn is_thinned(runs: &[ThinnedRun], a: &Sample<'_>, b: &Sample<'_>) -> bool {
    ThinnedRun::around(runs, (a.intended, b.intended), |_| Duration::ZERO).is_some()
}

fn median_spacing(samples: &[&Sample<'_>], runs: &[ThinnedRun]) -> Option<Duration> {
    // Deliveries of one message to several devices share a scheduled time.
    let mut gaps: Vec<Duration> = samples
        .windows(2)
        .filter(|pair| !is_thinned(runs, pair[0], pair[1]))
        .map(|pair| pair[1].intended.since(pair[0].intended))
        .filter(|gap| !gap.is_zero())
        .collect();
    gaps.sort_unstable();
    gaps.get(gaps.len() / 2).copied()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::recovery::tests;

    fn sample(at: u64, latency: u64, ok: bool, session: u64, probe: bool, shard: &'static str) -> Sample<'static> {
        Sample {
            session,
            shard: tests::name(shard),
            probe,
            ..tests::sample(at, latency, ok)
        }
    }

    fn worst_gap(episode: &Episode, samples: &[Sample<'_>]) -> Measurement {
        Gaps::new(samples, &Totals::default(), None).worst(episode)
    }

    fn client_gaps(episode: &Episode, samples: &[Sample<'_>], late: &HarnessLag) -> Option<ClientGaps> {
        let mut waits = LongestWaits::default();
        waits.add(episode, &SampleIndex::new(samples), late, Duration::from_millis(25));
        waits.distribution()
    }

    fn episode(shards: &[&str]) -> Episode {
        Episode {
            shards: shards.iter().map(|n| (*n).to_owned()).collect(),
            ..tests::episode(1000, None, 5000)
        }
    }

    #[test]
    fn gap_uses_probe_on_affected_shard() {
        let mut samples = Vec::new();
        for at in (0..5000).step_by(100) {
            let dead = (1000..2500).contains(&at);
            samples.push(sample(at, 1, !dead, 0, true, "shard:1"));
            samples.push(sample(at, 1, true, 0, true, "shard:2"));
        }
        let gap = worst_gap(&episode(&["shard:1"]), &samples);
        assert!((gap.value().unwrap() - 1500.0).abs() <= gap.bound().unwrap(), "{gap:?}");
        let other = worst_gap(&episode(&["shard:2"]), &samples);
        assert!(other.value().unwrap() <= 200.0, "{other:?}");
    }

    #[test]
    fn gap_may_begin_before_its_opening_success_was_recorded() {
        let refused = |at| (1100..2500).contains(&at);
        let mut samples: Vec<_> = (0..5000)
            .step_by(20)
            .map(|at| sample(at, 1, !refused(at), 0, true, "s"))
            .collect();
        // The last success before the outage is recorded 300 ms late.
        samples[54] = Sample {
            lag: Duration::from_millis(300),
            ..sample(1080, 301, true, 0, true, "s")
        };
        let gap = worst_gap(&episode(&[]), &samples);
        assert!((1400.0..1600.0).contains(&gap.high().unwrap()), "{gap:?}");
    }

    #[test]
    fn probe_is_followed_across_handoff() {
        // The log is handed off and later handed back. The probe fails for 300 ms before the first handoff.
        let samples: Vec<_> = (0..5000)
            .step_by(20)
            .map(|at| {
                let shard = if (2000..4000).contains(&at) {
                    "shard:1"
                } else {
                    "shard:0"
                };
                let mut sample = sample(at, 1, !(1700..2000).contains(&at), 0, true, shard);
                sample.log = Some(tests::name("c:1"));
                sample
            })
            .collect();
        for shards in [&["shard:0", "shard:1"][..], &["shard:0"], &[]] {
            let gap = worst_gap(&episode(shards), &samples);
            assert!(
                (gap.value().unwrap() - 300.0).abs() <= gap.bound().unwrap(),
                "{shards:?}: {gap:?}"
            );
        }
        let other = worst_gap(&episode(&["shard:1"]), &samples);
        assert!(other.value().unwrap() <= 60.0, "{other:?}");
    }

    #[test]
    fn open_gap_extends_to_horizon() {
        let samples: Vec<_> = (0..5000)
            .step_by(100)
            .map(|at| sample(at, 1, at < 1000, 0, true, "s"))
            .collect();
        let gap = worst_gap(&episode(&[]), &samples);
        assert!((gap.value().unwrap() - 4000.0).abs() <= gap.bound().unwrap(), "{gap:?}");
        assert_eq!(worst_gap(&episode(&[]), &[]), Measurement::Unresolved);
    }

    #[test]
    fn without_probe_gap_uses_all_operations_on_shard() {
        let samples: Vec<_> = (0..5000)
            .step_by(50)
            .zip(["shard:1", "shard:2"].iter().cycle())
            .map(|(at, shard)| {
                let dead = *shard == "shard:1" && (1000..2500).contains(&at);
                // Operations scheduled during the outage are retried and all succeed when it ends.
                let latency = if dead { 2500 - at } else { 1 };
                sample(at, latency, true, at % 7, false, shard)
            })
            .collect();
        let gap = worst_gap(&episode(&["shard:1"]), &samples);
        let (value, bound) = (gap.value().unwrap(), gap.bound().unwrap());
        assert!((value - 1500.0).abs() <= bound, "{gap:?}");
        // Two spacings plus one latency, plus rounding.
        assert!((300.0..=450.0).contains(&bound), "{gap:?}");
        let other = worst_gap(&episode(&["shard:2"]), &samples);
        assert!(other.value().unwrap() <= 200.0, "{other:?}");
    }

    #[test]
    fn gap_bound_includes_harness_lag() {
        let with_stall = |stall: std::ops::Range<u64>| -> Vec<Sample<'static>> {
            let samples = (0..5000).step_by(100).map(|at| {
                let on = if stall.contains(&at) { stall.end } else { at };
                let mut sample = sample(at, on - at + 1, !(1000..2500).contains(&on), 0, true, "s");
                sample.sent = Nanos::from_millis(on);
                sample.lag = Duration::from_millis(on - at);
                sample
            });
            samples.collect()
        };
        for stall in [800..1300, 2400..2950, 2501..2950, 4000..4001] {
            let gap = worst_gap(&episode(&[]), &with_stall(stall.clone()));
            let (value, bound) = (gap.value().unwrap(), gap.bound().unwrap());
            assert!((value - 1500.0).abs() <= bound, "{stall:?}: {gap:?}");
            // The stall, one spacing at each end and the latency, plus rounding.
            let most = 1.5 * (320.0 + (stall.end - stall.start) as f64);
            assert!(bound <= most, "{stall:?}: {gap:?}");
        }
    }

    #[test]
    fn client_gap_bound_includes_harness_lag() {
        let mut late = sample(1100, 900, true, 1, false, "s");
        late.lag = Duration::from_millis(33);
        let gaps = client_gaps(
            &episode(&[]),
            &[late, sample(1100, 17, true, 2, false, "s")],
            &HarnessLag::default(),
        )
        .unwrap();
        assert_eq!((gaps.p50_ms, gaps.max_ms), (17.0, 900.0));
        assert!(gaps.bound_ms >= 33.0 && gaps.bound_ms < 45.0, "{gaps:?}");
    }

    #[test]
    fn each_client_counts_once_with_its_longest_wait() {
        let samples = [
            sample(1000, 10, true, 1, false, "s"),
            sample(1100, 900, true, 1, false, "s"),
            sample(1100, 20, true, 2, false, "s"),
            sample(100, 20, true, 3, false, "s"),
        ];
        let gaps = client_gaps(&episode(&[]), &samples, &HarnessLag::default()).unwrap();
        assert_eq!((gaps.clients, gaps.p50_ms, gaps.max_ms), (2, 20.0, 900.0));
        assert!(client_gaps(&episode(&[]), &[], &HarnessLag::default()).is_none());
    }
}
