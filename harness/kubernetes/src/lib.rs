//! The `kubernetes` backend. See docs/kubernetes.md.
//!
//! ```text
//! CLI --port-forward--> controller pod --API-------> pods, StatefulSets, nodes
//!                                      --mutual TLS-> node agents: signals, freezer, packet filters
//!                                      --mutual TLS-> generator pods: load
//! ```
//!
//! - `remote`: what the CLI does on the user's machine. `runners` spreads the runs of a batch over the pods of a Job.
//! - `preflight`: refuses a run before anything changes.
//! - `backend`: deploys or attaches to pods, and follows them.
//! - `agent`, `generator`: the two kinds of worker, each with its client. `rpc` is their transport.
//! - `cleanup`: removes what a run created or cordoned.
//! - `api`, `pod`, `installation`: the API server, the fields of a pod, and the Helm chart's settings.

mod agent;
mod api;
mod backend;
mod cleanup;
mod events;
mod generator;
mod installation;
mod pod;
mod preflight;
mod remote;
mod rpc;
mod runners;

use std::sync::Arc;

pub use agent::serve_agent;
pub use api::Error;
pub use backend::copy_files;
pub use cleanup::clean_up_orphans;
use firedrill_backend::{Backend, BackendInfo, Capability, NodeKind};
pub use generator::serve_generator;
pub use remote::{Cluster, ClusterOptions};
pub use runners::Runners;

/// The backend's name.
pub const NAME: &str = "kubernetes";

const INFO: BackendInfo = BackendInfo {
    name: NAME,
    description: "deploys nodes as pods or attaches to existing ones, through the controller of the Helm chart",
    capabilities: &[
        Capability::PROCESSES,
        Capability::FREEZE,
        Capability::LINKS,
        Capability::SHAPED_LINKS,
        Capability::CLIENT_LINKS,
        Capability::DELAY,
        Capability::BANDWIDTH,
        Capability::CONNECTIONS,
        Capability::PODS,
    ],
    missing: |_| {
        installation::Installation::current()
            .err()
            .map(|error| error.to_string())
    },
    missing_for_links: || None,
    start: |config| {
        Box::pin(async {
            let backend = backend::KubernetesBackend::start(config).await?;
            Ok(Arc::new(backend) as Arc<dyn Backend>)
        })
    },
    disks: false,
    nodes: NodeKind::Pods,
    clean_up_run: |run, undone, clock| Box::pin(cleanup::undo(run, undone.unwrap_or_default(), clock)),
};

firedrill_backend::register_backend!(INFO);
firedrill_backend::inventory::submit!(firedrill::plan::Preflight {
    backend: NAME,
    missing: preflight::missing,
});
