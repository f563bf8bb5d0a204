//! Tests sweeps, threshold searches, shards and interleaved comparisons, in virtual time. The truth is known: the only node is
//! down for `heal_after`, and serves again within two seconds.

use crate::common::{Bench, assert_output, single_node};

const SWEEP: &str = "--set=steps[0].heal_after=1s,7s";

fn bench() -> Bench {
    let bench = Bench::new();
    let yaml = single_node().replace("checks: all", "recovery: [send.worst_gap < 6s]");
    bench.write("scenario.yaml", yaml.replace("users: 8", "users: 2"));
    bench
}

#[track_caller]
fn run(bench: &Bench, options: &[&str], code: i32, expected: &[&str]) {
    assert_output(
        &bench.output(&[&["run", "scenario.yaml", "--backend=sim"], options].concat()),
        code,
        expected,
    );
}

pub(super) fn sweep_names_the_stage_and_has_the_same_histories_in_parallel() {
    let bench = bench();
    let [serial, parallel] = ["1", "2"].map(|jobs| {
        run(
            &bench,
            &[SWEEP, "--jobs", jobs, "--out", jobs],
            6,
            &["1 pass", "1 FAIL", "fault +6.00 s"],
        );
        let history = bench.output(&["history", &format!("{jobs}/small/heal_after=7s/7")]);
        Vec::from_iter(
            String::from_utf8(history.stdout)
                .unwrap()
                .lines()
                .skip(1)
                .map(str::to_owned),
        )
    });
    assert!(serial.len() > 100 && serial == parallel);
    let starts_with_longest = |journal| bench.read(journal).lines().nth(1).unwrap().contains("heal_after=7s");
    assert_eq!(
        ["1/batch.jsonl", "2/batch.jsonl"].map(starts_with_longest),
        [false, true]
    );
    assert_eq!(bench.read("2/sweep.csv").lines().count(), 3);
    assert_eq!(bench.read("2/sweep.html").matches("<a class=\"dot").count(), 2);
    assert!(
        bench
            .read("2/small/heal_after=7s/7/run.json")
            .contains("--set 'steps[0].heal_after=7s'")
    );
    assert_output(&bench.output(&["replay", "2/small/heal_after=7s/7", "--run"]), 6, &[]);
    assert_output(
        &bench.output(&["compare", "1", "2"]),
        5,
        &["small heal_after=7s send downtime"],
    );
}

pub(super) fn wrong_setting_is_refused_before_anything_starts() {
    let bench = bench();
    run(&bench, &["--set=steps[0].heal_after=1s,soon"], 3, &["heal_after=soon"]);
    run(&bench, &["--find=steps[1].heal_after=1s..2s"], 3, &["length is 1"]);
    run(&bench, &["--set=steps[0].heal_after=1s,1s"], 2, &["requested twice"]);
    run(
        &bench,
        &[SWEEP, "--find=load[0].rate=20/s..40/s"],
        2,
        &["varies one setting"],
    );
    assert!(!bench.path("runs").exists());
}

pub(super) fn find_brackets_the_longest_outage_within_the_budget() {
    let bench = bench();
    run(&bench, &["--find=steps[0].heal_after=1s..17s", "--out=out"], 0, &[]);
    let found = &bench.json("out/summary.json")["threshold"];
    let millis = |key: &str| {
        found[key]
            .as_str()
            .unwrap()
            .parse::<firedrill::base::HumanDuration>()
            .unwrap()
            .as_millis()
    };
    assert!(
        (3500..6000).contains(&millis("passes")) && (4000..=6500).contains(&millis("fails")),
        "{found}"
    );
    // With more runs of a value, the search could take another way than the one on record.
    let more = [
        "--find=steps[0].heal_after=1s..17s",
        "--out=out",
        "--resume",
        "--repeat=5",
    ];
    run(&bench, &more, 2, &["--repeat"]);
}

