//! Runs the two kinds of test side by side.
//!
//! A *real-time* test runs in its own process, and its output is shown only if it fails or with `--nocapture`. Most of
//! them only wait, so many run at once: each takes a share of the processors according to its [`Need`]s. A test whose
//! tool is missing is skipped with the reason. In CI it fails instead, because there it means a broken setup. A test is
//! retried only if its run was inconclusive and blames the host. It then runs alone.
//!
//! An *untimed* test only computes. One runs per processor, at the lowest priority, while the real-time tests wait.
//!
//! `--test-threads` sets a lower limit for both kinds together.

use std::{
    collections::BTreeMap,
    fs,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    path::Path,
    process::{Command, ExitCode},
    sync::{Arc, LazyLock},
};

use firedrill::{
    backend,
    base::{Exit, lower_priority},
    controller::create_test_run_dir,
    drill,
};
use libtest_mimic::{Arguments, Completion, Failed, Trial};
use serde_json::Value;
use tokio::runtime::Runtime;

use crate::queue::{Capacity, Queue};

/// The argument that runs one test in the current process.
const RUN: &str = "--run-here";
const ATTEMPTS: u32 = 3;
/// A test that only waits takes one share. Its run uses up to a quarter of a processor.
const SHARES_PER_PROCESSOR: u32 = 3;
/// The disk and the Docker engine do not grow with the processors.
const PROCESSORS_MAX: u32 = 4;
/// The nice value of untimed tests. It is the highest, because nodes also run with a raised one.
const UNTIMED_NICE: i32 = 19;

static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| {
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    runtime.worker_threads(2).enable_all().build().unwrap()
});

/// What a test needs from the host.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Need {
    /// A whole processor, as a cluster of the chat service or a high rate does.
    Processor,
    /// No other test beside it.
    WholeHost,
    #[cfg(feature = "docker")]
    Docker,
    #[cfg(feature = "docker")]
    RedisImage,
    #[cfg(feature = "docker")]
    Compose,
    /// Packet filters in the network namespaces of containers.
    #[cfg(feature = "docker")]
    Filters,
    Etcd,
    Redis,
    Fuse,
    Clocks,
    Namespaces,
}

impl Need {
    fn shares(self) -> u32 {
        match self {
            Self::Processor => 4,
            Self::Etcd => 2,
            #[cfg(feature = "docker")]
            Self::Compose => 2,
            _ => 1,
        }
    }

    /// Returns why the host does not meet the need, if it does not.
    fn missing(self) -> Option<String> {
        #[cfg(feature = "docker")]
        let docker = |images| (backend::find("docker").unwrap().missing)(images);
        let program = |name: &str| {
            let help = Command::new(name).arg("--help").output();
            help.is_err().then(|| format!("{name} is not installed"))
        };
        match self {
            Self::Processor | Self::WholeHost => None,
            #[cfg(feature = "docker")]
            Self::Docker => docker(&[]),
            #[cfg(feature = "docker")]
            Self::RedisImage => docker(&[crate::backends::compose::IMAGE]),
            #[cfg(feature = "docker")]
            Self::Compose => Self::RedisImage.missing().or_else(crate::backends::compose::missing),
            #[cfg(feature = "docker")]
            Self::Filters => (backend::find("existing").unwrap().missing_for_links)(),
            Self::Etcd => program("etcd").or_else(|| program("etcdctl")),
            Self::Redis => program("redis-server"),
            Self::Fuse => backend::disk::available().err().map(|error| error.to_string()),
            Self::Clocks => backend::clock::available().err().map(|error| error.to_string()),
            Self::Namespaces => backend::process::namespaces_unavailable().map(str::to_owned),
        }
    }
}

/// What a test function may return: nothing, a drill's result, or a future of either. `IS_FUTURE` keeps the
/// implementations from overlapping.
pub(crate) trait Outcome<const IS_FUTURE: bool> {
    fn into_result(self) -> drill::Result;
}

impl Outcome<false> for () {
    fn into_result(self) -> drill::Result {
        Ok(())
    }
}

impl Outcome<false> for drill::Result {
    fn into_result(self) -> drill::Result {
        self
    }
}

