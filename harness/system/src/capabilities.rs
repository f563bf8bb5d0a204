//! Optional interfaces of a [`System`], and the capabilities that follow from them.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::Arc,
    time::Duration,
};

use async_trait::async_trait;
use firedrill_backend::{Capability, LinkId};
use firedrill_core::{base::RunClock, history::Recorder, target::NodeName};

use crate::{
    AcceptedOperation, AdminOperation, BackupApi, OperationProgress, System, SystemError, WipeOutcome, capability,
};

/// Returns what `system` can do, in addition to what its backend can. It need not be laid out.
#[must_use]
pub fn capabilities(system: &dyn System) -> BTreeSet<Capability> {
    let interfaces = [
        (capability::LOAD, true),
        (capability::LEADER_TRANSFER, system.leadership().is_ok()),
        (capability::PLACEMENT, system.membership().is_ok()),
        (
            capability::ADD_MEMBERS,
            system.membership().is_ok() || system.operator().is_ok(),
        ),
        (capability::REMOVE_MEMBERS, system.membership().is_ok()),
        (capability::EXEC, system.operator().is_ok()),
        (capability::RELEASES, system.releases().is_ok()),
        (capability::BACKUPS, system.backups().is_ok()),
        (capability::TOOLS, system.operator_tools().is_ok()),
    ];
    let supported = interfaces
        .into_iter()
        .filter_map(|(capability, present)| present.then_some(capability));
    supported.chain(system.extra_capabilities()).collect()
}

/// Moves the leadership of a replica group on request.
#[async_trait]
pub trait Leadership: Send + Sync {
    /// Asks the system to make `to` the leader of `group`. Success only means that the request was accepted.
    ///
    /// # Errors
    /// Fails if the system rejects the request or is unreachable.
    async fn transfer_leader(&self, group: &str, to: &str) -> Result<(), SystemError>;
}

/// Moves replicas and adds or removes nodes on request.
#[async_trait]
pub trait Membership: Send + Sync {
    /// Starts an admin operation, which the system then runs on its own. Repeating the request while it is in progress
    /// returns the same operation.
    ///
    /// # Errors
    /// Fails if no node accepts it.
    async fn start_operation(&self, request: &AdminOperation) -> Result<AcceptedOperation, SystemError>;

    /// Aborts a running operation, which ends with nothing moved or with what has moved so far. Returns a description
    /// of the node that accepted the abort and the current phase.
    ///
    /// # Errors
    /// Fails if it is too late to abort or no node knows the operation.
    async fn abort_operation(&self, operation: u64) -> Result<String, SystemError>;

    /// Returns the progress of an operation, or `None` if no node knows it.
    async fn operation_status(&self, operation: u64) -> Option<OperationProgress>;

    /// Wipes the data directory of a permanently stopped node, if the other nodes report that this is safe.
    ///
    /// # Errors
    /// Fails if the wipe could not be attempted.
    async fn wipe(&self, node: &str) -> Result<WipeOutcome, SystemError>;
}

/// Starts nodes as another release.
pub trait Releases: Send + Sync {
    /// Sets the release that `node` runs from its next start.
    ///
    /// # Errors
    /// Fails if the node or release is unknown, or the configuration cannot be written.
    fn set_release(&self, node: &str, release: &str) -> Result<(), SystemError>;

    /// Returns whether a node whose status names `reported` can be running `release`.
    fn is_release(&self, release: &str, reported: &str) -> bool {
        release == reported
    }

    /// Returns whether client connections to a node that runs `release` are reset, or `None` if no release asks for that.
    fn resets_clients(&self, _release: &str) -> Option<bool> {
        None
    }
}

/// Takes and restores backups.
pub trait Backups: Send + Sync {
    /// Returns the backup API, or `None` if the system is not laid out yet.
    fn api(&self) -> Option<Arc<dyn BackupApi>>;
}

/// Has operator tools that use the same network path as its users.
#[async_trait]
pub trait OperatorTools: Send + Sync {
    /// Tries to reach a node with operator tools over the network path that users take, and describes the node reached.
    /// Takes up to about a second.
    ///
    /// # Errors
    /// Fails if no node is reachable or the system has no such path.
    async fn probe_in_band_access(&self) -> Result<String, SystemError>;
}

/// Controls how a system starts, beyond starting each node until it is ready.
#[async_trait]
pub trait Startup: Send + Sync {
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

    /// Returns why the `running` processes (all started so far) are unhealthy, or `None` if all are healthy. By
    /// default, a ready process is healthy.
    async fn health_check(&self, _running: &[NodeName]) -> Option<String> {
        None
    }
}

impl Startup for () {}

/// The links through which one group of clients reaches the nodes.
#[derive(Clone, Debug, Default)]
pub struct ClientLinks {
    /// The address to dial for each node's client port.
    pub addresses: BTreeMap<NodeName, SocketAddr>,
    /// The labels of the group's operations, such as its `zone`.
    pub labels: BTreeMap<String, String>,
}

/// Tells how a system's nodes are reached.
pub trait Endpoints: Send + Sync {
    /// Returns the address of `node`'s client port that bypasses the links, so that network faults do not affect it.
    /// Returns `None` if the node is unknown or the system does not provide addresses, which is the default.
    fn direct_address(&self, _node: &str) -> Option<SocketAddr> {
        None
    }

    /// Returns the links for clients that a test provides. By default there are none.
    fn client_links(&self) -> ClientLinks {
        ClientLinks::default()
    }

    /// Returns the one-way latency of `link` that models the distance between its ends.
    fn base_latency(&self, _link: &LinkId) -> Duration {
        Duration::ZERO
    }
}

impl Endpoints for () {}

/// Records a system's own events.
#[async_trait]
pub trait Sampler: Send + Sync {
    /// Spawns tasks that record the system's own events, such as samples of its metrics, until `stop` is set. Called
    /// once, when all its processes are healthy. `interval` is the scenario's `status_interval`.
    fn spawn_samplers(
        self: Arc<Self>,
        recorder: &Recorder,
        clock: RunClock,
        interval: Duration,
        stop: &tokio::sync::watch::Receiver<bool>,
        tasks: &mut tokio::task::JoinSet<()>,
    );

    /// Records evidence about the nodes' final state, such as digests of replicas. Called once, after the read-back of
    /// any workload.
    async fn record_final_state(&self, _recorder: &Recorder, _clock: RunClock) {}
}

/// Follows changes of the members that something else makes.
pub trait Scaling: Send + Sync {
    /// Sets whether `node` is a member. Only members get load.
    ///
    /// # Errors
    /// Fails if the node is unknown.
    fn set_member(&self, node: &str, is_member: bool) -> Result<(), SystemError>;
}
