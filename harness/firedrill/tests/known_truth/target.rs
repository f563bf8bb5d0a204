//! A system that follows a [`Script`], with the fault and the backend that let the controller run it in virtual time.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::{Arc, Mutex, OnceLock},
    time::Duration,
};

use async_trait::async_trait;
use firedrill::{
    backend::{
        Backend, BackendError, BackendInfo, CleanupReport, NodeKind, NodeSignal, NodeSpec, SignalEvidence, Started,
        TearDownReport, register_backend,
    },
    base::{Nanos, RunClock, lock},
    fault::{
        BoxError, FaultContext, FaultGroup, FaultKind, FaultKindInfo, Footprint, ResolveContext, ResolvedFault,
        SpecError, Toggle, register_fault,
    },
    history::{Class, NodeStatus, ProcessEvent, ReadItem, RegisterCall, RegisterReply},
    register_system,
    scenario::{Findings, SystemEntry, SystemInfo, SystemSettings, Systems},
    system::{System, SystemError, WorkloadContext},
    target::{Topology, TopologyNode},
    workload::{
        Balancer, LoadSpec, NoopWorkload, ReadMode, Route, Workload,
        client::{AttemptResult, CallFailure, Consumer, MessageSink, OpClient, Put, RegisterRequest},
        items::{ItemConfig, ItemWorkload},
        payload,
    },
};
use rand::{SeedableRng as _, seq::SliceRandom as _};
use rand_chacha::ChaCha8Rng;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::sync::broadcast;

use crate::{
    election::{self, GROUP, REPLICAS},
    script::{Effect, Kind, Log, SERVICE, Scope, Script, Served},
};

/// When a broker's consumer is ready, in milliseconds since the start of the run.
const SUBSCRIBED: f64 = 250.0;

/// The targets of the runs in progress, by the number in their scenario.
pub(crate) static TARGETS: Mutex<BTreeMap<u64, Arc<Target>>> = Mutex::new(BTreeMap::new());

pub(crate) struct Target {
    script: Script,
    balancer: Balancer,
    clock: OnceLock<RunClock>,
    sink: OnceLock<MessageSink>,
    state: Mutex<State>,
}

struct State {
    log: Log,
    stored: BTreeMap<String, Vec<ReadItem>>,
    registers: BTreeMap<String, u64>,
    is_load_over: bool,
    undelivered: usize,
    /// When the last message of the backlog is delivered.
    backlog_until: f64,
    /// Which of the next operations fail, if only some do.
    failures: Vec<bool>,
    rng: ChaCha8Rng,
}

impl Target {
    pub(crate) fn new(script: &Script) -> Self {
        Self {
            script: script.clone(),
            balancer: Balancer::new((0..script.nodes).map(|node| node.to_string())),
            clock: OnceLock::new(),
            sink: OnceLock::new(),
            state: Mutex::new(State {
                log: Log::default(),
                stored: BTreeMap::new(),
                registers: BTreeMap::new(),
                is_load_over: false,
                undelivered: 0,
                backlog_until: 0.0,
                failures: Vec::new(),
                rng: ChaCha8Rng::seed_from_u64(script.seed),
            }),
        }
    }

    pub(crate) fn log(&self) -> Log {
        lock(&self.state).log.clone()
    }

    fn topology(&self) -> Topology {
        let mut topology = Topology::default();
        if self.script.has_replicas() {
            let names = REPLICAS.map(str::to_owned);
            let zone = String::new;
            topology.nodes = names.clone().map(|name| TopologyNode { name, zone: zone() }).into();
            topology.groups.insert(GROUP.to_owned(), names.into());
        }
        topology
    }

    /// Starts the script's fault with this index, and its stall of the harness.
    fn inject(self: &Arc<Self>, index: usize) {
        lock(&self.state).log.injected.push(self.now());
        self.stall(self.script.faults[index].stall);
    }

    /// Stalls the harness after a time and for a length, if they are given.
    fn stall(self: &Arc<Self>, stall: Option<(f64, f64)>) {
        let (target, now) = (Arc::clone(self), self.now());
        if let Some((after, length)) = stall {
            tokio::spawn(async move {
                target.sleep_until(now + after).await;
                let length = Duration::from_secs_f64(length / 1e3);
                target.clock.wait().simulate_stall(length).await;
            });
        }
    }

    fn now(&self) -> f64 {
        self.clock.wait().now().as_millis_f64()
    }

    async fn sleep_until(&self, ms: f64) {
        let at = Nanos::from_duration(Duration::from_secs_f64(ms / 1e3));
        self.clock.wait().sleep_until(at).await;
    }

