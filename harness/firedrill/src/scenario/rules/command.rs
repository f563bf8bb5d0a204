//! Validates external (`command`) systems.

use firedrill_core::base::{Template, did_you_mean};

use super::{admin, findings::Findings};
use crate::scenario::{
    client_kind::ClientKind,
    system::{Ready, SystemEntry},
    system_kind::SystemKind,
};

/// Placeholders allowed in `command` and `env`.
pub(super) const COMMAND_FIELDS: &[&str] = &[
    "name", "index", "zone", "ip", "dir", "disk", "port", "listen", "address", "peers",
];
/// Placeholders allowed in a volume's host path.
const VOLUME_FIELDS: &[&str] = &["name", "index", "zone", "dir"];
/// Placeholders allowed in the `peers` template.
const PEERS_FIELDS: &[&str] = &["name", "index", "zone", "ip", "address"];

/// Maximum generator pods per system.
const GENERATORS_MAX: u16 = 64;

/// Validates the fields that are specific to `command` systems.
pub(super) fn command(system: &SystemEntry, path: &str, findings: &mut Findings<'_>) {
    if system.kind != SystemKind::Command {
        return;
    }
    attach(system, path, findings);
    super::driver::driver(system, path, findings);
    generators(system, &format!("{path}.generators"), findings);
    let http = matches!(system.client, None | Some(ClientKind::Http)) && !matches!(system.ready, Some(Ready::Grpc(_)));
    findings.check(system.tls.is_none() || http, &format!("{path}.tls"), || {
        "`tls` needs `client: http`, and `ready` by `tcp` or `http`; change those or remove `tls`".to_owned()
    });
    let ports = system.port_names();
    findings.check(
        ports.iter().any(|port| port == "client"),
        &format!("{path}.ports"),
        || "no port is named `client`, which receives the load; add it".to_owned(),
    );
    admin::commands(system, path, findings);
    volumes(system, &format!("{path}.volumes"), findings);
    // Entries for a compose file are checked once Compose has resolved it.
    for entry in system
        .use_existing
        .iter()
        .flatten()
        .filter(|_| system.compose.is_none())
    {
        let mounted = system.volumes.iter().flatten().any(|(_, source)| source == entry);
        findings.check(mounted, &format!("{path}.use_existing"), || {
            format!("`{entry}` is not a host path in `volumes`; write it exactly as it is written there")
        });
    }
    for (i, target) in system.egress.iter().flatten().enumerate() {
        let port = target.rsplit_once(':').filter(|(host, _)| !host.is_empty());
        let valid = port.is_some_and(|(_, port)| port.parse::<std::num::NonZeroU16>().is_ok());
        findings.check(valid, &format!("{path}.egress[{i}]"), || {
            format!("`{target}` is not a host and port; write it like `localhost:5432`")
        });
        let mut own = system.listens.iter().flatten().map(|(_, own)| own.to_string());
        let taken = port.is_some_and(|(_, port)| own.any(|own| own == port));
        findings.check(!taken, &format!("{path}.egress[{i}]"), || {
            format!("nodes listen on the port of `{target}` themselves; give them another one in `listens`")
        });
    }
    let listens = format!("{path}.listens");
    for name in system.listens.iter().flatten().map(|(name, _)| name) {
        findings.check(ports.contains(name), &listens, || {
            format!(
                "no port is named `{name}`; {}",
                did_you_mean(name, ports.iter().map(String::as_str))
            )
        });
    }
    if let Some(peers) = &system.peers {
        template(peers, PEERS_FIELDS, &ports, &format!("{path}.peers"), findings);
    }
    if let Some(Ready::Tcp(port)) = &system.ready {
        findings.check(
            ports.iter().any(|known| known == port.as_str()),
            &format!("{path}.ready.tcp"),
            || {
                format!(
                    "no port is named `{port}`; {}",
                    did_you_mean(port.as_str(), ports.iter().map(String::as_str))
                )
            },
        );
    }
}

fn generators(system: &SystemEntry, path: &str, findings: &mut Findings<'_>) {
    let Some(count) = system.generators else { return };
    findings.check((1..=GENERATORS_MAX).contains(&count), path, || {
        format!("`generators: {count}` is out of range; use 1 to {GENERATORS_MAX}, or remove it")
    });
    findings.check(system.driver.is_none() && system.tls.is_none(), path, || {
        "generator pods run only built-in clients without TLS; remove `generators`, or `driver` and `tls`".to_owned()
    });
}

