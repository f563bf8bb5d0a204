//! The addresses of a system's nodes. They exist only inside its namespaces, so every run uses the same ones.

use std::{net::Ipv4Addr, ops::RangeInclusive};

/// Maximum nodes per system.
pub(super) const NODES_MAX: usize = 32;
/// Length of the subnet prefix.
pub(super) const PREFIX: u8 = 24;
pub(super) const BROADCAST: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 255);
/// The default gateway. It rejects all traffic, but many programs find their own address by the default route.
pub(super) const GATEWAY: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 1);
/// The last byte of the gateway's MAC address, and of the switch's own.
pub(super) const OUTSIDE: u8 = 0xff;

pub(super) type Mac = [u8; 6];

/// A node's position in its system, from 0.
pub(super) type NodeIndex = u8;

pub(super) const fn ip(node: NodeIndex) -> Ipv4Addr {
    Ipv4Addr::new(10, 77, 0, 11 + node)
}

/// Returns the address of a node's interface. The bridge delivers frames for it directly.
pub(super) const fn mac(node: NodeIndex) -> Mac {
    [0x02, 0xfd, 0, 0, 0, node]
}

/// Returns an address that the bridge does not know, so it passes frames for it to the switch.
pub(super) const fn diverted_mac(node: NodeIndex) -> Mac {
    [0x02, 0xfd, 0, 0, 1, node]
}

/// Returns the number of the routing table that leads to a node.
pub(super) const fn table(node: NodeIndex) -> u8 {
    100 + node
}

/// Returns a node's share of the ephemeral ports.
pub(super) const fn ephemeral_ports(node: NodeIndex, nodes: u8) -> RangeInclusive<u16> {
    let share = 32_000 / nodes as u16;
    let first = 32_768 + node as u16 * share;
    first..=first + share - 1
}
