//! Validates the commands of an external system: those of its nodes, roles, releases, hooks and operations.

use std::collections::{BTreeMap, BTreeSet};

use firedrill_core::base::{Field, Template, did_you_mean};

use crate::scenario::{CommandSpec, Findings, Scenario, SystemEntry};

/// Placeholders allowed in `command` and `env`.
const COMMAND_FIELDS: &[&str] = &[
    "name", "index", "zone", "ip", "ipv6", "host", "dir", "disk", "port", "listen", "address", "peers",
];

/// Checks the placeholders of commands.
#[derive(Clone)]
pub(super) struct Templates<'a> {
    pub(super) system: &'a SystemEntry,
    fields: Vec<String>,
    ports: Vec<String>,
    /// The ports of each other system, or `None` if this one does not depend on it.
    others: BTreeMap<&'a str, Option<Vec<String>>>,
    /// Whether any text so far has used `{disk}`.
    uses_disk: bool,
}

impl<'a> Templates<'a> {
    /// Allows the placeholders of `command` in the system called `name`: also for the leader, for each node by name, and for the
    /// systems that it depends on.
    pub(super) fn new(scenario: &'a Scenario, name: &str, system: &'a SystemEntry) -> Self {
        let mut templates = Self {
            system,
            fields: COMMAND_FIELDS.iter().map(ToString::to_string).collect(),
            ports: system.port_names(),
            others: BTreeMap::new(),
            uses_disk: false,
        };
        templates.allow_node("leader");
        let nodes = Vec::from_iter(system.topology().nodes.into_iter().map(|it| it.name));
        nodes.iter().for_each(|node| templates.allow_node(node));
        let dependencies = scenario.dependencies_of(name);
        for (other, entry) in scenario.systems().into_iter().filter(|it| it.0 != name) {
            // A node hides a system of the same name.
            let Some(own) = entry
                .command()
                .filter(|it| !it.is_attached() && !nodes.iter().any(|it| it == other))
            else {
                continue;
            };
            let ports = if own.is_worker() {
                Vec::new()
            } else {
                entry.port_names()
            };
            templates
                .others
                .insert(other, dependencies.contains(other).then_some(ports));
            templates
                .fields
                .extend(["addresses", "hosts"].map(|field| format!("{other}.{field}")));
            if entry
                .all_nodes()
                .names()
                .iter()
                .filter(|node| own.is_entry(node))
                .count()
                == 1
            {
                templates.allow_node(other);
            }
            for node in entry.topology().nodes {
                templates.allow_node(&format!("{other}.{}", node.name));
            }
        }
        templates
    }

    fn allow_node(&mut self, node: &str) {
        let of_node = COMMAND_FIELDS.iter().filter(|field| **field != "peers");
        self.fields.extend(of_node.map(|field| format!("{node}.{field}")));
    }

    pub(super) fn command(&mut self, command: &[String], path: &str, findings: &mut Findings<'_>) {
        for (i, word) in command.iter().enumerate() {
            self.text(word, &format!("{path}[{i}]"), findings);
        }
    }

    fn env(&mut self, env: &BTreeMap<String, String>, path: &str, findings: &mut Findings<'_>) {
        for (name, value) in env {
            self.text(value, &format!("{path}.{name}"), findings);
        }
    }

    fn text(&mut self, text: &str, path: &str, findings: &mut Findings<'_>) {
        let is_disk = |name: &str| name.rsplit('.').next() == Some("disk");
        self.uses_disk |= Template::parse(text).is_ok_and(|text| text.fields().any(|field| is_disk(&field.name)));
        let fields: Vec<&str> = self.fields.iter().map(String::as_str).collect();
        let template = Template::parse(text);
        let Ok(template) = template.inspect_err(|error| findings.add(path, error.to_string())) else {
            return;
        };
        for field in template.fields() {
            let (prefix, name) = field.name.split_once('.').unwrap_or_default();
            match self.others.get(prefix) {
                None => check_field(field, &fields, &self.ports, path, findings),
                Some(None) => findings.add(path, format!("`{field}` needs that system to start first; add `depends_on: [{prefix}]`")),
                Some(Some(_)) if COMMAND_FIELDS.contains(&name) && !fields.contains(&field.name.as_str()) => findings.add(
                    path,
                    format!("`{field}` is ambiguous, because `{prefix}` has several nodes; name one, as in `{{{prefix}.n1.{name}}}`, or use `{{{prefix}.addresses:client}}` or `{{{prefix}.hosts}}` for all"),
                ),
                Some(Some(ports)) => check_field(field, &fields, ports, path, findings),
            }
        }
    }
}

