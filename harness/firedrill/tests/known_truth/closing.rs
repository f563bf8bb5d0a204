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
    base::{Nanos, RunClock, lock},
    check::Verdict,
    history::{Class, ErrorCode, ReadItem, RegisterCall, RegisterReply},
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

/// Shortly after the steady state.
const FAILOVER: Nanos = Nanos::from_millis(4000);

/// What the afflicted node does with the afflicted key. Registers and requests have no key of that kind.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
enum Bug {
    None,
    Refuses,
    NeverAnswers,
    Drops,
    Doubles,
    /// A broker keeps the second copy until it is asked whether it has anything left.
    DoublesLater,
    /// Only its own copy has the write twice.
    DoublesInCopy,
    /// The broker never delivers the write, and never calls itself drained.
    HoldsBack,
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
    /// The same, but the other node takes over during the load.
    LeaderMovesEarly,
    /// No bug: the afflicted node has never taken a put.
    IsReadOnly,
    /// No bug: reads return the write only after 2 s.
    StoresLate,
    /// The first final read does not return the write yet, and later reads of that key fail.
    StoresLateAndFails,
    /// No bug of the system: the harness has no socket for the write.
    HasNoSocket,
    /// The load's puts all went to the afflicted node, which then refuses. It may be a former leader.
    RefusesAfterTakingAll,
    /// It files the write before all others.
    Prepends,
    /// It passes on the first write only after the second.
    Swaps,
    /// It drops every second write.
    DropsSecond,
    /// It acknowledges and drops the first write, and refuses the others.
    DropsThenRefuses,
    /// It refuses the write, but keeps it.
    RefusesButKeeps,
    /// Every node delivers all writes, but stores only four in five.
    AllStoreSome,
    /// It keeps the register to itself.
    SharesNothing,
    RefusesCompareAndSet,
    /// No bug: the system refuses items that are larger than those of the key's load.
    LimitsSize,
    /// No bug: the system handles one put at a time, in 100 ms.
    IsSlow,
    /// No bug: the broker delivers a message every 10 ms, and drops those that find 40 others waiting.
    HasShortQueue,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
struct Settings {
    members: usize,
    node: usize,
    key: usize,
    bug: Bug,
    is_broker: bool,
    allows_loss: bool,
    is_ordered: bool,
}

impl Settings {
    const fn guarantee(&self) -> Guarantee {
        Guarantee {
            allows_loss: self.allows_loss,
            order: if self.is_ordered { Order::Total } else { Order::Any },
            ..Guarantee::STRICTEST
        }
    }
}

/// A stored item, and the bug that applied to its write.
struct Entry {
    item: ReadItem,
    bug: Bug,
    written: Nanos,
}

struct Cluster {
    settings: Settings,
    balancer: Balancer,
    clock: RunClock,
    is_load_over: AtomicBool,
    sink: OnceLock<MessageSink>,
    rng: Mutex<ChaCha8Rng>,
    logs: Mutex<BTreeMap<String, Vec<Entry>>>,
    /// Each register's value, and the bug that applied to its write.
    registers: Mutex<BTreeMap<String, (u64, Bug)>>,
    /// When a slow system has handled the puts that it has got so far.
    busy_until: Mutex<Nanos>,
    /// The messages that the broker has yet to deliver.
    queued: Mutex<Vec<Put>>,
    /// The previous write of the afflicted key through the afflicted node.
    previous: Mutex<Option<Put>>,
    /// Whether a read has left out a write that is stored late.
    has_lagged: AtomicBool,
}

impl Cluster {
    /// Accepts or refuses an operation, and returns the bug that applies to it.
    async fn accept(&self, route: &Route, key: Option<usize>) -> Result<Bug, CallFailure> {
        let (own, is_over) = (&self.settings, self.is_load_over.load(Ordering::Relaxed));
        let afflicted = Route::pinned(own.node);
        let is_diverted = own.bug == Bug::RefusesAfterTakingAll && key.is_some() && !is_over;
        let pick = self
            .balancer
            .pick(if is_diverted { &afflicted } else { route })
            .unwrap();
        route.set_node(&self.balancer.names()[pick.index]);
        self.clock.sleep(Duration::from_millis(1)).await;
        let bug = match own.bug {
            Bug::LeaderMoves if key.is_some() && pick.index != usize::from(is_over) => Bug::Refuses,
            Bug::LeaderMovesEarly if key.is_some() && pick.index != usize::from(self.clock.now() > FAILOVER) => {
                Bug::Refuses
            }
            Bug::IsReadOnly if key.is_some() && pick.index == own.node => Bug::Refuses,
            Bug::AllDropSome if is_over && lock(&self.rng).random_ratio(1, 10) => Bug::Drops,
            _ if !is_over || key.is_some_and(|key| key != own.key) => Bug::None,
            Bug::AllRefuse => Bug::Refuses,
            bug if pick.index == own.node => bug,
            _ => Bug::None,
        };
        match bug {
            Bug::Refuses | Bug::RefusesAfterTakingAll => return Err(CallFailure::refused("refused")),
            Bug::DropsThenRefuses if lock(&self.previous).is_some() => return Err(CallFailure::refused("refused")),
            Bug::HasNoSocket => return Err(CallFailure::refused(ErrorCode::NoSocket.to_string())),
            Bug::NeverAnswers => std::future::pending().await,
            _ => pick.succeeded(),
        }
        Ok(bug)
    }

