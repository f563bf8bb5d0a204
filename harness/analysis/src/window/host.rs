//! Finds the signs of an overloaded host in its samples, and keeps consecutive samples without any as one.
//!
//! For example, an hour on an idle host is one sample for each phase of the run.

use std::{ops::Range, time::Duration};

use firedrill_core::{
    base::{Nanos, millis},
    history::{HostSample, Phase},
};

use super::History;

/// The share of the processors that other programs must use. One busy processor of two usually leaves enough.
const OTHERS_MIN: f64 = 0.65;
/// That share if the rest is not enough, so that a thread of the run waits most of the time.
const OTHERS_MIN_IF_WAITING: f64 = 0.25;
const PRESSURE_MIN: f64 = 0.25;
/// In a burst of other programs, a thread of the run waits for at least this long.
const BURST_WAIT_MS_MIN: f64 = 20.0;
/// In a burst, other programs use at least this much time on each of up to two processors. Less can be an error of the kernel's
/// accounting. The limit does not grow with the host, because a burst on one processor can delay a pinned thread.
const BURST_OTHERS_MS_MIN: f64 = 30.0;
/// A burst is at most this many times as long as `saturated_ms`, which can miss 25 ms at each end of a stretch of 50 ms.
const BURST_PER_SATURATED_MAX: f64 = 2.0;
const STEAL_MIN: f64 = 0.1;
const DISK_LATENCY_MS_MIN: f64 = 100.0;
/// The number of consecutive disk requests that one operation is assumed to wait for.
const DISK_REQUESTS: f64 = 4.0;

pub(crate) fn length_ms(sample: &HostSample) -> f64 {
    millis(sample.at.since(sample.from))
}

/// Returns the delay from other programs' use of the processors, throughout the interval or in a burst.
pub(crate) fn cpu_delay_ms(sample: &HostSample) -> Option<f64> {
    let delays = [lasting_delay_ms(sample), burst_delay_ms(sample)];
    delays.into_iter().flatten().reduce(f64::max)
}

/// Returns the share of the interval in which some task waited for a processor.
fn pressure(sample: &HostSample) -> Option<f64> {
    sample
        .cpu_pressure
        .or(sample.run_queue_ms.map(|it| it / length_ms(sample)))
}

/// Returns the delay if other programs wanted most of the processors throughout the interval, and tasks had to wait.
fn lasting_delay_ms(sample: &HostSample) -> Option<f64> {
    let pressure = pressure(sample)?;
    // The scheduler shares the processors among sessions, so many busy threads may get no more than one does.
    let is_crowded = sample.other_threads > Some(sample.processors);
    let is_waiting = sample.run_queue_ms > Some(length_ms(sample) / 2.0);
    let share = if is_waiting { OTHERS_MIN_IF_WAITING } else { OTHERS_MIN };
    let is_busy = is_crowded || sample.other_processors? >= f64::from(sample.processors) * share;
    (is_busy && pressure >= PRESSURE_MIN).then(|| sample.run_queue_ms.unwrap_or(pressure * length_ms(sample)))
}

/// Returns the processor time of other programs, if that is enough for a burst and the processors were saturated.
fn others_in_burst_ms(sample: &HostSample) -> Option<f64> {
    let others_ms = sample.other_processors? * length_ms(sample);
    let least_ms = BURST_OTHERS_MS_MIN * f64::from(sample.processors.min(2));
    (sample.saturated_ms > 0.0 && others_ms >= least_ms).then_some(others_ms)
}

/// Returns the delay if other programs ran while no processor was idle. For example, taking all processors for 120 ms is only a
/// quarter of an interval of 500 ms.
fn burst_delay_ms(sample: &HostSample) -> Option<f64> {
    let others_ms = others_in_burst_ms(sample)?;
    let burst_ms = length_ms(sample).min(sample.saturated_ms * BURST_PER_SATURATED_MAX);
    // Waiting beyond the processor time of the other programs is due to the run's own load.
    let most_ms = burst_ms.min(others_ms);
    // A thread that has exited may have waited throughout the burst.
    let Some(total_ms) = sample.run_queue_total_ms else {
        return Some(most_ms);
    };
    let longest_ms = sample.run_queue_ms.filter(|ms| *ms >= BURST_WAIT_MS_MIN)?;
    // Several threads of the run may have waited in turn, so the burst can be longer than the wait of any one of them.
    let in_turn_ms = total_ms.min(pressure(sample)? * length_ms(sample));
    Some(longest_ms.max(in_turn_ms).min(most_ms))
}

