//! Reconstructs group membership from each group's history, and checks membership changes and users' final lists.

use std::collections::{BTreeMap, BTreeSet};

use firedrill_proto::chat::v1::{GroupChangeKind, StoredMessage};

use crate::{
    Violation,
    records::{FinalLists, Histories, MessageKey, Records, stored_key},
    report,
};

/// One period of membership. The member sees both its join entry and its leave entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MemberPeriod {
    pub(crate) joined: u64,
    /// `None` for a current member.
    pub(crate) left: Option<u64>,
}

/// A group's members over time.
#[derive(Clone, Debug, Default)]
pub(crate) struct Membership {
    periods: BTreeMap<u64, Vec<MemberPeriod>>,
}

impl Membership {
    /// Replays a group's history and reports invalid entries.
    pub(crate) fn of(group: u64, messages: &[StoredMessage], max: u64, violations: &mut Vec<Violation>) -> Self {
        let mut membership = Self::default();
        let mut count = 0;
        for message in messages {
            let Some(change) = &message.change else {
                if !membership.belongs(message.sender, message.position) {
                    let what = format!(
                        "non-member {} sent the message at position {} of group {group:x}",
                        message.sender, message.position
                    );
                    report(violations, "strangers stay outside", what);
                }
                continue;
            };
            let joins = matches!(
                change.kind(),
                GroupChangeKind::GroupCreate | GroupChangeKind::GroupAdd | GroupChangeKind::GroupJoin
            );
            for &user in &change.users {
                let periods = membership.periods.entry(user).or_default();
                let is_member = periods.last().is_some_and(|period| period.left.is_none());
                if is_member == joins {
                    let what = format!(
                        "position {} of group {group:x}: {change:?} conflicts with membership {periods:?}",
                        change.position
                    );
                    report(violations, "members come and go", what);
                } else if joins {
                    count += 1;
                    periods.push(MemberPeriod {
                        joined: change.position,
                        left: None,
                    });
                } else if let Some(period) = periods.last_mut() {
                    count -= 1;
                    period.left = Some(change.position);
                }
            }
            if count > max {
                let what = format!(
                    "{count} members at position {} of group {group:x}, but the limit is {max}",
                    change.position
                );
                report(violations, "groups have a limit", what);
            }
        }
        membership
    }

    /// Returns the membership period of `user` that contains `position`, excluding the join and leave entries.
    pub(crate) fn period(&self, user: u64, position: u64) -> Option<MemberPeriod> {
        let periods = self.periods.get(&user)?.iter().copied();
        let mut periods =
            periods.filter(|period| period.joined < position && period.left.is_none_or(|left| position < left));
        periods.next()
    }

    /// Returns whether `user` was a member when `position` was committed.
    pub(crate) fn belongs(&self, user: u64, position: u64) -> bool {
        self.period(user, position).is_some()
    }

    /// Returns the open membership period of `user`, if it is a current member.
    pub(crate) fn current(&self, user: u64) -> Option<MemberPeriod> {
        self.periods
            .get(&user)?
            .last()
            .copied()
            .filter(|period| period.left.is_none())
    }
}

/// Membership histories by group id.
pub(crate) type Memberships = BTreeMap<u64, Membership>;

/// Replays the histories of all groups.
pub(crate) fn memberships(records: &Records, histories: &Histories, violations: &mut Vec<Violation>) -> Memberships {
    let groups = records.groups();
    let replayed = groups.into_iter().filter_map(|group| {
        let messages = histories.get(&group)?;
        Some((group, Membership::of(group, messages, records.group_max, violations)))
    });
    replayed.collect()
}

/// Checks that acknowledged changes are stored at their reported positions, and that every stored change was requested.
pub(crate) fn check_changes(records: &Records, histories: &Histories, violations: &mut Vec<Violation>) {
    for (key, change) in &records.changes {
        let messages = histories.get(&change.group).map_or(&[][..], Vec::as_slice);
        let Some(position) = change.position else { continue };
        let found = messages.iter().find(|it| it.position == position);
        // A no-op change reports the last position, which holds a different entry.
        let own = found.is_some_and(|it| stored_key(it) == *key);
        let no_op = found.is_some_and(|it| it.position > 0) && !messages.iter().any(|it| stored_key(it) == *key);
        if !own && !no_op {
            let what = format!(
                "{key:?}, {change:?}: position {position} holds {:?}",
                found.map(stored_key)
            );
            report(violations, "nothing acknowledged is lost", what);
        }
    }
    for group in records.groups() {
        let mut seen: BTreeSet<MessageKey> = BTreeSet::new();
        for message in histories.get(&group).into_iter().flatten() {
            let Some(stored) = &message.change else { continue };
            let key = stored_key(message);
            let requested = records.changes.get(&key);
            if !requested.is_some_and(|requested| requested.group == group && requested.kind == stored.kind()) {
                let what = format!("stored {stored:?} by {key:?}, but the request was {requested:?}");
                report(violations, "nothing invented", what);
            }
            if !seen.insert(key) {
                report(
                    violations,
                    "exactly once",
                    format!("{key:?} was applied to group {group:x} more than once"),
                );
            }
        }
    }
}

