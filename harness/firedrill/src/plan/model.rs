//! The plan with the systems, loads and faults of this program, and its recorded form.

use firedrill_backend::{self as backend, Capability, NodeKind, node_kind};
use firedrill_core::plan::{self, Guarantee, RecordedLoad, RecordedPlan, RecordedSystem};
use firedrill_fault::FaultSpec;
use firedrill_system::{CommandSpec, GuaranteeEntry, Ready, SystemKind, SystemSpec};
use firedrill_workload::LoadSpec;
use serde::{Deserialize as _, Serialize};
use serde_json::to_value;

/// A fully resolved scenario.
pub type Plan = plan::Plan<SystemSpec, LoadSpec, FaultSpec>;

/// One scheduled fault.
pub type StepPlan = plan::Step<FaultSpec>;

/// Returns the plan as a history stores it.
///
/// # Errors
/// Fails if a value cannot be serialized, or a registered system has a `driver` without a valid `guarantee`.
pub fn record(plan: &Plan) -> serde_json::Result<RecordedPlan> {
    let load = |load: &LoadSpec| {
        Ok(RecordedLoad {
            system: load.system.clone(),
            class: load.class,
            timeout_ms: load.op_timeout_ms,
            backoff_max_ms: load.retry.backoff_max_ms(),
            spec: to_value(load)?,
        })
    };
    plan.try_map(record_system, load, |fault| to_value(fault))
}

fn record_system(system: &SystemSpec) -> serde_json::Result<RecordedSystem> {
    let (kind, ready_over_http, guarantee) = match &system.kind {
        SystemKind::Command(command) => {
            let guarantee = GuaranteeEntry::resolve(command.guarantee.as_deref());
            let ready_over_http = matches!(command.ready, Some(Ready::Http(_)));
            (
                "command",
                ready_over_http,
                command.driver.is_some().then_some(guarantee),
            )
        }
        SystemKind::Registered(registered) => {
            let driver = registered.settings.get("driver");
            let guarantee = driver.map(|driver| Guarantee::deserialize(&driver["guarantee"]));
            (registered.kind.as_str(), false, guarantee.transpose()?)
        }
    };
    Ok(RecordedSystem {
        ready_over_http,
        guarantee,
        depends_on: system.depends_on.clone(),
        restarts: system.command().is_some_and(|it| it.restarts_after().is_some()),
        spec: to_value(system)?,
        ..RecordedSystem::new(&system.name, kind)
    })
}

/// A plan cannot be serialized as YAML.
#[derive(Debug, thiserror::Error)]
#[error("failed to serialize the plan as YAML: {0}")]
pub struct YamlError(#[source] serde_saphyr::SerializeError);

/// Serializes a plan or a recorded plan as YAML.
///
/// # Errors
/// Fails if a value cannot be serialized.
pub fn to_yaml(plan: &impl Serialize) -> Result<String, YamlError> {
    serde_saphyr::to_string(plan).map_err(YamlError)
}

/// Sets the namespace of each `pods` that names none.
pub fn default_namespace(plan: &mut Plan, namespace: &str) {
    for system in &mut plan.systems {
        if let SystemKind::Command(command) = &mut system.kind
            && let Some(pods) = &mut command.pods
        {
            pods.namespace.get_or_insert_with(|| namespace.to_owned());
        }
    }
}

/// Returns whether the nodes of `plan` are processes of this host.
pub(crate) fn runs_processes(plan: &Plan) -> bool {
    node_kind(&plan.backend) == Some(NodeKind::Processes)
}

/// Returns whether a step shifts the clock of a node of `system`.
pub(crate) fn shifts_clocks(plan: &Plan, system: &str) -> bool {
    let mut steps = plan.steps.iter().filter(|step| step.system == system);
    steps.any(|step| step.fault.needs().contains(&Capability::WALL_CLOCK))
}

/// Returns the systems that share one network, in start order: those of kind command, if there are several. Pods and the
/// containers of different Compose projects cannot share one.
pub(crate) fn on_shared_network(plan: &Plan) -> Vec<(&SystemSpec, &CommandSpec)> {
    let all = Vec::from_iter(plan.systems.iter().filter_map(|it| Some((it, it.command()?))));
    let has_pods = backend::find(&plan.backend).is_none_or(|it| it.capabilities.contains(&Capability::PODS));
    let is_one_project = all
        .iter()
        .all(|it| (&it.0.project, &it.1.compose) == (&all[0].0.project, &all[0].1.compose));
    match all.len() > 1 && is_one_project && !has_pods {
        true => all,
        false => Vec::new(),
    }
}

/// Returns whether the system `name` has a load, or may get one from its caller.
pub(crate) fn may_get_load(plan: &Plan, name: &str) -> bool {
    entry_system(plan) == Some(name) || plan.loads.iter().any(|it| it.system == name)
}

/// Returns the systems that [may get a load](may_get_load).
pub(crate) fn applications(plan: &Plan) -> Vec<firedrill_fault::Application> {
    let application = |it: &SystemSpec| firedrill_fault::Application {
        name: it.name.clone(),
        depends_on: it.depends_on.clone(),
    };
    plan.systems
        .iter()
        .filter(|it| may_get_load(plan, &it.name))
        .map(application)
        .collect()
}

/// Returns the name of the system that users reach, if there is one.
pub(crate) fn entry_system(plan: &Plan) -> Option<&str> {
    crate::scenario::entry_system(plan.systems.iter().map(|it| (it.name.as_str(), &it.depends_on[..])))
}
