//! End-to-end tests of disk faults, clock faults and crash loops, checked against what the nodes log.

use std::{
    fs::{self, File},
    io::{self, Write as _},
    os::unix::fs::FileExt as _,
    process::Output,
    time::Duration,
};

use firedrill::{backend, base::RunClock};
use nix::{
    sys::{
        signal::{Signal, kill},
        statvfs::statvfs,
        time::TimeSpec,
    },
    time::{ClockId, ClockNanosleepFlags, clock_gettime, clock_nanosleep},
    unistd::Pid,
};
use serde_json::{Value, json};

use crate::{
    common::{Bench, conclusive, state_of, text},
    roles::{ROLE, print_line},
};

/// The delay that the tests inject. Without a fault, no call takes this long.
const SLOW: Duration = Duration::from_millis(400);
/// Threads of the task `parallel`, which each sync their own file. The disk has fewer FUSE threads.
const SYNCERS: usize = 12;

/// Serves HTTP, and logs what happens when it does `task` every 20 ms.
pub(super) fn serve(address: &str, task: &str) {
    print_line("started");
    let address = address.to_owned();
    std::thread::spawn(move || super::http::serve(&address, "200"));
    for file in (0..SYNCERS).filter(|_| task == "parallel") {
        let file = File::create(format!("disk/{file}")).unwrap();
        std::thread::spawn(move || {
            while file.sync_all().is_ok() {
                std::thread::park_timeout(Duration::from_millis(20));
            }
        });
    }
    let sparse = (task == "sparse").then(|| File::create("disk/sparse").unwrap());
    sparse.iter().for_each(|file| file.set_len(1 << 28).unwrap());
    let mut blocks = 0..;
    loop {
        if let Some(Err(error)) = sparse
            .as_ref()
            .map(|file| file.write_all_at(b"x", blocks.next().unwrap() * 4096))
        {
            print_line(&format!("hole: {error}"));
        }
        match task {
            "disk" => drop(use_disk()),
            "statfs" => drop(statvfs("disk")),
            "fail-stop" if !use_disk() => std::process::exit(1),
            "clock" => print_line(&format!("clock {}", wall_minus_monotonic_ms())),
            _ => {}
        }
        // libfaketime breaks this kind of sleep unless it is adapted.
        let until = clock_gettime(ClockId::CLOCK_MONOTONIC).unwrap() + TimeSpec::new(0, 20_000_000);
        clock_nanosleep(ClockId::CLOCK_MONOTONIC, ClockNanosleepFlags::TIMER_ABSTIME, &until).unwrap();
    }
}

/// Logs each call that is slow or fails. Returns whether all succeeded.
fn use_disk() -> bool {
    let open = |name| {
        File::options()
            .create(true)
            .truncate(false)
            .write(true)
            .open(name)
            .unwrap()
    };
    let fixed = open("disk/fixed");
    let log = File::options().create(true).append(true).open("disk/log").unwrap();
    if statvfs("disk").unwrap().blocks_available() == 0 {
        print_line("statfs: no space");
    }
    let calls: [(&str, &dyn Fn() -> io::Result<()>); 3] = [
        ("overwrite", &|| fixed.write_all_at(b"x", 0)),
        ("append", &|| (&log).write_all(b"x")),
        ("fsync", &|| log.sync_all()),
    ];
    calls.iter().all(|(name, call)| {
        let clock = RunClock::start();
        let result = call().inspect_err(|error| print_line(&format!("{name}: {error}")));
        if Duration::from_nanos(clock.now().0) >= SLOW {
            print_line(&format!("{name}: slow"));
        }
        result.is_ok()
    })
}

