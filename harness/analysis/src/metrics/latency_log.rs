//! Keeps one histogram of latencies per second and class, and writes them as an HdrHistogram interval log.
//!
//! Latencies are in microseconds from the scheduled time. For example, the line `Tag=send,12.000,1.000,...` has the sends that
//! were scheduled from 12 s to 13 s and succeeded.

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
/// Later operations are counted in the last interval.
const SECONDS_MAX: u64 = 100_000;

/// The latencies of one class of one system.
#[derive(Clone, Debug)]
pub(super) struct Latencies {
    /// Each earlier second with its histogram, in HdrHistogram's V2 encoding.
    closed: Vec<(u64, Box<[u8]>)>,
    second: u64,
    current: Histogram<u64>,
}

impl Default for Latencies {
    fn default() -> Self {
        Self {
            closed: Vec::new(),
            second: 0,
            current: Histogram::new_with_bounds(1, HIGHEST_US, 3).expect("the range and precision are valid"),
        }
    }
}

impl Latencies {
    /// Takes the next success, in the order of the scheduled times.
    pub(super) fn add(&mut self, scheduled: Nanos, latency: Duration) {
        let second = (scheduled.0 / 1_000_000_000).min(SECONDS_MAX);
        if second != self.second {
            self.close_second();
            self.second = second;
        }
        let us = u32::try_from(latency.as_micros()).unwrap_or(u32::MAX);
        self.current.saturating_record(us.max(1).into());
    }

    fn close_second(&mut self) {
        if !self.current.is_empty() {
            let mut bytes = Vec::new();
            let written = V2Serializer::new().serialize(&self.current, &mut bytes);
            written.expect("counts are below 2^63, and a vector takes any length");
            self.closed.push((self.second, bytes.into()));
            self.current.reset();
        }
    }
}

/// The latencies of a whole run.
#[derive(Clone, Debug, Default)]
pub struct LatencyLog(BTreeMap<(u64, Class), Vec<Box<[u8]>>>);

impl LatencyLog {
    pub(super) fn add(&mut self, class: Class, mut latencies: Latencies) {
        latencies.close_second();
        for (second, bytes) in latencies.closed {
            self.0.entry((second, class)).or_default().push(bytes);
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
        let decode = |mut bytes: &[u8]| {
            Deserializer::new()
                .deserialize::<u64, _>(&mut bytes)
                .map_err(io::Error::other)
        };
        for ((second, class), parts) in &self.0 {
            let mut sum = decode(&parts[0])?;
            for part in &parts[1..] {
                sum.add(decode(part)?).map_err(io::Error::other)?;
            }
            let (start, length) = (Duration::from_secs(*second), Duration::from_secs(1));
            writer
                .write_histogram(&sum, start, length, Tag::new(class.name()))
                .map_err(io::Error::other)?;
        }
        Ok(log)
    }
}
