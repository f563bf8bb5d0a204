//! Admin operations: long-running work, such as migrations, rollouts and backups, that can be interrupted.
//!
//! The system runs most operations itself, and the harness only starts and polls them ([`watcher`]). Each observed
//! phase is recorded in the history with the interval in which it began.
//!
//! A step can specify an [`Interrupt`] against the source, the target, the placement leader or the controller. The
//! controller is a task that drives or polls the operation. Killing it drops the task, and a replacement resumes using
//! only the run's on-disk journal ([`checkpoint`]).
//!
//! - `plan`: the work, timeout and expected outcome.
//! - `goal_options`, `rollout_options`: parameters shared by several fault kinds.
//! - `runner`: runs the controller and the interrupt.
//! - `interrupt`: the interrupt's trigger.
//! - `watcher`: the controller for operations that the system runs.
//! - `rollout`, `rollout_controller`, `node_restart`, `health_gate`: rollouts, which the harness drives.
//! - `procedure_controller`: membership changes, switchovers and commands on external systems.
//! - `pod_steps`: the steps of a procedure that Kubernetes carries out.
//! - `rollout_tracking`: registers a rollout with the system.
//! - `backup_controller`, `restore_controller`: the controllers for backups and restores.
//! - `command_queue`: serialises commands to nodes.
//! - `checkpoint`: controller state saved for resumption.
//! - `context`: what the controllers share, and the recording of their events.

mod backup_controller;
#[cfg(test)]
mod backup_tests;
mod checkpoint;
mod command_queue;
mod context;
mod error;
mod goal_options;
mod health_gate;
mod interrupt;
mod node_restart;
mod plan;
mod pod_steps;
mod procedure_controller;
mod restore_controller;
mod rollout;
mod rollout_controller;
mod rollout_options;
#[cfg(test)]
mod rollout_tests;
mod rollout_tracking;
mod runner;
mod state;
#[cfg(test)]
mod tests;
mod watcher;

pub(crate) use checkpoint::Checkpoint;
pub(crate) use goal_options::{
    check_node_list, check_node_target, check_rate, check_shard, goal_step, groups_held_by, repeated,
};
pub use health_gate::{Health, HealthGate};
pub use interrupt::{Interrupt, InterruptAction, KillTarget, PartitionSides, Trigger, interrupt_id};
pub use plan::ExpectedOutcome;
pub(crate) use plan::{CommonOptions, operation_step};
pub use rollout::{BatchSize, OnFailure, RolloutThrottle};
pub(crate) use rollout_options::RolloutOptions;
pub(crate) use state::{BackupCheckpoint, RestoreCheckpoint};
