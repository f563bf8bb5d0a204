//! The check after a `put`, `register` or `request` load, against a cluster in memory.
//!
//! Each bug begins when the load has ended, like one that the load's last operations happen to miss.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use firedrill::{
    base::{RunClock, lock},
    check::Verdict,
    history::{Class, ReadItem, RegisterCall, RegisterReply},
    register_system,
    scenario::{Findings, SystemEntry, SystemInfo, SystemSettings, Systems},
    workload::{
        Balancer, ReadMode, Route, Workload, WorkloadError,
        client::{AttemptResult, CallFailure, Consumer, MessageSink, OpClient, Put, RegisterRequest},
        items::{ItemConfig, ItemWorkload},
        payload,
    },
};
use firedrill_core::plan::{Guarantee, Order};
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::in_memory::{InMemory, Model, run_scenario};

/// What the afflicted node does with the afflicted key. Registers and requests have no key of that kind.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
enum Bug {
    None,
    Refuses,
    NeverAnswers,
    Drops,
    Doubles,
    /// It also files the write under another key.
    Misfiles,
    /// Only its own copy lacks the write.
    KeepsNoCopy,
    /// Every node refuses the key.
    AllRefuse,
    /// Every node drops a tenth of all writes.
    AllDropSome,
    /// No bug: only the leader takes puts. After the load, another node takes over.
    LeaderMoves,
    /// No bug: the afflicted node has never taken a put.
    IsReadOnly,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
struct Settings {
    members: usize,
    node: usize,
    key: usize,
    bug: Bug,
    is_broker: bool,
    allows_loss: bool,
}

impl Settings {
    const fn guarantee(&self) -> Guarantee {
        Guarantee {
            allows_loss: self.allows_loss,
            order: Order::Any,
            ..Guarantee::STRICTEST
        }
    }
}

/// An item, and the node whose copy lacks it.
type Entry = (ReadItem, Option<usize>);

struct Cluster {
    settings: Settings,
    balancer: Balancer,
    clock: RunClock,
    is_load_over: AtomicBool,
    sink: OnceLock<MessageSink>,
    rng: Mutex<ChaCha8Rng>,
    logs: Mutex<BTreeMap<String, Vec<Entry>>>,
    registers: Mutex<BTreeMap<String, u64>>,
}

impl Cluster {
    /// Accepts or refuses an operation, and returns the bug that applies to it.
    async fn accept(&self, route: &Route, key: Option<usize>) -> Result<Bug, CallFailure> {
        let (pick, own) = (self.balancer.pick(route).unwrap(), &self.settings);
        self.clock.sleep(Duration::from_millis(1)).await;
        let is_over = self.is_load_over.load(Ordering::Relaxed);
        let bug = match own.bug {
            Bug::LeaderMoves if key.is_some() && pick.index != usize::from(is_over) => Bug::Refuses,
            Bug::IsReadOnly if key.is_some() && pick.index == own.node => Bug::Refuses,
            Bug::AllDropSome if is_over && lock(&self.rng).random_ratio(1, 10) => Bug::Drops,
            _ if !is_over || key.is_some_and(|key| key != own.key) => Bug::None,
            Bug::AllRefuse => Bug::Refuses,
            bug if pick.index == own.node => bug,
            _ => Bug::None,
        };
        match bug {
            Bug::Refuses => return Err(CallFailure::refused("refused")),
            Bug::NeverAnswers => std::future::pending().await,
            _ => pick.succeeded(),
        }
        Ok(bug)
    }

    fn write(&self, log: &str, put: &Put, lacked_by: Option<usize>) {
        if self.settings.is_broker {
            return self.sink.wait()(log.to_owned(), &put.body, None);
        }
        let mut logs = lock(&self.logs);
        let items = logs.entry(log.to_owned()).or_default();
        let item = ReadItem {
            position: items.len() as u64 + 1,
            author: 0,
            item: Some(put.item),
            hash: payload::hash(&put.body),
        };
        items.push((item, lacked_by));
    }
}

#[async_trait]
impl Consumer for Cluster {
    fn subscribe(&self, sink: MessageSink) {
        self.sink.get_or_init(|| sink);
    }

    async fn is_drained(&self) -> bool {
        true
    }
}

struct Client(Arc<Cluster>);

const fn answer<T>(result: Result<T, CallFailure>) -> AttemptResult<T> {
    AttemptResult {
        result,
        answered_by: None,
    }
}

#[async_trait]
impl OpClient for Client {
    fn balancer(&self) -> Option<&Balancer> {
        Some(&self.0.balancer)
    }

    fn guarantee(&self) -> Guarantee {
        self.0.settings.guarantee()
    }

    fn close_connections(&self) {
        self.0.is_load_over.store(true, Ordering::Relaxed);
    }

