//! Measures a run one *segment* at a time, so that neither memory nor the cost of a query grows with its length.
//!
//! A segment is the samples of one class and client group from one calm time to the next. A time is calm if there is no fault,
//! outage, stall or gap within a margin around it. Once a segment is long enough, the statistics run on it, their
//! [`Findings`] are kept, and its samples are dropped.
//!
//! For example, take a leader kill at 10 s in a run of an hour. The first segment has the outage, and is closed after a minute.
//! Each later minute is a segment that only extends the kill's row. A segment that never calms stays open to the end.

use std::{cmp::Reverse, collections::BTreeMap, ops::Range, time::Duration};

use firedrill_core::{
    base::Nanos,
    history::{Class, Phase, Trigger},
};

use crate::{
    metrics::recovery::{
        backlog::Backlog,
        baseline::Baseline,
        doubts::Suspects,
        episode::{Episode, REACTION, episodes_until, start},
        gaps::Gaps,
        goodput::SteadyRate,
        harness_lag::HarnessLag,
        outage::{BLIP_MAX, OPERATIONS_MIN, Outage, Outages, PrefixSums, WINDOW},
        partial_row::PartialRow,
        row_builder::{RowBuilder, is_dense, is_in_proven_outage, tolerated, with_onsets},
        sample_index::SampleIndex,
        stall::Stalls,
        starvation::SeriesFindings,
        thinning::{STRIDE, Thinned, count_between},
    },
    window::{History, SystemView},
};

/// Additional success ratios for which `time_to_recover` is reported, given enough operations.
pub const THRESHOLDS: &[(&str, f64)] = &[("99%", 0.99), ("99.9%", 0.999), ("99.999%", 0.99999)];
const END: Nanos = Nanos(u64::MAX);

/// Returns how long it must be calm on each side of the end of a segment. The samples in the margin before the
/// end are kept for the next segment.
pub(super) fn margin(history: &History) -> Duration {
    2 * history.stable_for().max(WINDOW) + REACTION
}

/// The open segment of one class and client group.
pub(crate) struct Segment {
    pub(crate) class: Class,
    pub(crate) group: String,
    pub(crate) thinned: Thinned,
    pub(crate) baseline: Option<Baseline>,
    /// Only deliveries have one. It covers the whole run so far.
    pub(crate) backlog: Option<Backlog>,
    /// Those of the whole run so far.
    pub(crate) suspects: Vec<Suspects>,
    /// What the closed segments have shown.
    pub(crate) earlier: Findings,
}

/// What the segments of one class and client group have shown.
#[derive(Clone, Default)]
pub(crate) struct Findings {
    /// The end of the last segment.
    pub(super) until: Nanos,
    /// By the episode's fault.
    pub(super) rows: BTreeMap<String, PartialRow>,
    /// Each outage with its onset, and the parts of the outages that count as downtime.
    pub(super) outages: Vec<(Outage, Option<Nanos>)>,
    pub(super) downtime: Vec<Outage>,
    /// For each fault, the longest time without a success before its heal was requested.
    pub(super) silences: Vec<(String, Range<Nanos>)>,
    steady: Option<SteadyRate>,
    /// The start and length of the longest tolerated interruption after each fault, and of the longest short stall.
    interruptions: Vec<(Nanos, Duration)>,
    stalls: Vec<(Nanos, Duration)>,
    /// The faults whose episodes have ended.
    ended: Vec<String>,
}

/// What a segment needs to know about its run.
#[derive(Clone, Copy)]
pub(super) struct Surroundings<'a> {
    pub(super) history: &'a History,
    pub(super) system: &'a SystemView,
    pub(super) harness_lag: &'a HarnessLag,
}

impl Segment {
    /// Returns the findings up to the last calm time, or `None` if the segment has none.
    pub(super) fn close(&self, run: Surroundings<'_>) -> Option<Findings> {
        self.measure(run, self.baseline, last_calm_time)
    }

    /// Returns the findings of the whole run. `latency_margin` is added to the latency limit of this last segment.
    pub(super) fn finish(&self, run: Surroundings<'_>, latency_margin: Duration) -> Findings {
        if !latency_margin.is_zero() && !self.earlier.outages.is_empty() {
            run.system.miss_forgotten_events();
        }
        let baseline = self.baseline.map(|it| it.slower_by(latency_margin));
        self.measure(run, baseline, |_, _, _| Some(END)).unwrap_or_default()
    }