fn volumes(system: &SystemEntry, path: &str, findings: &mut Findings<'_>) {
    let has_image = system.image.is_some() || system.releases.iter().flatten().any(|(_, it)| it.image.is_some());
    findings.check(system.volumes.is_none() || has_image, path, || {
        "`volumes` requires an image; add `image`, or remove `volumes`".to_owned()
    });
    for (container_path, host_path) in system.volumes.iter().flatten() {
        findings.check(container_path.starts_with('/'), path, || {
            format!("`{container_path}` is not an absolute container path; use a path such as `/data`")
        });
        template(host_path, VOLUME_FIELDS, &[], path, findings);
    }
}

/// Validates that nodes come from exactly one source: a command or image, running containers, pods or a Compose file.
fn attach(system: &SystemEntry, path: &str, findings: &mut Findings<'_>) {
    let composed = system.compose.is_some();
    findings.check(composed == system.services.is_some(), path, || {
        "`compose` needs `services` to say which services are the nodes; set both or neither".to_owned()
    });
    findings.check(system.services.is_none() || system.nodes.is_unspecified(), path, || {
        "`services` already lists the nodes; remove it or `nodes`".to_owned()
    });
    if system.attach.is_none() && system.pods.is_none() && !composed {
        return findings.check(admin::every_node_can_start(system), path, || {
            "a system of kind command needs `command`, `image`, `compose`, `pods`, or `attach` for running containers; \
             add one"
                .to_owned()
        });
    }
    let has_pods = system.pods.is_some();
    let source_key = match (has_pods, composed) {
        (true, _) => "pods",
        (false, true) => "compose",
        (false, false) => "attach",
    };
    let started = [
        ("command", system.command.is_some()),
        ("image", system.image.is_some()),
        ("volumes", system.volumes.is_some()),
        ("listens", system.listens.is_some()),
        ("env", system.env.is_some()),
        ("roles", system.roles.is_some()),
        ("init", system.init.is_some()),
        ("setup", system.setup.is_some()),
        ("releases", system.releases.is_some()),
        ("spares", system.spares.is_some() && !has_pods),
        ("attach", system.attach.is_some() && has_pods),
        ("compose", composed && has_pods),
        ("operations", system.operations.is_some()),
        ("ports", system.ports.is_some()),
        ("peers", system.peers.is_some()),
        ("disk", system.disk.is_some()),
        ("isolation", system.isolation.is_some()),
        ("egress", system.egress.is_some()),
    ];
    for (name, _) in started.iter().filter(|(_, given)| *given) {
        findings.add(
            &format!("{path}.{source_key}"),
            format!("with `{source_key}`, containers are configured outside the scenario; remove it or `{name}`"),
        );
    }
    if let Some(pods) = &system.pods {
        return findings.check(
            !pods.selector.trim().is_empty(),
            &format!("{path}.pods.selector"),
            || "an empty selector would match every pod; name a label, such as `app=etcd`".to_owned(),
        );
    }
    let path = format!("{path}.attach");
    let mut ports = system.attach.iter().flatten().map(|(node, _)| node).peekable();
    findings.check(ports.peek().is_some(), &path, || {
        "no node receives load; list a node and its port, such as `attach: { web: 8080 }`".to_owned()
    });
    let nodes = system.all_nodes().names();
    for node in ports.filter(|node| !nodes.contains(node)) {
        let hint = did_you_mean(node, nodes.iter().map(String::as_str));
        findings.add(&path, format!("there is no node `{node}`; {hint}"));
    }
}

/// Reports unmatched braces, unknown placeholders and unknown ports in `text`.
pub(super) fn template(text: &str, fields: &[&str], ports: &[String], path: &str, findings: &mut Findings<'_>) {
    let template = match Template::parse(text) {
        Ok(template) => template,
        Err(error) => return findings.add(path, error.to_string()),
    };
    for field in template.fields() {
        let known = fields.iter().any(|known| *known == field.name);
        let name = field.name.rsplit('.').next().unwrap_or_default();
        let chooses_port = matches!(name, "port" | "listen" | "address");
        if matches!(field.name.as_str(), "port" | "listen") && !known {
            findings.add(
                path,
                format!(
                    "`{field}` would bypass the links that faults act on; use `{{address:{}}}`",
                    field.argument
                ),
            );
        } else if !known {
            let hint = did_you_mean(&field.name, fields.iter().copied());
            findings.add(path, format!("unknown placeholder `{field}`; {hint}"));
        } else if chooses_port && !ports.contains(&field.argument) {
            let hint = did_you_mean(&field.argument, ports.iter().map(String::as_str));
            findings.add(
                path,
                format!("`{field}`: no port is named `{}`; {hint}", field.argument),
            );
        } else if !chooses_port && name != "printed" && !field.argument.is_empty() {
            findings.add(path, format!("`{field}` takes no argument; use `{{{}}}`", field.name));
        }
    }
}
