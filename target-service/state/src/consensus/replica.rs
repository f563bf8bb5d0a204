//! One Raft replica of one shard, wrapping the `raft` crate's state machine.
//!
//! Each loop iteration makes any number of calls such as [`tick`](Replica::tick), [`step`](Replica::step) and
//! [`propose`](Replica::propose). It then calls [`ready`](Replica::ready), persists the [`Effects`], calls
//! [`persisted`](Replica::persisted), applies the committed entries, and calls [`applied`](Replica::applied).

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use bytes::Bytes;
use firedrill_proto::chat::v1::{
    ConfState, HardState, LogEntry, RaftMessage, RaftMessageKind, Snapshot as WireSnapshot,
};
use raft::{
    ProgressState, RaftState, RawNode, ReadOnlyOption, Ready, SnapshotStatus, StateRole,
    eraftpb::{self, MessageType},
};
use rand::RngExt as _;
use rand_chacha::ChaCha8Rng;

use super::{
    convert::{self, Malformed},
    logger::logger,
    membership::Membership,
    store::Store,
};
use crate::storage::log::ShardLog;

/// A replica's timeouts and limits.
#[derive(Clone, Debug)]
pub struct Tuning {
    /// Ticks between a leader's heartbeats.
    pub heartbeat_ticks: usize,
    /// The range of the election timeout, in ticks. It is redrawn whenever the term or role changes.
    pub election_ticks: Range<usize>,
    /// Maximum messages in flight to one follower.
    pub inflight_messages: usize,
    /// Maximum bytes of entries in one message.
    pub message_bytes: u64,
    /// Maximum bytes of uncommitted proposals.
    pub uncommitted_bytes: u64,
    /// Ticks without progress after which a snapshot transfer counts as lost.
    pub snapshot_ticks: u64,
}

/// Maximum bytes of committed entries returned per iteration.
const COMMITTED_BYTES_MAX: u64 = 4 << 20;

/// Maximum entries that the requested target of a leader transfer may lag.
const TRANSFER_BEHIND_MAX: u64 = 128;

/// A replica's initial state.
#[derive(Debug)]
pub struct ReplicaInit {
    /// The node's id.
    pub node: u64,
    /// The shard's log, as recovered.
    pub log: ShardLog,
    /// The initial membership, used if the log has none.
    pub members: ConfState,
    /// The index that the state machine has applied.
    pub applied: u64,
    /// The random source for election timeouts.
    pub rng: ChaCha8Rng,
}

/// A fatal replica error.
#[derive(Debug, thiserror::Error)]
pub enum ReplicaError {
    /// `raft` rejected an operation.
    #[error("raft rejected {what}: {cause}")]
    Raft {
        /// The operation.
        what: &'static str,
        /// The error from `raft`.
        cause: raft::Error,
    },
    /// The log or the output of `raft` is invalid.
    #[error("consensus: {0}")]
    Malformed(#[from] Malformed),
}

/// Why a leader transfer was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransferError {
    /// This replica is not the leader.
    #[error("this node is not the shard's leader")]
    NotLeader,
    /// There is no other voter, or none with the requested id.
    #[error("the target is not another voter of the shard")]
    NoVoter,
    /// The target is about to stop.
    #[error("the target is about to stop")]
    Stopping,
    /// The target has not responded within an election timeout.
    #[error("the target has not responded recently")]
    Unresponsive,
    /// The target lags too far behind.
    #[error("the target is {entries} entries behind, the limit is {TRANSFER_BEHIND_MAX}")]
    Behind {
        /// The lag, in entries.
        entries: u64,
    },
}

/// A confirmed read. The request identified by `context` may be served once `index` is applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Read {
    /// As given to [`Replica::read_index`].
    pub context: u64,
    /// The read index.
    pub index: u64,
}

/// The output of [`Replica::ready`]. The fields must be processed in order.
#[derive(Debug, Default)]
pub struct Effects {
    /// A leader's messages, which may be sent before the log is synced.
    pub messages: Vec<RaftMessage>,
    /// A snapshot that replaces the state and the log, before `entries` are appended.
    pub snapshot: Option<WireSnapshot>,
    /// Entries to append to the log.
    pub entries: Vec<LogEntry>,
    /// Hard state to write with the entries.
    pub hard_state: Option<HardState>,
    /// Whether these writes must be synced before continuing.
    pub must_sync: bool,
    /// Messages that may be sent only after the sync, such as votes and acknowledgements.
    pub persisted_messages: Vec<RaftMessage>,
    /// Entries to apply.
    pub committed: Vec<LogEntry>,
    /// Reads that were confirmed.
    pub reads: Vec<Read>,
}