    /// Runs the statistics on the samples, and adds what they show before the time that `choose_end` returns.
    fn measure(
        &self,
        Surroundings {
            history,
            system,
            harness_lag,
        }: Surroundings<'_>,
        baseline: Option<Baseline>,
        choose_end: impl FnOnce(&RowBuilder<'_>, &[(Outage, Option<Nanos>)], Nanos) -> Option<Nanos>,
    ) -> Option<Findings> {
        let (samples, totals) = self.thinned.resolve(system, history.ended);
        let (from, stable_for) = (self.earlier.until, history.stable_for());
        let episodes_until = |end| {
            let open = episodes_until(history, system, end, |id| {
                self.earlier.ended.binary_search_by(|it| it.as_str().cmp(id)).is_err()
            });
            Vec::from_iter(open.into_iter().map(|it| it.in_segment(from)))
        };
        let mut episodes = episodes_until(END);
        let faults = history.faults_affecting(system).filter(|it| it.effective.is_some());
        let (mut starts, mut effects): (Vec<_>, Vec<_>) =
            faults.filter_map(|it| Some((start(it), it.effective?))).unzip();
        starts.sort_unstable();
        effects.sort_unstable();

        // A surge can make an episode dense on average. An outage in its quiet parts must still be found.
        let extends = self.class.info().trigger != Trigger::Connection
            && episodes.iter().any(|it| is_dense(&samples, it, stable_for));
        let sums = baseline
            .map(|it| PrefixSums::new(&samples, &totals, &it, stable_for, history.load_end()).extending(extends));
        let series = baseline
            .map(|it| SeriesFindings::of(&samples, &totals, &it))
            .unwrap_or_default();
        let outages = |success_min| Some(Outages::of(sums.as_ref()?, success_min, &series.outages, &starts));
        let (whole, pieces) = baseline
            .and_then(|it| outages(it.success_min))
            .map(|it| (it.whole, it.pieces))
            .unzip();
        let with_onsets = |outages: Vec<Outage>| Some(with_onsets(outages, &samples, &baseline?));
        let interruptions = baseline
            .zip(pieces.as_deref())
            .map(|(baseline, pieces)| tolerated(&samples, &baseline, &series, pieces));
        let (whole, pieces) = (
            whole.and_then(with_onsets).unwrap_or_default(),
            pieces.and_then(with_onsets),
        );
        let is_in_outage = |at| is_in_proven_outage(pieces.as_deref().unwrap_or_default(), at);
        let stalls = baseline
            .map(|it| Stalls::of(&samples, &it, &effects, is_in_outage))
            .unwrap_or_default();
        let by_threshold = THRESHOLDS
            .iter()
            .filter_map(|(name, ratio)| Some((*name, *ratio, with_onsets(outages(*ratio)?.pieces)?)));
        let mut builder = RowBuilder {
            history,
            system,
            harness_lag,
            class: self.class,
            group: &self.group,
            index: SampleIndex::new(&samples),
            backlog: self.backlog.as_ref(),
            unevaluated: sums.as_ref().map(PrefixSums::unevaluated).unwrap_or_default(),
            unseen: Vec::new(),
            stalls: stalls.as_outages,
            series: &series,
            outages: pieces,
            outages_by_threshold: by_threshold.collect(),
            samples: &samples,
            totals: &totals,
            baseline,
        };

        let until = choose_end(&builder, &whole, from)?;
        if until != END {
            episodes = episodes_until(until);
        }
        let mut found = Findings {
            until,
            ..self.earlier.clone()
        };
        keep_longest(
            &mut found.interruptions,
            interruptions.unwrap_or_default(),
            &starts,
            until,
        );
        keep_longest(&mut found.stalls, stalls.short, &effects, until);
        builder.unseen = [&found.interruptions[..], &found.stalls].concat();
        found
            .outages
            .extend(whole.into_iter().filter(|(it, _)| it.from < until));
        let pieces = builder.outages.iter().flatten().map(|(it, _)| *it);
        found.downtime.extend(pieces.filter(|it| it.from < until));
        found.silences.extend(silences(&builder, from..until));
        found.add_rows(&builder, &episodes);
        Some(found)
    }
}

impl Findings {
    fn add_rows(&mut self, segment: &RowBuilder<'_>, episodes: &[Episode]) {
        let steady = segment.history.phases.window(Phase::Steady, segment.history.ended);
        let mut gaps = Gaps::new(segment.samples, segment.totals, segment.baseline);
        if self.rows.is_empty() {
            self.steady = steady.and_then(|it| SteadyRate::of(&segment.index, segment.baseline, it));
        }
        for episode in episodes {
            let row = self.rows.entry(episode.fault.clone()).or_default();
            row.add(segment, episode, self.steady, gaps.worst(episode));
            if episode.superseded(episode.horizon) {
                self.ended.push(episode.fault.clone());
            }
        }
        self.ended.sort_unstable();
    }
}

/// Adds the `new` intervals that start before `until`. Of those between two of the sorted `cuts`, only the longest stays.
fn keep_longest(kept: &mut Vec<(Nanos, Duration)>, new: Vec<(Nanos, Duration)>, cuts: &[Nanos], until: Nanos) {
    let mut longest = BTreeMap::<usize, (Nanos, Duration)>::new();
    for interval in kept.drain(..).chain(new).filter(|(at, _)| *at < until) {
        let known = longest
            .entry(cuts.partition_point(|cut| *cut <= interval.0))
            .or_default();
        *known = std::cmp::max_by_key(*known, interval, |(_, length)| *length);
    }
    kept.extend(longest.into_values());
}

/// Returns the longest time without a success during each fault that took effect in `period`.
fn silences(segment: &RowBuilder<'_>, period: Range<Nanos>) -> Vec<(String, Range<Nanos>)> {
    // A shorter time may lie between the samples that thinning has kept.
    let shortest = STRIDE + segment.baseline.map_or(Duration::ZERO, |it| it.normal_latency());
    let length = |it: &Range<Nanos>| it.end.since(it.start);
    let faults = segment.history.faults_affecting(segment.system);
    let longest = faults.filter_map(|fault| {
        let (mut previous, end) = (fault.effective.filter(|at| period.contains(at))?, fault.heal_requested?);
        let successes = segment.index.successes_from(previous).map(|it| it.done);
        let ends = successes.take_while(|at| *at < end).chain([end]);
        let longest = ends
            .map(|at| std::mem::replace(&mut previous, at)..at)
            .max_by_key(length)?;
        (length(&longest) > shortest).then(|| (fault.id.clone(), longest))
    });
    longest.collect()
}

/// Returns the times at which a phase began or a fault changed, and the periods in which a fault was active.
fn faults_and_phases(history: &History, system: &SystemView) -> Vec<Range<Nanos>> {
    let faults = history
        .faults_affecting(system)
        .filter(|it| it.effective.is_some())
        .map(|it| {
            let is_over = it.healed.is_some() || it.effects.needs_no_heal;
            start(it)..it.ended().filter(|_| is_over).unwrap_or(END)
        });
    history.changes.iter().map(|at| *at..*at).chain(faults).collect()
}

/// Returns the last time that is at least `margin` before `now`, and at least `margin` away from each of the `busy` periods.
fn last_time_clear_of(mut busy: Vec<Range<Nanos>>, margin: Duration, now: Nanos) -> Nanos {
    busy.sort_unstable_by_key(|it| Reverse(it.end));
    let mut latest = now.minus(margin);
    for period in busy {
        if period.start.minus(margin) < latest && latest < period.end.plus(margin) {
            latest = period.start.minus(margin);
        }
    }
    latest
}

/// Returns whether the faults leave any time at which a segment from `from` until `now` could end. That is much cheaper to find
/// out than whether the samples do.
pub(super) fn may_end(run: Surroundings<'_>, from: Nanos, now: Nanos) -> bool {
    let margin = margin(run.history);
    let latest = last_time_clear_of(faults_and_phases(run.history, run.system), margin, now);
    latest > from.plus(margin) && run.history.phases.start(Phase::Disturb).is_some_and(|at| at < latest)
}

/// Returns the last time at which the segment that starts at `from` can end. It is the scheduled time of a sample.
fn last_calm_time(segment: &RowBuilder<'_>, whole_outages: &[(Outage, Option<Nanos>)], from: Nanos) -> Option<Nanos> {
    let (history, samples, margin) = (segment.history, segment.samples, margin(segment.history));
    let mut busy = faults_and_phases(history, segment.system);
    let by_threshold = segment.outages_by_threshold.iter().flat_map(|(.., outages)| outages);
    busy.extend(
        whole_outages
            .iter()
            .chain(by_threshold)
            .map(|(it, _)| it.from..it.end(END)),
    );
    busy.extend(segment.stalls.iter().cloned());
    let starvations = segment.series.all().iter();
    busy.extend(
        starvations
            .filter(|it| it.is_interruption || it.to.since(it.from) > BLIP_MAX)
            .map(|it| it.from..it.to),
    );
    busy.extend(
        samples
            .iter()
            .filter(|it| it.ok && it.latency() > margin)
            .map(|it| it.intended..it.done),
    );
    let latest = last_time_clear_of(busy, margin, samples.last()?.intended);
    let end = samples[..segment.index.count_before(latest)].last()?.intended;
    // Sparse traffic shows nothing, and a gap that is still open may last for the rest of the run.
    let stable_for = history.stable_for();
    let is_dense = [end.minus(stable_for), end]
        .iter()
        .all(|at| count_between(samples, *at, at.plus(stable_for)) >= OPERATIONS_MIN);
    let just_after = episodes_until(history, segment.system, end.plus(margin / 2), |_| false)
        .pop()?
        .in_segment(end);
    let gap_ms = Gaps::new(samples, segment.totals, segment.baseline)
        .worst(&just_after)
        .value()?;
    let is_served = Duration::from_secs_f64(gap_ms / 1e3) < margin / 4;
    // Without a probe, the gaps of a shard count only in a segment in which it has operations.
    let has_all_shards = |from: Nanos| {
        let near = &samples[segment.index.count_before(from)..segment.index.count_before(from.plus(margin))];
        near.iter().any(|it| it.probe)
            || segment
                .totals
                .shards
                .iter()
                .all(|shard| near.iter().any(|it| it.shard == shard.name))
    };
    let is_served = is_served && has_all_shards(end.minus(margin)) && has_all_shards(end);
    let is_after_steady = history.phases.start(Phase::Disturb).is_some_and(|at| at < end);
    (end > from.plus(margin) && is_after_steady && is_dense && is_served).then_some(end)
}
