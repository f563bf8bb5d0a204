//! Generates latency.hlog, an HdrHistogram interval log with one histogram per second and class. Latencies are in
//! microseconds from the scheduled time.

use std::{collections::BTreeMap, time::Duration};

use firedrill_core::{
    base::Nanos,
    history::{Class, History, Outcome},
};
use hdrhistogram::{
    Histogram,
    serialization::{
        V2DeflateSerializer,
        interval_log::{IntervalLogWriterBuilder, Tag},
    },
};

use crate::{analysis::RunAnalysis, render_error::RenderError};

/// Largest recordable latency. The precision is three significant digits.
const HIGHEST_US: u64 = 3_600_000_000;
/// Later operations are counted in the last interval.
const SECONDS_MAX: u64 = 100_000;

/// Renders latency.hlog.
pub(crate) fn render(analysis: &RunAnalysis) -> Result<Vec<u8>, RenderError> {
    let mut log = Vec::new();
    let mut serializer = V2DeflateSerializer::new();
    let mut writer = IntervalLogWriterBuilder::new()
        .add_comment("latency in microseconds from the scheduled time; timestamps in seconds from the start of the run")
        .with_base_time(std::time::UNIX_EPOCH)
        .with_max_value_divisor(1000.0)
        .begin_log_with(&mut log, &mut serializer)?;
    // One histogram is reused, because each takes 188 kB.
    let mut histogram = Histogram::<u64>::new_with_bounds(1, HIGHEST_US, 3)?;
    for ((second, class), latencies) in latencies_us(&analysis.history) {
        histogram.reset();
        latencies
            .into_iter()
            .for_each(|us| histogram.saturating_record(us.into()));
        writer
            .write_histogram(
                &histogram,
                Duration::from_secs(second),
                Duration::from_secs(1),
                Tag::new(class.name()),
            )
            .map_err(std::io::Error::other)?;
    }
    Ok(log)
}

/// Returns the latencies by second and class.
fn latencies_us(history: &History) -> BTreeMap<(u64, Class), Vec<u32>> {
    let mut latencies: BTreeMap<_, Vec<u32>> = BTreeMap::new();
    let mut record = |class: Class, intended: Nanos, done: Nanos| {
        let second = intended.since(Nanos(0)).as_secs().min(SECONDS_MAX);
        let us = u32::try_from(done.since(intended).as_micros()).unwrap_or(u32::MAX);
        latencies.entry((second, class)).or_default().push(us.max(1));
    };
    for system in history.systems.values() {
        for operation in system.operations.iter().filter(|o| o.outcome == Outcome::Ok) {
            record(operation.class, operation.intended, operation.done);
        }
        for delivery in system.deliveries() {
            if let Some(shown) = delivery.delivered {
                record(Class::Deliver, delivery.item.intended, shown);
            }
        }
    }
    latencies
}
