//! The [`Injector`] trait, which every fault implements, and the primitives that it acts on.

use std::{
    any::Any,
    collections::BTreeMap,
    fmt,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, Weak,
        atomic::{AtomicU64, Ordering},
    },
};

use async_trait::async_trait;
use firedrill_backend::{Backend, BoxError, journal::Journal};
use firedrill_core::{
    base::{Nanos, RngStreams, RunClock, lock},
    history::{Event, FaultChange, FaultEvent, HarnessKind, NodeUnreachable},
    target::NodeName,
};
use firedrill_system::System;
use firedrill_workload::{WorkloadControl, WorkloadStats};
use tokio::sync::watch;

use crate::{
    evidence::Evidence,
    footprint::Footprint,
    holds::Holds,
    links::Network,
    nodes::{HealError, Nodes},
    spec_error::SpecError,
};

/// Injects and heals one fault.
///
/// The engine journals the fault, calls [`inject`](Self::inject) once, and records the result. It calls
/// [`heal`](Self::heal) until that succeeds, also after a failed injection. Both must return in bounded time, and their
/// evidence must come from the target's behaviour. If the harness dies, cleanup only ends the nodes that the run
/// started, so an injector must not change anything that outlives them.
#[async_trait]
pub trait Injector: Send + Sync + 'static {
    /// Does slow work before the fault is due, without any effect on the system.
    ///
    /// # Errors
    /// Fails if this run cannot apply the fault.
    async fn prepare(&self, _fault: &FaultContext) -> Result<(), SpecError> {
        Ok(())
    }

    /// Applies the fault and confirms its effect.
    ///
    /// # Errors
    /// Fails if the effect is not confirmed. The run is then inconclusive.
    async fn inject(&mut self, fault: &FaultContext) -> Result<Injected, BoxError>;

    /// Undoes the fault and confirms that. By default there is nothing to undo.
    ///
    /// # Errors
    /// Fails if the fault is still in effect, or a restarted node does not become ready.
    async fn heal(&mut self, fault: &FaultContext) -> Result<Evidence, HealError> {
        Ok(Evidence::nothing_to_undo(fault.clock().now()))
    }
}

/// The result of [`Injector::inject`].
#[derive(Debug)]
pub enum Injected {
    /// The fault is in effect until it is healed.
    Active(Evidence),
    /// Like `Active`, for a fault that the targets switch on themselves, at some time before they acknowledge it.
    Acknowledged {
        /// The evidence, dated at the request.
        requested: Evidence,
        /// When the last target acknowledged it.
        at: Nanos,
    },
    /// The fault took effect and has already ended, such as a restart or a leader transfer.
    Finished {
        /// Its start.
        began: Evidence,
        /// Its end.
        ended: Evidence,
    },
    /// The fault was not attempted, for this reason, so it must not be undone.
    Rejected(String),
    /// The fault has run its course, and the injector has recorded each change as it happened.
    Recorded {
        /// When it first took effect.
        effective: Option<Nanos>,
        /// The evidence, or why there is none.
        text: String,
        /// Whether all of its effects were confirmed.
        confirmed: bool,
        /// Whether it was undone. Otherwise it stays active, so that the heal is retried.
        undone: bool,
    },
}

impl Injected {
    /// Returns the result of a fault that is over as soon as it has taken effect.
    #[must_use]
    pub fn once(began: Evidence) -> Self {
        let ended = Evidence::nothing_to_undo(began.at);
        Self::Finished { began, ended }
    }
}

/// A fault whose targets are known.
pub struct ResolvedFault {
    pub(crate) injector: Box<dyn Injector>,
    /// What it acts on and whom it affects.
    pub footprint: Footprint,
}

impl ResolvedFault {
    /// Builds the fault that `injector` applies.
    pub fn new(injector: impl Injector, footprint: Footprint) -> Self {
        let injector = Box::new(injector);
        Self { injector, footprint }
    }

    /// Declares that the fault makes `nodes` unavailable.
    #[must_use]
    pub fn affecting(mut self, nodes: Vec<NodeName>) -> Self {
        self.footprint.affected = nodes;
        self
    }
}

impl fmt::Debug for ResolvedFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.footprint.fmt(f)
    }
}

