//! The `group` load: members post, join, add others, leave, are removed and read the history, and non-members try to
//! post.
//!
//! The generator tracks membership from responses only so that most requests are permitted. Checkers use the membership
//! in the group's own log.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::{Arc, Mutex},
    time::Duration,
};

use firedrill_core::{
    base::{Nanos, lock},
    history::{Class, Subject},
};
use firedrill_workload::{
    WorkloadError,
    client::CallFailure,
    engine::{AttemptPolicy, Intent},
    payload,
};
use rand_chacha::ChaCha8Rng;

use super::{
    ChatState,
    accounts::setup_policy,
    class,
    client::{MembershipRequest, MembershipResult, OutgoingMessage},
    generator::{Generator, Op, below, policy},
    loads::{GroupEntry, settings_of},
    user_pool::Actor,
};
use crate::history::{ChangeKind, ChatSubject};

/// Limit on the total number of groups, as a multiple of the initial number.
const GROUPS_MAX_FACTOR: usize = 3;
/// Maximum initial members of a group created during the load.
const NEW_GROUP_MEMBERS_MAX: usize = 8;
const PREPARE_TIMEOUT: Duration = Duration::from_secs(3);
/// The error code for a caller who is not a member or lacks permission.
const NOT_MEMBER: &str = "NOT_MEMBER";

/// The generator's model of a group, with users identified by index.
#[derive(Clone, Debug)]
struct Group {
    load: usize,
    creator: usize,
    members: BTreeSet<usize>,
    /// Removed users, who cannot rejoin on their own.
    removed: BTreeSet<usize>,
}

/// All created groups, by ID.
#[derive(Debug, Default)]
pub(super) struct GroupRegistry(Mutex<BTreeMap<u64, Group>>);

impl GroupRegistry {
    /// Returns every group whose creation was attempted.
    pub(super) fn all(&self) -> Vec<u64> {
        lock(&self.0).keys().copied().collect()
    }

    fn of_load(&self, load: usize) -> Vec<(u64, Group)> {
        let registry = lock(&self.0);
        let own = registry.iter().filter(|(_, group)| group.load == load);
        own.map(|(id, group)| (*id, group.clone())).collect()
    }

    fn insert(&self, id: u64, group: Group) {
        lock(&self.0).insert(id, group);
    }

    fn apply_change(&self, id: u64, change: ChangeKind, actor: usize, users: &BTreeSet<usize>) {
        let mut registry = lock(&self.0);
        let Some(group) = registry.get_mut(&id) else { return };
        match change {
            ChangeKind::Create | ChangeKind::Add => {
                group.members.extend(users);
                group.removed.retain(|person| !users.contains(person));
                if change == ChangeKind::Create {
                    group.members.insert(actor);
                }
            }
            ChangeKind::Join => drop(group.members.insert(actor)),
            ChangeKind::Leave => drop(group.members.remove(&actor)),
            ChangeKind::Remove => {
                group.members.retain(|person| !users.contains(person));
                group.removed.extend(users);
            }
        }
    }

    /// Marks `person` as removed after a `NOT_MEMBER` refusal.
    fn mark_removed(&self, id: u64, person: usize) {
        if let Some(group) = lock(&self.0).get_mut(&id) {
            group.members.remove(&person);
            group.removed.insert(person);
        }
    }
}

/// A generated group action.
#[derive(Clone, Debug, PartialEq, Eq)]
enum GroupAction {
    /// Posts a message, as a member or a non-member.
    Post { person: usize, outsider: bool },
    /// Changes the membership.
    Change {
        change: ChangeKind,
        person: usize,
        users: BTreeSet<usize>,
    },
    /// Reads the history.
    ReadHistory { person: usize },
}

/// Generates the operations of a `group` load.
pub(super) struct GroupGenerator {
    load: usize,
    people: Range<usize>,
    spec: GroupEntry,
    size: usize,
    policy: AttemptPolicy,
    turn: usize,
    rng: ChaCha8Rng,
}

impl GroupGenerator {
    pub(super) fn new(chat: &ChatState, load: usize) -> Option<Self> {
        let spec = &chat.plan.loads[load];
        Some(Self {
            load,
            people: chat.ranges[load].clone(),
            spec: settings_of(spec)?,
            size: usize::try_from(spec.size_bytes).unwrap_or(usize::MAX),
            policy: policy(chat, load),
            turn: 0,
            rng: chat.plan.engine.streams.stream(&format!("groups {load}")),
        })
    }

    fn below(&mut self, bound: usize) -> usize {
        below(&mut self.rng, bound)
    }

    fn one_of(&mut self, people: impl IntoIterator<Item = usize>) -> Option<usize> {
        let people: Vec<usize> = people.into_iter().collect();
        let at = self.below(people.len());
        people.get(at).copied()
    }

