//! Faults of a disk: delayed calls, failed calls and lack of space. Each fault counts the calls that it affects.

use std::{
    collections::BTreeMap,
    fs::File,
    ops::Range,
    os::unix::fs::MetadataExt as _,
    path::PathBuf,
    sync::{Arc, Condvar, Mutex, mpsc::sync_channel},
    time::{Duration, SystemTime},
};

use firedrill_core::base::{Nanos, RunClock, lock};
use nix::errno::Errno;
use rand::RngExt as _;
use rand_chacha::ChaCha8Rng;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{damage::Damaged, outside::OutsideFiles, volatile::wall_clock};

/// Maximum calls per disk that wait on a thread of their own. Further ones hold up a FUSE thread.
pub(super) const WAITING_MAX: u16 = 512;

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
    /// Fails calls with `EIO`. They have no effect, except that an fsync marks dirty pages clean.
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

/// What a node has written to its disk, except while it was starting or a command ran beside it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskWrites {
    /// When it last wrote.
    pub last: Option<Nanos>,
    /// The bytes written in total.
    pub bytes: u64,
}

/// Where a node found its data after its power losses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecoverySource {
    /// Whether it listed a directory of its disk, or opened a file there for reading.
    pub searched_disk: bool,
    /// Whether it read a file from its disk that it had changed since it first became ready.
    pub read_disk: bool,
    /// The largest such file that it read from outside its disk, and the bytes of all those.
    pub outside: Option<(PathBuf, u64)>,
    /// Why a search for such files was incomplete.
    pub incomplete_search: Option<String>,
}

/// The active faults of one disk, by id, and the writes that a power loss can meet.
#[derive(Debug, Default)]
pub struct DiskFaults {
    state: Mutex<State>,
    changed: Condvar,
    /// Shared with each command that runs beside the node.
    commands: Arc<()>,
}

#[derive(Debug, Default)]
struct State {
    active: BTreeMap<String, Active>,
    /// Incremented to end all delays in progress.
    releases: u64,
    /// The calls that wait on a thread of their own.
    waiting: u16,
    /// Set while writes are counted.
    clock: Option<RunClock>,
    writes: DiskWrites,
    /// When the node first and last became ready.
    ready: Option<(SystemTime, SystemTime)>,
    /// Set by the first power loss.
    recovery: Option<RecoverySource>,
    outside: OutsideFiles,
    /// The damage that the node has not read yet, by fault.
    unread: BTreeMap<String, Damaged>,
}

impl State {
    fn check_outside(&mut self) {
        if let (Some(recovery), Some(read)) = (&mut self.recovery, self.outside.read_again()) {
            recovery.outside = recovery.outside.take().filter(|it| it.1 > read.1).or(Some(read));
        }
    }
}

/// The delays that apply to one call.
struct Delays {
    /// The value of [`State::releases`] when the call arrived.
    releases: u64,
    by_fault: Vec<(String, Duration)>,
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

    /// Waits for the node to read what fault `id` has damaged.
    pub fn watch(&self, id: &str, damaged: Damaged) {
        lock(&self.state).unread.insert(id.to_owned(), damaged);
    }

    /// Returns the damage that the node has not read, by fault.
    #[must_use]
    pub fn unread_damage(&self) -> BTreeMap<String, Damaged> {
        lock(&self.state).unread.clone()
    }

    pub(super) fn read_range(&self, backing: Option<&File>, read: Range<u64>) {
        let inode = || Some(backing?.metadata().ok()?.ino());
        lock(&self.state)
            .unread
            .retain(|_, it| !read.contains(&it.witness) || inode() != Some(it.inode));
    }

    /// Returns when the node first became ready.
    pub(crate) fn first_ready(&self) -> Option<SystemTime> {
        lock(&self.state).ready.map(|it| it.0)
    }

    /// Returns the writes counted so far.
    #[must_use]
    pub fn writes(&self) -> DiskWrites {
        lock(&self.state).writes
    }

    /// Starts counting writes, or stops if `clock` is `None`.
    pub(crate) fn count_writes(&self, clock: Option<RunClock>) {
        let mut state = lock(&self.state);
        state.clock = clock;
        if clock.is_some() {
            let now = wall_clock();
            state.ready = Some((state.ready.map_or(now, |it| it.0), now));
        }
    }

    /// Stops counting writes until the result is dropped, because those of a command are not the node's.
    pub(crate) fn pause_counting(&self) -> Arc<()> {
        Arc::clone(&self.commands)
    }

    /// Returns when the node last became ready.
    pub(crate) fn ready_since(&self) -> Option<SystemTime> {
        lock(&self.state).ready.map(|it| it.1)
    }

    /// Returns where the node has found its data so far, or `None` if it never lost power.
    #[must_use]
    pub fn recovery_source(&self) -> Option<RecoverySource> {
        let mut state = lock(&self.state);
        state.check_outside();
        state.recovery.clone()
    }

    /// Notes a power loss, which leaves the files in `outside` intact.
    pub(crate) fn lost_power(&self, outside: OutsideFiles) {
        let mut state = lock(&self.state);
        state.check_outside();
        let incomplete = &mut state.recovery.get_or_insert_default().incomplete_search;
        *incomplete = incomplete.take().or(outside.incomplete.clone());
        state.outside = outside;
    }

    /// Notes that a directory or a file was opened with these flags of open(2).
    pub(super) fn opened(&self, flags: i32) {
        if let Some(recovery) = &mut lock(&self.state).recovery {
            recovery.searched_disk |= flags & nix::libc::O_ACCMODE != nix::libc::O_WRONLY;
        }
    }

