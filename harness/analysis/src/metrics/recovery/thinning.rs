//! Thins the samples, as they come, to those that decide the metrics. Of a calm second with 25,000 samples, about ten are kept.
//!
//! A sample is *abnormal* if it failed or took longer than the normal latency. An *edge* is a time from or
//! to which a metric counts. These samples are kept:
//!
//! - all abnormal ones, all that were retried and all probes;
//! - those near an edge, and near the times at which an abnormal one was scheduled, began to wait and was served;
//! - at those times, the previous and the next one of each of its series, so that distant ones do not look consecutive;
//! - both ends of each pause on a shard, each session's slowest between two edges, and one every [`STRIDE`].
//!
//! All dropped samples are good. [`Sample::dropped`] counts them, and a [`ThinnedRun`] bounds the gaps among them.

use std::{
    cmp::Reverse,
    collections::{BinaryHeap, VecDeque},
    time::Duration,
};

use firedrill_core::{
    base::{LookupMap, LookupSet, Nanos},
    history::p99_max,
};

use crate::{
    metrics::recovery::{
        baseline::Baseline,
        harness_lag::normal_lag,
        sample::{IDLE_SPACINGS, Key, NEIGHBOURHOOD, Sample, StoredSample},
        sample_store::SampleStore,
    },
    window::{Name, SystemView},
};

/// The longest time without a kept sample. Counts in between are interpolated.
pub(crate) const STRIDE: Duration = Duration::from_millis(100);
/// The operations that are kept on a shard before and after an abnormal one.
const MARGIN: usize = NEIGHBOURHOOD + 28;
/// The most samples in that margin, whatever the fan-out.
const MARGIN_SAMPLES_MAX: usize = 4096;
/// The samples that are kept on each shard before and after an edge.
const EDGE_MARGIN: usize = 32;
/// A shorter time without operations is no pause.
const PAUSE_MIN: Duration = Duration::from_millis(20);

/// Consecutive successes on one shard, of which all but the first and the last may have been dropped.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ThinnedRun {
    from: Nanos,
    to: Nanos,
    /// The longest time from one scheduled time until the next operation was sent.
    pub(crate) spacing: Duration,
    /// The longest time from one scheduled time until the next operation succeeded.
    pub(crate) wait: Duration,
    /// The longest time between two successes, if they came in the order scheduled.
    pub(crate) gap: Duration,
}

impl ThinnedRun {
    /// Returns the one of the sorted `runs` that contains the middle of `from..to`, or ends at most `tail` before it.
    pub(crate) fn around(runs: &[Self], (from, to): (Nanos, Nanos), tail: fn(&Self) -> Duration) -> Option<&Self> {
        let middle = Nanos(from.0.midpoint(to.0));
        let begun = &runs[..runs.partition_point(|it| it.from <= middle)];
        begun.last().filter(|it| middle < it.to.plus(tail(it)))
    }

    /// Returns for how much of `from..to` dropped samples of the sorted `runs` may have completed.
    pub(crate) fn overlap(runs: &[Self], (from, to): (Nanos, Nanos)) -> Duration {
        let begun = runs[..runs.partition_point(|it| it.from < to)].iter().rev();
        let overlaps = begun.map(|it| it.to.plus(it.wait).min(to).since(it.from.max(from)));
        overlaps.take_while(|it| !it.is_zero()).sum()
    }

    /// Returns the longest gap that `from..to` can contain, if none that begins in the run is longer than `step`.
    pub(crate) fn gap_max(&self, (from, to): (Nanos, Nanos), step: Duration) -> Duration {
        (self.from.since(from) + step)
            .max(to.since(self.to))
            .min(to.since(from))
    }
}

/// What is known about all samples of one shard.
#[derive(Clone)]
pub(crate) struct ShardTotals<N> {
    pub(crate) name: N,
    /// The number of distinct scheduled times.
    pub(crate) operations: usize,
    pub(crate) runs: Vec<ThinnedRun>,
}

/// What is known about the samples before thinning.
#[derive(Default)]
pub(crate) struct Totals<'a> {
    /// The number of distinct scheduled times.
    pub(crate) operations: Option<usize>,
    /// The number of sessions that sent anything but probes.
    pub(crate) users: usize,
    pub(crate) shards: Vec<ShardTotals<&'a Name>>,
    /// The number of samples in each series, and the time from its first to its last.
    pub(crate) series: LookupMap<Key<&'a Name>, (usize, Duration)>,
}