impl<F: Future<Output: Outcome<false>>> Outcome<true> for F {
    fn into_result(self) -> drill::Result {
        block_on(self).into_result()
    }
}

/// A real-time test.
pub(crate) struct Test {
    name: String,
    needs: Vec<Need>,
    body: Box<dyn FnOnce() -> drill::Result>,
}

impl Test {
    pub(crate) fn new<const IS_FUTURE: bool, T: Outcome<IS_FUTURE>>(
        name: &str,
        needs: &[Need],
        body: impl FnOnce() -> T + 'static,
    ) -> Self {
        Self {
            name: name.to_owned(),
            needs: needs.to_vec(),
            body: Box::new(|| body().into_result()),
        }
    }
}

/// The name and the function of a test whose result does not depend on the speed of the host.
pub(crate) type UntimedTest = (&'static str, fn());

pub(crate) fn block_on<T>(future: impl Future<Output = T>) -> T {
    RUNTIME.block_on(future)
}

/// The payload of the panic that asks for a retry.
struct BlamesHost;

/// Fails the test because of the run in `dir`.
#[track_caller]
pub(crate) fn fail(dir: &Path, message: &str) -> ! {
    let json = fs::read(dir.join("run.json")).unwrap_or_default();
    let json: Value = serde_json::from_slice(&json).unwrap_or_default();
    if json["exit_code"] == Exit::Inconclusive.code() && json["blames_host"] == true {
        eprintln!("{message}");
        resume_unwind(Box::new(BlamesHost));
    }
    panic!("{message}");
}

/// Returns the run directory that the message of a drill or a suite names.
pub(crate) fn dir_in(message: &str) -> Option<&Path> {
    let dir = message.lines().find_map(|line| line.strip_suffix("/report.html"));
    dir.map(|dir| Path::new(dir.trim()))
}

/// Returns the name for this test's drills. Their directories are removed if it passes.
pub(crate) fn drill_name() -> String {
    format!("backends-{}", std::process::id())
}

pub(crate) fn main(mut tests: Vec<Test>, untimed_tests: Vec<UntimedTest>) -> ExitCode {
    if let Some(name) = std::env::args().skip_while(|it| it != RUN).nth(1) {
        return run_here(tests.into_iter().find(|test| test.name == name).unwrap());
    }
    let mut arguments = Arguments::from_args();
    // Every test waits for its turn on its own thread.
    arguments.test_threads.get_or_insert(tests.len() + untimed_tests.len());
    let processors = u32::try_from(std::thread::available_parallelism().map_or(1, usize::from)).unwrap();
    let shares = SHARES_PER_PROCESSOR * processors.min(PROCESSORS_MAX);
    let host = Capacity { shares, processors };
    let queue = Arc::new(Queue::new(host));
    let will_run = |trial: &Trial| !arguments.is_filtered_out(trial) && !arguments.is_ignored(trial);
    // The host is empty only at the start and at the end.
    tests.sort_by_key(|test| !test.needs.contains(&Need::WholeHost));
    let (mut trials, mut missing) = (Vec::new(), BTreeMap::new());
    for Test { name, needs, .. } in tests {
        let mut reasons = needs
            .iter()
            .map(|it| missing.entry(*it).or_insert_with(|| it.missing()).clone());
        if let Some(why) = reasons.find_map(|reason| reason) {
            trials.push(without_tool(name, why));
            continue;
        }
        let (own_queue, captures) = (Arc::clone(&queue), !arguments.nocapture);
        let trial = Trial::test(name.clone(), move || supervise(&name, &own_queue, host, captures));
        if will_run(&trial) {
            queue.push(trial.name(), part_of(host, &needs));
        }
        trials.push(trial);
    }
    // Without real-time tests, a low priority would only make these wait for other programs.
    let nice = if trials.iter().any(will_run) { UNTIMED_NICE } else { 0 };
    for (name, body) in untimed_tests {
        let own_queue = Arc::clone(&queue);
        let trial = Trial::test(name, move || {
            let result = own_queue.run(name, || run_on_thread(name, nice, body));
            result.map_err(|panic| resume_unwind(panic))
        });
        if will_run(&trial) {
            queue.push(
                name,
                Capacity {
                    shares: 0,
                    processors: 1,
                },
            );
        }
        trials.push(trial);
    }
    libtest_mimic::run(&arguments, trials).exit_code()
}

/// Returns the part of the host that a real-time test holds.
fn part_of(host: Capacity, needs: &[Need]) -> Capacity {
    if needs.contains(&Need::WholeHost) {
        return host;
    }
    let shares = needs.iter().map(|need| need.shares()).max().unwrap_or(1);
    Capacity {
        shares: shares.min(host.shares),
        processors: 0,
    }
}

/// Returns a test that is skipped because of `why`, or that fails in CI.
fn without_tool(name: String, why: String) -> Trial {
    Trial::ignorable_test(name, move || match std::env::var_os("CI") {
        Some(_) => Err(why.into()),
        None => Ok(Completion::ignored_with(why)),
    })
}

/// Runs an untimed test on a new thread, because a thread cannot raise its priority again.
fn run_on_thread(name: &str, nice: i32, body: fn()) -> std::thread::Result<()> {
    let thread = std::thread::Builder::new().name(name.to_owned()).spawn(move || {
        lower_priority(nice);
        body();
    });
    thread.unwrap().join()
}

/// Runs a queued test in a child process. A retry takes the whole `host`, so it waits until the host is empty.
fn supervise(name: &str, queue: &Queue, host: Capacity, captures: bool) -> Result<(), Failed> {
    let mut output = String::new();
    for attempt in 1..=ATTEMPTS {
        if attempt > 1 {
            queue.push_front(name, host);
        }
        match queue.run(name, || run_in_child(name, captures, &mut output))? {
            Some(0) => return Ok(()),
            Some(code) if code == i32::from(Exit::Inconclusive.code()) => {}
            _ => break,
        }
    }
    Err(output.into())
}

/// Returns the child's exit code. With `captures`, appends what it printed to `output`.
fn run_in_child(name: &str, captures: bool, output: &mut String) -> std::io::Result<Option<i32>> {
    // A pipe could be held open by a process that outlives the test.
    let log = tempfile::NamedTempFile::new()?;
    let mut command = Command::new(std::env::current_exe()?);
    command.args([RUN, name]);
    if captures {
        command
            .stdout(log.as_file().try_clone()?)
            .stderr(log.as_file().try_clone()?);
    }
    let status = command.status()?;
    *output += &String::from_utf8_lossy(&fs::read(log.path())?);
    Ok(status.code())
}

fn run_here(test: Test) -> ExitCode {
    let run = || {
        if let Err(error) = (test.body)() {
            let message = error.to_string();
            let dir = dir_in(&message).filter(|_| error.exit() == Exit::Inconclusive);
            dir.map_or_else(|| panic!("{message}"), |dir| fail(dir, &message));
        }
    };
    match catch_unwind(AssertUnwindSafe(run)) {
        Ok(()) => {
            fs::remove_dir_all(create_test_run_dir(&drill_name()).unwrap().parent().unwrap()).unwrap();
            ExitCode::SUCCESS
        }
        Err(panic) if panic.is::<BlamesHost>() => Exit::Inconclusive.code().into(),
        Err(_) => ExitCode::FAILURE,
    }
}

/// Without the standard harness, the compiler silently drops a function that has the test attribute.
pub(super) fn no_test_relies_on_the_test_attribute() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    for dir in [
        "tests/integration",
        "tests/integration/backends",
        "../../target-service/tests",
    ] {
        let entries = fs::read_dir(root.join(dir)).unwrap();
        for path in entries.map(|it| it.unwrap().path()).filter(|it| it.is_file()) {
            let text = fs::read_to_string(&path).unwrap();
            let is_attribute = |line: &&str| line.starts_with("#[test") || line.starts_with("#[tokio::test");
            let found = text.lines().map(str::trim_start).find(is_attribute);
            assert_eq!(found, None, "{}: list the test in main.rs instead", path.display());
        }
    }
}
