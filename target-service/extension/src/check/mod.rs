//! Checks on chat features: accounts, groups, contacts, receipts, presence and the status page.
//!
//! | check | violated when |
//! |---|---|
//! | cross-user-leak | a user receives data from a conversation that they were never part of |
//! | membership-leak, history-leak | a user receives group messages while not a member; reads messages from before joining |
//! | missed-after-join | a new member misses the first message after joining |
//! | outsider-accepted | a group accepts more than 200 members, or a message from a non-member |
//! | phantom-contact | a contact does not come from any import |
//! | unread-count | an unread count does not match the log |
//! | early-receipt, receipt-regress | a receipt precedes what it confirms; a delivery or read mark goes back |
//! | ghost-online | a device is reported online long after it stopped responding |
//! | shrinking-history | a session no longer sees messages that it saw before |
//! | account | a phone number has two accounts, or an accepted sign-up is lost |
//! | false-all-clear | the status page reports all clear, or does not answer, while the service is unhealthy |
//!
//! `features` has the checks on expiry, files, encryption and pinned chats.
//! `lost_membership_change` and `preexisting_account` add assertions to `lost-acked` and `assumptions`.

mod account;
mod cross_user_leak;
mod early_receipt;
mod false_all_clear;
pub(crate) mod features;
mod ghost_online;
mod history_leak;
mod lost_membership_change;
mod marks;
mod membership_leak;
mod missed_after_join;
mod outsider_accepted;
mod phantom_contact;
mod preexisting_account;
mod receipt_regress;
mod shrinking_history;
#[cfg(test)]
mod tests;
mod unread_count;
