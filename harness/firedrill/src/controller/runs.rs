//! The registry of a controller's runs, with the API to start, watch and stop them.

use std::{
    collections::BTreeMap,
    fs::File,
    io,
    num::NonZeroUsize,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    time::Duration,
};

use firedrill_core::{
    base::lock,
    history::{Phase, TraceContext},
};
use tokio::sync::oneshot;

use super::{
    artifacts,
    cluster::{Cluster, ClusterGuard},
    error::RunError,
    handle::{self, RunHandle},
    lifecycle,
    live::{Feed, RunOutcome},
    policy::Policy,
    requests::{Command, InjectedFault},
    run::{Launch, RunControls},
    run_dir::{self, RUNS_DIR},
};
use crate::{
    plan::{self, Plan, PlanError},
    scenario::{self, Driver, Step},
};

/// Maximum number of finished runs kept in the registry. The oldest are evicted first.
const ENDED_MAX: usize = 64;

/// Parameters of a new run.
#[derive(Clone, Debug, Default)]
pub struct StartRequest {
    /// The scenario file's text.
    pub yaml: String,
    /// The file name to use in messages.
    pub path: String,
    /// Overrides the scenario's seed.
    pub seed: Option<u64>,
    /// The backend's name. Defaults to `process` if empty.
    pub backend: String,
    /// The run directory. Defaults to `runs/<scenario>/<seed>`, with a numeric suffix if that exists.
    pub dir: Option<PathBuf>,
    /// The span of which the run's trace becomes a child. Defaults to the `TRACEPARENT` variable.
    pub parent: Option<TraceContext>,
    /// Whether to keep the nodes' directories even if the run passes.
    pub keep_data: bool,
    /// Whether the first violation ends the steps and the load. The run then heals, reads back and fails.
    pub fail_fast: bool,
    /// For a cluster, how its reports say that it can be repeated. By default, they name a test.
    pub reproduce: Option<String>,
    /// The Kubernetes namespace of `pods` that name none.
    pub namespace: Option<String>,
}

/// The status of a run.
#[derive(Clone, Debug)]
pub struct RunInfo {
    /// The run's ID.
    pub id: String,
    /// The scenario's name.
    pub scenario: String,
    /// Whether it is running, or how it ended.
    pub state: RunState,
    /// The run directory.
    pub dir: PathBuf,
    /// The current or last phase.
    pub phase: Option<Phase>,
    /// Set once the run has ended.
    pub outcome: Option<RunOutcome>,
}

/// Whether a run is in progress, or how it ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RunState {
    /// In progress.
    Running,
    /// Ended by itself, or was finished by its caller.
    Ended,
    /// Was asked to stop.
    Aborted,
    /// Was stopped because its lease ran out.
    Expired,
}

/// Starts and tracks runs. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Controller {
    runs: Arc<Mutex<BTreeMap<u64, Entry>>>,
    /// `None` if the callers are the user of this process.
    policy: Option<Policy>,
    /// Maximum concurrent runs; one if `None`. They compete for CPU, which widens their error bounds.
    runs_max: Option<NonZeroUsize>,
}

#[derive(Debug)]
struct Entry {
    scenario: String,
    controls: RunControls,
    /// Set if a caller drives the run.
    cluster: Option<Arc<Cluster>>,
}

impl Controller {
    /// Creates a controller that executes one run at a time.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates a controller for other callers. They can start only what `policy` allows, and write only below the
    /// existing directory [`RUNS_DIR`].
    #[must_use]
    pub fn with_policy(policy: Policy, runs_max: NonZeroUsize) -> Self {
        Self {
            runs_max: Some(runs_max),
            policy: Some(policy),
            ..Self::default()
        }
    }

    /// Validates, plans and starts a run, without waiting for it to end.
    ///
    /// # Errors
    /// Fails if the scenario is invalid or not allowed, a capability is missing, too many runs are in progress, or the run directory
    /// cannot be created.
    pub fn start(&self, request: StartRequest) -> Result<RunInfo, RunError> {
        let plan = self.plan(&request, Driver::Steps)?;
        self.launch(plan, request, |launch, _| {
            lifecycle::spawn(launch);
            None
        })
    }

