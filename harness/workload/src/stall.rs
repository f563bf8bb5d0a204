//! Detects stalls of the harness itself, such as being stopped, swapped out or starved of CPU.
//!
//! A dedicated thread ticks on the run's clock. A very late tick means that no timing in this process can be trusted,
//! so the stall is recorded and the run is inconclusive.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::JoinHandle,
    time::Duration,
};

use firedrill_core::{
    base::{Nanos, RunClock, millis},
    history::{Event, HarnessEvent, HarnessKind, Recorder},
};

const TICK: Duration = Duration::from_millis(50);
/// A tick that is at least this late counts as a stall.
pub const STALL_MIN: Duration = Duration::from_millis(500);

/// Watches for stalls until dropped. Each run starts one.
#[derive(Debug)]
pub struct StallWatch {
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl StallWatch {
    /// Starts the watchdog thread.
    ///
    /// # Errors
    /// Fails if the thread cannot be spawned.
    pub fn start(recorder: Recorder, clock: RunClock) -> std::io::Result<Self> {
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = Arc::clone(&stop);
        let thread = std::thread::Builder::new()
            .name("stall-watch".to_owned())
            .spawn(move || {
                let mut due = clock.now().plus(TICK);
                while !stopped.load(Ordering::Relaxed) {
                    clock.block_until(due);
                    let now = clock.now();
                    if let Some(event) = stall_event(due, now) {
                        recorder.record(event);
                    }
                    due = now.plus(TICK);
                }
            })?;
        Ok(Self {
            stop,
            thread: Some(thread),
        })
    }
}

impl Drop for StallWatch {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            // The thread ends within one tick. A panic in it has already been printed.
            let _ended = thread.join();
        }
    }
}

/// Returns a stall event if a tick that was `due` came too late at `now`.
fn stall_event(due: Nanos, now: Nanos) -> Option<Event> {
    let late = now.since(due);
    (late >= STALL_MIN).then(|| {
        Event::Harness(HarnessEvent {
            at: now,
            kind: HarnessKind::Stalled,
            text: format!(
                "the harness stalled for {:.0} ms, from {:.0} ms to {:.0} ms of the run",
                millis(late + TICK),
                due.minus(TICK).as_millis_f64(),
                now.as_millis_f64()
            ),
        })
    })
}

#[cfg(test)]
mod tests {

    use firedrill_core::history::Header;

    use super::*;

    #[test]
    fn only_a_late_tick_is_a_stall() {
        assert_eq!(stall_event(Nanos::from_millis(1000), Nanos::from_millis(1499)), None);
        assert_eq!(stall_event(Nanos::from_millis(1000), Nanos::from_millis(900)), None);
        let Some(Event::Harness(stalled)) = stall_event(Nanos::from_millis(1000), Nanos::from_millis(4000)) else {
            panic!("three seconds late");
        };
        assert_eq!(stalled.kind, HarnessKind::Stalled);
        assert_eq!(stalled.at, Nanos::from_millis(4000));
        assert!(
            stalled.text.contains("3050 ms, from 950 ms to 4000 ms"),
            "{}",
            stalled.text
        );
    }

    #[test]
    fn thread_exits_on_drop() {
        let recorder = Recorder::in_memory(Header::default());
        let watch = StallWatch::start(recorder, RunClock::start()).expect("a thread");
        let stopped = Arc::clone(&watch.stop);
        drop(watch);
        assert_eq!(Arc::strong_count(&stopped), 1, "its thread has exited");
    }
}
