//! Groups the proven losses of a system by time, node and key.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use firedrill_core::{base::Nanos, history::Item};

/// Losses that were scheduled further apart than this belong to different periods.
const PERIOD_GAP: Duration = Duration::from_secs(1);

/// The lost writes, or the lost deliveries, of one system.
#[derive(Clone, Debug)]
pub(crate) struct Losses {
    /// `writes` or `deliveries`.
    pub(crate) what: &'static str,
    /// In time order.
    pub(crate) periods: Vec<Period>,
    /// By the node that acknowledged the write, the most losses first. Nodes without losses are listed for contrast.
    pub(crate) nodes: Vec<Share>,
    /// By key, likewise.
    pub(crate) keys: Vec<Share>,
}

/// Losses that were scheduled close together.
#[derive(Clone, Debug)]
pub(crate) struct Period {
    pub(crate) from: Nanos,
    pub(crate) to: Nanos,
    pub(crate) lost: usize,
    pub(crate) nodes: BTreeSet<String>,
    pub(crate) keys: BTreeSet<String>,
}

/// The losses of one node or key.
#[derive(Clone, Debug)]
pub(crate) struct Share {
    pub(crate) name: String,
    pub(crate) lost: u64,
    /// How many could have been lost.
    pub(crate) total: u64,
}

fn node_of(item: &Item) -> &str {
    item.acked_by.as_deref().unwrap_or("unknown")
}

impl Losses {
    /// Groups `lost`, which is part of `all`. An item appears once for each delivery. `None` if nothing was lost.
    pub(crate) fn of<'a>(
        what: &'static str,
        mut lost: Vec<&'a Item>,
        all: impl Iterator<Item = &'a Item> + Clone,
    ) -> Option<Self> {
        if lost.is_empty() {
            return None;
        }
        lost.sort_by_key(|item| item.intended);
        let period = |items: &[&Item]| Period {
            from: items[0].intended,
            to: items[items.len() - 1].intended,
            lost: items.len(),
            nodes: items.iter().map(|item| node_of(item).to_owned()).collect(),
            keys: items.iter().map(|item| item.log.as_str().to_owned()).collect(),
        };
        let periods = lost.chunk_by(|a, b| b.intended.since(a.intended) <= PERIOD_GAP);
        Some(Self {
            what,
            periods: periods.map(period).collect(),
            nodes: shares(&lost, all.clone(), node_of),
            keys: shares(&lost, all, |item| item.log.as_str()),
        })
    }
}

fn shares<'a>(lost: &[&'a Item], all: impl Iterator<Item = &'a Item>, name_of: fn(&Item) -> &str) -> Vec<Share> {
    let mut counts: BTreeMap<&str, (u64, u64)> = BTreeMap::new();
    for item in lost {
        counts.entry(name_of(item)).or_default().0 += 1;
    }
    for item in all {
        counts.entry(name_of(item)).or_default().1 += 1;
    }
    let share = |(name, (lost, total)): (&str, _)| Share {
        name: name.to_owned(),
        lost,
        total,
    };
    let mut shares: Vec<Share> = counts.into_iter().map(share).collect();
    shares.sort_by_key(|it| Reverse(it.lost));
    shares
}
