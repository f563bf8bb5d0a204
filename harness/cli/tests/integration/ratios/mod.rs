//! Checks the scaling of the outage scenarios. A scaled-down scenario reproduces an incident only if it preserves its
//! ratios. These tests recompute the ratios of each file in `scenarios/outages` from its own numbers, and compare them
//! with the published data and with the file's `ratios` and `background`.

mod mitigations;

use std::path::{Path, PathBuf};

use firedrill::{
    fault::{FaultSpec, Flap, Load, Rollback, StopAll, UntilRepaired, Upgrade},
    scenario::{self, LoadedScenario, Ratio},
};
use firedrill_chat::system::{MessagingEntry, MessagingSpec};
use firedrill_chat::workload::{ContactsEntry, GroupEntry, SignUpEntry, class};

/// Published data on one incident. Numbers in parentheses in the comments below are ids from the sources in docs/outages.md.
struct Incident {
    /// Name prefix of the incident's scenarios.
    prefix: &'static str,
    /// Duration in seconds.
    outage_s: f64,
    /// The ratios derived from the published data.
    ratios: &'static [(&'static str, Bound)],
    /// Peak sign-ups per second. This rate is unchanged when time and users are scaled by the same factor.
    sign_ups_per_s: Option<f64>,
}

/// The accepted range of a ratio.
#[derive(Clone, Copy, Debug)]
enum Bound {
    /// A value and a relative tolerance.
    Near(f64, f64),
    /// A minimum.
    AtLeast(f64),
    /// An inclusive range.
    Within(f64, f64),
}

/// 147 M connections at 230 K log-ins per second, relative to 210 minutes (2.1). The tolerance covers the rounding of
/// per-node log-in rates and the burst allowance.
const LOG_INS: Bound = Bound::Near(147e6 / 230e3 / 12_600.0, 0.02);

const INCIDENTS: &[Incident] = &[
    Incident {
        prefix: "whatsapp-2014-",
        // 210 minutes (2.1).
        outage_s: 12_600.0,
        ratios: &[
            ("login_capacity", LOG_INS),
            // 40 billion messages out for 19 billion in per day (2.1); the device count is an integer.
            ("fan_out", Bound::Near(40.0 / 19.0, 0.06)),
            // Long enough for nodes to lose contact: five times the election timeout (4.1).
            ("fault_to_election", Bound::AtLeast(5.0)),
        ],
        sign_ups_per_s: None,
    },
    Incident {
        prefix: "whatsapp-2017-",
        // About two hours (S1.3).
        outage_s: 7200.0,
        // Nothing was published, so the 2014 value is used.
        ratios: &[("login_capacity", LOG_INS)],
        sign_ups_per_s: None,
    },
    Incident {
        prefix: "meta-2021-",
        // More than six hours (S2.2).
        outage_s: 21_600.0,
        ratios: &[
            // Withdrawn at 15:40 and expired from external caches at 15:50 (2.3).
            ("outage_to_ttl", Bound::Near(6.0 * 60.0 / 10.0, 0.02)),
        ],
        sign_ups_per_s: None,
    },
    Incident {
        prefix: "telegram-2014-",
        // 1.8 M sign-ups at 100 per second (S3.7, S3.9).
        outage_s: 1.8e6 / 100.0,
        // Half a million per day before the surge (2.1).
        ratios: &[("surge", Bound::Near(100.0 / (500e3 / 86_400.0), 0.02))],
        sign_ups_per_s: Some(100.0),
    },
    Incident {
        prefix: "telegram-2021-",
        // More than six hours (S2.2).
        outage_s: 21_600.0,
        // An order of magnitude above normal (2.3), or 47 times the previous year's 1.5 M per day.
        ratios: &[("surge", Bound::Within(10.0, 70.0 / 1.5 + 0.5))],
        sign_ups_per_s: None,
    },
];

/// Relative tolerance between a file's stated and computed values, to allow for rounding.
const ROUNDING_TOLERANCE: f64 = 0.01;

