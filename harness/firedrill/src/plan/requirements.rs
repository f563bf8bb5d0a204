//! Checks that this machine can run a plan. This is separate from planning, which gives the same result on every
//! machine.

use std::path::Path;

use firedrill_backend as backend;
use firedrill_backend::{BackendInfo, Capability, NodeKind, link_net::PROXIED_NODES_MAX};
use firedrill_core::base::{Class, expr::Expr};
use firedrill_fault::{MoveName, ProcedureStep};
use firedrill_system as system;
use firedrill_system::{CommandSpec, SystemKind, SystemSpec, driver::Driver};
use firedrill_workload::LoadSpec;

use super::model::{Plan, on_shared_network, runs_processes, shifts_clocks};

/// The requirements of a backend whose nodes do not run on this machine. Register it with `inventory::submit!`.
#[derive(Debug)]
pub struct Preflight {
    /// The backend's name.
    pub backend: &'static str,
    /// Replaces the checks of this machine in [`missing`]. It may block, and must change nothing.
    pub missing: fn(&Plan) -> Option<String>,
}

backend::inventory::collect!(Preflight);

fn preflight_of(backend: &BackendInfo) -> Option<&'static Preflight> {
    let mut registered = backend::inventory::iter::<Preflight>.into_iter();
    registered.find(|it| it.backend == backend.name)
}

/// Returns the first requirement of `plan` that this machine does not meet, with the remedy.
#[must_use]
pub fn missing(plan: &Plan) -> Option<String> {
    unsupported(plan).or_else(|| missing_on_host(plan))
}

/// Starts each driver of `plan` without its system, and returns the first reason why a run could not pass with that driver. The
/// drivers' output goes to the file `log`.
pub async fn missing_in_drivers(plan: &Plan, log: &Path) -> Option<String> {
    for spec in &plan.systems {
        let Some(command) = spec.command() else { continue };
        let driver = match system::start_driver_alone(command, log).await {
            Ok(Some(driver)) => driver,
            Ok(None) => continue,
            Err(error) => return Some(error.to_string()),
        };
        let loads = Vec::from_iter(plan.loads.iter().filter(|it| it.system == spec.name).cloned());
        let missing = missing_status(plan, &spec.name, &driver).or_else(|| driver.missing_feature(&loads));
        if let Some(why) = missing.or_else(|| unmeasurable(plan, &loads, &driver)) {
            return Some(why);
        }
    }
    None
}

/// Returns why a `put` load through `driver` could only end as inconclusive.
fn unmeasurable(plan: &Plan, loads: &[LoadSpec], driver: &Driver) -> Option<String> {
    let system = &loads
        .iter()
        .find(|it| it.class == Class::Put && !driver.consumes())?
        .system;
    let mut budgets = plan.expect.recovery.iter().chain(&plan.expect.slo);
    let is_own = |it: &Expr| plan.systems.len() == 1 || it.select.get("system") == Some(system);
    if let Some(budget) = budgets.find(|it| it.is_about(Class::Deliver) && is_own(it)) {
        return Some(format!(
            "the budget `{budget}` needs deliveries, but the driver of system `{system}` does not have the feature `consumes`; \
             remove the budget, or implement `consume`"
        ));
    }
    (!driver.reads() && plan.expect.checks.includes("lost-acked")).then(|| {
        format!(
            "the check `lost-acked` must find the writes, but the driver of system `{system}` has neither the feature `reads` \
             nor `consumes`; implement `read` or `consume`"
        )
    })
}

/// Returns the remedy if a step on `system` must know the nodes' roles, and its `driver` does not report them.
pub(crate) fn missing_status(plan: &Plan, system: &str, driver: &Driver) -> Option<String> {
    let mut steps = plan.steps.iter().filter(|_| !driver.reports_status());
    let step = steps.find(|it| it.fault.observes(system, &it.system))?;
    Some(format!(
        "step `{}` must know the roles of the nodes, but the driver of system `{system}` does not have the feature \
         `reports_status`; name a node instead, or implement `status`",
        step.id
    ))
}

