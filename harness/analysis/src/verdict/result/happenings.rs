//! Lists what happened to the nodes of a system and its dependencies, in words.

use std::{collections::BTreeMap, ops::Range};

use firedrill_core::{base::Nanos, history::ProcessChange, target::qualified};
use serde::{Deserialize, Serialize};

use super::faults::ms;
use crate::window::{History, SystemView};

/// A fault, a change of a node's process or role, or the first of some connections.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct Happening {
    /// The time since the start of the run.
    pub at_ms: f64,
    /// What happened, such as `n2 became the leader of etcd`.
    pub text: String,
}

/// Returns `system` and the systems that it depends on.
pub(super) fn with_dependencies<'a>(
    history: &'a History,
    system: &'a SystemView,
) -> impl Iterator<Item = &'a SystemView> + Clone {
    history
        .systems
        .values()
        .filter(|it| it.name == system.name || system.depends_on.contains(&it.name))
}

/// Returns the name of a node or a log, with that of its system if the run has several.
pub(super) fn node_name(history: &History, system: &str, node: &str) -> String {
    match history.systems.len() {
        1 => node.to_owned(),
        _ => format!("{node}.{system}"),
    }
}

/// Returns what happened during `period`, in time order. Connections are left out unless `with_connections`.
pub(super) fn happenings(
    history: &History,
    system: &SystemView,
    period: &Range<Nanos>,
    with_connections: bool,
) -> Vec<Happening> {
    let mut all: Vec<(Nanos, String)> = Vec::new();
    for system in with_dependencies(history, system) {
        let name = |node: &str| node_name(history, &system.name, node);
        for fault in history.faults_of(&system.name).filter(|it| it.bursts == 0) {
            all.extend(
                fault
                    .effective
                    .map(|at| (at, format!("fault {} took effect", fault.id))),
            );
            let healed = fault.healed.filter(|_| fault.healed > fault.effective);
            all.extend(healed.map(|at| (at, format!("fault {} was healed", fault.id))));
        }
        for event in &system.processes {
            let change = match &event.change {
                ProcessChange::Started => "started".to_owned(),
                ProcessChange::Stopped { .. } => "was frozen".to_owned(),
                ProcessChange::Continued => "continued".to_owned(),
                ProcessChange::Ended { how, .. } => format!("ended ({how})"),
            };
            all.push((event.at, format!("{} {change}", name(&event.node))));
        }
        let mut roles = BTreeMap::new();
        for sample in system.observed.iter().take_while(|it| it.at < period.end) {
            for group in sample.groups() {
                if roles.insert((&sample.node, &group.group), group.leader) == Some(!group.leader) {
                    let role = if group.leader { "the leader" } else { "a follower" };
                    all.push((
                        sample.at,
                        format!("{} became {role} of {}", name(&sample.node), group.group),
                    ));
                }
            }
        }
        let mut outcomes = BTreeMap::new();
        for it in system
            .clues
            .connections
            .iter()
            .filter(|it| with_connections && period.contains(&it.at))
        {
            let (from, to) = (name(&it.node), qualified(&it.to_node, &it.to_system));
            let text = match it.refused {
                true => format!("{to} refused a connection from {from}"),
                false => format!("{from} opened a connection to {to}"),
            };
            if outcomes.insert((from, to), it.refused) != Some(it.refused) {
                all.push((it.at, text));
            }
        }
    }
    all.retain(|(at, _)| period.contains(at));
    all.sort_by_key(|(at, _)| *at);
    all.into_iter()
        .map(|(at, text)| Happening { at_ms: ms(at), text })
        .collect()
}
