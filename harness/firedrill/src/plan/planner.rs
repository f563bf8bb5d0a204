//! Converts a scenario to a plan.

use std::collections::{BTreeMap, BTreeSet};

use firedrill_backend as backend;
use firedrill_backend::{Capability, NodeKind};
use firedrill_core::{
    base::{Expr, RngStreams, did_you_mean},
    history::Class,
    plan::{Start, SteadyState},
    target::{self, SystemTarget},
};
use firedrill_fault::{FaultGroup, FaultSpec};
use firedrill_system::capability;
use firedrill_system::{System, SystemSpec};
use firedrill_workload::{LoadSpec, PutSettings};
use rand::RngExt as _;

use super::{
    error::PlanError,
    model::{Plan, StepPlan},
    systems::{build_system, systems},
};
use crate::scenario::{LoadEntry, LoadKind, LoadedScenario, Scenario, Step, SystemEntry, SystemKind as Kind};

/// Default timeout of one attempt.
const TIMEOUT_MS: u64 = 2000;
const LIST: &str = "see `firedrill list backends`";
const KUBERNETES_MISSING: &str = "this build has no Kubernetes backend; enable the feature `kubernetes`, as in \
     `cargo install --locked --profile dist --path harness/cli --features kubernetes`";
/// Default limit on operations in flight.
const IN_FLIGHT_MAX: u32 = 20_000;

/// Plans one run of a scenario. `seed` overrides the scenario's seed, and `backend` is a name from [`backend::ALL`].
///
/// # Errors
/// Fails if the scenario or backend name is invalid, or if the backend, system or build lacks a required capability.
pub fn plan(loaded: &LoadedScenario, seed: Option<u64>, backend: &str) -> Result<Plan, PlanError> {
    let scenario = &loaded.scenario;
    let backend = backend::find(backend).ok_or_else(|| unknown_backend(backend))?;
    check_simulated(scenario, backend)?;
    let systems = systems(scenario, &loaded.path)?;
    let capabilities = capabilities(&systems)?;
    let seed = seed.or(scenario.seed).unwrap_or(1);
    let mut steps = Vec::new();
    for (id, step, earlier) in scenario.faults() {
        let mut planned = plan_step(scenario, backend, &capabilities, id, step)?;
        if let (Start::At { ms }, Some(every)) = (&mut planned.at, step.every) {
            let mut rng = RngStreams::new(seed).stream(&format!("jitter:{}", planned.id));
            let jitter = rng.random_range(0..=step.jitter.map_or(0, |it| it.as_millis()));
            *ms += every.as_millis() * u64::from(earlier) + jitter;
        }
        steps.push(planned);
    }
    // Repetitions interleave with later steps, but not across a step that waits for an event.
    for timed in steps.split_mut(|step| matches!(step.at, Start::When { .. })) {
        timed.sort_by_key(|step| match step.at {
            Start::At { ms } => ms,
            Start::When { .. } => 0,
        });
    }
    Ok(Plan {
        scenario: scenario.name.to_string(),
        path: loaded.path.clone(),
        profile: scenario.profile.clone(),
        on_system: scenario.on_system.clone(),
        settings: scenario.settings.clone(),
        description: scenario.description.trim().to_owned(),
        seed,
        backend: backend.name.to_owned(),
        simulated: backend.is_virtual(),
        systems,
        loads: scenario
            .load
            .iter()
            .map(|load| plan_load(scenario, load))
            .collect::<Result<_, _>>()?,
        steady_state: SteadyState {
            require: steady_conditions(scenario)?,
            ..scenario.steady_state
        },
        steps,
        settle: scenario.settle,
        drain_timeout: scenario.drain_timeout,
        status_interval: scenario.status_interval,
        expect: scenario.expect.clone(),
        validity: scenario.validity.clone(),
        repeat: scenario.repeat,
        scope: scenario.scope.clone(),
        incident: scenario.incident.clone(),
        command: None,
    })
}

/// Returns the error for a `name` that is not in the registry. Only the name is known of a backend that this build omits.
fn unknown_backend(name: &str) -> PlanError {
    match (name, backend::CONTAINERS_MISSING) {
        ("docker" | "existing", Some(remedy)) => {
            PlanError::Capability(format!("cannot use the backend `{name}`: {remedy}"))
        }
        ("kubernetes", _) => PlanError::Capability(KUBERNETES_MISSING.to_owned()),
        _ => {
            let known = backend::ALL.iter().map(|backend| backend.name);
            PlanError::Invalid(format!("unknown backend `{name}`; {}", did_you_mean(name, known)))
        }
    }
}

/// Rejects systems that a backend in virtual time cannot run.
fn check_simulated(scenario: &Scenario, backend: &backend::BackendInfo) -> Result<(), PlanError> {
    let NodeKind::Simulated { systems: kinds } = backend.nodes else {
        return Ok(());
    };
    let mut systems = scenario.systems().into_iter();
    let Some((name, system)) = systems.find(|(_, it)| !kinds.contains(&it.kind.name())) else {
        return Ok(());
    };
    let program = system
        .command()
        .and_then(|own| own.command.first().or(own.image.as_ref()));
    let what = program.map_or_else(
        || format!("is of kind {}", system.kind.name()),
        |program| format!("runs the external program `{program}`"),
    );
    Err(PlanError::Capability(format!(
        "system `{name}` {what}, but the backend `{}` runs only systems of kind {} in virtual time; omit `--backend`",
        backend.name,
        kinds.join(" or ")
    )))
}

