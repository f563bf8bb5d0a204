//! Registry of backends and their capabilities, so that a plan can be validated without starting one.

use crate::{info::BackendInfo, process};

/// All backends. The first is the default.
pub const ALL: &[BackendInfo] = &[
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
         `cargo install --locked --path harness/cli --features docker`",
    ),
};

/// Returns the backend called `name`.
#[must_use]
pub fn find(name: &str) -> Option<&'static BackendInfo> {
    ALL.iter().find(|backend| backend.name == name)
}
