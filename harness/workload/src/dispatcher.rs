//! Dispatches operations at their scheduled times, and provides the runtimes that execute them.
//!
//! The dispatcher is a task of the runtime that sends, so an operation needs no wake-up of another thread. On the real
//! clock it waits on a kernel timer, because the runtime's has millisecond resolution. It never waits for a response.

use std::{
    future::Future,
    io,
    os::fd::{AsFd as _, AsRawFd, RawFd},
    sync::{Arc, Mutex},
    time::Duration,
};

use firedrill_core::base::{Nanos, RunClock, lock, lower_priority, set_realtime_priority};
use nix::sys::timerfd::{ClockId, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags};
use tokio::{
    io::{Interest, unix::AsyncFd},
    runtime::{Builder, Handle, Runtime},
    sync::watch,
    task::AbortHandle,
};

use crate::{WorkloadControl, WorkloadError, schedule::MergedSchedules};

/// The least time between two wake-ups. At a high rate, waking for each operation would cost more than sending it.
const WAKE_INTERVAL_MIN: Duration = Duration::from_micros(400);
/// Operations dispatched in a row before the earlier ones and their responses get a turn.
const BATCH: u32 = 32;
/// The most turns that they get, so that a runtime that never catches up does not stop the schedule.
const YIELDS_MAX: u32 = 256;
/// An operation that is dispatched within this time shows that the dispatcher keeps up.
const ON_TIME: Duration = Duration::from_millis(2);
/// The generator is overloaded while it is this late, after it has been behind for `OVERLOAD_OPERATIONS` in a row. A
/// short stall of the host, or any stall at a low rate, only delays operations.
const OVERLOAD_LAG: Duration = Duration::from_millis(100);
const OVERLOAD_OPERATIONS: u32 = 1000;
/// Maximum worker threads per executor.
const WORKERS: usize = 2;
/// Niceness added to listener threads. Under contention they get about half the CPU share of senders.
const LISTENERS_NICE: i32 = 3;

/// Runs a workload's tasks on dedicated threads, so that the controller cannot delay the load.
#[derive(Debug)]
pub struct Executor {
    handle: Handle,
    owned: Option<Runtime>,
}

impl Executor {
    /// Creates the executor that sends operations.
    ///
    /// # Errors
    /// Fails if threads cannot be started.
    pub fn new(clock: &RunClock) -> Result<Self, WorkloadError> {
        Self::of(clock, "load", 0)
    }

    /// Creates the executor for listening devices. Its lower priority keeps a reconnect storm from delaying sends.
    ///
    /// # Errors
    /// Fails if threads cannot be started.
    pub fn for_listeners(clock: &RunClock) -> Result<Self, WorkloadError> {
        Self::of(clock, "devices", LISTENERS_NICE)
    }

    /// Creates the executor for the caller's closures, with a pool of up to `threads` blocking threads. They have
    /// normal priority, because a closure that spins at real-time priority would starve the host.
    pub(crate) fn for_closures(threads: usize) -> Result<Self, WorkloadError> {
        Self::dedicated(
            "closures",
            Builder::new_multi_thread()
                .worker_threads(WORKERS)
                .max_blocking_threads(threads),
        )
    }

    /// Creates a dedicated runtime or, on a virtual clock, uses the current one.
    fn of(clock: &RunClock, name: &str, nicer_by: i32) -> Result<Self, WorkloadError> {
        if clock.is_virtual() {
            return Ok(Self {
                handle: Handle::current(),
                owned: None,
            });
        }
        // Threads that share a processor only wake each other, and the system under test needs processors too.
        let processors = std::thread::available_parallelism().map_or(1, usize::from);
        let workers = (processors / 2).clamp(1, WORKERS);
        let set_priority = move || match nicer_by {
            0 => set_realtime_priority(),
            by => lower_priority(by),
        };
        Self::dedicated(
            name,
            Builder::new_multi_thread()
                .worker_threads(workers)
                .on_thread_start(set_priority),
        )
    }

