//! The steps of a procedure that Kubernetes carries out. The harness requests them and follows the pods.

use std::time::Duration;

use firedrill_backend::{Orchestrator, Revision};
use firedrill_core::target::NodeName;

use super::{error::ProcedureError, procedure_controller::ProcedureController};
use crate::procedure::PodStep;

/// Interval between polls of a rolling update.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl ProcedureController {
    /// Runs `step` and returns its evidence.
    pub(super) async fn change_pods(&mut self, node: &str, step: &PodStep) -> Result<String, ProcedureError> {
        let backend = self.op.nodes.backend.clone();
        let pods = backend.orchestrator()?;
        match step {
            PodStep::Evict => self.evict(pods, node).await,
            PodStep::DrainHost => self.drain_host(pods, node).await,
            PodStep::Update(revision) => self.update(pods, revision).await,
            PodStep::Scale(to) => self.scale(pods, *to).await,
        }
    }

    async fn evict(&mut self, pods: &dyn Orchestrator, node: &str) -> Result<String, ProcedureError> {
        self.enter_pod_phase("evict", node);
        let evicted = pods.evict(node, self.op.deadline).await?;
        self.enter_pod_phase("start", node);
        Ok(format!(
            "{evicted}; {}",
            pods.wait_for_pod(node, self.op.deadline).await?
        ))
    }

    async fn drain_host(&mut self, pods: &dyn Orchestrator, node: &str) -> Result<String, ProcedureError> {
        self.enter_pod_phase("cordon", node);
        let (host, nodes) = pods.cordon(node).await?;
        let drain = async {
            let mut evidence = Vec::new();
            for node in &nodes {
                evidence.push(self.evict(pods, node).await?);
            }
            Ok(format!("drained {host}: {}", evidence.join("; ")))
        };
        let drained = drain.await;
        pods.uncordon(&host).await?;
        drained
    }

    async fn update(&mut self, pods: &dyn Orchestrator, revision: &Revision) -> Result<String, ProcedureError> {
        let members = self.op.nodes.system.current_topology().nodes;
        self.done.items_total = members.len() as u64;
        self.enter("update", "template");
        pods.set_revision(revision).await?;
        let mut entered = Vec::new();
        loop {
            let polled = self.op.clock.now();
            let status = pods.rollout_status().await?;
            self.done.items = status.updated.len() as u64;
            for node in status.replacing {
                if !entered.contains(&node) {
                    self.enter_pod_phase("replace", &node);
                    entered.push(node);
                }
            }
            let names = members.iter().map(|it| it.name.clone());
            let left: Vec<NodeName> = names.filter(|it| !status.updated.contains(it)).collect();
            if left.is_empty() {
                return Ok(format!("{} pods are ready on the wanted revision", members.len()));
            }
            if polled >= self.op.deadline {
                return Err(ProcedureError::NotUpdated(left));
            }
            self.op.previous_poll = Some(polled);
            self.op.clock.sleep(POLL_INTERVAL).await;
        }
    }

    /// The nodes are in the order of the StatefulSet's ordinals.
    async fn scale(&mut self, pods: &dyn Orchestrator, to: usize) -> Result<String, ProcedureError> {
        let system = self.op.nodes.system.clone();
        let (nodes, from) = (&system.topology().nodes, system.current_topology().nodes.len());
        self.done.items_total = from.abs_diff(to) as u64;
        for index in (to..from).rev() {
            let node = &nodes[index].name;
            self.enter_pod_phase("stop", node);
            self.record_membership(node, false);
            system.scaling()?.set_member(node, false)?;
            pods.scale(index, self.op.deadline).await?;
            self.done.items += 1;
        }
        for (index, node) in nodes.iter().enumerate().take(to).skip(from) {
            self.enter_pod_phase("start", &node.name);
            pods.scale(index + 1, self.op.deadline).await?;
            self.record_membership(&node.name, true);
            system.scaling()?.set_member(&node.name, true)?;
            self.op.start(&node.name).await?;
            pods.wait_for_pod(&node.name, self.op.deadline).await?;
            self.done.items += 1;
        }
        Ok(format!("scaled from {from} to {to} pods"))
    }

    /// Enters a phase in which `node` is an interrupt's `target`, and another running node its `source`.
    fn enter_pod_phase(&mut self, phase: &str, node: &str) {
        let other = self.op.nodes.backend.running().into_iter().find(|it| it != node);
        self.op
            .progress
            .send_modify(|it| (it.source, it.target) = (Vec::from_iter(other), vec![node.to_owned()]));
        self.enter(phase, node);
    }
}