impl<'a> Totals<'a> {
    pub(crate) fn shard(&self, name: &str) -> Option<&ShardTotals<&'a Name>> {
        self.shards.iter().find(|it| it.name.as_str() == name)
    }

    /// Returns the longest time without a send on the `relevant` shards between two that were kept.
    pub(crate) fn send_gap(&self, gap: (Nanos, Nanos), relevant: impl Fn(&Name) -> bool) -> Duration {
        let shards = self.shards.iter().filter(|it| relevant(it.name));
        let runs = shards.filter_map(|it| ThinnedRun::around(&it.runs, gap, |run| run.spacing));
        let limits = runs.map(|run| run.gap_max(gap, run.spacing));
        limits.fold(gap.1.since(gap.0), Duration::min)
    }
}

/// Returns the position of `samples[index]` before thinning. The index may be beyond the end.
pub(crate) fn rank(samples: &[Sample<'_>], index: usize) -> usize {
    index + samples.get(index).or(samples.last()).map_or(0, |s| s.dropped as usize)
}

/// Returns the rank of the first sample at or after `at`, given the `index` of the first such sample that was kept.
pub(crate) fn rank_near(samples: &[Sample<'_>], index: usize, at: Nanos) -> usize {
    let Some([before, after]) = index.checked_sub(1).and_then(|first| samples.get(first..=index)) else {
        return rank(samples, index);
    };
    let dropped = u128::from(after.dropped - before.dropped);
    if dropped == 0 {
        return rank(samples, index);
    }
    let spacing = after.intended.since(before.intended).as_nanos().max(1);
    let later = ((dropped + 1) * after.intended.since(at).as_nanos() / spacing).min(dropped);
    rank(samples, index) - usize::try_from(later).unwrap_or(0)
}

/// Returns the number of samples scheduled in `from..to`, including the dropped ones.
pub(crate) fn count_between(samples: &[Sample<'_>], from: Nanos, to: Nanos) -> usize {
    let before = |at| rank_near(samples, samples.partition_point(|s| s.intended < at), at);
    before(to).saturating_sub(before(from))
}

/// The state of one series.
#[derive(Clone, Default)]
struct Track {
    /// Where [`Thinner::latest`] has its latest sample, unless that is known to be kept.
    spare: Option<usize>,
    /// Samples are kept up to the first one that is scheduled after this time.
    wanted: Option<Nanos>,
    span: (Nanos, Nanos),
    count: usize,
}

impl Track {
    /// Returns whether the sample must be kept.
    fn add(&mut self, intended: Nanos, slot: usize, is_kept: bool) -> bool {
        self.span = (if self.count == 0 { intended } else { self.span.0 }, intended);
        self.count += 1;
        let is_wanted = self.wanted.is_some();
        self.wanted.take_if(|until| intended > *until);
        self.spare = (!is_kept && !is_wanted).then_some(slot);
        is_wanted
    }

    fn keep(&mut self, until: Nanos, latest: &[StoredSample], kept: &mut SampleStore) {
        kept.extend(self.spare.take().map(|slot| latest[slot]));
        self.wanted = self.wanted.max(Some(until));
    }
}

/// The state of one shard.
#[derive(Clone)]
struct Shard {
    totals: ShardTotals<u32>,
    /// The latest samples, which an abnormal one may still need, and whether each is kept anyway.
    recent: VecDeque<(StoredSample, bool)>,
    span: (Nanos, Nanos),
    samples: usize,
    /// The scheduled time of the last sample that has left `recent`, and the operations up to it.
    passed: (Option<Nanos>, usize),
    /// The margin begins after this time.
    wanted: Nanos,
    /// Samples are kept until either the operations or the samples reach these numbers.
    margin_end: (usize, usize),
    open: Option<ThinnedRun>,
    /// The latest success among the samples that have left `recent`.
    served: Nanos,
}

impl Shard {
    fn new(first: &StoredSample) -> Self {
        Self {
            totals: ShardTotals {
                name: first.shard,
                operations: 1,
                runs: Vec::new(),
            },
            recent: VecDeque::new(),
            span: (first.intended, first.intended),
            samples: 0,
            passed: (None, 0),
            wanted: Nanos(0),
            margin_end: (EDGE_MARGIN, EDGE_MARGIN),
            open: None,
            served: first.done,
        }
    }

    /// Returns whether the shard may count as idle from its latest sample until `at`.
    fn has_paused(&self, at: Nanos) -> bool {
        let ((first, last), operations) = (self.span, self.totals.operations as u128);
        // Idleness is defined by the median spacing, which can be well below the mean.
        let limit = || last.since(first).as_nanos() * u128::from(IDLE_SPACINGS / 2);
        at > last.plus(PAUSE_MIN) && at.since(last).as_nanos() * operations > limit()
    }

    fn add(&mut self, sample: &StoredSample, is_kept: bool, kept: &mut SampleStore) {
        self.totals.operations += usize::from(sample.intended != self.span.1);
        (self.samples, self.span.1) = (self.samples + 1, sample.intended);
        if sample.intended <= self.wanted {
            self.extend_margin(MARGIN, MARGIN_SAMPLES_MAX);
        }
        let is_near = self.totals.operations <= self.margin_end.0 && self.samples <= self.margin_end.1;
        self.recent.push_back((*sample, is_kept || is_near));
        while self.totals.operations - self.passed.1 > MARGIN || self.recent.len() > MARGIN_SAMPLES_MAX {
            self.pass(false, kept);
        }
    }

    fn extend_margin(&mut self, operations: usize, samples: usize) {
        self.margin_end.0 = self.margin_end.0.max(self.totals.operations + operations);
        self.margin_end.1 = self.margin_end.1.max(self.samples + samples);
    }

    /// Keeps or drops the oldest recent sample.
    fn pass(&mut self, is_needed: bool, kept: &mut SampleStore) {
        let Some((sample, is_kept)) = self.recent.pop_front() else {
            return;
        };
        let previous = self.passed.0.replace(sample.intended);
        self.passed.1 += usize::from(previous != Some(sample.intended));
        let (from, is_kept) = (previous.unwrap_or(sample.intended), is_kept || is_needed);
        if !is_kept || self.open.is_some() {
            let run = self.open.get_or_insert_with(|| ThinnedRun {
                from,
                ..ThinnedRun::default()
            });
            run.to = sample.intended;

            run.spacing = run.spacing.max(sample.intended.since(from) + sample.lag);
            run.wait = run.wait.max(sample.done.since(from));
            run.gap = run.gap.max(sample.done.since(self.served.max(from)));
        }
        if sample.ok {
            self.served = self.served.max(sample.done);
        }
        if is_kept {
            kept.push(sample);
            self.totals.runs.extend(self.open.take());
        }
    }

    fn keep_latest(&mut self, samples: usize) {
        self.recent.iter_mut().rev().take(samples).for_each(|it| it.1 = true);
    }

    fn keep(&mut self, until: Nanos, kept: &mut SampleStore) {
        while !self.recent.is_empty() {
            self.pass(true, kept);
        }
        self.wanted = self.wanted.max(until);
        self.extend_margin(MARGIN, MARGIN_SAMPLES_MAX);
    }
}

/// The samples that have all series but the session in common.
#[derive(Clone)]
struct Route {
    shard: usize,
    tracks: Vec<usize>,
    /// Its place in [`Thinner::latest`].
    slot: usize,
}

/// The samples of one session on one shard.
#[derive(Clone)]
struct Client {
    track: usize,
    /// Its place in [`Thinner::latest`].
    slot: usize,
    /// The longest latency since the last edge, other than a probe's.
    longest: Option<Duration>,
    /// The sample with that latency, unless it is kept anyway.
    slowest: Option<StoredSample>,
}

/// Selects the samples to keep from all those of one class and client group.
#[derive(Clone, Default)]
pub(crate) struct Thinner {
    normal_latency: Duration,
    normal_lag: Duration,
    p99: Duration,
    /// The edges that are not yet near, and those not yet reached. Both are sorted in descending order.
    distant_edges: Vec<Nanos>,
    edges: Vec<Nanos>,
    kept: SampleStore,
    /// The latest sample of each route and client.
    latest: Vec<StoredSample>,
    all: Track,
    operations: usize,
    next_stride: Nanos,
    tracks: Vec<Track>,
    shards: Vec<Shard>,
    routes: Vec<Route>,
    clients: Vec<Client>,
    // Indexes into the lists above.
    track_of: LookupMap<Key<u32>, usize>,
    shard_of: LookupMap<u32, usize>,
    route_of: LookupMap<(u64, u64), usize>,
    client_of: LookupMap<(u64, usize), usize>,
    /// The sessions that sent anything but probes.
    users: LookupSet<u64>,
    /// The later times that matter for abnormal samples, with their route and client.
    upcoming: BinaryHeap<Reverse<(Nanos, usize, usize)>>,
}

impl Thinner {
    pub(crate) fn new(baseline: Option<&Baseline>) -> Self {
        let normal_latency = baseline.map_or(p99_max(Duration::ZERO), Baseline::normal_latency);
        Self {
            normal_latency,
            normal_lag: baseline.map_or(normal_lag(Duration::ZERO), Baseline::normal_lag),
            p99: baseline.map_or(normal_latency, |it| it.p99.min(normal_latency)),
            ..Self::default()
        }
    }

    /// Sets the sorted edges that are known so far. Those up to the last sample have no effect any more.
    pub(crate) fn set_edges(&mut self, edges: &[Nanos]) {
        let ahead = edges
            .iter()
            .rev()
            .take_while(|edge| self.all.count == 0 || **edge > self.all.span.1);
        self.edges = ahead.copied().collect();
        self.distant_edges.clone_from(&self.edges);
    }

    /// Returns the number of samples that are kept so far. Some may be counted twice.
    pub(crate) const fn len(&self) -> usize {
        self.kept.len()
    }

    /// Takes the next sample in the order of `intended`.
    pub(crate) fn add(&mut self, sample: &StoredSample) {
        let dropped = u32::try_from(self.all.count).unwrap_or(u32::MAX);
        let (sample, now) = (&StoredSample { dropped, ..*sample }, sample.intended);
        if self.all.count == 0 || now != self.all.span.1 {
            self.operations += 1;
            self.advance(now);
        }
        let (route, client) = self.locate(sample);
        let is_retried = sample.attempts > 1 || sample.last_error.get().is_some();
        let is_abnormal = !sample.ok || sample.latency() > self.normal_latency || sample.lag > self.normal_lag;
        if is_abnormal {
            let mut until = now.plus(self.p99);
            let served = sample.ok.then_some(sample.done);
            let times = [sample.waiting_since.get(), sample.last_error.get(), served];
            for at in times.into_iter().flatten() {
                match at <= now.plus(self.normal_latency) {
                    true => until = until.max(at),
                    false => self.upcoming.push(Reverse((at, route, client))),
                }
            }
            self.keep_around(route, client, until);
        }
        let mut is_kept = is_abnormal || is_retried || sample.probe;
        if now >= self.next_stride {
            (is_kept, self.next_stride) = (true, now.plus(STRIDE));
        }
        let (route, client) = (&self.routes[route], &mut self.clients[client]);
        let shard = &mut self.shards[route.shard];
        if shard.has_paused(now) {
            shard.keep_latest(1);
            self.all.keep(now, &self.latest, &mut self.kept);
        }
        is_kept |= self.all.add(now, route.slot, is_kept);
        for track in &route.tracks {
            is_kept |= self.tracks[*track].add(now, route.slot, is_kept);
        }
        is_kept |= self.tracks[client.track].add(now, client.slot, is_kept);
        self.latest[route.slot] = *sample;
        self.latest[client.slot] = *sample;
        if !sample.probe && Some(sample.latency()) > client.longest {
            let is_first = client.longest.replace(sample.latency()).is_none();
            self.users.extend(is_first.then_some(sample.session));
            client.slowest = (!is_kept).then_some(*sample);
        }
        shard.add(sample, is_kept, &mut self.kept);
    }

    /// Starts keeping the samples that may be in flight at an edge or at an upcoming time.
    fn advance(&mut self, now: Nanos) {
        let reach = now.plus(self.normal_latency);
        while let Some(edge) = self.distant_edges.pop_if(|edge| *edge <= reach) {
            self.all.keep(edge.plus(self.p99), &self.latest, &mut self.kept);
        }
        while self.edges.pop_if(|edge| *edge <= now).is_some() {
            let slowest = self
                .clients
                .iter_mut()
                .filter_map(|it| it.longest.take().and_then(|_| it.slowest.take()));
            self.kept.extend(slowest);
            for shard in &mut self.shards {
                shard.keep_latest(EDGE_MARGIN);
                shard.extend_margin(EDGE_MARGIN, EDGE_MARGIN);
            }
        }
        while let Some(&Reverse((at, route, client))) = self.upcoming.peek()
            && at <= reach
        {
            self.upcoming.pop();
            self.keep_around(route, client, at);
        }
    }

    fn keep_around(&mut self, route: usize, client: usize, until: Nanos) {
        let route = &self.routes[route];
        for track in route.tracks.iter().chain([&self.clients[client].track]) {
            self.tracks[*track].keep(until, &self.latest, &mut self.kept);
        }
        self.all.keep(until, &self.latest, &mut self.kept);
        self.shards[route.shard].keep(until, &mut self.kept);
    }

    /// Returns the sample's route and client.
    fn locate(&mut self, sample: &StoredSample) -> (usize, usize) {
        let mut track = |key| index_of(&mut self.track_of, key, &mut self.tracks, Track::default);
        let mut slot = || {
            self.latest.push(*sample);
            self.latest.len() - 1
        };
        let id = |name: Option<u32>| name.map_or(0, |id| u64::from(id) + 1);
        let key = (
            id(sample.log) << 32 | id(sample.node),
            id(Some(sample.shard)) << 1 | u64::from(sample.probe),
        );
        let route = index_of(&mut self.route_of, key, &mut self.routes, || {
            let series = sample.keys().into_iter().flatten();
            Route {
                slot: slot(),
                shard: index_of(&mut self.shard_of, sample.shard, &mut self.shards, || {
                    Shard::new(sample)
                }),
                tracks: series
                    .filter(|it| !matches!(it, Key::Session(_)))
                    .map(&mut track)
                    .collect(),
            }
        });
        let key = (sample.session, self.routes[route].shard);
        let client = index_of(&mut self.client_of, key, &mut self.clients, || Client {
            track: track(Key::Session(sample.session)),
            slot: slot(),
            longest: None,
            slowest: None,
        });
        (route, client)
    }

    /// Drops the samples that were scheduled before `from`. `finished` must come from a copy of this thinner; its other
    /// samples stay.
    pub(crate) fn drop_before(&mut self, from: Nanos, finished: &Thinned) {
        self.kept = finished.samples.starting_at(from);
        for shard in &mut self.shards {
            shard.totals.runs.retain(|run| run.to >= from);
        }
    }

    pub(crate) fn finish(mut self) -> Thinned {
        self.edges = vec![Nanos(0)];
        self.advance(Nanos(u64::MAX));
        for shard in &mut self.shards {
            shard.keep(Nanos(0), &mut self.kept);
        }
        let total = |track: &Track| (track.count, track.span.1.since(track.span.0));
        let series = self.track_of.into_iter();
        Thinned {
            samples: self.kept,
            operations: self.operations,
            users: self.users.len(),
            shards: self.shards.into_iter().map(|it| it.totals).collect(),
            series: series.map(|(key, index)| (key, total(&self.tracks[index]))).collect(),
        }
    }
}

/// The samples that a [`Thinner`] has kept, and the fields of their [`Totals`].
pub(crate) struct Thinned {
    pub(crate) samples: SampleStore,
    operations: usize,
    users: usize,
    shards: Vec<ShardTotals<u32>>,
    series: Vec<(Key<u32>, (usize, Duration))>,
}

impl Thinned {
    /// Keeps every sample.
    #[cfg(test)]
    pub(crate) fn not_at_all(samples: Vec<StoredSample>) -> Self {
        let mut store = SampleStore::default();
        store.extend(
            samples
                .iter()
                .zip(0..)
                .map(|(it, dropped)| StoredSample { dropped, ..*it }),
        );
        Self {
            operations: samples.chunk_by(|a, b| a.intended == b.intended).count(),
            samples: store,
            users: LookupSet::from_iter(samples.iter().filter(|it| !it.probe).map(|it| it.session)).len(),
            shards: Vec::new(),
            series: Vec::new(),
        }
    }

    /// Looks up all names. An operation that never completed then ends at `ended`.
    pub(crate) fn resolve<'a>(&self, system: &'a SystemView, ended: Nanos) -> (Vec<Sample<'a>>, Totals<'a>) {
        let shards = self.shards.iter().map(|it| ShardTotals {
            name: system.name(it.name),
            operations: it.operations,
            runs: it.runs.clone(),
        });
        let totals = Totals {
            operations: Some(self.operations),
            users: self.users,
            shards: shards.collect(),
            series: self
                .series
                .iter()
                .map(|(key, total)| (key.resolve(system), *total))
                .collect(),
        };
        (
            self.samples.in_order().map(|it| it.resolve(system, ended)).collect(),
            totals,
        )
    }
}

/// Returns the index in `list` of the entry for `key`, after adding it if necessary.
fn index_of<K: std::hash::Hash + Eq, T>(
    indexes: &mut LookupMap<K, usize>,
    key: K,
    list: &mut Vec<T>,
    new: impl FnOnce() -> T,
) -> usize {
    *indexes.entry(key).or_insert_with(|| {
        list.push(new());
        list.len() - 1
    })
}
