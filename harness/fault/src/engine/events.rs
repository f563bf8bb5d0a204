//! Records fault events in the history.

use std::{collections::BTreeMap, sync::atomic::Ordering};

use firedrill_backend::{Direction, LinkId, Plane};
use firedrill_core::{
    base::Nanos,
    history::{Event, FaultChange, FaultEvent, HarnessEvent, HarnessKind, NodeUnreachable, Unreachable},
    target::NodeName,
};

use super::{Shared, active::ActiveFault};
use crate::{
    evidence::Evidence,
    resolve::{Action, LinkRules},
};

/// Returns the nodes whose client links are all cut. A request needs both directions, so one is enough.
fn cut_off(links: &[LinkId], rules: &LinkRules) -> impl Iterator<Item = NodeName> + use<> {
    let mut nodes = BTreeMap::new();
    for link in links.iter().filter(|link| link.plane == Plane::Client) {
        let is_cut = |direction| rules.get(&(link.clone(), direction)).is_some_and(|rule| rule.cut);
        *nodes.entry(link.to.clone()).or_insert(true) &= Direction::BOTH.into_iter().any(is_cut);
    }
    nodes.into_iter().filter_map(|(node, is_cut)| is_cut.then_some(node))
}

impl Shared {
    /// Records an event for a fault that has no targets.
    pub(super) fn record_without_targets(&self, id: &str, kind: &str, resolved_at: Nanos, change: FaultChange) {
        self.record_event((id, kind), (&[], &[]), resolved_at, change);
    }

    pub(super) fn record_change(&self, fault: &ActiveFault, id: &str, change: FaultChange) {
        let resolved_at = Nanos(fault.resolved_at.load(Ordering::Relaxed));
        self.record_event(
            (id, fault.kind),
            (&fault.resolved.targets, &fault.needs),
            resolved_at,
            change,
        );
    }

    fn record_event(
        &self,
        (id, kind): (&str, &str),
        (targets, needs): (&[String], &[String]),
        resolved: Nanos,
        change: FaultChange,
    ) {
        self.recorder.record(Event::Fault(FaultEvent {
            at: self.clock.now(),
            id: id.to_owned(),
            kind: kind.to_owned(),
            system: self.nodes.system.name().to_owned(),
            targets: targets.to_vec(),
            shards: needs.to_vec(),
            resolved: Some(resolved),
            change,
        }));
    }

    /// Marks the run inconclusive if some targets were skipped, because the fault then differs from the plan.
    pub(super) fn record_skipped_targets(&self, fault: &ActiveFault) {
        let not_running = &fault.resolved.not_running;
        if not_running.is_empty() {
            return;
        }
        let (applied, skipped) = (fault.resolved.targets.join(", "), not_running.join(", "));
        self.record_inconclusive(
            fault,
            &format!("was applied to {applied} but not {skipped} (not running)"),
        );
    }

    /// Marks the run inconclusive because `fault` did less than planned. `problem` follows the fault's ID.
    pub(super) fn record_inconclusive(&self, fault: &ActiveFault, problem: &str) {
        self.recorder.record(Event::Harness(HarnessEvent {
            at: self.clock.now(),
            kind: HarnessKind::NotTriggered,
            text: format!("fault {} {problem}", fault.id),
        }));
    }

    pub(super) fn record_installed(&self, fault: &ActiveFault, id: &str, evidence: &Evidence) {
        let change = FaultChange::Installed {
            effective: evidence.at,
            evidence: evidence.text.clone(),
        };
        self.record_change(fault, id, change);
        for (node, why) in self.unreachable_nodes(&fault.resolved.action) {
            self.recorder.record(Event::custom(NodeUnreachable {
                system: self.nodes.system.name().to_owned(),
                node,
                fault: id.to_owned(),
                why,
                at: self.clock.now(),
                expires: fault.expires,
            }));
        }
    }

    /// Returns the running nodes that cannot answer clients while `action` lasts. Process events show the dead ones.
    fn unreachable_nodes(&self, action: &Action) -> Vec<(NodeName, Unreachable)> {
        match action {
            Action::Freeze(nodes) => nodes.iter().map(|it| (it.clone(), Unreachable::Frozen)).collect(),
            Action::LinkRules(rules) | Action::Flap { rules, .. } | Action::UntilRepaired { rules, .. } => {
                let nodes = cut_off(&self.nodes.backend.links(), rules);
                nodes.map(|node| (node, Unreachable::CutOff)).collect()
            }
            _ => Vec::new(),
        }
    }

    pub(super) fn record_healed(&self, fault: &ActiveFault, id: &str, evidence: Evidence) {
        let change = FaultChange::Healed {
            healed: evidence.at,
            evidence: evidence.text,
        };
        self.record_change(fault, id, change);
    }
}

#[cfg(test)]
mod tests {
    use firedrill_backend::LinkRule;

    use super::*;

    #[test]
    fn node_is_cut_off_only_if_no_client_link_is_left() {
        let links = [("a", "n1"), ("b", "n1"), ("a", "n2"), ("b", "n2")].map(|(from, to)| LinkId::clients(from, to));
        let links = [&links[..], &[LinkId::between("n1", "n3")]].concat();
        let cut = |index: usize| {
            (
                (links[index].clone(), Direction::Backward),
                LinkRule::cut_until(Nanos(1)),
            )
        };
        assert_eq!(Vec::from_iter(cut_off(&links, &[0, 1, 2, 4].map(cut).into())), ["n1"]);
    }
}
