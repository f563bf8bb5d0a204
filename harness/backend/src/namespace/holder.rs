//! The helper process that owns a system's namespaces. They outlive restarts of the nodes and end with the harness.
//!
//! A socket stays in the network namespace in which it was opened. The holder opens sockets on request and passes them
//! to the harness, which cannot enter the namespaces itself.

use std::{
    fs::{self, File},
    io,
    os::fd::AsRawFd as _,
    process::{Child, Stdio},
    sync::{Arc, Mutex},
    time::Duration,
};

use firedrill_core::base::lock;
use nix::{
    errno::Errno,
    mount::{MsFlags, mount},
    sched::{CloneFlags, setns, unshare},
    unistd::{getegid, geteuid},
};
use serde::{Deserialize, Serialize};
use socket2::{Domain, Socket, Type};

use super::{
    addresses::{HOSTS_MAX, HostIndex},
    entry::{self, NodeEntry, SHM},
    names::{Served, resolver_files},
    netlink::Netlink,
    wiring,
};
use crate::{
    IsolationSpec,
    helper::{Channel, Context as _, Helper, helper},
};

static HOLDER: Helper = helper!("node-network", main);

/// Maximum wait for a reply from the holder.
const REPLY_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum SocketKind {
    Tcp,
    Tcp6,
    Udp,
    Netlink,
}

/// An error as text, which can cross a [`Channel`].
#[derive(Debug, Serialize, Deserialize)]
struct Failure(String);

/// The harness's handle to the holder. Dropping it ends the holder.
#[derive(Debug)]
pub(crate) struct Holder {
    child: Child,
    channel: Mutex<Channel>,
    entries: Vec<NodeEntry>,
}

impl Holder {
    /// Creates the namespaces. Also returns the packet sockets of [`wiring::build`]. Blocks.
    pub(crate) fn start(spec: &IsolationSpec, served: Served) -> io::Result<(Self, Vec<Socket>)> {
        if spec.nodes.len() + spec.clients.len() > HOSTS_MAX {
            let limit = format!("a network can have at most {HOSTS_MAX} nodes and groups of clients");
            return Err(io::Error::other(limit));
        }
        let (child, channel) = HOLDER.spawn(|command| {
            command.stdout(Stdio::null()).stderr(Stdio::null());
        })?;
        channel.set_timeout(Some(REPLY_TIMEOUT))?;
        let mut holder = Self {
            child,
            channel: Mutex::new(channel),
            entries: Vec::new(),
        };
        let sockets;
        (holder.entries, sockets) = holder.call(&(spec, served))?;
        Ok((holder, sockets))
    }

    /// Returns how a process on a host enters its namespaces.
    pub(crate) fn entry(&self, node: HostIndex) -> NodeEntry {
        self.entries[usize::from(node)].clone()
    }

    /// Opens a socket in a host's network namespace.
    pub(super) async fn socket(self: &Arc<Self>, host: HostIndex, kind: SocketKind) -> io::Result<Socket> {
        Ok(self.sockets(host, kind, 1).await?.remove(0))
    }

    /// Opens at least one and at most `count` sockets in a host's network namespace.
    pub(super) async fn sockets(
        self: &Arc<Self>,
        host: HostIndex,
        kind: SocketKind,
        count: usize,
    ) -> io::Result<Vec<Socket>> {
        let holder = Arc::clone(self);
        let ((), sockets) = tokio::task::spawn_blocking(move || holder.call::<()>(&(host, kind, count))).await??;
        Ok(sockets)
    }

    /// Returns the reply, and at least one socket. Blocks.
    fn call<T: serde::de::DeserializeOwned>(&self, request: &impl Serialize) -> io::Result<(T, Vec<Socket>)> {
        let channel = lock(&self.channel);
        channel.send(request)?;
        // After a timeout, the late reply would be taken for that of the next request.
        match channel.receive_with().inspect_err(|_| channel.hang_up())? {
            (Ok(_), sockets) if sockets.is_empty() => Err(Errno::EMFILE.into()),
            (Ok(reply), sockets) => Ok((reply, sockets)),
            (Err(Failure(reason)), _) => Err(io::Error::other(reason)),
        }
    }
}

