//! The events and operation details that the chat service adds to a history. See docs/history-format.md.

mod gateway;
mod membership;
mod social;
mod status_page;
mod subject;
#[cfg(test)]
mod tests;
mod user_state;

use firedrill_core::history::{HistoryExtension, SystemView, register_history_extension};
pub use gateway::{DiscoverySample, GatewaySample, GatewayStats};
pub use membership::{Membership, MembershipSpan, Memberships, memberships};
pub use social::{Answer, ChangeKind, Contact, GroupChange, Notice, QueryResult, group_changes};
pub use status_page::{PageHealth, StatusPageReport, StatusPageSample};
pub use subject::ChatSubject;
pub use user_state::{Marks, OnlineStatus, Thread, UNREAD_MAX};

struct ChatHistory;

impl HistoryExtension for ChatHistory {
    fn name(&self) -> &'static str {
        "chat"
    }

    fn application_errors(&self) -> &'static [&'static str] {
        &["GROUP_FULL", "NOT_MEMBER", "NO_SUCH_CONVERSATION"]
    }

    fn index(&self, system: &mut SystemView) {
        system.reports_digests |= system.kind == "messaging";
        // The recipients of a group message are the members at its position.
        let groups = memberships(system);
        if groups.is_empty() {
            return;
        }
        for item in system.items.values_mut().filter(|item| item.group) {
            if let (Some(group), Some(position)) = (groups.get(item.log.as_str()), item.position) {
                item.recipients = group.members_at(position).collect();
            }
        }
    }
}

register_history_extension!(ChatHistory);
