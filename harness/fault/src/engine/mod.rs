//! The fault engine: injects faults into one system, verifies them and heals them.

mod armed;
#[cfg(test)]
mod injector_tests;
mod lifecycle;
mod status_snapshot;
#[cfg(test)]
mod tests;

use std::{
    sync::{Arc, Mutex, OnceLock},
    time::Duration,
};

use firedrill_backend::{
    Backend, BackendError,
    journal::{Journal, JournalError},
};
use firedrill_core::{
    base::{Nanos, RngStreams, RunClock},
    history::{FaultChange, FaultEffects, FaultEvent, HarnessKind, Recorder, Unreachable},
    target::{NodeName, split_qualified},
};
use firedrill_system::System;
use firedrill_workload::{WorkloadControl, WorkloadStats};
use status_snapshot::{REFRESH_LEAD, StatusSnapshot};
use tokio::sync::watch;

use crate::{
    footprint::Footprint,
    injector::{FaultContext, ResolvedFault, Shared, Stage},
    links::{LinkRules, Network},
    nodes::Nodes,
    registry::FaultSpec,
    resolve::{OtherSystems, ResolveContext},
    shared_network::SharedNetwork,
    spec_error::SpecError,
};

pub use armed::ArmedFault;

/// Default lease, after which a fault is healed automatically.
pub const LEASE: Duration = Duration::from_secs(3600);
/// How long [`Engine::finish`] waits.
const FINISH_TIMEOUT: Duration = Duration::from_secs(60);

/// Dependencies of an [`Engine`].
pub struct EngineParts {
    /// The backend that runs the system's nodes.
    pub backend: Arc<dyn Backend>,
    /// The system under test.
    pub system: Arc<dyn System>,
    /// The history recorder.
    pub recorder: Recorder,
    /// The run's undo journal.
    pub journal: Journal,
    /// The run's clock.
    pub clock: RunClock,
    /// The run's seeded random streams.
    pub streams: RngStreams,
}

