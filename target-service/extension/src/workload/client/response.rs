//! Adds the details of each response to the subject that is recorded for its operation.

use firedrill_core::history::Subject;
use firedrill_workload::engine::Response;

use super::messages::{
    Account, CommittedMessage, ConversationList, ImportResult, MembershipResult, OpenedSession, Page,
};
use crate::history::{ChatSubject, Marks};

impl Response for Account {
    fn update_subject(&self, subject: &mut Subject) {
        if let Some(ChatSubject::Account { user, created, .. }) = subject.get_mut() {
            (*user, *created) = (Some(self.user), Some(self.created));
        }
    }
}

impl Response for OpenedSession {
    fn update_subject(&self, subject: &mut Subject) {
        if let Subject::Device { session, .. } = subject {
            *session = Some(self.session);
        }
    }
}

impl Response for CommittedMessage {
    fn update_subject(&self, subject: &mut Subject) {
        if let Subject::Item { position, repeated, .. } = subject {
            (*position, *repeated) = (Some(self.position), Some(self.repeated));
        }
    }
}

impl Response for MembershipResult {
    fn update_subject(&self, subject: &mut Subject) {
        if let Some(ChatSubject::Change { position, members, .. }) = subject.get_mut() {
            (*position, *members) = (Some(self.position), Some(self.members));
        }
    }
}

impl Response for ImportResult {
    fn update_subject(&self, subject: &mut Subject) {
        if let Some(ChatSubject::Import { added, .. }) = subject.get_mut() {
            *added = Some(self.added);
        }
    }
}

/// Pages are recorded as a separate event.
impl Response for Page {}

/// Conversation lists are recorded as a separate event.
impl Response for ConversationList {}

impl Response for Marks {
    fn update_subject(&self, subject: &mut Subject) {
        if let Some(ChatSubject::Receipt { marks, .. }) = subject.get_mut() {
            *marks = Some(*self);
        }
    }
}
