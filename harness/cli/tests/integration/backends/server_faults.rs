//! End-to-end tests of disk faults, clock faults and crash loops, checked against what the nodes log.

use std::{
    fs::{self, File},
    io::{self, Write as _},
    os::unix::fs::FileExt as _,
    time::Duration,
};

use firedrill::base::RunClock;
use nix::{
    sys::{
        signal::Signal,
        statvfs::statvfs,
        time::TimeSpec,
        timerfd::{self, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags},
    },
    time::{ClockId, ClockNanosleepFlags, clock_gettime, clock_nanosleep},
};
use serde_json::{Value, json};

use super::{
    cli::{Scenario, processes, signal, state_of},
    clock_readers,
    roles::{print_line, program},
};
use crate::common::{Bench, assert_output, text};

/// The delay that the tests inject. Without a fault, no call takes this long.
const SLOW: Duration = Duration::from_millis(400);
/// Threads of the task `parallel`, which each sync their own file. The disk has fewer FUSE threads.
const SYNCERS: usize = 12;
pub(super) const NOT_LOADED: &str = "has not loaded firedrill's clock library";

/// Serves HTTP, and logs what happens when it does its task every 20 ms. `index` counts from 1.
pub(super) fn serve(address: &str, index: &str, tasks: &str) {
    let task = tasks.split(',').nth(index.parse::<usize>().unwrap() - 1).unwrap();
    print_line("started");
    let address = address.to_owned();
    std::thread::spawn(move || super::http::serve(&address));
    for file in (0..SYNCERS).filter(|_| task == "parallel") {
        let file = File::create(format!("disk/{file}")).unwrap();
        std::thread::spawn(move || {
            while file.sync_all().is_ok() {
                std::thread::park_timeout(Duration::from_millis(200));
            }
        });
    }
    let reader = task.strip_prefix("read-").map(clock_readers::reader);
    if let Some(how) = task.strip_prefix("real-").map(str::to_owned) {
        std::thread::spawn(move || clock_readers::use_real_time_once(&how));
    }
    if task == "wait" {
        clock_readers::wait_in_each_way();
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
            _ if task.starts_with("real-") || task == "wait" => drop(wall_minus_monotonic_ms()),
            _ => reader.iter().for_each(|read| print_line(&format!("now {}", read()))),
        }
        // A clock fault must not change these two kinds of sleep.
        let soon = || clock_gettime(ClockId::CLOCK_MONOTONIC).unwrap() + TimeSpec::new(0, 10_000_000);
        clock_nanosleep(ClockId::CLOCK_MONOTONIC, ClockNanosleepFlags::TIMER_ABSTIME, &soon()).unwrap();
        let timer = TimerFd::new(timerfd::ClockId::CLOCK_MONOTONIC, TimerFlags::empty()).unwrap();
        let set = timer.set(Expiration::OneShot(soon()), TimerSetTimeFlags::TFD_TIMER_ABSTIME);
        set.and_then(|()| timer.wait()).unwrap();
    }
}

