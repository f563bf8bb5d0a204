//! Run-time control of a workload: scales its rate, and restarts, pauses or disconnects its clients.
//!
//! Schedules stay as they were fixed before the run. A rate factor only changes how fast their time passes from a given
//! instant, so every operation still has a scheduled time that is independent of earlier outcomes.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use firedrill_core::base::{Nanos, RunClock, lock};
use tokio::sync::watch;

use crate::{
    broadcast::{is_selected, millionths},
    disconnect::DisconnectControl,
    error::WorkloadError,
    pause::PauseControl,
};

/// Timeout for the dispatcher to apply a new rate.
const APPLY_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for the operations that confirm a new rate.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);
/// Number of dispatched operations that confirm a new rate.
const CONFIRM_OPERATIONS: u64 = 10;
/// Timeout for devices to drop their sessions.
const RESTART_TIMEOUT: Duration = Duration::from_secs(1);

/// Interval between updates of a ramping factor.
const RAMP_STEP: Duration = Duration::from_millis(100);

/// When a change took effect, and the evidence for it.
type Confirmation = (Nanos, String);

/// A rate factor that ramps linearly from 1 to its target.
#[derive(Clone, Copy, Debug, PartialEq)]
struct RateFactor {
    to: f64,
    since: Nanos,
    over: Duration,
}

impl RateFactor {
    fn at(self, now: Nanos) -> f64 {
        let passed = now.since(self.since);
        if passed >= self.over {
            return self.to;
        }
        (self.to - 1.0).mul_add(passed.as_secs_f64() / self.over.as_secs_f64(), 1.0)
    }
}

/// A client restart: its sequence number and the fraction of devices affected, in millionths.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ClientRestart {
    /// The number of restarts so far, including this one.
    pub(crate) number: u64,
    share: u64,
}

impl ClientRestart {
    /// Returns whether a device is affected, given a random number drawn for that device and this restart.
    pub(crate) const fn selects(self, drawn: u64) -> bool {
        is_selected(self.share, drawn)
    }
}

/// Changes one workload's rate and client state at run time.
#[derive(Debug)]
pub struct WorkloadControl {
    /// The active rate factors, by fault ID.
    factors: Mutex<BTreeMap<String, RateFactor>>,
    /// Their product.
    requested_factor: watch::Sender<f64>,
    /// The factor that the dispatcher applies, and since when. `None` while it is not running.
    applied_factor: watch::Sender<Option<(f64, Nanos)>>,
    /// Number of operations dispatched from the scaled schedules.
    dispatched: watch::Sender<u64>,
    is_overloaded: AtomicBool,
    restart: watch::Sender<ClientRestart>,
    /// Counts of all devices, those that acknowledged the last restart, and those that it affected.
    devices: AtomicU64,
    acknowledged: watch::Sender<u64>,
    dropped: AtomicU64,
    pause: PauseControl,
    disconnect: DisconnectControl,
}

impl Default for WorkloadControl {
    fn default() -> Self {
        Self {
            factors: Mutex::default(),
            requested_factor: watch::Sender::new(1.0),
            applied_factor: watch::Sender::default(),
            dispatched: watch::Sender::new(0),
            is_overloaded: AtomicBool::new(false),
            restart: watch::Sender::default(),
            devices: AtomicU64::new(0),
            acknowledged: watch::Sender::new(0),
            dropped: AtomicU64::new(0),
            pause: PauseControl::default(),
            disconnect: DisconnectControl::default(),
        }
    }
}

impl WorkloadControl {
    /// Multiplies the rate by `factor` until fault `id` is released. Concurrent factors multiply. Returns once
    /// operations have been dispatched at the new rate.
    ///
    /// # Errors
    /// Fails if no operations are being dispatched.
    pub async fn hold(&self, id: &str, factor: f64, clock: RunClock) -> Result<Confirmation, WorkloadError> {
        self.insert_factor(id, factor, Duration::ZERO, clock);
        self.apply_factors(clock).await
    }

