//! Chooses between namespaces and proxies for an external system, and finds the outside services that its nodes use.

use std::{
    collections::BTreeSet,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs as _},
    path::Path,
    time::Duration,
};

use firedrill_backend::{
    Backend, Egress, IsolationSpec, NodeKind, client_group, node_kind, process::namespaces_unavailable,
    procfs::listening_ports,
};
use firedrill_core::target::{TopologyNode, qualified};

use super::layout::ALL_CLIENTS;
use crate::{CommandSpec, DriverNetwork, Isolation, SystemError};

/// The default ports of OTLP over gRPC and HTTP.
const OTLP_PORTS: [u16; 2] = [4317, 4318];
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(30);
/// Telemetry must not hold up a run. Nodes cannot reach a collector whose name takes longer to resolve.
const COLLECTOR_RESOLVE_TIMEOUT: Duration = Duration::from_millis(500);

/// Returns why the nodes of `spec` do not get their own namespaces on the process backend, or `None` if they do. May
/// block briefly.
#[must_use]
pub fn why_not_isolated(spec: &CommandSpec) -> Option<&'static str> {
    match spec.isolation {
        Some(Isolation::Proxy) => Some("the scenario sets `isolation: proxy`"),
        None if spec.listens.is_empty()
            && spec.nodes.len() > 1
            && spec.variants(&[]).iter().any(names_erlang_node_on_loopback) =>
        {
            Some("Erlang nodes named `...@localhost` need one shared `epmd`; use `...@{name}` for namespaces")
        }
        _ => namespaces_unavailable(),
    }
}

/// Returns whether the command or environment has a per-node name such as `{name}@localhost`, other than in a URL.
fn names_erlang_node_on_loopback(spec: &CommandSpec) -> bool {
    let texts = spec.command.iter().chain(spec.env.values());
    let mut words = texts.flat_map(|text| text.split([' ', '\n', '"', '\'']));
    words.any(|word| !word.contains("://") && (word.ends_with("}@localhost") || word.ends_with("}@127.0.0.1")))
}

/// Returns the setting of `spec` that works only with namespaces, if any.
#[must_use]
pub fn needs_namespaces(spec: &CommandSpec) -> Option<&'static str> {
    if spec.isolation == Some(Isolation::Namespaces) {
        return Some("`isolation: namespaces`");
    }
    if spec.driver_network == Some(DriverNetwork::Nodes) {
        return Some("`driver_network: nodes`");
    }
    if spec
        .placeholders()
        .iter()
        .any(|name| name.rsplit('.').next() == Some("ipv6"))
    {
        return Some("`{ipv6}`");
    }
    (!spec.listens.is_empty()).then_some("`listens`")
}

/// Prepares `backend` for `systems`: starts their Compose project, or creates the namespaces of their nodes. Each comes with its
/// name, and several share the network.
///
/// # Errors
/// Fails if the project does not start, or the network cannot be created.
pub async fn prepare_network(
    backend: &dyn Backend,
    systems: &[(&str, &CommandSpec)],
    start_timeout: Duration,
) -> Result<(), SystemError> {
    let (mut nodes, mut clients, mut all) = (Vec::new(), Vec::new(), CommandSpec::default());
    for &(system, spec) in systems {
        let shared = (systems.len() > 1).then_some(system);
        let name = |node: TopologyNode| shared.map(|it| qualified(&node.name, it)).unwrap_or(node.name);
        nodes.extend(super::topology(spec, None).nodes.into_iter().map(name));
        clients.push(shared.map_or_else(|| ALL_CLIENTS.to_owned(), |it| client_group(ALL_CLIENTS, it)));
        all.compose = all.compose.or_else(|| spec.compose.clone());
        all.use_existing.extend(spec.use_existing.clone());
    }
    if let Some(file) = &all.compose {
        let (containers, nodes) = (
            backend.existing_containers()?,
            Vec::from_iter(nodes.iter().map(String::as_str)),
        );
        containers
            .compose(Path::new(file), &nodes, &all.use_existing, start_timeout)
            .await?;
    }
    let specs = Vec::from_iter(systems.iter().map(|it| it.1));
    let isolation = match node_kind(backend.name()) {
        Some(NodeKind::Processes) => isolation(&specs, nodes, clients).await?,
        _ => None,
    };
    Ok(backend.network()?.prepare_network(isolation.as_ref()).await?)
}

