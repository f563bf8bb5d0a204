//! The register workload against a store in memory, of which one replica may come back without its older keys.

use std::{
    collections::BTreeMap,
    path::Path,
    sync::{Arc, Mutex},
    time::Duration,
};

use async_trait::async_trait;
use firedrill::{
    backend::{Backend, NodeSpec},
    base::{RunClock, lock},
    check::Verdict,
    history::{Class, RegisterCall, RegisterReply},
    register_system,
    scenario::{Findings, SystemEntry, SystemInfo, SystemSettings, Systems},
    system::{System, SystemError, WorkloadContext},
    target::Topology,
    workload::{
        Balancer, LoadSpec, ReadMode, Route, Workload,
        client::{AttemptResult, CallFailure, OpClient, RegisterRequest},
        items::{ItemConfig, ItemWorkload},
    },
};
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::sessions::run_scenario;

/// A key counts as old once it has not been written for this long. The load has replaced it by then.
const OLD_AFTER: Duration = Duration::from_secs(3);

/// What a replica does when it is asked for an old key.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
enum OldKeys {
    Kept,
    Forgotten,
    Refused,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
struct Settings {
    copies: usize,
    /// The index of the replica that `old_keys` applies to.
    afflicted: usize,
    old_keys: OldKeys,
}

struct Store {
    settings: Settings,
    balancer: Balancer,
    clock: RunClock,
    /// The value of each key, and when it was written.
    values: Mutex<BTreeMap<String, (u64, firedrill::base::Nanos)>>,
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
        self.balancer.pick(route).unwrap().succeeded();
        AttemptResult::ok((), None)
    }

    async fn register(&self, request: &RegisterRequest, route: &Route) -> AttemptResult<RegisterReply> {
        let pick = self.balancer.pick(route).unwrap();
        self.clock.sleep(Duration::from_millis(1)).await;
        let (mut values, now) = (lock(&self.values), self.clock.now());
        let stored = values.get(&request.key).copied();
        let is_old = pick.index == self.settings.afflicted && stored.is_some_and(|it| now.since(it.1) > OLD_AFTER);
        let reply = match (request.call, self.settings.old_keys) {
            (RegisterCall::Read, OldKeys::Forgotten) if is_old => RegisterReply::Value(None),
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
        loads: &[Class::Register],
        build: |spec, _, _| Ok(Box::new(InMemory(
            spec.kind.settings().expect("the plan has them"),
            Topology::default()
        ))),
        describe: |_| String::new(),
        node_main: None,
    }
);

struct InMemory(Settings, Topology);

#[async_trait]
impl System for InMemory {
    fn name(&self) -> &str {
        "main"
    }

    fn kind(&self) -> &'static str {
        "known_registers"
    }

    fn topology(&self) -> &Topology {
        &self.1
    }

    async fn layout(&mut self, _: &dyn Backend, _: &Path) -> Result<(), SystemError> {
        Ok(())
    }

    fn node_spec(&self, node: &str) -> Result<NodeSpec, SystemError> {
        Err(SystemError::Invalid(format!("{node} is not a process")))
    }

    fn workload(&self, loads: &[LoadSpec], context: WorkloadContext) -> Result<Box<dyn Workload>, SystemError> {
        let store = Store {
            settings: self.0.clone(),
            balancer: Balancer::new((1..=self.0.copies).map(|it| format!("n{it}"))),
            clock: context.clock,
            values: Mutex::default(),
        };
        Ok(Box::new(ItemWorkload::new(ItemConfig {
            system: self.name().to_owned(),
            number: context.number,
            loads: loads.to_vec(),
            client: Arc::new(store),
            labels: BTreeMap::new(),
            recorder: context.recorder,
            clock: context.clock,
            streams: context.streams,
        })?))
    }
}

#[tokio::test]
async fn replica_without_its_old_keys_never_passes() {
    for seed in 0..12 {
        let rng = &mut ChaCha8Rng::seed_from_u64(seed);
        let replicas = rng.random_range(2..6);
        let (old_keys, expected_exit) =
            [(OldKeys::Kept, 0), (OldKeys::Forgotten, 7), (OldKeys::Refused, 5)][seed as usize % 3];
        let system = json!({
            "kind": "known_registers", "nodes": replicas, "copies": replicas,
            "afflicted": rng.random_range(0..replicas), "old_keys": old_keys,
        });
        let load = json!({ "register": { "keys": rng.random_range(1..3), "operations_per_key": 15 }, "rate": "60/s" });
        let scenario = json!({
            "version": 2, "name": "registers", "description": "Registers.", "seed": seed, "system": system, "load": [load],
            "steady_state": { "for": "3s", "timeout": "6s", "require": ["register.success >= 99%"] },
        });
        let dir = tempfile::tempdir().unwrap();
        let outcome = run_scenario(scenario.to_string(), dir.path()).await;
        assert_eq!(outcome.exit_code, expected_exit, "{system}: {:?}", outcome.reasons);
        let mut findings = outcome.results.as_ref().unwrap().findings.iter();
        let verdict = findings.find(|it| it.name == "linearizable").unwrap().verdict;
        assert_eq!(verdict == Verdict::Fail, old_keys == OldKeys::Forgotten, "{system}");
    }
}
