//! A node's part in handing conversation slots from one shard to another.
//!
//! The leader of a participating shard proposes the steps that the map requires and reports progress. The placement
//! leader advances the handoff from those reports.

use std::time::Duration;

use chat_state::{
    chat::SlotState,
    placement::{self, SlotsNext},
};
use firedrill_proto::chat::v1::{
    AbortMove, BeginHandoff, HandoffOperation, MovedSlot, OperationPhase, PlacementMap, PlacementReport,
    RecoverHandoffs, SlotCommand, SlotReport, SlotStage, SplitShard, Throttle, command,
    placement_command::Command as Decision, slot_command::Action,
};

use crate::{
    admin::{
        handoff_pacer::COPY_TIMEOUT,
        placement_replica::{PlacementReplica, PlacementWaiter as Decided, Start},
    },
    error::NodeError,
    replication::{replicas::Replicas, shard::Shard},
    serving::{answer::Answer, shard_map::ShardMap, waiters::Waiter},
    state::Node,
};

/// Maximum bytes sent per step.
const STEP_BYTES: u64 = 512 << 10;

/// Maximum outbox items that the target has not accepted before copying pauses.
const IN_FLIGHT_MAX: u64 = 128;

/// The copy counts as complete once at most this many records have changed since. Those are sent during the freeze.
const CHANGED_RECORDS_MAX: u64 = 256;

/// Returns the step that the leader of `shard` should propose next. `too_long` means that the freeze has exceeded its
/// limit.
fn next_act(shard: u32, state: Option<&SlotState>, map: &PlacementMap, too_long: bool) -> Option<Action> {
    let active = placement::moving_slots(map).filter(|it| it.from_shard == shard);
    let known = state.map_or(0, |it| it.id);
    let Some(state) = state.filter(|it| it.id >= active.map_or(0, |it| it.id)) else {
        // The active handoff has not started in this shard's log.
        return match active?.phase() {
            OperationPhase::Copy => Some(Action::Begin),
            OperationPhase::Aborting => Some(Action::Abort),
            _ => None,
        };
    };
    let same = active.filter(|it| it.id == known);
    // The map is recent enough to include this handoff but does not, so it was abandoned.
    let unwanted = same.is_none() && map.last_operation >= known;
    let phase = same.map(HandoffOperation::phase);
    let over = unwanted || phase == Some(OperationPhase::Aborting);
    match state.stage {
        SlotStage::SourceCopying if over => Some(Action::Abort),
        SlotStage::SourceFrozen | SlotStage::SourceSealed if over || too_long => Some(Action::Abort),
        SlotStage::SourceCopying => match phase {
            Some(OperationPhase::Copy) => Some(Action::Step),
            Some(OperationPhase::Freeze | OperationPhase::CutOver) => Some(Action::FreezeSlots),
            _ => None,
        },
        SlotStage::SourceSealed if phase == Some(OperationPhase::CutOver) => Some(Action::Disown),
        SlotStage::SourceFrozen | SlotStage::SourceCleaning | SlotStage::TargetDropping if state.can_step => {
            Some(Action::Step)
        }
        _ => None,
    }
}

impl Shard {
    fn slot_report(&self, map: &PlacementMap, now: Duration) -> Option<SlotReport> {
        // A database error will surface on the next apply.
        let state = self.machine.slot_state().ok()?;
        let taken_over = self.machine.slots_taken_over().ok()?;
        let active = placement::moving_slots(map);
        if state.is_none() && active.is_none_or(|it| it.from_shard != self.id && it.to_shard != self.id) {
            return None;
        }
        let number = |slot: u32| map.slots.iter().find(|it| it.slot == slot).map_or(0, |it| it.number);
        let report = SlotReport {
            shard: self.id,
            version: self.machine.version(),
            owned: taken_over
                .into_iter()
                .filter(|it| it.number > number(it.slot))
                .collect(),
            ..SlotReport::default()
        };
        let Some(state) = state else { return Some(report) };
        let copying = state.stage == SlotStage::SourceCopying;
        let since = self.handoff_pacer.copying_since.unwrap_or(now);
        let late = copying && now.saturating_sub(since) > COPY_TIMEOUT;
        Some(SlotReport {
            handoff_id: state.id,
            stage: state.stage.into(),
            records: state.totals.0,
            digest: state.totals.1,
            bytes: state.bytes,
            copied: state.changed.is_some_and(|changed| changed <= CHANGED_RECORDS_MAX),
            failed: match late {
                true => format!(
                    "the copy is incomplete after {} bytes: writes arrive faster than they are copied",
                    state.bytes
                ),
                false => String::new(),
            },
            ..report
        })
    }
}

impl Replicas {
    /// Returns the handoff reports of the shards that this node leads.
    pub(crate) fn slot_reports(&self, shard_map: &ShardMap) -> Vec<SlotReport> {
        let led = self.shards.values().filter(|shard| shard.leader_term.is_some());
        let now = self.clock.now();
        led.filter_map(|shard| shard.slot_report(&shard_map.map, now)).collect()
    }
}