pub(super) fn merge_passes_only_with_every_shard() {
    let bench = bench();
    run(&bench, &[SWEEP, "--shard=1/2", "--out=one"], 0, &["1 run, exit 0"]);
    run(&bench, &[SWEEP, "--shard=2/2", "--out=two"], 6, &["1 run, exit 6"]);
    run(&bench, &[SWEEP, "--merge", "one", "two"], 6, &["fault +6.00 s"]);
    run(&bench, &[SWEEP, "--merge", "one"], 5, &["1 of the 2 runs"]);
    run(&bench, &[SWEEP, "--merge", "one", "./one"], 2, &["in two shards"]);
    for (second, error) in [("one", "named twice"), ("tow", "not a directory")] {
        run(&bench, &[SWEEP, "--merge", "one", second, "--out=typo"], 2, &[error]);
        assert!(!bench.path("typo").exists());
    }
    run(
        &bench,
        &["--set=steps[0].heal_after=1s", "--merge", "one", "two"],
        2,
        &["does not ask for"],
    );
    // The first shard has every run of this command, but was part of a larger one.
    let (narrower, dropped) = ("--set=steps[0].heal_after=1s", ["does not ask for small/heal_after=7s"]);
    run(&bench, &[narrower, "--merge", "one", "--out=less"], 2, &dropped);
    assert!(!bench.path("less/small").exists());
    run(
        &bench,
        &[narrower, "--timeout=1h", "--out=one", "--resume"],
        2,
        &dropped,
    );
    assert_output(&bench.output(&["check", "one"]), 5, &["only the shard 1/2"]);
    // Without its failed run, the merged batch must not pass.
    bench.write("runs/batch-1/small/heal_after=7s/7/discarded.txt", "");
    assert_output(&bench.output(&["check", "runs/batch-1"]), 5, &["7s/7 is missing"]);
    std::fs::remove_dir_all(bench.path("runs/batch-1/small/heal_after=7s")).unwrap();
    assert_output(&bench.output(&["check", "runs/batch-1"]), 5, &["7s/7 is missing"]);
    std::fs::remove_file(bench.path("runs/batch-1/batch.jsonl")).unwrap();
    assert_output(&bench.output(&["check", "runs/batch-1"]), 5, &["has no batch.jsonl"]);
    std::fs::remove_dir_all(bench.path("runs/batch-1")).unwrap();
    for incomplete in ["runs", "runs/batch-2", "runs/batch-2/small"] {
        for command in [&["compare", "one"][..], &["check"]] {
            let output = bench.output(&[command, &[incomplete]].concat());
            assert_output(&output, 5, &["not every run of the batch"]);
        }
    }
    assert_output(&bench.output(&["check", "runs/batch-2/small/heal_after=1s/7"]), 0, &[]);
    run(
        &bench,
        &[SWEEP, "--shard=1/2", "--out=two", "--resume"],
        2,
        &["can only add runs"],
    );
    run(
        &bench,
        &[SWEEP, "--out=two", "--resume"],
        6,
        &["heal_after=7s/7, already finished", "2 runs"],
    );
}

pub(super) fn matrix_passes_only_with_every_shard() {
    let bench = Bench::new();
    let matrix = |options: &[&str], code, expected: &str| {
        let command = ["matrix", "--backend=sim", "--only=move-replica", "--cells=2"];
        assert_output(&bench.output(&[&command, options].concat()), code, &[expected]);
    };
    matrix(&["--shard=1/2", "--out=one"], 0, "1 cell:");
    matrix(&["--shard=2/2", "--out=two"], 0, "1 cell:");
    matrix(&["--merge", "one", "two", "--out=all"], 0, "2 cells:");
    assert_eq!(bench.json("one/summary.json")["shard"], "1/2");
    assert_eq!(
        bench.json("all/summary.json")["cells"].as_array().map(Vec::len),
        Some(2)
    );
    matrix(&["--merge", "one"], 5, "1 of the 2 runs");
    matrix(&["--shard=2/2", "--out=one", "--resume"], 2, "can only add runs");
}

pub(super) fn negative_control_must_fail_in_the_expected_way() {
    let bench = bench();
    let control = ["--as-expected", "--set=expect.exit=6"];
    run(&bench, &control, 5, &["exit 0, expected 6"]);
    run(
        &bench,
        &[&control[..], &["--set=steps[0].heal_after=7s"]].concat(),
        0,
        &[],
    );
    let corrupting = [
        "--as-expected",
        "--set=expect.exit=7",
        "--set=system.inject_bug=corrupt",
        "--set=load[0].rate=50/s",
    ];
    run(
        &bench,
        &[&corrupting[..], &["--set=expect.violates=[corrupted]"]].concat(),
        0,
        &[],
    );
    run(
        &bench,
        &[&corrupting[..], &["--set=expect.violates=[node-exit]"]].concat(),
        7,
        &["node-exit found no counterexample"],
    );
    run(
        &bench,
        &[
            "--as-expected",
            "--set=expect.exit=5",
            "--set=steps[0].at=20m",
            "--timeout=1ms",
        ],
        5,
        &["did not complete"],
    );
}

