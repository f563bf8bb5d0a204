//! Runs the CLI in real time, and observes its processes.

use std::{
    fmt, fs,
    io::{BufRead as _, BufReader},
    path::Path,
    process::{Child, Command, Output, Stdio},
    sync::mpsc,
    time::Duration,
};

use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use serde_json::{Value, json};

use super::{
    rig::TIMEOUT,
    roles::{ROLE, program},
};
use crate::{
    common::{Bench, text},
    runner,
};

/// A scenario whose nodes are this test binary, which costs far less than the chat service.
#[derive(Clone)]
pub(crate) struct Scenario(pub(crate) Value);

impl Scenario {
    /// Returns three HTTP servers under a light load. The thresholds are loose, because tests run concurrently.
    pub(crate) fn new(steps: Value) -> Self {
        Self(json!({
            "version": 2,
            "name": "servers",
            "description": "Servers for the tests of the command.",
            "system": {
                "kind": "command",
                "nodes": 3,
                // The arguments are for `processes_of`.
                "command": [program(), "{dir}", "__node"],
                "env": { ROLE: "http {listen:client}" },
                "ready": { "tcp": "client" },
                "client": "http",
            },
            "load": [{ "request": { "headers": { "X-Token": "test" } }, "rate": "60/s" }],
            "steady_state": { "for": "1s", "timeout": "30s", "require": ["request.success >= 99%", "request.p99 < 1s"] },
            "steps": steps,
            "settle": { "stable_for": "1s", "timeout": "10s" },
            "validity": { "lag_p99": "250ms" },
            "status_interval": "100ms",
        }))
    }

    /// Merges `changes` into the scenario. Maps are merged by key, null removes a key, and other values are replaced.
    pub(crate) fn with(mut self, changes: Value) -> Self {
        fn merge(target: &mut Value, changes: Value) {
            match changes {
                Value::Object(keys) if target.is_object() => {
                    keys.into_iter().for_each(|(key, it)| merge(&mut target[key], it));
                    target.as_object_mut().unwrap().retain(|_, it| !it.is_null());
                }
                value => *target = value,
            }
        }
        merge(&mut self.0, changes);
        self
    }

    pub(crate) fn system(self, changes: Value) -> Self {
        self.with(json!({ "system": changes }))
    }

    pub(crate) fn role(self, role: &str) -> Self {
        self.system(json!({ "env": { ROLE: role } }))
    }

    #[track_caller]
    pub(crate) fn expect(&self, code: i32, fragments: &[&str]) -> Run {
        Run::expect(&self.to_string(), "process", code, fragments)
    }

    /// Starts the run in the background, and waits for a line of its output that contains `needle`.
    pub(crate) fn run_until(&self, bench: &Bench, needle: &str) -> Running {
        let mut run = Running::of(&mut bench.command(&self.to_string(), &[]));
        run.until(needle);
        run
    }
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:#}", self.0)
    }
}

/// A finished run, with its directory in `out`.
pub(crate) struct Run {
    pub(crate) bench: Bench,
    pub(crate) text: String,
    /// Its `run.json`, or null if it was refused.
    pub(crate) json: Value,
}

impl Run {
    #[track_caller]
    pub(crate) fn expect(yaml: &str, backend: &str, code: i32, fragments: &[&str]) -> Self {
        let bench = Bench::new();
        let output = bench.run(yaml, &["--backend", backend]);
        Self::of(bench, &output, code, fragments)
    }

    /// Fails the test unless the run exited with `code` and reported all `fragments`.
    #[track_caller]
    pub(crate) fn of(bench: Bench, output: &Output, code: i32, fragments: &[&str]) -> Self {
        let (text, json) = (text(output), fs::read(bench.path("out/run.json")).unwrap_or_default());
        let json: Value = serde_json::from_slice(&json).unwrap_or_default();
        // Lines may be wrapped. On a busy host, the output lists only the first reasons.
        let reported = Vec::from_iter(text.split_whitespace()).join(" ") + &json["consequences"].to_string();
        if output.status.code() != Some(code) || !fragments.iter().all(|it| reported.contains(it)) {
            let message = format!("expected {code} and {fragments:?}, got {}:\n{text}", output.status);
            runner::fail(&bench.path("out"), &message);
        }
        Self { bench, text, json }
    }

    pub(crate) fn log(&self, name: &str) -> String {
        self.bench.read(&format!("out/logs/main/{name}.log"))
    }

