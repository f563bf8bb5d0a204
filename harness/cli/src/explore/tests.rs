//! Tests the generator, and the search against scripted results.

use std::collections::BTreeSet;

use firedrill_core::base::HumanDuration;
use serde_json::{Value, json};

use super::{
    generator::Generator,
    schedule::waits_for_recovery,
    trial::{Failure, Runner, Trial},
    *,
};

fn base(model: &str) -> Schedule {
    let file = format!(
        "version: 2
name: x
description: Three nodes.
system: {{ kind: messaging, nodes: 3, shards: 1 }}
load: [{{ send: {{ users: 8 }}, rate: 40/s }}]
fault_model: {{ {model} }}
expect: {{ slo: [send.p99 < 1s, deliver.lost < 5] }}"
    );
    Schedule::of_scenario(&scenario::read("x.yaml", &file).unwrap())
}

fn schedules(model: &str) -> (Vec<Schedule>, BTreeSet<&'static str>) {
    let mut generator = Generator::new(&base(model), "sim", &["main".to_owned()].into()).unwrap();
    ((0..40).map(|seed| generator.draw(seed, 6)).collect(), generator.kinds())
}

#[test]
fn schedules_are_valid_and_cover_every_kind_and_trigger() {
    let (all, kinds) = schedules("");
    for schedule in &all {
        let plan = schedule.plan("sim").unwrap();
        assert_eq!(
            (plan.steps.len(), json!(plan.expect.slo)),
            (6, json!(["deliver.lost < 5"]))
        );
    }
    assert_eq!(BTreeSet::from_iter(all.iter().flat_map(Schedule::kinds)), kinds);
    assert!(kinds.contains("transfer_leader") && !kinds.contains("disk_delay"));
    let events = all
        .iter()
        .flat_map(Schedule::steps)
        .filter_map(|it| it["when"]["event"].as_str());
    assert_eq!(
        BTreeSet::from_iter(events),
        ["healed", "injected", "leader_elected", "recovered"].into()
    );
}

#[test]
fn fault_is_drawn_in_order_among_timed_steps_that_follow_a_trigger() {
    let own = json!([
        { "at": "1s", "kill": "any_follower", "heal_after": "1s" },
        { "when": { "event": "healed", "timeout": "5s" }, "disconnect": { "share": 0.5 }, "heal_after": "1s" },
        { "at": "5s", "freeze": "any_follower", "heal_after": "10s" },
    ]);
    let base = base("").with_steps(own.as_array().unwrap().clone());
    let mut generator = Generator::new(&base, "sim", &["main".to_owned()].into()).unwrap();
    for seed in 0..12 {
        generator.draw(seed, 1).plan("sim").unwrap();
    }
}

#[test]
fn own_operation_gets_time_to_outlast_a_drawn_fault() {
    let own = json!({ "at": "1s", "rolling_restart": { "gate": "none", "timeout": "3s" } });
    let base = Schedule::of_scenario(&base("").with_steps(vec![own]).load().unwrap());
    assert_eq!(
        schedule::millis(&base.steps()[0]["rolling_restart"]["timeout"]),
        Some(63_000)
    );
}

#[test]
fn schedules_and_their_reductions_stay_within_the_fault_model() {
    let most_without_power = |all: &[Schedule]| {
        let hits = |step: &Value| {
            step["power_loss"]
                .as_str()
                .map_or(0, |it| if ["all", "majority"].contains(&it) { 2 } else { 1 })
        };
        let all = [all.to_vec(), all.iter().flat_map(Schedule::reductions).collect()].concat();
        let rounds = all
            .iter()
            .flat_map(|it| it.steps().chunk_by(|_, next| !waits_for_recovery(next)));
        rounds.map(|round| round.iter().map(hits).sum::<u32>()).max()
    };
    let (limited, kinds) = schedules("power_loss: minority, exclude: [freeze]");
    assert_eq!(
        (most_without_power(&limited), kinds.contains("freeze")),
        (Some(1), false)
    );
    assert!(most_without_power(&schedules("").0) > Some(1));
}

#[test]
fn fault_on_a_dependency_lasts_as_long_as_its_own_model_allows() {
    let mut base = Schedule::of_system("haproxy").unwrap();
    base.is_local = false;
    let mut generator = Generator::new(&base, "process", &["db".to_owned()].into()).unwrap();
    let drawn = Vec::from_iter((0..20).map(|seed| generator.draw(seed, 4)));
    let varied = Vec::from_iter(drawn.iter().map(|it| generator.vary(it, it.seed())));
    for all in [drawn, varied] {
        let longest_ms = |system: &str| {
            let steps = all.iter().flat_map(Schedule::steps).filter(|it| it["system"] == system);
            steps
                .filter_map(|it| schedule::millis(&it["heal_after"]))
                .max()
                .unwrap()
        };
        // Patroni fails over only after 20 s.
        assert!((27_000..=36_000).contains(&longest_ms("db")) && longest_ms("main") <= 8000);
    }
}

