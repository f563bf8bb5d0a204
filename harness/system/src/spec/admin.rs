//! The settings by which the nodes of an external system differ from each other and over time.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The name of the release that the system's own `command` and `image` define, unless it sets `release`.
pub const INITIAL_RELEASE: &str = "initial";

/// Settings of some nodes that replace those of the system.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Role {
    /// The nodes that have this role. They can include spares.
    pub nodes: Vec<String>,
    /// Replaces the system's `command`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub command: Option<Vec<String>>,
    /// Added to the system's `env`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub env: BTreeMap<String, String>,
    /// Replaces the system's `init`. `[]` runs nothing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub init: Option<Vec<String>>,
}

/// A version of the system. Its settings replace those of the system and of a node's role.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Release {
    /// Replaces the whole command.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub command: Option<Vec<String>>,
    /// Replaces the first word of the command.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub program: Option<String>,
    /// Replaces the image.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
    /// Added to the environment.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub env: BTreeMap<String, String>,
    /// The version that a node must report after an upgrade, or its first components: `3.5` accepts 3.5.30. Defaults
    /// to the release's name if that is a number with dots and the node reports a version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// Simulates a release that looks healthy but serves no client: from a node's upgrade to it until its next upgrade or
    /// rollback, the load's connections to that node are reset. Healing a `plane: client` fault on the node ends that.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub resets_clients: bool,
}

/// An operator's commands. `{target.name}`, `{target.address:peer}` and so on describe the node that changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Operations {
    /// Makes the target the leader. Runs on the current leader. Needed by `transfer_leader`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub switchover: Option<Vec<String>>,
    /// Announces the target before it starts. Runs on the leader, or else on the first running member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub add_member: Option<Vec<String>>,
    /// Arguments appended to the command of a node that joins. `{printed:NAME}` is the value of a line `NAME=value` in
    /// the output of `add_member`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub join_args: Vec<String>,
    /// Added to the environment of a node that joins, with the same placeholders as `join_args`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub join_env: BTreeMap<String, String>,
    /// Runs on the target once it is ready, before it must have caught up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after_join: Option<Vec<String>>,
    /// Removes the target, which may be dead. Runs on another member, the leader if possible. Needed by `remove_nodes`
    /// and `replace_node`; write `[]` if the system needs no command.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remove_member: Option<Vec<String>>,
}

impl Operations {
    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns each command that is set, with its key.
    pub fn commands(&self) -> impl Iterator<Item = (&'static str, &[String])> {
        let all = [
            ("switchover", &self.switchover),
            ("add_member", &self.add_member),
            ("after_join", &self.after_join),
            ("remove_member", &self.remove_member),
        ];
        all.into_iter()
            .filter_map(|(key, command)| Some((key, command.as_deref()?)))
    }
}
