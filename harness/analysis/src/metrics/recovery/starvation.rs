//! Finds the keys, sessions, recipients and nodes that got no service while the rest did.
//!
//! A success ratio over all operations hides them, and so does a probe. Each therefore forms a *series* of its own.
//! A series may be sparse, so a few bad operations in a row can be chance. They count as one interruption only if that
//! is improbable, given how the other operations on their shard fared at the same times.

use std::{
    cell::{LazyCell, OnceCell},
    cmp::Reverse,
    collections::BTreeMap,
    ops::Range,
    ptr,
    time::Duration,
};

use firedrill_core::base::{LookupMap, Nanos, millis, sort_nearly_sorted};

use crate::{
    metrics::{
        Measurement,
        recovery::{
            baseline::Baseline,
            episode::Episode,
            gaps::{is_affected, is_watched},
            outage::{BLIP_MAX, MISS_PROBABILITY, Outage, UPTIME_MIN, following, until_served},
            sample::{IDLE_SPACINGS, KINDS, Key, NEIGHBOURHOOD, Sample, count},
            thinning::Totals,
        },
    },
    window::Name,
};

/// The operations of other series, on each side of an operation, that show how the shard fared at that time. If
/// they are all good, those in the [`NEIGHBOURHOOD`] give a finer estimate.
const NEIGHBOURS: usize = 12;

/// The probability with which a starved series is assumed to have its next operation flagged too.
const PERSISTENCE: f64 = 0.99;
/// How much likelier than chance that must make an incident's operations.
const PERSISTENT_ODDS: f64 = 1e6;
/// If this share of a shard's operations is flagged, the interruption is the shard's.
const GENERAL_MIN: f64 = 0.9;
/// This many operations that wait at once are steady traffic.
const STEADY_MIN: usize = 4;

/// The position of [`Key::Shard`] in [`Sample::keys`].
const SHARD_KIND: usize = KINDS - 1;

/// Stands for a series that an operation does not have.
const NO_SERIES: u32 = u32::MAX;

/// A series, and the position of its key in [`Sample::keys`].
type KeyAndKind<'a> = (Key<&'a Name>, usize);

/// Numbers the series. Returns the key and kind of each, and the series of each sample as [`Sample::keys`] orders them.
fn number_series<'a>(samples: &[Sample<'a>]) -> (Vec<KeyAndKind<'a>>, Vec<[u32; KINDS]>) {
    let (mut series, mut numbers, mut known) = (Vec::new(), LookupMap::default(), LookupMap::default());
    let mut number = |key: Option<Key<&'a Name>>, kind| {
        let Some(key) = key else { return NO_SERIES };
        *numbers.entry(key).or_insert_with(|| {
            series.push((key, kind));
            u32::try_from(series.len() - 1).unwrap_or(NO_SERIES)
        })
    };
    let of_sample = |sample: &Sample<'a>| {
        // Addresses hash faster than texts, and few combinations of them occur.
        let names = [Some(sample.shard), sample.log, sample.node].map(|it| it.map(ptr::from_ref));
        *known.entry((names, sample.probe, sample.session)).or_insert_with(|| {
            let keys = sample.keys();
            std::array::from_fn(|kind| number(keys[kind], kind))
        })
    };
    let of_samples = samples.iter().map(of_sample).collect();
    (series, of_samples)
}

/// The operations that something went wrong with.
struct Flags {
    of: Vec<bool>,
    /// The incident of each flagged operation. One lasts while a shard has such operations at least every second.
    incidents: Vec<u32>,
    /// For each incident and kind of series, whether the same series were flagged again and again.
    is_persistent: Vec<[bool; KINDS]>,
}

/// What an unbroken run of flagged operations shows.
#[derive(Clone, Copy, PartialEq)]
enum Evidence {
    Chance,
    /// It is part of a denser series' run, which gives its edges better.
    Contained,
    /// Separate runs of denser series explain it. Between them, the series had no operation.
    Ambiguous,
    Interruption,
}

impl Evidence {
    /// Returns whether the whole run counts as a starvation of its own series.
    fn is_starvation(self) -> bool {
        matches!(self, Self::Ambiguous | Self::Interruption)
    }
}

/// The positions of unbroken runs of operations within their series, in order.
type Runs = Vec<(Range<usize>, Evidence)>;

/// The first and last sample of each interruption found so far, by the number of its series.
type Interruptions = [Vec<(usize, usize)>];

impl Flags {
    /// Flags the samples. If many series starve together, each looks like chance beside the others. A sequential
    /// likelihood-ratio test (Page, "Continuous inspection schemes", Biometrika 41, 1954) tells that from random errors.
    fn new(
        samples: &[Sample<'_>],
        (series, count_of_series): (&[[u32; KINDS]], usize),
        shards: &Shards,
        of: Vec<bool>,
    ) -> Self {
        let (mut incidents, mut is_persistent) = (vec![0; samples.len()], Vec::new());
        // For each series whose latest operation was flagged: that operation's incident and time.
        let mut flagged: Vec<Option<(usize, Nanos)>> = vec![None; count_of_series];
        for shard in shards.indexes.values() {
            let mut flagged_before = vec![0];
            shard
                .iter()
                .for_each(|it| flagged_before.push(flagged_before[flagged_before.len() - 1] + usize::from(of[*it])));
            let share = |near: Range<usize>| {
                count(flagged_before[near.end] - flagged_before[near.start]) / count(near.len().max(1))
            };
            let (mut latest, mut evidence) = (None, [0.0; KINDS]);
            for (position, &index) in shard.iter().enumerate() {
                let sample = &samples[index];
                if latest.is_none_or(|at| sample.intended.since(at) >= UPTIME_MIN) {
                    if !of[index] {
                        continue;
                    }
                    evidence = [0.0; KINDS];
                    is_persistent.push([false; KINDS]);
                }
                let log_ratio = LazyCell::new(|| {
                    let earlier = position.saturating_sub(NEIGHBOURS)..position;
                    let chance = share(earlier).max(share(position + 1..shard.len().min(position + 1 + NEIGHBOURS)));
                    let chance = chance.clamp(0.5 / count(NEIGHBOURS), PERSISTENCE);
                    f64::ln(match of[index] {
                        true => PERSISTENCE / chance,
                        false => (1.0 - PERSISTENCE) / (1.0 - chance),
                    })
                });
                let incident = is_persistent.len() - 1;
                for (kind, number) in series[index].into_iter().enumerate() {
                    let Some(known) = flagged.get_mut(number as usize) else {
                        continue;
                    };
                    let previous = std::mem::replace(known, of[index].then_some((incident, sample.intended)));
                    if previous.is_some_and(|(during, at)| during == incident && at < sample.intended) {
                        evidence[kind] = (evidence[kind] + *log_ratio).max(0.0);
                        is_persistent[incident][kind] |= evidence[kind] > PERSISTENT_ODDS.ln();
                    }
                }
                if of[index] {
                    (latest, incidents[index]) = (Some(sample.intended), u32::try_from(incident).unwrap_or(0));
                }
            }
        }
        Self {
            of,
            incidents,
            is_persistent,
        }
    }
}

/// The samples of each shard.
#[derive(Default)]
struct Shards {
    /// The indexes of a shard's samples, by the number of the shard's series.
    indexes: BTreeMap<u32, Vec<usize>>,
    /// The position of each sample among those of its shard.
    positions: Vec<u32>,
}

impl Shards {
    /// Adds the next sample, which has this `index`.
    fn add(&mut self, shard: u32, index: usize) {
        let own = self.indexes.entry(shard).or_default();
        self.positions.push(u32::try_from(own.len()).unwrap_or(u32::MAX));
        own.push(index);
    }

