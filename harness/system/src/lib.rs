//! Systems under test: their topology, how to start their nodes, and how to query their status.
//!
//! A [`System`] only describes and queries its nodes. A backend starts them, and the fault engine injects faults. To
//! add a system, implement the trait and register it with `firedrill::register_system!`. Six methods are
//! required. The optional interfaces, such as [`Leadership`], decide which faults the planner accepts.

mod admin_operation;
mod affected;
mod backup;
mod capabilities;
pub mod clients;
mod command;
pub mod driver;
mod error;
mod health;
mod operator;
pub mod scripted;
mod spec;

use std::{any::Any, collections::BTreeMap, net::SocketAddr, path::Path, time::Duration};

pub use admin_operation::{
    ABORTED, ABORTING, AcceptedOperation, AdminOperation, DONE, DRAIN_PHASES, FILL_PHASES, Goal, LEADERS_PHASES,
    MOVE_CLUSTER_PHASES, MOVE_PHASES, MOVE_REPLICAS, OperationProgress, REPLICAS_PHASES, ReplicaMove, SPLIT_PHASES,
    Throttle, WipeOutcome,
};
pub use affected::affected_groups;
pub use backup::{
    AppliedIndexes, BACKUP_PHASES, Backup, BackupApi, BackupProgress, ByteRate, RESTORE_PHASES, RestoreSummary,
    VERIFYING, VerifiedBackup, WriterProgress, WriterState, cluster_move_backup_id,
};
pub use capabilities::{Backups, Leadership, Membership, OperatorTools, Releases, capabilities};
pub use command::admin_spec::{AdminSpec, INITIAL_RELEASE, Operations, Release, Role};
pub use command::{
    Command, ambiguous_port, missing, missing_driver, missing_for_clock_faults, needs_namespaces, why_not_isolated,
};
pub use error::{SystemError, Unsupported};
pub use health::wait_until_healthy;
pub use operator::{Hook, HookCall, Operator};
pub use spec::{
    CommandSpec, DiskKind, DriverSpec, Isolation, Lifecycle, RegisteredSpec, ScriptedEffect, ScriptedOutage,
    ScriptedReaction, ScriptedSpec, SystemKind, SystemSpec, TlsSpec,
};

use firedrill_backend::{Backend, Capability, LinkId, NodeSpec};
use firedrill_core::{
    base::{RngStreams, RunClock},
    history::{NodeStatus, Recorder},
    target::{NodeName, Observations, Topology},
};
use firedrill_workload::{LoadSpec, Workload};

/// The recorder, clock and RNG given to a workload.
#[derive(Clone, Debug)]
pub struct WorkloadContext {
    /// Records every operation.
    pub recorder: Recorder,
    /// The run's clock.
    pub clock: RunClock,
    /// The run's seeded random streams.
    pub streams: RngStreams,
    /// The system's index within the run, from 0. It keeps the IDs of different systems distinct.
    pub number: u16,
}

/// The links through which one group of clients reaches the nodes.
#[derive(Clone, Debug, Default)]
pub struct ClientLinks {
    /// The address to dial for each node's client port.
    pub addresses: BTreeMap<NodeName, SocketAddr>,
    /// The labels of the group's operations, such as its `zone`.
    pub labels: BTreeMap<String, String>,
}

/// A system under test.
#[async_trait::async_trait]
pub trait System: Any + Send + Sync {
    /// Returns the system's name within the run: `main` unless the scenario has several systems.
    fn name(&self) -> &str;

    /// Returns the system's kind, such as `command`.
    fn kind(&self) -> &'static str;

    /// Returns the nodes, their zones, and the replica groups with the nodes that may host them.
    fn topology(&self) -> &Topology;

    /// Returns the topology without the nodes that are not members now: spares that have not been started, and nodes that
    /// were removed and stopped.
    fn current_topology(&self) -> Topology {
        self.topology().clone()
    }

    /// Sets whether `node` is a member, after something else has added or removed it. Only members get load.
    ///
    /// # Errors
    /// Fails if the node is unknown, or the system has fixed members, which is the default.
    fn set_member(&self, _node: &str, _is_member: bool) -> Result<(), SystemError> {
        Err(Unsupported::new(self.name(), "scaling").into())
    }

    /// Introduces another system of the run, whose addresses this one may need. Called after `other` is laid out and
    /// before this system is.
    fn link_to(&mut self, _other: &dyn System) {}

    /// Reserves ports, opens links, and writes the nodes' files into `dir`, the system's own directory. Called once,
    /// before the first node starts.
    ///
    /// # Errors
    /// Fails if the backend cannot allocate the resources or the directory cannot be written.
    async fn layout(&mut self, backend: &dyn Backend, dir: &Path) -> Result<(), SystemError>;

    /// Returns the spec for starting or restarting `node`.
    ///
    /// # Errors
    /// Fails if the node is unknown or the system is not laid out.
    fn node_spec(&self, node: &str) -> Result<NodeSpec, SystemError>;

    /// Returns the names of a node's ports, in the order of [`NodeSpec::listens`]. By default the first is `client`.
    fn port_names(&self) -> Vec<String> {
        vec!["client".to_owned()]
    }

    /// Returns the non-storage processes, which start after the nodes. Node faults do not target them, but network
    /// faults apply to their links. [`System::node_spec`] returns how to start each one.
    fn auxiliary_processes(&self) -> Vec<NodeName> {
        Vec::new()
    }

