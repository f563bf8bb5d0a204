//! The `process` backend: nodes are child processes connected by user-space links. Needs neither root nor Docker.
//!
//! Linux-specific code is in `spawner` and `child`, and in the sibling modules `socket_owner`, `procfs` and `pidfd`. It
//! uses /proc, pidfds, the parent-death signal and `waitid` with `WNOWAIT`.

mod backend;
mod child;
mod disks;
mod evidence;
mod launch;
mod ports;
mod spawner;
mod sweep;
#[cfg(any(test, feature = "testing"))]
#[doc(hidden)]
pub mod testing;
#[cfg(test)]
mod tests;

pub use backend::ProcessBackend;

use std::sync::Arc;

use crate::{Backend, BackendInfo, info::CleanupReport};

/// Registry entry of the `process` backend.
pub(crate) const INFO: BackendInfo = BackendInfo {
    name: "process",
    description: "runs nodes as local child processes with user-space links; needs neither root nor Docker",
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
    images: false,
    existing: false,
    clean_up_run: |run, _, clock| {
        Box::pin(async move {
            let (killed, left) = sweep::clean_up_run(&run, None, clock).await;
            CleanupReport { killed, left }
        })
    },
};
