//! One session: connects, reconnects with backoff, follows the client faults, and records what arrives.

use std::{
    future::pending,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering},
    },
    time::Duration,
};

use firedrill_core::{
    base::{Nanos, lock},
    history::{Class, Delivered, Event, Outcome, SessionChange, SessionEvent},
};
use rand::seq::IndexedRandom as _;
use rand_chacha::ChaCha8Rng;
use tokio::sync::{Notify, watch};

use super::{ClientFault, ClientFaults, ConnectionEvent, RECONNECT, Shared, markers, population::session_number};
use crate::{back_off, engine::Intent, payload};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const LOGIN_TEST_TIMEOUT_MIN: Duration = Duration::from_secs(2);
/// A connection that lasts this long resets the backoff.
const STABLE_AFTER: Duration = Duration::from_secs(2);
/// How often the monitor of a spare node looks whether it has joined.
const ABSENT_INTERVAL: Duration = Duration::from_millis(100);

/// An open connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Link {
    /// The slot in the upper half, and a count of its attempts in the lower.
    pub(super) connection: u64,
    /// `None` if the client chooses.
    pub(super) node: Option<usize>,
}

/// What other tasks see of a session.
#[derive(Debug, Default)]
pub(super) struct SessionState {
    pub(super) link: watch::Sender<Option<Link>>,
    /// Set while a client fault keeps the user from sending.
    pub(super) is_away: AtomicBool,
    /// Makes a connected session log in again.
    pub(super) log_in_again: Notify,
    /// The latest connection that failed or ended, and why.
    pub(super) ended: watch::Sender<(u64, String)>,
    /// The connections up to this one are closed or paused, so they cannot get an item above this ID.
    silenced: Mutex<(u64, u64)>,
    attempts: AtomicU32,
    received: AtomicU64,
}

impl SessionState {
    pub(super) fn link(&self) -> Option<Link> {
        *self.link.borrow()
    }

    fn next_connection(&self, slot: usize) -> u64 {
        (slot as u64) << 32 | u64::from(self.attempts.fetch_add(1, Ordering::AcqRel) + 1)
    }

    fn end(&self, connection: u64, reason: &str) {
        self.ended.send_if_modified(|latest| {
            let is_later = connection > latest.0;
            if is_later {
                *latest = (connection, reason.to_owned());
            }
            is_later
        });
    }
}

impl Shared {
    /// Closes a connection. A client that goes on receiving would make a client fault look harmless.
    async fn disconnect(&self, connection: u64) {
        self.sessions.disconnect(connection).await;
        *lock(&self.states[split(connection).0].silenced) = (connection, self.engine.next_id());
    }

    /// Logs in at `node` and out again, with a session that has no task.
    pub(super) async fn test_login(&self, slot: usize, node: usize) -> Result<(), String> {
        let (connection, session) = (
            self.states[slot].next_connection(slot),
            &self.population.members[slot].session,
        );
        let timeout = self.timeout.max(LOGIN_TEST_TIMEOUT_MIN);
        let result = self.sessions.connect(connection, session, Some(node), timeout).await;
        result.map_err(|failure| format!("cannot log in: {}", failure.reason))?;
        self.disconnect(connection).await;
        Ok(())
    }

