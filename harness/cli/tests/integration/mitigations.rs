//! Checks that mitigation and negative scenarios use the same workload and system as their outage, so that the results
//! are comparable.

use std::{path::Path, time::Duration};

use firedrill::{
    fault::{RestartClients, UntilRepaired, Upgrade},
    scenario::{self, LoadedScenario, Scenario, SystemEntry},
};

use firedrill_chat::system::MessagingEntry;

const COLD_START: &str = "../mitigations/whatsapp-2014-cold-start";

fn chat(system: &SystemEntry) -> &MessagingEntry {
    system.settings().expect("a messaging system")
}

/// Loads the scenario `name`, a path relative to the outages without its extension.
fn load(name: &str) -> LoadedScenario {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../../scenarios/outages/{name}.yaml"));
    scenario::load(&path).unwrap_or_else(|error| panic!("{}", error.render(false)))
}

#[track_caller]
fn assert_same_setup(variant: &Scenario, outage: &Scenario) {
    let name = &variant.name;
    assert_eq!(variant.systems(), outage.systems(), "{name}");
    assert_eq!((&variant.load, variant.seed), (&outage.load, outage.seed), "{name}");
    assert_eq!(variant.steady_state, outage.steady_state, "{name}");
}

/// Sets `key` in `mitigation` to its value in `outage`. Returns whether they differed.
fn revert(mitigation: &mut SystemEntry, outage: &SystemEntry, key: &str) -> bool {
    let keys = |system: &SystemEntry| -> serde_json::Map<_, _> {
        serde_json::from_value(serde_json::to_value(system).unwrap()).unwrap()
    };
    let (mut reverted, original) = (keys(mitigation), keys(outage).remove(key));
    let differed = reverted.remove(key) != original;
    reverted.extend(original.map(|value| (key.to_owned(), value)));
    *mitigation = serde_json::from_value(reverted.into()).unwrap();
    differed
}

pub(super) fn mitigation_shares_load_and_system_with_outage() {
    // Each mitigation, its outage, the system keys that it changes, and whether it has the same steps.
    for (name, of, keys, same_steps) in [
        ("whatsapp-2014-two-networks", "whatsapp-2014-vlan", "", false),
        ("whatsapp-2014-migration-aborted", "whatsapp-2014-migration", "", false),
        ("whatsapp-2014-digests", COLD_START, "registry", false),
        ("whatsapp-2017-health-gate", "whatsapp-2017-bad-update", "", false),
        (
            "whatsapp-2017-latest-version-gate",
            "whatsapp-2017-latest-version",
            "",
            false,
        ),
        ("telegram-2021-reroute", "telegram-2021-surge", "discovery", false),
        (
            "meta-2021-ramped-return",
            "meta-2021-backbone",
            "discovery login_limit",
            true,
        ),
        ("meta-2021-fail-static", "meta-2021-backbone", "discovery", true),
        (
            "telegram-2014-reserve-capacity",
            "telegram-2014-surge",
            "capacity_by_zone",
            true,
        ),
    ] {
        let mut mitigation = load(&format!("../mitigations/{name}")).scenario;
        let outage = load(of).scenario;
        for key in keys.split_whitespace() {
            let several = mitigation.systems.iter_mut().flat_map(|systems| systems.values_mut());
            let pairs = mitigation.system.iter_mut().chain(several).zip(outage.systems());
            let changed = pairs
                .map(|(own, (_, original))| revert(own, original, key))
                .filter(|it| *it);
            assert!(changed.count() > 0, "{name} must change `{key}`");
        }
        assert_same_setup(&mitigation, &outage);
        assert!(!same_steps || mitigation.steps == outage.steps, "{name}");
    }
}

pub(super) fn mitigation_differs_from_outage_only_in_its_fix() {
    let gate = load("../mitigations/whatsapp-2017-health-gate").scenario;
    let outage = load("whatsapp-2017-bad-update").scenario;
    let build = |scenario: &Scenario| {
        let upgrade = scenario.steps[0].fault.get::<Upgrade>();
        upgrade.expect("the first step is an upgrade").to.clone()
    };
    assert_eq!(build(&gate), build(&outage));

    let backbone = load("meta-2021-backbone");
    let ramped = backbone.clone().in_profile("ramped");
    let ramped = ramped
        .unwrap_or_else(|error| panic!("{}", error.render(false)))
        .scenario;
    let same = load("../mitigations/meta-2021-ramped-return").scenario;
    assert_eq!((&ramped.system, &ramped.load), (&same.system, &same.load));
    assert_eq!((&ramped.steps, &ramped.expect), (&same.steps, &same.expect));
}

/// Clients must restart after recovery has finished. Otherwise their load merges into the first dip, and the second dip
/// cannot be used to compare recovery strategies.
pub(super) fn clients_restart_after_recovery_in_every_profile() {
    let sizes = load("meta-2021-backbone").all_profiles();
    for loaded in sizes.unwrap_or_else(|error| panic!("{}", error.render(false))) {
        let scenario = &loaded.scenario;
        let repaired = scenario.steps.iter().find_map(|step| step.fault.get::<UntilRepaired>());
        let repaired = repaired.map(|broken| broken.on_site_after.get());
        let discovery = scenario
            .system
            .as_ref()
            .and_then(|system| chat(system).discovery.as_ref());
        let over = discovery.and_then(|it| it.admit_over);
        let over = over.map_or(Duration::ZERO, |over| over.get());
        let mut steps = scenario.steps.iter();
        let restart_at = steps.rfind(|step| step.fault.is::<RestartClients>());
        let restart_at = restart_at
            .and_then(|step| step.at)
            .expect("a step restarts the clients");
        // Include the hold, so that the system counts as recovered.
        let recovered_at = repaired.expect("it is repaired") + over + scenario.settle.stable_for.get();
        let profile = scenario.profile.as_deref().unwrap_or(scenario::SCALED);
        assert!(
            restart_at.get() > recovered_at,
            "{profile}: clients restart at {restart_at}, but recovery takes until {recovered_at:?}"
        );
    }
}

pub(super) fn negative_scenario_omits_only_the_fix() {
    let outage = load("telegram-2014-surge").scenario;
    let twin = load("../negative/telegram-2014-no-server-added").scenario;
    assert_same_setup(&twin, &outage);
    assert_eq!(
        twin.steps,
        outage.steps[..1],
        "the negative scenario must omit the step that adds a server"
    );
}
