//! Records the TCP connections that the nodes of one system open to those of another, and the ones that are refused.

use std::sync::{Mutex, OnceLock};

use firedrill_core::{
    base::{Nanos, lock},
    history::{Connections, Event, Recorder},
    target::split_qualified,
};

use crate::coalesce::{Burst, Coalescer};

/// The qualified names of the node that connects and of the node that answers, and whether the connection is refused.
type Key = (String, String, bool);

/// Records nothing until it has a recorder.
#[derive(Default)]
pub(crate) struct ConnectionLog {
    recorder: OnceLock<Recorder>,
    connections: Mutex<Coalescer<Key, Key>>,
}

impl ConnectionLog {
    pub(crate) fn record_to(&self, recorder: &Recorder) {
        self.recorder.get_or_init(|| recorder.clone());
    }

    /// Notes that `to` answered a connection by `from` between `since` and `at`. Ignores a connection within one system.
    pub(crate) fn add(&self, from: &str, to: &str, refused: bool, (since, at): (Nanos, Nanos)) {
        let systems = split_qualified(from).zip(split_qualified(to));
        if systems.is_some_and(|(from, to)| from.1 != to.1) {
            let key = (from.to_owned(), to.to_owned(), refused);
            lock(&self.connections).add(key.clone(), Burst::single(since, at, key), &mut |it| self.record(&it));
        }
    }

    /// Records the connections that have only been counted so far.
    pub(crate) fn finish(&self) {
        lock(&self.connections).finish(&mut |it| self.record(&it));
    }

    fn record(&self, burst: &Burst<Key>) {
        let (from, to, refused) = &burst.value;
        if let (Some(recorder), Some(from), Some(to)) =
            (self.recorder.get(), split_qualified(from), split_qualified(to))
        {
            recorder.record(Event::custom(Connections {
                at: burst.at,
                since: burst.since,
                count: burst.count,
                system: from.1.to_owned(),
                node: from.0.to_owned(),
                to_system: to.1.to_owned(),
                to_node: to.0.to_owned(),
                refused: *refused,
            }));
        }
    }
}