pub(super) fn compare_runs_both_sides_until_it_can_decide() {
    let bench = bench();
    let compare = |options: &[&str]| {
        let command = [
            "compare",
            "--run",
            "scenario.yaml",
            "--set=steps[0].heal_after=1s,3s",
            "--backend=sim",
            "--out=out",
        ];
        bench.output(&[&command, options].concat())
    };
    assert_output(&compare(&["--for=1ms"]), 5, &["each side needs 6 runs"]);
    assert_output(
        &compare(&["--resume"]),
        6,
        &["heal_after=3s, 6 runs", "worse: ", "smallest increase"],
    );
    let summary = bench.json("out/summary.json");
    assert_eq!(summary["runs"].as_array().map(Vec::len), Some(12));
    assert!(summary["exit_code"] == 6 && summary["comparison"].is_object());
    assert_output(
        &compare(&["--resume", "--metric=relapses"]),
        2,
        &["holds another batch"],
    );
}

pub(super) fn compare_does_not_pass_with_a_run_that_timed_out_in_its_tear_down() {
    let bench = bench();
    let sides = "--set=steps[0].heal_after=4s,1s";
    let command = [
        "compare",
        "--run",
        "scenario.yaml",
        sides,
        "--backend=sim",
        "--out=out",
        "--resume",
    ];
    assert_output(&bench.output(&command), 0, &["better"]);
    // Such a run has a complete history, so only the journal knows of the timeout.
    let journal = bench.read("out/batch.jsonl");
    let counted = journal.lines().rfind(|it| it.contains("\"b/7\"")).unwrap();
    let timed_out = counted.replace("\"counted\"", r#"{"abandoned":[5,"too long"]}"#);
    bench.write("out/batch.jsonl", format!("{journal}{timed_out}\n"));
    assert_output(&bench.output(&command), 5, &["not every run of B has a verdict"]);
}

pub(super) fn resumption_removes_the_earlier_results_before_its_first_run() {
    let bench = bench();
    run(&bench, &["--repeat=2", "--out=out"], 0, &[]);
    let earlier = [
        "out/scorecard.json",
        "out/scorecard.html",
        "out/sweep.csv",
        "out/sweep.html",
    ];
    earlier.iter().for_each(|file| drop(bench.write(file, "{}")));
    run(&bench, &["--repeat=3", "--out=out", "--resume"], 0, &[]);
    assert!(!earlier.iter().any(|file| bench.path(file).exists()));
}

pub(super) fn resume_keeps_a_timeout_and_the_failure_of_a_killed_run() {
    let bench = bench();
    let slow = ["--set=steps[0].at=20m", "--out=slow", "--resume"];
    run(
        &bench,
        &[&slow[..], &["--timeout=1ms"]].concat(),
        5,
        &["longer than --timeout"],
    );
    run(
        &bench,
        &[&slow[..], &["--timeout=1h"]].concat(),
        5,
        &["already finished"],
    );

    // A kill leaves neither the end of the run in the journal nor a run.json.
    run(&bench, &[SWEEP, "--out=killed"], 6, &[]);
    let journal = bench.read("killed/batch.jsonl");
    bench.write("killed/batch.jsonl", journal.trim_end());
    std::fs::remove_file(bench.path("killed/small/heal_after=7s/7/run.json")).unwrap();
    run(
        &bench,
        &[SWEEP, "--out=killed", "--resume"],
        6,
        &["heal_after=7s/7, already finished"],
    );
    assert!(
        bench
            .read("killed/batch.jsonl")
            .lines()
            .last()
            .unwrap()
            .contains("counted")
    );

    // The limit may end a worker that does not handle signals yet.
    run(&bench, &["--repeat=4", "--jobs=2", "--timeout=1ms"], 5, &["4 runs"]);
}

pub(super) fn resume_keeps_a_crash_at_the_start() {
    let bench = Bench::new();
    let system = "{ kind: command, nodes: 1, command: [sh, -c, exit 3], ready: { tcp: client }, client: http }";
    let yaml =
        format!("version: 2\nname: x\ndescription: X.\nsystem: {system}\nload: [{{ request: {{}}, rate: 20/s }}]");
    bench.write("scenario.yaml", yaml);
    for expected in ["exit 3", "already finished"] {
        let output = bench.output(&["run", "scenario.yaml", "--repeat=2", "--out=out", "--resume"]);
        assert_output(&output, 1, &[expected]);
        assert_output(
            &bench.output(&["run", "scenario.yaml", "--out=one", "--resume"]),
            1,
            &[expected],
        );
    }
}

pub(super) fn search_of_a_scenario_keeps_what_the_file_of_its_system_demands() {
    let bench = bench();
    let steps = "steps: [{ at: 1s, kill: all, heal_after: 1s }]";
    bench.write(
        "drill.yaml",
        format!("version: 2\nname: drill\ndescription: X.\nsystem: {{ preset: chat }}\n{steps}"),
    );
    let ours = bench.read("scenario.yaml");
    let ours = ours.replace("recovery: [send.worst_gap < 6s]", "slo: [deliver.lost < 77]");
    let demands = "fault_model: { longest: 4321ms, exclude: [disconnect, reset, pause_clients] }\nsweep: { 'load[0].rate': [23/s] }";
    bench.write("ours.yaml", format!("{ours}\n{demands}"));
    let search = ["explore", "drill.yaml", "--system=ours.yaml", "--runs=1", "--faults=1"];
    assert_output(&bench.output(&search), 0, &[]);
    let journal = bench.read("runs/explore-1/batch.jsonl");
    let last: serde_json::Value = serde_json::from_str(journal.lines().last().unwrap()).unwrap();
    let (dir, _) = last["job"].as_str().unwrap().split_once('/').unwrap();
    let schedule = bench.read(&format!("runs/explore-1/{dir}/schedule.yaml"));
    for demand in ["4s 321ms", "23/s", "deliver.lost < 77"] {
        assert!(schedule.contains(demand), "{demand} is not in {schedule}");
    }
}

pub(super) fn search_of_a_scenario_keeps_the_loss_budget_of_a_preset_file() {
    let bench = bench();
    let drill = "system: { preset: chat }\nsteps: []\nexpect: { slo: [send.p50 < 10s] }";
    bench.write(
        "drill.yaml",
        format!("version: 2\nname: drill\ndescription: X.\n{drill}"),
    );
    // No run can meet this budget.
    bench.write(
        "preset.yaml",
        "description: Ours.
system: { kind: messaging, nodes: 1, shards: 1 }
load: [{ send: { users: 4, devices: 1 }, rate: 20/s }]
steady_state: { for: 1s, require: [send.success >= 99%] }
settle: { stable_for: 1s }
expect: { checks: [phantom], slo: [send.lost < 0] }",
    );
    let search = [
        "explore",
        "drill.yaml",
        "--system=preset.yaml",
        "--runs=1",
        "--faults=1",
    ];
    assert_output(&bench.output(&search), 6, &["send.lost < 0"]);
}

pub(super) fn shed_load_does_not_excuse_a_loss() {
    let bench = bench();
    let yaml = single_node().replace("checks: all", "checks: [phantom], slo: [deliver.lost < 1]");
    let yaml = yaml.replace("shards: 1", "shards: 1, inject_bug: drop-delivery");
    bench.write(
        "scenario.yaml",
        yaml.replace(
            "rate: 20/s",
            "rate: 20/s\n    in_flight_max: 5\n    retry: { attempts: 5, base: 100ms, cap: 1s }",
        ),
    );
    run(&bench, &[], 6, &["the generator shed"]);
}

pub(super) fn resumed_search_keeps_a_violation_in_a_schedule_that_it_no_longer_draws() {
    let bench = bench();
    let search = ["explore", "--system=scenario.yaml", "--runs=1", "--faults=1"];
    assert_output(&bench.output(&search), 0, &[]);
    let corrupting = [
        "--set=system.inject_bug=corrupt",
        "--set=load[0].rate=50/s",
        "--out=runs/explore-1/old",
    ];
    run(&bench, &corrupting, 7, &[]);
    let record = r#"{"job":"old","fingerprint":"","attempt":1,"state":"counted","elapsed_ms":0}"#;
    let journal = "runs/explore-1/batch.jsonl";
    bench.write(journal, format!("{}{record}\n", bench.read(journal)));
    let resumed = bench.output(&[&search[..], &["--resume=runs/explore-1"]].concat());
    assert_output(&resumed, 7, &["FAIL", "explore-1/old"]);
}
