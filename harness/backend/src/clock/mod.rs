//! Shifts the wall clocks of nodes that run as host processes, by preloading libfaketime.
//!
//! The library reads a node's offset from a file on every call for the wall-clock time. A new offset therefore applies
//! at once, and a read of the file by the node's server is evidence that it saw the offset. Monotonic clocks are not
//! affected.

mod bindings;
mod library;
mod offsets;
mod program;
mod readers;

use std::{
    collections::BTreeMap,
    fs, io,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::{Mutex, OnceLock},
    time::{Duration, Instant},
};

pub use bindings::ProcessWatch;
use firedrill_core::base::lock;
pub use library::{LibraryMissing, library};
pub(crate) use offsets::remove_offsets_of;
pub use program::unsupported;

use crate::{BackendError, NodeSpec};

/// File name of the library in the clocks' directory.
const LIBRARY: &str = "libfaketime.so";
/// How long a worker's later process has for its first read of the clock.
const LATE_READ_MAX: Duration = Duration::from_secs(1);

/// The wall clocks of a backend's nodes.
pub trait WallClocks: Send + Sync {
    /// Names what shifts the clocks, for evidence.
    fn mechanism(&self) -> &'static str;

    /// Gives each node that starts from now on its own clock. `dir` is created and must be private to this backend.
    /// Files outside `dir` are marked with the id of the `run`, for the sweep.
    ///
    /// # Errors
    /// Fails if a required library is not installed or `dir` is unusable.
    fn enable(&self, dir: &Path, run: &str) -> Result<(), BackendError>;

    /// Sets the offset that fault `id` adds to the clock of `node`, in milliseconds. It persists across restarts.
    ///
    /// # Errors
    /// Fails if the node has no clock of its own or its offset file cannot be written.
    fn set(&self, node: &str, id: &str, offset_ms: i64) -> Result<(), BackendError>;

    /// Removes the offset of fault `id` from the clock of `node`, if it has one.
    ///
    /// # Errors
    /// Fails if the offset file cannot be written.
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

    /// Describes why process `pid` of `node`, or some code in it, cannot see its clock offset. Returns `None` if it can. Blocks briefly.
    ///
    /// The search for such code reads megabytes of memory. It runs with a new `watch`, when the process has loaded a library, and at every
    /// eighth call.
    ///
    /// # Errors
    /// Fails if the node has no clock of its own.
    fn unaffected(&self, node: &str, pid: u32, watch: &mut ProcessWatch) -> Result<Option<String>, BackendError>;
}

/// Wall clocks that libfaketime shifts.
#[derive(Debug, Default)]
pub(crate) struct FakeTime {
    /// The library and the directory of the offset files. Unset unless clock faults are enabled.
    files: OnceLock<(PathBuf, offsets::Directory)>,
    nodes: Mutex<BTreeMap<String, NodeClock>>,
}

#[derive(Debug)]
struct NodeClock {
    file: PathBuf,
    disk: Option<PathBuf>,
    ports: Vec<u16>,
    /// How many times the file has been written.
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
    /// The first version of the offset file that counts as evidence.
    first_version: u32,
    has_read: bool,
    /// The program that it ran when that version was written, if the library had started in it.
    program: Option<Vec<u8>>,
    /// When it was first seen with a socket.
    seen: Instant,
}

