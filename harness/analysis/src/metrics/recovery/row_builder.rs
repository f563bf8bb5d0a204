//! Computes the metrics of one episode from the samples and outages of one segment.
//!
//! For example, with a fault at 5.0 s and outages from 5.0 to 6.2 s and from 9.0 to 9.5 s, `time_to_recover` is 4.5 s,
//! `downtime` is 1.7 s, and `relapses` is 1.

use std::{collections::BTreeMap, ops::Range, time::Duration};

use firedrill_core::{
    base::{Nanos, millis, sort_nearly_sorted},
    history::Class,
};

use crate::{
    metrics::{
        Measurement,
        recovery::{
            backlog::{Backlog, drained},
            baseline::Baseline,
            dip::second_dip,
            episode::Episode,
            gaps::{affects, is_affected},
            harness_lag::HarnessLag,
            lost_work::{OutageStats, lost},
            outage::{BLIP_MAX, OPERATIONS_MIN, Outage, UPTIME_MIN, WINDOW},
            row::Row,
            sample::{Sample, count},
            sample_index::SampleIndex,
            starvation::{SeriesFindings, Starvation},
            thinning::{Totals, count_between},
        },
    },
    window::{History, Name, SystemView},
};

/// While only some operations succeed, an interruption up to this long can be chance.
const PARTIAL_GAP_MAX: Duration = Duration::from_secs(1);

/// The inputs for the rows of one system, class and client group.
pub(crate) struct RowBuilder<'a> {
    pub(crate) history: &'a History,
    pub(crate) system: &'a SystemView,
    pub(crate) harness_lag: &'a HarnessLag,
    pub(crate) class: Class,
    pub(crate) group: &'a str,

    pub(crate) samples: &'a [Sample<'a>],
    pub(crate) totals: &'a Totals<'a>,
    pub(crate) index: SampleIndex<'a>,

    /// Only deliveries have one.
    pub(crate) backlog: Option<&'a Backlog>,
    pub(crate) baseline: Option<Baseline>,
    pub(crate) outages: Option<Outages>,
    pub(crate) series: &'a SeriesFindings<'a>,
    /// The start and length of the short interruptions and stalls that add to the upper limit of the downtime.
    pub(crate) unseen: Vec<(Nanos, Duration)>,
    /// The stalls of the harness that count as a possible outage, in order.
    pub(crate) stalls: Vec<Range<Nanos>>,
    /// The scheduled times of the bad operations that no window covers.
    pub(crate) unevaluated: Vec<Nanos>,
    pub(crate) outages_by_threshold: Vec<(&'static str, f64, Outages)>,
}

type Outages = Vec<(Outage, Option<Nanos>)>;

