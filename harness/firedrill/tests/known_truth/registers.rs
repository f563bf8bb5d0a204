//! The register and put workloads against a store in memory, of which one replica may come back without its older keys.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use async_trait::async_trait;
use firedrill::{
    base::{Nanos, RunClock, lock},
    check::Verdict,
    history::{Class, ReadItem, RegisterCall, RegisterReply},
    register_system,
    scenario::{Findings, SystemEntry, SystemInfo, SystemSettings, Systems},
    workload::{
        Balancer, ReadMode, Route, Workload, WorkloadError,
        client::{AttemptResult, CallFailure, OpClient, Put, RegisterRequest},
        items::{ItemConfig, ItemWorkload},
        payload,
    },
};
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::in_memory::{InMemory, Model, run_scenario};

/// A key counts as old once it has not been written for this long. The load has replaced it by then.
const OLD_AFTER: Duration = Duration::from_secs(3);

/// What a replica does when it is asked for an old key, or for a log with old items.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
enum OldKeys {
    Kept,
    Forgotten,
    Refused,
    /// Only a local read of a register shows it.
    ForgottenLocally,
    /// These three affect only logs.
    Reversed,
    Repeated,
    MixedWithOtherLogs,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
struct Settings {
    copies: usize,
    /// The index of the replica that `old_keys` applies to.
    afflicted: usize,
    old_keys: OldKeys,
    /// Whether that replica refuses the load, like a follower that can only be read.
    is_read_only: bool,
    /// Whether it does so only after the first second, like a former primary.
    #[serde(default)]
    is_demoted: bool,
}

struct Store {
    settings: Settings,
    balancer: Balancer,
    clock: RunClock,
    /// The value of each key, and when it was written.
    values: Mutex<BTreeMap<String, (u64, Nanos)>>,
    /// The items of each log, and when each was written.
    logs: Mutex<BTreeMap<String, Vec<(ReadItem, Nanos)>>>,
}

impl Store {
    fn refuses(&self, node: usize) -> bool {
        let is_demoted = self.settings.is_demoted && self.clock.now() > Nanos::from_millis(1000);
        node == self.settings.afflicted && (self.settings.is_read_only || is_demoted)
    }
}

#[async_trait]
impl OpClient for Store {
    fn balancer(&self) -> Option<&Balancer> {
        Some(&self.balancer)
    }

    fn enable_registers(&self, _: &[ReadMode]) -> Result<(), String> {
        Ok(())
    }

    async fn request(&self, route: &Route) -> AttemptResult<()> {
        let pick = self.balancer.pick(route).unwrap();
        if self.refuses(pick.index) {
            return AttemptResult::failed(CallFailure::refused("read-only"));
        }
        pick.succeeded();
        AttemptResult::ok((), None)
    }

    async fn register(&self, request: &RegisterRequest, route: &Route) -> AttemptResult<RegisterReply> {
        let pick = self.balancer.pick(route).unwrap();
        self.clock.sleep(Duration::from_millis(1)).await;
        let refuses_load = self.refuses(pick.index);
        let (mut values, now) = (lock(&self.values), self.clock.now());
        let stored = values.get(&request.key).copied();
        let is_old = pick.index == self.settings.afflicted && stored.is_some_and(|it| now.since(it.1) > OLD_AFTER);
        let reply = match (request.call, self.settings.old_keys) {
            _ if refuses_load && !(is_old && request.call == RegisterCall::Read) => {
                return AttemptResult::failed(CallFailure::refused("read-only"));
            }
            (RegisterCall::Read, OldKeys::Forgotten) if is_old => RegisterReply::Value(None),
            (RegisterCall::Read, OldKeys::ForgottenLocally) if is_old && request.mode == ReadMode::Local => {
                RegisterReply::Value(None)
            }
            (RegisterCall::Read, OldKeys::Refused) if is_old => {
                return AttemptResult::failed(CallFailure::refused("not loaded"));
            }
            (RegisterCall::Read, _) => RegisterReply::Value(stored.map(|it| it.0)),
            (RegisterCall::CompareAndSet(old, _), _) if stored.map(|it| it.0) != Some(old) => RegisterReply::Mismatch,
            (RegisterCall::Write(new) | RegisterCall::CompareAndSet(_, new), _) => {
                values.insert(request.key.clone(), (new, now));
                RegisterReply::Written
            }
        };
        pick.succeeded();
        AttemptResult::ok(reply, None)
    }

