//! Runs an operation from start to end: supervises its controller and injects its interrupt.

use std::sync::Arc;

use firedrill_backend::{BoxError, journal::Journal};
use firedrill_core::{
    base::{Nanos, RunClock, boxed},
    history::{FaultChange, MigrationChange, MigrationEnd, ProgressCounts, Recorder},
};
use firedrill_system::{
    AdminOperation, BACKUP_PHASES, Backup, BackupApi, RESTORE_PHASES, SystemError, cluster_move_backup_id,
};
use firedrill_workload::WorkloadStats;
use tokio::{sync::watch, task::JoinHandle};
use tokio_util::sync::CancellationToken;

use super::{
    backup_controller::BackupController,
    checkpoint::{Checkpoint, CheckpointStore},
    command_queue::NodeCommandQueue,
    error::OperationError,
    interrupt::{Interrupt, InterruptAction, interrupt_id},
    interrupt_fault::{InterruptFault, cancelled},
    outcome::OperationOutcome,
    plan::{OperationKind, OperationPlan},
    procedure_controller::ProcedureController,
    progress::ObservedProgress,
    recorder::OperationRecorder,
    restore_controller::RestoreController,
    rollout_controller::RolloutController,
    state::{BackupCheckpoint, RestoreCheckpoint, RolloutCheckpoint},
    watcher::OperationWatcher,
};
use crate::{FaultSpec, engine::Engine, evidence::Evidence, process::nodes::Nodes};

/// Dependencies of an operation.
pub(crate) struct OperationContext {
    /// The engine, used to inject interrupts.
    pub(crate) engine: Engine,
    pub(crate) nodes: Nodes,
    pub(crate) recorder: Recorder,
    pub(crate) journal: Journal,
    pub(crate) clock: RunClock,
    /// Live workload statistics, if there is a workload.
    pub(crate) stats: Option<WorkloadStats>,
}

/// Runs one operation.
pub(crate) struct OperationRunner<'a> {
    pub(crate) context: &'a OperationContext,
    pub(crate) id: &'a str,
    pub(crate) kind: &'static str,
    pub(crate) plan: &'a OperationPlan,
}

type Controller = JoinHandle<Result<OperationOutcome, OperationError>>;

/// The interrupt's task. Returns when the interrupt took effect, if known.
type InterruptTask = JoinHandle<Result<Option<Nanos>, BoxError>>;

/// State shared by the successive controllers of one operation.
struct SharedState {
    checkpoints: Arc<CheckpointStore>,
    commands: NodeCommandQueue,
    progress: watch::Sender<ObservedProgress>,
    abort: CancellationToken,
    cancel: watch::Receiver<bool>,
    deadline: Nanos,
}

/// The result of supervising an operation, before it is evaluated.
struct Supervision {
    ended: Result<OperationOutcome, OperationError>,
    /// The interrupt's task if it was triggered. `missed` is set if it never was.
    interrupt_task: Option<InterruptTask>,
    missed: bool,
}