impl Node {
    /// Performs one tick of handoff work for the shards that this node leads.
    pub(crate) fn drive_slots(&mut self, now: Duration) -> Result<(), NodeError> {
        let mut should_report = false;
        // Do not use the wall clock: log time may be hours behind it after a full outage.
        let time_ms = self.proposer.stamper.comparable_ms(self.clock.wall_ms(), now);
        for (&id, shard) in self
            .replicas
            .shards
            .iter_mut()
            .filter(|(_, shard)| shard.leader_term.is_some())
        {
            let chat = |source| NodeError::Chat { shard: id, source };
            let state = shard.machine.slot_state().map_err(chat)?;
            let updated = state
                .as_ref()
                .map(|state| shard.handoff_pacer.update(state, now, time_ms));
            let (stage_changed, too_long) = updated.unwrap_or_default();
            should_report |= stage_changed;
            let busy = shard.pending.values().any(|it| matches!(it.waiting, Waiter::Slots));
            if busy || shard.replica.is_transferring() {
                continue;
            }
            let Some(action) = next_act(id, state.as_ref(), &self.shard_map.map, too_long) else {
                continue;
            };
            let active = placement::moving_slots(&self.shard_map.map).filter(|it| it.from_shard == id);
            if let (Action::Step, Some(state)) = (action, &state)
                && matches!(state.stage, SlotStage::SourceCopying | SlotStage::SourceFrozen)
            {
                let rate = match state.stage {
                    SlotStage::SourceCopying => active.map_or(0, |it| it.bytes_per_second),
                    _ => 0,
                };
                let (last, trimmed) = shard.machine.outbox_positions(state.peer).map_err(chat)?;
                let copy_complete = state.stage == SlotStage::SourceCopying && state.changed == Some(0);
                if copy_complete || !shard.handoff_pacer.allows(state, rate, now) || last - trimmed > IN_FLIGHT_MAX {
                    continue;
                }
            }
            let fresh = matches!(action, Action::Begin)
                || state
                    .as_ref()
                    .is_none_or(|it| active.is_some_and(|active| active.id > it.id));
            let command = SlotCommand {
                handoff_id: match (&state, active) {
                    (Some(state), _) if !fresh => state.id,
                    (_, active) => active.map_or(0, |it| it.id),
                },
                action: action.into(),
                to_shard: active.map_or(0, |it| it.to_shard),
                slots: match action {
                    Action::Begin => active.map(|it| it.slots.clone()).unwrap_or_default(),
                    _ => Vec::new(),
                },
                bytes: STEP_BYTES,
                freeze_ms_max: active.map_or(0, |it| it.freeze_ms_max),
            };
            if action != Action::Step {
                tracing::info!(
                    shard = id,
                    ?action,
                    handoff_id = command.handoff_id,
                    "proposing slot handoff step"
                );
            }
            let command = command::Command::Slots(command);
            let command = self.proposer.command(command);
            shard.propose(command, Waiter::Slots);
        }
        if should_report {
            self.report();
        }
        Ok(())
    }
}

impl PlacementReplica {
    /// Starts a handoff.
    pub(crate) fn start_slots(&self, request: &SplitShard, throttle: Throttle) -> Answer<Start> {
        self.admit()?;
        let begin = BeginHandoff {
            from_shard: request.shard,
            to_shard: request.to,
            slots: request.slots.clone(),
            bytes_per_second: throttle.bytes_per_second,
            freeze_ms_max: request.freeze_ms_max,
        };
        let checked = self.machine.check_slots(&begin).map_err(|reply| self.refused(reply))?;
        Ok(match checked {
            Ok(active) => Start::Running(active.id),
            Err(slots) => Start::Propose(Decision::BeginHandoff(BeginHandoff { slots, ..begin })),
        })
    }

    /// Returns the latest handoff report of each shard. Empty unless this node is the placement leader.
    pub(crate) fn slot_reports(&self) -> Vec<SlotReport> {
        let latest = self
            .slot_reports_by_shard
            .values()
            .filter(|_| self.leader_term.is_some());
        latest.map(|(_, latest)| latest.clone()).collect()
    }

    /// Records a node's handoff reports and advances the active handoff if possible.
    pub(crate) fn on_slot_reports(&mut self, report: &PlacementReport) {
        for latest in &report.slots {
            let led = report.led.iter().find(|it| it.shard == latest.shard);
            let term = led.map_or(0, |it| it.term);
            match self.slot_reports_by_shard.get(&latest.shard) {
                Some((newer, _)) if *newer > term => {}
                _ => drop(self.slot_reports_by_shard.insert(latest.shard, (term, latest.clone()))),
            }
        }
        if self.admit().is_err() {
            return;
        }
        let map = self.machine.map();
        let Some(active) = placement::moving_slots(map) else {
            return self.recover_handoffs();
        };
        let latest = |shard: u32| self.slot_reports_by_shard.get(&shard).map(|(_, latest)| latest);
        let next = placement::next_for_slots(active, latest(active.from_shard), latest(active.to_shard));
        let id = active.id;
        if self.is_busy(id) {
            return;
        }
        let abort = |reason| AbortMove { operation: id, reason };
        let decision = match next {
            SlotsNext::Wait => return,
            SlotsNext::Advance(advance) => Decision::AdvanceHandoff(advance),
            SlotsNext::Abort(reason) => Decision::Abort(abort(reason)),
            SlotsNext::SourceAborted(reason) => Decision::HandoffAborted(abort(reason)),
        };
        self.propose(decision, Decided::Advance(id));
    }

    /// Adds handoffs to the map that shards restored from a backup know and the map does not.
    fn recover_handoffs(&mut self) {
        let map = self.machine.map();
        let latest = || self.slot_reports_by_shard.values().map(|(_, latest)| latest);
        let last_operation = latest().map(|it| it.handoff_id).max().unwrap_or(0);
        let number = |slot: u32| map.slots.iter().find(|it| it.slot == slot).map_or(0, |it| it.number);
        let owned = latest().flat_map(|it| &it.owned);
        let slots: Vec<MovedSlot> = owned.filter(|it| it.number > number(it.slot)).copied().collect();
        if (slots.is_empty() && last_operation <= map.last_operation) || self.is_busy(0) {
            return;
        }
        let learn = RecoverHandoffs { slots, last_operation };
        self.propose(Decision::RecoverHandoffs(learn), Decided::Advance(0));
    }
}