/// Returns the scaling problems of a scenario.
fn scaling_problems(documented: &[Incident], loaded: &LoadedScenario) -> Vec<String> {
    let scenario = &loaded.scenario;
    let name = scenario.name.as_str();
    let Some(event) = documented.iter().find(|event| name.starts_with(event.prefix)) else {
        return vec![format!("no incident data for {name}")];
    };
    let mut found = Vec::new();
    // The story describes only the default profile.
    let k = match (&scenario.profile, &scenario.incident) {
        (Some(_), Some(event)) => Some(f64::from(event.time_scale)),
        _ => time_scale(loaded),
    };
    let Some(k) = k else {
        return vec!["the time compression factor is not stated, as in k = 210".to_owned()];
    };
    if let Some(outage) = outage_s(loaded)
        && !near(outage, event.outage_s / k, ROUNDING_TOLERANCE)
    {
        let real_s = event.outage_s;
        found.push(format!(
            "it lasts {outage} s, which is not {real_s} s divided by k = {k}"
        ));
    }
    if let (Some(per_s), Some(peak)) = (event.sign_ups_per_s, peak_sign_ups_per_s(loaded))
        // In real time, a smaller population lowers the rate.
        && k > 1.0
        && !near(peak, per_s, ROUNDING_TOLERANCE)
    {
        found.push(format!("the peak sign-up rate is {peak}/s, expected {per_s}/s"));
    }
    match &scenario.incident {
        Some(stated) if near(f64::from(stated.time_scale), k, 1e-9) && event.prefix.contains(&stated.date[..4]) => {}
        Some(stated) => found.push(format!(
            "`incident` has k = {} on {}, and the story has k = {k}",
            stated.time_scale, stated.date
        )),
        None => found.push("it has no `incident`".to_owned()),
    }
    let Some(ratios) = &scenario.ratios else {
        found.push("it has no `ratios`".to_owned());
        return found;
    };
    for (ratio, stated) in ratios.all() {
        let bound = event
            .ratios
            .iter()
            .find(|(name, _)| *name == ratio)
            .map(|(_, bound)| *bound);
        let computed = computed(ratio, loaded, event.outage_s / k);
        if let Some(wrong) = check_ratio(stated, computed, bound) {
            found.push(format!("{ratio}: {wrong}"));
        }
    }
    found
}

/// Checks a stated ratio against its computed range and the published bound. Returns the problem, if any.
fn check_ratio(stated: &Ratio, computed: Option<(f64, f64)>, bound: Option<Bound>) -> Option<String> {
    let value = match stated {
        Ratio::Kept { value, .. } => Some(value),
        Ratio::Waived { value, .. } => value.as_ref(),
    };
    if let (Some(value), Some((low, high))) = (value, computed) {
        let fits = match values(value).as_slice() {
            [one] => near(*one, low, ROUNDING_TOLERANCE) && near(*one, high, ROUNDING_TOLERANCE),
            [from, to] => near(*from, low, ROUNDING_TOLERANCE) && near(*to, high, ROUNDING_TOLERANCE),
            _ => false,
        };
        if !fits {
            return Some(format!(
                "the file states `{value}`, but the computed range is {low} to {high}"
            ));
        }
    }
    if matches!(stated, Ratio::Waived { .. }) {
        return None;
    }
    let (Some((low, high)), Some(bound)) = (computed, bound) else {
        return Some("marked as kept, but there is no value to compare it with".to_owned());
    };
    let holds = match bound {
        Bound::Near(expected, tolerance) => near(low, expected, tolerance) && near(high, expected, tolerance),
        Bound::AtLeast(least) => low >= least,
        Bound::Within(least, most) => low >= least && high <= most,
    };
    (!holds).then(|| format!("{low} to {high} is outside the documented bound {bound:?}"))
}

