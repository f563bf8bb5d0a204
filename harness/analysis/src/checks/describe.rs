//! Formats times, messages and devices for counterexamples.

use std::collections::BTreeMap;

use firedrill_core::{
    base::Nanos,
    history::{CONSUMER, Phase, ProcessChange},
};

use crate::window::{History, Item, SeenItem, Source, SystemView};

/// Formats a run time, such as `12.345 s`.
#[must_use]
pub fn timestamp(time: Nanos) -> String {
    format!("{:.3} s", time.as_millis_f64() / 1e3)
}

/// Returns a suffix that says why `node`, or else the system, may not have recovered: a process exited and stayed down,
/// or the deadline ended the load, so that a slow recovery looks like none.
pub(crate) fn why_not_recovered(history: &History, system: &SystemView, node: Option<&str>) -> String {
    let events = system.processes.iter();
    let events = events.filter(|it| it.at <= history.load_end() && node.is_none_or(|node| node == it.node));
    let latest: BTreeMap<&str, &ProcessChange> = events.map(|it| (&*it.node, &it.change)).collect();
    for (node, change) in latest {
        if let ProcessChange::Ended { how, asked_for: false } = change {
            return format!("; {node} had exited ({how}) and stayed down");
        }
    }
    let [settle, drain] = [Phase::Settle, Phase::Drain].map(|phase| history.phases.start(phase));
    let timeout = history.plan().settle.timeout.get();
    match (settle, drain) {
        (Some(settle), Some(drain)) if drain.since(settle) >= timeout => format!(
            "; the system had not recovered when `settle.timeout` ({timeout:?}) expired; raise it to allow a slower recovery"
        ),
        _ => String::new(),
    }
}

/// Describes a message with its sender, log and timestamps.
#[must_use]
pub fn message(item: &Item<'_>) -> String {
    let acked = match (item.acked, &item.acked_by) {
        (Some(time), Some(node)) => format!("acknowledged {} by {node}", timestamp(time)),
        (Some(time), None) => format!("acknowledged {}", timestamp(time)),
        (None, _) => match item.first_seen {
            Some(time) => format!("never acknowledged, first seen {}", timestamp(time)),
            None => "never acknowledged".to_owned(),
        },
    };
    format!(
        "message {} (user {} in {}, sent {}, {acked})",
        item.item,
        item.author,
        item.log,
        timestamp(item.sent)
    )
}

/// Describes a message by item id, with details if the run sent it.
#[must_use]
pub fn message_by_id(system: &SystemView, item: u64) -> String {
    system
        .item(item)
        .map_or_else(|| format!("message {item}"), |it| message(&it))
}

/// Describes where and when a message was observed.
#[must_use]
pub fn seen_item(it: &SeenItem<'_>) -> String {
    let how = match it.source {
        Source::Delivery { device: to, .. } => format!("delivered to {}", device(to.user, to.device)),
        Source::ClientRead(user, number) => format!("read on {}", device(user, number)),
        Source::Read { .. } => "read".to_owned(),
    };
    format!("{how} at {} ({}/{})", timestamp(it.at), it.log, it.position)
}

/// Describes the device or the read that saw the item.
pub(crate) fn observer(it: &SeenItem<'_>) -> String {
    match it.source {
        Source::Delivery { device: to, .. } => device(to.user, to.device),
        Source::ClientRead(user, number) => device(user, number),
        Source::Read { began, .. } => read(began),
    }
}

pub(crate) fn read(began: Nanos) -> String {
    format!("the read at {}", timestamp(began))
}

/// Describes a device.
#[must_use]
pub fn device(user: u64, device: u32) -> String {
    if user == CONSUMER {
        return "the consumer".to_owned();
    }
    format!("device {device} of user {user}")
}