    /// Starts a cluster that the caller drives, without waiting for its nodes. It is removed once no guard for it has
    /// existed for `lease`.
    ///
    /// # Errors
    /// Same as [`Controller::start`]. Also fails if `fail_fast` is set.
    pub fn start_cluster(&self, request: StartRequest, lease: Duration) -> Result<RunInfo, RunError> {
        if request.fail_fast {
            return Err(RunError::InvalidArgument(
                "`fail_fast` does not apply to a cluster, which its caller ends; watch its events for a violation"
                    .to_owned(),
            ));
        }
        let mut plan = self.plan(&request, Driver::Caller)?;
        handle::check_real_time(&plan)?;
        // The scenario alone does not reproduce the run.
        let again = || format!("run the test `{}` again", plan.scenario);
        plan.command = Some(request.reproduce.clone().unwrap_or_else(again));
        self.launch(plan, request, |launch, controls| {
            let plan = launch.plan.clone();
            Some(Cluster::start(
                RunHandle::spawn(launch, controls.clone(), None),
                plan,
                lease,
            ))
        })
    }

    fn plan(&self, request: &StartRequest, driver: Driver) -> Result<Plan, RunError> {
        let path = if request.path.is_empty() {
            "scenario.yaml"
        } else {
            &request.path
        };
        if let Some(policy) = &self.policy {
            policy.check_text(&request.yaml)?;
        }
        let scenario =
            scenario::read_with(path, &request.yaml, driver).map_err(|error| RunError::Invalid(error.render(false)))?;
        if !scenario.scenario.sweep.is_empty() {
            return Err(RunError::Invalid(format!(
                "{path} has a `sweep`, but this call starts one run; use `firedrill run`, or remove the key"
            )));
        }
        let backend = if request.backend.is_empty() {
            firedrill_backend::DEFAULT
        } else {
            &request.backend
        };
        let rejected = |error| match error {
            PlanError::Capability(_) => RunError::CapabilityMissing(error.to_string()),
            PlanError::Invalid(_) => RunError::Invalid(error.to_string()),
        };
        if let Some(policy) = &self.policy {
            let systems = plan::systems(&scenario.scenario, path).map_err(rejected)?;
            policy.check(&systems, backend, request.dir.as_deref())?;
            for step in &scenario.scenario.steps {
                policy.check_fault(&step.fault)?;
            }
        }
        let mut plan = plan::plan(&scenario, request.seed, backend).map_err(rejected)?;
        if let Some(namespace) = &request.namespace {
            plan::default_namespace(&mut plan, namespace);
        }
        // Planning does not depend on the machine, so check the machine separately before starting anything.
        if let Some(missing) = plan::missing(&plan) {
            return Err(RunError::CapabilityMissing(missing));
        }
        Ok(plan)
    }

    fn launch(
        &self,
        plan: Plan,
        request: StartRequest,
        spawn: impl FnOnce(Launch, &RunControls) -> Option<Arc<Cluster>>,
    ) -> Result<RunInfo, RunError> {
        let mut runs = lock(&self.runs);
        let (ended, running): (Vec<u64>, Vec<u64>) = runs.keys().partition(|id| runs[id].has_ended());
        let limit = self.runs_max.map_or(1, NonZeroUsize::get);
        if running.len() >= limit {
            return Err(RunError::Busy(format!(
                "the runs {running:?} are in progress and the limit is {limit}; wait for one, abort one, or raise \
                 `firedrill serve --max-runs`"
            )));
        }
        let default_parent = || Path::new(RUNS_DIR).join(&plan.scenario);
        let place = request.dir.clone().unwrap_or_else(default_parent);
        if let Some(other) = running
            .iter()
            .find(|id| run_dir::is_inside(&place, &runs[id].controls.feed.dir))
        {
            return Err(RunError::InvalidArgument(format!(
                "{} is within the directory of run {other}; choose a new directory",
                place.display()
            )));
        }
        // Counting from the time keeps the clients of an earlier controller away from the runs of this one.
        let first_id = || jiff::Timestamp::now().as_millisecond().unsigned_abs();
        let id = runs.last_key_value().map_or_else(first_id, |(id, _)| id + 1);
        let scenario = plan.scenario.clone();
        let (mut launch, controls) = Launch::prepare(plan, request.dir)?;
        launch.parent = request.parent.or(launch.parent);
        launch.keep_data = request.keep_data;
        launch.fail_fast = request.fail_fast;
        let entry = Entry {
            scenario,
            cluster: spawn(launch, &controls),
            controls,
        };
        let info = entry.info(id);
        runs.insert(id, entry);
        for oldest in ended.iter().rev().skip(ENDED_MAX) {
            runs.remove(oldest);
        }
        Ok(info)
    }

