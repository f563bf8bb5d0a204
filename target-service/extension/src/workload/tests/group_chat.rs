//! The fake service's groups, and tests of the `group` load.

use firedrill_core::history::History;

use super::*;
use crate::history::memberships;
use crate::history::{Answer, ChangeKind, ChatSubject, GroupChange, Notice, QueryResult};
use crate::workload::{
    client::{Caller, GroupChatClient, MembershipRequest, MembershipResult},
    spec::GroupSpec,
};

/// Maximum members of a group in the fake service.
const MEMBERS_MAX: usize = 12;

#[derive(Default)]
pub(super) struct Group {
    pub(super) members: BTreeMap<u64, u64>,
    removed: Vec<u64>,
    creator: u64,
    pub(super) changes: Vec<GroupChange>,
}

pub(super) fn refusal(reason: &str) -> CallFailure {
    CallFailure {
        retryable: false,
        ..CallFailure::refused(reason)
    }
}

impl State {
    /// Returns the recipients of a message to `group`, or a refusal if `sender` may not post.
    pub(super) fn recipients(&self, group: u64, sender: u64) -> Result<Vec<u64>, CallFailure> {
        let group = self.groups.get(&group).ok_or_else(|| refusal("NO_SUCH_CONVERSATION"))?;
        if !group.members.contains_key(&sender) {
            return Err(refusal("NOT_MEMBER"));
        }
        Ok(group.members.keys().copied().collect())
    }

    /// Returns the next position of a conversation.
    pub(super) fn next_position(&self, conversation: u64) -> u64 {
        let messages = self.conversations.get(&conversation).map_or(0, Vec::len);
        let changes = self.groups.get(&conversation).map_or(0, |group| group.changes.len());
        (messages + changes) as u64 + 1
    }

    /// Appends to the streams of the devices of `users`.
    pub(super) fn push(&mut self, users: &[u64], event: impl Fn(u64) -> StreamEvent) {
        for ((user, _), inbox) in &mut self.devices {
            if users.contains(user) {
                inbox.items.push(event(inbox.items.len() as u64 + 1));
                inbox.wake.as_ref().map(|wake| wake.send(()));
            }
        }
    }

    fn page(&self, conversation: u64, after: u64) -> Page {
        let items = self.conversations.get(&conversation).into_iter().flatten();
        let changes = self.groups.get(&conversation).map_or(&[][..], |group| &group.changes);
        Page {
            items: items.filter(|it| it.position > after).cloned().collect(),
            changes: changes.iter().filter(|it| it.position > after).cloned().collect(),
            last_position: self.next_position(conversation) - 1,
            marks: None,
        }
    }

    fn change(&mut self, request: &MembershipRequest) -> Result<MembershipResult, CallFailure> {
        let id = match request.change {
            ChangeKind::Create => group_id(request.caller.user, request.caller.device, request.client_id),
            _ => request.group,
        };
        let position = self.next_position(id);
        let actor = request.caller.user;
        if request.change == ChangeKind::Create {
            self.groups.entry(id).or_default().creator = actor;
        }
        let group = self
            .groups
            .get_mut(&id)
            .ok_or_else(|| refusal("NO_SUCH_CONVERSATION"))?;
        let is_member = group.members.contains_key(&actor);
        let allowed = match request.change {
            ChangeKind::Create => true,
            ChangeKind::Join => !group.removed.contains(&actor),
            ChangeKind::Remove => is_member && group.creator == actor,
            ChangeKind::Add | ChangeKind::Leave => is_member,
        };
        if !allowed {
            return Err(refusal("NOT_MEMBER"));
        }
        let lets_in = request.change.adds_members();
        let mut users = request.users.clone();
        if !matches!(request.change, ChangeKind::Add | ChangeKind::Remove) {
            users.push(actor);
        }
        users.retain(|user| group.members.contains_key(user) != lets_in);
        users.sort_unstable();
        users.dedup();
        if lets_in && group.members.len() + users.len() > MEMBERS_MAX {
            return Err(refusal("GROUP_FULL"));
        }
        let before: Vec<u64> = group.members.keys().copied().collect();
        for user in &users {
            if lets_in {
                group.members.insert(*user, position);
                group.removed.retain(|other| other != user);
            } else {
                group.members.remove(user);
                if request.change == ChangeKind::Remove {
                    group.removed.push(*user);
                }
            }
        }
        let members = group.members.len() as u64;
        if users.is_empty() {
            return Ok(MembershipResult {
                position: position - 1,
                members,
            });
        }
        let change = GroupChange {
            position,
            kind: request.change,
            actor,
            client_id: request.client_id,
            users: users.clone(),
        };
        group.changes.push(change.clone());
        let concerned = [&before[..], &users].concat();
        self.push(&concerned, |sequence| StreamEvent::Notice {
            sequence,
            notice: Notice::Change {
                log: format!("c:{id}"),
                change: change.clone(),
            },
        });
        Ok(MembershipResult { position, members })
    }
}

fn group_id(user: u64, device: u32, client_id: u64) -> u64 {
    (1 << 63) | (user << 40) | (u64::from(device) << 32) | client_id
}

