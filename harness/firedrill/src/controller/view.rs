//! Builds the [`ClusterView`] of a run.

use std::sync::Arc;

use firedrill_core::{history::Class, target::qualified};
use firedrill_workload::{caller::CallerLog, engine::Engine};

use super::{
    error::Halt,
    nodes::{ClusterView, NodeInfo},
    run::Run,
};

/// Makes the ports of a run's started nodes reachable.
pub(super) async fn cluster_view(run: &mut Run) -> Result<ClusterView, Halt> {
    let mut nodes = Vec::new();
    let entry = run.entry_index();
    for (index, deployment) in run.deployments.iter().enumerate() {
        let (system, backend) = (Arc::clone(&deployment.system), Arc::clone(&deployment.backend));
        for node in &system.topology().nodes {
            let (mut names, mut endpoints) = (system.port_names().into_iter(), Vec::new());
            for address in system.node_spec(&node.name)?.listens {
                let name = names.next().unwrap_or_else(|| format!("port{}", endpoints.len() + 1));
                endpoints.push((name, backend.network()?.expose(&node.name, address).await?));
            }
            let info = NodeInfo {
                name: match entry.is_some_and(|entry| entry != index) {
                    true => qualified(&node.name, deployment.name()),
                    false => node.name.clone(),
                },
                system: deployment.name().to_owned(),
                zone: node.zone.clone(),
                endpoints,
                client_link: system.endpoints().client_links().addresses.remove(&node.name),
                status: None,
                process: None,
            };
            nodes.push((
                info,
                deployment.statuses.clone(),
                Arc::clone(&deployment.latest_processes),
            ));
        }
    }
    let (clock, recorder) = (run.clock, run.recorder.clone());
    let caller = entry.map(|index| {
        let engine = Engine::new(
            run.deployments[index].name(),
            index as u16,
            recorder.clone(),
            clock,
            run.plan.streams(),
        );
        CallerLog::new(engine, run.plan.loads.iter().any(|load| load.class != Class::Request))
    });
    Ok(ClusterView {
        nodes,
        clock,
        recorder,
        caller,
    })
}
