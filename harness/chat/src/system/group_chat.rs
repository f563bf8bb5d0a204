//! Group chat calls of the messaging client.

use std::time::Duration;

use async_trait::async_trait;
use firedrill_proto::chat::v1::{
    AuditRequest, Caller as WireCaller, ChangeGroupRequest, GroupChange as WireChange, GroupChangeKind, HistoryRequest,
    Notice as WireNotice, StoredMessage, notice::What,
};
use firedrill_workload::client::AttemptResult;
use target_service::chat::ids;

use super::{
    client::{ChatOverGrpc, PAGE, lane, read_item},
    contacts,
};
use crate::history::{ChangeKind, GroupChange, Notice};
use crate::workload::client::{Caller, GroupChatClient, MembershipRequest, MembershipResult, Page};

#[async_trait]
impl GroupChatClient for ChatOverGrpc {
    fn new_group_id(&self, user: u64, device: u32, client_id: u64) -> u64 {
        ids::group_id(user, device, client_id)
    }

    fn shard_of_conversation(&self, conversation: u64) -> String {
        self.shard_map.shard_of(conversation)
    }

    async fn change_membership(
        &self,
        change: &MembershipRequest,
        timeout: Duration,
    ) -> AttemptResult<MembershipResult> {
        let entry = self.call_client(lane_of(change.caller), timeout).await;
        let request = ChangeGroupRequest {
            caller: Some(wire_caller(change.caller)),
            client_id: change.client_id,
            kind: wire_kind(change.change).into(),
            group: if change.change == ChangeKind::Create {
                0
            } else {
                change.group
            },
            users: change.users.clone(),
            open: true,
            epoch: 0,
        };
        self.attempt_result(&entry, entry.client.change_group(request).await, |response| {
            MembershipResult {
                position: response.position,
                members: response.members,
            }
        })
    }

    async fn first_page(&self, caller: Caller, conversation: u64, timeout: Duration) -> AttemptResult<Page> {
        let entry = self.call_client(lane_of(caller), timeout).await;
        let request = HistoryRequest {
            conversation,
            after: 0,
            limit: PAGE,
            epoch: 0,
            caller: Some(wire_caller(caller)),
        };
        self.attempt_result(&entry, entry.client.history(request).await, |response| {
            page(&response.messages, response.last_position)
        })
    }

    async fn audit(&self, conversation: u64, after: u64, timeout: Duration) -> AttemptResult<Page> {
        let entry = self.admin_client(timeout).await;
        let request = AuditRequest {
            conversation,
            after,
            limit: PAGE,
            epoch: 0,
        };
        self.attempt_result(&entry, entry.client.audit(request).await, |response| {
            page(&response.messages, response.last_position)
        })
    }
}

pub(super) const fn lane_of(caller: Caller) -> u64 {
    lane(caller.user, caller.device)
}

pub(super) const fn wire_caller(caller: Caller) -> WireCaller {
    WireCaller {
        user: caller.user,
        device: caller.device,
        session: caller.session,
    }
}

const fn wire_kind(change: ChangeKind) -> GroupChangeKind {
    match change {
        ChangeKind::Create => GroupChangeKind::GroupCreate,
        ChangeKind::Add => GroupChangeKind::GroupAdd,
        ChangeKind::Join => GroupChangeKind::GroupJoin,
        ChangeKind::Leave => GroupChangeKind::GroupLeave,
        ChangeKind::Remove => GroupChangeKind::GroupRemove,
    }
}

/// Builds a page, separating messages from membership changes.
pub(super) fn page(stored: &[StoredMessage], last_position: u64) -> Page {
    let messages = stored.iter().filter(|message| message.change.is_none());
    let changes = stored.iter().filter_map(|message| {
        let change = translate(message.change.as_ref()?, message.client_id)?;
        Some(GroupChange {
            position: message.position,
            ..change
        })
    });
    Page {
        items: messages.map(read_item).collect(),
        changes: changes.collect(),
        last_position,
    }
}

/// Converts a membership change. Returns `None` for an unknown kind.
fn translate(change: &WireChange, client_id: u64) -> Option<GroupChange> {
    let kind = match change.kind() {
        GroupChangeKind::GroupCreate => ChangeKind::Create,
        GroupChangeKind::GroupAdd => ChangeKind::Add,
        GroupChangeKind::GroupJoin => ChangeKind::Join,
        GroupChangeKind::GroupLeave => ChangeKind::Leave,
        GroupChangeKind::GroupRemove => ChangeKind::Remove,
        GroupChangeKind::Unspecified => return None,
    };
    Some(GroupChange {
        position: change.position,
        kind,
        actor: change.actor,
        client_id,
        users: change.users.clone(),
    })
}

/// Converts a stream entry that is not a message.
pub(super) fn notice(notice: WireNotice) -> Notice {
    match notice.what {
        Some(What::Change(change)) => translate(&change, 0).map_or(Notice::Other, |translated| Notice::Change {
            log: log(change.conversation),
            change: translated,
        }),
        Some(What::Receipt(receipt)) => Notice::Receipt {
            log: log(receipt.conversation),
            user: receipt.user,
            delivered: receipt.delivered,
            read: receipt.read,
            unread: receipt.unread,
        },
        Some(What::Contact(contact)) => Notice::Contact {
            contact: contacts::translate(contact),
        },
        None => Notice::Other,
    }
}

pub(super) fn log(conversation: u64) -> String {
    format!("c:{conversation}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stored(position: u64, change: Option<GroupChangeKind>) -> StoredMessage {
        StoredMessage {
            position,
            client_id: 7,
            change: change.map(|kind| WireChange {
                conversation: 9,
                position,
                kind: kind.into(),
                actor: 3,
                users: vec![3, 4],
                successor: 0,
            }),
            ..StoredMessage::default()
        }
    }

    #[test]
    fn page_separates_messages_from_changes() {
        let page = page(
            &[
                stored(1, Some(GroupChangeKind::GroupCreate)),
                stored(2, None),
                stored(3, Some(GroupChangeKind::Unspecified)),
            ],
            3,
        );
        assert_eq!(page.items.iter().map(|it| it.position).collect::<Vec<_>>(), [2]);
        let created = GroupChange {
            position: 1,
            kind: ChangeKind::Create,
            actor: 3,
            client_id: 7,
            users: vec![3, 4],
        };
        assert_eq!(page.changes, [created], "unknown change kinds are skipped");
    }

    #[test]
    fn change_kinds_round_trip() {
        for kind in [
            ChangeKind::Create,
            ChangeKind::Add,
            ChangeKind::Join,
            ChangeKind::Leave,
            ChangeKind::Remove,
        ] {
            let wire = stored(1, Some(wire_kind(kind))).change;
            assert_eq!(wire.and_then(|it| translate(&it, 0)).map(|it| it.kind), Some(kind));
        }
        assert_eq!(notice(WireNotice::default()), Notice::Other);
    }
}
