//! The placement group's state machine for slot handoffs between shards. One runs at a time.
//!
//! The map follows the two shards' logs and is never ahead of them: it lists the target as owner only once the target
//! owns the slots.

use firedrill_proto::chat::v1::{
    AdvanceHandoff, BeginHandoff, HandoffOperation, MovedSlot, OperationPhase, PlacementMap, RecoverHandoffs,
    SlotReport, SlotStage,
};

use super::machine::{Machine, Reply, enter, freeze_limit};
use crate::chat::{ids, is_active_stage};

/// Maximum finished handoffs kept in the map.
const ENDED_MAX: usize = 16;

/// The freeze limit, in milliseconds: default and maximum.
const FREEZE_MS: u64 = 5000;
const FREEZE_MS_MAX: u64 = 60_000;

/// The protocol version that introduced handoffs.
const HANDOFF_VERSION: u32 = 2;

/// Returns whether a handoff is in progress.
#[must_use]
pub fn handoff_is_active(handoff: &HandoffOperation) -> bool {
    !matches!(handoff.phase(), OperationPhase::Done | OperationPhase::Aborted)
}

/// Returns the handoff in progress.
#[must_use]
pub fn moving_slots(map: &PlacementMap) -> Option<&HandoffOperation> {
    map.handoffs.iter().find(|it| handoff_is_active(it))
}

/// Returns the shard that owns a slot according to the map.
#[must_use]
pub fn slot_owner(map: &PlacementMap, slot: u32) -> u32 {
    let shards = u32::try_from(map.shards.len()).unwrap_or(u32::MAX).max(1);
    let moved = map.slots.binary_search_by_key(&slot, |it| it.slot);
    moved
        .ok()
        .and_then(|at| map.slots.get(at))
        .map_or(slot % shards, |it| it.shard)
}

/// The next action for a slot handoff.
#[derive(Clone, Debug, PartialEq)]
pub enum SlotsNext {
    /// Keep waiting.
    Wait,
    /// The current phase is complete.
    Advance(AdvanceHandoff),
    /// The handoff must be aborted.
    Abort(String),
    /// The source has already aborted it.
    SourceAborted(String),
}

/// Returns the next action for a handoff, given the latest reports of its source and target.
#[must_use]
pub fn next_for_slots(
    handoff: &HandoffOperation,
    source: Option<&SlotReport>,
    target: Option<&SlotReport>,
) -> SlotsNext {
    let id = handoff.id;
    let (Some(source), Some(target)) = (source, target) else {
        return SlotsNext::Wait;
    };
    let at = |report: &SlotReport| match report.handoff_id == id {
        true => report.stage(),
        false => SlotStage::Unspecified,
    };
    let (from, to) = (at(source), at(target));
    let advance = SlotsNext::Advance(AdvanceHandoff {
        handoff_id: id,
        from: handoff.phase,
        records: source.records,
        digest_source: source.digest,
        digest_target: target.digest,
        bytes: if from == SlotStage::Unspecified {
            0
        } else {
            source.bytes
        },
    });
    let advance_if = |condition: bool| if condition { advance } else { SlotsNext::Wait };
    match handoff.phase() {
        OperationPhase::Prepare => {
            for report in [source, target] {
                if report.handoff_id >= id {
                    let (shard, used) = (report.shard, report.handoff_id);
                    return SlotsNext::Abort(format!("shard {shard} has already seen handoff {used}: try again"));
                }
                if report.version < HANDOFF_VERSION {
                    let (shard, version) = (report.shard, report.version);
                    return SlotsNext::Abort(format!(
                        "shard {shard} is at protocol version {version}, which does not support slot handoffs: \
                         update its nodes first"
                    ));
                }
            }
            advance_if(true)
        }
        OperationPhase::Copy | OperationPhase::Freeze | OperationPhase::CutOver if from == SlotStage::SourceAborted => {
            SlotsNext::SourceAborted(
                "the source aborted: the freeze took too long, or too many records changed".to_owned(),
            )
        }
        OperationPhase::Copy if !source.failed.is_empty() => SlotsNext::Abort(source.failed.clone()),
        OperationPhase::Copy => advance_if(from == SlotStage::SourceCopying && source.copied),
        // The phase also ends if the checksums differ; the handoff is then aborted.
        OperationPhase::Freeze => advance_if((from, to) == (SlotStage::SourceSealed, SlotStage::TargetSealed)),
        OperationPhase::CutOver => advance_if(to == SlotStage::TargetOwns),
        OperationPhase::Clean => advance_if(from == SlotStage::SourceDone),
        OperationPhase::Aborting => {
            let has_begun = handoff.phases.iter().any(|mark| mark.phase() == OperationPhase::Copy);
            let ended = [source, target]
                .iter()
                .all(|it| it.handoff_id >= id && !is_active_stage(it.stage()));
            advance_if(!has_begun || ended)
        }
        _ => SlotsNext::Wait,
    }
}

