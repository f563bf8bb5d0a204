//! Checks the bundled scenarios and the files generated from the scenario format.
//!
//! To update generated files: `UPDATE_GENERATED=1 cargo test --test integration generated`.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    sync::Mutex,
};

use firedrill::{
    base::lock,
    check, fault,
    plan::{self, PlanError},
    scenario::{self, LoadedScenario},
};
use firedrill_chat::system::MessagingEntry;

use crate::common::{Bench, assert_output};

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// Returns all scenarios, keyed by their path under `scenarios/`.
fn all() -> BTreeMap<String, LoadedScenario> {
    static ALL: std::sync::OnceLock<BTreeMap<String, LoadedScenario>> = std::sync::OnceLock::new();
    ALL.get_or_init(load_all).clone()
}

fn load_all() -> BTreeMap<String, LoadedScenario> {
    let dir = root().join("scenarios");
    let files = scenario::files(&dir).expect("the directory is readable");
    let loaded = files.into_iter().map(|path| {
        let loaded = scenario::load(&path).unwrap_or_else(|error| panic!("{}", error.render(false)));
        let name = path
            .strip_prefix(&dir)
            .expect("the path is under the directory")
            .display()
            .to_string();
        (name, loaded)
    });
    loaded.collect()
}

fn of(group: &str) -> Vec<(String, LoadedScenario)> {
    let found: Vec<_> = all()
        .into_iter()
        .filter(|(path, _)| path.starts_with(&format!("{group}/")))
        .collect();
    assert!(!found.is_empty(), "there are scenarios in {group}/");
    found
}

/// Plans each scenario that is meant for `wanted`, in each of its profiles.
fn plan_all(wanted: &str) {
    let sizes = |(path, loaded): (String, LoadedScenario)| {
        let sizes = loaded
            .all_profiles()
            .unwrap_or_else(|error| panic!("{}", error.render(false)));
        sizes.into_iter().map(move |loaded| (path.clone(), loaded))
    };
    for (path, loaded) in all().into_iter().flat_map(sizes) {
        // Scenarios that need containers have their own directory.
        let backend = if path.starts_with("containers/") {
            "docker"
        } else if path.starts_with("kubernetes/") {
            "kubernetes"
        } else {
            "process"
        };
        if backend != wanted {
            continue;
        }
        match plan::plan(&loaded, None, backend) {
            Ok(plan) => assert!(!plan::table(&plan).is_empty()),
            Err(PlanError::Capability(why) | PlanError::Invalid(why)) => panic!("{path}: {why}"),
        }
    }
}

pub(super) fn every_scenario_plans_in_every_profile() {
    plan_all("process");
}

#[cfg(feature = "docker")]
pub(super) fn every_docker_scenario_plans_in_every_profile() {
    plan_all("docker");
}

#[cfg(feature = "kubernetes")]
pub(super) fn every_kubernetes_scenario_plans_in_every_profile() {
    // Without this line, the crate is not linked and registers no backend.
    use firedrill_kubernetes as _;
    plan_all("kubernetes");
}

pub(super) fn scenario_name_matches_file_name() {
    let mut names = BTreeSet::new();
    for (path, loaded) in all() {
        let stem = Path::new(&path)
            .file_stem()
            .expect("a file has a name")
            .to_string_lossy()
            .into_owned();
        assert_eq!(loaded.scenario.name.as_str(), stem, "{path}");
        assert!(names.insert(stem), "{path}: duplicate name");
    }
}

pub(super) fn schema_accepts_all_scenarios_and_rejects_corrupted_ones() {
    let schema = jsonschema::validator_for(&scenario::schema()).expect("the schema is valid");
    for (path, loaded) in all() {
        let mut value: serde_json::Value = serde_saphyr::from_str(&loaded.text).expect("it parsed earlier");
        let errors: Vec<String> = schema.iter_errors(&value).map(|error| error.to_string()).collect();
        assert!(errors.is_empty(), "{path}: {errors:?}");
        // The keys to corrupt may be those of a preset.
        if value["system"].get("preset").is_some() {
            value = serde_json::to_value(&loaded.scenario).expect("a scenario serialises");
            assert!(schema.is_valid(&value), "{path} with its preset filled in");
        }
        let systems = value["systems"].as_object().and_then(|systems| systems.keys().next());
        let systems = systems.filter(|_| value["system"].is_null());
        let nodes = systems.map_or("/system/nodes".to_owned(), |name| format!("/systems/{name}/nodes"));
        let named = value.pointer(&nodes).is_some();
        let nodes = if named { nodes } else { "/system/services".to_owned() };
        // A control scenario has no step to corrupt.
        if loaded.scenario.steps.is_empty() {
            value["steps"] = serde_json::json!([{ "at": "0s", "kill": "all" }]);
        }
        // The schema must reject what the parser rejects.
        for (pointer, wrong) in [
            ("/version", serde_json::json!(3)),
            ("/load/0/rate", serde_json::json!(300)),
            (nodes.as_str(), serde_json::json!("three")),
            ("/steps/0/at", serde_json::json!("soon")),
        ] {
            let mut value = value.clone();
            *value
                .pointer_mut(pointer)
                .unwrap_or_else(|| panic!("{path} has {pointer}")) = wrong;
            assert!(!schema.is_valid(&value), "{path}: {pointer}");
        }
        let mut unknown = value.clone();
        unknown["steps"][0]["heel_after"] = "1s".into();
        assert!(!schema.is_valid(&unknown), "{path}: an unknown key");
        let mut two = value.clone();
        for kind in ["kill", "stop"] {
            two["steps"][0][kind] = "all".into();
        }
        assert!(!schema.is_valid(&two), "{path}: several fault kinds in one step");
    }
}

