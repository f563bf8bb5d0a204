//! Generates latency.hlog, an HdrHistogram interval log with one histogram per second and class. Latencies are in
//! microseconds from the scheduled time.

use std::{collections::BTreeMap, io, time::Duration};

use firedrill_core::history::Class;
use hdrhistogram::{
    Histogram,
    serialization::{
        V2DeflateSerializer,
        interval_log::{IntervalLogWriterBuilder, Tag},
    },
};

/// Largest recordable latency. The precision is three significant digits.
const HIGHEST_US: u64 = 3_600_000_000;

/// The latencies of one second, by class.
#[derive(Default)]
pub(crate) struct Latencies(BTreeMap<Class, Histogram<u64>>);

impl Latencies {
    pub(crate) fn record(&mut self, class: Class, latency: Duration) {
        let new = || Histogram::new_with_bounds(1, HIGHEST_US, 3).expect("the range and precision are valid");
        let us = u32::try_from(latency.as_micros()).unwrap_or(u32::MAX);
        let histogram = self.0.entry(class).or_insert_with(new);
        histogram.saturating_record(us.max(1).into());
    }
}

/// Returns the log. Each call of `next_second` records the latencies of one second and returns it, until there are no
/// more.
pub(crate) fn write(mut next_second: impl FnMut(&mut Latencies) -> Option<u64>) -> io::Result<Vec<u8>> {
    let mut log = Vec::new();
    let mut serializer = V2DeflateSerializer::new();
    let mut writer = IntervalLogWriterBuilder::new()
        .add_comment("latency in microseconds from the scheduled time; timestamps in seconds from the start of the run")
        .with_base_time(std::time::UNIX_EPOCH)
        .with_max_value_divisor(1000.0)
        .begin_log_with(&mut log, &mut serializer)?;
    // The histograms are reused, because each takes 188 kB.
    let mut latencies = Latencies::default();
    while let Some(second) = next_second(&mut latencies) {
        for (class, histogram) in latencies.0.iter_mut().filter(|it| !it.1.is_empty()) {
            let (start, length) = (Duration::from_secs(second), Duration::from_secs(1));
            writer
                .write_histogram(histogram, start, length, Tag::new(class.name()))
                .map_err(io::Error::other)?;
            histogram.reset();
        }
    }
    Ok(log)
}
