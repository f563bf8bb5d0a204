//! The helper process that starts one node and outlives all of its descendants.
//!
//! It is the init process of the node's PID namespace, or else a subreaper, so orphans and daemons stay below it in the
//! process tree. When the harness dies, it kills them all.

use std::{
    collections::BTreeMap,
    ffi::OsString,
    io,
    os::unix::process::CommandExt as _,
    process::{Command, Stdio},
};

use firedrill_core::base::{Nanos, RunClock, lower_priority};
use nix::{
    errno::Errno,
    sys::{
        prctl,
        signal::Signal,
        wait::{WaitPidFlag, WaitStatus, waitpid},
    },
    unistd::{ForkResult, Pid, fork},
};
use serde::{Deserialize, Serialize};

use crate::{
    clock::RealTimeGuard,
    disk::syncfs,
    helper::{Channel, Context as _, HELPER, Helper, helper},
    namespace::{self, NodeEntry},
    node::Exit,
    procfs, seccomp,
};

pub(super) static SUPERVISOR: Helper = helper!("node-supervisor", main);

/// Nice increment for nodes, which gives them about a third of the harness's CPU share under contention. A load
/// generator starved by the system under test would distort the measurements, whereas a slowed node is measured
/// correctly.
const NICE: i32 = 5;

/// The request that a supervisor receives first.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Launch {
    pub(super) program: OsString,
    pub(super) args: Vec<String>,
    pub(super) env: BTreeMap<String, String>,
    pub(super) dir: OsString,
    /// Where the node's FUSE disk is mounted.
    pub(super) disk: Option<OsString>,
    pub(super) namespaces: Option<NodeEntry>,
    /// The origin of the run clock, in nanoseconds of `CLOCK_MONOTONIC`.
    pub(super) origin: u64,
    /// Whether the exit of the first process kills the others and gives the exit status.
    pub(super) ends_with_first: bool,
}

/// What a supervisor reports, in this order. Pids are those of the host.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Report {
    /// The node's first process is about to execute the program.
    Forked { supervisor: u32, pid: u32 },
    /// The program is running.
    Running,
    /// The program could not be started.
    Failed(String),
    /// The first process was stopped by a signal.
    Stopped(Nanos),
    /// The first process was resumed.
    Continued(Nanos),
    /// The first process has exited. `kill_rest` is set if it failed, or if the others must end with it.
    Exited { kill_rest: bool },
    /// A process without a parent in the node has exited.
    OrphanExited,
    /// No descendant is left. `how` describes the first process's exit if it failed, and otherwise the last exit.
    Empty { at: Nanos, how: Exit },
}

fn main(channel: &Channel) -> io::Result<()> {
    let launch: Launch = channel.receive()?;
    let first = match start(channel, &launch) {
        Ok(first) => first,
        Err(error) => return channel.send(&Report::Failed(error.to_string())),
    };
    let (harness, is_init) = (channel.try_clone()?, launch.namespaces.is_some());
    std::thread::Builder::new().spawn(move || {
        // The harness sends nothing more, so this returns when it is gone.
        let _ = harness.receive::<()>();
        if is_init {
            // The kernel kills a PID namespace with its init process.
            std::process::exit(0);
        }
        procfs::signal_descendants(std::process::id(), Signal::SIGKILL);
    })?;
    // Keep reaping even if the harness is gone.
    let report = |report| drop(channel.send(&report));
    report(Report::Running);
    reap(first, &launch, report);
    Ok(())
}

/// Starts the node's program and returns its pid in the supervisor's namespace.
fn start(channel: &Channel, launch: &Launch) -> io::Result<Pid> {
    if let Some(entry) = &launch.namespaces {
        entry.enter()?;
        // Only children enter a new PID namespace.
        // SAFETY: a helper has one thread at this point.
        if let ForkResult::Parent { child } = unsafe { fork() }.to("start the node's init process")? {
            while waitpid(child, None) == Err(Errno::EINTR) {}
            std::process::exit(0);
        }
    }
    prctl::set_child_subreaper(true)?;
    let (supervisor, isolated) = (procfs::own_host_pid()?, launch.namespaces.is_some());
    if isolated {
        namespace::continue_pids_after(supervisor);
    }
    let mut command = Command::new(&launch.program);
    command.args(&launch.args).env_remove(HELPER).envs(&launch.env);
    command.current_dir(&launch.dir).stdin(Stdio::null()).process_group(0);
    let channel = channel.try_clone()?;
    let (from_child, to_parent) = Channel::pair()?;
    let (disk, guard) = (launch.disk.clone(), RealTimeGuard::of(&launch.env)?);
    let mut rules = Vec::from_iter(disk.iter().flat_map(|_| syncfs::rules()));
    rules.extend(guard.iter().flat_map(|_| RealTimeGuard::rules()));
    // SAFETY: a helper has one thread at this point, so the child may allocate.
    unsafe {
        command.pre_exec(move || {
            let pid = procfs::own_host_pid()?;
            channel.send(&Report::Forked { supervisor, pid })?;
            lower_priority(NICE);
            let listener = (!rules.is_empty()).then(|| seccomp::intercept(&rules)).transpose();
            let refusal = listener.as_ref().err().map(Errno::to_string);
            to_parent.send_with(&refusal, listener.ok().flatten().map(Into::into).as_slice())?;
            prctl::set_pdeathsig(Signal::SIGKILL)?;
            if isolated { namespace::mount_proc() } else { Ok(()) }
        });
    }
    let first = Pid::from_raw(command.spawn()?.id().cast_signed());
    // Closes the child's end, in case it was killed before it sent anything.
    drop(command);
    let (refusal, mut listeners) = from_child.receive_with::<Option<String>>()?;
    if let Some(error) = refusal {
        if disk.is_some() {
            eprintln!("firedrill: seccomp is unavailable ({error}), so sync and syncfs persist nothing");
        }
        if let Some(guard) = &guard {
            guard.report_no_filter(&error)?;
        }
    }
    if let Some(listener) = listeners.pop() {
        let handle = move |call: &_| {
            guard.iter().try_for_each(|guard| guard.check(call))?;
            disk.iter().try_for_each(|mount| syncfs::forward(call, mount.as_ref()))
        };
        std::thread::Builder::new().spawn(move || seccomp::serve(&listener.into(), handle))?;
    }
    Ok(first)
}

/// Reaps children until none is left.
fn reap(first: Pid, launch: &Launch, report: impl Fn(Report)) {
    let clock = RunClock::with_origin(launch.origin);
    let (mut how, mut is_final) = (Exit::Unknown, false);
    loop {
        let (pid, exit) = match waitpid(None, Some(WaitPidFlag::WUNTRACED | WaitPidFlag::WCONTINUED)) {
            Ok(WaitStatus::Exited(pid, code)) => (pid, Exit::Code(code.into())),
            Ok(WaitStatus::Signaled(pid, signal, _)) => (pid, Exit::Signal(signal as i64)),
            Ok(WaitStatus::Stopped(pid, _)) if pid == first => {
                report(Report::Stopped(clock.now()));
                continue;
            }
            Ok(WaitStatus::Continued(pid)) if pid == first => {
                report(Report::Continued(clock.now()));
                continue;
            }
            Err(Errno::ECHILD) => return report(Report::Empty { at: clock.now(), how }),
            Ok(_) | Err(_) => continue,
        };
        if !is_final {
            how = exit;
        }
        if pid == first {
            is_final = how != Exit::SUCCESS || launch.ends_with_first;
            report(Report::Exited { kill_rest: is_final });
        } else {
            report(Report::OrphanExited);
        }
    }
}
