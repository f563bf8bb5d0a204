//! Finds the signs of an overloaded host in its samples, and keeps consecutive samples without any as one.
//!
//! For example, an hour on an idle host is one sample for each phase of the run.

use std::{
    ops::{Deref, Range},
    time::Duration,
};

use firedrill_core::{
    base::{Nanos, millis},
    history::HostSample,
};

/// The share of the processors that other programs must use. One busy processor of two usually leaves enough.
const OTHERS_MIN: f64 = 0.65;
/// That share if the rest is not enough, so that a thread of the run waits most of the time.
const OTHERS_MIN_IF_WAITING: f64 = 0.25;
const PRESSURE_MIN: f64 = 0.25;
const STEAL_MIN: f64 = 0.2;
const DISK_LATENCY_MS_MIN: f64 = 100.0;
/// The number of consecutive disk requests that one operation is assumed to wait for.
const DISK_REQUESTS: f64 = 4.0;
/// In a burst, a wait is this many times as long as in a recent sample, and at least this much longer.
const BURST_FACTOR: f64 = 3.0;
const BURST_WAIT_MS_MIN: f64 = 20.0;
/// The processor time of other programs in a burst. The kernel counts it in ticks of 10 ms, so less may be rounding.
const BURST_OTHERS_MS_MIN: f64 = 50.0;

/// A sample of the host's load, and the bursts in it.
///
/// A burst is too short to raise the sample's averages to an overload. For example, other programs that take all processors for
/// 120 ms use only a quarter of a sample of 500 ms. They still delay every operation in those 120 ms.
#[derive(Clone, Debug, Default)]
pub struct HostLoad {
    sample: HostSample,
    /// For how long a burst of other programs kept the run waiting, in milliseconds.
    cpu_burst_ms: Option<f64>,
    has_steal_burst: bool,
}

impl Deref for HostLoad {
    type Target = HostSample;

    fn deref(&self) -> &HostSample {
        &self.sample
    }
}

/// Returns whether a wait of `now_ms` is a burst after one of `usual_ms`.
fn is_burst(now_ms: f64, usual_ms: f64) -> bool {
    now_ms >= (BURST_FACTOR * usual_ms).max(usual_ms + BURST_WAIT_MS_MIN)
}

/// Returns how much longer tasks waited for a processor than in the `earlier` sample, if other programs caused that.
fn cpu_burst_ms(sample: &HostSample, earlier: &HostSample) -> Option<f64> {
    let (waited, usual) = (sample.run_queue_ms?, earlier.run_queue_ms?);
    let rise_ms = |share: fn(&HostSample) -> Option<f64>| Some((share(sample)? - share(earlier)?) * length_ms(sample));
    // Several threads of the run may have waited in turn, so the pressure can show a longer burst than any one of them.
    let burst_ms = rise_ms(|it| it.cpu_pressure).unwrap_or(0.0).max(waited - usual);
    let others_ms_min = (burst_ms * f64::from(sample.processors) * OTHERS_MIN).max(BURST_OTHERS_MS_MIN);
    (is_burst(waited, usual) && rise_ms(|it| it.other_processors)? >= others_ms_min).then_some(burst_ms)
}

pub(crate) fn length_ms(sample: &HostSample) -> f64 {
    millis(sample.at.since(sample.from))
}

/// Returns the delay from other programs' use of the processors, if they wanted most and tasks had to wait, or had a burst.
pub(crate) fn cpu_delay_ms(sample: &HostLoad) -> Option<f64> {
    let pressure = sample
        .cpu_pressure
        .or(sample.run_queue_ms.map(|it| it / length_ms(sample)))?;
    // The scheduler shares the processors among sessions, so many busy threads may get no more than one does.
    let is_crowded = sample.other_threads > Some(sample.processors);
    let is_waiting = sample.run_queue_ms > Some(length_ms(sample) / 2.0);
    let share = if is_waiting { OTHERS_MIN_IF_WAITING } else { OTHERS_MIN };
    let is_busy = is_crowded || sample.other_processors? >= f64::from(sample.processors) * share;
    let delay =
        (is_busy && pressure >= PRESSURE_MIN).then(|| sample.run_queue_ms.unwrap_or(pressure * length_ms(sample)));
    delay.or(sample.cpu_burst_ms)
}

