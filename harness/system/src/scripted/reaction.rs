//! Simulates and records how an outage affects the target's roles, sessions and deliveries.
//!
//! Nodes are polled at intervals like those of a real system, and unchanged status is recorded only periodically.
//! Session and delivery events are recorded when they occur, or later if the harness stalls.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use firedrill_core::{
    base::{Nanos, RunClock},
    history::{Delivered, Event, GroupStatus, NodeStatus, Observed, Recorder, SessionChange, SessionEvent},
};
use firedrill_workload::{client::Put, payload};

use super::{
    SHARD,
    script::{ReactionWindow, Script},
};

/// The target's nodes; the first is the initial leader.
const NODES: [&str; 3] = ["n1", "n2", "n3"];
/// Interval between status polls of a node, as in a real run.
pub const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// Latency of a status request and of its response.
const REQUEST_LATENCY: Duration = Duration::from_millis(1);
const RESPONSE_LATENCY: Duration = Duration::from_millis(2);
/// Interval for recording an unchanged status, as in a real run.
const RECORD_INTERVAL: Duration = Duration::from_millis(200);
/// The single-device account that receives every item.
pub(super) const LISTENER: u64 = 9_000;
const LISTENER_SESSION: u64 = 5_000;
/// Time from acceptance to delivery while healthy.
const DELIVERY_LATENCY: Duration = Duration::from_millis(3);
/// Sessions lost in an outage. With the listener's, which survives, 99% are back when all but one have reconnected.
const SESSIONS: u64 = 100;
/// How long after all the others the last session reconnects.
const LAST_SESSION_DELAY: Duration = Duration::from_millis(250);

/// Returns when an item accepted at `at` is delivered.
fn delivered_at(reactions: &[ReactionWindow], at: Nanos) -> Nanos {
    let held = reactions.iter().find(|it| {
        let delivered = it.after_end(it.reaction.shown_ms);
        at >= it.from && at < delivered
    });
    held.map_or(at.plus(DELIVERY_LATENCY), |it| it.after_end(it.reaction.shown_ms))
}

/// Returns the status of node `node` at `at`, or `None` while it does not respond.
fn status(reactions: &[ReactionWindow], node: usize, at: Nanos) -> Option<NodeStatus> {
    let (mut term, mut leader, mut leads) = (1, 0, true);
    let mut applied = at;
    for it in reactions.iter().filter(|it| it.from <= at) {
        if node == leader {
            if at < it.to {
                return None;
            }
            if at < it.after_end(it.reaction.caught_up_ms) {
                applied = it.from;
            }
        }
        term += u64::from(at >= it.after_start(it.reaction.detected_ms));
        leads = at >= it.after_start(it.reaction.led_ms);
        if leads {
            leader = (leader + 1) % NODES.len();
        }
    }
    // One entry is committed per millisecond.
    let index = applied.0 / 1_000_000;
    Some(NodeStatus {
        groups: vec![GroupStatus {
            group: SHARD.to_owned(),
            leader: leads && node == leader,
            term,
            commit: index,
            applied: index,
            digest: 0,
            in_sync: None,
            term_inferred: false,
        }],
        ..NodeStatus::default()
    })
}

/// Records role, session and delivery events.
#[derive(Debug)]
pub(super) struct ReactionRecorder {
    pub(super) system: String,
    pub(super) recorder: Recorder,
    pub(super) clock: RunClock,
    sequence: AtomicU64,
}

impl ReactionRecorder {
    pub(super) const fn new(system: String, recorder: Recorder, clock: RunClock) -> Self {
        Self {
            system,
            recorder,
            clock,
            sequence: AtomicU64::new(0),
        }
    }

    /// Waits until `put` is due for delivery, and records its delivery to the listener.
    pub(super) async fn deliver(&self, script: &Script, put: Put, position: u64) {
        let at = delivered_at(&script.reactions(), self.clock.now());
        self.clock.sleep_until(at).await;
        self.recorder.record(Event::Delivered(Delivered {
            at: self.clock.now(),
            system: self.system.clone(),
            session: LISTENER_SESSION,
            user: LISTENER,
            device: 0,
            connection: 1,
            incarnation: 1,
            sequence: self.sequence.fetch_add(1, Ordering::Relaxed) + 1,
            log: put.log,
            position,
            author: 0,
            item: Some(put.item),
            hash: payload::hash(&put.body),
            repeated_on_wire: false,
        }));
    }