    /// Returns when an operation that arrives `now` gets through a stage, or the effect that stops it.
    fn pass(&self, now: f64, on_delivery: bool, Served { key, node, .. }: Served) -> Result<f64, Effect> {
        let served = now + self.script.service;
        let state = &mut *lock(&self.state);
        let latest = state.log.injected.len().checked_sub(1);
        let Some((fault, injected)) = latest.map(|it| (&self.script.faults[it], state.log.injected[it])) else {
            return Ok(served);
        };
        let served = served + self.script.slowdown;
        let in_scope = match fault.scope {
            Scope::All => true,
            Scope::Load => key.is_some(),
            Scope::Key(own) => key == Some(own),
            Scope::Range(end) => key.is_some_and(|key| key < end),
            Scope::Node(own) => node == own,
        };
        if !in_scope || fault.on_delivery != on_delivery {
            return Ok(served);
        }
        let mut windows = fault.windows.iter().map(|(from, to)| injected + from..injected + to);
        match (fault.effect, windows.find(|window| window.contains(&now))) {
            (Effect::Backlog(interval), window) if window.is_some() || now < state.backlog_until => {
                let free = state.backlog_until + interval;
                state.backlog_until = window.map_or(free, |it| it.end.max(free));
                Ok(state.backlog_until)
            }
            (_, None) | (Effect::Nothing, _) => Ok(served),
            (Effect::Hold, Some(window)) => Ok(window.end.max(served)),
            (Effect::Delay(delay), _) => Ok(now + delay),
            (Effect::Errors(of_ten), _) => {
                if state.failures.is_empty() {
                    state.failures.extend((0..10).map(|it| it < of_ten));
                    state.failures.shuffle(&mut state.rng);
                }
                match state.failures.pop() {
                    Some(true) => Err(Effect::Refuse),
                    _ => Ok(served),
                }
            }
            (effect, _) => Err(effect),
        }
    }

    async fn serve(
        self: &Arc<Self>,
        put: Option<&Put>,
        register: Option<&RegisterRequest>,
        route: &Route,
    ) -> AttemptResult<RegisterReply> {
        let pick = self.balancer.pick(route).expect("there is a node");
        let name = route.take_node().expect("the balancer sets it");
        route.set_node(&name);
        let mut served = Served {
            arrived: self.now(),
            key: put.and_then(|put| put.log.strip_prefix("l:0-")?.parse().ok()),
            node: name.parse().expect("a node's name is its number"),
            acknowledged: None,
            is_lost: false,
            delivered: None,
        };
        // Without a put, a store or broker sees only health checks.
        let entry = (put.is_some() || register.is_some() || self.script.kind == Kind::Server).then(|| {
            let all = &mut lock(&self.state).log.served;
            all.push(served);
            all.len() - 1
        });
        let passed = self.pass(served.arrived, false, served);
        match passed {
            Ok(at) => self.sleep_until(at).await,
            Err(Effect::Lose) => {
                let is_read_of_data = |it: &RegisterRequest| {
                    it.call == RegisterCall::Read && lock(&self.state).registers.contains_key(&it.key)
                };
                served.is_lost = put.is_some() || register.is_some_and(is_read_of_data);
            }
            Err(_) => return AttemptResult::failed(CallFailure::refused("refused")),
        }
        served.acknowledged = Some(self.now());
        match put {
            // A broker rightly drops what is published before its consumer has subscribed.
            Some(_) if self.script.kind == Kind::Broker && served.arrived < SUBSCRIBED => {}
            Some(put) if self.script.kind == Kind::Broker => {
                // Not the clock's time, because a stall of the harness must not delay the target.
                served.delivered = self.pass(passed.unwrap_or(served.arrived), true, served).ok();
                served.is_lost = served.delivered.is_none();
                served.delivered.inspect(|at| self.deliver(put.clone(), *at));
            }
            Some(put) if !served.is_lost => self.store(put),
            _ => {}
        }
        entry.inspect(|entry| lock(&self.state).log.served[*entry] = served);
        pick.succeeded();
        let reply = register.filter(|_| !served.is_lost).map(|it| self.apply(it));
        AttemptResult::ok(reply.unwrap_or(RegisterReply::Value(None)), Some(name))
    }

    fn apply(&self, RegisterRequest { key, call, .. }: &RegisterRequest) -> RegisterReply {
        let registers = &mut lock(&self.state).registers;
        match *call {
            RegisterCall::Read => RegisterReply::Value(registers.get(key).copied()),
            RegisterCall::CompareAndSet(old, _) if registers.get(key) != Some(&old) => RegisterReply::Mismatch,
            RegisterCall::Write(new) | RegisterCall::CompareAndSet(_, new) => {
                registers.insert(key.clone(), new);
                RegisterReply::Written
            }
        }
    }

