//! Docker backends: nodes are containers, connected by the same user-space links as processes.
//!
//! A node's program and directory are mounted at their host paths, and it runs as the harness's user, so its files can
//! be handled like those of a process node. Each node has one container that holds its addresses while it is down
//! (`addresses`) and one that runs it (`launch`), which a test may configure (`docker_api::template`). testcontainers creates
//! and removes both (`docker_api::managed`). Everything carries the run's label, so it can be removed after the harness dies:
//! immediately by `guard`, or else by the next run.
//!
//! The Docker engine must be on this machine, because links and fault verification access the containers' networks and
//! processes.
//!
//! Faults can also be injected into external containers (`external`), either from a test or as the nodes of a run
//! (`existing`). Such a run may start them from a compose file (`compose`).

mod addresses;
mod attached_project;
mod backend;
mod cgroup;
mod collectors;
mod compose;
mod compose_isolation;
mod container;
mod exec;
mod existing;
mod external;
mod external_limits;
mod external_node;
mod guard;
mod launch;
mod limits;
mod output;
mod signal;

use std::sync::Arc;

pub use compose::compose_lacks;
pub use engine::left_by;
pub use external::{AppliedSignal, ExternalContainer};
pub use external_limits::AppliedLimits;
pub use testcontainers;

use self::{backend::DockerBackend, existing::ExistingBackend};
pub use crate::docker_api::{template::ContainerTemplate, template_rules::UnsupportedSetting};
use crate::{
    Backend, BackendInfo, Capability, NodeKind, docker_api::engine, info::CleanupReport, journal::JournalAction,
};

/// Registry entry of the `docker` backend.
pub(crate) const INFO: BackendInfo = BackendInfo {
    name: "docker",
    description: "runs nodes as containers on the local Docker engine, on private networks with user-space links",
    capabilities: &[
        Capability::PROCESSES,
        Capability::FREEZE,
        Capability::LINKS,
        Capability::SHAPED_LINKS,
        Capability::CLIENT_LINKS,
        Capability::DELAY,
        Capability::BANDWIDTH,
        Capability::CONNECTIONS,
        Capability::DROP_REPLY,
        Capability::LIMITS,
    ],
    missing: engine::missing,
    missing_for_links: || None,
    start: |config| Box::pin(async { Ok(Arc::new(DockerBackend::start(config).await?) as Arc<dyn Backend>) }),
    disks: false,
    nodes: NodeKind::Containers,
    clean_up_run: |run, undone, clock| {
        Box::pin(async move {
            let uses_containers =
                |acts: &Vec<JournalAction>| acts.iter().any(|act| matches!(act, JournalAction::Containers { .. }));
            // Sweeping a run that used only processes must not require Docker.
            if !undone.as_ref().is_none_or(uses_containers) {
                return CleanupReport::default();
            }
            let left = match engine::remove_run(&run, None, clock).await {
                Ok(left) => left,
                // Without a journal, it is unknown whether the run had any containers.
                Err(_) if undone.is_none() => Vec::new(),
                Err(error) => vec![format!("containers: {error}")],
            };
            CleanupReport {
                killed: Vec::new(),
                left,
            }
        })
    },
};

/// Registry entry of the `existing` backend.
pub(crate) const EXISTING: BackendInfo = BackendInfo {
    name: "existing",
    description: "uses running containers and restores them afterwards, or starts them from a compose file",
    capabilities: &[
        Capability::PROCESSES,
        Capability::FREEZE,
        Capability::LINKS,
        Capability::CLIENT_LINKS,
        Capability::DELAY,
        Capability::BANDWIDTH,
        Capability::CONNECTIONS,
        Capability::DROP_REPLY,
        Capability::LIMITS,
    ],
    missing: |_| engine::missing_for_existing(),
    missing_for_links: || {
        let needs =
            "`nft` 1.0 (apt-get install nftables), Linux 5.13 and permission to enter network namespaces (root)";
        let why = crate::direct_links::why_no_filter()?;
        Some(format!("faults between existing containers need {needs}: {why}"))
    },
    start: |config| Box::pin(async { Ok(Arc::new(ExistingBackend::start(config).await?) as Arc<dyn Backend>) }),
    disks: false,
    nodes: NodeKind::ExistingContainers,
    clean_up_run: |_, undone, clock| Box::pin(existing::undo(undone.unwrap_or_default(), clock)),
};