#[async_trait]
impl GroupChatClient for Client {
    fn new_group_id(&self, user: u64, device: u32, client_id: u64) -> u64 {
        group_id(user, device, client_id)
    }
    fn shard_of_conversation(&self, conversation: u64) -> String {
        // Matches `Client::conversation` for a pair.
        format!(
            "shard:{}",
            ((conversation >> 32) + (conversation & u64::from(u32::MAX))) % SHARDS
        )
    }
    async fn change_membership(
        &self,
        change: &MembershipRequest,
        _timeout: Duration,
    ) -> AttemptResult<MembershipResult> {
        match self.service.refused() {
            Some(failure) => AttemptResult::failed(failure),
            None => AttemptResult {
                result: lock(&self.service.state).change(change),
                answered_by: None,
            },
        }
    }
    async fn first_page(&self, caller: Caller, conversation: u64, _timeout: Duration) -> AttemptResult<Page> {
        let state = lock(&self.service.state);
        let joined = state
            .groups
            .get(&conversation)
            .and_then(|group| group.members.get(&caller.user));
        match joined {
            Some(joined) => AttemptResult::ok(state.page(conversation, joined - 1), None),
            None if !state.groups.contains_key(&conversation) => AttemptResult::ok(state.page(conversation, 0), None),
            None => AttemptResult::failed(refusal("NOT_MEMBER")),
        }
    }
    async fn audit(&self, conversation: u64, after: u64, _timeout: Duration) -> AttemptResult<Page> {
        if let Some(failure) = self.service.refused() {
            return AttemptResult::failed(failure);
        }
        let mut page = lock(&self.service.state).page(conversation, after);
        if page.changes.is_empty() {
            page.items.truncate(7);
        }
        AttemptResult::ok(page, None)
    }
}

fn group_load() -> LoadSpec {
    LoadSpec {
        class: class::GROUP,
        probe: None,
        settings: GroupSpec {
            groups: 2,
            members: 10,
            changes_percent: 50,
        }
        .to_settings(),
        ..load()
    }
}

fn subjects(recorder: &Recorder) -> Vec<Operation> {
    let classes = [class::GROUP, Class::Send];
    classes.into_iter().flat_map(|class| ops(recorder, class)).collect()
}

#[tokio::test(start_paused = true)]
async fn group_load_covers_all_changes_and_reaches_members() {
    let (mut workload, recorder, service) = setup(Behaviour::default(), group_load());
    assert!(run(&mut workload, &service).await, "it drains");
    assert_eq!(workload.pending(), 0);
    let operations = subjects(&recorder);
    let done = |wanted: ChangeKind| {
        let done = operations.iter().filter(|op| {
            op.outcome == Outcome::Ok
                && matches!(op.subject.get(), Some(ChatSubject::Change { change, .. }) if *change == wanted)
        });
        done.count()
    };
    for kind in [
        ChangeKind::Create,
        ChangeKind::Add,
        ChangeKind::Join,
        ChangeKind::Leave,
        ChangeKind::Remove,
    ] {
        assert!(done(kind) > 1, "{kind:?} happened {} times", done(kind));
    }
    let refused = |error: &str| {
        operations
            .iter()
            .filter(|op| op.error.as_deref() == Some(error))
            .count()
    };
    assert!(refused("GROUP_FULL") > 0, "no join hit a full group");
    assert!(refused("NOT_MEMBER") > 0, "no non-member tried to post");
    let events = recorder.recorded().events;
    let history_reads = events.iter().filter(
        |event| matches!(event.get(), Some(QueryResult { answer: Answer::Log { items, .. }, .. }) if !items.is_empty()),
    );
    assert!(history_reads.count() > 5);
    let notifications = events.iter().filter(|event| {
        matches!(
            event,
            Event::Notification(it) if matches!(it.notice.get(), Some(Notice::Change { .. }))
        )
    });
    assert!(notifications.count() > 50, "every member is notified of every change");

    let history = History::new(recorder.recorded().header, events);
    let system = &history.systems["main"];
    assert!(memberships(system).len() > 2, "users created additional groups");
    let posted: Vec<_> = system
        .items
        .values()
        .filter(|item| item.group && item.acked.is_some())
        .collect();
    assert!(posted.len() > 100);
    assert!(
        posted.iter().all(|item| item.recipients.contains(&item.author)),
        "its author is a member"
    );
    let required = system.deliveries().filter(|it| it.is_due());
    assert!(required.clone().count() > 1000);
    assert!(
        required.clone().all(|it| it.delivered.is_some()),
        "every message was delivered"
    );
    let findings = firedrill_check::evaluate(&history, firedrill_check::all());
    let violated: Vec<_> = findings.iter().filter(|it| it.violated > 0).collect();
    assert!(violated.is_empty(), "{violated:?}");
}

#[tokio::test(start_paused = true)]
async fn lost_group_delivery_stays_pending() {
    let behaviour = Behaviour::with(|it| it.lose_delivery = Some(50));
    let (mut workload, _, service) = setup(behaviour, group_load());
    assert!(!run(&mut workload, &service).await, "the drain must time out");
    assert!(workload.pending() > 0);
}

#[test]
fn group_load_needs_at_least_one_group() {
    let spec = LoadSpec {
        settings: GroupSpec::default().to_settings(),
        ..group_load()
    };
    assert!(check(&spec).is_err());
    assert!(check(&group_load()).is_ok());
}
