//! Resolves a fault against the current cluster state into an action made of backend primitives.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use firedrill_backend::{Direction, Endpoint, LinkId, LinkRule, NodeLimits, Plane, disk::DiskFault};
use firedrill_core::target::{self, NodeName, Observations, Target, Topology};
use rand_chacha::ChaCha8Rng;

use crate::{
    clock::offset::ClockOffset,
    injector::{CustomAction, Injector},
    network::repair::Repair,
    operation::OperationPlan,
    process::cold_start::ColdStart,
    spec_error::SpecError,
};

/// Link rules by link and direction.
pub type LinkRules = BTreeMap<(LinkId, Direction), LinkRule>;

/// The cluster state used to resolve a fault's targets.
#[derive(Debug)]
pub struct ResolveContext<'a> {
    /// The system's nodes, zones and replica groups.
    pub topology: &'a Topology,
    /// The status reported by each node.
    pub statuses: &'a Observations,
    /// Nodes that are running.
    pub running: &'a BTreeSet<NodeName>,
    /// Links that are open.
    pub links: &'a [LinkId],
    /// The fault's own random stream.
    pub rng: &'a mut ChaCha8Rng,
}

/// A fault resolved to a concrete action and targets.
#[derive(Clone, Debug, PartialEq)]
pub struct ResolvedFault {
    /// The action to apply.
    pub action: Action,
    /// Targets for display: nodes, or directed pairs such as `n1->n2/peer`.
    pub targets: Vec<String>,
    /// Nodes made unavailable. The groups that they lead count as affected.
    pub affected: Vec<NodeName>,
    /// Additional replica groups that are affected.
    pub needs: Vec<String>,
    /// Target nodes that are skipped because they are not running.
    pub not_running: Vec<NodeName>,
}

impl ResolvedFault {
    /// Builds a fault that `injector` applies to `targets`. If it makes nodes unavailable, also set `affected`.
    pub fn custom(injector: impl Injector + 'static, targets: Vec<String>) -> Self {
        Self {
            targets,
            ..Self::for_clients(Action::Custom(CustomAction {
                injector: Arc::new(injector),
                heals: true,
            }))
        }
    }

    /// Builds a fault that acts on clients and affects no node.
    pub(crate) fn for_clients(action: Action) -> Self {
        Self {
            action,
            targets: vec!["clients".to_owned()],
            affected: Vec::new(),
            needs: Vec::new(),
            not_running: Vec::new(),
        }
    }
}

/// A concrete action that the engine applies.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Kills these nodes simultaneously. Healed by starting them.
    Kill(Vec<NodeName>),
    /// Cuts power to these nodes and their disks simultaneously. Healed by starting them.
    PowerLoss(Vec<NodeName>),
    /// Stops these nodes gracefully. Healed by starting them.
    Stop(Vec<NodeName>),
    /// Stops all processes gracefully and simultaneously. Healed by starting them in stages.
    StopAll(ColdStart),
    /// Freezes these nodes. Healed by resuming them.
    Freeze(Vec<NodeName>),
    /// Limits the resources of nodes. Healed by removing the limits.
    Limit {
        /// Nodes to limit.
        nodes: Vec<NodeName>,
        /// Limits per node.
        limits: NodeLimits,
    },
    /// Kills and restarts these nodes repeatedly. Healed by leaving them running.
    CrashLoop {
        /// Nodes to kill.
        nodes: Vec<NodeName>,
        /// Time from ready until the next kill.
        up: Duration,
        /// Time from a kill until the restart.
        down: Duration,
    },
    /// Applies a fault to the disks of these nodes. Healed by removing it and restarting the nodes that it made exit.
    Disk(Vec<NodeName>, DiskFault),
    /// Adds an offset to the wall clocks of these nodes. Healed by removing it.
    ClockSkew(Vec<NodeName>, ClockOffset),
    /// Adds an offset to the wall clocks of these nodes for the rest of the run.
    ClockJump(Vec<NodeName>, ClockOffset),
    /// Stops these nodes gracefully and restarts them immediately.
    Restart(Vec<NodeName>),
    /// Applies link rules. Healed by removing them.
    LinkRules(LinkRules),
    /// Applies connection limits to links and closes existing connections. Healed by removing the limits.
    LimitConnections {
        /// The link rules.
        rules: LinkRules,
        /// Maximum connections per link.
        max: u32,
    },
    /// Applies and removes link rules repeatedly.
    Flap {
        /// Link rules for each burst.
        rules: LinkRules,
        /// Duration of each burst.
        on: Duration,
        /// Time between bursts.
        off: Duration,
        /// Number of bursts.
        times: u32,
    },
    /// Applies link rules until simulated operators remove them.
    UntilRepaired {
        /// The link rules.
        rules: LinkRules,
        /// How and when operators repair the fault.
        repair: Repair,
    },
    /// Transfers leadership of a group.
    TransferLeader {
        /// The replica group.
        group: String,
        /// The new leader.
        to: NodeName,
    },
    /// Multiplies the request rate. Healed by restoring it.
    Load {
        /// Rate multiplier.
        factor: f64,
        /// Time to reach the new rate.
        ramp: Duration,
    },
    /// Runs an [`Injector`]. See [`ResolvedFault::custom`].
    Custom(CustomAction),
    /// Stops a node and permanently empties its data directory.
    Wipe {
        /// The node to wipe.
        node: NodeName,
        /// Whether the wipe is expected to be refused. If so, the node is restarted.
        refused: bool,
    },
    /// Runs an admin operation to its end. Nothing to heal.
    Operation(Box<OperationPlan>),
    /// Pauses devices. Healed by resuming them.
    PauseClients {
        /// Fraction of devices.
        share: f64,
    },
    /// Disconnects devices. Healed by reconnecting those that are still disconnected.
    Disconnect {
        /// Fraction of devices.
        share: f64,
        /// The fraction that reconnects before the heal, and the period over which it does.
        reconnect: Option<(f64, Duration)>,
    },
    /// Makes devices drop their sessions and log in again.
    RestartClients {
        /// Fraction of devices.
        share: f64,
    },
}