/// Computes a ratio's minimum and maximum from the scenario's numbers, or `None` if they do not determine it.
fn computed(ratio: &str, loaded: &LoadedScenario, outage: f64) -> Option<(f64, f64)> {
    let (_, system) = subject(loaded)?;
    let one = |value: f64| Some((value, value));
    match ratio {
        "utilisation" => utilisation(loaded),
        "login_capacity" => {
            let limit = chat(system).login_limit?.per_s();
            // The initial burst of log-ins takes no time.
            let burst = MessagingSpec::login_burst(limit, u32::try_from(system.nodes.count()).ok()?);
            one((sessions(loaded) - f64::from(burst)).max(0.0) / limit / outage)
        }
        "fan_out" => {
            let sends = loads(loaded).find_map(|load| load.send.as_ref())?;
            one(f64::from(sends.devices))
        }
        "surge" => {
            let before = sign_ups_per_s(loaded)?;
            let spillover = spillover_per_s(loaded, outage).map(|more| (before + more) / before);
            one(spillover.or_else(|| multiplier(loaded))?)
        }
        "outage_to_ttl" => one(outage / chat(system).discovery.as_ref()?.ttl?.get().as_secs_f64()),
        "fault_to_election" => {
            let shortest = chat(system).election_timeout.map_or(0.3, |it| it.get().as_secs_f64());
            let fault = shortest_fault_s(loaded)?;
            // The election timeout is between the minimum and twice the minimum.
            Some((fault / shortest / 2.0, fault / shortest))
        }
        _ => None,
    }
}

/// Returns the system that the incident is about: the only one, or the one that receives spillover users.
fn subject(loaded: &LoadedScenario) -> Option<(&str, &scenario::SystemEntry)> {
    let systems = loaded.scenario.systems();
    let hosts = |name: &str| {
        let mut loads = loaded
            .scenario
            .load
            .iter()
            .filter(|load| load.system.as_deref() == Some(name));
        loads.any(|load| spillover(load).is_some())
    };
    let alone = systems.len() == 1;
    systems.into_iter().find(|(name, _)| alone || hosts(name))
}

/// Returns the loads on that system.
fn loads(loaded: &LoadedScenario) -> impl Iterator<Item = &scenario::LoadEntry> {
    let name = subject(loaded).map_or("", |(name, _)| name);
    let loads = loaded.scenario.load.iter();
    loads.filter(move |load| load.system.as_deref().is_none_or(|system| system == name))
}

/// Returns the system from which a load's spillover users come.
fn spillover(load: &scenario::LoadEntry) -> Option<String> {
    Some(load.settings::<SignUpEntry>(class::SIGN_UP)?.spillover?.of)
}

/// Returns the mean rate of spillover sign-ups during the outage, counting each user once.
fn spillover_per_s(loaded: &LoadedScenario, outage: f64) -> Option<f64> {
    let from = loads(loaded).find_map(spillover)?;
    let source_loads = loaded
        .scenario
        .load
        .iter()
        .filter(|load| load.system.as_ref() == Some(&from));
    let (mut try_per_s, mut users) = (0.0, 0.0);
    for load in source_loads {
        let (scenario::Schedule::Constant(rate) | scenario::Schedule::Poisson(rate)) = &load.rate else {
            return None;
        };
        try_per_s += rate.per_s();
        users += load.send.as_ref().map_or(0.0, |it| f64::from(it.users));
    }
    // Expected number of distinct users among the attempts.
    Some(users * (1.0 - (-try_per_s * outage / users).exp()) / outage)
}

/// Returns the number of logged-in devices at steady state, excluding probes.
fn sessions(loaded: &LoadedScenario) -> f64 {
    let devices = loads(loaded).map(|load| {
        let send = load.send.as_ref().map_or(0, |it| it.users * it.devices);
        let group = load
            .settings::<GroupEntry>(class::GROUP)
            .map_or(0, |it| it.users * it.devices);
        send + group
            + load
                .settings::<ContactsEntry>(class::CONTACTS)
                .map_or(0, |it| it.users * it.devices)
    });
    f64::from(devices.sum::<u32>())
}

fn sign_ups_per_s(loaded: &LoadedScenario) -> Option<f64> {
    let load = loads(loaded).find(|load| load.settings::<SignUpEntry>(class::SIGN_UP).is_some())?;
    match &load.rate {
        scenario::Schedule::Constant(rate) | scenario::Schedule::Poisson(rate) => Some(rate.per_s()),
        _ => None,
    }
}

