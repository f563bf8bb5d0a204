//! Validates external (`command`) systems.

use firedrill_core::base::HumanDuration;

use super::admin::{self, Templates, template};
use crate::scenario::{ClientKind, CommandSpec, Findings, Ready, SystemEntry};

/// Placeholders allowed in a volume's host path.
const VOLUME_FIELDS: &[&str] = &["name", "index", "zone", "dir"];
/// Placeholders allowed in the `peers` template.
const PEERS_FIELDS: &[&str] = &["name", "index", "zone", "ip", "ipv6", "host", "address"];

/// The keys that configure a node's container, and so conflict with containers that are configured elsewhere.
const CONTAINER_KEYS: &[&str] = &[
    "command",
    "image",
    "volumes",
    "listens",
    "env",
    "roles",
    "init",
    "setup",
    "releases",
    "spares",
    "attach",
    "compose",
    "operations",
    "ports",
    "peers",
    "disk",
    "isolation",
    "egress",
    "entry_nodes",
    "restart",
];

/// Maximum generator pods per system.
const GENERATORS_MAX: u16 = 64;

/// Validates a system of kind command. `needs_client` says that firedrill sends it a load.
pub(super) fn command(
    templates: &Templates<'_>,
    own: &CommandSpec,
    needs_client: bool,
    path: &str,
    findings: &mut Findings<'_>,
) {
    let system = templates.system;
    let has_client = !needs_client || own.client.is_some() || own.driver.is_some();
    // Compose waits for the health checks of its services.
    let has_ready = own.ready.is_some() || (own.compose.is_some() && own.attach.is_empty());
    for (key, is_set) in [("ready", has_ready), ("client", has_client)] {
        findings.check(is_set, path, || {
            format!("a system of kind command needs `{key}`; add `{key}: ...`")
        });
    }
    attach(system, own, needs_client, path, findings);
    lifecycle(system, own, path, findings);
    super::driver::driver(own, path, findings);
    findings.check(
        own.writeback.is_none() || own.disk == Some(firedrill_system::DiskKind::Volatile),
        &format!("{path}.writeback"),
        || "`writeback` needs `disk: volatile`; set that, or remove the key".to_owned(),
    );
    generators(own, &format!("{path}.generators"), findings);
    let http = matches!(own.client, None | Some(ClientKind::Http | ClientKind::WebSocket))
        && !matches!(own.ready, Some(Ready::Grpc(_)));
    findings.check(own.tls.is_none() || http, &format!("{path}.tls"), || {
        "`tls` needs `client: http`, `client: websocket` or a `driver`, and `ready` by `tcp` or `http`; change those or remove `tls`"
            .to_owned()
    });
    let ports = system.port_names();
    findings.check(
        ports.iter().any(|port| port == "client"),
        &format!("{path}.ports"),
        || "no port is named `client`, which receives the load; add it".to_owned(),
    );
    admin::commands(templates, own, path, findings);
    volumes(system, own, &format!("{path}.volumes"), findings);
    // Entries for a compose file are checked once Compose has resolved it.
    for entry in own.use_existing.iter().filter(|_| own.compose.is_none()) {
        let mounted = own.volumes.values().any(|source| source == entry);
        findings.check(mounted, &format!("{path}.use_existing"), || {
            format!("`{entry}` is not a host path in `volumes`; write it exactly as it is written there")
        });
    }
    for (i, target) in own.egress.iter().enumerate() {
        let port = target.rsplit_once(':').filter(|(host, _)| !host.is_empty());
        let valid = port.is_some_and(|(_, port)| port.parse::<std::num::NonZeroU16>().is_ok());
        findings.check(valid, &format!("{path}.egress[{i}]"), || {
            format!("`{target}` is not a host and port; write it like `localhost:5432`")
        });
        let mut own = own.listens.values().map(ToString::to_string);
        let taken = port.is_some_and(|(_, port)| own.any(|own| own == port));
        findings.check(!taken, &format!("{path}.egress[{i}]"), || {
            format!("nodes listen on the port of `{target}` themselves; give them another one in `listens`")
        });
    }
    let listens = format!("{path}.listens");
    for name in own.listens.keys() {
        findings.check_known(&listens, "port", name, &ports);
    }
    template(&own.peers, PEERS_FIELDS, &ports, &format!("{path}.peers"), findings);
    if let Some(Ready::Tcp(port)) = &own.ready {
        findings.check_known(&format!("{path}.ready.tcp"), "port", port.as_str(), &ports);
    }
}