    fn store(&self, put: &Put) {
        let mut state = lock(&self.state);
        let items = state.stored.entry(put.log.clone()).or_default();
        items.push(ReadItem {
            position: items.len() as u64 + 1,
            author: 0,
            item: Some(put.item),
            hash: payload::hash(&put.body),
        });
    }

    fn deliver(self: &Arc<Self>, put: Put, at: f64) {
        lock(&self.state).undelivered += 1;
        let target = Arc::clone(self);
        tokio::spawn(async move {
            target.sleep_until(at).await;
            target.sink.wait()(put.log, &put.body, None);
            lock(&target.state).undelivered -= 1;
        });
    }
}

#[async_trait]
impl Consumer for Target {
    fn subscribe(&self, sink: MessageSink) {
        self.sink.get_or_init(|| sink);
    }

    async fn is_drained(&self) -> bool {
        lock(&self.state).undelivered == 0
    }
}

struct Client(Arc<Target>);

#[async_trait]
impl OpClient for Client {
    fn balancer(&self) -> Option<&Balancer> {
        Some(&self.0.balancer)
    }

    /// The script and its log cover only the load. `closing.rs` tests the checks that follow.
    fn close_connections(&self) {
        lock(&self.0.state).is_load_over = true;
    }

    fn reads(&self) -> bool {
        self.0.script.kind == Kind::Store
    }

    fn consumer(&self) -> Option<Arc<dyn Consumer>> {
        (self.0.script.kind == Kind::Broker).then(|| Arc::clone(&self.0) as _)
    }

    async fn put(&self, put: &Put, route: &Route) -> AttemptResult<Option<u64>> {
        if lock(&self.0.state).is_load_over {
            match self.0.script.kind {
                Kind::Broker => self.0.deliver(put.clone(), self.0.now()),
                _ => self.0.store(put),
            }
            return AttemptResult::ok(None, None);
        }
        self.0.serve(Some(put), None, route).await.map(|_| None)
    }

    async fn request(&self, route: &Route) -> AttemptResult<()> {
        if lock(&self.0.state).is_load_over {
            return AttemptResult::ok((), None);
        }
        self.0.serve(None, None, route).await.map(drop)
    }

    fn enable_registers(&self, _: &[ReadMode]) -> Result<(), String> {
        Ok(())
    }

    async fn register(&self, request: &RegisterRequest, route: &Route) -> AttemptResult<RegisterReply> {
        if lock(&self.0.state).is_load_over {
            return AttemptResult::ok(self.0.apply(request), None);
        }
        self.0.serve(None, Some(request), route).await
    }

    async fn fence(&self, _: Duration) -> AttemptResult<()> {
        AttemptResult::ok((), None)
    }

    async fn read(&self, log: &str, _: Duration) -> AttemptResult<Vec<ReadItem>> {
        AttemptResult::ok(lock(&self.0.state).stored.get(log).cloned().unwrap_or_default(), None)
    }
}

#[derive(Debug, Deserialize, JsonSchema)]
struct Settings {
    target: u64,
}

impl SystemSettings for Settings {
    fn validate(&self, _: &SystemEntry, _: &Systems<'_>, _: &str, _: &mut Findings<'_>) {}

    fn plan(&self, _: &str, _: &SystemEntry, _: &Systems<'_>) -> serde_json::Result<Value> {
        let guarantee = json!({ "allows_loss": false, "allows_duplicates": false, "order": "any" });
        Ok(json!({ "target": self.target, "driver": { "guarantee": guarantee } }))
    }

    fn has_consumer(&self) -> bool {
        lock(&TARGETS)[&self.target].script.kind == Kind::Broker
    }
}

register_system!(
    Settings,
    SystemInfo {
        name: "known_truth",
        description: "follows a generated script",
        loads: &[Class::Put, Class::Register, Class::Request],
        build: |spec, _, _| {
            let settings: Settings = spec.kind.settings().expect("the plan has them");
            let target = Arc::clone(&lock(&TARGETS)[&settings.target]);
            let has_replicas = target.script.on_dependency == (spec.name == "db");
            let topology = if has_replicas {
                target.topology()
            } else {
                Topology::default()
            };
            Ok(Box::new(Scripted(target, topology, spec.name.clone())))
        },
        describe: |_| String::new(),
        node_main: None,
    }
);

struct Scripted(Arc<Target>, Topology, String);

#[async_trait]
impl System for Scripted {
    fn name(&self) -> &str {
        &self.2
    }

