//! What the driver of a manual run can see of its nodes.

use std::{net::SocketAddr, sync::Arc};

use firedrill_core::{
    base::RunClock,
    history::{Class, Event, HarnessEvent, HarnessKind, NodeStatus, Recorder},
    target::NodeName,
};
use firedrill_workload::{caller::CallerLog, engine::Engine};

use super::{error::Halt, observer::StatusCache, run::Run};

/// A node of a running cluster.
#[derive(Clone, Debug)]
pub struct NodeInfo {
    /// Its name.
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
}

/// The parts of a run that its driver uses directly, without waiting for the run's task.
#[derive(Debug)]
pub(super) struct ClusterView {
    nodes: Vec<(NodeInfo, StatusCache)>,
    pub(super) clock: RunClock,
    pub(super) recorder: Recorder,
    /// `None` if the run has several systems.
    pub(super) caller: Option<Arc<CallerLog>>,
}

impl ClusterView {
    /// Makes the ports of a run's started nodes reachable.
    pub(super) async fn of(run: &mut Run) -> Result<Self, Halt> {
        let mut nodes = Vec::new();
        for deployment in &mut run.deployments {
            let (system, backend) = (Arc::clone(&deployment.system), Arc::clone(&deployment.backend));
            for node in &system.topology().nodes {
                let (mut names, mut endpoints) = (system.port_names().into_iter(), Vec::new());
                for address in system.node_spec(&node.name)?.listens {
                    let name = names.next().unwrap_or_else(|| format!("port{}", endpoints.len() + 1));
                    endpoints.push((name, backend.network()?.expose(&node.name, address).await?));
                }
                let info = NodeInfo {
                    name: node.name.clone(),
                    system: deployment.name.clone(),
                    zone: node.zone.clone(),
                    endpoints,
                    client_link: system.endpoints().client_links().addresses.remove(&node.name),
                    status: None,
                };
                nodes.push((info, deployment.statuses.clone()));
            }
        }
        let (clock, recorder) = (run.clock, run.recorder.clone());
        let caller = (run.deployments.len() == 1).then(|| {
            let engine = Engine::new(&run.deployments[0].name, 0, recorder.clone(), clock, run.plan.streams());
            CallerLog::new(engine, run.plan.loads.iter().any(|load| load.class != Class::Request))
        });
        Ok(Self {
            nodes,
            clock,
            recorder,
            caller,
        })
    }

    pub(super) fn nodes(&self) -> Vec<NodeInfo> {
        let current = |(node, statuses): &(NodeInfo, StatusCache)| NodeInfo {
            status: statuses.snapshot().remove(&node.name),
            ..node.clone()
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
