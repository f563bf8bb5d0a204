//! Which nodes of an external system are members, how each is started, and the commands that run on them.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};

use async_trait::async_trait;
use firedrill_backend::{Backend, ExecSpec, NodeSpec};
use firedrill_core::{
    base::lock,
    target::{ExternalNodes, NodeName, Topology},
};
use firedrill_workload::client::OpClient;

use super::{Command, placeholders::ClusterValues};
use crate::{CommandSpec, Hook, HookCall, Operator, Releases, SystemError};

/// The changing state of the nodes.
pub(super) struct Members {
    nodes: BTreeMap<NodeName, Member>,
    /// The load's client, which is told about changes.
    client: Option<Weak<dyn OpClient>>,
}

#[derive(Clone)]
struct Member {
    stage: Stage,
    release: String,
    /// The cluster as the node found it when it joined, so that restarts repeat its command. `None` for an initial
    /// member.
    joined: Option<ClusterValues>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Spare,
    Active,
    Removed,
}

impl Members {
    pub(super) fn new(spec: &CommandSpec) -> Self {
        let member = |name| Member {
            stage: if spec.spares.contains(name) {
                Stage::Spare
            } else {
                Stage::Active
            },
            release: spec.first_release().to_owned(),
            joined: None,
        };
        Self {
            nodes: spec.nodes.keys().map(|name| (name.clone(), member(name))).collect(),
            client: None,
        }
    }

    /// Keeps the load of `client` away from nodes that are not members.
    pub(super) fn set_client(&mut self, client: &Arc<dyn OpClient>) {
        self.client = Some(Arc::downgrade(client));
        for name in self.nodes.keys().filter(|name| !self.is_active(name)) {
            self.update_client(name);
        }
    }

    /// Returns `topology` without the nodes that are not members.
    pub(super) fn restrict(&self, mut topology: Topology) -> Topology {
        topology.nodes.retain(|node| self.is_active(&node.name));
        for holders in topology.groups.values_mut() {
            holders.retain(|name| self.is_active(name));
        }
        let spares = self.nodes.iter().filter(|(_, it)| it.stage == Stage::Spare);
        let releases = self.nodes.iter().map(|(name, it)| (name.clone(), it.release.clone()));
        topology.external = Some(ExternalNodes {
            spares: spares.map(|(name, _)| name.clone()).collect(),
            releases: releases.collect(),
        });
        topology
    }

    fn is_active(&self, node: &str) -> bool {
        self.nodes.get(node).is_some_and(|it| it.stage == Stage::Active)
    }

    fn update_client(&self, node: &str) {
        let client = self.client.as_ref().and_then(Weak::upgrade);
        if let Some(balancer) = client.as_ref().and_then(|client| client.balancer()) {
            balancer.set_member(node, self.is_active(node));
        }
    }
}

impl Command {
    fn member(&self, node: &str) -> Result<Member, SystemError> {
        let member = lock(&self.members).nodes.get(node).cloned();
        member.ok_or_else(|| SystemError::unknown_node(node, &self.name))
    }

    fn update(&self, node: &str, change: impl FnOnce(&mut Member)) -> Result<(), SystemError> {
        let mut members = lock(&self.members);
        let member = members.nodes.get_mut(node);
        member
            .map(change)
            .ok_or_else(|| SystemError::unknown_node(node, &self.name))
    }

    /// Returns the placeholders of a cluster of the nodes that `includes` selects. `leader` defaults to the first.
    fn cluster(&self, includes: impl Fn(&str) -> bool, leader: Option<&str>) -> Result<ClusterValues, SystemError> {
        let placeholders = &self.layout_state()?.placeholders;
        let names = self.topology.nodes.iter().map(|node| node.name.as_str());
        let names: Vec<&str> = names.filter(|name| includes(name)).collect();
        let nodes = names.iter().filter_map(|name| placeholders.get(*name));
        let peers: Result<Vec<_>, _> = nodes.map(|node| node.peer_entry(&self.spec.peers)).collect();
        Ok(ClusterValues {
            peers: peers?.join(","),
            leader: leader.or(names.first().copied()).unwrap_or_default().to_owned(),
            ..ClusterValues::default()
        })
    }

