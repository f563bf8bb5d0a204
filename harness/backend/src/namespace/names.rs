//! The host names of nodes, and the files of /etc through which a host resolves them.
//!
//! Among several systems, `n1.db` means the same node to everyone. The short name `n1` means the node of the asking host's own
//! system or, if that has none, the node of the first system that has one.

use std::{fmt::Write as _, fs};

use firedrill_core::target::split_qualified;

use super::{
    addresses::{HostIndex, ip, ipv6},
    wiring::HAS_IPV6,
};
use crate::{IsolationSpec, dns, shared::system_of};

/// The files of /etc that a host can have its own copy of.
pub(super) const RESOLVER_FILES: [&str; 4] = ["hosts", "resolv.conf", "nsswitch.conf", "gai.conf"];
/// An environment variable that makes glibc return only the first matching line of /etc/hosts, which has the IPv4 address
/// unless a program asks for IPv6. A client would otherwise wait for both addresses of a node that is cut off.
pub(crate) const ONE_ADDRESS_PER_NAME: (&str, &str) = ("RESOLV_MULTI", "off");

/// Which names the name server resolves instead of /etc/hosts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) enum Served {
    /// There is no name server.
    Nothing,
    /// The names of systems, such as `db`.
    Systems,
    /// The names of nodes too, so that faults can act on them.
    Everything,
}

fn short(name: &str) -> &str {
    split_qualified(name).map_or(name, |(node, _)| node)
}

/// Returns the one of `nodes` that the host `asker` means by `name`.
pub(crate) fn find(nodes: &[String], asker: &str, name: &str) -> Option<HostIndex> {
    let matching = (0..).zip(nodes).filter(|(_, it)| *it == name || short(it) == name);
    let best = matching.min_by_key(|(_, it)| system_of(it) != system_of(asker));
    best.map(|(index, _)| index)
}

/// Returns the name and content of each file that is replaced in the /etc of `host`, a node or a group of clients.
pub(super) fn resolver_files(spec: &IsolationSpec, host: &str, served: Served) -> Vec<(&'static str, String)> {
    let mut hosts = String::new();
    for (index, node) in (0..).zip(&spec.nodes) {
        if served == Served::Everything && node != host {
            continue;
        }
        let has_short_name = short(node) != node && find(&spec.nodes, host, short(node)) == Some(index);
        let names = match has_short_name {
            true => format!("{} {node}", short(node)),
            false => node.clone(),
        };
        let _infallible = writeln!(hosts, "{} {names}", ip(index));
        if *HAS_IPV6 {
            let _infallible = writeln!(hosts, "{} {names}", ipv6(index)[0]);
        }
    }
    for service in spec.egress.iter().filter(|it| it.host != it.address.ip().to_string()) {
        let _infallible = writeln!(hosts, "{} {}", service.address.ip(), service.host);
    }
    let [hosts_file, resolver, name_switch, address_order] = RESOLVER_FILES;
    let of_host = |name: &str| fs::read_to_string(format!("/etc/{name}")).ok();
    let mut files = vec![(hosts_file, hosts + &of_host(hosts_file).unwrap_or_default())];
    if served != Served::Nothing {
        // Only a file that the host has can be replaced.
        files.extend(of_host(resolver).map(|_| (resolver, format!("nameserver {}\n", dns::ADDRESS))));
        // The host may send lookups to a daemon instead.
        files.extend(of_host(name_switch).map(|it| (name_switch, it.replace("hosts:", "hosts: files dns\n#"))));
        // Many servers listen only on IPv4, so that address comes first.
        files.extend(of_host(address_order).map(|_| (address_order, "precedence ::ffff:0:0/96 100\n".to_owned())));
    }
    files
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_name_means_a_node_of_the_askers_own_system_first() {
        let nodes = ["n1.db", "n2.db", "n1.app"].map(str::to_owned);
        for (asker, name, expected) in [
            ("n1.app", "n1", Some(2)),
            ("n2.db", "n1", Some(0)),
            ("all@app", "n1", Some(2)),
            ("n1.app", "n2", Some(1)),
            ("n1.app", "n1.db", Some(0)),
            ("n1.app", "n2.app", None),
        ] {
            assert_eq!(find(&nodes, asker, name), expected, "{name} from {asker}");
        }
    }
}
