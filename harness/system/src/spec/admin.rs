//! The settings by which the nodes of an external system differ from each other and over time.

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::CommandSpec;

/// The name of the release that the system's own `command` and `image` define, unless it sets `release`.
pub const INITIAL_RELEASE: &str = "initial";

/// Roles, hooks, releases, spares and an operator's commands. All commands can have `{placeholders}`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct AdminSpec {
    /// The roles by name. A node has at most one.
    pub roles: BTreeMap<String, Role>,
    /// Runs on a node before it starts without data. Empty if unused.
    pub init: Vec<String>,
    /// Runs on the first node once all are ready. Empty if unused.
    pub setup: Vec<String>,
    /// The releases by name.
    pub releases: BTreeMap<String, Release>,
    /// The release on which the nodes first start. `None` is [`INITIAL_RELEASE`].
    pub release: Option<String>,
    /// The nodes that start only when a step adds them.
    pub spares: BTreeSet<String>,
    /// The commands behind admin operations.
    pub operations: Operations,
}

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

impl AdminSpec {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the release on which the nodes first start.
    #[must_use]
    pub fn first_release(&self) -> &str {
        self.release.as_deref().unwrap_or(INITIAL_RELEASE)
    }

    /// Returns the names of all releases, including the first.
    #[must_use]
    pub fn release_names(&self) -> Vec<String> {
        let names = self.releases.keys().map(String::as_str).chain([self.first_release()]);
        BTreeSet::from_iter(names).into_iter().map(str::to_owned).collect()
    }

    fn role_of(&self, node: &str) -> Option<&Role> {
        self.roles.values().find(|role| role.nodes.iter().any(|it| it == node))
    }

    /// Returns the `init` command of `node`, which is empty if it has none.
    #[must_use]
    pub fn init_of(&self, node: &str) -> &[String] {
        self.role_of(node).and_then(|it| it.init.as_ref()).unwrap_or(&self.init)
    }

    /// Returns whether a node that reports the version `reported`, which may be empty, can be running `release`.
    pub(crate) fn accepts_version(&self, release: &str, reported: &str) -> bool {
        let (number, reported) = (release.trim_start_matches('v'), reported.trim_start_matches('v'));
        let is_version = number.contains('.') && number.split('.').all(|part| part.parse::<u32>().is_ok());
        let implied = (is_version && !reported.is_empty()).then_some(number);
        let stated = self.releases.get(release).and_then(|it| it.version.as_deref());
        stated.or(implied).is_none_or(|version| {
            let rest = reported.strip_prefix(version.trim_start_matches('v'));
            rest.is_some_and(|rest| !rest.starts_with(|c: char| c.is_ascii_digit()))
        })
    }
}

impl CommandSpec {
    /// Returns this spec with the command, environment and image of `node` on `release`.
    #[must_use]
    pub fn of_node(&self, node: &str, release: &str) -> Self {
        let mut spec = self.clone();
        if let Some(role) = self.admin.role_of(node).cloned() {
            spec.command = role.command.unwrap_or(spec.command);
            spec.env.extend(role.env);
        }
        if let Some(release) = self.admin.releases.get(release).cloned() {
            spec.command = release.command.unwrap_or(spec.command);
            if let Some(program) = release.program {
                spec.command.splice(..spec.command.len().min(1), [program]);
            }
            spec.image = release.image.or(spec.image);
            spec.env.extend(release.env);
        }
        spec
    }

    /// Returns a spec for each distinct process that may run on a node: its command on every release, its hooks and
    /// `commands`. Checks that apply to one command use these.
    #[must_use]
    pub fn variants(&self, commands: &[&[String]]) -> Vec<Self> {
        let mut all: Vec<Self> = Vec::new();
        for release in self.admin.release_names() {
            for node in self.nodes.keys() {
                let spec = self.of_node(node, &release);
                let hooks = [self.admin.init_of(node), &self.admin.setup];
                let hooks = hooks.iter().chain(commands).filter(|command| !command.is_empty());
                let hooks = hooks.map(|command| Self {
                    command: command.to_vec(),
                    ..spec.clone()
                });
                for variant in [spec.clone()].into_iter().chain(hooks) {
                    if !all.contains(&variant) {
                        all.push(variant);
                    }
                }
            }
        }
        if all.is_empty() { vec![self.clone()] } else { all }
    }
}

impl Operations {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reported_version_must_match_whole_components() {
        let stated = Release {
            version: Some("2".to_owned()),
            ..Release::default()
        };
        let admin = AdminSpec {
            releases: [("new".to_owned(), stated)].into(),
            ..AdminSpec::default()
        };
        for (release, reported, accepted) in [
            ("3.5", "3.5.30", true),
            ("3.5", "3.4.23", false),
            ("3.5", "3.50.1", false),
            ("v3.5", "3.4.23", false),
            ("v3.5", "3.5.30", true),
            ("3.5", "v3.5.30", true),
            ("3.5", "", true),
            ("new", "2.1", true),
            ("new", "", false),
            ("bad", "3.4.23", true),
        ] {
            assert_eq!(
                admin.accepts_version(release, reported),
                accepted,
                "{release} {reported}"
            );
        }
    }
}