/// The harness failed to inject or heal a fault. This is never a verdict on the system.
#[derive(Debug, thiserror::Error)]
pub enum FaultError {
    /// The fault's parameters are invalid.
    #[error(transparent)]
    Spec(#[from] SpecError),
    /// A fault with this ID is already active.
    #[error("fault `{0}` is already active")]
    AlreadyActive(String),
    /// Writing to the undo journal failed, so the fault was not applied.
    #[error(transparent)]
    Journal(#[from] JournalError),
    /// The fault could not be undone, so the host is left dirty.
    #[error("{0}")]
    HealFailed(String),
    /// A restarted node did not become ready. The system is at fault, and nothing is left to undo.
    #[error("{0}")]
    NotReady(String),
    /// An engine task panicked or was cancelled.
    #[error("the fault engine failed: {0}")]
    Engine(#[from] tokio::task::JoinError),
}

/// The result of injecting a fault.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Injection {
    /// `installed`, `skipped` or `indeterminate`.
    pub outcome: &'static str,
    /// Whether the fault stays active until it is healed.
    pub lasts: bool,
    /// Nodes, or directed pairs such as `n1->n2/peer`.
    pub targets: Vec<String>,
    /// The earliest time at which the fault can have had an effect.
    pub effective: Option<Nanos>,
    /// The time from which its duration counts: `effective`, or when the last target acknowledged it.
    pub lasts_from: Option<Nanos>,
    /// The evidence, or the reason why the fault was skipped.
    pub evidence: String,
}

/// Injects faults into one system. Cheap to clone.
#[derive(Clone)]
pub struct Engine {
    pub(crate) shared: Arc<Shared>,
    pub(crate) lease: Duration,
    run_end: Arc<watch::Sender<()>>,
}

impl Engine {
    /// Creates an engine for one system.
    #[must_use]
    pub fn new(parts: EngineParts) -> Self {
        Self::on_network(parts, None)
    }

    /// Creates an engine for one of the systems on `network`, or else for a system that is alone.
    #[must_use]
    pub fn on_network(parts: EngineParts, network: Option<&SharedNetwork>) -> Self {
        let nodes = Nodes {
            backend: parts.backend,
            system: parts.system,
            recorder: parts.recorder,
            clock: parts.clock,
        };
        network.inspect(|it| it.join(&nodes));
        let shared_as = network.map(|it| (it, nodes.system.name()));
        let run_end = Arc::new(watch::Sender::new(()));
        Self {
            shared: Arc::new(Shared {
                network: Network::new(Arc::clone(&nodes.backend), parts.clock, shared_as),
                neighbours: network.cloned(),
                nodes,
                journal: parts.journal,
                streams: parts.streams,
                active: Mutex::default(),
                holds: Mutex::default(),
                control: OnceLock::new(),
                stats: OnceLock::new(),
                registering: Arc::default(),
                run_end: Arc::downgrade(&run_end),
            }),
            lease: LEASE,
            run_end,
        }
    }

    /// Returns an engine for the system of `fault`, with the default lease.
    pub(crate) fn of(fault: &FaultContext) -> Self {
        Self {
            shared: Arc::clone(&fault.shared),
            lease: LEASE,
            run_end: fault.shared.run_end.upgrade().unwrap_or_default(),
        }
    }

    /// Applies `rules` as baseline link latency. Faults add to it, and heals leave it in place.
    ///
    /// # Errors
    /// Fails if the backend cannot apply the rules.
    pub async fn set_base_latency(&self, rules: &LinkRules) -> Result<(), BackendError> {
        self.shared.network.set_base_latency(rules).await
    }

    /// Sets the handle that controls the clients. Only the first call has an effect.
    #[must_use]
    pub fn with_workload_control(self, control: Arc<WorkloadControl>) -> Self {
        let _first = self.shared.control.set(control);
        self
    }

    /// Declares that the clients may bypass the links. A fault that covers client links is then inconclusive unless it
    /// affects traffic on them.
    pub fn require_client_traffic(&self) {
        self.shared.network.require_client_traffic();
    }

    /// Sets the source of live workload statistics. Only the first call has an effect.
    #[must_use]
    pub fn with_workload_stats(self, stats: WorkloadStats) -> Self {
        let _first = self.shared.stats.set(stats);
        self
    }

    /// Sets the lease after which faults are healed even if the caller is gone. It should exceed the length of the run.
    /// Defaults to one hour.
    #[must_use]
    pub const fn with_lease(mut self, lease: Duration) -> Self {
        self.lease = lease;
        self
    }

    /// Injects a fault now and returns once it has taken effect. A flap returns after its last burst is healed. `id`
    /// identifies the fault within the run.
    ///
    /// # Errors
    /// Fails without applying anything if the fault is invalid, is already active, or cannot be journalled.
    pub async fn inject(&self, id: &str, spec: &FaultSpec) -> Result<Injection, FaultError> {
        self.inject_at(id, spec, self.shared.nodes.clock.now()).await
    }

    /// Injects a fault at `at`. Call this about 100 ms early to allow for preparation. Targets are resolved again just
    /// before `at`.
    ///
    /// # Errors
    /// Same as [`Engine::inject`].
    pub async fn inject_at(&self, id: &str, spec: &FaultSpec, at: Nanos) -> Result<Injection, FaultError> {
        let armed = self.arm(id, spec).await?;
        self.shared.nodes.clock.sleep_until(at.minus(REFRESH_LEAD)).await;
        let armed = armed.refresh_targets(spec, at).await?;
        self.shared.nodes.clock.sleep_until(at).await;
        armed.fire().await
    }

    /// Resolves a fault's targets and writes it to the journal. [`ArmedFault::fire`] applies it.
    ///
    /// # Errors
    /// Same as [`Engine::inject`].
    pub async fn arm(&self, id: &str, spec: &FaultSpec) -> Result<ArmedFault, FaultError> {
        let mut snapshot = self.shared.nodes.snapshot(&self.frozen_nodes()).await;
        if let Some(network) = self.crossed_by(spec) {
            snapshot.others = network.states(&Vec::from_iter(spec.system_targets())).await;
        }
        self.arm_with(id, spec, snapshot).await
    }

    /// Returns the shared network, if `spec` names another system.
    fn crossed_by(&self, spec: &FaultSpec) -> Option<&SharedNetwork> {
        let crosses = spec.crosses_from(self.shared.nodes.system.name());
        self.shared.neighbours.as_ref().filter(|_| crosses)
    }

    /// Validates `spec` for this system and those that share its network.
    ///
    /// # Errors
    /// Returns the invalid value and a remedy.
    pub fn check(&self, spec: &FaultSpec) -> Result<(), SpecError> {
        let (system, network) = (&self.shared.nodes.system, self.shared.neighbours.as_ref());
        let alone = || [(system.name().to_owned(), system.topology().clone())].into();
        spec.check_among(system.name(), &network.map_or_else(alone, SharedNetwork::topologies))
    }

    /// Makes the run inconclusive if `move_name` has moved the system's name, and the application has not looked it up since.
    pub fn record_unseen_move(&self) {
        if let Some(problem) = crate::network::unseen_move(&self.shared) {
            let text = format!(
                "`move_name` had no effect: {problem} afterwards; use that as the host name, and combine the move with a fault \
                 that breaks connections"
            );
            self.shared
                .nodes
                .note(firedrill_core::history::HarnessKind::NotTriggered, text);
        }
    }

    /// Returns the nodes that an active fault has frozen.
    fn frozen_nodes(&self) -> Vec<NodeName> {
        let active = self.shared.active();
        let applied = active.values().filter(|it| {
            it.stage
                .try_lock()
                .is_ok_and(|stage| matches!(*stage, Stage::Applied(_)))
        });
        let unreachable = applied.flat_map(|it| &it.footprint.unreachable);
        unreachable
            .filter(|(_, why)| *why == Unreachable::Frozen)
            .map(|(node, _)| node.clone())
            .collect()
    }

    /// Resolves a fault against `snapshot` and writes it to the journal.
    async fn arm_with(&self, id: &str, spec: &FaultSpec, snapshot: StatusSnapshot) -> Result<ArmedFault, FaultError> {
        let ready = match self.resolve(id, spec, &snapshot)? {
            Ok(ResolvedFault { injector, footprint }) => {
                let event = self.event(id, spec, &footprint, &snapshot);
                let (engine, spec) = (self.clone(), spec.clone());
                let guard = Arc::clone(&self.shared.registering).read_owned().await;
                // Spawned so that `heal_all` finds the fault even if the caller is cancelled during the write.
                let registered = tokio::spawn(async move {
                    let _guard = guard;
                    engine.register(event, &spec, footprint).await
                });
                Ok((registered.await??, injector))
            }
            Err(error) => Err((self.event(id, spec, &Footprint::default(), &snapshot), error)),
        };
        let armed = ArmedFault {
            engine: self.clone(),
            id: id.to_owned(),
            ready: Some(ready),
            snapshot,
        };
        if let Some(Ok((fault, injector))) = &armed.ready {
            injector.prepare(fault).await?;
        }
        Ok(armed)
    }

    /// Returns the event that requests a fault, with all that the fault declares.
    fn event(&self, id: &str, spec: &FaultSpec, footprint: &Footprint, snapshot: &StatusSnapshot) -> FaultEvent {
        FaultEvent {
            at: self.shared.nodes.clock.now(),
            id: id.to_owned(),
            kind: spec.kind().to_owned(),
            system: self.shared.nodes.system.name().to_owned(),
            targets: footprint.targets.clone(),
            shards: footprint.groups.clone(),
            effects: FaultEffects {
                scope: footprint.scope.clone(),
                may_exit: footprint.may_exit,
                moves_keys: footprint.moves_keys,
                ends_nodes_at_once: footprint.ends_nodes_at_once,
                needs_no_heal: !spec.info().heals,
                label: spec.label.map(str::to_owned),
                description: footprint.description.clone(),
            },
            resolved: Some(snapshot.requested_at),
            change: FaultChange::Requested,
        }
    }

    /// Resolves a fault's targets and affected groups. The result is deterministic for a given `snapshot`.
    ///
    /// # Errors
    /// The outer error means that the fault is invalid. The inner error means that nothing matches it in this snapshot.
    fn resolve(
        &self,
        id: &str,
        spec: &FaultSpec,
        snapshot: &StatusSnapshot,
    ) -> Result<Result<ResolvedFault, SpecError>, FaultError> {
        let nodes = &self.shared.nodes;
        let running = nodes.backend.running();
        let (own, crossed) = (nodes.system.name(), self.crossed_by(spec));
        let links = match crossed {
            Some(network) => network.backend.links(),
            None => nodes.backend.links().map(|it| it.all()).unwrap_or_default(),
        };
        let mut rng = self.shared.streams.stream(&format!("fault:{id}"));
        self.check(spec)?;
        let topology = &nodes.system.current_topology();
        let resolved = spec.resolve(&mut ResolveContext {
            id,
            topology,
            statuses: &snapshot.statuses,
            running: &running,
            links: &links,
            others: crossed.map(|_| OtherSystems {
                own,
                states: &snapshot.others,
            }),
            rng: &mut rng,
        });
        let resolution = resolved.map(|mut resolved| {
            let Footprint { groups, affected, .. } = &mut resolved.footprint;
            // A fault between systems takes no node away from its own system.
            affected.retain(|node| split_qualified(node).is_none());
            groups.extend(firedrill_system::affected_groups(
                topology,
                affected,
                &snapshot.statuses,
            ));
            resolved
        });
        match resolution {
            // The target is valid, but selects a spare or a removed node.
            Err(SpecError::Target(error)) if topology.nodes != nodes.system.topology().nodes => {
                Ok(Err(SpecError::NoMatch(format!("among the current members, {error}"))))
            }
            Err(error) if error.is_static() => Err(error.into()),
            resolution => Ok(resolution),
        }
    }

    /// Returns the IDs of the active faults.
    #[must_use]
    pub fn active(&self) -> Vec<String> {
        self.shared.active().keys().cloned().collect()
    }

    /// Heals a fault and waits until the heal is verified. Does nothing if the fault is not active.
    ///
    /// # Errors
    /// Fails if the fault could not be undone, which leaves the host dirty.
    pub async fn heal(&self, id: &str) -> Result<(), FaultError> {
        let found = self.shared.active().get(id).cloned();
        let Some(state) = found else { return Ok(()) };
        let shared = Arc::clone(&self.shared);
        // Spawned so that the heal continues if the caller is cancelled.
        let healed = tokio::spawn(async move { FaultContext { shared, state }.heal().await });
        healed.await?
    }

    /// Heals all active faults, newest first.
    ///
    /// # Errors
    /// Fails if any fault could not be undone. All faults are attempted.
    pub async fn heal_all(&self) -> Result<(), FaultError> {
        // Wait for journal writes whose callers were cancelled.
        drop(self.shared.registering.write().await);
        let mut active: Vec<_> = self.shared.active().values().cloned().collect();
        active.sort_by_key(|active| std::cmp::Reverse(active.seq));
        let mut failed = Vec::new();
        for fault in active {
            if let Err(error) = self.heal(&fault.event.id).await {
                failed.push(error.to_string());
            }
        }
        if failed.is_empty() {
            Ok(())
        } else {
            Err(FaultError::HealFailed(failed.join("; ")))
        }
    }

    /// Ends the checks of faults whose effect lasts until the end of the run, such as `clock_jump`, and waits for them to record
    /// their results. Call this once, before the nodes are shut down. The run is inconclusive if a check takes over 60 s.
    pub async fn finish(&self) {
        self.run_end.send_replace(());
        if tokio::time::timeout(FINISH_TIMEOUT, self.run_end.closed())
            .await
            .is_err()
        {
            let problem = format!("the last check of a fault's effect did not end within {FINISH_TIMEOUT:?}");
            self.shared.nodes.note(HarnessKind::NotTriggered, problem);
        }
    }
}
