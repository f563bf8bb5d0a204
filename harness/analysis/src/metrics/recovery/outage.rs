//! Finds the intervals in which an operation class was outside its baseline.
//!
//! An outage starts at a bad operation whose following [`WINDOW`] is outside the baseline, and ends at a good operation
//! whose window is inside it. Because a window tolerates a few bad operations, this alone would blur each edge by up to
//! its length. Each edge is therefore moved to the most likely change point: the extreme of the cumulative sum of
//! (bad - half the outage's bad fraction).
//!
//! The window does not depend on `stable_for`, or asking for longer stability would tolerate longer outages.
//!
//! An operation that the generator sent late may be slow for that reason alone. An edge's error bound therefore
//! includes the lag of nearby operations, and extends to the nearest operation that was bad because of the service.

use std::{cmp::Reverse, collections::BTreeMap, ops::Range, time::Duration};

use firedrill_core::base::Nanos;

use crate::metrics::recovery::{
    baseline::Baseline,
    sample::{NEIGHBOURHOOD, Sample, count},
    thinning::{Totals, rank, rank_near},
};
use crate::window::Name;

/// Minimum number of operations for evaluating a window.
pub const OPERATIONS_MIN: usize = 10;

/// The allowed probability that an edge lies outside its error bound.
pub(crate) const MISS_PROBABILITY: f64 = 1e-4;

/// The interval over which the success ratio and the p99 are compared with the baseline.
pub(crate) const WINDOW: Duration = Duration::from_secs(2);

/// An interruption up to this long can come from the host's scheduling instead of from the fault.
pub const BLIP_MAX: Duration = Duration::from_millis(250);

/// A healthy interval this long inside an outage is uptime, even if it is shorter than `stable_for`.
pub(crate) const UPTIME_MIN: Duration = Duration::from_secs(1);

/// An interval outside the baseline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Outage {
    /// The scheduled time of its first bad operation.
    pub from: Nanos,
    /// The scheduled time of the first operation after recovery, or `None` if the load ended first.
    pub to: Option<Nanos>,
    /// The error bound of `from`, in nanoseconds.
    pub from_bound: u64,
    /// The error bound of `to`, in nanoseconds.
    pub to_bound: u64,
}

impl Outage {
    /// Returns the end of the outage, or `otherwise` if it never ended.
    #[must_use]
    pub fn end(&self, otherwise: Nanos) -> Nanos {
        self.to.unwrap_or(otherwise).max(self.from)
    }
}

/// Samples with prefix sums, so that a window can be evaluated without scanning it.
pub(crate) struct PrefixSums<'a> {
    samples: &'a [Sample<'a>],
    totals: &'a Totals<'a>,
    bad: Vec<bool>,
    /// Whether each operation is bad because of the service rather than harness lag.
    service_bad: Vec<bool>,
    failed_before: Vec<u32>,
    slow_before: Vec<u32>,
    baseline: Baseline,
    stable_for: Duration,
    load_end: Nanos,
    /// Whether a window grows even beyond `stable_for` until it has [`OPERATIONS_MIN`] operations.
    extends: bool,
    /// The mean number of samples per operation. The deliveries of one message tend to share its fate.
    fan_out: usize,
    /// For each shard, the first sample of each operation, and whether any of its samples succeeded. Empty without failures.
    shards: BTreeMap<&'a Name, Vec<(&'a Sample<'a>, bool)>>,
}

