//! Decides when each test starts. The host has a fixed [`Capacity`], and a test holds a part of it while it runs.
//!
//! The next test to start is the first in the queue whose part is free. For example, with two free shares, a test
//! that needs four keeps its place, and the next two that need one each start before it.

use std::sync::{Condvar, Mutex};

use firedrill::base::lock;

/// The two amounts are independent, because untimed tests use only the processor time that real-time tests leave.
#[derive(Clone, Copy)]
pub(crate) struct Capacity {
    /// For real-time tests.
    pub(crate) shares: u32,
    /// For untimed tests.
    pub(crate) processors: u32,
}

impl Capacity {
    fn covers(self, other: Self) -> bool {
        self.shares >= other.shares && self.processors >= other.processors
    }
}

pub(crate) struct Queue {
    state: Mutex<State>,
    changed: Condvar,
}

struct State {
    free: Capacity,
    /// The name and the part of each test that has not started.
    waiting: Vec<(String, Capacity)>,
}

impl Queue {
    pub(crate) fn new(host: Capacity) -> Self {
        Self {
            state: Mutex::new(State {
                free: host,
                waiting: Vec::new(),
            }),
            changed: Condvar::new(),
        }
    }

    /// Adds a test at the end. [`Self::run`] must follow, or later tests would wait forever.
    pub(crate) fn push(&self, name: &str, part: Capacity) {
        lock(&self.state).waiting.push((name.to_owned(), part));
    }

    /// Adds a test at the front. A retry must not wait for a test that has no thread yet, as with `--test-threads 1`.
    pub(crate) fn push_front(&self, name: &str, part: Capacity) {
        lock(&self.state).waiting.insert(0, (name.to_owned(), part));
    }

    /// Waits until the test `name` is next, and holds its part while `body` runs.
    pub(crate) fn run<T>(&self, name: &str, body: impl FnOnce() -> T) -> T {
        let own_turn = |state: &State| {
            let next = state.waiting.iter().position(|(_, part)| state.free.covers(*part));
            next.filter(|next| state.waiting[*next].0 == name)
        };
        let waited = self.changed.wait_while(lock(&self.state), |it| own_turn(it).is_none());
        let mut state = waited.unwrap();
        let place = own_turn(&state).unwrap();
        let (_, part) = state.waiting.remove(place);
        state.free.shares -= part.shares;
        state.free.processors -= part.processors;
        drop(state);
        self.changed.notify_all();
        let result = body();
        let mut state = lock(&self.state);
        state.free.shares += part.shares;
        state.free.processors += part.processors;
        drop(state);
        self.changed.notify_all();
        result
    }
}