/// Validates how nodes become ready, are restarted and are entered.
fn lifecycle(system: &SystemEntry, own: &CommandSpec, path: &str, findings: &mut Findings<'_>) {
    let problem = match &own.ready {
        Some(Ready::Log(text)) if text.trim().is_empty() => Some("`log` is empty; write text that the node prints"),
        Some(Ready::Log(_)) if own.pods.is_some() => {
            Some("the output of pods is not read; use `tcp`, `http` or `grpc`")
        }
        Some(Ready::Command(command)) if command.is_empty() => {
            Some("the command is empty; write the program and its arguments")
        }
        Some(Ready::Command(_)) if own.is_attached() || own.pods.is_some() => {
            Some("a command runs only on nodes that the run starts; use another probe")
        }
        _ => None,
    };
    problem.inspect(|problem| findings.add(&format!("{path}.ready"), *problem));
    if let Some(delay) = own.restart_delay {
        let path = format!("{path}.restart_delay");
        findings.check_range(
            &path,
            delay,
            HumanDuration::from_millis(10)..=HumanDuration::from_secs(600),
        );
        findings.check(own.restarts_after().is_some(), &path, || {
            "`restart_delay` needs `restart: on_exit`; set that, or remove the key".to_owned()
        });
    }
    let nodes = system.all_nodes().names();
    for (index, node) in own.entry_nodes.iter().enumerate() {
        findings.check_known(&format!("{path}.entry_nodes[{index}]"), "node", node, &nodes);
    }
}

fn generators(own: &CommandSpec, path: &str, findings: &mut Findings<'_>) {
    let Some(count) = own.generators else { return };
    findings.check_range(path, count, 1..=GENERATORS_MAX);
    findings.check(own.driver.is_some() || own.tls.is_none(), path, || {
        "generator pods run built-in clients only without TLS; remove `generators` or `tls`".to_owned()
    });
}

fn volumes(system: &SystemEntry, own: &CommandSpec, path: &str, findings: &mut Findings<'_>) {
    let has_image = own.image.is_some() || own.releases.values().any(|it| it.image.is_some());
    findings.check(!system.sets("volumes") || has_image, path, || {
        "`volumes` requires an image; add `image`, or remove `volumes`".to_owned()
    });
    for (container_path, host_path) in &own.volumes {
        findings.check(container_path.starts_with('/'), path, || {
            format!("`{container_path}` is not an absolute container path; use a path such as `/data`")
        });
        template(host_path, VOLUME_FIELDS, &[], path, findings);
    }
}

/// Validates that nodes come from exactly one source: a command or image, running containers, pods or a Compose file.
fn attach(system: &SystemEntry, own: &CommandSpec, has_load: bool, path: &str, findings: &mut Findings<'_>) {
    let composed = own.compose.is_some();
    findings.check(composed == own.services.is_some(), path, || {
        "`compose` needs `services` to say which services are the nodes; set both or neither".to_owned()
    });
    findings.check(own.services.is_none() || system.nodes.is_unspecified(), path, || {
        "`services` already lists the nodes; remove it or `nodes`".to_owned()
    });
    if !system.sets("attach") && own.pods.is_none() && !composed {
        return findings.check(admin::every_node_can_start(system, own), path, || {
            "a system of kind command needs `command`, `image`, `compose`, `pods`, or `attach` for running containers; \
             add one"
                .to_owned()
        });
    }
    let has_pods = own.pods.is_some();
    let source_key = match (has_pods, composed) {
        (true, _) => "pods",
        (false, true) => "compose",
        (false, false) => "attach",
    };
    let conflicts = |key: &&str| match *key {
        "spares" => system.spares.is_some() && !has_pods,
        "attach" | "compose" => system.sets(key) && has_pods,
        _ => system.sets(key),
    };
    for name in CONTAINER_KEYS.iter().copied().filter(conflicts) {
        findings.add(
            &format!("{path}.{source_key}"),
            format!("with `{source_key}`, containers are configured outside the scenario; remove it or `{name}`"),
        );
    }
    if let Some(pods) = &own.pods {
        let is_used = pods.ports.is_empty() || (own.driver.is_some() && !pods.ports.contains_key("client"));
        findings.check(is_used, &format!("{path}.pods.ports"), || {
            "`ports` lists the ports other than `client` that a `driver` needs; remove the rest".to_owned()
        });
        return findings.check(
            !pods.selector.trim().is_empty(),
            &format!("{path}.pods.selector"),
            || "an empty selector would match every pod; name a label, such as `app=etcd`".to_owned(),
        );
    }
    let path = format!("{path}.attach");
    let mut ports = own.attach.keys().peekable();
    findings.check(ports.peek().is_some() || (composed && !has_load), &path, || {
        "no node receives load; list a node and its port, such as `attach: { web: 8080 }`".to_owned()
    });
    let nodes = system.all_nodes().names();
    for node in ports {
        findings.check_known(&path, "node", node, &nodes);
    }
}
