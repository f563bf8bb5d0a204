//! Send times of operations. They depend only on the spec and the seed, never on the system's responses.
//!
//! A constant schedule computes its n-th instant from n, so rounding errors do not accumulate.

use std::{cmp::Reverse, collections::BinaryHeap};

use firedrill_core::base::{Nanos, RngStreams};
use rand::Rng as _;
use rand_chacha::ChaCha8Rng;

use crate::spec::ScheduleSpec;

/// Highest rate of one schedule, in operations per second: one per microsecond.
const PER_S_MAX: f64 = 1e6;
const SECOND: f64 = 1e9;

/// An infinite, non-decreasing sequence of instants.
#[derive(Clone, Debug)]
pub struct Schedule {
    spec: ScheduleSpec,
    rng: ChaCha8Rng,
    /// Where the schedule starts, in nanoseconds after the origin.
    start: f64,
    /// Number of instants returned so far.
    emitted: u64,
    /// The last instant, in nanoseconds after the start. Used for Poisson schedules.
    drawn: f64,
}

/// An invalid schedule.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ScheduleError(String);

impl Schedule {
    /// Creates the schedule of `spec`, starting at `start`. `name` selects its random stream.
    ///
    /// # Errors
    /// Fails if a rate is not above 0 and at most 1 000 000 per second, or a step schedule has no steps.
    pub fn new(spec: &ScheduleSpec, start: Nanos, streams: &RngStreams, name: &str) -> Result<Self, ScheduleError> {
        for rate in spec.rates() {
            if !(rate > 0.0 && rate <= PER_S_MAX) {
                return Err(ScheduleError(format!(
                    "invalid rate of {rate} per second: use one above 0 and at most {PER_S_MAX}"
                )));
            }
        }
        if matches!(spec, ScheduleSpec::Steps(steps) if steps.is_empty()) {
            return Err(ScheduleError("a step schedule needs at least one step".to_owned()));
        }
        Ok(Self {
            spec: spec.clone(),
            rng: streams.stream(name),
            start: float(start),
            emitted: 0,
            drawn: 0.0,
        })
    }

    /// Returns the next instant.
    pub fn next_instant(&mut self) -> Nanos {
        let index = self.emitted;
        self.emitted += 1;
        let after = match &self.spec {
            ScheduleSpec::Poisson(rate) => {
                // Drawn from (0, 1], so that the logarithm is finite.
                let uniform = (count(self.rng.next_u64() >> 11) + 1.0) / count(1 << 53);
                self.drawn += -uniform.ln() / rate.per_s() * SECOND;
                self.drawn
            }
            ScheduleSpec::Constant(_) | ScheduleSpec::Ramp(_) | ScheduleSpec::Steps(_) => {
                instant_of_area(&self.spec, count(index)) * SECOND
            }
        };
        nanos(self.start + after)
    }
}

/// Returns the time, in seconds, by which `area` operations are due.
fn instant_of_area(spec: &ScheduleSpec, area: f64) -> f64 {
    match spec {
        ScheduleSpec::Ramp(ramp) => {
            let (from_per_s, to_per_s, over) = (ramp.from.per_s(), ramp.to.per_s(), ramp.over.get().as_secs_f64());
            let whole = (from_per_s + to_per_s) / 2.0 * over;
            if area >= whole {
                return over + (area - whole) / to_per_s;
            }
            // area = from·t + slope·t²/2, solved for t in the form that stays exact when the slope is near zero.
            let slope = (to_per_s - from_per_s) / over;
            let root = 2.0f64.mul_add(slope * area, from_per_s * from_per_s).max(0.0).sqrt();
            2.0 * area / (from_per_s + root)
        }
        ScheduleSpec::Steps(steps) => {
            let (mut passed, mut left) = (0.0, area);
            for (index, step) in steps.iter().enumerate() {
                let length = step.lasts.get().as_secs_f64();
                let here = step.rate.per_s() * length;
                if left < here || index + 1 == steps.len() {
                    return passed + left / step.rate.per_s();
                }
                left -= here;
                passed += length;
            }
            passed
        }
        ScheduleSpec::Constant(rate) | ScheduleSpec::Poisson(rate) => area / rate.per_s(),
    }
}

/// Maps schedule time to clock time for scaled schedules.
#[derive(Clone, Copy, Debug)]
struct TimeScale {
    factor: f64,
    /// When the factor last changed.
    since: Nanos,
    /// The schedule time at that point.
    schedule_time: f64,
}

impl Default for TimeScale {
    fn default() -> Self {
        Self {
            factor: 1.0,
            since: Nanos(0),
            schedule_time: 0.0,
        }
    }
}