/// The further output after [`Effects`] have been persisted.
#[derive(Debug, Default)]
pub struct LateEffects {
    /// A leader's messages, with its new commit index.
    pub messages: Vec<RaftMessage>,
    /// Hard state to write without waiting for a sync.
    pub hard_state: Option<HardState>,
    /// Entries to apply after those in [`Effects`].
    pub committed: Vec<LogEntry>,
}

/// One Raft replica.
pub struct Replica {
    pub(super) raw: RawNode<Store>,
    rng: ChaCha8Rng,
    election_ticks: Range<usize>,
    pub(super) snapshot_ticks: u64,
    /// The (term, role) for which the election timeout was drawn.
    drawn_for: (u64, StateRole),
    /// Returned by `ready` and not yet persisted.
    outstanding: Option<Ready>,
    pub(super) ticks: u64,
    /// The tick of each peer's last message. `raft` resets its own activity flag at every quorum check.
    last_contact: BTreeMap<u64, u64>,
    /// Followers that were sent a snapshot, and the tick at which it counts as lost.
    pub(super) snapshot_deadlines: BTreeMap<u64, u64>,
    /// The tick until which an unused snapshot stays on offer.
    offered_until: u64,
    pub(super) members: Membership,
}

impl std::fmt::Debug for Replica {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Replica")
            .field("node", &self.raw.raft.id)
            .field("term", &self.term())
            .field("role", &self.role())
            .finish_non_exhaustive()
    }
}

impl Replica {
    /// Starts a replica from its recovered log.
    ///
    /// # Errors
    /// Fails if the log is inconsistent.
    pub fn new(start: ReplicaInit, tuning: &Tuning) -> Result<Self, ReplicaError> {
        let (hard, logged_members) = start.log.initial_state();
        let members = match logged_members.voters.is_empty() {
            true => &start.members,
            false => &logged_members,
        };
        let mut hard = convert::hard_state_to_raft(&hard);
        // The commit index is not synced and may lag; anything applied in a checkpoint was committed.
        hard.commit = hard
            .commit
            .clamp(start.applied, start.log.last_index().max(start.applied));
        let last_term = start.log.term(start.log.last_index()).unwrap_or_default();
        hard.term = hard.term.max(last_term);
        let initial = RaftState::new(hard, convert::conf_state_from_wire(members)?);
        let config = raft::Config {
            id: start.node,
            applied: start.applied,
            election_tick: tuning.election_ticks.start,
            min_election_tick: tuning.election_ticks.start,
            max_election_tick: tuning.election_ticks.end,
            heartbeat_tick: tuning.heartbeat_ticks,
            max_size_per_msg: tuning.message_bytes,
            max_inflight_msgs: tuning.inflight_messages,
            max_uncommitted_size: tuning.uncommitted_bytes,
            max_committed_size_per_ready: COMMITTED_BYTES_MAX,
            check_quorum: true,
            pre_vote: true,
            // No lease reads: a fast campaign after a closed connection ignores the lease.
            read_only_option: ReadOnlyOption::Safe,
            batch_append: true,
            skip_bcast_commit: true,
            ..Default::default()
        };
        let raw =
            RawNode::new(&config, Store::new(start.log, initial), &logger()).map_err(|cause| ReplicaError::Raft {
                what: "the recovered state",
                cause,
            })?;
        let members = Membership::new(members.clone());
        let mut replica = Self {
            members,
            drawn_for: (raw.raft.term, raw.raft.state),
            raw,
            rng: start.rng,
            election_ticks: tuning.election_ticks.clone(),
            snapshot_ticks: tuning.snapshot_ticks,
            outstanding: None,
            ticks: 0,
            last_contact: BTreeMap::new(),
            snapshot_deadlines: BTreeMap::new(),
            offered_until: 0,
        };
        replica.draw_timeout();
        Ok(replica)
    }

    /// Replaces the timeout that `raft` drew from thread-local randomness with a seeded one.
    fn draw_timeout(&mut self) {
        let drawn = self.rng.random_range(self.election_ticks.clone());
        self.raw.raft.set_randomized_election_timeout(drawn);
        self.drawn_for = (self.raw.raft.term, self.raw.raft.state);
    }

