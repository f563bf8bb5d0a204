//! Runs an operation from start to end: supervises its controller and injects its interrupt.

use std::sync::Arc;

use firedrill_core::{
    base::{Nanos, boxed},
    history::{
        Event, FaultChange, FaultEffects, FaultEvent, HarnessKind, MigrationChange, MigrationEnd, ProgressCounts,
    },
};
use firedrill_system::{AdminOperation, BackupApi, SystemError, cluster_move_backup_id};
use tokio::task::JoinHandle;

use super::{
    backup_controller::BackupController,
    checkpoint::Checkpoint,
    context::{Operation, OperationOutcome},
    error::OperationError,
    interrupt::{Interrupt, InterruptAction, interrupt_id},
    plan::OperationPlan,
    procedure_controller::ProcedureController,
    restore_controller::RestoreController,
    rollout_controller::RolloutController,
    state::RestoreCheckpoint,
};
use crate::{engine::Engine, prelude::*, registry::FaultSpec};

type Controller = JoinHandle<Result<OperationOutcome, OperationError>>;

/// The interrupt's task. Returns when the interrupt took effect, if known.
type InterruptTask = JoinHandle<Result<Option<Nanos>, BoxError>>;

/// What happened while an operation was supervised.
#[derive(Default)]
struct Supervision {
    /// The evidence that the operation has started.
    began: Option<Evidence>,
    /// The interrupt's task if it was triggered. `missed` is set if it never was.
    interrupt_task: Option<InterruptTask>,
    missed: bool,
}

#[async_trait]
impl Injector for OperationPlan {
    async fn prepare(&self, fault: &FaultContext) -> Result<(), SpecError> {
        let has_gate = matches!(&self.work, Checkpoint::Rollout(state) if state.rollout.gate.is_some());
        if has_gate && fault.shared.stats.get().is_none() {
            return SpecError::invalid("a health gate is evaluated on a load; start one, or use `gate: none`");
        }
        Ok(())
    }

    /// Runs the operation to its end.
    async fn inject(&mut self, fault: &FaultContext) -> Result<Injected, BoxError> {
        let (op, mut seen) = (Operation::new(fault, self.timeout), Supervision::default());
        op.checkpoints.write(&self.work).await?;
        let ended = self.supervise(&op, &mut seen).await;
        let end = ended.as_ref().map(|ended| ended.end);
        if !end.is_ok_and(|it| self.expected_outcome.allows(it)) && fault.clock().now() >= op.deadline {
            let (id, timeout) = (fault.id(), self.timeout);
            let text = format!("{id} did not end as expected within its timeout of {timeout:?}");
            fault.nodes().note(HarnessKind::OperationTimedOut, text);
        }
        if !matches!(end, Ok(MigrationEnd::Completed | MigrationEnd::Aborted)) {
            self.restart_stopped_nodes(&op).await;
        }
        let began = seen.began.take();
        self.check_interrupt(&op, ended.as_ref().ok(), seen).await;
        op.checkpoints.close().await;
        let OperationOutcome {
            end,
            at,
            since,
            operation,
            done,
            text,
        } = ended?;
        let (how, reason) = (end, text.clone());
        op.record((at, since), operation, MigrationChange::Ended { how, done, reason });
        if end == MigrationEnd::Unknown {
            return Err(text.into());
        }
        let (id, expected, text) = (fault.id(), self.expected_outcome, format!("{}: {text}", end.as_str()));
        if !expected.allows(end) {
            op.mark_inconclusive(format!(
                "{id} was expected to end as {} but ended as {text}",
                expected.as_str()
            ));
        }
        let began = began.ok_or_else(|| format!("the operation was never observed to start: {text}"))?;
        fault.record_heal(id, Ok(Evidence { at, text }));
        Ok(Injected::Recorded {
            effective: Some(began.at),
            text: began.text,
            confirmed: true,
            undone: true,
        })
    }
}

impl OperationPlan {
    /// Keeps a controller running until the operation ends, and injects the interrupt when it is due.
    async fn supervise(&self, op: &Operation, seen: &mut Supervision) -> Result<OperationOutcome, OperationError> {
        let mut updates = op.progress.subscribe();
        let mut controller = op.controller(self.work.clone())?;
        seen.missed = self.interrupt.is_some();
        loop {
            let ended = tokio::select! {
                biased;
                () = op.fault.cancelled() => {
                    controller.abort();
                    // Wait for the task to stop, so that it cannot issue another command.
                    let _ = (&mut controller).await;
                    let progress = updates.borrow();
                    let phase = progress.entered.last().map_or("no phase", String::as_str);
                    let text = format!("the operation was cancelled in {phase}");
                    return Ok(op.outcome(MigrationEnd::Unknown, progress.done, text));
                }
                ended = &mut controller => Some(ended),
                _ = updates.changed() => None,
            };
            let now = updates.borrow_and_update().clone();
            if let (None, Some(evidence)) = (&seen.began, &now.began) {
                op.fault.record_injection(op.fault.id(), Ok(evidence));
                seen.began = Some(evidence.clone());
            }
            if let Some(ended) = ended {
                return ended.map_err(OperationError::ControllerFailed)?;
            }
            let pending = self.interrupt.as_ref().filter(|_| seen.missed);
            let due = pending.filter(|it| it.is_due(&now, self.work.phase_order()));
            // A phase can be reported before the nodes' roles are known, so wait for those.
            let Some((due, fault)) = due.and_then(|it| Some((it, it.fault(&now)?))) else {
                continue;
            };
            seen.missed = false;
            match (fault, due.with) {
                (Some(fault), _) => {
                    seen.interrupt_task = Some(tokio::spawn(boxed(op.clone().interrupt(due.clone(), fault))))
                }
                (None, InterruptAction::Abort) => seen.interrupt_task = Some(tokio::spawn(boxed(op.clone().abort()))),
                (None, _) => {
                    let next = op.replace(controller).await;
                    controller = next.map_err(|error| OperationError::Replace(error.into()))?;
                }
            }
        }
    }