impl ResolveContext<'_> {
    /// Returns the nodes that `target` currently selects.
    ///
    /// # Errors
    /// Fails if the target does not exist, or needs a leader and there is none.
    pub fn nodes(&mut self, target: &Target) -> Result<Vec<NodeName>, SpecError> {
        Ok(target::resolve(target, self.topology, self.statuses, self.rng)?)
    }

    /// Returns the nodes of `target`, plus the gateways if it is a zone. Used by process and network faults; data moves
    /// apply only to nodes.
    ///
    /// # Errors
    /// Same as [`ResolveContext::nodes`].
    pub fn nodes_and_gateways(&mut self, target: &Target) -> Result<Vec<NodeName>, SpecError> {
        let mut found = self.nodes(target)?;
        found.extend(target::gateways_of(target, self.topology));
        Ok(found)
    }

    /// Returns all nodes.
    #[must_use]
    pub fn all_nodes(&self) -> Vec<NodeName> {
        self.topology.nodes.iter().map(|node| node.name.clone()).collect()
    }

    /// Returns the nodes that may hold a replica of `group`.
    #[must_use]
    pub fn holders(&self, group: &str) -> BTreeSet<NodeName> {
        self.topology.groups.get(group).cloned().unwrap_or_default()
    }

    /// Builds `action` for the running nodes and gateways of `target`.
    ///
    /// # Errors
    /// Fails if none of them is running.
    pub fn on_running(
        &mut self,
        target: &Target,
        action: impl FnOnce(Vec<NodeName>) -> Action,
    ) -> Result<ResolvedFault, SpecError> {
        let named = self.nodes_and_gateways(target)?;
        let (running, not_running): (Vec<_>, Vec<_>) =
            named.iter().cloned().partition(|name| self.running.contains(name));
        if running.is_empty() {
            return Err(SpecError::NoMatch(format!("none of {} is running", named.join(", "))));
        }
        Ok(ResolvedFault {
            targets: running.clone(),
            affected: running.clone(),
            needs: Vec::new(),
            not_running,
            action: action(running),
        })
    }

    /// Cuts each link direction on `plane` for which `is_cut(from, to)` is true.
    ///
    /// # Errors
    /// Fails if no link matches.
    pub fn cut(
        &self,
        plane: Plane,
        is_cut: impl Fn(&Endpoint, &Endpoint) -> bool,
        affected: Vec<NodeName>,
    ) -> Result<ResolvedFault, SpecError> {
        self.rules(plane, LinkRule::CUT, is_cut, affected)
    }

    /// Applies `rule` to the traffic on `plane` from the nodes and gateways of `from` to those of `to`. Clients match
    /// both sides, so it also applies between them and the named nodes.
    pub(crate) fn rules_between(
        &mut self,
        plane: Plane,
        rule: LinkRule,
        from: &Target,
        to: &Target,
    ) -> Result<ResolvedFault, SpecError> {
        let (from, to) = (self.nodes_and_gateways(from)?, self.nodes_and_gateways(to)?);
        let is_selected = |endpoint: &Endpoint, names: &[NodeName]| match endpoint {
            Endpoint::Node(name) => names.contains(name),
            Endpoint::Clients(_) => true,
        };
        self.rules(
            plane,
            rule,
            |sender, receiver| is_selected(sender, &from) && is_selected(receiver, &to),
            Vec::new(),
        )
    }

    /// Applies `rule` to each link direction on `plane` for which `applies(from, to)` is true, whichever side
    /// connected.
    ///
    /// # Errors
    /// Fails if no link matches.
    pub fn rules(
        &self,
        plane: Plane,
        rule: LinkRule,
        applies: impl Fn(&Endpoint, &Endpoint) -> bool,
        affected: Vec<NodeName>,
    ) -> Result<ResolvedFault, SpecError> {
        let mut rules = LinkRules::new();
        let mut pairs = BTreeSet::new();
        for link in self.links.iter().filter(|link| plane.covers(link.plane)) {
            let (dialler, dialled) = (&link.from, Endpoint::Node(link.to.clone()));
            for (direction, from, to) in [
                (Direction::Forward, dialler, &dialled),
                (Direction::Backward, &dialled, dialler),
            ] {
                if applies(from, to) {
                    rules.insert((link.clone(), direction), rule);
                    pairs.insert(format!("{from}->{to}/{}", link.plane.name()));
                }
            }
        }
        if rules.is_empty() {
            return Err(SpecError::NoMatch(format!(
                "the fault matches no link on the {} plane",
                plane.name()
            )));
        }
        Ok(ResolvedFault {
            action: Action::LinkRules(rules),
            targets: pairs.into_iter().collect(),
            affected,
            needs: Vec::new(),
            not_running: Vec::new(),
        })
    }
}
