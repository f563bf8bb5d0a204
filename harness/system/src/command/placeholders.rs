//! Expands the `{placeholders}` in an external system's commands.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv6Addr, SocketAddr},
    path::PathBuf,
};

use firedrill_core::{
    base::{Field, Template},
    target::{NodeName, TopologyNode},
};

use crate::SystemError;

/// The subdirectory of a node's directory that `{disk}` names. An emulated disk is mounted there.
pub(super) const DISK: &str = "disk";

/// The values of a node's placeholders.
#[derive(Clone, Debug)]
pub(super) struct Placeholders {
    pub(super) node: TopologyNode,
    /// Starts at 1.
    pub(super) index: usize,
    pub(super) ip: IpAddr,
    pub(super) ipv6: Option<Ipv6Addr>,
    /// Its host name, or its IP address where names do not resolve.
    pub(super) host: String,
    pub(super) dir: PathBuf,
    /// Its listen addresses, by port name.
    pub(super) listens: BTreeMap<String, SocketAddr>,
    /// The addresses that other nodes use for those ports.
    pub(super) addresses: BTreeMap<String, SocketAddr>,
}

impl Placeholders {
    fn value(&self, name: &str, argument: &str) -> Option<String> {
        match (name, argument) {
            ("name", "") => Some(self.node.name.clone()),
            ("index", "") => Some(self.index.to_string()),
            ("zone", "") => Some(self.node.zone.clone()),
            ("ip", "") => Some(self.ip.to_string()),
            ("ipv6", "") => self.ipv6.map(|it| it.to_string()),
            ("host", "") => Some(self.host.clone()),
            ("dir", "") => Some(self.dir.display().to_string()),
            ("disk", "") => Some(self.dir.join(DISK).display().to_string()),
            ("address", port) => self.addresses.get(port).map(ToString::to_string),
            ("port", port) => self.listens.get(port).map(|local| local.port().to_string()),
            ("listen", port) => self.listens.get(port).map(ToString::to_string),
            _ => None,
        }
    }

    /// Expands the `peers` template, in which only the addresses that faults act on are available.
    pub(super) fn peer_entry(&self, text: &str) -> Result<String, SystemError> {
        fill(text, |field| match field.name.as_str() {
            "port" | "listen" | "dir" | "disk" => None,
            name => self.value(name, &field.argument),
        })
    }
}

/// The placeholders that depend on the state of the cluster.
#[derive(Clone, Debug, Default)]
pub(super) struct ClusterValues {
    /// `{peers}`.
    pub(super) peers: String,
    /// The node that `{leader.…}` describes.
    pub(super) leader: NodeName,
    /// The node that `{target.…}` describes.
    pub(super) target: Option<NodeName>,
    /// The output of `add_member`, for `{printed:NAME}`. Set if the node joined a running cluster.
    pub(super) printed: Option<String>,
}

/// The placeholders of a system that starts earlier.
#[derive(Clone, Debug)]
pub(super) struct OtherSystem {
    pub(super) nodes: BTreeMap<NodeName, Placeholders>,
    /// The nodes at which other systems enter, in order.
    pub(super) entries: Vec<NodeName>,
}

impl OtherSystem {
    fn value(&self, name: &str, argument: &str) -> Option<String> {
        let of_entries = |name| {
            let values = self
                .entries
                .iter()
                .map(|node| self.nodes.get(node)?.value(name, argument));
            values.collect::<Option<Vec<_>>>().map(|all| all.join(","))
        };
        match (name.split_once('.'), name) {
            (Some((node, name)), _) => self.nodes.get(node)?.value(name, argument),
            (None, "addresses") => of_entries("address"),
            (None, "hosts") => of_entries("host"),
            (None, name) => of_entries(name).filter(|_| self.entries.len() == 1),
        }
    }
}

/// All placeholders of one command.
#[derive(Clone, Copy)]
pub(super) struct Scope<'a> {
    pub(super) own: &'a Placeholders,
    pub(super) nodes: &'a BTreeMap<NodeName, Placeholders>,
    pub(super) cluster: &'a ClusterValues,
    /// By name. `None` before they are laid out, when any of their placeholders is accepted.
    pub(super) systems: Option<&'a BTreeMap<String, OtherSystem>>,
}

impl Scope<'_> {
    pub(super) fn fill(&self, text: &str) -> Result<String, SystemError> {
        fill(text, |field| match (field.name.split_once('.'), field.name.as_str()) {
            (Some((prefix, name)), _) => match (self.node(prefix), self.systems) {
                (Some(node), _) => node.value(name, &field.argument),
                (None, Some(systems)) => systems.get(prefix)?.value(name, &field.argument),
                (None, None) => Some(String::new()),
            },
            (None, "peers") if field.argument.is_empty() => Some(self.cluster.peers.clone()),
            (None, "printed") => {
                let mut lines = self.cluster.printed.as_ref()?.lines().rev();
                let value = lines.find_map(|line| line.strip_prefix(&field.argument)?.strip_prefix('='))?;
                Some(value.trim().trim_matches('"').to_owned())
            }
            (None, name) => self.own.value(name, &field.argument),
        })
    }

    fn node(&self, name: &str) -> Option<&Placeholders> {
        self.nodes.get(name).or_else(|| match name {
            "leader" => self.nodes.get(&self.cluster.leader),
            "target" => self.nodes.get(self.cluster.target.as_ref()?),
            _ => None,
        })
    }
}

fn fill(text: &str, value: impl Fn(&Field) -> Option<String>) -> Result<String, SystemError> {
    let template = Template::parse(text).map_err(SystemError::other)?;
    template.fill(value).map_err(|field| {
        SystemError::Invalid(match field.name.as_str() {
            "printed" => format!("`add_member` printed no line `{}=...` for `{text}`", field.argument),
            _ => format!("unknown placeholder `{field}` in `{text}`"),
        })
    })
}
