//! One node's state across its containers and pods.

use std::{net::IpAddr, time::Duration};

use firedrill_backend::NodeSpec;
use firedrill_core::{
    base::{Nanos, RunClock},
    history::ProcessChange,
};
use tokio::sync::watch;

use super::Events;
use crate::pod::Pod;

/// A container that an agent has seen running.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Container {
    pub(super) id: String,
    pub(super) pod_name: String,
    pub(super) pod_uid: String,
    pub(super) host: String,
    pub(super) pid: u32,
    /// The number of its predecessors in the same pod.
    pub(super) restarts: u64,
    pub(super) started: Nanos,
}

impl Container {
    /// Returns its host and its pod's UID, which address an agent's command.
    pub(super) fn place(&self) -> (&str, &str) {
        (&self.host, &self.pod_uid)
    }

    /// Returns the number of containers between `previous` and this one, which ended before they were seen running.
    pub(super) fn missed_since(&self, previous: Option<&Self>) -> u64 {
        match previous {
            Some(previous) if previous.pod_uid == self.pod_uid => self.restarts.saturating_sub(previous.restarts + 1),
            // An attached container's earlier restarts are not part of the run.
            None if self.started == Nanos(0) => 0,
            _ => self.restarts,
        }
    }
}

/// The first exit since a node was last ready.
#[derive(Clone, Debug)]
pub(super) struct Exit {
    pub(super) at: Nanos,
    pub(super) pod_uid: String,
}

#[derive(Debug, Default)]
pub(super) struct State {
    /// Set by the node's first start.
    pub(super) spec: Option<NodeSpec>,
    pub(super) pod: Option<Pod>,
    /// The addresses of its latest pod.
    pub(super) ips: Vec<IpAddr>,
    /// When its latest pod got those.
    pub(super) ips_since: Nanos,
    /// The addresses of the Services that lead to this node alone.
    pub(super) service_ips: Vec<IpAddr>,
    pub(super) container: Option<Container>,
    /// The id of the latest container that ended. The pod's status may still list it as running.
    pub(super) ended_id: String,
    pub(super) exit: Option<Exit>,
    /// When `container` passed the readiness check.
    pub(super) ready: Option<Nanos>,
    /// Why the last readiness check failed.
    pub(super) not_ready: String,
    /// Why no agent has confirmed the container that the pod reports.
    pub(super) unconfirmed: Option<String>,
    /// Whether the run has asked for the next exit.
    pub(super) is_ending: bool,
    /// Whether the run has ended it and has not yet asked for its start.
    pub(super) awaits_start: bool,
    /// Whether the run keeps it down, and when it last stopped doing so.
    pub(super) is_held: bool,
    pub(super) released: Nanos,
    pub(super) is_frozen: bool,
}

pub(super) struct Node {
    pub(super) name: String,
    pub(super) state: watch::Sender<State>,
}

impl Node {
    pub(super) fn read<T>(&self, read: impl FnOnce(&State) -> T) -> T {
        read(&self.state.borrow())
    }

    /// Waits until `find` returns a value.
    pub(super) async fn wait<T>(&self, find: impl Fn(&State) -> Option<T>) -> T {
        let mut changes = self.state.subscribe();
        loop {
            if let Some(found) = find(&changes.borrow_and_update()) {
                return found;
            }
            // `self` holds the sender, so this cannot fail.
            let _ = changes.changed().await;
        }
    }

    /// Like [`Node::wait`], but returns `None` at `deadline`.
    pub(super) async fn wait_until<T>(
        &self,
        (clock, deadline): (RunClock, Nanos),
        find: impl Fn(&State) -> Option<T>,
    ) -> Option<T> {
        let left = deadline.since(clock.now()).max(Duration::from_millis(1));
        tokio::time::timeout(left, self.wait(find)).await.ok()
    }

    /// Describes why the node is not ready.
    pub(super) fn trouble(&self) -> String {
        self.read(|state| match &state.pod {
            Some(pod) if state.container.is_some() && state.ready.is_none() => {
                format!(
                    "pod {} runs, but fails the readiness check: {}",
                    pod.name(),
                    state.not_ready
                )
            }
            Some(pod) => state.unconfirmed.clone().unwrap_or_else(|| pod.trouble()),
            None => "it has no pod".to_owned(),
        })
    }