/// Returns why the plan's backend cannot run it on any machine, such as a setting that the backend would ignore.
#[must_use]
pub fn unsupported(plan: &Plan) -> Option<String> {
    // A backend that is not in this build is reported when the run starts.
    let backend = backend::find(&plan.backend)?;
    let ignored = |spec| unsupported_setting(plan, spec).or_else(|| unused_peers(plan, spec));
    if let Some(reason) = plan
        .systems
        .iter()
        .find_map(ignored)
        .or_else(|| needs_shared_network(plan))
    {
        return Some(reason);
    }
    if preflight_of(backend).is_some() {
        return None;
    }
    let refuse = |systems: &[SystemSpec], applies: &dyn Fn(&CommandSpec) -> bool, why: &str| {
        let system = systems.iter().find(|spec| spec.command().is_some_and(applies))?;
        Some(format!("system `{}` {why}", system.name))
    };
    let why = "sets `pods` or `generators`; use `--backend kubernetes`";
    if let Some(reason) = refuse(&plan.systems, &|it| it.pods.is_some() || it.generators.is_some(), why) {
        return Some(reason);
    }
    let attaches = |spec: &&SystemSpec| spec.project.is_some() || spec.command().is_some_and(CommandSpec::is_attached);
    let can_attach = backend.nodes == NodeKind::ExistingContainers;
    if let Some(system) = plan.systems.iter().find(|spec| attaches(spec) != can_attach) {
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
    let processes: Vec<SystemSpec> = plan.systems.iter().flat_map(|spec| variants(plan, spec)).collect();
    let (name, mut systems) = (backend.name, plan.systems.iter());
    let no_containers = format!("but the backend `{name}` does not use containers");
    systems
        .find_map(|spec| unsupported_operation(plan, spec, backend.runs_images()))
        .or_else(|| {
            let why = format!("runs an image, {no_containers}; use `--backend docker`");
            let image_only = |it: &CommandSpec| it.command.is_empty() && it.image.is_some();
            refuse(&processes, &|it| !backend.runs_images() && image_only(it), &why)
        })
        .or_else(|| {
            let why = format!("sets `disk`, which the backend `{name}` does not support; use `--backend process`");
            refuse(&plan.systems, &|it| !backend.disks && it.disk.is_some(), &why)
        })
        .or_else(|| {
            let why = format!("sets `volumes`, {no_containers}; remove it, or use `--backend docker`");
            refuse(
                &plan.systems,
                &|it| !backend.runs_images() && !it.volumes.is_empty(),
                &why,
            )
        })
}

fn missing_on_host(plan: &Plan) -> Option<String> {
    let backend = backend::find(&plan.backend)?;
    if let Some(preflight) = preflight_of(backend) {
        let on_packets = plan.systems.iter().find_map(|spec| missing_namespaces(plan, spec));
        return on_packets.or_else(|| (preflight.missing)(plan));
    }
    let processes: Vec<SystemSpec> = plan.systems.iter().flat_map(|spec| variants(plan, spec)).collect();
    fn image(spec: &SystemSpec) -> Option<&str> {
        spec.command()?.image.as_deref()
    }
    let images: Vec<&str> = processes.iter().filter_map(image).collect();
    // A program inside an image does not need to be installed on the host.
    let mut on_host = processes
        .iter()
        .filter(|spec| !backend.runs_images() || image(spec).is_none());
    let needs_links = plan
        .steps
        .iter()
        .any(|step| step.fault.needs().contains(&Capability::LINKS));
    (backend.missing)(&images)
        .or_else(|| processes.iter().find_map(|spec| missing_namespaces(plan, spec)))
        .or_else(|| on_host.find_map(system::missing))
        .or_else(|| plan.systems.iter().find_map(system::missing_driver))
        .or_else(|| needs_links.then(backend.missing_for_links).flatten())
        .or_else(|| {
            let mut shifted = plan.systems.iter().filter(|spec| shifts_clocks(plan, &spec.name));
            shifted.find_map(system::missing_for_clock_faults)
        })
}

/// Returns why the backend would ignore a setting of `spec` that only the process backend applies.
fn unsupported_setting(plan: &Plan, spec: &SystemSpec) -> Option<String> {
    let command = spec.command().filter(|_| !runs_processes(plan))?;
    let settings = [
        ("isolation", command.isolation.is_some()),
        ("egress", !command.egress.is_empty()),
        (
            "driver_network: nodes",
            command.driver_network == Some(system::DriverNetwork::Nodes),
        ),
    ];
    let (key, _) = settings.into_iter().find(|(_, is_set)| *is_set)?;
    Some(format!(
        "system `{}` sets `{key}`, which the backend `{}` does not support; remove it, or use `--backend process`",
        spec.name, plan.backend
    ))
}

/// Returns why a step or a placeholder cannot reach another system.
fn needs_shared_network(plan: &Plan) -> Option<String> {
    let shared = on_shared_network(plan);
    let is_shared = |name: &str| shared.iter().any(|it| it.0.name == name);
    let step = plan.steps.iter().find(|step| {
        let mut others = step.fault.system_targets().map(|it| &*it.system);
        (step.fault.crosses_from(&step.system) || step.fault.is::<MoveName>())
            && !(is_shared(&step.system) && others.all(is_shared))
    });
    let names_other = |spec: &&SystemSpec| {
        let names = spec.command().map(CommandSpec::placeholders).unwrap_or_default();
        let mut prefixes = names.iter().filter_map(|name| name.split_once('.'));
        !is_shared(&spec.name) && prefixes.any(|it| spec.depends_on.iter().any(|other| other == it.0))
    };
    let system = plan
        .systems
        .iter()
        .filter(|it| !it.depends_on.is_empty())
        .find(names_other);
    let what = step
        .map(|it| format!("step `{}`", it.id))
        .or(system.map(|it| format!("a placeholder of system `{}`", it.name)))?;
    Some(format!(
        "{what} needs systems that share a network; use several systems of kind command, as processes, as containers or in one Compose project"
    ))
}

/// Returns why the nodes of `own` get no namespaces. The systems on one network either all have them, or none has.
fn why_not_isolated(plan: &Plan, own: &CommandSpec) -> Option<&'static str> {
    let others = on_shared_network(plan).into_iter().map(|it| it.1);
    std::iter::once(own).chain(others).find_map(system::why_not_isolated)
}

