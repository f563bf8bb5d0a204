//! Finds traffic between nodes that does not pass through the proxies, from the kernel's socket tables.
//!
//! This is a snapshot, so it misses a connection that opens and closes between two calls.

use std::{collections::BTreeMap, net::SocketAddr};

use procfs::net::{self, TcpState};

use crate::{
    link_net::BypassReport,
    procfs::{ProcessTable, sockets_of},
};

/// Returns the direct TCP connections and possible UDP exchanges between `nodes`, given the root of each process tree.
pub(super) fn scan(nodes: &BTreeMap<String, u32>) -> Vec<BypassReport> {
    let table = ProcessTable::read();
    let mut owners = BTreeMap::new();
    for (name, root) in nodes {
        let sockets = table.descendants(*root).into_iter().flat_map(sockets_of);
        owners.extend(sockets.map(|(_, inode)| (inode, name)));
    }
    let plain = |address: SocketAddr| SocketAddr::new(address.ip().to_canonical(), address.port());
    let owned = |inode, local, remote| Some(((plain(local), plain(remote)), *owners.get(&inode)?));
    let tcp = [net::tcp(), net::tcp6()].into_iter().flatten().flatten();
    let tcp: BTreeMap<_, _> = tcp
        .filter(|it| it.state != TcpState::Listen)
        .filter_map(|it| owned(it.inode, it.local_address, it.remote_address))
        .collect();
    let udp = [net::udp(), net::udp6()].into_iter().flatten().flatten();
    let udp: Vec<_> = udp
        .filter_map(|it| owned(it.inode, it.local_address, it.remote_address))
        .collect();

    let mut found = Vec::new();
    let mut report = |from: &String, to: &String, text| {
        let (from, to) = (from.clone(), to.clone());
        found.push(BypassReport { from, to, text });
    };
    for ((local, remote), from) in &tcp {
        if let Some(to) = tcp.get(&(*remote, *local)).filter(|to| *to != from) {
            let text = format!("{from} and {to} use the direct TCP connection {local} -> {remote}");
            report(from, to, text);
        }
    }
    for ((local, remote), from) in &udp {
        // A socket that is not connected can send to any other.
        let can_reach = |other: &SocketAddr| remote.port() == 0 || remote.port() == other.port();
        for ((other, _), to) in udp.iter().filter(|((other, _), to)| to != from && can_reach(other)) {
            let text = format!("{from} can send UDP from {local} to {to} at {other}");
            report(from, to, text);
        }
    }
    found
}