/// Checks each user's final unread counts, receipts, contacts and visible group histories.
pub(crate) fn check_lists(
    records: &Records,
    histories: &Histories,
    memberships: &Memberships,
    violations: &mut Vec<Violation>,
) {
    for (&user, finals) in &records.final_lists {
        for thread in &finals.threads {
            let id = thread.conversation;
            let messages = histories.get(&id).map_or(&[][..], Vec::as_slice);
            let period = memberships.get(&id).map(|membership| membership.current(user));
            let from = match period {
                None => Some(thread.read),
                Some(current) => current.map(|period| period.joined.max(thread.read)),
            };
            let unread = messages
                .iter()
                .filter(|it| it.change.is_none() && it.sender != user && from.is_some_and(|from| it.position > from))
                .count() as u64;
            if thread.unread != unread {
                let what = format!("user {user} has {unread} unread messages in {id:x}, but its list has {thread:?}");
                report(violations, "unread is what was not read", what);
            }
            let last = messages.last().map_or(0, |it| it.position);
            if thread.read > last || thread.delivered > last {
                let what = format!("user {user} has a receipt beyond the last position {last} of {id:x}: {thread:?}");
                report(violations, "no receipt before its delivery", what);
            }
            let acknowledged = records.acked_receipts.get(&(id, user)).copied().unwrap_or_default();
            if thread.read < acknowledged.1 || thread.delivered < acknowledged.0 {
                let what = format!(
                    "receipt {acknowledged:?} of user {user} in {id:x} was acknowledged, but its list has {thread:?}"
                );
                report(violations, "receipts go forward", what);
            }
        }
        check_contacts(records, user, finals, violations);
        for (&group, seen) in &finals.histories {
            check_group_history(user, group, seen.as_deref(), histories, memberships, violations);
        }
    }
}

fn check_contacts(records: &Records, user: u64, finals: &FinalLists, violations: &mut Vec<Violation>) {
    let own_phone = records.phone_of(user).unwrap_or_default();
    for contact in &finals.contacts {
        let imported = records
            .importing
            .get(&user)
            .is_some_and(|book| book.contains(&contact.phone));
        let by_other = records
            .importing
            .get(&contact.user)
            .is_some_and(|book| book.contains(own_phone));
        let of_number = contact.user == 0 || records.phone_of(contact.user) == Some(contact.phone.as_str());
        let traced = (!contact.imported || imported) && (!contact.matched || by_other);
        let valid = traced && of_number && (contact.imported || contact.matched);
        if !valid {
            let what = format!("user {user} has unexpected contact {contact:?}");
            report(violations, "no phantom contact", what);
        }
    }
    for phone in records.missing_contacts(user, &finals.contacts) {
        let what = format!("user {user} imported {phone}, which has an account, but the contact is not resolved");
        report(violations, "contacts are found", what);
    }
}

fn check_group_history(
    user: u64,
    group: u64,
    seen: Option<&[u64]>,
    histories: &Histories,
    memberships: &Memberships,
    violations: &mut Vec<Violation>,
) {
    let current = memberships.get(&group).and_then(|membership| membership.current(user));
    let last = histories
        .get(&group)
        .and_then(|it| it.last())
        .map_or(0, |it| it.position);
    match (current, seen) {
        (None, None) => {}
        (Some(period), Some(seen)) => {
            let (first, expected) = (seen.first().copied(), (period.joined..=last).collect::<Vec<_>>());
            if first.is_some_and(|first| first < period.joined) {
                let what = format!(
                    "user {user} joined {group:x} at position {} but can read from {first:?}",
                    period.joined
                );
                report(violations, "history begins with the joining", what);
            } else if seen != expected {
                let what = format!(
                    "user {user} joined {group:x} at position {} and reads {seen:?}, but the last position is \
                     {last}",
                    period.joined
                );
                report(violations, "histories are complete", what);
            }
        }
        (current, seen) => {
            let what = format!("user {user} in {group:x} has membership {current:?} but reads {seen:?}");
            report(violations, "only members read", what);
        }
    }
}

#[cfg(test)]
mod tests {
    use firedrill_proto::chat::v1::{Contact, GroupChange, Thread};

    use super::*;

    fn change_at(position: u64, kind: GroupChangeKind, users: &[u64]) -> StoredMessage {
        StoredMessage {
            position,
            change: Some(GroupChange {
                conversation: 9,
                position,
                kind: kind.into(),
                actor: 1,
                users: users.to_vec(),
                successor: 0,
            }),
            ..StoredMessage::default()
        }
    }

    fn message_at(position: u64, sender: u64) -> StoredMessage {
        StoredMessage {
            position,
            sender,
            ..StoredMessage::default()
        }
    }