    /// Draws the next action for `group`. `groups` is the load's current number of groups.
    fn draw(&mut self, group: &Group, groups: usize) -> GroupAction {
        let all_users = self.people.clone();
        let outside: Vec<usize> = all_users.filter(|person| !group.members.contains(person)).collect();
        let may_join: Vec<usize> = outside
            .iter()
            .copied()
            .filter(|it| !group.removed.contains(it))
            .collect();
        let others: Vec<usize> = group
            .members
            .iter()
            .copied()
            .filter(|it| *it != group.creator)
            .collect();
        let changes = self.below(100) < self.spec.changes_percent as usize;
        let roll = self.below(100);
        let action = match (changes, roll) {
            (false, _) => None,
            (true, 0..34) => self.one_of(may_join).map(|person| (ChangeKind::Join, person, None)),
            (true, 34..50) => {
                let (member, new) = (self.one_of(group.members.iter().copied()), self.one_of(outside.clone()));
                member
                    .zip(new)
                    .map(|(member, new)| (ChangeKind::Add, member, Some(new)))
            }
            (true, 50..62) => self.one_of(others).map(|person| (ChangeKind::Leave, person, None)),
            (true, 62..74) => self
                .one_of(others)
                .map(|person| (ChangeKind::Remove, group.creator, Some(person))),
            (true, 74..78) if groups < GROUPS_MAX_FACTOR * self.spec.groups as usize => {
                let creator = self.one_of(self.people.clone());
                let users = (0..self.below(NEW_GROUP_MEMBERS_MAX))
                    .filter_map(|_| self.one_of(self.people.clone()))
                    .collect();
                return match creator {
                    Some(person) => GroupAction::Change {
                        change: ChangeKind::Create,
                        person,
                        users,
                    },
                    None => GroupAction::ReadHistory { person: group.creator },
                };
            }
            (true, 78..90) => {
                return GroupAction::ReadHistory {
                    person: self.one_of(group.members.iter().copied()).unwrap_or(group.creator),
                };
            }
            (true, _) => {
                if let Some(person) = self.one_of(outside) {
                    return GroupAction::Post { person, outsider: true };
                }
                None
            }
        };
        match action {
            Some((change, person, other)) => GroupAction::Change {
                change,
                person,
                users: other.into_iter().collect(),
            },
            None => GroupAction::Post {
                person: self.one_of(group.members.iter().copied()).unwrap_or(group.creator),
                outsider: false,
            },
        }
    }
}

impl Generator for GroupGenerator {
    fn next(&mut self, chat: &Arc<ChatState>, intended: Nanos) -> Op {
        let groups = chat.groups.of_load(self.load);
        self.turn += 1;
        // A prepared load has at least one group.
        let (id, group) = groups[self.turn % groups.len()].clone();
        let action = self.draw(&group, groups.len());
        let context = ActionContext {
            load: self.load,
            id,
            actor: Actor::at_any_device(chat, action.person(), &mut self.rng),
            size: self.size,
            policy: self.policy.clone(),
        };
        context.into_op(chat, action, intended)
    }
}

impl GroupAction {
    const fn person(&self) -> usize {
        match self {
            Self::Post { person, .. } | Self::Change { person, .. } | Self::ReadHistory { person } => *person,
        }
    }
}

/// The context of one action on a group, from one device.
struct ActionContext {
    load: usize,
    id: u64,
    actor: Actor,
    size: usize,
    policy: AttemptPolicy,
}

impl ActionContext {
    fn into_op(mut self, chat: &Arc<ChatState>, action: GroupAction, intended: Nanos) -> Op {
        let intent = self.new_intent(chat, &action, intended);
        Op::new(chat, intent, |chat, intent| async move {
            match action {
                GroupAction::Post { .. } => self.post(&chat, &intent).await,
                GroupAction::Change { change, users, .. } => drop(self.change(&chat, &intent, change, &users).await),
                GroupAction::ReadHistory { .. } => self.actor.read_history(&chat, self.id, &intent, &self.policy).await,
            }
        })
    }