    pub(super) fn redraw_timeout_if_needed(&mut self) {
        if self.drawn_for != (self.raw.raft.term, self.raw.raft.state) {
            self.draw_timeout();
        }
    }

    /// Advances time by one tick.
    pub fn tick(&mut self) {
        self.ticks += 1;
        self.raw.tick();
        self.redraw_timeout_if_needed();
        self.expire_snapshots();
    }

    /// Fails overdue snapshots. They can be lost like any message, and `raft` would wait for the response forever.
    fn expire_snapshots(&mut self) {
        let now = self.ticks;
        let lost: Vec<u64> = self
            .snapshot_deadlines
            .iter()
            .filter(|(_, due)| **due <= now)
            .map(|(to, _)| *to)
            .collect();
        for follower in lost {
            self.snapshot_deadlines.remove(&follower);
            let waiting = self
                .raw
                .raft
                .prs()
                .get(follower)
                .is_some_and(|p| p.state == ProgressState::Snapshot);
            if waiting {
                self.raw.report_snapshot(follower, SnapshotStatus::Failure);
                self.redraw_timeout_if_needed();
            }
        }
    }

    /// Processes a peer's message.
    ///
    /// # Errors
    /// Fails if the message is invalid; it is then ignored.
    pub fn step(&mut self, from: u64, message: RaftMessage) -> Result<(), Malformed> {
        let snapshot = message.snapshot.as_ref();
        let version = snapshot.map(|it| (it.index, it.conf_state.as_ref().map_or(0, |members| members.version)));
        let message = convert::message_from_wire(self.raw.raft.id, from, message)?;
        self.check(&message)?;
        self.members.announced(version);
        self.last_contact.insert(from, self.ticks);
        // Errors are caused by messages from non-members and can be ignored.
        let _ = self.raw.step(message);
        self.redraw_timeout_if_needed();
        Ok(())
    }

    /// Rejects messages that would make `raft` panic.
    fn check(&self, message: &eraftpb::Message) -> Result<(), Malformed> {
        let (term, last) = (self.raw.raft.term, self.raw.raft.raft_log.last_index());
        let beyond = |what, index: u64| {
            Err(Malformed {
                what,
                value: format!("{index}, the log ends at {last}"),
            })
        };
        match message.get_msg_type() {
            MessageType::MsgHeartbeat if message.term >= term && message.commit > last => {
                beyond("heartbeat commit index beyond the log", message.commit)
            }
            MessageType::MsgAppendResponse if message.term == term && self.is_leader() => {
                match message.index.max(message.reject_hint) {
                    index if index > last => beyond("append response index beyond the log", index),
                    _ => Ok(()),
                }
            }
            MessageType::MsgAppend | MessageType::MsgHeartbeat | MessageType::MsgSnapshot
                if message.term == term && self.is_leader() =>
            {
                Err(Malformed {
                    what: "second leader of the same term",
                    value: format!("node {} in term {term}", message.from),
                })
            }
            MessageType::MsgSnapshot if message.term >= term => {
                let meta = message.get_snapshot().get_metadata();
                let (index, theirs) = (meta.index, meta.term);
                match self.raw.raft.raft_log.term(index) {
                    Ok(ours) if index == self.raw.raft.raft_log.committed && ours != theirs => Err(Malformed {
                        what: "snapshot term conflicts with a committed entry",
                        value: format!("{theirs} at {index}, where {ours} is committed"),
                    }),
                    _ => Ok(()),
                }
            }
            _ => Ok(()),
        }
    }

    /// Proposes an entry and returns the index it will have if it commits in this term. Returns `None` if this replica
    /// is not the leader, is transferring leadership or has too much uncommitted data, or if `data` exceeds
    /// [`DATA_BYTES_MAX`](convert::DATA_BYTES_MAX).
    pub fn propose(&mut self, data: Bytes) -> Option<u64> {
        if !self.is_leader() || data.len() > convert::DATA_BYTES_MAX {
            return None;
        }
        let entry = eraftpb::Entry {
            data,
            ..Default::default()
        };
        let mut message = eraftpb::Message::default();
        message.set_msg_type(MessageType::MsgPropose);
        message.from = self.raw.raft.id;
        message.set_entries(vec![entry].into());
        self.raw.raft.step(message).ok()?;
        Some(self.raw.raft.raft_log.last_index())
    }

