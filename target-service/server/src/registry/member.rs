//! One registry member: its own sessions, its copies of the others', and the gossip protocol.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use rand::RngExt as _;
use rand_chacha::ChaCha8Rng;
use serde::{Deserialize, Serialize};

use super::{
    MemberId, Stamp, Update,
    message::{Body, Envelope},
    session_set::SessionSet,
};

/// Rounds between a naive member's broadcasts of its own changes.
const NAIVE_ROUNDS: u32 = 10;

/// How members synchronise their copies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Mode {
    /// Exchange versions with one peer at a time, then send what is missing.
    #[default]
    Digests,
    /// Broadcast the full state on every reconnect.
    Naive,
}

impl Mode {
    /// Returns whether a host with a full queue is disconnected. The reconnects then trigger more broadcasts, so a
    /// storm sustains itself. In digest mode, dropped messages are simply repaired by a later round.
    #[must_use]
    pub const fn disconnects_on_overflow(self) -> bool {
        matches!(self, Self::Naive)
    }
}

/// Settings of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberOptions {
    /// How copies are synchronised.
    pub mode: Mode,
    /// Gossip rounds after a change, in addition to log2 of the number of members.
    pub extra_rounds: u32,
    /// Rounds between digests while idle. They go to each peer in turn.
    pub idle_rounds: u32,
    /// Maximum number of sessions per member. Further ones are refused.
    pub sessions_max: usize,
}

impl Default for MemberOptions {
    fn default() -> Self {
        Self {
            mode: Mode::default(),
            extra_rounds: 3,
            idle_rounds: 50,
            sessions_max: 100_000,
        }
    }
}

/// One member of the registry.
#[derive(Debug)]
pub struct Member {
    id: MemberId,
    options: MemberOptions,
    copies: BTreeMap<MemberId, SessionSet>,
    connected: BTreeSet<MemberId>,
    /// Remaining gossip rounds since the last change.
    rounds_left: u32,
    idle: u32,
    last_idle_peer: MemberId,
    /// Naive mode only: the stamp of this member's last broadcast, if there are changes since.
    unsent_since: Option<Stamp>,
    /// Cache of the full state, which is broadcast often.
    full_state: Option<Arc<[Update]>>,
    rng: ChaCha8Rng,
    out: Vec<Envelope>,
}

impl Member {
    /// Creates member `id` of `members`. `incarnation` must be positive and increase on each start.
    #[must_use]
    pub fn new(
        id: MemberId,
        members: impl IntoIterator<Item = MemberId>,
        incarnation: u64,
        options: MemberOptions,
        rng: ChaCha8Rng,
    ) -> Self {
        let mut copies: BTreeMap<MemberId, SessionSet> =
            members.into_iter().map(|id| (id, SessionSet::default())).collect();
        copies.insert(id, SessionSet::new(incarnation.max(1)));
        Self {
            id,
            options,
            copies,
            connected: BTreeSet::new(),
            rounds_left: 0,
            idle: 0,
            last_idle_peer: id,
            unsent_since: None,
            full_state: None,
            rng,
            out: Vec::new(),
        }
    }

    /// Returns the member's id.
    #[must_use]
    pub const fn id(&self) -> MemberId {
        self.id
    }

    /// Opens a session. Returns false if the member is at its limit.
    pub fn open(&mut self, session: u64) -> bool {
        let full = self.own().opened().len() >= self.options.sessions_max;
        if full && !self.own().opened().contains_key(&session) {
            return false;
        }
        self.change(|own| own.open(session));
        true
    }

    /// Ends a session.
    pub fn end(&mut self, session: u64) {
        self.change(|own| own.end(session));
    }

    fn own(&self) -> &SessionSet {
        &self.copies[&self.id]
    }

    fn change(&mut self, change: impl FnOnce(&mut SessionSet) -> bool) {
        let before = self.own().stamp();
        let Some(own) = self.copies.get_mut(&self.id) else {
            return;
        };
        if !change(own) {
            return;
        }
        self.full_state = None;
        match self.options.mode {
            Mode::Digests => self.start_gossip(),
            Mode::Naive => {
                self.unsent_since.get_or_insert(before);
            }
        }
    }

    /// Starts a new series of gossip rounds.
    fn start_gossip(&mut self) {
        let members = u32::try_from(self.copies.len()).unwrap_or(u32::MAX);
        self.rounds_left = members.next_power_of_two().ilog2() + self.options.extra_rounds;
    }

    fn broadcast(&mut self, updates: &Arc<[Update]>) {
        let to: Vec<MemberId> = self.connected.iter().copied().collect();
        for to in to {
            self.send(to, Body::Update(updates.clone()));
        }
    }

    fn send(&mut self, to: MemberId, body: Body) {
        self.out.push(Envelope {
            from: self.id,
            to,
            body,
        });
    }

    /// Records that `peer` has become reachable.
    pub fn link_up(&mut self, peer: MemberId) {
        if peer == self.id || !self.copies.contains_key(&peer) || !self.connected.insert(peer) {
            return;
        }
        match self.options.mode {
            Mode::Digests => self.start_gossip(),
            Mode::Naive => {
                let copies = self.copies.iter();
                let build = || copies.map(|(id, copy)| copy.full_update(*id)).collect();
                let full_state = self.full_state.get_or_insert_with(build).clone();
                self.broadcast(&full_state);
            }
        }
    }