impl TimeScale {
    /// Returns the clock time of the instant `schedule_time`.
    fn due(self, schedule_time: Nanos) -> Nanos {
        nanos(float(self.since) + (float(schedule_time) - self.schedule_time) / self.factor)
    }

    /// Changes the factor from `now` on.
    fn set_factor(&mut self, factor: f64, now: Nanos) {
        self.schedule_time += (float(now) - float(self.since)) * self.factor;
        (self.factor, self.since) = (factor, now);
    }
}

/// Merges several schedules in time order.
#[derive(Debug, Default)]
pub struct MergedSchedules {
    schedules: Vec<Schedule>,
    due: BinaryHeap<Reverse<(Nanos, usize)>>,
    /// The next instants of the scaled schedules, in schedule time.
    paced: BinaryHeap<Reverse<(Nanos, usize)>>,
    pace: TimeScale,
}

impl MergedSchedules {
    /// Adds a fixed schedule and returns its index.
    pub fn add(&mut self, mut schedule: Schedule) -> usize {
        let number = self.schedules.len();
        self.due.push(Reverse((schedule.next_instant(), number)));
        self.schedules.push(schedule);
        number
    }

    /// Adds a schedule that the rate factor scales, and returns its index.
    pub fn add_paced(&mut self, mut schedule: Schedule) -> usize {
        let number = self.schedules.len();
        self.paced.push(Reverse((schedule.next_instant(), number)));
        self.schedules.push(schedule);
        number
    }

    /// Runs the scaled schedules `factor` times as fast as the clock from `now` on. Call it only when nothing is due.
    pub fn pace(&mut self, factor: f64, now: Nanos) {
        self.pace.set_factor(factor, now);
    }

    /// Returns the next instant, or `None` if there are no schedules.
    #[must_use]
    pub fn next_due(&self) -> Option<Nanos> {
        let at = [self.next_fixed(), self.next_paced()];
        at.into_iter().flatten().min().map(|(at, _)| at)
    }

    fn next_fixed(&self) -> Option<(Nanos, usize)> {
        self.due.peek().map(|Reverse(next)| *next)
    }

    fn next_paced(&self) -> Option<(Nanos, usize)> {
        let next = self.paced.peek();
        next.map(|Reverse((schedule_time, number))| (self.pace.due(*schedule_time), *number))
    }

    /// Removes and returns the next instant, with the index of its schedule.
    pub fn take(&mut self) -> Option<(Nanos, usize)> {
        let (fixed, paced) = (self.next_fixed(), self.next_paced());
        let paced_first = paced.is_some_and(|paced| fixed.is_none_or(|fixed| paced < fixed));
        let (heap, (at, number)) = if paced_first {
            (&mut self.paced, paced?)
        } else {
            (&mut self.due, fixed?)
        };
        heap.pop();
        heap.push(Reverse((self.schedules[number].next_instant(), number)));
        Some((at, number))
    }

    /// Returns whether the rate factor scales a schedule.
    #[must_use]
    pub fn is_paced(&self, number: usize) -> bool {
        self.paced.iter().any(|Reverse((_, paced))| *paced == number)
    }
}

#[expect(
    clippy::cast_precision_loss,
    reason = "a run has fewer than 2^53 operations and nanoseconds"
)]
fn count(n: u64) -> f64 {
    n as f64
}

