//! Checks that messages and notifications reach only the participants of their conversation. Leaks to former or future
//! group members are covered by `membership-leak`.

use std::collections::{BTreeMap, BTreeSet};

use firedrill_check::{CheckAccumulator, Checker, describe, register_checker, sightings};
use firedrill_core::history::{History, Item, SystemView};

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

    fn evaluate(&self, _: &History, system: &SystemView, tally: &mut CheckAccumulator) {
        tally.if_not_exercised("no user received a message with known recipients");
        let memberships = memberships(system);
        for sighting in sightings(system) {
            let (Some(user), Some(item)) = (sighting.user, sighting.item.and_then(|item| system.items.get(&item)))
            else {
                continue;
            };
            match is_participant(&memberships, item, user) {
                Some(true) => tally.add_assertions(1),
                Some(false) => {
                    tally.add_assertions(1);
                    tally.violated(sighting.at, || {
                        format!(
                            "{} was {}, but user {user} is not a participant",
                            describe::message(item),
                            sighting.describe()
                        )
                    });
                }
                None => {}
            }
        }
        check_notifications(system, &memberships, tally);
    }
}

/// Returns whether `user` is a participant in the item's conversation, or `None` if the participants are unknown.
fn is_participant(memberships: &Memberships, item: &Item, user: u64) -> Option<bool> {
    if item.group {
        return Some(memberships.get(item.log.as_str())?.was_member(user));
    }
    (!item.recipients.is_empty()).then(|| item.recipients.contains(&user) || item.author == user)
}

fn check_notifications(system: &SystemView, memberships: &Memberships, tally: &mut CheckAccumulator) {
    let mut pairs = Pairs::new();
    for item in system
        .items
        .values()
        .filter(|item| !item.group && !item.recipients.is_empty())
    {
        let pair = pairs.entry(&item.log).or_default();
        pair.insert(item.author);
        pair.extend(item.recipients.iter());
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