    fn kind(&self) -> &'static str {
        "known_truth"
    }

    fn topology(&self) -> &Topology {
        &self.1
    }

    /// The replicas are no processes, so the controller has none to start.
    fn current_topology(&self) -> Topology {
        Topology::default()
    }

    async fn observe(&self, node: &str) -> Option<NodeStatus> {
        let (target, replica) = (&self.0, REPLICAS.iter().position(|it| *it == node)?);
        // The first poll can come before the workload has set the clock.
        target.clock.get()?;
        target.sleep_until(target.now() + SERVICE / 2.0).await;
        let status = election::status(&target.script, &lock(&target.state).log, replica, target.now());
        target.sleep_until(target.now() + SERVICE).await;
        status
    }

    async fn layout(&mut self, _: &dyn Backend, _: &Path) -> Result<(), SystemError> {
        Ok(())
    }

    fn node_spec(&self, node: &str) -> Result<NodeSpec, SystemError> {
        Err(SystemError::Invalid(format!("{node} is not a process")))
    }

    fn workload(&self, loads: &[LoadSpec], context: WorkloadContext) -> Result<Box<dyn Workload>, SystemError> {
        self.0.clock.get_or_init(|| context.clock);
        if loads.is_empty() {
            return Ok(Box::new(NoopWorkload(context.clock)));
        }
        self.0.stall(self.0.script.steady_stall);
        Ok(Box::new(ItemWorkload::new(ItemConfig {
            system: self.name().to_owned(),
            number: context.number,
            loads: loads.to_vec(),
            client: Arc::new(Client(Arc::clone(&self.0))),
            labels: BTreeMap::new(),
            recorder: context.recorder,
            clock: context.clock,
            streams: context.streams,
        })?))
    }
}

/// Starts the script's next fault. The parameter is its index.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
struct Misbehave(usize);

register_fault!(Misbehave);

impl FaultKind for Misbehave {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "misbehave",
        group: FaultGroup::Dependency,
        summary: "starts a fault of the script",
        evidence: "the target's log",
        example: "misbehave: 0",
        needs: &[],
        heals: true,
    };

    fn resolve(&self, _: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        Ok(ResolvedFault::new(
            self.clone(),
            // Faults with the same target could not overlap.
            Footprint::of(vec![format!("script-{}", self.0)]),
        ))
    }
}

#[async_trait]
impl Toggle for Misbehave {
    async fn set(&self, context: &FaultContext, active: bool) -> Result<String, BoxError> {
        let Scripted(target, ..) = context.system().downcast_ref().ok_or("not a scripted system")?;
        match active {
            true => target.inject(self.0),
            false => lock(&target.state).log.healed.push(target.now()),
        }
        Ok(String::new())
    }

    async fn verify(&self, context: &FaultContext, _: bool) -> Result<String, BoxError> {
        let Scripted(target, ..) = context.system().downcast_ref().ok_or("not a scripted system")?;
        match lock(&target.state).log.injected.len() > self.0 {
            true => Ok("the target has begun this fault".to_owned()),
            false => Err("the target follows an earlier fault".into()),
        }
    }
}

/// A backend without processes or links. It makes the controller use virtual time.
struct InMemory(broadcast::Sender<ProcessEvent>);

register_backend!(BackendInfo {
    name: "memory",
    description: "runs a scripted system in virtual time",
    capabilities: &[],
    missing: |_| None,
    missing_for_links: || None,
    start: |_| Box::pin(async { Ok(Arc::new(InMemory(broadcast::Sender::new(1))) as Arc<dyn Backend>) }),
    disks: false,
    nodes: NodeKind::Simulated {
        systems: &["known_truth", "known_sessions", "known_registers", "known_closing"]
    },
    clean_up_run: |_, _, _| Box::pin(async { CleanupReport::default() }),
});

#[async_trait]
impl Backend for InMemory {
    fn name(&self) -> &'static str {
        "memory"
    }
    fn running(&self) -> BTreeSet<String> {
        BTreeSet::new()
    }
    fn process_events(&self) -> broadcast::Receiver<ProcessEvent> {
        self.0.subscribe()
    }
    async fn tear_down(&self) -> Result<TearDownReport, BackendError> {
        Ok(TearDownReport::default())
    }
    async fn start(&self, _: &NodeSpec) -> Result<Started, BackendError> {
        Err(BackendError::Limit("there are no processes".to_owned()))
    }
    async fn signal(&self, _: &[String], _: NodeSignal) -> Result<Vec<SignalEvidence>, BackendError> {
        Err(BackendError::Limit("there are no processes".to_owned()))
    }
}
