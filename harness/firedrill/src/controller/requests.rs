//! The requests that callers send to a run, and its replies.

use std::{collections::BTreeMap, net::SocketAddr, path::PathBuf, sync::Arc, time::Duration};

use firedrill_analysis::metrics::recovery::Row;
use firedrill_core::{history::MigrationEnd, target::NodeName};
use firedrill_fault::FaultSpec;
use firedrill_workload::{Workload, items::Closures};
use tokio::sync::{mpsc, oneshot, watch};

use super::{error::RunError, nodes::ClusterView};
use crate::plan::Plan;

/// The result of a manual fault injection.
#[derive(Clone, Debug)]
pub struct InjectedFault {
    /// The fault's ID.
    pub id: String,
    /// `installed`, `skipped` or `indeterminate`.
    pub outcome: String,
    /// The affected nodes or links.
    pub targets: Vec<String>,
    /// Evidence for the outcome.
    pub evidence: String,
    /// How it ended, if it was an admin operation.
    pub migration: Option<MigrationEnd>,
}

/// An external request to a run.
#[derive(Debug)]
pub(super) enum Command {
    /// Inject a fault now.
    Inject {
        spec: Box<FaultSpec>,
        /// The target system. May be `None` if the run has only one.
        system: Option<String>,
        lease: Duration,
        reply: oneshot::Sender<Result<InjectedFault, RunError>>,
    },
    /// Heal one fault, or all of them.
    Heal {
        fault: Option<String>,
        reply: oneshot::Sender<Result<Vec<String>, RunError>>,
    },
}

/// Each node's own listen addresses, which bypass the link proxies.
pub type Addresses = BTreeMap<NodeName, Vec<SocketAddr>>;

pub(super) type Reply<T> = oneshot::Sender<Result<T, RunError>>;

/// Recovery from a fault, as measured so far.
#[derive(Clone, Debug)]
pub struct RecoveryStatus {
    /// Whether every operation class is back at steady state or never left it.
    pub recovered: bool,
    /// Metrics over all clients, one row per operation class of the workload.
    pub rows: Vec<Row>,
}

/// A request from the [`RunHandle`](super::RunHandle) that advances the run.
pub(super) enum Action {
    /// Start the workload. `plan` is the final plan. `closures` replace the system's own client.
    Load {
        plan: Box<Plan>,
        closures: Option<Closures>,
        reply: Reply<()>,
    },
    /// Track a load that the caller sends. `plan` is the final plan.
    CallerLoad {
        plan: Box<Plan>,
        workload: Box<dyn Workload>,
    },
    /// Go on without a load.
    SkipLoad,
    /// Wait for steady state.
    Steady { duration: Duration, reply: Reply<()> },
    /// Wait for recovery from a fault.
    Recovered {
        fault: String,
        timeout: Duration,
        reply: Reply<RecoveryStatus>,
    },
    /// Heal, settle and end the load, but keep the nodes running.
    Settle { reply: Reply<()> },
    /// Finish the run.
    Finish,
}

impl Action {
    /// Rejects an action that is not valid in the current phase.
    pub(super) fn reject(self, reason: &str) {
        let reason = RunError::WrongPhase(reason.to_owned());
        // The caller may have stopped waiting.
        match self {
            Self::Load { reply, .. } | Self::Steady { reply, .. } | Self::Settle { reply } => {
                drop(reply.send(Err(reason)))
            }
            Self::Recovered { reply, .. } => drop(reply.send(Err(reason))),
            Self::CallerLoad { .. } | Self::SkipLoad | Self::Finish => {}
        }
    }
}

/// The run's side of the channels to its [`RunHandle`](super::RunHandle).
pub(super) struct ManualDriver {
    pub(super) actions: mpsc::Receiver<Action>,
    pub(super) up: watch::Sender<Option<Arc<ClusterView>>>,
    pub(super) program: Option<PathBuf>,
}

impl Drop for ManualDriver {
    fn drop(&mut self) {
        // The view holds the history, which must not stay in memory for as long as the handle exists.
        self.up.send_replace(None);
    }
}