    /// Returns the first entry of `list` in `run.json` that has the keys and values of `wanted`.
    #[track_caller]
    pub(crate) fn find(&self, list: &str, wanted: &Value) -> &Value {
        let is_match = |entry: &&Value| wanted.as_object().unwrap().iter().all(|(key, it)| entry[key] == *it);
        let found = self.json[list].as_array().unwrap().iter().find(is_match);
        found.unwrap_or_else(|| panic!("no {wanted} in {:#}", self.json[list]))
    }

    pub(crate) fn evidence(&self, fault: &str) -> &str {
        let fault = self.find("faults", &json!({ "id": fault }));
        fault["evidence"].as_str().unwrap()
    }
}

/// A running CLI process whose standard error is read line by line.
pub(crate) struct Running {
    pub(crate) child: Child,
    lines: mpsc::Receiver<String>,
    seen: Vec<String>,
}

impl Running {
    pub(crate) fn of(command: &mut Command) -> Self {
        let mut child = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
        let stderr = BufReader::new(child.stderr.take().unwrap());
        let (sender, lines) = mpsc::channel();
        std::thread::spawn(move || stderr.lines().map_while(Result::ok).try_for_each(|it| sender.send(it)));
        let seen = Vec::new();
        Self { child, lines, seen }
    }

    /// Waits for a line that contains `needle` and returns it.
    pub(crate) fn until(&mut self, needle: &str) -> String {
        while let Ok(line) = self.lines.recv_timeout(TIMEOUT) {
            self.seen.push(line.clone());
            if line.contains(needle) {
                return line;
            }
        }
        panic!("no line with `{needle}` in:\n{}", self.seen.join("\n"));
    }

    pub(crate) fn signal(&self, sent: Signal) {
        signal(self.child.id(), sent);
    }

    /// Waits for the process to exit and returns its exit code. Panics on timeout.
    pub(crate) fn wait(&mut self) -> Option<i32> {
        poll_until(|| self.child.try_wait().unwrap().is_some());
        self.child.wait().unwrap().code()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // Its children die with it. Both calls fail if it has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

pub(crate) fn signal(pid: u32, signal: Signal) {
    kill(Pid::from_raw(pid.cast_signed()), signal).unwrap();
}

#[expect(clippy::disallowed_methods, reason = "another process can only be polled")]
pub(crate) fn pause(ms: u64) {
    std::thread::sleep(Duration::from_millis(ms));
}

/// Polls until `condition` holds. Panics on timeout.
#[track_caller]
pub(crate) fn poll_until(mut condition: impl FnMut() -> bool) {
    let clock = firedrill::base::RunClock::start();
    let deadline = clock.now().plus(TIMEOUT);
    while !condition() {
        assert!(clock.now() < deadline, "did not happen in {TIMEOUT:?}");
        pause(20);
    }
}

/// Returns the pids of the processes whose arguments, each followed by a null character, satisfy `is_match`.
pub(crate) fn processes(is_match: impl Fn(&str) -> bool) -> Vec<u32> {
    let entries = fs::read_dir("/proc").unwrap().flatten();
    let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    let arguments = |pid: &u32| fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    pids.filter(|pid| is_match(&arguments(pid))).collect()
}

/// Returns the pids of the nodes of the run in `dir`, also of those in containers.
pub(crate) fn processes_of(dir: &Path) -> Vec<u32> {
    // A run uses the canonical path of its directory.
    let dir = dir.canonicalize().unwrap_or_else(|_| dir.to_owned());
    processes(|arguments| arguments.contains(dir.to_str().unwrap()) && arguments.contains("__node"))
}

/// Returns a process's state letter from /proc, or `None` if it has exited.
pub(crate) fn state_of(pid: u32) -> Option<char> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    stat.rsplit_once(')')?.1.trim_start().chars().next()
}

/// Runs `docker` with `args`, which must succeed, and returns its output.
#[cfg(feature = "docker")]
#[track_caller]
pub(crate) fn docker(args: &[&str]) -> String {
    let output = Command::new("docker").args(args).output().unwrap();
    assert!(output.status.success(), "docker {args:?}: {}", text(&output));
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

/// Returns a field of a container, such as `State.Status`.
#[cfg(feature = "docker")]
pub(crate) fn inspect(container: &str, field: &str) -> String {
    docker(&["inspect", "--format", &format!("{{{{.{field}}}}}"), container])
}
