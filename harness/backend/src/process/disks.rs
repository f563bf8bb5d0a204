//! Manages the nodes' volatile disks. A disk is mounted before its node first starts, survives kills and restarts, and
//! is unmounted on power loss.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    time::{Duration, SystemTime},
};

use firedrill_core::base::{RunClock, lock};

use super::{child::Process, open_files};
use crate::{
    BackendError, NodeSignal, NodeSpec,
    disk::{DetachedDisk, DiskFaults, DiskSpec, MountedDisk, OutsideFiles, PowerLoss, Unsynced},
    journal::{Journal, JournalAction},
    procfs,
};

/// Reading a process's mappings can block behind a page fault that a disk fault delays.
const MAPPINGS_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout of the search for files outside a disk.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(10);

/// All disks of a backend.
#[derive(Debug, Default)]
pub(super) struct Disks {
    mounted: Mutex<BTreeMap<String, Entry>>,
    /// Kept apart from the mounts, because faults outlast a power loss.
    faults: Mutex<BTreeMap<String, Arc<DiskFaults>>>,
}

#[derive(Debug)]
struct Entry {
    disk: MountedDisk,
    spec: DiskSpec,
    /// See [`likely_data_paths`].
    paths: Vec<PathBuf>,
    /// Journal sequence number of the mount.
    seq: u64,
    /// The bytes of dirty mapped pages when the node became ready.
    mapped_when_ready: u64,
}

impl Disks {
    /// Journals and mounts the disk of `node`, unless it has none or it is already mounted. Blocks.
    ///
    /// # Errors
    /// Fails if the journal write or the mount fails, in which case the disk is not mounted.
    pub(super) fn mount(&self, node: &NodeSpec, journal: &Journal) -> Result<(), BackendError> {
        let Some(spec) = &node.disk else { return Ok(()) };
        let faults = Arc::clone(lock(&self.faults).entry(node.name.clone()).or_default());
        if lock(&self.mounted).contains_key(&node.name) {
            return Ok(());
        }
        let act = JournalAction::Mount {
            node: node.name.clone(),
            at: spec.mount.clone(),
        };
        let seq = journal.begin(act)?;
        let what = format!("mount the disk of node `{}` at {}", node.name, spec.mount.display());
        // If this record is lost, a sweep repeats the cleanup, which is harmless.
        let disk = MountedDisk::with_faults(spec, journal.run(), faults).inspect_err(|_| drop(journal.done(seq)));
        let entry = Entry {
            disk: disk.map_err(BackendError::os(&what))?,
            spec: spec.clone(),
            paths: likely_data_paths(node),
            seq,
            mapped_when_ready: 0,
        };
        lock(&self.mounted).insert(node.name.clone(), entry);
        Ok(())
    }

    /// Starts counting the writes of `node`, which has become ready with `mapped` bytes of dirty pages.
    pub(super) fn ready(&self, node: &str, mapped: u64, clock: RunClock) {
        if let (Some(entry), Ok(faults)) = (lock(&self.mounted).get_mut(node), self.faults(node)) {
            entry.mapped_when_ready = mapped;
            faults.count_writes(Some(clock));
        }
    }

    /// Returns the bytes of the dirty pages that `process` has mapped from the disk of `node`. The disk does not see
    /// them until they are written back.
    pub(super) async fn dirty_mapped_bytes(&self, node: &str, process: &Arc<Process>) -> u64 {
        let Some(mount) = lock(&self.mounted).get(node).map(|it| it.spec.mount.clone()) else {
            return 0;
        };
        let process = Arc::clone(process);
        let count = tokio::task::spawn_blocking(move || {
            let mount = resolve(&mount)?;
            // Forked processes share their mappings, so a sum would count pages twice.
            let pids = process.pids().into_iter();
            pids.map(|pid| procfs::dirty_mapped_bytes(pid, &mount)).max()
        });
        let counted = tokio::time::timeout(MAPPINGS_TIMEOUT, count).await;
        counted.ok().and_then(Result::ok).flatten().unwrap_or(0)
    }

    /// Starts watching the files that `process` has changed outside the disk of `node` and outside `logs`. Call this
    /// before a power loss.
    pub(super) async fn watch_outside(&self, node: &str, process: &Arc<Process>, logs: &Path) {
        let (paths, excluded) = {
            let mounted = lock(&self.mounted);
            let disks = mounted.values().flat_map(|it| [&*it.spec.mount, &it.spec.backing]);
            let excluded: Vec<PathBuf> = disks.chain([logs]).map(Path::to_owned).collect();
            (mounted.get(node).map(|it| it.paths.clone()), excluded)
        };
        let (Some(paths), Ok(faults)) = (paths, self.faults(node)) else {
            return;
        };
        let (process, since) = (Arc::clone(process), faults.ready_since());
        let watch = tokio::task::spawn_blocking(move || {
            let resolved: Vec<PathBuf> = excluded.iter().filter_map(|it| resolve(it)).collect();
            let excluded = [excluded, resolved].concat();
            let pids = process.pids().into_iter();
            let open = pids.flat_map(|pid| open_files::writable(pid, &excluded));
            Some(OutsideFiles::watch(open.chain(paths).collect(), &excluded, since?))
        });
        faults.lost_power(match tokio::time::timeout(SEARCH_TIMEOUT, watch).await {
            // A node that was never ready has written nothing under load.
            Ok(Ok(files)) => files.unwrap_or_default(),
            Ok(Err(error)) => OutsideFiles::unknown(format!("failed: {error}")),
            Err(_) => OutsideFiles::unknown(format!("did not finish within {SEARCH_TIMEOUT:?}")),
        });
    }

