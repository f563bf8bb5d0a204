//! What the backend cannot do in any cluster. These checks need only the plan.

use firedrill::plan::{Plan, StepPlan};
use firedrill_backend::{Capability, Plane};
use firedrill_fault::{FaultGroup, PodStep, ProcedureStep};
use firedrill_system::capability;
use firedrill_system::{CommandSpec, System, SystemKind, SystemSpec};

pub(super) const fn command(spec: &SystemSpec) -> Option<&CommandSpec> {
    match &spec.kind {
        SystemKind::Command(command) => Some(command),
        _ => None,
    }
}

pub(super) fn steps<'a>(plan: &'a Plan, spec: &'a SystemSpec) -> impl Iterator<Item = &'a StepPlan> + Clone {
    plan.steps.iter().filter(|step| step.system == spec.name)
}

/// What some steps do to pods.
#[derive(Default)]
pub(super) struct PodChanges {
    pub(super) evicts: bool,
    pub(super) cordons: bool,
    /// Whether the StatefulSet changes, and whether its size does.
    pub(super) patches: bool,
    pub(super) scales: bool,
}

impl PodChanges {
    pub(super) fn of<'a>(steps: impl IntoIterator<Item = &'a StepPlan>) -> Self {
        let mut all = Self::default();
        for step in steps.into_iter().flat_map(|step| step.fault.procedure()) {
            match step {
                ProcedureStep::Pod(PodStep::Evict) => all.evicts = true,
                ProcedureStep::Pod(PodStep::DrainHost) => (all.evicts, all.cordons) = (true, true),
                ProcedureStep::Pod(PodStep::Update(_)) => all.patches = true,
                ProcedureStep::Pod(PodStep::Scale(_)) => (all.patches, all.scales) = (true, true),
                _ => {}
            }
        }
        all
    }
}

/// Returns why the backend cannot run `spec` and its steps, with the remedy.
pub(super) fn unsupported(plan: &Plan, spec: &SystemSpec, system: &dyn System) -> Option<String> {
    let of_step = |step: &StepPlan| Some(format!("step `{}` {}", step.id, unsupported_step(step, command(spec))?));
    let of_system = unsupported_system(spec, system).map(|why| format!("system `{}` {why}", spec.name));
    of_system.or_else(|| steps(plan, spec).find_map(of_step))
}

fn unsupported_system(spec: &SystemSpec, system: &dyn System) -> Option<String> {
    let elsewhere = |what: &str| {
        Some(format!(
            "uses {what}, which the backend `kubernetes` lacks; use another backend"
        ))
    };
    if spec.project.is_some() {
        return elsewhere("`project`");
    }
    if !system.startup().auxiliary_processes().is_empty() || !system.topology().gateways.is_empty() {
        return elsewhere("gateways");
    }
    if spec.lifecycle.stop_signal.is_some() {
        return elsewhere("`stop_signal`");
    }
    let command = command(spec).filter(|it| it.pods.is_none())?;
    let variants = command.variants(&[]);
    let mut texts = variants
        .iter()
        .flat_map(|it| it.command.iter().chain(it.env.values()))
        .chain([&command.peers]);
    let settings = [
        ("`attach` or `compose`", !command.attach.is_empty()),
        ("`volumes`", !command.volumes.is_empty()),
        ("`disk`", command.disk.is_some()),
        ("`spares` without `pods`", !command.spares.is_empty()),
        (
            "`init` or `setup`",
            !command.setup.is_empty() || command.nodes.keys().any(|it| !command.init_of(it).is_empty()),
        ),
        (
            "`{ip}`",
            texts.any(|text| text.contains("{ip}") || text.contains(".ip}")),
        ),
    ];
    if let Some((name, _)) = settings.into_iter().find(|(_, is_set)| *is_set) {
        return elsewhere(name);
    }
    // A container's own files do not survive a restart, which would look like data loss.
    let is_incomplete = variants.iter().any(|it| it.image.is_none() || it.command.is_empty());
    is_incomplete
        .then(|| "needs an `image` and a `command` that keeps its data in `{dir}`, or `pods` to attach to".to_owned())
}