/// Returns the share of the time that the hypervisor took, if it is large or a burst.
pub(crate) fn steal(sample: &HostLoad) -> Option<f64> {
    Some(sample.steal).filter(|steal| *steal >= STEAL_MIN || sample.has_steal_burst)
}

/// Returns the disk's latency, if it is high.
pub(crate) fn slow_disk_ms(sample: &HostLoad) -> Option<f64> {
    sample.disk_latency_ms.filter(|ms| *ms >= DISK_LATENCY_MS_MIN)
}

/// Returns the most that the host delayed the run in the sample's interval, if it was overloaded. `disk_ms` is the latency of a
/// slow disk, if that counts.
pub(crate) fn delay_ms(sample: &HostLoad, disk_ms: Option<f64>) -> Option<f64> {
    let delays = [
        cpu_delay_ms(sample),
        steal(sample).map(|share| share * length_ms(sample)),
        disk_ms.map(|ms| (ms * DISK_REQUESTS).min(length_ms(sample)).max(ms)),
    ];
    delays.into_iter().flatten().reduce(|a, b| a + b)
}

fn overlapping(samples: &[HostLoad], during: Range<Nanos>) -> impl Iterator<Item = &HostLoad> {
    let later = &samples[samples.partition_point(|it| it.at <= during.start)..];
    later.iter().take_while(move |it| it.from < during.end)
}

/// Returns the most that the host delayed the run `during` this time.
pub(crate) fn delay_during(samples: &[HostLoad], during: Range<Nanos>) -> Duration {
    let ms: f64 = overlapping(samples, during)
        .filter_map(|it| delay_ms(it, slow_disk_ms(it)))
        .sum();
    // Through `Nanos`, so that a damaged history cannot overflow a sum of delays.
    Duration::from_nanos(Nanos::from_duration(Duration::try_from_secs_f64(ms / 1e3).unwrap_or_default()).0)
}

/// Returns the most that other programs and the hypervisor delayed the run `during` this time.
pub(crate) fn processor_delay_ms(samples: &[HostLoad], during: Range<Nanos>) -> f64 {
    overlapping(samples, during).filter_map(|it| delay_ms(it, None)).sum()
}

/// Takes the samples of the host in time order.
#[derive(Debug, Default)]
pub(super) struct HostObserver {
    /// The last two samples. One is not enough, because a burst can begin in the previous sample.
    recent: [Option<HostSample>; 2],
}

impl HostObserver {
    /// Adds `sample` to `loads`. The current phase began at `phase_start`.
    pub(super) fn add(&mut self, loads: &mut Vec<HostLoad>, sample: &HostSample, phase_start: Nanos) {
        let recent = || self.recent.iter().flatten();
        let stolen_ms = |it: &HostSample| it.steal * length_ms(sample);
        let next = HostLoad {
            sample: sample.clone(),
            cpu_burst_ms: recent().filter_map(|it| cpu_burst_ms(sample, it)).reduce(f64::max),
            has_steal_burst: recent().any(|it| is_burst(stolen_ms(sample), stolen_ms(it))),
        };
        self.recent = [self.recent[1].take(), Some(sample.clone())];
        let is_calm = |it: &HostLoad| cpu_delay_ms(it).or(steal(it)).or(slow_disk_ms(it)).is_none();
        match loads.last_mut() {
            Some(last) if last.at == next.from && last.from >= phase_start && is_calm(last) && is_calm(&next) => {
                last.sample = HostSample {
                    from: last.from,
                    at: next.at,
                    processors: last.processors,
                    own_disk_bytes: last.own_disk_bytes + next.own_disk_bytes,
                    ..HostSample::default()
                };
            }
            _ => loads.push(next),
        }
    }
}
