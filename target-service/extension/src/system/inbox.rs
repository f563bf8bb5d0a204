//! Conversation list, receipt and presence calls of the messaging client.

use std::time::Duration;

use async_trait::async_trait;
use firedrill_proto::chat::v1::{
    OpenRequest, OpenResponse, PresenceRequest, Thread as WireThread, UpdateReceiptRequest,
};
use firedrill_workload::client::AttemptResult;

use super::{
    client::ChatOverGrpc,
    wire::{lane_of, log, wire_caller},
};
use crate::history::{Marks, OnlineStatus, Thread};
use crate::workload::client::{Caller, ConversationList, InboxClient};

#[async_trait]
impl InboxClient for ChatOverGrpc {
    async fn open(&self, caller: Caller, timeout: Duration) -> AttemptResult<ConversationList> {
        let entry = self.call_client(lane_of(caller), timeout).await;
        let request = OpenRequest {
            caller: Some(wire_caller(caller)),
            after: 0,
            epoch: 0,
        };
        self.attempt_result(&entry, entry.client.open(request).await, conversation_list)
    }

    async fn send_receipt(
        &self,
        caller: Caller,
        conversation: u64,
        delivered: u64,
        read: u64,
        timeout: Duration,
    ) -> AttemptResult<Marks> {
        let entry = self.call_client(lane_of(caller), timeout).await;
        let request = UpdateReceiptRequest {
            caller: Some(wire_caller(caller)),
            conversation,
            delivered,
            read,
            epoch: 0,
        };
        self.attempt_result(&entry, entry.client.update_receipt(request).await, |response| Marks {
            delivered: response.delivered,
            read: response.read,
            unread: response.unread,
        })
    }

    async fn presence(&self, caller: Caller, user: u64, timeout: Duration) -> AttemptResult<Vec<OnlineStatus>> {
        let entry = self.call_client(lane_of(caller), timeout).await;
        let request = PresenceRequest {
            user,
            epoch: 0,
            caller: Some(wire_caller(caller)),
        };
        self.attempt_result(&entry, entry.client.presence(request).await, |response| {
            let devices = response.devices.iter().map(|device| OnlineStatus {
                device: device.device,
                online: device.online,
                pending: device.unacknowledged,
            });
            devices.collect()
        })
    }
}

fn conversation_list(response: OpenResponse) -> ConversationList {
    ConversationList {
        current: response.current,
        more: response.next != 0,
        threads: response.threads.into_iter().map(thread).collect(),
    }
}

fn thread(thread: WireThread) -> Thread {
    Thread {
        log: log(thread.conversation),
        group: thread.group,
        last_position: thread.last_position,
        marks: Marks {
            delivered: thread.delivered,
            read: thread.read,
            unread: thread.unread,
        },
        joined: thread.joined,
        left: thread.left,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conversation_page_translates_all_fields() {
        let wire = WireThread {
            conversation: 7,
            group: true,
            last_position: 9,
            unread: 2,
            delivered: 8,
            read: 5,
            joined: 6,
            left: 1,
            ..WireThread::default()
        };
        let conversation_list = conversation_list(OpenResponse {
            threads: vec![wire],
            next: 7,
            current: true,
            ..OpenResponse::default()
        });
        assert!(conversation_list.current && conversation_list.more);
        let marks = Marks {
            delivered: 8,
            read: 5,
            unread: 2,
        };
        assert_eq!(
            conversation_list.threads,
            [Thread {
                log: "c:7".to_owned(),
                group: true,
                last_position: 9,
                marks,
                joined: 6,
                left: 1,
            }]
        );
        assert_eq!(conversation_list.threads[0].unread_after(), 6);
    }
}
