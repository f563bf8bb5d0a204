//! Stores the samples that thinning keeps. A sample takes about 25 bytes here, and 100 as a struct.

use std::time::Duration;

use firedrill_core::base::Nanos;

use super::sample::{OptionalTime, StoredSample};
use crate::window::Packed;

/// The number of samples that are packed together.
const CHUNK: usize = 512;
const COLUMNS: usize = 14;

/// Samples in any order and with repetitions. `dropped` must hold each one's rank among all samples, kept or not.
#[derive(Clone, Default)]
pub(crate) struct SampleStore {
    chunks: Vec<Packed<COLUMNS>>,
    /// The samples after the last full chunk.
    unpacked: Vec<[u64; COLUMNS]>,
    /// Samples that were scheduled before this time are not stored.
    from: Nanos,
}

impl SampleStore {
    pub(crate) fn push(&mut self, sample: StoredSample) {
        self.unpacked
            .extend((sample.intended >= self.from).then(|| encode(&sample)));
        if self.unpacked.len() == CHUNK {
            self.chunks.push(Packed::new(&self.unpacked));
            self.unpacked.clear();
        }
    }

    /// Returns a store that has only the samples from `from` on, and that takes no earlier ones.
    pub(crate) fn starting_at(&self, from: Nanos) -> Self {
        let mut store = Self {
            from,
            ..Self::default()
        };
        let with_rank = |(it, position): (StoredSample, u32)| StoredSample {
            dropped: it.dropped + position,
            ..it
        };
        store.extend(self.in_order().zip(0..).map(with_rank));
        store
    }

    /// Returns the number of samples, including repetitions.
    pub(crate) const fn len(&self) -> usize {
        self.chunks.len() * CHUNK + self.unpacked.len()
    }

    /// Returns each sample once, in the order of their ranks. `dropped` then holds the number of ranks before it that are missing.
    pub(crate) fn in_order(&self) -> impl ExactSizeIterator<Item = StoredSample> {
        let unpacked = |index: usize| self.unpacked[index % CHUNK];
        let rank = |index: usize| match self.chunks.get(index / CHUNK) {
            Some(chunk) => chunk.value(index % CHUNK, 0),
            None => unpacked(index)[0],
        };
        let mut order = Vec::from_iter((0..self.len()).map(|index| (rank(index), index)));
        order.sort_unstable();
        order.dedup_by_key(|(rank, _)| *rank);
        order.into_iter().enumerate().map(move |(position, (_, index))| {
            let chunk = self.chunks.get(index / CHUNK);
            let mut row = chunk.map_or_else(|| unpacked(index), |it| it.row(index % CHUNK));
            row[0] -= position as u64;
            decode(row)
        })
    }
}

impl Extend<StoredSample> for SampleStore {
    fn extend<I: IntoIterator<Item = StoredSample>>(&mut self, samples: I) {
        samples.into_iter().for_each(|it| self.push(it));
    }
}

/// Times are stored as distances from the scheduled time, which are small. A flag says whether an optional time is present.
fn encode(sample: &StoredSample) -> [u64; COLUMNS] {
    let distance = |at: Nanos| at.0.wrapping_sub(sample.intended.0);
    let optional = [sample.waiting_since, sample.first_error, sample.last_error].map(OptionalTime::get);
    let [waiting_since, first_error, last_error] = optional.map(|at| at.map_or(0, distance));
    let flags = [sample.ok, sample.probe, sample.is_timeout]
        .into_iter()
        .chain(optional.map(|at| at.is_some()));
    let name = |id: Option<u32>| id.map_or(0, |id| u64::from(id) + 1);
    let lag = Nanos::from_duration(sample.lag).0;
    [
        sample.dropped.into(),
        sample.intended.0,
        distance(sample.sent),
        distance(sample.done),
        waiting_since,
        first_error,
        last_error,
        lag,
        // Nearly always zero.
        lag.wrapping_sub(distance(sample.first_left)),
        sample.session,
        sample.shard.into(),
        name(sample.log),
        name(sample.node),
        flags.rfold(sample.attempts.into(), |bits, it| bits << 1 | u64::from(it)),
    ]
}

#[expect(
    clippy::cast_possible_truncation,
    reason = "these columns were encoded from narrower types"
)]
fn decode(columns: [u64; COLUMNS]) -> StoredSample {
    let [
        dropped,
        intended,
        sent,
        done,
        waiting_since,
        first_error,
        last_error,
        lag,
        lag_after_sending,
        session,
        shard,
        log,
        node,
        state,
    ] = columns;
    let has = |flag: u32| state >> flag & 1 == 1;
    let time = |distance: u64| Nanos(intended.wrapping_add(distance));
    let name = |column: u64| column.checked_sub(1).map(|id| id as u32);
    StoredSample {
        intended: Nanos(intended),
        sent: time(sent),
        done: time(done),
        ok: has(0),
        is_timeout: has(2),
        session,
        shard: shard as u32,
        probe: has(1),
        log: name(log),
        node: name(node),
        waiting_since: has(3).then(|| time(waiting_since)).into(),
        first_error: has(4).then(|| time(first_error)).into(),
        last_error: has(5).then(|| time(last_error)).into(),
        lag: Duration::from_nanos(lag),
        first_left: time(lag.wrapping_sub(lag_after_sending)),
        attempts: (state >> 6) as u16,
        dropped: dropped as u32,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_come_back_once_and_in_order() {
        // Every third rank is kept.
        let sample = |number: u32, dropped: u32| {
            let time = |offset: u32| Nanos::from_millis((1000 + 7 * number + offset).into());
            let optional = |bit: u32| (number >> bit & 1 == 1).then(|| time(bit)).into();
            StoredSample {
                intended: time(2),
                sent: time(5),
                done: time(9 + number % 11),
                ok: !number.is_multiple_of(7),
                session: u64::MAX - u64::from(number % 5),
                shard: number % 3,
                probe: number.is_multiple_of(5),
                log: number.checked_sub(700),
                node: 3_u32.checked_sub(number % 6),
                waiting_since: optional(0),
                first_error: optional(1),
                last_error: optional(3),
                lag: Duration::from_micros(number.into()),
                is_timeout: number.is_multiple_of(5),
                first_left: time(2 + number % 2),
                attempts: u16::MAX >> (number % 16),
                dropped,
            }
        };
        let mut store = SampleStore::default();
        store.extend((0..1300).rev().chain(500..600).map(|number| sample(number, 3 * number)));
        assert!(store.in_order().eq((0..1300).map(|number| sample(number, 2 * number))));
    }
}
