//! Opens a node's log, shard map and replicas from disk.

use std::{sync::Arc, time::Duration};

use chat_state::{
    chat::{Machine, Settings},
    consensus::{Replica, ReplicaInit, Tuning},
    env::{Clock, Disk, Streams, read_all, replace},
    injected_bug::InjectedBug,
    placement,
    storage::{
        self, StateDb, StorageError, catch_corruption,
        log::{Log, LogOptions, WriteBatch},
    },
};
use firedrill_proto::chat::v1::{ConfState, PlacementMap};

use crate::{
    admin::placement_replica::PlacementReplica,
    config::{CATCH_UP_BYTES_MAX, NodeConfig, Timing},
    error::NodeError,
    replication::shard::Shard,
    serving::routes::{PLACEMENT, Routes, placement_nodes},
    startup::data_dir::{LOG_DIR, STATE_DIR, state_file},
};

/// Messages in flight per peer and shard.
const INFLIGHT_MESSAGES: u32 = 16;
/// Bytes of uncommitted proposals per shard.
const UNCOMMITTED_BYTES_MAX: u64 = 16 << 20;

/// Files of the newest known shard map and of the placement group's state.
const MAP_FILE: &str = "state/placement-map";
const PLACEMENT_FILE: &str = "state/placement";

/// Opens the log.
pub(crate) fn open_log(config: &NodeConfig, disk: Arc<dyn Disk>) -> Result<Log, NodeError> {
    let segment_bytes = u32::try_from(config.retention.segment_bytes).unwrap_or(u32::MAX);
    Ok(Log::open(disk, LOG_DIR, LogOptions { segment_bytes })?)
}

/// Loads the newest known shard map, or the initial one from the configuration. Fails if the configured initial members
/// differ from the stored ones, because two configurations could form two majorities.
pub(crate) fn open_map(config: &NodeConfig, disk: &dyn Disk, log: &mut Log) -> Result<PlacementMap, NodeError> {
    let initial = initial_map(config);
    let placement = placement_nodes(config);
    let agree = |shard, logged: &[u64], configured: &[u64]| match logged == configured {
        true => Ok(()),
        false => Err(NodeError::Members {
            shard,
            logged: logged.to_vec(),
            configured: configured.to_vec(),
        }),
    };
    let (_, placement_conf) = log.shard(PLACEMENT).initial_state();
    let stored = stored(disk, MAP_FILE, initial.shards.len())?.map(|stored| stored.map().clone());
    if let Some(map) = &stored {
        for (shard, (stored, configured_shard)) in (0..).zip(map.shards.iter().zip(&initial.shards)) {
            agree(shard, &stored.initial_members, &configured_shard.initial_members)?;
        }
    } else {
        for (shard, configured_shard) in (0..).zip(&initial.shards) {
            let (_, logged) = log.shard(shard).initial_state();
            if !logged.voters.is_empty() {
                agree(shard, &logged.voters, &configured_shard.initial_members)?;
            }
        }
    }
    if !placement_conf.voters.is_empty() {
        agree(PLACEMENT, &placement_conf.voters, &placement)?;
    }
    Ok(stored.unwrap_or(initial))
}

/// Persists a map atomically.
pub(crate) fn save_map(disk: &dyn Disk, map: &PlacementMap) -> Result<(), StorageError> {
    disk.create_dir(STATE_DIR)?;
    Ok(replace(
        disk,
        MAP_FILE,
        &placement::Machine::new(map.clone()).snapshot(),
    )?)
}

pub(crate) fn initial_map(config: &NodeConfig) -> PlacementMap {
    let routes = Routes::new(config);
    let members = (0..routes.shards()).map(|shard| routes.members(shard).to_vec());
    placement::initial_map(config.epoch, &config.initial_members(), members)
}

/// Loads the placement state from `file`, if it exists.
fn stored(disk: &dyn Disk, file: &str, shards: usize) -> Result<Option<placement::Machine>, StorageError> {
    if !disk.exists(file)? {
        return Ok(None);
    }
    let bytes = read_all(&*disk.open(file)?)?;
    let restored = placement::Machine::from_snapshot(&bytes, shards);
    restored.map(Some).map_err(|error| StorageError::Corrupt {
        file: file.to_owned(),
        offset: 0,
        what: error.to_string(),
    })
}

