//! Groups the proven losses of a system by time, node and key.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use firedrill_core::base::Nanos;

use crate::window::{Item, Name};

/// Losses that were scheduled further apart than this belong to different periods.
const PERIOD_GAP: Duration = Duration::from_secs(1);

/// The lost writes, or the lost deliveries, of one system.
#[derive(Clone, Debug)]
pub struct Losses {
    /// `writes` or `deliveries`.
    pub what: &'static str,
    /// In time order.
    pub periods: Vec<Period>,
    /// By the node that acknowledged the write, the most losses first. Nodes without losses are listed for contrast.
    pub nodes: Vec<Share>,
    /// By key, likewise.
    pub keys: Vec<Share>,
}

/// Losses that were scheduled close together.
#[derive(Clone, Debug)]
pub struct Period {
    /// When the first loss was scheduled.
    pub from: Nanos,
    /// When the last loss was scheduled.
    pub to: Nanos,
    /// The number of losses.
    pub lost: usize,
    /// The nodes that acknowledged the lost writes.
    pub nodes: BTreeSet<String>,
    /// The keys of the lost writes.
    pub keys: BTreeSet<String>,
}

/// The losses of one node or key.
#[derive(Clone, Debug)]
pub struct Share {
    /// The node or key.
    pub name: String,
    /// The number of losses.
    pub lost: u64,
    /// How many could have been lost.
    pub total: u64,
}

/// A lost write, or the write of a lost delivery.
pub(crate) struct Lost<'a> {
    intended: Nanos,
    node: &'a str,
    key: &'a str,
}

impl<'a> Lost<'a> {
    pub(crate) fn of(item: Item<'a>) -> Self {
        Self {
            intended: item.intended,
            node: item.acked_by.map_or("unknown", Name::as_str),
            key: item.log,
        }
    }
}

impl Losses {
    /// Groups `lost`, which is part of `all`. An item appears once for each delivery. `None` if nothing was lost.
    pub(crate) fn of<'a>(
        what: &'static str,
        mut lost: Vec<Lost<'a>>,
        all: impl Iterator<Item = Item<'a>>,
    ) -> Option<Self> {
        if lost.is_empty() {
            return None;
        }
        lost.sort_by_key(|item| item.intended);
        let period = |items: &[Lost<'_>]| Period {
            from: items[0].intended,
            to: items[items.len() - 1].intended,
            lost: items.len(),
            nodes: items.iter().map(|item| item.node.to_owned()).collect(),
            keys: items.iter().map(|item| item.key.to_owned()).collect(),
        };
        let periods = lost.chunk_by(|a, b| b.intended.since(a.intended) <= PERIOD_GAP);
        let (mut nodes, mut keys) = (Counts::new(), Counts::new());
        for item in &lost {
            nodes.entry(item.node).or_default().0 += 1;
            keys.entry(item.key).or_default().0 += 1;
        }
        for item in all.map(Lost::of) {
            nodes.entry(item.node).or_default().1 += 1;
            keys.entry(item.key).or_default().1 += 1;
        }
        Some(Self {
            what,
            periods: periods.map(period).collect(),
            nodes: shares(nodes),
            keys: shares(keys),
        })
    }
}

/// The lost and the total number, by name.
type Counts<'a> = BTreeMap<&'a str, (u64, u64)>;

fn shares(counts: Counts<'_>) -> Vec<Share> {
    let share = |(name, (lost, total)): (&str, _)| Share {
        name: name.to_owned(),
        lost,
        total,
    };
    let mut shares: Vec<Share> = counts.into_iter().map(share).collect();
    shares.sort_by_key(|it| Reverse(it.lost));
    shares
}