    fn dedicated(name: &str, builder: &mut Builder) -> Result<Self, WorkloadError> {
        let runtime = builder
            .thread_name(name)
            .enable_all()
            .build()
            .map_err(|e| WorkloadError::context(format!("failed to start the {name} threads"), e))?;
        Ok(Self {
            handle: runtime.handle().clone(),
            owned: Some(runtime),
        })
    }

    /// Returns the handle for spawning tasks.
    pub const fn handle(&self) -> &Handle {
        &self.handle
    }

    /// Runs `work` on this executor and waits for its result.
    ///
    /// # Errors
    /// Fails if the task ends without a result.
    pub async fn run<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, WorkloadError> {
        let ended = self.handle.spawn(work).await;
        ended.map_err(|e| WorkloadError::context("a workload task ended early", e))
    }
}

impl Drop for Executor {
    fn drop(&mut self) {
        if let Some(runtime) = self.owned.take() {
            // Must not block, because this may be dropped on a thread of another runtime.
            runtime.shutdown_background();
        }
    }
}

type Submit = Box<dyn FnMut(Nanos, usize) + Send>;

/// A running dispatcher. It stops when dropped.
pub struct Dispatcher {
    submit: Arc<Mutex<Option<Submit>>>,
    task: AbortHandle,
}

impl Dispatcher {
    /// Calls `submit` at each scheduled instant, with that instant and the index of its schedule. `submit` must not
    /// block. Scaled schedules follow the rate factor of `control`.
    ///
    /// # Errors
    /// Fails if the timer cannot be created.
    pub fn start(
        executor: &Executor,
        clock: RunClock,
        mut schedules: MergedSchedules,
        control: Arc<WorkloadControl>,
        submit: impl FnMut(Nanos, usize) + Send + 'static,
    ) -> Result<Self, WorkloadError> {
        let timer = Timer::new(clock, &executor.handle);
        let mut timer = timer.map_err(|e| WorkloadError::context("failed to create the dispatcher's timer", e))?;
        let submit = Arc::new(Mutex::new(Some(Box::new(submit) as Submit)));
        let (shared, mut paced) = (Arc::clone(&submit), RateFollower::new(control, &clock));
        let task = executor.handle.spawn(async move {
            let mut behind: u32 = 0;
            while let Some(due) = schedules.next_due() {
                tokio::select! {
                    biased;
                    () = timer.until(due) => {}
                    // This cannot fail, because `paced` keeps the sender alive.
                    _ = paced.requested_factor.changed() => {
                        paced.follow(&mut schedules, clock.now().min(due));
                        continue;
                    }
                }
                let Some((at, number)) = schedules.take() else { break };
                let lag = clock.now().since(at);
                behind = if lag > ON_TIME { behind.saturating_add(1) } else { 0 };
                (paced.control).set_overloaded(lag > OVERLOAD_LAG && behind > OVERLOAD_OPERATIONS);
                paced.count_dispatched(&schedules, number);
                if let Some(submit) = &mut *lock(&shared) {
                    submit(at, number);
                }
            }
        });
        let task = task.abort_handle();
        Ok(Self { submit, task })
    }

    /// Stops dispatching. Nothing is submitted once this returns.
    pub fn stop(&mut self) {
        lock(&self.submit).take();
        self.task.abort();
    }
}

impl Drop for Dispatcher {
    fn drop(&mut self) {
        self.stop();
    }
}

impl std::fmt::Debug for Dispatcher {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Dispatcher")
    }
}

/// Waits for instants of the run clock.
struct Timer {
    clock: RunClock,
    /// `None` on a virtual clock.
    alarm: Option<AsyncFd<Alarm>>,
    woke: Nanos,
    /// Instants since the task last let others run.
    in_a_row: u32,
}

struct Alarm(TimerFd);

impl AsRawFd for Alarm {
    fn as_raw_fd(&self) -> RawFd {
        self.0.as_fd().as_raw_fd()
    }
}

