//! Restores an initial member's empty data directory from a backup.
//!
//! Each initial member restores independently from the same backup and reaches the same state. The identity file is
//! written last. Until then no node can start in the directory, and a new attempt starts from scratch.

mod error;
mod share;

use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, atomic::AtomicU64},
};

use chat_state::{
    backup::{Manifest, ShardBackup, Successor, cut},
    chat::Machine,
    env::{Clock, Disk, replace},
    placement,
    storage::{StorageError, log::WriteBatch},
};
use firedrill_proto::chat::v1::{ConfState, HardState, PlacementMap};
use xxhash_rust::xxh3::xxh3_64;

use crate::{
    config::NodeConfig,
    error::NodeError,
    serving::routes::placement_nodes,
    startup::{data_dir, identity::Identity, recover},
};
use share::{ReadThrottle, Share, load_snapshot, replay_to, scan_tail};

pub use error::RestoreError;

/// Marker file that exists while a restore is in progress.
const IN_PROGRESS_MARKER: &str = "restoring";
/// Added to the backup's epoch on restore. It exceeds any epoch that the old cluster can have reached since (a replica
/// move takes two), so clients treat the restored map as newer.
const RESTORE_EPOCH_STEP: u64 = 1 << 32;
/// Added to the term when a successor cluster takes over, so that no term has a leader in both clusters.
const SUCCESSOR_TERM_STEP: u64 = 1 << 32;

/// Returns the initial epoch of a cluster restored from one at `epoch`.
pub(crate) const fn epoch_after_restore(epoch: u64) -> u64 {
    epoch.saturating_add(RESTORE_EPOCH_STEP)
}

/// Returns whether `epoch` belongs to a restored cluster. No other cluster reaches such an epoch.
pub(crate) const fn is_restored_epoch(epoch: u64) -> bool {
    epoch >= RESTORE_EPOCH_STEP
}

/// Cluster-wide settings that may differ from the backup's. Changing `session_key` forces all devices to log in again.
const CHANGEABLE_KEYS: [&str; 3] = ["initial_members", "session_key", "verification.required"];

/// Summary of a restore.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestoreSummary {
    /// The backup's id.
    pub id: String,
    /// The last restored index of each shard in the cluster.
    pub ends: BTreeMap<u32, u64>,
    /// The shards that this node holds.
    pub held: Vec<u32>,
    /// Number of entries replayed on top of the snapshots.
    pub replayed: u64,
}

