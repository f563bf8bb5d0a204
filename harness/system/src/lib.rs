//! Systems under test: their topology, how to start their nodes, and how to query their status.
//!
//! A [`System`] only describes and queries its nodes. A backend starts them, and the fault engine injects faults. To
//! add a system, implement the trait and register it with `firedrill::register_system!`. Six methods are
//! required. The optional interfaces, such as [`Leadership`], decide which faults the planner accepts.

mod admin_operation;
mod affected;
mod backup;
mod capabilities;
pub mod capability;
pub mod clients;
mod command;
pub mod driver;
mod error;
mod executable;
mod health;
mod operator;
mod spec;

use std::{any::Any, path::Path, sync::Arc};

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
pub use capabilities::{
    Backups, ClientLinks, Endpoints, Leadership, Membership, OperatorTools, Releases, Sampler, Scaling, Startup,
    capabilities,
};
pub use clients::{ClientKind, TlsSpec};
pub use command::{
    Command, ambiguous_port, loopback_isolation, missing, missing_driver, missing_for_clock_faults, needs_namespaces,
    prepare_network, start_driver_alone, why_not_isolated,
};
pub use error::{SystemError, Unsupported};
pub use health::wait_until_healthy;
pub use operator::{Hook, HookCall, Operator};
pub use spec::{
    CommandSpec, DiskKind, DriverNetwork, GuaranteeEntry, INITIAL_RELEASE, Isolation, Lifecycle, Operations, Ready,
    RegisteredSpec, Release, Restart, Role, SystemKind, SystemSpec,
};

use firedrill_backend::{Backend, Capability, NodeSpec};
use firedrill_core::{
    base::{RngStreams, RunClock},
    history::{NodeStatus, Recorder},
    target::Topology,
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

/// A system under test. What not every system can do is an optional interface, whose accessor fails if it has none.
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

    /// Queries `node` directly, bypassing the links. Returns `None` if it does not respond within 300 ms.
    async fn observe(&self, _node: &str) -> Option<NodeStatus> {
        None
    }

    /// Returns the system's [`Startup`] interface. By default it only has nodes, which are healthy once they are ready.
    fn startup(&self) -> &dyn Startup {
        &()
    }

    /// Returns the system's [`Endpoints`] interface. By default it gives no addresses.
    fn endpoints(&self) -> &dyn Endpoints {
        &()
    }

    /// Returns the system's [`Sampler`] interface, if it has one.
    fn sampler(self: Arc<Self>) -> Option<Arc<dyn Sampler>> {
        None
    }

    /// Returns the system's driver, once it is laid out with one.
    fn driver(&self) -> Option<&driver::Driver> {
        None
    }

    /// Returns the system's [`Scaling`] interface.
    fn scaling(&self) -> Result<&dyn Scaling, Unsupported> {
        Err(Unsupported::new(self.name(), "scaling"))
    }

    /// Returns the system's [`Leadership`] interface.
    fn leadership(&self) -> Result<&dyn Leadership, Unsupported> {
        Err(Unsupported::new(self.name(), "leader transfer"))
    }

    /// Returns the system's [`Membership`] interface.
    fn membership(&self) -> Result<&dyn Membership, Unsupported> {
        Err(Unsupported::new(self.name(), "membership changes"))
    }

    /// Returns the system's [`Operator`] interface.
    fn operator(&self) -> Result<&dyn Operator, Unsupported> {
        Err(Unsupported::new(self.name(), "commands on its nodes"))
    }

    /// Returns the system's [`Releases`] interface.
    fn releases(&self) -> Result<&dyn Releases, Unsupported> {
        Err(Unsupported::new(self.name(), "releases"))
    }

    /// Returns the system's [`Backups`] interface.
    fn backups(&self) -> Result<&dyn Backups, Unsupported> {
        Err(Unsupported::new(self.name(), "backups"))
    }

    /// Returns the system's [`OperatorTools`] interface.
    fn operator_tools(&self) -> Result<&dyn OperatorTools, Unsupported> {
        Err(Unsupported::new(self.name(), "operator tools"))
    }

    /// Returns the capabilities that have no interface of their own, such as [`capability::OBSERVE`].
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
