//! The delivery backlog as clients see it: messages that are acknowledged but not yet delivered.

use std::{ops::Range, time::Duration};

use firedrill_core::{
    base::{Nanos, Reorder, millis},
    history::HostSample,
};

use crate::{
    metrics::{
        Measurement,
        recovery::{
            episode::Episode,
            harness_lag::{HarnessLag, STALL_THRESHOLD},
            sample::StoredSample,
            sample_index::SampleIndex,
        },
    },
    window::host::processor_delay_ms,
};

/// A backlog that forms after the heal counts if it lasts this long and exceeds twice the usual level. Less is jitter.
const BACKLOG_MIN: Duration = Duration::from_millis(250);
/// A single message counts if it waits this long, and twice as long as any in the steady phase.
const OVERDUE_MIN: Duration = Duration::from_secs(1);
const NEVER: Nanos = Nanos(u64::MAX);

/// Returns when a delivery's message was acknowledged, if it was, and when it was delivered or else [`NEVER`].
fn times(delivery: &StoredSample) -> Option<(Nanos, Nanos)> {
    let shown = if delivery.ok { delivery.done } else { NEVER };
    Some((delivery.waiting_since.get()?, shown))
}

/// The number of pending deliveries over time.
#[derive(Clone, Default)]
struct Level {
    /// Twice the time of each change, plus one for an increase. Plain numbers sort fastest.
    changes: Reorder<u64>,
    pending: i64,
}

impl Level {
    /// Takes the next delivery in the order of `intended`. Passes on each final change: its time and the new level.
    fn add(&mut self, intended: Nanos, (acked, shown): (Nanos, Nanos), mut changed: impl FnMut(Nanos, i64)) {
        if shown > acked {
            self.changes.push(acked.0 << 1 | 1);
            if shown != NEVER {
                self.changes.push(shown.0 << 1);
            }
        }
        let apply = |change| changed(Nanos(change >> 1), Self::apply(&mut self.pending, change));
        self.changes.release(|change| change >> 1 < intended.0, apply);
    }

    fn finish(mut self, mut changed: impl FnMut(Nanos, i64)) {
        let apply = |change| changed(Nanos(change >> 1), Self::apply(&mut self.pending, change));
        self.changes.finish(apply);
    }

    const fn apply(pending: &mut i64, change: u64) -> i64 {
        *pending += if change & 1 == 1 { 1 } else { -1 };
        *pending
    }
}

/// Finds the highest backlog and the longest delay of the steady phase.
pub(crate) struct UsualBacklog {
    steady: Range<Nanos>,
    level: Level,
    highest: i64,
    delay: Duration,
}

impl UsualBacklog {
    pub(crate) fn new(steady: Range<Nanos>) -> Self {
        Self {
            steady,
            level: Level::default(),
            highest: 0,
            delay: Duration::ZERO,
        }
    }

    /// Takes the next of the deliveries that were scheduled before the end of the steady phase.
    pub(crate) fn add(&mut self, delivery: &StoredSample) {
        let Some((acked, shown)) = times(delivery) else { return };
        if acked >= self.steady.start && shown < self.steady.end {
            self.delay = self.delay.max(shown.since(acked));
        }
        let changed = Self::raise(&self.steady, &mut self.highest);
        self.level.add(delivery.intended, (acked, shown), changed);
    }

    fn raise(steady: &Range<Nanos>, highest: &mut i64) -> impl FnMut(Nanos, i64) {
        |at, pending| {
            if steady.contains(&at) {
                *highest = pending.max(*highest);
            }
        }
    }
}

/// What all episodes need to know about the acknowledged messages of one client group.
#[derive(Clone, Default)]
pub(crate) struct Backlog {
    /// The longest time from acknowledgement to delivery in the steady phase.
    usual_delay: Duration,
    /// The highest backlog in the steady phase.
    usual_level: i64,
    /// Sorted. The next two lists have an entry for the messages acknowledged up to each heal, and one for the rest.
    heals: Vec<Nanos>,
    latest_delivery: Vec<Nanos>,
    /// The [`times`] of the first message that was not slow.
    first_normal: Vec<(Nanos, Nanos)>,
    /// The [`times`] of the messages that took longer than usual. Sorted.
    slow: Vec<(Nanos, Nanos)>,
    last_ack: Option<Nanos>,
    /// The start, end and peak of each interval above the usual level that is long or includes a heal, in order.
    excursions: Vec<(Nanos, Nanos, i64)>,
    /// The start and peak of the current one.
    above: Option<(Nanos, i64)>,
}

impl Backlog {
    fn change_level(&mut self, at: Nanos, pending: i64) {
        if pending > self.usual_level {
            let (_, peak) = self.above.get_or_insert((at, pending));
            *peak = pending.max(*peak);
        } else if let Some((since, peak)) = self.above.take() {
            let next_heal = self.heals.get(self.heals.partition_point(|heal| *heal < since));
            if at.since(since) >= BACKLOG_MIN || next_heal.is_some_and(|heal| *heal <= at) {
                self.excursions.push((since, at, peak));
            }
        }
    }

    /// Returns at least the time from `at` to the next acknowledgement, up to [`BACKLOG_MIN`]. Zero if there is none.
    fn until_next_ack(&self, samples: &SampleIndex<'_>, at: Nanos) -> Duration {
        if self.last_ack < Some(at) {
            return Duration::ZERO;
        }
        let limit = at.plus(BACKLOG_MIN);
        let acks = samples.overlapping(at, limit).filter_map(|it| it.waiting_since.get());
        acks.filter(|acked| *acked >= at).fold(limit, Nanos::min).since(at)
    }
}

/// Builds a [`Backlog`] from all deliveries of a client group.
#[derive(Clone)]
pub(crate) struct BacklogBuilder {
    backlog: Backlog,
    level: Level,
}

