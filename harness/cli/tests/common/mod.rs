//! Helpers that run the CLI on small scenarios, each test in its own directory.

use std::{
    fs,
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::TcpStream,
    path::{Path, PathBuf},
    process::{Child, Command, Output, Stdio},
    sync::mpsc,
    time::Duration,
};

use firedrill::{base::Exit, drill};
use serde_json::Value;
use tempfile::TempDir;

/// Timeout for any wait. It exceeds the duration of every small scenario on a busy machine.
pub(crate) const WAIT_TIMEOUT: Duration = Duration::from_secs(120);

/// Returns a scenario with a small messaging system, a light load and the given `steps`. The lag limit and steady-state
/// thresholds are loose, because tests run concurrently and do not assert on metrics.
pub(crate) fn small(steps: &str) -> String {
    format!(
        "version: 2
name: small
description: A small system for the tests of the command.
seed: 7
system: {{ kind: messaging, nodes: 3, shards: 2 }}
load:
  - send: {{ users: 20, devices: 1, size: 128B }}
    rate: 60/s
steady_state: {{ for: 1s, timeout: 60s, require: [\"send.success >= 99%\", \"send.p99 < 1s\", \"deliver.p99 < 1s\"] }}
steps:
{steps}
settle: {{ stable_for: 1s, timeout: 30s }}
expect: {{ checks: all }}
validity: {{ lag_p99: 250ms }}
"
    )
}

/// Maximum attempts for an inconclusive run, which a busy machine alone can cause.
const TRIES: u32 = 3;

/// Retries `run`, each time in a new directory, while it is inconclusive. Returns the first conclusive attempt or else
/// the last. Failures are never retried.
pub(crate) fn conclusive(run: impl Fn(&Bench) -> Output) -> (Bench, Output) {
    let mut tries = 0;
    loop {
        let bench = Bench::new();
        let output = run(&bench);
        tries += 1;
        if output.status.code() != Some(Exit::Inconclusive.code().into()) || tries == TRIES {
            return (bench, output);
        }
        report_retry(tries, &text(&output));
    }
}

/// Panics unless the drill passes. Only an inconclusive attempt is retried, up to [`TRIES`] attempts in all.
pub(crate) async fn assert_drill_passes<F: Future<Output = drill::Result>>(drill: impl Fn() -> F) {
    for attempt in 1..=TRIES {
        match Box::pin(drill()).await {
            Ok(()) => return,
            Err(drill::Error::Inconclusive(why)) if attempt < TRIES => report_retry(attempt, &why),
            Err(error) => panic!("{error}"),
        }
    }
}

/// Bypasses the test runner's output capture, so that a retry is visible when the test passes.
fn report_retry(attempt: u32, why: &str) {
    let _ = writeln!(
        std::io::stderr(),
        "RETRY: attempt {attempt} of {TRIES} was inconclusive:
{why}"
    );
}

/// A temporary directory for a scenario and the CLI's state.
pub(crate) struct Bench {
    dir: TempDir,
}

impl Bench {
    pub(crate) fn new() -> Self {
        Self {
            dir: tempfile::tempdir().expect("a temporary directory"),
        }
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Writes a scenario and returns its path.
    pub(crate) fn scenario(&self, yaml: &str) -> PathBuf {
        let path = self.path("scenario.yaml");
        fs::write(&path, yaml).expect("the directory is writable");
        path
    }

    /// Returns a `firedrill` command whose working and state directories are in this directory.
    pub(crate) fn firedrill(&self, args: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_firedrill"));
        command
            .args(args)
            .current_dir(self.dir.path())
            .env("FIREDRILL_STATE_DIR", self.path("state"))
            .env_remove("OTEL_EXPORTER_OTLP_ENDPOINT")
            .stdin(Stdio::null());
        command
    }

    /// Runs the CLI with `args` to completion.
    pub(crate) fn output(&self, args: &[&str]) -> Output {
        self.firedrill(args).output().expect("the command starts")
    }

    /// Runs a scenario to completion, with output in `out`.
    pub(crate) fn run(&self, yaml: &str) -> Output {
        self.run_on("process", yaml)
    }

    /// Runs a scenario of the chat service in virtual time, with output in `out`.
    pub(crate) fn simulate(&self, yaml: &str) -> Output {
        self.run_on("sim", yaml)
    }

    /// Runs a scenario to completion on the named backend.
    pub(crate) fn run_on(&self, backend: &str, yaml: &str) -> Output {
        let scenario = self.scenario(yaml);
        let scenario = scenario.to_str().expect("the temporary path is UTF-8");
        self.firedrill(&["run", scenario, "--backend", backend, "--out", "out"])
            .output()
            .expect("the command starts")
    }

    /// Starts a scenario in the background.
    pub(crate) fn start(&self, yaml: &str) -> Running {
        let scenario = self.scenario(yaml);
        let scenario = scenario.to_str().expect("the temporary path is UTF-8");
        self.start_with(&["run", scenario, "--out", "out"])
    }

    /// Starts the CLI with `args` in the background.
    pub(crate) fn start_with(&self, args: &[&str]) -> Running {
        Running::of(&mut self.firedrill(args))
    }

    /// Returns the parsed `out/run.json`.
    pub(crate) fn run_json(&self) -> Value {
        let path = self.path("out/run.json");
        let text = fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        serde_json::from_str(&text).expect("run.json is JSON")
    }
}

/// A running CLI process whose standard error is read line by line.
pub(crate) struct Running {
    pub(crate) child: Child,
    lines: mpsc::Receiver<String>,
    seen: Vec<String>,
}

impl Running {
    /// Starts `command`.
    pub(crate) fn of(command: &mut Command) -> Self {
        let mut child = command
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .expect("the command starts");
        let stderr = BufReader::new(child.stderr.take().expect("it is piped"));
        let (line_tx, lines) = mpsc::channel();
        std::thread::spawn(move || {
            for line in stderr.lines().map_while(Result::ok) {
                if line_tx.send(line).is_err() {
                    return;
                }
            }
        });
        Self {
            child,
            lines,
            seen: Vec::new(),
        }
    }

    /// Waits for a line that contains `needle` and returns it.
    pub(crate) fn until(&mut self, needle: &str) -> String {
        loop {
            match self.lines.recv_timeout(WAIT_TIMEOUT) {
                Ok(line) => {
                    self.seen.push(line.clone());
                    if line.contains(needle) {
                        return line;
                    }
                }
                Err(error) => panic!("no line with `{needle}` ({error}); seen:\n{}", self.seen.join("\n")),
            }
        }
    }

    /// Waits for the process to exit and returns its exit code. Panics on timeout.
    pub(crate) fn wait(&mut self) -> i32 {
        let ended = poll_until(|| self.child.try_wait().expect("it is our child").is_some());
        assert!(
            ended,
            "the command did not exit; output so far:\n{}",
            self.seen.join("\n")
        );
        self.child.wait().expect("it is our child").code().unwrap_or(-1)
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // Its children die with it. Both calls fail if it has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Polls until `condition` holds. Returns `false` on timeout.
#[expect(clippy::disallowed_methods, reason = "another process can only be polled")]
pub(crate) fn poll_until(mut condition: impl FnMut() -> bool) -> bool {
    let began = std::time::Instant::now();
    while began.elapsed() < WAIT_TIMEOUT {
        if condition() {
            return true;
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    false
}

/// Returns the pids of the node processes of the run in `dir`, identified by that directory in their arguments.
pub(crate) fn processes_of(dir: &Path) -> Vec<u32> {
    // A run uses the canonical path of its directory.
    let dir = dir.canonicalize().unwrap_or_else(|_| dir.to_owned());
    let needle = dir.to_string_lossy().into_owned();
    let mut found = Vec::new();
    for entry in fs::read_dir("/proc").into_iter().flatten().flatten() {
        let Some(pid) = entry.file_name().to_str().and_then(|name| name.parse::<u32>().ok()) else {
            continue;
        };
        let arguments = fs::read(entry.path().join("cmdline")).unwrap_or_default();
        let arguments = String::from_utf8_lossy(&arguments).replace('\0', " ");
        if arguments.contains(&needle) && arguments.contains("__node") {
            found.push(pid);
        }
    }
    found
}

/// Returns a process's state letter from /proc, or `None` if it has exited.
pub(crate) fn state_of(pid: u32) -> Option<char> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    stat.rsplit_once(')')?.1.trim_start().chars().next()
}

/// Returns the inodes of the sockets on which these processes listen.
pub(crate) fn listening(pids: &[u32]) -> std::collections::BTreeSet<String> {
    let sockets = pids
        .iter()
        .flat_map(|pid| fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten());
    let inodes: std::collections::BTreeSet<String> = sockets
        .filter_map(|entry| {
            let link = fs::read_link(entry.path()).ok()?;
            Some(link.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?.to_owned())
        })
        .collect();
    all_listening().intersection(&inodes).cloned().collect()
}

/// Returns the inodes of all listening TCP sockets.
pub(crate) fn all_listening() -> std::collections::BTreeSet<String> {
    const LISTEN: &str = "0A";
    let tables = ["/proc/net/tcp", "/proc/net/tcp6"].map(|path| fs::read_to_string(path).unwrap_or_default());
    let rows = tables.iter().flat_map(|table| table.lines().skip(1));
    rows.filter_map(|row| {
        let fields: Vec<&str> = row.split_whitespace().collect();
        (*fields.get(3)? == LISTEN).then(|| fields.get(9).map(|inode| (*inode).to_owned()))?
    })
    .collect()
}

/// Sends back whatever arrives, until the connection ends.
pub(crate) fn echo(mut stream: TcpStream) {
    let mut bytes = [0; 1024];
    while let Ok(count @ 1..) = stream.read(&mut bytes) {
        if stream.write_all(&bytes[..count]).is_err() {
            break;
        }
    }
}

/// Asserts that the command exited with `code` and that its output contains all `fragments`.
#[track_caller]
pub(crate) fn assert_output(output: &Output, code: i32, fragments: &[&str]) {
    let message = text(output);
    assert_eq!(output.status.code(), Some(code), "{message}");
    for fragment in fragments {
        assert!(message.contains(fragment), "`{fragment}` is not in:\n{message}");
    }
}

/// Returns the command's standard output followed by its standard error.
pub(crate) fn text(output: &Output) -> String {
    format!(
        "{}{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    )
}