    async fn put(&self, put: &Put, route: &Route) -> AttemptResult<Option<u64>> {
        let pick = self.balancer.pick(route).unwrap();
        self.clock.sleep(Duration::from_millis(1)).await;
        if self.refuses(pick.index) {
            return AttemptResult::failed(CallFailure::refused("read-only"));
        }
        let mut logs = lock(&self.logs);
        let log = logs.entry(put.log.clone()).or_default();
        let (position, hash) = (log.len() as u64 + 1, payload::hash(&put.body));
        log.push((
            ReadItem {
                position,
                author: 0,
                item: Some(put.item),
                hash,
            },
            self.clock.now(),
        ));
        pick.succeeded();
        AttemptResult::ok(Some(position), None)
    }

    async fn read(&self, log: &str, _: Duration) -> AttemptResult<Vec<ReadItem>> {
        self.read_through((self.settings.afflicted + 1) % self.settings.copies, log)
            .await
    }

    fn reads_through_nodes(&self) -> bool {
        true
    }

    async fn read_through(&self, node: usize, log: &str) -> AttemptResult<Vec<ReadItem>> {
        let mut items = lock(&self.logs).get(log).cloned().unwrap_or_default();
        let age = |item: &(ReadItem, Nanos)| self.clock.now().since(item.1);
        match self.settings.old_keys {
            _ if node != self.settings.afflicted => {}
            // A replica that lags has lost nothing.
            OldKeys::Kept => items.retain(|it| age(it) > OLD_AFTER),
            OldKeys::Forgotten | OldKeys::ForgottenLocally => items.retain(|it| age(it) <= OLD_AFTER),
            OldKeys::Reversed => items.reverse(),
            OldKeys::Repeated => items.extend_from_within(..1),
            OldKeys::MixedWithOtherLogs => items = lock(&self.logs).values().flatten().cloned().collect(),
            OldKeys::Refused => return AttemptResult::failed(CallFailure::refused("not loaded")),
        }
        AttemptResult::ok(items.into_iter().map(|it| it.0).collect(), None)
    }

    async fn fence(&self, _: Duration) -> AttemptResult<()> {
        AttemptResult::ok((), None)
    }
}

impl SystemSettings for Settings {
    fn validate(&self, _: &SystemEntry, _: &Systems<'_>, _: &str, _: &mut Findings<'_>) {}

    fn plan(&self, _: &str, _: &SystemEntry, _: &Systems<'_>) -> serde_json::Result<Value> {
        serde_json::to_value(self)
    }
}

register_system!(
    Settings,
    SystemInfo {
        name: "known_registers",
        description: "a store in memory",
        loads: &[Class::Register, Class::Put],
        build: |spec, _, _| Ok(InMemory::<Settings>::boxed(spec)),
        describe: |_| String::new(),
        node_main: None,
    }
);

impl Model for Settings {
    const KIND: &'static str = "known_registers";

    fn client(&self, clock: RunClock) -> Arc<dyn OpClient> {
        Arc::new(Store {
            settings: self.clone(),
            balancer: Balancer::new((1..=self.copies).map(|it| format!("n{it}"))),
            clock,
            values: Mutex::default(),
            logs: Mutex::default(),
        })
    }

