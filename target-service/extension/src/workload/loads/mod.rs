//! Registers the chat loads, and validates, plans and describes them.

mod entries;
pub(super) mod features;

use firedrill::{
    register_load,
    scenario::{Findings, LoadContext, LoadOutline, LoadSettings, SendEntry},
};
use firedrill_core::{
    base::{RngStreams, did_you_mean, parse_settings},
    history::Class,
};
use firedrill_workload::{LoadSpec, UserTrackers};

use self::entries::{BOOK_MAX, MEMBERS_MAX};
use super::{class, spillover_routes::route_into};

pub use entries::{ContactsEntry, GroupEntry, SharedUsersEntry, SignUpEntry, SpilloverEntry};

/// Maximum initial groups per load.
const GROUPS_MAX: u32 = 1000;

register_load!(
    GroupEntry,
    class::GROUP,
    "messaging: users send group messages, join and leave groups, and are removed and re-added."
);
register_load!(
    SignUpEntry,
    class::SIGN_UP,
    "messaging: users sign up, some repeatedly and some from two clients concurrently."
);
register_load!(
    ContactsEntry,
    class::CONTACTS,
    "messaging: users add phone numbers to their address books and list the contacts that the service found."
);
register_load!(
    SharedUsersEntry,
    class::OPEN,
    "messaging: users of the other loads open the app and list their conversations, which may be stale."
);
register_load!(
    SharedUsersEntry,
    class::RECEIPT,
    "messaging: users of the other loads send read receipts. Some read the conversation first, and a few send\n\
     receipts for messages that do not exist yet."
);
register_load!(
    SharedUsersEntry,
    class::PRESENCE,
    "messaging: users of the other loads query who is online."
);

impl LoadSettings for GroupEntry {
    const OTHER_CLASSES: &'static [Class] = &[Class::Send];

    fn validate(&self, context: &LoadContext<'_>, findings: &mut Findings<'_>) {
        for (field, value, min, max) in [
            ("users", self.users, 2, SendEntry::USERS_MAX),
            ("devices", self.devices, 1, SendEntry::DEVICES_MAX),
            ("groups", self.groups, 1, GROUPS_MAX),
            ("members", self.members(), 1, MEMBERS_MAX.min(self.users)),
            ("changes_percent", self.changes_percent, 0, 100),
        ] {
            context.check_range(field, value, min, max, findings);
        }
        context.check_size(self.size, findings);
    }

    fn plan(&self, spec: &mut LoadSpec) {
        (spec.users, spec.devices) = (self.users, self.devices);
        spec.size_bytes = u32::try_from(self.size.bytes()).unwrap_or(u32::MAX);
        store(self, spec);
    }

    fn describe(spec: &LoadSpec) -> String {
        let (groups, members) = settings_of::<Self>(spec).map_or((0, 0), |it| (it.groups, it.members()));
        format!(
            "{} accounts x {} devices in {groups} initial groups of {members}",
            spec.users, spec.devices
        )
    }
}

impl LoadSettings for SignUpEntry {
    fn validate(&self, context: &LoadContext<'_>, findings: &mut Findings<'_>) {
        context.check_range("again_percent", self.again_percent, 0, 100, findings);
        context.check_range("at_once_percent", self.at_once_percent, 0, 100, findings);
        reject_probe(context, findings);
        if let Some(spillover) = &self.spillover {
            validate_spillover(spillover, context, findings);
        }
    }

    fn plan(&self, spec: &mut LoadSpec) {
        store(self, spec);
    }

    fn describe(spec: &LoadSpec) -> String {
        let Some(sign_up) = settings_of::<Self>(spec) else {
            return String::new();
        };
        let mut text = format!(
            "{} % already registered numbers, {} % concurrent duplicates",
            sign_up.again_percent, sign_up.at_once_percent
        );
        if let Some(it) = &sign_up.spillover {
            text += &format!(
                ", plus users of {} whose requests fail for {} ms, of whom {} % return",
                it.of,
                it.after.as_millis(),
                it.return_percent
            );
        }
        text
    }

    fn add_trackers(spec: &LoadSpec, streams: RngStreams, trackers: &mut UserTrackers) {
        trackers.extend(route_into(spec, streams));
    }
}

impl LoadSettings for ContactsEntry {
    const OTHER_CLASSES: &'static [Class] = &[class::SIGN_UP, Class::LogIn, class::SYNC];

