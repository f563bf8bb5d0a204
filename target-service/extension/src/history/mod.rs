//! The events and operation details that the chat service adds to a history. See docs/history-format.md.

mod dependencies;
mod features;
mod gateway;
mod membership;
mod social;
mod status_page;
mod subject;
#[cfg(test)]
mod tests;
mod user_state;

pub use features::{FeatureEvent, Observation, Place};
use firedrill_analysis::window::{HistoryExtension, SystemView, register_history_extension};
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

    fn is_independent(&self, plan: &firedrill_core::plan::RecordedPlan, from: &str, to: &str) -> bool {
        dependencies::is_independent(plan, from, to)
    }

    fn finish(&self, system: &mut SystemView) {
        system.reports_digests |= system.kind == "messaging";
        // The recipients of a group message are the members at its position.
        let groups = memberships(system).into_iter();
        system.group_members = groups
            .map(|(log, group)| (log, group.members_after_changes()))
            .collect();
    }
}

register_history_extension!(ChatHistory);
firedrill_core::register_application_errors!(&["GROUP_FULL", "NOT_MEMBER", "NO_SUCH_CONVERSATION"]);
