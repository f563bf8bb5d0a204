//! An external container used as a node: tracks its active faults and their journal records.

use std::sync::atomic::AtomicBool;

use firedrill_core::base::{Nanos, RunClock};

use super::{
    external::{AppliedSignal, ExternalContainer},
    external_limits::AppliedLimits,
    guard,
};
use crate::{BackendConfig, BackendError, NodeLimits, NodeSignal, SignalEvidence, journal::Journal};

/// A node backed by an external container.
pub(super) struct ExternalNode {
    pub(super) external: ExternalContainer,
    clock: RunClock,
    journal: Journal,
    /// Whether the run has started (adopted) this node.
    pub(super) adopted: AtomicBool,
    /// The active kill, stop or freeze, with its journal sequence number.
    fault: tokio::sync::Mutex<Option<(u64, AppliedSignal)>>,
    /// When the container was last found to have restarted by itself.
    restarted: tokio::sync::Mutex<Option<Nanos>>,
    /// The active or deferred resource limits.
    limited: tokio::sync::Mutex<Limits>,
}

/// A node's resource limits.
#[derive(Default)]
struct Limits {
    /// The limits in effect, with their journal sequence number.
    active: Option<(u64, AppliedLimits)>,
    /// Limits requested while the node was down, to apply at its next start.
    deferred: Option<NodeLimits>,
}

impl ExternalNode {
    pub(super) fn new(external: ExternalContainer, config: &BackendConfig) -> Self {
        Self {
            external,
            clock: config.clock,
            journal: config.journal.clone(),
            adopted: AtomicBool::new(false),
            fault: tokio::sync::Mutex::default(),
            restarted: tokio::sync::Mutex::default(),
            limited: tokio::sync::Mutex::default(),
        }
    }

    /// Undoes a kill, stop or freeze, if there is one.
    pub(super) async fn undo_fault(&self) -> Result<(), BackendError> {
        let mut fault = self.fault.lock().await;
        self.restore(fault.take()).await.map(drop)
    }

    /// Returns whether something else, such as a supervisor, has started the container since a fault ended it.
    pub(super) async fn is_fault_undone(&self) -> bool {
        self.fault.lock().await.is_some() && self.external.has_restarted().await
    }

    /// Follows the container if it has restarted by itself, for example under a restart policy. Returns when the last
    /// such restart was noticed.
    pub(super) async fn refresh(&self) -> Option<Nanos> {
        let mut restarted = self.restarted.lock().await;
        if let Ok(fault) = self.fault.try_lock()
            && fault.is_none()
            && self.external.has_restarted().await
        {
            *restarted = Some(self.clock.now());
            // An error only means that it is down again.
            let _ = self.external.current().await;
        }
        *restarted
    }

    /// Undoes all faults and limits, as far as possible.
    pub(super) async fn release(&self) -> Result<(), BackendError> {
        let limited = self.limited.lock().await.active.take();
        let restored = self.undo_fault().await;
        restored.and(self.restore_limits(limited).await.map(drop))
    }

    pub(super) async fn signal(&self, signal: NodeSignal) -> Result<SignalEvidence, BackendError> {
        let mut fault = self.fault.lock().await;
        let frozen = fault.as_ref().filter(|(_, fault)| fault.undo() == NodeSignal::Cont);
        if signal == NodeSignal::Stop
            && let Some((_, frozen)) = frozen
        {
            // Freezing is idempotent.
            return Ok(frozen.evidence.clone());
        }
        if signal == NodeSignal::Cont {
            if let Some(evidence) = self.restore(fault.take()).await? {
                return Ok(evidence);
            }
            let container = self.external.current().await?;
            return container.signal(&[], signal, self.clock.now()).await;
        }
        let act = self.external.signal_action(signal).await?;
        let seq = guard::journal_action(&self.journal, act).await?;
        let new = self.external.inject(signal).await?;
        let evidence = new.evidence.clone();
        // The new fault supersedes an earlier freeze.
        if let Some((before, _)) = fault.replace((seq, new)) {
            let _ = self.journal.done(before);
        }
        Ok(evidence)
    }

    /// Undoes `fault`, if any. Returns evidence if it was a freeze.
    async fn restore(&self, fault: Option<(u64, AppliedSignal)>) -> Result<Option<SignalEvidence>, BackendError> {
        let Some((seq, fault)) = fault else { return Ok(None) };
        let evidence = self.external.restore(fault).await?;
        // If this record is lost, a sweep repeats the undo, which is harmless.
        let _ = self.journal.done(seq);
        Ok(evidence)
    }

    /// Replaces the node's limits. Default limits restore the original configuration. If the node is down, they apply
    /// at its next start.
    pub(super) async fn limit(&self, limits: NodeLimits) -> Result<Option<SignalEvidence>, BackendError> {
        let mut limited = self.limited.lock().await;
        self.apply_limits(limits, &mut limited).await
    }

    /// Applies limits that were requested while the node was down.
    pub(super) async fn apply_deferred_limits(&self) -> Result<(), BackendError> {
        let mut limited = self.limited.lock().await;
        if let Some(limits) = limited.deferred {
            self.apply_limits(limits, &mut limited).await?;
        }
        Ok(())
    }

    async fn apply_limits(
        &self,
        limits: NodeLimits,
        limited: &mut Limits,
    ) -> Result<Option<SignalEvidence>, BackendError> {
        limited.deferred = None;
        let free = self.restore_limits(limited.active.take()).await?;
        if limits == NodeLimits::default() {
            return Ok(free);
        }
        let sent = self.clock.now();
        let seq = guard::journal_action(&self.journal, self.external.limit_action(limits)).await?;
        match self.external.limit(limits).await {
            Ok(new) => {
                let evidence = new.evidence.clone();
                limited.active = Some((seq, new));
                Ok(Some(evidence))
            }
            Err(BackendError::NotRunning { node, how }) => {
                let _ = self.journal.done(seq);
                limited.deferred = Some(limits);
                let text = format!("it is not running ({how}) and will be limited to {limits} when it starts");
                Ok(Some(SignalEvidence::new(&node, sent, self.clock.now(), text)))
            }
            Err(error) => Err(error),
        }
    }

    /// Restores the original limits, if they were lowered, and returns the evidence.
    async fn restore_limits(
        &self,
        limited: Option<(u64, AppliedLimits)>,
    ) -> Result<Option<SignalEvidence>, BackendError> {
        let Some((seq, limited)) = limited else { return Ok(None) };
        let evidence = self.external.restore_limits(limited).await?;
        let _ = self.journal.done(seq);
        Ok(Some(evidence))
    }
}