/// Returns the difference between the two clocks, which is the same for all processes unless one is shifted.
fn wall_minus_monotonic_ms() -> i64 {
    let ms = |id| {
        clock_gettime(id)
            .map(|now| now.tv_sec() * 1000 + now.tv_nsec() / 1_000_000)
            .unwrap()
    };
    let samples = (0..1000).map(|_| {
        [
            ClockId::CLOCK_MONOTONIC,
            ClockId::CLOCK_REALTIME,
            ClockId::CLOCK_MONOTONIC,
        ]
        .map(ms)
    });
    // Skips samples during which the thread was descheduled.
    let mut differences = samples.filter_map(|[before, wall, after]| (after - before < 10).then_some(wall - before));
    differences.next().unwrap()
}

/// Returns a scenario with three nodes that do `task`.
fn scenario(task: &str, steps: Value) -> Value {
    let mut scenario = json!({
        "version": 2,
        "name": "server-faults",
        "description": "Three HTTP servers log what they experience.",
        "system": {
            "kind": "command",
            "nodes": 3,
            "command": [std::env::current_exe().unwrap()],
            "env": { ROLE: format!("witness {{listen:client}} {task}") },
            "ready": { "tcp": "client" },
            "client": "http",
        },
        "load": [{ "request": { "path": "/", "headers": { "X-Token": "test" } }, "rate": "60/s" }],
        "steady_state": { "for": "1s", "timeout": "20s", "require": ["request.success >= 99%", "request.p99 < 1s"] },
        "steps": steps,
        "settle": { "stable_for": "1s", "timeout": "10s" },
        "validity": { "lag_p99": "250ms" },
    });
    if ["disk", "sparse", "statfs", "parallel", "fail-stop"].contains(&task) {
        scenario["system"]["disk"] = "volatile".into();
        scenario["system"]["env"]["DATA"] = "{disk}".into();
    }
    scenario
}

fn assert_exit(run: &Output, code: i32, messages: &[&str]) {
    let text = text(run);
    assert_eq!(run.status.code(), Some(code), "{text}");
    let unwrapped = text.split_whitespace().collect::<Vec<_>>().join(" ");
    for message in messages {
        assert!(unwrapped.contains(message), "no `{message}` in:\n{text}");
    }
}

fn pass(scenario: &Value) -> Bench {
    let (bench, run) = conclusive(|bench| bench.run(&format!("{scenario:#}")));
    assert_exit(&run, 0, &[]);
    bench
}

fn run(scenario: &Value) -> Output {
    Bench::new().run(&format!("{scenario:#}"))
}

fn log(bench: &Bench, node: &str) -> String {
    fs::read_to_string(bench.path(&format!("out/logs/main/{node}.log"))).unwrap()
}

fn evidence(bench: &Bench, id: &str) -> String {
    let json = bench.run_json();
    let fault = json["faults"]
        .as_array()
        .unwrap()
        .iter()
        .find(|fault| fault["id"] == id);
    fault.unwrap()["evidence"].as_str().unwrap().to_owned()
}

pub(super) fn disk_faults_affect_exactly_the_reported_calls() {
    let steps = json!([
        { "at": "0s", "disk_delay": { "target": { "node": "n1" }, "delay": "400ms", "calls": ["fsync"] }, "heal_after": "1500ms" },
        { "at": "0s", "disk_error": { "target": { "node": "n2" }, "percent": 50, "calls": ["fsync"] }, "heal_after": "1500ms" },
        { "at": "0s", "disk_full": { "target": { "node": "n3" } }, "heal_after": "1500ms" },
    ]);
    let bench = pass(&scenario("disk", steps));
    let [n1, n2, n3] = ["n1", "n2", "n3"].map(|node| log(&bench, node));
    let count = |log: &str, line| log.matches(line).count();
    let reports = |id, calls: String| evidence(&bench, id).ends_with(&format!("calls affected: {calls}"));

    // The heal may cut the last delay short.
    let slow = count(&n1, "fsync: slow");
    assert!(slow > 0 && !n1.contains("error"), "{n1}");
    assert!(
        (slow..=slow + 1).any(|calls| reports("1-disk_delay", format!("{calls} fsync"))),
        "{n1}"
    );

    let failed = count(&n2, "fsync: Input/output error");
    assert_eq!(failed, count(&n2, "(os error"), "{n2}");
    assert!(reports("2-disk_error", format!("{failed} fsync")), "{n2}");

    let (refused, reported) = (count(&n3, "append: No space left"), count(&n3, "statfs: no space"));
    assert_eq!(refused, count(&n3, "(os error"), "{n3}");
    assert!(
        reports("3-disk_full", format!("{refused} allocate, {reported} statfs")),
        "{n3}"
    );
}

