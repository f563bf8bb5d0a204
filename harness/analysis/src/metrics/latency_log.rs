//! Keeps one histogram of latencies per interval and class, and writes them as an HdrHistogram interval log.
//!
//! Latencies are in microseconds from the scheduled time. For example, the line `Tag=send,12.000,1.000,...` has the sends that
//! were scheduled from 12 s to 13 s and succeeded. An interval is a second long. That length doubles whenever a run has more
//! than 600 intervals, so a run of an hour has intervals of 8 s.

use std::{collections::BTreeMap, io, time::Duration};

use firedrill_core::{base::Nanos, history::Class};
use hdrhistogram::{
    Histogram,
    serialization::{
        Deserializer, Serializer as _, V2DeflateSerializer, V2Serializer,
        interval_log::{IntervalLogWriterBuilder, Tag},
    },
};

/// Largest recordable latency. The precision is three significant digits.
const HIGHEST_US: u64 = 3_600_000_000;
const INTERVALS_MAX: u64 = 600;

/// A histogram in HdrHistogram's V2 encoding.
type Encoded = Box<[u8]>;

fn encode(histogram: &Histogram<u64>) -> Encoded {
    let mut bytes = Vec::new();
    let written = V2Serializer::new().serialize(histogram, &mut bytes);
    written.expect("counts are below 2^63, and a vector takes any length");
    bytes.into()
}

fn empty() -> Histogram<u64> {
    Histogram::new_with_bounds(1, HIGHEST_US, 3).expect("the range and precision are valid")
}

fn sum<'a>(parts: impl IntoIterator<Item = &'a Encoded>) -> Histogram<u64> {
    parts.into_iter().fold(empty(), |sum, part| {
        let part: Histogram<u64> = Deserializer::new()
            .deserialize(&mut &part[..])
            .expect("`encode` wrote it");
        sum + &part
    })
}

/// Returns the length of an interval in seconds, for a run that has lasted until `ended`.
fn interval_s(ended: Nanos) -> u64 {
    ended.0.div_ceil(INTERVALS_MAX * 1_000_000_000).next_power_of_two()
}

/// The latencies of one class of one system.
#[derive(Clone, Debug)]
pub(super) struct Latencies {
    interval_s: u64,
    /// The first second of each earlier interval, with its histogram.
    closed: Vec<(u64, Encoded)>,
    start_s: u64,
    current: Histogram<u64>,
}

impl Default for Latencies {
    fn default() -> Self {
        Self {
            interval_s: 1,
            closed: Vec::new(),
            start_s: 0,
            current: empty(),
        }
    }
}

impl Latencies {
    /// Takes the next success, in the order of the scheduled times.
    pub(super) fn add(&mut self, scheduled: Nanos, latency: Duration) {
        let second = scheduled.0 / 1_000_000_000;
        if !(self.start_s..self.start_s + self.interval_s).contains(&second) {
            self.close_interval(scheduled);
            self.start_s = second - second % self.interval_s;
        }
        let us = u32::try_from(latency.as_micros()).unwrap_or(u32::MAX);
        self.current.saturating_record(us.max(1).into());
    }

    /// Closes the current interval, and merges the intervals if there are too many by `now`.
    fn close_interval(&mut self, now: Nanos) {
        if !self.current.is_empty() {
            self.closed.push((self.start_s, encode(&self.current)));
            self.current.reset();
        }
        let length = interval_s(now);
        if length > self.interval_s {
            let merged = self.closed.chunk_by(|a, b| a.0 / length == b.0 / length);
            let merged = merged.map(|parts| (parts[0].0 / length * length, encode(&sum(parts.iter().map(|it| &it.1)))));
            (self.closed, self.interval_s) = (merged.collect(), length);
        }
    }
}

/// The latencies of a whole run.
#[derive(Clone, Debug, Default)]
pub struct LatencyLog {
    interval_s: u64,
    /// By the first second of the interval.
    histograms: BTreeMap<(u64, Class), Vec<Encoded>>,
}

impl LatencyLog {
    /// Adds the latencies of one class of a run that lasted until `ended`.
    pub(super) fn add(&mut self, class: Class, mut latencies: Latencies, ended: Nanos) {
        latencies.close_interval(ended);
        self.interval_s = interval_s(ended);
        for (second, bytes) in latencies.closed {
            self.histograms.entry((second, class)).or_default().push(bytes);
        }
    }

    /// Returns the contents of `latency.hlog`. The histograms of several systems are added up.
    ///
    /// # Errors
    /// Fails if a histogram cannot be encoded.
    pub fn to_bytes(&self) -> io::Result<Vec<u8>> {
        let (mut log, mut serializer) = (Vec::new(), V2DeflateSerializer::new());
        let mut writer = IntervalLogWriterBuilder::new()
            .add_comment(
                "latency in microseconds from the scheduled time; timestamps in seconds from the start of the run",
            )
            .with_base_time(std::time::UNIX_EPOCH)
            .with_max_value_divisor(1000.0)
            .begin_log_with(&mut log, &mut serializer)?;
        for ((second, class), parts) in &self.histograms {
            let (start, length) = (Duration::from_secs(*second), Duration::from_secs(self.interval_s));
            writer
                .write_histogram(&sum(parts), start, length, Tag::new(class.name()))
                .map_err(io::Error::other)?;
        }
        Ok(log)
    }
}

#[test]
fn long_run_has_longer_intervals_and_keeps_every_latency() {
    let (mut latencies, mut log) = (Latencies::default(), LatencyLog::default());
    (0..7200).for_each(|half| latencies.add(Nanos::from_millis(500 * half), Duration::from_micros(1 + half / 16)));
    assert!(latencies.closed.len() as u64 <= INTERVALS_MAX);
    log.add(Class::Put, latencies, Nanos::from_millis(3_600_000));
    let found = log
        .histograms
        .iter()
        .map(|((second, _), parts)| (*second, sum(parts).count_at(1 + second / 8)));
    assert_eq!(
        Vec::from_iter(found),
        Vec::from_iter((0..450).map(|index| (8 * index, 16)))
    );
    assert!(
        String::from_utf8(log.to_bytes().unwrap())
            .unwrap()
            .contains("Tag=put,3592.000,8.000,")
    );
}