    fn consumer(&self) -> Option<Arc<dyn Consumer>> {
        self.0.settings.is_broker.then(|| Arc::clone(&self.0) as _)
    }

    fn reads(&self) -> bool {
        !self.0.settings.is_broker
    }

    fn reads_through_nodes(&self) -> bool {
        self.reads()
    }

    fn enable_registers(&self, _: &[ReadMode]) -> Result<(), String> {
        Ok(())
    }

    async fn request(&self, route: &Route) -> AttemptResult<()> {
        answer(self.0.accept(route, None).await.map(drop))
    }

    async fn put(&self, put: &Put, route: &Route) -> AttemptResult<Option<u64>> {
        let (cluster, key) = (&self.0, put.log.strip_prefix("l:0-").unwrap().parse().unwrap());
        answer(cluster.accept(route, Some(key)).await.map(|bug| {
            if bug != Bug::Drops {
                cluster.write(
                    &put.log,
                    put,
                    (bug == Bug::KeepsNoCopy).then_some(cluster.settings.node),
                );
            }
            match bug {
                Bug::Doubles => cluster.write(&put.log, put, None),
                Bug::Misfiles => cluster.write(&format!("l:0-{}", usize::from(key == 0)), put, None),
                _ => {}
            }
            None
        }))
    }

    async fn register(&self, request: &RegisterRequest, route: &Route) -> AttemptResult<RegisterReply> {
        let accepted = match request.call {
            // The bugs spare reads, so that the final reads do not show them.
            RegisterCall::Read => self.0.accept(route, Some(usize::MAX)).await,
            _ => self.0.accept(route, None).await,
        };
        let mut registers = lock(&self.0.registers);
        let stored = registers.get(&request.key).copied();
        answer(accepted.map(|bug| match request.call {
            RegisterCall::Read => RegisterReply::Value(stored),
            RegisterCall::CompareAndSet(old, _) if stored != Some(old) => RegisterReply::Mismatch,
            RegisterCall::Write(new) | RegisterCall::CompareAndSet(_, new) => {
                registers.extend((bug != Bug::Drops).then(|| (request.key.clone(), new)));
                RegisterReply::Written
            }
        }))
    }

    async fn read(&self, log: &str, _: Duration) -> AttemptResult<Vec<ReadItem>> {
        self.read_through(self.0.settings.members, log).await
    }

    async fn read_through(&self, node: usize, log: &str) -> AttemptResult<Vec<ReadItem>> {
        let mut items = lock(&self.0.logs).get(log).cloned().unwrap_or_default();
        items.retain(|(_, lacked_by)| *lacked_by != Some(node));
        AttemptResult::ok(items.into_iter().map(|(item, _)| item).collect(), None)
    }

    async fn fence(&self, _: Duration) -> AttemptResult<()> {
        AttemptResult::ok((), None)
    }
}

impl SystemSettings for Settings {
    fn validate(&self, _: &SystemEntry, _: &Systems<'_>, _: &str, _: &mut Findings<'_>) {}

    fn plan(&self, _: &str, _: &SystemEntry, _: &Systems<'_>) -> serde_json::Result<Value> {
        let mut plan = serde_json::to_value(self)?;
        plan["driver"] = json!({ "guarantee": self.guarantee() });
        Ok(plan)
    }

    fn has_consumer(&self) -> bool {
        self.is_broker
    }
}

register_system!(
    Settings,
    SystemInfo {
        name: "known_closing",
        description: "a cluster in memory",
        loads: &[Class::Put, Class::Register, Class::Request],
        build: |spec, _, _| Ok(InMemory::<Settings>::boxed(spec)),
        describe: |_| String::new(),
        node_main: None,
    }
);

impl Model for Settings {
    const KIND: &'static str = "known_closing";

    fn client(&self, clock: RunClock) -> Arc<dyn OpClient> {
        Arc::new(Client(Arc::new(Cluster {
            settings: self.clone(),
            balancer: Balancer::new((1..=self.members).map(|it| format!("n{it}"))),
            clock,
            is_load_over: AtomicBool::new(false),
            sink: OnceLock::new(),
            rng: Mutex::new(ChaCha8Rng::seed_from_u64(0)),
            logs: Mutex::default(),
            registers: Mutex::default(),
        })))
    }