    /// Returns access to a cluster, which also renews its lease.
    ///
    /// # Errors
    /// Fails if the run is unknown or follows a scenario's steps.
    pub fn cluster(&self, id: &str) -> Result<ClusterGuard, RunError> {
        self.hold(id)?.ok_or_else(|| {
            RunError::WrongPhase(format!(
                "run `{id}` follows a scenario's steps; this call needs a cluster from StartCluster"
            ))
        })
    }

    fn hold(&self, id: &str) -> Result<Option<ClusterGuard>, RunError> {
        self.with(id, |_, entry| entry.cluster.as_ref().map(Cluster::hold))
    }

    /// Returns the size in bytes of each report, history and log of a finished run, by path within its directory.
    ///
    /// # Errors
    /// Fails if the run is unknown or in progress, or its directory cannot be read.
    pub fn artifacts(&self, id: &str) -> Result<BTreeMap<String, u64>, RunError> {
        let dir = self.finished_dir(id)?;
        artifacts::list(&dir).map_err(|error| RunError::Failure(format!("failed to read {}: {error}", dir.display())))
    }

    /// Opens one of the [`Controller::artifacts`].
    ///
    /// # Errors
    /// Also fails if there is none of this name.
    pub fn open_artifact(&self, id: &str, name: &str) -> Result<File, RunError> {
        artifacts::open(&self.finished_dir(id)?, name).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => RunError::NoSuchArtifact(name.to_owned()),
            _ => RunError::Failure(format!("failed to open {name}: {error}")),
        })
    }

    fn finished_dir(&self, id: &str) -> Result<PathBuf, RunError> {
        let dir = self.with(id, |_, entry| {
            entry.has_ended().then(|| entry.controls.feed.dir.clone())
        })?;
        dir.ok_or_else(|| RunError::WrongPhase(format!("run `{id}` has no artifacts until it ends")))
    }

    /// Returns the live feed of a run.
    ///
    /// # Errors
    /// Fails if the run is unknown.
    pub fn feed(&self, id: &str) -> Result<Feed, RunError> {
        self.with(id, |_, entry| entry.controls.feed.clone())
    }

    /// Returns the status of a run.
    ///
    /// # Errors
    /// Fails if the run is unknown.
    pub fn get(&self, id: &str) -> Result<RunInfo, RunError> {
        self.with(id, |id, entry| entry.info(id))
    }

    /// Returns all runs, oldest first.
    #[must_use]
    pub fn list(&self) -> Vec<RunInfo> {
        lock(&self.runs).iter().map(|(id, entry)| entry.info(*id)).collect()
    }

    /// Asks a run to heal and end. Does nothing if it has already ended.
    ///
    /// # Errors
    /// Fails if the run is unknown.
    pub fn abort(&self, id: &str) -> Result<(), RunError> {
        self.with(id, |_, entry| {
            entry.controls.stop.send_replace(true);
        })
    }

    /// Injects a step's fault immediately. The fault heals after the step's `heal_after` if set, otherwise after
    /// `lease`.
    ///
    /// # Errors
    /// Fails if the step is invalid, the run is unknown, or the run has no system to inject into in its current phase.
    pub async fn inject(&self, id: &str, step_yaml: &str, lease: Duration) -> Result<InjectedFault, RunError> {
        let step: Step = serde_saphyr::from_str_with_options(step_yaml, scenario::yaml_limits())
            .map_err(|error| RunError::Invalid(error.to_string()))?;
        let lease = lease_of(&step, lease)?;
        if let Some(policy) = &self.policy {
            policy.check_fault(&step.fault)?;
        }
        let cluster = self.hold(id)?;
        if let Some(cluster) = &cluster {
            cluster.admit_fault().await?;
        }
        let injected = self.command(id, |reply| Command::Inject {
            spec: Box::new(step.fault),
            system: step.system,
            lease,
            reply,
        });
        let injected = injected.await?;
        cluster.inspect(|it| it.add_step(&injected.id, step_yaml));
        Ok(injected)
    }

    /// Heals one fault of a run, or all of them, and returns the IDs of the healed faults.
    ///
    /// # Errors
    /// Fails if the run or fault is unknown, or if the heal fails.
    pub async fn heal(&self, id: &str, fault: Option<&str>) -> Result<Vec<String>, RunError> {
        if let Some(cluster) = self.hold(id)? {
            // Fails with the reason if the run has ended.
            cluster.now().await?;
        }
        let fault = fault.map(str::to_owned);
        self.command(id, |reply| Command::Heal { fault, reply }).await
    }

    /// Aborts every run and waits until all have healed and ended.
    pub async fn shut_down(&self) {
        let feeds: Vec<Feed> = {
            let runs = lock(&self.runs);
            runs.values()
                .map(|entry| {
                    entry.controls.stop.send_replace(true);
                    entry.controls.feed.clone()
                })
                .collect()
        };
        for mut feed in feeds {
            // An error means that the run's task is gone, so there is nothing to wait for.
            let _ = feed.ended.wait_for(Option::is_some).await;
        }
    }

    async fn command<T>(
        &self,
        id: &str,
        command: impl FnOnce(oneshot::Sender<Result<T, RunError>>) -> Command,
    ) -> Result<T, RunError> {
        let commands = self.with(id, |_, entry| entry.controls.commands.clone())?;
        let (reply, answer) = oneshot::channel();
        let unavailable = || {
            RunError::WrongPhase(format!(
                "run `{id}` is not accepting commands: it has ended or its queue is full"
            ))
        };
        commands.try_send(command(reply)).map_err(|_| unavailable())?;
        answer.await.map_err(|_| unavailable())?
    }

    fn with<T>(&self, id: &str, read: impl FnOnce(u64, &Entry) -> T) -> Result<T, RunError> {
        let missing = || RunError::NotFound(id.to_owned());
        let number: u64 = id.parse().map_err(|_| missing())?;
        lock(&self.runs)
            .get(&number)
            .map(|entry| read(number, entry))
            .ok_or_else(missing)
    }
}

