//! A fake system with scripted backups, shared by the backup and restore tests.

use std::{path::Path, sync::Arc};

use async_trait::async_trait;
use firedrill_backend::{Backend, NodeSpec};
use firedrill_core::{
    history::{GroupStatus, NodeStatus},
    target::Topology,
};
use firedrill_system::{BackupApi, Backups, System, SystemError, Unsupported, WorkloadContext};
use firedrill_workload::{LoadSpec, Workload};

use super::tests::fake_node_spec;

/// Returns the group that a node holds, if any, and whether it is the leader.
pub(super) type ReplicaLookup = fn(node: &str) -> Option<(&'static str, bool)>;

pub(super) struct BackupSystem {
    pub(super) topology: Topology,
    pub(super) replica_of: ReplicaLookup,
    pub(super) backups: Arc<dyn BackupApi>,
}

#[async_trait]
impl System for BackupSystem {
    fn name(&self) -> &'static str {
        "main"
    }
    fn kind(&self) -> &'static str {
        "copied"
    }
    fn topology(&self) -> &Topology {
        &self.topology
    }
    async fn layout(&mut self, _: &dyn Backend, _: &Path) -> Result<(), SystemError> {
        Ok(())
    }
    fn node_spec(&self, node: &str) -> Result<NodeSpec, SystemError> {
        Ok(fake_node_spec(node))
    }
    async fn observe(&self, node: &str) -> Option<NodeStatus> {
        let held = (self.replica_of)(node).map(|(group, leader)| GroupStatus {
            group: group.to_owned(),
            leader,
            ..GroupStatus::default()
        });
        Some(NodeStatus {
            groups: held.into_iter().collect(),
            ..NodeStatus::default()
        })
    }
    fn workload(&self, _: &[LoadSpec], _: WorkloadContext) -> Result<Box<dyn Workload>, SystemError> {
        Err(SystemError::other("no clients"))
    }

    fn backups(&self) -> Result<&dyn Backups, Unsupported> {
        Ok(self)
    }
}

impl Backups for BackupSystem {
    fn api(&self) -> Option<Arc<dyn BackupApi>> {
        Some(Arc::clone(&self.backups))
    }
}