    /// Returns the settings of `node`, and the placeholders with which it is started.
    fn settings(&self, node: &str) -> Result<(CommandSpec, ClusterValues), SystemError> {
        let member = self.member(node)?;
        let mut spec = self.spec.of_node(node, &member.release);
        let Some(joined) = member.joined else {
            return Ok((spec, self.cluster(|name| !self.spec.spares.contains(name), None)?));
        };
        spec.command.extend(self.spec.operations.join_args.clone());
        spec.env.extend(self.spec.operations.join_env.clone());
        Ok((spec, joined))
    }

    pub(super) fn start_spec(&self, node: &str) -> Result<NodeSpec, SystemError> {
        let (spec, cluster) = self.settings(node)?;
        Ok(self
            .lifecycle
            .apply(self.layout_state()?.process(&spec, node, &cluster)?))
    }
}

#[async_trait]
impl Operator for Command {
    fn command<'a>(&'a self, hook: Hook<'a>, node: &str) -> &'a [String] {
        let operations = &self.spec.operations;
        let command = match hook {
            Hook::Init => return self.spec.init_of(node),
            Hook::Setup => return &self.spec.setup,
            Hook::Exec(command) => return command,
            Hook::Switchover => &operations.switchover,
            Hook::AddMember => &operations.add_member,
            Hook::AfterJoin => &operations.after_join,
            Hook::RemoveMember => &operations.remove_member,
        };
        command.as_deref().unwrap_or_default()
    }

    async fn run(&self, backend: &dyn Backend, call: HookCall<'_>) -> Result<String, SystemError> {
        let command = self.command(call.hook, call.on).to_vec();
        if command.is_empty() {
            return Ok(String::new());
        }
        let (spec, at_start) = self.settings(call.on)?;
        let cluster = ClusterValues {
            target: call.target.map(str::to_owned),
            printed: at_start.printed,
            ..self.cluster(|name| lock(&self.members).is_active(name), call.leader)?
        };
        let spec = CommandSpec { command, ..spec };
        let command = ExecSpec {
            name: call.hook.name(),
            process: self.layout_state()?.process(&spec, call.on, &cluster)?,
            timeout: call.timeout,
        };
        Ok(backend.commands()?.exec(&command).await?)
    }

    fn join(&self, node: &str, leader: &str, printed: &str) -> Result<(), SystemError> {
        let release = self.member(leader)?.release;
        let cluster = ClusterValues {
            printed: Some(printed.to_owned()),
            ..self.cluster(|name| name == node || lock(&self.members).is_active(name), Some(leader))?
        };
        self.update(node, |member| {
            if member.stage == Stage::Spare {
                member.release = release;
            }
            (member.stage, member.joined) = (Stage::Active, Some(cluster));
        })?;
        lock(&self.members).update_client(node);
        Ok(())
    }

    fn leave(&self, node: &str) -> Result<(), SystemError> {
        self.update(node, |member| member.stage = Stage::Removed)?;
        lock(&self.members).update_client(node);
        Ok(())
    }
}

impl Releases for Command {
    fn set_release(&self, node: &str, release: &str) -> Result<(), SystemError> {
        if !self.topology.releases.iter().any(|known| known == release) {
            return Err(SystemError::Invalid(format!("there is no release `{release}`")));
        }
        self.update(node, |member| release.clone_into(&mut member.release))
    }

    fn is_release(&self, release: &str, reported: &str) -> bool {
        self.spec.accepts_version(release, reported)
    }

    fn resets_clients(&self, release: &str) -> Option<bool> {
        let releases = &self.spec.releases;
        let resets = releases.get(release).is_some_and(|it| it.resets_clients);
        releases.values().any(|it| it.resets_clients).then_some(resets)
    }
}
