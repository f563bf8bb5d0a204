//! Searches for a linearization of one key, with a cache of visited configurations (Lowe, Testing for Linearizability,
//! 2017). These rules keep the search small, and lose no linearization:
//!
//! - A read takes effect as soon as it can.
//! - Of equal operations, the one that returns first goes first.
//! - A value that only one operation stores is not replaced while another still needs it.
//! - An operation with an unknown outcome takes effect only when a completed one may need it.
//! - A configuration is dropped if an equal one has used only a subset of its unknown operations.

use std::{
    collections::{BTreeMap, BinaryHeap},
    fmt,
    rc::Rc,
    time::{Duration, Instant},
};

use rustc_hash::FxHashMap;

use crate::{
    model::{Model, State, Step},
    operation::{Operation, Value},
};

/// The search goes back this many operations for another order before it spends an unknown one, which it may need later.
const UNKNOWN_COST: i64 = 4;
/// The memory of a visited configuration without its lists, including the spare capacity of growing tables.
const CONFIGURATION_BYTES: usize = 320;
/// Moves between two looks at the clock.
const CLOCK_INTERVAL: u64 = 256;

/// The limit that ended a search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exhausted {
    /// The deadline.
    Time,
    /// The memory bound.
    Memory,
}

impl fmt::Display for Exhausted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == Self::Time { "time" } else { "memory" })
    }
}

#[derive(Clone, Copy)]
pub(crate) struct Budget {
    pub(crate) began: Instant,
    pub(crate) time: Duration,
    pub(crate) bytes: usize,
}

impl Budget {
    #[expect(
        clippy::disallowed_methods,
        reason = "it bounds real work, also after a simulated run"
    )]
    pub(crate) fn new(time: Duration, bytes: usize) -> Self {
        Self {
            began: Instant::now(),
            time,
            bytes,
        }
    }

    pub(crate) fn is_over(&self) -> bool {
        self.began.elapsed() >= self.time
    }
}

/// Without `initial`, the key may hold anything at first.
pub(crate) fn is_linearizable(
    operations: &[Operation],
    initial: Option<&Value>,
    budget: Budget,
) -> Result<bool, Exhausted> {
    let problem = Problem::new(operations, initial);
    // Most violations remain even if unknown operations can take effect repeatedly, and that search is far smaller.
    if !problem.unknown.is_empty() && problem.search(false, budget) == Ok(false) {
        return Ok(false);
    }
    problem.search(true, budget)
}

struct Completed<'a> {
    call: u64,
    done: u64,
    step: Step<'a>,
}

/// What the history does with one state.
#[derive(Clone, Copy, Default)]
struct Usage {
    producers: u32,
    /// The number of completed operations up to the last one that requires it.
    required_until: u32,
    enables_unknown: bool,
}

struct Problem<'a> {
    model: Model<'a>,
    initial: State,
    /// Sorted by call.
    completed: Vec<Completed<'a>>,
    /// Equal operations with unknown outcomes, and their sorted calls.
    unknown: Vec<(Step<'a>, Vec<u64>)>,
    usage: FxHashMap<State, Usage>,
    has_appends: bool,
}

/// A prefix of a linearization, reduced to what decides its future.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Configuration {
    state: State,
    /// How many of the completed operations have been called.
    called: u32,
    /// Those of them that have yet to take effect, sorted by return. Any of them can be next.
    pending: Rc<[u32]>,
    /// Whether an unknown operation has just taken effect, and nothing has observed that.
    is_speculative: bool,
}

struct Node {
    configuration: Configuration,
    /// The unknown operations that have taken effect, as sorted indexes of [`Problem::unknown`].
    used: Rc<[u32]>,
    /// The previous node with the same configuration.
    sibling: Option<u32>,
    /// The next move to try: an index into the pending operations, followed by the unknown ones.
    cursor: usize,
}