/// Returns the duration of a manually injected step. Rejects `at`, `when`, and a `heal_after` longer than `lease`.
fn lease_of(step: &Step, lease: Duration) -> Result<Duration, RunError> {
    let reject = |key: &str| {
        Err(RunError::Invalid(format!(
            "`{key}` is not allowed: a manually injected step starts immediately; remove it and inject at the \
             desired time"
        )))
    };
    match (&step.at, &step.when, step.heal_after) {
        _ if step.every.is_some() || step.times.is_some() || step.jitter.is_some() => Err(RunError::Invalid(
            "`every`, `times` and `jitter` are not allowed; inject the fault once for each repetition".to_owned(),
        )),
        (Some(_), ..) => reject("at"),
        (_, Some(_), _) => reject("when"),
        (_, _, Some(after)) if after.get() > lease => Err(RunError::Invalid(format!(
            "`heal_after: {after}` exceeds the lease of {} ms, which would end the fault first; shorten it, or \
             request a longer lease in the gRPC call",
            lease.as_millis()
        ))),
        (_, _, Some(after)) => Ok(after.get()),
        _ => Ok(lease),
    }
}

impl Entry {
    fn has_ended(&self) -> bool {
        self.controls.feed.ended.borrow().is_some()
    }

    fn info(&self, id: u64) -> RunInfo {
        let outcome = self.controls.feed.ended.borrow().clone();
        RunInfo {
            id: id.to_string(),
            scenario: self.scenario.clone(),
            state: match &outcome {
                None => RunState::Running,
                Some(outcome) if !outcome.interrupted => RunState::Ended,
                Some(_) if self.cluster.as_ref().is_some_and(|it| it.has_expired()) => RunState::Expired,
                Some(_) => RunState::Aborted,
            },
            dir: self.controls.feed.dir.clone(),
            phase: *self.controls.phase.borrow(),
            outcome,
        }
    }
}
