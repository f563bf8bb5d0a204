//! One device: chooses its node, logs in, and records what arrives.

use std::{
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use firedrill_core::{
    base::{Nanos, lock},
    history::{Class, Delivered, SessionChange},
};
use rand::seq::IndexedRandom as _;
use rand_chacha::ChaCha8Rng;
use tokio::sync::{Notify, watch};

use super::{Shared, markers, split};
use crate::{
    client::{CallFailure, ConnectionEvent},
    engine::Intent,
    messaging::{Device, Ended, session_number},
    payload,
};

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
    /// If set, the session logs in only at this node.
    pub(super) pinned_node: Mutex<Option<usize>>,
    /// The session does not log in while this is set.
    pub(super) is_kept_offline: watch::Sender<bool>,
    /// When its last connection was closed, in nanoseconds.
    pub(super) closed_at: AtomicU64,
    /// The number of markers that have arrived on its own connections.
    pub(super) markers_received: AtomicU64,
    /// The node of its first connection.
    home: OnceLock<Option<usize>>,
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

    /// Returns the node of its first connection, or `None` if the client chooses the nodes.
    pub(super) fn home(&self) -> Option<usize> {
        self.home.get().copied().flatten()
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
                Some(id) if id >= markers::FIRST => {
                    state.markers_received.fetch_add(1, Ordering::Relaxed);
                    lock(&self.markers.integrity).arrived(self, id, connection, sender);
                    let recipient = self.population.members[slot].group.start;
                    self.markers.arrived(id, recipient, self.engine.clock.now());
                }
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
        if let Some(item) = item.filter(|_| self.sessions.guarantee().atomic_fan_out) {
            self.traffic.deliveries().acknowledged(item, at, self.timeout);
        }
        let author = match sender {
            Some(name) => self.population.user_named(name),
            None => payload::author(body),
        };
        let event = Delivered {
            at,
            system: self.engine.system.clone(),
            session,
            user: member.user,
            device: self.population.identity(slot).1,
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
        };
        self.traffic.record_delivery(session_number(member.group.start), event);
    }
}

pub(super) struct BrokerDevice {
    shared: Arc<Shared>,
    slot: usize,
    /// The node whose health it checks. A monitor stays with its node, and is no user.
    monitored: Option<usize>,
    rng: ChaCha8Rng,
    /// The login in progress, and its attempts so far.
    login: Option<(Intent, u32)>,
    /// The node of the last attempt, unless the device has since left on purpose.
    last_node: Option<usize>,
    connected_at: Nanos,
}

impl BrokerDevice {
    pub(super) fn new(shared: &Arc<Shared>, slot: usize) -> Self {
        Self {
            shared: Arc::clone(shared),
            slot,
            monitored: slot.checked_sub(shared.population.monitors.start),
            rng: shared.engine.streams.stream(&format!("session {slot}")),
            login: None,
            last_node: None,
            connected_at: Nanos(0),
        }
    }

    fn state(&self) -> &SessionState {
        &self.shared.states[self.slot]
    }

    fn now(&self) -> Nanos {
        self.shared.engine.clock.now()
    }

    /// Returns the session's own node, or after a failure any other, as with a name that resolves to all of them.
    ///
    /// Only a first attempt goes to a node that has never accepted a login, such as an application's database. A monitor
    /// finds out when such a node begins to accept them.
    fn choose_node(&mut self) -> Option<usize> {
        if let Some(node) = self.monitored.or(*lock(&self.state().pinned_node)) {
            return Some(node);
        }
        let mut nodes = self.shared.nodes();
        let has_accepted = |node: &usize| self.shared.has_accepted_login[*node].load(Ordering::Relaxed);
        let is_first = self.state().attempts.load(Ordering::Acquire) == 0;
        if !is_first && nodes.iter().any(has_accepted) {
            nodes.retain(has_accepted);
        }
        if self.last_node.is_none() || nodes.len() == 1 {
            return self.shared.population.first_node(self.slot, &nodes);
        }
        nodes.retain(|node| Some(*node) != self.last_node);
        nodes.choose(&mut self.rng).copied()
    }

    fn new_login(&self) -> (Intent, u32) {
        (self.shared.intent(self.slot, Class::LogIn, self.now()), 0)
    }
}

#[async_trait]
impl Device for BrokerDevice {
    fn identity(&self) -> Option<(u64, u32)> {
        self.monitored
            .is_none()
            .then(|| self.shared.population.identity(self.slot))
    }

    async fn connect(&mut self) -> Result<SessionChange, CallFailure> {
        let shared = Arc::clone(&self.shared);
        while self.monitored.is_some_and(|node| !shared.nodes().contains(&node)) {
            shared.engine.clock.sleep(ABSENT_INTERVAL).await;
        }
        let mut is_kept_offline = self.state().is_kept_offline.subscribe();
        drop(is_kept_offline.wait_for(|is_kept| !is_kept).await);
        self.state().is_away.store(false, Ordering::Relaxed);
        self.last_node = self.choose_node();
        let (node, connection) = (self.last_node, self.state().next_connection(self.slot));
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
            self.state().end(connection, &failure.reason);
            self.login = Some((intent, earlier + 1));
            return Err(failure);
        }
        self.connected_at = self.now();
        self.state().home.get_or_init(|| node);
        if let Some(node) = node {
            shared.has_accepted_login[node].store(true, Ordering::Relaxed);
        }
        self.state().link.send_replace(Some(Link { connection, node }));
        Ok(SessionChange::Connected {
            connection: attempt,
            after: 0,
        })
    }

    /// The messages arrive through [`Shared::on_event`].
    async fn receive(&mut self) -> Ended {
        let state = self.state();
        let (connection, mut ended) = (state.link().map_or(0, |it| it.connection), state.ended.subscribe());
        tokio::select! {
            biased;
            Ok(end) = ended.wait_for(|it| it.0 >= connection) => Ended::Failed(CallFailure::unknown(&end.1)),
            () = state.log_in_again.notified() => Ended::Restarted,
        }
    }

    async fn set_paused(&mut self, is_paused: bool) {
        let state = self.state();
        state.is_away.store(true, Ordering::Relaxed);
        if let Some(link) = state.link() {
            *lock(&state.silenced) = (0, 0);
            self.shared.sessions.set_paused(link.connection, is_paused).await;
            if is_paused {
                *lock(&state.silenced) = (link.connection, self.shared.engine.next_id());
            }
        }
        state.is_away.store(is_paused, Ordering::Relaxed);
    }

    async fn close(&mut self, ended: &Ended) -> bool {
        let state = self.state();
        state.is_away.store(*ended == Ended::Disconnected, Ordering::Relaxed);
        let link = state.link.send_replace(None);
        if let Some(link) = link {
            state.closed_at.store(self.now().0, Ordering::Relaxed);
            self.shared.disconnect(link.connection).await;
        }
        if !matches!(ended, Ended::Failed(_)) {
            self.last_node = None;
            return true;
        }
        self.login = self.login.take().or_else(|| Some(self.new_login()));
        link.is_some() && self.now().since(self.connected_at) >= STABLE_AFTER
    }
}
