//! Checks that messages and notifications reach only the participants of their conversation. Leaks to former or future
//! group members are covered by `membership-leak`.

use std::collections::{BTreeMap, BTreeSet};

use firedrill_analysis::{
    checks::{CheckAccumulator, Checker, Monitor, Policy, describe, register_checker},
    window::{History, Input, Item, Name, SeenItem, SystemView},
};
use firedrill_core::base::Nanos;

use crate::history::{Memberships, Notice, memberships};

pub(crate) struct CrossUserLeak;

register_checker!(CrossUserLeak);

/// The participants of each direct conversation, derived from the messages sent in it.
type Pairs<'a> = BTreeMap<&'a str, BTreeSet<u64>>;

impl Checker for CrossUserLeak {
    fn name(&self) -> &'static str {
        "cross-user-leak"
    }

    fn description(&self) -> &'static str {
        "users receive nothing from conversations that they were never part of"
    }

    fn policy(&self) -> Policy {
        Policy {
            accepts_digests: true,
            ..Policy::default()
        }
    }

    fn monitor(&self) -> Option<Monitor> {
        // Only the final read shows who was in a group. Until then: how often each user saw it, and the first time.
        let mut in_groups: BTreeMap<(Name, u64), (u64, Nanos, String)> = BTreeMap::new();
        Some(Monitor::new(move |input, _, system, tally| match input {
            Input::Seen(seen_item) => {
                let (Some((user, _)), Some(item)) = (seen_item.observer(), &seen_item.write) else {
                    return;
                };
                if item.group {
                    let seen = in_groups.entry((item.log.clone(), user));
                    seen.or_insert_with(|| (0, seen_item.at, describe_leak(item, seen_item, user)))
                        .0 += 1;
                } else if !item.recipients.is_empty() {
                    tally.add_assertions(1);
                    if !item.recipients.contains(&user) && item.author != user {
                        tally.violated(seen_item.at, || describe_leak(item, seen_item, user));
                    }
                }
            }
            Input::End => {
                let memberships = memberships(system);
                for ((log, user), (count, at, text)) in &in_groups {
                    let Some(group) = memberships.get(log.as_str()) else {
                        continue;
                    };
                    tally.add_assertions(*count);
                    if !group.was_member(*user) {
                        (0..*count).for_each(|_| tally.violated(*at, || text.clone()));
                    }
                }
            }
            _ => {}
        }))
    }

    fn evaluate(&self, _: &History, system: &SystemView, tally: &mut CheckAccumulator) {
        tally.if_not_exercised("no user received a message with known recipients");
        check_notifications(system, &memberships(system), tally);
    }
}

fn describe_leak(item: &Item<'_>, seen_item: &SeenItem<'_>, user: u64) -> String {
    let (message, seen) = (describe::message(item), describe::seen_item(seen_item));
    format!("{message} was {seen}, but user {user} is not a participant")
}

fn check_notifications(system: &SystemView, memberships: &Memberships, tally: &mut CheckAccumulator) {
    let mut pairs = Pairs::new();
    for (log, author, recipients, is_group) in system.conversations() {
        if !is_group && !recipients.is_empty() {
            pairs.entry(log).or_default().extend(recipients.iter().chain([&author]));
        }
    }
    for notification in &system.notifications {
        let Some(Notice::Change { log, .. } | Notice::Receipt { log, .. }) = notification.notice.get() else {
            continue;
        };
        let allowed = match (memberships.get(log), pairs.get(log.as_str())) {
            (Some(group), _) => group.was_member(notification.user),
            (None, Some(pair)) => pair.contains(&notification.user),
            (None, None) => continue,
        };
        tally.add_assertions(1);
        if !allowed {
            tally.violated(notification.at, || {
                format!(
                    "{} was notified about {log} at {}, but user {} was never a participant",
                    describe::device(notification.user, notification.device),
                    describe::timestamp(notification.at),
                    notification.user
                )
            });
        }
    }
}
