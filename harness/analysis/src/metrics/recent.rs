//! Builds the [`Snapshot`] of a run in progress. It takes each event as it is recorded, without waiting for the watermark.
//!
//! For example, a send that was scheduled for 5.0 s and acknowledged at 5.1 s is a recent success with a latency of 100 ms until
//! 6.1 s. The first arrival of its message on each device counts in the same way, as a `deliver`.

use std::{collections::BTreeMap, time::Duration};

use firedrill_core::{
    base::{Nanos, millis},
    history::{Class, ClassSnapshot, Delivered, Event, Operation, Outcome, Phase, Snapshot, Subject, Trigger},
};

use super::{Quantiles, fold::entry};
use crate::window::{History, Item, SystemView, is_served};

/// The state behind the snapshots of one run.
#[derive(Default)]
pub(crate) struct RecentLoad {
    snapshot: Snapshot,
    /// By the name of the system.
    lags: BTreeMap<String, Quantiles<6>>,
    /// The start of the steady phase while it lasts, and the latencies of each system and class in it.
    steady_since: Option<Nanos>,
    steady: BTreeMap<String, BTreeMap<Class, Quantiles>>,
}

impl RecentLoad {
    /// Takes an event that `history` already has.
    pub(crate) fn observe(&mut self, history: &History, event: &Event) {
        match event {
            Event::Op(attempt) => self.add_attempt(&history.systems[&attempt.system], attempt),
            Event::Delivered(arrival) => self.add_arrival(history, &history.systems[&arrival.system], arrival),
            Event::Phase(it) => {
                self.steady_since = (it.phase == Phase::Steady).then_some(it.at);
                self.steady.clear();
            }
            _ => {}
        }
    }

    fn add_attempt(&mut self, system: &SystemView, attempt: &Operation) {
        let is_scheduled = attempt.class.is_load(attempt.session) || attempt.class.info().trigger == Trigger::Check;
        if attempt.attempt == 1 && is_scheduled && attempt.outcome != Outcome::Shed {
            entry(&mut self.lags, &system.name, Default::default).add(attempt.sent.since(attempt.intended));
        }
        if attempt.last {
            let outcome = if is_served(attempt.outcome, attempt.error.as_deref()) {
                Outcome::Ok
            } else {
                attempt.outcome
            };
            self.add(system, attempt.class, outcome, attempt.intended, attempt.done);
        }
        // A message can arrive before the first attempt to send it has ended.
        if let Subject::Item { item, .. } = attempt.subject
            && attempt.attempt == 1
            && !system.devices.is_empty()
            && let Some(item) = system.item(item)
        {
            for arrival in system.arrivals_of(&item).iter().filter(|it| it.is_first) {
                self.add(system, Class::Deliver, Outcome::Ok, item.intended, arrival.at);
            }
        }
    }