fn unsupported_step(step: &StepPlan, command: Option<&CommandSpec>) -> Option<&'static str> {
    let (fault, needs) = (&step.fault, step.fault.needs());
    let on_plane = |plane| fault.plane().is_some_and(|it| it.covers(plane));
    let (changes, procedure) = (PodChanges::of([step]), fault.procedure());
    let runs_hooks = procedure.iter().any(|it| !matches!(it, ProcedureStep::Pod(_)));
    // The controller keeps a driver's schedule, but its proxies are not on the generators' path.
    let changes_load = fault.info().group == FaultGroup::Client || changes.scales;
    let changes_clients = on_plane(Plane::Client) || (changes_load && command.is_some_and(|it| it.driver.is_none()));
    let refusals = [
        (
            needs.contains(&capability::BACKUPS) || procedure.contains(&ProcedureStep::Discard),
            "needs the nodes' files, which the controller cannot reach in pods; use another backend",
        ),
        (
            needs.contains(&capability::EXEC) || (runs_hooks && command.is_some()),
            "runs commands on nodes, which the backend `kubernetes` does not do; use another backend",
        ),
        (
            needs.contains(&Capability::CONNECTIONS) && on_plane(Plane::Peer),
            "needs a proxy between the nodes, which pods lack; use `plane: client`, or `partition`",
        ),
        (
            changes.patches && command.is_none_or(|it| it.pods.is_none()),
            "needs a StatefulSet in `pods`; for nodes that firedrill deploys, use `rolling_restart`, `upgrade` or \
             `rollback`",
        ),
        (
            changes_clients && command.is_some_and(|it| it.generators.is_some()),
            "would reach only the controller's share of the load; remove it or `generators`",
        ),
    ];
    refusals.into_iter().find_map(|(applies, why)| applies.then_some(why))
}

#[cfg(test)]
mod tests {
    use firedrill::{plan, scenario};

    use super::*;

    const PODS: &str = "pods: { selector: app=web, port: 80 }";
    const IMAGE: &str = "image: web, command: [web]";

    fn refusal(system: &str, step: &str) -> Option<String> {
        let text = format!(
            "{{ version: 2, name: a, description: a, load: [{{ request: {{}}, rate: 9/s }}], steps: [{{ at: 1s, {step} }}], \
             system: {{ kind: command, nodes: 3, ready: {{ tcp: client }}, client: http, {system} }} }}"
        );
        let loaded = scenario::read("a.yaml", &text).unwrap_or_else(|error| panic!("{}", error.render(false)));
        let plan = plan::plan(&loaded, None, crate::NAME).unwrap();
        let system = plan::build_system(&plan.systems[0], 0, None).unwrap();
        unsupported(&plan, &plan.systems[0], system.as_ref())
    }

    #[test]
    fn what_would_silently_miss_is_refused() {
        let with_generators = format!("{PODS}, generators: 2");
        for (system, step, expected) in [
            ("image: web", "kill: all", "keeps its data"),
            ("image: web, command: [web, '{n1.ip}']", "kill: all", "`{ip}`"),
            ("image: web, command: [web], init: [init]", "kill: all", "`init`"),
            (IMAGE, "rolling_update: {}", "needs a StatefulSet"),
            (IMAGE, "exec: { on: all, command: [ls] }", "runs commands"),
            (PODS, "reset: { from: all, to: all }", "needs a proxy"),
            (&with_generators, "load: { factor: 2 }", "controller's share"),
            (
                &with_generators,
                "isolate: { target: { node: n1 }, plane: all }",
                "controller's share",
            ),
        ] {
            let refusal = refusal(system, step).unwrap_or_default();
            assert!(refusal.contains(expected), "{system}, {step}: {refusal}");
        }
        for (system, step) in [
            (IMAGE, "evict: { on: all }"),
            (PODS, "scale: { to: 2 }"),
            (&with_generators, "kill: all"),
        ] {
            assert_eq!(refusal(system, step), None);
        }
    }
}