    /// Notes a read of a file that had the time `modified` when the disk was mounted.
    pub(super) fn read_durable(&self, modified: SystemTime) {
        let mut state = lock(&self.state);
        let is_data = state.ready.is_some_and(|(first, _)| modified > first);
        if let Some(recovery) = &mut state.recovery {
            recovery.read_disk |= is_data;
        }
    }

    pub(crate) fn wrote(&self, bytes: u64) {
        let mut state = lock(&self.state);
        if let Some(clock) = state
            .clock
            .filter(|_| bytes > 0 && Arc::strong_count(&self.commands) == 1)
        {
            state.writes.last = Some(clock.now());
            state.writes.bytes += bytes;
        }
    }

    /// Ends the delays in progress. Later calls are delayed again.
    pub(crate) fn release_delayed(&self) {
        lock(&self.state).releases += 1;
        self.changed.notify_all();
    }

    /// Calls `serve` after the delays that apply to `call`, with the error that applies to it, if any. A delayed call
    /// waits on another thread, so that it does not hold up unrelated calls.
    pub(super) fn admit(self: &Arc<Self>, call: DiskCall, serve: impl FnOnce(Result<(), Errno>) + Send + 'static) {
        let delays = self.delays(call);
        let (is_delayed, faults) = (!delays.by_fault.is_empty(), Arc::clone(self));
        let finish = move || serve(faults.wait(call, delays));
        if is_delayed { self.detach(finish) } else { finish() }
    }

    /// Runs `work` on a new thread, or on this one if no other is available.
    fn detach<F: FnOnce() + Send + 'static>(self: &Arc<Self>, work: F) {
        // The work is sent afterwards, because a failed spawn would drop it.
        let (faults, (sender, receiver)) = (Arc::clone(self), sync_channel::<F>(1));
        let run = move || {
            receiver.into_iter().for_each(|work| work());
            lock(&faults.state).waiting -= 1;
        };
        let mut state = lock(&self.state);
        let thread = std::thread::Builder::new().name("disk-delay".to_owned());
        if state.waiting < WAITING_MAX && thread.spawn(run).is_ok() {
            state.waiting += 1;
            let _ = sender.send(work);
        } else {
            drop(state);
            work();
        }
    }

    fn delays(&self, call: DiskCall) -> Delays {
        let mut state = lock(&self.state);
        let (releases, mut by_fault) = (state.releases, Vec::new());
        for (id, active) in &mut state.active {
            if let DiskFault::Delay { calls, delay } = &active.fault
                && calls.contains(&call)
            {
                by_fault.push((id.clone(), *delay));
                active.hit(call.name());
            }
        }
        Delays { releases, by_fault }
    }

    /// Blocks for the delays, then returns the error that applies to `call`, if any.
    fn wait(&self, call: DiskCall, Delays { releases, by_fault }: Delays) -> Result<(), Errno> {
        let mut state = lock(&self.state);
        for (id, delay) in by_fault {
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
    use std::sync::mpsc::Receiver;

    use firedrill_core::base::{RngStreams, RunClock};

    use super::*;

    fn add(faults: &DiskFaults, id: &str, fault: DiskFault) {
        faults.add(id, fault, RngStreams::new(1).stream(id));
    }

    /// Starts a call. The receiver gets its result.
    fn start(faults: &Arc<DiskFaults>, call: DiskCall) -> Receiver<Result<(), Errno>> {
        let (sender, receiver) = sync_channel(1);
        faults.admit(call, move |result| sender.send(result).unwrap());
        receiver
    }

    fn write_delay(delay: Duration) -> DiskFault {
        let calls = vec![DiskCall::Write];
        DiskFault::Delay { calls, delay }
    }

    #[test]
    fn errors_hit_the_selected_share_of_the_selected_calls() {
        let faults = Arc::new(DiskFaults::default());
        let calls = vec![DiskCall::Fsync];
        add(&faults, "1", DiskFault::Error { calls, percent: 20 });
        let failures = |call| {
            (0..1000)
                .filter(|_| start(&faults, call).recv() == Ok(Err(Errno::EIO)))
                .count() as u64
        };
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
        let (faults, clock) = (Arc::new(DiskFaults::default()), RunClock::start());
        add(&faults, "1", write_delay(Duration::from_millis(20)));
        add(&faults, "2", write_delay(Duration::from_millis(30)));
        assert_eq!(start(&faults, DiskCall::Write).recv(), Ok(Ok(())));
        assert!(clock.now().as_millis_f64() >= 50.0);
    }

    #[test]
    fn heal_and_kill_end_a_delay_in_progress() {
        let ends: [fn(&DiskFaults); 2] = [|faults| drop(faults.remove("1")), DiskFaults::release_delayed];
        for end in ends {
            let faults = Arc::new(DiskFaults::default());
            add(&faults, "1", write_delay(Duration::from_secs(3600)));
            let call = start(&faults, DiskCall::Write);
            assert!(call.try_recv().is_err());
            end(&faults);
            assert_eq!(call.recv_timeout(Duration::from_secs(30)), Ok(Ok(())));
        }
    }

    #[test]
    fn call_beyond_the_thread_limit_waits_on_its_caller() {
        let faults = Arc::new(DiskFaults::default());
        add(&faults, "1", write_delay(Duration::from_secs(3600)));
        let stalled = Vec::from_iter((0..WAITING_MAX).map(|_| start(&faults, DiskCall::Write)));
        let (calls, delay) = (vec![DiskCall::Read], Duration::from_millis(50));
        add(&faults, "2", DiskFault::Delay { calls, delay });
        assert_eq!(start(&faults, DiskCall::Read).try_recv(), Ok(Ok(())));
        faults.remove("1");
        assert!(stalled.iter().all(|call| call.recv() == Ok(Ok(()))));
    }
}
