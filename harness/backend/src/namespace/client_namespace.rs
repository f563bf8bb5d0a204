//! Runs a program of the harness, such as a driver, on the host of a group of clients.

use std::{
    ffi::{CStr, CString},
    fs::File,
    io,
    net::SocketAddr,
    os::unix::{ffi::OsStrExt as _, process::CommandExt as _},
    path::Path,
    process::{Child, Command},
    sync::Arc,
};

use firedrill_core::base::{RunClock, lock};
use nix::{
    mount::{MsFlags, mount},
    sched::{CloneFlags, setns, unshare},
};
use tokio::{
    net::{TcpSocket, TcpStream},
    task::JoinSet,
};

use super::{clients::ClientHost, egress, entry::NodeEntry};
use crate::{Egress, procfs::ProcessId};

/// The network namespace of a group of clients. A program in it reaches the nodes by their own addresses and names, and
/// faults on the client plane act on its packets. Dropping this ends the [forwarded](Self::forward) connections.
pub struct ClientNamespace {
    host: Arc<ClientHost>,
    entry: NodeEntry,
    /// Files, each with the path in /etc that it replaces.
    mounts: Vec<(CString, CString)>,
    clock: RunClock,
    relays: JoinSet<()>,
}

impl ClientNamespace {
    pub(super) fn new(
        host: Arc<ClientHost>,
        entry: NodeEntry,
        (base, files): (&Path, &[(&str, String)]),
        clock: RunClock,
    ) -> io::Result<Self> {
        let mut mounts = Vec::new();
        for (name, content) in files {
            let path = base.with_extension(name);
            std::fs::write(&path, content)?;
            mounts.push((
                CString::new(path.as_os_str().as_bytes())?,
                CString::new(format!("/etc/{name}"))?,
            ));
        }
        Ok(Self {
            host,
            entry,
            mounts,
            clock,
            relays: JoinSet::new(),
        })
    }

    /// Starts `command` in the namespace. It sees the host's processes, and its files except for /etc/hosts.
    ///
    /// # Errors
    /// Fails if the namespace cannot be entered, or as [`Command::spawn`] does.
    pub fn spawn(&self, command: &mut Command) -> io::Result<Child> {
        let (user, network): (Option<File>, File) = self.entry.user_and_network()?;
        let mounts = self.mounts.clone();
        command.envs([super::ONE_ADDRESS_PER_NAME]);
        let enter = move || {
            if let Some(user) = &user {
                setns(user, CloneFlags::CLONE_NEWUSER)?;
            }
            setns(&network, CloneFlags::CLONE_NEWNET)?;
            unshare(CloneFlags::CLONE_NEWNS)?;
            let none = None::<&CStr>;
            mount(none, c"/", none, MsFlags::MS_REC | MsFlags::MS_SLAVE, none)?;
            for (file, at) in &mounts {
                mount(Some(&**file), &**at, none, MsFlags::MS_BIND, none)?;
            }
            Ok(())
        };
        // SAFETY: `enter` makes only system calls, and does not allocate.
        let child = unsafe { command.pre_exec(enter) }.spawn()?;
        lock(&self.host.programs).extend(ProcessId::of(child.id()));
        Ok(child)
    }

    /// Connects to `address` from inside the namespace.
    ///
    /// # Errors
    /// Fails as [`TcpStream::connect`] does.
    pub async fn connect(&self, address: SocketAddr) -> io::Result<TcpStream> {
        let socket = self.host.socket().await?;
        TcpSocket::from_std_stream(socket.into()).connect(address).await
    }

    /// Makes a loopback `address` in the namespace lead to the same address of the host.
    ///
    /// # Errors
    /// Fails if the address is in use in the namespace.
    pub async fn forward(&mut self, address: SocketAddr) -> io::Result<()> {
        let host = address.ip().to_string();
        let relay = egress::listen(self.host.socket().await?, Egress { host, address }, self.clock)?;
        self.relays.spawn(relay);
        Ok(())
    }
}