impl BacklogBuilder {
    pub(crate) fn new(mut usual: UsualBacklog) -> Self {
        usual
            .level
            .finish(UsualBacklog::raise(&usual.steady, &mut usual.highest));
        let backlog = Backlog {
            usual_delay: usual.delay,
            usual_level: usual.highest,
            ..Backlog::default()
        };
        Self {
            backlog,
            level: Level::default(),
        }
    }

    /// Sets the sorted times that may turn out to be an episode's heal. Those before the last acknowledgement must stay the same.
    pub(crate) fn set_heals(&mut self, heals: &[Nanos]) {
        let backlog = &mut self.backlog;
        heals.clone_into(&mut backlog.heals);
        backlog.latest_delivery.resize(heals.len() + 1, Nanos(0));

        backlog.first_normal.resize(heals.len() + 1, (NEVER, NEVER));
    }

    /// Takes the next delivery in the order of `intended`.
    pub(crate) fn add(&mut self, delivery: &StoredSample) {
        let Some((acked, shown)) = times(delivery) else { return };
        let backlog = &mut self.backlog;
        let part = backlog.heals.partition_point(|heal| *heal < acked);
        backlog.latest_delivery[part] = backlog.latest_delivery[part].max(shown);
        if shown.since(acked) > backlog.usual_delay + STALL_THRESHOLD {
            backlog.slow.push((acked, shown));
        } else {
            backlog.first_normal[part] = backlog.first_normal[part].min((acked, shown));
        }
        backlog.last_ack = backlog.last_ack.max(Some(acked));

        let changed = |at, pending| backlog.change_level(at, pending);
        self.level.add(delivery.intended, (acked, shown), changed);
    }

    pub(crate) fn finish(self) -> Backlog {
        let mut backlog = self.backlog;
        self.level.finish(|at, pending| backlog.change_level(at, pending));
        backlog.change_level(NEVER, 0);
        backlog.slow.sort_unstable();
        backlog
    }
}

/// Returns the time from the heal until the messages held up by the fault are delivered and the backlog has returned,
/// for the last time, to its highest level of the steady phase. `None` without a heal or without acknowledged messages.
pub(crate) fn drained(
    harness_lag: &HarnessLag,
    host: &[HostSample],
    episode: &Episode,
    samples: &SampleIndex<'_>,
    backlog: Option<&Backlog>,
) -> Measurement {
    let Some(healed) = episode.healed.filter(|_| episode.heals) else {
        return if episode.heals {
            Measurement::Never
        } else {
            Measurement::None
        };
    };
    let Some(backlog) = backlog else {
        return Measurement::Unresolved;
    };
    if backlog.last_ack < Some(episode.effective) {
        return Measurement::None;
    }
    // Count every message up to the first one after the heal that is delivered with normal latency.
    let parts = backlog.heals.partition_point(|heal| *heal <= healed);
    let first_normal = backlog.first_normal[parts..].iter().min();
    let after_heal = backlog.slow[backlog.slow.partition_point(|(acked, _)| *acked <= healed)..].iter();
    let after_heal = after_heal.take_while(|it| it.0 < episode.horizon);
    let delayed = after_heal.clone().take_while(|it| Some(*it) < first_normal);
    // One stalled key among many hardly raises the level.
    let limit = OVERDUE_MIN.max(2 * backlog.usual_delay);
    let overdue = after_heal.filter(|(acked, shown)| *shown != NEVER && shown.since(*acked) > limit);
    // Either fault may be responsible for a message that was slow, but not yet overdue, when the next fault began.
    let is_slow_before_next_fault =
        |(acked, _): &&(Nanos, Nanos)| !episode.superseded(acked.plus(backlog.usual_delay + STALL_THRESHOLD));
    let latest_shared = overdue.clone().filter(is_slow_before_next_fault).map(|it| it.1).max();
    let overdue = overdue.filter(|(acked, _)| !episode.superseded(acked.plus(limit)));
    let begun = backlog
        .excursions
        .partition_point(|it| it.0 <= healed.max(episode.horizon));
    let mut excursions = backlog.excursions[..begun].iter().filter(|(since, until, peak)| {
        *since <= healed
            || (*since < episode.horizon && until.since(*since) >= BACKLOG_MIN && *peak > 2 * backlog.usual_level)
    });
    let delivered = backlog.latest_delivery[..parts]
        .iter()
        .chain(delayed.chain(overdue).map(|(_, shown)| shown))
        .fold(healed, |latest, shown| latest.max(*shown));
    let with_excursion = |last: Option<&(Nanos, Nanos, i64)>| last.map_or(delivered, |it| delivered.max(it.1));
    // The host's delay builds up a backlog, which may take as long again to work off. The lower limit leaves such a backlog out.
    let without_host = with_excursion(excursions.clone().rfind(|(since, until, _)| {
        *since <= healed
            || millis(until.since(since.plus(BACKLOG_MIN))) >= 2.0 * processor_delay_ms(host, *since..*until)
    }));
    match with_excursion(excursions.next_back()) {
        NEVER => Measurement::Never,
        // An earlier segment has measured it.
        drained if drained < episode.segment_start => Measurement::None,
        drained => {
            // A delivery is recorded after it happened. The next message could have been late too, had there been one.
            let unseen = match drained > healed {
                true => backlog.until_next_ack(samples, drained),
                false => Duration::ZERO,
            };
            let lag = Nanos(harness_lag.at(drained)).as_millis_f64();
            Measurement::interval(
                millis(drained.since(healed)),
                lag + millis(backlog.usual_delay + drained.since(without_host)),
                millis(unseen.max(latest_shared.unwrap_or_default().since(drained))),
            )
        }
    }
}