/// The state that all faults of one system share.
pub(crate) struct Shared {
    pub(crate) nodes: Nodes,
    pub(crate) network: Network,
    /// Set if other systems are on the same network.
    pub(crate) neighbours: Option<crate::SharedNetwork>,
    pub(crate) journal: Journal,
    pub(crate) streams: RngStreams,
    pub(crate) active: Mutex<BTreeMap<String, Arc<ActiveFault>>>,
    pub(crate) holds: Mutex<Holds>,
    /// Controls the clients, if there is a workload.
    pub(crate) control: OnceLock<Arc<WorkloadControl>>,
    /// Live workload statistics, if there is a workload.
    pub(crate) stats: OnceLock<WorkloadStats>,
    /// Read-locked while a fault is written to the journal.
    pub(crate) registering: Arc<tokio::sync::RwLock<()>>,
    /// Announces the end of the run. The engine owns the sender, so that dropping the engine also ends the waits.
    pub(crate) run_end: Weak<watch::Sender<()>>,
}

/// Lets a task that outlives its fault wait for the end of the run. [`Engine::finish`](crate::Engine::finish) waits until
/// this value is dropped, so the task can still record events.
pub(crate) struct RunEnd(Option<watch::Receiver<()>>);

impl RunEnd {
    pub(crate) async fn reached(&mut self) {
        if let Some(receiver) = &mut self.0 {
            // An error means that the engine was dropped, which also ends the run.
            let _ = receiver.changed().await;
        }
    }
}

impl Shared {
    /// Returns the applications that depend on this system.
    pub(crate) fn dependents(&self) -> impl Iterator<Item = &crate::Application> {
        let applications = self.neighbours.iter().flat_map(|it| it.applications.iter());
        applications.filter(|it| it.depends_on.iter().any(|name| name == self.nodes.system.name()))
    }

    pub(crate) fn active(&self) -> MutexGuard<'_, BTreeMap<String, Arc<ActiveFault>>> {
        lock(&self.active)
    }
}

/// A fault that is armed or in effect.
pub(crate) struct ActiveFault {
    /// What each of its events says about it.
    pub(crate) event: FaultEvent,
    pub(crate) footprint: Footprint,
    /// Whether it lasts until it is healed.
    pub(crate) lasts: bool,
    /// Whether only its bursts are recorded, each as a fault of its own.
    pub(crate) has_bursts: bool,
    /// Time of the oldest node status used to resolve the targets and affected groups.
    pub(crate) resolved_at: AtomicU64,
    pub(crate) seq: u64,
    pub(crate) expires: Nanos,
    /// Set to true when the heal is requested.
    pub(crate) cancel: watch::Sender<bool>,
    /// Locked while the fault is being applied or undone.
    pub(crate) stage: tokio::sync::Mutex<Stage>,
    /// Set to true when the fault has ended, by itself or through a heal.
    pub(crate) ended: watch::Sender<bool>,
}

/// The lifecycle stage of a fault.
pub(crate) enum Stage {
    Armed,
    Applied(Box<dyn Injector>),
    Undone,
}

/// One fault's access to the system, the backend and the history. Cheap to clone.
#[derive(Clone)]
pub struct FaultContext {
    pub(crate) shared: Arc<Shared>,
    pub(crate) state: Arc<ActiveFault>,
}