pub(super) fn stalled_node_can_be_killed_and_exited_node_is_restarted() {
    let steps = json!([
        { "at": "0s", "disk_delay": { "target": { "node": "n1" }, "delay": "1h" }, "heal_after": "2s" },
        { "at": "0s", "disk_error": { "target": { "node": "n2" }, "calls": ["write"] }, "heal_after": "1s" },
        { "at": "500ms", "power_loss": { "node": "n1" }, "heal_after": "100ms" },
    ]);
    let bench = pass(&scenario("fail-stop", steps));
    // One write stalled until the power loss, and one after the restart until the heal.
    assert!(evidence(&bench, "1-disk_delay").ends_with("calls affected: 2 write"));
    assert!(evidence(&bench, "2-disk_error").contains("n2 exited and was restarted"));
    let n2 = log(&bench, "n2");
    // The fault can begin between the node's two writes.
    assert!(n2.contains(": Input/output error"), "{n2}");
    assert_eq!(n2.matches("started").count(), 2, "{n2}");
}

pub(super) fn full_disk_refuses_writes_into_holes() {
    let steps = json!([{ "at": "0s", "disk_full": { "target": { "node": "n1" } }, "heal_after": "1s" }]);
    let bench = pass(&scenario("sparse", steps));
    assert!(log(&bench, "n1").contains("hole: No space left"));
    assert!(!log(&bench, "n2").contains("hole"));
}

pub(super) fn freeze_that_something_else_ends_is_inconclusive() {
    for (script, resume_shell, message) in [
        ("\"$0\" \"$1\"; exit", true, "something else resumed n1"),
        ("\"$0\" \"$1\"; exit", false, "something else resumed a process"),
        ("\"$0\" \"$1\" &", false, "something else resumed a process"),
    ] {
        let steps = json!([{ "at": "0s", "freeze": { "node": "n1" }, "heal_after": "2s" }]);
        let mut scenario = scenario("idle", steps);
        // The node is a shell and its child, or a daemon. Their last argument marks them.
        let bench = Bench::new();
        let mark = bench.path("node-").display().to_string();
        let program = scenario["system"]["command"][0].clone();
        scenario["system"]["command"] = json!(["sh", "-c", script, program, format!("{mark}{{name}}")]);
        let mut run = bench.start(&format!("{scenario:#}"));
        run.until("in state T");
        let pid = fs::read_dir("/proc").unwrap().flatten().find_map(|entry| {
            let arguments = fs::read_to_string(entry.path().join("cmdline")).ok()?;
            let is_shell = arguments.starts_with("sh\0") || arguments.contains("/sh\0-c");
            let pid = entry.file_name().to_str()?.parse().ok()?;
            let is_frozen = state_of(pid) == Some('T');
            (arguments.ends_with(&format!("{mark}n1\0")) && is_frozen && is_shell == resume_shell).then_some(pid)
        });
        kill(
            Pid::from_raw(pid.expect("a frozen process").cast_signed()),
            Signal::SIGCONT,
        )
        .unwrap();
        assert_ne!(run.wait(), 0);
        let reasons = bench.run_json()["reasons"].to_string();
        assert!(reasons.contains(message), "{reasons}");
    }
}

