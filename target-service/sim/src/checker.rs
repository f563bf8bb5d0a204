//! Checks the client history and device streams against a final read.
//!
//! The final read is linearizable and follows the fencing of all senders, so a message that is absent from it can never
//! be committed later.

use std::collections::{BTreeMap, BTreeSet};

use firedrill_proto::chat::v1::StoredMessage;

use crate::{
    Violation,
    groups::{self, Memberships},
    records::{Histories, MessageKey, Records, body, key_of, stored_key},
    report,
};

/// Runs all client-level checks and returns the violations.
#[must_use]
pub fn check_all(records: &Records, histories: &Histories) -> Vec<Violation> {
    let mut violations = Vec::new();
    for (&conversation, messages) in histories {
        check_history(records, conversation, messages, &mut violations);
    }
    check_no_lost_acks(records, histories, &mut violations);
    let memberships = groups::memberships(records, histories, &mut violations);
    for &device in records.sessions.keys() {
        check_stream(records, histories, &memberships, device, &mut violations);
    }
    groups::check_changes(records, histories, &mut violations);
    groups::check_lists(records, histories, &memberships, &mut violations);
    violations
}

/// Checks one conversation for gaps, duplicates, fabricated messages and per-sender order. The order is defined because
/// a sender waits for each response before its next send.
fn check_history(records: &Records, conversation: u64, messages: &[StoredMessage], violations: &mut Vec<Violation>) {
    let mut seen = BTreeSet::new();
    let mut latest = BTreeMap::new();
    for (expected, message) in (1..).zip(messages) {
        let key = stored_key(message);
        let place = format!("position {} of conversation {conversation:x}", message.position);
        if message.position != expected {
            report(
                violations,
                "gap-free history",
                format!("found {place}, expected position {expected}"),
            );
        }
        if message.change.is_some() {
            continue;
        }
        match records.sends.get(&key) {
            Some(sent)
                if sent.recipient == message.recipient
                    && message.body == body(key, sent.addressee())
                    && sent.conversation(key) == conversation => {}
            other => report(
                violations,
                "nothing invented",
                format!("{place} holds {key:?}, but the send was {other:?}"),
            ),
        }
        if !seen.insert(key) {
            report(
                violations,
                "exactly once",
                format!("{place} holds a duplicate of {key:?}"),
            );
        }
        if let Some(before) = latest.insert((key.sender, key.device), key.client_id)
            && before > key.client_id
        {
            report(
                violations,
                "sender's order",
                format!("{place} holds {key:?} after client id {before}"),
            );
        }
    }
}

/// Checks that every acknowledged send is stored at its reported position.
fn check_no_lost_acks(records: &Records, histories: &Histories, violations: &mut Vec<Violation>) {
    for (key, sent) in &records.sends {
        let Some(position) = sent.position else { continue };
        let conversation = sent.conversation(*key);
        let found = histories
            .get(&conversation)
            .and_then(|messages| messages.iter().find(|m| m.position == position))
            .map(stored_key);
        if found.as_ref() != Some(key) {
            let what = format!("{key:?} was acknowledged at {position} of {conversation:x}, which holds {found:?}");
            report(violations, "nothing acknowledged is lost", what);
        }
    }
}

/// Checks that a device received every expected message exactly once, in conversation order.
fn check_stream(
    records: &Records,
    histories: &Histories,
    memberships: &Memberships,
    device: (u64, u32),
    violations: &mut Vec<Violation>,
) {
    let mut seen = BTreeSet::new();
    let mut latest: BTreeMap<u64, u64> = BTreeMap::new();
    for delivery in records.streams.get(&device).into_iter().flatten() {
        let key = key_of(delivery);
        let what = || format!("{device:?} received {key:?} as sequence {}", delivery.sequence);
        if !seen.insert(key) {
            report(
                violations,
                "delivered once",
                format!("{}, which is a duplicate", what()),
            );
        }
        let before = latest.insert(delivery.conversation, delivery.position);
        if before.is_some_and(|before| before >= delivery.position) {
            let what = format!("{} at position {} after {before:?}", what(), delivery.position);
            report(violations, "delivered in order", what);
        }
        let group = memberships.get(&delivery.conversation);
        if group.is_some_and(|group| !group.belongs(device.0, delivery.position)) {
            report(violations, "only members hear", what());
        }
        let stored = histories
            .get(&delivery.conversation)
            .and_then(|messages| messages.iter().find(|m| m.position == delivery.position))
            .map(stored_key);
        if stored != Some(key) {
            let what = format!("{} at position {}, which holds {stored:?}", what(), delivery.position);
            report(violations, "delivered what is stored", what);
        }
    }
    for (key, joined) in expected_deliveries(records, histories, memberships, device) {
        if seen.contains(&key) {
            continue;
        }
        let check = match joined {
            true => "nothing missed after joining",
            false if key.sender == device.0 => "own devices keep up",
            false => "everything is delivered",
        };
        report(violations, check, format!("{device:?} never received {key:?}"));
    }
}

