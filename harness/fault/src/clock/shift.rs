//! Shifts wall clocks, and checks that the nodes saw it.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use firedrill_backend::{Backend, BackendError, clock::ClockWatch};
use firedrill_core::base::virtual_time;

use super::offset::ClockOffset;
use crate::prelude::*;

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Inspections of a node before it counts as unaffected. A process that is just starting has no library loaded yet.
const INSPECTIONS: u32 = 5;
/// Interval between checks whether the nodes have read their clocks.
const READ_INTERVAL: Duration = Duration::from_millis(50);

/// The nodes that are not known to have read their shifted clock, each with the error that prevented the last check.
pub(super) type Unread = BTreeMap<NodeName, Option<BackendError>>;

/// Adds `offset` to the clocks of the fault's targets.
pub(super) async fn shift(fault: &FaultContext, offset: ClockOffset) -> Result<Evidence, BoxError> {
    let (clocks, at) = (fault.backend().wall_clocks()?, fault.clock().now());
    for node in fault.targets() {
        clocks.set(node, fault.id(), offset.as_millis())?;
    }
    inspect(fault).await?;
    let (nodes, mechanism) = (fault.targets().join(", "), clocks.mechanism());
    Ok((at, format!("{offset} on {nodes}, whose processes all use {mechanism}")).into())
}

/// Fails if a process of a running target cannot see its node's clock offset.
pub(super) async fn inspect(fault: &FaultContext) -> Result<(), BoxError> {
    for node in fault.targets() {
        for remaining in (0..INSPECTIONS).rev() {
            let (backend, name) = (Arc::clone(&fault.nodes().backend), node.clone());
            let inspect = move || backend.wall_clocks()?.unaffected(&name, &backend.pids()?.pids(&name)?);
            match virtual_time::blocking(inspect).await? {
                Ok(None) | Err(BackendError::NotRunning { .. }) => break,
                Ok(Some(_)) if remaining > 0 => fault.clock().sleep(POLL_INTERVAL).await,
                Ok(Some(reason)) => return Err(format!("the clock of {node} cannot be shifted: {reason}").into()),
                Err(error) => return Err(error.into()),
            }
        }
    }
    Ok(())
}

/// Marks the run inconclusive for each node that has not read its clock, and describes the result.
pub(super) fn confirm_reads(fault: &FaultContext, unread: &Unread) -> String {
    let confirm = |node| {
        let problem = match unread.get(node) {
            None => return format!("{node} read the shifted clock"),
            Some(Some(error)) => format!("may have had no effect on {node}: {error}"),
            Some(None) => format!(
                "had no effect on {node}, which did not read its wall clock through the C library in a process \
                     that serves its ports (on a worker, in its first process, which needs a network socket, and in \
                     each other process that has one)"
            ),
        };
        fault.record_inconclusive(&problem);
        format!("{node} was not seen to read the clock")
    };
    Vec::from_iter(fault.targets().iter().map(confirm)).join("; ")
}

/// Waits until all targets have read their clocks or `end` resolves.
pub(super) async fn await_reads(fault: FaultContext, end: impl Future) -> Unread {
    let (backend, clock) = (&fault.nodes().backend, fault.clock());
    let mut unread: Unread = fault.targets().iter().map(|node| (node.clone(), None)).collect();
    let mut watches: BTreeMap<NodeName, ClockWatch> = BTreeMap::new();
    let (mut end, mut ended) = (std::pin::pin!(end), false);
    loop {
        for node in Vec::from_iter(unread.keys().cloned()) {
            match was_read(backend, &node, watches.entry(node.clone()).or_default()).await {
                Ok(true) => drop(unread.remove(&node)),
                Ok(false) | Err(BackendError::NotRunning { .. }) => {}
                Err(error) => drop(unread.insert(node, Some(error))),
            }
        }
        if ended || unread.is_empty() {
            return unread;
        }
        ended = tokio::select! {
            biased;
            _ = &mut end => true,
            () = clock.sleep(READ_INTERVAL) => false,
        };
    }
}

async fn was_read(backend: &Arc<dyn Backend>, node: &str, watch: &mut ClockWatch) -> Result<bool, BackendError> {
    let (backend, node, mut moved) = (Arc::clone(backend), node.to_owned(), std::mem::take(watch));
    let check = move || {
        let pids = backend.pids()?.pids(&node)?;
        Ok::<_, BackendError>((backend.wall_clocks()?.was_read(&node, &pids, &mut moved)?, moved))
    };
    let read;
    (read, *watch) = virtual_time::blocking(check)
        .await
        .map_err(|_| BackendError::Closed)??;
    Ok(read)
}
