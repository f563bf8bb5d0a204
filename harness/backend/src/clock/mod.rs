//! Shifts the wall clocks of nodes that run as host processes. Monotonic clocks are not affected.
//!
//! - `preload`: the library that each process of a node loads. It adds the node's offset to each read of the wall clock.
//! - `library`: a node's copy of that library, through which the harness sets the offset and learns which process has read it.
//! - `guard`: the check of system calls that would give a process the real time.
//! - `program` and `readers`: the inspection of a node's processes.

mod guard;
mod library;
mod preload {
    pub(super) mod layout;
    // Only for rustfmt. build.rs compiles the library.
    #[cfg(false)]
    mod deadlines;
    #[cfg(false)]
    mod lib;
}
mod program;
mod readers;

use std::{
    collections::{BTreeMap, btree_map::Entry},
    fs, io,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, OnceLock},
    time::{Duration, Instant},
};

use firedrill_core::base::lock;
pub(crate) use guard::RealTimeGuard;
use library::Library;
pub use library::{Unavailable, available};
pub use program::unsupported;

use crate::{BackendError, NodeSpec, Ready};

/// The environment variable that tells a node's supervisor the path of the node's library.
const LIBRARY_VARIABLE: &str = "FIREDRILL_CLOCK_LIBRARY";
/// How long a worker's later process has for its first read of the clock.
const LATE_READ_MAX: Duration = Duration::from_secs(1);

/// The wall clocks of a backend's nodes.
pub trait WallClocks: Send + Sync {
    /// Names what shifts the clocks, for evidence.
    fn mechanism(&self) -> &'static str;

    /// Gives each node that starts from now on its own clock. `dir` is created and must be private to this backend.
    ///
    /// # Errors
    /// Fails if `dir` is unusable.
    fn enable(&self, dir: &Path) -> Result<(), BackendError>;

    /// Sets the offset that fault `id` adds to the clock of `node`, in milliseconds. It persists across restarts.
    ///
    /// # Errors
    /// Fails if the node has no clock of its own or its library cannot be written.
    fn set(&self, node: &str, id: &str, offset_ms: i64) -> Result<(), BackendError>;

    /// Removes the offset of fault `id` from the clock of `node`, if it has one.
    ///
    /// # Errors
    /// Fails if the node's library cannot be written.
    fn clear(&self, node: &str, id: &str) -> Result<(), BackendError>;

    /// Returns whether a server among `pids`, the processes of `node`, has read its wall clock since an earlier call with
    /// this `watch` found it. A server is a process with a socket on one of the node's ports, so a wrapper script or a
    /// helper does not count. On a worker, no port shows which process does the work. So each process with a TCP or UDP
    /// socket must have read the clock, and the worker's first process must be one of them. A process that opens its socket after
    /// that must read the clock within 20 calls, or the result is `false` again until it does. Blocks briefly.
    ///
    /// # Errors
    /// Fails if the node has no clock of its own or a server's memory may not be read.
    fn was_read(&self, node: &str, pids: &[u32], watch: &mut ClockWatch) -> Result<bool, BackendError>;

    /// Describes why one of `pids`, which are processes of `node`, cannot see the node's offset. Also describes any earlier use of the
    /// real time while the node had an offset, even by a process that has exited. Returns `None` if there is neither. Blocks briefly.
    ///
    /// # Errors
    /// Fails if the node has no clock of its own.
    fn unaffected(&self, node: &str, pids: &[u32]) -> Result<Option<String>, BackendError>;
}

/// Wall clocks that a preloaded library shifts.
#[derive(Debug, Default)]
pub(crate) struct ProcessClocks {
    /// The directory of the nodes' libraries. Unset unless clock faults are enabled.
    dir: OnceLock<PathBuf>,
    nodes: Mutex<BTreeMap<String, NodeClock>>,
}

#[derive(Debug)]
struct NodeClock {
    library: Arc<Library>,
    disk: Option<PathBuf>,
    ports: Vec<u16>,
    /// How many times the offset has been written.
    version: u32,
    /// The offset of each fault, in milliseconds.
    offsets: BTreeMap<String, i64>,
}

/// The state of [`WallClocks::was_read`] for one node and fault.
#[derive(Debug, Default)]
pub struct ClockWatch {
    /// The node's server processes.
    servers: BTreeMap<u32, Server>,
    /// All of the node's processes at the previous call.
    pids: Vec<u32>,
    /// Whether a call has returned `true`.
    was_confirmed: bool,
}

#[derive(Debug)]
struct Server {
    /// The first version of the offset that counts as evidence.
    first_version: u32,
    has_read: bool,
    /// When it was first seen with a socket.
    seen: Instant,
}