/// Returns the utilisation of the most loaded node. With one shard, that is the single leader's, at peak. With zone
/// affinity, it is that of the node in the lowest-capacity zone, before and at peak.
fn utilisation(loaded: &LoadedScenario) -> Option<(f64, f64)> {
    let (_, system) = subject(loaded)?;
    let (scalable, probed) = demand(loaded)?;
    let multiplier = multiplier(loaded).unwrap_or(1.0);
    if let Some(capacity) = chat(system).capacity.filter(|_| chat(system).shards == Some(1)) {
        let peak = scalable.mul_add(multiplier, probed) / capacity.per_s();
        return Some((peak, peak));
    }
    let zones = f64::from(u32::try_from(system.zones.as_ref()?.len()).ok()?);
    let least = chat(system)
        .capacity_by_zone
        .as_ref()?
        .values()
        .map(|capacity| capacity.per_s());
    let capacity = least
        .min_by(f64::total_cmp)
        .filter(|_| chat(system).zone_affinity == Some(true))?;
    // Each shard has its own probe.
    let probed = probed * f64::from(chat(system).shards?);
    let at = |multiplier: f64| scalable.mul_add(multiplier, probed) / zones / capacity;
    Some((at(1.0), at(multiplier)))
}

/// Returns the load multiplier at peak.
fn multiplier(loaded: &LoadedScenario) -> Option<f64> {
    let load = loaded.scenario.steps.iter().find_map(|step| step.fault.get::<Load>())?;
    Some(load.factor.get())
}

fn chat(system: &scenario::SystemEntry) -> &MessagingEntry {
    system.settings().expect("a messaging system")
}

/// Returns the demand before the peak in send-equivalents per second, excluding acknowledgements, as the part that
/// scales with `load` steps and the demand of one probe. Returns `None` if a load's rate varies or its cost is unknown.
fn demand(loaded: &LoadedScenario) -> Option<(f64, f64)> {
    let share = |percent: u32| f64::from(percent) / 100.0;
    let (send, sync, sign_up) = (share(100), share(100), share(200));
    let (mut scalable, mut probed) = (0.0, 0.0);
    for load in loads(loaded) {
        let each = if load.send.is_some() {
            send
        } else if let Some(it) = load.settings::<SignUpEntry>(class::SIGN_UP) {
            sign_up * (1.0 + share(it.at_once_percent))
        } else if let Some(it) = load.settings::<ContactsEntry>(class::CONTACTS) {
            let import = share(it.import_percent);
            import.mul_add(sign_up, (1.0 - import) * sync)
        } else {
            return None;
        };
        let (scenario::Schedule::Constant(rate) | scenario::Schedule::Poisson(rate)) = &load.rate else {
            return None;
        };
        scalable += each * rate.per_s();
        probed += load.probe.map_or(0.0, |probe| probe.per_s() * send);
    }
    Some((scalable, probed))
}

fn peak_sign_ups_per_s(loaded: &LoadedScenario) -> Option<f64> {
    Some(sign_ups_per_s(loaded)? * multiplier(loaded).unwrap_or(1.0))
}

/// Returns the outage's duration in the scenario: from upgrade to rollback, until the restart after `stop_all`, the
/// span of a flap, until on-site repair, or the length of a partition or surge.
fn outage_s(loaded: &LoadedScenario) -> Option<f64> {
    let steps = &loaded.scenario.steps;
    let at = |is: fn(&FaultSpec) -> bool| {
        let step = steps.iter().find(|step| is(&step.fault))?;
        step.at.map(|at| at.get().as_secs_f64())
    };
    let updated = at(|fault| fault.is::<Upgrade>());
    let back = at(|fault| fault.is::<Rollback>());
    if let (Some(updated), Some(back)) = (updated, back) {
        return Some(back - updated);
    }
    let started = steps.iter().find(|step| step.fault.is::<StopAll>());
    if let Some((at, after)) = started.and_then(|step| step.at.zip(step.heal_after)) {
        return Some((at.get() + after.get()).as_secs_f64());
    }
    steps.iter().find_map(|step| match step.fault.kind() {
        "flap" => step.fault.get::<Flap>().map(|flap| {
            let (on, off) = (flap.on.get().as_secs_f64(), flap.off.get().as_secs_f64());
            f64::from(flap.times) * on + f64::from(flap.times.saturating_sub(1)) * off
        }),
        "until_repaired" => Some(step.fault.get::<UntilRepaired>()?.on_site_after.get().as_secs_f64()),
        // The partition that causes the spillover.
        "partition"
            if loads(loaded)
                .find_map(spillover)
                .is_some_and(|of| step.system.as_ref() == Some(&of)) =>
        {
            step.heal_after.map(|after| after.get().as_secs_f64())
        }
        "load" => step.heal_after.map(|after| after.get().as_secs_f64()),
        _ => None,
    })
}