impl Timer {
    fn new(clock: RunClock, runtime: &Handle) -> io::Result<Self> {
        let _runtime = runtime.enter();
        let alarm = (!clock.is_virtual()).then(|| {
            let timer = TimerFd::new(
                ClockId::CLOCK_MONOTONIC,
                TimerFlags::TFD_NONBLOCK | TimerFlags::TFD_CLOEXEC,
            )?;
            // SAFETY: `Alarm` owns its descriptor and never replaces it.
            io::Result::Ok(unsafe { AsyncFd::register_with_interest(Alarm(timer), Interest::READABLE) }?)
        });
        Ok(Self {
            clock,
            alarm: alarm.transpose()?,
            woke: Nanos(0),
            in_a_row: 0,
        })
    }

    /// Returns once `due` has come, and never earlier.
    async fn until(&mut self, due: Nanos) {
        let Some(alarm) = &self.alarm else {
            return self.clock.sleep_until(due).await;
        };
        if due > self.woke {
            let at = due.max(self.woke.plus(WAKE_INTERVAL_MIN));
            let monotonic = Duration::from_nanos(self.clock.origin_monotonic_ns().saturating_add(at.0));
            while self.clock.now() < at {
                self.in_a_row = 0;
                let expiration = Expiration::OneShot(monotonic.into());
                let is_set = (alarm.get_ref().0).set(expiration, TimerSetTimeFlags::TFD_TIMER_ABSTIME);
                if is_set.is_ok()
                    && let Ok(mut ready) = alarm.readable().await
                {
                    ready.clear_ready();
                } else {
                    self.clock.sleep_until(at).await;
                }
            }
            self.woke = self.clock.now();
        }
        self.in_a_row += 1;
        if self.in_a_row > BATCH {
            self.in_a_row = 0;
            // Tasks that overflow a worker's own queue rarely get a turn beside new ones, and would time out there.
            let metrics = Handle::current().metrics();
            for _ in 0..YIELDS_MAX {
                tokio::task::yield_now().await;
                if metrics.global_queue_depth() == 0 {
                    break;
                }
            }
        }
    }
}

/// Applies a workload's requested rate factor to its schedules.
struct RateFollower {
    control: Arc<WorkloadControl>,
    requested_factor: watch::Receiver<f64>,
}

impl RateFollower {
    fn new(control: Arc<WorkloadControl>, clock: &RunClock) -> Self {
        let mut requested_factor = control.requested_factor();
        // Apply any factor that was requested before the dispatcher started.
        requested_factor.mark_changed();
        control.set_applied_factor(Some((1.0, clock.now())));
        Self {
            control,
            requested_factor,
        }
    }

    fn follow(&mut self, schedules: &mut MergedSchedules, now: Nanos) {
        let factor = *self.requested_factor.borrow_and_update();
        schedules.pace(factor, now);
        self.control.set_applied_factor(Some((factor, now)));
    }

    fn count_dispatched(&self, schedules: &MergedSchedules, number: usize) {
        if schedules.is_paced(number) {
            self.control.dispatched();
        }
    }
}

impl Drop for RateFollower {
    fn drop(&mut self) {
        self.control.set_applied_factor(None);
        self.control.set_overloaded(false);
    }
}

#[cfg(test)]
mod tests {
    use firedrill_core::base::RngStreams;

    use super::*;
    use crate::{Schedule, ScheduleSpec};