    fn workload(config: ItemConfig) -> Result<Box<dyn Workload>, WorkloadError> {
        Ok(Box::new(ItemWorkload::new(config)?))
    }
}

#[tokio::test]
async fn replica_without_its_old_keys_never_passes() {
    for seed in 0..36 {
        let rng = &mut ChaCha8Rng::seed_from_u64(seed);
        let replicas = rng.random_range(2..6);
        let is_log = seed % 3 > 0;
        let (old_keys, expected_exit) = [
            (OldKeys::Kept, 0),
            (OldKeys::Forgotten, 7),
            (OldKeys::Refused, 5),
            (OldKeys::Reversed, 7),
            (OldKeys::Repeated, 7),
            (OldKeys::MixedWithOtherLogs, 7),
        ][seed as usize / 3 % if is_log { 6 } else { 3 }];
        let system = json!({
            "kind": "known_registers", "nodes": replicas, "copies": replicas,
            "afflicted": rng.random_range(0..replicas), "old_keys": old_keys, "is_read_only": seed % 3 == 2,
        });
        let keys = rng.random_range(1..3);
        let (class, settings, check) = match is_log {
            false => (
                "register",
                json!({ "keys": keys, "operations_per_key": 15 }),
                "linearizable",
            ),
            true => ("put", json!({ "keys": keys + 1 }), "node-recovery"),
        };
        let load = json!({ class: settings, "rate": "60/s" });
        let scenario = json!({
            "version": 2, "name": "registers", "description": "Registers.", "seed": seed, "system": system, "load": [load],
            "steady_state": { "for": "3s", "timeout": "6s", "require": [format!("{class}.success >= 99%")] },
        });
        let dir = tempfile::tempdir().unwrap();
        let outcome = run_scenario(scenario.to_string(), dir.path()).await;
        assert_eq!(outcome.exit_code, expected_exit, "{system}: {:?}", outcome.reasons);
        let mut findings = outcome.results.as_ref().unwrap().findings.iter();
        let verdict = findings.find(|it| it.name == check).unwrap().verdict;
        assert_eq!(verdict == Verdict::Fail, expected_exit == 7, "{system}");
    }
}

#[tokio::test]
async fn final_reads_reach_a_former_primary_and_the_local_copy() {
    let (put, local) = (
        json!({ "keys": 2 }),
        json!({ "keys": 1, "operations_per_key": 15, "reads": "local" }),
    );
    for (class, settings, old_keys, expected_exit) in [
        ("put", &put, OldKeys::Kept, 0),
        ("put", &put, OldKeys::Forgotten, 7),
        ("put", &put, OldKeys::Refused, 0),
        ("register", &local, OldKeys::Kept, 0),
        ("register", &local, OldKeys::ForgottenLocally, 7),
    ] {
        let system = json!({
            "kind": "known_registers", "nodes": 3, "copies": 3, "afflicted": 0, "old_keys": old_keys,
            "is_read_only": false, "is_demoted": class == "put",
        });
        let scenario = json!({
            "version": 2, "name": "registers", "description": "Registers.", "seed": 1, "system": system,
            "load": [{ class: settings, "rate": "60/s" }], "expect": { "standby_nodes": ["n1"] },
            "steady_state": { "for": "4s", "timeout": "9s", "require": [format!("{class}.success >= 99%")] },
        });
        let dir = tempfile::tempdir().unwrap();
        let outcome = run_scenario(scenario.to_string(), dir.path()).await;
        assert_eq!(outcome.exit_code, expected_exit, "{system}: {:?}", outcome.reasons);
        let is_unchecked = outcome.summary.contains("the copy on n1 was not checked");
        assert_eq!(is_unchecked, old_keys == OldKeys::Refused, "{system}");
    }
}

#[tokio::test]
async fn registers_are_read_through_nodes_that_do_not_serve() {
    for (is_demoted, old_keys, expected_exit) in [
        (true, OldKeys::Forgotten, 7),
        (true, OldKeys::Refused, 0),
        (false, OldKeys::Forgotten, 7),
        (false, OldKeys::Refused, 0),
    ] {
        let system = json!({
            "kind": "known_registers", "nodes": 3, "copies": 3, "afflicted": 0, "old_keys": old_keys,
            "is_read_only": !is_demoted, "is_demoted": is_demoted,
        });
        let scenario = json!({
            "version": 2, "name": "registers", "description": "Registers.", "seed": 1, "system": system,
            "load": [{ "register": { "keys": 1, "operations_per_key": 90 }, "rate": "60/s" }],
            "expect": { "standby_nodes": ["n1"] },
            "steady_state": { "for": "4s", "timeout": "9s", "require": ["register.success >= 99%"] },
        });
        let dir = tempfile::tempdir().unwrap();
        let outcome = run_scenario(scenario.to_string(), dir.path()).await;
        assert_eq!(outcome.exit_code, expected_exit, "{system}: {:?}", outcome.reasons);
        let is_unchecked = outcome.summary.contains("the copy on n1 was not checked");
        assert!(expected_exit > 0 || is_unchecked == is_demoted, "{system}");
    }
}
