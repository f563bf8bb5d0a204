//! Faults of a disk: delayed calls, failed calls and lack of space. Each fault counts the calls that it affects.

use std::{
    collections::BTreeMap,
    sync::{Condvar, Mutex},
    time::Duration,
};

use firedrill_core::base::lock;
use nix::errno::Errno;
use rand::RngExt as _;
use rand_chacha::ChaCha8Rng;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A kind of call to a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum DiskCall {
    /// A read that misses the page cache.
    Read,
    /// A write.
    Write,
    /// A sync of a file or directory.
    Fsync,
}

impl DiskCall {
    const fn name(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::Fsync => "fsync",
        }
    }
}

/// What a fault does to a disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DiskFault {
    /// Delays calls. The delays of several faults add up.
    Delay {
        /// The calls to delay.
        calls: Vec<DiskCall>,
        /// The delay of each.
        delay: Duration,
    },
    /// Fails calls with `EIO`. They have no effect.
    Error {
        /// The calls to fail.
        calls: Vec<DiskCall>,
        /// The probability that one fails, 1 to 100.
        percent: u32,
    },
    /// Fails calls that create or grow a file with `ENOSPC`, and reports no free space.
    Full,
}

/// The number of calls that a fault affected, by kind: `read`, `write`, `fsync`, `allocate` or `statfs`.
pub type DiskHits = BTreeMap<&'static str, u64>;

/// The active faults of one disk, by id.
#[derive(Debug, Default)]
pub struct DiskFaults {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    active: BTreeMap<String, Active>,
    /// Incremented to end all delays in progress.
    releases: u64,
}

#[derive(Debug)]
struct Active {
    fault: DiskFault,
    rng: ChaCha8Rng,
    hits: DiskHits,
}

impl Active {
    fn hit(&mut self, call: &'static str) {
        *self.hits.entry(call).or_default() += 1;
    }
}

impl DiskFaults {
    /// Applies `fault` to all later calls. `rng` picks the calls that fail.
    pub fn add(&self, id: &str, fault: DiskFault, rng: ChaCha8Rng) {
        let hits = DiskHits::new();
        lock(&self.state)
            .active
            .insert(id.to_owned(), Active { fault, rng, hits });
    }

    /// Ends fault `id`, including its delays in progress, and returns the calls that it affected.
    pub fn remove(&self, id: &str) -> DiskHits {
        let removed = lock(&self.state).active.remove(id);
        self.changed.notify_all();
        removed.map(|active| active.hits).unwrap_or_default()
    }

    /// Ends the delays in progress. Later calls are delayed again.
    pub(crate) fn release_delayed(&self) {
        lock(&self.state).releases += 1;
        self.changed.notify_all();
    }

    /// Blocks for the delays that apply to `call`, then returns the error that applies to it, if any.
    pub(super) fn admit(&self, call: DiskCall) -> Result<(), Errno> {
        let mut state = lock(&self.state);
        let (releases, mut delays) = (state.releases, Vec::new());
        for (id, active) in &mut state.active {
            if let DiskFault::Delay { calls, delay } = &active.fault
                && calls.contains(&call)
            {
                delays.push((id.clone(), *delay));
                active.hit(call.name());
            }
        }
        for (id, delay) in delays {
            let applies = |state: &mut State| state.releases == releases && state.active.contains_key(&id);
            let waited = self.changed.wait_timeout_while(state, delay, applies);
            state = waited.unwrap_or_else(std::sync::PoisonError::into_inner).0;
        }
        let mut result = Ok(());
        for active in state.active.values_mut() {
            if let DiskFault::Error { calls, percent } = &active.fault
                && calls.contains(&call)
                && active.rng.random_range(0..100_u32) < *percent
            {
                active.hit(call.name());
                result = Err(Errno::EIO);
            }
        }
        result
    }

    /// Fails a call that needs more space if the disk is full.
    pub(super) fn allocate(&self) -> Result<(), Errno> {
        if self.hit_if_full("allocate") {
            return Err(Errno::ENOSPC);
        }
        Ok(())
    }

    /// Returns whether `statfs` must report no free space.
    pub(super) fn report_full(&self) -> bool {
        self.hit_if_full("statfs")
    }

    fn hit_if_full(&self, call: &'static str) -> bool {
        let mut full = false;
        for active in lock(&self.state).active.values_mut() {
            if active.fault == DiskFault::Full {
                active.hit(call);
                full = true;
            }
        }
        full
    }
}

#[cfg(test)]
mod tests {
    use firedrill_core::base::{RngStreams, RunClock};

    use super::*;

    fn add(faults: &DiskFaults, id: &str, fault: DiskFault) {
        faults.add(id, fault, RngStreams::new(1).stream(id));
    }

    fn write_delay(delay: Duration) -> DiskFault {
        let calls = vec![DiskCall::Write];
        DiskFault::Delay { calls, delay }
    }

    #[test]
    fn errors_hit_the_selected_share_of_the_selected_calls() {
        let faults = DiskFaults::default();
        let calls = vec![DiskCall::Fsync];
        add(&faults, "1", DiskFault::Error { calls, percent: 20 });
        let failures = |call| (0..1000).filter(|_| faults.admit(call) == Err(Errno::EIO)).count() as u64;
        let failed = failures(DiskCall::Fsync);
        assert!((150..250).contains(&failed), "{failed}");
        assert_eq!((failures(DiskCall::Write), faults.allocate()), (0, Ok(())));
        assert_eq!(faults.remove("1"), DiskHits::from([("fsync", failed)]));
        assert_eq!(failures(DiskCall::Fsync), 0);
    }

    #[test]
    fn disk_is_full_until_the_last_fault_ends() {
        let faults = DiskFaults::default();
        add(&faults, "1", DiskFault::Full);
        assert_eq!(faults.allocate(), Err(Errno::ENOSPC));
        add(&faults, "2", DiskFault::Full);
        assert_eq!(faults.remove("1"), DiskHits::from([("allocate", 1)]));
        assert!(faults.report_full());
        assert_eq!(faults.remove("2"), DiskHits::from([("statfs", 1)]));
        assert_eq!((faults.allocate(), faults.report_full()), (Ok(()), false));
    }

    #[test]
    fn delays_add_up() {
        let (faults, clock) = (DiskFaults::default(), RunClock::start());
        add(&faults, "1", write_delay(Duration::from_millis(20)));
        add(&faults, "2", write_delay(Duration::from_millis(30)));
        assert_eq!(faults.admit(DiskCall::Write), Ok(()));
        assert!(clock.now().as_millis_f64() >= 50.0);
    }

    #[test]
    fn heal_and_kill_end_a_delay_in_progress() {
        let ends: [fn(&DiskFaults); 2] = [|faults| drop(faults.remove("1")), DiskFaults::release_delayed];
        for end in ends {
            let (faults, clock) = (DiskFaults::default(), RunClock::start());
            add(&faults, "1", write_delay(Duration::from_secs(30)));
            std::thread::scope(|scope| {
                let call = scope.spawn(|| faults.admit(DiskCall::Write));
                while !call.is_finished() && lock(&faults.state).active["1"].hits.is_empty() {
                    std::thread::yield_now();
                }
                end(&faults);
            });
            assert!(clock.now().as_millis_f64() < 30_000.0);
        }
    }
}