/// Returns the duration of the shortest fault that disconnects nodes, or else how long the bad release is deployed.
fn shortest_fault_s(loaded: &LoadedScenario) -> Option<f64> {
    let name = subject(loaded).map_or("", |(name, _)| name);
    let own = |step: &&scenario::Step| step.system.as_deref().is_none_or(|system| system == name);
    let lasting = loaded
        .scenario
        .steps
        .iter()
        .filter(own)
        .filter_map(|step| match step.fault.kind() {
            "flap" => Some(step.fault.get::<Flap>()?.on),
            "until_repaired" => Some(step.fault.get::<UntilRepaired>()?.on_site_after),
            "kill" | "freeze" | "partition" | "isolate" => step.heal_after,
            _ => step.fault.interrupt().and_then(|interrupt| interrupt.heal_after),
        });
    let shortest = lasting.map(|it| it.get().as_secs_f64()).min_by(f64::total_cmp);
    let updated = || outage_s(loaded).filter(|_| multiplier(loaded).is_none());
    shortest.or_else(updated)
}

/// Returns the time compression factor: the number after `k = ` in the story or in the `login_capacity` explanation.
fn time_scale(loaded: &LoadedScenario) -> Option<f64> {
    let log_ins = loaded
        .scenario
        .ratios
        .as_ref()
        .map(|ratios| match &ratios.login_capacity {
            Ratio::Kept { why, .. } | Ratio::Waived { why, .. } => why.as_str(),
        });
    let mut texts = loaded.scenario.background.as_deref().into_iter().chain(log_ins);
    let (_, rest) = texts.find_map(|text| text.split_once("k = "))?;
    let end = rest.find(|c: char| !c.is_ascii_digit()).unwrap_or(rest.len());
    rest[..end].parse().ok()
}

/// Parses the numbers in a text such as `5.05 %` or `6.7 to 13.3`.
fn values(text: &str) -> Vec<f64> {
    let of = if text.trim_end().ends_with('%') { 100.0 } else { 1.0 };
    let words = text.split(|c: char| !c.is_ascii_digit() && c != '.');
    words
        .filter_map(|word| word.parse::<f64>().ok())
        .map(|value| value / of)
        .collect()
}

fn near(value: f64, expected: f64, tolerance: f64) -> bool {
    (value / expected - 1.0).abs() <= tolerance
}

fn outages_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../scenarios/outages")
}

/// A mitigation scenario that must match its outage's scale.
const COLD_START: &str = "../mitigations/whatsapp-2014-cold-start";

/// Returns every outage scenario in every profile.
fn files() -> Vec<LoadedScenario> {
    let entries = std::fs::read_dir(outages_dir()).expect("the directory exists");
    let paths = entries.map(|entry| entry.expect("the directory is readable").path());
    let paths = paths.chain([outages_dir().join(format!("{COLD_START}.yaml"))]);
    let yaml = paths.filter(|path| path.extension().is_some_and(|extension| extension == "yaml"));
    let sizes = yaml.map(|path| scenario::load(&path).and_then(|loaded| loaded.all_profiles()));
    sizes
        .flat_map(|sizes| sizes.unwrap_or_else(|error| panic!("{}", error.render(false))))
        .collect()
}

/// Loads a scenario with the first occurrence of `of` replaced by `replacement`.
fn load_modified(name: &str, of: &str, replacement: &str) -> LoadedScenario {
    let path = outages_dir().join(name);
    let text = std::fs::read_to_string(&path).expect("the file is there");
    assert!(text.contains(of), "{name} has `{of}`");
    let text = text.replacen(of, replacement, 1);
    scenario::read(name, &text).unwrap_or_else(|error| panic!("{}", error.render(false)))
}

