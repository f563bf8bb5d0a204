//! Finds the process that owns the client end of a local TCP connection. Linux only.
//!
//! The socket's inode is looked up by address pair through sock_diag(7), or else in /proc/net/tcp, which takes
//! milliseconds. /proc/PID/fd lists the inodes that a process holds.

use std::{
    collections::BTreeMap,
    fs,
    io::{self, Read as _},
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use socket2::{Domain, Protocol, Socket, Type};

use crate::procfs;

/// Returns the node that owns the socket from `client` to `server`. `nodes` holds the pid from which all processes of
/// each node descend.
#[must_use]
pub(crate) fn find_dialling_node(
    nodes: &BTreeMap<String, u32>,
    client: SocketAddr,
    server: SocketAddr,
) -> Option<String> {
    let inode = inode_of(client, server)?;
    let table = procfs::ProcessTable::read();
    let owns = |root: u32| {
        let mut sockets = table.descendants(root).into_iter().flat_map(procfs::sockets_of);
        sockets.any(|(_, open)| open == inode)
    };
    nodes
        .iter()
        .find(|(_, root)| owns(**root))
        .map(|(name, _)| name.clone())
}

/// Returns whether a process in this network namespace still holds the socket from `client` to `server`.
pub(crate) fn is_open(client: SocketAddr, server: SocketAddr) -> bool {
    // No fallback to /proc/net/tcp: it costs milliseconds per call, and a heal can release thousands of connections.
    matches!(query_sock_diag(client, server), Ok(Some(_)))
}

/// Returns the inode of the socket connected from `local` to `remote`.
fn inode_of(local: SocketAddr, remote: SocketAddr) -> Option<u64> {
    match query_sock_diag(local, remote) {
        Ok(inode) => inode,
        // The kernel lacks the sock_diag module, or a sandbox forbids it.
        Err(_) => scan_proc_net(local, remote),
    }
}

// linux/netlink.h, linux/sock_diag.h, linux/inet_diag.h.
const AF_NETLINK: i32 = 16;
const SOCK_RAW: i32 = 3;
const NETLINK_SOCK_DIAG: i32 = 4;
const SOCK_DIAG_BY_FAMILY: u16 = 20;
const NLM_F_REQUEST: u16 = 1;
const AF_INET: u8 = 2;
const IPPROTO_TCP: u8 = 6;
const HEADER: usize = 16;
/// Offset of the inode in a response: after the header, four state bytes, the socket id and four counters.
const INODE_OFFSET: usize = HEADER + 4 + 48 + 16;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Queries one socket by its addresses. Also finds IPv4 connections made through a dual-stack socket.
fn query_sock_diag(local: SocketAddr, remote: SocketAddr) -> io::Result<Option<u64>> {
    let (IpAddr::V4(from), IpAddr::V4(to)) = (local.ip().to_canonical(), remote.ip().to_canonical()) else {
        // Links listen on IPv4 only.
        return Ok(None);
    };
    let mut request = Vec::with_capacity(72);
    request.extend(72_u32.to_ne_bytes());
    request.extend(SOCK_DIAG_BY_FAMILY.to_ne_bytes());
    request.extend(NLM_F_REQUEST.to_ne_bytes());
    request.extend([0; 8]);
    // In any state; no extensions.
    request.extend([AF_INET, IPPROTO_TCP, 0, 0, 0xff, 0xff, 0xff, 0xff]);
    request.extend(local.port().to_be_bytes());
    request.extend(remote.port().to_be_bytes());
    for address in [from, to] {
        request.extend(address.octets());
        request.extend([0; 12]);
    }
    // Any interface, and no cookie.
    request.extend([0, 0, 0, 0, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff]);

    let protocol = Some(Protocol::from(NETLINK_SOCK_DIAG));
    let socket = Socket::new(Domain::from(AF_NETLINK), Type::from(SOCK_RAW), protocol)?;
    socket.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
    socket.send(&request)?;
    let mut answer = [0; 512];
    let count = (&socket).read(&mut answer)?;
    parse_answer(&answer[..count]).ok_or_else(|| io::Error::other("socket not found, or sock_diag is unavailable"))
}

/// Parses a sock_diag response. Returns `None` if it is malformed or reports that there is no such socket.
fn parse_answer(answer: &[u8]) -> Option<Option<u64>> {
    let kind = u16::from_ne_bytes(answer.get(4..6)?.try_into().ok()?);
    let inode = u32::from_ne_bytes(answer.get(INODE_OFFSET..INODE_OFFSET + 4)?.try_into().ok()?);
    // The inode is 0 once no process holds the socket.
    (kind == SOCK_DIAG_BY_FAMILY).then_some((inode != 0).then_some(u64::from(inode)))
}

/// Looks the socket up in the socket tables under /proc/net.
fn scan_proc_net(local: SocketAddr, remote: SocketAddr) -> Option<u64> {
    // An IPv4 connection may use a dual-stack socket.
    ["/proc/net/tcp", "/proc/net/tcp6"].iter().find_map(|table| {
        let text = fs::read_to_string(table).ok()?;
        find_inode(&text, local, remote)
    })
}

fn find_inode(table: &str, local: SocketAddr, remote: SocketAddr) -> Option<u64> {
    let (local, remote) = (proc_net_format(local)?, proc_net_format(remote)?);
    // Use a substring search: there may be thousands of lines, and nodes that lost a peer redial often. The address is
    // either plain IPv4 or IPv4-mapped IPv6.
    ["", MAPPED].iter().find_map(|before| {
        let pair = format!(" {before}{local} {before}{remote} ");
        let (_, rest) = table.split_once(&pair)?;
        // The inode is the seventh field after the addresses. It is 0 once no process holds the socket.
        let inode = rest.lines().next()?.split_whitespace().nth(6)?.parse().ok()?;
        (inode != 0).then_some(inode)
    })
}

/// Prefix of an IPv4-mapped IPv6 address.
const MAPPED: &str = "0000000000000000FFFF0000";

/// Formats `address` as /proc/net/tcp does: a native-endian number in hexadecimal.
fn proc_net_format(address: SocketAddr) -> Option<String> {
    let IpAddr::V4(ip) = address.ip().to_canonical() else {
        // Links listen on IPv4 only.
        return None;
    };
    Some(format!(
        "{:08X}:{:04X}",
        u32::from_ne_bytes(ip.octets()),
        address.port()
    ))
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn traces_connection_to_process() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (far, near) = (client.local_addr().unwrap(), client.peer_addr().unwrap());
        let parent = std::os::unix::process::parent_id();
        let nodes = BTreeMap::from([("self".to_owned(), parent)]);
        assert_eq!(find_dialling_node(&nodes, far, near), Some("self".to_owned()));
        let others = BTreeMap::from([("other".to_owned(), u32::MAX)]);
        assert_eq!(find_dialling_node(&others, far, near), None);
        let by_list = scan_proc_net(far, near);
        assert!(by_list.is_some(), "the socket is listed in /proc/net");
        if let Ok(by_kernel) = query_sock_diag(far, near) {
            assert_eq!(by_kernel, by_list, "sock_diag and /proc/net agree");
        }
        drop(client);
        assert_eq!(find_dialling_node(&nodes, far, near), None, "the socket is closed");
    }

    #[test]
    fn matches_ipv4_mapped_address() {
        let table = "  sl  local_address remote_address st\n   \
            0: 0000000000000000FFFF00000100007F:A1B2 0000000000000000FFFF00000100007F:1F90 01 0:0 00:0 0 0 0 4711 1 x\n";
        let (local, remote) = ("127.0.0.1:41394".parse().unwrap(), "127.0.0.1:8080".parse().unwrap());
        let expected = cfg!(target_endian = "little").then_some(4711);
        assert_eq!(find_inode(table, local, remote), expected);
        assert_eq!(
            find_inode(table, remote, local),
            None,
            "the other end is a different socket"
        );
    }

    proptest! {
        #[test]
        fn parsers_never_panic(table in "(.{0,80}\n){0,5}") {
            let address = "127.0.0.1:1".parse().unwrap();
            let _ = find_inode(&table, address, address);
            let _ = parse_answer(table.as_bytes());
        }
    }
}
