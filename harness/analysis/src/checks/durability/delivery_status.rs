//! Classifies each expected delivery as delivered, definitely lost, or unknown.
//!
//! An undelivered message is lost only if the device received a later message of the same log, or if every node reports
//! an empty backlog. A broker may redeliver an earlier message later, so for a driver's consumer only the broker's own
//! report that it has nothing left counts.

use std::collections::BTreeMap;

use firedrill_core::{
    base::Nanos,
    history::{CONSUMER, ConsumerDrained, NodeStatus},
};

use crate::window::{Delivery, History, SystemView};

/// The status of one message on one device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeliveryStatus {
    /// The device received it.
    Delivered,
    /// Lost: the device received a later position of the same log.
    Skipped {
        /// The missing position.
        position: u64,
        /// The later position that was delivered.
        later_position: u64,
    },
    /// Lost: every node reports an empty backlog.
    Dropped,
    /// Lost: the broker has nothing left for the consumer.
    Drained,
    /// Lost: a driver's session logged in again and received a new message.
    Overtaken,
    /// Not delivered, but possibly still pending.
    Unknown,
}

impl DeliveryStatus {
    /// Describes a lost delivery, for use in a counterexample.
    pub fn describe(self) -> String {
        match self {
            Self::Skipped {
                position,
                later_position,
            } => {
                format!("lost from the middle, position {position} is missing although {later_position} was delivered")
            }
            Self::Drained => "the broker reported that it had nothing left to deliver".to_owned(),
            Self::Overtaken => "it logged in again at the end and got a new message, but not this one".to_owned(),
            _ => "lost from the end, and every node reports an empty backlog".to_owned(),
        }
    }

    /// Returns whether the delivery is definitely lost.
    pub const fn is_missing(self) -> bool {
        matches!(
            self,
            Self::Skipped { .. } | Self::Dropped | Self::Drained | Self::Overtaken
        )
    }
}

/// What the nodes and devices show at the end, for classifying many deliveries.
pub struct DeliveryIndex<'a> {
    /// `None` for a driver's consumer, whose positions show nothing.
    devices: Option<&'a SystemView>,
    backlog_empty: bool,
    /// When the broker last reported that it had nothing left for each session, or under `None` for all.
    drained: BTreeMap<Option<u64>, Nanos>,
}

impl<'a> DeliveryIndex<'a> {
    /// Gathers that evidence for `system`.
    pub fn of(history: &History, system: &'a SystemView) -> Self {
        let has_devices = !system.has_consumer();
        Self {
            devices: has_devices.then_some(system),
            backlog_empty: has_devices && is_backlog_empty(history, system),
            drained: system
                .events::<ConsumerDrained>()
                .map(|it| (it.session, it.at))
                .collect(),
        }
    }

    /// Returns the status of `delivery`.
    pub fn status(&self, delivery: Delivery<'_>) -> DeliveryStatus {
        let item = delivery.item;
        if delivery.delivered.is_some() {
            return DeliveryStatus::Delivered;
        }
        let stream = self
            .devices
            .and_then(|it| it.stream(delivery.user, delivery.device, item.log));
        let drained = self.drained.get(&Some(delivery.session)).or(self.drained.get(&None));
        match stream.map(|it| it.furthest).zip(item.position) {
            Some((later_position, position)) if later_position > position => DeliveryStatus::Skipped {
                position,
                later_position,
            },
            _ if self.backlog_empty => DeliveryStatus::Dropped,
            _ if drained.is_some_and(|at| *at >= item.known_committed_at()) => match delivery.user {
                CONSUMER => DeliveryStatus::Drained,
                _ => DeliveryStatus::Overtaken,
            },
            _ => DeliveryStatus::Unknown,
        }
    }
}

/// Returns whether every node's last status after the load reports an empty backlog. Returns `false` if a group has no
/// leader, because only the leader counts its backlog.
fn is_backlog_empty(history: &History, system: &SystemView) -> bool {
    let (load_end, tear_down) = (history.load_end(), history.tear_down());
    let mut last: BTreeMap<&str, Option<&NodeStatus>> = BTreeMap::new();
    for observed in system.observed.iter().filter(|o| o.at < tear_down) {
        let report = observed.status.as_deref().filter(|_| observed.at > load_end);
        last.insert(&observed.node, report);
    }
    let mut has_leader: BTreeMap<&str, bool> = BTreeMap::new();
    for group in last.values().flatten().flat_map(|status| &status.groups) {
        *has_leader.entry(&group.group).or_default() |= group.leader;
    }
    !last.is_empty()
        && last
            .values()
            .all(|report| report.is_some_and(|status| status.backlog == 0))
        && has_leader.values().all(|has_leader| *has_leader)
}