    /// Adds `work` to the queue of a slow system, and returns how long it takes until that work is done.
    fn enqueue(&self, work: Duration) -> Duration {
        let (mut busy_until, now) = (lock(&self.busy_until), self.clock.now());
        *busy_until = now.max(*busy_until).plus(work);
        busy_until.since(now)
    }

    fn write(&self, log: &str, put: &Put, bug: Bug) {
        if self.settings.is_broker {
            self.sink.wait()(log.to_owned(), &put.body, None);
        }
        let may_lose = self.settings.bug == Bug::AllStoreSome && self.is_load_over.load(Ordering::Relaxed);
        if may_lose && lock(&self.rng).random_ratio(1, 5) {
            return;
        }
        let mut logs = lock(&self.logs);
        let items = logs.entry(log.to_owned()).or_default();
        let item = ReadItem {
            position: 0,
            author: 0,
            item: Some(put.item),
            hash: payload::hash(&put.body),
        };
        let written = self.clock.now();
        items.insert(
            if bug == Bug::Prepends { 0 } else { items.len() },
            Entry { item, bug, written },
        );
    }
}

#[async_trait]
impl Consumer for Cluster {
    fn subscribe(&self, sink: MessageSink) {
        self.sink.get_or_init(|| sink);
    }

    async fn is_drained(&self) -> bool {
        let mut queued = lock(&self.queued);
        if self.settings.bug == Bug::DoublesLater {
            queued.drain(..).for_each(|put| self.write(&put.log, &put, Bug::None));
        }
        queued.is_empty() && *lock(&self.busy_until) <= self.clock.now()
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
        !self.0.settings.is_broker || self.0.settings.bug == Bug::AllStoreSome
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
        let (cluster, key) = (&self.0, put.log.split_once('-').unwrap().1.parse().unwrap());
        match cluster.settings.bug {
            Bug::LimitsSize if put.log.starts_with("l:0-") && put.body.len() > 1024 => {
                return AttemptResult::failed(CallFailure::rejected("too large"));
            }
            Bug::IsSlow => cluster.clock.sleep(cluster.enqueue(Duration::from_millis(100))).await,
            Bug::HasShortQueue => {
                let accepted = cluster.accept(route, Some(key)).await;
                if cluster.enqueue(Duration::ZERO) < Duration::from_millis(400) {
                    let (wait, cluster, put) = (
                        cluster.enqueue(Duration::from_millis(10)),
                        Arc::clone(cluster),
                        put.clone(),
                    );
                    tokio::spawn(async move {
                        cluster.clock.sleep(wait).await;
                        cluster.write(&put.log, &put, Bug::None);
                    });
                }
                return answer(accepted.map(|_| None));
            }
            _ => {}
        }
        answer(cluster.accept(route, Some(key)).await.and_then(|bug| {
            let is_paired = matches!(bug, Bug::Swaps | Bug::DropsSecond | Bug::DropsThenRefuses);
            let first = is_paired
                .then(|| lock(&cluster.previous).replace(put.clone()))
                .flatten();
            let is_written = match bug {
                Bug::Drops | Bug::HoldsBack | Bug::DropsThenRefuses => false,
                Bug::Swaps => first.is_some(),
                Bug::DropsSecond => first.is_none(),
                _ => true,
            };
            if is_written {
                cluster.write(&put.log, put, bug);
            }
            match bug {
                Bug::Swaps => first.iter().for_each(|first| cluster.write(&put.log, first, bug)),
                Bug::Doubles => cluster.write(&put.log, put, bug),
                Bug::DoublesLater | Bug::HoldsBack => lock(&cluster.queued).push(put.clone()),
                Bug::Misfiles => cluster.write(&format!("l:0-{}", usize::from(key == 0)), put, bug),
                Bug::RefusesButKeeps => return Err(CallFailure::refused("refused")),
                _ => {}
            }
            Ok(None)
        }))
    }