    fn validate(&self, context: &LoadContext<'_>, findings: &mut Findings<'_>) {
        for (field, value, min, max) in [
            ("users", self.users, 3, SendEntry::USERS_MAX),
            ("devices", self.devices, 1, SendEntry::DEVICES_MAX),
            ("book", self.book, 1, BOOK_MAX),
            ("import_percent", self.import_percent, 0, 100),
        ] {
            context.check_range(field, value, min, max, findings);
        }
        reject_probe(context, findings);
    }

    fn plan(&self, spec: &mut LoadSpec) {
        (spec.users, spec.devices) = (self.users, self.devices);
        store(self, spec);
    }

    fn describe(spec: &LoadSpec) -> String {
        let Some(contacts) = settings_of::<Self>(spec) else {
            return String::new();
        };
        format!(
            "{} accounts x {} devices with {} numbers each, {} % imports",
            spec.users, spec.devices, contacts.book, contacts.import_percent
        )
    }
}

impl LoadSettings for SharedUsersEntry {
    fn validate(&self, context: &LoadContext<'_>, findings: &mut Findings<'_>) {
        let operation = context.load.class.name();
        let provides_users = |other: &LoadOutline<'_>| {
            other.system == context.load.system && matches!(other.class, Class::Send | class::GROUP)
        };
        findings.check(
            context.loads.iter().any(provides_users),
            &context.settings_path(),
            || format!("`{operation}` needs the users of another load; add a `send` or `group` load"),
        );
        findings.check(!context.load.has_probe, &format!("{}.probe", context.path()), || {
            format!("a probe sends messages, but `{operation}` does not; move it to a `send` load")
        });
    }

    fn plan(&self, _spec: &mut LoadSpec) {}

    fn describe(_spec: &LoadSpec) -> String {
        "by the users of the other loads".to_owned()
    }
}

fn reject_probe(context: &LoadContext<'_>, findings: &mut Findings<'_>) {
    findings.check(!context.load.has_probe, &format!("{}.probe", context.path()), || {
        "a probe sends messages; move it to a `send` load, or raise `rate` to measure this load's gaps more precisely"
            .to_owned()
    });
}

/// Validates that spillover users come from another system that has users, and that only one load takes them.
fn validate_spillover(spillover: &SpilloverEntry, context: &LoadContext<'_>, findings: &mut Findings<'_>) {
    let path = format!("{}.spillover", context.settings_path());
    let from = spillover.of.as_str();
    let others = context.systems.iter().copied();
    let others: Vec<&str> = others.filter(|name| context.load.system != Some(*name)).collect();
    findings.check(others.contains(&from), &format!("{path}.of"), || {
        format!(
            "`{from}` is not another system in this run; {}",
            did_you_mean(from, others.iter().copied())
        )
    });
    let has_users = |other: &LoadOutline<'_>| {
        matches!(other.class, Class::Send | class::GROUP | Class::Request) && other.system == Some(from)
    };
    findings.check(
        !others.contains(&from) || context.loads.iter().any(has_users),
        &format!("{path}.of"),
        || format!("`{from}` has no users; add a `send`, `group` or `request` load to it"),
    );
    let taken = (context.loads.iter())
        .filter(|other| other.index < context.load.index && other.class == class::SIGN_UP)
        .filter_map(|other| parse_settings::<SignUpEntry>(other.settings?).ok()?.spillover)
        .any(|it| it.of == from);
    findings.check(!taken, &format!("{path}.of"), || {
        format!("another load already takes the users of `{from}`, and users can move only once; keep one")
    });
    findings.check(
        (10..=600_000).contains(&spillover.after.as_millis()),
        &format!("{path}.after"),
        || format!("`after: {}` is out of range; use 10ms to 10m", spillover.after),
    );
    context.check_range("spillover.return_percent", spillover.return_percent, 0, 100, findings);
}

/// Stores a load's settings in its plan, as they were written.
fn store(settings: &impl serde::Serialize, spec: &mut LoadSpec) {
    if let Ok(serde_json::Value::Object(settings)) = serde_json::to_value(settings) {
        spec.settings = settings;
    }
}

/// Returns the settings of a planned load, or `None` if they are not of this type.
pub(super) fn settings_of<T: serde::de::DeserializeOwned>(spec: &LoadSpec) -> Option<T> {
    serde_json::from_value(spec.settings.clone().into()).ok()
}

/// Returns where the users of a `sign_up` load come from when another system fails, if anywhere.
pub(crate) fn spillover_of(spec: &LoadSpec) -> Option<SpilloverEntry> {
    settings_of::<SignUpEntry>(spec)?.spillover
}
