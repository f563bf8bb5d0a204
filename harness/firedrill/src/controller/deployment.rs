//! One system under test with its backend, fault engine, workload and status pollers.

use std::{
    path::PathBuf,
    sync::Arc,
    time::{Duration, SystemTime},
};

use firedrill_backend as backend;
use firedrill_backend::{Backend, Direction, ExecSpec, LinkRule, Ready, journal::Journal};
use firedrill_core::{
    base::{RngStreams, RunClock, boxed},
    history::{Event, GroupStatus, HarnessEvent, HarnessKind, Recorder},
    target::{Observations, leader_of, qualified},
};
use firedrill_fault::{Engine, EngineParts, LEASE, LinkRules, SharedNetwork};
use firedrill_system::{
    Hook, HookCall, System, SystemError, SystemSpec, WorkloadContext as Clients, wait_until_healthy,
};
use firedrill_workload::{
    NoopWorkload, UserTrackers, Workload,
    items::{Closures, ItemConfig, ItemWorkload},
};
use tokio::{
    sync::{broadcast::error::RecvError, watch},
    task::{JoinHandle, JoinSet},
};

use super::{
    backends::{backend_of, create_dir},
    error::Halt,
    load_share::{self, LoadShare},
    nodes::LatestProcesses,
    observer::{POLL_INTERVAL, StatusCache, observe},
};
use crate::plan::{self, Plan};

/// State shared by all systems of a run.
#[derive(Clone)]
pub(super) struct RunContext {
    pub(super) dir: PathBuf,
    /// Wall-clock time at which the run clock started.
    pub(super) origin: SystemTime,
    pub(super) clock: RunClock,
    pub(super) streams: RngStreams,
    pub(super) recorder: Recorder,
    pub(super) snapshots: firedrill_core::history::Snapshots,
    pub(super) journal: Journal,
    /// Lets loads react to the service that the users of other systems get.
    pub(super) trackers: UserTrackers,
}

impl RunContext {
    fn note(&self, kind: HarnessKind, text: String) {
        let at = self.clock.now();
        self.recorder.record(Event::Harness(HarnessEvent { at, kind, text }));
    }
}

/// A system with its backend, fault engine, workload and status pollers.
pub(super) struct Deployment {
    spec: SystemSpec,
    pub(super) system: Arc<dyn System>,
    pub(super) backend: Arc<dyn Backend>,
    pub(super) engine: Engine,
    pub(super) workload: Box<dyn Workload>,
    /// The parts of the load that generator pods send.
    shares: Vec<LoadShare>,
    number: u16,
    status_interval: Duration,
    context: RunContext,
    pub(super) statuses: StatusCache,
    pub(super) latest_processes: LatestProcesses,
    /// Node starts in progress.
    starting: JoinSet<Result<(), Halt>>,
    observers: JoinSet<()>,
    stop_observing: watch::Sender<bool>,
    processes: JoinHandle<()>,
}