/// Returns the capabilities of each system by name. Building a system starts nothing.
fn capabilities(specs: &[SystemSpec]) -> Result<BTreeMap<&str, BTreeSet<Capability>>, PlanError> {
    let of_each = specs.iter().map(|spec| {
        let system = build_system(spec, 0, None).map_err(|error| PlanError::Invalid(error.to_string()))?;
        Ok((spec.name.as_str(), firedrill_system::capabilities(system.as_ref())))
    });
    of_each.collect()
}

fn plan_step(
    scenario: &Scenario,
    backend: &backend::BackendInfo,
    capabilities: &BTreeMap<&str, BTreeSet<Capability>>,
    id: String,
    step: &Step,
) -> Result<StepPlan, PlanError> {
    let (name, system) = system_of(scenario, scenario.system_of_step(step))?;
    if step.fault.info().group == FaultGroup::Client && !scenario.load.is_empty() && !scenario.has_load_on(name) {
        return Err(PlanError::Invalid(format!(
            "step `{id}` acts on the clients of system `{name}`, which has no load; name a system that has one"
        )));
    }
    let lacks_roles = |it: &&SystemTarget| {
        let reports_roles = capabilities
            .get(&*it.system)
            .is_some_and(|it| it.contains(&capability::OBSERVE));
        target::needs_observation(&it.nodes) && !reports_roles
    };
    if let Some(target) = step.fault.system_targets().find(lacks_roles) {
        return Err(PlanError::Capability(format!(
            "step `{id}` targets `{target}`, but the nodes of that system report no roles; name a node, as in `{}.n1`",
            target.system
        )));
    }
    let mut available = capabilities.get(name).cloned().unwrap_or_default();
    available.extend(backend.capabilities);
    let sends = |it: &LoadEntry| {
        it.send.is_some()
            && scenario
                .system_named(it.system.as_deref())
                .is_some_and(|it| it.0 == name)
    };
    let lacks_sessions = system.has_driver() && !scenario.load.iter().any(sends);
    if lacks_sessions && step.fault.needs().contains(&firedrill_system::capability::SESSIONS) {
        return Err(PlanError::Capability(format!(
            "step `{id}` needs sessions, which only a `send` load has; use one, or `reset` on the client plane"
        )));
    }
    let missing: Vec<Capability> = step.fault.needs().difference(&available).copied().collect();
    if !missing.is_empty() {
        let names: Vec<&str> = missing.iter().map(|capability| capability.name()).collect();
        let remedy = match backend_with(&missing, system) {
            Some(other) => format!("use `--backend {}`", other.name),
            None if missing.contains(&Capability::FUSE_DISK) => {
                "use a system of kind command with `disk: volatile`, on `--backend process`".to_owned()
            }
            None if missing.contains(&Capability::PODS) => KUBERNETES_MISSING.to_owned(),
            None if missing.contains(&Capability::LIMITS) => backend::CONTAINERS_MISSING.unwrap_or(LIST).to_owned(),
            None => command_remedy(&missing, system).unwrap_or(LIST).to_owned(),
        };
        return Err(PlanError::Capability(format!(
            "step `{id}` needs {}, which neither the backend `{}` nor a system of kind {} provides; {remedy}",
            names.join(" and "),
            backend.name,
            system.kind.name(),
        )));
    }
    let at = match (&step.at, &step.when) {
        (Some(at), _) => Start::At { ms: at.as_millis() },
        (None, Some(when)) => Start::When {
            event: when.event,
            timeout_ms: when.timeout.as_millis(),
            delay_ms: when.delay.map(|it| it.as_millis()),
            start_on_timeout: when.start_on_timeout,
        },
        (None, None) => return Err(PlanError::Invalid(format!("step `{id}` needs a time; add `at: 5s`"))),
    };
    let heal_after_ms = step.heal_after.map(|it| it.as_millis());
    let own = step.fault.duration();
    let own_ms = own.map(|it| u64::try_from(it.as_millis()).unwrap_or(u64::MAX));
    Ok(StepPlan {
        id,
        at,
        fault: step.fault.clone(),
        heal_after_ms,
        duration_ms: heal_after_ms.or(own_ms).unwrap_or(0),
        system: name.to_owned(),
    })
}

