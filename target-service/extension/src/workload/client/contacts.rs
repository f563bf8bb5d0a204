//! The client trait for address book loads.

use std::time::Duration;

use async_trait::async_trait;
use firedrill_workload::client::AttemptResult;

use super::group_chat::Caller;
use crate::history::Contact;

/// The response to a contact import.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ImportResult {
    /// How many phone numbers were new to the address book.
    pub added: u64,
}

/// The address book calls of a messaging service, for one group of users.
#[async_trait]
pub trait ContactsClient: Send + Sync + 'static {
    /// Adds phone numbers to the caller's address book, ignoring those already in it.
    async fn import_contacts(
        &self,
        caller: Caller,
        phones: &[String],
        timeout: Duration,
    ) -> AttemptResult<ImportResult>;
    /// Returns all of the caller's contacts.
    async fn contacts(&self, caller: Caller, timeout: Duration) -> AttemptResult<Vec<Contact>>;
}