/// Pairs each outage with its onset: when one of its operations first became evidence against the system. `None` if
/// only the harness was late.
pub(crate) fn with_onsets(
    outages: Vec<Outage>,
    samples: &[Sample<'_>],
    baseline: &Baseline,
) -> Vec<(Outage, Option<Nanos>)> {
    let onset = |outage: &Outage| {
        let later = samples[samples.partition_point(|s| s.intended < outage.from)..].iter();
        let inside = later.take_while(|s| s.intended < outage.end(Nanos(u64::MAX)));
        let harmed = inside.filter(|s| baseline.is_bad(s) && !baseline.is_harness_lag(s));
        harmed.map(|s| baseline.onset(s)).min()
    };
    outages.into_iter().map(|outage| (outage, onset(&outage))).collect()
}

/// Returns the start and length of each interruption that is too small to count as an outage. It may have been one.
pub(crate) fn tolerated(
    samples: &[Sample<'_>],
    baseline: &Baseline,
    series: &SeriesFindings<'_>,
    outages: &[Outage],
) -> Vec<(Nanos, Duration)> {
    let mut end = 0;
    let failures = samples.chunk_by(|a, b| !a.ok && !b.ok).filter_map(|run| {
        let before = &samples[end.max(1) - 1];
        end += run.len();
        let after = samples[end.min(samples.len() - 1)].intended;
        (!run[0].ok).then(|| (run[0].intended, after.since(before.intended)))
    });
    let starved = series.all().iter().filter(|it| baseline.is_bad(it.first));
    let starved = starved.map(|it| (it.first.intended, it.to.since(it.from)));
    let mut found = Vec::new();
    for (at, length) in failures.chain(starved) {
        if next_start(outages, at, |it| (it.from, it.to)).is_none_or(|from| from > at) {
            // What lies in an outage is counted there.
            let end = at.plus(length);
            let later = &outages[outages.partition_point(|it| it.from <= at)..];
            let overlaps = later.iter().take_while(|it| it.from < end);
            let length = length.saturating_sub(overlaps.map(|it| it.end(end).min(end).since(it.from)).sum());
            found.push((at, length));
        }
    }
    found
}

/// Returns whether `at` lies in one of the `outages` that the harness's lag does not explain.
pub(crate) fn is_in_proven_outage(outages: &[(Outage, Option<Nanos>)], at: Nanos) -> bool {
    let begun = outages[..outages.partition_point(|(it, _)| it.from <= at)].last();
    begun.is_some_and(|(it, onset)| onset.is_some() && it.to.is_none_or(|to| at < to))
}

/// Returns whether the average window of the episode has enough operations to be evaluated.
pub(crate) fn is_dense(samples: &[Sample<'_>], episode: &Episode, stable_for: Duration) -> bool {
    let inside = count_between(samples, episode.counted_from(), episode.horizon);
    let windows = episode.horizon.since(episode.counted_from()).as_secs_f64() / stable_for.as_secs_f64();
    count(inside) >= count(OPERATIONS_MIN) * windows.max(1.0)
}

/// Returns the start of the first of the sorted, disjoint `intervals` that ends after `at`.
fn next_start<T>(intervals: &[T], at: Nanos, edges: fn(&T) -> (Nanos, Option<Nanos>)) -> Option<Nanos> {
    let ended = intervals.partition_point(|it| edges(it).1.is_some_and(|to| to <= at));
    intervals.get(ended).map(|it| edges(it).0)
}

/// Returns the first of the sorted `samples` that has the earliest `time`, and that time. No time may precede its sample's
/// scheduled time.
fn earliest<'a>(
    samples: impl Iterator<Item = &'a Sample<'a>>,
    time: impl Fn(&Sample<'_>) -> Nanos,
) -> Option<(Nanos, &'a Sample<'a>)> {
    let mut found: Option<(Nanos, &Sample<'_>)> = None;
    for sample in samples {
        match found {
            Some((at, _)) if at <= sample.intended => break,
            Some((at, _)) if at <= time(sample) => {}
            _ => found = Some((time(sample), sample)),
        }
    }
    found
}

/// The part of an outage that is attributed to an episode.
#[derive(Clone, Copy)]
struct OutageSlice {
    from: Nanos,
    to: Option<Nanos>,
    from_bound: u64,
    /// The bound of the outage's own start, before clipping to the fault's effect.
    edge_bound: u64,
    to_bound: u64,
    /// Whether the harness's lag is enough to explain all its bad operations.
    is_harness_lag: bool,
}

/// The interruption of service whose end gives `time_to_first_success`.
#[derive(Clone, Copy, Default)]
struct Interruption<'a> {
    /// `None` until an interruption is found.
    length: Option<Duration>,
    /// The first success afterwards, if there was one.
    ended_by: Option<&'a Sample<'a>>,
    /// Whether [`OPERATIONS_MIN`] good operations in a row have followed.
    is_over: bool,
}

impl<'a> Interruption<'a> {
    const fn new(length: Duration, ended_by: Option<&'a Sample<'a>>) -> Self {
        Self {
            length: Some(length),
            ended_by,
            is_over: false,
        }
    }

    /// Returns whether a later interruption of this `length` takes its place. `is_active` says whether the later one
    /// began before the heal.
    fn yields_to(&self, length: Duration, is_active: bool) -> bool {
        match self.length {
            None => is_active || length > BLIP_MAX,
            // A few errors at the start of a shutdown must not hide the outage that follows.
            Some(own) => is_active && length > (2 * own).max(if self.is_over { BLIP_MAX } else { PARTIAL_GAP_MAX }),
        }
    }
}

/// Raises the upper limits of the metrics that depend on outages to those in `worst`.
fn raise_upper_limits(row: &mut Row, worst: &Row) {
    for (own, worst) in [
        (&mut row.time_to_first_success_ms, worst.time_to_first_success_ms),
        (&mut row.time_to_recover_ms, worst.time_to_recover_ms),
        (
            &mut row.time_to_first_success_after_heal_ms,
            worst.time_to_first_success_after_heal_ms,
        ),
        (
            &mut row.time_to_recover_after_heal_ms,
            worst.time_to_recover_after_heal_ms,
        ),
        (&mut row.downtime_ms, worst.downtime_ms),
        (&mut row.second_dip, worst.second_dip),
        (&mut row.lost_user_seconds, worst.lost_user_seconds),
    ] {
        *own = own.up_to(worst);
    }
    for (ratio, own) in &mut row.time_to_recover_at_ms {
        *own = own.up_to(worst.time_to_recover_at_ms[ratio]);
    }
}

/// Who is blamed for an operation that exceeded the latency limit only together with the harness's lag.
///
/// For example, with a limit of 1 s, an operation is sent 300 ms late and then waits for 900 ms. Sent on time, it might
/// have waited for the same 900 ms, or for all 1,200 ms. Only the second would be an outage.
///
/// Blaming the system also gives an episode each outage that [may have begun](RowBuilder::begins_before_later_fault) before a
/// later fault.
#[derive(Clone, Copy, PartialEq)]
enum Blame {
    Harness,
    System,
}

impl Blame {
    /// Returns the time that decides to which fault a bad operation belongs.
    fn onset(self, baseline: Baseline, sample: &Sample<'_>) -> Nanos {
        match self {
            Self::Harness => baseline.onset(sample),
            Self::System => baseline.unusual_from(sample),
        }
    }
}

impl RowBuilder<'_> {
    /// Returns the metrics that depend on outages. Their values blame the harness, and their upper limits blame the system. See
    /// [`Blame`].
    pub(crate) fn row(&self, episode: &Episode) -> Row {
        let mut row = self.row_with(Blame::Harness, episode);
        if self.has_doubt(episode) {
            let worst = self.row_with(Blame::System, episode);
            raise_upper_limits(&mut row, &worst);
            row.time_to_impact_ms = self.impact_after_stall(episode, worst.time_to_impact_ms);
        }
        row
    }

    /// Returns whether it matters to the episode who is blamed.
    fn has_doubt(&self, episode: &Episode) -> bool {
        let mut outages = self.outages.iter().flatten();
        self.has_harness_lag(episode)
            || self.stalls_during(episode).next().is_some()
            || outages.any(|(outage, onset)| self.begins_before_later_fault(episode, outage, *onset))
            || self.starved(Blame::System, episode).count() > self.starved(Blame::Harness, episode).count()
    }

    /// Returns the interruptions of single series that the episode is responsible for.
    fn starved(&self, blame: Blame, episode: &Episode) -> impl Iterator<Item = &Starvation<'_>> {
        let during = self
            .series
            .during(episode, self.baseline.filter(|_| blame == Blame::System));
        // Operations in flight when the next fault starts were scheduled before it.
        during.filter(move |it| {
            let first = if blame == Blame::System {
                it.first_held
            } else {
                it.first
            };
            let is_superseded = |baseline| episode.superseded(blame.onset(baseline, first));
            it.is_interruption && it.is_caused_by(episode) && !self.baseline.is_some_and(is_superseded)
        })
    }

    /// Returns whether a later fault may have caused `outage`, although an operation was already held up when that fault began.
    /// The outage may be the episode's own, even if no operation had exceeded the latency limit yet.
    fn begins_before_later_fault(&self, episode: &Episode, outage: &Outage, onset: Option<Nanos>) -> bool {
        let end = outage.end(Nanos(u64::MAX));
        let is_shared = episode.superseded(end) || onset.is_some_and(|onset| episode.caused_by_later(onset, end));
        self.baseline
            .filter(|_| end > episode.effective && is_shared)
            .is_some_and(|baseline| {
                // An operation from before the outage's estimated start counts too, if it waited until then.
                let from = outage.from.minus(Duration::from_nanos(outage.from_bound));
                let near = self.index.overlapping(from, end.min(episode.horizon));
                let held = near.filter(|s| baseline.is_held(s) && (s.intended >= outage.from || !self.is_in_outage(s)));
                earliest(held, |s| baseline.unusual_from(s))
                    .is_some_and(|(at, _)| !episode.superseded(at) && !episode.caused_by_later(at, end))
            })
    }

    /// Returns the least and the largest number of outages that the episode may have.
    pub(crate) fn count_outages(&self, episode: &Episode) -> (usize, usize) {
        let slices = |blame| self.slices(blame, episode, self.outages.as_deref().unwrap_or_default());
        let most = |slices: &[OutageSlice]| slices.iter().map(|it| 1 + self.hidden_pauses(it)).sum::<usize>();
        let own = slices(Blame::Harness);
        let worst = if self.has_doubt(episode) {
            most(&slices(Blame::System))
        } else {
            0
        };
        (
            own.iter().filter(|it| !it.is_harness_lag).count(),
            most(&own).max(worst),
        )
    }

    /// Returns whether the affected shards stopped serving, as opposed to a single series.
    pub(crate) fn is_interrupted(&self, episode: &Episode) -> bool {
        let slices = self.slices(Blame::Harness, episode, self.outages.as_deref().unwrap_or_default());
        let impact = self.impact(Blame::Harness, episode, Some(&slices), true);
        self.first_ok(Blame::Harness, episode, &slices, &impact).rank() > 0.0
    }

    /// Returns the second dip of an episode that had recovered before this segment.
    pub(crate) fn dip_throughout(&self, episode: &Episode) -> Measurement {
        let window = WINDOW.min(self.history.stable_for());
        let dip = |it| {
            second_dip(
                self.samples,
                &it,
                window,
                episode.segment_start.minus(window),
                episode.horizon,
            )
        };
        self.baseline.map_or(Measurement::Unresolved, dip)
    }

    /// Returns whether an outage during the episode has an operation that the harness's lag may have made bad.
    fn has_harness_lag(&self, episode: &Episode) -> bool {
        let outages = self.outages.iter().flatten().map(|(outage, _)| outage);
        let during = outages.filter(|it| it.from < episode.horizon && it.to.is_none_or(|to| to > episode.effective));
        let mut inside = during.flat_map(|it| self.inside(it));
        self.baseline
            .is_some_and(|baseline| inside.any(|s| baseline.is_harness_lag(s)))
    }

    /// Returns the stalls during the episode that count as a possible outage, clipped to start at its effect.
    fn stalls_during(&self, episode: &Episode) -> impl Iterator<Item = Range<Nanos>> {
        let stalls = &self.stalls;
        let later = &stalls[stalls.partition_point(|it| it.end <= episode.effective)..];
        let during = later.iter().take_while(|it| it.start < episode.horizon);
        during.map(|it| it.start.max(episode.effective)..it.end)
    }

    /// Returns the operations that were scheduled during `outage`.
    fn inside(&self, outage: &Outage) -> &[Sample<'_>] {
        self.between(outage.from, outage.end(Nanos(u64::MAX)))
    }

    fn row_with(&self, blame: Blame, episode: &Episode) -> Row {
        let slices = self
            .outages
            .as_ref()
            .map(|outages| self.slices(blame, episode, outages));
        let resolved = self.resolved(episode);
        let impact = self.impact(blame, episode, slices.as_deref(), resolved);
        let heal = episode.heal();
        let from_effect = |measurement| episode.widen(Some(episode.effective), measurement);
        let from_heal = |measurement| episode.widen(heal, measurement);
        let steady = |origin| match (&slices, resolved) {
            (Some(slices), true) => self.steady(episode, slices, origin),
            _ => Measurement::Unresolved,
        };
        let first_ok = self.first_ok(blame, episode, slices.as_deref().unwrap_or_default(), &impact);

        Row {
            fault: episode.fault.clone(),
            system: self.system.name.clone(),
            class: self.class,
            group: self.group.to_owned(),
            heals: episode.heals,
            time_to_impact_ms: impact,

            time_to_first_success_ms: from_effect(self.with_starved(blame, episode, episode.effective, first_ok)),
            time_to_recover_ms: steady(episode.effective),
            time_to_first_success_after_heal_ms: self.after_heal(blame, episode, impact != Measurement::None),
            time_to_recover_after_heal_ms: match heal {
                Some(healed) => steady(healed),
                None if !resolved => Measurement::Unresolved,
                None if episode.heals => Measurement::Never,
                None => Measurement::None,
            },
            drained_after_heal_ms: from_heal(self.drained(episode)),
            downtime_ms: self.downtime(episode, slices.as_deref(), resolved),
            second_dip: self.second_dip(episode, slices.as_deref(), resolved),
            lost_user_seconds: self.lost(episode, slices.as_deref(), resolved),
            time_to_recover_at_ms: self.steady_at(blame, episode),
            ..Row::default()
        }
    }

    /// Returns whether the episode has enough operations to be evaluated.
    pub(crate) fn resolved(&self, episode: &Episode) -> bool {
        let last_outage = self.outages.as_deref().and_then(<[_]>::last);
        let is_unexplained = |at: &Nanos| {
            (episode.effective..episode.horizon).contains(at)
                && last_outage.is_none_or(|(outage, _)| outage.to.is_some_and(|to| to <= *at))
        };
        self.baseline.is_some()
            && is_dense(self.samples, episode, self.history.stable_for())
            && !self.unevaluated.iter().any(is_unexplained)
    }

    /// Returns whether the operation was scheduled during any outage, including those of other faults.
    fn is_in_outage(&self, sample: &Sample<'_>) -> bool {
        let outages = self.outages.as_deref().unwrap_or_default();
        next_start(outages, sample.intended, |(it, _)| (it.from, it.to)).is_some_and(|from| from <= sample.intended)
    }

    fn between(&self, from: Nanos, to: Nanos) -> &[Sample<'_>] {
        let first = self.samples.partition_point(|s| s.intended < from);
        let last = self.samples.partition_point(|s| s.intended < to).max(first);
        &self.samples[first..last]
    }

    /// Returns the length of the interval around `at` in which nothing was sent, including the next operation's lag.
    fn spacing_at(&self, at: Nanos) -> u64 {
        let index = self.samples.partition_point(|s| s.intended < at);
        let before = index.checked_sub(1).map(|i| self.samples[i].intended);
        let after = self.samples.get(index).map(|s| s.intended.plus(s.lag));
        match (before, after) {
            (Some(before), Some(after)) => after.0.saturating_sub(before.0),
            (Some(edge), None) | (None, Some(edge)) => edge.0.abs_diff(at.0),
            (None, None) => 0,
        }
    }

    /// Returns the bad operations that show an impact of the episode's fault.
    fn impacted(
        &self,
        blame: Blame,
        episode: &Episode,
        baseline: Baseline,
        slices: &[OutageSlice],
    ) -> impl Iterator<Item = &Sample<'_>> {
        let inside_outage = move |s: &Sample<'_>| {
            // A slice starts no earlier than the effect, which an operation in flight can meet too.
            let is_caught =
                s.intended.plus(s.lag + baseline.normal_latency()) >= episode.effective && self.is_in_outage(s);
            let at = if is_caught {
                s.intended.max(episode.effective)
            } else {
                s.intended
            };
            next_start(slices, at, |o| (o.from, o.to)).is_some_and(|from| from <= at)
        };
        let elsewhere =
            move |s: &Sample<'_>| episode.caused_by_later(baseline.onset(s), s.done) || self.is_in_outage(s);
        self.index
            .overlapping(episode.effective, episode.horizon)
            .filter(move |s| baseline.is_bad(s) && !episode.superseded(blame.onset(baseline, s)))
            // A slow operation counts only within an outage, but an error also counts outside one.
            .filter(move |s| (s.intended >= episode.effective && !s.ok && !elsewhere(s)) || inside_outage(s))
    }

    fn impact(&self, blame: Blame, episode: &Episode, slices: Option<&[OutageSlice]>, resolved: bool) -> Measurement {
        let (Some(baseline), Some(slices)) = (self.baseline, slices) else {
            return Measurement::Unresolved;
        };
        let noticed = |s: &Sample<'_>| baseline.noticed_at(s).max(episode.effective);
        let Some((at, first)) = earliest(self.impacted(blame, episode, baseline, slices), noticed) else {
            return match resolved {
                true => Measurement::None,
                false => Measurement::Unresolved,
            };
        };
        // An error shows that the service failed at some point during the request.
        let answering = match at < first.intended.plus(baseline.p99_max) {
            true => at.0.saturating_sub(first.intended.0),
            false => Nanos::from_duration(first.lag).0,
        };
        let edge = slices.first().map_or(0, |o| o.edge_bound);
        let bound = edge.max(self.spacing_at(first.intended)).saturating_add(answering);
        Measurement::between(episode.effective, at, bound)
    }

    /// Returns the time to impact after a stall of the harness, given the `estimate` that blames the system.
    ///
    /// The interval starts with the first outage that a stall may hide. It ends with the first operation that is bad even
    /// without the harness's lag. Without such an operation, there may have been no impact, so the time is unresolved.
    fn impact_after_stall(&self, episode: &Episode, estimate: Measurement) -> Measurement {
        let (Some(baseline), Some(outages)) = (self.baseline, &self.outages) else {
            return estimate;
        };
        let [slices, possible] = [Blame::Harness, Blame::System].map(|blame| self.slices(blame, episode, outages));
        let since_effect = |at: Nanos| millis(at.since(episode.effective));
        let impacted = self.impacted(Blame::Harness, episode, baseline, &slices);
        let proofs = impacted.filter(|s| !baseline.is_harness_lag(s));
        let proven = earliest(proofs, |s| baseline.noticed_at(s).plus(s.lag).min(s.done)).map(|(at, _)| at);
        let hidden = possible.first().filter(|it| it.is_harness_lag);
        match (estimate, proven) {
            (Measurement::Value { value, below, .. }, Some(at)) => {
                let time = Measurement::interval(value, below, since_effect(at) - value);
                hidden.map_or(time, |it| time.including(since_effect(it.from)))
            }
            (Measurement::None, _) if hidden.is_none() => Measurement::None,
            _ => Measurement::Unresolved,
        }
    }

    /// Returns the time from `origin` to the end of the episode's last outage.
    fn steady(&self, episode: &Episode, slices: &[OutageSlice], origin: Nanos) -> Measurement {
        let Some(last) = slices.last() else {
            return self.zero_impact(episode, origin, |_| true);
        };
        let Some(to) = last.to else {
            return if self.ends_in_lag(last) {
                Measurement::Unresolved
            } else {
                Measurement::Never
            };
        };
        if self.samples.last().is_none_or(|s| s.intended < origin) {
            return Measurement::None;
        }
        // An outage that seems to end before `origin` may, within its bound, have ended after it.
        let bound = last.to_bound.saturating_sub(origin.0.saturating_sub(to.0));
        let bound = bound.max(self.spacing_at(to.max(origin)));
        // If only the harness was late at the end, the service may have been back since an earlier outage.
        let harmful = slices.iter().rfind(|slice| !slice.is_harness_lag);
        let sooner = to.since(harmful.map_or(origin, |slice| self.certain(slice, slice.to.unwrap_or(to)).1));
        let time = Measurement::interval(millis(to.since(origin)), millis(sooner), Nanos(bound).as_millis_f64());
        episode.widen(Some(origin), time)
    }

    /// Returns whether the harness's lag alone has kept `slice` going until the end of the load.
    fn ends_in_lag(&self, slice: &OutageSlice) -> bool {
        // A single stall must not count, or a run in progress would stop waiting for the recovery.
        let end = self.history.load_end();
        let from = end.minus(3 * WINDOW.max(self.history.stable_for()));
        self.baseline.filter(|_| slice.from <= from).is_some_and(|baseline| {
            let mut bad = self.between(from, end).iter().filter(|s| baseline.is_bad(s)).peekable();
            bad.peek().is_some() && bad.all(|s| baseline.is_harness_lag(s))
        })
    }

    /// Returns the part of `slice`, up to `to`, that was certainly an outage. It spans the operations that the system
    /// harmed, unless some also fail without a fault.
    fn certain(&self, slice: &OutageSlice, to: Nanos) -> (Nanos, Nanos) {
        if slice.is_harness_lag {
            return (slice.from, slice.from);
        }
        let [early, late] = [slice.from_bound, slice.to_bound].map(Duration::from_nanos);
        let (mut from, mut until) = (slice.from.plus(early), slice.to.unwrap_or(to).minus(late).min(to));
        let Some(baseline) = self.baseline else {
            return (from, until);
        };
        let inside = self.between(slice.from, to);
        let is_bad = |s: &Sample<'_>| baseline.is_bad(s) && !baseline.is_harness_lag(s);
        let has_lag = |samples: &[Sample<'_>]| samples.iter().any(|s| baseline.is_harness_lag(s));
        let is_harmed = |s: &Sample<'_>| is_bad(s) || (slice.to.is_some() && baseline.is_held(s));
        let last = inside.iter().rposition(is_harmed);
        let harmed_until = last.map_or(slice.from, |it| inside[it].intended.minus(inside[it].lag));
        // An outage may have ended with its last harmed operation, if its end was not confirmed or a stall followed.
        if slice.to.is_none() {
            until = harmed_until;
        } else if last.is_some_and(|it| has_lag(&inside[it + 1..])) {
            until = until.min(harmed_until);
        }
        if let Some(first) = inside.iter().position(is_bad) {
            let harmed_from = inside[first]
                .intended
                .plus(inside[first].lag + baseline.normal_latency());
            // The same holds at the start. An operation that was sent late proves nothing about the time before that.
            if has_lag(&inside[..first]) || inside[first].lag > baseline.normal_lag() {
                from = from.max(harmed_from);
            }
            if baseline.success >= 1.0 {
                (from, until) = (from.min(harmed_from), until.max(harmed_until));
            }
        }
        (from, until)
    }

    /// Returns zero, bounded by the longest interval after `origin` in which nothing was sent to a `relevant` shard, other than
    /// tolerated failures: an outage could have hidden there. `None` without a fault or without such traffic.
    fn zero_impact(&self, episode: &Episode, origin: Nanos, relevant: impl Fn(&Name) -> bool) -> Measurement {
        let from = origin.max(episode.segment_start);
        let traffic = self.between(from, episode.horizon).iter().filter(|s| relevant(s.shard));
        let mut sent: Vec<Nanos> = traffic
            .clone()
            .filter(|s| s.ok || self.is_in_outage(s))
            .map(|s| s.intended.plus(s.lag))
            .collect();
        if traffic.count() == 0
            || self
                .history
                .faults_affecting(self.system)
                .all(|f| f.effective.is_none())
        {
            return Measurement::None;
        }
        sent.extend([from, episode.until_heal().1]);
        sort_nearly_sorted(&mut sent, |it| *it);
        let mut longest = Duration::ZERO;
        for pair in sent.windows(2) {
            if pair[1].since(pair[0]) > longest {
                longest = longest.max(self.totals.send_gap((pair[0], pair[1]), &relevant));
            }
        }
        Measurement::between(origin, origin, Nanos::from_duration(longest).0)
    }

    /// Returns the outages that the episode is responsible for, clipped to start at its effect.
    fn slices(&self, blame: Blame, episode: &Episode, outages: &[(Outage, Option<Nanos>)]) -> Vec<OutageSlice> {
        let mut slices = Vec::new();
        for (outage, onset) in outages {
            let end = outage.end(Nanos(u64::MAX));
            let is_shared = blame == Blame::System && self.begins_before_later_fault(episode, outage, *onset);
            if !is_shared && (outage.from >= episode.horizon || end <= episode.effective) {
                continue;
            }
            let onset_of_held = || {
                let baseline = self.baseline.filter(|_| blame == Blame::System)?;
                let held = self
                    .inside(outage)
                    .iter()
                    .filter(|s| baseline.is_bad(s) && baseline.is_held(s));
                held.map(|s| baseline.onset(s)).min()
            };
            // Operations in flight when a fault starts were intended before it, so the onset decides.
            let own = match onset.or_else(onset_of_held) {
                Some(onset) => !episode.superseded(onset) && !episode.caused_by_later(onset, end),
                // Only the harness was late. That can hide a fault's first effect, but is not a relapse.
                None => self
                    .history
                    .faults_affecting(self.system)
                    .filter_map(|f| f.effective)
                    .any(|at| {
                        (episode.effective..end.min(episode.horizon)).contains(&at)
                            && outage.from.0 <= at.0.saturating_add(outage.from_bound)
                    }),
            };
            if own || is_shared {
                slices.push(OutageSlice {
                    from: outage.from.max(episode.effective),
                    to: outage.to,
                    from_bound: match outage.from < episode.effective {
                        true => outage.from_bound.min(episode.effective.0 - outage.from.0),
                        false => outage.from_bound,
                    },
                    edge_bound: outage.from_bound,
                    to_bound: outage.to_bound,
                    is_harness_lag: onset.is_none(),
                });
            }
        }
        for stall in self.stalls_during(episode).filter(|_| blame == Blame::System) {
            self.add_stall(&mut slices, stall);
        }
        slices
    }

    /// Returns whether a pause between two outages keeps them apart: it lasts for [`UPTIME_MIN`], or a fault ends it.
    fn is_uptime(&self, from: Nanos, to: Nanos) -> bool {
        let mut effects = self.history.faults_affecting(self.system).filter_map(|it| it.effective);
        to.since(from) >= UPTIME_MIN || (from < to && effects.any(|at| (from..=to.plus(BLIP_MAX)).contains(&at)))
    }

    /// Adds the outage that `stall` may hide to the sorted `slices`. The bounds of its neighbours grow to include the
    /// stall, unless the pause in between would count as uptime.
    fn add_stall(&self, slices: &mut Vec<OutageSlice>, stall: Range<Nanos>) {
        let is_after = |it: &OutageSlice| stall.end.0 < it.from.0.saturating_sub(it.from_bound);
        let next = slices.partition_point(|it| it.to.is_some_and(|to| to <= stall.start));
        let is_apart = slices.get(next).is_none_or(is_after);
        for slice in slices.iter_mut() {
            let to = slice.to.unwrap_or(Nanos(u64::MAX));
            if self.is_uptime(to, stall.start) || (is_after(slice) && self.is_uptime(stall.end, slice.from)) {
                continue;
            }
            let earlier = slice.from.0.saturating_sub(stall.start.0);
            slice.from_bound = slice.from_bound.max(earlier);
            slice.edge_bound = slice.edge_bound.max(earlier);
            slice.to_bound = slice.to_bound.max(stall.end.0.saturating_sub(to.0));
        }
        if is_apart {
            let hidden = OutageSlice {
                from: stall.start,
                to: Some(stall.end),
                from_bound: 0,
                edge_bound: 0,
                to_bound: 0,
                is_harness_lag: true,
            };
            slices.insert(next, hidden);
        }
    }

    /// Returns how many pauses inside `slice` may have counted as uptime, but for a stall of the harness.
    fn hidden_pauses(&self, slice: &OutageSlice) -> usize {
        let Some(baseline) = self.baseline else { return 0 };
        let normal = baseline.normal_latency();
        // Until when the service is known to have been down, and whether the harness has stalled since then.
        let (mut pauses, mut down_until, mut has_stalled) = (0, None, false);
        for sample in self.between(slice.from, slice.to.unwrap_or(Nanos(u64::MAX))) {
            has_stalled |= sample.lag > baseline.normal_lag();
            if baseline.is_bad(sample) && !baseline.is_harness_lag(sample) {
                let sent = sample.intended.plus(sample.lag);
                let is_pause = has_stalled && down_until.is_some_and(|from| self.is_uptime(from, sent));
                pauses += usize::from(is_pause);
                // The other operations of the same stall must not count the pause again.
                let known = if is_pause { sent } else { sample.intended.plus(normal) };
                (down_until, has_stalled) = (down_until.max(Some(known)), false);
            }
        }
        pauses
    }

    /// Returns the time from the effect to the success that ends the fault's interruption of service.
    fn first_ok(&self, blame: Blame, episode: &Episode, slices: &[OutageSlice], impact: &Measurement) -> Measurement {
        let Some(baseline) = self.baseline.filter(|_| *impact != Measurement::Unresolved) else {
            return Measurement::Unresolved;
        };
        // Operations outside this range ended before the fault, or belong to the next one.
        let end = match episode.superseded(episode.horizon) {
            true => self.index.count_before(episode.horizon),
            false => self.samples.len(),
        };
        let candidates = &self.samples[self.index.first_open(episode.effective).min(end)..end];
        let direct = |s: &Sample<'_>| s.intended <= episode.effective.plus(BLIP_MAX);
        let in_outage =
            |s: &Sample<'_>| next_start(slices, s.intended, |o| (o.from, o.to)).is_some_and(|from| from <= s.done);
        // An error within the baseline's tolerance is the fault's only if it directly follows it.
        let harmed = |s: &Sample<'_>| {
            let blamed = (!s.ok && direct(s)) || in_outage(s);
            blamed
                && *impact != Measurement::None
                && s.done >= episode.effective
                && !episode.superseded(blame.onset(baseline, s))
        };
        let mut successes = self.successes_from(episode, episode.effective).peekable();
        // `latest` is the choice if stalls of the harness have made earlier interruptions look longer than they were.
        let (mut seen, mut latest, mut good_in_a_row) = (Interruption::default(), Interruption::default(), 0);
        let first_stall = self.stalls_during(episode).next();
        for sample in candidates.iter().filter(|s| is_affected(episode, s)) {
            good_in_a_row = if baseline.is_bad(sample) { 0 } else { good_in_a_row + 1 };
            seen.is_over |= good_in_a_row >= OPERATIONS_MIN;
            latest.is_over |= good_in_a_row >= OPERATIONS_MIN || sample.lag > baseline.normal_lag();
            // A stall of the harness must not take the place of the interruption that follows it.
            let is_excused = blame == Blame::Harness && baseline.is_harness_lag(sample);
            if !baseline.is_bad(sample) || is_excused || !harmed(sample) {
                continue;
            }
            let from = sample.intended.max(episode.effective);
            while successes.next_if(|s| s.sent < from).is_some() {}
            let ok = successes.peek().copied();
            let length = ok.map_or(self.history.load_end(), |ok| ok.done).since(from);
            let active = direct(sample) || episode.healed.is_none_or(|healed| from < healed);
            if seen.yields_to(length, active) {
                seen = Interruption::new(length, ok);
            }
            if latest.yields_to(length, active) {
                let served = self.between(from, from.plus(length)).iter().filter(|s| s.ok);
                let lag = sample.lag + served.map(|s| s.lag).max().unwrap_or_default();
                latest = Interruption::new(length.saturating_sub(lag), ok);
                // Such a stall may hide a short interruption that came first, and that any later one would replace.
                if length <= PARTIAL_GAP_MAX && first_stall.as_ref().is_some_and(|it| it.end < from) {
                    (latest.length, latest.is_over) = (Some(Duration::ZERO), true);
                }
            }
        }
        let time = |choice: Interruption<'_>| match (choice.length, choice.ended_by) {
            (None, _) => self.zero_impact(episode, episode.effective, |shard| affects(episode, shard)),
            (_, None) => Measurement::Never,
            (_, Some(ok)) => self.time_to_success(episode, episode.effective, ok),
        };
        match seen.ended_by == latest.ended_by {
            true => time(seen),
            false => time(seen).up_to(time(latest)),
        }
    }

    /// Extends `first_success`, a time since `origin`, until the series that starved beyond it are served too.
    fn with_starved(&self, blame: Blame, episode: &Episode, origin: Nanos, first_success: Measurement) -> Measurement {
        let starved = self.starved(blame, episode).filter(|it| it.to > origin);
        let Some(mut waited) = first_success.value().map(|ms| Duration::from_secs_f64(ms / 1e3)) else {
            return first_success;
        };
        let (mut time, mut longest) = (first_success, waited);
        for it in starved {
            let begin = it.from.minus(it.before);
            let is_endless = !it.is_over && it.to.plus(WINDOW) > self.history.load_end();
            let end = if is_endless {
                Measurement::Never
            } else {
                it.end_since(origin)
            };
            if begin > origin.plus(waited) {
                // As for the whole shard, a later interruption counts only if it dwarfs the first.
                let is_active = waited.is_zero() || episode.healed.is_none_or(|healed| it.from < healed);
                let dwarfs = |first: Duration, lag: Duration| {
                    origin == episode.effective && is_active && it.to.since(it.from) + lag > BLIP_MAX.max(2 * first)
                };
                if !dwarfs(longest, Duration::ZERO) {
                    // A stall of the harness may have delayed its start, or the end of the first interruption.
                    let lag = it.first.lag.max(self.harness_lag.known_lag_at(it.from));
                    let first = longest.saturating_sub(self.harness_lag.known_lag_at(origin.plus(longest)));
                    if begin.minus(lag) <= origin.plus(waited) || dwarfs(first, lag) {
                        time = time.up_to(end);
                    }
                    continue;
                }
                waited = it.to.since(origin);
            }
            if is_endless {
                return Measurement::Never;
            }
            (time, longest) = (time.longer(end), longest.max(it.to.since(origin)));
        }
        time
    }

    /// Returns the time from the heal to the first success, for a fault that had an impact.
    pub(crate) fn first_success_after_heal(&self, episode: &Episode) -> Measurement {
        self.after_heal(Blame::Harness, episode, true)
    }

    /// Returns the time from the heal to the first success. It is zero if the fault had no impact.
    fn after_heal(&self, blame: Blame, episode: &Episode, has_impact: bool) -> Measurement {
        let Some(healed) = episode.heal() else {
            return if episode.heals {
                Measurement::Never
            } else {
                Measurement::None
            };
        };
        let time = self.with_starved(
            blame,
            episode,
            healed,
            self.first_ok_after_heal(episode, healed, has_impact),
        );
        episode.widen(Some(healed), time)
    }

    fn first_ok_after_heal(&self, episode: &Episode, healed: Nanos, has_impact: bool) -> Measurement {
        if !has_impact {
            return self.zero_impact(episode, healed, |shard| affects(episode, shard));
        }
        if let Some(ok) = self.successes_from(episode, healed).next() {
            // A success from before the heal may have been recorded after it, so a later one gives the upper limit.
            let mut successes = self.successes_from(episode, healed);
            let proof = successes.find(|s| s.sent.max(s.done.minus(s.lag)) >= healed);
            let latest = proof.map_or(Measurement::Never, |it| self.time_to_success(episode, healed, it));
            return self.time_to_success(episode, healed, ok).up_to(latest);
        }
        // Logins and the like may all have succeeded before the heal, which leaves nothing to wait for.
        let affected = self.samples.iter().filter(|s| is_affected(episode, s));
        match affected.max_by_key(|s| s.done) {
            Some(last) if last.ok => Measurement::None,
            _ => Measurement::Never,
        }
    }

    /// Returns the successes on the episode's shards that completed at or after `from`, in that order.
    fn successes_from(&self, episode: &Episode, from: Nanos) -> impl Iterator<Item = &Sample<'_>> {
        self.index.successes_from(from).filter(move |s| is_affected(episode, s))
    }

    /// Returns the time from `origin` to a first success. The shard may have recovered at any time since the previous
    /// attempt was sent, but no later.
    fn time_to_success(&self, episode: &Episode, origin: Nanos, ok: &Sample<'_>) -> Measurement {
        let before = self.index.sent_before(ok.sent).find(|s| is_affected(episode, s));
        let gap = before.map_or(0, |before| ok.sent.0 - before.sent.0);
        // Had the shard worked earlier, an operation sent then would have succeeded within the normal latency.
        let normal = self
            .baseline
            .map_or(Duration::MAX, |baseline| baseline.normal_latency() + ok.lag);
        let unseen = Nanos::from_duration(normal).0.saturating_add(self.spacing_at(ok.done));
        let sooner = Nanos(gap.saturating_add(ok.done.0.saturating_sub(ok.sent.0).min(unseen)));
        Measurement::interval(millis(ok.done.since(origin)), sooner.as_millis_f64(), millis(ok.lag))
    }

    fn drained(&self, episode: &Episode) -> Measurement {
        if self.class != Class::Deliver {
            return Measurement::None;
        }
        drained(self.harness_lag, &self.history.host, episode, &self.index, self.backlog)
    }

    /// Returns how much downtime the episode may have outside its outages, in small interruptions and short stalls.
    pub(crate) fn unseen_downtime(&self, episode: &Episode) -> Duration {
        let all = self.unseen.iter();
        let during = all.filter(|(at, _)| (episode.effective..episode.horizon).contains(at));
        during.map(|(_, length)| *length).sum()
    }

    /// Returns the end of `slice` if the next fault began during it. Either fault may be responsible for the rest, so the rest
    /// counts for the upper limits.
    fn end_beyond_next_fault(&self, episode: &Episode, slice: &OutageSlice) -> Option<Nanos> {
        let end = slice.to.unwrap_or(self.history.load_end());
        Some(end).filter(|end| *end > episode.horizon && episode.superseded(*end))
    }

    fn downtime(&self, episode: &Episode, slices: Option<&[OutageSlice]>, resolved: bool) -> Measurement {
        let (Some(slices), true) = (slices, resolved) else {
            return Measurement::Unresolved;
        };
        let tolerated = millis(self.unseen_downtime(episode));
        if slices.is_empty() {
            let unseen = self.zero_impact(episode, episode.effective, |_| true).high();
            let unseen = unseen.unwrap_or_else(|| Nanos(self.spacing_at(episode.counted_from())).as_millis_f64());
            return Measurement::interval(0.0, 0.0, unseen.max(tolerated));
        }
        // The upper limit counts each instant once, however wide the bounds of adjacent outages are.
        let (mut down, mut least, mut most, mut counted) =
            (Duration::ZERO, Duration::ZERO, Duration::ZERO, episode.effective);
        for slice in slices {
            let to = slice.to.unwrap_or(episode.horizon).min(episode.horizon);
            let [early, late] = [slice.from_bound, slice.to_bound].map(Duration::from_nanos);
            let (certain_from, certain_to) = self.certain(slice, to);
            let possible = match self.end_beyond_next_fault(episode, slice) {
                Some(end) => end.plus(late),
                None => to.plus(late).min(episode.horizon),
            };
            down += to.since(slice.from);
            least += certain_to.since(certain_from);
            most += possible.since(slice.from.minus(early).max(counted));
            counted = counted.max(possible);
        }
        let (below, above) = (down.saturating_sub(least), most.saturating_sub(down));
        Measurement::interval(millis(down), millis(below), millis(above) + tolerated)
    }

    fn second_dip(&self, episode: &Episode, slices: Option<&[OutageSlice]>, resolved: bool) -> Measurement {
        let (Some(baseline), Some(slices), true) = (self.baseline, slices, resolved) else {
            return Measurement::Unresolved;
        };
        // Returns the end of the first outage that is followed by a stable time, or else the end of the last outage.
        let first_recovery = |with_bounds: bool| {
            let is_stable = |pair: &&[OutageSlice]| {
                let bounds = Duration::from_nanos(pair[0].to_bound.saturating_add(pair[1].from_bound));
                let pause = pair[0]
                    .to
                    .map(|to| pair[1].from.since(to) + bounds * u32::from(with_bounds));
                pause >= Some(self.history.stable_for())
            };
            let first = slices.windows(2).find(is_stable).map(|pair| &pair[0]);
            first.or(slices.last()).map(|it| it.to)
        };
        let window = WINDOW.min(self.history.stable_for());
        let dip_after = |recovery| match recovery {
            // Without an outage there is no second dip.
            None => Measurement::count(0.0),
            Some(None) => Measurement::Never,
            Some(Some(back)) => second_dip(self.samples, &baseline, window, back, episode.horizon),
        };
        // Within the error bounds of its edges, an earlier pause may have been long enough.
        let (seen, earliest) = (first_recovery(false), first_recovery(true));
        match seen == earliest {
            true => dip_after(seen),
            false => dip_after(seen).up_to(dip_after(earliest)),
        }
    }

    fn lost(&self, episode: &Episode, slices: Option<&[OutageSlice]>, resolved: bool) -> Measurement {
        let (Some(baseline), Some(slices), true) = (self.baseline, slices, resolved) else {
            return Measurement::Unresolved;
        };
        let lost_in = |with_rest: bool| {
            let stretches = slices.iter().map(|slice| {
                let rest = self.end_beyond_next_fault(episode, slice).filter(|_| with_rest);
                let to = rest.unwrap_or(slice.to.unwrap_or(episode.horizon).min(episode.horizon));
                let inside = self.between(slice.from, to);
                // Any operation of a stall might have failed, had it been sent on time.
                let is_late = |s: &&Sample<'_>| slice.is_harness_lag || baseline.is_harness_lag(s);
                OutageStats {
                    length: to.since(slice.from),
                    bound: slice.from_bound.saturating_add(slice.to_bound),
                    operations: count_between(self.samples, slice.from, to),
                    bad: inside.iter().filter(|s| baseline.is_bad(s) || is_late(s)).count(),
                    late: inside.iter().filter(is_late).count(),
                }
            });
            lost(&Vec::from_iter(stretches), self.totals.users)
        };
        let lost = lost_in(false).up_to(lost_in(true));
        let unseen = self.unseen_downtime(episode).as_secs_f64() * count(self.totals.users);
        lost.high().map_or(lost, |high| lost.including(high + unseen))
    }

    /// Returns `time_to_recover` for other success ratios. A ratio is unresolved if a window has too few operations to measure
    /// it.
    fn steady_at(&self, blame: Blame, episode: &Episode) -> BTreeMap<String, Measurement> {
        let stable_for = self.history.stable_for();
        let window = count_between(self.samples, episode.effective, episode.effective.plus(stable_for));
        let time_at = |ratio: f64, found: &[(Outage, Option<Nanos>)]| {
            if episode.effective >= episode.segment_start && count(window) + 0.5 < 1.0 / (1.0 - ratio) {
                return Measurement::Unresolved;
            }
            self.steady(episode, &self.slices(blame, episode, found), episode.effective)
        };
        let each = self.outages_by_threshold.iter();
        each.map(|(name, ratio, found)| ((*name).to_owned(), time_at(*ratio, found)))
            .collect()
    }
}
