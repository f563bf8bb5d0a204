//! Bounds how many events a flood of similar occurrences, such as log lines, adds to the history.
//!
//! A rare occurrence is passed on at once. Frequent ones with the same key are counted, and passed on together about once a second.

use std::{collections::BTreeMap, time::Duration};

use firedrill_core::base::{Nanos, RateLimit};

/// How many occurrences of one key are passed on singly each second.
const SINGLES_PER_S: u32 = 2;
/// How many events of all keys are passed on each second.
const EVENTS_PER_S: u32 = 200;
/// How long occurrences are counted before they are passed on.
pub(crate) const FLUSH_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum keys that are remembered. Occurrences of further keys are dropped while all of these have some waiting.
const KEYS_MAX: usize = 4096;

/// Consecutive occurrences with the same key.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Burst<V> {
    /// The earliest time of the first.
    pub(crate) since: Nanos,
    /// The latest time of the last.
    pub(crate) at: Nanos,
    pub(crate) count: u64,
    /// The value of the last.
    pub(crate) value: V,
}

impl<V> Burst<V> {
    pub(crate) const fn single(since: Nanos, at: Nanos, value: V) -> Self {
        let count = 1;
        Self {
            since,
            at,
            count,
            value,
        }
    }
}

struct KeyState<V> {
    singles: RateLimit,
    waiting: Option<Burst<V>>,
}

pub(crate) struct Coalescer<K, V> {
    keys: BTreeMap<K, KeyState<V>>,
    events: RateLimit,
    /// When the waiting occurrences are passed on, if there are any.
    flush_at: Option<Nanos>,
}

impl<K, V> Default for Coalescer<K, V> {
    fn default() -> Self {
        Self {
            keys: BTreeMap::new(),
            events: RateLimit::default(),
            flush_at: None,
        }
    }
}

impl<K: Ord, V> Coalescer<K, V> {
    /// Takes one occurrence, and gives `emit` whatever is to be recorded now.
    pub(crate) fn add(&mut self, key: K, new: Burst<V>, emit: &mut impl FnMut(Burst<V>)) {
        self.flush_if_due(new.at, emit);
        if self.keys.len() >= KEYS_MAX && !self.keys.contains_key(&key) {
            self.flush_at.get_or_insert(new.at.plus(FLUSH_INTERVAL));
            return;
        }
        let state = self.keys.entry(key).or_insert_with(|| KeyState {
            singles: RateLimit::default(),
            waiting: None,
        });
        if state.singles.admit(new.at, SINGLES_PER_S) && self.events.admit(new.at, EVENTS_PER_S) {
            return state.waiting.take().into_iter().chain([new]).for_each(emit);
        }
        self.flush_at.get_or_insert(new.at.plus(FLUSH_INTERVAL));
        let (since, earlier) = state.waiting.take().map_or((new.since, 0), |it| (it.since, it.count));
        let count = earlier + new.count;
        state.waiting = Some(Burst { since, count, ..new });
    }

    pub(crate) fn knows(&self, key: &K) -> bool {
        self.keys.contains_key(key)
    }

    /// Returns whether [`Coalescer::flush_if_due`] has work to do, now or later.
    pub(crate) const fn has_waiting(&self) -> bool {
        self.flush_at.is_some()
    }

    pub(crate) fn flush_if_due(&mut self, now: Nanos, emit: &mut impl FnMut(Burst<V>)) {
        if self.flush_at.take_if(|at| *at <= now).is_none() {
            return;
        }
        for state in self.keys.values_mut() {
            state
                .waiting
                .take_if(|_| self.events.admit(now, EVENTS_PER_S))
                .map(&mut *emit);
        }
        let is_full = self.keys.len() > KEYS_MAX / 2;
        self.keys.retain(|_, it| !is_full || it.waiting.is_some());
        self.flush_at = self
            .keys
            .values()
            .any(|it| it.waiting.is_some())
            .then(|| now.plus(FLUSH_INTERVAL));
    }

    /// Passes on all that is waiting.
    pub(crate) fn finish(&mut self, emit: &mut impl FnMut(Burst<V>)) {
        std::mem::take(self)
            .keys
            .into_values()
            .filter_map(|it| it.waiting)
            .for_each(emit);
    }
}

#[test]
fn flood_is_counted_in_few_events_and_does_not_delay_a_rare_occurrence() {
    let (mut coalescer, mut events) = (Coalescer::default(), Vec::new());
    for micros in (0..5_000_000).step_by(50) {
        let (at, key) = (Nanos(micros * 1000), u8::from(micros == 2_345_000));
        coalescer.add(key, Burst::single(at, at, key), &mut |it| events.push(it));
    }
    coalescer.finish(&mut |it| events.push(it));
    assert!(events.len() < 40, "{}", events.len());
    assert_eq!(events.iter().map(|it| it.count).sum::<u64>(), 100_000);
    let rare = Nanos::from_millis(2345);
    assert!(events.contains(&Burst::single(rare, rare, 1)));
}