    /// Like [`WorkloadControl::hold`], but ramps linearly to `factor` during `over`. Returns once the ramp has started.
    ///
    /// # Errors
    /// Fails if no operations are being dispatched.
    pub async fn ramp(
        self: &Arc<Self>,
        id: &str,
        factor: f64,
        over: Duration,
        clock: RunClock,
    ) -> Result<Confirmation, WorkloadError> {
        let before = *self.requested_factor.borrow();
        let inserted = self.insert_factor(id, factor, over, clock);
        let (control, id) = (Arc::clone(self), id.to_owned());
        // The task ends with the ramp, or earlier if the fault is healed.
        tokio::spawn(async move {
            while clock.now().since(inserted.since) < over {
                clock.sleep(RAMP_STEP.min(over)).await;
                let factors = lock(&control.factors);
                if factors.get(&id) != Some(&inserted) {
                    return;
                }
                control.requested_factor.send_replace(product(&factors, clock.now()));
            }
        });
        let (_, took) = self.confirm_factor(clock, |pace| !same(pace, before)).await?;
        Ok((
            inserted.since,
            format!(
                "the load is ramping to {factor} times its rate over {over:?}: {CONFIRM_OPERATIONS} operations \
                 were dispatched within {took:?}"
            ),
        ))
    }

    fn insert_factor(&self, id: &str, to: f64, over: Duration, clock: RunClock) -> RateFactor {
        let since = clock.now();
        let factor = RateFactor { to, since, over };
        lock(&self.factors).insert(id.to_owned(), factor);
        factor
    }

    /// Removes the rate factor of fault `id`.
    ///
    /// # Errors
    /// Fails if no operations are being dispatched.
    pub async fn release(&self, id: &str, clock: RunClock) -> Result<Confirmation, WorkloadError> {
        lock(&self.factors).remove(id);
        self.apply_factors(clock).await
    }

    async fn apply_factors(&self, clock: RunClock) -> Result<Confirmation, WorkloadError> {
        let factor = {
            let factors = lock(&self.factors);
            let factor = product(&factors, clock.now());
            self.requested_factor.send_replace(factor);
            factor
        };
        // While another factor is ramping, the rate keeps changing.
        let ramping = |_: f64| {
            lock(&self.factors)
                .values()
                .any(|it| clock.now().since(it.since) < it.over)
        };
        let (since, took) = self
            .confirm_factor(clock, |pace| same(pace, factor) || ramping(pace))
            .await?;
        Ok((
            since,
            format!(
                "the load runs at {factor} times its rate: {CONFIRM_OPERATIONS} operations were dispatched \
                 within {took:?}"
            ),
        ))
    }

    /// Waits until a matching factor is applied and operations have been dispatched with it. Returns when it was
    /// applied and how long the confirmation took.
    async fn confirm_factor(
        &self,
        clock: RunClock,
        is_expected: impl Fn(f64) -> bool,
    ) -> Result<(Nanos, Duration), WorkloadError> {
        let mut applied_factor = self.applied_factor.subscribe();
        let wait_applied =
            applied_factor.wait_for(|applied_factor| applied_factor.is_some_and(|(pace, _)| is_expected(pace)));
        let since = tokio::select! {
            biased;
            applied = wait_applied => applied.ok().and_then(|it| it.map(|(_, since)| since)),
            () = clock.sleep(APPLY_TIMEOUT) => None,
        };
        let since = since.ok_or_else(|| {
            WorkloadError::NoEffect("the load did not change its rate because it is not running".to_owned())
        })?;
        let mut dispatched = self.dispatched.subscribe();
        let enough = *dispatched.borrow() + CONFIRM_OPERATIONS;
        tokio::select! {
            biased;
            _ = dispatched.wait_for(|count| *count >= enough) => {}
            () = clock.sleep(CONFIRM_TIMEOUT) => {
                return Err(WorkloadError::NoEffect(format!("fewer than {CONFIRM_OPERATIONS} operations were dispatched within {CONFIRM_TIMEOUT:?}")));
            }
        }
        Ok((since, clock.now().since(since)))
    }

