//! A second pass over a finished run, for the checks that need hindsight.
//!
//! For example, only the final read of a group shows who was a member when a message was sent. So `membership-leak` first reads
//! the memberships, and then returns a [`Review`] that judges each write. All reviews of a system share one pass.

use crate::{
    checks::CheckAccumulator,
    window::{ArrivedItem, Finished, SystemView},
};

/// Takes the next input, or `None` after the last one.
type Fold<'a, T> = Box<dyn FnMut(Option<&T>, &mut CheckAccumulator) + 'a>;

/// A fold over the operations or the arrivals of one system, which a [`Checker`](super::Checker) starts once the run has ended.
///
/// A review of a long `put` load makes the analysis read the history again, and keep every write. So a checker should return
/// a review only if the run has something for it to judge.
pub struct Review<'a>(Pass<'a>);

enum Pass<'a> {
    Operations(Fold<'a, Finished<'a>>),
    Arrivals(Fold<'a, ArrivedItem<'a>>),
}

fn fold<'a, S: 'a, T>(
    state: S,
    mut add: impl FnMut(&mut S, &T, &mut CheckAccumulator) + 'a,
    finish: impl FnOnce(S, &mut CheckAccumulator) + 'a,
) -> Fold<'a, T> {
    let mut open = Some((state, finish));
    Box::new(move |input, tally| match (input, &mut open) {
        (Some(input), Some((state, _))) => add(state, input, tally),
        _ => open.take().into_iter().for_each(|(state, finish)| finish(state, tally)),
    })
}

impl<'a> Review<'a> {
    /// Creates a review that passes each operation to `add`, in the order of the scheduled times, and then calls `finish`.
    ///
    /// Operations without a subject, such as HTTP requests, may be missing unless the system has sessions, a placement map or
    /// an admin operation. Use a [`Monitor`](super::Monitor) to see all of them.
    pub fn of_operations<S: 'a>(
        state: S,
        add: impl FnMut(&mut S, &Finished<'a>, &mut CheckAccumulator) + 'a,
        finish: impl FnOnce(S, &mut CheckAccumulator) + 'a,
    ) -> Self {
        Self(Pass::Operations(fold(state, add, finish)))
    }

    /// Creates a review that passes each item that arrived on a device to `add`, in no particular order, and then calls `finish`.
    pub fn of_arrivals<S: 'a>(
        state: S,
        add: impl FnMut(&mut S, &ArrivedItem<'a>, &mut CheckAccumulator) + 'a,
        finish: impl FnOnce(S, &mut CheckAccumulator) + 'a,
    ) -> Self {
        Self(Pass::Arrivals(fold(state, add, finish)))
    }
}

/// Runs the reviews of `system`. Each comes with the index of its check in `tallies`.
pub(super) fn run<'a>(system: &'a SystemView, reviews: Vec<(usize, Review<'a>)>, tallies: &mut [CheckAccumulator]) {
    let (mut of_operations, mut of_arrivals) = (Vec::new(), Vec::new());
    for (check, review) in reviews {
        match review.0 {
            Pass::Operations(fold) => of_operations.push((check, fold)),
            Pass::Arrivals(fold) => of_arrivals.push((check, fold)),
        }
    }
    if !of_operations.is_empty() {
        system
            .second_pass()
            .for_each(|it| pass_on(Some(&it), &mut of_operations, tallies));
        pass_on(None, &mut of_operations, tallies);
    }
    if !of_arrivals.is_empty() {
        system.for_each_arrived_item(|it| pass_on(Some(it), &mut of_arrivals, tallies));
        pass_on(None, &mut of_arrivals, tallies);
    }
}

fn pass_on<T>(input: Option<&T>, folds: &mut [(usize, Fold<'_, T>)], tallies: &mut [CheckAccumulator]) {
    for (check, fold) in folds {
        fold(input, &mut tallies[*check]);
    }
}
