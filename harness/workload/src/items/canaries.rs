//! Canaries: puts before and after the load, which show that a path works. They are left out of deliveries and reads.

use std::collections::{BTreeMap, BTreeSet};

use firedrill_core::{
    history::ReadItem,
    plan::{Guarantee, Order},
};

/// The canaries sent so far, and what those before the load have yet to prove.
#[derive(Debug, Default)]
pub(super) struct Canaries {
    /// By item.
    pub(super) sent: BTreeMap<u64, Canary>,
    /// The logs and nodes from which the consumer has received no canary.
    pub(super) logs: BTreeSet<String>,
    pub(super) nodes: BTreeSet<usize>,
    /// For each log, the item of the load that was acknowledged last.
    pub(super) last_acknowledged: BTreeMap<String, u64>,
}

#[derive(Debug)]
pub(super) struct Canary {
    log: String,
    /// `None` if it was not sent to a particular node.
    node: Option<usize>,
    /// Whether it was sent after the load had written to its log.
    follows_load: bool,
    /// The canaries that were sent along the same path after this canary was acknowledged.
    successors: Vec<u64>,
    pub(super) consumed: Sightings,
    pub(super) stored: Sightings,
}

/// Where a canary was found among the deliveries, or in a read.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Sightings {
    /// How often it was seen in its own log.
    pub(super) count: usize,
    /// Whether it was seen in another log.
    is_misplaced: bool,
    /// Whether it was seen before the load's last item, or after one of its successors.
    is_out_of_order: bool,
}

impl Sightings {
    /// Describes how the canary breaks the guarantee, in words that follow "stored" or "delivered".
    pub(super) fn defect(self, guarantee: Guarantee) -> Option<&'static str> {
        if self.is_misplaced {
            Some("under another key")
        } else if self.count > 1 && !guarantee.allows_duplicates {
            Some("twice")
        } else {
            (self.is_out_of_order && guarantee.order != Order::Any).then_some("out of order")
        }
    }
}

impl Canaries {
    /// Adds a canary that is about to be sent.
    pub(super) fn add(&mut self, item: u64, log: &str, node: Option<usize>) {
        let canary = Canary {
            log: log.to_owned(),
            node,
            follows_load: self.last_acknowledged.contains_key(log),
            successors: Vec::new(),
            consumed: Sightings::default(),
            stored: Sightings::default(),
        };
        self.sent.insert(item, canary);
    }

    /// Notes that `item` is about to be sent after the `acknowledged` canaries, so it must not overtake them.
    pub(super) fn order(&mut self, acknowledged: &[u64], item: u64) {
        for earlier in acknowledged {
            self.sent.entry(*earlier).and_modify(|it| it.successors.push(item));
        }
    }

    /// Notes that a put of the load has been acknowledged.
    pub(super) fn load_acknowledged(&mut self, item: u64, log: &str) {
        match self.last_acknowledged.get_mut(log) {
            Some(last) => *last = item,
            None => drop(self.last_acknowledged.insert(log.to_owned(), item)),
        }
    }

    pub(super) fn contains(&self, found: &ReadItem) -> bool {
        found.item.is_some_and(|item| self.sent.contains_key(&item))
    }

    /// Notes a delivery from `log`, and returns whether it was a canary's.
    pub(super) fn delivered(&mut self, item: u64, log: &str) -> bool {
        let mut successors = self.sent.get(&item).into_iter().flat_map(|it| &it.successors);
        let is_overtaken = successors.any(|later| self.sent[later].consumed.count > 0);
        let Some(canary) = self.sent.get_mut(&item) else {
            return false;
        };
        // A redelivery may come at any time.
        canary.consumed.is_out_of_order |= is_overtaken && canary.consumed.count == 0;
        canary.consumed.count += usize::from(canary.log == log);
        canary.consumed.is_misplaced |= canary.log != log;
        self.logs.remove(&canary.log);
        canary.node.map(|node| self.nodes.remove(&node));
        true
    }

    pub(super) fn all_arrived(&self) -> bool {
        self.logs.is_empty() && self.nodes.is_empty()
    }

    /// Returns the canaries among the `items` of a read of `log`.
    fn find_in(&self, log: &str, items: &[ReadItem]) -> BTreeMap<u64, Sightings> {
        let last = self.last_acknowledged.get(log);
        let load_ends = last.and_then(|last| items.iter().position(|it| it.item == Some(*last)));
        let mut found = BTreeMap::<u64, Sightings>::new();
        for (index, item) in items.iter().enumerate() {
            if let Some((item, canary)) = item.item.and_then(|item| self.sent.get_key_value(&item)) {
                let is_overtaken = canary.successors.iter().any(|later| found.contains_key(later));
                let sightings = found.entry(*item).or_default();
                sightings.is_out_of_order |= is_overtaken && sightings.count == 0;
                sightings.count += usize::from(canary.log == log);
                sightings.is_misplaced |= canary.log != log;
                sightings.is_out_of_order |= canary.follows_load && Some(index) < load_ends;
            }
        }
        found
    }

    /// Notes the canaries among the `items` of a read of `log`, and removes them from the read.
    pub(super) fn take_from(&mut self, log: &str, items: &mut Vec<ReadItem>) {
        for (item, found) in self.find_in(log, items) {
            self.sent.entry(item).and_modify(|Canary { stored, .. }| {
                stored.count = stored.count.max(found.count);
                stored.is_misplaced |= found.is_misplaced;
                stored.is_out_of_order |= found.is_out_of_order;
            });
        }
        items.retain(|it| !self.contains(it));
    }

    /// Describes how the canaries in a node's `copy` of `log` break the guarantee, if they do.
    pub(super) fn defect_in(&self, log: &str, copy: &[ReadItem], guarantee: Guarantee) -> Option<String> {
        let defect = self
            .find_in(log, copy)
            .into_values()
            .find_map(|it| it.defect(guarantee))?;
        Some(format!("stored {defect}"))
    }
}