    /// Makes a random `share` of the devices drop their streams and sessions and log in again, as on an app restart.
    /// Returns once they have dropped them.
    ///
    /// # Errors
    /// Fails if no device dropped its session.
    pub async fn restart(&self, share: f64, clock: RunClock) -> Result<Confirmation, WorkloadError> {
        let at = clock.now();
        self.dropped.store(0, Ordering::Relaxed);
        self.acknowledged.send_replace(0);
        self.restart.send_modify(|restart| {
            restart.number += 1;
            restart.share = millionths(share);
        });
        let all = self.devices.load(Ordering::Relaxed);
        let mut acknowledged = self.acknowledged.subscribe();
        // A device that is reconnecting sees the restart before its next connection, so do not wait for it.
        tokio::select! {
            biased;
            _ = acknowledged.wait_for(|acknowledged| *acknowledged >= all) => {}
            () = clock.sleep(RESTART_TIMEOUT) => {}
        }
        match self.dropped.load(Ordering::Relaxed) {
            0 => Err(WorkloadError::NoEffect("no device dropped its session".to_owned())),
            dropped => Ok((
                at,
                format!("{dropped} of {all} devices dropped their sessions and are logging in again"),
            )),
        }
    }

    /// Returns the control that pauses devices.
    pub const fn pause(&self) -> &PauseControl {
        &self.pause
    }

    /// Returns the control that disconnects devices.
    pub const fn disconnect(&self) -> &DisconnectControl {
        &self.disconnect
    }

    /// Subscribes to the requested rate factor.
    pub(crate) fn requested_factor(&self) -> watch::Receiver<f64> {
        self.requested_factor.subscribe()
    }

    /// Reports the factor that the dispatcher now applies, or `None` when it has stopped.
    pub(crate) fn set_applied_factor(&self, pace: Option<(f64, Nanos)>) {
        self.applied_factor.send_replace(pace);
    }

    /// Counts one operation dispatched from a scaled schedule.
    pub(crate) fn dispatched(&self) {
        self.dispatched.send_if_modified(|count| {
            *count += 1;
            self.dispatched.receiver_count() > 0
        });
    }

    pub(crate) fn set_overloaded(&self, is_overloaded: bool) {
        self.is_overloaded.store(is_overloaded, Ordering::Relaxed);
    }

    /// Returns whether the dispatcher is so far behind its schedule that operations must be shed.
    pub(crate) fn is_overloaded(&self) -> bool {
        self.is_overloaded.load(Ordering::Relaxed)
    }

    /// Registers a device and returns its receiver for restarts.
    pub(crate) fn register(&self) -> watch::Receiver<ClientRestart> {
        self.devices.fetch_add(1, Ordering::Relaxed);
        self.restart.subscribe()
    }

    /// Acknowledges a restart for one device, with whether it was affected.
    pub(crate) fn acknowledged(&self, hit: bool) {
        self.dropped.fetch_add(u64::from(hit), Ordering::Relaxed);
        self.acknowledged.send_modify(|acknowledged| *acknowledged += 1);
    }
}

/// Returns the product of all factors at `now`.
fn product(factors: &BTreeMap<String, RateFactor>, now: Nanos) -> f64 {
    factors.values().map(|factor| factor.at(now)).product()
}

fn same(one: f64, other: f64) -> bool {
    (one - other).abs() < 1e-9
}

#[cfg(test)]
mod tests {
    use firedrill_core::base::RngStreams;

    use super::*;
    use crate::{
        Schedule, ScheduleSpec,
        dispatcher::{Dispatcher, Executor},
        schedule::MergedSchedules,
    };

    fn at(ms: u64) -> Nanos {
        Nanos::from_millis(ms)
    }

    /// The instants that were dispatched, each with the number of its schedule.
    type Submitted = Arc<Mutex<Vec<(Nanos, usize)>>>;

    /// Dispatches a load of 100/s, which is schedule 0, and a probe of 50/s.
    fn dispatch(clock: RunClock) -> (Arc<WorkloadControl>, Dispatcher, Submitted) {
        let of = |per_s| Schedule::new(&ScheduleSpec::constant(per_s), Nanos(0), &RngStreams::new(1), "x");
        let mut schedules = MergedSchedules::default();
        schedules.add_paced(of(100.0).unwrap());
        schedules.add(of(50.0).unwrap());
        let (control, submitted) = (Arc::default(), Submitted::default());
        let (executor, sink) = (Executor::new(&clock).unwrap(), Arc::clone(&submitted));
        let submit = move |at, number| lock(&sink).push((at, number));
        let dispatcher = Dispatcher::start(&executor, clock, schedules, Arc::clone(&control), submit);
        (control, dispatcher.unwrap(), submitted)
    }