/// Restores this node's data directory from the per-node shares of one backup, each at the root of its disk. Reads at
/// `bytes_per_second`, where 0 means unlimited, and counts the bytes in `bytes_read`.
///
/// # Errors
/// See [`RestoreError`]. After an error no node can start in the directory, and the restore can be retried.
pub async fn restore(
    from: &[Arc<dyn Disk>],
    config: &NodeConfig,
    disk: Arc<dyn Disk>,
    clock: &Clock,
    bytes_per_second: u64,
    bytes_read: &AtomicU64,
) -> Result<RestoreSummary, RestoreError> {
    let shares = shares(from)?;
    let parts = parts(&shares, config)?;
    let (map, held) = held(config)?;
    check_empty(&*disk)?;
    data_dir::clear(&*disk)?;
    replace(&*disk, IN_PROGRESS_MARKER, b"")?;

    let mut meter = ReadThrottle {
        clock,
        began: clock.now(),
        bytes_per_second,
        bytes: 0,
        bytes_read,
    };
    // Entries are read twice, because the consistent cut is known only after scanning all shards.
    let mut timelines = BTreeMap::new();
    for (&shard, (share, part)) in &parts {
        timelines.insert(shard, scan_tail(share, part, &mut meter).await?);
    }
    let ends = cut::latest(&timelines)?;
    let (mut log, mut replayed) = (WriteBatch::default(), 0);
    for (&shard, (share, part)) in parts.iter().filter(|(shard, _)| held.contains(shard)) {
        let mut machine = recover::open_machine(shard, config, Arc::clone(&disk), false)?;
        let chat = |source| RestoreError::Chat { shard, source };
        load_snapshot(share, part, Arc::clone(&disk), &mut machine, &mut meter).await?;
        let end = ends.get(&shard).copied().unwrap_or_default();
        replayed += replay_to(share, part, end, &mut machine, &mut meter).await?;
        match &share.manifest.successor {
            Some(successor) => reopen_moved_shard(successor, &mut machine)?,
            None => machine.mark_restored().map_err(chat)?,
        }
        let (index, term) = machine.applied();
        let voters = map
            .shards
            .get(shard as usize)
            .map(|placed| placed.initial_members.clone());
        let members = ConfState {
            voters: voters.unwrap_or_default(),
            ..ConfState::default()
        };
        log.snapshot(shard, index, term, members);
        let state = HardState {
            term: match share.manifest.successor {
                Some(_) => term.saturating_add(SUCCESSOR_TERM_STEP),
                None => term,
            },
            vote: 0,
            commit: index,
        };
        log.hard_state(shard, state);
    }
    let storage = |error: StorageError| RestoreError::Node(NodeError::Storage(error));
    let mut wal = recover::open_log(config, Arc::clone(&disk))?;
    wal.append(log).map_err(storage)?;
    wal.sync().map_err(storage)?;
    // Jump the epoch so that old routes are stale. Otherwise their clients would wait for this cluster to catch up. The
    // shares record the epoch at the start of the backup, not the last one that the old cluster reached.
    let epoch = shares
        .iter()
        .map(|share| share.manifest.epoch)
        .max()
        .unwrap_or_default();
    let map = recover::initial_map(&NodeConfig {
        epoch: config.epoch.max(epoch_after_restore(epoch)),
        ..config.clone()
    });
    recover::save_map(&*disk, &map).map_err(storage)?;
    if placement_nodes(config).contains(&config.node) {
        recover::save_placement_state(&*disk, &placement::Machine::new(map)).map_err(storage)?;
    }
    let id = shares
        .first()
        .map(|share| share.manifest.id.clone())
        .unwrap_or_default();
    Identity::write(config, &*disk, clock, &origin(&id, &ends))?;
    disk.remove(IN_PROGRESS_MARKER)?;
    disk.sync_dir("")?;
    Ok(RestoreSummary {
        id,
        ends,
        held,
        replayed,
    })
}

/// Reads the manifest of each share.
fn shares(from: &[Arc<dyn Disk>]) -> Result<Vec<Share<'_>>, RestoreError> {
    let mut shares = Vec::new();
    for (at, disk) in from.iter().enumerate() {
        let manifest =
            Manifest::read(&**disk, "").map_err(|source| RestoreError::Manifest { share: at + 1, source })?;
        shares.push(Share {
            disk: &**disk,
            manifest,
        });
    }
    Ok(shares)
}

/// Returns the initial map and the shards that this node holds in it.
fn held(config: &NodeConfig) -> Result<(PlacementMap, Vec<u32>), RestoreError> {
    if !config.initial_members().contains(&config.node) {
        return Err(RestoreError::Incompatible(format!(
            "node {} is not an initial member: restore the initial members, then start this node empty and \
             move replicas to it",
            config.node
        )));
    }
    let map = recover::initial_map(config);
    let held = (0..config.shards).filter(|shard| placement::holds(&map, *shard, config.node));
    let held = held.collect();
    Ok((map, held))
}

/// Reopens a shard frozen by a cluster move, after checking its digest against the certificate. No data was lost, so
/// positions, sessions and counters continue.
fn reopen_moved_shard(successor: &Successor, machine: &mut Machine) -> Result<(), RestoreError> {
    let shard = machine.shard();
    let chat = |source| RestoreError::Chat { shard, source };
    let expected = successor.digests.get(&shard);
    let (actual, stopped_for) = (machine.content_digest().map_err(chat)?, machine.retired());
    if stopped_for != successor.operation || expected != Some(&actual) {
        return Err(RestoreError::Incompatible(format!(
            "shard {shard} has digest {actual:016x} and was frozen by operation {stopped_for}, but cluster {:?} \
             expects digest {expected:016x?} from operation {}: take the copy again",
            successor.cluster, successor.operation
        )));
    }
    machine.clear_move_state().map_err(chat)
}

