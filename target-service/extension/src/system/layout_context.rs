//! What the layouts of the nodes and of the edge tier share.

use std::{net::SocketAddr, path::Path};

use firedrill_backend::{Backend, BoxError, Plane};

use super::SystemError;

/// The names, paths and seed that the layout needs.
pub(super) struct LayoutContext<'a> {
    pub(super) system: &'a str,
    pub(super) program: &'a Path,
    pub(super) dir: &'a Path,
    pub(super) seed: u64,
    /// The address of another system's discovery service, if this system uses it.
    pub(super) host_discovery: Option<SocketAddr>,
}

/// Reserves a process's client and peer listen addresses.
pub(super) async fn reserve_addresses(
    system: &str,
    node: &str,
    backend: &dyn Backend,
) -> Result<(SocketAddr, SocketAddr), SystemError> {
    let reserved = backend.network()?.reserve(node, &[Plane::Client, Plane::Peer]).await;
    let failed_to = |e: BoxError| SystemError::failed("reserve addresses", e).in_system(system);
    match reserved.map_err(|e| failed_to(e.into()))?[..] {
        [clients, peers] => Ok((clients, peers)),
        _ => Err(failed_to("the backend returned the wrong number of addresses".into())),
    }
}