const REFERENCE: &str = "docs/scenarios.md";

/// Held by the tests that may rewrite the reference.
static REFERENCE_LOCK: Mutex<()> = Mutex::new(());

/// Returns the reference as this build generates it.
fn generated_reference() -> String {
    let output = Bench::new().output(&["schema", "--markdown"]);
    assert_output(&output, 0, &[]);
    String::from_utf8(output.stdout).expect("it writes UTF-8")
}

/// Asserts that the file at `path` holds `text`. `features` are those of the command that updates the file.
fn assert_generated(path: &str, text: &str, features: &str) {
    let file = root().join(path);
    if std::env::var_os("UPDATE_GENERATED").is_some() {
        std::fs::write(&file, text).expect("the repository can be written");
    }
    let committed = std::fs::read_to_string(&file).unwrap_or_default();
    assert!(
        committed == text,
        "{path} is out of date; run UPDATE_GENERATED=1 cargo test{features} --test integration generated"
    );
}

pub(super) fn generated_files_are_up_to_date() {
    assert_generated("scenarios/scenario.schema.json", &scenario::schema_text(), "");
    let _guard = lock(&REFERENCE_LOCK);
    // This build may lack backends, so the reference keeps its table of them.
    let backends = |text: &str| {
        let section = text.split("\n## ").find(|it| it.starts_with("Backends\n"));
        section.expect("the reference lists the backends").to_owned()
    };
    let (generated, committed) = (generated_reference(), std::fs::read_to_string(root().join(REFERENCE)));
    let expected = generated.replace(&backends(&generated), &backends(&committed.unwrap()));
    assert_generated(REFERENCE, &expected, "");
}

#[cfg(all(feature = "docker", feature = "kubernetes"))]
pub(super) fn generated_reference_lists_every_backend() {
    let _guard = lock(&REFERENCE_LOCK);
    assert_generated(REFERENCE, &generated_reference(), " --all-features");
}

/// Returns whether an outage fits on a screen. It then models a mechanism on a preset, and not a service to scale.
fn is_short(outage: &LoadedScenario) -> bool {
    outage.text.contains("preset: chat") && outage.text.lines().count() <= 40
}

/// Keeps a story short enough to be read before a run.
const STORY_LINES_MAX: usize = 5;

pub(super) fn every_outage_describes_its_incident() {
    // Include the mitigations that document a real incident.
    let mitigations = of("mitigations")
        .into_iter()
        .filter(|(_, loaded)| loaded.scenario.incident.is_some());
    for (path, loaded) in of("outages").into_iter().chain(mitigations) {
        let scenario = &loaded.scenario;
        let has_links = scenario.incident.as_ref().is_some_and(|event| !event.links.is_empty());
        assert!(has_links, "{path} needs `incident.links`");
        if is_short(&loaded) {
            let omissions = scenario.scope.as_ref().map(|it| it.not_covered.len());
            assert!(
                scenario.portable.is_some() && omissions > Some(0),
                "{path} needs `portable` and `scope.not_covered`"
            );
            continue;
        }
        let story = scenario.background.as_deref().unwrap_or_default().trim();
        assert!(
            (1..=STORY_LINES_MAX).contains(&story.lines().count()),
            "{path} needs a `background` of at most {STORY_LINES_MAX} lines"
        );
        assert!(
            scenario.profiles.contains_key("documented") || !path.starts_with("outages/"),
            "{path} needs a `documented` profile with the real duration"
        );
    }
}

pub(super) fn outage_scenarios_limit_generator_lag() {
    for (path, loaded) in of("outages")
        .into_iter()
        .chain(of("mitigations"))
        .filter(|it| !is_short(&it.1))
    {
        let lag = loaded.scenario.validity.lag_p99;
        assert!(lag.as_millis() <= 5, "{path} allows a generator lag of {lag}");
    }
}

