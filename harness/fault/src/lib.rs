//! Fault kinds and the engine that injects and heals them. Each kind has its own file, where it
//! implements [`FaultKind`] and calls [`register_fault!`].
//!
//! When a fault is due, its kind resolves the targets against a [`ResolveContext`] and returns an [`Action`], which the
//! [`Engine`] applies. Faults are idempotent, have a lease, and are synced to the undo journal before they are applied.
//! Injection and healing are both verified independently of the mechanism that applies them. Overlapping faults do not
//! undo each other; see [`Injector`] for the limits of custom faults.

mod amount;
mod engine;
mod evidence;
mod injector;
mod operation;
mod registry;
mod resolve;
mod spec;
mod spec_error;
mod status_snapshot;

pub use admin::add_nodes::AddNodes;
pub use admin::backup::Backup;
pub use admin::drain::Drain;
pub use admin::exec::Exec;
pub use admin::migrate::{Migrate, Shards};
pub use admin::move_cluster::MoveCluster;
pub use admin::move_leader::MoveLeader;
pub use admin::move_replica::MoveReplica;
pub use admin::rebalance::Rebalance;
pub use admin::remove_nodes::RemoveNodes;
pub use admin::replace_node::ReplaceNode;
pub use admin::restore::Restore;
pub use admin::rollback::Rollback;
pub use admin::rolling_restart::RollingRestart;
pub use admin::split_shard::SplitShard;
pub use admin::spread_leaders::SpreadLeaders;
pub use admin::transfer_leader::TransferLeader;
pub use admin::undrain_zone::UndrainZone;
pub use admin::upgrade::Upgrade;
pub use admin::wipe::Wipe;
pub use amount::Amount;
pub use client::disconnect::{Disconnect, Reconnect};
pub use client::load::Load;
pub use client::pause_clients::PauseClients;
pub use client::restart_clients::RestartClients;
pub use clock::{jump::ClockJump, offset::ClockOffset, skew::ClockSkew};
pub use disk::{delay::DiskDelay, error::DiskError, full::DiskFull};
pub use engine::{ArmedFault, Engine, EngineParts, FaultError, Injection, LEASE};
pub use evidence::Evidence;
#[doc(hidden)]
pub use firedrill_core::registry::inventory;
pub use injector::{CustomAction, Injector, InjectorContext, InjectorError};
pub use network::bandwidth::Bandwidth;
pub use network::connections::Connections;
pub use network::delay::Delay;
pub use network::duplicate::Duplicate;
pub use network::flap::{Flap, TIMES_MAX};
pub use network::isolate::Isolate;
pub use network::loss::Loss;
pub use network::partition::{Partition, PartitionShape};
pub use network::reorder::Reorder;
pub use network::reset::Reset;
pub use network::{
    repair::{OperatorAccess, Repair},
    until_repaired::UntilRepaired,
};
pub use operation::{
    BatchSize, ExpectedOutcome, Health, HealthGate, Interrupt, InterruptAction, KillTarget, OnFailure, OperationPlan,
    ParseBatchSizeError, ParseTriggerError, PartitionSides, ReleaseChange, Rollout, RolloutThrottle, Trigger,
    interrupt_id,
};
pub use pod::{drain_host::DrainHost, evict::Evict, rolling_update::RollingUpdate, scale::Scale};
pub use process::cold_start::ColdStart;
pub use process::crash_loop::CrashLoop;
pub use process::freeze::Freeze;
pub use process::kill::Kill;
pub use process::limit::Limit;
pub use process::power_loss::PowerLoss;
pub use process::restart::Restart;
pub use process::stop::Stop;
pub use process::stop_all::{StartStage, StopAll};
pub use registry::{FaultSpec, RegisteredFault, all, find};
pub use resolve::{Action, LinkRules, ResolveContext, ResolvedFault};
pub use spec::{FaultGroup, FaultKind, FaultKindInfo};
pub use spec_error::SpecError;

mod admin;
mod client;
mod clock;
mod disk;
mod network;
mod pod;
mod process;
#[cfg(test)]
mod tests;
