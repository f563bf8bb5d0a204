//! Names faults in words, for readers who have not seen the scenario.

use std::collections::BTreeSet;

use firedrill_analysis::window::History;
use firedrill_core::history::{FaultScope, FaultWindow};

/// Maximum number of targets that a description lists.
const TARGETS_MAX: usize = 3;

/// Returns a few words for the fault's kind, such as `network partition`.
pub(crate) fn name(fault: &FaultWindow) -> String {
    (fault.effects.label.clone()).unwrap_or_else(|| fault.kind.replace('_', " "))
}

/// Returns the name with the fault's main parameter or its targets, such as `kill of n1`.
pub(crate) fn describe(fault: &FaultWindow) -> String {
    let lists_nodes = fault.effects.scope == FaultScope::Nodes && (1..=TARGETS_MAX).contains(&fault.targets.len());
    match &fault.effects.description {
        Some(description) => description.clone(),
        None if fault.bursts > 0 => format!("{}, {} bursts", name(fault), fault.bursts),
        None if lists_nodes => format!("{} of {}", name(fault), fault.targets.join(", ")),
        None => name(fault),
    }
}

/// Returns the nodes that a fault hit. Of links such as `n1->n2/peer`, these are the nodes that all links have in common,
/// as with an isolated node, or else all their ends.
pub(crate) fn nodes_hit(history: &History, fault: &FaultWindow) -> BTreeSet<String> {
    let system = history.systems.get(&fault.system).filter(|_| fault.effective.is_some());
    let nodes = BTreeSet::from_iter(system.iter().flat_map(|it| &it.processes).map(|it| it.node.as_str()));
    let ends = |target: &str| {
        let link = target.split_once('/').map_or(target, |(link, _plane)| link);
        BTreeSet::from_iter(link.split("->").filter(|it| nodes.contains(it)).map(str::to_owned))
    };
    let each = fault.targets.iter().map(|target| ends(target));
    let common = each.clone().reduce(|a, b| &a & &b).filter(|it| !it.is_empty());
    common.unwrap_or_else(|| each.flatten().collect())
}

#[cfg(test)]
mod tests {
    use firedrill_core::{
        base::Nanos,
        history::{
            Event, ProcessChange, ProcessEvent,
            synthetic::{Effect, OutageSpec, Script},
        },
    };

    use super::*;

    #[test]
    fn isolated_node_is_hit_but_not_its_peers() {
        let script = Script {
            outages: vec![OutageSpec::ms(5000, 6000, Effect::Refuse)],
            ..Script::default()
        };
        let started = ["n1", "n2", "n3"].map(|node| {
            Event::Process(ProcessEvent {
                at: Nanos(0),
                system: "main".to_owned(),
                node: node.to_owned(),
                pid: 1,
                change: ProcessChange::Started,
            })
        });
        let history = History::new(script.header(), [script.events(), started.into()].concat());
        for (targets, expected) in [
            ("n1 n3", "n1 n3"),
            ("n1->n2/peer n2->n1/peer n2->n3/peer n3->n2/peer", "n2"),
            ("n1->n2/peer n2->n3/peer n3->n1/peer", "n1 n2 n3"),
            ("clients", ""),
        ] {
            let mut fault = history.faults[0].clone();
            fault.targets = targets.split(' ').map(str::to_owned).collect();
            assert_eq!(Vec::from_iter(nodes_hit(&history, &fault)).join(" "), expected);
        }
    }
}