/// Returns the share of the time that the hypervisor took, if it is large.
pub(crate) fn steal(sample: &HostSample) -> Option<f64> {
    Some(sample.steal).filter(|steal| *steal >= STEAL_MIN)
}

/// Returns the disk's latency, if it is high.
pub(crate) fn slow_disk_ms(sample: &HostSample) -> Option<f64> {
    sample.disk_latency_ms.filter(|ms| *ms >= DISK_LATENCY_MS_MIN)
}

/// Returns the most that the host delayed the run in the sample's interval, if it was overloaded. `disk_ms` is the latency of a
/// slow disk, if that counts.
pub(crate) fn delay_ms(sample: &HostSample, disk_ms: Option<f64>) -> Option<f64> {
    let delays = [
        cpu_delay_ms(sample),
        steal(sample).map(|share| share * length_ms(sample)),
        disk_ms.map(|ms| (ms * DISK_REQUESTS).min(length_ms(sample)).max(ms)),
    ];
    delays.into_iter().flatten().reduce(|a, b| a + b)
}

/// Returns for how long the host was overloaded in an interval that has a [`delay_ms`]: for the length of a burst, or else throughout.
pub(crate) fn overloaded_ms(sample: &HostSample, disk_ms: Option<f64>) -> f64 {
    let is_lasting = lasting_delay_ms(sample).or(steal(sample)).or(disk_ms).is_some();
    let burst = burst_delay_ms(sample).filter(|_| !is_lasting);
    burst.unwrap_or(length_ms(sample))
}

fn overlapping(samples: &[HostSample], during: Range<Nanos>) -> impl Iterator<Item = &HostSample> {
    let later = &samples[samples.partition_point(|it| it.at <= during.start)..];
    later.iter().take_while(move |it| it.from < during.end)
}

/// Returns the most that the host delayed the run `during` this time.
pub(crate) fn delay_during(samples: &[HostSample], during: Range<Nanos>) -> Duration {
    let ms: f64 = overlapping(samples, during)
        .filter_map(|it| delay_ms(it, slow_disk_ms(it)))
        .sum();
    // Through `Nanos`, so that a damaged history cannot overflow a sum of delays.
    Duration::from_nanos(Nanos::from_duration(Duration::try_from_secs_f64(ms / 1e3).unwrap_or_default()).0)
}

/// Returns the most that other programs and the hypervisor delayed the run `during` this time.
pub(crate) fn processor_delay_ms(samples: &[HostSample], during: Range<Nanos>) -> f64 {
    overlapping(samples, during).filter_map(|it| delay_ms(it, None)).sum()
}

/// Returns the share of the time from the steady phase to the end of the load in which the run had no idle processor.
pub(crate) fn saturated_share(history: &History) -> Option<f64> {
    let samples = overlapping(&history.host, history.phases.start(Phase::Steady)?..history.load_end());
    let times = samples.map(|it| (it.saturated_ms, length_ms(it)));
    let (saturated_ms, all_ms) = times.reduce(|a, b| (a.0 + b.0, a.1 + b.1))?;
    (all_ms > 0.0).then(|| (saturated_ms / all_ms).min(1.0))
}

