//! Samples the load of the host, and separates the run's own share from that of other programs. Linux only.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    os::unix::fs::MetadataExt as _,
    path::Path,
    sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel},
    thread::JoinHandle,
    time::Duration,
};

use firedrill_core::{
    base::{Nanos, RunClock, millis},
    history::{Event, HostSample, Recorder},
};
use nix::{
    libc::SIGCHLD,
    sched::{CpuSet, sched_getaffinity},
    sys::stat::{major, minor},
    unistd::Pid,
};
use procfs::{
    CpuPressure, CpuTime, Current as _, CurrentSI as _, KernelStats,
    process::{Process, Stat, Task},
};

const INTERVAL: Duration = Duration::from_millis(500);
/// The idle time alone is read this often, because an average over the whole interval hides a short burst.
const STEP: Duration = Duration::from_millis(25);
/// The kernel counts idle time in ticks of 10 ms, so a shorter time without any may be chance.
const SATURATED_MIN: Duration = Duration::from_millis(50);
/// The most sets of processors whose saturation is followed.
const AFFINITIES_MAX: usize = 1024;
/// A thread is busy if it is runnable, and still is at each of this many further looks.
const LOOKS: usize = 3;
const LOOK_INTERVAL: Duration = Duration::from_millis(20);
/// Processor time of the run that no remaining thread accounts for may be a rounding error, if it is less than this.
const EXITED_WORK_MIN: Duration = Duration::from_millis(30);
/// The programs that run containers, as the kernel abbreviates their names.
const CONTAINER_RUNTIMES: [&str; 4] = ["dockerd", "containerd", "containerd-shim", "conmon"];

/// Records the host's load until it is dropped.
#[derive(Debug)]
pub struct HostWatch {
    stop: SyncSender<()>,
    thread: Option<JoinHandle<()>>,
}

impl HostWatch {
    /// Starts sampling the processors, and the disk that holds `dir`. The run consists of this process and its
    /// descendants and, with `containers`, of every container on the host.
    ///
    /// # Errors
    /// Fails if the thread cannot be spawned.
    pub fn start(recorder: Recorder, clock: RunClock, dir: &Path, containers: bool) -> io::Result<Self> {
        let sampler = Sampler {
            device: fs::metadata(dir).ok().map(|it| (major(it.dev()), minor(it.dev()))),
            containers,
            ..Sampler::default()
        };
        Self::spawn(recorder, clock, sampler, idle_times)
    }

    fn spawn(
        recorder: Recorder,
        clock: RunClock,
        mut sampler: Sampler,
        idle_times: fn() -> Vec<Duration>,
    ) -> io::Result<Self> {
        let (stop, stopped) = sync_channel(1);
        let watch = move || {
            let mut before = sampler.read(clock.now());
            let mut saturation = Saturations::default();
            saturation.next_interval(&before.affinities);
            saturation.add(clock.now(), &idle_times());
            while stopped.recv_timeout(STEP) == Err(RecvTimeoutError::Timeout) {
                saturation.add(clock.now(), &idle_times());
                if clock.now().since(before.at) < INTERVAL {
                    continue;
                }
                let now = sampler.read(clock.now());
                let mut sample = now.since(&before);
                sample.saturated_ms = millis(saturation.next_interval(&now.affinities)).round();
                let pause = || clock.block_until(clock.now().plus(LOOK_INTERVAL));
                sample.other_threads = is_contended(&sample).then(|| busy_threads(sampler.others(), pause));
                recorder.record(Event::Host(sample));
                before = now;
            }
        };
        let thread = Some(std::thread::Builder::new().name("host-watch".to_owned()).spawn(watch)?);
        Ok(Self { stop, thread })
    }
}

