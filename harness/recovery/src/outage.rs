//! Finds the intervals in which an operation class was outside its baseline.
//!
//! An outage starts at a bad operation whose following `stable_for` window is outside the baseline, and ends at a good
//! operation whose full `stable_for` window is inside it. Because a window tolerates a few bad operations, this alone would
//! blur each edge by up to `stable_for`. Each edge is therefore moved to the most likely change point: the extreme of the
//! cumulative sum of (bad - half the outage's bad fraction).
//!
//! An operation that the generator sent late may be slow for that reason alone. An edge's error bound therefore
//! includes the lag of nearby operations, and extends to the nearest operation that was bad because of the service.

use std::{ops::Range, time::Duration};

use firedrill_core::base::Nanos;

use crate::{
    baseline::Baseline,
    sample::{Sample, count},
};

/// Minimum number of operations for evaluating a window.
pub const OPERATIONS_MIN: usize = 10;

/// The allowed probability that an edge lies outside its error bound.
const MISS_PROBABILITY: f64 = 1e-4;

/// A healthy interval this long inside an outage is uptime, even if it is shorter than `stable_for`.
const UPTIME_MIN: Duration = Duration::from_secs(1);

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
    bad: Vec<bool>,
    /// Whether each operation is bad because of the service rather than harness lag.
    service_bad: Vec<bool>,
    failed_before: Vec<u32>,
    slow_before: Vec<u32>,
    baseline: Baseline,
    stable_for: Duration,
    load_end: Nanos,
    /// Whether a window grows beyond `stable_for` until it has [`OPERATIONS_MIN`] operations.
    extends: bool,
}