impl WallClocks for FakeTime {
    fn mechanism(&self) -> &'static str {
        "libfaketime"
    }

    fn enable(&self, dir: &Path, run: &str) -> Result<(), BackendError> {
        let install = || {
            fs::create_dir_all(dir)?;
            // The kernel reports mapped files by their canonical path.
            let dir = dir.canonicalize()?;
            library::install(&dir.join(LIBRARY))?;
            Ok((dir.join(LIBRARY), offsets::Directory::new(dir, run)?))
        };
        let files = install().map_err(BackendError::os(&format!("install libfaketime in {}", dir.display())))?;
        self.files.get_or_init(|| files);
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
        let ports = self.with(node, |clock| Ok(clock.ports.clone()))?;
        if watch.was_confirmed && !ports.is_empty() {
            return Ok(true);
        }
        watch.servers.retain(|pid, _| pids.contains(pid));
        let version_read = |pid| {
            let version = readers::version_read(pid, &self.library());
            version.map_err(BackendError::os(&format!("inspect the clock of node `{node}`")))
        };
        // The library also reads the file when a program starts, so only a version that is written after that counts.
        let start_watching = |pid, seen| {
            let program = readers::program_of(pid);
            let has_started = version_read(pid)?.is_some();
            Ok::<_, BackendError>(Server {
                first_version: self.with(node, |clock| clock.write().map(|()| clock.version))?,
                has_read: false,
                program: program.filter(|_| has_started),
                seen,
            })
        };
        for (pid, server) in watch.servers.iter_mut().filter(|(_, it)| !it.has_read) {
            let version = version_read(*pid)?;
            if server.program.is_some() && server.program == readers::program_of(*pid) {
                server.has_read = version >= Some(server.first_version);
            } else {
                *server = start_watching(*pid, server.seen)?;
            }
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
            let now = Instant::now();
            watch.servers.insert(pid, start_watching(pid, now)?);
        }
        Ok(is_confirmed)
    }

    fn unaffected(&self, node: &str, pid: u32, watch: &mut ProcessWatch) -> Result<Option<String>, BackendError> {
        let (file, disk) = self.with(node, |clock| Ok((clock.file.clone(), clock.disk.clone())))?;
        let (library, disk) = (self.library(), disk.as_deref());
        let search = || watch.is_due(pid).then(|| bindings::bypass(pid, &library, disk))?;
        Ok(program::unaffected(pid, &library, &file, disk).or_else(search))
    }
}

impl FakeTime {
    /// Returns `node` with the environment that gives it its own clock, if clock faults are enabled.
    pub(crate) fn preload(&self, node: &NodeSpec) -> Result<NodeSpec, BackendError> {
        let mut node = node.clone();
        let Some((library, offsets)) = self.files.get() else {
            return Ok(node);
        };
        let file = offsets.file_of(&node.name);
        let mut nodes = lock(&self.nodes);
        if !nodes.contains_key(&node.name) {
            let mut clock = NodeClock {
                file: file.clone(),
                disk: node.disk.as_ref().map(|disk| disk.mount.clone()),
                ports: node.listens.iter().map(SocketAddr::port).collect(),
                version: 0,
                offsets: BTreeMap::new(),
            };
            clock
                .write()
                .map_err(BackendError::os(&format!("write {}", file.display())))?;
            nodes.insert(node.name.clone(), clock);
        }
        let others = node
            .env
            .remove("LD_PRELOAD")
            .or_else(|| std::env::var("LD_PRELOAD").ok());
        // Otherwise a library's bypass would show only after its first call, perhaps in a child that exits at once.
        node.env
            .entry("LD_BIND_NOW".to_owned())
            .or_insert_with(|| "1".to_owned());
        let preload = format!("{} {}", library.display(), others.unwrap_or_default());
        let file = file.to_string_lossy();
        let own = [("LD_PRELOAD", preload.trim_end()), (library::FILE_VARIABLE, &*file)];
        let settings = own.into_iter().chain(library::SETTINGS);
        node.env
            .extend(settings.map(|(name, value)| (name.to_owned(), value.to_owned())));
        Ok(node)
    }

    fn library(&self) -> PathBuf {
        self.files.get().map(|(library, _)| library.clone()).unwrap_or_default()
    }

    fn with<T>(&self, node: &str, action: impl FnOnce(&mut NodeClock) -> io::Result<T>) -> Result<T, BackendError> {
        let mut nodes = lock(&self.nodes);
        let clock = nodes.get_mut(node).ok_or_else(|| {
            BackendError::Limit(format!(
                "node `{node}` was started without libfaketime; a clock fault must be in the scenario's `steps`"
            ))
        })?;
        action(clock).map_err(BackendError::os(&format!("set the clock of node `{node}`")))
    }
}

impl NodeClock {
    /// Writes the sum of the offsets, in seconds, as a new version.
    fn write(&mut self) -> io::Result<()> {
        self.version += 1;
        let suffix = readers::suffix(self.version);
        let ms: i64 = self.offsets.values().sum();
        let (sign, ms) = (if ms < 0 { '-' } else { '+' }, ms.unsigned_abs());
        offsets::write(&self.file, &format!("{sign}{}.{:03}{suffix}\n", ms / 1000, ms % 1000))
    }
}