impl<'a> PrefixSums<'a> {
    pub(crate) fn new(
        samples: &'a [Sample<'a>],
        totals: &'a Totals<'a>,
        baseline: &Baseline,
        stable_for: Duration,
        load_end: Nanos,
    ) -> Self {
        let (mut failed_before, mut slow_before) = (vec![0], vec![0]);
        let (mut failed, mut slow) = (0, 0);
        let (mut bad, mut service_bad) = (Vec::new(), Vec::new());
        for sample in samples {
            let is_bad = baseline.is_bad(sample);
            failed += u32::from(!sample.ok);
            slow += u32::from(sample.ok && is_bad);
            failed_before.push(failed);
            slow_before.push(slow);
            bad.push(is_bad);
            service_bad.push(is_bad && !baseline.is_harness_lag(sample));
        }
        let mut shards = BTreeMap::<_, Vec<(&Sample<'_>, bool)>>::new();
        for sample in samples.iter().take_while(|_| failed > 0) {
            let operations = shards.entry(sample.shard).or_default();
            match operations.last_mut() {
                Some((first, is_ok)) if first.intended == sample.intended => *is_ok |= sample.ok,
                _ => operations.push((sample, sample.ok)),
            }
        }
        let distinct = || samples.chunk_by(|a, b| a.intended == b.intended).count();
        let operations = totals.operations.unwrap_or_else(distinct).max(1);
        Self {
            samples,
            totals,
            bad,
            service_bad,
            failed_before,
            slow_before,
            baseline: *baseline,
            stable_for,
            load_end,
            extends: false,
            shards,
            fan_out: ((rank(samples, samples.len()) + operations / 2) / operations).max(1),
        }
    }

    /// Sets whether windows with too few operations are extended instead of skipped.
    pub(crate) const fn extending(mut self, extends: bool) -> Self {
        self.extends = extends;
        self
    }

    /// Returns the bad operations that sparse traffic leaves without a window, because too few others follow.
    pub(crate) fn unevaluated(&self) -> Vec<Nanos> {
        let tail = self.samples.len().saturating_sub(OPERATIONS_MIN);
        if !self.extends || self.samples.is_empty() || !self.whole(tail) {
            return Vec::new();
        }
        let bad = (tail + 1..self.samples.len()).filter(|index| self.service_bad[*index]);
        bad.map(|index| self.samples[index].intended).collect()
    }

    /// Returns the number of operations in `from..to`, including the dropped ones.
    fn operations(&self, from: usize, to: usize) -> usize {
        rank(self.samples, to) - rank(self.samples, from)
    }

    /// Returns the first index that is at least `operations` after `at`. It may be beyond the end.
    fn after(&self, at: usize, operations: usize) -> usize {
        let mut later = at..at + operations;
        later
            .find(|it| self.operations(at, *it) >= operations)
            .unwrap_or(at + operations)
    }

    /// Returns the last index that is at least `operations` before `at`, or else the first.
    fn before(&self, at: usize, operations: usize) -> usize {
        (0..at).rfind(|it| self.operations(*it, at) >= operations).unwrap_or(0)
    }

    /// Returns the number of dropped operations between `index` and the previous one, if that is not before `from`.
    fn dropped_before(&self, from: usize, index: usize) -> f64 {
        count(self.operations(index.max(from + 1) - 1, index).saturating_sub(1))
    }

    /// Returns the index just past the window that starts at operation `at`.
    fn window_end(&self, at: usize) -> usize {
        let end = self.samples[at].intended.plus(WINDOW);
        // Doubling keeps the search near `at`, so its cost does not grow with the history.
        let later = &self.samples[at..];
        let mut limits = std::iter::successors(Some(256), |limit| Some(limit * 2));
        let limit = limits.find(|limit| later.get(*limit).is_none_or(|s: &Sample<'_>| s.intended >= end));
        let inside = later[..limit.unwrap_or(usize::MAX).min(later.len())].partition_point(|s| s.intended < end);
        if rank_near(self.samples, at + inside, end) >= rank(self.samples, at) + OPERATIONS_MIN {
            return at + inside;
        }
        let reach = self.samples[at].intended.plus(self.stable_for);
        let least = later.iter().take(OPERATIONS_MIN);
        at + inside.max(least.take_while(|s| self.extends || s.intended < reach).count())
    }

    /// Returns whether the window starting at `at` is within the baseline, or `None` if it has too few operations.
    fn within_baseline(&self, at: usize, success_min: f64) -> Option<bool> {
        let end = self.window_end(at);
        let end_rank = rank_near(self.samples, end, self.samples[at].intended.plus(WINDOW));
        let operations = end_rank - rank(self.samples, at);
        if operations < OPERATIONS_MIN {
            return None;
        }
        let failed = (self.failed_before[end] - self.failed_before[at]) as usize;
        let slow = (self.slow_before[end] - self.slow_before[at]) as usize;
        // A window cut short by the end of the load tolerates as many slow operations as the last complete one.
        // Otherwise a single one would start an outage that has no time left to end. Failures get that allowance only
        // if the steady phase had some too: they may be the start of an outage that outlasts the load.
        let start = self.samples[at].intended.min(self.load_end.minus(WINDOW));
        let first = || self.samples[..at].partition_point(|s| s.intended < start);
        let full = || end_rank - rank_near(self.samples, first(), start);
        let allowed = tolerated(
            if self.baseline.success < 1.0 {
                full()
            } else {
                operations
            },
            success_min,
        );
        Some(failed <= allowed && slow <= full() / 100)
    }

    fn whole(&self, at: usize) -> bool {
        self.samples[at].intended.plus(self.stable_for) <= self.load_end
    }

    /// Returns the fraction of bad operations in `from..to`.
    fn bad_fraction(&self, from: usize, to: usize) -> f64 {
        ratio(
            self.bad[from..to].iter().filter(|b| **b).count(),
            self.operations(from, to),
        )
    }

    /// Returns the change point at which the outage starts, in the window starting at `at`. See the module docs.
    fn begin(&self, at: usize) -> usize {
        let end = self.window_end(at);
        let last = (at..end).rev().find(|i| self.bad[*i]).unwrap_or(at);
        let threshold = self.bad_fraction(at, last + 1) / 2.0;
        let (mut sum, mut lowest, mut begin) = (0.0, 0.0, at);
        for index in at..=last {
            sum -= threshold * self.dropped_before(at, index);
            if self.bad[index] && sum < lowest {
                (lowest, begin) = (sum, index);
            }
            sum += f64::from(u8::from(self.bad[index])) - threshold;
        }
        begin
    }

    /// Returns the change point at which an outage with this bad fraction ends, in the window starting at `at`.
    fn finish(&self, at: usize, bad_fraction: f64) -> usize {
        let (end, threshold) = (self.window_end(at), bad_fraction / 2.0);
        let (mut sum, mut highest, mut finish) = (0.0, 0.0, at);
        for index in at..end {
            sum -= threshold * self.dropped_before(at, index);
            sum += f64::from(u8::from(self.bad[index])) - threshold;
            if self.bad[index] && sum > highest {
                highest = sum;
                finish = (index + 1..end).find(|i| !self.bad[*i]).unwrap_or(at);
            }
        }
        finish
    }

    /// Returns the error bound of an edge of the outage `within`, whose operations `near` the edge give the bad fraction:
    /// the time spanned by operations that could succeed by chance, plus the adjacent good operation's latency and the
    /// largest nearby lag.
    fn bound(&self, edge: usize, near: Range<usize>, within: &Range<usize>) -> u64 {
        let operations = self.operations(near.start, near.end) / self.fan_out;
        let by_chance = successes_by_chance(self.bad_fraction(near.start, near.end), operations);
        let (by_chance, last) = (by_chance * self.fan_out, self.samples.len() - 1);
        let at = |index: usize| self.samples[index.min(last)].intended;
        let distance = |index| Duration::from_nanos(at(index).0.abs_diff(at(edge).0));
        let outside = match edge == within.start {
            true => self.before(edge, by_chance),
            false => {
                // A tolerated failure just after the change point may still belong to the outage.
                let stray = (edge..self.after(edge, by_chance).min(last)).rfind(|index| self.service_bad[*index]);
                self.after(stray.map_or(edge, |index| index + 1), by_chance - 1)
            }
        };
        // A few scattered bad operations say little about their rate, but are no reason to suspect a long outage.
        let unseen = distance(outside).min(at(within.end).since(at(within.start)) / 2);
        let (first, last) = self.extend_to_service_bad(edge, (edge.saturating_sub(1), (edge + 1).min(last)), within);
        let latency = if self.samples[edge].ok {
            self.samples[edge].latency().min(self.baseline.normal_latency())
        } else {
            Duration::ZERO
        };
        let lag = self.samples[first..=last].iter().map(|s| s.lag).max();
        let nearby = unseen.max(distance(first)).max(distance(last)) + lag.unwrap_or_default();
        // An operation after the end shows that the service was back when it was sent, not when it was scheduled.
        let witnesses = (edge..=outside.min(self.samples.len() - 1)).take_while(|index| distance(*index) <= unseen);
        let sent = witnesses.map(|index| distance(index) + self.samples[index].lag).max();
        Nanos::from_duration(nearby.max(sent.unwrap_or_default()) + latency).0
    }

    /// Returns the error bounds of the start and the end of the outage `within`.
    fn bounds(&self, within: &Range<usize>) -> (u64, u64) {
        let head = self.window_end(within.start).min(within.end);
        let tail_from = self.samples[within.end - 1].intended.minus(WINDOW);
        let tail = self.index(tail_from).max(within.start);
        let end = (within.end < self.samples.len()).then(|| self.bound(within.end, tail..within.end, within));
        (self.bound(within.start, within.start..head, within), end.unwrap_or(0))
    }

    fn index(&self, at: Nanos) -> usize {
        self.samples.partition_point(|s| s.intended < at)
    }

    /// Returns the time between the operations that were scheduled before and after `at`.
    fn spacing_at(&self, at: Nanos) -> Duration {
        let next = self.index(at);
        let time = |index: usize| self.samples.get(index).map_or(self.load_end, |s| s.intended);
        time(next).since(time(next.saturating_sub(1)))
    }

    /// Moves the end of `outage`, but not past `limit`, behind the operations that it held up within the latency limit.
    /// Otherwise a stall would seem to end early by that limit.
    fn release(&self, outage: &mut Outage, limit: Nanos) {
        let Some(mut to) = outage.to else { return };
        let (end, allowed) = (self.index(to), self.baseline.p99_max);
        let last = (self.index(outage.from)..end).rev().filter(|index| self.bad[*index]);
        // A late send does not matter here. The response still shows until when the service held the operation.
        let last = last
            .map(|index| &self.samples[index])
            .filter(|s| self.baseline.is_held(s));
        let last = last.take_while(|s| s.intended.plus(allowed.max(WINDOW)) >= to);
        let done = |s: &Sample<'_>| s.done.min(limit);
        // When a retried operation succeeds depends on its back-off.
        let served = last
            .clone()
            .filter(|s| s.ok && s.last_error.get().is_none())
            .map(done)
            .max()
            .unwrap_or(to);
        let released = last.map(done).max().unwrap_or(to).min(to.plus(allowed));
        let later = self.samples[end..].iter().zip(self.samples.iter().skip(end + 1));
        let later = later.take_while(|(s, _)| s.intended < released.max(served));
        let (mut is_seen, mut served_lag) = (false, Duration::ZERO);
        for (sample, next) in later.filter(|(s, _)| s.ok && self.baseline.is_held(s)) {
            // An operation whose wait is short beside its distance from the outage is unrelated.
            let (distance, waited) = (sample.intended.since(to), sample.latency());
            let together = Duration::from_nanos(sample.done.0.abs_diff(served.0)) <= self.baseline.normal_latency();
            if together && distance <= 4 * waited {
                // The harness may have recorded their responses late.
                (to, is_seen, served_lag) = (served.max(to), true, served_lag.max(sample.lag));
            } else if distance <= waited && sample.intended < released {
                to = next.intended.min(limit).max(to);
            }
        }
        // Operations that were served together show how far the outage went on, which uses up that much of the bound.
        let (bound, normal) = (Duration::from_nanos(outage.to_bound), self.baseline.normal_latency());
        let moved = to.since(outage.to.replace(to).unwrap_or(to)) * u32::from(is_seen);
        let lag = self.samples.get(self.index(to)).map_or(Duration::ZERO, |s| s.lag);
        let least = bound.min(normal + lag).max(self.spacing_at(to) + lag).max(served_lag);
        let bound = bound.saturating_sub(moved).max(least);
        // An operation that was held only briefly looks normal.
        outage.to_bound = Nanos::from_duration(bound + released.since(to).min(normal)).0;
    }

    /// Extends `(first, last)` to the outage's nearest operation that was bad because of the service. Operations in
    /// between carry no information.
    fn extend_to_service_bad(
        &self,
        edge: usize,
        (first, last): (usize, usize),
        within: &Range<usize>,
    ) -> (usize, usize) {
        if self.bad[edge] {
            let service_bad = (edge..within.end).find(|i| self.service_bad[*i]);
            return (first, last.max(service_bad.unwrap_or(within.end - 1)));
        }
        let service_bad = (within.start..edge).rev().find(|i| self.service_bad[*i]);
        (first.min(service_bad.unwrap_or(within.start)), last)
    }
}

/// Returns how many consecutive operations may succeed by chance in an outage whose bad fraction was estimated from
/// `operations` operations.
fn successes_by_chance(bad_fraction: f64, operations: usize) -> usize {
    let low = (bad_fraction - 2.0 * (bad_fraction * (1.0 - bad_fraction) / count(operations.max(1))).sqrt()).max(0.02);
    if low >= 1.0 {
        return 1;
    }
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "between 1 and a few hundred"
    )]
    let passed = (MISS_PROBABILITY.ln() / (1.0 - low).ln()).ceil() as usize;
    passed.clamp(1, 1000)
}