    async fn register(&self, request: &RegisterRequest, route: &Route) -> AttemptResult<RegisterReply> {
        let accepted = match request.call {
            // The bugs spare reads, so that the final reads do not show them.
            RegisterCall::Read => self.0.accept(route, Some(usize::MAX)).await,
            _ => self.0.accept(route, None).await,
        };
        let mut registers = lock(&self.0.registers);
        let is_afflicted =
            route.take_node().inspect(|node| route.set_node(node)) == Some(format!("n{}", self.0.settings.node + 1));
        let stored = registers
            .get(&request.key)
            .filter(|(_, bug)| *bug != Bug::SharesNothing || is_afflicted);
        let stored = stored.map(|(value, _)| *value);
        answer(accepted.and_then(|bug| match request.call {
            RegisterCall::Read => Ok(RegisterReply::Value(stored)),
            RegisterCall::CompareAndSet(..) if bug == Bug::RefusesCompareAndSet => Err(CallFailure::refused("refused")),
            RegisterCall::CompareAndSet(old, _) if stored != Some(old) => Ok(RegisterReply::Mismatch),
            RegisterCall::Write(new) | RegisterCall::CompareAndSet(_, new) => {
                registers.extend((bug != Bug::Drops).then(|| (request.key.clone(), (new, bug))));
                Ok(RegisterReply::Written)
            }
        }))
    }

    async fn read(&self, log: &str, _: Duration) -> AttemptResult<Vec<ReadItem>> {
        self.read_through(self.0.settings.members, log).await
    }