    pub(super) fn on_event(&self, connection: u64, event: ConnectionEvent<'_>) -> Result<(), &'static str> {
        let (slot, attempt) = split(connection);
        let is_known = |it: &&SessionState| (1..=it.attempts.load(Ordering::Acquire)).contains(&attempt);
        let state = self.states.get(slot).filter(is_known).ok_or("which was never opened")?;
        let (silenced, after) = *lock(&state.silenced);
        match event {
            ConnectionEvent::Closed(reason) => state.end(connection, reason),
            ConnectionEvent::Message { body, sender } => match payload::decode(body) {
                Some(id) if id >= markers::FIRST => self.markers.arrived(id, slot),
                Some(id) if connection <= silenced && id > after => {
                    return Err("which was closed or paused before the message was sent");
                }
                item => self.record_delivery(connection, item, body, sender),
            },
        }
        Ok(())
    }

    fn record_delivery(&self, connection: u64, item: Option<u64>, body: &[u8], sender: Option<&str>) {
        let ((slot, attempt), at) = (split(connection), self.engine.clock.now());
        let (member, session) = (&self.population.members[slot], session_number(slot));
        self.last_delivery.store(at.0, Ordering::Relaxed);
        let intended = item.and_then(|item| {
            let mut deliveries = lock(&self.deliveries);
            // A message that one device has is due on the others, even without an acknowledgement.
            deliveries.acknowledged(item, at, self.timeout);
            deliveries.delivered(item, session)
        });
        if let Some(intended) = intended {
            self.engine.count_delivery(Outcome::Ok, intended, at);
        }
        let author = match sender {
            Some(name) => self.population.user_named(name),
            None => payload::author(body),
        };
        self.engine.recorder.record(Event::Delivered(Delivered {
            at,
            system: self.engine.system.clone(),
            session,
            user: member.user,
            device: member.session.device,
            connection: attempt,
            incarnation: 0,
            sequence: self.states[slot].received.fetch_add(1, Ordering::Relaxed) + 1,
            // A message in the wrong user's inbox is then `misattributed`.
            log: self.population.inboxes[member.inbox].log.clone(),
            // The system reports none, and all devices must agree on it.
            position: item.unwrap_or_default(),
            author: author.unwrap_or_default(),
            item,
            hash: payload::hash(body),
            repeated_on_wire: false,
        }));
    }
}

#[expect(clippy::cast_possible_truncation, reason = "each half has 32 bits")]
const fn split(connection: u64) -> (usize, u32) {
    ((connection >> 32) as usize, connection as u32)
}

/// Keeps the session in `slot` connected until the task is aborted.
pub(super) async fn run(shared: Arc<Shared>, slot: usize) {
    let monitored = slot.checked_sub(shared.population.monitors.start);
    let mut task = SessionTask {
        shared: &shared,
        state: &shared.states[slot],
        slot,
        monitored,
        faults: monitored
            .is_none()
            .then(|| ClientFaults::register(&shared.engine, slot)),
        rng: shared.engine.streams.stream(&format!("session {slot}")),
        login: None,
        failed_at: None,
        failures: 0,
    };
    loop {
        task.step().await;
    }
}

struct SessionTask<'a> {
    shared: &'a Shared,
    state: &'a SessionState,
    slot: usize,
    /// The node whose health it checks. A monitor stays with its node, is no user, and is left out of the history.
    monitored: Option<usize>,
    faults: Option<ClientFaults>,
    rng: ChaCha8Rng,
    /// The login in progress, and its attempts so far.
    login: Option<(Intent, u32)>,
    /// The node of the last failure, since the last deliberate disconnect.
    failed_at: Option<usize>,
    /// Consecutive failures.
    failures: u32,
}