#[test]
fn clients_of_a_worker_get_no_faults() {
    let file = "version: 2
name: x
description: A front and a worker.
system: { kind: command, nodes: 1, command: [sleep, '{port:client}'], ready: { tcp: client }, client: http }
systems: { worker: { kind: command, nodes: 1, command: [sleep, '9'], ready: { log: working } } }
load: [{ request: {}, rate: 20/s }]";
    let mut base = Schedule::of_scenario(&scenario::read("x.yaml", file).unwrap());
    base.is_local = false;
    let mut generator = Generator::new(&base, "process", &BTreeSet::new()).unwrap();
    let all = Vec::from_iter((0..40).map(|seed| generator.draw(seed, 3)));
    let steps = all.iter().flat_map(Schedule::steps);
    let hit = steps.filter(|it| it["reset"]["plane"] == "client");
    assert_eq!(
        BTreeSet::from_iter(hit.map(|it| it["system"].as_str())),
        [Some("main")].into()
    );
}

#[test]
fn progress_is_demanded_of_a_load_that_the_steady_state_leaves_out() {
    let base = base("progress_within: 10s").with("steady_state", json!({ "require": ["deliver.p99 < 1s"] }));
    let schedule = Generator::new(&base, "sim", &["main".to_owned()].into())
        .unwrap()
        .draw(1, 1);
    let budgets = schedule.plan("sim").unwrap().expect.recovery;
    assert_eq!(
        Vec::from_iter(budgets.iter().map(|it| it.class.to_string())),
        ["deliver", "send"]
    );
}

#[test]
fn idle_links_cannot_take_away_the_last_fault_that_tests_progress() {
    let accepted = ["", "kill, stop, freeze, power_loss, isolate"].map(|excluded| {
        let base = base(&format!("progress_within: 10s, exclude: [{excluded}]"));
        // Nodes without a leader need not talk to each other.
        let mut generator = Generator::new(&base, "sim", &BTreeSet::new()).unwrap();
        let links = generator.doubtful_links().pop_first().unwrap();
        generator.leave_out(&links).is_ok()
    });
    assert_eq!(accepted, [true, false]);
}

#[test]
fn settings_upgrades_and_a_lasting_fault_are_drawn() {
    let mut base = base("upgrades: ['2'], progress_within: 10s");
    let grid = |path: &str| [(path.to_owned(), vec!["4".to_owned(), "6".to_owned()])].into();
    assert!(base.clone().add_settings(grid("system.nodes")).is_err());
    base.add_settings(grid("load[0].send.users")).unwrap();
    let mut generator = Generator::new(&base, "sim", &["main".to_owned()].into()).unwrap();
    let all = Vec::from_iter((0..20).map(|seed| generator.draw(seed, 3)));
    assert!(all.iter().any(|it| it.kinds().contains("upgrade")));
    let users = |it: &Schedule| json!(it.control().load().unwrap().scenario.load)[0]["send"]["users"].as_u64();
    assert_eq!(BTreeSet::from_iter(all.iter().map(users)), [Some(4), Some(6)].into());
    for schedule in all.iter().chain(&all[0].reductions()) {
        let plan = schedule.plan("sim").unwrap();
        let last = plan.steps.last().unwrap();
        let budget = format!("send[fault:{}].worst_gap < 10s", last.id);
        assert_eq!(
            json!(plan.expect.recovery).to_string().contains(&budget),
            last.heal_after_ms == Some(20_000)
        );
    }
    assert!(
        all.iter()
            .all(|it| generator.vary(it, 1).steps()[3]["heal_after"] == "20s")
    );
}

/// Each run takes a second. Of the prepared schedules, the first `early` start at once.
struct Scripted<F> {
    script: F,
    early: usize,
    started: Vec<Schedule>,
    elapsed_ms: u64,
}

impl<F: FnMut(&Schedule) -> Trial> Runner for Scripted<F> {
    async fn run(&mut self, schedule: &Schedule, _: &str, _: Option<std::time::Duration>) -> Ended<Trial> {
        self.elapsed_ms += 1000;
        Ok((self.script)(schedule))
    }

    fn prepare<'a>(&mut self, schedules: impl Iterator<Item = &'a Schedule>) -> Ended<()> {
        self.started.extend(schedules.take(self.early).cloned());
        Ok(())
    }

    fn has_started(&self, schedule: &Schedule) -> bool {
        self.started.contains(schedule)
    }

    fn elapsed_ms(&self) -> u64 {
        self.elapsed_ms
    }
}

#[tokio::test]
async fn schedule_that_started_early_counts_after_the_time_is_over() {
    // The time ends after seed 20. Seed 25 is a variation.
    let script = |schedule: &Schedule| Trial {
        may_hide_failure: schedule.seed() == 25,
        ..Trial::default()
    };
    assert_eq!(search_ahead(4, script).await["exit_code"], 0);
    assert_eq!(search_ahead(5, script).await["exit_code"], 5);
}

