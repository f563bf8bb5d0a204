//! The interface of a backend whose nodes are pods, which an orchestrator schedules and replaces.

use std::{collections::BTreeMap, net::SocketAddr, path::PathBuf};

use async_trait::async_trait;
use firedrill_core::base::Nanos;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::BackendError;

/// Selects the existing pods that are a system's nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PodSelector {
    /// A label selector, such as `app=etcd`. It must match as many pods as there are `nodes`.
    pub selector: String,
    /// The pods' port that receives the load.
    pub port: u16,
    /// Further ports that a `driver` needs, by name, such as `{ monitor: 8222 }`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub ports: BTreeMap<String, u16>,
    /// Their namespace. Defaults to `--namespace`, or to that of the kubeconfig's context.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// The container that faults act on. Required if the pods have several.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub container: Option<String>,
}

/// A driver that runs on another host. It ends when `stream` is dropped.
#[derive(Debug)]
pub struct RemoteDriver {
    /// Where it runs.
    pub host: String,
    /// Connected to its gRPC port.
    pub stream: tokio::io::DuplexStream,
    /// Where it reaches each node's `client` port.
    pub addresses: BTreeMap<String, SocketAddr>,
    /// Gets the reason and the end of its output, if it ends early.
    pub log: PathBuf,
}

/// The pod template that a rolling update moves to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Revision {
    /// A new revision, with this image if one is given.
    New(Option<String>),
    /// The revision before the run's last update.
    Previous,
}

/// The state of a rolling update.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RolloutStatus {
    /// The nodes that are ready on the wanted revision.
    pub updated: Vec<String>,
    /// The nodes whose pods are being replaced.
    pub replacing: Vec<String>,
}

/// Operations on the pods of one system.
#[async_trait]
pub trait Orchestrator: Send + Sync {
    /// Uses existing pods as the nodes, instead of deploying them. Call this before reserving addresses.
    ///
    /// # Errors
    /// Fails if the pods cannot be listed.
    async fn attach(&self, pods: &PodSelector) -> Result<(), BackendError>;

    /// Marks the host of `node` unschedulable. Returns its name and the system's nodes on it.
    ///
    /// # Errors
    /// Fails if the host has not opted in, or is already unschedulable.
    async fn cordon(&self, node: &str) -> Result<(String, Vec<String>), BackendError>;

    /// Undoes [`Orchestrator::cordon`].
    ///
    /// # Errors
    /// Fails if the host cannot be changed.
    async fn uncordon(&self, host: &str) -> Result<(), BackendError>;

    /// Evicts the pod of `node`, retrying while a disruption budget forbids it. Returns the evidence once it has exited.
    ///
    /// # Errors
    /// Fails if that has not happened by `deadline`.
    async fn evict(&self, node: &str, deadline: Nanos) -> Result<String, BackendError>;

    /// Waits until `node` has a ready pod, and describes it.
    ///
    /// # Errors
    /// Fails at `deadline`, or if the pod cannot be scheduled.
    async fn wait_for_pod(&self, node: &str, deadline: Nanos) -> Result<String, BackendError>;

    /// Starts a rolling update. Poll [`Orchestrator::rollout_status`] until it is complete.
    ///
    /// # Errors
    /// Fails if the workload cannot be changed, or there is no previous revision.
    async fn set_revision(&self, revision: &Revision) -> Result<(), BackendError>;

    /// Returns the state of the rolling update.
    ///
    /// # Errors
    /// Fails if the workload cannot be read.
    async fn rollout_status(&self) -> Result<RolloutStatus, BackendError>;

    /// Sets the number of replicas. When that removes a pod, waits for its exit.
    ///
    /// # Errors
    /// Fails if the workload cannot be changed, or the pod has not exited by `deadline`.
    async fn scale(&self, replicas: usize, deadline: Nanos) -> Result<(), BackendError>;

    /// Starts one load generator per entry of `shares`, each a serialized `firedrill::controller::LoadShare`. Their
    /// operations go to the run's history.
    ///
    /// # Errors
    /// Fails if a generator is missing or refuses its share.
    async fn start_load(&self, shares: Vec<serde_json::Value>) -> Result<(), BackendError>;

    /// Starts the driver `command` in each of `count` generators.
    ///
    /// # Errors
    /// Fails if a generator is missing, or the driver does not start there.
    async fn start_drivers(&self, command: &[String], count: usize) -> Result<Vec<RemoteDriver>, BackendError>;

    /// Stops the load generators and records their last operations. A lost generator makes the run inconclusive.
    async fn stop_load(&self);
}
