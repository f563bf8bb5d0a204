//! A Compose project that was running before the run, and to which the run's faults are confined.

use std::os::{
    linux::net::SocketAddrExt as _,
    unix::net::{SocketAddr, UnixDatagram},
};

use xxhash_rust::xxh3::xxh3_64;

use super::{cgroup, container::Container};
use crate::BackendError;

/// A claim on a running Compose project.
#[derive(Debug)]
pub(super) struct AttachedProject {
    pub(super) name: String,
    /// A lock that the kernel releases if the harness dies. It excludes runs in the same network namespace.
    _claim: UnixDatagram,
}

impl AttachedProject {
    /// Claims the project. Two runs would mistake each other's faults for failures of the system.
    pub(super) fn claim(name: &str) -> Result<Self, BackendError> {
        let address = SocketAddr::from_abstract_name(format!("firedrill-project-{:x}", xxh3_64(name.as_bytes())));
        match address.and_then(|address| UnixDatagram::bind_addr(&address)) {
            Ok(claim) => Ok(Self {
                name: name.to_owned(),
                _claim: claim,
            }),
            Err(error) if error.kind() == std::io::ErrorKind::AddrInUse => Err(BackendError::Limit(format!(
                "another run is using the Compose project `{name}`; wait until it ends"
            ))),
            Err(error) => Err(BackendError::os(&format!("claim the Compose project `{name}`"))(error)),
        }
    }
}

/// Refuses the container in which this process runs, and any that cannot be told apart from it.
pub(super) fn refuse_own(container: &Container) -> Result<(), BackendError> {
    // In a private cgroup namespace, the cgroup of the own container does not show its id.
    if cgroup::is_in(container.pid, &container.id) && !cgroup::is_in(std::process::id(), &container.id) {
        return Ok(());
    }
    Err(BackendError::Limit(format!(
        "`{}` is firedrill's own container, or its processes are not visible; remove it from the nodes, or give \
         firedrill the host's PID namespace",
        container.node
    )))
}