#[test]
fn every_outage_preserves_its_ratios() {
    let files = files();
    assert!(files.len() >= 3, "{} files", files.len());
    for loaded in files {
        let found = scaling_problems(INCIDENTS, &loaded);
        let profile = loaded.scenario.profile.as_deref().unwrap_or(scenario::SCALED);
        assert!(
            found.is_empty(),
            "{}, {profile}: {found:#?}",
            loaded.scenario.name.as_str()
        );
    }
}

#[test]
fn detects_scenarios_with_wrong_ratios() {
    let vlan = "whatsapp-2014-vlan.yaml";
    let update = "whatsapp-2017-bad-update.yaml";
    let surge = "telegram-2014-surge.yaml";
    let backbone = "meta-2021-backbone.yaml";
    let spillover_surge = "telegram-2021-surge.yaml";
    for (file, of, replacement, expected) in [
        (
            vlan,
            "login_limit: 393/s",
            "login_limit: 300/s",
            "login_capacity: the file states",
        ),
        // The value that results from not subtracting the initial burst.
        (vlan, "value: 5 %", "value: 5.09 %", "login_capacity: the file states"),
        (vlan, "devices: 2", "devices: 3", "fan_out: the file states"),
        (
            vlan,
            "on: 4s, off: 3s",
            "on: 1s, off: 3s",
            "fault_to_election: the file states",
        ),
        (vlan, "times: 9", "times: 5", "it lasts 32 s"),
        (
            vlan,
            "(k = 210)",
            "(210 times)",
            "time compression factor is not stated",
        ),
        (vlan, "time_scale: 210", "time_scale: 60", "`incident` has k = 60"),
        (vlan, "2014-02-22\"", "2015-02-22\"", "on 2015-02-22"),
        (vlan, "value: 5 %", "value: 6 %", "login_capacity: the file states"),
        (
            vlan,
            "name: whatsapp-2014-vlan",
            "name: somebody-2014",
            "no incident data",
        ),
        (
            vlan,
            "  utilisation:\n    waived:\n",
            "  utilisation:\n    kept:\n      value: 70 %\n",
            "utilisation: marked as kept",
        ),
        (update, "  - at: 50s\n", "  - at: 45s\n", "it lasts 45 s"),
        (update, "(k = 144)", "(k = 60)", "it lasts 50 s"),
        (surge, "rate: 5.8/s", "rate: 10/s", "the peak sign-up rate is"),
        (surge, "europe: 50/s", "europe: 500/s", "utilisation: the file states"),
        (
            surge,
            "load: { factor: 17.24 }",
            "load: { factor: 3 }",
            "surge: the file states",
        ),
        (backbone, "on_site_after: 30s", "on_site_after: 20s", "it lasts 20 s"),
        (backbone, "ttl: 830ms", "ttl: 5s", "outage_to_ttl: the file states"),
        (spillover_surge, "rate: 1.5/s", "rate: 20/s", "surge: the file states"),
        (spillover_surge, "users: 500", "users: 50", "surge: the file states"),
        (spillover_surge, "heal_after: 30s", "heal_after: 10s", "it lasts 10 s"),
    ] {
        let found = scaling_problems(INCIDENTS, &load_modified(file, of, replacement));
        assert!(
            found.iter().any(|it| it.contains(expected)),
            "{file} with `{replacement}`: {found:?}"
        );
    }
}

#[test]
fn consistent_ratio_must_also_match_published_bound() {
    let kept = |value: &str| Ratio::Kept {
        value: value.to_owned(),
        why: String::new(),
    };
    let two = Some(Bound::Near(2.0, 0.05));
    assert_eq!(check_ratio(&kept("2"), Some((2.0, 2.0)), two), None);
    let wrong = check_ratio(&kept("3"), Some((3.0, 3.0)), two).expect("it is outside the documented bound");
    assert!(wrong.contains("documented"), "{wrong}");
    let short = check_ratio(&kept("2 to 4"), Some((2.0, 4.0)), Some(Bound::AtLeast(5.0)));
    assert!(short.is_some(), "the fault is too short");
    assert_eq!(
        check_ratio(&kept("6 to 12"), Some((6.0, 12.0)), Some(Bound::AtLeast(5.0))),
        None
    );
    assert!(near(values("5.05 %")[0], 0.0505, 1e-9));
    assert_eq!(values("6.7 to 13.3"), [6.7, 13.3]);
}
