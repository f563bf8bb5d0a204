//! Decides whether the operations on each key of a store are linearizable: whether each can be given one instant between
//! its call and its return so that the results are those of a single copy (Herlihy and Wing, 1990).
//!
//! Keys are independent, so each is checked on its own. The problem is NP-complete, so the search has [`Limits`].

mod model;
mod operation;
mod search;
mod svg;
mod window;

use std::{collections::BTreeMap, time::Duration};

pub use operation::{Action, Operation, Value};
pub use search::Exhausted;
pub use window::Window;

use search::Budget;

/// The memory of the first attempt at each key. It keeps a hard key from hiding a plain violation on a later one.
const FIRST_ATTEMPT_BYTES: usize = 4 << 20;

/// The operations on each key, in any order. Leave out those that certainly had no effect.
pub type Histories = BTreeMap<String, Vec<Operation>>;

/// Bounds on a check.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The wall-clock time for all keys together.
    pub time: Duration,
    /// The memory of the search, without the history itself.
    pub memory_bytes: usize,
}

impl Default for Limits {
    /// One minute and 1 GiB.
    fn default() -> Self {
        Self {
            time: Duration::from_secs(60),
            memory_bytes: 1 << 30,
        }
    }
}

/// The result of a check. The history is linearizable only if both lists are empty.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Outcome<'a> {
    /// The keys that are not linearizable, in the order of their first calls.
    pub violated: Vec<&'a str>,
    /// The keys on which the search reached a limit.
    pub undecided: Vec<(&'a str, Exhausted)>,
}

/// Checks each key, which holds `initial` at first.
#[must_use]
pub fn check<'a>(histories: &'a Histories, initial: &Value, limits: Limits) -> Outcome<'a> {
    let (mut outcome, budget) = (Outcome::default(), Budget::new(limits.time, limits.memory_bytes));
    let mut keys = Vec::from_iter(histories.keys().map(String::as_str));
    for bytes in [FIRST_ATTEMPT_BYTES.min(budget.bytes), budget.bytes] {
        outcome.undecided.clear();
        for key in keys {
            match search::is_linearizable(&histories[key], Some(initial), Budget { bytes, ..budget }) {
                Ok(true) => {}
                Ok(false) => outcome.violated.push(key),
                Err(limit) => outcome.undecided.push((key, limit)),
            }
        }
        keys = outcome.undecided.iter().map(|it| it.0).collect();
    }
    outcome
        .violated
        .sort_by_cached_key(|key| histories[*key].iter().map(|it| it.call).min());
    outcome
}