fn float(at: Nanos) -> f64 {
    count(at.0)
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "never negative; the cast saturates"
)]
fn nanos(at: f64) -> Nanos {
    Nanos(at.round() as u64)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::{Ramp, RateStep};
    use firedrill_core::base::{HumanDuration, Rate};

    fn schedule(spec: &ScheduleSpec, seed: u64) -> Schedule {
        Schedule::new(spec, Nanos::from_millis(500), &RngStreams::new(seed), "load").expect("valid")
    }

    fn count_between(spec: &ScheduleSpec, seed: u64, from_ms: u64, to_ms: u64) -> usize {
        let mut schedule = schedule(spec, seed);
        let instants = std::iter::from_fn(|| Some(schedule.next_instant()));
        instants
            .take_while(|at| *at < Nanos::from_millis(500 + to_ms))
            .filter(|at| *at >= Nanos::from_millis(500 + from_ms))
            .count()
    }

    #[test]
    fn constant_gaps_never_drift() {
        let mut schedule = schedule(&ScheduleSpec::constant(300.0), 1);
        let instants: Vec<Nanos> = (0..300 * 3600 + 1).map(|_| schedule.next_instant()).collect();
        assert_eq!(instants[0], Nanos::from_millis(500));
        assert_eq!(instants[300 * 3600], Nanos::from_millis(500 + 3_600_000));
    }

    #[test]
    fn ramp_count_equals_integral_of_rate() {
        let spec = ramp((100.0, 300.0, 10_000));
        assert_eq!(count_between(&spec, 1, 0, 10_000), 2000);
        assert_eq!(count_between(&spec, 1, 0, 5_000), 750);
        assert_eq!(count_between(&spec, 1, 10_000, 11_000), 300);
    }

    #[test]
    fn steps_run_in_order_and_last_continues() {
        let spec = steps(vec![(10.0, 2000), (100.0, 1000)]);
        assert_eq!(count_between(&spec, 1, 0, 2000), 20);
        assert_eq!(count_between(&spec, 1, 2000, 3000), 100);
        assert_eq!(count_between(&spec, 1, 3000, 9000), 600);
    }

    #[test]
    fn poisson_keeps_its_rate_and_differs_by_seed() {
        let spec = ScheduleSpec::Poisson(Rate::new(1000.0));
        let sent = count_between(&spec, 1, 0, 20_000);
        // Four standard deviations of a Poisson count of 20 000.
        assert!((19_434..=20_566).contains(&sent), "{sent}");
        let mut one = schedule(&spec, 1);
        let mut other = schedule(&spec, 2);
        assert!((0..10).any(|_| one.next_instant() != other.next_instant()));
    }

    #[test]
    fn invalid_rates_are_rejected() {
        let constant = [0.0, -1.0, f64::NAN, f64::INFINITY, 2e6].map(ScheduleSpec::constant);
        for spec in constant.into_iter().chain([steps(vec![])]) {
            let schedule = Schedule::new(&spec, Nanos(0), &RngStreams::new(1), "x");
            assert!(schedule.is_err(), "{spec:?}");
        }
    }

    fn ramp((from, to, over_ms): (f64, f64, u64)) -> ScheduleSpec {
        ScheduleSpec::Ramp(Ramp {
            from: Rate::new(from),
            to: Rate::new(to),
            over: HumanDuration::from_millis(over_ms),
        })
    }

    fn steps(steps: Vec<(f64, u64)>) -> ScheduleSpec {
        let step = |(per_s, ms)| RateStep {
            rate: Rate::new(per_s),
            lasts: HumanDuration::from_millis(ms),
        };
        ScheduleSpec::Steps(steps.into_iter().map(step).collect())
    }

    fn any_spec() -> impl Strategy<Value = ScheduleSpec> {
        let rate = || 0.5..5000.0f64;
        prop_oneof![
            rate().prop_map(ScheduleSpec::constant),
            rate().prop_map(|per_s| ScheduleSpec::Poisson(Rate::new(per_s))),
            (rate(), rate(), 0..5000u64).prop_map(ramp),
            proptest::collection::vec((rate(), 0..2000u64), 1..4).prop_map(steps),
        ]
    }

    proptest! {
        #[test]
        fn schedules_go_forward_and_repeat_by_seed(spec in any_spec(), seed in any::<u64>()) {
            let (mut one, mut again) = (schedule(&spec, seed), schedule(&spec, seed));
            let mut last = Nanos(0);
            for _ in 0..500 {
                let at = one.next_instant();
                prop_assert!(at >= last && at >= Nanos::from_millis(500));
                prop_assert_eq!(at, again.next_instant());
                last = at;
            }
        }

        /// For any rate factors, instants never decrease, and none precedes the factor change.
        #[test]
        fn rate_factor_never_moves_instants_backwards(
            spec in any_spec(), factors in proptest::collection::vec(0.1..10.0f64, 1..8),
        ) {
            let mut merged = MergedSchedules::default();
            merged.add_paced(schedule(&spec, 7));
            let mut last = Nanos(0);
            for factor in factors {
                for _ in 0..50 {
                    let (at, _) = merged.take().expect("schedules are infinite");
                    prop_assert!(at >= last);
                    last = at;
                }
                let next = merged.next_due().expect("schedules are infinite");
                let now = Nanos(last.0 + (next.0 - last.0) / 2);
                merged.pace(factor, now);
                prop_assert!(merged.next_due().expect("schedules are infinite") >= now);
                last = now;
            }
        }

        #[test]
        fn merge_is_ordered_and_complete(specs in proptest::collection::vec(any_spec(), 1..5)) {
            let mut merged = MergedSchedules::default();
            for spec in &specs {
                merged.add(schedule(spec, 7));
            }
            let mut expected: Vec<Nanos> = specs.iter().flat_map(|spec| {
                let mut schedule = schedule(spec, 7);
                (0..200).map(move |_| schedule.next_instant()).collect::<Vec<_>>()
            }).collect();
            expected.sort_unstable();
            for at in expected.into_iter().take(200) {
                prop_assert_eq!(merged.next_due(), Some(at));
                prop_assert_eq!(merged.take().map(|(at, _)| at), Some(at));
            }
        }
    }
}
