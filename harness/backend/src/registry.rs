//! Registry of backends and their capabilities, so that a plan can be validated without starting one.

use std::sync::LazyLock;

use firedrill_core::registry::{inventory, merge};

use crate::{
    info::{BackendInfo, NodeKind},
    process,
};

/// The name of the backend that a run uses unless it names another.
pub const DEFAULT: &str = process::INFO.name;

/// The built-in backends, then the registered ones in name order.
pub static ALL: LazyLock<Vec<BackendInfo>> = LazyLock::new(|| {
    let registered = inventory::iter::<BackendInfo>.into_iter().copied();
    merge("backend", BUILT_IN.iter().copied(), registered, |it| it.name)
});

inventory::collect!(BackendInfo);

/// Registers a constant [`BackendInfo`], so that `--backend` can name it.
#[macro_export]
macro_rules! register_backend {
    ($info:expr) => {
        $crate::inventory::submit! { $info }
    };
}

const BUILT_IN: &[BackendInfo] = &[
    process::INFO,
    #[cfg(feature = "docker")]
    crate::docker::INFO,
    #[cfg(feature = "docker")]
    crate::docker::EXISTING,
];

/// How to get the container backends. `None` if this build has them.
pub const CONTAINERS_MISSING: Option<&str> = match cfg!(feature = "docker") {
    true => None,
    false => Some(
        "this build has no container backends; enable the feature `docker`, as in \
         `cargo install --locked --profile dist --path harness/cli --features docker`",
    ),
};

/// Returns the backend called `name`.
#[must_use]
pub fn find(name: &str) -> Option<&'static BackendInfo> {
    ALL.iter().find(|backend| backend.name == name)
}

/// Returns what the nodes of the backend called `name` are, or `None` if this build has no such backend.
#[must_use]
pub fn node_kind(name: &str) -> Option<NodeKind> {
    find(name).map(|backend| backend.nodes)
}