impl OperationRunner<'_> {
    /// Runs the operation to its end. Calls `began` once, when the operation has started.
    ///
    /// # Errors
    /// Fails if the operation never started or its controller failed.
    pub(crate) async fn run(
        &self,
        cancel: watch::Receiver<bool>,
        began: &(dyn Fn(&Evidence) + Send + Sync),
    ) -> Result<OperationOutcome, OperationError> {
        let progress = watch::Sender::new(ObservedProgress::default());
        let shared = SharedState {
            checkpoints: Arc::new(CheckpointStore::new(self.context.journal.clone(), self.id.to_owned())),
            commands: NodeCommandQueue::new(self.context.nodes.clone(), progress.clone()),
            progress,
            abort: CancellationToken::default(),
            cancel,
            deadline: self.context.clock.now().plus(self.plan.timeout),
        };
        let first = self.plan.work.initial_checkpoint(self.id);
        shared.checkpoints.write(&first).await?;
        let supervision = self.supervise(first, &shared, began).await;
        if !supervision
            .ended
            .as_ref()
            .is_ok_and(OperationOutcome::is_completed_or_aborted)
        {
            self.restart_stopped_nodes(&shared).await;
        }
        self.check_interrupt(&supervision.ended, supervision.missed, supervision.interrupt_task)
            .await;
        shared.checkpoints.close().await;
        let ended = supervision.ended?;
        let change = MigrationChange::Ended {
            how: ended.end,
            done: ended.done,
            reason: ended.text.clone(),
        };
        let recorder = self.recorder();
        recorder.record((ended.at, ended.since), ended.operation, change);
        if ended.end != MigrationEnd::Unknown && !self.plan.expected_outcome.allows(ended.end) {
            recorder.mark_inconclusive(format!(
                "{} was expected to end as {} but ended as {}: {}",
                self.id,
                self.plan.expected_outcome.as_str(),
                ended.end.as_str(),
                ended.text
            ));
        }
        Ok(ended)
    }

    /// Keeps a controller running until the operation ends, and injects the interrupt when it is due.
    async fn supervise(
        &self,
        first: Checkpoint,
        shared: &SharedState,
        began: &(dyn Fn(&Evidence) + Send + Sync),
    ) -> Supervision {
        let mut updates = shared.progress.subscribe();
        let mut cancel = shared.cancel.clone();
        let mut controller = match self.controller(first, shared) {
            Ok(controller) => controller,
            Err(error) => {
                return Supervision {
                    ended: Err(error),
                    interrupt_task: None,
                    missed: false,
                };
            }
        };
        let mut interrupt = self.plan.interrupt.as_ref();
        let (mut start_reported, mut interrupt_task) = (false, None);
        let ended = loop {
            let ended = tokio::select! {
                biased;
                () = cancelled(&mut cancel) => {
                    controller.abort();
                    // Wait for the task to stop, so that it cannot issue another command.
                    let _ = (&mut controller).await;
                    break Ok(self.cancelled_outcome(&updates.borrow()));
                }
                ended = &mut controller => Some(ended),
                _ = updates.changed() => None,
            };
            let now = updates.borrow_and_update().clone();
            if let (false, Some(evidence)) = (start_reported, &now.began) {
                start_reported = true;
                began(evidence);
            }
            if let Some(ended) = ended {
                break ended.unwrap_or_else(|error| Err(OperationError::ControllerFailed(error)));
            }
            let due = interrupt.filter(|it| it.is_due(&now, self.plan.work.phase_order()));
            // A phase can be reported before the nodes' roles are known, so wait for those.
            let Some((due, fault)) = due.and_then(|it| Some((it, it.fault(&now).ok()?))) else {
                continue;
            };
            interrupt = None;
            match (fault, due.with) {
                (Some(fault), _) => interrupt_task = Some(self.inject_interrupt(due, fault, shared)),
                (None, InterruptAction::Abort) => interrupt_task = Some(self.abort_operation(shared)),
                (None, _) => match self.replace(controller, shared).await {
                    Ok(next) => controller = next,
                    Err(error) => break Err(OperationError::Replace(error.into())),
                },
            }
        };
        Supervision {
            ended,
            interrupt_task,
            missed: interrupt.is_some(),
        }
    }

    /// Marks the run inconclusive if the interrupt never fired, or may have taken effect after the operation ended.
    async fn check_interrupt(
        &self,
        ended: &Result<OperationOutcome, OperationError>,
        missed: bool,
        interrupt_task: Option<InterruptTask>,
    ) {
        let Some(interrupt) = &self.plan.interrupt else {
            return;
        };
        if missed && ended.is_ok() {
            self.recorder().mark_inconclusive(format!(
                "the interrupt of {} never fired: the operation ended before it reached {}, or before any node \
                 had the role to interrupt",
                self.id, interrupt.at
            ));
        }
        let Some(interrupt_task) = interrupt_task else { return };
        // The task heals the interrupt after its duration, or immediately on cancellation.
        let effective = interrupt_task.await.unwrap_or_else(|error| Err(error.into()));
        match (effective, ended) {
            (Err(error), _) => self
                .recorder()
                .mark_inconclusive(format!("interrupt {}: {error}", interrupt_id(self.id))),
            // The abort came too late, whichever outcome the step accepts.
            (Ok(_), Ok(ended)) if interrupt.with == InterruptAction::Abort && ended.end == MigrationEnd::Completed => {
                self.recorder()
                    .mark_inconclusive(format!("{} completed although it was asked to abort", self.id))
            }
            (Ok(Some(effective)), Ok(ended)) if effective > ended.since => self.recorder().mark_inconclusive(format!(
                "the interrupt of {} took effect at {:.3} s, but the operation may have ended as early as {:.3} s",
                self.id,
                effective.as_millis_f64() / 1e3,
                ended.since.as_millis_f64() / 1e3
            )),
            (Ok(_), _) => {}
        }
    }

    fn recorder(&self) -> OperationRecorder {
        OperationRecorder {
            recorder: self.context.recorder.clone(),
            clock: self.context.clock,
            id: self.id.to_owned(),
            kind: self.kind,
            system: self.context.nodes.system.name().to_owned(),
        }
    }

    /// Spawns a controller that resumes from `checkpoint`.
    ///
    /// # Errors
    /// Fails if the system does not support the operation.
    fn controller(&self, checkpoint: Checkpoint, shared: &SharedState) -> Result<Controller, OperationError> {
        Ok(match checkpoint {
            Checkpoint::Asked {
                what: request,
                operation,
                version,
            } => {
                let watcher = OperationWatcher {
                    system: Arc::clone(&self.context.nodes.system),
                    clock: self.context.clock,
                    checkpoints: Arc::clone(&shared.checkpoints),
                    recorder: self.recorder(),
                    progress: shared.progress.clone(),
                    deadline: shared.deadline,
                };
                let AdminOperation::MoveCluster { to, bytes_per_second } = &request else {
                    return Ok(tokio::spawn(boxed(watcher.run(request, operation, version))));
                };
                // The system only prepares the copy. The harness, as the operator, opens the new cluster from it.
                let (to, rate) = (to.clone(), *bytes_per_second);
                let restore_state = move |from| RestoreCheckpoint::for_successors(to, from, rate);
                let restore_controller =
                    self.restore_controller(RestoreCheckpoint::new(Vec::new(), None, None), shared)?;
                tokio::spawn(boxed(async move {
                    let left = watcher.run(request, operation, version).await?;
                    match (left.end, left.operation) {
                        (MigrationEnd::Completed, Some(operation)) => {
                            let state = restore_state(cluster_move_backup_id(operation));
                            let opened = RestoreController {
                                state,
                                ..restore_controller
                            }
                            .run()
                            .await?;
                            Ok(OperationOutcome {
                                operation: Some(operation),
                                ..opened
                            })
                        }
                        _ => Ok(left),
                    }
                }))
            }
            Checkpoint::Rolling(state) => {
                let rollout_controller = RolloutController {
                    nodes: self.context.nodes.clone(),
                    commands: shared.commands.clone(),
                    stats: self.context.stats.clone(),
                    clock: self.context.clock,
                    checkpoints: Arc::clone(&shared.checkpoints),
                    recorder: self.recorder(),
                    progress: shared.progress.clone(),
                    abort: shared.abort.clone(),
                    timeout: self.plan.timeout,
                    deadline: shared.deadline,
                    previous_poll: None,
                    state: *state,
                };
                tokio::spawn(boxed(rollout_controller.run()))
            }
            Checkpoint::Procedure { steps } => {
                let controller = ProcedureController {
                    nodes: self.context.nodes.clone(),
                    commands: shared.commands.clone(),
                    clock: self.context.clock,
                    recorder: self.recorder(),
                    progress: shared.progress.clone(),
                    deadline: shared.deadline,
                    previous_poll: None,
                    done: ProgressCounts::default(),
                };
                tokio::spawn(boxed(async move { Ok(controller.run(steps).await) }))
            }
            Checkpoint::Restoring(state) => tokio::spawn(boxed(self.restore_controller(*state, shared)?.run())),
            Checkpoint::Keeping(state) => {
                let backup_controller = BackupController {
                    backups: self.backups()?,
                    clock: self.context.clock,
                    checkpoints: Arc::clone(&shared.checkpoints),
                    recorder: self.recorder(),
                    progress: shared.progress.clone(),
                    abort: shared.abort.clone(),
                    deadline: shared.deadline,
                    state: *state,
                };
                tokio::spawn(boxed(backup_controller.run()))
            }
        })
    }

    fn restore_controller(
        &self,
        state: RestoreCheckpoint,
        shared: &SharedState,
    ) -> Result<RestoreController, OperationError> {
        Ok(RestoreController {
            backups: self.backups()?,
            nodes: self.context.nodes.clone(),
            commands: shared.commands.clone(),
            clock: self.context.clock,
            checkpoints: Arc::clone(&shared.checkpoints),
            recorder: self.recorder(),
            progress: shared.progress.clone(),
            deadline: shared.deadline,
            state,
        })
    }

    fn backups(&self) -> Result<Arc<dyn BackupApi>, OperationError> {
        let system = &self.context.nodes.system;
        system
            .backups()?
            .api()
            .ok_or_else(|| SystemError::NotLaidOut(system.name().to_owned()).into())
    }

    /// Kills the controller and starts a replacement from the journal.
    async fn replace(&self, controller: Controller, shared: &SharedState) -> Result<Controller, OperationError> {
        let recorder = self.recorder();
        let record = |change| recorder.record_interrupt(("kill", "controller"), change);
        record(FaultChange::Requested);
        controller.abort();
        match controller.await {
            Err(error) if error.is_cancelled() => {}
            // The controller finished first, so nothing was killed and nothing needs resuming.
            ended => {
                record(FaultChange::Skipped {
                    reason: "the controller had already finished".to_owned(),
                });
                return match ended {
                    Ok(ended) => Ok(tokio::spawn(boxed(async move { ended }))),
                    Err(error) => Err(OperationError::ControllerAlreadyFailed(error)),
                };
            }
        }
        let killed = self.context.clock.now();
        record(FaultChange::Installed {
            effective: killed,
            evidence: "the controller's task was dropped before it finished".to_owned(),
        });
        let checkpoint = shared.checkpoints.read().await?;
        let found = serde_json::to_string(&checkpoint).unwrap_or_default();
        let at = self.context.clock.now();
        let change = MigrationChange::TakenOver { found: found.clone() };
        recorder.record((at, killed), None, change);
        let next = self.controller(checkpoint, shared)?;
        record(FaultChange::HealRequested);
        record(FaultChange::Healed {
            healed: at,
            evidence: format!("a replacement controller resumed from checkpoint {found}"),
        });
        Ok(next)
    }

    /// Injects the interrupt as a separate fault and heals it after its duration.
    fn inject_interrupt(&self, interrupt: &Interrupt, fault: FaultSpec, shared: &SharedState) -> InterruptTask {
        let inject_interrupt = InterruptFault {
            engine: self.context.engine.clone(),
            clock: self.context.clock,
            id: interrupt_id(self.id),
            fault,
            heal_after: interrupt.heal_after(),
            cancel: shared.cancel.clone(),
        };
        tokio::spawn(boxed(async move { Ok(inject_interrupt.run().await?) }))
    }

    /// Aborts the operation, through the system or through the controller.
    fn abort_operation(&self, shared: &SharedState) -> InterruptTask {
        let (system, clock) = (Arc::clone(&self.context.nodes.system), self.context.clock);
        let (checkpoints, recorder, abort) = (Arc::clone(&shared.checkpoints), self.recorder(), shared.abort.clone());
        tokio::spawn(boxed(async move {
            let record = |change| recorder.record_interrupt(("abort", "operation"), change);
            record(FaultChange::Requested);
            let result = match checkpoints.read().await? {
                Checkpoint::Asked {
                    operation: Some(operation),
                    ..
                } => system
                    .membership()?
                    .abort_operation(operation)
                    .await
                    .map_err(OperationError::System),
                Checkpoint::Rolling(_) | Checkpoint::Keeping(_) => {
                    abort.cancel();
                    Ok("the controller was told to abort".to_owned())
                }
                _ => Err(OperationError::NoId),
            };
            let evidence = match result {
                Ok(evidence) => evidence,
                Err(error) => {
                    record(FaultChange::Skipped {
                        reason: error.to_string(),
                    });
                    return Err(error.into());
                }
            };
            let at = clock.now();
            record(FaultChange::Installed {
                effective: at,
                evidence,
            });
            record(FaultChange::HealRequested);
            record(FaultChange::Healed {
                healed: at,
                evidence: "an abort has nothing to heal".to_owned(),
            });
            // No time is needed: an accepted abort and the final outcome show that the operation was still running.
            Ok(None)
        }))
    }

    /// Starts any nodes that an unfinished operation may have left stopped.
    async fn restart_stopped_nodes(&self, shared: &SharedState) {
        let stops_nodes = matches!(
            self.plan.work,
            OperationKind::Rollout(_)
                | OperationKind::Restore { .. }
                | OperationKind::Delegated(AdminOperation::MoveCluster { .. })
        );
        if !stops_nodes {
            return;
        }
        let left = match shared.checkpoints.read().await {
            Ok(Checkpoint::Rolling(state)) => state.may_be_down(),
            Ok(Checkpoint::Asked { .. } | Checkpoint::Keeping(_) | Checkpoint::Procedure { .. }) => return,
            // Nothing was stopped yet.
            Ok(Checkpoint::Restoring(state)) if state.backup.is_none() => return,
            Ok(Checkpoint::Restoring(state)) if state.can_start() => state.nodes,
            Ok(Checkpoint::Restoring(_)) => {
                // A mix of restored and empty initial members cannot form a cluster.
                self.recorder().mark_inconclusive(format!(
                    "{} left all nodes down, with their data directories emptied",
                    self.id
                ));
                return;
            }
            Err(error) => {
                self.recorder()
                    .mark_inconclusive(format!("cannot determine which nodes {} left down: {error}", self.id));
                return;
            }
        };
        for node in left {
            if let Err(reason) = shared.commands.start(&node).await {
                self.recorder()
                    .mark_inconclusive(format!("{} left {node} down: {reason}", self.id));
            }
        }
    }

    fn cancelled_outcome(&self, progress: &ObservedProgress) -> OperationOutcome {
        let at = self.context.clock.now();
        let phase = progress.entered.last().map_or("no phase", String::as_str);
        OperationOutcome {
            end: MigrationEnd::Unknown,
            at,
            since: at,
            operation: None,
            done: progress.done,
            text: format!("the operation was cancelled in {phase}"),
        }
    }
}

