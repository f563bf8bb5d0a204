//! `flap`: an intermittent partition.

use std::time::Duration;

use firedrill_core::history::FaultChange;

use super::{partition::Partition, rules::SetRules};
use crate::prelude::*;

/// Maximum number of bursts in a flap.
const TIMES_MAX: u32 = 1000;
/// How long after its scheduled end a burst's rules expire, in case nothing removes them.
const BURST_MARGIN: Duration = Duration::from_secs(5);

/// Applies and heals a partition repeatedly. Burst k starts `(k - 1) * (on + off)` after the first. Each burst is
/// recorded as a separate fault, numbered from 1. The nodes are chosen once, at the first burst.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Flap {
    /// The partition to apply in each burst.
    pub partition: Partition,
    /// Duration of each burst.
    pub on: HumanDuration,
    /// Time between bursts.
    pub off: HumanDuration,
    /// Number of bursts.
    #[schemars(range(min = 1, max = 1000))]
    pub times: u32,
}

register_fault!(Flap);

impl FaultKind for Flap {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "flap",
        group: FaultGroup::Network,
        summary: "an intermittent partition; ends by itself after its last burst",
        evidence: "same as `partition`, for each burst",
        example: "flap: { partition: { all_nodes: true }, on: 4s, off: 3s, times: 5 }",
        needs: &[],
        heals: false,
    };
    const LABEL: Option<&'static str> = Some("flapping network");

    fn check(&self, topology: &Topology) -> Result<(), SpecError> {
        self.partition.check(topology)?;
        if self.on.get().is_zero() || self.off.get().is_zero() {
            return SpecError::invalid(format!(
                "`on: {}` and `off: {}` must both be longer than 0s: use `partition` for a continuous partition",
                self.on, self.off
            ));
        }
        SpecError::check_count("times", self.times, TIMES_MAX)
    }

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        let (rules, footprint) = self.partition.cut(context)?;
        Ok(ResolvedFault::new(Bursts(self.clone(), rules), footprint))
    }

    fn targets(&self) -> Vec<&Target> {
        self.partition.targets()
    }

    fn plane(&self) -> Option<Plane> {
        Some(self.partition.plane)
    }

    fn duration(&self) -> Option<Duration> {
        let off = self.off.get().saturating_mul(self.times.saturating_sub(1));
        Some(self.on.get().saturating_mul(self.times).saturating_add(off))
    }

    fn bursts(&self) -> u32 {
        self.times
    }

    fn needs_packets(&self) -> bool {
        self.partition.reject
    }
}

/// Runs the bursts on a schedule fixed at the start. A heal ends the current burst and drops the others.
struct Bursts(Flap, SetRules);

#[async_trait]
impl Injector for Bursts {
    async fn prepare(&self, fault: &FaultContext) -> Result<(), SpecError> {
        self.1.prepare(fault).await
    }

    async fn inject(&mut self, fault: &FaultContext) -> Result<Injected, BoxError> {
        let (Flap { on, off, times, .. }, began) = (self.0.clone(), fault.clock().now());
        let (mut effective, mut confirmed, mut undone, mut played) = (None, true, true, 0);
        while played < times {
            let from = began.plus((on.get() + off.get()) * played);
            if fault.cancelled_before(from).await {
                break;
            }
            played += 1;
            let (id, until) = (format!("{}.{played}", fault.id()), from.plus(on.get()));
            fault.record(&id, FaultChange::Requested);
            let installed = fault.network().install(fault.id(), &self.1.0, until.plus(BURST_MARGIN));
            let installed = installed.await;
            fault.record_injection(&id, installed.as_ref().map_err(ToString::to_string));
            confirmed &= installed.is_ok();
            effective = effective.or(installed.ok().map(|it| it.at));
            fault.cancelled_before(until).await;
            fault.record(&id, FaultChange::HealRequested);
            let healed = self.1.heal(fault).await;
            undone &= healed.is_ok();
            fault.record_heal(&id, healed.map_err(|error| error.to_string()));
        }
        let text = format!("{played} of {times} bursts on {} link directions", self.1.0.len());
        Ok(Injected::Recorded {
            effective,
            text,
            confirmed,
            undone,
        })
    }

    async fn heal(&mut self, fault: &FaultContext) -> Result<Evidence, HealError> {
        self.1.heal(fault).await
    }
}
