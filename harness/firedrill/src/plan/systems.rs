//! Converts a scenario's systems to specs, and builds systems from those specs.

use std::path::{Path, PathBuf};

use firedrill_system::{Command, CommandSpec, Lifecycle, RegisteredSpec, System, SystemError, SystemKind, SystemSpec};

use super::error::PlanError;
use crate::scenario::{Scenario, SystemEntry, SystemInfo, SystemKind as Kind, SystemSettings};

/// Builds the system that `spec` describes, without allocating or starting anything. `seed` is the run's seed.
/// `program` overrides the executable of nodes that run in the harness's own executable.
///
/// # Errors
/// Fails if the spec is invalid or this program does not include that kind of system.
pub fn build_system(spec: &SystemSpec, seed: u64, program: Option<PathBuf>) -> Result<Box<dyn System>, SystemError> {
    match &spec.kind {
        SystemKind::Command(command) => Ok(Box::new(
            Command::new(&spec.name, command)?.with_lifecycle(spec.lifecycle),
        )),
        SystemKind::Registered(registered) => {
            let info = registered_info(registered).ok_or_else(|| {
                SystemError::Invalid(format!(
                    "system {} is of kind `{}`, which this program does not include; link the crate that registers it",
                    spec.name, registered.kind
                ))
            })?;
            (info.build)(spec, seed, program)
        }
    }
}

pub(super) fn registered_info(spec: &RegisteredSpec) -> Option<&'static SystemInfo> {
    spec.kind.parse::<Kind>().ok()?.info()
}

/// Returns all systems in start order. `path` is the scenario file's path.
pub(crate) fn systems(scenario: &Scenario, path: &str) -> Result<Vec<SystemSpec>, PlanError> {
    let mut systems = scenario.systems();
    systems.sort_by_key(|(name, system)| {
        let is_late = system
            .registered_settings()
            .is_some_and(SystemSettings::depends_on_other_system);
        // A system has more dependencies than any of its dependencies has.
        (scenario.dependencies_of(name).len(), is_late)
    });
    let to_spec = |(name, system)| plan_system(scenario, name, system, path);
    systems.into_iter().map(to_spec).collect()
}

fn plan_system(scenario: &Scenario, name: &str, system: &SystemEntry, path: &str) -> Result<SystemSpec, PlanError> {
    let invalid = |reason: &dyn std::fmt::Display| PlanError::Invalid(format!("system `{name}`: {reason}"));
    let kind = if let Some(own) = system.command() {
        SystemKind::Command(resolve_command(system, own.clone(), path))
    } else {
        let settings = system
            .registered_settings()
            .ok_or_else(|| invalid(&"invalid settings"))?;
        let settings = settings.plan(name, system, &scenario.systems());
        SystemKind::Registered(RegisteredSpec {
            kind: system.kind.name().to_owned(),
            settings: settings.map_err(|error| invalid(&error))?,
        })
    };
    Ok(SystemSpec {
        name: name.to_owned(),
        kind,
        lifecycle: Lifecycle {
            start_timeout_ms: system.start_timeout.map(|it| it.as_millis()),
            stop_timeout_ms: system.stop_timeout.map(|it| it.as_millis()),
            tear_down_timeout_ms: system.tear_down_timeout.map(|it| it.as_millis()),
            stop_signal: system.command().and_then(|own| own.stop_signal),
        },
        project: system.project.clone(),
        depends_on: scenario.dependencies_of(name).into_iter().map(str::to_owned).collect(),
        milestones: system.milestones.clone().unwrap_or_default(),
    })
}

/// Returns the scenario's `spec` with the nodes of `system`, and with paths that are relative to the working directory.
fn resolve_command(system: &SystemEntry, mut spec: CommandSpec, scenario_path: &str) -> CommandSpec {
    let nodes = system.topology().nodes.into_iter();
    spec.nodes = nodes.map(|node| (node.name, node.zone)).collect();
    spec.spares = system.spare_names().into_iter().collect();
    spec.release.clone_from(&system.release);
    if let Some(pods) = &spec.pods {
        spec.attach = spec.nodes.keys().map(|node| (node.clone(), pods.port)).collect();
    }
    let ca = spec.tls.as_mut().and_then(|tls| tls.ca.as_mut());
    for file in spec.compose.iter_mut().chain(ca) {
        *file = Path::new(scenario_path).with_file_name(&*file).display().to_string();
    }
    spec
}
