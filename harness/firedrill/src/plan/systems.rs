//! Converts a scenario's systems to specs, and builds systems from those specs.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use firedrill_system::{
    Command, CommandSpec, DriverSpec, Lifecycle, RegisteredSpec, System, SystemError, SystemKind, SystemSpec, TlsSpec,
};

use super::error::PlanError;
use crate::scenario::{
    ClientKind, CommandEntry, GuaranteeEntry, Ready, Scenario, SystemEntry, SystemInfo, SystemKind as Kind,
    SystemSettings,
};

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
    systems.sort_by_key(|(_, system)| {
        system
            .registered_settings()
            .is_some_and(SystemSettings::depends_on_other_system)
    });
    let to_spec = |(name, system)| plan_system(scenario, name, system, path);
    systems.into_iter().map(to_spec).collect()
}

fn plan_system(scenario: &Scenario, name: &str, system: &SystemEntry, path: &str) -> Result<SystemSpec, PlanError> {
    let invalid = |reason: &dyn std::fmt::Display| PlanError::Invalid(format!("system `{name}`: {reason}"));
    let kind = if let Some(own) = system.command() {
        SystemKind::Command(command(system, own, path))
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
            stop_signal: system.command().and_then(|own| own.stop_signal),
        },
        project: system.project.clone(),
    })
}

fn command(system: &SystemEntry, own: &CommandEntry, path: &str) -> CommandSpec {
    let ready = match &own.ready {
        Some(Ready::Tcp(port)) => format!("tcp:{port}"),
        Some(Ready::Http(path)) => format!("http:{path}"),
        Some(Ready::Grpc(service)) => format!("grpc:{service}"),
        None => String::new(),
    };
    let nodes = || system.topology().nodes.into_iter();
    CommandSpec {
        nodes: nodes().map(|node| (node.name, node.zone)).collect(),
        command: own.command.clone().unwrap_or_default(),
        image: own.image.clone(),
        install: own.install.clone(),
        requires: own.requires.clone().unwrap_or_default(),
        template: None,
        volumes: own.volumes.clone().unwrap_or_default(),
        listens: own.listens.clone().unwrap_or_default(),
        attach: match &own.pods {
            Some(pods) => nodes().map(|node| (node.name, pods.port)).collect(),
            None => own.attach.clone().unwrap_or_default(),
        },
        pods: own.pods.clone(),
        generators: own.generators,
        container_ids: BTreeMap::new(),
        compose: own.compose.as_ref().map(|file| Path::new(path).with_file_name(file)),
        use_existing: own.use_existing.clone().unwrap_or_default(),
        env: own.env.clone().unwrap_or_default(),
        ports: system.port_names(),
        peers: own.peers.clone().unwrap_or_default(),
        ready,
        disk: own.disk,
        writeback_ms: own.writeback.map(|it| it.as_millis()),
        tls: own.tls.as_ref().map(|tls| TlsSpec {
            ca: tls.ca.as_ref().map(|file| Path::new(path).with_file_name(file)),
            server_name: tls.server_name.as_deref().unwrap_or("localhost").to_owned(),
        }),
        client: own.client.map_or("", ClientKind::name).to_owned(),
        driver: own.driver.clone().map(|command| DriverSpec {
            command,
            guarantee: GuaranteeEntry::resolve(own.guarantee.as_deref()),
            network: own.driver_network.unwrap_or_default(),
            credentials: own.credentials.clone(),
            shards: own.shards,
        }),
        isolation: own.isolation,
        egress: own.egress.clone().unwrap_or_default(),
        admin: system.admin_spec(),
    }
}