    fn workload(config: ItemConfig) -> Result<Box<dyn Workload>, WorkloadError> {
        Ok(Box::new(ItemWorkload::new(config)?))
    }
}

/// Returns a system and its load, both for the system called `name`.
fn system_and_load(name: &str, class: &str, keys: usize, settings: &Settings) -> (Value, Value) {
    let mut system = serde_json::to_value(settings).unwrap();
    (system["kind"], system["nodes"]) = (Settings::KIND.into(), settings.members.into());
    let own = if class == "put" {
        json!({ "keys": keys })
    } else {
        json!({})
    };
    (system, json!({ "system": name, class: own, "rate": "60/s" }))
}

fn scenario(class: &str, systems: &Value, loads: &[Value], expect: &Value) -> String {
    let scenario = json!({
        "version": 2, "name": "closing", "description": "Closing.", "seed": 1, "systems": systems, "load": loads,
        "steady_state": { "for": "3s", "timeout": "9s", "require": [format!("{class}.success >= 99%")] }, "expect": expect,
    });
    scenario.to_string()
}

#[tokio::test]
async fn each_node_must_take_each_kind_of_traffic_after_the_load() {
    // The class, the bug, whether the guarantee allows loss, and the text of the violation.
    let kinds = [
        ("put", Bug::None, false, None),
        ("put", Bug::AllDropSome, true, None),
        ("put", Bug::LeaderMoves, false, None),
        ("put", Bug::IsReadOnly, false, None),
        ("put", Bug::Refuses, false, Some("(refused)")),
        ("put", Bug::AllRefuse, false, Some("(refused)")),
        ("put", Bug::NeverAnswers, false, Some("(deadline)")),
        ("put", Bug::Drops, false, Some("acknowledged but not")),
        ("put", Bug::Drops, true, Some("acknowledged but not")),
        ("put", Bug::Doubles, false, Some(" twice")),
        ("put", Bug::Misfiles, false, Some("under another key")),
        ("put", Bug::KeepsNoCopy, false, Some("lacks 1 messages")),
        ("register", Bug::None, false, None),
        ("register", Bug::Refuses, false, Some("(refused)")),
        ("register", Bug::Drops, false, Some("acknowledged but not stored")),
        ("request", Bug::None, false, None),
        ("request", Bug::Refuses, false, Some("(refused)")),
        ("request", Bug::AllRefuse, false, Some("(refused)")),
    ];
    let mut problems = Vec::new();
    for seed in 0..4 * kinds.len() {
        let (class, bug, allows_loss, violation) = kinds[seed % kinds.len()];
        let rng = &mut ChaCha8Rng::seed_from_u64(seed as u64);
        let members = match bug {
            Bug::LeaderMoves => 2,
            Bug::IsReadOnly => 3,
            _ => rng.random_range(2..6),
        };
        let keys = rng.random_range(2..30);
        let settings = Settings {
            members,
            node: rng.random_range(0..members),
            key: rng.random_range(0..keys),
            bug,
            is_broker: class == "put" && bug != Bug::KeepsNoCopy && (seed / kinds.len()).is_multiple_of(2),
            allows_loss,
        };
        let (system, load) = system_and_load("main", class, keys, &settings);
        let expect = json!({ "slo": Vec::from_iter(allows_loss.then_some("put.lost < 10000")) });
        let dir = tempfile::tempdir().unwrap();
        let outcome = run_scenario(
            scenario(class, &json!({ "main": system }), &[load], &expect),
            dir.path(),
        )
        .await;
        let mut findings = outcome.results.as_ref().unwrap().findings.iter();
        let verdict = findings.find(|it| it.name == "node-recovery").unwrap().verdict;
        let is_right = match violation {
            Some(text) => {
                verdict == Verdict::Fail
                    && outcome.summary.contains(text)
                    && outcome.summary.to_lowercase().contains("degraded")
            }
            None => outcome.exit_code == 0,
        };
        problems.extend((!is_right).then(|| format!("{class} {settings:?}: {:?}", outcome.reasons)));
    }
    assert!(problems.is_empty(), "{problems:#?}");
}

#[tokio::test]
async fn standby_of_one_system_excuses_no_node_of_another() {
    let settings = |bug| Settings {
        members: 3,
        node: 1,
        key: 0,
        bug,
        is_broker: false,
        allows_loss: false,
    };
    let (db, db_load) = system_and_load("db", "request", 0, &settings(Bug::None));
    let (app, app_load) = system_and_load("app", "request", 0, &settings(Bug::Refuses));
    let (systems, loads) = (json!({ "db": db, "app": app }), [db_load, app_load]);
    let with_standby = |node: &str| scenario("request", &systems, &loads, &json!({ "standby_nodes": [node] }));
    for (standby, expected_exit) in [("db/n2", 7), ("app/n2", 0)] {
        let dir = tempfile::tempdir().unwrap();
        let outcome = run_scenario(with_standby(standby), dir.path()).await;
        assert_eq!(outcome.exit_code, expected_exit, "{standby}: {:?}", outcome.reasons);
    }
    let error = firedrill::scenario::read("s.yaml", &with_standby("n2")).unwrap_err();
    assert!(error.to_string().contains("write one of: app/n2, db/n2"), "{error}");
}
