//! The chat settings of a planned load.

use firedrill_workload::LoadSpec;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// The typed form of [`LoadSpec::settings`].
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ChatSettings {
    /// `None` for classes other than `group`.
    pub(super) group: Option<GroupSpec>,
    /// `None` for classes other than `sign_up` and `contacts`.
    pub(super) activity: Option<ActivitySpec>,
}

impl ChatSettings {
    pub(super) fn of(load: &LoadSpec) -> serde_json::Result<Self> {
        serde_json::from_value(Value::Object(load.settings.clone()))
    }
}

/// Returns the system whose users sign up through `load` when that system fails, if any.
pub(crate) fn spillover_source(load: &LoadSpec) -> Option<String> {
    match ChatSettings::of(load).ok()?.activity? {
        ActivitySpec::SignUp(sign_up) => Some(sign_up.spillover?.of),
        ActivitySpec::Contacts(_) => None,
    }
}

impl GroupSpec {
    /// Returns the value for [`LoadSpec::settings`].
    #[must_use]
    pub fn to_settings(&self) -> Map<String, Value> {
        Map::from_iter([("group".to_owned(), serde_json::json!(self))])
    }
}

impl ActivitySpec {
    /// Returns the value for [`LoadSpec::settings`].
    #[must_use]
    pub fn to_settings(&self) -> Map<String, Value> {
        Map::from_iter([("activity".to_owned(), serde_json::json!(self))])
    }
}

/// Settings of a group chat load.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct GroupSpec {
    /// Number of initial groups.
    pub groups: u32,
    /// Initial members of each group.
    pub members: u32,
    /// Percentage of operations that are not messages from members.
    pub changes_percent: u32,
}

/// Settings for user activity other than messaging.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum ActivitySpec {
    /// Users sign up.
    SignUp(SignUpSpec),
    /// Users import and list contacts.
    Contacts(ContactsSpec),
}

/// Settings of a sign-up load.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SignUpSpec {
    /// Percentage of sign-ups that reuse a phone number.
    pub again_percent: u32,
    /// Percentage of sign-ups sent by two clients concurrently.
    pub at_once_percent: u32,
    /// Spillover from another system, in addition to the scheduled sign-ups.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub spillover: Option<SpilloverSpec>,
}

/// Users who sign up here when another system fails them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SpilloverSpec {
    /// The other system.
    pub of: String,
    /// How long a user goes without a success there before leaving.
    pub after_ms: u64,
    /// Percentage of those who leave that keep trying the other system, and return when it recovers.
    pub return_percent: u32,
}

/// Settings of an address book load.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ContactsSpec {
    /// Phone numbers in each address book.
    pub book: u32,
    /// Percentage of operations that import contacts; the rest list them.
    pub import_percent: u32,
}