    /// Returns the auxiliary processes that start last and one at a time, each after the previous one is healthy.
    fn sequential_processes(&self) -> Vec<NodeName> {
        Vec::new()
    }

    /// Sets up the state that clients should find, such as leader placement. Called once all processes are running.
    ///
    /// # Errors
    /// Fails if that state is not reached.
    async fn apply_initial_placement(&self, _clock: RunClock) -> Result<(), SystemError> {
        Ok(())
    }

    /// Returns the address of `node`'s client port that bypasses the links, so that network faults do not affect it.
    /// Returns `None` if the node is unknown or the system does not provide addresses, which is the default.
    fn direct_address(&self, _node: &str) -> Option<SocketAddr> {
        None
    }

    /// Returns the links for clients that a test provides. By default there are none.
    fn client_links(&self) -> ClientLinks {
        ClientLinks::default()
    }

    /// Queries `node` directly, bypassing the links. Returns `None` if it does not respond within 300 ms.
    async fn observe(&self, _node: &str) -> Option<NodeStatus> {
        None
    }

    /// Returns why the `running` processes (all started so far) are unhealthy, or `None` if all are healthy. By
    /// default, a ready process is healthy.
    async fn health_check(&self, _running: &[NodeName]) -> Option<String> {
        None
    }

    /// Returns the one-way latency of `link` that models the distance between its ends.
    fn base_latency(&self, _link: &LinkId) -> Duration {
        Duration::ZERO
    }

    /// Returns the replica groups that become unavailable if `nodes` fail, named as in
    /// [`firedrill_core::history::Operation::shard`].
    fn affected_groups(&self, nodes: &[NodeName], observations: &Observations) -> Vec<String> {
        affected_groups(&self.current_topology(), nodes, observations)
    }

    /// Returns the system's [`Leadership`] interface.
    ///
    /// # Errors
    /// Fails if it has none, which is the default.
    fn leadership(&self) -> Result<&dyn Leadership, Unsupported> {
        Err(Unsupported::new(self.name(), "leader transfer"))
    }

    /// Returns the system's [`Membership`] interface.
    ///
    /// # Errors
    /// Fails if it has none, which is the default.
    fn membership(&self) -> Result<&dyn Membership, Unsupported> {
        Err(Unsupported::new(self.name(), "membership changes"))
    }

    /// Returns the system's [`Operator`] interface.
    ///
    /// # Errors
    /// Fails if it has none, which is the default.
    fn operator(&self) -> Result<&dyn Operator, Unsupported> {
        Err(Unsupported::new(self.name(), "commands on its nodes"))
    }

    /// Returns the system's [`Releases`] interface.
    ///
    /// # Errors
    /// Fails if it has none, which is the default.
    fn releases(&self) -> Result<&dyn Releases, Unsupported> {
        Err(Unsupported::new(self.name(), "releases"))
    }

    /// Returns the system's [`Backups`] interface.
    ///
    /// # Errors
    /// Fails if it has none, which is the default.
    fn backups(&self) -> Result<&dyn Backups, Unsupported> {
        Err(Unsupported::new(self.name(), "backups"))
    }

    /// Returns the system's [`OperatorTools`] interface.
    ///
    /// # Errors
    /// Fails if it has none, which is the default.
    fn operator_tools(&self) -> Result<&dyn OperatorTools, Unsupported> {
        Err(Unsupported::new(self.name(), "operator tools"))
    }

    /// Spawns tasks that record the system's own events, such as samples of its metrics, until `stop` is set. Called
    /// once, when all its processes are healthy. `interval` is the scenario's `status_interval`.
    fn spawn_samplers(
        self: std::sync::Arc<Self>,
        _recorder: &Recorder,
        _clock: RunClock,
        _interval: std::time::Duration,
        _stop: &tokio::sync::watch::Receiver<bool>,
        _tasks: &mut tokio::task::JoinSet<()>,
    ) {
    }

    /// Records evidence about the nodes' final state, such as digests of replicas. Called once, after the read-back of
    /// any workload.
    async fn record_final_state(&self, _recorder: &Recorder, _clock: RunClock) {}

    /// Returns what the system's driver did wrong, if anything. The run then ends as inconclusive.
    fn driver_failure(&self) -> Option<String> {
        None
    }

    /// Sets the stall at which the system's driver, if it has one, has failed. Called before the load starts.
    fn set_driver_stall_limit(&self, _limit: std::time::Duration) {}

    /// Returns the capabilities that have no interface of their own, such as [`Capability::Observe`].
    fn extra_capabilities(&self) -> Vec<Capability> {
        Vec::new()
    }

    /// Creates the workload that runs all `loads` against this system.
    ///
    /// # Errors
    /// Fails if a load needs a feature that the system lacks, or the system is not laid out.
    fn workload(&self, loads: &[LoadSpec], context: WorkloadContext) -> Result<Box<dyn Workload>, SystemError>;
}

impl dyn System {
    /// Returns this system as an `S`, if it is one.
    #[must_use]
    pub fn downcast_ref<S: System>(&self) -> Option<&S> {
        (self as &dyn Any).downcast_ref()
    }
}

#[test]
fn helper_process() {
    firedrill_backend::process::testing::run_role();
}
