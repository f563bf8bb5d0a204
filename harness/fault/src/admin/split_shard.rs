//! `split_shard`: moves conversations and their state from one shard to another.

use firedrill_core::target::ShardRef;
use firedrill_system::{AdminOperation, ByteRate, SPLIT_PHASES};

use super::PLACEMENT_OPERATION;
use crate::{
    operation::{Checkpoint, check_rate, operation_step, repeated},
    prelude::*,
};

/// Allowed range of `freeze_max`.
const FREEZE_MIN: HumanDuration = HumanDuration::from_millis(100);
const FREEZE_MAX: HumanDuration = HumanDuration::from_secs(60);

operation_step! {
    /// Moves slots from one shard to another. Each slot holds a fraction of the conversations. Accounts do not move.
    pub struct SplitShard {
        /// Source shard, starting at 0.
        pub shard: u32,
        /// Destination shard.
        pub to: u32,
        /// Slots to move. Defaults to the upper half of the source shard's slots.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        pub slots: Vec<u32>,
        /// Maximum time that writes are blocked at cut-over, from 100ms to 60s. If it is exceeded, the slots stay on the
        /// source. Defaults to 5s.
        pub freeze_max: Option<HumanDuration>,
        /// Rate limit for copying while the source keeps serving. Defaults to unlimited.
        pub throttle: Option<ByteRate>,
    }
    /// Fault to inject mid-operation. The trigger is a phase (`prepare`, `copy`, `freeze`, `cut_over`, `clean`,
    /// `aborting`). `source` and `target` are the leaders of the two shards at that time.
    interrupt
}

const fn leader(shard: u32) -> Target {
    Target::LeaderOf(ShardRef { shard })
}

register_fault!(SplitShard);

impl FaultKind for SplitShard {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "split_shard",
        summary: "moves conversations from one shard to another, via the placement group; nothing to heal",
        example: "split_shard: { shard: 0, to: 1 }",
        ..PLACEMENT_OPERATION
    };

    fn check(&self, topology: &Topology) -> Result<(), SpecError> {
        for shard in [self.shard, self.to] {
            target::check(&leader(shard), topology)?;
        }
        if self.shard == self.to {
            return SpecError::invalid(format!(
                "shard {} cannot move slots to itself; set `to` to another shard",
                self.to
            ));
        }
        if let Some(slot) = repeated(&self.slots) {
            return SpecError::invalid(format!("slot {slot} is listed twice; remove the duplicate"));
        }
        if let Some(invalid) = self.freeze_max.filter(|it| !(FREEZE_MIN..=FREEZE_MAX).contains(it)) {
            return SpecError::invalid(format!(
                "`freeze_max: {invalid}` is out of range; use {FREEZE_MIN} to {FREEZE_MAX}"
            ));
        }
        check_rate(self.throttle.map(|it| it.bytes_per_second))?;
        self.common().check(SPLIT_PHASES, |_, at| {
            let refusal = "the total size is unknown until the copy ends; use a phase such as `copy`";
            (!SPLIT_PHASES.contains(&at)).then_some(refusal)
        })
    }

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        // The current leaders, if known. The placement group waits for a missing leader itself.
        let leaders = [self.shard, self.to].map(|shard| context.nodes(&leader(shard)).unwrap_or_default());
        let mut targets = leaders.concat();
        targets.dedup();
        let [from, to] = [self.shard, self.to].map(target::group_of);
        let needs = vec![from.clone(), to.clone()];
        let work = Checkpoint::request(AdminOperation::SplitShard {
            from,
            to,
            slots: self.slots.clone(),
            freeze_ms_max: self.freeze_max.map(HumanDuration::as_millis),
            bytes_per_second: self.throttle.map(|pace| pace.bytes_per_second),
        });
        let mut fault = self.common().resolve(work, targets, needs);
        fault.footprint.moves_keys = true;
        Ok(fault)
    }
}
