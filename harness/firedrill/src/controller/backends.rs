//! Starts the backends of a run: one for all systems that share a network, and one for each other system.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use firedrill_backend::{
    self as backend, Backend, BackendConfig, Capability, LogDirectory, LogFollower, NodeKind, SharedBackend, Supervised,
};
use firedrill_core::base::log_text;
use firedrill_fault::SharedNetwork;
use firedrill_system::{CommandSpec, SystemSpec};

use super::{deployment::RunContext, error::Halt};
use crate::plan::{self, Plan};

/// How long a line may take from a container to the harness.
const ENGINE_LOG_DELAY: Duration = Duration::from_millis(50);
/// The same for a pod. The kubelet reads a log file at least once a second.
const KUBELET_LOG_DELAY: Duration = Duration::from_secs(1);
/// Hiding a shorter value, such as `true`, would garble unrelated text.
const SECRET_BYTES_MIN: usize = 6;

/// Returns the backend on which the nodes of one system run: its view of `network`, or else a new one.
pub(super) async fn backend_of(
    spec: &SystemSpec,
    plan: &Plan,
    context: &RunContext,
    network: Option<&SharedNetwork>,
) -> Result<Arc<dyn Backend>, Halt> {
    let backend = match network.and_then(|it| it.backend().view(&spec.name)) {
        Some(view) => view,
        None => start_backend(plan, &[spec], context).await?,
    };
    Ok(match spec.command().and_then(CommandSpec::restarts_after) {
        Some(delay) => Arc::new(Supervised::new(
            backend,
            &spec.name,
            delay,
            context.clock,
            context.recorder.clone(),
        )),
        None => backend,
    })
}

fn logs_of(system: &str, context: &RunContext) -> PathBuf {
    context.dir.join("logs").join(system)
}

pub(super) fn create_dir(path: &Path) -> Result<(), Halt> {
    std::fs::create_dir_all(path).map_err(|error| Halt::Failed(format!("failed to create {}: {error}", path.display())))
}

/// Creates the network that the systems of `plan` share, if they do.
pub(super) async fn shared_network(plan: &Plan, context: &RunContext) -> Result<Option<SharedNetwork>, Halt> {
    let (specs, commands): (Vec<_>, Vec<_>) = plan::on_shared_network(plan).into_iter().unzip();
    if specs.is_empty() {
        return Ok(None);
    }
    let backend = start_backend(plan, &specs, context).await?;
    let timeouts = specs.iter().map(|it| it.lifecycle.start_timeout());
    let systems = Vec::from_iter(specs.iter().map(|it| it.name.as_str()).zip(commands));
    firedrill_system::prepare_network(backend.as_ref(), &systems, timeouts.max().unwrap_or_default()).await?;
    let names = specs.iter().map(|it| it.name.clone()).collect();
    Ok(Some(SharedNetwork::new(
        SharedBackend::new(backend, names),
        plan::applications(plan),
    )))
}

/// Starts one backend for `systems`, of which there is at least one.
async fn start_backend(plan: &Plan, systems: &[&SystemSpec], context: &RunContext) -> Result<Arc<dyn Backend>, Halt> {
    systems
        .iter()
        .try_for_each(|it| create_dir(&logs_of(&it.name, context)))?;
    let config = BackendConfig {
        system: systems[0].name.clone(),
        scenario: plan.scenario.clone(),
        logs: logs_of(&systems[0].name, context),
        clock: context.clock,
        streams: context.streams,
        journal: context.journal.clone(),
    };
    let name = &plan.backend;
    let Some(backend) = backend::find(name) else {
        return Err(Halt::Failed(format!(
            "the plan needs the backend `{name}`, which is not included in this build"
        )));
    };
    let backend = backend.start(config).await?;
    backend.record_to(&context.recorder);
    if let Some(project) = &systems[0].project {
        backend.existing_containers()?.attach_project(project)?;
    }
    let mut steps = plan
        .steps
        .iter()
        .filter(|step| systems.iter().any(|it| it.name == step.system));
    if steps.any(|it| it.fault.needs().contains(&Capability::DNS)) {
        backend.name_server()?.enable();
    }
    Ok(backend)
}

/// Starts to record the lines of all logs of the run. Returns `None` in virtual time, where a thread has no place.
pub(super) fn follow_logs(plan: &Plan, context: &RunContext) -> Result<Option<LogFollower>, Halt> {
    let delay = match backend::node_kind(&plan.backend) {
        Some(NodeKind::Processes) => Duration::ZERO,
        Some(NodeKind::Containers | NodeKind::ExistingContainers) => ENGINE_LOG_DELAY,
        Some(NodeKind::Pods) => KUBELET_LOG_DELAY,
        Some(NodeKind::Simulated { .. }) | None => return Ok(None),
    };
    let mut directories = Vec::new();
    for spec in &plan.systems {
        let (system, path, milestones) = (spec.name.clone(), logs_of(&spec.name, context), spec.milestones.clone());
        create_dir(&path)?;
        directories.push(LogDirectory {
            system,
            path,
            milestones,
            delay,
        });
        let variables = spec.command().into_iter().flat_map(CommandSpec::variables);
        let secrets =
            variables.filter(|(name, value)| log_text::is_secret_name(name) && value.len() >= SECRET_BYTES_MIN);
        secrets.for_each(|(_, value)| log_text::add_secret(value));
    }
    let follower = LogFollower::start(directories, context.recorder.clone(), context.clock);
    follower
        .map(Some)
        .map_err(|error| Halt::Failed(format!("failed to follow the nodes' logs: {error}")))
}