    /// Flags each sample that failed, or that was held until its shard had served one that was scheduled [`BLIP_MAX`] later. A shard
    /// that is slow for everyone has few of those.
    fn unserved(&self, samples: &[Sample<'_>], is_held: &[bool]) -> Vec<bool> {
        let mut flags = vec![false; samples.len()];
        for shard in self.indexes.values() {
            let mut later = shard.iter().rev().map(|it| &samples[*it]).peekable();
            let mut first_success = Nanos(u64::MAX);
            for &index in shard.iter().rev() {
                let sample = &samples[index];
                while let Some(it) = later.next_if(|it| it.intended.since(sample.intended) >= BLIP_MAX) {
                    if it.ok {
                        first_success = first_success.min(it.done);
                    }
                }
                flags[index] = !sample.ok || (is_held[index] && first_success < sample.done);
            }
        }
        flags
    }
}

/// An interval in which the operations of one series waited or failed, and none succeeded.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Starvation<'a> {
    /// The first operation that it held up.
    pub(crate) first: &'a Sample<'a>,
    /// The same, or an earlier one that was held up while the answers to still earlier operations were arriving.
    pub(crate) first_held: &'a Sample<'a>,
    pub(crate) from: Nanos,
    pub(crate) to: Nanos,
    /// How much earlier it may have begun, and how much earlier or later it may have ended.
    pub(crate) before: Duration,
    sooner: Duration,
    later: Duration,
    /// Whether it shows that the service was interrupted, and not only that an operation was slow.
    pub(crate) is_interruption: bool,
    /// Whether a success ended it.
    pub(crate) is_over: bool,
    /// If its series has all operations of the shard, the time of the shard's next success. The client may have given up earlier.
    standstill_end: Option<Nanos>,
    /// The start of the earliest starvation on its shard that ended with it, or of the [`Standstill`] that it met. A sparse series
    /// meets an outage late, so its own start does not show which fault the outage began with.
    part_of: Option<Origin<'a>>,
}

impl Starvation<'_> {
    /// Returns whether the episode's fault can explain it. A fault on one shard's leader also stops that node's users from
    /// writing to other shards. So the shard and the node decide only while another fault is active.
    pub(crate) fn is_caused_by(&self, episode: &Episode) -> bool {
        is_affected(episode, self.first)
            || self
                .first
                .node
                .is_some_and(|node| episode.targets.iter().any(|it| node == it))
            || !episode.has_other_fault(self.from, self.to)
    }

    /// Returns whether it began and ended with a fault that overlaps the episode's.
    pub(crate) fn is_caused_by_later(&self, episode: &Episode) -> bool {
        let mut onsets = self.part_of.map(|it| it.onset).into_iter().chain([self.onset()]);
        onsets.any(|onset| episode.caused_by_later(onset, self.to))
    }

    /// Operations in flight when a later fault starts were scheduled before it.
    fn onset(&self) -> Nanos {
        self.from.plus(self.before).plus(self.sooner.min(BLIP_MAX))
    }

    /// Returns the time from `origin` to its end.
    pub(crate) fn end_since(&self, origin: Nanos) -> Measurement {
        Measurement::interval(millis(self.to.since(origin)), millis(self.sooner), millis(self.later))
    }
}

/// The start of an outage.
#[derive(Clone, Copy, Debug)]
struct Origin<'a> {
    first_held: &'a Sample<'a>,
    onset: Nanos,
}

/// A time in which a whole shard served nothing, and then served the operations that had queued up.
struct Standstill<'a> {
    origin: Origin<'a>,
    to: Nanos,
    /// The end of the latest starvation in that queue so far.
    drained: Nanos,
    /// The shortest wait at the end of that queue since the shard served again.
    wait_min: Duration,
}

impl Standstill<'_> {
    /// Returns whether the starvation is a wait in this queue, and adds it if so. A queue that drains does not grow again.
    fn enqueue(&mut self, it: &Starvation<'_>) -> bool {
        let length = it.to.since(it.from);
        let is_queued = it.from < self.drained
            && it.to <= self.drained.plus(BLIP_MAX)
            && length.saturating_sub(BLIP_MAX) <= self.wait_min;
        if is_queued && it.to > self.drained {
            self.drained = it.to;
            if it.first.intended >= self.to {
                // In a dense series, the answer to an earlier operation cuts the starvation short.
                self.wait_min = self.wait_min.min(length.max(it.first.latency()));
            }
        }
        is_queued
    }
}

