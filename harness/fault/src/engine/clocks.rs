//! Applies and heals clock faults, and checks that the nodes saw them.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use firedrill_backend::{Backend, BackendError, BoxError, clock::ClockWatch};
use firedrill_core::{
    base::{RunClock, lock, virtual_time},
    target::NodeName,
};
use tokio::{sync::oneshot, task::JoinHandle};

use super::{Shared, active::ActiveFault};
use crate::{clock::offset::ClockOffset, evidence::Evidence};

/// How long after a jump each node must have read its clock.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Inspections of a node before it counts as unaffected. A process that is just starting has no library loaded yet.
const INSPECTIONS: u32 = 5;
/// Interval between checks whether the nodes have read their clocks.
const READ_INTERVAL: Duration = Duration::from_millis(50);

/// The nodes that are not known to have read their shifted clock, each with the error that prevented the last check.
type Unread = BTreeMap<NodeName, Option<BackendError>>;

/// Watches the nodes of a skew until the heal. A check at the heal alone would miss a node that has exited since.
pub(super) struct SkewWatch {
    /// Dropped to end the task.
    stop: oneshot::Sender<()>,
    task: JoinHandle<Unread>,
}

impl Shared {
    pub(super) async fn skew_clocks(
        &self,
        fault: &ActiveFault,
        nodes: &[NodeName],
        offset: ClockOffset,
    ) -> Result<Evidence, BoxError> {
        let evidence = self.shift_clocks(fault, nodes, offset).await?;
        let (backend, (stop, stopped)) = (Arc::clone(&self.nodes.backend), oneshot::channel());
        let task = tokio::spawn(await_reads(backend, self.clock, nodes.to_vec(), stopped));
        lock(&self.clock_watches).insert(fault.id.clone(), SkewWatch { stop, task });
        Ok(evidence)
    }

    pub(super) async fn step_clocks(
        &self,
        fault: &ActiveFault,
        nodes: &[NodeName],
        offset: ClockOffset,
    ) -> Result<Evidence, BoxError> {
        let mut evidence = self.shift_clocks(fault, nodes, offset).await?;
        let (backend, timeout) = (Arc::clone(&self.nodes.backend), self.clock.sleep(READ_TIMEOUT));
        let unread = await_reads(backend, self.clock, nodes.to_vec(), timeout).await;
        evidence.text = format!("{}; {}", evidence.text, self.confirm_reads(fault, nodes, &unread));
        Ok(evidence)
    }

    pub(super) async fn correct_clocks(
        &self,
        fault: &ActiveFault,
        nodes: &[NodeName],
    ) -> Result<Evidence, BackendError> {
        let watch = lock(&self.clock_watches).remove(&fault.id);
        let mut reads = None;
        if let Some(SkewWatch { stop, task }) = watch {
            drop(stop);
            let unknown = |_| {
                nodes
                    .iter()
                    .map(|node| (node.clone(), Some(BackendError::Closed)))
                    .collect()
            };
            reads = Some(self.confirm_reads(fault, nodes, &task.await.unwrap_or_else(unknown)));
        }
        if let Ok(clocks) = self.nodes.backend.wall_clocks() {
            nodes.iter().try_for_each(|node| clocks.clear(node, &fault.id))?;
        }
        let at = self.clock.now();
        let Some(reads) = reads else {
            return Ok(self.nodes.nothing_to_undo(at));
        };
        // The node may have started another program since the injection.
        if let Err(error) = self.inspect(nodes).await {
            self.record_inconclusive(fault, &format!("was incomplete: {error}"));
        }
        let text = format!("{reads}; offset removed");
        Ok(Evidence { at, text })
    }

    /// Adds `offset` to the clocks.
    async fn shift_clocks(
        &self,
        fault: &ActiveFault,
        nodes: &[NodeName],
        offset: ClockOffset,
    ) -> Result<Evidence, BoxError> {
        let clocks = self.nodes.backend.wall_clocks()?;
        let at = self.clock.now();
        for node in nodes {
            clocks.set(node, &fault.id, offset.as_millis())?;
        }
        self.inspect(nodes).await?;
        let text = format!(
            "{offset} on {}, whose processes all use {}",
            nodes.join(", "),
            clocks.mechanism()
        );
        Ok(Evidence { at, text })
    }

    /// Fails if a process of one of the running `nodes` cannot see its node's clock offset.
    async fn inspect(&self, nodes: &[NodeName]) -> Result<(), BoxError> {
        for node in nodes {
            for remaining in (0..INSPECTIONS).rev() {
                let (backend, name) = (Arc::clone(&self.nodes.backend), node.clone());
                let inspect = move || backend.wall_clocks()?.unaffected(&name, &backend.pids(&name)?);
                match virtual_time::blocking(inspect).await? {
                    Ok(None) | Err(BackendError::NotRunning { .. }) => break,
                    Ok(Some(_)) if remaining > 0 => self.clock.sleep(POLL_INTERVAL).await,
                    Ok(Some(reason)) => return Err(format!("the clock of {node} cannot be shifted: {reason}").into()),
                    Err(error) => return Err(error.into()),
                }
            }
        }
        Ok(())
    }

    /// Marks the run inconclusive for each node that has not read its clock, and describes the result.
    fn confirm_reads(&self, fault: &ActiveFault, nodes: &[NodeName], unread: &Unread) -> String {
        let confirm = |node| {
            let problem = match unread.get(node) {
                None => return format!("{node} read the shifted clock"),
                Some(Some(error)) => format!("may have had no effect on {node}: {error}"),
                Some(None) => format!(
                    "had no effect on {node}, which did not read its wall clock through the C library in a process \
                     that serves its ports"
                ),
            };
            self.record_inconclusive(fault, &problem);
            format!("{node} was not seen to read the clock")
        };
        Vec::from_iter(nodes.iter().map(confirm)).join("; ")
    }
}

/// Waits until all `nodes` have read their clocks or `end` resolves.
async fn await_reads(backend: Arc<dyn Backend>, clock: RunClock, nodes: Vec<NodeName>, end: impl Future) -> Unread {
    let mut unread: Unread = nodes.into_iter().map(|node| (node, None)).collect();
    let mut watches: BTreeMap<NodeName, ClockWatch> = BTreeMap::new();
    let (mut end, mut ended) = (std::pin::pin!(end), false);
    loop {
        for node in Vec::from_iter(unread.keys().cloned()) {
            match was_read(&backend, &node, watches.entry(node.clone()).or_default()).await {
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
        let pids = backend.pids(&node)?;
        Ok::<_, BackendError>((backend.wall_clocks()?.was_read(&node, &pids, &mut moved)?, moved))
    };
    let read;
    (read, *watch) = virtual_time::blocking(check)
        .await
        .map_err(|_| BackendError::Closed)??;
    Ok(read)
}