/// Logs each call that is slow or fails. Returns whether all succeeded.
fn use_disk() -> bool {
    let fixed = File::options()
        .create(true)
        .truncate(false)
        .write(true)
        .open("disk/fixed")
        .unwrap();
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

/// Returns a scenario with one node for each of the comma-separated `tasks`.
fn scenario(tasks: &str, steps: Value) -> Scenario {
    let scenario = Scenario::new(steps).role(&format!("witness {{listen:client}} {{index}} {tasks}"));
    scenario.system(json!({ "nodes": tasks.split(',').count() }))
}

fn on_disks(tasks: &str, steps: Value) -> Scenario {
    scenario(tasks, steps).system(json!({ "disk": "volatile", "env": { "DATA": "{disk}" } }))
}

pub(super) fn disk_faults_affect_exactly_the_reported_calls() {
    let steps = json!([
        { "at": "0s", "disk_delay": { "target": { "node": "n1" }, "delay": "400ms", "calls": ["fsync"] }, "heal_after": "1500ms" },
        { "at": "0s", "disk_error": { "target": { "node": "n2" }, "percent": 50, "calls": ["fsync"] }, "heal_after": "1500ms" },
        { "at": "0s", "disk_full": { "target": { "node": "n3" } }, "heal_after": "1500ms" },
    ]);
    let run = on_disks("disk,disk,disk", steps).expect(0, &[]);
    let [n1, n2, n3] = ["n1", "n2", "n3"].map(|node| run.log(node));
    let count = |log: &str, line| log.matches(line).count();
    let reports = |id, calls: String| run.evidence(id).ends_with(&format!("calls affected: {calls}"));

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

pub(super) fn disk_faults_stall_and_stop_nodes_and_fill_holes() {
    let steps = json!([
        { "at": "0s", "disk_delay": { "target": { "node": "n1" }, "delay": "1h" }, "heal_after": "3s" },
        { "at": "0s", "disk_error": { "target": { "node": "n2" }, "calls": ["write"] }, "heal_after": "1s" },
        { "at": "0s", "disk_delay": { "target": { "node": "n3" }, "delay": "1h" }, "heal_after": "2s" },
        { "at": "0s", "disk_full": { "target": { "node": "n4" } }, "heal_after": "1s" },
        { "at": "500ms", "power_loss": { "node": "n1" }, "heal_after": "100ms" },
    ]);
    let run = on_disks("fail-stop,fail-stop,parallel,sparse,sparse", steps).expect(0, &[]);
    // One call stalled until the power loss, and the first write after the restart until the heal. The fault can begin
    // between the node's write and its fsync.
    let delayed = run.evidence("1-disk_delay");
    let expected = ["calls affected: 2 write", "calls affected: 1 fsync, 1 write"];
    assert!(expected.iter().any(|it| delayed.ends_with(it)), "{delayed}");
    assert!(run.evidence("2-disk_error").contains("n2 exited and was restarted"));
    let n2 = run.log("n2");
    // The fault can begin between the node's two writes.
    assert!(n2.contains(": Input/output error"), "{n2}");
    assert_eq!(n2.matches("started").count(), 2, "{n2}");
    // Each call reached the disk while all earlier ones were stalled.
    let stalled = run.evidence("3-disk_delay");
    assert!(stalled.ends_with(&format!("affected: {SYNCERS} fsync")), "{stalled}");
    assert!(run.log("n4").contains("hole: No space left") && !run.log("n5").contains("hole"));
}

pub(super) fn disk_faults_without_affected_calls_are_inconclusive() {
    let steps = json!([
        { "at": "0s", "disk_error": { "target": { "node": "n1" }, "calls": ["read"] }, "heal_after": "500ms" },
        { "at": "0s", "disk_full": { "target": { "node": "n2" } }, "heal_after": "1s" },
    ]);
    let expected = [
        "fault 1-disk_error had no effect on n1, which made no disk call that was delayed or failed",
        "fault 2-disk_full had no effect on n2",
    ];
    let run = on_disks("disk,statfs", steps).expect(5, &expected);
    assert!(run.evidence("2-disk_full").contains(" statfs"));
}

pub(super) fn interrupted_run_leaves_no_mount() {
    let steps = json!([
        { "at": "0s", "power_loss": "all", "heal_after": "100ms" },
        { "at": "10m", "kill": "all" },
    ]);
    for (sent, left) in [(Signal::SIGINT, 0), (Signal::SIGKILL, 2)] {
        let bench = Bench::new();
        let out = bench.path("out").display().to_string();
        let mounts = || fs::read_to_string("/proc/self/mounts").unwrap().matches(&out).count();
        let mut run = on_disks("disk,disk", steps.clone()).run_until(&bench, "1-power_loss healed");
        assert_eq!(mounts(), 2, "each node has its disk");
        run.signal(sent);
        run.wait();
        assert_eq!(mounts(), left, "after {sent}");
        let heal = bench.output(&["heal"]);
        assert_output(&heal, 0, &[]);
        assert_eq!(text(&heal).contains("unmounted"), left > 0, "{}", text(&heal));
        assert_eq!(mounts(), 0, "{sent}, then heal");
    }
}

/// The node is a shell and its child, or a daemon. The test resumes one `process` of it.
pub(super) fn freeze_that_something_else_ends_is_inconclusive(process: &str) {
    let (script, message) = match process {
        "shell" => ("\"$0\" \"$1\"; exit", "something else resumed n1"),
        "child" => ("\"$0\" \"$1\"; exit", "something else resumed a process"),
        _ => ("\"$0\" \"$1\" &", "something else resumed a process"),
    };
    let steps = json!([{ "at": "0s", "freeze": { "node": "n1" }, "heal_after": "2s" }]);
    let bench = Bench::new();
    let mark = bench.path("node-").display().to_string();
    let system = json!({ "command": ["sh", "-c", script, program(), format!("{mark}{{name}}")] });
    let mut run = Scenario::new(steps).system(system).run_until(&bench, "in state T");
    let is_shell = |arguments: &str| arguments.starts_with("sh\0") || arguments.contains("/sh\0-c");
    let pids = processes(|it| it.ends_with(&format!("{mark}n1\0")) && is_shell(it) == (process == "shell"));
    let frozen = pids.into_iter().find(|pid| state_of(*pid) == Some('T'));
    signal(frozen.expect("a frozen process"), Signal::SIGCONT);
    assert_ne!(run.wait(), Some(0));
    let json = bench.read("out/run.json");
    assert!(json.contains(message), "{json}");
}

pub(super) fn clock_faults_shift_only_the_wall_clock_of_their_target() {
    let steps = json!([
        { "at": "0s", "clock_skew": { "target": { "node": "n1" }, "offset": "-1h 500ms" }, "heal_after": "2s" },
        { "at": "0s", "clock_jump": { "target": { "node": "n2" }, "offset": "+2days" } },
        { "at": "1s", "clock_jump": { "target": { "node": "n1" }, "offset": "+10s" } },
        { "at": "1s", "kill": { "node": "n2" }, "heal_after": "100ms" },
    ]);
    let run = scenario("clock,clock,clock", steps).expect(0, &[]);
    let correct = wall_minus_monotonic_ms();
    let offsets = |node| {
        let log = run.log(node);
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
}

pub(super) fn clock_fault_that_the_server_does_not_see_is_inconclusive() {
    let skew =
        |node| json!({ "at": "0s", "clock_skew": { "target": { "node": node }, "offset": "1h" }, "heal_after": "2s" });
    let restart = json!({ "at": "300ms", "kill": { "node": "n2" }, "heal_after": "100ms" });
    // No server reads the clock. On n1 a shell and its children do, and n2 restarts. On n3 only the shell has the library.
    let script = r#"case {name} in
        n1) bash -c 'while sleep 0.1; do echo "now $EPOCHSECONDS"; date; done' & ;;
        n3) unset LD_PRELOAD; "$0"; exit ;;
        esac; exec "$0""#;
    let expected = [
        "fault 1-clock_skew had no effect on n1, which did not read its wall clock",
        "had no effect on n2",
        "the clock of n3 cannot be shifted",
        NOT_LOADED,
    ];
    let scenario = scenario("idle,idle,idle", json!([skew("n1"), skew("n2"), skew("n3"), restart]));
    let scenario = scenario.system(json!({ "command": ["sh", "-c", script, program()] }));
    // The system is not blamed for a budget either, because n3 had two clocks.
    let scenario = scenario.with(json!({ "expect": { "slo": ["request.success < 50%"] } }));
    let log = scenario.expect(5, &expected).log("n1");
    assert!(has_seen_an_hour(&log), "{log}");
}

/// Returns whether the lines `now SECONDS` of `log` span an hour.
fn has_seen_an_hour(log: &str) -> bool {
    let times = log
        .lines()
        .filter_map(|it| it.strip_prefix("now ")?.parse::<u64>().ok());
    times.clone().max().unwrap() - times.min().unwrap() >= 3600
}

fn skew_all(heal_after: &str) -> Value {
    json!([{ "at": "0s", "clock_skew": { "target": "all", "offset": "1h" }, "heal_after": heal_after }])
}

pub(super) fn every_way_to_the_clock_functions_sees_the_offset() {
    let tasks = ["libc", "namespace", "vdso", "coarse", "time", "gettimeofday"].map(|how| format!("read-{how}"));
    let run = scenario(&tasks.join(","), skew_all("1s")).expect(0, &[]);
    for (index, task) in (1..).zip(tasks) {
        assert!(has_seen_an_hour(&run.log(&format!("n{index}"))), "{task}");
    }
}

pub(super) fn one_system_call_for_the_real_time_is_inconclusive() {
    let (read, deadline) = ("with a system call of its own", "a deadline on the wall clock");
    for (how, expected) in [
        ("clock_gettime", read),
        ("gettimeofday", read),
        ("inline", read),
        ("ntp", "adjtimex or ntp_gettime"),
        ("futex", deadline),
        ("sleep", deadline),
        ("queue", deadline),
        ("timerfd", deadline),
        ("early_timer", deadline),
        ("early_futex", deadline),
    ] {
        scenario(&format!("real-{how}"), skew_all("1s")).expect(5, &["the clock of n1 cannot be shifted", expected]);
    }
    let log = scenario("real-harmless", skew_all("1s")).expect(0, &[]).log("n1");
    assert!(log.contains("io_uring: Err(ENOSYS)"), "{log}");
}

pub(super) fn wait_for_a_wall_clock_deadline_follows_each_step() {
    let steps = json!([
        { "at": "0s", "clock_jump": { "target": { "node": "n1" }, "offset": "+2h" } },
        { "at": "0s", "clock_skew": { "target": { "node": "n2" }, "offset": "-1h" }, "heal_after": "2s" },
        // This step keeps the run going after the heal.
        { "at": "3s", "exec": { "on": { "node": "n1" }, "command": ["true"] } },
    ]);
    let run = scenario("wait,wait", steps).expect(0, &[]);
    let [ahead, behind] = ["n1", "n2"].map(|node| run.log(node));
    for how in clock_readers::WAITS {
        let (woke, was_stuck) = (format!("{how}: an hour has passed"), format!("{how}: stuck"));
        assert!(ahead.contains(&woke), "{how}: {ahead}");
        assert!(
            behind.contains(&was_stuck) && !behind.contains(&woke),
            "{how}: {behind}"
        );
    }
    assert_eq!(behind.matches("signal: 0").count(), 2, "{behind}");
}

pub(super) fn command_on_a_node_has_that_nodes_clock() {
    let check = format!(
        "[ $(date +%s) -gt {} ]",
        clock_gettime(ClockId::CLOCK_REALTIME).unwrap().tv_sec() + 3000
    );
    let steps = json!([
        { "at": "0s", "clock_jump": { "target": "all", "offset": "1h" } },
        { "at": "1s", "exec": { "on": "all", "command": ["sh", "-c", check] } },
    ]);
    scenario("clock", steps).expect(0, &[]);
}

pub(super) fn copy_of_the_clock_library_is_inconclusive() {
    let steps = json!([
        { "at": "0s", "clock_jump": { "target": "all", "offset": "1h" } },
        { "at": "2s", "kill": "all", "heal_after": "100ms" },
    ]);
    // After the restart, the server would see the present offset, but no later one.
    let script = r#"[ -e started ] && cp $LD_PRELOAD . && LD_PRELOAD=$PWD/n1.so; : >started; exec "$0""#;
    let scenario = scenario("clock", steps).system(json!({ "command": ["sh", "-c", script, program()] }));
    scenario.expect(5, &[NOT_LOADED]);
}

pub(super) fn server_without_its_main_thread_can_read_the_shifted_clock() {
    let steps = skew_all("500ms");
    let scenario = scenario("clock", steps).role("headless witness {listen:client} {index} clock");
    scenario.expect(0, &[]);
}

pub(super) fn process_without_its_main_thread_is_inspected_too() {
    let steps = skew_all("500ms");
    let helper = format!(r#"LD_PRELOAD= {}=headless "$0""#, super::roles::ROLE);
    let script = format!(r#"{helper} & until [ -e headless ]; do sleep 0.01; done; exec "$0""#);
    let scenario = scenario("clock", steps).system(json!({ "command": ["sh", "-c", script, program()] }));
    scenario.expect(5, &[NOT_LOADED]);
}

pub(super) fn go_program_sees_the_offset() {
    let script = "exec etcd --listen-client-urls=http://{listen:client} --advertise-client-urls=http://{address:client} \
                  --listen-peer-urls=http://{listen:peer} --logger=zap";
    // Ten years cover a change of the year during the test. etcd logs its shutdown.
    let steps = json!([{ "at": "0s", "clock_jump": { "target": "all", "offset": "+10years" } }]);
    let scenario = Scenario::new(steps).with(json!({
        "system": { "command": ["sh", "-c", script], "nodes": 1, "ports": ["client", "peer"] },
        "load": [{ "request": { "path": "/version" }, "rate": "60/s" }],
    }));
    let log = scenario.expect(0, &[]).log("n1");
    let years = log.split(r#""ts":""#).skip(1).map(|it| it[..4].parse::<u32>().unwrap());
    assert!(years.clone().max().unwrap() - years.min().unwrap() >= 9, "{log}");
}

pub(super) fn static_program_is_refused() {
    let bench = Bench::new();
    let (path, mut bytes) = (bench.path("static"), fs::read("/bin/sh").unwrap());
    // Sets the number of program headers to 0, which removes the interpreter.
    bytes[56..58].fill(0);
    fs::copy("/bin/sh", &path)
        .and_then(|_| fs::write(&path, bytes))
        .unwrap();
    for command in [json!([path]), json!(["sh", "-c", format!("exec {}", path.display())])] {
        let scenario = Scenario::new(skew_all("1s")).system(json!({ "command": command }));
        scenario.expect(4, &["is statically linked"]);
    }
}

pub(super) fn unsupported_faults_are_refused_by_name() {
    let full = Scenario::new(json!([{ "at": "0s", "disk_full": { "target": "all" } }]));
    full.expect(4, &["`1-disk_full` needs fuse_disk", "`disk: volatile`"]);
}

#[cfg(feature = "docker")]
pub(super) fn clock_faults_are_refused_in_containers() {
    let expected = ["`1-clock_jump` needs wall_clock", "`--backend process`"];
    let jump = Scenario::new(json!([{ "at": "0s", "clock_jump": { "target": "all", "offset": "1s" } }]));
    super::cli::Run::expect(&jump.to_string(), "docker", 4, &expected);
}

pub(super) fn crash_loop_and_repeated_kill_restart_the_node_each_time() {
    let steps = json!([
        { "at": "0s", "crash_loop": { "target": { "node": "n1" }, "up": "200ms", "down": "100ms" }, "heal_after": "2s" },
        { "at": "0s", "every": "1s", "times": 3, "jitter": "100ms", "kill": { "node": "n2" }, "heal_after": "100ms" },
    ]);
    let run = scenario("idle,idle,idle", steps).expect(0, &[]);
    let [n1, n2, n3] = ["n1", "n2", "n3"].map(|node| run.log(node).matches("started").count());
    let evidence = run.evidence("1-crash_loop");
    assert!(
        n1 > 2 && evidence.contains(&format!("kills: {};", n1 - 1)),
        "{n1} starts: {evidence}"
    );
    assert_eq!((n2, n3), (4, 1));
}