    /// Returns the faults of the disk of `node`.
    pub(super) fn faults(&self, node: &str) -> Result<Arc<DiskFaults>, BackendError> {
        let faults = lock(&self.faults).get(node).cloned();
        faults.ok_or_else(|| BackendError::Limit(format!("node `{node}` has no FUSE disk; set `disk: volatile`")))
    }

    /// Ends the delayed calls of killed nodes, because a process cannot exit while it waits for a FUSE reply.
    pub(super) fn after_signal(&self, nodes: &[String], signal: NodeSignal) {
        if matches!(signal, NodeSignal::Kill | NodeSignal::PowerLoss) {
            for faults in nodes.iter().filter_map(|node| self.faults(node).ok()) {
                faults.release_delayed();
            }
        }
    }

    /// Cuts the power of the disks of `nodes`. Nodes without a disk are skipped. `mapped` has each node's bytes of
    /// dirty mapped pages.
    pub(super) fn power_loss(&self, nodes: &[String], mapped: BTreeMap<String, u64>) -> Outage {
        let mounted = lock(&self.mounted);
        for (node, bytes) in &mapped {
            if let (Some(entry), Ok(faults)) = (mounted.get(node), self.faults(node)) {
                faults.wrote(bytes.saturating_sub(entry.mapped_when_ready));
                // The kernel tries to write all mapped pages back when the process exits.
                faults.count_writes(None);
            }
        }
        let (names, disks): (Vec<_>, Vec<_>) = nodes
            .iter()
            .filter_map(|node| Some((node.clone(), mounted.get(node)?.disk.disk().clone())))
            .unzip();
        let loss = PowerLoss::of(disks);
        let lost = names.into_iter().zip(loss.lost.iter().copied()).collect();
        Outage {
            loss: Some(loss),
            lost,
            mapped,
        }
    }

    /// Unmounts the disk of `node`, if any. The next start remounts it from the backing directory. Blocks.
    ///
    /// # Errors
    /// Fails if the disk is still mounted. The mount then stays outstanding in the journal.
    pub(super) fn unmount(&self, node: &str, journal: &Journal) -> Result<(), BackendError> {
        // Bind the entry first, so that the lock is released before unmounting.
        let entry = lock(&self.mounted).remove(node);
        let Some(Entry { disk, spec, seq, .. }) = entry else {
            return Ok(());
        };
        disk.unmount().map_err(|source| BackendError::Os {
            what: format!("unmount the disk of node `{node}` at {}", spec.mount.display()),
            source,
        })?;
        let _ = journal.done(seq);
        Ok(())
    }

    /// See [`FuseDisks::detach`](crate::FuseDisks::detach). Blocks.
    pub(super) fn detach(&self, node: &str, journal: &Journal) -> Result<DetachedDisk, BackendError> {
        let mounted = lock(&self.mounted)
            .get(node)
            .map(|it| (Arc::clone(it.disk.disk()), it.spec.backing.clone()));
        let (disk, backing) =
            mounted.ok_or_else(|| BackendError::Limit(format!("node `{node}` has no mounted disk")))?;
        let unsynced = disk
            .flush_and_list_unsynced()
            .map_err(BackendError::os(&format!("write back the disk of node `{node}`")))?;
        self.unmount(node, journal)?;
        Ok(DetachedDisk {
            root: backing,
            first_ready: self.faults(node)?.first_ready().unwrap_or(SystemTime::UNIX_EPOCH),
            unsynced,
        })
    }

    /// Unmounts all disks and returns the errors. Blocks.
    pub(super) fn unmount_all(&self, journal: &Journal) -> Vec<String> {
        let nodes: Vec<String> = lock(&self.mounted).keys().cloned().collect();
        nodes
            .iter()
            .filter_map(|node| self.unmount(node, journal).err())
            .map(|error| error.to_string())
            .collect()
    }
}

/// Returns the node's working directory, and the paths in its arguments and environment other than those above it.
fn likely_data_paths(node: &NodeSpec) -> Vec<PathBuf> {
    let words = node.args.iter().chain(node.env.values());
    let words = words.flat_map(|it| it.split(|c: char| c.is_whitespace() || "=,:;\"'".contains(c)));
    let named = words
        .filter(|it| it.starts_with(['/', '.']))
        .map(|it| node.dir.join(it));
    let named = named.filter(|it| !node.dir.starts_with(it) && !it.ends_with(".."));
    [node.dir.clone()].into_iter().chain(named).collect()
}

/// Resolves the parent of `path`. Resolving a mount point itself would call this process's own FUSE server.
fn resolve(path: &Path) -> Option<PathBuf> {
    Some(path.parent()?.canonicalize().ok()?.join(path.file_name()?))
}

/// A power loss in progress, until [`Outage::killed`] is called.
pub(super) struct Outage {
    loss: Option<PowerLoss>,
    lost: BTreeMap<String, Unsynced>,
    mapped: BTreeMap<String, u64>,
}

impl Outage {
    /// Turns the disks off. Call this once their processes have been killed.
    pub(super) fn killed(&mut self) {
        self.loss = None;
    }

    /// Describes what the disk of `node` lost, or returns `None` if it has no disk.
    pub(super) fn describe_loss(&self, node: &str) -> Option<String> {
        let Unsynced { bytes, files, names } = self.lost.get(node)?;
        let mapped = match self.mapped.get(node) {
            Some(bytes @ 1..) => format!("{bytes} bytes of dirty mapped pages, and otherwise "),
            _ => String::new(),
        };
        Some(format!(
            "; its disk lost {mapped}{bytes} unsynced bytes of {files} files and {names} directory changes"
        ))
    }
}