impl SessionTask<'_> {
    fn now(&self) -> Nanos {
        self.shared.engine.clock.now()
    }

    /// Makes one attempt to connect, follows the connection to its end, and waits until the next attempt is due.
    async fn step(&mut self) {
        let clock = self.shared.engine.clock;
        if self.monitored.is_some_and(|node| !self.shared.nodes().contains(&node)) {
            return clock.sleep(ABSENT_INTERVAL).await;
        }
        let node = self.choose_node();
        let mut fault = None;
        if let Some(link) = self.connect(node).await {
            let since = self.now();
            fault = self.follow(link).await;
            if self.now().since(since) >= STABLE_AFTER {
                self.failures = 0;
            }
        }
        if fault.is_none() {
            (self.failed_at, self.failures) = (node, self.failures.saturating_add(1));
            let wait = back_off(&RECONNECT, self.failures.saturating_add(1), None, &mut self.rng);
            self.login = self.login.take().or_else(|| Some(self.new_login()));
            fault = tokio::select! {
                biased;
                fault = next_fault(&mut self.faults) => Some(fault),
                () = clock.sleep(wait) => None,
            };
        }
        if let Some(fault) = fault {
            self.stay_away(fault, None).await;
            (self.failed_at, self.failures) = (None, 0);
        }
    }

    /// Returns the session's home node, or after a failure any other, as with a name that resolves to all of them.
    fn choose_node(&mut self) -> Option<usize> {
        let mut nodes = self.shared.nodes();
        if self.monitored.is_some() {
            return self.monitored;
        } else if self.failed_at.is_none() || nodes.len() == 1 {
            return self.slot.checked_rem(nodes.len()).map(|index| nodes[index]);
        }
        nodes.retain(|node| Some(*node) != self.failed_at);
        nodes.choose(&mut self.rng).copied()
    }

    fn new_login(&self) -> (Intent, u32) {
        (self.shared.intent(self.slot, Class::LogIn, self.now()), 0)
    }

    async fn connect(&mut self, node: Option<usize>) -> Option<Link> {
        let shared = self.shared;
        let connection = self.state.next_connection(self.slot);
        let (_, attempt) = split(connection);
        let _permit = match attempt {
            1 => shared.first_logins.acquire().await.ok(),
            _ => None,
        };
        let (intent, earlier) = self.login.take().unwrap_or_else(|| self.new_login());
        let (sent, session) = (self.now(), &shared.population.members[self.slot].session);
        let result = shared
            .sessions
            .connect(connection, session, node, CONNECT_TIMEOUT)
            .await;
        if self.monitored.is_none() {
            let (ended, node) = (result.as_ref().copied(), shared.node_name(node));
            let engine = &shared.engine;
            engine.record_attempt_at(node, &intent, earlier + 1, sent, ended, result.is_ok());
        }
        if let Err(failure) = result {
            self.state.end(connection, &failure.reason);
            self.login = Some((intent, earlier + 1));
            return None;
        }
        self.record(SessionChange::Connected {
            connection: attempt,
            after: 0,
        });
        let link = Link { connection, node };
        self.state.link.send_replace(Some(link));
        Some(link)
    }

    /// Waits until the connection has ended. Returns the fault that ended it, if one did.
    async fn follow(&mut self, link: Link) -> Option<ClientFault> {
        let mut ended = self.state.ended.subscribe();
        let fault = loop {
            let fault = tokio::select! {
                biased;
                _ = ended.wait_for(|it| it.0 >= link.connection) => break None,
                fault = next_fault(&mut self.faults) => fault,
                () = self.state.log_in_again.notified() => ClientFault::Restart,
            };
            match fault {
                ClientFault::Pause => self.stay_away(fault, Some(link)).await,
                _ => break Some(fault),
            }
        };
        self.state
            .is_away
            .store(fault == Some(ClientFault::Disconnect), Ordering::Relaxed);
        self.state.link.send_replace(None);
        let reason = match fault {
            None => ended.borrow().1.clone(),
            Some(ClientFault::Restart) => "restarted".to_owned(),
            Some(_) => "disconnected".to_owned(),
        };
        self.record(SessionChange::Lost { reason });
        self.shared.disconnect(link.connection).await;
        fault
    }

    /// Waits for as long as `fault` holds the session.
    async fn stay_away(&mut self, fault: ClientFault, link: Option<Link>) {
        let Some(mut faults) = self.faults.take() else { return };
        self.state
            .is_away
            .store(fault != ClientFault::Restart, Ordering::Relaxed);
        match fault {
            ClientFault::Restart => {}
            ClientFault::Disconnect => faults.stay_disconnected().await,
            ClientFault::Pause => {
                self.set_paused(link, true).await;
                faults.stay_paused().await;
                self.set_paused(link, false).await;
            }
        }
        self.state.is_away.store(false, Ordering::Relaxed);
        self.faults = Some(faults);
    }

    async fn set_paused(&self, link: Option<Link>, is_paused: bool) {
        if let Some(link) = link {
            *lock(&self.state.silenced) = (0, 0);
            self.shared.sessions.set_paused(link.connection, is_paused).await;
            if is_paused {
                *lock(&self.state.silenced) = (link.connection, self.shared.engine.next_id());
            }
        }
        self.record(match is_paused {
            true => SessionChange::Paused,
            false => SessionChange::Resumed,
        });
    }

    fn record(&self, change: SessionChange) {
        let (engine, member) = (&self.shared.engine, &self.shared.population.members[self.slot]);
        if self.monitored.is_none() {
            engine.recorder.record(Event::Session(SessionEvent {
                at: self.now(),
                system: engine.system.clone(),
                session: session_number(self.slot),
                user: member.user,
                device: member.session.device,
                change,
            }));
        }
    }
}

async fn next_fault(faults: &mut Option<ClientFaults>) -> ClientFault {
    match faults {
        Some(faults) => faults.next().await,
        None => pending().await,
    }
}