impl<'a> Problem<'a> {
    fn new(operations: &'a [Operation], initial: Option<&Value>) -> Self {
        let model = Model::new(operations);
        let initial = initial.map_or(State::ANY, |it| model.state(it));
        let (mut completed, mut unknown) = (Vec::new(), BTreeMap::<_, Vec<u64>>::new());
        let (mut usage, mut has_appends) = (FxHashMap::<State, Usage>::default(), false);
        usage.entry(initial).or_default().producers = 1;
        let mut sorted = Vec::from_iter(
            operations
                .iter()
                .filter(|it| it.done.is_some() || !it.action.is_read_only()),
        );
        sorted.sort_by_key(|it| it.call);
        for &Operation {
            call, done, ref action, ..
        } in sorted
        {
            let step = model.step(action);
            match done {
                Some(done) => completed.push(Completed {
                    call,
                    done: done.max(call),
                    step,
                }),
                None => unknown.entry(step).or_default().push(call),
            }
            has_appends |= matches!(step, Step::Append(_));
            if let Step::Write(state) | Step::CompareAndSet(_, state) = step {
                usage.entry(state).or_default().producers += 1;
            }
            match step.requires().map(|state| usage.entry(state).or_default()) {
                Some(usage) if done.is_some() => usage.required_until = completed.len() as u32,
                Some(usage) => usage.enables_unknown = true,
                None => {}
            }
        }
        Self {
            model,
            initial,
            completed,
            unknown: Vec::from_iter(unknown),
            usage,
            has_appends,
        }
    }

    /// Unless it `is_exact`, an unknown operation can take effect any number of times.
    fn search(&self, is_exact: bool, budget: Budget) -> Result<bool, Exhausted> {
        let (mut nodes, mut visited) = (Vec::<Node>::new(), FxHashMap::<Configuration, u32>::default());
        let (mut queue, mut bytes, mut moves) = (BinaryHeap::new(), 0, 0_u64);
        let mut next = Some((self.settle(self.initial, 0, Vec::new()), Rc::<[u32]>::from([])));
        loop {
            if let Some((configuration, used)) = next.take() {
                if configuration.pending.is_empty() {
                    return Ok(true);
                }
                let sibling = visited.get(&configuration).copied();
                let mut equal = std::iter::successors(sibling, |it| nodes[*it as usize].sibling);
                if !equal.any(|it| is_subset(&nodes[it as usize].used, &used)) {
                    let own = if Rc::strong_count(&used) == 1 { used.len() } else { 0 };
                    bytes += CONFIGURATION_BYTES + size_of::<u32>() * (configuration.pending.len() + own);
                    visited.insert(configuration.clone(), nodes.len() as u32);
                    let node = Node {
                        configuration,
                        used,
                        sibling,
                        cursor: 0,
                    };
                    queue.push((node.priority(), nodes.len()));
                    nodes.push(node);
                }
            }
            let Some((_, index)) = queue.pop() else {
                return Ok(false);
            };
            if bytes > budget.bytes {
                return Err(Exhausted::Memory);
            } else if moves.is_multiple_of(CLOCK_INTERVAL) && budget.is_over() {
                return Err(Exhausted::Time);
            }
            moves += 1;
            let node = &mut nodes[index];
            next = self.next_move(node, is_exact);
            if node.cursor < node.configuration.pending.len() + self.unknown.len() {
                queue.push((node.priority(), index));
            }
        }
    }

    /// Advances the node's cursor past its next possible move, but not from completed to unknown operations.
    fn next_move(&self, node: &mut Node, is_exact: bool) -> Option<(Configuration, Rc<[u32]>)> {
        let (from, count) = (&node.configuration, node.configuration.pending.len());
        if node.cursor < count {
            return (node.cursor..count).find_map(|place| {
                node.cursor += 1;
                Some((self.after_completed(from, place)?, Rc::clone(&node.used)))
            });
        }
        let first = std::mem::replace(&mut node.cursor, count + self.unknown.len()) - count;
        let may_need_one = |step| matches!(step, Step::Append(_)) || self.model.apply(from.state, step).is_none();
        if !self.steps(&from.pending).any(may_need_one) || self.must_keep_state(from, None) {
            return None;
        }
        let deadline = self.completed[from.pending[0] as usize].done;
        (first..self.unknown.len()).find_map(|kind| {
            let (step, calls) = &self.unknown[kind];
            let (before, rest) = node
                .used
                .split_at(node.used.partition_point(|it| (*it as usize) < kind));
            calls
                .get(rest.partition_point(|it| *it as usize == kind))
                .filter(|call| **call <= deadline)?;
            let next = self.after_unknown(from, *step)?;
            node.cursor = count + kind + 1;
            Some((
                next,
                if is_exact {
                    [before, &[kind as u32], rest].concat().into()
                } else {
                    Rc::clone(&node.used)
                },
            ))
        })
    }

