//! Checks that this machine can run a plan. This is separate from planning, which gives the same result on every
//! machine.

use firedrill_backend as backend;
use firedrill_backend::Capability;
use firedrill_system as system;
use firedrill_system::{CommandSpec, SystemKind, SystemSpec};

use super::Plan;

/// Returns the first requirement of `plan` that this machine does not meet, with the remedy.
#[must_use]
pub fn missing(plan: &Plan) -> Option<String> {
    // A backend that is not in this build is reported when the run starts.
    let backend = backend::find(&plan.backend)?;
    let attaches =
        |spec: &&SystemSpec| spec.project.is_some() || command(spec).is_some_and(|command| !command.attach.is_empty());
    if let Some(system) = plan.systems.iter().find(|spec| attaches(spec) != backend.existing) {
        let (name, backend) = (&system.name, backend.name);
        return Some(if attaches(&system) {
            format!(
                "system `{name}` attaches to existing containers, which `{backend}` does not support; use \
             `--backend existing`"
            )
        } else {
            format!(
                "system `{name}` must be started, but the backend `{backend}` does not start nodes; omit `--backend`"
            )
        });
    }
    let image_only =
        |spec: &&SystemSpec| command(spec).is_some_and(|command| command.command.is_empty() && command.image.is_some());
    if let Some(system) = plan.systems.iter().filter(|_| !backend.images).find(image_only) {
        return Some(format!(
            "system `{}` runs an image, but the backend `{}` does not use containers; use `--backend docker`",
            system.name, backend.name
        ));
    }
    let has_disk = |spec: &&SystemSpec| command(spec).is_some_and(|command| command.disk.is_some());
    if let Some(system) = plan.systems.iter().filter(|_| !backend.disks).find(has_disk) {
        return Some(format!(
            "system `{}` sets `disk`, which the backend `{}` does not support; use `--backend process`",
            system.name, backend.name
        ));
    }
    let image = |spec| command(spec)?.image.as_deref();
    let images: Vec<&str> = plan.systems.iter().filter_map(image).collect();
    // A program inside an image does not need to be installed on the host.
    let mut on_host = plan
        .systems
        .iter()
        .filter(|spec| !backend.images || image(spec).is_none());
    let needs_links = plan
        .steps
        .iter()
        .any(|step| step.fault.needs().contains(&Capability::Links));
    (backend.missing)(&images)
        .or_else(|| plan.systems.iter().find_map(|spec| missing_namespaces(plan, spec)))
        .or_else(|| on_host.find_map(system::missing))
        .or_else(|| plan.systems.iter().find_map(system::missing_driver))
        .or_else(|| needs_links.then(backend.missing_for_links).flatten())
        .or_else(|| {
            let mut shifted = plan.systems.iter().filter(|spec| plan.shifts_clocks(&spec.name));
            shifted.find_map(system::missing_for_clock_faults)
        })
}

/// Explains why the nodes of `system` are connected by proxies, if `plan` could give them namespaces but does not.
#[must_use]
pub fn proxy_fallback(plan: &Plan, system: &SystemSpec) -> Option<String> {
    let command = command(system).filter(|_| plan.backend == "process")?;
    Some(format!(
        "system `{}` runs behind proxies instead of in namespaces ({}), so network faults cover only TCP connections to \
         `{{address:...}}`",
        system.name,
        system::why_not_isolated(command)?
    ))
}

fn missing_namespaces(plan: &Plan, spec: &SystemSpec) -> Option<String> {
    let (command, on_host) = (command(spec)?, plan.backend == "process");
    if on_host
        && system::why_not_isolated(command).is_none()
        && let Some(port) = system::ambiguous_port(command, &backend::procfs::listening_ports())
    {
        return Some(format!(
            "system `{}` names loopback port {port}, on which this host listens too; add `egress: [\"localhost:{port}\"]` \
             to use the host's service, or put the port in `ports` and `listens` if each node has its own",
            spec.name
        ));
    }
    let mut steps = plan.steps.iter().filter(|step| step.system == spec.name);
    let step = steps.find(|step| step.fault.needs().contains(&Capability::Packets));
    let setting = system::needs_namespaces(command).filter(|_| on_host);
    let what = step
        .map(|step| format!("step `{}`", step.id))
        .or(setting.map(str::to_owned))?;
    if !on_host {
        return Some(format!(
            "{what} acts on packets, which needs namespaces; use `--backend process`"
        ));
    }
    Some(format!(
        "{what} needs each node of system `{}` in its own namespaces, but {}; see docs/isolation.md",
        spec.name,
        system::why_not_isolated(command)?
    ))
}

const fn command(spec: &SystemSpec) -> Option<&CommandSpec> {
    match &spec.kind {
        SystemKind::Command(command) => Some(command),
        _ => None,
    }
}