/// Returns what a system of kind command must define to get one of the `missing` capabilities.
fn command_remedy(missing: &[Capability], system: &SystemEntry) -> Option<&'static str> {
    let remedy = |needed: &Capability| match *needed {
        capability::EXEC | capability::ADD_MEMBERS => Some("let firedrill start the nodes from `command` or `image`"),
        capability::REMOVE_MEMBERS => {
            Some("add `operations.remove_member`, and `add_member` if nodes must be announced")
        }
        capability::LEADER_TRANSFER => Some("add `operations.switchover`"),
        capability::OBSERVE if missing.len() == 1 => {
            Some("to find a leader, use the client `etcd` or `redis`, or a driver with `reports_status`")
        }
        capability::RELEASES => Some("add `releases`"),
        capability::PLACEMENT => Some(
            "to replace a member, use `replace_node` and define `operations.remove_member` and `operations.add_member`",
        ),
        _ => None,
    };
    missing.iter().find_map(remedy).filter(|_| system.kind == Kind::Command)
}

/// Checks that a running system and its backend can apply a fault that was not planned.
pub(crate) fn check_manual_fault(fault: &FaultSpec, backend: &str, system: &dyn System) -> Result<(), String> {
    let mut available = firedrill_system::capabilities(system);
    available.extend(backend::find(backend).iter().flat_map(|it| it.capabilities));
    let (kind, needs) = (fault.kind(), fault.needs());
    match needs.difference(&available).next() {
        None => Ok(()),
        Some(missing) => Err(format!(
            "`{kind}` needs {}, which neither the backend `{backend}` nor a system of kind {} provides; see \
             `firedrill list backends`",
            missing.name(),
            system.kind()
        )),
    }
}

/// Returns a backend that provides all of `missing` and can run `system`.
fn backend_with(missing: &[Capability], system: &SystemEntry) -> Option<&'static backend::BackendInfo> {
    let own = system.command().cloned().unwrap_or_default();
    let attaches = own.is_attached() || system.project.is_some();
    backend::ALL.iter().find(|backend| {
        !backend.is_virtual()
            && (backend.nodes == NodeKind::ExistingContainers) == attaches
            && (own.pods.is_none() || backend.capabilities.contains(&Capability::PODS))
            && (backend.disks || own.disk.is_none())
            && missing
                .iter()
                .all(|capability| backend.capabilities.contains(capability))
    })
}

fn system_of<'a>(scenario: &'a Scenario, name: Option<&str>) -> Result<(&'a str, &'a SystemEntry), PlanError> {
    // Validation guarantees this for any scenario read from a file.
    scenario
        .system_named(name)
        .ok_or_else(|| PlanError::Invalid(format!("unknown system `{}`", name.unwrap_or("main"))))
}

fn plan_load(scenario: &Scenario, load: &LoadEntry) -> Result<LoadSpec, PlanError> {
    let (system, _) = system_of(scenario, load.system.as_deref())?;
    let Some(&class) = load.operations().first() else {
        let known: Vec<&str> = LoadEntry::known_operations().map(Class::name).collect();
        return Err(PlanError::Invalid(format!("a load needs one of {}", known.join(", "))));
    };
    let (users, devices, size) = if let Some(send) = &load.send {
        (send.users, send.devices, send.size.bytes())
    } else if let Some(put) = &load.put {
        (put.keys, 1, put.size.bytes())
    } else {
        (load.request.as_ref().map_or(0, |request| request.sessions), 1, 0)
    };
    let mut spec = LoadSpec {
        system: system.to_owned(),
        class,
        users,
        devices,
        topics: load.send.as_ref().and_then(|send| send.topics).unwrap_or(0),
        consumer_groups: load.send.as_ref().is_some_and(|send| send.consumer_groups),
        size_bytes: u32::try_from(size).unwrap_or(u32::MAX),
        schedule: load.rate.clone(),
        retry: load.retry.unwrap_or_default(),
        op_timeout_ms: load
            .timeout
            .map_or(TIMEOUT_MS, firedrill_core::base::HumanDuration::as_millis),
        in_flight_max: load.in_flight_max.unwrap_or(IN_FLIGHT_MAX),
        probe: load.probe,
        request: load.request.clone(),
        settings: serde_json::Map::new(),
    };
    if let Some(put) = &load.put {
        spec.set_settings(&PutSettings {
            read_every: put.read_every,
        });
    }
    if let Some((kind, settings)) = LoadKind::of(class).zip(load.untyped_settings(class)) {
        (kind.plan)(settings, &mut spec).map_err(|error| PlanError::Invalid(error.message))?;
    }
    Ok(spec)
}

/// Returns the scenario's steady-state conditions. Defaults to a 99% success rate for each workload.
fn steady_conditions(scenario: &Scenario) -> Result<Vec<Expr>, PlanError> {
    let given = &scenario.steady_state.require;
    if !given.is_empty() {
        return Ok(given.clone());
    }
    let several = scenario.systems().len() > 1;
    let mut conditions: Vec<Expr> = Vec::new();
    for load in &scenario.load {
        let spec = plan_load(scenario, load)?;
        let class = spec.class.name();
        let select = if several {
            format!("[system:{}]", spec.system)
        } else {
            String::new()
        };
        let condition: Expr = format!("{class}{select}.success >= 99%")
            .parse()
            .map_err(|error: firedrill_core::base::expr::ExprError| PlanError::Invalid(error.to_string()))?;
        if !conditions.contains(&condition) {
            conditions.push(condition);
        }
    }
    Ok(conditions)
}