/// Returns the namespaces to create for `nodes` and the groups of `clients`, or `None` if they use proxies.
async fn isolation(
    specs: &[&CommandSpec],
    nodes: Vec<String>,
    clients: Vec<String>,
) -> Result<Option<IsolationSpec>, SystemError> {
    if specs.iter().any(|spec| why_not_isolated(spec).is_some()) {
        return Ok(None);
    }
    let mut egress: Vec<Egress> = Vec::new();
    let listed = specs
        .iter()
        .flat_map(|spec| &spec.egress)
        .map(|target| (target.clone(), true));
    let listed = Vec::from_iter(listed);
    // A node of any of the systems can be the collector.
    let all = CommandSpec {
        nodes: specs.iter().flat_map(|it| it.nodes.clone()).collect(),
        env: specs.iter().flat_map(|it| it.env.clone()).collect(),
        listens: specs
            .iter()
            .flat_map(|it| it.listens.values())
            .map(|port| (port.to_string(), *port))
            .collect(),
        ..CommandSpec::default()
    };
    let environment =
        std::env::vars_os().filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
    let implied = collectors(&all, environment, &listening_ports());
    for (target, required) in listed
        .into_iter()
        .chain(implied.into_iter().map(|target| (target, false)))
    {
        let timeout = if required {
            RESOLVE_TIMEOUT
        } else {
            COLLECTOR_RESOLVE_TIMEOUT
        };
        let mut services = resolve(&target, timeout).await;
        if required && services.is_empty() {
            return Err(SystemError::Invalid(format!(
                "`{target}` in `egress` has no IPv4 address and is not `[::1]`; correct it, or set `isolation: proxy`"
            )));
        }
        services.retain(|service| egress.iter().all(|known| known.address != service.address));
        egress.append(&mut services);
    }
    let reserves_ports = |spec: &&CommandSpec| {
        !spec.is_worker() && spec.port_names().iter().any(|port| !spec.listens.contains_key(port))
    };
    Ok(Some(IsolationSpec {
        nodes,
        clients,
        shared_loopback: specs.iter().any(reserves_ports),
        egress,
    }))
}

/// Returns the namespaces to create on the process backend for `nodes` that use only reserved ports, and for the groups
/// of `clients`. Returns `None` if the host forbids namespaces.
///
/// # Errors
/// Fails if an outside service that the nodes need cannot be resolved.
pub async fn loopback_isolation(
    nodes: Vec<String>,
    clients: Vec<String>,
) -> Result<Option<IsolationSpec>, SystemError> {
    isolation(&[&CommandSpec::default()], nodes, clients).await
}

/// Returns the addresses of `target` that nodes can use: the first IPv4 address, and `::1`.
async fn resolve(target: &str, timeout: Duration) -> Vec<Egress> {
    let host = target.rsplit_once(':').unwrap_or_default().0.trim_matches(['[', ']']);
    let (done, found) = tokio::sync::oneshot::channel();
    let name = target.to_owned();
    // Unlike a blocking task, a thread that still waits for a name server does not delay the exit.
    let _ = std::thread::Builder::new().spawn(move || done.send(name.to_socket_addrs().map(Vec::from_iter)));
    let mut all: Vec<SocketAddr> = match tokio::time::timeout(timeout, found).await {
        Ok(Ok(Ok(all))) => all,
        _ => Vec::new(),
    };
    // A connection to 0.0.0.0 goes to the loopback address.
    for address in all.iter_mut().filter(|it| it.ip() == Ipv4Addr::UNSPECIFIED) {
        address.set_ip(Ipv4Addr::LOCALHOST.into());
    }
    let usable = [
        all.iter().find(|it| it.is_ipv4()),
        all.iter().find(|it| it.ip() == Ipv6Addr::LOCALHOST),
    ];
    let service = |address: &SocketAddr| Egress {
        host: host.to_owned(),
        address: *address,
    };
    usable.into_iter().flatten().map(service).collect()
}

/// Returns the OTLP collectors, as `host:port`. Nodes reach them without an entry in `egress`.
fn collectors(
    spec: &CommandSpec,
    environment: impl Iterator<Item = (String, String)>,
    listening: &BTreeSet<u16>,
) -> BTreeSet<String> {
    let endpoints = environment
        .chain(spec.env.clone())
        .filter(|(name, _)| is_collector(name));
    let mut found: BTreeSet<(String, u16)> = endpoints.filter_map(|(_, url)| host_and_port(&url)).collect();
    let on_host = OTLP_PORTS.into_iter().filter(|port| listening.contains(port));
    found.extend(on_host.map(|port| ("localhost".to_owned(), port)));
    found.retain(|(host, port)| !spec.nodes.contains_key(host) && spec.listens.values().all(|own| own != port));
    found.into_iter().map(|(host, port)| format!("{host}:{port}")).collect()
}

