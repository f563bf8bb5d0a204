//! The settings of a testcontainers request that the nodes of a run cannot have.

use std::fmt::Debug;

use bollard::models::{HostConfig, MountType, RestartPolicyNameEnum as Restart};
use testcontainers::{
    ContainerRequest, Image,
    core::{ContainerPort, WaitFor},
};

const PRIVATE_NETWORK: &str = "nodes are on private networks of the run; remove it";
const NO_HOST_PORTS: &str = "nodes publish no ports; remove it and use `Cluster::addresses`";
const OWN_NAME: &str = "each node has its own name; remove it";
const RESTARTS: &str = "the run decides when a node is restarted or removed; remove it";
const LIMITS: &str = "the `limit` fault controls these limits; remove it";
const HIDDEN: &str = "testcontainers does not reveal it; set it in `with_host_config_modifier`";
const ONLY_TCP: &str = "network faults between nodes cover only TCP; remove it";
const WAITS: &str = "nodes keep running and publish no ports; replace it by `with_ready_conditions` and, for HTTP, \
                     `Builder::ready_http`";
const SHARED: &str = "all nodes would share its data; make it read-only, use one node, or give each node a directory \
                      with the field `volumes`";

/// A setting of a testcontainers request cannot be honoured.
#[derive(Debug, thiserror::Error)]
#[error(
    "{setting} is not supported for image {image}: {remedy}, or start the containers in the test and use \
     `Cluster::attach`"
)]
pub struct UnsupportedSetting {
    image: String,
    setting: String,
    remedy: &'static str,
}

