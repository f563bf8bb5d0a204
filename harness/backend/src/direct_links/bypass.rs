//! Finds connections between nodes that take a path which faults do not cover.

use std::net::SocketAddr;

use procfs::{net::TcpState, process::Process};

/// Returns a connection in the network namespace of `pid` whose remote address `matches`, as `LOCAL -> REMOTE`. The
/// kernel lists a closed TCP connection for another minute, so short ones are found too.
#[must_use]
pub fn find_connection(pid: u32, matches: impl Fn(SocketAddr) -> bool) -> Option<String> {
    let process = Process::new(pid.cast_signed()).ok()?;
    let tcp = [process.tcp(), process.tcp6()].into_iter().flatten().flatten();
    let tcp = tcp.filter(|it| it.state != TcpState::Listen);
    let udp = [process.udp(), process.udp6()].into_iter().flatten().flatten();
    let plain = |address: SocketAddr| SocketAddr::new(address.ip().to_canonical(), address.port());
    tcp.map(|it| (it.local_address, it.remote_address))
        .chain(udp.map(|it| (it.local_address, it.remote_address)))
        .find(|(_, remote)| matches(plain(*remote)))
        .map(|(local, remote)| format!("{} -> {}", plain(local), plain(remote)))
}