pub(super) fn whatsapp_2014_keeps_its_proportions() {
    let all = all();
    let loaded = &all["outages/whatsapp-2014-vlan.yaml"];
    let plan = plan::plan(loaded, None, "process").expect("it plans");
    // k = 210: 210 minutes become 60 seconds, after 20 seconds of steady state and within 120 seconds in total.
    assert_eq!(plan.steps_end_ms(), 60_000);
    assert_eq!(plan.steady_state.lasts.as_millis(), 20_000);
    let longest = plan.steady_state.timeout.as_millis()
        + plan.steps_end_ms()
        + plan.settle.timeout.as_millis()
        + plan.drain_timeout.as_millis();
    assert!(
        longest <= 115_000,
        "{longest} ms leaves too little of 120 s for startup and analysis"
    );
    // Time for all clients to log in, relative to the outage: 639 s of 12600 s.
    let send = loaded.scenario.load[0]
        .send
        .as_ref()
        .expect("the first load sends messages");
    let sessions = f64::from(send.users * send.devices);
    let limit = loaded
        .scenario
        .system
        .as_ref()
        .and_then(|system| system.settings::<MessagingEntry>()?.login_limit)
        .expect("log-ins are limited");
    let ratio = sessions / limit.per_s() / 60.0;
    assert!((ratio / (639.0 / 12_600.0) - 1.0).abs() < 0.01, "{ratio}");
    // Enough bursts to count as at least five installed faults.
    let flap = plan.steps[0].fault.get::<fault::Flap>().expect("the network flaps");
    assert!(flap.times >= 5 && flap.off.as_millis() > plan.settle.stable_for.as_millis());
}

pub(super) fn negative_scenarios_declare_expected_failure() {
    for (path, loaded) in of("negative") {
        let expect = &loaded.scenario.expect;
        let code = expect.exit.unwrap_or_else(|| panic!("{path} needs `expect.exit`"));
        assert!([5, 6, 7].contains(&code), "{path}: {code}");
        assert_eq!(
            code == 7,
            !expect.violates.is_empty(),
            "{path}: `violates` must be set exactly when the exit code is 7"
        );
        for name in &expect.violates {
            assert!(check::checker_named(name).is_some(), "{path}: {name}");
        }
        let faulty = loaded.scenario.system.as_ref().is_some_and(|system| {
            system
                .settings::<MessagingEntry>()
                .is_some_and(|it| it.inject_bug.is_some())
                || system.command().is_some()
        });
        assert_eq!(
            code == 7,
            faulty,
            "{path}: only an injected bug or a faulty external system violates a check"
        );
    }
}

/// Checks that no faulty service can violate, with the reason. They are tested with hand-corrupted histories instead.
const EXEMPT_CHECKS: &[(&str, &str)] = &[
    (
        "unseen",
        "it only makes a run inconclusive; permanent loss is reported by lost-acked or stuck",
    ),
    ("assumptions", "it checks the run, not the service"),
    ("coverage", "it checks the run's faults, not the service"),
];

pub(super) fn every_check_has_a_negative_scenario() {
    let all = all();
    let violated: BTreeSet<&str> = all
        .values()
        .flat_map(|loaded| &loaded.scenario.expect.violates)
        .map(String::as_str)
        .collect();
    for checker in check::all() {
        let exempt = EXEMPT_CHECKS.iter().any(|(name, _)| *name == checker.name());
        let name = checker.name();
        assert_ne!(
            violated.contains(name),
            exempt,
            "{name} needs either a scenario in negative/ that `violates` it or an exemption, but not both"
        );
    }
    let known = EXEMPT_CHECKS
        .iter()
        .all(|(name, _)| check::checker_named(name).is_some());
    assert!(known, "an exemption names an unknown check");
}

pub(super) fn every_fault_has_a_scenario() {
    let used: BTreeSet<&str> = all()
        .values()
        .flat_map(|loaded| &loaded.scenario.steps)
        .map(|step| step.fault.kind())
        .collect();
    let unused: Vec<&str> = fault::all()
        .iter()
        .map(|kind| kind.name)
        .filter(|kind| !used.contains(kind))
        .collect();
    assert!(unused.is_empty(), "no scenario uses {unused:?}");
}

pub(super) fn every_operation_has_a_migration_scenario() {
    let scenarios = ["chat/migration", "systems", "kubernetes"].map(of);
    let steps = scenarios
        .iter()
        .flatten()
        .flat_map(|(_, loaded)| &loaded.scenario.steps);
    let used: BTreeSet<&str> = steps.map(|step| step.fault.kind()).collect();
    let missing: Vec<&str> = fault::all()
        .iter()
        .filter(|kind| matches!(kind.group, fault::FaultGroup::Migration | fault::FaultGroup::Deploy))
        .map(|kind| kind.name)
        .filter(|kind| !used.contains(kind))
        .collect();
    assert!(
        missing.is_empty(),
        "no scenario in chat/migration/, systems/ or kubernetes/ has {missing:?}"
    );
}

pub(super) fn scenario_of_the_tutorial_passes() {
    let tutorial = std::fs::read_to_string(root().join("docs/tutorial.md")).unwrap();
    let (_, rest) = tutorial.split_once("```yaml\n").unwrap();
    let (yaml, _) = rest.split_once("```").unwrap();
    let output = Bench::new().run(yaml, &["--backend", "sim"]);
    assert_output(&output, 0, &["freeze"]);
}

pub(super) fn run_that_ends_before_an_expiry_warns() {
    let yaml = crate::common::single_node().replace(
        "load:\n",
        "load:\n  - { story: { users: 2, devices: 1 }, rate: 30/s }\n",
    );
    let output = Bench::new().run(&yaml, &["--backend", "sim"]);
    assert_output(&output, 0, &["`late-expiry` did not see the last ones expire"]);
}