    /// Returns whether reads can be requested: this replica is the leader and has committed an entry in its term.
    #[must_use]
    pub fn can_read(&self) -> bool {
        self.is_leader() && self.raw.raft.commit_to_current_term()
    }

    /// Asks a majority to confirm that this replica is still the leader. The result, if any, is a [`Read`] with the
    /// same context. Each context must be unique. Ignored unless [`Replica::can_read`].
    pub fn read_index(&mut self, context: u64) {
        if self.can_read() {
            self.raw.read_index(context.to_be_bytes().to_vec());
        }
    }

    /// Starts a leader transfer to `to` or, if `to` is 0, to the most up-to-date voter. Nodes in `avoid` are never
    /// chosen. Returns the target.
    ///
    /// # Errors
    /// Fails if there is no candidate, or if `to` could not take over soon, which would leave the shard unavailable
    /// while it catches up.
    pub fn transfer(&mut self, to: u64, avoid: &BTreeSet<u64>) -> Result<u64, TransferError> {
        let me = self.raw.raft.id;
        if !self.is_leader() {
            return Err(TransferError::NotLeader);
        }
        let last = self.last_index();
        let progress = self.raw.raft.prs();
        let voters = progress.conf().voters().ids();
        let mut candidates: Vec<(Option<TransferError>, u64, u64)> = voters
            .iter()
            .filter(|id| *id != me && !avoid.contains(id) && (to == 0 || *id == to))
            .filter_map(|id| {
                progress
                    .get(id)
                    .map(|p| (self.transfer_obstacle(id, last - p.matched.min(last)), p.matched, id))
            })
            .collect();
        // Break ties by id, to keep the choice deterministic.
        candidates
            .sort_by_key(|(transfer_obstacle, matched, id)| (transfer_obstacle.is_some(), u64::MAX - matched, *id));
        let chosen = match candidates.first() {
            None if avoid.contains(&to) => return Err(TransferError::Stopping),
            None => return Err(TransferError::NoVoter),
            Some((Some(transfer_obstacle), ..)) if to != 0 => return Err(*transfer_obstacle),
            Some((_, _, chosen)) => *chosen,
        };
        self.raw.transfer_leader(chosen);
        self.redraw_timeout_if_needed();
        Ok(chosen)
    }

    /// Returns why a voter that lags by `behind` entries could not take over soon, or `None` if it could.
    fn transfer_obstacle(&self, voter: u64, behind: u64) -> Option<TransferError> {
        let last_contact = self.last_contact.get(&voter);
        if last_contact.is_none_or(|last_contact| self.ticks - last_contact > self.election_ticks.start as u64) {
            Some(TransferError::Unresponsive)
        } else if behind > TRANSFER_BEHIND_MAX {
            Some(TransferError::Behind { entries: behind })
        } else {
            None
        }
    }

    /// Re-elects this leader in a new term if it is the only voter.
    pub fn restart_term(&mut self) -> bool {
        if !self.is_leader() || self.voters() != [self.raw.raft.id] {
            return false;
        }
        self.raw.raft.become_follower(self.raw.raft.term, 0);
        let leads = self.raw.campaign().is_ok();
        self.redraw_timeout_if_needed();
        leads
    }

    /// Aborts the leader transfer in progress.
    pub fn abort_transfer(&mut self) {
        self.raw.raft.abort_leader_transfer();
    }

    /// Campaigns immediately, skipping pre-vote and the leader lease. For use when the leader is known to be gone.
    /// Returns `false` unless this replica is a voting follower.
    pub fn campaign_fast(&mut self) -> bool {
        if self.raw.raft.state != StateRole::Follower || !self.raw.raft.promotable() {
            return false;
        }
        let mut message = eraftpb::Message::default();
        message.set_msg_type(MessageType::MsgTimeoutNow);
        message.to = self.raw.raft.id;
        message.from = self.raw.raft.leader_id;
        message.term = self.raw.raft.term;
        let campaigned = self.raw.raft.step(message).is_ok();
        self.redraw_timeout_if_needed();
        campaigned
    }

    /// Reports that a peer is unreachable, so messages in flight to it are probably lost.
    pub fn unreachable(&mut self, peer: u64) {
        if self.is_leader() {
            self.raw.report_unreachable(peer);
            self.redraw_timeout_if_needed();
        }
    }

    /// Returns whether [`Replica::ready`] has any output.
    #[must_use]
    pub fn has_ready(&self) -> bool {
        self.outstanding.is_none() && self.raw.has_ready()
    }

