//! Generates a load, a fault and a bug from each seed, and compares the results with what the broker knows.
//!
//! The loads are light and most bugs begin only when a node returns, so the load itself often meets none of them.

use super::*;

const SEEDS_PER_KIND: u64 = 4;
/// Each kind of run is one fault, and one bug that it brings out or none.
const KINDS: u64 = 55;
const TIMEOUT_MS: f64 = 500.0;

/// What must follow from a run's bug.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Truth {
    Passes,
    /// The run is inconclusive for a reason that has this text.
    IsInconclusive(&'static str),
    /// This check is violated.
    Violates(&'static str),
}

#[derive(Debug)]
struct Script {
    seed: u64,
    users: usize,
    devices: usize,
    topics: usize,
    has_groups: bool,
    /// The operator and value of a budget on `send.lost`. A lower limit does not limit anything.
    storage_budget: &'static str,
    order: &'static str,
    /// A second step, and when it begins.
    later_step: Option<&'static str>,
    later_at_s: u32,
    /// Whether a second broker runs beside the first, and refuses every send while the first has a node down.
    has_dependent: bool,
    /// How long the first step lasts.
    lasts_ms: u32,
    allows_loss: bool,
    features: Features,
    step: String,
    bug: Bug,
    truth: Truth,
}

impl Script {
    fn generate(seed: u64) -> Self {
        use Truth::{IsInconclusive, Passes, Violates};
        let rng = &mut ChaCha8Rng::seed_from_u64(seed);
        let (node, lasts_ms) = (rng.random_range(0..NODES), rng.random_range(2500..4000));
        let crash = format!("crash: {node}, heal_after: {lasts_ms}ms");
        let hold = |fault| format!("{fault}: {{ share: 0.3 }}, heal_after: {lasts_ms}ms");
        let mut script = Self {
            seed,
            users: rng.random_range(16..40),
            devices: rng.random_range(1..3),
            topics: [0, 2, 3, 4][rng.random_range(0..4)],
            has_groups: false,
            storage_budget: ">= 0",
            order: "total",
            later_step: None,
            later_at_s: 9,
            has_dependent: false,
            lasts_ms,
            allows_loss: rng.random(),
            features: Features {
                read: [Read::Missing, Read::Replicas, Read::History][rng.random_range(0..3)],
                ..Features::default()
            },
            step: crash,
            bug: Bug::None,
            truth: Passes,
        };
        let peer = (node + rng.random_range(1..NODES)) % NODES;
        let direction = if rng.random() { [node, peer] } else { [peer, node] };
        (script.bug, script.truth) = match seed % KINDS {
            0 => (Bug::None, Passes),
            1 => {
                script.features.passive_nodes = rng.random_range(2..6);
                (Bug::None, Passes)
            }
            2 => {
                script.step = hold(if rng.random() { "pause_clients" } else { "disconnect" });
                (Bug::None, Passes)
            }
            3 => {
                // Many users get no message between the fault and the end of the load.
                (script.users, script.devices, script.topics) = (rng.random_range(500..700), 1, 0);
                RESTART.clone_into(&mut script.step);
                (
                    Bug::DeafAfterLogin(rng.random_range(1..=script.users)),
                    Violates("liveness"),
                )
            }
            4 => (Bug::LosesDirection(direction), Violates("node-recovery")),
            5 => {
                script.topics = script.topics.max(2);
                (Bug::LosesTopics(node), Violates("node-recovery"))
            }
            6 => {
                script.topics = 0;
                (Bug::LosesInboxes(node), Violates("node-recovery"))
            }
            7 | 8 => {
                script.allows_loss = false;
                script.features.read = [Read::History, script.features.read][usize::from(seed % KINDS == 8)];
                let is_seen = script.features.read != Read::Missing;
                (
                    Bug::ForgetsHistory,
                    if is_seen { Violates("lost-acked") } else { Passes },
                )
            }
            9 | 10 => {
                script.step = hold("pause_clients");
                let bug = [Bug::RefusesForSlowConsumer, Bug::WaitsForSlowConsumer][usize::from(seed % KINDS == 10)];
                (bug, Violates("blast-radius"))
            }
            13 => {
                (script.allows_loss, script.features.read) = (false, Read::History);
                (Bug::StopsStoring(node), Violates("node-recovery"))
            }
            14 => {
                script.allows_loss = false;
                (Bug::DropsSome(node), Violates("node-recovery"))
            }
            15 => (Bug::DropsLarge(node), Violates("node-recovery")),
            16 => {
                (script.devices, script.topics) = (1, script.topics.max(2));
                RESTART.clone_into(&mut script.step);
                (
                    Bug::MuteAfterLogin(rng.random_range(1..=script.users)),
                    Violates("liveness"),
                )
            }
            17 => {
                // A later fault excuses nothing that happened before it.
                script.step = hold("pause_clients");
                script.later_step = Some(if rng.random() { RESTART } else { CRASH });
                (Bug::RefusesForSlowConsumer, Violates("blast-radius"))
            }
            18 => {
                (script.users, script.devices, script.topics, script.has_groups) = (8, 3, 2, true);
                script.step = format!("pause_clients: {{ share: 0.2 }}, heal_after: {lasts_ms}ms");
                (Bug::None, Passes)
            }
            kind @ (19 | 20) => {
                // The third node leads no shard.
                script.features.shards = rng.random_range(1..3);
                script.features.has_subscription_leaders = kind == 20;
                script.step = format!("crash: 2, heal_after: {lasts_ms}ms");
                (
                    Bug::WaitsForCrashedNode,
                    if kind == 20 { Passes } else { Violates("blast-radius") },
                )
            }
            21 => {
                (script.features.shards, script.topics) = (3, 0);
                (Bug::None, Passes)
            }
            22 => {
                (script.features.shards, script.topics) = (NODES, 0);
                (Bug::LosesShard(node), Violates("node-recovery"))
            }
            23 => {
                // Without a status, the crash may affect every client. That excuses nothing after the recovery.
                script.later_step = Some("pause_clients: { share: 0.3 }, heal_after: 3s");
                (Bug::RefusesForSlowConsumer, Violates("blast-radius"))
            }
            24 => {
                (script.step, script.later_step) = (hold("disconnect"), Some(CRASH));
                script.allows_loss = false;
                (script.users, script.topics) = (rng.random_range(9..14), 1);
                (
                    Bug::ForgetsOfflineAfterCrash([node, rng.random_range(0..NODES)]),
                    Violates("liveness"),
                )
            }
            25 => {
                script.features.read = Read::Replicas;
                (Bug::ReturnsEmpty(node), Violates("node-recovery"))
            }
            26 => {
                script.features.read = Read::History;
                (
                    Bug::StoresNothing,
                    if script.allows_loss {
                        IsInconclusive("are not stored")
                    } else {
                        Violates("lost-acked")
                    },
                )
            }
            kind @ (27 | 28) => {
                (script.users, script.devices, script.topics, script.has_groups) = (8, 3, 2, true);
                script.allows_loss = true;
                match kind {
                    27 => (Bug::DropsOneMemberAfterCrash, Violates("liveness")),
                    _ => (Bug::IsLossyWithIdleMembers, Passes),
                }
            }
            29 => {
                script.has_dependent = true;
                (Bug::None, Passes)
            }
            30 => {
                // The users of the third node take seconds to log in elsewhere, and send nothing meanwhile.
                (script.users, script.devices, script.topics) = (rng.random_range(500..700), 1, 0);
                (script.features.shards, script.step) = (1, format!("crash: 2, heal_after: {lasts_ms}ms"));
                (Bug::None, Passes)
            }
            31 => {
                // The refusals are less than the tolerated share of the whole fault.
                "pause_clients: { share: 0.3 }, heal_after: 45s".clone_into(&mut script.step);
                script.topics = 0;
                (Bug::RefusesBrieflyForSlowConsumer, Violates("blast-radius"))
            }
            32 => {
                // The broker uses three of the six members.
                (script.users, script.devices, script.topics, script.has_groups) = (4, 6, 2, true);
                script.allows_loss = true;
                (Bug::DropsOneMemberAfterCrash, IsInconclusive("may be deaf"))
            }
            33 => {
                (script.allows_loss, script.features.read, script.storage_budget) = (true, Read::Replicas, "< 10000");
                (Bug::ReturnsEmptyAndIsAsked(node), Violates("node-recovery"))
            }
            34 => {
                // The second step begins 700 ms after the heal, which is less than `stable_for`.
                (script.users, script.devices) = (rng.random_range(16..24), 1);
                script.step = format!("crash: {node}, heal_after: 7300ms");
                script.later_step = Some("pause_clients: { share: 0.3 }, heal_after: 3s");
                (
                    Bug::RefusesForSlowConsumer,
                    IsInconclusive("an earlier fault may have caused that"),
                )
            }
            35 => {
                script.features.read = Read::Replicas;
                (Bug::RefusesReads(node), IsInconclusive("could not be read through"))
            }
            36 => {
                // The crash excuses every client, but not for the rest of the pause.
                (script.users, script.devices, script.topics) = (rng.random_range(16..24), 1, 0);
                "pause_clients: { share: 0.3 }, heal_after: 15s".clone_into(&mut script.step);
                (script.later_step, script.later_at_s) = (Some(CRASH), 2);
                match rng.random_ratio(2, 3) {
                    true => (
                        Bug::RefusesLaterForSlowConsumer,
                        IsInconclusive("an earlier fault may have caused that"),
                    ),
                    false => (Bug::None, Passes),
                }
            }
            kind @ (37 | 38) => {
                "pause_clients: { share: 0.3 }, heal_after: 45s".clone_into(&mut script.step);
                script.topics = 0;
                match kind {
                    37 => (Bug::RefusesSomeAndForSlowConsumer, Violates("blast-radius")),
                    _ => (Bug::RefusesSome, Passes),
                }
            }
            39 => {
                // There is never a second without a loss between the steps.
                script.topics = 0;
                script.later_step = Some("pause_clients: { share: 0.3 }, heal_after: 3s");
                (
                    Bug::RefusesSomeAndForSlowConsumer,
                    IsInconclusive("an earlier fault may have caused that"),
                )
            }
            40 => {
                (script.users, script.devices, script.order) = (8, 1, "per_sender");
                script.features.read = Read::Replicas;
                (Bug::ReturnsReversed(node), Violates("node-recovery"))
            }
            41 => {
                (script.features.read, script.topics) = (Read::Replicas, 0);
                (Bug::StoresRefused(node), Violates("node-recovery"))
            }
            42 => {
                (script.features.read, script.order) = (Read::Replicas, ["total", "any"][(seed / KINDS % 2) as usize]);
                (Bug::LagsAtFirstRead, Passes)
            }
            43 => {
                (script.allows_loss, script.features.read) = (false, Read::Replicas);
                (Bug::ForgetsAtEveryThirdRead, Violates("lost-acked"))
            }
            44 => {
                // The pause does not excuse the users whom the second step has released. No budget limits their wait.
                (script.devices, script.topics) = (1, 0);
                "pause_clients: { share: 0.2 }, heal_after: 15s".clone_into(&mut script.step);
                (script.later_step, script.later_at_s) = (Some("disconnect: { share: 0.5 }, heal_after: 2s"), 2);
                (Bug::RefusesLoginsForPausedConsumer, Passes)
            }
            45 => (Bug::DuplicatesAfterCrash(node), Violates("node-recovery")),
            46 => (Bug::LeaksAfterCrash(node), Violates("node-recovery")),
            47 => (Bug::MisnamesAfterCrash(node), Violates("node-recovery")),
            48 => {
                script.allows_loss = false;
                (Bug::ReordersAfterLoad(node), Violates("node-recovery"))
            }
            49 => {
                script.features.read = Read::Replicas;
                (Bug::KeepsNoOwnMessages(node), Violates("node-recovery"))
            }
            50 => {
                (script.devices, script.topics) = (1, 0);
                (Bug::ForgetsOneUser(node), Violates("node-recovery"))
            }
            51 => {
                // Messages are already late when their recipients pause.
                (script.devices, script.topics) = (1, 0);
                (script.later_step, script.later_at_s) = (Some("pause_clients: { share: 0.5 }, heal_after: 12s"), 3);
                (Bug::WaitsForCrashedNode, Passes)
            }
            52 => {
                let mistake = [
                    Mistake::Twice,
                    Mistake::AlsoInOtherInboxes,
                    Mistake::Backwards,
                    Mistake::SortedBySender,
                ][(seed / KINDS % 4) as usize];
                (script.features.read, script.order, script.topics) = (Read::History, "per_sender", 2);
                let is_allowed = mistake == Mistake::SortedBySender;
                (
                    Bug::Misstores(node, mistake),
                    if is_allowed { Passes } else { Violates("node-recovery") },
                )
            }
            53 => {
                let (mistake, order) = [
                    (Mistake::Twice, "any"),
                    (Mistake::AlsoInOtherInboxes, "any"),
                    (Mistake::Backwards, "per_sender"),
                    (Mistake::SortedBySender, "total"),
                ][(seed / KINDS % 4) as usize];
                (script.features.read, script.order, script.topics) = (Read::Replicas, order, 2);
                (Bug::MisstoresOwnCopy(node, mistake), Violates("node-recovery"))
            }
            54 => {
                (script.devices, script.topics) = (1, 0);
                "disconnect: { share: 0.3 }, heal_after: 8s".clone_into(&mut script.step);
                (script.later_step, script.later_at_s) = (Some("pause_clients: { share: 0.3 }, heal_after: 2s"), 2);
                (Bug::None, Passes)
            }
            kind => {
                (script.topics, script.allows_loss) = (script.topics.max(2), false);
                script.features.claims_atomic_fan_out = kind == 12;
                (
                    Bug::FailsDuringFanOut,
                    if kind == 12 { Violates("lost-acked") } else { Passes },
                )
            }
        };
        script
    }

    fn crashes_during_pause(&self) -> bool {
        self.later_step == Some(CRASH) && self.later_at_s == 2
    }

    async fn run(&self) -> (RunOutcome, Arc<Broker>) {
        let dir = tempfile::tempdir().unwrap();
        let name = dir.path().display().to_string();
        let mut send = json!({ "users": self.users, "devices": self.devices, "size": "256B" });
        if self.has_groups {
            send["consumer_groups"] = true.into();
        }
        if self.topics > 0 {
            send["topics"] = self.topics.into();
        }
        let system = json!({
            "kind": "known_sessions", "nodes": NODES + self.features.passive_nodes, "name": name, "bug": self.bug,
            "from_start": true, "allows_loss": self.allows_loss, "order": if self.has_groups { "any" } else { self.order }, "features": self.features,
        });
        let mut load = json!({ "system": "main", "send": send, "rate": "20/s", "timeout": format!("{TIMEOUT_MS}ms") });
        if self.features.shards > 0 {
            load["probe"] = "10/s".into();
        }
        let (mut systems, mut loads) = (json!({ "main": system }), vec![load.clone()]);
        // The clients of the second broker are bystanders of the first one's fault.
        let bystander_loss = if self.has_dependent { 100 } else { 5 };
        if self.has_dependent {
            systems["second"] = system;
            (systems["second"]["name"], systems["second"]["needs"]) =
                (format!("{name}/second").into(), name.clone().into());
            load["system"] = "second".into();
            loads.push(load);
        }
        if self.bug == Bug::WaitsForCrashedNode {
            // Its long timeout must not excuse the late deliveries of the first load.
            loads.push(json!({ "system": "main", "send": { "users": 3 }, "rate": "1/s", "timeout": "5s" }));
        }
        let later = self
            .later_step
            .map(|step| format!("{{ at: {}s, system: main, {step} }}", self.later_at_s))
            .unwrap_or_default();
        // A rate of random loss takes longer to estimate.
        let (success, steady) = match self.bug {
            Bug::IsLossyWithIdleMembers => (70, 20),
            Bug::RefusesSome | Bug::RefusesSomeAndForSlowConsumer | Bug::StoresRefused(_) => {
                loads[0]["retry"] = json!({ "attempts": 1 });
                (70, 5)
            }
            _ => (99, 2),
        };
        let during_crash = match self.crashes_during_pause() {
            true => {
                ", 'send[system:main,fault:2-crash].disconnects < 10000', 'send[system:main,fault:1-pause_clients].disconnects < 10000'"
            }
            false => "",
        };
        // A declared standby may refuse messages, but it must not lose those that it acknowledges.
        let standby = match self.bug {
            Bug::StopsStoring(node) | Bug::DropsLarge(node) if self.seed / KINDS % 2 == 1 => format!("n{}", node + 1),
            _ => String::new(),
        };
        let yaml = format!(
            "version: 2\nname: sessions\ndescription: Sessions.\nseed: {}\nsystems: {systems}\nload: {}\n\
             steady_state: {{ for: {steady}s, timeout: 30s, require: ['send.success >= {success}%', 'deliver.success >= {success}%'] }}\n\
             steps: [{{ at: 1s, system: main, {} }}, {later}]\nsettle: {{ stable_for: 1s, timeout: 20s }}\ndrain_timeout: 3s\n\
             expect: {{ bystander_loss_percent: {bystander_loss}, standby_nodes: [{standby}], \
             slo: ['send[system:main].disconnects < 10000', 'deliver[system:main].lost < 10000', \
             'send[system:main].lost {}'{during_crash}] }}\n",
            self.seed,
            json!(loads),
            self.step,
            self.storage_budget
        );
        let outcome = run_scenario(yaml, dir.path()).await;
        (outcome, lock(&BROKERS).remove(&name).unwrap())
    }
}

/// Panics unless the results of the seed's run match the broker. Returns whether the load itself lost no delivery.
async fn check(seed: u64) -> bool {
    let script = Script::generate(seed);
    let (outcome, broker) = script.run().await;
    let (results, state) = (outcome.results.as_ref().unwrap(), lock(&broker.state));
    let what = format!("{script:?}: {:?}", outcome.reasons);
    match script.truth {
        Truth::Passes => assert_eq!(exit(&outcome), Exit::Pass, "{what}"),
        Truth::IsInconclusive(why) => {
            assert_eq!(exit(&outcome), Exit::Inconclusive, "{what}");
            assert!(outcome.reasons.iter().any(|it| it.contains(why)), "{what}");
        }
        Truth::Violates(check) => {
            let finding = results.findings.iter().find(|it| it.name == check).unwrap();
            assert_eq!(finding.verdict, Verdict::Fail, "{what}");
        }
    }
    let is_unproven = matches!(script.truth, Truth::Violates("liveness" | "node-recovery"))
        || matches!(script.bug, Bug::RefusesReads(_) | Bug::DropsOneMemberAfterCrash);
    assert!(
        !(is_unproven && outcome.summary.contains("after the last heal: at baseline")),
        "{what}"
    );

    let probes = if script.features.shards > 0 { PROBES } else { 0 };
    let others = probes + if script.bug == Bug::WaitsForCrashedNode { 3 } else { 0 };
    let closed = state
        .closed
        .iter()
        .filter(|user| **user <= script.users + others)
        .count();
    assert_eq!(
        results.budgets[0].actual,
        Measurement::count(closed as f64),
        "disconnects of {what}"
    );

    if script.crashes_during_pause() {
        // The paused sessions notice the crash only after its heal.
        assert_eq!(results.budgets[3].actual.high(), Some(closed as f64), "{what}");
        assert_eq!(results.budgets[4].actual, Measurement::count(closed as f64), "{what}");
    }

    let (loss, is_read) = (results.writes, script.features.read != Read::Missing);
    assert_eq!(
        loss.delivery_only,
        if is_read { 0 } else { loss.acknowledged },
        "{what}"
    );
    assert_eq!(
        outcome.summary.contains("found every inbox empty"),
        script.bug == Bug::StoresNothing,
        "{what}"
    );
    if script.bug == Bug::ForgetsHistory {
        assert!(
            state.erased > 0 && loss.lost == if is_read { state.erased } else { 0 },
            "{loss:?}, {what}"
        );
        assert_eq!(outcome.summary.contains("delivery only"), !is_read, "{what}");
    }

    // The users of one shard, or of the second broker, wait for the whole fault.
    if script.bug == Bug::None && (script.features.shards == NODES || script.has_dependent) {
        let system = if script.has_dependent { "second" } else { "main" };
        let mut rows = results.rows.iter();
        let row = rows
            .find(|it| it.system == system && it.class.name() == "send")
            .unwrap();
        for name in ["time_to_first_success", "time_to_recover"] {
            let error = row.metric(name).unwrap().value().unwrap() - f64::from(script.lasts_ms);
            assert!(error.abs() < 300.0, "{name} is off by {error} ms in {what}");
        }
    }
    if script.bug == Bug::WaitsForCrashedNode && script.later_step.is_some() {
        let row = results.rows.iter().find(|it| it.class.name() == "deliver").unwrap();
        assert!(
            row.worst_gap_ms.value() < Some(f64::from(script.lasts_ms) + 300.0),
            "{:?} of {what}",
            row.worst_gap_ms
        );
    }
    if script.later_step.is_some_and(|it| it.ends_with("heal_after: 2s")) {
        // The second step does not wait for the sessions that the first holds.
        assert!(outcome.summary.contains("for 2.00 s"), "{} of {what}", outcome.summary);
    }
    if script.bug == Bug::RefusesLoginsForPausedConsumer {
        // They are released at 4 s, and cannot log in until 16 s.
        let row = results.rows.iter().find(|it| it.class.name() == "deliver").unwrap();
        assert!(
            row.downtime_ms.value() > Some(10_000.0),
            "{:?} of {what}",
            row.downtime_ms
        );
    }
    let is_stale = outcome.summary.contains("counts as a stale read");
    assert_eq!(is_stale, script.bug == Bug::LagsAtFirstRead, "{what}");
    let has_crash = script.step.starts_with("crash") || script.later_step == Some(CRASH);
    let is_unjudged = outcome.summary.contains("without a `status` from the driver");
    assert_eq!(is_unjudged, has_crash && script.features.shards == 0, "{what}");
    let is_exempt = outcome.summary.contains("`subscription_leaders`");
    assert_eq!(is_exempt, script.features.has_subscription_leaders, "{what}");
    let mut problems = Vec::new();
    crate::check_relations(&results.rows, TIMEOUT_MS, &mut problems);
    assert!(problems.is_empty(), "{problems:?} in {what}");

    // A session tries a passive node only at its very first login.
    let tries = state
        .refused
        .range(..=script.users)
        .map(|(_, tries)| *tries as usize)
        .max();
    assert!(
        tries <= Some(script.devices),
        "{tries:?} logins at passive nodes, {what}"
    );

    if matches!(script.bug, Bug::None | Bug::RefusesSome) && !has_crash {
        let row = results.rows.iter().find(|it| it.class.name() == "deliver").unwrap();
        // After a disconnect, messages wait for the logins, which the broker takes one at a time.
        let logins = state.logins.iter().filter(|it| it.0 <= script.users).count() - script.users * script.devices;
        let most = (LOGIN * logins as u32).as_secs_f64() * 1e3;
        assert!(row.downtime_ms.value() <= Some(most), "{:?} of {what}", row.downtime_ms);
    }
    state.dropped == 0
}

#[tokio::test]
async fn verdicts_and_counts_match_the_broker() {
    let (mut unmet_by_load, mut failed) = (BTreeSet::new(), Vec::new());
    for seed in 0..KINDS * SEEDS_PER_KIND {
        match tokio::spawn(check(seed)).await {
            Ok(is_unmet) => unmet_by_load.extend(is_unmet.then_some(seed % KINDS)),
            Err(_) => failed.push(seed),
        }
    }
    assert!(failed.is_empty(), "these seeds failed: {failed:?}");
    // Otherwise the load alone might have found these bugs.
    assert!(
        (3..=6).chain([24]).all(|kind| unmet_by_load.contains(&kind)),
        "{unmet_by_load:?}"
    );
}