    fn steps(&self, operations: &[u32]) -> impl Iterator<Item = Step<'a>> {
        operations.iter().map(|it| self.completed[*it as usize].step)
    }

    /// Like [`Model::apply`], but refuses to overwrite an unknown operation, which could as well not have taken effect.
    fn apply(&self, from: &Configuration, step: Step<'_>) -> Option<State> {
        self.model
            .apply(from.state, step)
            .filter(|_| !(from.is_speculative && matches!(step, Step::Write(_))))
    }

    fn after_completed(&self, from: &Configuration, place: usize) -> Option<Configuration> {
        let step = self.completed[from.pending[place] as usize].step;
        let state = self.apply(from, step)?;
        if self.steps(&from.pending[..place]).any(|it| it == step) || self.must_keep_state(from, Some(place)) {
            return None;
        }
        Some(self.settle(
            state,
            from.called,
            [&from.pending[..place], &from.pending[place + 1..]].concat(),
        ))
    }

    fn after_unknown(&self, from: &Configuration, step: Step<'_>) -> Option<Configuration> {
        let state = self.apply(from, step).filter(|it| *it != from.state)?;
        let is_confirmed = self.steps(&from.pending).any(|it| it.only_confirms(state));
        let is_useful = is_confirmed
            || self.has_appends
            || self.usage[&state].enables_unknown
            || self.steps(&from.pending).any(|it| it.requires() == Some(state));
        is_useful.then(|| Configuration {
            is_speculative: !is_confirmed,
            ..self.settle(state, from.called, from.pending.to_vec())
        })
    }

    /// Returns whether the state cannot come back, and an operation other than the pending one at `except` needs it.
    fn must_keep_state(&self, at: &Configuration, except: Option<usize>) -> bool {
        let is_unique = |it: &&Usage| it.producers == 1 && !self.has_appends && self.initial != State::ANY;
        let needs_it = |(place, step): (_, Step<'_>)| Some(place) != except && step.requires() == Some(at.state);
        let usage = self.usage.get(&at.state).filter(is_unique);
        usage.is_some_and(|it| it.required_until > at.called || self.steps(&at.pending).enumerate().any(needs_it))
    }

    /// Adds the operations that are called before any pending one returns, and lets the reads of `state` take effect.
    fn settle(&self, state: State, mut called: u32, mut pending: Vec<u32>) -> Configuration {
        let get = |index: &u32| &self.completed[*index as usize];
        pending.retain(|it| !get(it).step.only_confirms(state));
        while let Some(next) = self.completed.get(called as usize)
            && pending.first().is_none_or(|first| next.call <= get(first).done)
        {
            if !next.step.only_confirms(state) {
                pending.insert(pending.partition_point(|it| get(it).done <= next.done), called);
            }
            called += 1;
        }
        Configuration {
            state,
            called,
            pending: pending.into(),
            is_speculative: false,
        }
    }
}

impl Node {
    fn priority(&self) -> i64 {
        let Configuration { called, pending, .. } = &self.configuration;
        let unknown = self.used.len() as i64 + i64::from(self.cursor >= pending.len());
        i64::from(*called) - pending.len() as i64 - UNKNOWN_COST * unknown
    }
}

/// Compares two sorted multisets.
fn is_subset(part: &[u32], whole: &[u32]) -> bool {
    let mut rest = whole.iter();
    std::ptr::eq(part, whole) || part.iter().all(|wanted| rest.find(|it| *it >= wanted) == Some(wanted))
}