/// Returns how many of `operations` may fail.
fn tolerated(operations: usize, success_min: f64) -> usize {
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "a fraction of a count fits in usize"
    )]
    let tolerated = (count(operations) * (1.0 - success_min) + 1e-9).floor() as usize;
    tolerated
}

fn ratio(part: usize, whole: usize) -> f64 {
    if whole == 0 { 0.0 } else { count(part) / count(whole) }
}

/// Returns the end of an outage whose last bad operation is `last`: the next scheduled time, if there is one.
pub(crate) fn following(samples: &[Sample<'_>], last: &Sample<'_>) -> Option<Nanos> {
    let next = samples.get(samples.partition_point(|s| s.intended <= last.intended));
    next.map(|it| it.intended)
}

/// Returns how long an outage may have lasted beyond its `last` bad operation, given the `next` good one of the same
/// kind. If that one waited for long, [`PrefixSums::release`] moves the end instead.
pub(crate) fn until_served(last: &Sample<'_>, next: &Sample<'_>, baseline: &Baseline) -> Duration {
    let distance = next.intended.since(last.intended);
    distance + next.latency().min(distance.max(baseline.normal_latency()))
}

/// The intervals outside the baseline, in order.
pub(crate) struct Outages {
    /// With the healthy intervals inside them that are shorter than a window.
    pub(crate) whole: Vec<Outage>,
    /// Without those that are long enough to count as uptime.
    pub(crate) pieces: Vec<Outage>,
}

impl Outages {
    /// Finds the outages for the success ratio `success_min`, and adds those of single series.
    pub(crate) fn of(sums: &PrefixSums<'_>, success_min: f64, of_series: &[Outage], fault_starts: &[Nanos]) -> Self {
        let whole = find(sums, success_min);
        let range = |it: &Outage| sums.index(it.from)..it.to.map_or(sums.samples.len(), |to| sums.index(to));
        let mut of_series = union(of_series.to_vec(), sums.load_end);
        for outage in &mut of_series {
            // The operations of many series together locate an edge better than those of one.
            let (from_bound, to_bound) = sums.bounds(&range(outage));
            (outage.from_bound, outage.to_bound) = (outage.from_bound.min(from_bound), outage.to_bound.min(to_bound));
        }
        // To a window, a series that fails completely looks like random errors, whose edges and pauses are uncertain.
        let is_of_series = |index: usize| {
            let begun = &of_series[..of_series.partition_point(|it| it.from <= sums.samples[index].intended)];
            begun
                .last()
                .is_some_and(|it| it.to.is_none_or(|to| sums.samples[index].intended < to))
        };
        let mut pieces = split(&whole, sums, fault_starts);
        pieces.retain(|piece| {
            // Beside such a series, operations that only the harness delayed are no further outage.
            let bad = || range(piece).filter(|index| sums.bad[*index]);
            let mut held = bad().filter(|index| sums.baseline.is_held(&sums.samples[*index]));
            !(bad().any(is_of_series) && held.all(is_of_series))
        });
        pieces.extend(failure_runs(sums, success_min, fault_starts));
        pieces.sort_by_key(|it| it.from);
        // A run of failures near an uncertain edge is part of that outage. It is no relapse, and makes the edge no surer.
        pieces.dedup_by(|next, piece| {
            let end = piece.end(Nanos(u64::MAX));
            let pause = end..=next.from.plus(sums.baseline.p99_max.max(BLIP_MAX));
            let is_near = next.from.since(end) < UPTIME_MIN && !fault_starts.iter().any(|at| pause.contains(at));
            if next.from >= end && !is_near {
                return false;
            }
            if next.from >= end || next.from == piece.from {
                piece.from_bound = piece.from_bound.max(next.from_bound);
            }
            if next.end(Nanos(u64::MAX)) >= end {
                (piece.to, piece.to_bound) = (next.to, next.to_bound.max(piece.to_bound));
            }
            true
        });
        pieces = merge(pieces, &of_series, |_, of_series| of_series);
        for index in 0..pieces.len() {
            let next = pieces.get(index + 1).map_or(sums.load_end, |it| it.from);
            sums.release(&mut pieces[index], next);
        }
        let unconfirmed = |it: &&mut Outage| it.to.is_some_and(|to| to.plus(sums.stable_for) > sums.load_end);
        if let Some(last) = pieces.last_mut().filter(unconfirmed) {
            (last.to, last.to_bound) = (None, 0);
        }
        Self {
            whole: merge(whole, &pieces, u64::max),
            pieces,
        }
    }
}

/// Returns the union of the outages of single series. An edge that several share gets its bound from the longest: a
/// series that is only partly affected can have a good operation during the outage.
fn union(mut outages: Vec<Outage>, load_end: Nanos) -> Vec<Outage> {
    outages.sort_by_key(|it| (Reverse(it.end(load_end).since(it.from)), it.from_bound, it.to_bound));
    let (mut starts, mut ends) = (BTreeMap::new(), BTreeMap::new());
    for it in &mut outages {
        it.from_bound = *starts.entry(it.from).or_insert(it.from_bound);
        it.to_bound = *ends.entry(it.to).or_insert(it.to_bound);
    }
    merge(outages, &[], u64::min)
}

/// Returns the union of two lists of outages. Each edge keeps the bound of the outage that it comes from, and `pick`
/// chooses between the bounds of a shared edge.
fn merge(mut outages: Vec<Outage>, others: &[Outage], pick: fn(u64, u64) -> u64) -> Vec<Outage> {
    let end = |it: &Outage| it.end(Nanos(u64::MAX));
    outages.extend(others);
    outages.sort_by_key(|it| it.from);
    outages.dedup_by(|next, merged| {
        let overlaps = next.from < end(merged);
        if next.from == merged.from {
            merged.from_bound = pick(merged.from_bound, next.from_bound);
        }
        if next.to == merged.to {
            merged.to_bound = pick(merged.to_bound, next.to_bound);
        } else if overlaps && end(next) > end(merged) {
            (merged.to, merged.to_bound) = (next.to, next.to_bound);
        }
        overlaps
    });
    outages
}

/// Returns the runs of failures on one shard that random errors do not explain, or that begin with a fault after a
/// steady phase without failures. A window may tolerate them.
fn failure_runs(sums: &PrefixSums<'_>, success_min: f64, fault_starts: &[Nanos]) -> Vec<Outage> {
    let mut found = Vec::new();
    for (shard, operations) in &sums.shards {
        let total = sums.totals.shard(shard).map_or(operations.len(), |it| it.operations);
        // Random errors follow a success as often as they occur. Counted this way, other bursts excuse little.
        let error_rate = |near: &[(&Sample<'_>, bool)]| {
            let after_success = near.windows(2).filter(|pair| pair[0].1);
            count(after_success.clone().filter(|pair| !pair[1].1).count() + 1) / count(after_success.count() + 2)
        };
        let is_improbable = |run: Range<usize>| {
            let earlier = error_rate(&operations[run.start.saturating_sub(NEIGHBOURHOOD)..run.start]);
            let later = error_rate(&operations[run.end..operations.len().min(run.end + NEIGHBOURHOOD)]);
            let rate = earlier
                .max(later)
                .max(1.0 - sums.baseline.success)
                .min(1.0 - success_min);
            rate.powf(count(run.len())) <= MISS_PROBABILITY / count(total)
        };
        let mut end = 0;
        // A shard's traffic may be sparse, so that two failures belong to different outages.
        for run in operations.chunk_by(|a, b| !a.1 && !b.1 && b.0.intended.since(a.0.intended) < UPTIME_MIN) {
            let before = end.max(1) - 1;
            end += run.len();
            let (first, is_ok) = run[0];
            let begun = &fault_starts[..fault_starts.partition_point(|start| *start <= first.done)];
            let is_direct = begun.last().is_some_and(|start| first.intended <= start.plus(BLIP_MAX));
            let (last, after) = (run[run.len() - 1].0, operations[end.min(operations.len() - 1)].0);
            let is_direct = is_direct && !is_ok && sums.baseline.success >= 1.0;
            if is_direct || (run.len() > 1 && is_improbable(end - run.len()..end)) {
                let bound = |unseen: Duration, lag| Nanos::from_duration(unseen.min(UPTIME_MIN) + lag).0;
                found.push(Outage {
                    from: first.intended,
                    to: following(sums.samples, last),
                    from_bound: bound(first.intended.since(operations[before].0.intended), first.lag),
                    to_bound: bound(until_served(last, after, &sums.baseline), after.lag),
                });
            }
        }
    }
    found
}

/// Returns the intervals whose windows are outside the baseline, with the success ratio `success_min` in place of its own.
fn find(sums: &PrefixSums<'_>, success_min: f64) -> Vec<Outage> {
    let samples = sums.samples;
    let mut found = Vec::new();
    let mut at = 0;
    while at < samples.len() {
        if !sums.bad[at] || sums.within_baseline(at, success_min) != Some(false) {
            at += 1;
            continue;
        }
        let begin = sums.begin(at);
        let recovered = (begin + 1..samples.len())
            .find(|i| !sums.bad[*i] && sums.whole(*i) && sums.within_baseline(*i, success_min) == Some(true));
        let to = recovered.map(|index| {
            let tail = sums.index(samples[index - 1].intended.minus(WINDOW)).max(begin);
            sums.finish(index, sums.bad_fraction(tail, index))
        });
        let (from_bound, to_bound) = sums.bounds(&(begin..to.unwrap_or(samples.len())));
        found.push(Outage {
            from: samples[begin].intended,
            to: to.map(|index| samples[index].intended),
            from_bound,
            to_bound,
        });
        at = to.map_or(samples.len(), |index| index.max(at) + 1);
    }
    found
}

/// Splits `outages` at healthy intervals that last [`UPTIME_MIN`] or are cut short by one of `fault_starts`.
/// An interval must hold more consecutive good operations than chance would give during the outage.
fn split(outages: &[Outage], sums: &PrefixSums<'_>, fault_starts: &[Nanos]) -> Vec<Outage> {
    let (samples, baseline) = (sums.samples, &sums.baseline);
    let by_chance = |from, to| successes_by_chance(sums.bad_fraction(from, to), sums.operations(from, to));
    let mut pieces = Vec::new();
    for outage in outages {
        let (begin, end) = (
            sums.index(outage.from),
            outage.to.map_or(samples.len(), |to| sums.index(to)),
        );
        let bad: Vec<usize> = (begin..end).filter(|i| sums.bad[*i]).collect();
        let longest_by_chance = by_chance(begin, end);
        let (mut ranges, mut from) = (Vec::new(), begin);
        for pair in bad
            .windows(2)
            .filter(|pair| sums.operations(pair[0], pair[1]) > OPERATIONS_MIN)
        {
            let (up, down) = (pair[0] + 1, pair[1]);
            let long = samples[down].intended.since(samples[up].intended) >= UPTIME_MIN;
            let healthy = samples[up].intended..=baseline.onset(&samples[down]);
            let interrupted = fault_starts.iter().any(|at| healthy.contains(at));
            let good = sums.operations(up, down);
            if (long && good >= longest_by_chance) || (interrupted && good >= by_chance(from, up)) {
                ranges.push(from..up);
                from = down;
            }
        }
        if ranges.is_empty() {
            pieces.push(*outage);
            continue;
        }
        ranges.push(from..end);
        pieces.extend(ranges.into_iter().map(|range| {
            let (from_bound, to_bound) = sums.bounds(&range);
            Outage {
                from: samples[range.start].intended,
                to: samples.get(range.end).map(|it| it.intended),
                from_bound,
                to_bound,
            }
        }));
    }
    pieces
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use proptest::prelude::*;

    use super::*;
    use crate::metrics::recovery::tests::sample;

    const HOLD: Duration = Duration::from_secs(2);

    fn baseline() -> Baseline {
        Baseline {
            success_min: 0.999,
            p99_max: Duration::from_millis(50),
            success: 1.0,
            p99: Duration::from_millis(5),
            operations: 1000,
            carried_over: 0,
            usual_lag: Duration::ZERO,
            doubts: crate::metrics::recovery::doubts::Doubts::NONE,
        }
    }

    /// Returns one operation every `gap_ms` for `total_ms`. Those for which `bad` returns true fail.
    fn generate(gap_ms: u64, total_ms: u64, bad: impl Fn(u64) -> bool) -> Vec<Sample<'static>> {
        let sample = |n: u64| Sample {
            session: n % 7,
            ..sample(n * gap_ms, 2, !bad(n * gap_ms))
        };
        (0..total_ms / gap_ms).map(sample).collect()
    }

    fn outages(samples: &[Sample<'_>], baseline: &Baseline, stable_for: Duration, load_end: Nanos) -> Vec<Outage> {
        find(
            &PrefixSums::new(samples, &Totals::default(), baseline, stable_for, load_end),
            baseline.success_min,
        )
    }

    fn found(samples: &[Sample<'_>], total_ms: u64) -> Vec<(f64, Option<f64>)> {
        outages(samples, &baseline(), HOLD, Nanos::from_millis(total_ms))
            .iter()
            .map(|o| (o.from.as_millis_f64(), o.to.map(Nanos::as_millis_f64)))
            .collect()
    }

    #[test]
    fn healthy_run_has_no_outage() {
        assert!(found(&generate(4, 20_000, |_| false), 20_000).is_empty());
    }

    #[test]
    fn total_outage_edges_are_exact() {
        let samples = generate(4, 20_000, |at| (8000..9000).contains(&at));
        assert_eq!(found(&samples, 20_000), [(8000.0, Some(9000.0))]);
    }

    #[test]
    fn earlier_slow_operation_does_not_move_start() {
        let mut samples = generate(4, 20_000, |at| (8000..9000).contains(&at));
        samples[1800].done = samples[1800].intended.plus(Duration::from_millis(80));
        assert_eq!(found(&samples, 20_000), [(8000.0, Some(9000.0))]);
    }

    #[test]
    fn only_pauses_longer_than_hold_end_an_outage() {
        let flaps = |on: u64, off: u64| {
            move |at: u64| (5000..5000 + 3 * (on + off)).contains(&at) && (at - 5000) % (on + off) < on
        };
        let short = generate(4, 30_000, flaps(1000, 1000));
        assert_eq!(found(&short, 30_000), [(5000.0, Some(10_000.0))]);
        let long = generate(4, 40_000, flaps(1000, 3000));
        assert_eq!(
            found(&long, 40_000),
            [
                (5000.0, Some(6000.0)),
                (9000.0, Some(10_000.0)),
                (13_000.0, Some(14_000.0))
            ]
        );
    }

    #[test]
    fn short_bursts_of_failures_are_outages_under_a_lenient_ratio() {
        let runs = |bad: fn(u64) -> bool| {
            let samples = generate(20, 20_000, |at| (5000..8000).contains(&at) && bad(at));
            let totals = Totals::default();
            let sums = PrefixSums::new(&samples, &totals, &baseline(), HOLD, Nanos::from_millis(20_000));
            failure_runs(&sums, 0.5, &[]).len()
        };
        assert_eq!(runs(|at| at % 600 < 200), 5);
        assert_eq!(runs(|at| at % 100 < 40), 0);
    }

    #[test]
    fn outage_that_outlasts_load_has_no_end() {
        let samples = generate(4, 20_000, |at| at >= 8000);
        assert_eq!(found(&samples, 20_000), [(8000.0, None)]);
        // A final healthy interval shorter than `stable_for` does not prove recovery.
        let samples = generate(4, 20_000, |at| (8000..19_000).contains(&at));
        assert_eq!(found(&samples, 20_000), [(8000.0, None)]);
    }

    #[test]
    fn failures_up_to_the_end_of_the_load_are_an_outage() {
        // A complete window would tolerate 100 failures, and these are 75.
        let lenient = Baseline {
            success_min: 0.8,
            ..baseline()
        };
        let samples = generate(4, 20_000, |at| at >= 19_700);
        let found = outages(&samples, &lenient, HOLD, Nanos::from_millis(20_000));
        assert_matches!(found[..], [Outage { to: None, .. }]);
    }

    #[test]
    fn usual_errors_at_the_end_of_the_load_are_no_outage() {
        let noisy = Baseline {
            success_min: 0.8,
            success: 0.92,
            ..baseline()
        };
        let samples = generate(4, 20_000, |at| at % 48 == 0 || [19_956, 19_980].contains(&at));
        assert_eq!(outages(&samples, &noisy, HOLD, Nanos::from_millis(20_000)), []);
    }

    #[test]
    fn last_window_tolerates_as_many_slow_operations_as_any_other() {
        // A window holds 500 operations and tolerates 5 slow ones.
        let slow_from = |first: usize, slow: usize| {
            let mut samples = generate(4, 20_000, |_| false);
            for sample in &mut samples[first..first + slow] {
                sample.done = sample.intended.plus(Duration::from_millis(200));
            }
            found(&samples, 20_000)
        };
        assert_eq!(slow_from(2000, 5), []);
        assert_eq!(slow_from(4950, 5), []);
        assert_eq!(slow_from(4950, 6), [(19_800.0, None)]);
    }

    #[test]
    fn slow_operations_are_an_outage_too() {
        let mut samples = generate(4, 20_000, |_| false);
        for sample in &mut samples[2000..2250] {
            sample.done = sample.intended.plus(Duration::from_millis(200));
        }
        assert_eq!(found(&samples, 20_000), [(8000.0, Some(9000.0))]);
    }

    #[test]
    fn tolerance_does_not_end_outage_early() {
        // Every second operation is slow and a window tolerates 1%, so the last slow ones would fit into a healthy
        // window.
        let mut samples = generate(4, 20_000, |_| false);
        for sample in samples[2000..2250].iter_mut().step_by(2) {
            sample.done = sample.intended.plus(Duration::from_millis(200));
        }
        assert_eq!(found(&samples, 20_000), [(8000.0, Some(8996.0))]);
    }

    /// Like `generate`, but the generator stalls from `stall_start` until `on` and then sends what it missed.
    fn with_stall(stall_start: u64, on: u64, dead: Range<u64>) -> Vec<Sample<'static>> {
        let mut samples = generate(4, 20_000, |_| false);
        for sample in &mut samples {
            let scheduled = sample.intended;
            if scheduled >= Nanos::from_millis(stall_start) && scheduled < Nanos::from_millis(on) {
                sample.sent = Nanos::from_millis(on);
                sample.lag = sample.sent.since(scheduled);
            }
            sample.done = sample.sent.plus(Duration::from_millis(2));
            sample.ok = !dead.contains(&(sample.sent.0 / 1_000_000));
        }
        samples
    }

    #[test]
    fn edge_bound_includes_harness_lag() {
        let dead = 8000..9000;
        // Stalls across each edge, just before the start and just after the end.
        for (stall_start, on) in [
            (7900, 8100),
            (8000, 8150),
            (7800, 7999),
            (8950, 9200),
            (9000, 9180),
            (8700, 9001),
        ] {
            let samples = with_stall(stall_start, on, dead.clone());
            let found = outages(&samples, &baseline(), HOLD, Nanos::from_millis(20_000));
            let outage = found
                .iter()
                .find(|o| o.from < Nanos::from_millis(9000) && o.to.is_none_or(|to| to > Nanos::from_millis(8500)))
                .unwrap_or_else(|| panic!("{stall_start}..{on}: {found:?}"));
            let (from, to) = (outage.from.0, outage.to.expect("it ended").0);
            let error = (from.abs_diff(8_000_000_000), to.abs_diff(9_000_000_000));
            assert!(error.0 <= outage.from_bound, "{stall_start}..{on}: {outage:?}");
            assert!(error.1 <= outage.to_bound, "{stall_start}..{on}: {outage:?}");
            // At most three times the stall: once each for the scheduled time, the lag and the spacing.
            assert!(
                outage.from_bound.max(outage.to_bound) <= (on - stall_start) * 3_000_000,
                "{stall_start}..{on}: {outage:?}"
            );
        }
    }

    #[test]
    fn edge_bound_is_minimal_without_lag() {
        let samples = generate(4, 20_000, |at| (8000..9000).contains(&at));
        let found = outages(&samples, &baseline(), HOLD, Nanos::from_millis(20_000));
        // The spacing, plus the good operation's latency at the end.
        assert_eq!((found[0].from_bound, found[0].to_bound), (4_000_000, 6_000_000));
    }

    #[test]
    fn too_few_operations_give_no_outage() {
        let samples = generate(400, 20_000, |at| (8000..9000).contains(&at));
        assert!(found(&samples, 20_000).is_empty());
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(200))]

        #[test]
        fn outage_edges_are_within_their_bounds(
            gap in 2u64..20, start in 3000u64..6000, length in 30u64..9000,
        ) {
            let end = start + length;
            let samples = generate(gap, 20_000, |at| (start..end).contains(&at));
            let found = outages(&samples, &baseline(), HOLD, Nanos::from_millis(20_000));
            prop_assert_eq!(found.len(), 1);
            let (from, to) = (found[0].from, found[0].to.unwrap());
            prop_assert!(from.0.abs_diff(Nanos::from_millis(start).0) <= found[0].from_bound);
            prop_assert!(to.0.abs_diff(Nanos::from_millis(end).0) <= found[0].to_bound);
            prop_assert!(found[0].to_bound <= 3 * gap * 1_000_000 + 2_000_000, "the bound is too loose");
        }

        #[test]
        fn outages_never_overlap_and_never_run_backwards(bad in proptest::collection::vec(any::<bool>(), 0..1500)) {
            let samples = generate(5, bad.len() as u64 * 5, |at| bad[(at / 5) as usize]);
            let found = outages(&samples, &baseline(), Duration::from_millis(300), Nanos::from_millis(bad.len() as u64 * 5));
            for pair in found.windows(2) {
                prop_assert!(pair[0].to.is_some_and(|to| to <= pair[1].from));
            }
            for outage in &found {
                prop_assert!(outage.to.is_none_or(|to| to > outage.from));
            }
        }
    }
}