    /// Returns the pending effects. [`Replica::persisted`] must be called before any further input.
    ///
    /// # Errors
    /// Fails if the output of `raft` cannot be converted.
    pub fn ready(&mut self) -> Result<Effects, ReplicaError> {
        let mut ready = self.raw.ready();
        let mut effects = Effects {
            messages: self.outgoing(ready.take_messages())?,
            must_sync: ready.must_sync(),
            hard_state: ready.hs().map(convert::hard_state_to_wire),
            ..Effects::default()
        };
        if !ready.snapshot().is_empty() {
            let mut snapshot = convert::snapshot_to_wire(ready.snapshot());
            snapshot.conf_state = Some(self.members.on_snapshot_installed(&snapshot));
            effects.snapshot = Some(snapshot);
        }
        effects.entries = entries_to_wire(&ready.take_entries())?;
        effects.persisted_messages = self.outgoing(ready.take_persisted_messages())?;
        effects.committed = entries_to_wire(&ready.take_committed_entries())?;
        for state in ready.take_read_states() {
            if let Ok(context) = state.request_ctx[..].try_into() {
                let context = u64::from_be_bytes(context);
                effects.reads.push(Read {
                    context,
                    index: state.index,
                });
            }
        }
        self.outstanding = Some(ready);
        Ok(effects)
    }

    /// Reports that the last effects were written to the log, and synced if required.
    ///
    /// # Errors
    /// Fails if the output of `raft` cannot be converted.
    pub fn persisted(&mut self) -> Result<LateEffects, ReplicaError> {
        let Some(ready) = self.outstanding.take() else {
            return Ok(LateEffects::default());
        };
        let mut light = self.raw.advance_append(ready);
        let late = LateEffects {
            messages: self.outgoing(light.take_messages())?,
            hard_state: light
                .commit_index()
                .map(|_| convert::hard_state_to_wire(&self.raw.raft.hard_state())),
            committed: entries_to_wire(&light.take_committed_entries())?,
        };
        self.redraw_timeout_if_needed();
        Ok(late)
    }

    /// Reports that all entries up to `index` are applied.
    pub fn applied(&mut self, index: u64) {
        self.raw.advance_apply_to(index);
        self.redraw_timeout_if_needed();
    }

    /// Returns whether a follower needs a snapshot that is not on offer.
    #[must_use]
    pub fn wants_snapshot(&self) -> bool {
        self.raw.store().take_wanted()
    }

    /// Returns the applied membership, including the index of the entry that produced it.
    #[must_use]
    pub fn members_applied(&self) -> ConfState {
        self.members.applied().clone()
    }

    /// Offers followers a snapshot at the applied entry (`index`, `term`). The membership must not have changed since
    /// that entry.
    pub fn offer_snapshot(&mut self, index: u64, term: u64, data: Bytes) {
        let mut snapshot = eraftpb::Snapshot {
            data,
            ..Default::default()
        };
        let members = self.raw.raft.prs().conf().to_conf_state();
        self.members.offered();
        self.offered_until = self.ticks + self.snapshot_ticks;
        let meta = snapshot.mut_metadata();
        meta.index = index;
        meta.term = term;
        meta.set_conf_state(members);
        self.raw.mut_store().offer(Some(snapshot));
    }

    /// Drops the offered snapshot once no follower is waiting for it, and returns whether one is still on offer. A new
    /// snapshot is kept for the snapshot timeout, because a follower is sent it only after its next heartbeat response.
    pub fn retire_snapshot(&mut self) -> bool {
        if self.snapshot_deadlines.is_empty() && self.ticks >= self.offered_until {
            self.raw.mut_store().offer(None);
        }
        self.raw.store().offered().is_some()
    }

    fn outgoing(&mut self, messages: Vec<eraftpb::Message>) -> Result<Vec<RaftMessage>, Malformed> {
        let mut out = Vec::with_capacity(messages.len());
        for message in messages {
            if let Some(mut message) = convert::message_to_wire(message)? {
                self.members.on_send(&mut message);
                if message.kind() == RaftMessageKind::Snapshot {
                    self.snapshot_deadlines
                        .insert(message.to, self.ticks + self.snapshot_ticks);
                }
                out.push(message);
            }
        }
        Ok(out)
    }
}

fn entries_to_wire(entries: &[eraftpb::Entry]) -> Result<Vec<LogEntry>, Malformed> {
    entries.iter().map(convert::entry_to_wire).collect()
}
