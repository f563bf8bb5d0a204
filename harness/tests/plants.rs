//! Every scenario that has to fail fails, for the reason that it names: each deliberately wrong service is caught by its
//! promise. Needs the feature `plants`.

mod common;

use std::{fs, path::Path, time::Duration};

use common::{Bench, conclusive, text};
use firedrill::{
    base::{Exit, Nanos, RunClock},
    plan::{self, Plan},
    scenario::{self, Loaded},
    system,
};

/// What a run may take beside what its plan says: to start and to end nodes, to sign people up, to carry out operations, and
/// to judge. That is plenty, since nothing keeps these tests apart: as many run at one time as the machine has processors.
const BESIDE: Duration = Duration::from_secs(90);

/// How long a run may take at most, by how long its plan waits for each of its phases.
fn longest(plan: &Plan) -> Duration {
    let planned = plan.steady.within_ms + plan.steps_end_ms() + plan.settle.within_ms + plan.drain_within_ms;
    Duration::from_millis(planned) + BESIDE
}

fn negative(name: &str) -> Loaded {
    let path = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../scenarios/negative")
        .join(format!("{name}.yaml"));
    scenario::load(&path).unwrap_or_else(|error| panic!("{}", error.render(false)))
}

/// Whether this machine has what it needs of others, such as etcd; says so where it has not. A continuous-integration
/// machine has it, or is set up wrongly.
fn possible(plan: &Plan) -> bool {
    let Some(missing) = plan.systems.iter().find_map(system::missing) else {
        return true;
    };
    assert!(
        std::env::var_os("CI").is_none(),
        "on a continuous-integration machine: {missing}"
    );
    println!("skipped: {missing}");
    false
}

fn ends_as_it_says(name: &str) {
    let loaded = negative(name);
    let expect = &loaded.scenario.expect;
    let code = expect
        .exit
        .unwrap_or_else(|| panic!("{name} does not say how it has to end"));
    let plan = plan::plan(&loaded, None, "process").unwrap_or_else(|error| panic!("{error}"));
    if !possible(&plan) {
        return;
    }
    let run = |bench: &Bench| {
        let (clock, most) = (RunClock::start(), longest(&plan));
        let output = bench.run(&loaded.text);
        let in_time = clock.now() <= Nanos::from_duration(most);
        assert!(in_time, "{name} took longer than {most:?}:\n{}", text(&output));
        output
    };
    let (bench, output) = if code == Exit::Inconclusive.code() {
        let bench = Bench::new();
        let output = run(&bench);
        (bench, output)
    } else {
        conclusive(run)
    };
    let said = text(&output);
    assert_eq!(output.status.code(), Some(i32::from(code)), "{name}:\n{said}");
    if expect.breaks.is_empty() {
        return;
    }
    let json = bench.run_json();
    let broken: Vec<&str> = json["promises"]
        .as_array()
        .expect("promises")
        .iter()
        .filter(|promise| promise["verdict"] == "fail")
        .filter_map(|promise| promise["name"].as_str())
        .collect();
    assert!(
        expect.breaks.iter().all(|name| broken.contains(&name.as_str())),
        "{name} broke {broken:?}, and not all of {:?}:\n{said}",
        expect.breaks
    );
    let witnessed = json["promises"].as_array().expect("promises").iter().all(|promise| {
        promise["verdict"] != "fail" || promise["witness"].as_str().is_some_and(|witness| !witness.is_empty())
    });
    assert!(witnessed, "a broken promise without a witness: {:#}", json["promises"]);
}

/// What is too much for an unoptimised build, and needs no plant: `.ci/run` has it end as it says.
const BY_THE_GATE: [&str; 1] = ["telegram-2014-no-server-added"];