impl Machine {
    /// Checks that a handoff can start. Returns the running handoff if it is the same, or else the slots to move.
    ///
    /// # Errors
    /// Returns the rejection.
    pub fn check_slots(&self, begin: &BeginHandoff) -> Result<Result<&HandoffOperation, Vec<u32>>, Reply> {
        let map = self.map();
        let shards = u32::try_from(map.shards.len()).unwrap_or(u32::MAX);
        let invalid = |message: String| Err(Reply::Invalid(message));
        let (from, to) = (begin.from_shard, begin.to_shard);
        if let Some(shard) = [from, to].into_iter().find(|shard| *shard >= shards) {
            return invalid(format!("there is no shard {shard}: there are {shards}"));
        }
        if from == to {
            return invalid(format!("shard {from} cannot hand off slots to itself"));
        }
        freeze_limit(begin.freeze_ms_max, FREEZE_MS, FREEZE_MS_MAX)?;
        if let Some(current) = moving_slots(map) {
            let same = (current.from_shard, current.to_shard) == (from, to);
            let asked_for = begin.slots.is_empty() || begin.slots == current.slots;
            if same && asked_for && current.phase() != OperationPhase::Aborting {
                return Ok(Ok(current));
            }
            return Err(Reply::Busy(format!(
                "handoff {} of slots from shard {} to {} is in progress",
                current.id, current.from_shard, current.to_shard
            )));
        }
        let owned: Vec<u32> = (0..ids::slots(shards))
            .filter(|slot| slot_owner(map, *slot) == from)
            .collect();
        let mut slots = match begin.slots.is_empty() {
            true => owned[owned.len().div_ceil(2)..].to_vec(),
            false => begin.slots.clone(),
        };
        slots.sort_unstable();
        slots.dedup();
        if slots.is_empty() {
            return invalid(format!(
                "shard {from} owns {} slots: nothing is left to split",
                owned.len()
            ));
        }
        if let Some(slot) = slots.iter().find(|slot| !owned.contains(slot)) {
            return invalid(format!("shard {from} does not own slot {slot}: it owns {owned:?}"));
        }
        Ok(Err(slots))
    }

    pub(super) fn begin_handoff(&mut self, begin: &BeginHandoff, index: u64) -> Reply {
        let slots = match self.check_slots(begin) {
            Ok(Ok(current)) => return Reply::Slots(Box::new(current.clone())),
            Ok(Err(slots)) => slots,
            Err(reply) => return reply,
        };
        let map = self.map_mut();
        map.last_operation += 1;
        let mut handoff = HandoffOperation {
            id: map.last_operation,
            from_shard: begin.from_shard,
            to_shard: begin.to_shard,
            slots,
            bytes_per_second: begin.bytes_per_second,
            freeze_ms_max: freeze_limit(begin.freeze_ms_max, FREEZE_MS, FREEZE_MS_MAX).unwrap_or(FREEZE_MS),
            ..HandoffOperation::default()
        };
        handoff.phase = enter(&mut handoff.phases, OperationPhase::Prepare, 0, map.time_ms);
        map.handoffs.push(handoff.clone());
        map.version = index;
        let surplus = map.handoffs.len().saturating_sub(ENDED_MAX + 1);
        map.handoffs.drain(..surplus);
        Reply::Slots(Box::new(handoff))
    }

