//! Manages the nodes' volatile disks. A disk is mounted before its node first starts, survives kills and restarts, and
//! is unmounted on power loss.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use firedrill_core::base::lock;

use crate::{
    BackendError, NodeSignal, NodeSpec,
    disk::{DiskFaults, DiskSpec, MountedDisk, PowerLoss, Unsynced},
    journal::{Journal, JournalAction},
};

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
    /// Journal sequence number of the mount.
    seq: u64,
}

impl Disks {
    /// Journals and mounts the disk of `node`, unless it has none or it is already mounted. Blocks.
    ///
    /// # Errors
    /// Fails if the journal write or the mount fails, in which case the disk is not mounted.
    pub(super) fn mount(&self, node: &NodeSpec, journal: &Journal) -> Result<(), BackendError> {
        let Some(spec) = &node.disk else { return Ok(()) };
        if lock(&self.mounted).contains_key(&node.name) {
            return Ok(());
        }
        let act = JournalAction::Mount {
            node: node.name.clone(),
            at: spec.mount.clone(),
        };
        let seq = journal.begin(act).map_err(|error| BackendError::Os {
            what: format!("{} {}", error.what, error.path.display()),
            source: error.source,
        })?;
        let faults = Arc::clone(lock(&self.faults).entry(node.name.clone()).or_default());
        match MountedDisk::with_faults(spec, journal.run(), faults) {
            Ok(disk) => {
                let spec = spec.clone();
                lock(&self.mounted).insert(node.name.clone(), Entry { disk, spec, seq });
                Ok(())
            }
            Err(source) => {
                // If this record is lost, a sweep repeats the cleanup, which is harmless.
                let _ = journal.done(seq);
                Err(BackendError::Os {
                    what: format!("mount the disk of node `{}` at {}", node.name, spec.mount.display()),
                    source,
                })
            }
        }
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

    /// Cuts the power of the disks of `nodes`. Nodes without a disk are skipped.
    pub(super) fn power_loss(&self, nodes: &[String]) -> Outage {
        let mounted = lock(&self.mounted);
        let (names, disks): (Vec<_>, Vec<_>) = nodes
            .iter()
            .filter_map(|node| Some((node.clone(), mounted.get(node)?.disk.disk().clone())))
            .unzip();
        let loss = PowerLoss::of(disks);
        let lost = names.into_iter().zip(loss.lost.iter().copied()).collect();
        Outage { loss: Some(loss), lost }
    }

    /// Unmounts the disk of `node`, if any. The next start remounts it from the backing directory. Blocks.
    ///
    /// # Errors
    /// Fails if the disk is still mounted. The mount then stays outstanding in the journal.
    pub(super) fn unmount(&self, node: &str, journal: &Journal) -> Result<(), BackendError> {
        // Bind the entry first, so that the lock is released before unmounting.
        let entry = lock(&self.mounted).remove(node);
        let Some(Entry { disk, spec, seq }) = entry else {
            return Ok(());
        };
        disk.unmount().map_err(|source| BackendError::Os {
            what: format!("unmount the disk of node `{node}` at {}", spec.mount.display()),
            source,
        })?;
        let _ = journal.done(seq);
        Ok(())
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

/// A power loss in progress, until [`Outage::killed`] is called.
pub(super) struct Outage {
    loss: Option<PowerLoss>,
    lost: BTreeMap<String, Unsynced>,
}

impl Outage {
    /// Turns the disks off. Call this once their processes have been killed.
    pub(super) fn killed(&mut self) {
        self.loss = None;
    }

    /// Describes what the disk of `node` lost, or returns `None` if it has no disk.
    pub(super) fn describe_loss(&self, node: &str) -> Option<String> {
        let Unsynced { bytes, files, names } = self.lost.get(node)?;
        Some(format!(
            "; its disk lost {bytes} unsynced bytes of {files} files and {names} directory changes"
        ))
    }
}