/// Adds `next` to `samples`. The current phase began at `phase_start`.
pub(super) fn add_sample(samples: &mut Vec<HostSample>, next: &HostSample, phase_start: Nanos) {
    // The kernel reports a wait when it ends, so the wait may belong to a burst in the intervals just before.
    let mut wait_ms = next.run_queue_ms.unwrap_or_default();
    for earlier in samples.iter_mut().rev() {
        if wait_ms <= 0.0 || others_in_burst_ms(earlier).is_none() {
            break;
        }
        let late_ms = wait_ms.min(earlier.saturated_ms * BURST_PER_SATURATED_MAX);
        earlier.run_queue_ms = Some(late_ms.max(earlier.run_queue_ms.unwrap_or_default()));
        wait_ms -= length_ms(earlier);
    }
    let is_calm = |it: &HostSample| delay_ms(it, slow_disk_ms(it)).or(others_in_burst_ms(it)).is_none();
    match samples.last_mut() {
        Some(last) if last.at == next.from && last.from >= phase_start && is_calm(last) && is_calm(next) => {
            *last = HostSample {
                from: last.from,
                at: next.at,
                processors: last.processors,
                saturated_ms: last.saturated_ms + next.saturated_ms,
                own_disk_bytes: last.own_disk_bytes + next.own_disk_bytes,
                ..HostSample::default()
            };
        }
        _ => samples.push(next.clone()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the delay in 500 ms on two processors. Some task waited for 250 ms, but no single thread for more than 100 ms.
    fn delay_ms((other_processors, saturated_ms): (f64, f64)) -> Option<f64> {
        cpu_delay_ms(&HostSample {
            at: Nanos::from_millis(500),
            processors: 2,
            other_processors: Some(other_processors),
            cpu_pressure: Some(0.5),
            saturated_ms,
            run_queue_ms: Some(100.0),
            run_queue_total_ms: Some(400.0),
            ..HostSample::default()
        })
    }

    #[test]
    fn burst_needs_other_programs_and_explains_no_waiting_outside_it() {
        assert_eq!([(0.8, 50.0), (0.8, 300.0)].map(delay_ms), [Some(100.0), Some(250.0)]);
        assert_eq!([(0.8, 0.0), (0.1, 50.0), (0.1, 500.0)].map(delay_ms), [None; 3]);
    }

    #[test]
    fn burst_counts_while_the_run_saturates_the_host_but_only_with_its_own_processor_time() {
        assert_eq!(delay_ms((0.25, 500.0)), Some(125.0));
    }

    #[test]
    fn burst_explains_the_waits_of_known_threads_or_else_its_whole_length() {
        let delay_ms = |(longest_ms, run_queue_total_ms)| {
            cpu_delay_ms(&HostSample {
                at: Nanos::from_millis(500),
                processors: 2,
                other_processors: Some(1.8),
                cpu_pressure: Some(0.2),
                saturated_ms: 150.0,
                run_queue_ms: Some(longest_ms),
                run_queue_total_ms,
                ..HostSample::default()
            })
        };
        let waits = [(5.0, Some(40.0)), (25.0, Some(40.0)), (5.0, None)];
        assert_eq!(waits.map(delay_ms), [None, Some(40.0), Some(300.0)]);
    }

    #[test]
    fn burst_on_one_processor_of_a_large_host_counts() {
        let delay_ms = |other_processors| {
            cpu_delay_ms(&HostSample {
                at: Nanos::from_millis(500),
                processors: 64,
                other_processors: Some(other_processors),
                cpu_pressure: Some(0.01),
                saturated_ms: 150.0,
                run_queue_ms: Some(140.0),
                run_queue_total_ms: Some(140.0),
                ..HostSample::default()
            })
        };
        assert_eq!([0.1, 0.3].map(delay_ms), [None, Some(140.0)]);
    }

    #[test]
    fn wait_that_ends_in_a_later_interval_counts_for_its_burst() {
        // Each interval has the other programs' processors, the saturated time and the longest wait.
        let delays_ms = |intervals: &[(f64, f64, f64)]| {
            let mut samples = Vec::new();
            for (n, (others, saturated_ms, wait_ms)) in (0..).zip(intervals) {
                let next = HostSample {
                    from: Nanos::from_millis(n * 500),
                    at: Nanos::from_millis(n * 500 + 500),
                    processors: 2,
                    other_processors: Some(*others),
                    cpu_pressure: Some(0.1),
                    saturated_ms: *saturated_ms,
                    run_queue_ms: Some(*wait_ms),
                    run_queue_total_ms: Some(*wait_ms),
                    ..HostSample::default()
                };
                add_sample(&mut samples, &next, Nanos(0));
            }
            Vec::from_iter(samples.iter().filter_map(cpu_delay_ms))
        };
        let (calm, burst) = ((0.0, 0.0, 1.0), (0.25, 127.0, 1.0));
        assert_eq!(delays_ms(&[calm, burst, (0.0, 32.0, 163.0)]), [125.0]);
        assert_eq!(
            delays_ms(&[burst, (1.0, 500.0, 1.0), (0.0, 32.0, 663.0)]),
            [125.0, 500.0]
        );
        // A shorter wait that ended within the burst's own interval does not hide it.
        assert_eq!(delays_ms(&[(0.75, 380.0, 59.0), (0.0, 15.0, 344.0)]), [344.0]);
        assert!(delays_ms(&[burst, calm, (0.0, 32.0, 163.0)]).is_empty());
    }

    #[test]
    fn lasting_load_does_not_hide_the_longer_delay_of_a_burst() {
        assert_eq!([(1.5, 0.0), (1.5, 300.0)].map(delay_ms), [Some(100.0), Some(250.0)]);
    }
}
