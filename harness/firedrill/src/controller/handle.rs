//! Runs driven step by step from test code in the same process. They go through the same phases as a scenario run:
//! preparation, steady state, faults, healing, settling and read-back.

use std::{collections::BTreeMap, net::SocketAddr, path::PathBuf, sync::Arc, time::Duration};

use firedrill_core::target::NodeName;
use firedrill_fault::{FaultSpec, LEASE};
use firedrill_workload::items::Closures;
use tokio::sync::{mpsc, oneshot, watch};

use super::{
    error::RunError,
    lifecycle,
    live::Feed,
    nodes::ClusterView,
    requests::{Action, Addresses, Command, InjectedFault, ManualDriver, RecoveryStatus, Reply},
    run::{Launch, QUEUE_MAX, RunControls},
};
use crate::plan::{self, Plan};

/// Parameters of a run driven from test code.
#[derive(Debug)]
pub struct ManualRunRequest {
    /// The systems, seed and limits. It has no steps; workloads are added with [`RunHandle::load`].
    pub plan: Plan,
    /// The run directory. It must be absent or empty.
    pub dir: PathBuf,
    /// The executable for messaging nodes. Defaults to the current one.
    pub program: Option<PathBuf>,
}

/// An error from a [`RunHandle`] call.
#[derive(Clone, Debug, thiserror::Error)]
pub enum RunHandleError {
    /// The run has ended or is ending. [`Feed::ended`] has the outcome.
    #[error("the run has ended")]
    Ended,
    /// The call was rejected or failed.
    #[error(transparent)]
    Run(#[from] RunError),
}

/// Handle that drives a run. Dropping it heals all faults, tears the systems down and ends the run.
#[derive(Debug)]
pub struct RunHandle {
    actions: mpsc::Sender<Action>,
    up: watch::Receiver<Option<Arc<ClusterView>>>,
    controls: RunControls,
}

/// Virtual time would race ahead while the run waits for its caller.
pub(super) fn check_real_time(plan: &Plan) -> Result<(), RunError> {
    match plan.simulated {
        false => Ok(()),
        true => Err(RunError::CapabilityMissing(format!(
            "the backend `{}` runs only whole scenarios; put the faults in `steps`, or use the backend `process`",
            plan.backend
        ))),
    }
}

impl RunHandle {
    /// Starts a run on the current tokio runtime. The run starts its nodes and then waits for further calls.
    ///
    /// # Errors
    /// Fails if this machine lacks a required capability or the run directory is unusable.
    pub fn start(request: ManualRunRequest) -> Result<Self, RunError> {
        let ManualRunRequest { plan, dir, program } = request;
        check_real_time(&plan)?;
        if let Some(missing) = plan::missing(&plan) {
            return Err(RunError::CapabilityMissing(missing));
        }
        let (launch, controls) = Launch::prepare(plan, Some(dir))?;
        Ok(Self::spawn(launch, controls, program))
    }

    pub(super) fn spawn(mut launch: Launch, controls: RunControls, program: Option<PathBuf>) -> Self {
        let (actions, action) = mpsc::channel(QUEUE_MAX);
        let (up_tx, up) = watch::channel(None);
        launch.driver = Some(ManualDriver {
            actions: action,
            up: up_tx,
            program,
        });
        lifecycle::spawn(launch);
        Self { actions, up, controls }
    }

    /// Returns the run's live feed.
    #[must_use]
    pub fn feed(&self) -> Feed {
        self.controls.feed.clone()
    }

    /// Waits until every node is ready and returns their listen addresses.
    ///
    /// # Errors
    /// Fails if the run ends first.
    pub async fn up(&self) -> Result<Addresses, RunHandleError> {
        let nodes = self.ready().await?.nodes().into_iter();
        let addresses = nodes.map(|node| (node.name, node.endpoints.into_iter().map(|it| it.1).collect()));
        Ok(addresses.collect())
    }

    /// Returns `None` before the nodes are ready and after the read-back.
    pub(super) fn view(&self) -> Option<Arc<ClusterView>> {
        self.up.borrow().clone()
    }

    pub(super) async fn ready(&self) -> Result<Arc<ClusterView>, RunHandleError> {
        let mut up = self.up.clone();
        let up = up.wait_for(Option::is_some).await.map_err(|_| RunHandleError::Ended)?;
        up.clone().ok_or(RunHandleError::Ended)
    }

