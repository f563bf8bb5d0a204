//! Reduces a violation to the few operations that show it. Each reduction only removes constraints, so what remains is a
//! proof for the whole history.

use std::time::Duration;

use crate::{
    operation::{Action, Operation, Value},
    search::{Budget, is_linearizable},
};

const TIME_MAX: Duration = Duration::from_secs(10);
const BYTES_MAX: usize = 64 << 20;
/// The operations that a description or a picture shows.
const SHOWN_MAX: usize = 24;

/// The smallest part of a key's history that is not linearizable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Window {
    /// The operations that contradict each other, and those that stored the values which they saw. Sorted by call.
    pub operations: Vec<Operation>,
    /// The first return that no linearization can explain.
    pub end: u64,
}

impl Window {
    /// Finds the window in a history that [`check`](crate::check) has reported. It is larger than necessary if that takes
    /// over 10 s or 64 MiB.
    #[must_use]
    pub fn find(history: &[Operation], initial: &Value) -> Self {
        let budget = Budget::new(TIME_MAX, BYTES_MAX);
        let violates = |part: &[Operation], initial| is_linearizable(part, initial, budget) == Ok(false);
        let within = |start, end| {
            history
                .iter()
                .filter(move |it| it.call <= end && it.done.is_none_or(|done| done >= start))
        };
        // An operation that crosses an edge may have taken effect outside.
        let cut = |start, end| {
            let weaken = |it: &Operation| Operation {
                done: it.done.filter(|done| it.call >= start && *done <= end),
                ..it.clone()
            };
            Vec::from_iter(within(start, end).map(weaken))
        };
        let mut times = Vec::from_iter(history.iter().filter_map(|it| it.done));
        times.sort_unstable();
        let end = first_match(&times, |end| violates(&cut(0, end), Some(initial)));
        let end = end.or(times.last().copied()).unwrap_or(0);
        times = within(0, end).map(|it| it.call).collect();
        times.sort_unstable_by(|a, b| b.cmp(a));
        let start = first_match(&times, |start| violates(&cut(start, end), None));
        let (start, initial) = (start.unwrap_or(0), start.is_none().then_some(initial));

        let mut part = cut(start, end);
        for index in (0..part.len()).take_while(|_| !budget.is_over()) {
            let done = part[index].done.take();
            part[index].done = done.filter(|_| !violates(&part, initial));
        }
        let needed = part.iter().filter(|it| it.done.is_some());
        let mut seen = Vec::from_iter(needed.filter_map(|it| it.action.requires()));
        seen.sort_unstable();
        seen.dedup();
        seen.truncate(SHOWN_MAX);
        let explains = |it: &Operation| {
            matches!(it.action, Action::Append(_)) || it.action.stores().is_some_and(|it| seen.contains(&it))
        };
        let shown = within(start, end)
            .zip(&part)
            .filter(|(_, it)| it.done.is_some() || explains(it));
        let mut operations = Vec::from_iter(shown.map(|it| it.0.clone()));
        for value in &seen {
            let earlier = history.iter().filter(|it| it.done.is_some_and(|done| done < start));
            operations.extend(
                earlier
                    .filter(|it| it.action.stores() == Some(value))
                    .max_by_key(|it| it.done)
                    .cloned(),
            );
        }
        operations.sort_by_key(|it| it.call);
        Self { operations, end }
    }

    /// Returns the operations to show, and the number of earlier ones.
    pub(crate) fn shown(&self) -> (&[Operation], usize) {
        let culprit = self.operations.iter().position(|it| it.done == Some(self.end));
        let omitted = self
            .operations
            .len()
            .saturating_sub(SHOWN_MAX)
            .min(culprit.unwrap_or(usize::MAX));
        (&self.operations[omitted..], omitted)
    }

    /// Describes each operation. `time` formats a call or a return.
    pub fn lines(&self, time: &dyn Fn(u64) -> String) -> Vec<String> {
        let (shown, omitted) = self.shown();
        let lines = shown.iter().map(|it| format!("{} ({})", it.action, details(it, time)));
        (omitted > 0)
            .then(|| format!("{omitted} earlier operations"))
            .into_iter()
            .chain(lines)
            .collect()
    }
}

pub(crate) fn details(operation: &Operation, time: &dyn Fn(u64) -> String) -> String {
    let Operation { call, done, origin, .. } = operation;
    let end = done.map_or(", outcome unknown".to_owned(), |done| format!(" to {}", time(done)));
    format!(
        "{origin}{}{}{end}",
        if origin.is_empty() { "" } else { ", " },
        time(*call)
    )
}

/// Searches near the start first, where the parts to check are small. Returns only a time that was seen to match.
fn first_match(times: &[u64], matches: impl Fn(u64) -> bool) -> Option<u64> {
    let (mut low, mut high, last) = (0, 0, times.len().checked_sub(1)?);
    while !matches(times[high]) {
        if high == last {
            return None;
        }
        (low, high) = (high + 1, (2 * high + 1).min(last));
    }
    while low < high {
        let middle = low.midpoint(high);
        if matches(times[middle]) {
            high = middle
        } else {
            low = middle + 1
        }
    }
    Some(times[high])
}