    /// Records the end of `container`, unless that is already known. `is_update` is whether the run is having pods
    /// replaced.
    pub(super) fn ended(&self, container: &Container, how: String, is_update: bool, events: &Events) {
        self.state.send_if_modified(|state| {
            if state.container.take_if(|it| it.id == container.id).is_none() {
                return false;
            }
            let own = state.pod.as_ref().filter(|pod| pod.uid() == container.pod_uid);
            let was_deleted = own.is_none_or(Pod::is_terminating);
            let (node, pod) = (&self.name, &container.pod_name);
            if state.is_ending || (was_deleted && is_update) {
                // As requested.
            } else if was_deleted {
                events.inconclusive(format!("something other than this run removed pod {pod} of {node}"));
            } else if state.is_frozen {
                events.inconclusive(format!(
                    "the freeze of {node} became a restart ({how}), probably by its liveness probe; shorten the freeze"
                ));
            }
            let asked_for = state.is_ending || was_deleted || state.is_frozen;
            events.process(node, container.pid, ProcessChange::Ended { how, asked_for });
            state.exit.get_or_insert(Exit {
                at: events.clock.now(),
                pod_uid: container.pod_uid.clone(),
            });
            (state.is_ending, state.is_frozen, state.ready) = (false, false, None);
            state.ended_id.clone_from(&container.id);
            true
        });
    }
}

#[cfg(test)]
mod tests {
    use firedrill_core::history::{Header, Recorder};
    use serde_json::json;

    use super::*;

    fn container(pod_uid: &str, restarts: u64) -> Container {
        Container {
            id: "c".to_owned(),
            pod_name: "db-0".to_owned(),
            pod_uid: pod_uid.to_owned(),
            host: String::new(),
            pid: 7,
            restarts,
            started: Nanos(0),
        }
    }

    #[test]
    fn restart_count_reveals_crashes_between_two_status_updates() {
        let previous = container("a", 4);
        assert_eq!(previous.missed_since(None), 0);
        for (pod_uid, restarts, missed) in [("a", 5, 0), ("a", 7, 2), ("b", 0, 0), ("b", 1, 1)] {
            assert_eq!(container(pod_uid, restarts).missed_since(Some(&previous)), missed);
        }
    }

    /// Ends a container. Returns whether the exit is blamed on the system, and whether the run is inconclusive.
    fn end(is_update: bool, change: fn(&mut State)) -> (bool, bool) {
        let (events, recorder) = (
            Events::new(String::new(), RunClock::start()),
            Recorder::in_memory(Header::default()),
        );
        events.recorder.get_or_init(|| recorder.clone());
        let mut processes = events.processes.subscribe();
        let container = container("a", 0);
        let mut state = State {
            pod: Some(Pod(json!({ "metadata": { "uid": "a" } }))),
            container: Some(container.clone()),
            ..State::default()
        };
        change(&mut state);
        let (name, state) = ("n1".to_owned(), watch::Sender::new(state));
        let node = Node { name, state };
        // Both the agent and the pod's status report an exit.
        (0..2).for_each(|_| node.ended(&container, String::new(), is_update, &events));
        let ProcessChange::Ended { asked_for, .. } = processes.try_recv().unwrap().change else {
            unreachable!()
        };
        assert!(processes.is_empty());
        (!asked_for, !recorder.is_empty())
    }

    #[test]
    fn only_an_unrequested_crash_is_blamed_on_the_system() {
        assert_eq!(end(false, |_| {}), (true, false));
        assert_eq!(end(true, |_| {}), (true, false), "a crash during an update");
        assert_eq!(end(false, |it| it.is_ending = true), (false, false));
        assert_eq!(end(true, |it| it.pod = None), (false, false));
        assert_eq!(
            end(false, |it| it.pod = None),
            (false, true),
            "deleted by something else"
        );
        assert_eq!(
            end(false, |it| it.is_frozen = true),
            (false, true),
            "killed by a liveness probe"
        );
    }
}