    /// Returns the address of the client link to each node, to which network faults apply. Empty unless the nodes are
    /// up.
    #[must_use]
    pub fn client_addresses(&self) -> BTreeMap<NodeName, SocketAddr> {
        let nodes = self.view().map(|view| view.nodes()).unwrap_or_default().into_iter();
        nodes.filter_map(|node| Some((node.name, node.client_link?))).collect()
    }

    /// Prepares and starts the workloads. `plan` is the initial plan plus the workloads; this call freezes it.
    /// `closures` replace the system's own client.
    ///
    /// # Errors
    /// Fails if a workload was already started or the run ends first.
    pub async fn load(&self, plan: Plan, closures: Option<Closures>) -> Result<(), RunHandleError> {
        let plan = Box::new(plan);
        self.request(|reply| Action::Load { plan, closures, reply }).await
    }

    /// Waits, up to the plan's timeout, until the steady-state conditions have held continuously for `duration`.
    ///
    /// # Errors
    /// Fails if there is no workload or steady state was already reached. A timeout ends the run.
    pub async fn steady(&self, duration: Duration) -> Result<(), RunHandleError> {
        self.request(|reply| Action::Steady { duration, reply }).await
    }

    /// Injects a fault and returns once it is known whether it took effect.
    ///
    /// # Errors
    /// Fails if the fault is invalid for this system or the fault engine fails.
    pub async fn inject(&self, spec: FaultSpec) -> Result<InjectedFault, RunHandleError> {
        let inject = |reply| Command::Inject {
            spec: Box::new(spec),
            system: None,
            lease: LEASE,
            reply,
        };
        ask(&self.controls.commands, inject).await
    }

    /// Heals a fault and waits for confirmation. Does nothing if the fault has already ended.
    ///
    /// # Errors
    /// Fails if the fault could not be healed.
    pub async fn heal(&self, fault: &str) -> Result<(), RunHandleError> {
        let fault = Some(fault.to_owned());
        match ask(&self.controls.commands, |reply| Command::Heal { fault, reply }).await {
            Ok(_) | Err(RunHandleError::Run(RunError::NoSuchFault(_))) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Requests a heal without waiting. If the queue is full, the request is dropped and the fault is healed when the
    /// run ends.
    pub fn heal_soon(&self, fault: &str) {
        let (reply, _) = oneshot::channel();
        let fault = Some(fault.to_owned());
        let _ = self.controls.commands.try_send(Command::Heal { fault, reply });
    }

    /// Waits until the workload has recovered from `fault` and stayed steady for the plan's `settle.stable_for`. `timeout`
    /// does not include that period.
    ///
    /// # Errors
    /// Fails if steady state was not reached beforehand or the run has ended.
    pub async fn recovered(&self, fault: &str, timeout: Duration) -> Result<RecoveryStatus, RunHandleError> {
        let fault = fault.to_owned();
        self.request(|reply| Action::Recovered { fault, timeout, reply }).await
    }

    /// Starts the final phases: heal, settle, drain, fence, read back, tear down and check. [`Feed::ended`] signals
    /// completion.
    ///
    /// # Errors
    /// Fails if the run has already ended.
    pub async fn finish(&self) -> Result<(), RunHandleError> {
        let sent = self.actions.send(Action::Finish).await;
        sent.map_err(|_| RunHandleError::Ended)
    }

    /// Asks the run to heal, tear down and end.
    pub fn stop(&self) {
        self.controls.stop.send_replace(true);
    }

    /// Queues `action` without waiting.
    pub(super) fn enqueue(&self, action: Action) -> Result<(), RunHandleError> {
        self.actions.try_send(action).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => RunError::WrongPhase("too many calls are waiting".to_owned()).into(),
            mpsc::error::TrySendError::Closed(_) => RunHandleError::Ended,
        })
    }

    pub(super) async fn request<T>(&self, action: impl FnOnce(Reply<T>) -> Action) -> Result<T, RunHandleError> {
        ask(&self.actions, action).await
    }
}

async fn ask<M, T>(queue: &mpsc::Sender<M>, message: impl FnOnce(Reply<T>) -> M) -> Result<T, RunHandleError> {
    let (reply, answer) = oneshot::channel();
    queue.send(message(reply)).await.map_err(|_| RunHandleError::Ended)?;
    Ok(answer.await.map_err(|_| RunHandleError::Ended)??)
}
