//! The users of `send` loads, their sessions, and who sends to whom.

use std::ops::Range;

use firedrill_core::base::RngStreams;
use rand::seq::SliceRandom as _;

use crate::{LoadSpec, client::Session};

/// How many others each user sends direct messages to.
const PARTNERS: usize = 3;

/// One session. Its index in [`Population::members`] is its slot.
#[derive(Debug)]
pub(super) struct Member {
    pub(super) session: Session,
    /// The user's number in the history, from 1.
    pub(super) user: u64,
    /// An index into [`Population::inboxes`].
    pub(super) inbox: usize,
    /// The slots of its consumer group, or else its own. The first stands for all of them as a recipient.
    pub(super) group: Range<usize>,
}

/// An address and its subscribers.
#[derive(Debug, Default)]
pub(super) struct Inbox {
    pub(super) address: String,
    /// Its name in the history.
    pub(super) log: String,
    pub(super) is_topic: bool,
    /// The size of the load's messages to it, in bytes. 0 for the inboxes of probes and monitors.
    pub(super) size: usize,
    pub(super) users: Vec<u64>,
    /// One slot of each recipient.
    pub(super) subscribers: Vec<usize>,
    /// One slot of each user who sends to it.
    pub(super) senders: Vec<usize>,
}

/// The users of one load.
#[derive(Debug)]
struct Circle {
    /// The first slot of each user, in an order drawn from the seed.
    ring: Vec<usize>,
    devices: usize,
    has_topics: bool,
}

/// All sessions of a workload.
#[derive(Debug, Default)]
pub(super) struct Population {
    /// The loads' sessions, the probes', the monitors, and then one for each monitor that only tests logging in.
    pub(super) members: Vec<Member>,
    pub(super) inboxes: Vec<Inbox>,
    /// The sender's slot and the inbox of each probe. A probe keeps to one conversation, so that its gaps are the service's.
    pub(super) probes: Vec<(usize, usize)>,
    /// The slots of the sessions that check each node's health.
    pub(super) monitors: Range<usize>,
    circles: Vec<Circle>,
    /// Starts every name.
    scope: String,
    users: u64,
}

impl Population {
    pub(super) fn new(loads: &[LoadSpec], probes: usize, monitors: usize, streams: &RngStreams) -> Self {
        let request = loads.iter().find_map(|load| load.request.as_ref());
        let scope = request.map(|it| it.key_scope.to_ascii_lowercase()).unwrap_or_default();
        let mut population = Self {
            scope: scope.chars().filter(char::is_ascii_alphanumeric).collect(),
            ..Self::default()
        };
        let mut topic_number = 0;
        for (number, load) in loads.iter().enumerate() {
            let names = (topic_number..topic_number + load.topics).map(|it| format!("t{}", it + 1));
            let topics: Vec<usize> = names.map(|name| population.add_inbox(&name)).collect();
            topics
                .iter()
                .for_each(|topic| population.inboxes[*topic].is_topic = true);
            topic_number += load.topics;
            let topic_of = |user: usize| user.checked_rem(topics.len()).map(|index| topics[index]);
            let users = (0..load.users as usize)
                .map(|user| population.add_user(topic_of(user), load.devices, load.consumer_groups));
            let mut ring: Vec<usize> = users.collect();
            ring.shuffle(&mut streams.stream(&format!("partners {number}")));
            let (turns, has_topics) = (ring.len() * PARTNERS.min(ring.len().saturating_sub(1)), load.topics > 0);
            population.circles.push(Circle {
                ring,
                devices: load.devices as usize,
                has_topics,
            });
            for turn in 0..turns {
                let (sender, inbox) = population.conversation(number, turn);
                population.inboxes[inbox].senders.push(sender);
                population.inboxes[inbox].size = load.size_bytes as usize;
            }
        }
        // Consecutive users differ in node and shard. A single probe needs a second user to write to.
        let probe_users = (0..probes + usize::from(probes == 1)).map(|_| population.add_user(None, 1, false));
        let probe_users: Vec<usize> = probe_users.collect();
        for (sender, recipient) in probe_users.iter().zip(probe_users.iter().cycle().skip(1)).take(probes) {
            let inbox = population.members[*recipient].inbox;
            population.inboxes[inbox].senders.push(*sender);
            population.probes.push((*sender, inbox));
        }
        let first = population.members.len();
        for _ in 0..2 * monitors {
            population.add_user(None, 1, false);
        }
        population.monitors = first..first + monitors;
        population
    }