impl FaultContext {
    /// Returns the fault's ID within the run.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.state.event.id
    }

    /// Returns the targets in the fault's footprint.
    #[must_use]
    pub fn targets(&self) -> &[String] {
        &self.state.footprint.targets
    }

    /// Returns the operations that signal and start nodes.
    #[must_use]
    pub fn nodes(&self) -> &Nodes {
        &self.shared.nodes
    }

    /// Returns the system under test.
    #[must_use]
    pub fn system(&self) -> &dyn System {
        self.nodes().system.as_ref()
    }

    /// Returns the backend that runs its nodes.
    #[must_use]
    pub fn backend(&self) -> &dyn Backend {
        self.nodes().backend.as_ref()
    }

    /// Returns the run's clock.
    #[must_use]
    pub fn clock(&self) -> RunClock {
        self.nodes().clock
    }

    pub(crate) fn network(&self) -> &Network {
        &self.shared.network
    }

    pub(crate) fn clients(&self) -> Result<&Arc<WorkloadControl>, BoxError> {
        let control = self.shared.control.get();
        Ok(control.ok_or("there are no clients to apply the fault to")?)
    }

    pub(crate) fn run_end(&self) -> RunEnd {
        RunEnd(self.shared.run_end.upgrade().map(|sender| sender.subscribe()))
    }

    /// Waits until the heal is requested.
    pub async fn cancelled(&self) {
        // This context keeps the sender alive, so the wait cannot fail.
        let _ = self.state.cancel.subscribe().wait_for(|cancelled| *cancelled).await;
    }

    /// Sleeps until `at`. Returns true if the heal is requested first.
    pub async fn cancelled_before(&self, at: Nanos) -> bool {
        let clock = self.clock();
        tokio::select! {
            biased;
            () = self.cancelled() => true,
            () = clock.sleep_until(at) => false,
        }
    }

    /// Notes that the fault holds `value` on its targets, until [`release`](Self::release).
    pub fn hold(&self, value: impl Any + Send) {
        lock(&self.shared.holds).hold(self.id(), self.targets(), value);
    }

    /// Undoes [`hold`](Self::hold).
    pub fn release(&self) {
        lock(&self.shared.holds).release(self.id());
    }

    /// Returns the values of type `T` that any faults hold on `node`.
    #[must_use]
    pub fn held<T: Any + Clone>(&self, node: &NodeName) -> Vec<T> {
        lock(&self.shared.holds).on(node)
    }

    /// Restarts the targets that have exited, unless another fault keeps them down.
    ///
    /// # Errors
    /// Fails if a node does not start.
    pub async fn restart_exited(&self) -> Result<Option<Evidence>, HealError> {
        let is_kept_down = |node| {
            self.shared.active().values().any(|other| {
                other.footprint.restarts_nodes && !*other.cancel.borrow() && other.footprint.affected.contains(node)
            })
        };
        let (running, targets) = (self.backend().running(), self.targets().iter());
        let exited = Vec::from_iter(
            targets
                .filter(|it| !running.contains(*it) && !is_kept_down(*it))
                .cloned(),
        );
        if exited.is_empty() {
            return Ok(None);
        }
        let Evidence { at, text } = self.nodes().start(&exited).await?;
        let text = format!("{} exited and was restarted; {text}", exited.join(", "));
        Ok(Some(Evidence { at, text }))
    }

    /// Marks the run inconclusive because the fault did less than planned. `problem` follows the fault's ID.
    pub fn record_inconclusive(&self, problem: &str) {
        let text = format!("fault {} {problem}", self.id());
        self.nodes().note(HarnessKind::NotTriggered, text);
    }

    /// Records a change of the fault or one of its bursts, whichever `id` names.
    pub(crate) fn record(&self, id: &str, change: FaultChange) {
        self.nodes().recorder.record(Event::Fault(FaultEvent {
            at: self.clock().now(),
            id: id.to_owned(),
            resolved: Some(Nanos(self.state.resolved_at.load(Ordering::Relaxed))),
            change,
            ..self.state.event.clone()
        }));
    }

    /// Records that `id` took effect, or why that is unknown.
    pub(crate) fn record_injection(&self, id: &str, result: Result<&Evidence, String>) {
        let (effective, evidence) = match result {
            Ok(evidence) => (evidence.at, evidence.text.clone()),
            Err(reason) => return self.record(id, FaultChange::Indeterminate { reason }),
        };
        self.record(id, FaultChange::Installed { effective, evidence });
        for (node, why) in self.state.footprint.unreachable.iter().cloned() {
            self.nodes().recorder.record(Event::custom(NodeUnreachable {
                system: self.system().name().to_owned(),
                node,
                fault: id.to_owned(),
                why,
                at: self.clock().now(),
                expires: self.state.expires,
            }));
        }
    }

    /// Records that `id` was healed, or why it was not.
    pub(crate) fn record_heal(&self, id: &str, result: Result<Evidence, String>) {
        let healed = |Evidence { at, text }| FaultChange::Healed {
            healed: at,
            evidence: text,
        };
        self.record(
            id,
            result.map_or_else(|reason| FaultChange::HealFailed { reason }, healed),
        );
    }
}