    /// Builds the intent. For a creation, it also assigns the new group's ID.
    fn new_intent(&mut self, chat: &ChatState, action: &GroupAction, intended: Nanos) -> Intent {
        let (device, user) = (&chat.population.slots[self.actor.slot], self.actor.user(chat));
        let mut intent = self
            .actor
            .intent(chat, class::GROUP, String::new(), intended, Subject::Nothing);
        let (id, client) = (intent.id, self.actor.client(chat));
        (intent.class, intent.subject) = match action {
            GroupAction::Post { outsider, .. } => {
                let subject = Subject::Item {
                    item: id,
                    log: format!("c:{}", self.id),
                    author: user,
                    recipients: Vec::new(),
                    group: true,
                    client_id: device.next_client_id(),
                    hash: payload::hash(&payload::encode(id, self.size)),
                    position: None,
                    repeated: None,
                };
                (if *outsider { class::GROUP } else { Class::Send }, subject)
            }
            GroupAction::Change { change, users, .. } => {
                let client_id = device.next_client_id();
                if *change == ChangeKind::Create {
                    self.id = client.new_group_id(user, device.device, client_id);
                }
                let subject = Subject::custom(ChatSubject::Change {
                    log: format!("c:{}", self.id),
                    change: *change,
                    actor: user,
                    users: users.iter().map(|other| chat.population.users[*other].user).collect(),
                    client_id,
                    position: None,
                    members: None,
                });
                (class::GROUP, subject)
            }
            GroupAction::ReadHistory { .. } => (class::GROUP, Subject::Nothing),
        };
        intent.shard = client.shard_of_conversation(self.id);
        intent
    }

    async fn post(&self, chat: &ChatState, intent: &Intent) {
        let Subject::Item { item, client_id, .. } = &intent.subject else {
            return;
        };
        let body = payload::encode(*item, self.size);
        let (person, client) = (self.actor.person, self.actor.client(chat));
        chat.plan
            .traffic
            .deliveries()
            .register_for_group(*item, intent.intended);
        let call = || {
            let message = OutgoingMessage {
                sender: self.actor.caller(chat),
                recipient: 0,
                group: self.id,
                client_id: *client_id,
                body: body.clone(),
            };
            async move { client.send(&message, self.policy.timeout).await }
        };
        match chat.plan.engine.perform(intent, &self.policy, call).await {
            Ok(_) => {}
            Err(failure) if failure.reason == NOT_MEMBER => chat.groups.mark_removed(self.id, person),
            Err(_) => {}
        }
    }

    async fn change(
        &self,
        chat: &ChatState,
        intent: &Intent,
        change: ChangeKind,
        users: &BTreeSet<usize>,
    ) -> Result<MembershipResult, CallFailure> {
        let Some(ChatSubject::Change {
            client_id,
            users: accounts,
            ..
        }) = intent.subject.get()
        else {
            return Err(CallFailure::refused("not a change"));
        };
        let (person, client) = (self.actor.person, self.actor.client(chat));
        if change == ChangeKind::Create {
            // Register the group first: it may exist even if the call fails, and must be read back.
            let group = Group {
                load: self.load,
                creator: person,
                members: BTreeSet::new(),
                removed: BTreeSet::new(),
            };
            chat.groups.insert(self.id, group);
        }
        let call = || {
            let request = MembershipRequest {
                caller: self.actor.caller(chat),
                client_id: *client_id,
                change,
                group: self.id,
                users: accounts.clone(),
            };
            async move { client.change_membership(&request, self.policy.timeout).await }
        };
        let done = chat.plan.engine.perform(intent, &self.policy, call).await;
        match &done {
            Ok(_) => chat.groups.apply_change(self.id, change, person, users),
            Err(failure) if failure.reason == NOT_MEMBER => chat.groups.mark_removed(self.id, person),
            Err(_) => {}
        }
        done
    }
}

/// Creates the initial groups, assigning the load's users to them round-robin.
pub(super) async fn prepare(chat: &Arc<ChatState>) -> Result<(), WorkloadError> {
    for (load, spec) in chat.plan.loads.iter().enumerate() {
        let Some(group) = settings_of::<GroupEntry>(spec).filter(|_| spec.class == class::GROUP) else {
            continue;
        };
        let people = chat.ranges[load].clone();
        let members = (group.members() as usize).clamp(1, people.len());
        let mut rotation = people.clone().cycle();
        for number in 0..group.groups {
            let users: BTreeSet<usize> = rotation.by_ref().take(members).collect();
            let Some(creator) = users.first().copied() else {
                continue;
            };
            let mut context = ActionContext {
                load,
                id: 0,
                actor: Actor::at_first_device(chat, creator),
                size: 0,
                policy: setup_policy(PREPARE_TIMEOUT),
            };
            let (change, person) = (ChangeKind::Create, creator);
            let action = GroupAction::Change {
                change,
                person,
                users: users.clone(),
            };
            let intent = context.new_intent(chat, &action, chat.plan.engine.clock.now());
            let created = context.change(chat, &intent, change, &users).await;
            created.map_err(|e| {
                WorkloadError::Incomplete(format!(
                    "failed to create group {number}: {}; check that the service is up",
                    e.reason
                ))
            })?;
        }
    }
    Ok(())
}