impl OperationKind {
    /// Returns the initial checkpoint. `id` identifies the operation within the run.
    fn initial_checkpoint(&self, id: &str) -> Checkpoint {
        match self {
            Self::Delegated(request) => Checkpoint::Asked {
                what: request.clone(),
                operation: None,
                version: 0,
            },
            Self::Rollout(rollout) => Checkpoint::Rolling(Box::new(RolloutCheckpoint::new(rollout.clone()))),
            Self::Procedure(steps) => Checkpoint::Procedure { steps: steps.clone() },
            Self::Restore {
                nodes,
                from,
                bytes_per_second,
            } => Checkpoint::Restoring(Box::new(RestoreCheckpoint::new(
                nodes.clone(),
                from.clone(),
                *bytes_per_second,
            ))),
            Self::Backup {
                writers,
                bytes_per_second,
                follow,
                held,
            } => {
                let backup = Backup {
                    id: id.to_owned(),
                    writers: writers.clone(),
                    bytes_per_second: *bytes_per_second,
                    held: *held,
                };
                Checkpoint::Keeping(Box::new(BackupCheckpoint::new(backup, *follow)))
            }
        }
    }

    /// Returns the phases in order, or `None` if they repeat.
    fn phase_order(&self) -> Option<&'static [&'static str]> {
        match self {
            Self::Delegated(request) => Some(request.phases()),
            Self::Rollout(_) | Self::Procedure(_) => None,
            Self::Backup { .. } => Some(BACKUP_PHASES),
            Self::Restore { .. } => Some(RESTORE_PHASES),
        }
    }
}