fn is_collector(variable: &str) -> bool {
    variable.starts_with("OTEL_EXPORTER_OTLP") && variable.ends_with("_ENDPOINT")
}

/// Returns a loopback port in the command or environment that could mean either a node's own service or one on which
/// the host is `listening`. A wrong guess would either break the node or let it change the host's data.
#[must_use]
pub fn ambiguous_port(spec: &CommandSpec, listening: &BTreeSet<u16>) -> Option<u16> {
    let values = spec.env.iter().filter(|(name, _)| !is_collector(name));
    let texts = spec.command.iter().chain(values.map(|(_, value)| value));
    let after_loopback =
        texts.flat_map(|text| ["127.0.0.1:", "localhost:", "[::1]:"].map(|host| text.split(host).skip(1)));
    let is_declared = |port: &u16| {
        let in_egress = spec.egress.iter().any(|it| it.ends_with(&format!(":{port}")));
        in_egress || OTLP_PORTS.contains(port) || spec.listens.values().any(|own| own == port)
    };
    after_loopback
        .flatten()
        .filter_map(|rest| rest.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok())
        .find(|port| listening.contains(port) && !is_declared(port))
}

fn host_and_port(url: &str) -> Option<(String, u16)> {
    let url: hyper::Uri = url.parse().ok()?;
    let default = if url.scheme_str() == Some("https") { 443 } else { 80 };
    Some((url.host()?.to_owned(), url.port_u16().unwrap_or(default)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn unspecified_address_is_the_same_service_as_loopback() {
        let services = resolve("0.0.0.0:4317", RESOLVE_TIMEOUT).await;
        assert_eq!(services[0].address.to_string(), "127.0.0.1:4317");
    }

    #[test]
    fn erlang_nodes_on_loopback_use_proxies_unless_namespaces_are_required() {
        let shares_epmd = |argument: &str, isolation| {
            let spec = CommandSpec {
                command: vec![argument.to_owned()],
                nodes: ["n1", "n2"].map(|name| (name.to_owned(), String::new())).into(),
                isolation,
                ..CommandSpec::default()
            };
            why_not_isolated(&spec).is_some_and(|why| why.contains("epmd"))
        };
        assert!(shares_epmd("{name}@localhost", None));
        assert!(shares_epmd("erl -name 'a{index}@127.0.0.1' -noshell", None));
        assert!(!shares_epmd("{name}@localhost", Some(Isolation::Namespaces)));
        for other in ["rabbit@{name}", "root@localhost", "postgres://{name}@localhost"] {
            assert!(!shares_epmd(other, None), "{other}");
        }
    }

    #[tokio::test]
    async fn loopback_is_the_only_usable_ipv6_address() {
        let (host, address) = ("::1".to_owned(), "[::1]:5432".parse().unwrap());
        assert_eq!(resolve("[::1]:5432", RESOLVE_TIMEOUT).await, [Egress { host, address }]);
        assert_eq!(resolve("[2001:db8::1]:5432", RESOLVE_TIMEOUT).await, []);
    }

    #[test]
    fn only_collectors_are_reachable_without_being_listed() {
        let mut spec = CommandSpec {
            command: vec!["--db=pg://localhost:5432/x --own=127.0.0.1:6379 --admin=127.0.0.1:9000".to_owned()],
            listens: [("client".to_owned(), 6379)].into(),
            ..CommandSpec::default()
        };
        let environment = [
            ("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "https://otel.test/v1/traces"),
            ("OTHER_ENDPOINT", "http://other.test:1"),
        ];
        let environment = environment
            .into_iter()
            .map(|(name, url)| (name.to_owned(), url.to_owned()));
        let listening = [22, 4317, 5432, 6379].into();
        let found = collectors(&spec, environment, &listening);
        assert_eq!(Vec::from_iter(found), ["localhost:4317", "otel.test:443"]);
        assert_eq!(ambiguous_port(&spec, &listening), Some(5432));
        spec.egress.push("localhost:5432".to_owned());
        assert_eq!(ambiguous_port(&spec, &listening), None);
    }
}
