//! Decides when each test starts. The host has a fixed number of shares, and a test holds some while it runs.
//!
//! The next test to start is the first in the queue whose shares are free. For example, with two free shares, a test
//! that needs four keeps its place, and the next two that need one each start before it.

use std::sync::{Condvar, Mutex};

use firedrill::base::lock;

pub(crate) struct Queue {
    state: Mutex<State>,
    changed: Condvar,
}

struct State {
    free: u32,
    /// The name and the shares of each test that has not started.
    waiting: Vec<(String, u32)>,
}

impl Queue {
    pub(crate) fn new(shares: u32) -> Self {
        Self {
            state: Mutex::new(State {
                free: shares,
                waiting: Vec::new(),
            }),
            changed: Condvar::new(),
        }
    }

    /// Adds a test at the end. [`Self::run`] must follow, or later tests would wait forever.
    pub(crate) fn push(&self, name: &str, shares: u32) {
        lock(&self.state).waiting.push((name.to_owned(), shares));
    }

    /// Adds a test at the front. A retry must not wait for a test that has no thread yet, as with `--test-threads 1`.
    pub(crate) fn push_front(&self, name: &str, shares: u32) {
        lock(&self.state).waiting.insert(0, (name.to_owned(), shares));
    }

    /// Waits until the test `name` is next, and holds its shares while `body` runs.
    pub(crate) fn run<T>(&self, name: &str, body: impl FnOnce() -> T) -> T {
        let own_turn = |state: &State| {
            let next = state.waiting.iter().position(|(_, shares)| *shares <= state.free);
            next.filter(|next| state.waiting[*next].0 == name)
        };
        let waited = self.changed.wait_while(lock(&self.state), |it| own_turn(it).is_none());
        let mut state = waited.unwrap();
        let place = own_turn(&state).unwrap();
        let (_, shares) = state.waiting.remove(place);
        state.free -= shares;
        drop(state);
        self.changed.notify_all();
        let result = body();
        lock(&self.state).free += shares;
        self.changed.notify_all();
        result
    }
}