/// Checks that the directory holds nothing except leftovers of an unfinished restore.
fn check_empty(disk: &dyn Disk) -> Result<(), RestoreError> {
    // The identity is written last, so this directory is complete and may have served since.
    if Identity::exists(disk)? {
        return Err(RestoreError::NotEmpty("a node identity".to_owned()));
    }
    if disk.exists(IN_PROGRESS_MARKER)? {
        return Ok(());
    }
    for dir in data_dir::DIRS {
        let names = match disk.list(dir) {
            Err(error) if error.source.kind() == io::ErrorKind::NotFound => Vec::new(),
            names => names?,
        };
        if let Some(name) = names.first() {
            return Err(RestoreError::NotEmpty(format!("{dir}/{name}")));
        }
    }
    Ok(())
}

/// Returns the origin string shared by exactly those nodes that were restored from this backup and cut.
fn origin(id: &str, ends: &BTreeMap<u32, u64>) -> String {
    let ends = ends.iter().map(|(shard, end)| format!("{shard}:{end}"));
    let all = [id.to_owned()].into_iter().chain(ends).collect::<Vec<_>>().join(" ");
    format!("backup-{:016x}", xxh3_64(all.as_bytes()))
}

/// Validates the shares against the configuration and picks one copy of each shard.
fn parts<'a>(
    shares: &'a [Share<'a>],
    config: &NodeConfig,
) -> Result<BTreeMap<u32, (&'a Share<'a>, &'a ShardBackup)>, RestoreError> {
    let incompatible = |what: String| Err(RestoreError::Incompatible(what));
    let Some(first) = shares.first() else {
        return incompatible("there is no backup to restore from".to_owned());
    };
    let of = |manifest: &Manifest| {
        let id = (manifest.id.clone(), manifest.attempt);
        (id, manifest.cluster.clone(), manifest.shards)
    };
    if let Some(other) = shares.iter().find(|share| of(&share.manifest) != of(&first.manifest)) {
        let (a, b) = (of(&first.manifest), of(&other.manifest));
        return incompatible(format!(
            "the shares belong to different backups: {a:?} and {b:?} (id and attempt, cluster, shards)"
        ));
    }
    if shares
        .iter()
        .any(|share| share.manifest.successor != first.manifest.successor)
    {
        return incompatible("the shares disagree on the successor cluster: take the backup again".to_owned());
    }
    if let Some(successor) = &first.manifest.successor {
        let ours = (&config.cluster, &config.initial_members());
        if (&successor.cluster, &successor.initial_members) != ours {
            return incompatible(format!(
                "cluster {:?} was permanently moved to {:?} with initial members {:?}, but the configuration \
                 is for {:?} with initial members {:?}",
                first.manifest.cluster, successor.cluster, successor.initial_members, ours.0, ours.1
            ));
        }
    } else if first.manifest.cluster != config.cluster {
        let (theirs, ours) = (&first.manifest.cluster, &config.cluster);
        return incompatible(format!(
            "the backup is of cluster {theirs:?}, but the configuration is for {ours:?}: a backup restores \
             only its own cluster"
        ));
    }
    if first.manifest.shards != config.shards {
        let (theirs, ours) = (first.manifest.shards, config.shards);
        return incompatible(format!(
            "the backup has {theirs} shards, but the configuration has {ours}: `shards` cannot be changed"
        ));
    }
    let agreed = config.cluster_wide_settings();
    for (key, theirs) in first
        .manifest
        .agreed
        .iter()
        .filter(|(key, _)| !CHANGEABLE_KEYS.contains(&key.as_str()))
    {
        if let Some(ours) = agreed.get(key).filter(|ours| *ours != theirs) {
            return incompatible(format!(
                "{key} is {theirs} in the backup but {ours} in the configuration: this setting cannot be changed"
            ));
        }
    }
    let mut parts = BTreeMap::new();
    for share in shares {
        for part in &share.manifest.parts {
            parts.entry(part.shard).or_insert((share, part));
        }
    }
    let missing: Vec<u32> = (0..config.shards).filter(|shard| !parts.contains_key(shard)).collect();
    if missing.is_empty() {
        return Ok(parts);
    }
    incompatible(format!(
        "no share has shards {missing:?}: pass the shares of the other nodes too"
    ))
}