    fn add_inbox(&mut self, name: &str) -> usize {
        self.inboxes.push(Inbox {
            address: format!("{}{name}", self.scope),
            log: format!("inbox:{name}"),
            ..Inbox::default()
        });
        self.inboxes.len() - 1
    }

    /// Returns the slot of the user's first device.
    fn add_user(&mut self, topic: Option<usize>, devices: u32, is_group: bool) -> usize {
        self.users += 1;
        let (name, first) = (format!("u{}", self.users), self.members.len());
        let inbox = topic.unwrap_or_else(|| self.add_inbox(&name));
        let (user, slots) = (format!("{}{name}", self.scope), first..first + devices as usize);
        self.members.extend(slots.clone().zip(1..).map(|(slot, device)| Member {
            session: Session {
                user: user.clone(),
                group: is_group.then(|| user.clone()),
                device,
                inbox: self.inboxes[inbox].address.clone(),
            },
            user: self.users,
            group: if is_group { slots.clone() } else { slot..slot + 1 },
            inbox,
        }));
        self.inboxes[inbox].users.push(self.users);
        let recipients = slots.filter(|slot| self.members[*slot].group.start == *slot);
        self.inboxes[inbox].subscribers.extend(recipients);
        first
    }

    /// Returns the sender's slot and the inbox of a load's message number `turn`. In each round of as many turns as there
    /// are users, every user sends one message and gets at least one.
    pub(super) fn conversation(&self, load: usize, turn: usize) -> (usize, usize) {
        let Circle {
            ring,
            devices,
            has_topics,
        } = &self.circles[load];
        let (round, index, partners) = (turn / ring.len(), turn % ring.len(), PARTNERS.min(ring.len() - 1));
        let distance = if *has_topics { 0 } else { 1 + round % partners };
        let recipient = ring[(index + distance) % ring.len()];
        (ring[index] + round / partners % devices, self.members[recipient].inbox)
    }

    /// Returns the one of `nodes` at which a session first logs in.
    ///
    /// Shards and topics are assigned in turn too. So each round through the nodes begins one node later, or else all
    /// inboxes of a shard could be on one node. The probes' users take one node each.
    pub(super) fn first_node(&self, slot: usize, nodes: &[usize]) -> Option<usize> {
        let is_probe = self.probes.first().is_some_and(|(first, _)| slot >= *first);
        let round = slot.checked_div(nodes.len())?;
        Some(nodes[(slot + if is_probe { 0 } else { round }) % nodes.len()])
    }

    /// Returns the numbers of each load's users.
    pub(super) fn users_by_load(&self) -> impl Iterator<Item = Range<u64>> {
        self.circles.iter().scan(1, |next, circle| {
            let first = std::mem::replace(next, *next + circle.ring.len() as u64);
            Some(first..*next)
        })
    }

    /// Returns the inboxes that a load or a probe writes to, with their indexes.
    pub(super) fn used_inboxes(&self) -> impl Iterator<Item = (usize, &Inbox)> {
        self.inboxes.iter().enumerate().filter(|(_, it)| !it.senders.is_empty())
    }

    /// Returns the user and device of a slot in the history, where a consumer group is one device.
    pub(super) fn identity(&self, slot: usize) -> (u64, u32) {
        let first = &self.members[self.members[slot].group.start];
        (first.user, first.session.device)
    }

    /// Returns the number of the user called `name`.
    pub(super) fn user_named(&self, name: &str) -> Option<u64> {
        name.strip_prefix(&self.scope)?.strip_prefix('u')?.parse().ok()
    }
}
