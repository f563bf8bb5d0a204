//! The delivery backlog as clients see it: messages that are acknowledged but not yet delivered.

use std::time::Duration;

use firedrill_core::{
    base::Nanos,
    history::{Delivery, Phase, SystemView},
};

use crate::{episode::Episode, measurement::Measurement, status::StatusContext};

/// A backlog that forms after the heal counts if it lasts this long and exceeds twice the usual level. Less is jitter.
const BACKLOG_MIN: Duration = Duration::from_millis(250);

/// Returns the number of pending deliveries after each change, counting those that `member` accepts.
#[must_use]
pub fn pending_series(system: &SystemView, member: &dyn Fn(&Delivery) -> bool) -> Vec<(Nanos, i64)> {
    let mut changes: Vec<(Nanos, i64)> = Vec::new();
    for delivery in system.deliveries.iter().filter(|d| member(d)) {
        let Some(acked) = delivery.acked else { continue };
        match delivery.delivered {
            Some(shown) if shown <= acked => {}
            Some(shown) => changes.extend([(acked, 1), (shown, -1)]),
            None => changes.push((acked, 1)),
        }
    }
    changes.sort_unstable();
    let mut pending = 0;
    changes
        .into_iter()
        .map(|(at, change)| {
            pending += change;
            (at, pending)
        })
        .collect()
}

/// Returns the time from the heal until the messages held up by the fault are delivered and the backlog has returned,
/// for the last time, to its highest level of the steady phase. `None` without a heal or without acknowledged messages.
pub(crate) fn drained(
    context: &StatusContext<'_>,
    episode: &Episode,
    member: &dyn Fn(&Delivery) -> bool,
) -> Measurement {
    let Some(healed) = episode.healed.filter(|_| episode.heals) else {
        return if episode.heals {
            Measurement::Never
        } else {
            Measurement::None
        };
    };
    let Some((from, to)) = context.history.phases.window(Phase::Steady, context.history.ended) else {
        return Measurement::Unresolved;
    };
    let never = Nanos(u64::MAX);
    let selected = context.system.deliveries.iter().filter(|d| member(d));
    let mut deliveries: Vec<_> = selected
        .filter_map(|d| Some((d.acked?, d.delivered.unwrap_or(never))))
        .collect();
    deliveries.sort_unstable();
    if deliveries.last().is_none_or(|(acked, _)| *acked < episode.effective) {
        return Measurement::None;
    }
    let baseline = deliveries.iter().filter(|(acked, shown)| *acked >= from && *shown < to);
    let usual = baseline
        .map(|(acked, shown)| shown.since(*acked))
        .max()
        .unwrap_or_default();
    // Count every message up to the first one after the heal that is delivered with normal latency.
    let delayed = deliveries
        .iter()
        .take_while(|(acked, shown)| *acked <= healed || (*acked < episode.horizon && shown.since(*acked) > usual));
    let mut drained = delayed.map(|(_, shown)| *shown).fold(healed, Nanos::max);

    let series = pending_series(context.system, member);
    let baseline = series.iter().filter(|(at, _)| (from..to).contains(at));
    let level = baseline.map(|(_, pending)| *pending).max().unwrap_or(0);
    let mut above: Option<(Nanos, i64)> = None;
    for (at, pending) in series.into_iter().chain([(never, 0)]) {
        if pending > level {
            above = Some(above.map_or((at, pending), |(since, peak)| (since, peak.max(pending))));
        } else if let Some((since, peak)) = above.take()
            && (since <= healed || (since < episode.horizon && at.since(since) >= BACKLOG_MIN && peak > 2 * level))
        {
            drained = drained.max(at);
        }
    }
    if drained == never {
        return Measurement::Never;
    }
    Measurement::between(healed, drained, context.harness_lag.at(drained))
}