/// Returns why the `peers` template of `spec` has no effect, if neither the system nor a step uses it.
fn unused_peers(plan: &Plan, spec: &SystemSpec) -> Option<String> {
    let command = spec.command().filter(|command| !command.peers.is_empty())?;
    let steps = plan.steps.iter().filter(|step| step.system == spec.name);
    let commands = Vec::from_iter(steps.flat_map(|step| step.fault.commands()));
    let templates = serde_json::to_string(&(command, commands)).ok()?;
    (!templates.contains("{peers}")).then(|| {
        format!(
            "system `{}` sets `peers`, but no command or variable uses `{{peers}}`; use it, or set `peers: \"\"`",
            spec.name
        )
    })
}

/// Returns one spec for each distinct process that `plan` may start on the nodes of `spec`.
fn variants(plan: &Plan, spec: &SystemSpec) -> Vec<SystemSpec> {
    let Some(command) = spec.command() else {
        return vec![spec.clone()];
    };
    let steps = plan.steps.iter().filter(|it| it.system == spec.name);
    let faults = steps.map(|it| &it.fault);
    let is_used = |key: &str| faults.clone().flat_map(|it| it.procedure()).any(|it| it.runs_hook(key));
    let operations = command.operations.commands().filter(|(key, _)| is_used(key));
    let steps = faults.clone().flat_map(|it| it.commands());
    let commands: Vec<&[String]> = operations.map(|(_, command)| command).chain(steps).collect();
    let variant = |command| SystemSpec {
        kind: SystemKind::Command(command),
        ..spec.clone()
    };
    command.variants(&commands).into_iter().map(variant).collect()
}

/// Returns why an upgrade or a replacement would not do what it says. `images` is whether the backend runs images.
fn unsupported_operation(plan: &Plan, spec: &SystemSpec, images: bool) -> Option<String> {
    let command = spec.command()?;
    let mut releases = command.releases.iter().filter(|_| !images);
    if let Some((name, _)) = releases.find(|(_, it)| it.image.is_some() && it.command.is_none() && it.program.is_none())
    {
        return Some(format!(
            "release `{name}` is an image, but the backend `{}` does not use containers; use `--backend docker`",
            plan.backend
        ));
    }
    let mut steps = plan.steps.iter().filter(|step| step.system == spec.name);
    let step = steps.find(|step| step.fault.procedure().contains(&ProcedureStep::Discard))?;
    let kept = command.use_existing.first()?;
    Some(format!(
        "step `{}` must erase a node's data, but the run never erases `{kept}` of `use_existing`; keep the data in `{{dir}}`",
        step.id
    ))
}

/// Explains why the nodes of `system` are connected by proxies, if `plan` could give them namespaces but does not.
#[must_use]
pub fn proxy_fallback(plan: &Plan, system: &SystemSpec) -> Option<String> {
    let (why, covered) = match &system.kind {
        _ if !runs_processes(plan) => return None,
        SystemKind::Command(command) => (why_not_isolated(plan, command)?, " to `{address:...}`"),
        SystemKind::Registered(_) => (backend::process::namespaces_unavailable()?, ""),
    };
    Some(format!(
        "system `{}` runs behind proxies instead of in namespaces ({why}), so network faults cover only TCP \
         connections{covered}",
        system.name
    ))
}

fn missing_namespaces(plan: &Plan, spec: &SystemSpec) -> Option<String> {
    let (command, on_host) = (spec.command()?, runs_processes(plan));
    if on_host
        && why_not_isolated(plan, command).is_none()
        && let Some(port) = system::ambiguous_port(command, &backend::procfs::listening_ports())
    {
        return Some(format!(
            "system `{}` names loopback port {port}, on which this host listens too; add `egress: [\"localhost:{port}\"]` \
             to use the host's service, or put the port in `ports` and `listens` if each node has its own",
            spec.name
        ));
    }
    let mut steps = plan.steps.iter().filter(|step| step.system == spec.name);
    let step = steps.find(|step| step.fault.needs().contains(&Capability::PACKETS));
    let setting = system::needs_namespaces(command).filter(|_| on_host);
    let nodes: usize = plan
        .systems
        .iter()
        .filter_map(SystemSpec::command)
        .map(|it| it.nodes.len())
        .sum();
    let size = (on_host && nodes >= PROXIED_NODES_MAX).then(|| format!("a run with {nodes} nodes"));
    let what = step
        .map(|step| format!("step `{}`", step.id))
        .or(setting.map(str::to_owned))
        .or(size)?;
    if !on_host {
        return Some(format!(
            "{what} acts on packets, which needs namespaces; use `--backend process`"
        ));
    }
    Some(format!(
        "{what} needs each node of system `{}` in its own namespaces, but {}; see docs/isolation.md",
        spec.name,
        why_not_isolated(plan, command)?
    ))
}
