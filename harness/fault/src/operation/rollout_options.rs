//! Validates and resolves the options shared by `rolling_restart`, `upgrade` and `rollback`.

use std::collections::BTreeMap;

use firedrill_core::{
    base::did_you_mean,
    target::{self, Target, Topology},
};

use super::{
    health_gate::HealthGate,
    interrupt::{InterruptAction, KillTarget, Trigger},
    plan::{CommonOptions, OperationKind, check_timeout, timeout},
    rollout::{BatchSize, OnFailure, ROLLBACK_PHASE, ROLLOUT_PHASES, ReleaseChange, Rollout, RolloutThrottle, steps},
};
use crate::{
    resolve::{ResolveContext, ResolvedFault},
    spec_error::SpecError,
};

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
        if let Some(on) = self.on {
            target::check(on, topology)?;
        }
        if self.batch_size == BatchSize::Zone && topology.nodes.iter().all(|node| node.zone.is_empty()) {
            return Err(SpecError::Invalid(
                "`batch: zone` needs zones; add `zones` to the system, or use a percentage".to_owned(),
            ));
        }
        self.gate.check()?;
        check_timeout(self.common.timeout)?;
        if let Some(RolloutThrottle { pause }) = self.throttle
            && (pause.get().is_zero() || pause.get() >= timeout(self.common.timeout))
        {
            return Err(SpecError::Invalid(format!(
                "`pause: {pause}` is out of range; use more than 0s and less than `timeout`, or remove `throttle`"
            )));
        }
        // The planner rejects a system without releases.
        if let Some(to) = self.to.filter(|_| !topology.releases.is_empty())
            && !topology.releases.iter().any(|release| release == to)
        {
            return Err(SpecError::Invalid(format!(
                "there is no release `{to}`; {}",
                did_you_mean(to, topology.releases.iter().map(String::as_str))
            )));
        }
        if let Some(interrupt) = self.common.interrupt {
            let occurs = |phase: &&str| topology.external.is_none() || *phase != "lead";
            interrupt.check(&Vec::from_iter(ROLLOUT_PHASES.iter().copied().filter(occurs)))?;
            if interrupt.with == InterruptAction::Kill(KillTarget::PlacementLeader) {
                return Err(SpecError::Invalid(
                    "the placement group does not drive a rollout; kill `source` (the node being restarted) or \
                     `controller`"
                        .to_owned(),
                ));
            }
            if let (InterruptAction::Abort, Trigger::Phase(phase)) = (interrupt.with, &interrupt.at)
                && phase == ROLLBACK_PHASE
            {
                return Err(SpecError::Invalid(format!(
                    "`at: {ROLLBACK_PHASE}` is too late to abort; use an earlier phase"
                )));
            }
            if interrupt.at == Trigger::Percent(100) && *self.gate == HealthGate::None {
                return Err(SpecError::Invalid(
                    "at `at: 100%` without a gate, nothing is left to interrupt; use a smaller percentage, or \
                     a phase such as `lead`"
                        .to_owned(),
                ));
            }
            if let InterruptAction::Partition(_) = interrupt.with {
                return Err(SpecError::Invalid(
                    "the source and target of a rollout are the same node; kill `source` or `controller`".to_owned(),
                ));
            }
        }
        Ok(())
    }

    pub(crate) fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        let named = match self.on {
            Some(on) => context.nodes(on)?,
            None => context.all_nodes(),
        };
        let (nodes, not_running): (Vec<_>, Vec<_>) = named.into_iter().partition(|node| context.running.contains(node));
        if nodes.is_empty() {
            return Err(SpecError::NoMatch("none of the selected nodes is running".to_owned()));
        }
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
            steps: steps(&nodes, self.batch_size, context.topology),
            releases,
            gate: self.gate.health().cloned(),
            on_red: self.on_failure,
            pause_ms: self.throttle.map_or(0, |throttle| throttle.pause.as_millis()),
        };
        Ok(ResolvedFault {
            affected: nodes.clone(),
            not_running,
            ..self.common.resolve(OperationKind::Rollout(rollout), nodes, Vec::new())
        })
    }
}
