//! The delivery backlog as clients see it: messages that are acknowledged but not yet delivered.

use std::time::Duration;

use firedrill_core::{
    base::{Nanos, millis, sort_nearly_sorted},
    history::{Delivery, Phase, SystemView},
};

use crate::{episode::Episode, harness_lag::STALL_THRESHOLD, measurement::Measurement, status::StatusContext};

/// A backlog that forms after the heal counts if it lasts this long and exceeds twice the usual level. Less is jitter.
const BACKLOG_MIN: Duration = Duration::from_millis(250);
/// A single message counts if it waits this long, and twice as long as any in the steady phase.
const OVERDUE_MIN: Duration = Duration::from_secs(1);
const NEVER: Nanos = Nanos(u64::MAX);

/// Returns the number of pending deliveries after each change, counting those that `member` accepts.
#[must_use]
pub fn pending_series(system: &SystemView, member: &dyn Fn(Delivery<'_>) -> bool) -> Vec<(Nanos, i64)> {
    let mut changes: Vec<(Nanos, i64)> = Vec::new();
    for delivery in system.deliveries().filter(|d| member(*d)) {
        let Some(acked) = delivery.item.acked else { continue };
        match delivery.delivered {
            Some(shown) if shown <= acked => {}
            Some(shown) => changes.extend([(acked, 1), (shown, -1)]),
            None => changes.push((acked, 1)),
        }
    }
    sort_nearly_sorted(&mut changes, |it| *it);
    let mut pending = 0;
    for (_, change) in &mut changes {
        pending += *change;
        *change = pending;
    }
    changes
}

/// The acknowledged messages of one client group, indexed once for all episodes.
pub(crate) struct Backlog {
    /// When each was acknowledged, and when it was delivered or else [`NEVER`]. Sorted.
    deliveries: Vec<(Nanos, Nanos)>,
    /// The latest delivery among the messages up to each one.
    latest_delivery: Vec<Nanos>,
    /// The longest time from acknowledgement to delivery in the steady phase.
    usual_delay: Duration,
    /// The highest backlog in the steady phase.
    usual_level: i64,
    /// The start, end and peak of each interval above that level, in order.
    excursions: Vec<(Nanos, Nanos, i64)>,
}

impl Backlog {
    /// Indexes the deliveries that `member` accepts. Returns `None` without a steady phase.
    pub(crate) fn of(context: &StatusContext<'_>, member: &dyn Fn(Delivery<'_>) -> bool) -> Option<Self> {
        let (from, to) = context.history.phases.window(Phase::Steady, context.history.ended)?;
        let series = pending_series(context.system, member);
        let steady = series.iter().filter(|(at, _)| (from..to).contains(at));
        let usual_level = steady.map(|(_, pending)| *pending).max().unwrap_or(0);
        let (mut above, mut excursions) = (None::<(Nanos, i64)>, Vec::new());
        for (at, pending) in series.into_iter().chain([(NEVER, 0)]) {
            if pending > usual_level {
                above = Some(above.map_or((at, pending), |(since, peak)| (since, peak.max(pending))));
            } else if let Some((since, peak)) = above.take() {
                excursions.push((since, at, peak));
            }
        }
        let selected = context.system.deliveries().filter(|d| member(*d));
        let mut deliveries: Vec<_> = selected
            .filter_map(|d| Some((d.item.acked?, d.delivered.unwrap_or(NEVER))))
            .collect();
        sort_nearly_sorted(&mut deliveries, |it| *it);
        let steady = deliveries.iter().filter(|(acked, shown)| *acked >= from && *shown < to);
        let usual_delay = steady.map(|(acked, shown)| shown.since(*acked)).max();
        let latest_delivery = deliveries.iter().scan(Nanos(0), |latest, (_, shown)| {
            *latest = (*latest).max(*shown);
            Some(*latest)
        });

        Some(Self {
            latest_delivery: latest_delivery.collect(),
            deliveries,
            usual_delay: usual_delay.unwrap_or_default(),
            usual_level,
            excursions,
        })
    }
}

/// Returns the time from the heal until the messages held up by the fault are delivered and the backlog has returned,
/// for the last time, to its highest level of the steady phase. `None` without a heal or without acknowledged messages.
pub(crate) fn drained(context: &StatusContext<'_>, episode: &Episode, backlog: Option<&Backlog>) -> Measurement {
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
    let deliveries = &backlog.deliveries;
    if deliveries.last().is_none_or(|(acked, _)| *acked < episode.effective) {
        return Measurement::None;
    }
    // Count every message up to the first one after the heal that is delivered with normal latency.
    let before_heal = deliveries.partition_point(|(acked, _)| *acked <= healed);
    let after_heal = deliveries[before_heal..].iter().take_while(|it| it.0 < episode.horizon);
    let delayed = after_heal
        .clone()
        .take_while(|(acked, shown)| shown.since(*acked) > backlog.usual_delay + STALL_THRESHOLD);
    // One stalled key among many hardly raises the level.
    let limit = OVERDUE_MIN.max(2 * backlog.usual_delay);
    let overdue = after_heal.filter(|(acked, shown)| {
        *shown != NEVER && shown.since(*acked) > limit && !episode.superseded(acked.plus(limit))
    });
    let last_delivery = backlog.latest_delivery[..before_heal + delayed.count()].last();
    let begun = backlog
        .excursions
        .partition_point(|it| it.0 <= healed.max(episode.horizon));
    let last_excursion = backlog.excursions[..begun].iter().rfind(|(since, until, peak)| {
        *since <= healed
            || (*since < episode.horizon && until.since(*since) >= BACKLOG_MIN && *peak > 2 * backlog.usual_level)
    });
    let ends = last_delivery
        .into_iter()
        .chain(overdue.map(|(_, shown)| shown))
        .chain(last_excursion.map(|(_, until, _)| until));
    match ends.copied().fold(healed, Nanos::max) {
        NEVER => Measurement::Never,
        drained => {
            // A delivery is recorded after it happened. The next message could have been late too, had there been one.
            let next = deliveries.get(deliveries.partition_point(|(acked, _)| *acked < drained));
            let next = next.filter(|_| drained > healed);
            let unseen = next.map_or(Duration::ZERO, |(acked, _)| acked.since(drained).min(BACKLOG_MIN));
            let lag = Nanos(context.harness_lag.at(drained)).as_millis_f64();
            Measurement::interval(
                millis(drained.since(healed)),
                lag + millis(backlog.usual_delay),
                millis(unseen),
            )
        }
    }
}