    /// Marks the run inconclusive if the interrupt never fired, or may have taken effect after the operation ended.
    async fn check_interrupt(&self, op: &Operation, ended: Option<&OperationOutcome>, seen: Supervision) {
        let (Some(interrupt), id) = (&self.interrupt, op.fault.id()) else {
            return;
        };
        if seen.missed && ended.is_some() {
            op.mark_inconclusive(format!(
                "the interrupt of {id} never fired: the operation ended before it reached {}, or before any node \
                 had the role to interrupt",
                interrupt.at
            ));
        }
        let Some(task) = seen.interrupt_task else { return };
        // The task heals the interrupt after its duration, or immediately on cancellation.
        let effective = task.await.unwrap_or_else(|error| Err(error.into()));
        op.mark_inconclusive(match (effective, ended) {
            (Err(error), _) => format!("interrupt {}: {error}", interrupt_id(id)),
            // The abort came too late, whichever outcome the step accepts.
            (Ok(_), Some(ended))
                if interrupt.with == InterruptAction::Abort && ended.end == MigrationEnd::Completed =>
            {
                format!("{id} completed although it was asked to abort")
            }
            (Ok(Some(effective)), Some(ended)) if effective > ended.since => format!(
                "the interrupt of {id} took effect at {:.3} s, but the operation may have ended as early as {:.3} s",
                effective.as_millis_f64() / 1e3,
                ended.since.as_millis_f64() / 1e3
            ),
            (Ok(_), _) => return,
        });
    }

    /// Starts any nodes that an unfinished operation may have left stopped.
    async fn restart_stopped_nodes(&self, op: &Operation) {
        let stops_nodes = match &self.work {
            Checkpoint::Delegated { request, .. } => matches!(request, AdminOperation::MoveCluster { .. }),
            Checkpoint::Rollout(_) | Checkpoint::Restore(_) => true,
            Checkpoint::Backup(_) | Checkpoint::Procedure { .. } => false,
        };
        if !stops_nodes {
            return;
        }
        let id = op.fault.id();
        let left = match op.checkpoints.read().await {
            Ok(Checkpoint::Rollout(state)) => state.may_be_down(),
            Ok(Checkpoint::Delegated { .. } | Checkpoint::Backup(_) | Checkpoint::Procedure { .. }) => return,
            // Nothing was stopped yet.
            Ok(Checkpoint::Restore(state)) if state.backup.is_none() => return,
            Ok(Checkpoint::Restore(state)) if state.can_start() => state.nodes,
            // A mix of restored and empty initial members cannot form a cluster.
            Ok(Checkpoint::Restore(_)) => {
                return op.mark_inconclusive(format!("{id} left all nodes down, with their data directories emptied"));
            }
            Err(error) => return op.mark_inconclusive(format!("cannot determine which nodes {id} left down: {error}")),
        };
        for node in left {
            if let Err(reason) = op.start(&node).await {
                op.mark_inconclusive(format!("{id} left {node} down: {reason}"));
            }
        }
    }
}

impl Operation {
    /// Spawns a controller that resumes from `checkpoint`.
    ///
    /// # Errors
    /// Fails if the system does not support the operation.
    fn controller(&self, checkpoint: Checkpoint) -> Result<Controller, OperationError> {
        let op = self.clone();
        Ok(match checkpoint {
            Checkpoint::Delegated {
                request,
                operation,
                version,
            } => {
                let AdminOperation::MoveCluster { to, bytes_per_second } = request.clone() else {
                    return Ok(tokio::spawn(boxed(op.watch(request, operation, version))));
                };
                // The system only prepares the copy. The harness, as the operator, opens the new cluster from it.
                let backups = self.backups()?;
                tokio::spawn(boxed(async move {
                    let left = op.clone().watch(request, operation, version).await?;
                    let (MigrationEnd::Completed, operation @ Some(id)) = (left.end, left.operation) else {
                        return Ok(left);
                    };
                    let state = RestoreCheckpoint::for_successors(to, cluster_move_backup_id(id), bytes_per_second);
                    let opened = RestoreController { op, backups, state }.run().await?;
                    Ok(OperationOutcome { operation, ..opened })
                }))
            }
            Checkpoint::Rollout(state) => tokio::spawn(boxed(RolloutController { op, state: *state }.run())),
            Checkpoint::Procedure { steps } => {
                let done = ProgressCounts::default();
                tokio::spawn(boxed(
                    async move { Ok(ProcedureController { op, done }.run(steps).await) },
                ))
            }
            Checkpoint::Restore(state) => {
                let (backups, state) = (self.backups()?, *state);
                tokio::spawn(boxed(RestoreController { op, backups, state }.run()))
            }
            Checkpoint::Backup(state) => {
                let (backups, state) = (self.backups()?, *state);
                tokio::spawn(boxed(BackupController { op, backups, state }.run()))
            }
        })
    }