    fn replayed(messages: &[StoredMessage]) -> (Membership, Vec<&'static str>) {
        let mut violations = Vec::new();
        let membership = Membership::of(9, messages, 2, &mut violations);
        (membership, violations.into_iter().map(|v| v.check).collect())
    }

    #[test]
    fn membership_spans_join_to_leave() {
        use GroupChangeKind::{GroupAdd, GroupCreate, GroupLeave};
        let entries = [
            change_at(1, GroupCreate, &[1, 2]),
            message_at(2, 2),
            change_at(3, GroupLeave, &[2]),
            message_at(4, 1),
            change_at(5, GroupAdd, &[2]),
            message_at(6, 1),
        ];
        let (membership, violated) = replayed(&entries);
        assert!(violated.is_empty(), "{violated:?}");
        let of_two: Vec<bool> = [2, 4, 6].map(|at| membership.belongs(2, at)).to_vec();
        assert_eq!(of_two, [true, false, true]);
        assert_eq!(membership.current(2), Some(MemberPeriod { joined: 5, left: None }));
    }

    #[test]
    fn detects_invalid_group_history() {
        use GroupChangeKind::{GroupAdd, GroupCreate, GroupJoin, GroupLeave};
        let first = change_at(1, GroupCreate, &[1]);
        assert_eq!(
            replayed(&[first.clone(), message_at(2, 7)]).1,
            ["strangers stay outside"]
        );
        let twice = [first.clone(), change_at(2, GroupAdd, &[1])];
        assert_eq!(replayed(&twice).1, ["members come and go"]);
        let gone = [first.clone(), change_at(2, GroupLeave, &[7])];
        assert_eq!(replayed(&gone).1, ["members come and go"]);
        let many = [first, change_at(2, GroupJoin, &[2]), change_at(3, GroupJoin, &[3])];
        assert_eq!(replayed(&many).1, ["groups have a limit"]);
    }

    /// Returns the checks violated after `corrupt` alters the final lists of user 2, who joined at position 3.
    fn violated_list_checks(corrupt: impl FnOnce(&mut Records, &mut FinalLists)) -> Vec<&'static str> {
        use GroupChangeKind::{GroupAdd, GroupCreate};
        let entries = vec![
            change_at(1, GroupCreate, &[1]),
            message_at(2, 1),
            change_at(3, GroupAdd, &[2]),
            message_at(4, 1),
            message_at(5, 1),
        ];
        let mut records = Records::new(2);
        records.signed_up("111", 1);
        records.signed_up("222", 2);
        records.importing(2, &["111".to_owned()]);
        records.imported(2, &["111".to_owned()]);
        let mut finals = FinalLists {
            threads: vec![Thread {
                conversation: 9,
                group: true,
                last_position: 5,
                unread: 1,
                read: 4,
                delivered: 4,
                ..Thread::default()
            }],
            contacts: vec![Contact {
                phone: "111".to_owned(),
                user: 1,
                imported: true,
                matched: false,
            }],
            histories: BTreeMap::from([(9, Some(vec![3, 4, 5]))]),
        };
        records.acked_receipts(9, 2, 4, 4);
        corrupt(&mut records, &mut finals);
        records.final_lists.insert(2, finals);
        let histories = Histories::from([(9, entries)]);
        let mut violations = Vec::new();
        let group = Membership::of(9, &histories[&9], 2, &mut violations);
        check_lists(&records, &histories, &Memberships::from([(9, group)]), &mut violations);
        violations.into_iter().map(|v| v.check).collect()
    }

    #[test]
    fn each_list_check_detects_its_violation() {
        let baseline = violated_list_checks(|_, _| {});
        assert!(baseline.is_empty(), "{baseline:?}");
        assert_eq!(
            violated_list_checks(|_, f| f.threads[0].unread = 2),
            ["unread is what was not read"]
        );
        assert_eq!(
            violated_list_checks(|_, f| f.threads[0].delivered = 6),
            ["no receipt before its delivery"]
        );
        assert_eq!(
            violated_list_checks(|_, f| f.threads[0].delivered = 3),
            ["receipts go forward"]
        );
        assert_eq!(
            violated_list_checks(|_, f| f.histories = BTreeMap::from([(9, Some(vec![2, 3, 4, 5]))])),
            ["history begins with the joining"]
        );
        let short = violated_list_checks(|_, f| f.histories = BTreeMap::from([(9, Some(vec![3, 5]))]));
        assert_eq!(short, ["histories are complete"]);
        assert_eq!(
            violated_list_checks(|_, f| f.histories = BTreeMap::from([(9, None)])),
            ["only members read"]
        );
        let phantom = Contact {
            phone: "333".to_owned(),
            user: 3,
            imported: true,
            matched: false,
        };
        assert_eq!(
            violated_list_checks(|_, f| f.contacts.push(phantom)),
            ["no phantom contact"]
        );
        assert_eq!(
            violated_list_checks(|_, f| f.contacts[0].matched = true),
            ["no phantom contact"]
        );
        assert_eq!(violated_list_checks(|_, f| f.contacts.clear()), ["contacts are found"]);
    }
}