    /// Records that `peer` is unreachable. Its sessions are kept but no longer counted.
    pub fn link_down(&mut self, peer: MemberId) {
        self.connected.remove(&peer);
    }

    /// Runs one round. Sends a digest if there was a recent change or the idle interval has passed.
    pub fn tick(&mut self) {
        if self.options.mode == Mode::Naive {
            self.broadcast_changes();
            return;
        }
        if self.connected.is_empty() {
            return;
        }
        if self.rounds_left > 0 {
            self.rounds_left -= 1;
            let at = self.rng.random_range(0..self.connected.len());
            if let Some(peer) = self.connected.iter().nth(at).copied() {
                self.send_digest(peer);
            }
            return;
        }
        self.idle += 1;
        if self.idle >= self.options.idle_rounds {
            self.idle = 0;
            let next = self.connected.range(self.last_idle_peer.saturating_add(1)..).next();
            if let Some(peer) = next.or_else(|| self.connected.first()).copied() {
                self.last_idle_peer = peer;
                self.send_digest(peer);
            }
        }
    }

    /// Broadcasts this member's own changes if that is due.
    fn broadcast_changes(&mut self) {
        self.idle += 1;
        if self.idle < NAIVE_ROUNDS {
            return;
        }
        self.idle = 0;
        if let Some(last_sent) = self.unsent_since.take() {
            let updates = self.own().since(self.id, last_sent);
            self.broadcast(&Arc::from([updates]));
        }
    }

    fn send_digest(&mut self, peer: MemberId) {
        let digest = self.copies.iter().map(|(id, copy)| (*id, copy.stamp())).collect();
        self.send(peer, Body::Digest(digest));
    }

    /// Processes a message. Data about unknown members is ignored.
    pub fn receive(&mut self, from: MemberId, body: &Body) {
        match body {
            Body::Digest(theirs) => {
                if let Some(observed) = theirs.get(&self.id) {
                    self.supersede(*observed);
                }
                let mut updates = Vec::new();
                let mut outdated = BTreeMap::new();
                for (id, copy) in &self.copies {
                    let has = theirs.get(id).copied().unwrap_or_default();
                    if copy.stamp() > has {
                        updates.push(copy.since(*id, has));
                    } else if copy.stamp() < has {
                        outdated.insert(*id, copy.stamp());
                    }
                }
                if !updates.is_empty() || !outdated.is_empty() {
                    self.send(from, Body::Answer { updates, outdated });
                }
            }
            Body::Answer { updates, outdated } => {
                self.apply_updates(updates);
                let missing: Vec<Update> = outdated
                    .iter()
                    .filter_map(|(id, has)| {
                        let copy = self.copies.get(id)?;
                        (copy.stamp() > *has).then(|| copy.since(*id, *has))
                    })
                    .collect();
                if !missing.is_empty() {
                    self.send(from, Body::Update(missing.into()));
                }
            }
            Body::Update(updates) => self.apply_updates(updates),
        }
    }

    /// If a peer has a newer stamp for this member than its own, moves to a later incarnation, because this member's
    /// sessions are authoritative.
    fn supersede(&mut self, observed: Stamp) {
        if observed > self.own().stamp()
            && let Some(own) = self.copies.get_mut(&self.id)
        {
            own.supersede(observed);
            self.full_state = None;
            self.start_gossip();
        }
    }

    fn apply_updates(&mut self, updates: &[Update]) {
        let mut changed = false;
        for update in updates {
            // A member is the only authority on its own sessions.
            if update.owner != self.id
                && let Some(copy) = self.copies.get_mut(&update.owner)
            {
                changed |= copy.apply(update);
            }
        }
        if changed {
            self.full_state = None;
        }
        if changed && self.options.mode == Mode::Digests {
            self.start_gossip();
        }
    }

    /// Takes the outgoing messages, in order.
    pub fn drain(&mut self) -> Vec<Envelope> {
        std::mem::take(&mut self.out)
    }

    /// Returns the member that holds `session`, among this one and its reachable peers.
    #[cfg(test)]
    pub(super) fn holder(&self, session: u64) -> Option<MemberId> {
        let holds = |id: &&MemberId| {
            self.copies
                .get(*id)
                .is_some_and(|copy| copy.opened().contains_key(&session))
        };
        std::iter::once(&self.id).chain(&self.connected).find(holds).copied()
    }

    /// Returns the number of sessions open at this member.
    #[must_use]
    pub fn own_sessions(&self) -> usize {
        self.own().opened().len()
    }

    /// Returns the number of sessions open at this member and its reachable peers.
    #[must_use]
    pub fn sessions(&self) -> usize {
        let reachable = std::iter::once(&self.id).chain(&self.connected);
        reachable
            .filter_map(|id| self.copies.get(id))
            .map(|copy| copy.opened().len())
            .sum()
    }

    /// Returns a hash of all copies, which is equal for members with the same state.
    #[cfg(test)]
    pub(super) fn fingerprint(&self) -> u64 {
        let mut bytes = Vec::new();
        for (id, copy) in &self.copies {
            for number in [u64::from(*id), copy.stamp().incarnation, copy.stamp().version] {
                bytes.extend(number.to_be_bytes());
            }
            for session in copy.opened().keys() {
                bytes.extend(session.to_be_bytes());
            }
        }
        xxhash_rust::xxh3::xxh3_64(&bytes)
    }
}