    /// Opens all sessions, then drops and reconnects them as scripted.
    pub(super) async fn sessions(&self, script: &Script) {
        self.session(LISTENER_SESSION, LISTENER, connected());
        for session in 0..SESSIONS {
            self.session(session + 1 + LISTENER_SESSION, session + 1 + LISTENER, connected());
        }
        for it in script.reactions() {
            self.clock.sleep_until(it.from).await;
            for session in 1..=SESSIONS {
                let lost = SessionChange::Lost {
                    reason: "scripted".to_owned(),
                };
                self.session(session + LISTENER_SESSION, session + LISTENER, lost);
            }
            let back = Duration::from_millis(it.reaction.sessions_back_ms);
            for session in 1..=SESSIONS {
                let after = if session == SESSIONS {
                    back + LAST_SESSION_DELAY
                } else {
                    back.mul_f64(share(session, SESSIONS - 1))
                };
                self.clock.sleep_until(it.to.plus(after)).await;
                self.session(session + LISTENER_SESSION, session + LISTENER, connected());
            }
        }
    }

    fn session(&self, session: u64, user: u64, change: SessionChange) {
        self.recorder.record(Event::Session(SessionEvent {
            at: self.clock.now(),
            system: self.system.clone(),
            session,
            user,
            device: 0,
            change,
        }));
    }

    /// Polls every node's status until cancelled.
    pub(super) async fn roles(&self, script: &Script) {
        let reactions = script.reactions();
        tokio::join!(
            self.poll(&reactions, 0),
            self.poll(&reactions, 1),
            self.poll(&reactions, 2)
        );
    }

    async fn poll(&self, reactions: &[ReactionWindow], node: usize) {
        let mut written: Option<(Nanos, Option<NodeStatus>)> = None;
        loop {
            let poll = self.clock.now();
            self.clock.sleep(REQUEST_LATENCY).await;
            let reported = status(reactions, node, self.clock.now());
            self.clock.sleep(RESPONSE_LATENCY).await;
            let at = self.clock.now();
            let should_record = written
                .as_ref()
                .is_none_or(|(last, before)| at.since(*last) >= RECORD_INTERVAL || role(before) != role(&reported));
            if should_record {
                written = Some((at, reported.clone()));
                self.recorder.record(Event::Observed(Observed {
                    at,
                    requested: Some(poll),
                    system: self.system.clone(),
                    node: NODES[node].to_owned(),
                    status: reported.map(Into::into),
                }));
            }
            self.clock.sleep(POLL_INTERVAL).await;
        }
    }
}

const fn connected() -> SessionChange {
    SessionChange::Connected {
        connection: 1,
        after: 0,
    }
}

fn role(status: &Option<NodeStatus>) -> Option<(bool, u64)> {
    let group = status.as_ref()?.groups.first()?;
    Some((group.leader, group.term))
}

#[expect(clippy::cast_precision_loss, reason = "at most a hundred")]
fn share(part: u64, whole: u64) -> f64 {
    part as f64 / whole as f64
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ScriptedReaction;

    fn one() -> Vec<ReactionWindow> {
        vec![ReactionWindow {
            from: Nanos::from_millis(1000),
            to: Nanos::from_millis(2000),
            reaction: ScriptedReaction {
                detected_ms: 100,
                led_ms: 300,
                sessions_back_ms: 50,
                shown_ms: 400,
                caught_up_ms: 600,
            },
        }]
    }

    /// Returns the node's leader flag, term and applied index.
    fn state_at(node: usize, ms: u64) -> Option<(bool, u64, u64)> {
        let reported = status(&one(), node, Nanos::from_millis(ms))?;
        let group = &reported.groups[0];
        Some((group.leader, group.term, group.applied))
    }

    #[test]
    fn roles_change_at_exactly_the_scripted_instants() {
        assert_eq!(state_at(0, 999), Some((true, 1, 999)));
        assert_eq!(state_at(0, 1000), None, "the leader stops responding");
        assert_eq!(state_at(1, 1099), Some((false, 1, 1099)));
        assert_eq!(state_at(1, 1100), Some((false, 2, 1100)), "a new term");
        assert_eq!(state_at(1, 1299), Some((false, 2, 1299)));
        assert_eq!(state_at(1, 1300), Some((true, 2, 1300)), "a new leader");
        assert_eq!(state_at(2, 1300), Some((false, 2, 1300)));
        assert_eq!(state_at(0, 1999), None);
        assert_eq!(state_at(0, 2000), Some((false, 2, 1000)), "back, and behind");
        assert_eq!(state_at(0, 2599), Some((false, 2, 1000)));
        assert_eq!(state_at(0, 2600), Some((false, 2, 2600)), "caught up");
    }

    #[test]
    fn items_accepted_in_outage_are_delivered_together() {
        let delivered = |ms| delivered_at(&one(), Nanos::from_millis(ms)).as_millis_f64();
        assert!((delivered(999) - 1002.0).abs() < 1e-9);
        for held in [1000, 1500, 2399] {
            assert!((delivered(held) - 2400.0).abs() < 1e-9, "{held}");
        }
        assert!((delivered(2400) - 2403.0).abs() < 1e-9);
    }
}
