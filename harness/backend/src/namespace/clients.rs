//! Connects from a group of clients, which is a host on the nodes' network, straight to a node.
//!
//! Many servers listen on or trust only 127.0.0.1, so a connection goes from that address to that address if the server
//! accepts it there. With fixed ports all nodes have the same one, and a mark on the socket selects the node. The node
//! finds the way back by the client's port.

use std::{
    collections::BTreeMap,
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    ops::RangeInclusive,
    os::fd::{AsRawFd as _, FromRawFd as _, RawFd},
    sync::{Arc, Mutex, OnceLock, Weak},
};

use firedrill_core::base::lock;
use nix::{errno::Errno, libc, sys::stat::fstat};
use socket2::{SockAddr, SockAddrStorage, Socket, Type};
use tokio::net::{TcpSocket, TcpStream};

use super::{
    addresses::{HostIndex, SWITCH_TABLE, ip, ipv6, table},
    holder::{Holder, SocketKind},
    netlink::{Netlink, Selector},
};
use crate::{
    helper::DESCRIPTORS_MAX,
    pidfd,
    procfs::{self, ProcessId, ProcessTable},
};

/// The host of a group of clients.
pub(super) struct ClientHost {
    pub(super) group: String,
    pub(super) index: HostIndex,
    /// The programs that were started on this host.
    pub(super) programs: Mutex<Vec<ProcessId>>,
    ports: RangeInclusive<u16>,
    holder: Weak<Holder>,
    /// Sockets are fetched in batches, because a call to the holder blocks a thread.
    spare: tokio::sync::Mutex<Vec<Socket>>,
}

impl ClientHost {
    pub(super) fn new(group: &str, index: HostIndex, ports: RangeInclusive<u16>, holder: &Arc<Holder>) -> Self {
        Self {
            group: group.to_owned(),
            index,
            programs: Mutex::default(),
            ports,
            holder: Arc::downgrade(holder),
            spare: tokio::sync::Mutex::default(),
        }
    }

    pub(super) async fn socket(&self) -> io::Result<Socket> {
        let mut spare = self.spare.lock().await;
        if spare.is_empty() {
            let holder = self.holder.upgrade().ok_or(io::ErrorKind::ConnectionRefused)?;
            *spare = holder.sockets(self.index, SocketKind::Tcp, DESCRIPTORS_MAX).await?;
        }
        Ok(spare.swap_remove(0))
    }
}

/// The way from a group of clients to one port of a node.
pub(super) struct ClientLink {
    pub(super) host: Arc<ClientHost>,
    node: HostIndex,
    listen: SocketAddr,
    /// The address on which the node turned out to listen.
    listens_on: OnceLock<Ipv4Addr>,
    /// The inode of the last socket that had each descriptor. It may have been closed since.
    sockets: Mutex<BTreeMap<RawFd, libc::ino_t>>,
}

impl ClientLink {
    /// Adds the routes to and from `listen`. `netlink` has the routing socket of each host.
    pub(super) fn open(
        host: Arc<ClientHost>,
        node: HostIndex,
        listen: SocketAddr,
        netlink: &[Netlink],
    ) -> io::Result<Self> {
        use Selector::{DestinationPorts, Mark, SourcePorts, Tcp};
        let [at_client, at_node] = [host.index, node].map(|it| &netlink[usize::from(it)]);
        let port = || listen.port()..=listen.port();
        at_node.route_loopback(
            table(host.index),
            &[Tcp, SourcePorts(port()), DestinationPorts(host.ports.clone())],
        )?;
        at_client.route_loopback(table(node), &[Mark(mark(node)), DestinationPorts(port())])?;
        // A reset for a closed socket has no mark. If the port does not identify the node, the switch tells all.
        let unmarked = if listen.ip().is_loopback() {
            table(node)
        } else {
            SWITCH_TABLE
        };
        at_client.route_loopback(unmarked, &[DestinationPorts(port())])?;
        Ok(Self {
            host,
            node,
            listen,
            listens_on: OnceLock::new(),
            sockets: Mutex::default(),
        })
    }

