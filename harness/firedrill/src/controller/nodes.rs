//! What the driver of a manual run can see of its nodes.

use std::{net::SocketAddr, sync::Arc};

use firedrill_core::{
    base::RunClock,
    history::{Event, HarnessEvent, HarnessKind, NodeStatus, ProcessEvent, Recorder},
    target::{NodeName, split_qualified},
};
use firedrill_workload::caller::CallerLog;

use super::observer::StatusCache;

/// The latest process event of each node of one system.
pub(super) type LatestProcesses = Arc<std::sync::Mutex<std::collections::BTreeMap<String, ProcessEvent>>>;

/// A node of a running cluster.
#[derive(Clone, Debug)]
pub struct NodeInfo {
    /// Its name. That of a dependency's node includes the system, as in `n1.db`.
    pub name: NodeName,
    /// Its system's name.
    pub system: String,
    /// Its zone, or empty.
    pub zone: String,
    /// The name of each port, and the address at which this machine reaches it regardless of network faults.
    pub endpoints: Vec<(String, SocketAddr)>,
    /// The address of its client port to which network faults apply, if its system has one.
    pub client_link: Option<SocketAddr>,
    /// Its answer to the latest poll. `None` if it gave none, or its system reports no status.
    pub status: Option<NodeStatus>,
    /// The latest change of its process. `None` if it was never started.
    pub process: Option<ProcessEvent>,
}

/// The parts of a run that its driver uses directly, without waiting for the run's task.
#[derive(Debug)]
pub(super) struct ClusterView {
    pub(super) nodes: Vec<(NodeInfo, StatusCache, LatestProcesses)>,
    pub(super) clock: RunClock,
    pub(super) recorder: Recorder,
    /// `None` if it is not known which of several systems users reach.
    pub(super) caller: Option<Arc<CallerLog>>,
}

impl ClusterView {
    pub(super) fn nodes(&self) -> Vec<NodeInfo> {
        let current = |(node, statuses, processes): &(NodeInfo, StatusCache, LatestProcesses)| {
            let name = split_qualified(&node.name).map_or(&*node.name, |it| it.0);
            NodeInfo {
                status: statuses.snapshot().remove(name),
                process: firedrill_core::base::lock(processes).get(name).cloned(),
                ..node.clone()
            }
        };
        self.nodes.iter().map(current).collect()
    }

    /// See [`CallerLog::close`].
    pub(super) fn close_caller_log(&self, read_back: Option<&[u64]>, is_only_evidence: bool) {
        match &self.caller {
            Some(log) => log.close(read_back, is_only_evidence),
            None if is_only_evidence => self.recorder.record(Event::Harness(HarnessEvent {
                at: self.clock.now(),
                kind: HarnessKind::MissingRecords,
                text: "nothing was tested: the cluster had no load".to_owned(),
            })),
            None => {}
        }
    }
}