    async fn read_through(&self, node: usize, log: &str) -> AttemptResult<Vec<ReadItem>> {
        let (cluster, mut items) = (&self.0, Vec::new());
        let is_afflicted = node == cluster.settings.node;
        for entry in lock(&cluster.logs).get(log).into_iter().flatten() {
            let count = match entry.bug {
                Bug::KeepsNoCopy if is_afflicted => 0,
                Bug::DoublesInCopy if is_afflicted => 2,
                Bug::StoresLate if cluster.clock.now().since(entry.written) < Duration::from_secs(2) => 0,
                Bug::StoresLateAndFails if cluster.has_lagged.swap(true, Ordering::Relaxed) => {
                    return AttemptResult::failed(CallFailure::refused("unreadable"));
                }
                Bug::StoresLateAndFails => 0,
                _ => 1,
            };
            items.extend(std::iter::repeat_n(entry.item.clone(), count));
        }
        for (position, item) in (1..).zip(&mut items) {
            item.position = position;
        }
        AttemptResult::ok(items, None)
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
            busy_until: Mutex::default(),
            queued: Mutex::default(),
            previous: Mutex::default(),
            has_lagged: AtomicBool::new(false),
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

/// The right verdict, with a text that the summary must contain.
#[derive(Clone, Copy)]
enum Expected {
    Pass,
    Violation(&'static str),
    Inconclusive(&'static str),
}

/// What else the scenario says.
#[derive(Clone, Copy, PartialEq)]
enum Variant {
    Plain,
    AllowsLoss,
    /// The afflicted node is in `expect.standby_nodes`.
    Standby,
    /// Every node is, because any of them may have been the primary.
    AllStandbys,
    /// There are too many keys to check them all.
    ManyKeys,
}

/// The class of the load, the bug, the variant of the scenario, and the right verdict.
const KINDS: &[(&str, Bug, Variant, Expected)] = {
    use Expected::{Inconclusive, Pass, Violation};
    use Variant::{AllStandbys, AllowsLoss, ManyKeys, Plain, Standby};
    &[
        ("put", Bug::None, Plain, Pass),
        ("put", Bug::AllDropSome, AllowsLoss, Pass),
        ("put", Bug::LeaderMoves, Plain, Pass),
        ("put", Bug::LeaderMoves, ManyKeys, Pass),
        ("put", Bug::LeaderMovesEarly, Plain, Pass),
        ("put", Bug::IsReadOnly, Plain, Pass),
        ("put", Bug::StoresLate, Plain, Pass),
        ("put", Bug::LimitsSize, Plain, Pass),
        ("put", Bug::IsSlow, Plain, Pass),
        ("put", Bug::HasShortQueue, AllowsLoss, Pass),
        ("put", Bug::Refuses, Standby, Pass),
        ("put", Bug::LeaderMoves, AllStandbys, Pass),
        ("put", Bug::AllRefuse, AllStandbys, Violation("(refused)")),
        ("put", Bug::Prepends, Plain, Violation("stored out of order")),
        ("put", Bug::Swaps, Plain, Violation(" out of order")),
        ("put", Bug::DropsSecond, Plain, Violation("acknowledged but not")),
        ("put", Bug::Refuses, Plain, Violation("(refused)")),
        ("put", Bug::AllRefuse, Plain, Violation("(refused)")),
        ("put", Bug::NeverAnswers, Plain, Violation("(deadline)")),
        ("put", Bug::Drops, Plain, Violation("acknowledged but not")),
        ("put", Bug::Drops, AllowsLoss, Violation("acknowledged but not")),
        ("put", Bug::Drops, Standby, Violation("acknowledged but not")),
        ("put", Bug::DropsThenRefuses, Standby, Violation("acknowledged but not")),
        ("put", Bug::RefusesButKeeps, Standby, Violation("refused but")),
        ("put", Bug::AllStoreSome, AllowsLoss, Pass),
        ("put", Bug::Doubles, Plain, Violation(" twice")),
        ("put", Bug::DoublesLater, Plain, Violation("delivered twice")),
        ("put", Bug::DoublesInCopy, Plain, Violation("stored twice")),
        ("put", Bug::Misfiles, Plain, Violation("under another key")),
        ("put", Bug::KeepsNoCopy, Plain, Violation("lacks 1 messages")),
        ("put", Bug::HoldsBack, Plain, Inconclusive("1 pairs of a node")),
        ("put", Bug::HasNoSocket, Plain, Inconclusive("1 pairs of a node")),
        ("put", Bug::StoresLateAndFails, Plain, Inconclusive("could not be")),
        ("put", Bug::RefusesAfterTakingAll, Plain, Inconclusive("too few nodes")),
        ("register", Bug::None, Plain, Pass),
        ("register", Bug::Refuses, Plain, Violation("(refused)")),
        ("register", Bug::Drops, Plain, Violation("acknowledged but not stored")),
        ("register", Bug::SharesNothing, Plain, Violation("lacks it")),
        ("register", Bug::RefusesCompareAndSet, Plain, Violation("(refused)")),
        ("request", Bug::None, Plain, Pass),
        ("request", Bug::Refuses, Plain, Violation("(refused)")),
        ("request", Bug::AllRefuse, Plain, Violation("(refused)")),
    ]
};

#[tokio::test]
async fn each_node_must_take_each_kind_of_traffic_after_the_load() {
    let mut problems = Vec::new();
    for seed in 0..4 * KINDS.len() {
        let (class, bug, variant, expected) = KINDS[seed % KINDS.len()];
        let rng = &mut ChaCha8Rng::seed_from_u64(seed as u64);
        let members = match bug {
            Bug::LeaderMoves | Bug::LeaderMovesEarly => 2,
            Bug::IsReadOnly => 3,
            _ => rng.random_range(2..6),
        };
        let keys = if variant == Variant::ManyKeys {
            2100
        } else {
            rng.random_range(2..30)
        };
        let settings = Settings {
            members,
            node: rng.random_range(0..members),
            key: rng.random_range(0..keys),
            bug,
            is_broker: match bug {
                Bug::DoublesLater | Bug::HoldsBack | Bug::HasShortQueue | Bug::AllStoreSome => true,
                Bug::IsSlow
                | Bug::Prepends
                | Bug::KeepsNoCopy
                | Bug::DoublesInCopy
                | Bug::StoresLate
                | Bug::StoresLateAndFails => false,
                _ => class == "put" && (seed / KINDS.len()).is_multiple_of(2),
            },
            allows_loss: variant == Variant::AllowsLoss,
            is_ordered: match bug {
                Bug::Prepends | Bug::Swaps | Bug::DropsSecond | Bug::DropsThenRefuses => true,
                // The expected text counts the canaries.
                Bug::KeepsNoCopy => false,
                _ => seed / KINDS.len() >= 2,
            },
        };
        let (system, load) = system_and_load("main", class, keys, &settings);
        let mut loads = vec![load];
        match bug {
            Bug::IsSlow => (loads[0]["rate"], loads[0]["timeout"]) = ("8/s".into(), "1s".into()),
            Bug::LimitsSize => {
                loads.push(json!({ "system": "main", "put": { "keys": 2, "size": "4KiB" }, "rate": "9/s" }))
            }
            _ => {}
        }
        let is_standby =
            |node: &usize| variant == Variant::AllStandbys || (variant == Variant::Standby && *node == settings.node);
        let expect = json!({
            "slo": Vec::from_iter(settings.allows_loss.then_some("put.lost < 10000")),
            "standby_nodes": Vec::from_iter((0..members).filter(is_standby).map(|node| format!("n{}", node + 1))),
        });
        let dir = tempfile::tempdir().unwrap();
        let outcome = run_scenario(scenario(class, &json!({ "main": system }), &loads, &expect), dir.path()).await;
        let mut findings = outcome.results.as_ref().unwrap().findings.iter();
        let verdict = findings.find(|it| it.name == "node-recovery").unwrap().verdict;
        let says = |text: &str| outcome.summary.to_lowercase().contains(text);
        let is_right = match expected {
            Expected::Pass => outcome.exit_code == 0,
            Expected::Violation(text) => verdict == Verdict::Fail && says(text) && says("degraded"),
            Expected::Inconclusive(text) => outcome.exit_code == 5 && says(text),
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
        is_ordered: false,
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
