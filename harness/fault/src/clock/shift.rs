//! Shifts wall clocks, and checks that the nodes saw it.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use firedrill_backend::{Backend, BackendError, clock::ClockWatch};
use firedrill_core::{base::virtual_time, history::HarnessKind};

use super::offset::ClockOffset;
use crate::prelude::*;

/// Interval between two checks of a node's processes.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Adds `offset` to the clocks of the fault's targets.
pub(super) async fn shift(fault: &FaultContext, offset: ClockOffset) -> Result<Evidence, BoxError> {
    let (clocks, at) = (fault.backend().wall_clocks()?, fault.clock().now());
    for node in fault.targets() {
        clocks.set(node, fault.id(), offset.as_millis())?;
    }
    inspect(fault).await?;
    let (nodes, mechanism) = (fault.targets().join(", "), clocks.mechanism());
    Ok((
        at,
        format!("{offset} on {nodes}, whose running processes all use {mechanism}"),
    )
        .into())
}

/// Fails if a process of a target cannot see its node's clock offset, or has used the real time. The backend notices by itself each
/// process that starts later.
pub(super) async fn inspect(fault: &FaultContext) -> Result<(), BoxError> {
    for node in fault.targets() {
        let (backend, name) = (Arc::clone(&fault.nodes().backend), node.clone());
        let inspect = move || backend.wall_clocks()?.unaffected(&name, &pids_of(&*backend, &name)?);
        match virtual_time::blocking(inspect).await? {
            Ok(None) => {}
            Ok(Some(reason)) => return Err(record_unshifted(fault, node, &reason).into()),
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

/// Returns the processes of `node`. A node that is down has none.
fn pids_of(backend: &dyn Backend, node: &str) -> Result<Vec<u32>, BackendError> {
    match backend.pids()?.pids(node) {
        Err(BackendError::NotRunning { .. }) => Ok(Vec::new()),
        pids => pids,
    }
}

/// Records and describes that a part of `node` runs on the real time. No real machine has two wall clocks, so the system is not
/// blamed for what follows.
fn record_unshifted(fault: &FaultContext, node: &str, reason: &str) -> String {
    let problem = format!("the clock of {node} cannot be shifted: {reason}");
    fault.nodes().note(HarnessKind::Distorted, problem.clone());
    problem
}

/// When [`Watch::run`] returns.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Until {
    /// As soon as all targets have read their clocks.
    AllRead,
    End,
}

/// Checks that the targets of a clock fault see their offset.
pub(super) struct Watch {
    fault: FaultContext,
    nodes: BTreeMap<NodeName, ClockWatch>,
    /// The nodes that are not known to have read their shifted clock, each with the error that prevented the last check.
    unread: BTreeMap<NodeName, Option<BackendError>>,
    /// Whether every process so far could see its clock offset.
    is_complete: bool,
}

impl Watch {
    pub(super) fn new(fault: &FaultContext) -> Self {
        Self {
            fault: fault.clone(),
            nodes: BTreeMap::new(),
            unread: fault.targets().iter().map(|node| (node.clone(), None)).collect(),
            is_complete: true,
        }
    }

    pub(super) fn is_complete(&self) -> bool {
        self.is_complete
    }

    pub(super) fn all_have_read(&self) -> bool {
        self.unread.is_empty()
    }

    /// Checks the targets until `end` resolves, or sooner as `until` says. Marks the run inconclusive if a target starts a
    /// process that cannot see its clock offset.
    pub(super) async fn run(mut self, end: impl Future, until: Until) -> Self {
        let fault = self.fault.clone();
        let (backend, clock) = (&fault.nodes().backend, fault.clock());
        let (mut end, mut ended) = (std::pin::pin!(end), false);
        // A simulated node starts no processes, so one read settles it.
        let is_settled_by_read = until == Until::AllRead || clock.is_virtual();
        loop {
            for node in fault.targets() {
                if is_settled_by_read && !self.unread.contains_key(node) {
                    continue;
                }
                match check(backend, node, self.nodes.entry(node.clone()).or_default()).await {
                    Ok((was_read, unaffected)) => {
                        match was_read {
                            Some(true) => drop(self.unread.remove(node)),
                            Some(false) => drop(self.unread.entry(node.clone()).or_default()),
                            None => {}
                        }
                        if let Some(reason) = unaffected.filter(|_| self.is_complete) {
                            let problem = record_unshifted(&fault, node, &reason);
                            fault.record_inconclusive(&format!("was incomplete: {problem}"));
                            self.is_complete = false;
                        }
                    }
                    Err(error) => drop(self.unread.insert(node.clone(), Some(error))),
                }
            }
            if ended || (is_settled_by_read && self.all_have_read()) {
                return self;
            }
            ended = tokio::select! {
                biased;
                _ = &mut end => true,
                () = clock.sleep(CHECK_INTERVAL) => false,
            };
        }
    }

    /// Marks the run inconclusive for each node that has not read its clock, and describes the result.
    pub(super) fn confirm_reads(&self) -> String {
        let confirm = |node| {
            let problem = match self.unread.get(node) {
                None => return format!("{node} read the shifted clock"),
                Some(Some(error)) => format!("may have had no effect on {node}: {error}"),
                Some(None) => format!(
                    "had no effect on {node}, which did not read its wall clock in a process \
                     that serves its ports (on a worker, in its first process, which needs a network socket, and in \
                     each other process that has one)"
                ),
            };
            self.fault.record_inconclusive(&problem);
            format!("{node} was not seen to read the clock")
        };
        Vec::from_iter(self.fault.targets().iter().map(confirm)).join("; ")
    }
}

/// Returns whether the node has read its clock, unless it is down. Also describes a process that cannot see the offset.
async fn check(
    backend: &Arc<dyn Backend>,
    node: &str,
    watch: &mut ClockWatch,
) -> Result<(Option<bool>, Option<String>), BackendError> {
    let (backend, node, mut moved) = (Arc::clone(backend), node.to_owned(), std::mem::take(watch));
    let check = move || {
        let mut look = || {
            let clocks = backend.wall_clocks()?;
            let was_read = match backend.pids()?.pids(&node) {
                Err(BackendError::NotRunning { .. }) => None,
                pids => Some(clocks.was_read(&node, &pids?, &mut moved)?),
            };
            Ok((was_read, clocks.unaffected(&node, &[])?))
        };
        (look(), moved)
    };
    let result;
    (result, *watch) = virtual_time::blocking(check).await.map_err(|_| BackendError::Closed)?;
    result
}