/// Returns a group's membership from the log, writing the initial one if there is none. A replica that joins later
/// starts with the initial members except itself, so that it cannot vote until the log adds it.
fn init_members(
    shard: u32,
    initial_members: &[u64],
    joins: Option<u64>,
    log: &mut Log,
) -> Result<ConfState, NodeError> {
    let (_, logged) = log.shard(shard).initial_state();
    if !logged.voters.is_empty() {
        return Ok(logged);
    }
    let mut voters = initial_members.to_vec();
    voters.retain(|node| Some(*node) != joins || initial_members.len() == 1);
    let members = ConfState {
        voters,
        ..ConfState::default()
    };
    let mut batch = WriteBatch::default();
    batch.conf_state(shard, members.clone());
    log.append(batch)?;
    log.sync()?;
    Ok(members)
}

/// Opens the placement replica if this node is a member of the group.
pub(crate) fn open_placement_replica(
    config: &NodeConfig,
    disk: Arc<dyn Disk>,
    clock: Clock,
    log: &mut Log,
) -> Result<Option<PlacementReplica>, NodeError> {
    let nodes = placement_nodes(config);
    if !nodes.contains(&config.node) {
        return Ok(None);
    }
    let initial = initial_map(config);
    let stored = stored(&*disk, PLACEMENT_FILE, initial.shards.len())?;
    let machine = stored.unwrap_or_else(|| placement::Machine::new(initial));
    reconcile(PLACEMENT, machine.applied(), PLACEMENT_FILE, log)?;
    let members = init_members(PLACEMENT, &nodes, None, log)?;
    let start = ReplicaInit {
        node: config.node,
        log: log.shard(PLACEMENT),
        members,
        applied: machine.applied().0,
        rng: Streams::new(config.seed).stream(&format!("election/{}/placement", config.node)),
    };
    let failed = |source| NodeError::Replica {
        shard: PLACEMENT,
        source,
    };
    let replica = Replica::new(start, &tuning(config)).map_err(failed)?;
    Ok(Some(PlacementReplica::new(config, replica, machine, clock)))
}

/// Persists the placement group's state.
pub(crate) fn save_placement_state(disk: &dyn Disk, machine: &placement::Machine) -> Result<(), StorageError> {
    disk.create_dir(STATE_DIR)?;
    Ok(replace(disk, PLACEMENT_FILE, &machine.snapshot())?)
}

/// Deletes a shard's state, quarantine marker and log, except for its term and vote. The log goes first, because a
/// state without a log can be recognized and the reverse cannot.
pub(crate) fn delete_shard(id: u32, disk: &dyn Disk, log: &mut Log) -> Result<bool, StorageError> {
    let shard = log.shard(id);
    let logged = shard.last_index() > 0 || !shard.initial_state().1.voters.is_empty();
    if logged {
        log.forget(id)?;
        log.sync()?;
    }
    crate::features::local_copy::remove_copies(disk, id, |_| true)?;
    let stored = storage::remove(disk, &state_file(id))?;
    // Remove the marker last, so that it guards the damaged file for as long as that exists.
    crate::startup::quarantine_marker::remove_marker(disk, id)?;
    Ok(logged || stored)
}