pub(super) fn stalled_calls_do_not_hold_up_others() {
    let steps =
        json!([{ "at": "0s", "disk_delay": { "target": { "node": "n1" }, "delay": "1h" }, "heal_after": "2s" }]);
    let evidence = evidence(&pass(&scenario("parallel", steps)), "1-disk_delay");
    // Each call reached the disk while all earlier ones were stalled.
    assert!(
        evidence.ends_with(&format!("calls affected: {SYNCERS} fsync")),
        "{evidence}"
    );
}

pub(super) fn disk_fault_without_affected_calls_is_inconclusive() {
    let steps =
        json!([{ "at": "0s", "disk_error": { "target": { "node": "n1" }, "calls": ["read"] }, "heal_after": "500ms" }]);
    let message = "fault 1-disk_error had no effect on n1, which made no disk call that was delayed or failed";
    assert_exit(&run(&scenario("disk", steps)), 5, &[message]);
}

pub(super) fn full_disk_that_is_only_measured_is_inconclusive() {
    let steps = json!([{ "at": "0s", "disk_full": { "target": { "node": "n1" } }, "heal_after": "1s" }]);
    let bench = Bench::new();
    let run = bench.run(&format!("{:#}", scenario("statfs", steps)));
    assert_exit(&run, 5, &["fault 1-disk_full had no effect on n1"]);
    assert!(evidence(&bench, "1-disk_full").contains(" statfs"));
}

pub(super) fn clock_faults_shift_only_the_wall_clock_of_their_target() {
    let steps = json!([
        { "at": "0s", "clock_skew": { "target": { "node": "n1" }, "offset": "-1h 500ms" }, "heal_after": "2s" },
        { "at": "0s", "clock_jump": { "target": { "node": "n2" }, "offset": "+2days" } },
        { "at": "1s", "clock_jump": { "target": { "node": "n1" }, "offset": "+10s" } },
        { "at": "1s", "kill": { "node": "n2" }, "heal_after": "100ms" },
    ]);
    let bench = pass(&scenario("clock", steps));
    let correct = wall_minus_monotonic_ms();
    let offsets = |node| {
        let log = log(&bench, node);
        let seen = log
            .lines()
            .filter_map(|line| line.strip_prefix("clock ")?.parse::<i64>().ok());
        let mut offsets: Vec<i64> = seen.map(|ms| (ms - correct + 250).div_euclid(500) * 500).collect();
        offsets.dedup();
        offsets
    };
    assert_eq!(offsets("n1"), [0, -3_600_500, -3_590_500, 10_000]);
    assert_eq!(offsets("n2"), [0, 172_800_000]);
    assert_eq!(offsets("n3"), [0]);
    let history = bench.run_json().to_string();
    let pid = history
        .split("n2: process ")
        .nth(1)
        .and_then(|rest| rest.split(' ').next());
    let left = format!("/dev/shm/faketime_shm_{}", pid.unwrap());
    assert!(!fs::exists(&left).unwrap(), "the killed node left {left}");
}

pub(super) fn clock_fault_that_is_not_seen_is_inconclusive() {
    let skew = |node| json!({ "at": "0s", "clock_skew": { "target": { "node": node }, "offset": "1h" }, "heal_after": "500ms" });
    let mut scenario = scenario("idle", json!([skew("n1"), skew("n2")]));
    // On n2 the shell keeps the library, but its child does not.
    let script = r#"[ {name} = n2 ] && unset LD_PRELOAD; "$0"; exit"#;
    scenario["system"]["command"] = json!(["sh", "-c", script, std::env::current_exe().unwrap()]);
    let messages = [
        "fault 1-clock_skew had no effect on n1, which did not read its wall clock",
        "the clock of n2 cannot be shifted",
        "has not loaded libfaketime",
    ];
    assert_exit(&run(&scenario), 5, &messages);
}