/// Sets [`Starvation::part_of`]. The `starvations` must be sorted by start.
fn link_to_earliest<'a>(starvations: &mut [Starvation<'a>], baseline: &Baseline) {
    let (mut by_end, mut standstills) = (BTreeMap::new(), BTreeMap::<&str, Standstill<'a>>::new());
    for it in starvations {
        let shard: &str = it.first.shard;
        let own = Origin {
            first_held: it.first_held,
            onset: it.onset(),
        };
        let standstill = standstills.get_mut(shard);
        let met = standstill.and_then(|met| (met.enqueue(it) || it.from < met.to).then_some(met.origin));
        let ends = (shard, it.to.minus(BLIP_MAX).max(it.from).min(it.to))..=(shard, it.to.plus(BLIP_MAX));
        let candidates = by_end.range(ends).map(|(_, origin)| *origin);
        // An error shows at once, so it can be evidence against an earlier fault when an older wait is not yet.
        let showed_earlier = |origin: &Origin<'a>| {
            origin.onset <= own.onset
                && baseline.unusual_from(origin.first_held) <= baseline.unusual_from(own.first_held)
        };
        let candidates = candidates.chain(met).filter(showed_earlier);
        it.part_of = candidates.min_by_key(|origin| origin.onset);
        if it.part_of.is_none() {
            by_end.entry((shard, it.to)).or_insert(own);
        }
        // Short pauses can follow each other for a whole fault, without being one outage.
        if let Some(to) = it.standstill_end.filter(|to| to.since(it.from) > BLIP_MAX) {
            let origin = it.part_of.unwrap_or(own);
            standstills.insert(
                shard,
                Standstill {
                    origin,
                    to,
                    drained: to,
                    wait_min: Duration::MAX,
                },
            );
        }
    }
}

/// What the series of one class and client group show.
#[derive(Default)]
pub(crate) struct SeriesFindings<'a> {
    /// Sorted by start.
    starvations: Vec<Starvation<'a>>,
    /// The latest end among the starvations up to each one.
    latest_end: Vec<Nanos>,
    /// The longest time by which a starvation's `first_held` precedes it.
    lead_max: Duration,
    /// The intervals in which all operations of a series were bad.
    pub(crate) outages: Vec<Outage>,
}

impl<'a> SeriesFindings<'a> {
    /// Examines `samples`, which must be sorted by `intended`.
    pub(crate) fn of(samples: &'a [Sample<'a>], totals: &Totals<'a>, baseline: &Baseline) -> Self {
        let mut found = Self::default();
        let is_held = Vec::from_iter(samples.iter().map(|it| baseline.is_held(it)));
        if !is_held.contains(&true) {
            return found;
        }
        let (all, series) = number_series(samples);
        let mut lengths = vec![0; all.len()];
        for number in series.as_flattened().iter().filter(|it| **it != NO_SERIES) {
            lengths[*number as usize] += 1;
        }
        // The series with a held operation, in the order of those operations.
        let (mut places, mut affected) = (vec![None; all.len()], Vec::<(u32, Vec<usize>)>::new());
        for number in is_held.iter().zip(&series).filter(|it| *it.0).flat_map(|it| *it.1) {
            if let Some(place @ None) = places.get_mut(number as usize) {
                *place = Some(affected.len());
                affected.push((number, Vec::with_capacity(lengths[number as usize])));
            }
        }
        let mut shards = Shards::default();
        for (index, numbers) in series.iter().enumerate() {
            shards.add(numbers[SHARD_KIND], index);
            for place in numbers.iter().filter_map(|number| *places.get(*number as usize)?) {
                affected[place].1.push(index);
            }
        }
        let is_bad = Vec::from_iter(samples.iter().map(|it| baseline.is_bad(it)));
        // A stall of the harness makes the operations of all series bad, and so would make a real outage look like chance.
        let is_harmed = is_bad.iter().zip(&is_held).map(|(bad, held)| *bad && *held).collect();
        let flags = |of| Flags::new(samples, (&series, all.len()), &shards, of);
        // Likewise, slow successes of the other series would make the failures of one series look like chance.
        let is_mixed = samples.iter().any(|it| !it.ok) && samples.iter().zip(&is_held).any(|(it, held)| it.ok && *held);
        let is_failed = || samples.iter().map(|it| !it.ok).collect();
        let failed_and_unserved = is_mixed.then(|| [is_failed(), shards.unserved(samples, &is_held)].map(flags));
        let (held, harmed) = (flags(is_held), flags(is_harmed));
        let [mut bad_runs, mut held_runs, mut failed_runs] = [(); 3].map(|()| vec![Vec::new(); all.len()]);
        let total = |key: &Key<&'a Name>, indexes: &[usize]| {
            let time = |position: usize| samples[indexes[position]].intended;
            let kept = (indexes.len(), time(indexes.len() - 1).since(time(0)));
            totals.series.get(key).copied().unwrap_or(kept)
        };
        affected.sort_by_cached_key(|(number, indexes)| {
            let (key, kind) = &all[*number as usize];
            Reverse((total(key, indexes).0, *kind))
        });
        for (number, indexes) in affected {
            let (key, kind) = all[number as usize];
            let (operations, span) = total(&key, &indexes);
            let one = OneSeries {
                samples,
                shards: &shards,
                series: &series,
                number,
                key,
                kind,
                idle: span.mul_f64(f64::from(IDLE_SPACINGS) / count(operations)),
                indexes,
                successes: OnceCell::new(),
                baseline,
            };
            found
                .outages
                .extend(one.outages(one.runs(&is_bad, &harmed, &mut bad_runs)));
            let runs = one.runs(&held.of, &held, &mut held_runs);
            if let Some([failed, unserved]) = &failed_and_unserved {
                let hidden = one.hidden(&runs, [failed, unserved], &mut failed_runs);
                one.starvations(hidden, failed, &mut found.starvations);
            }
            one.starvations(runs, &held, &mut found.starvations);
        }
        found.starvations.sort_by_key(|it| it.from);
        link_to_earliest(&mut found.starvations, baseline);
        let latest_end = found.starvations.iter().scan(Nanos(0), |latest, it| {
            *latest = it.to.max(*latest);
            Some(*latest)
        });
        found.latest_end = latest_end.collect();
        let leads = found
            .starvations
            .iter()
            .map(|it| it.first.intended.since(it.first_held.intended));
        found.lead_max = leads.max().unwrap_or_default();
        found
    }

    pub(crate) fn all(&self) -> &[Starvation<'a>] {
        &self.starvations
    }

    /// Returns the starvations that the episode is responsible for.
    ///
    /// With a `baseline`, it also returns those that a later fault may have caused, but that had already held up an operation when
    /// that fault began.
    pub(crate) fn during(
        &self,
        episode: &Episode,
        baseline: Option<Baseline>,
    ) -> impl Iterator<Item = &Starvation<'a>> {
        let over = self.latest_end.partition_point(|end| *end <= episode.watched_from);
        let begun = self.starvations[over..].iter();
        let bound = episode.horizon.plus(self.lead_max);
        begun.take_while(move |it| it.from < bound).filter(move |it| {
            let was_held_in_time = |baseline: Baseline| {
                it.first_held.intended < it.first.intended && baseline.unusual_from(it.first_held) < episode.horizon
            };
            let began_earlier = |baseline: Baseline| {
                let mut firsts = it.part_of.map(|it| it.first_held).into_iter().chain([it.first_held]);
                firsts.all(|first| !episode.caused_by_later(baseline.unusual_from(first), it.to))
            };
            it.to > episode.watched_from
                && (it.from < episode.horizon || baseline.is_some_and(was_held_in_time))
                && (is_watched(episode, it.first) || it.is_caused_by(episode))
                && (!it.is_caused_by_later(episode) || baseline.is_some_and(began_earlier))
        })
    }

    /// Returns the length of the episode's longest starvation. The part after the next fault's start counts only for the
    /// upper limit, because either fault may be responsible for it.
    pub(crate) fn longest(&self, episode: &Episode, baseline: Option<Baseline>) -> Measurement {
        let length = |it: &Starvation<'_>| {
            let from = it.from.max(episode.watched_from);
            let before = it.before.min(from.since(episode.watched_from));
            let is_cut = it.to > episode.horizon && (!it.is_over || episode.superseded(episode.horizon));
            // Operations in flight when the next fault starts were scheduled before it.
            let is_own = baseline.is_some_and(|baseline| !episode.superseded(baseline.unusual_from(it.first_held)));
            let (to, later) = match is_cut {
                true if is_own && episode.superseded(it.to) => {
                    (episode.horizon, it.to.since(episode.horizon) + it.later)
                }
                true => (episode.horizon, Duration::ZERO),
                false => (it.to, it.later),
            };
            let lag = it.first.lag;
            if it.is_caused_by_later(episode) {
                return Measurement::interval(0.0, 0.0, millis(to.since(from) + before + later));
            }
            Measurement::interval(millis(to.since(from)), millis(it.sooner + lag), millis(before + later))
        };
        self.during(episode, baseline)
            .map(length)
            .fold(Measurement::None, Measurement::longer)
    }
}

