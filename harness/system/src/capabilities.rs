//! Optional interfaces of a [`System`], and the capabilities that follow from them.

use std::{collections::BTreeSet, sync::Arc};

use async_trait::async_trait;
use firedrill_backend::Capability;

use crate::{AcceptedOperation, AdminOperation, BackupApi, OperationProgress, System, SystemError, WipeOutcome};

/// Returns what `system` can do, in addition to what its backend can. It need not be laid out.
#[must_use]
pub fn capabilities(system: &dyn System) -> BTreeSet<Capability> {
    let interfaces = [
        (Capability::Load, true),
        (Capability::LeaderTransfer, system.leadership().is_ok()),
        (Capability::Placement, system.membership().is_ok()),
        (
            Capability::AddMembers,
            system.membership().is_ok() || system.operator().is_ok(),
        ),
        (Capability::RemoveMembers, system.membership().is_ok()),
        (Capability::Exec, system.operator().is_ok()),
        (Capability::Releases, system.releases().is_ok()),
        (Capability::Backups, system.backups().is_ok()),
        (Capability::Tools, system.operator_tools().is_ok()),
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
    async fn wipe(&self, node: &str) -> Result<WipeOutcome, SystemError> {
        Err(SystemError::Rejected(format!(
            "this system cannot wipe the data directory of {node}"
        )))
    }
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
