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

/// Returns the backend called `name`.
#[must_use]
pub fn find(name: &str) -> Option<&'static BackendInfo> {
    ALL.iter().find(|backend| backend.name == name)
}