    pub(super) fn advance_handoff(&mut self, advance: &AdvanceHandoff, index: u64) -> Reply {
        let map = self.map_mut();
        let time_ms = map.time_ms;
        let mut handoffs = map.handoffs.iter_mut();
        let Some(current) = handoffs.find(|it| it.id == advance.handoff_id && it.phase == advance.from) else {
            return Reply::Nothing;
        };
        let next = match current.phase() {
            OperationPhase::Prepare => OperationPhase::Copy,
            OperationPhase::Copy => OperationPhase::Freeze,
            OperationPhase::Freeze => {
                current.records = advance.records;
                (current.digest_source, current.digest_target) = (advance.digest_source, advance.digest_target);
                if current.digest_source == current.digest_target {
                    OperationPhase::CutOver
                } else {
                    current.reason = format!(
                        "source and target differ: their checksums over {} records are {:#018x} and {:#018x}",
                        current.records, current.digest_source, current.digest_target
                    );
                    OperationPhase::Aborting
                }
            }
            OperationPhase::CutOver => OperationPhase::Clean,
            OperationPhase::Clean => OperationPhase::Done,
            OperationPhase::Aborting => OperationPhase::Aborted,
            _ => return Reply::Nothing,
        };
        current.phase = enter(&mut current.phases, next, advance.bytes, time_ms);
        let current = current.clone();
        map.version = index;
        if next == OperationPhase::Clean {
            let moved = current.slots.iter().map(|slot| MovedSlot {
                slot: *slot,
                shard: current.to_shard,
                number: current.id,
                since_epoch: 0,
            });
            assign_slots(map, moved);
        }
        Reply::Slots(Box::new(current))
    }

    pub(super) fn abort_slots(&mut self, id: u64, reason: String, index: u64) -> Option<Reply> {
        let map = self.map_mut();
        let time_ms = map.time_ms;
        let current = map.handoffs.iter_mut().find(|it| it.id == id)?;
        Some(match current.phase() {
            OperationPhase::Aborting | OperationPhase::Aborted => Reply::Slots(Box::new(current.clone())),
            // From CUT_OVER on, only the source knows whether it has given up ownership.
            OperationPhase::Prepare | OperationPhase::Copy | OperationPhase::Freeze => {
                current.reason = reason;
                current.phase = enter(&mut current.phases, OperationPhase::Aborting, 0, time_ms);
                let current = current.clone();
                map.version = index;
                Reply::Slots(Box::new(current))
            }
            phase => Reply::Invalid(format!(
                "handoff {id} is in phase {} and cannot be aborted: the target owns the slots or is about to; \
                 move them back afterwards",
                phase.as_str_name()
            )),
        })
    }

    /// Records an abort by the source, which unlike other aborts is also accepted during CUT_OVER.
    pub(super) fn record_source_abort(&mut self, id: u64, reason: String, index: u64) -> Reply {
        let map = self.map_mut();
        let time_ms = map.time_ms;
        let mut handoffs = map.handoffs.iter_mut();
        let Some(current) = handoffs.find(|it| it.id == id && it.phase() == OperationPhase::CutOver) else {
            return self.abort_slots(id, reason, index).unwrap_or(Reply::Nothing);
        };
        current.reason = reason;
        current.phase = enter(&mut current.phases, OperationPhase::Aborting, 0, time_ms);
        let current = current.clone();
        map.version = index;
        Reply::Slots(Box::new(current))
    }

    pub(super) fn recover_handoffs(&mut self, learn: &RecoverHandoffs, index: u64) -> Reply {
        let map = self.map_mut();
        let (shards, last) = (map.shards.len(), map.last_operation);
        map.last_operation = last.max(learn.last_operation);
        let known = map.slots.clone();
        let newer = learn
            .slots
            .iter()
            .filter(|it| (it.shard as usize) < shards)
            .filter(|it| {
                let known = known.iter().find(|known| known.slot == it.slot);
                known.is_none_or(|known| known.number < it.number)
            });
        let newer: Vec<MovedSlot> = newer.copied().collect();
        if newer.is_empty() && map.last_operation == last {
            return Reply::Nothing;
        }
        map.version = index;
        if !newer.is_empty() {
            assign_slots(map, newer.into_iter());
        }
        Reply::Nothing
    }
}

/// Assigns these slots to their new owners in a new epoch.
fn assign_slots(map: &mut PlacementMap, slots: impl Iterator<Item = MovedSlot>) {
    map.epoch += 1;
    for it in slots {
        map.slots.retain(|known| known.slot != it.slot);
        map.slots.push(MovedSlot {
            since_epoch: map.epoch,
            ..it
        });
    }
    map.slots.sort_unstable_by_key(|it| it.slot);
}
