//! The `process` backend: nodes are local processes. Needs neither root nor Docker.
//!
//! Each node runs under a `supervisor`, which keeps all of its descendants together. External systems get their own
//! namespaces and a packet network (see `crate::namespace`). Otherwise nodes share the host's network and are connected
//! by TCP proxies (see [`crate::link_net`]).

mod assertions;
mod backend;
mod bypass;
mod child;
mod disks;
mod evidence;
mod exec;
mod launch;
mod open_files;
mod ports;
mod probe;
mod supervisor;
mod sweep;
#[cfg(any(test, feature = "testing"))]
#[doc(hidden)]
pub mod testing;
#[cfg(test)]
mod tests;

pub use backend::ProcessBackend;
pub use probe::namespaces_unavailable;

use std::sync::Arc;

use crate::{Backend, BackendInfo, NodeKind, info::CleanupReport};

/// Registry entry of the `process` backend.
pub(crate) const INFO: BackendInfo = BackendInfo {
    name: "process",
    description: "runs nodes as local processes, in their own namespaces or behind proxies; needs neither root nor Docker",
    capabilities: backend::CAPABILITIES,
    missing: |_| None,
    missing_for_links: || None,
    start: |config| {
        Box::pin(async {
            ProcessBackend::start(config)
                .await
                .map(|it| Arc::new(it) as Arc<dyn Backend>)
        })
    },
    disks: true,
    nodes: NodeKind::Processes,
    clean_up_run: |run, _, clock| {
        Box::pin(async move {
            let (killed, left) = sweep::clean_up_run(&run, None, clock).await;
            CleanupReport { killed, left }
        })
    },
};