/// Opens a shard at its last checkpoint, from which the log is replayed. Verifies the whole state first if `verify` is
/// set.
pub(crate) fn open_shard(
    id: u32,
    config: &NodeConfig,
    map: &PlacementMap,
    disk: Arc<dyn Disk>,
    log: &mut Log,
    verify: bool,
) -> Result<Shard, NodeError> {
    let initial_members = map
        .shards
        .get(id as usize)
        .map_or(&[][..], |placed| &placed.initial_members);
    let joins = (map.version > 0).then_some(config.node);
    let unknown = log.shard(id).initial_state().1.voters.is_empty();
    if joins.is_some() && unknown {
        // Clean up after an interrupted removal of an earlier replica.
        delete_shard(id, &*disk, log)?;
    }
    let members = init_members(id, initial_members, joins, log)?;
    let machine = open_machine(id, config, disk, verify)?;
    reconcile(id, machine.applied(), &state_file(id), log)?;
    let streams = Streams::new(config.seed);
    let start = ReplicaInit {
        node: config.node,
        log: log.shard(id),
        members,
        applied: machine.applied().0,
        rng: streams.stream(&format!("election/{}/{id}", config.node)),
    };
    let replica = Replica::new(start, &tuning(config)).map_err(|source| NodeError::Replica { shard: id, source })?;
    let rng = streams.stream(&format!("streams/{}/{id}", config.node));
    Ok(Shard::new(id, replica, machine, config, map.epoch, rng))
}

/// Opens a shard's state at its last checkpoint, or creates an empty one.
pub(crate) fn open_machine(
    id: u32,
    config: &NodeConfig,
    disk: Arc<dyn Disk>,
    verify: bool,
) -> Result<Machine, NodeError> {
    let file = state_file(id);
    let mut database = StateDb::open(disk, &file)?;
    if verify {
        database.verify()?;
    }
    let database = database.into_database();
    let chat = |source| NodeError::Chat { shard: id, source };
    let settings = Settings {
        group_max: config.bounds.group_members,
        ..config.state
    };
    // In an unverified database, the pages that hold the counters may be damaged.
    let machine =
        catch_corruption(&file, || Ok(Machine::open_with(database, id, config.shards, settings)))?.map_err(chat)?;
    let machine = {
        let mut machine = machine;
        let bugs = config.inject_bug;
        let diverges = bugs.has(InjectedBug::Diverge) && config.node == 1;
        machine.set_injected_bugs(if diverges {
            bugs.with(InjectedBug::DropDelivery)
        } else {
            bugs
        });
        machine
    };
    Ok(machine)
}

/// Aligns the log with the state. A snapshot is persisted in the state before the log, so a crash in between leaves a
/// log that ends before the state or conflicts with it. The log is then reset to start after the state.
fn reconcile(id: u32, (index, term): (u64, u64), file: &str, log: &mut Log) -> Result<(), NodeError> {
    let shard = log.shard(id);
    if index < shard.base().0 {
        return Err(NodeError::Storage(StorageError::Damaged {
            file: file.to_owned(),
            what: format!(
                "its state ends at entry {index}, but the log starts after entry {}",
                shard.base().0
            ),
        }));
    }
    if index > 0 && shard.term(index) != Ok(term) {
        let (_, members) = shard.initial_state();
        tracing::warn!(
            shard = id,
            index,
            log_end = shard.last_index(),
            "resetting the log to start after the state"
        );
        let mut batch = WriteBatch::default();
        batch.snapshot(id, index, term, members);
        log.append(batch)?;
        log.sync()?;
    }
    Ok(())
}

/// Converts the configuration to Raft settings, with durations in ticks.
pub(crate) fn tuning(config: &NodeConfig) -> Tuning {
    let Timing {
        tick_ms,
        heartbeat_ms,
        election_ms_min,
        election_ms_max,
        ..
    } = config.timing;
    let ticks = |ms: u64| usize::try_from(ms.div_ceil(tick_ms)).unwrap_or(usize::MAX);
    let least = ticks(election_ms_min);
    Tuning {
        heartbeat_ticks: ticks(heartbeat_ms),
        election_ticks: least..ticks(election_ms_max).max(least + 1),
        inflight_messages: INFLIGHT_MESSAGES as usize,
        message_bytes: CATCH_UP_BYTES_MAX / u64::from(INFLIGHT_MESSAGES),
        uncommitted_bytes: UNCOMMITTED_BYTES_MAX,
        snapshot_ticks: ticks(4 * election_ms_max) as u64,
    }
}

/// Returns how long a leaderless shard reports `NotLeader` before it reports `NoQuorum`.
pub(crate) const fn no_quorum_timeout(timing: &Timing) -> Duration {
    Duration::from_millis(2 * timing.election_ms_max)
}
