//! Reserves ports for nodes.
//!
//! A port is reserved by a socket that is bound but never listens. It binds exclusively, so two runs never get the same
//! port, and then sets `SO_REUSEADDR`, so that the node, which sets it like any server, can bind and listen too. While
//! a node is down, connections to it are refused. Ports lie below the ephemeral range, so no outgoing connection can
//! take one while its node is down.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
    ops::RangeInclusive,
};

use socket2::{Domain, Socket, Type};

use crate::{BackendError, procfs};

/// Ports below this are left to well-known services.
const FIRST_PORT: u16 = 10_000;
/// Maximum ports per backend.
const PORTS_MAX: usize = 1024;

/// The reserved ports of one backend.
#[derive(Debug, Default)]
pub(super) struct Ports {
    held: Vec<Socket>,
}

impl Ports {
    /// Reserves `count` more ports.
    ///
    /// # Errors
    /// Fails if not enough ports are free, in which case none is reserved.
    pub(super) fn reserve(&mut self, count: usize) -> Result<Vec<u16>, BackendError> {
        let range = range();
        if self.held.len() + count > PORTS_MAX {
            return Err(BackendError::Limit(format!(
                "cannot reserve {count} more ports: {} are reserved and the limit per system is {PORTS_MAX}",
                self.held.len()
            )));
        }
        let (first, size) = (u32::from(*range.start()), u32::from(range.end() - range.start()) + 1);
        // Start at a pid-dependent offset, so that concurrent runs rarely collide.
        let offset = std::process::id().wrapping_mul(97) % size;
        let candidates = (0..size).filter_map(|step| u16::try_from(first + (offset + step) % size).ok());
        let bound = candidates.filter_map(|port| Some((bind_reservation(port).ok()?, port)));
        let (mut sockets, ports): (Vec<_>, Vec<_>) = bound.take(count).unzip();
        if ports.len() < count {
            return Err(BackendError::Limit(format!(
                "cannot reserve {count} ports: only {} are free between {} and {}",
                ports.len(),
                range.start(),
                range.end()
            )));
        }
        self.held.append(&mut sockets);
        Ok(ports)
    }

    /// Releases all ports.
    pub(super) fn release(&mut self) {
        self.held.clear();
    }
}

/// Returns the usable range: above well-known services and below the ephemeral ports.
fn range() -> RangeInclusive<u16> {
    let end = procfs::ephemeral_ports_begin().saturating_sub(1);
    if end > FIRST_PORT {
        FIRST_PORT..=end
    } else {
        1024..=FIRST_PORT
    }
}

fn bind_reservation(port: u16) -> io::Result<Socket> {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
    socket.bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, port)).into())?;
    socket.set_reuse_address(true)?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use std::{
        collections::BTreeSet,
        net::{TcpListener, TcpStream},
    };

    use super::*;

    #[test]
    fn reserved_ports_are_distinct_and_rebindable() {
        let (mut one, mut two) = (Ports::default(), Ports::default());
        let mut all = one.reserve(20).unwrap();
        all.extend(two.reserve(20).unwrap());
        assert_eq!(all.iter().collect::<BTreeSet<_>>().len(), 40);
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, all[0]));
        for _ in 0..2 {
            assert!(
                TcpStream::connect(address).is_err(),
                "connections are refused without a listener"
            );
            // The standard library sets `SO_REUSEADDR`, as servers do.
            let node = TcpListener::bind(address).unwrap();
            let client = TcpStream::connect(address).unwrap();
            drop((node, client));
        }
        assert!(all.iter().all(|port| *port < procfs::ephemeral_ports_begin()));
        one.release();
        let again = TcpListener::bind(address);
        assert!(again.is_ok());
    }

    #[test]
    fn exceeding_limit_reserves_nothing() {
        let mut ports = Ports::default();
        let error = ports.reserve(PORTS_MAX + 1).unwrap_err();
        assert!(error.to_string().contains("1024"), "{error}");
        assert!(ports.held.is_empty());
    }
}
