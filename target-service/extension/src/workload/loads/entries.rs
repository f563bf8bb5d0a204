//! The settings of the chat loads, as written in a scenario.

use firedrill::scenario::Size;
use firedrill_core::base::HumanDuration;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A group-chat load. Most operations are messages from members. The rest are joins, adds, leaves, removals, creation
/// of small groups, history reads and send attempts by non-members.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GroupEntry {
    /// Number of accounts.
    pub users: u32,
    /// Connected devices per account. Defaults to 1.
    #[serde(default = "one")]
    pub devices: u32,
    /// Message size. Defaults to 256B.
    #[serde(default = "message_size")]
    pub size: Size,
    /// Initial number of groups. Defaults to 1.
    #[serde(default = "one")]
    pub groups: u32,
    /// Initial members per group, at most 200. Defaults to half of the accounts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub members: Option<u32>,
    /// Percentage of operations that are not messages from members. Defaults to 30.
    #[serde(default = "changes_percent")]
    pub changes_percent: u32,
}

impl GroupEntry {
    /// Returns the initial number of members per group.
    #[must_use]
    pub fn members(&self) -> u32 {
        self.members.unwrap_or_else(|| (self.users / 2).clamp(1, MEMBERS_MAX))
    }
}

/// A load that cycles through the users of the same system's `send` and `group` loads. It has no options: write `{}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SharedUsersEntry {}

/// Maximum members per group.
pub(super) const MEMBERS_MAX: u32 = 200;

/// A sign-up load. If verification is enabled, each sign-up requests a code first.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SignUpEntry {
    /// Percentage of sign-ups that reuse a registered phone number. Defaults to 20.
    #[serde(default = "twenty")]
    pub again_percent: u32,
    /// Percentage of sign-ups made from two clients concurrently. Defaults to 20.
    #[serde(default = "twenty")]
    pub at_once_percent: u32,
    /// Users who sign up here while another system in the run is failing for them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub spillover: Option<SpilloverEntry>,
}

/// Users who abandon another system and sign up here, in addition to `rate`. Each signs up once, with the same phone
/// number, at the moment of giving up, and stops using the other system.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SpilloverEntry {
    /// The other system. The users of all its loads take part.
    pub of: String,
    /// A user gives up after this long without a successful operation. Defaults to 2s.
    #[serde(default = "patience")]
    pub after: HumanDuration,
    /// Percentage of these users who keep checking the other system and return when it recovers. Defaults to 0.
    #[serde(default)]
    pub return_percent: u32,
}

const fn patience() -> HumanDuration {
    HumanDuration::from_secs(2)
}

/// A contacts load. A quarter of the numbers in each address book are unregistered at the start. They belong to users
/// who sign up during the run, if there are any.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ContactsEntry {
    /// Number of accounts.
    pub users: u32,
    /// Connected devices per account. Defaults to 1.
    #[serde(default = "one")]
    pub devices: u32,
    /// Phone numbers per address book. Defaults to 12.
    #[serde(default = "twelve")]
    pub book: u32,
    /// Percentage of operations that add to an address book. The rest are lookups. Defaults to 40.
    #[serde(default = "forty")]
    pub import_percent: u32,
}

/// Maximum phone numbers per address book.
pub(super) const BOOK_MAX: u32 = 500;

const fn twelve() -> u32 {
    12
}

const fn twenty() -> u32 {
    20
}

const fn forty() -> u32 {
    40
}

const fn one() -> u32 {
    1
}

const fn changes_percent() -> u32 {
    30
}

const fn message_size() -> Size {
    Size::from_bytes(256)
}