impl<'a> PrefixSums<'a> {
    pub(crate) fn new(samples: &'a [Sample<'a>], baseline: &Baseline, stable_for: Duration, load_end: Nanos) -> Self {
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
        Self {
            samples,
            bad,
            service_bad,
            failed_before,
            slow_before,
            baseline: *baseline,
            stable_for,
            load_end,
            extends: false,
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

    /// Returns the index just past the `stable_for` window that starts at operation `at`.
    fn window_end(&self, at: usize) -> usize {
        let end = self.samples[at].intended.plus(self.stable_for);
        // Doubling keeps the search near `at`, so its cost does not grow with the history.
        let later = &self.samples[at..];
        let mut limits = std::iter::successors(Some(256), |limit| Some(limit * 2));
        let limit = limits.find(|limit| later.get(*limit).is_none_or(|s: &Sample<'_>| s.intended >= end));
        let inside = later[..limit.unwrap_or(usize::MAX).min(later.len())].partition_point(|s| s.intended < end);
        let least = if self.extends { OPERATIONS_MIN } else { 0 };
        at + inside.max(least).min(later.len())
    }

    /// Returns whether the window starting at `at` is within the baseline, or `None` if it has too few operations.
    fn within_baseline(&self, at: usize, success_min: f64) -> Option<bool> {
        let end = self.window_end(at);
        let operations = end - at;
        if operations < OPERATIONS_MIN {
            return None;
        }
        let failed = (self.failed_before[end] - self.failed_before[at]) as usize;
        let slow = (self.slow_before[end] - self.slow_before[at]) as usize;
        // A window cut short by the end of the load tolerates as many slow operations as the last complete one.
        // Otherwise a single one would start an outage that has no time left to end. Failures get no such allowance:
        // they may be the start of an outage that outlasts the load.
        let start = self.samples[at].intended.min(self.load_end.minus(self.stable_for));
        let full = || end - self.samples[..at].partition_point(|s| s.intended < start);
        Some(failed <= tolerated(operations, success_min) && slow <= full() / 100)
    }

    fn whole(&self, at: usize) -> bool {
        self.samples[at].intended.plus(self.stable_for) <= self.load_end
    }

    /// Returns the fraction of bad operations in `from..to`.
    fn bad_fraction(&self, from: usize, to: usize) -> f64 {
        ratio(self.bad[from..to].iter().filter(|b| **b).count(), to - from)
    }

    /// Returns the change point at which the outage starts, in the window starting at `at`. See the module docs.
    fn begin(&self, at: usize) -> usize {
        let end = self.window_end(at);
        let last = (at..end).rev().find(|i| self.bad[*i]).unwrap_or(at);
        let threshold = self.bad_fraction(at, last + 1) / 2.0;
        let (mut sum, mut lowest, mut begin) = (0.0, 0.0, at);
        for index in at..=last {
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
            sum += f64::from(u8::from(self.bad[index])) - threshold;
            if self.bad[index] && sum > highest {
                highest = sum;
                finish = (index + 1..end).find(|i| !self.bad[*i]).unwrap_or(at);
            }
        }
        finish
    }

    /// Returns the error bound of an edge of the outage `within`: the time spanned by operations that could succeed by
    /// chance, plus the adjacent good operation's latency and the largest nearby lag.
    fn bound(&self, edge: usize, bad_fraction: f64, operations: usize, within: &Range<usize>) -> u64 {
        let first = edge.saturating_sub(successes_by_chance(bad_fraction, operations));
        let last = (edge + 1).min(self.samples.len() - 1);
        let (first, last) = self.extend_to_service_bad(edge, (first, last), within);
        let before = self.samples[edge].intended.since(self.samples[first].intended);
        let after = self.samples[last].intended.since(self.samples[edge].intended);
        let latency = if self.samples[edge].ok {
            self.samples[edge].latency().min(self.baseline.p99_max)
        } else {
            Duration::ZERO
        };
        let lag = self.samples[first..=last].iter().map(|s| s.lag).max();
        Nanos::from_duration(before.max(after) + latency + lag.unwrap_or_default()).0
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

/// Returns all intervals outside the baseline, in order, with the success ratio `success_min` in place of its own.
pub(crate) fn find(sums: &PrefixSums<'_>, success_min: f64) -> Vec<Outage> {
    let (samples, stable_for) = (sums.samples, sums.stable_for);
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
        let stop = recovered.unwrap_or(samples.len());
        // The bad fraction at each end of the outage, over at most one window.
        let head = sums.window_end(begin).min(stop).max(begin + 1);
        let tail_from = samples[stop - 1].intended.minus(stable_for);
        let tail = begin + samples[begin..stop].partition_point(|s| s.intended < tail_from);
        let (head_fraction, tail_fraction) = (sums.bad_fraction(begin, head), sums.bad_fraction(tail, stop));
        let to = recovered.map(|index| sums.finish(index, tail_fraction));
        found.push(Outage {
            from: samples[begin].intended,
            to: to.map(|index| samples[index].intended),
            from_bound: sums.bound(begin, head_fraction, head - begin, &(begin..stop)),
            to_bound: to.map_or(0, |index| {
                sums.bound(index, tail_fraction, stop - tail, &(begin..index))
            }),
        });
        at = to.map_or(samples.len(), |index| index.max(at) + 1);
    }
    found
}

/// Splits `outages` at healthy intervals that last [`UPTIME_MIN`] or are cut short by one of `fault_starts`.
/// An interval must hold more consecutive good operations than chance would give during the outage.
pub(crate) fn split(outages: &[Outage], sums: &PrefixSums<'_>, fault_starts: &[Nanos]) -> Vec<Outage> {
    let (samples, baseline) = (sums.samples, &sums.baseline);
    let index = |at: Nanos| samples.partition_point(|s| s.intended < at);
    let by_chance = |from, to| successes_by_chance(sums.bad_fraction(from, to), to - from);
    let mut pieces = Vec::new();
    for outage in outages {
        let (begin, end) = (index(outage.from), outage.to.map_or(samples.len(), index));
        let bad: Vec<usize> = (begin..end).filter(|i| sums.bad[*i]).collect();
        let longest_by_chance = by_chance(begin, end);
        let (mut ranges, mut from) = (Vec::new(), begin);
        for pair in bad.windows(2).filter(|pair| pair[1] - pair[0] > OPERATIONS_MIN) {
            let (up, down) = (pair[0] + 1, pair[1]);
            let long = samples[down].intended.since(samples[up].intended) >= UPTIME_MIN;
            let healthy = samples[up].intended..=baseline.onset(&samples[down]);
            let interrupted = fault_starts.iter().any(|at| healthy.contains(at));
            if (long && down - up >= longest_by_chance) || (interrupted && down - up >= by_chance(from, up)) {
                ranges.push(from..up);
                from = down;
            }
        }
        ranges.push(from..end);
        for range in ranges {
            let bound = |edge| sums.bound(edge, sums.bad_fraction(range.start, range.end), range.len(), &range);
            let mut piece = *outage;
            if range.start != begin {
                (piece.from, piece.from_bound) = (samples[range.start].intended, bound(range.start));
            }
            if range.end != end {
                (piece.to, piece.to_bound) = (Some(samples[range.end].intended), bound(range.end));
            }
            pieces.push(piece);
        }
    }
    pieces
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::tests::sample;

    const HOLD: Duration = Duration::from_secs(2);

    fn baseline() -> Baseline {
        Baseline {
            success_min: 0.999,
            p99_max: Duration::from_millis(50),
            success: 1.0,
            p99: Duration::from_millis(5),
            operations: 1000,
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
            &PrefixSums::new(samples, baseline, stable_for, load_end),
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
        assert!(matches!(found[..], [Outage { to: None, .. }]), "{found:?}");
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