impl Drop for Holder {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn main(channel: &Channel) -> io::Result<()> {
    let (spec, served) = channel.receive()?;
    let mut namespaces = Vec::new();
    reply(channel, create(&spec, served, &mut namespaces))?;
    loop {
        let (host, kind, count): (usize, SocketKind, usize) = channel.receive()?;
        let entered = setns(&namespaces[host], CloneFlags::CLONE_NEWNET).map_err(io::Error::from);
        let sockets = entered.and_then(|()| (0..count).map(|_| open(kind)).collect::<io::Result<Vec<_>>>());
        reply(channel, sockets.map(|sockets| ((), sockets)))?;
    }
}

fn reply<T: Serialize>(channel: &Channel, result: io::Result<(T, Vec<Socket>)>) -> io::Result<()> {
    match result {
        Ok((value, sockets)) => channel.send_with(&Ok::<T, Failure>(value), &sockets),
        Err(error) => channel.send(&Err::<T, _>(Failure(error.to_string()))),
    }
}

fn open(kind: SocketKind) -> io::Result<Socket> {
    let (domain, kind) = match kind {
        SocketKind::Netlink => return Ok(Netlink::open()?.0),
        SocketKind::Tcp => (Domain::IPV4, Type::STREAM),
        SocketKind::Tcp6 => (Domain::IPV6, Type::STREAM),
        SocketKind::Udp => (Domain::IPV4, Type::DGRAM),
    };
    Socket::new(domain, kind.nonblocking(), None)
}

/// Creates everything, and stores each host's network namespace in `namespaces`, followed by the IPC namespaces.
fn create(
    spec: &IsolationSpec,
    served: Served,
    namespaces: &mut Vec<File>,
) -> io::Result<(Vec<NodeEntry>, Vec<Socket>)> {
    let own = CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWNS;
    // With privileges, a user namespace would only get in the way of nodes that switch users.
    let user_namespace = unshare(own).is_err();
    if user_namespace {
        let (uid, gid) = (geteuid(), getegid());
        unshare(CloneFlags::CLONE_NEWUSER | own).to("create a user namespace")?;
        // Nodes keep their user id, because some servers refuse to run as root.
        fs::write("/proc/self/setgroups", "deny")
            .and_then(|()| fs::write("/proc/self/uid_map", format!("{uid} {uid} 1")))
            .and_then(|()| fs::write("/proc/self/gid_map", format!("{gid} {gid} 1")))
            .to("map the user into its namespace")?;
    }
    store_files(spec, served).to("mount a tmpfs")?;
    let (sockets, networks) = wiring::build(spec)?;
    *namespaces = networks;
    let mut entries = Vec::new();
    for (node, name) in spec.nodes.iter().chain(&spec.clients).enumerate() {
        unshare(CloneFlags::CLONE_NEWIPC).to("create an IPC namespace")?;
        let ipc = File::open("/proc/self/ns/ipc")?;
        entries.push(NodeEntry {
            name: name.clone(),
            holder: std::process::id(),
            user_namespace,
            network: namespaces[node].as_raw_fd(),
            ipc: ipc.as_raw_fd(),
        });
        namespaces.push(ipc);
    }
    Ok((entries, sockets))
}

/// Mounts a tmpfs that only the holder sees, with each node's files for /etc and its shared memory directory.
fn store_files(spec: &IsolationSpec, served: Served) -> io::Result<()> {
    entry::stop_mount_propagation()?;
    mount(Some("tmpfs"), SHM, Some("tmpfs"), MsFlags::MS_NOSUID, None::<&str>)?;
    for name in &spec.nodes {
        let directory = entry::shm_directory(name);
        fs::create_dir(&directory)?;
        fs::set_permissions(&directory, std::os::unix::fs::PermissionsExt::from_mode(0o1777))?;
        for (file, content) in resolver_files(spec, name, served) {
            let path = entry::etc_file(name, file);
            fs::write(&path, content)?;
            fs::set_permissions(&path, std::os::unix::fs::PermissionsExt::from_mode(0o644))?;
        }
    }
    Ok(())
}