    fn count(submitted: &Submitted, number: usize, times: std::ops::Range<Nanos>) -> usize {
        let is_counted = |it: &&(Nanos, usize)| it.1 == number && times.contains(&it.0);
        lock(submitted).iter().filter(is_counted).count()
    }

    #[tokio::test(start_paused = true)]
    async fn rate_factor_scales_load_but_not_probes() {
        let clock = RunClock::start_virtual();
        let (control, mut release, submitted) = dispatch(clock);
        clock.sleep(Duration::from_millis(1005)).await;
        let (since, evidence) = control.hold("a", 3.0, clock).await.expect("the factor is applied");
        assert!(since >= at(1005) && since <= at(1006), "{since:?}");
        assert!(evidence.contains("3 times"), "{evidence}");
        clock.sleep_until(at(2005)).await;
        let (until, _) = control.release("a", clock).await.expect("the factor is removed");
        clock.sleep_until(at(3005)).await;
        release.stop();
        assert_eq!(count(&submitted, 0, Nanos(0)..at(1005)), 101);
        for (number, times, expected) in [
            (0, since..until, 300),
            (0, until..at(3005), 100),
            (1, at(1000)..at(3000), 100),
        ] {
            let count = count(&submitted, number, times);
            assert!(count.abs_diff(expected) <= 1, "{count}, not {expected}");
        }
        assert!(lock(&submitted).is_sorted_by_key(|it| it.0));
    }

    #[tokio::test(start_paused = true)]
    async fn ramp_follows_its_slope_and_stops_when_healed() {
        let clock = RunClock::start_virtual();
        let (control, mut release, submitted) = dispatch(clock);
        clock.sleep_until(at(1000)).await;
        let over = Duration::from_secs(10);
        let (since, evidence) = control.ramp("a", 5.0, over, clock).await.expect("the ramp starts");
        assert_eq!(since, at(1000), "a later start would count as a late fault");
        assert!(evidence.contains("ramping to 5 times"), "{evidence}");
        clock.sleep_until(at(13_000)).await;
        control.ramp("b", 2.0, over, clock).await.expect("the ramp starts");
        clock.sleep_until(at(15_000)).await;
        control.release("b", clock).await.expect("the factor is removed");
        clock.sleep_until(at(20_000)).await;
        release.stop();
        let count = |from, to| count(&submitted, 0, at(from)..at(to));
        // From 100 to 500 per second, lagging by at most 0.1 s.
        assert!(count(1000, 11_000).abs_diff(3000) <= 40, "{}", count(1000, 11_000));
        assert!(count(11_000, 13_000).abs_diff(1000) <= 2, "{}", count(11_000, 13_000));
        assert!(count(13_000, 15_000) > 1050, "the second factor multiplies the first");
        assert!(count(16_000, 20_000).abs_diff(2000) <= 2, "the ramp stops when healed");
    }

    #[tokio::test(start_paused = true)]
    async fn factors_multiply_and_idle_load_is_not_confirmed() {
        let clock = RunClock::start_virtual();
        let control = WorkloadControl::default();
        let mut requested_factor = control.requested_factor();
        for (id, factor, product) in [("a", 3.0, 3.0), ("b", 0.5, 1.5)] {
            assert!(control.hold(id, factor, clock).await.is_err());
            assert!(same(*requested_factor.borrow_and_update(), product));
        }
        assert!(control.release("a", clock).await.is_err());
        assert!(same(*requested_factor.borrow(), 0.5));
    }

    #[tokio::test(start_paused = true)]
    async fn restart_affects_and_reports_its_share() {
        let clock = RunClock::start_virtual();
        let control = Arc::new(WorkloadControl::default());
        assert!(control.restart(1.0, clock).await.is_err(), "no devices are registered");
        for device in 0..1000_u64 {
            let (control, mut restarts) = (Arc::clone(&control), control.register());
            tokio::spawn(async move {
                while restarts.changed().await.is_ok() {
                    let hit = restarts.borrow_and_update().selects(device * 1000);
                    control.acknowledged(hit);
                }
            });
        }
        let (_, evidence) = control.restart(0.25, clock).await.expect("some devices restarted");
        assert!(evidence.starts_with("250 of 1000 devices"), "{evidence}");
    }
}
