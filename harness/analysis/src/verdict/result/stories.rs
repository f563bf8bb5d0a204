//! Tells what happened around the first message that each check found lost or duplicated.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{
    faults::ms,
    happenings::{Happening, happenings, node_name},
};
use crate::{checks::Finding, window::History};

/// How many happenings after the acknowledgement are told.
const HAPPENINGS_MAX: usize = 8;
/// Later happenings are unlikely to concern the message.
const AFTERMATH: Duration = Duration::from_secs(120);

/// The story of a lost or duplicated message.
#[derive(Clone, Debug, Serialize, Deserialize, schemars::JsonSchema)]
pub struct MessageStory {
    /// The check that found the message, such as `lost-acked`.
    pub check: String,
    /// The system.
    pub system: String,
    /// The message's id. `firedrill history --item ID` prints all its events.
    pub item: u64,
    /// The node that acknowledged it first, if one is known.
    pub acknowledged_by: Option<String>,
    /// The faults that were active, its sending and acknowledgement, and what then happened to the nodes, in time order.
    pub happenings: Vec<Happening>,
}

pub(super) fn stories(history: &History, findings: &[Finding]) -> Vec<MessageStory> {
    let story = |finding: &Finding| {
        let message = finding.message.as_ref()?;
        let system = history.systems.get(&message.system)?;
        let node = message.acked_by.as_ref().map(|it| node_name(history, &system.name, it));
        let at = |at, text: String| Happening { at_ms: ms(at), text };
        let active = history
            .own_and_dependency_faults(system)
            .filter(|it| it.bursts == 0 && it.ended().is_none_or(|end| end > message.sent));
        let active = active.filter_map(|it| {
            Some(at(
                it.effective.filter(|at| *at < message.sent)?,
                format!("fault {} took effect", it.id),
            ))
        });
        let mut all = Vec::from_iter(active);
        let attempts = match message.attempts {
            0 | 1 => String::new(),
            count => format!(", the first of {count} attempts"),
        };
        all.push(at(message.sent, format!("message {} was sent{attempts}", message.item)));
        all.extend(message.acked.map(|time| {
            at(
                time,
                format!("{} acknowledged it", node.as_deref().unwrap_or("the system")),
            )
        }));
        let acked = message.acked.unwrap_or(message.sent);
        for period in [
            message.sent..acked,
            acked..acked.plus(AFTERMATH).min(history.fenced_from()),
        ] {
            all.extend(
                happenings(history, system, &period, false)
                    .into_iter()
                    .take(HAPPENINGS_MAX),
            );
        }
        all.sort_by(|a, b| a.at_ms.total_cmp(&b.at_ms));
        Some(MessageStory {
            check: finding.name.to_owned(),
            system: system.name.clone(),
            item: message.item,
            acknowledged_by: node,
            happenings: all,
        })
    };
    findings.iter().filter_map(story).collect()
}