impl WallClocks for ProcessClocks {
    fn mechanism(&self) -> &'static str {
        "the shifted clock"
    }

    fn enable(&self, dir: &Path) -> Result<(), BackendError> {
        // Nodes run in other directories.
        let created = fs::create_dir_all(dir).and_then(|()| dir.canonicalize());
        let dir = created.map_err(BackendError::os(&format!("create {}", dir.display())))?;
        self.dir.get_or_init(|| dir);
        Ok(())
    }

    fn set(&self, node: &str, id: &str, offset_ms: i64) -> Result<(), BackendError> {
        self.with(node, |clock| {
            clock.offsets.insert(id.to_owned(), offset_ms);
            clock.write()
        })
    }

    fn clear(&self, node: &str, id: &str) -> Result<(), BackendError> {
        let mut nodes = lock(&self.nodes);
        let Some(clock) = nodes.get_mut(node) else {
            return Ok(());
        };
        clock.offsets.remove(id);
        clock
            .write()
            .map_err(BackendError::os(&format!("correct the clock of node `{node}`")))
    }

    fn was_read(&self, node: &str, pids: &[u32], watch: &mut ClockWatch) -> Result<bool, BackendError> {
        let (ports, library) = self.with(node, |clock| Ok((clock.ports.clone(), Arc::clone(&clock.library))))?;
        if watch.was_confirmed && !ports.is_empty() {
            return Ok(true);
        }
        watch.servers.retain(|pid, _| pids.contains(pid));
        for (pid, server) in watch.servers.iter_mut().filter(|(_, it)| !it.has_read) {
            let state = library.state_in(program::live_thread(*pid));
            let state = state.map_err(BackendError::os(&format!("inspect the clock of node `{node}`")))?;
            server.has_read = state.is_some_and(|it| it.version_read >= server.first_version);
        }
        let new = pids.iter().copied().filter(|pid| !watch.servers.contains_key(pid));
        let new: Vec<u32> = new.filter(|pid| readers::serves(*pid, &ports)).collect();
        let earlier = std::mem::replace(&mut watch.pids, pids.to_vec());
        let mut servers = watch.servers.values();
        let is_confirmed = if !ports.is_empty() {
            servers.any(|it| it.has_read)
        } else if watch.was_confirmed {
            servers.all(|it| it.has_read || it.seen.elapsed() < LATE_READ_MAX)
        } else {
            // A process that has only just started is not awaited, or a script's short commands would never let this end.
            let all_have_read = servers.all(|it| it.has_read) && !new.iter().any(|pid| earlier.contains(pid));
            all_have_read && readers::oldest(pids).is_some_and(|pid| watch.servers.contains_key(&pid))
        };
        watch.was_confirmed |= is_confirmed;
        for pid in new {
            #[expect(
                clippy::disallowed_methods,
                reason = "these are processes of the host, which no simulation has"
            )]
            let server = Server {
                // A child inherits the version that its parent has read, so only a newer one counts.
                first_version: self.with(node, |clock| clock.write().map(|()| clock.version))?,
                has_read: false,
                seen: Instant::now(),
            };
            watch.servers.insert(pid, server);
        }
        Ok(is_confirmed)
    }

    fn unaffected(&self, node: &str, pids: &[u32]) -> Result<Option<String>, BackendError> {
        let (library, disk) = self.with(node, |clock| Ok((Arc::clone(&clock.library), clock.disk.clone())))?;
        let running = |pid: &u32| program::unaffected(*pid, &library, disk.as_deref());
        let earlier = || guard::reported(&library.path).unwrap_or_else(|error| Some(error.to_string()));
        Ok(pids.iter().find_map(running).or_else(earlier))
    }
}

impl ProcessClocks {
    /// Returns `node` with the environment that gives it its own clock, if clock faults are enabled.
    pub(crate) fn preload(&self, node: &NodeSpec) -> Result<NodeSpec, BackendError> {
        if let Some(dir) = self.dir.get()
            && let Entry::Vacant(entry) = lock(&self.nodes).entry(node.name.clone())
        {
            let path = dir.join(format!("{}.so", node.name));
            let library = Library::install(&path).map_err(BackendError::os(&format!("write {}", path.display())))?;
            entry.insert(NodeClock {
                library: Arc::new(library),
                disk: node.disk.as_ref().map(|disk| disk.mount.clone()),
                ports: node.listens.iter().map(SocketAddr::port).collect(),
                version: 0,
                offsets: BTreeMap::new(),
            });
        }
        Ok(self.share(node))
    }

    /// Returns `process` with the environment that gives it the clock of its node, if that node has one.
    pub(crate) fn share(&self, process: &NodeSpec) -> NodeSpec {
        let mut process = process.clone();
        let path = self.with(&process.name, |clock| Ok(clock.library.path.display().to_string()));
        let (Ok(path), false) = (path, process.env.contains_key(LIBRARY_VARIABLE)) else {
            return process;
        };
        let others = process.env.remove("LD_PRELOAD");
        let others = others.or_else(|| std::env::var("LD_PRELOAD").ok()).unwrap_or_default();
        // A sanitizer's library must come first.
        let preload = format!("{others} {path}").trim_start().to_owned();
        let variables = [("LD_PRELOAD".to_owned(), preload), (LIBRARY_VARIABLE.to_owned(), path)];
        process.env.extend(variables);
        if let Ready::Command(command) = &mut process.ready {
            **command = self.share(command);
        }
        process
    }

    fn with<T>(&self, node: &str, action: impl FnOnce(&mut NodeClock) -> io::Result<T>) -> Result<T, BackendError> {
        let mut nodes = lock(&self.nodes);
        let clock = nodes.get_mut(node).ok_or_else(|| {
            BackendError::Limit(format!(
                "node `{node}` was started without a clock of its own; a clock fault must be in the scenario's `steps`"
            ))
        })?;
        action(clock).map_err(BackendError::os(&format!("set the clock of node `{node}`")))
    }
}

impl NodeClock {
    /// Writes the sum of the offsets as a new version.
    fn write(&mut self) -> io::Result<()> {
        self.version += 1;
        let offset_ms: i64 = self.offsets.values().sum();
        self.library.set(offset_ms.saturating_mul(1_000_000), self.version)
    }
}