    fn backups(&self) -> Result<Arc<dyn BackupApi>, OperationError> {
        let system = &self.nodes.system;
        let api = system.backups()?.api();
        api.ok_or_else(|| SystemError::NotLaidOut(system.name().to_owned()).into())
    }

    /// Kills the controller and starts a replacement from the journal.
    async fn replace(&self, controller: Controller) -> Result<Controller, OperationError> {
        let record = |change| self.record_interrupt("kill", "controller", change);
        record(FaultChange::Requested);
        controller.abort();
        match controller.await {
            Err(error) if error.is_cancelled() => {}
            // The controller finished first, so nothing was killed and nothing needs resuming.
            ended => {
                let reason = "the controller had already finished".to_owned();
                record(FaultChange::Skipped { reason });
                let ended = ended.map_err(OperationError::ControllerAlreadyFailed)?;
                return Ok(tokio::spawn(boxed(async move { ended })));
            }
        }
        let killed = self.clock.now();
        record(FaultChange::Installed {
            effective: killed,
            evidence: "the controller's task was dropped before it finished".to_owned(),
        });
        let checkpoint = self.checkpoints.read().await?;
        let (found, at) = (serde_json::to_string(&checkpoint).unwrap_or_default(), self.clock.now());
        let evidence = format!("a replacement controller resumed from checkpoint {found}");
        self.record((at, killed), None, MigrationChange::TakenOver { found });
        let next = self.controller(checkpoint)?;
        record(FaultChange::HealRequested);
        record(FaultChange::Healed { healed: at, evidence });
        Ok(next)
    }

    /// Injects the interrupt as a separate fault and heals it after its duration. Returns when it took effect, or
    /// `None` if it did not or was cancelled first.
    async fn interrupt(self, interrupt: Interrupt, fault: FaultSpec) -> Result<Option<Nanos>, BoxError> {
        let (engine, id) = (Engine::of(&self.fault), interrupt_id(self.fault.id()));
        let armed = engine.arm(&id, &fault).await?;
        // Arming can wait on an unresponsive node. If `heal_all` ran in the meantime, it would miss this fault.
        if *self.fault.state.cancel.borrow() {
            return Ok(None);
        }
        let injection = armed.fire().await?;
        if injection.lasts {
            let heal_at = self.clock.now().plus(interrupt.heal_after());
            self.fault.cancelled_before(heal_at).await;
            engine.heal(&id).await?;
        }
        Ok(injection.effective)
    }

    /// Aborts the operation, through the system or through the controller.
    async fn abort(self) -> Result<Option<Nanos>, BoxError> {
        let record = |change| self.record_interrupt("abort", "operation", change);
        record(FaultChange::Requested);
        let result = match self.checkpoints.read().await? {
            Checkpoint::Delegated {
                operation: Some(id), ..
            } => {
                let aborted = self.nodes.system.membership()?.abort_operation(id).await;
                aborted.map_err(OperationError::System)
            }
            Checkpoint::Rollout(_) | Checkpoint::Backup(_) => {
                self.abort.cancel();
                Ok("the controller was told to abort".to_owned())
            }
            _ => Err(OperationError::NoId),
        };
        let evidence = result.inspect_err(|error| {
            record(FaultChange::Skipped {
                reason: error.to_string(),
            })
        })?;
        let effective = self.clock.now();
        record(FaultChange::Installed { effective, evidence });
        record(FaultChange::HealRequested);
        record(FaultChange::Healed {
            healed: effective,
            evidence: "an abort has nothing to heal".to_owned(),
        });
        // No time is needed: an accepted abort and the final outcome show that the operation was still running.
        Ok(None)
    }

    /// Records an event for an interrupt that does not go through the fault engine.
    fn record_interrupt(&self, kind: &str, target: &str, change: FaultChange) {
        self.nodes.recorder.record(Event::Fault(FaultEvent {
            at: self.clock.now(),
            id: interrupt_id(self.fault.id()),
            kind: kind.to_owned(),
            system: self.nodes.system.name().to_owned(),
            targets: vec![target.to_owned()],
            shards: Vec::new(),
            effects: FaultEffects {
                description: Some(format!("{kind} of {target}")),
                ..FaultEffects::default()
            },
            resolved: None,
            change,
        }));
    }
}
