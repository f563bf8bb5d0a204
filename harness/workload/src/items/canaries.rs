//! Canaries: puts before and after the load, which show that a path works. They are left out of deliveries and reads.

use std::collections::{BTreeMap, BTreeSet};

use firedrill_core::history::ReadItem;

/// The canaries sent so far, and what those before the load have yet to prove.
#[derive(Debug, Default)]
pub(super) struct Canaries {
    /// By item.
    pub(super) sent: BTreeMap<u64, Canary>,
    /// The logs and nodes from which the consumer has received no canary.
    pub(super) logs: BTreeSet<String>,
    pub(super) nodes: BTreeSet<usize>,
}

#[derive(Debug, Default)]
pub(super) struct Canary {
    pub(super) log: String,
    /// `None` if it was not sent to a particular node.
    pub(super) node: Option<usize>,
    pub(super) consumed: Sightings,
    pub(super) stored: Sightings,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Sightings {
    /// How often it was seen in its own log.
    pub(super) count: usize,
    /// Whether it was seen in another log.
    pub(super) is_misplaced: bool,
}

impl Canaries {
    pub(super) fn contains(&self, found: &ReadItem) -> bool {
        found.item.is_some_and(|item| self.sent.contains_key(&item))
    }

    /// Notes a delivery from `log`, and returns whether it was a canary's.
    pub(super) fn delivered(&mut self, item: u64, log: &str) -> bool {
        let Some(canary) = self.sent.get_mut(&item) else {
            return false;
        };
        canary.consumed.count += usize::from(canary.log == log);
        canary.consumed.is_misplaced |= canary.log != log;
        self.logs.remove(&canary.log);
        canary.node.map(|node| self.nodes.remove(&node));
        true
    }

    pub(super) fn all_arrived(&self) -> bool {
        self.logs.is_empty() && self.nodes.is_empty()
    }

    /// Returns how often each canary is among `items`.
    fn count_in(&self, items: &[ReadItem]) -> BTreeMap<u64, usize> {
        let mut counts = BTreeMap::new();
        for item in items.iter().filter(|it| self.contains(it)).filter_map(|it| it.item) {
            *counts.entry(item).or_default() += 1;
        }
        counts
    }

    /// Notes the canaries among the `items` of a read of `log`, and removes them from the read.
    pub(super) fn take_from(&mut self, log: &str, items: &mut Vec<ReadItem>) {
        for (item, count) in self.count_in(items) {
            self.sent.entry(item).and_modify(|canary| match canary.log == log {
                true => canary.stored.count = count.max(canary.stored.count),
                false => canary.stored.is_misplaced = true,
            });
        }
        items.retain(|it| !self.contains(it));
    }

    /// Describes how the canaries in a node's `copy` of `log` break the guarantee, if they do.
    pub(super) fn defect_in(&self, log: &str, copy: &[ReadItem], allows_duplicates: bool) -> Option<&'static str> {
        self.count_in(copy)
            .into_iter()
            .find_map(|(item, count)| match self.sent[&item].log == log {
                true => (count > 1 && !allows_duplicates).then_some("stored twice"),
                false => Some("stored under another key"),
            })
    }
}