async fn search(script: impl FnMut(&Schedule) -> Trial) -> Value {
    search_ahead(0, script).await
}

async fn search_ahead(early: usize, script: impl FnMut(&Schedule) -> Trial) -> Value {
    search_from(&base(""), early, script).await
}

async fn search_from(base: &Schedule, early: usize, script: impl FnMut(&Schedule) -> Trial) -> Value {
    let limits = &Limits {
        time: Some(HumanDuration::from_secs(22)),
        runs: None,
        faults: 6,
        seed: 1,
        shrink_for: HumanDuration::from_secs(100),
        trials: Some(4),
        keep_going: false,
    };
    let mut search = Search {
        limits,
        backend: "sim",
        is_exact: false,
        runner: Scripted {
            script,
            early,
            started: Vec::new(),
            elapsed_ms: 0,
        },
        findings: Findings::default(),
        ahead: Default::default(),
    };
    let stopped = search.explore(base).await.err();
    json!(Summary::new(base, &search.findings, "".as_ref(), stopped))
}

#[tokio::test]
async fn summary_names_the_settings_and_checks_that_were_left_out() {
    let mut base = base("").with("expect", json!({ "checks": ["lost-acked"] }));
    let grid = [("load[0].send.users".to_owned(), vec!["4".to_owned(), "6".to_owned()])];
    base.add_settings(grid.into()).unwrap();
    let script = |schedule: &Schedule| Trial {
        no_verdict: schedule.outline().contains('6').then(String::new),
        ..Trial::default()
    };
    let summary = search_from(&base, 0, script).await;
    let untried = summary["untried"].to_string();
    assert!(untried.contains("users=6") && !untried.contains("users=4"), "{untried}");
    assert_eq!(summary["only_checks"], json!(["lost-acked"]));
}

#[tokio::test]
async fn flaky_violation_is_shrunk_and_its_rate_is_measured() {
    let mut fails = false;
    let summary = search(|schedule| {
        let is_exposed = schedule.kinds().is_superset(&["power_loss", "isolate"].into());
        fails ^= is_exposed;
        let failure = Failure {
            check: "lost-acked".to_owned(),
            detail: String::new(),
            is_budget: false,
        };
        Trial {
            failures: Vec::from_iter((is_exposed && fails).then_some(failure)),
            ..Trial::default()
        }
    })
    .await;
    let found = ["steps_found", "steps", "reproduced", "trials", "control"].map(|key| &summary["violations"][0][key]);
    assert_eq!(json!([summary["exit_code"], found]), json!([7, [6, 2, 2, 4, "passed"]]));
}

#[tokio::test]
async fn search_passes_only_with_enough_verdicts_and_every_recovery() {
    for (undecided, may_hide_failure, exit) in [(2, false, 0), (3, false, 5), (1, true, 5)] {
        let summary = search(|schedule| match schedule.seed() {
            seed if seed > 20 - undecided => Trial {
                no_verdict: Some(String::new()),
                may_hide_failure,
                ..Trial::default()
            },
            seed => Trial {
                recovery_ms: Some(100.0 - seed.abs_diff(7) as f64),
                dir: seed.to_string().into(),
                ..Trial::default()
            },
        })
        .await;
        let actual = json!([
            summary["exit_code"],
            summary["passed"],
            summary["recovery"]["worst_file"]
        ]);
        assert_eq!(actual, json!([exit, 20 - undecided, "7/schedule.yaml"]));
    }
}

#[tokio::test]
async fn no_fault_is_drawn_on_links_without_traffic() {
    for missed_traffic in [false, true] {
        let (mut runs, mut kinds) = (0, BTreeSet::new());
        search(|schedule| {
            // The first two runs are the control and the probe.
            runs += 1;
            kinds.extend(schedule.kinds().into_iter().filter(|_| runs > 2));
            Trial {
                missed_traffic,
                ..Trial::default()
            }
        })
        .await;
        assert_eq!(
            (kinds.contains("partition"), kinds.contains("kill")),
            (!missed_traffic, true)
        );
    }
}

#[tokio::test]
async fn hang_in_the_control_or_in_the_probe_for_traffic_counts() {
    for hung_run in [1, 2] {
        let mut runs = 0;
        let summary = search(|_| {
            runs += 1;
            Trial {
                no_verdict: (runs == hung_run).then(|| "it hung".to_owned()),
                may_hide_failure: runs == hung_run,
                ..Trial::default()
            }
        });
        assert_eq!(summary.await["exit_code"], 5, "{hung_run}");
    }
}

#[tokio::test]
async fn violation_in_the_probe_for_traffic_counts() {
    let (mut runs, failure) = (
        0,
        Failure {
            check: "lost-acked".to_owned(),
            detail: String::new(),
            is_budget: false,
        },
    );
    let script = |_: &Schedule| {
        runs += 1;
        Trial {
            failures: Vec::from_iter((runs == 2).then(|| failure.clone())),
            ..Trial::default()
        }
    };
    assert_eq!(search(script).await["exit_code"], 7);
}
