//! A process that hosts several registry members behind one bounded queue.

use std::collections::{BTreeMap, VecDeque};

use firedrill_proto::chat::v1::RegistryStatus;

use super::{MemberId, member::Member, message::Envelope};

/// The members of one process.
#[derive(Debug)]
pub struct Host {
    members: BTreeMap<MemberId, Member>,
    queue: VecDeque<Envelope>,
    queue_max: usize,
    queue_peak: usize,
    dropped: u64,
    received: u64,
}

impl Host {
    /// Creates a host whose `members` are connected to each other, with a queue of capacity `queue_max`.
    #[must_use]
    pub fn new(members: impl IntoIterator<Item = Member>, queue_max: usize) -> Self {
        let mut host = Self {
            members: members.into_iter().map(|member| (member.id(), member)).collect(),
            queue: VecDeque::new(),
            queue_max,
            queue_peak: 0,
            dropped: 0,
            received: 0,
        };
        let own: Vec<MemberId> = host.members.keys().copied().collect();
        host.link(&own, true);
        host
    }

    /// Opens a session at one of the members. Returns false if that member is at its limit.
    pub fn open(&mut self, session: u64) -> bool {
        self.owner_of(session).is_some_and(|member| member.open(session))
    }

    /// Ends a session on this host.
    pub fn end(&mut self, session: u64) {
        if let Some(member) = self.owner_of(session) {
            member.end(session);
        }
    }

    fn owner_of(&mut self, session: u64) -> Option<&mut Member> {
        let members = self.members.len().max(1) as u64;
        let at = usize::try_from(session % members).unwrap_or(0);
        self.members.values_mut().nth(at)
    }

    /// Sets the link to another host, which has the members `peers`, up or down.
    pub fn link(&mut self, peers: &[MemberId], up: bool) {
        for member in self.members.values_mut() {
            for peer in peers {
                if up {
                    member.link_up(*peer);
                } else {
                    member.link_down(*peer);
                }
            }
        }
    }

    /// Enqueues a message. Returns false if the queue is full.
    pub fn deliver(&mut self, envelope: Envelope) -> bool {
        if self.queue.len() >= self.queue_max {
            self.dropped += 1;
            return false;
        }
        self.queue.push_back(envelope);
        self.queue_peak = self.queue_peak.max(self.queue.len());
        true
    }

    /// Processes the oldest queued message and returns its number of full session-set copies, or `None` if the queue is
    /// empty.
    pub fn process_next(&mut self) -> Option<usize> {
        let Envelope { from, to, body } = self.queue.pop_front()?;
        self.received += 1;
        if let Some(member) = self.members.get_mut(&to) {
            member.receive(from, &body);
        }
        Some(body.copies())
    }

    /// Returns the queue length.
    #[must_use]
    pub fn queue(&self) -> usize {
        self.queue.len()
    }

    /// Runs one round of each member.
    pub fn tick(&mut self) {
        for member in self.members.values_mut() {
            member.tick();
        }
    }

    /// Takes the messages for other hosts. Messages between local members go into the queue.
    pub fn drain(&mut self) -> Vec<Envelope> {
        let outgoing: Vec<Envelope> = self.members.values_mut().flat_map(Member::drain).collect();
        let mut remote = Vec::new();
        for envelope in outgoing {
            if self.members.contains_key(&envelope.to) {
                self.deliver(envelope);
            } else {
                remote.push(envelope);
            }
        }
        remote
    }

    /// Returns the host's status, without `peers_up`.
    #[must_use]
    pub fn status(&self) -> RegistryStatus {
        RegistryStatus {
            own_sessions: self.members.values().map(Member::own_sessions).sum::<usize>() as u64,
            sessions: self.members.values().next().map_or(0, Member::sessions) as u64,
            queue: self.queue.len() as u64,
            queue_peak: self.queue_peak as u64,
            queue_max: self.queue_max as u64,
            dropped: self.dropped,
            received: self.received,
            peers_up: 0,
        }
    }
}
