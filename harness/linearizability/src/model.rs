//! The state machine of one key, with values replaced by small numbers.

use crate::operation::{Action, Operation, Value};

/// A value that some operation looks for, or the start of such a string.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct State {
    /// The first of the sorted values that starts with it.
    pub(crate) index: u32,
    /// How many bytes of that value it lacks.
    missing: u32,
}

impl State {
    /// All values that no operation can tell apart.
    const UNOBSERVED: Self = Self::whole(u32::MAX);
    /// Whatever the next operation needs, for a window that starts in the middle of a history.
    pub(crate) const ANY: Self = Self::whole(u32::MAX - 1);

    const fn whole(index: u32) -> Self {
        Self { index, missing: 0 }
    }
}

/// An [`Action`] on states.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Step<'a> {
    Read(State),
    Mismatch(State),
    CompareAndSet(State, State),
    Write(State),
    Append(&'a str),
}

impl Step<'_> {
    pub(crate) const fn requires(self) -> Option<State> {
        match self {
            Self::Read(state) | Self::CompareAndSet(state, _) => Some(state),
            _ => None,
        }
    }

    /// Returns whether it applies in `state`, and changes no state in which it applies.
    pub(crate) fn only_confirms(self, state: State) -> bool {
        match self {
            Self::Read(value) => value == state,
            Self::Mismatch(value) => value != state,
            Self::CompareAndSet(from, to) => from == state && to == state,
            Self::Write(_) | Self::Append(_) => false,
        }
    }
}

/// The values that the operations look for, sorted.
pub(crate) struct Model<'a>(pub(crate) Vec<&'a Value>);

impl<'a> Model<'a> {
    pub(crate) fn new(operations: &'a [Operation]) -> Self {
        let observed = operations.iter().filter_map(|it| match &it.action {
            Action::Mismatch(value) => Some(value),
            other => other.requires(),
        });
        let mut values = Vec::from_iter(observed.chain([&Value::Nil]));
        values.sort_unstable();
        values.dedup();
        Self(values)
    }

    pub(crate) fn state(&self, value: &Value) -> State {
        let index = self.0.partition_point(|it| *it < value);
        let missing = match (self.0.get(index), value) {
            (Some(Value::Text(whole)), Value::Text(start)) if whole.starts_with(&**start) => whole.len() - start.len(),
            (Some(found), _) if *found == value => 0,
            _ => return State::UNOBSERVED,
        };
        State {
            index: index as u32,
            missing: missing as u32,
        }
    }

    pub(crate) fn step(&self, action: &'a Action) -> Step<'a> {
        match action {
            Action::Read(value) => Step::Read(self.state(value)),
            Action::Write(value) => Step::Write(self.state(value)),
            Action::CompareAndSet(from, to) => Step::CompareAndSet(self.state(from), self.state(to)),
            Action::Mismatch(value) => Step::Mismatch(self.state(value)),
            Action::Append(text) => Step::Append(text),
        }
    }

    /// Returns the state after `step`, or `None` if its result is impossible in `state`.
    pub(crate) fn apply(&self, state: State, step: Step<'_>) -> Option<State> {
        let holds = |value| state == value || state == State::ANY;
        match step {
            Step::Read(value) => holds(value).then_some(value),
            Step::Mismatch(value) => (state != value).then_some(state),
            Step::CompareAndSet(from, to) => holds(from).then_some(to),
            Step::Write(value) => Some(value),
            Step::Append(end) => Some(match self.0.get(state.index as usize) {
                None => state,
                Some(Value::Nil) => self.state(&Value::Text(end.into())),
                Some(Value::Text(whole)) => {
                    let start = &whole[..whole.len() - state.missing as usize];
                    self.state(&Value::Text([start, end].concat().into()))
                }
                Some(_) => State::UNOBSERVED,
            }),
        }
    }
}