impl Deployment {
    /// Lays out a system's ports, links and configuration, without starting it or creating its workload. `program`
    /// overrides the executable of embedded nodes. `earlier` holds the systems that precede it in the plan.
    pub(super) async fn lay_out(
        earlier: Vec<Arc<dyn System>>,
        spec: &SystemSpec,
        plan: &Plan,
        context: RunContext,
        program: Option<PathBuf>,
        network: Option<&SharedNetwork>,
    ) -> Result<Self, Halt> {
        let number =
            u16::try_from(earlier.len()).map_err(|_| Halt::Failed("a run has at most 65536 systems".to_owned()))?;
        let dir = context.dir.join(super::run_dir::NODE_DATA).join(&spec.name);
        create_dir(&dir)?;
        let network = network.filter(|it| it.backend().view(&spec.name).is_some());
        let backend = backend_of(spec, plan, &context, network).await?;
        if plan::shifts_clocks(plan, &spec.name) {
            backend.wall_clocks()?.enable(&dir.join(".clocks"))?;
        }
        let latest_processes = LatestProcesses::default();
        let processes = tokio::spawn(record_processes(
            Arc::clone(&latest_processes),
            Arc::clone(&backend),
            spec.name.clone(),
            context.clone(),
        ));
        let mut system = crate::plan::build_system(spec, plan.seed, program)?;
        for other in &earlier {
            system.link_to(other.as_ref());
        }
        if let Some(text) = crate::plan::proxy_fallback(plan, spec) {
            context.note(HarnessKind::ProxyFallback, text);
        }
        system
            .layout(backend.as_ref(), &dir)
            .await
            .map_err(|error| match error {
                SystemError::Driver(failure) => Halt::Driver(failure),
                other => other.into(),
            })?;
        if let Some(why) = system
            .driver()
            .and_then(|it| crate::plan::missing_status(plan, &spec.name, it))
        {
            return Err(Halt::Driver(why));
        }
        let system: Arc<dyn System> = Arc::from(system);
        let engine = Engine::on_network(
            EngineParts {
                backend: Arc::clone(&backend),
                system: Arc::clone(&system),
                recorder: context.recorder.clone(),
                journal: context.journal.clone(),
                clock: context.clock,
                streams: context.streams,
            },
            network,
        )
        .with_lease(lease_of(plan));
        let calls_per_poll = system.driver().map_or(1, |driver| driver.shards());
        Ok(Self {
            spec: spec.clone(),
            system,
            backend,
            engine,
            workload: Box::new(NoopWorkload(context.clock)),
            shares: Vec::new(),
            number,
            status_interval: plan
                .status_interval
                .map_or(POLL_INTERVAL * calls_per_poll, Duration::from),
            context,
            statuses: StatusCache::default(),
            latest_processes,
            starting: JoinSet::new(),
            observers: JoinSet::new(),
            stop_observing: watch::Sender::new(false),
            processes,
        })
    }

    /// Returns the system's name.
    pub(super) fn name(&self) -> &str {
        &self.spec.name
    }

    /// Creates the workload from the plan's loads for this system. `closures` replace the system's own client. Call it
    /// once.
    pub(super) fn create_workload(&mut self, plan: &Plan, closures: Option<Closures>) -> Result<(), Halt> {
        let loads;
        (loads, self.shares) = load_share::split(plan, self.number);
        if loads.is_empty() && self.is_external() {
            return Ok(());
        }
        // Operations that time out during a stall would look like an outage of the system.
        let timeouts = loads.iter().map(|load| load.op_timeout_ms);
        let stall_ms = timeouts.fold(plan.validity.driver_stall().as_millis(), u64::min);
        if let Some(driver) = self.system.driver() {
            driver.set_stall_limit(Duration::from_millis(stall_ms));
            if let Some(why) = driver.missing_feature(&loads).filter(|_| closures.is_none()) {
                return Err(Halt::Driver(why));
            }
        }
        let workload_context = Clients {
            recorder: self.context.recorder.clone(),
            clock: self.context.clock,
            streams: self.context.streams,
            number: self.number,
        };
        self.workload = match closures {
            None => self.system.workload(&loads, workload_context)?,
            Some(closures) => {
                self.engine.require_client_traffic();
                Box::new(ItemWorkload::new(ItemConfig {
                    system: self.spec.name.clone(),
                    number: self.number,
                    loads,
                    client: closures.open(self.name(), self.context.recorder.clone(), self.context.clock)?,
                    labels: self.system.endpoints().client_links().labels,
                    recorder: workload_context.recorder,
                    clock: self.context.clock,
                    streams: self.context.streams,
                })?)
            }
        };
        self.workload.track_users(&self.context.trackers);
        self.workload.stats().follow(self.context.snapshots.clone());
        let engine = self.engine.clone();
        self.engine = engine
            .with_workload_control(self.workload.control())
            .with_workload_stats(self.workload.stats());
        Ok(())
    }

    /// Applies the system's base latency to each link, before any traffic flows.
    async fn apply_base_latency(&self) -> Result<(), Halt> {
        let mut rules = LinkRules::new();
        for link in self.backend.links().map(|it| it.all()).unwrap_or_default() {
            let delay = self.system.endpoints().base_latency(&link);
            if delay.is_zero() {
                continue;
            }
            for direction in [Direction::Forward, Direction::Backward] {
                let rule = LinkRule {
                    delay,
                    ..LinkRule::default()
                };
                rules.insert((link.clone(), direction), rule);
            }
        }
        if rules.is_empty() {
            return Ok(());
        }
        let failed = |error| {
            Halt::Failed(format!(
                "failed to set the base link latency of `{}`: {error}",
                self.name()
            ))
        };
        self.engine.set_base_latency(&rules).await.map_err(failed)
    }