macro_rules! negatives {
    ($($test:ident: $name:literal,)*) => {
        $(#[test] fn $test() { ends_as_it_says($name); })*

        #[test]
        fn every_negative_scenario_is_run_here() {
            let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../scenarios/negative");
            let mut files: Vec<String> = fs::read_dir(folder)
                .expect("the folder is there")
                .flatten()
                .filter_map(|entry| entry.file_name().to_str()?.strip_suffix(".yaml").map(str::to_owned))
                .collect();
            files.sort();
            let mut run = vec![$($name),*];
            run.extend(BY_THE_GATE);
            run.sort_unstable();
            assert_eq!(files, run);
            let gate = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../.ci/run")).expect("the gate");
            for name in BY_THE_GATE {
                assert!(gate.contains(&format!("scenarios/negative/{name}.yaml")), "the gate runs {name}");
            }
        }
    };
}

negatives! {
    acknowledging_before_it_is_durable_is_caught: "ack-before-durable",
    a_disk_whose_flush_lies_is_caught: "etcd-lying-disk",
    forgetting_after_a_power_loss_is_caught: "forget-after-power-loss",
    delivering_twice_is_caught: "redeliver",
    reordering_is_caught: "reorder",
    reading_what_is_no_longer_so_is_caught: "stale",
    taking_too_many_members_is_caught: "no-limit",
    taking_a_strangers_message_is_caught: "accept-strangers",
    sending_to_who_was_removed_is_caught: "leak-membership",
    telling_what_was_said_before_is_caught: "leak-history",
    missing_the_first_message_after_a_joining_is_caught: "miss-joined",
    telling_somebody_else_is_caught: "cross-leak",
    showing_some_messages_to_nobody_is_caught: "drop-delivery",
    changing_a_byte_is_caught: "corrupt",
    storing_a_repeated_send_again_is_caught: "dup-store",
    forgetting_the_senders_own_devices_is_caught: "forget-own-devices",
    counting_unread_messages_wrong_is_caught: "miscount-unread",
    a_receipt_of_what_is_not_there_is_caught: "early-receipt",
    a_ghost_that_is_said_to_be_online_is_caught: "ghost-online",
    showing_less_after_a_log_in_is_caught: "shrink-history",
    a_second_account_for_one_number_is_caught: "double-account",
    a_contact_from_nowhere_is_caught: "phantom-contact",
    serving_what_is_held_no_more_is_caught: "serve-after-removal",
    two_shards_that_answer_for_the_same_are_caught: "serve-both-sides",
    streams_that_go_back_skip_and_lie_are_caught: "broken-streams",
    a_service_that_never_comes_back_is_caught: "never-back",
    messages_that_are_made_up_are_caught: "made-up",
    taking_bystanders_along_is_caught: "drag-along",
    two_clusters_that_serve_the_same_are_caught: "serve-after-move",
    an_all_clear_that_comes_too_soon_is_caught: "false-all-clear",
    a_copy_that_lacks_something_is_caught: "forget-dedup",
    a_copy_without_the_devices_cursors_is_caught: "lose-cursors",
    a_service_that_newcomers_take_down_is_seen_to_fail_everybody: "telegram-2021-overwhelmed",
    a_budget_that_can_not_be_met_is_exceeded: "impossible-budget",
    a_collapse_that_outlives_its_trigger_is_seen_to_last: "metastable",
    a_return_all_at_once_can_stay_down: "meta-2021-never-back",
    a_storm_that_nobody_stops_outlives_its_cause: "whatsapp-2014-storm",
    servers_that_go_on_alone_lose_what_they_took: "whatsapp-2014-goes-on-alone",
    servers_that_a_shard_has_left_are_caught_answering: "whatsapp-2014-migration-two-owners",
    a_build_that_fails_users_is_an_outage_without_a_gate: "bad-build-without-gate",
    a_gate_that_asks_for_something_else_lets_it_pass: "whatsapp-2017-gate-on-opening",
    contacts_from_nowhere_are_caught_in_the_rush: "telegram-2014-phantom-contacts",
    a_steady_state_that_can_not_be_reached_is_inconclusive: "no-steady-state",
}