/// A setting's description and remedy.
type Finding = (String, &'static str);

/// Returns the first setting of `request` that this many nodes cannot have.
pub(super) fn check<I: Image + Debug>(request: &ContainerRequest<I>, nodes: usize) -> Result<(), UnsupportedSetting> {
    let mut host = HostConfig {
        mounts: Some(request.mounts().map(Into::into).collect()),
        ..HostConfig::default()
    };
    if let Some(modify) = request.host_config_modifier() {
        modify(&mut host);
    }
    let finding = in_request(request)
        .or_else(|| in_host_config(&host))
        .or_else(|| shared_data(&host).filter(|_| nodes > 1));
    finding.map_or(Ok(()), |(setting, remedy)| {
        Err(UnsupportedSetting {
            image: request.descriptor(),
            setting,
            remedy,
        })
    })
}

fn in_request<I: Image + Debug>(request: &ContainerRequest<I>) -> Option<Finding> {
    // Some settings have no accessor, or one only with a feature of testcontainers.
    let text = format!("{request:?}").replacen(&format!("{:?}", request.image()), "", 1);
    let shows = |setting: &str| text.contains(&format!(", {setting}"));
    let is_reserved = |key: &String| key.starts_with("firedrill.");
    let is_tcp = |port: &ContainerPort| matches!(port, ContainerPort::Tcp(_));
    let can_wait = |condition: &WaitFor| {
        matches!(
            condition,
            WaitFor::Nothing | WaitFor::Log(_) | WaitFor::Duration { .. } | WaitFor::Healthcheck(_)
        )
    };
    #[rustfmt::skip]
    let settings = [
        (request.network().is_some(), "`with_network`", PRIVATE_NETWORK),
        (request.hosts().next().is_some(), "`with_host`", PRIVATE_NETWORK),
        (shows("host_port_exposures: Some("), "`with_exposed_host_port`", PRIVATE_NETWORK),
        (request.ports().is_some(), "`with_mapped_port`", NO_HOST_PORTS),
        (request.container_name().is_some(), "`with_container_name`", OWN_NAME),
        (request.hostname().is_some(), "`with_hostname`", OWN_NAME),
        (request.labels().keys().any(is_reserved), "a label `firedrill.*`", "the run sets these; remove it"),
        (shows("reusable: Always") || shows("reusable: CurrentSession"), "`with_reuse`", RESTARTS),
        (shows("ulimits: Some("), "`with_ulimit`", HIDDEN),
        (shows("device_requests: Some("), "`with_device_requests`", HIDDEN),
        (!request.expose_ports().iter().all(is_tcp), "an exposed UDP or SCTP port", ONLY_TCP),
        (!request.ready_conditions().iter().all(can_wait), "waiting for HTTP or an exit", WAITS),
    ];
    let (_, setting, remedy) = settings.into_iter().find(|(is_set, ..)| *is_set)?;
    Some((setting.to_owned(), remedy))
}

fn in_host_config(host: &HostConfig) -> Option<Finding> {
    let policy = host.restart_policy.as_ref().and_then(|policy| policy.name);
    let restarts = !matches!(policy, None | Some(Restart::EMPTY | Restart::NO));
    let publishes = host.port_bindings.as_ref().is_some_and(|ports| !ports.is_empty());
    let fields = [
        (host.network_mode.is_some(), "network_mode", PRIVATE_NETWORK),
        (host.extra_hosts.is_some(), "extra_hosts", PRIVATE_NETWORK),
        (host.links.is_some(), "links", PRIVATE_NETWORK),
        (host.dns.is_some(), "dns", PRIVATE_NETWORK),
        (host.dns_search.is_some(), "dns_search", PRIVATE_NETWORK),
        (host.dns_options.is_some(), "dns_options", PRIVATE_NETWORK),
        (publishes, "port_bindings", NO_HOST_PORTS),
        (host.publish_all_ports == Some(true), "publish_all_ports", NO_HOST_PORTS),
        (host.auto_remove == Some(true), "auto_remove", RESTARTS),
        (restarts, "restart_policy", RESTARTS),
        (host.nano_cpus.is_some(), "nano_cpus", LIMITS),
        (host.cpu_quota.is_some(), "cpu_quota", LIMITS),
        (host.cpu_period.is_some(), "cpu_period", LIMITS),
        (host.memory.is_some(), "memory", LIMITS),
        (host.memory_swap.is_some(), "memory_swap", LIMITS),
    ];
    let (_, field, remedy) = fields.into_iter().find(|(is_set, ..)| *is_set)?;
    Some((format!("`HostConfig::{field}`"), remedy))
}

/// Finds a writable host path or named volume. Shared between nodes, it could hide the loss of one node's data.
fn shared_data(host: &HostConfig) -> Option<Finding> {
    let mounts = host.mounts.iter().flatten();
    let mounts = mounts.filter(|mount| mount.read_only != Some(true) && mount.typ != Some(MountType::TMPFS));
    let binds = host.binds.iter().flatten().chain(host.volumes_from.iter().flatten());
    let binds = binds.filter(|bind| !bind.split([':', ',']).skip(1).any(|option| option == "ro"));
    let mut sources = mounts.filter_map(|mount| mount.source.as_ref()).chain(binds);
    let source = sources.find(|source| !source.is_empty())?;
    Some((format!("the writable mount `{source}`"), SHARED))
}

#[cfg(test)]
mod tests {
    use testcontainers::{
        GenericImage, ImageExt as _,
        core::{AccessMode, Host, Mount, wait::ExitWaitStrategy},
    };

    use super::*;

    fn image() -> GenericImage {
        GenericImage::new("store", "1")
    }

    #[test]
    fn names_each_unsupported_setting() {
        let modified = |modify: fn(&mut HostConfig)| image().with_host_config_modifier(modify);
        let exit = vec![WaitFor::exit(ExitWaitStrategy::new())];
        for (request, setting) in [
            (image().with_network("mine"), "with_network"),
            (image().with_host("db", Host::HostGateway), "with_host"),
            (image().with_mapped_port(80, 80.into()), "with_mapped_port"),
            (image().with_container_name("mine"), "with_container_name"),
            (image().with_hostname("mine"), "with_hostname"),
            (image().with_label("firedrill.run", "mine"), "label"),
            (image().with_ulimit("nofile", 1, None), "with_ulimit"),
            (image().with_exposed_port(ContainerPort::Udp(53)).into(), "UDP"),
            (image().with_ready_conditions(exit), "an exit"),
            (modified(|it| it.network_mode = Some("host".into())), "network_mode"),
            (modified(|it| it.publish_all_ports = Some(true)), "publish_all_ports"),
            (modified(|it| it.auto_remove = Some(true)), "auto_remove"),
            (modified(|it| it.memory = Some(1 << 30)), "memory"),
        ] {
            let error = check(&request, 1).unwrap_err();
            assert!(error.setting.contains(setting), "{setting}: {error}");
        }
    }

    #[test]
    fn several_nodes_cannot_share_a_writable_mount() {
        let bind = |text: &'static str| image().with_host_config_modifier(move |it| it.binds = Some(vec![text.into()]));
        let host_path = Mount::bind_mount("/srv", "/data");
        for (request, shared) in [
            (image().with_mount(host_path.clone()), true),
            (image().with_mount(Mount::volume_mount("data", "/data")), true),
            (bind("/srv:/data"), true),
            (bind("/srv:/data:ro,z"), false),
            (
                image().with_mount(host_path.with_access_mode(AccessMode::ReadOnly)),
                false,
            ),
            (image().with_mount(Mount::tmpfs_mount("/data")), false),
        ] {
            assert!(check(&request, 1).is_ok(), "{request:?}");
            assert_eq!(check(&request, 2).is_err(), shared, "{request:?}");
        }
    }
}
