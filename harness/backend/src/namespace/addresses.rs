//! The addresses of a system's hosts. They exist only inside its namespaces, so every run uses the same ones.

use std::{
    net::{Ipv4Addr, Ipv6Addr},
    ops::RangeInclusive,
};

/// Maximum nodes and groups of clients on one network. Each has a routing [`table`], and the kernel reserves those from 253.
pub(super) const HOSTS_MAX: usize = 152;
/// Length of the subnet prefix.
pub(super) const PREFIX: u8 = 24;
pub(super) const BROADCAST: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 255);
/// The default gateway. It rejects all traffic, but many programs find their own address by the default route.
pub(super) const GATEWAY: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 1);
/// The last byte of the gateway's MAC address, and of the switch's own.
pub(super) const OUTSIDE: u8 = 0xff;

pub(super) type Mac = [u8; 6];

/// A host's position on the network, from 0. The nodes come first, and then the groups of clients.
pub(crate) type HostIndex = u8;
/// A sender and a receiver.
pub(super) type Pair = (HostIndex, HostIndex);

pub(crate) const fn ip(host: HostIndex) -> Ipv4Addr {
    Ipv4Addr::new(10, 77, 0, 11 + host)
}

/// Returns a host's unique local and link-local addresses. Both end in the decimal digits of its number, from 1.
pub(crate) fn ipv6(host: HostIndex) -> [Ipv6Addr; 2] {
    let number = u16::from(host) + 1;
    let digits = number / 100 * 256 + number / 10 % 10 * 16 + number % 10;
    [0xfd77, 0xfe80].map(|prefix| Ipv6Addr::new(prefix, 0, 0, 0, 0, 0, 0, digits))
}

/// Returns the address of a host's interface. The bridge delivers frames for it directly.
pub(super) const fn mac(host: HostIndex) -> Mac {
    [0x02, 0xfd, 0, 0, 0, host]
}

/// Returns an address that the bridge does not know, so it passes frames for it to the switch.
pub(super) const fn diverted_mac(host: HostIndex) -> Mac {
    [0x02, 0xfd, 0, 0, 1, host]
}

/// Returns the number of the routing table that leads to a host.
pub(super) const fn table(host: HostIndex) -> u8 {
    100 + host
}

/// The routing table that leads from a group of clients to the switch.
pub(super) const SWITCH_TABLE: u8 = 99;
/// The port to which the harness opens probe connections. It is in no range of ephemeral ports.
pub(super) const PROBE_PORT: u16 = u16::MAX;

/// Returns the ephemeral ports of a group of clients. They lie below those of the nodes, so that a node can tell from
/// the port where a reply to 127.0.0.1 must go.
pub(super) const fn client_ports(group: u8, groups: u8) -> RangeInclusive<u16> {
    let share = (32_768 - 1024) / groups as u16;
    let first = 1024 + group as u16 * share;
    first..=first + share - 1
}

/// Returns a node's share of the ephemeral ports.
pub(super) const fn ephemeral_ports(node: HostIndex, nodes: u8) -> RangeInclusive<u16> {
    let share = 32_000 / nodes as u16;
    let first = 32_768 + node as u16 * share;
    first..=first + share - 1
}
