//! The registry of a controller's runs, with the API to start, watch and stop them.

use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::{Arc, Mutex},
    time::Duration,
};

use firedrill_core::{
    base::lock,
    history::{TraceContext, phase_name},
};
use tokio::sync::oneshot;

use super::{
    error::RunError,
    lifecycle,
    live::Feed,
    policy::Policy,
    requests::{Command, InjectedFault},
    run::{Launch, RunControls},
};
use crate::{
    plan::{self, Plan, PlanError},
    scenario::{self, Step},
};

/// Maximum number of runs kept in the registry. The oldest finished runs are evicted first.
const RUNS_MAX: usize = 64;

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
}

/// The status of a run.
#[derive(Clone, Debug)]
pub struct RunInfo {
    /// The run's ID.
    pub id: String,
    /// The scenario's name.
    pub scenario: String,
    /// `running`, `ended`, or `aborted` if it was asked to stop.
    pub state: &'static str,
    /// The run directory.
    pub dir: PathBuf,
    /// The verdict. Empty until the run ends.
    pub verdict: String,
    /// The exit code. 0 until the run ends.
    pub exit_code: i32,
    /// The current or last phase.
    pub phase: String,
}

/// Starts and tracks runs. Cheap to clone.
///
/// Only one run executes at a time: concurrent runs would compete for CPU and distort each other's measurements.
#[derive(Clone, Debug, Default)]
pub struct Controller {
    runs: Arc<Mutex<BTreeMap<u64, Entry>>>,
    /// `None` if the callers are the user of this process.
    policy: Option<Policy>,
}

#[derive(Debug)]
struct Entry {
    scenario: String,
    controls: RunControls,
}

impl Controller {
    /// Creates a controller with no runs.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates a controller for other callers. They can start only what `policy` allows, and write only below the
    /// existing directory [`RUNS_DIR`](super::RUNS_DIR).
    #[must_use]
    pub fn with_policy(policy: Policy) -> Self {
        Self {
            policy: Some(policy),
            ..Self::default()
        }
    }

    /// Validates, plans and starts a run, without waiting for it to end.
    ///
    /// # Errors
    /// Fails if the scenario is invalid or not allowed, a capability is missing, another run is in progress, or the run directory
    /// cannot be created.
    pub fn start(&self, request: StartRequest) -> Result<RunInfo, RunError> {
        let path = if request.path.is_empty() {
            "scenario.yaml"
        } else {
            &request.path
        };
        let scenario = scenario::read(path, &request.yaml).map_err(|error| RunError::Invalid(error.render(false)))?;
        let backend = if request.backend.is_empty() {
            "process"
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
        }
        let plan = plan::plan(&scenario, request.seed, backend).map_err(rejected)?;
        // Planning does not depend on the machine, so check the machine separately before starting anything.
        if let Some(missing) = plan::missing(&plan) {
            return Err(RunError::CapabilityMissing(missing));
        }
        self.launch(plan, request.dir, request.parent)
    }

    fn launch(&self, plan: Plan, dir: Option<PathBuf>, parent: Option<TraceContext>) -> Result<RunInfo, RunError> {
        let mut runs = lock(&self.runs);
        if let Some((id, entry)) = runs
            .iter()
            .find(|(_, entry)| entry.controls.feed.ended.borrow().is_none())
        {
            let text = format!(
                "run `{id}` ({}) is in progress, and concurrent runs would distort each other's measurements; \
                 wait for it or abort it",
                entry.scenario
            );
            return Err(RunError::Busy(text));
        }
        while runs.len() >= RUNS_MAX {
            runs.pop_first();
        }
        let scenario = plan.scenario.clone();
        let (mut launch, controls) = Launch::prepare(plan, dir)?;
        launch.parent = parent.or(launch.parent);
        let id = runs.last_key_value().map_or(1, |(id, _)| id + 1);
        let entry = Entry { scenario, controls };
        let info = entry.info(id);
        runs.insert(id, entry);
        lifecycle::spawn(launch);
        Ok(info)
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
        self.command(id, |reply| Command::Inject {
            spec: Box::new(step.fault),
            system: step.system,
            lease,
            reply,
        })
        .await
    }

    /// Heals one fault of a run, or all of them, and returns the IDs of the healed faults.
    ///
    /// # Errors
    /// Fails if the run or fault is unknown, or if the heal fails.
    pub async fn heal(&self, id: &str, fault: Option<&str>) -> Result<Vec<String>, RunError> {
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
        (Some(_), ..) => reject("at"),
        (_, Some(_), _) => reject("when"),
        (_, _, Some(after)) if after.get() > lease => Err(RunError::Invalid(format!(
            "`heal_after: {after}` exceeds the lease of {} ms, which would end the fault first; request a \
             longer lease",
            lease.as_millis()
        ))),
        (_, _, Some(after)) => Ok(after.get()),
        _ => Ok(lease),
    }
}

impl Entry {
    fn info(&self, id: u64) -> RunInfo {
        let ended = self.controls.feed.ended.borrow().clone();
        RunInfo {
            id: id.to_string(),
            scenario: self.scenario.clone(),
            state: match &ended {
                None => "running",
                Some(ended) if ended.interrupted => "aborted",
                Some(_) => "ended",
            },
            dir: self.controls.feed.dir.clone(),
            phase: self.controls.phase.borrow().map(phase_name).unwrap_or_default(),
            exit_code: ended.as_ref().map_or(0, |ended| ended.exit_code),
            verdict: ended.map(|ended| ended.verdict).unwrap_or_default(),
        }
    }
}
