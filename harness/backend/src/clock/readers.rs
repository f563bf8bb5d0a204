//! Finds a node's server processes.

use std::collections::BTreeSet;

use procfs::process::Process;

use super::program::live_thread;
use crate::procfs::sockets_of;

/// Returns whether process `pid` has a socket on one of the local `ports`, listening or connected. A worker has no
/// `ports`, so each of its TCP and UDP sockets counts.
pub(super) fn serves(pid: u32, ports: &[u16]) -> bool {
    let pid = live_thread(pid);
    let own: BTreeSet<u64> = sockets_of(pid).map(|(_, inode)| inode).collect();
    let Some(process) = Process::new(pid.cast_signed()).ok().filter(|_| !own.is_empty()) else {
        return false;
    };
    let tcp = [process.tcp(), process.tcp6()].into_iter().flatten().flatten();
    let udp = [process.udp(), process.udp6()].into_iter().flatten().flatten();
    tcp.map(|it| (it.inode, it.local_address))
        .chain(udp.map(|it| (it.inode, it.local_address)))
        .any(|(inode, local)| own.contains(&inode) && (ports.is_empty() || ports.contains(&local.port())))
}

/// Returns the process among `pids` that started first.
pub(super) fn oldest(pids: &[u32]) -> Option<u32> {
    let stats = pids
        .iter()
        .filter_map(|pid| Process::new(pid.cast_signed()).ok()?.stat().ok());
    // A parent and its child can start within one tick of the clock.
    let first = stats.min_by_key(|it| (it.starttime, pids.contains(&it.ppid.cast_unsigned())))?;
    Some(first.pid.cast_unsigned())
}
