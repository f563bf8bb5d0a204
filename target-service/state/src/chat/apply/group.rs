//! Group membership, stored on the home shard of the group's conversation.
//!
//! A membership change takes a position in the conversation's order, like a message. A message is delivered to exactly
//! the users who are members when it commits. A member therefore sees everything from its own join up to and including
//! its own departure.

use firedrill_proto::chat::v1::{ChangeGroupResponse, GroupChange, GroupChangeKind, GroupCommand, OutboxItem};
use prost::Message as _;
use xxhash_rust::xxh3::xxh3_64;

use super::{Applier, Step, granted, send::SendOrigin};
use crate::chat::{
    error::ChatError,
    keys::{Key, u64_at},
    records::{Conversation, Member, Present, StoredBody},
    refused::Refused,
    reply::Reply,
    store,
    validate::{self, REMOVED_MAX},
};

impl Applier<'_> {
    /// Applies a group change atomically, once per client id.
    pub(super) fn change_group(&mut self, command: &GroupCommand) -> Step<Reply> {
        let id = granted!(validate::change_group(command, self.meta.shards));
        granted!(self.may_change(id)?);
        self.expire_client_ids()?;
        let sending = SendOrigin {
            sender: command.actor,
            device: command.device,
            session: command.session,
            client_id: command.client_id,
            newest_session: command.newest_session,
        };
        let hash = content_hash(command);
        if let Some(first) = self.find_dedup(&sending, id)? {
            if first.conversation != id || first.body_hash != hash {
                return Ok(Err(Refused::ClientIdReused {
                    client_id: command.client_id,
                }));
            }
            return self.group_changed_reply(id, first.position, true);
        }
        granted!(self.may_send(&sending)?);
        let (mut record, change) = granted!(self.plan_change(id, command)?);
        if change.users.is_empty() {
            // Record no-ops too: a retry that arrives after another user's change must not undo it.
            self.record_dedup(&sending, id, record.last_position, hash)?;
            return self.group_changed_reply(id, record.last_position, false);
        }
        // Departing members are notified too.
        let mut affected = self.members(id)?;
        affected.extend(&change.users);
        affected.sort_unstable();
        affected.dedup();
        let to = self.by_shard(affected);
        granted!(self.check_outbox_capacity(to.keys().copied(), self.settings.outbox_max)?);
        record.last_position += 1;
        let mut change = GroupChange {
            position: record.last_position,
            ..change
        };
        self.apply_membership_change(id, &mut record, &change)?;
        change.successor = self.transfer_admin(id, &mut record)?;
        self.put_tracked(&Key::conversation(id), &record)?;
        let stored = StoredBody {
            sender: command.actor,
            device: command.device,
            client_id: command.client_id,
            time_ms: self.meta.time_ms,
            change: Some(change.clone()),
            ..StoredBody::default()
        };
        self.put_tracked(&Key::message(id, change.position), &stored)?;
        self.record_dedup(&sending, id, change.position, hash)?;
        let item = OutboxItem {
            conversation: id,
            position: change.position,
            sender: command.actor,
            sender_device: command.device,
            client_id: command.client_id,
            change: Some(change.clone()),
            ..OutboxItem::default()
        };
        self.post(to, &item)?;
        self.group_changed_reply(id, change.position, false)
    }

    fn group_changed_reply(&self, id: u64, position: u64, repeated: bool) -> Step<Reply> {
        let record: Conversation = store::get(self.table, &Key::conversation(id))?.unwrap_or_default();
        Ok(Ok(Reply::GroupChanged(ChangeGroupResponse {
            group: id,
            position,
            members: record.members,
            repeated,
        })))
    }

    /// Checks the actor's permission and computes which users the change affects.
    fn plan_change(&self, id: u64, command: &GroupCommand) -> Step<(Conversation, GroupChange)> {
        use GroupChangeKind::{GroupAdd, GroupCreate, GroupJoin, GroupLeave, GroupRemove};
        let actor = command.actor;
        let stored: Option<Conversation> = store::get(self.table, &Key::conversation(id))?;
        let kind = command.kind();
        let mut record = match (stored, kind) {
            (None, GroupCreate) => Conversation {
                group: true,
                creator: actor,
                open: command.open,
                ..Conversation::default()
            },
            (Some(_), GroupCreate) => return Ok(Err(Refused::ConversationIdCollision { conversation: id })),
            (Some(record), _) if record.group => record,
            _ => return Ok(Err(Refused::NoSuchConversation { conversation: id })),
        };
        let membership = store::get::<Member>(self.table, &Key::member(id, actor))?;
        let not_allowed = Refused::NotMember {
            conversation: id,
            user: actor,
        };
        let allowed = match kind {
            GroupCreate => true,
            GroupAdd => membership.is_some(),
            // A removed user can return only by being added by a member.
            GroupJoin => membership.is_some() || (record.open && !store::has(self.table, &Key::removed(id, actor))?),
            GroupLeave => membership.is_some(),
            GroupRemove => membership.is_some() && record.creator == actor,
            GroupChangeKind::Unspecified => false,
        };
        if !allowed {
            return Ok(Err(not_allowed));
        }
        let mut users = match kind {
            GroupCreate => [&[actor], &command.users[..]].concat(),
            GroupJoin | GroupLeave => vec![actor],
            _ => command.users.clone(),
        };
        users.sort_unstable();
        users.dedup();
        let is_addition = matches!(kind, GroupCreate | GroupAdd | GroupJoin);
        let mut affected = Vec::with_capacity(users.len());
        for user in users {
            if store::has(self.table, &Key::member(id, user))? != is_addition {
                affected.push(user);
            }
        }
        let count = affected.len() as u64;
        if is_addition {
            record.members += count;
            if record.members > self.group_max() {
                return Ok(Err(Refused::GroupFull {
                    conversation: id,
                    max: self.settings.group_max,
                }));
            }
        } else {
            record.members -= count;
        }
        let change = GroupChange {
            conversation: id,
            position: 0,
            kind: command.kind,
            actor,
            users: affected,
            successor: 0,
        };
        Ok(Ok((record, change)))
    }

    const fn group_max(&self) -> u64 {
        if self.bugs.has(crate::chat::InjectedBug::IgnoreGroupLimit) {
            return u64::MAX;
        }
        self.settings.group_max
    }

    fn apply_membership_change(
        &mut self,
        id: u64,
        record: &mut Conversation,
        change: &GroupChange,
    ) -> Result<(), ChatError> {
        use GroupChangeKind::{GroupAdd, GroupCreate, GroupJoin, GroupRemove};
        let is_addition = matches!(change.kind(), GroupCreate | GroupAdd | GroupJoin);
        for &user in &change.users {
            if is_addition {
                let member = Member {
                    joined: change.position,
                    ..Member::default()
                };
                self.put_tracked(&Key::member(id, user), &member)?;
                if self.remove_tracked(&Key::removed(id, user))? {
                    record.removed -= 1;
                }
                continue;
            }
            self.remove_tracked(&Key::member(id, user))?;
            if change.kind() == GroupRemove && record.open {
                self.put_tracked(&Key::removed(id, user), &Present {})?;
                record.removed += 1;
                // A full removal list cannot block more users, so the group becomes invite-only.
                record.open = record.removed < REMOVED_MAX;
            }
        }
        Ok(())
    }

    /// If the member who may remove others has left, passes that right to the earliest member, breaking ties by lowest
    /// id. Returns the successor, or 0 if there is none.
    fn transfer_admin(&self, id: u64, record: &mut Conversation) -> Result<u64, ChatError> {
        if !self.is_v2() || store::has(self.table, &Key::member(id, record.creator))? {
            return Ok(0);
        }
        let mut first: Option<(u64, u64)> = None;
        for (key, member) in store::scan::<Member>(self.table, &Key::members(id), usize::MAX, usize::MAX)? {
            let user = u64_at(&key, 9).ok_or_else(|| store::corrupt(&key, "too short"))?;
            let candidate = (member.joined, user);
            first = Some(first.map_or(candidate, |first| first.min(candidate)));
        }
        // The group is empty; the next user to join becomes the successor.
        let Some((_, successor)) = first else { return Ok(0) };
        record.creator = successor;
        Ok(successor)
    }

    /// Returns a group's members in id order.
    pub(super) fn members(&self, id: u64) -> Result<Vec<u64>, ChatError> {
        let found = store::scan::<Member>(self.table, &Key::members(id), usize::MAX, usize::MAX)?;
        found
            .into_iter()
            .map(|(key, _)| u64_at(&key, 9).ok_or_else(|| store::corrupt(&key, "too short")))
            .collect()
    }
}

/// Hashes the fields that a retry with the same client id must repeat.
fn content_hash(command: &GroupCommand) -> u64 {
    let content = GroupCommand {
        session: 0,
        newest_session: 0,
        ..command.clone()
    };
    xxh3_64(&content.encode_to_vec())
}
