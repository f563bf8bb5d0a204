//! Divides a run into episodes. A fault excuses the losses of its targets until its episode ends.
//!
//! For example, the leader is killed at 5 s and restarted at 10 s, and the last operation is lost at 11 s. With
//! `settle.stable_for: 3s`, a client fault at 20 s certainly begins a new episode, and one at 12 s possibly does.

use std::time::Duration;

use firedrill_core::{
    base::Nanos,
    history::{FaultOutcome, FaultScope, History, SystemView},
};

use super::{NEVER, requested_at, work};

/// After this long without a fault or a loss, the system has possibly recovered.
const BRIEF_CALM: Duration = Duration::from_millis(500);

/// When the episodes begin, in ascending order. The first one begins with the steady state.
pub(super) struct Episodes {
    /// Before each of these, no fault was active and nothing was lost for `settle.stable_for`.
    pub(super) certain: Vec<Nanos>,
    /// The certain ones, and those after a [`BRIEF_CALM`].
    pub(super) possible: Vec<Nanos>,
}

impl Episodes {
    pub(super) fn find(history: &History, system: &SystemView, steady: Nanos) -> Self {
        let mut faults = Vec::from_iter(history.faults.iter().filter(|it| it.outcome != FaultOutcome::Skipped));
        faults.sort_by_key(|it| requested_at(it));
        let (mut certain, mut possible) = (Vec::new(), Vec::new());
        let (mut last_end, mut last_end_on_nodes) = (None::<Nanos>, None::<Nanos>);
        for fault in faults.into_iter().filter(|it| requested_at(it) < history.load_end()) {
            let (at, ended) = (requested_at(fault), Some(fault.ended().unwrap_or(NEVER)));
            let is_after = |end: Nanos, calm: Duration| end < at && at.since(end) >= calm;
            let is_on_clients = matches!(fault.effects.scope, FaultScope::Sessions | FaultScope::Clients(_));
            // A node may still be catching up although nothing is lost, so the next node's fault can take the majority.
            let are_nodes_back =
                is_on_clients || last_end_on_nodes.is_none_or(|end| is_after(end, history.stable_for()));
            if last_end.is_some_and(|end| is_after(end, history.stable_for())) {
                certain.push(at);
            }
            if last_end.is_some_and(|end| is_after(end, BRIEF_CALM)) && are_nodes_back {
                possible.push(at);
            }
            last_end = last_end.max(ended);
            last_end_on_nodes = last_end_on_nodes.max(ended.filter(|_| !is_on_clients));
        }
        if let Some(&last) = certain.last().max(possible.last()) {
            let work = work::all(history, system, steady..last, !system.sessions.is_empty());
            for lost in work.filter(|it| it.is_lost) {
                certain.retain(|start| !(lost.decided..lost.ended.plus(history.stable_for())).contains(start));
                let stuck_since = lost.decided.min(lost.intended.plus(BRIEF_CALM));
                possible.retain(|start| !(stuck_since..lost.ended.plus(BRIEF_CALM)).contains(start));
            }
        }
        certain.retain(|start| *start > steady);
        certain.insert(0, steady);
        possible.retain(|start| *start > steady);
        possible.extend(&certain);
        possible.sort_unstable();
        possible.dedup();
        Self { certain, possible }
    }

    /// Returns the latest possible start of an episode that is not after `at`.
    pub(super) fn possible_start_before(&self, at: Nanos) -> Nanos {
        let earlier = self.possible.iter().copied().take_while(|start| *start <= at);
        earlier.last().unwrap_or_default()
    }
}