pub(super) fn commands(allowed: &Templates<'_>, own: &CommandSpec, path: &str, findings: &mut Findings<'_>) {
    let (system, mut templates) = (allowed.system, allowed.clone());
    let mut process = |path: &str, command: &Option<Vec<String>>, env, findings: &mut Findings<'_>| {
        findings.check(
            command.as_ref().is_none_or(|it| !it.is_empty()),
            &format!("{path}.command"),
            || "the command is empty; write the program and its arguments".to_owned(),
        );
        templates.command(
            command.as_deref().unwrap_or_default(),
            &format!("{path}.command"),
            findings,
        );
        templates.env(env, &format!("{path}.env"), findings);
    };
    let command = system.sets("command").then(|| own.command.clone());
    process(path, &command, &own.env, findings);
    for (name, role) in &own.roles {
        process(&format!("{path}.roles.{name}"), &role.command, &role.env, findings);
    }
    for (name, release) in &own.releases {
        process(
            &format!("{path}.releases.{name}"),
            &release.command,
            &release.env,
            findings,
        );
    }
    templates.command(&own.init, &format!("{path}.init"), findings);
    templates.command(&own.setup, &format!("{path}.setup"), findings);
    templates.command(own.ready_command(), &format!("{path}.ready.command"), findings);
    for (name, role) in &own.roles {
        let init = role.init.as_deref().unwrap_or_default();
        templates.command(init, &format!("{path}.roles.{name}.init"), findings);
    }
    findings.check(
        templates.uses_disk || own.disk.is_none(),
        &format!("{path}.disk"),
        || "the disk is unused; put `{disk}` in `command`, `env`, `init` or `setup` as the data directory".to_owned(),
    );
    roles(system, own, path, findings);
    if let Some(release) = &system.release {
        findings.check(own.releases.contains_key(release), &format!("{path}.release"), || {
            let hint = did_you_mean(release, own.releases.keys().map(String::as_str));
            format!("`releases` has no release `{release}`; {hint}")
        });
    }
    let (operations, path) = (&own.operations, format!("{path}.operations"));
    let runs_image_command = !system.sets("command") && own.image.is_some();
    findings.check(
        operations.join_args.is_empty() || !runs_image_command,
        &format!("{path}.join_args"),
        || "`join_args` cannot extend an image's default command; add `command`, or use `join_env`".to_owned(),
    );
    let mut joining = allowed.clone();
    joining
        .fields
        .extend(operations.add_member.as_ref().map(|_| "printed".to_owned()));
    joining.command(&operations.join_args, &format!("{path}.join_args"), findings);
    joining.env(&operations.join_env, &format!("{path}.join_env"), findings);
    templates.allow_node("target");
    for (key, command) in operations.commands() {
        templates.command(command, &format!("{path}.{key}"), findings);
    }
}

fn roles(system: &SystemEntry, own: &CommandSpec, path: &str, findings: &mut Findings<'_>) {
    let nodes: Vec<String> = system.topology().nodes.into_iter().map(|node| node.name).collect();
    let mut assigned = BTreeSet::new();
    for (name, role) in &own.roles {
        let path = format!("{path}.roles.{name}.nodes");
        for node in &role.nodes {
            findings.check_known(&path, "node", node, &nodes);
            findings.check(assigned.insert(node), &path, || {
                format!("`{node}` already has a role; list each node once")
            });
        }
    }
}

/// Returns whether each node has a command or an image on every release.
pub(super) fn every_node_can_start(system: &SystemEntry, own: &CommandSpec) -> bool {
    let from_role = |node: &String| {
        own.roles
            .values()
            .any(|it| it.command.is_some() && it.nodes.contains(node))
    };
    let from_release = |name: &String| {
        let release = own.releases.get(name);
        release.is_some_and(|it| it.command.is_some() || it.program.is_some() || it.image.is_some())
    };
    system.sets("command")
        || own.image.is_some()
        || system.topology().releases.iter().all(from_release)
        || (system.sets("roles") && system.topology().nodes.iter().all(|node| from_role(&node.name)))
}

/// Reports unmatched braces, unknown placeholders and unknown ports in `text`.
pub(super) fn template(text: &str, fields: &[&str], ports: &[String], path: &str, findings: &mut Findings<'_>) {
    let template = match Template::parse(text) {
        Ok(template) => template,
        Err(error) => return findings.add(path, error.to_string()),
    };
    for field in template.fields() {
        check_field(field, fields, ports, path, findings);
    }
}

fn check_field(field: &Field, fields: &[&str], ports: &[String], path: &str, findings: &mut Findings<'_>) {
    let known = fields.iter().any(|known| *known == field.name);
    let name = field.name.rsplit('.').next().unwrap_or_default();
    let chooses_port = matches!(name, "port" | "listen" | "address" | "addresses");
    if matches!(field.name.as_str(), "port" | "listen") && !known {
        findings.add(
            path,
            format!(
                "`{field}` would bypass the links that faults act on; use `{{address:{}}}`",
                field.argument
            ),
        );
    } else if !known {
        let hint = did_you_mean(&field.name, fields.iter().copied());
        findings.add(path, format!("unknown placeholder `{field}`; {hint}"));
    } else if chooses_port && !ports.contains(&field.argument) {
        let hint = did_you_mean(&field.argument, ports.iter().map(String::as_str));
        findings.add(
            path,
            format!("`{field}`: no port is named `{}`; {hint}", field.argument),
        );
    } else if !chooses_port && name != "printed" && !field.argument.is_empty() {
        findings.add(path, format!("`{field}` takes no argument; use `{{{}}}`", field.name));
    }
}