    /// Starts all nodes concurrently, then the auxiliary processes. Once all are ready, starts status polling and
    /// returns.
    pub(super) async fn start(&mut self) -> Result<(), Halt> {
        self.apply_base_latency().await?;
        let members: Vec<_> = self
            .system
            .current_topology()
            .nodes
            .into_iter()
            .map(|it| it.name)
            .collect();
        self.point_name();
        self.start_together(members.clone()).await?;
        if let Some(first) = members.first() {
            run_hook(self.system.as_ref(), self.backend.as_ref(), Hook::Setup, first).await?;
        }
        let one_by_one = self.system.startup().sequential_processes();
        let mut auxiliary = self.system.startup().auxiliary_processes();
        auxiliary.retain(|name| !one_by_one.contains(name));
        self.start_together(auxiliary).await?;
        let mut running = Vec::new();
        for name in one_by_one {
            let spec = self.system.node_spec(&name)?;
            self.backend.start(&spec).await.map_err(start_failed)?;
            running.push(name);
            let healthy = wait_until_healthy(&self.system, self.context.clock, &running, spec.start_timeout).await;
            healthy.map_err(|reason| {
                Halt::TimedOut(format!(
                    "`{}` was not healthy within {:?}: {reason}; raise `start_timeout`",
                    spec.name, spec.start_timeout
                ))
            })?;
        }
        let RunContext { recorder, clock, .. } = &self.context;
        let stop = self.stop_observing.subscribe();
        (self.statuses, self.observers) = observe(&self.system, recorder, (*clock, self.status_interval), &stop);
        if let Some(sampler) = Arc::clone(&self.system).sampler() {
            sampler.spawn_samplers(recorder, *clock, self.status_interval, &stop, &mut self.observers);
        }
        Ok(())
    }

    /// Waits until the systems that depend on this one can use it: it has a leader, and its replicas are in sync.
    pub(super) async fn await_usable(&self) -> Result<(), Halt> {
        let timeout = self.spec.lifecycle.start_timeout();
        let (clock, deadline) = (self.context.clock, self.context.clock.now().plus(timeout));
        if let Some(driver) = self.system.driver() {
            driver.set_up_without_load(timeout).await.map_err(Halt::Driver)?;
        }
        while !self.is_ready_for_fault() {
            if clock.now() >= deadline {
                return Err(Halt::TimedOut(format!(
                    "`{}` had no leader, or a replica that was not in sync, after {timeout:?}; see its logs, or raise `start_timeout`",
                    self.name()
                )));
            }
            clock.sleep(POLL_INTERVAL).await;
        }
        self.point_name();
        Ok(())
    }

    /// Makes the system's name lead to its leader, or else to its first entry node.
    fn point_name(&self) {
        let (topology, statuses) = (self.system.current_topology(), self.statuses());
        let leader = topology.groups.keys().find_map(|group| leader_of(group, &statuses));
        let mut nodes = leader.into_iter().chain(topology.nodes.into_iter().map(|it| it.name));
        let node = nodes.find(|node| self.spec.command().is_some_and(|it| it.is_entry(node)));
        let is_shared = self.backend.network().is_ok_and(|it| it.is_shared());
        if let (true, Some(node), Ok(names)) = (is_shared, node, self.backend.name_server()) {
            names.point(self.name(), &qualified(&node, self.name()));
        }
    }

    /// Describes the nodes that have exited and are not ready again, if the system restarts them.
    pub(super) fn restarting(&self) -> Vec<String> {
        let is_supervised = self.spec.command().is_some_and(|it| it.restarts_after().is_some());
        let (members, running) = (self.system.current_topology().nodes, self.backend.running());
        let down = members.iter().filter(|it| is_supervised && !running.contains(&it.name));
        down.map(|it| format!("{} of {} has exited and is not ready again", it.name, self.name()))
            .collect()
    }

