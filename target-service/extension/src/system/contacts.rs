//! Address book calls of the messaging client.

use std::time::Duration;

use async_trait::async_trait;
use firedrill_proto::chat::v1::{ContactsRequest, ImportContactsRequest};
use firedrill_workload::client::{AttemptResult, CallFailure};

use super::{
    client::ChatOverGrpc,
    wire::{contact, lane_of, wire_caller},
};
use crate::history::Contact;
use crate::workload::client::{Caller, ContactsClient, ImportResult};

/// Maximum pages fetched for one contact list; far more than any address book needs.
const PAGES_MAX: usize = 64;

#[async_trait]
impl ContactsClient for ChatOverGrpc {
    async fn import_contacts(
        &self,
        caller: Caller,
        phones: &[String],
        timeout: Duration,
    ) -> AttemptResult<ImportResult> {
        let entry = self.call_client(lane_of(caller), timeout).await;
        let request = ImportContactsRequest {
            caller: Some(wire_caller(caller)),
            phones: phones.to_vec(),
            epoch: 0,
        };
        self.attempt_result(&entry, entry.client.import_contacts(request).await, |response| {
            ImportResult { added: response.added }
        })
    }

    async fn contacts(&self, caller: Caller, timeout: Duration) -> AttemptResult<Vec<Contact>> {
        let entry = self.call_client(lane_of(caller), timeout).await;
        let mut contacts: Vec<Contact> = Vec::new();
        for _ in 0..PAGES_MAX {
            let request = ContactsRequest {
                caller: Some(wire_caller(caller)),
                after: contacts.last().map_or_else(String::new, |last| last.phone.clone()),
                epoch: 0,
            };
            let page = entry.client.contacts(request).await;
            let AttemptResult { result, answered_by } = self.attempt_result(&entry, page, |response| response.contacts);
            match result {
                Err(failure) => {
                    return AttemptResult {
                        result: Err(failure),
                        answered_by,
                    };
                }
                Ok(page) if page.is_empty() => {
                    return AttemptResult {
                        result: Ok(contacts),
                        answered_by,
                    };
                }
                Ok(page) => contacts.extend(page.into_iter().map(contact)),
            }
        }
        AttemptResult::failed(CallFailure {
            retryable: false,
            ..CallFailure::refused(format!("the contact list has more than {PAGES_MAX} pages"))
        })
    }
}
