//! Dispatches operations at their scheduled times, and provides the runtimes that execute them.
//!
//! On the real clock a dedicated thread sleeps until each instant, because runtime timers have millisecond resolution
//! and fire late under load. On a virtual clock the dispatcher is a task. It never waits for a response.

use std::{
    future::Future,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use firedrill_core::base::{RunClock, lower_priority, set_realtime_priority};
use tokio::{
    runtime::{Builder, Handle, Runtime},
    sync::watch,
};

use crate::{WorkloadControl, WorkloadError, schedule::MergedSchedules};

/// Longest time that the dispatcher thread sleeps before checking for a stop.
const STOP_CHECK_INTERVAL: Duration = Duration::from_millis(10);
/// Worker threads per executor.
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
        Self::of(clock, "load", 0, WORKERS)
    }

    /// Creates the executor for listening devices. Its lower priority keeps a reconnect storm from delaying sends.
    ///
    /// # Errors
    /// Fails if threads cannot be started.
    pub fn for_listeners(clock: &RunClock) -> Result<Self, WorkloadError> {
        // Threads that share a processor only wake each other.
        let processors = std::thread::available_parallelism().map_or(1, usize::from);
        Self::of(clock, "devices", LISTENERS_NICE, (processors / 2).clamp(1, WORKERS))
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
    fn of(clock: &RunClock, name: &str, nicer_by: i32, workers: usize) -> Result<Self, WorkloadError> {
        if clock.is_virtual() {
            return Ok(Self {
                handle: Handle::current(),
                owned: None,
            });
        }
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

/// A running dispatcher. It stops when dropped.
#[derive(Debug)]
pub struct Dispatcher {
    stop: Arc<AtomicBool>,
    thread: Option<std::thread::JoinHandle<()>>,
    task: Option<tokio::task::AbortHandle>,
}

impl Dispatcher {
    /// Calls `submit` at each scheduled instant, with that instant and the index of its schedule. `submit` must not
    /// block. Scaled schedules follow the rate factor of `control`.
    ///
    /// # Errors
    /// Fails if threads cannot be started.
    pub fn start(
        executor: &Executor,
        clock: RunClock,
        mut schedules: MergedSchedules,
        control: Arc<WorkloadControl>,
        mut submit: impl FnMut(firedrill_core::base::Nanos, usize) + Send + 'static,
    ) -> Result<Self, WorkloadError> {
        let stop = Arc::new(AtomicBool::new(false));
        let mut paced = RateFollower::new(control, &clock);
        if clock.is_virtual() {
            let task = executor.handle.spawn(async move {
                while let Some(due) = schedules.next_due() {
                    let due_now = tokio::select! {
                        biased;
                        () = clock.sleep_until(due) => true,
                        // This cannot fail, because `paced` keeps the sender alive.
                        _ = paced.requested_factor.changed() => false,
                    };
                    if due_now {
                        let Some((at, number)) = schedules.take() else { break };
                        paced.count_dispatched(&schedules, number);
                        submit(at, number);
                    } else {
                        paced.follow(&mut schedules, clock.now());
                    }
                }
            });
            return Ok(Self {
                stop,
                thread: None,
                task: Some(task.abort_handle()),
            });
        }
        let stopped = Arc::clone(&stop);
        let thread = std::thread::Builder::new()
            .name("release".to_owned())
            .spawn(move || {
                minimize_timer_slack();
                set_realtime_priority();
                while let Some(due) = schedules.next_due().filter(|_| !stopped.load(Ordering::Relaxed)) {
                    let now = clock.now();
                    if now < due && paced.requested_factor.has_changed().unwrap_or(false) {
                        paced.follow(&mut schedules, now);
                    } else if now < due {
                        clock.block_until(due.min(now.plus(STOP_CHECK_INTERVAL)));
                    } else if let Some((at, number)) = schedules.take() {
                        paced.count_dispatched(&schedules, number);
                        submit(at, number);
                    }
                }
            })
            .map_err(|e| WorkloadError::context("failed to start the dispatcher thread", e))?;
        Ok(Self {
            stop,
            thread: Some(thread),
            task: None,
        })
    }

    /// Stops dispatching. Blocks for at most one stop-check interval.
    pub fn stop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            // A panic in the thread has already been printed, and the schedule has stopped either way.
            let _ended = thread.join();
        }
        if let Some(task) = self.task.take() {
            task.abort();
        }
    }
}

impl Drop for Dispatcher {
    fn drop(&mut self) {
        self.stop();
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

    fn follow(&mut self, schedules: &mut MergedSchedules, now: firedrill_core::base::Nanos) {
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
    }
}

/// Minimises this thread's timer slack, which by default delays wake-ups by up to 50 µs.
fn minimize_timer_slack() {
    #[cfg(target_os = "linux")]
    if let Err(error) = nix::sys::prctl::set_timerslack(1) {
        tracing::debug!(%error, "timers keep their default slack");
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use firedrill_core::base::{Nanos, RngStreams};

    use super::*;
    use crate::{Schedule, ScheduleSpec};

    fn schedules(start: Nanos, per_s: f64) -> MergedSchedules {
        let mut schedules = MergedSchedules::default();
        let spec = ScheduleSpec::Constant { per_s };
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