    /// Describes each node that is restarting, or whose readiness command fails. Unless the system `may_get_load`, which would show a
    /// broken node, this also repeats a probe of a port.
    pub(super) async fn unready(&self, may_get_load: bool) -> Result<Vec<String>, Halt> {
        let mut unready = self.restarting();
        let is_probed = self
            .spec
            .command()
            .is_some_and(|it| !may_get_load || !it.ready_command().is_empty());
        for node in self.backend.running().iter().filter(|_| is_probed) {
            let timeout = READY_AGAIN_TIMEOUT;
            let problem = match self.system.node_spec(node)?.ready {
                Ready::Command(process) => {
                    let command = ExecSpec {
                        name: "ready",
                        process: *process,
                        timeout,
                    };
                    self.backend
                        .commands()?
                        .exec(&command)
                        .await
                        .err()
                        .map(|it| it.to_string())
                }
                Ready::Check(check) => check.attempt().await.err().map(|it| it.to_string()),
                Ready::Tcp(address) => {
                    let exposed = self.backend.network()?.expose(node, address).await?;
                    match tokio::time::timeout(timeout, backend::dial(exposed)).await {
                        Ok(connected) => connected.err().map(|it| it.to_string()),
                        Err(_) => Some(format!("no connection within {timeout:?}")),
                    }
                }
                Ready::Line(_) | Ready::Log(_) | Ready::Started => None,
            };
            unready.extend(problem.map(|it| format!("{node} of {} is not ready: {it}", self.name())));
        }
        Ok(unready)
    }

    async fn start_together(&mut self, names: Vec<String>) -> Result<(), Halt> {
        for name in names {
            let (system, backend) = (Arc::clone(&self.system), Arc::clone(&self.backend));
            self.starting.spawn(boxed(async move {
                run_hook(system.as_ref(), backend.as_ref(), Hook::Init, &name).await?;
                backend
                    .start(&system.node_spec(&name)?)
                    .await
                    .map(drop)
                    .map_err(start_failed)
            }));
        }
        while let Some(started) = self.starting.join_next().await {
            started??;
        }
        Ok(())
    }

    /// Brings the system into the initial state that the workload expects.
    pub(super) async fn arrange(&self) -> Result<(), Halt> {
        let arranged = self.system.startup().apply_initial_placement(self.context.clock).await;
        arranged.map_err(|reason| {
            Halt::Failed(format!(
                "failed to prepare `{}` for the workload: {reason}",
                self.name()
            ))
        })
    }

    /// Starts the workload, here and in any generator pods.
    pub(super) async fn start_load(&mut self) -> Result<(), Halt> {
        if !self.shares.is_empty() {
            let shares = self.shares.iter().map(|share| serde_json::json!(share)).collect();
            self.backend.orchestrator()?.start_load(shares).await?;
        }
        Ok(self.workload.start().await?)
    }

    /// Stops sending everywhere, and returns once every operation has an outcome.
    pub(super) async fn stop_load(&mut self) {
        let remote = async {
            if let Ok(orchestrator) = self.backend.orchestrator() {
                orchestrator.stop_load().await;
            }
        };
        tokio::join!(biased; self.workload.stop_sending(), remote);
    }

    /// Returns the latest node statuses.
    pub(super) fn statuses(&self) -> Observations {
        self.statuses.snapshot()
    }

    /// Returns whether every replica has applied its group's highest reported commit index, within [`LAG_MAX`].
    pub(super) fn replicas_caught_up(&self) -> bool {
        let statuses = self.statuses();
        self.system.current_topology().groups.iter().all(|(group, holders)| {
            // Replicas move: the topology gives their number and the node statuses give their location.
            let reports = statuses.values().flat_map(|status| &status.groups);
            let replicas: Vec<_> = reports.filter(|status| status.group == *group).collect();
            let commit = replicas.iter().map(|status| status.commit).max().unwrap_or(0);
            // Nodes are polled at different times under load, so about a second's worth of entries does not count as
            // lag.
            let caught_up =
                |it: &&GroupStatus| it.applied.saturating_add(LAG_MAX) >= commit && it.in_sync != Some(false);
            // A node without a replica is a sentinel, or has yet to get one. Only the leader can tell that none is missing.
            let is_complete = self.is_external() && replicas.iter().any(|it| it.leader && it.in_sync == Some(true));
            let is_excused = |node: &&String| is_complete && self.statuses.is_without_replica(node, group);
            let without_replica = holders.iter().filter(is_excused).count();
            replicas.len() + without_replica >= holders.len() && replicas.iter().all(caught_up)
        })
    }

