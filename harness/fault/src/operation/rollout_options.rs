//! Validates and resolves the options shared by `rolling_restart`, `upgrade` and `rollback`.

use std::collections::BTreeMap;

use firedrill_core::base::did_you_mean;

use super::{
    checkpoint::Checkpoint,
    health_gate::HealthGate,
    interrupt::{InterruptAction, KillTarget},
    plan::{CommonOptions, timeout},
    rollout::{BatchSize, OnFailure, ROLLBACK_PHASE, ROLLOUT_PHASES, ReleaseChange, Rollout, RolloutThrottle, steps},
    state::RolloutCheckpoint,
};
use crate::prelude::*;

/// The parameters of a rollout fault.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RolloutOptions<'a> {
    /// The release to run, or `None` to keep each node's release.
    pub(crate) to: Option<&'a str>,
    pub(crate) on: Option<&'a Target>,
    pub(crate) batch_size: BatchSize,
    pub(crate) gate: &'a HealthGate,
    pub(crate) on_failure: OnFailure,
    pub(crate) throttle: Option<RolloutThrottle>,
    pub(crate) common: CommonOptions<'a>,
}

impl RolloutOptions<'_> {
    pub(crate) fn check(&self, topology: &Topology) -> Result<(), SpecError> {
        if self.batch_size == BatchSize::Zone && topology.nodes.iter().all(|node| node.zone.is_empty()) {
            return SpecError::invalid("`batch: zone` needs zones; add `zones` to the system, or use a percentage");
        }
        self.gate.check()?;
        if matches!(
            (self.batch_size, self.gate),
            (BatchSize::Percent(..100), HealthGate::None)
        ) {
            return SpecError::invalid(
                "`batch` has no effect with `gate: none`, because nodes restart one at a time; remove it",
            );
        }
        if let Some(RolloutThrottle { pause }) = self.throttle
            && (pause.get().is_zero() || pause.get() >= timeout(self.common.timeout))
        {
            return SpecError::invalid(format!(
                "`pause: {pause}` is out of range; use more than 0s and less than `timeout`, or remove `throttle`"
            ));
        }
        // The planner rejects a system without releases.
        if let Some(to) = self.to.filter(|_| !topology.releases.is_empty())
            && !topology.releases.iter().any(|release| release == to)
        {
            return SpecError::invalid(format!(
                "there is no release `{to}`; {}",
                did_you_mean(to, topology.releases.iter().map(String::as_str))
            ));
        }
        let occurs = |phase: &&str| topology.external.is_none() || *phase != "lead";
        let phases = Vec::from_iter(ROLLOUT_PHASES.iter().copied().filter(occurs));
        self.common.check(&phases, |action, at| match (action, at) {
    (InterruptAction::Kill(KillTarget::PlacementLeader), _) => Some(
        "the placement group does not drive a rollout; kill `source` (the node being restarted) or `controller`",
    ),
    (InterruptAction::Abort, ROLLBACK_PHASE) => Some("a rollback is too late to abort; use an earlier phase"),
    (_, "100%") if *self.gate == HealthGate::None => Some(
        "at `at: 100%` without a gate, nothing is left to interrupt; use a smaller percentage, or a phase such \
         as `lead`",
    ),
    (InterruptAction::Partition(_), _) => Some("the source and target of a rollout are the same node; kill `source` or `controller`"),
    _ => None,
})
    }

    pub(crate) fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        let named = match self.on {
            Some(on) => context.nodes(on)?,
            None => context.all_nodes(),
        };
        let footprint = context.running_of(named)?;
        let nodes = &footprint.targets;
        let mut releases = BTreeMap::new();
        let changes = self
            .to
            .into_iter()
            .flat_map(|to| nodes.iter().map(move |node| (node, to)));
        for (node, to) in changes {
            // A rollback needs the current release.
            let current = match &context.topology.external {
                Some(external) => external.releases.get(node),
                None => context.statuses.get(node).map(|status| &status.release),
            };
            let from = current.filter(|release| !release.is_empty()).cloned();
            let from = from.ok_or_else(|| SpecError::NoMatch(format!("{node} does not report its release")))?;
            releases.insert(
                node.clone(),
                ReleaseChange {
                    from,
                    to: to.to_owned(),
                },
            );
        }
        let rollout = Rollout {
            steps: steps(nodes, self.batch_size, context.topology),
            releases,
            gate: self.gate.health().cloned(),
            on_failure: self.on_failure,
            pause_ms: self.throttle.map_or(0, |throttle| throttle.pause.as_millis()),
        };
        let work = Checkpoint::Rollout(Box::new(RolloutCheckpoint::new(rollout)));
        let mut fault = self.common.resolve(work, Vec::new(), Vec::new());
        fault.footprint = footprint;
        Ok(fault)
    }
}