pub(super) fn clock_reads_of_helpers_and_of_startup_are_no_evidence() {
    let steps = json!([
        { "at": "0s", "clock_skew": { "target": "all", "offset": "1h" }, "heal_after": "2s" },
        { "at": "300ms", "kill": { "node": "n2" }, "heal_after": "100ms" },
    ]);
    let mut scenario = scenario("idle", steps);
    // No server reads the clock. On n1 a shell and its children do, and n2 restarts.
    let script = r#"[ {name} = n1 ] && bash -c 'while sleep 0.1; do echo "now $EPOCHSECONDS"; date; done' & exec "$0""#;
    scenario["system"]["command"] = json!(["sh", "-c", script, std::env::current_exe().unwrap()]);
    let bench = Bench::new();
    let run = bench.run(&format!("{scenario:#}"));
    assert_exit(&run, 5, &["had no effect on n1", "had no effect on n2"]);
    let log = log(&bench, "n1");
    let times = log
        .lines()
        .filter_map(|line| line.strip_prefix("now ")?.parse::<u64>().ok());
    assert!(times.clone().max().unwrap() - times.min().unwrap() >= 3600, "{log}");
}

pub(super) fn go_program_is_refused_or_inconclusive() {
    let steps = json!([{ "at": "0s", "clock_skew": { "target": "all", "offset": "1h" }, "heal_after": "500ms" }]);
    let mut scenario = scenario("idle", steps);
    for command in [json!(["etcd"]), json!(["sh", "-c", "exec etcd"])] {
        scenario["system"]["command"] = command;
        assert_exit(&run(&scenario), 4, &["`etcd` is a Go program"]);
    }
    let script = "etcd --listen-client-urls=http://{listen:client} --advertise-client-urls=http://{address:client} \
                  --listen-peer-urls=http://{listen:peer}; exit";
    scenario["system"]["command"] = json!(["sh", "-c", script]);
    scenario["system"]["nodes"] = 1.into();
    scenario["system"]["ports"] = json!(["client", "peer"]);
    scenario["load"][0]["request"]["path"] = "/version".into();
    assert_exit(
        &run(&scenario),
        5,
        &["the clock of n1 cannot be shifted", "is a Go program"],
    );
}

pub(super) fn unsupported_faults_are_refused_by_name() {
    let full = scenario("idle", json!([{ "at": "0s", "disk_full": { "target": "all" } }]));
    assert_exit(&run(&full), 4, &["`1-disk_full` needs fuse_disk", "`disk: volatile`"]);

    let jump = scenario(
        "idle",
        json!([{ "at": "0s", "clock_jump": { "target": "all", "offset": "1s" } }]),
    );
    let (bench, jump) = (Bench::new(), format!("{jump:#}"));
    if backend::find("docker").is_some() {
        let messages = ["`1-clock_jump` needs wall_clock", "`--backend process`"];
        assert_exit(&bench.run_on("docker", &jump), 4, &messages);
    }
    let mut command = bench.firedrill(&["run", bench.scenario(&jump).to_str().unwrap()]);
    let without_library = command
        .env("FIREDRILL_LIBFAKETIME", bench.path("absent"))
        .output()
        .unwrap();
    assert_exit(&without_library, 4, &["libfaketime was not found"]);
}

pub(super) fn crash_loop_and_repeated_kill_restart_the_node_each_time() {
    let steps = json!([
        { "at": "0s", "crash_loop": { "target": { "node": "n1" }, "up": "200ms", "down": "100ms" }, "heal_after": "2s" },
        { "at": "0s", "every": "1s", "times": 3, "jitter": "100ms", "kill": { "node": "n2" }, "heal_after": "100ms" },
    ]);
    let bench = pass(&scenario("idle", steps));
    let [n1, n2, n3] = ["n1", "n2", "n3"].map(|node| log(&bench, node).matches("started").count());
    let evidence = evidence(&bench, "1-crash_loop");
    assert!(
        n1 > 2 && evidence.contains(&format!("kills: {};", n1 - 1)),
        "{n1} starts: {evidence}"
    );
    assert_eq!((n2, n3), (4, 1));
}