/// Returns the messages that a device must receive, each with whether it directly follows the user's joining of a
/// group.
///
/// These are the committed messages sent to or by its user, or to a group while the user was a member. Messages first
/// attempted before the device's session opened, or covered by a resync, are excluded.
pub(crate) fn expected_deliveries(
    records: &Records,
    histories: &Histories,
    memberships: &Memberships,
    device: (u64, u32),
) -> Vec<(MessageKey, bool)> {
    let Some(opened) = records.sessions.get(&device) else {
        return Vec::new();
    };
    let user = device.0;
    let stored = histories.values().flatten().filter(|it| it.change.is_none());
    let expected_deliveries = stored.filter_map(|message| {
        let key = stored_key(message);
        let sent = records.sends.get(&key)?;
        let conversation = sent.conversation(key);
        if sent.tried_at < opened.at || records.covered_by_resync(device, conversation, message.position) {
            return None;
        }
        if sent.group == 0 {
            return (sent.recipient == user || key.sender == user).then_some((key, false));
        }
        let period = memberships.get(&sent.group)?.period(user, message.position)?;
        Some((key, message.position == period.joined + 1))
    });
    expected_deliveries.collect()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use chat_state::chat::ids;
    use firedrill_proto::chat::v1::Delivery;

    use super::*;

    const CONVERSATION: (u64, u64) = (1, 2);

    fn key(client_id: u64) -> MessageKey {
        MessageKey {
            sender: 1,
            device: 1,
            client_id,
        }
    }

    /// Returns the checks violated after `corrupt` alters a history of two delivered messages from user 1 to user 2.
    fn violated_checks(
        corrupt: impl FnOnce(&mut Records, &mut Vec<StoredMessage>, &mut Vec<Delivery>),
    ) -> Vec<&'static str> {
        let conversation = ids::conversation_id(CONVERSATION.0, CONVERSATION.1);
        let mut records = Records::default();
        records.opened((2, 1), 9, Duration::ZERO);
        let (mut stored, mut deliveries) = (Vec::new(), Vec::new());
        for id in 1..=2 {
            records.record_attempt(key(id), 2, 0, Duration::from_secs(1));
            records.acknowledged(key(id), conversation, id);
            stored.push(StoredMessage {
                position: id,
                sender: 1,
                sender_device: 1,
                client_id: id,
                recipient: 2,
                body: body(key(id), 2),
                change: None,
            });
            deliveries.push(Delivery {
                sequence: id,
                conversation,
                position: id,
                sender: 1,
                sender_device: 1,
                client_id: id,
                body: body(key(id), 2),
            });
        }
        corrupt(&mut records, &mut stored, &mut deliveries);
        records.streams.insert((2, 1), deliveries);
        let violations = check_all(&records, &Histories::from([(conversation, stored)]));
        violations.into_iter().map(|v| v.check).collect()
    }

    #[test]
    fn valid_history_passes() {
        assert!(violated_checks(|_, _, _| {}).is_empty());
        // An unacknowledged send may be missing, and so may deliveries from before the device's session opened.
        assert!(violated_checks(|records, _, _| records.record_attempt(key(3), 2, 0, Duration::ZERO)).is_empty());
        let late = violated_checks(|records, _, deliveries| {
            records.opened((2, 1), 9, Duration::from_secs(2));
            deliveries.clear();
        });
        assert!(late.is_empty(), "{late:?}");
    }

    #[test]
    fn each_check_detects_its_violation() {
        assert_eq!(violated_checks(|_, _, d| d.truncate(1)), ["everything is delivered"]);
        assert_eq!(
            violated_checks(|_, stored, _| stored.truncate(1)),
            ["nothing acknowledged is lost", "delivered what is stored"]
        );
        let doubled = violated_checks(|_, stored, _| {
            stored.push(StoredMessage {
                position: 3,
                ..stored[1].clone()
            });
        });
        assert_eq!(doubled, ["exactly once"]);
        let swapped = violated_checks(|records, stored, d| {
            stored.swap(0, 1);
            (stored[0].position, stored[1].position) = (1, 2);
            d.clear();
            records.sessions.clear();
        });
        assert_eq!(
            swapped,
            [
                "sender's order",
                "nothing acknowledged is lost",
                "nothing acknowledged is lost"
            ]
        );
        assert_eq!(violated_checks(|_, _, d| d.swap(0, 1)), ["delivered in order"]);
        assert_eq!(
            violated_checks(|_, _, d| d.push(d[1].clone())),
            ["delivered once", "delivered in order"]
        );
        let invented = violated_checks(|_, stored, _| stored[1].body = bytes::Bytes::from_static(b"other"));
        assert_eq!(invented, ["nothing invented"]);
        let gap = violated_checks(|_, stored, _| {
            stored[1].position = 3;
        });
        assert!(gap.contains(&"gap-free history"), "{gap:?}");
    }
}