    /// Connects to the node's loopback address, or to its own if it listens only there.
    pub(super) async fn connect(&self) -> io::Result<TcpStream> {
        if let Some(address) = self.listens_on.get() {
            return self.connect_to(*address).await;
        }
        let (loopback, own) = (Ipv4Addr::LOCALHOST, ip(self.node));
        let is_refused = |error: &io::Error| error.kind() == io::ErrorKind::ConnectionRefused;
        let (address, stream) = match self.connect_to(loopback).await {
            Err(error) if is_refused(&error) => {
                let stream = self.connect_to(own).await?;
                // The node may have begun to listen on both in between.
                match self.connect_to(loopback).await {
                    Err(error) if is_refused(&error) => (own, stream),
                    connected => (loopback, connected?),
                }
            }
            connected => (loopback, connected?),
        };
        self.listens_on.get_or_init(|| address);
        Ok(stream)
    }

    async fn connect_to(&self, address: Ipv4Addr) -> io::Result<TcpStream> {
        let socket = self.host.socket().await?;
        socket.set_mark(mark(self.node))?;
        let inode = fstat(&socket)?.st_ino;
        lock(&self.sockets).insert(socket.as_raw_fd(), inode);
        TcpSocket::from_std_stream(socket.into())
            .connect((address, self.listen.port()).into())
            .await
    }

    /// Resets the established connections at both ends, and returns their number. Blocks.
    ///
    /// The switch cannot do that, because it has not seen their sequence numbers.
    pub(super) fn reset(&self) -> io::Result<usize> {
        let own = lock(&self.sockets).clone();
        let mut count = 0;
        for (descriptor, inode) in procfs::sockets_of(std::process::id()).filter(|it| own.get(&it.0) == Some(&it.1)) {
            // SAFETY: the call takes no pointers, and fails if the descriptor has been closed.
            let socket = match Errno::result(unsafe { libc::fcntl(descriptor, libc::F_DUPFD_CLOEXEC, 0) }) {
                Err(Errno::EBADF) => continue,
                // SAFETY: the copy is new, and nothing else refers to it.
                copy => unsafe { Socket::from_raw_fd(copy?) },
            };
            // The descriptor may have been reused meanwhile.
            if fstat(&socket)?.st_ino == inode && socket.peer_addr().is_ok() {
                abort(&socket)?;
                count += 1;
            }
        }
        let programs = lock(&self.host.programs).clone();
        for program in programs.into_iter().filter(|it| it.is_alive()) {
            let pids = ProcessTable::read().descendants(program.pid);
            let is_on_link = |it: SocketAddr| is_address_of(self.node, it.ip()) || it == self.listen;
            count += reset_connections(pids.into_iter().chain([program.pid]), is_on_link)?;
        }
        Ok(count)
    }
}

/// Aborts a TCP connection. Its owner gets ECONNRESET. See connect(2).
fn abort(socket: &Socket) -> io::Result<()> {
    let length = size_of::<libc::sockaddr>() as libc::socklen_t;
    // SAFETY: all zeros are a valid `sockaddr` of the family AF_UNSPEC.
    socket.connect(&unsafe { SockAddr::new(SockAddrStorage::zeroed(), length) })
}

/// Returns whether `address` is one of the host's own, other than loopback.
pub(super) fn is_address_of(host: HostIndex, address: IpAddr) -> bool {
    address.to_canonical() == ip(host) || ipv6(host).iter().any(|it| address == *it)
}

/// Resets the TCP connections of the processes `pids` whose remote address `matches`, and returns their number. Blocks.
pub(super) fn reset_connections(
    pids: impl IntoIterator<Item = u32>,
    matches: impl Fn(SocketAddr) -> bool,
) -> io::Result<usize> {
    let mut count = 0;
    for socket in pids.into_iter().flat_map(pidfd::copy_sockets) {
        let peer = socket.peer_addr().ok().and_then(|it| it.as_socket());
        if peer.is_some_and(&matches) && socket.r#type()? == Type::STREAM {
            abort(&socket)?;
            count += 1;
        }
    }
    Ok(count)
}

fn mark(node: HostIndex) -> u32 {
    u32::from(node) + 1
}