    fn schedules(start: Nanos, per_s: f64) -> MergedSchedules {
        let mut schedules = MergedSchedules::default();
        let spec = ScheduleSpec::constant(per_s);
        schedules.add(Schedule::new(&spec, start, &RngStreams::new(1), "x").expect("valid"));
        schedules
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn listener_threads_have_lower_priority_than_senders() {
        // SAFETY: the call takes only integers; 0 means the calling thread.
        let niceness = || unsafe { nix::libc::getpriority(nix::libc::PRIO_PROCESS, 0) };
        let of = |executor: Executor| {
            let (sender, receiver) = std::sync::mpsc::channel();
            executor
                .handle()
                .spawn(async move { sender.send(niceness()).expect("the receiver is alive") });
            receiver.recv().expect("a number")
        };
        let clock = RunClock::start();
        let sending = of(Executor::new(&clock).expect("threads"));
        let listening = of(Executor::for_listeners(&clock).expect("threads"));
        assert_eq!(
            (sending, listening),
            (niceness(), (niceness() + LISTENERS_NICE).min(19))
        );
    }

    #[tokio::test(start_paused = true)]
    async fn virtual_clock_dispatches_at_exact_instants() {
        let clock = RunClock::start_virtual();
        let executor = Executor::new(&clock).expect("the runtime");
        let submitted = Arc::new(Mutex::new(Vec::new()));
        let sink = Arc::clone(&submitted);
        let (schedules, control) = (schedules(Nanos::from_millis(10), 100.0), Arc::default());
        let mut dispatch = Dispatcher::start(&executor, clock, schedules, control, move |at, _| {
            sink.lock().expect("unpoisoned").push((at, clock.now()));
        })
        .expect("started");
        clock.sleep(Duration::from_millis(105)).await;
        dispatch.stop();
        clock.sleep(Duration::from_millis(100)).await;
        let submitted = submitted.lock().expect("unpoisoned");
        let expected: Vec<_> = (1..=10)
            .map(|n| (Nanos::from_millis(n * 10), Nanos::from_millis(n * 10)))
            .collect();
        assert_eq!(*submitted, expected);
    }

    #[test]
    fn dispatcher_that_is_behind_lets_operations_run_and_stops_at_once() {
        let clock = RunClock::start();
        let executor = Executor::new(&clock).expect("threads");
        let (sender, receiver) = std::sync::mpsc::channel();
        let (handle, submitted) = (executor.handle().clone(), Arc::new(Mutex::new(0)));
        let count = Arc::clone(&submitted);
        // Each submission takes longer than the time until the next.
        let submit = move |_, _| {
            clock.block_until(clock.now().plus(Duration::from_micros(100)));
            *lock(&count) += 1;
            let sender = sender.clone();
            handle.spawn(async move { sender.send(()) });
        };
        let schedules = schedules(clock.now(), 1e5);
        let mut dispatch = Dispatcher::start(&executor, clock, schedules, Arc::default(), submit).expect("started");
        for _ in 0..200 {
            receiver.recv_timeout(Duration::from_secs(30)).expect("operations run");
        }
        dispatch.stop();
        let at_stop = *lock(&submitted);
        assert_eq!(200 + receiver.iter().count(), at_stop);
    }

    #[test]
    fn dispatcher_that_is_behind_waits_for_tasks_that_overflowed() {
        let clock = RunClock::start();
        let executor = Executor::dedicated("load", Builder::new_multi_thread().worker_threads(1)).expect("a thread");
        let (sender, receiver) = std::sync::mpsc::channel();
        let (handle, waiting) = (executor.handle().clone(), Arc::new(Mutex::new(0)));
        // A batch starts more tasks than the worker's queue holds.
        let submit = move |_, _| {
            let _sent = sender.send(*lock(&waiting));
            for waiting in std::iter::repeat_n(Arc::clone(&waiting), 20) {
                *lock(&waiting) += 1;
                handle.spawn(async move { *lock(&waiting) -= 1 });
            }
        };
        // A second's worth is overdue from the start.
        let clock = RunClock::with_origin(clock.origin_monotonic_ns() - 1_000_000_000);
        let _dispatch = Dispatcher::start(&executor, clock, schedules(Nanos(0), 1e4), Arc::default(), submit);
        let most = receiver.iter().take(5000).max();
        assert!(most < Some(2000), "{most:?} tasks were waiting");
    }

    #[test]
    fn real_clock_never_dispatches_early_or_skips() {
        let clock = RunClock::start();
        let executor = Executor::new(&clock).expect("threads");
        let (sender, receiver) = std::sync::mpsc::channel();
        let (schedules, control) = (schedules(clock.now(), 2000.0), Arc::default());
        let mut dispatch = Dispatcher::start(&executor, clock, schedules, control, move |at, _| {
            // The receiver is dropped only when the test ends.
            let _sent = sender.send((at, clock.now()));
        })
        .expect("started");
        let submitted: Vec<(Nanos, Nanos)> = receiver.iter().take(200).collect();
        dispatch.stop();
        assert!(submitted.iter().all(|(at, now)| now >= at));
        assert!(
            submitted
                .windows(2)
                .all(|pair| pair[1].0.since(pair[0].0) == Duration::from_micros(500))
        );
    }
}