impl Drop for HostWatch {
    fn drop(&mut self) {
        let _ = self.stop.try_send(());
        // A panic in the thread has already been printed.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

/// Returns the counters of the processors that this process may use.
fn allowed_processors() -> impl Iterator<Item = CpuTime> {
    let cpus = KernelStats::current().map(|it| it.cpu_time).unwrap_or_default();
    let allowed = sched_getaffinity(Pid::this()).ok();
    let is_allowed = move |cpu| allowed.is_none_or(|set| set.is_set(cpu).unwrap_or(true));
    (0..).zip(cpus).filter(move |it| is_allowed(it.0)).map(|it| it.1)
}

/// Returns the idle time of each processor since the host started.
fn idle_times() -> Vec<Duration> {
    let cpus = KernelStats::current().map(|it| it.cpu_time).unwrap_or_default();
    let idle = |cpu: &CpuTime| cpu.idle_duration() + cpu.iowait_duration().unwrap_or_default();
    cpus.iter().map(idle).collect()
}

/// Follows the [`Saturation`] of each set of processors that a thread of the run is confined to. For example, an idle second
/// processor does not help a server that is pinned to the first.
#[derive(Default)]
struct Saturations(Vec<(CpuSet, Saturation)>);

impl Saturations {
    fn add(&mut self, at: Nanos, idle_times: &[Duration]) {
        for (set, saturation) in &mut self.0 {
            let allowed = (0..).zip(idle_times).filter(|it| set.is_set(it.0).unwrap_or(true));
            saturation.add(at, allowed.map(|it| it.1).sum());
        }
    }

    /// Returns the longest saturated time of any set since the previous call, and also follows `sets` from now on. A set is
    /// never dropped, because short-lived threads may be pinned to it between two samples.
    fn next_interval(&mut self, sets: &[CpuSet]) -> Duration {
        let longest = self.0.iter_mut().map(|it| std::mem::take(&mut it.1.total)).max();
        for set in sets {
            if self.0.len() < AFFINITIES_MAX && !self.0.iter().any(|(known, _)| known == set) {
                self.0.push((*set, Saturation::default()));
            }
        }
        longest.unwrap_or_default()
    }
}

/// Adds up the stretches of at least [`SATURATED_MIN`] in which no processor of a set was idle.
///
/// CPU pressure would miss many of them. The kernel averages it over the processors, so it is 50 % if three tasks share two.
#[derive(Default)]
struct Saturation {
    /// The time of the latest reading, and the sum of the [`idle_times`] of the set.
    latest: Option<(Nanos, Duration)>,
    /// The length of the current stretch.
    stretch: Duration,
    total: Duration,
}

impl Saturation {
    fn add(&mut self, at: Nanos, idle_time: Duration) {
        let Some((from, idle_before)) = self.latest.replace((at, idle_time)) else {
            return;
        };
        let idle = idle_time.saturating_sub(idle_before);
        // A step that the burst itself has prolonged counts too, even if it began with idle processors.
        let busy = at.since(from).saturating_sub(idle);
        if self.stretch >= SATURATED_MIN {
            self.total += busy;
        } else if self.stretch + busy >= SATURATED_MIN {
            self.total += self.stretch + busy;
        }
        self.stretch = if idle.is_zero() {
            self.stretch + busy
        } else {
            Duration::ZERO
        };
    }
}

/// Returns the processor time of a process and of the children that it has waited for.
const fn ticks(stat: &Stat) -> u64 {
    stat.utime + stat.stime + (stat.cutime + stat.cstime).unsigned_abs()
}

/// Returns whether other programs were busy while the run waited. Only then are their threads worth reading.
fn is_contended(sample: &HostSample) -> bool {
    sample.other_processors >= Some(f64::from(sample.processors) / 3.0) && sample.run_queue_ms >= Some(100.0)
}

/// Counts the threads of the processes `pids` that stay runnable while `pause` is called several times.
///
/// One look is not enough. A server such as etcd wakes many threads for each request, and they are asleep again at the next look.
fn busy_threads(pids: impl Iterator<Item = u32>, mut pause: impl FnMut()) -> u32 {
    let is_runnable = |task: &Task| task.stat().is_ok_and(|stat| stat.state == 'R');
    let tasks = pids.filter_map(|pid| crate::procfs::process(pid)?.tasks().ok());
    // A `Task` holds a file descriptor, so only the ids are kept.
    let runnable = tasks.flatten().flatten().filter(is_runnable);
    let mut busy = Vec::from_iter(runnable.map(|task| (task.pid, task.tid)));
    for _ in 0..LOOKS {
        pause();
        busy.retain(|(pid, tid)| {
            let task = Process::new(*pid).and_then(|process| process.task_from_tid(*tid));
            task.is_ok_and(|task| is_runnable(&task))
        });
    }
    busy.len().try_into().unwrap_or(u32::MAX)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Owner {
    Run,
    Kernel,
    Other,
}

#[derive(Default)]
struct Sampler {
    /// The major and minor number of the run directory's device.
    device: Option<(u64, u64)>,
    containers: bool,
    /// The owner of each process, by pid and inode.
    owners: BTreeMap<(u32, u64), Owner>,
    /// Whether a process of the run has had a child while it ignored SIGCHLD. The kernel removes such a child when it
    /// exits, and adds its processor time to no parent's.
    loses_children: bool,
}

type OtherTicks = BTreeMap<i32, (u64, u64)>;

/// Returns the time that the other programs used between two readings.
fn used_since(now: &OtherTicks, before: &OtherTicks) -> u64 {
    let earlier = |pid| before.get(pid).map_or(0, |it| it.0);
    let by_survivors = now.iter().map(|(pid, it)| it.0.saturating_sub(earlier(pid))).sum();
    // A parent gains the whole time of a child that it reaps, but only the child's time since the earlier reading is new.
    let [all_now, all_before] = [now, before].map(|it| it.values().map(|it| it.1).sum::<u64>());
    all_now.saturating_sub(all_before).max(by_survivors)
}

/// The kernel's counters at one time. Processor times are in clock ticks.
#[derive(Debug, Default)]
struct Counters {
    at: Nanos,
    processors: u32,
    total: u64,
    busy: u64,
    steal: u64,
    own: u64,
    /// The time of each other program that is visible, by pid: without and with its reaped children. It is read only if `own` may
    /// become incomplete.
    others: Option<OtherTicks>,
    /// Whether `own` is incomplete, see [`Sampler::loses_children`].
    loses_children: bool,
    pressure_us: Option<u64>,
    /// How long each of the run's threads has run, and has waited for a processor, in nanoseconds.
    threads: BTreeMap<i32, (u64, u64)>,
    /// The different sets of processors that those threads may use.
    affinities: Vec<CpuSet>,
    /// The completed requests of each disk, and their total time in milliseconds.
    disks: BTreeMap<String, (u64, u64)>,
    own_disk_bytes: u64,
}

impl Sampler {
    fn read(&mut self, at: Nanos) -> Counters {
        let mut counters = Counters {
            at,
            pressure_us: CpuPressure::current().ok().map(|it| it.some.total),
            ..Counters::default()
        };
        let processes = self.own_processes();
        for cpu in allowed_processors() {
            let (busy, steal) = (cpu.user + cpu.nice + cpu.system, cpu.steal.unwrap_or(0));
            let rest = [cpu.iowait, cpu.irq, cpu.softirq].into_iter().flatten().sum::<u64>();
            counters.processors += 1;
            counters.busy += busy;
            counters.steal += steal;
            counters.total += busy + steal + cpu.idle + rest;
        }
        // Read right after the host's counters, because the two are subtracted. Reaped children are included.
        let stats = Vec::from_iter(processes.iter().filter_map(|process| process.stat().ok()));
        counters.own = stats.iter().map(ticks).sum();
        let ignoring = stats.iter().filter(|it| it.sigignore & 1 << (SIGCHLD - 1) != 0);
        let ignoring = BTreeSet::from_iter(ignoring.map(|it| it.pid));
        self.loses_children |= stats.iter().any(|it| ignoring.contains(&it.ppid));
        // A child may be too short-lived to be seen, so the counters must be ready from the start.
        counters.others = (self.loses_children || !ignoring.is_empty()).then(|| self.other_ticks());
        counters.loses_children = self.loses_children;
        for process in processes {
            counters.own_disk_bytes += process.io().map_or(0, |io| io.read_bytes + io.write_bytes);
            let tasks = process.tasks().into_iter().flatten().flatten();
            let threads = tasks.filter_map(|task| Some((task.tid, task.schedstat().ok()?)));
            let times = threads.map(|(tid, it)| (tid, (it.sum_exec_runtime, it.run_delay)));
            counters.threads.extend(times);
        }
        for tid in counters.threads.keys() {
            let set = sched_getaffinity(Pid::from_raw(*tid)).ok();
            let new = set.filter(|it| !counters.affinities.contains(it));
            counters.affinities.extend(new);
        }
        let mut disks = procfs::diskstats().unwrap_or_default();
        let holds_run = |it: &procfs::DiskStat| {
            self.device == Some((it.major.unsigned_abs().into(), it.minor.unsigned_abs().into()))
        };
        // Overlay and btrfs file systems name no device.
        if disks.iter().any(holds_run) {
            disks.retain(holds_run);
        }
        let requests = |it: procfs::DiskStat| (it.name, (it.reads + it.writes, it.time_reading + it.time_writing));
        counters.disks = disks.into_iter().map(requests).collect();
        counters
    }

    /// Returns the pids of the other programs.
    fn others(&self) -> impl Iterator<Item = u32> {
        let others = self.owners.iter().filter(|(_, owner)| **owner == Owner::Other);
        others.map(|((pid, _), _)| *pid)
    }

    fn other_ticks(&self) -> OtherTicks {
        let stats = self.others().filter_map(crate::procfs::stat);
        stats.map(|it| (it.pid, (it.utime + it.stime, ticks(&it)))).collect()
    }

    fn own_processes(&mut self) -> Vec<Process> {
        let known = std::mem::take(&mut self.owners);
        let (mut own, mut new) = (BTreeSet::from([std::process::id()]), Vec::new());
        for entry @ (pid, _) in crate::procfs::entries() {
            let Some(owner) = known.get(&entry) else {
                new.extend(crate::procfs::stat(pid).map(|stat| (entry, stat)));
                continue;
            };
            own.extend((*owner == Owner::Run).then_some(pid));
            self.owners.insert(entry, *owner);
        }
        // Parents come before their children.
        new.sort_by_key(|(_, stat)| (stat.starttime, stat.pid));
        for (entry @ (pid, _), stat) in new {
            let runs_containers = self.containers && CONTAINER_RUNTIMES.contains(&&*stat.comm);
            let owner = if runs_containers || own.contains(&pid) || own.contains(&stat.ppid.cast_unsigned()) {
                own.insert(pid);
                Owner::Run
            } else if stat.vsize == 0 {
                Owner::Kernel
            } else {
                Owner::Other
            };
            self.owners.insert(entry, owner);
        }
        own.into_iter().filter_map(crate::procfs::process).collect()
    }
}

impl Counters {
    #[expect(clippy::cast_precision_loss, reason = "the differences are far below 2^52")]
    fn since(&self, before: &Self) -> HostSample {
        let ratio = |part: u64, whole: u64| (part as f64 / whole.max(1) as f64 * 1e3).round() / 1e3;
        let total = self.total.saturating_sub(before.total);
        // The sum falls if a process exits and nothing in the run reaps it. The run's share is then unknown.
        let own = self.own.checked_sub(before.own);
        let busy = self.busy.saturating_sub(before.busy);
        let others = match self.loses_children {
            // The remainder would include the run's lost children, so only the programs that can be seen count.
            true => self
                .others
                .as_ref()
                .zip(before.others.as_ref())
                .map(|(now, before)| used_since(now, before).min(busy)),
            false => own.map(|own| busy.saturating_sub(own)),
        };
        let pressure = self.pressure_us.zip(before.pressure_us);
        let threads = self.threads.iter().map(|(tid, (ran, waited))| {
            let earlier = before.threads.get(tid).copied().unwrap_or_default();
            (ran.saturating_sub(earlier.0), waited.saturating_sub(earlier.1))
        });
        let (ran, waits) = (threads.clone().map(|it| it.0).sum(), threads.map(|it| it.1));
        let exited_work = own.map(|ticks| {
            let all = Duration::from_millis(ticks * 1000 / procfs::ticks_per_second());
            all.saturating_sub(Duration::from_nanos(ran))
        });
        let are_waits_known = !self.loses_children && exited_work.is_some_and(|it| it < EXITED_WORK_MIN);
        let latencies = self.disks.iter().filter_map(|(name, (requests, ms))| {
            let earlier = before.disks.get(name)?;
            let requests = requests.checked_sub(earlier.0).filter(|count| *count > 0)?;
            Some(ratio(ms.checked_sub(earlier.1)?, requests))
        });
        let elapsed_us = self.at.0.saturating_sub(before.at.0) / 1000;
        HostSample {
            from: before.at,
            at: self.at,
            processors: self.processors,
            other_processors: others.map(|ticks| ratio(ticks * u64::from(self.processors), total)),
            other_threads: None,
            cpu_pressure: pressure.map(|(now, before)| ratio(now.saturating_sub(before), elapsed_us).min(1.0)),
            saturated_ms: 0.0,
            run_queue_ms: waits.clone().max().map(|ns| ratio(ns, 1_000_000)),
            run_queue_total_ms: are_waits_known.then(|| ratio(waits.sum(), 1_000_000)),
            steal: ratio(self.steal.saturating_sub(before.steal), total),
            disk_latency_ms: latencies.reduce(f64::max),
            own_disk_bytes: self.own_disk_bytes.saturating_sub(before.own_disk_bytes),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sample_separates_the_run_from_other_programs() {
        let before = Counters {
            own: 500,
            threads: [(1, (0, 900_000_000))].into(),
            disks: [("vda".to_owned(), (10, 10))].into(),
            ..Counters::default()
        };
        let mut now = Counters {
            at: Nanos::from_millis(500),
            processors: 2,
            total: 100,
            busy: 90,
            steal: 10,
            own: 520,
            pressure_us: Some(400_000),
            threads: [(1, (150_000_000, 950_000_000)), (2, (40_000_000, 120_000_000))].into(),
            disks: [("vda".to_owned(), (14, 810))].into(),
            own_disk_bytes: 7,
            ..Counters::default()
        };
        let expected = HostSample {
            from: Nanos(0),
            at: now.at,
            processors: 2,
            other_processors: Some(1.4),
            other_threads: None,
            cpu_pressure: None,
            saturated_ms: 0.0,
            run_queue_ms: Some(120.0),
            run_queue_total_ms: Some(170.0),
            steal: 0.1,
            disk_latency_ms: Some(200.0),
            own_disk_bytes: 7,
        };
        assert_eq!(now.since(&before), expected);
        now.threads.remove(&2);
        assert_eq!(
            now.since(&before).run_queue_total_ms,
            None,
            "an exited thread has run for 50 ms"
        );
        now.own = 400;
        assert_eq!(now.since(&before).other_processors, None);
    }

    #[test]
    fn burst_is_saturated_but_even_load_is_not() {
        // Each step has its length and its idle time, in milliseconds.
        let total_ms = |steps: &[(u64, u64)]| {
            let (mut saturation, mut at, mut idle) = (Saturation::default(), Nanos(0), Duration::from_secs(7));
            saturation.add(at, idle);
            for (length_ms, idle_ms) in steps {
                at = at.plus(Duration::from_millis(*length_ms));
                idle += Duration::from_millis(*idle_ms);
                saturation.add(at, idle);
            }
            saturation.total.as_millis()
        };
        assert_eq!(total_ms(&[(25, 40), (25, 0), (25, 0), (25, 0), (25, 20), (25, 10)]), 80);
        assert_eq!(total_ms(&[(25, 50), (145, 40), (25, 50)]), 105);
        assert_eq!(total_ms(&[(25, 10), (25, 0), (25, 10), (25, 10), (25, 0), (25, 10)]), 0);
    }

    #[test]
    fn busy_processor_is_saturated_only_for_a_thread_that_is_pinned_to_it() {
        let set = |cpus: &[usize]| {
            let mut set = CpuSet::new();
            cpus.iter().for_each(|cpu| set.set(*cpu).unwrap());
            set
        };
        let saturated_ms = |sets: &[CpuSet]| {
            let mut saturation = Saturations::default();
            saturation.next_interval(sets);
            // No pinned thread is alive at this sample.
            saturation.next_interval(&sets[..1]);
            for ms in (0..=100).step_by(25) {
                saturation.add(Nanos::from_millis(ms), &[Duration::from_millis(ms), Duration::ZERO]);
            }
            saturation.next_interval(sets).as_millis()
        };
        assert_eq!(saturated_ms(&[set(&[0, 1]), set(&[0])]), 0);
        assert_eq!(saturated_ms(&[set(&[0, 1]), set(&[1])]), 100);
    }

    #[test]
    fn sampler_finds_the_processors_of_a_pinned_thread() {
        let allowed = sched_getaffinity(Pid::this()).unwrap();
        let last = (0..CpuSet::count()).rfind(|cpu| allowed.is_set(*cpu).unwrap());
        let mut pinned = CpuSet::new();
        pinned.set(last.unwrap()).unwrap();
        let read = std::thread::spawn(move || {
            // The id 0 means the calling thread.
            nix::sched::sched_setaffinity(Pid::from_raw(0), &pinned).unwrap();
            Sampler::default().read(Nanos(0)).affinities
        });
        let found = read.join().unwrap();
        assert!(found.contains(&pinned) && found.contains(&allowed), "{found:?}");
    }

    #[test]
    fn each_sample_has_the_saturated_time_of_its_own_interval() {
        let (recorder, clock) = (Recorder::in_memory(Default::default()), RunClock::start());
        let never_idle = Vec::new;
        let _watch = HostWatch::spawn(recorder.clone(), clock, Sampler::default(), never_idle).unwrap();
        let samples = (0..600).find_map(|_| {
            clock.block_until(clock.now().plus(Duration::from_millis(100)));
            match &recorder.recorded().events[..] {
                [Event::Host(first), Event::Host(second), ..] => Some([first.clone(), second.clone()]),
                _ => None,
            }
        });
        let [first, second] = samples.expect("two samples within a minute");
        assert!(first.saturated_ms > 0.0 && second.saturated_ms > 0.0);
        // The sum is rounded twice.
        assert!(first.saturated_ms + second.saturated_ms <= millis(second.at.since(first.from)) + 1.0);
    }

    #[test]
    fn children_that_nobody_waits_for_are_not_other_programs() {
        let counters = |busy, other| Counters {
            processors: 2,
            total: busy,
            busy,
            others: Some([(7, (other, other))].into()),
            loses_children: true,
            ..Counters::default()
        };
        assert_eq!(counters(200, 50).since(&counters(100, 45)).other_processors, Some(0.1));

        let script = "trap '' CHLD; sleep 60 & echo $!; exec sleep 60";
        let mut parent = std::process::Command::new("bash");
        let mut parent = parent
            .args(["-c", script])
            .stdout(std::process::Stdio::piped())
            .spawn()
            .unwrap();
        let mut child = String::new();
        io::BufRead::read_line(&mut io::BufReader::new(parent.stdout.take().unwrap()), &mut child).unwrap();
        let mut sampler = Sampler::default();
        let is_noticed = (0..10_000).any(|_| sampler.read(Nanos(0)).loses_children);
        nix::sys::signal::kill(Pid::from_raw(child.trim().parse().unwrap()), nix::sys::signal::SIGKILL).unwrap();
        parent.kill().and_then(|()| parent.wait()).unwrap();
        assert!(is_noticed);
    }

    #[test]
    fn earlier_time_of_another_programs_child_does_not_count_again_when_it_exits() {
        let before = [(7, (10, 10)), (8, (900, 900))].into();
        assert_eq!(used_since(&[(7, (12, 932))].into(), &before), 22, "7 has reaped 8");
        assert_eq!(
            used_since(&[(7, (12, 12))].into(), &before),
            2,
            "no visible process has"
        );
    }

    #[test]
    fn thread_is_busy_only_if_it_stays_runnable() {
        let mut spinners = [(); 2].map(|()| {
            let mut shell = std::process::Command::new("sh");
            let shell = shell.args(["-c", "echo; while :; do :; done"]);
            let mut child = shell.stdout(std::process::Stdio::piped()).spawn().unwrap();
            io::Read::read_exact(child.stdout.as_mut().unwrap(), &mut [0]).unwrap();
            child
        });
        let pids = spinners.each_ref().map(std::process::Child::id);
        let both = busy_threads(pids.into_iter(), || {});
        let mut to_stop = Some(Pid::from_raw(pids[0].cast_signed()));
        let one = busy_threads(pids.into_iter(), || {
            if let Some(pid) = to_stop.take() {
                nix::sys::signal::kill(pid, nix::sys::signal::SIGSTOP).unwrap();
                nix::sys::wait::waitpid(pid, Some(nix::sys::wait::WaitPidFlag::WUNTRACED)).unwrap();
            }
        });
        for child in &mut spinners {
            child.kill().and_then(|()| child.wait()).unwrap();
        }
        assert_eq!([both, one], [2, 1]);
    }

    #[test]
    fn run_consists_of_this_process_and_its_descendants() {
        let mut sampler = Sampler::default();
        sampler.own_processes();
        let mut child = std::process::Command::new("sleep").arg("60").spawn().unwrap();
        let own = Vec::from_iter(sampler.own_processes().iter().map(|it| it.pid.cast_unsigned()));
        child.kill().and_then(|()| child.wait()).unwrap();
        assert!(
            own.contains(&std::process::id()) && own.contains(&child.id()),
            "{own:?}"
        );
        assert!(!own.contains(&std::os::unix::process::parent_id()), "{own:?}");
    }
}