    fn add_arrival(&mut self, history: &History, system: &SystemView, arrival: &Delivered) {
        let is_first = system
            .devices_of(arrival.user)
            .any(|it| it.device == arrival.device && it.is_latest_new);
        // Sessions count a delivery as failed once it is later than the load's timeout.
        let timeout = history
            .plan()
            .loads
            .iter()
            .map(|it| Duration::from_millis(it.timeout_ms))
            .max();
        let has_timed_out = |item: &Item<'_>| {
            !system.sessions.is_empty()
                && item
                    .acked
                    .zip(timeout)
                    .is_some_and(|(acked, timeout)| arrival.at.since(acked) > timeout)
        };
        let item = arrival.item.filter(|_| is_first).and_then(|id| system.item(id));
        match item {
            Some(item) if has_timed_out(&item) => self.class(system, Class::Deliver).late += 1,
            Some(item) => self.add(system, Class::Deliver, Outcome::Ok, item.intended, arrival.at),
            None => {}
        }
    }

    fn class(&mut self, system: &SystemView, class: Class) -> &mut ClassSnapshot {
        entry(&mut self.snapshot.systems, &system.name, Default::default)
            .classes
            .entry(class)
            .or_default()
    }

    fn add(&mut self, system: &SystemView, class: Class, outcome: Outcome, intended: Nanos, done: Nanos) {
        self.class(system, class).add(outcome, intended, done);
        if outcome == Outcome::Ok && self.steady_since.is_some_and(|since| intended >= since) {
            entry(&mut self.steady, &system.name, Default::default)
                .entry(class)
                .or_default()
                .add(done.since(intended));
        }
    }

    /// Returns the snapshot at `now`.
    pub(crate) fn snapshot(&mut self, now: Nanos) -> Snapshot {
        self.snapshot.advance(now);
        for (name, load) in &mut self.snapshot.systems {
            let lag = entry(&mut self.lags, name, Default::default).percentile(99);
            load.lag_p99_ms = lag.map_or(0.0, |(_, high)| millis(high));
            for (class, own) in load.classes.iter_mut().filter(|_| self.steady_since.is_some()) {
                let latency = entry(&mut self.steady, name, Default::default)
                    .get_mut(class)
                    .and_then(|it| it.percentile(99));
                own.steady_p99_ms = latency.map(|(low, _)| millis(low));
            }
        }
        self.snapshot.clone()
    }
}

#[cfg(test)]
mod tests {
    use firedrill_core::history::synthetic::{Effect, OutageSpec, Script};

    use super::*;
    use crate::{metrics::recovery::tests::at, verdict::Analyzer};

    fn classes_at(script: &Script, mut events: Vec<Event>, ms: u64) -> BTreeMap<Class, ClassSnapshot> {
        events.sort_by_key(Event::at);
        let mut analyzer = Analyzer::live(script.header());
        for event in events.iter().take_while(|it| it.at() <= at(ms)) {
            analyzer.observe(event);
            if matches!(event, Event::Op(it) if it.id % 10 == 0) {
                analyzer.snapshot(event.at());
            }
        }
        analyzer.snapshot(at(ms)).systems.remove("main").unwrap().classes
    }

    #[test]
    fn recent_operations_are_separate_from_the_totals_and_the_baseline() {
        let script = Script {
            outages: vec![
                OutageSpec::ms(5000, 6000, Effect::Refuse),
                OutageSpec::ms(7000, 10_000, Effect::Slow(40.0)),
            ],
            retries: 0,
            ..Script::default()
        };
        let sends = &classes_at(&script, script.events(), 9000)[&Class::Send];
        // There are 200 sends and 20 probes per second.
        assert!(
            (215..=225).contains(&sends.totals[&Outcome::Failed]),
            "{:?}",
            sends.totals
        );
        assert!((210..=230).contains(&sends.recent.len()), "{}", sends.recent.len());
        assert!(
            sends
                .recent
                .iter()
                .all(|(_, latency)| *latency > Some(Duration::from_millis(30)))
        );
        assert!(
            sends.steady_p99_ms.is_some_and(|ms| ms < 5.0),
            "{:?}",
            sends.steady_p99_ms
        );
    }

    #[test]
    fn each_delivery_counts_once_even_if_it_comes_early_or_twice() {
        let mut script = Script::default();
        script.plan.loads[0].timeout_ms = 1000;
        let mut events = script.events();
        let mut arrivals = Vec::new();
        for event in &mut events {
            match event {
                Event::Op(it) if it.id % 2 == 0 => it.done = it.done.plus(Duration::from_millis(50)),
                Event::Delivered(it) => arrivals.push(Event::Delivered(Delivered {
                    at: it.at.plus(Duration::from_millis(1)),
                    ..it.clone()
                })),
                _ => {}
            }
        }
        let expected = arrivals.len() as u64;
        events.extend(arrivals);
        assert_eq!(
            classes_at(&script, events, 30_000)[&Class::Deliver].totals[&Outcome::Ok],
            expected
        );
    }
}