    /// Returns whether a fault would find an external system with a leader and all replicas up to date. Otherwise a
    /// failover could lose data that was never replicated, and measure the start-up instead of the fault.
    pub(super) fn is_ready_for_fault(&self) -> bool {
        let has_leader = |group: &String| leader_of(group, &self.statuses()).is_some();
        !self.is_external() || (self.replicas_caught_up() && self.system.topology().groups.keys().all(has_leader))
    }

    fn is_external(&self) -> bool {
        self.system.kind() == "command"
    }

    /// Stops the workload and the pollers.
    pub(super) async fn stop_clients(&mut self) {
        self.workload.shut_down().await;
        self.stop_observing.send_replace(true);
        while self.observers.join_next().await.is_some() {}
        self.engine.record_recovery_sources();
        self.engine.record_unread_damage();
    }

    /// Stops the nodes, also those of other systems on the same network. Returns an error that lists anything left behind.
    pub(super) async fn close(&mut self) -> Result<(), String> {
        let mut teardown = self.backend.tear_down().await;
        // A start that was in progress when the run stopped finds the backend closed. Wait for it, then tear down again
        // to remove any journal entries and resources that it did not undo itself.
        if !self.starting.is_empty() {
            let (starting, clock) = (&mut self.starting, self.context.clock);
            tokio::select! {
                biased;
                () = async { while starting.join_next().await.is_some() {} } => {}
                () = clock.sleep(PENDING_START_TIMEOUT) => {}
            }
            teardown = self.backend.tear_down().await;
        }
        // The last exit events are already in the channel. Let the task record them before aborting it.
        tokio::task::yield_now().await;
        self.processes.abort();
        match teardown {
            Ok(report) if report.left.is_empty() => Ok(()),
            Ok(report) => Err(format!("left behind on `{}`: {}", self.name(), report.left.join("; "))),
            Err(error) => Err(format!("failed to tear down `{}`: {error}", self.name())),
        }
    }
}

/// Runs `hook` on a node, if the system has one.
async fn run_hook(system: &dyn System, backend: &dyn Backend, hook: Hook<'_>, on: &str) -> Result<(), Halt> {
    let Ok(operator) = system.operator() else { return Ok(()) };
    let call = HookCall {
        hook,
        on,
        target: None,
        leader: None,
        timeout: system.node_spec(on)?.start_timeout,
    };
    let result = operator.run(backend, call).await;
    result.map(drop).map_err(|error| Halt::HookFailed(error.to_string()))
}

fn start_failed(error: backend::BackendError) -> Halt {
    match error {
        backend::BackendError::TimedOut(reason) => Halt::TimedOut(reason),
        other => other.into(),
    }
}

/// How long the nodes get to show that they are still ready after the load.
pub(super) const READY_AGAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for pending starts after the backend is closed.
const PENDING_START_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of entries by which a replica may lag and still count as caught up.
const LAG_MAX: u64 = 512;

/// Returns the fault lease for `plan`, long enough that it never cuts a planned fault short.
pub(super) fn lease_of(plan: &Plan) -> Duration {
    LEASE + Duration::from_millis(plan.steps_end_ms())
}

async fn record_processes(latest: LatestProcesses, backend: Arc<dyn Backend>, system: String, context: RunContext) {
    let mut events = backend.process_events();
    drop(backend);
    loop {
        match events.recv().await {
            Ok(event) if event.system != system => {}
            Ok(event) => {
                firedrill_core::base::lock(&latest).insert(event.node.clone(), event.clone());
                context.recorder.record(Event::Process(event));
            }
            Err(RecvError::Closed) => return,
            Err(RecvError::Lagged(missed)) => context.note(
                HarnessKind::Failure,
                format!("{missed} process start and exit events were dropped"),
            ),
        }
    }
}