struct OneSeries<'a, 'b> {
    samples: &'a [Sample<'a>],
    shards: &'b Shards,
    /// The series of each sample, and the number of this one.
    series: &'b [[u32; KINDS]],
    number: u32,
    key: Key<&'a Name>,
    /// The position of `key` in [`Sample::keys`].
    kind: usize,
    /// The indexes of its own samples.
    indexes: Vec<usize>,
    /// Its successes in the order of their ends. Each comes with its end, so that sorting and searching need not visit the samples.
    successes: OnceCell<Vec<(Nanos, &'a Sample<'a>)>>,
    /// After a pause this long, nothing is known about the series. A node gets no load while it is out of service.
    idle: Duration,
    baseline: &'b Baseline,
}

impl<'a> OneSeries<'a, '_> {
    fn at(&self, position: usize) -> &'a Sample<'a> {
        &self.samples[self.indexes[position]]
    }

    /// Returns the positions of each unbroken run of operations that are `is_member`, and what its flagged operations show. Adds
    /// the runs to `known`, which has those of the denser series.
    fn runs(&self, is_member: &[bool], flags: &Flags, known: &mut Interruptions) -> Runs {
        let continues = |a: &usize, b: &usize| {
            is_member[*a] && is_member[*b] && self.samples[*b].intended.since(self.samples[*a].done) <= self.idle
        };
        let (mut end, mut runs, mut own) = (0, Vec::new(), Vec::new());
        for run in self.indexes.chunk_by(continues) {
            end += run.len();
            if is_member[run[0]] {
                let evidence = self.evidence(run, flags, known);
                if evidence == Evidence::Interruption || matches!(self.key, Key::Shard(_)) {
                    own.push((run[0], run[run.len() - 1]));
                }
                runs.push((end - run.len()..end, evidence));
            }
        }
        known[self.number as usize] = own;
        runs
    }

    fn evidence(&self, run: &[usize], flags: &Flags, known: &Interruptions) -> Evidence {
        let around = |index: usize| {
            self.series[index]
                .into_iter()
                .enumerate()
                .filter_map(move |(kind, number)| {
                    let runs = known.get(number as usize)?;
                    let (first, last) = *runs.get(runs.partition_point(|it| it.1 < index))?;
                    (first <= index).then_some(((kind, number), first, last))
                })
        };
        let contains_run = |((kind, number), _, last): ((usize, u32), usize, usize)| {
            run.iter().all(|it| *it <= last && self.series[*it][kind] == number)
        };
        if around(run[0]).any(contains_run) {
            return Evidence::Contained;
        }
        if !self.is_improbable(run, flags) {
            return Evidence::Chance;
        }
        // An interruption this long would have met the series anyway.
        let explains = |((kind, _), first, last): ((usize, u32), usize, usize)| {
            let length = self.samples[last].intended.since(self.samples[first].intended);
            kind != SHARD_KIND && length >= self.idle / IDLE_SPACINGS
        };
        match matches!(self.key, Key::Path(..)) && run.iter().all(|it| around(*it).any(explains)) {
            true => Evidence::Ambiguous,
            false => Evidence::Interruption,
        }
    }

    fn is_improbable(&self, run: &[usize], flags: &Flags) -> bool {
        let (first, last) = (&self.samples[run[0]], &self.samples[run[run.len() - 1]]);
        // A short pause of one process delays consecutive operations, which is no rarer than delaying one.
        let is_brief = first.intended == last.intended || last.done.since(first.intended) < BLIP_MAX;
        if is_brief || matches!(self.key, Key::Shard(_)) {
            return false;
        }
        let run = Vec::from_iter(run.iter().copied().filter(|it| flags.of[*it]));
        let Some(incident) = run.first().map(|it| flags.incidents[*it]) else {
            return false;
        };
        if flags.is_persistent[incident as usize][self.kind] && incident == flags.incidents[run[run.len() - 1]] {
            return true;
        }
        let mut probability = 1.0;
        // The deliveries of one message are one piece of evidence.
        let mut operations = run.chunk_by(|a, b| self.samples[*a].intended == self.samples[*b].intended);
        operations.any(|same| {
            probability *= self.flagged_share_around(same[0], &flags.of, true);
            probability < MISS_PROBABILITY
        })
    }

    /// Estimates the probability that an operation of another series was flagged at the time of sample `index`.
    fn flagged_share_around(&self, index: usize, flags: &[bool], with_probes: bool) -> f64 {
        let shard = &self.shards.indexes[&self.series[index][SHARD_KIND]];
        let (earlier, later) = shard.split_at(self.shards.positions[index] as usize);
        let before = |most| self.tally(earlier.iter().rev(), flags, with_probes, most);
        let after = |most| self.tally(later.iter(), flags, with_probes, most);
        let share = |(flagged, all): (f64, f64)| flagged / all.max(1.0);
        // The worse side counts, so that the edge of a general outage does not look specific.
        let nearest = match share(before(NEIGHBOURS)) {
            earlier if earlier < 1.0 => earlier.max(share(after(NEIGHBOURS))),
            all => all,
        };
        if nearest > 0.0 {
            return nearest;
        }
        let (a, b) = (before(NEIGHBOURHOOD), after(NEIGHBOURHOOD));
        (a.0 + b.0 + 0.5) / (a.1 + b.1 + 0.5)
    }

    /// Returns how many of the nearest `most` operations of other series are flagged, and how many there are.
    fn tally<'i>(
        &self,
        side: impl Iterator<Item = &'i usize>,
        flags: &[bool],
        with_probes: bool,
        most: usize,
    ) -> (f64, f64) {
        let others = side
            .take(NEIGHBOURHOOD)
            .filter(|it| self.series[**it][self.kind] != self.number);
        let others = others.filter(|it| with_probes || !self.samples[**it].probe).take(most);
        let (flagged, all) = others.fold((0, 0), |(flagged, all), it| {
            (flagged + usize::from(flags[*it]), all + 1)
        });
        (count(flagged), count(all))
    }

    fn outages(&self, runs: Runs) -> impl Iterator<Item = Outage> {
        let improbable = runs
            .into_iter()
            .filter(|(_, evidence)| *evidence == Evidence::Interruption);
        improbable.map(|(run, _)| {
            let (first, last) = (self.at(run.start), self.at(run.end - 1));
            let most = self.idle.min(last.done.since(first.intended));
            let before = run.start.checked_sub(1).map(|position| self.at(position));
            let after = (run.end < self.indexes.len()).then(|| self.at(run.end));
            let bound = |unseen: Option<Duration>, lag| Nanos::from_duration(unseen.unwrap_or(most).min(most) + lag).0;
            Outage {
                from: first.intended,
                to: following(self.samples, last),
                from_bound: bound(before.map(|it| first.intended.since(it.intended)), first.lag),
                to_bound: bound(
                    after.map(|it| until_served(last, it, self.baseline)),
                    after.map_or(last.lag, |it| it.lag.max(last.lag)),
                ),
            }
        })
    }

    fn successes(&self) -> &[(Nanos, &'a Sample<'a>)] {
        self.successes.get_or_init(|| {
            let all = (0..self.indexes.len()).map(|position| self.at(position));
            let mut successes = Vec::from_iter(all.filter(|s| s.ok).map(|s| (s.done, s)));
            sort_nearly_sorted(&mut successes, |(done, _)| *done);
            successes
        })
    }

    /// Returns the number of the gap between two successes that `at` lies in.
    fn gap_of(&self, at: Nanos) -> usize {
        self.successes().partition_point(|(done, _)| *done <= at)
    }

    /// Splits a run of held operations into those of each gap between two successes.
    ///
    /// A slow success after failures is left out if it took less time than the pause before it. For example, a session fails at 9 s,
    /// and sends again at 16 s. An answer after 40 ms does not show that it starved until 16 s.
    fn split_at_successes(&self, run: Range<usize>) -> impl Iterator<Item = Range<usize>> {
        let gap_of = |index: &usize| self.gap_of(self.samples[*index].intended);
        let mut end = run.start;
        let gaps = self.indexes[run].chunk_by(move |a, b| gap_of(a) == gap_of(b));
        gaps.map(move |indexes| {
            let gap = end..end + indexes.len();
            end = gap.end;
            let after_failures = gap.clone().rfind(|it| !self.at(*it).ok).map(|it| it + 1);
            let follows_pause = |next: &usize| {
                let (success, earlier) = (self.at(*next), gap.start..*next);
                earlier
                    .into_iter()
                    .all(|it| success.intended.since(self.at(it).done) > success.latency())
            };
            let cut = after_failures.filter(|next| *next < gap.end).filter(follows_pause);
            gap.start..cut.unwrap_or(gap.end)
        })
    }

    /// Returns the gaps with failures that show a starvation, although the run of `held` operations around them does not. Either the
    /// `failed` or the `unserved` operations of a gap must be improbable. Adds the gaps to `known`, which has those of the denser series.
    fn hidden(&self, held: &Runs, [failed, unserved]: [&Flags; 2], known: &mut Interruptions) -> Runs {
        let (mut hidden, mut own) = (Vec::new(), Vec::new());
        let has_failure = |run: &Range<usize>| run.clone().any(|it| !self.at(it).ok);
        for (around, shown) in held.iter().filter(|it| has_failure(&it.0)) {
            for gap in self.split_at_successes(around.clone()).filter(has_failure) {
                let run = &self.indexes[gap.clone()];
                let evidence = match self.evidence(run, failed, known) {
                    Evidence::Chance => self.evidence(run, unserved, known),
                    evidence => evidence,
                };
                if evidence == Evidence::Interruption || matches!(self.key, Key::Shard(_)) {
                    own.push((run[0], run[run.len() - 1]));
                }
                if evidence.is_starvation() && !shown.is_starvation() {
                    hidden.push((gap, evidence));
                }
            }
        }
        known[self.number as usize] = own;
        hidden
    }

    fn starvations(&self, runs: Runs, held: &Flags, found: &mut Vec<Starvation<'a>>) {
        let gap_of = |at| self.gap_of(at);
        let success = |index: usize| self.successes().get(index).map(|(_, sample)| *sample);
        let ends = |gap: usize| (gap.checked_sub(1).and_then(success), success(gap));
        for (positions, evidence) in runs {
            let run: Vec<&Sample<'_>> = positions.clone().map(|position| self.at(position)).collect();
            // The wait of a single operation needs no further evidence.
            let mut last_gap = None;
            // One that is never answered says no more than the denser series does.
            let is_informative = |s: &&&Sample<'_>| s.ok || evidence != Evidence::Contained;
            let waited = run
                .iter()
                .filter(is_informative)
                .filter_map(|s| Some((*s, s.waiting_since.get()?)));
            // Paths are so many that each slow operation would have one to itself.
            for (sample, accepted) in waited.take_while(|_| !matches!(self.key, Key::Path(..))) {
                // The back-off before a retry that succeeds at once is the client's own delay.
                let is_prompt = sample.done.since(sample.sent) <= self.baseline.normal_latency();
                let until = sample.last_error.get().filter(|_| is_prompt).unwrap_or(sample.done);
                let last = sample.ok.then(|| gap_of(Nanos(until.0.saturating_sub(1))));
                for gap in [gap_of(accepted)].into_iter().chain(last) {
                    let (previous, next) = ends(gap);
                    let from = previous.map_or(accepted, |it| it.done.max(accepted));
                    let to = next.map_or(until, |it| it.done.min(until));
                    if to.since(from) > self.baseline.normal_latency()
                        && last_gap
                            .replace((gap, from))
                            .is_none_or(|it| it.0 != gap || it.1 > from)
                    {
                        let mut waited = self.starvation(sample, (from, to), next);
                        // An operation that was lost or timed out did not wait for the next success.
                        if (!sample.ok || sample.last_error.get().is_some()) && to < until {
                            waited.sooner = to.since(from);
                        } else if !sample.ok && next.is_some() {
                            waited.sooner += sample.done.since(sample.sent);
                        }
                        found.push(waited);
                    }
                }
            }
            let is_shard_down = evidence == Evidence::Chance && self.is_shard_down(&run);
            if !evidence.is_starvation() && !is_shard_down {
                continue;
            }
            for gap in self.split_at_successes(positions.clone()) {
                let waiting = &run[gap.start - positions.start..gap.end - positions.start];
                let (first, last) = (waiting[0], waiting[waiting.len() - 1]);
                let (previous, next) = ends(gap_of(first.intended));
                let given_up = waiting.iter().map(|s| s.done).max().unwrap_or(last.done);
                let to = next.map_or(given_up, |it| it.done.min(given_up));
                // The wait of a few slow operations is known exactly. Only steady traffic or failures show an interruption
                // that may reach beyond them.
                let operations = waiting.chunk_by(|a, b| a.intended == b.intended).count();
                let most = |edge: &Sample<'_>| {
                    let is_own = || {
                        let own = self
                            .indexes
                            .partition_point(|it| self.samples[*it].intended < edge.intended);
                        let with_probes = edge.probe || matches!(self.key, Key::Load(_));
                        is_shard_down
                            || self.flagged_share_around(self.indexes[own], &held.of, with_probes) < GENERAL_MIN
                    };
                    let reaches = (operations >= STEADY_MIN || !first.ok) && is_own();
                    self.idle.min(to.since(first.intended)) * u32::from(reaches)
                };
                let (early, late) = (most(first), most(last));
                let direct = self.starvation(first, (first.intended, to), next);
                // A slow series has a short gap after each success, and searching for each would take quadratic time.
                let first_held = previous
                    .filter(|_| to.since(first.intended) > BLIP_MAX)
                    .and_then(|served| {
                        let later = &run[run.partition_point(|s| s.intended < served.intended)..];
                        let earlier = later.iter().take_while(|s| s.intended < first.intended);
                        let unserved = earlier.filter(|s| !s.ok || s.done > served.done);
                        unserved.min_by_key(|s| self.baseline.unusual_from(s)).copied()
                    });
                let first_held =
                    first_held.filter(|it| self.baseline.unusual_from(it) < self.baseline.unusual_from(first));
                // An operation that timed out may have waited long after the service had returned.
                let is_end_seen = last.ok || waiting.iter().any(|s| s.ok && s.last_error.get().is_none());
                found.push(Starvation {
                    first_held: first_held.unwrap_or(first),
                    // The harness may have recorded the previous success late.
                    before: previous.map_or(early, |it| first.intended.since(it.done.minus(it.lag)).min(early)),
                    sooner: match evidence {
                        Evidence::Ambiguous => to.since(first.intended),
                        _ => direct.sooner + to.since(last.intended) * u32::from(!is_end_seen),
                    },
                    later: direct.later + next.map_or(late, |it| it.done.since(to).min(late)),
                    is_interruption: true,
                    ..direct
                });
            }
        }
    }

    /// Returns whether `run` is a steady series of failures of a whole shard, which the successes of other shards would hide.
    fn is_shard_down(&self, run: &[&Sample<'_>]) -> bool {
        if !matches!(self.key, Key::Shard(_)) || self.shards.indexes.len() < 2 {
            return false;
        }
        let failures = Vec::from_iter(run.iter().filter(|s| !s.ok).map(|s| s.intended));
        failures.chunk_by(|a, b| a == b).count() >= STEADY_MIN
            && failures[failures.len() - 1].since(failures[0]) >= BLIP_MAX
    }

    fn starvation(
        &self,
        first: &'a Sample<'a>,
        (from, to): (Nanos, Nanos),
        next: Option<&Sample<'_>>,
    ) -> Starvation<'a> {
        let lag = next.map_or(Duration::ZERO, |it| it.lag);
        Starvation {
            first,
            first_held: first,
            from,
            to,
            before: Duration::ZERO,
            sooner: self.baseline.normal_latency() + lag,
            later: lag,
            is_interruption: matches!(self.key, Key::Shard(_)),
            is_over: next.is_some(),
            standstill_end: matches!(self.key, Key::Shard(_)).then(|| next.map_or(to, |it| it.done)),
            part_of: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::Rng as _;

    use super::*;
    use crate::metrics::recovery::tests::{at, episode, name, sample};

    const BASELINE: Baseline = Baseline {
        success_min: 0.95,
        p99_max: Duration::from_millis(250),
        success: 1.0,
        p99: Duration::from_millis(2),
        operations: 100,
        carried_over: 0,
        usual_lag: Duration::ZERO,
        doubts: crate::metrics::recovery::doubts::Doubts::NONE,
    };

    /// Returns 20 s of operations, one every 10 ms, from `sessions` sessions in turn. `change` gets each one's time.
    fn traffic(sessions: u64, change: impl Fn(u64, &mut Sample<'_>)) -> Vec<Sample<'static>> {
        let operation = |number: u64| {
            let mut sample = sample(number * 10, 2, true);
            sample.session = number % sessions;
            change(number * 10, &mut sample);
            sample
        };
        (0..2000).map(operation).collect()
    }

    /// Returns the lower and upper limit of the longest starvation, and the number of outages.
    fn found(samples: &[Sample<'_>]) -> (f64, f64, usize) {
        let series = SeriesFindings::of(samples, &Totals::default(), &BASELINE);
        let longest = series.longest(&episode(1000, None, 20_000), None);
        let (low, high) = longest.low().zip(longest.high()).unwrap_or_default();
        (low, high, series.outages.len())
    }

    #[test]
    fn one_waiting_message_starves_its_recipient() {
        let samples = traffic(1000, |ms, sample| {
            if ms == 5000 {
                sample.done = at(11_000);
            }
        });
        let (low, high, _) = found(&samples);
        assert!(
            (5950.0..=6000.0).contains(&low) && (6000.0..6050.0).contains(&high),
            "{low} {high}"
        );
    }

    #[test]
    fn waiting_operations_show_the_end_although_the_last_one_failed() {
        let samples = traffic(50, |ms, sample| match (sample.session, ms) {
            (0, 3000..5000) => sample.done = at(9000),
            (0, 5000) => sample.ok = false,
            (0, 5001..9000) => sample.session = 1,
            _ => {}
        });
        let series = SeriesFindings::of(&samples, &Totals::default(), &BASELINE);
        let ends = series.all().iter().filter(|it| it.is_interruption && it.to == at(9000));
        let earliest = ends.filter_map(|it| it.end_since(at(0)).low()).reduce(f64::min);
        assert!(earliest > Some(8900.0), "{earliest:?}");
    }

    #[test]
    fn wait_that_runs_into_an_outage_is_not_counted_twice() {
        let samples = traffic(1000, |ms, sample| {
            if ms == 5000 {
                sample.done = at(11_000);
            }
        });
        let outage = Outage {
            from: at(5100),
            to: Some(at(11_000)),
            from_bound: 0,
            to_bound: 0,
        };
        let series = SeriesFindings::of(&samples, &Totals::default(), &BASELINE);
        let tolerated = crate::metrics::recovery::row_builder::tolerated(&samples, &BASELINE, &series, &[outage]);
        assert_eq!(tolerated, [(at(5000), Duration::from_millis(100))]);
    }

    #[test]
    fn retries_count_as_waiting_up_to_the_last_error() {
        let samples = traffic(1000, |ms, sample| {
            if ms == 5000 {
                (sample.last_error, sample.sent, sample.done) = (Some(at(9000)).into(), at(10_998), at(11_000));
            }
        });
        let (low, high, _) = found(&samples);
        assert!(
            (3950.0..=4000.0).contains(&low) && (4000.0..4050.0).contains(&high),
            "{low} {high}"
        );
    }

    #[test]
    fn failures_of_one_session_among_many_are_an_outage() {
        let samples = traffic(200, |ms, sample| {
            sample.ok = sample.session != 7 || !(3000..9000).contains(&ms)
        });
        let (low, high, outages) = found(&samples);
        assert!(
            (3900.0..=6000.0).contains(&low) && (6000.0..8100.0).contains(&high),
            "{low} {high}"
        );
        assert_eq!(outages, 1);
    }

    /// The other sessions take longer than normal, or longer than the limit. Some operations of the session wait instead of failing.
    #[test]
    fn slow_successes_do_not_excuse_the_failures_of_a_session() {
        let shapes: [fn(u64) -> bool; 3] = [|_| false, |ms| ms >= 9500, |ms| ms % 350 == 0];
        for (shape, waits) in shapes.into_iter().enumerate() {
            for latency in [40, 150, 400] {
                let samples = traffic(7, |ms, sample| match (sample.session, ms) {
                    (0, 8100..12_000) if waits(ms) => sample.done = at(12_040 + latency),
                    (0, 8100..12_000) => sample.ok = false,
                    (_, 2000..14_000) => sample.done = at(ms + latency),
                    _ => {}
                });
                // The successes on both sides were scheduled at 8,050 and 12,040 ms.
                let (low, high, _) = found(&samples);
                assert!(
                    (3800.0..=3990.0).contains(&low) && (3990.0..4600.0).contains(&high),
                    "shape {shape}, {latency} ms: {low} {high}"
                );
            }
        }
    }

    /// A session fails for 6 s, or fails for 3 s and then waits. Its whole node is slow, or all latencies vary.
    #[test]
    fn uneven_slowness_does_not_excuse_the_failures_of_a_session() {
        let (nodes, mut wrong) = (["n1", "n2", "n3"].map(name), Vec::new());
        let rng = std::cell::RefCell::new(firedrill_core::base::RngStreams::new(1).stream("latencies"));
        for (has_slow_node, waits) in [(true, false), (true, true), (false, false), (false, true)] {
            let mut samples = traffic(81, |ms, sample| match (sample.session, ms) {
                (0, 9000..12_000) if waits => sample.done = at(12_400),
                (0, 6000..12_000) => sample.ok = false,
                (session, 2000..18_000) if has_slow_node && session % 3 == 0 => sample.done = at(ms + 400),
                (_, 2000..18_000) if !has_slow_node => {
                    sample.done = at(ms + 50 + u64::from(rng.borrow_mut().next_u32() % 950));
                }
                _ => {}
            });
            for sample in &mut samples {
                sample.node = Some(nodes[sample.session as usize % 3]);
            }
            // The session first fails at 6,480 ms. Its next success comes between 12,200 and 13,150 ms.
            let (low, high, _) = found(&samples);
            if !(4000.0..=5920.0).contains(&low) || high < 5720.0 {
                wrong.push((has_slow_node, waits, low, high));
            }
        }
        assert_eq!(wrong, []);
    }

    #[test]
    fn pause_between_failures_and_a_slow_success_is_no_starvation() {
        let fails_and_pauses = traffic(40, |ms, sample| match (sample.session, ms) {
            (0, 4000..5300) => sample.ok = false,
            (0, 5300..11_000) => sample.session = 1,
            (_, 2000..18_000) => sample.done = at(ms + 40),
            _ => {}
        });
        // Each session sends every 3 s. A quarter of them are slow, and one of those has the only error.
        let one_error = traffic(300, |ms, sample| match (sample.session % 4, ms) {
            (_, 9000) => sample.ok = false,
            (0, 2000..18_000) => sample.done = at(ms + 400),
            _ => {}
        });
        let highs = [fails_and_pauses, one_error].map(|samples| found(&samples).1);
        assert!(highs[0] < 3000.0 && highs[1] < 1000.0, "{highs:?}");
    }

    #[test]
    fn random_errors_among_slow_successes_starve_nobody() {
        let rng = std::cell::RefCell::new(firedrill_core::base::RngStreams::new(1).stream("errors"));
        let samples = traffic(100, |ms, sample| {
            (sample.ok, sample.done) = (!rng.borrow_mut().next_u32().is_multiple_of(5), at(ms + 40));
        });
        let (_, high, _) = found(&samples);
        assert!(high < 100.0, "{high}");
    }

    #[test]
    fn stall_of_the_harness_does_not_excuse_the_failures_of_a_session() {
        for stall in [0..0, 2300..2990] {
            let samples = traffic(50, |ms, sample| {
                sample.ok = sample.session != 0 || !(3000..4000).contains(&ms);
                if stall.contains(&ms) {
                    (sample.lag, sample.done) = (at(stall.end).since(at(ms)), at(stall.end + 2));
                }
            });
            assert_eq!(found(&samples).2, 1, "{stall:?}");
        }
    }

    #[test]
    fn failures_that_run_into_a_stall_are_not_brief() {
        let samples = traffic(4, |ms, sample| {
            sample.ok = sample.session != 0 || !(3000..3200).contains(&ms);
            if (3200..3500).contains(&ms) {
                (sample.lag, sample.done) = (at(3800).since(at(ms)), at(3802));
            }
        });
        assert_eq!(found(&samples).2, 1);
    }

    #[test]
    fn half_of_the_sessions_do_not_excuse_each_other() {
        let samples = traffic(100, |ms, sample| {
            sample.ok = sample.session % 2 == 0 || !(3000..9000).contains(&ms)
        });
        let (low, high, _) = found(&samples);
        assert!(
            (4900.0..=6000.0).contains(&low) && (6000.0..7100.0).contains(&high),
            "{low} {high}"
        );
    }

    #[test]
    fn random_errors_are_not_persistent() {
        let rng = std::cell::RefCell::new(firedrill_core::base::RngStreams::new(1).stream("errors"));
        let samples = traffic(100, |_, sample| {
            sample.ok = !rng.borrow_mut().next_u32().is_multiple_of(12)
        });
        let mut shards = Shards::default();
        (0..samples.len()).for_each(|index| shards.add(0, index));
        let (all, series) = number_series(&samples);
        let flags = Flags::new(
            &samples,
            (&series, all.len()),
            &shards,
            samples.iter().map(|s| !s.ok).collect(),
        );
        assert!(!flags.is_persistent.as_flattened().contains(&true));
    }

    #[test]
    fn one_key_can_starve_at_one_node() {
        let (logs, nodes) = (["a", "b"].map(name), ["n1", "n2", "n3"].map(name));
        let mut samples = traffic(1, |ms, sample| {
            if ms % 60 == 0 && (3000..9000).contains(&ms) {
                sample.done = at(9000);
            }
        });
        for (number, sample) in samples.iter_mut().enumerate() {
            (sample.log, sample.node) = (Some(logs[number % 2]), Some(nodes[number % 3]));
        }
        assert!(found(&samples).0 > 5900.0);
    }

    #[test]
    fn sparse_session_is_not_starved_between_two_general_outages() {
        // Half of the sessions meet every one of these.
        let samples = traffic(200, |ms, sample| sample.ok = ms < 2000 || ms % 2000 < 1000);
        let (_, high, _) = found(&samples);
        assert!(high < 1100.0, "{high}");
    }

    #[test]
    fn starvation_is_no_part_of_one_that_showed_later() {
        let is_linked = |second: Sample<'_>| {
            let firsts = [sample(1000, 3000, true), second];
            let mut starvations = firsts.each_ref().map(|first| Starvation {
                first,
                first_held: first,
                from: first.intended,
                to: at(4000),
                before: Duration::ZERO,
                sooner: Duration::ZERO,
                later: Duration::ZERO,
                is_interruption: true,
                is_over: true,
                standstill_end: None,
                part_of: None,
            });
            link_to_earliest(&mut starvations, &BASELINE);
            starvations[1].part_of.is_some()
        };
        let (wait, error) = (sample(1005, 2995, true), sample(1005, 1, false));
        assert_eq!([wait, error].map(is_linked), [true, false]);
    }
}
