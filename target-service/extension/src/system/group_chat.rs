//! Group chat calls of the messaging client.

use std::time::Duration;

use async_trait::async_trait;
use firedrill_proto::chat::v1::{AuditRequest, ChangeGroupRequest, HistoryRequest};
use firedrill_workload::client::AttemptResult;
use target_service::chat::ids;

use super::{
    client::{ChatOverGrpc, PAGE},
    wire::{lane_of, page, wire_caller, wire_kind},
};
use crate::history::{ChangeKind, Marks};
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
            let members = response.members.iter();
            let marks = members.map(|it| {
                (
                    it.user,
                    Marks {
                        delivered: it.delivered,
                        read: it.read,
                        unread: 0,
                    },
                )
            });
            Page {
                marks: Some(marks.collect()),
                ..page(&response.messages, response.last_position)
            }
        })
    }
}
