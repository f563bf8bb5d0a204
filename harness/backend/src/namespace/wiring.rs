//! Creates the bridge, the hosts' interfaces and their routes. Runs in the holder.
//!
//! Many programs listen on, advertise or trust only 127.0.0.1. They still reach each other, because routing rules send
//! loopback packets for another node's reserved ports to that node. Replies find their way back because each node has
//! its own ephemeral ports. No address is translated, and faults act on these packets like on any others. Clients
//! reach nodes in the same way.

use std::{
    fs::{self, File},
    io,
    net::{IpAddr, Ipv4Addr},
    ops::RangeInclusive,
    os::fd::AsRawFd as _,
    sync::LazyLock,
};

use nix::{
    libc,
    sched::{CloneFlags, setns, unshare},
};
use socket2::{Domain, SockAddr, SockAddrStorage, SockFilter, Socket, Type};

use super::{
    addresses::{self, GATEWAY, HostIndex, Mac, OUTSIDE, SWITCH_TABLE, diverted_mac, ip, ipv6, mac},
    handshakes,
    netlink::{Device, Netlink},
};
use crate::{IsolationSpec, helper::Context as _, shared::system_of};

/// Index of a host's interface.
pub(super) const ETH0: u32 = 100;
const LOOPBACK: u32 = 1;
/// Index of the switch's interface, beside the bridge.
const SWITCH: u32 = 102;
/// Index of the bridge port that leads to the switch.
const TO_SWITCH: u32 = 101;
/// The MTU with a shared loopback. Fragments have no ports to be routed by, so there must be none.
const LOOPBACK_MTU: u32 = 65_535;
/// Requested receive buffer of the switch. Without root, the kernel caps it at `net.core.rmem_max`.
const SWITCH_BUFFER_BYTES: i32 = 32 << 20;
/// From linux/if_packet.h.
const PACKET_STATISTICS: i32 = 6;
const PACKET_VNET_HDR: i32 = 15;
const PACKET_IGNORE_OUTGOING: i32 = 23;
const ALL_INTERFACES: u32 = 0;

pub(crate) static HAS_IPV6: LazyLock<bool> = LazyLock::new(|| fs::exists("/proc/sys/net/ipv6").unwrap_or(false));

fn device(index: u32, name: impl Into<String>) -> Device {
    let name = name.into();
    Device { index, name }
}

/// Builds the network. The caller must be in the new, empty namespace that will hold the bridge. Returns the switch's
/// packet socket, followed by one for handshakes if there are several systems, and each host's network namespace.
pub(super) fn build(spec: &IsolationSpec) -> io::Result<(Vec<Socket>, Vec<File>)> {
    disable_ipv6();
    let (hub, hub_namespace) = (Netlink::open()?, File::open("/proc/self/ns/net")?);
    // Docker loads the module that passes bridged frames through the firewall, which only costs time here.
    let _ = fs::write("/proc/sys/net/bridge/bridge-nf-call-iptables", "0");
    let bridge = device(100, "bridge");
    hub.add_bridge(&bridge).to("create a bridge")?;
    let switch = (&device(SWITCH, "switch"), mac(OUTSIDE));
    hub.add_veth((&bridge, &device(TO_SWITCH, "to-switch")), switch, None)
        .to("create a veth pair")?;
    hub.set_up(SWITCH)?;
    hub.disable_segmentation_offload(TO_SWITCH)?;
    hub.set_mtu(SWITCH, LOOPBACK_MTU)?;
    hub.set_mtu(TO_SWITCH, LOOPBACK_MTU)?;
    let mut sockets = vec![packet_socket(SWITCH, None).to("open a packet socket")?];
    if spec.nodes.iter().any(|it| system_of(it).is_some()) {
        let filter = handshakes::filter(spec.nodes.len() as u32);
        sockets.push(packet_socket(ALL_INTERFACES, Some(&filter)).to("watch the bridge")?);
    }

    let mut namespaces = Vec::new();
    for host in (0..).take(spec.nodes.len() + spec.clients.len()) {
        unshare(CloneFlags::CLONE_NEWNET).to("create a network namespace")?;
        let namespace = File::open("/proc/self/ns/net")?;
        disable_ipv6();
        let port = device(110 + u32::from(host), format!("to-host{host}"));
        let interface = (&device(ETH0, "eth0"), mac(host));
        hub.add_veth((&bridge, &port), interface, Some(namespace.as_raw_fd()))?;
        hub.set_mtu(port.index, LOOPBACK_MTU)?;
        hub.bind_port(port.index, mac(host)).to("configure a bridge port")?;
        configure(host, spec).to("configure a host's addresses and routes")?;
        namespaces.push(namespace);
    }
    // A namespace lives only while something refers to it.
    setns(&hub_namespace, CloneFlags::CLONE_NEWNET)?;
    std::mem::forget(hub_namespace);
    Ok((sockets, namespaces))
}

/// Configures the current network namespace for `host`.
fn configure(host: HostIndex, spec: &IsolationSpec) -> io::Result<()> {
    let (netlink, nodes, groups) = (Netlink::open()?, spec.nodes.len() as u8, spec.clients.len() as u8);
    let loopback = Ipv4Addr::LOCALHOST;
    netlink.set_up(LOOPBACK)?;
    netlink.set_up(ETH0)?;
    netlink.add_address(ETH0, ip(host), true)?;
    netlink.set_neighbour(ETH0, GATEWAY.into(), diverted_mac(OUTSIDE))?;
    netlink.add_route(libc::RT_TABLE_MAIN, (Ipv4Addr::UNSPECIFIED, 0), GATEWAY, ip(host))?;
    for service in &spec.egress {
        if let IpAddr::V4(ip) = service.address.ip()
            && !ip.is_loopback()
        {
            netlink.add_address(LOOPBACK, ip, false)?;
        }
    }
    sysctl("ip_unprivileged_port_start", "0")?;
    for (name, value) in [("route_localnet", "1"), ("accept_local", "1"), ("rp_filter", "0")] {
        sysctl(&format!("conf/all/{name}"), value)?;
        sysctl(&format!("conf/eth0/{name}"), value)?;
    }
    let set_ports = |it: RangeInclusive<u16>| sysctl("ip_local_port_range", &format!("{} {}", it.start(), it.end()));
    if let Some(group) = host.checked_sub(nodes) {
        set_ports(addresses::client_ports(group, groups))?;
        // Otherwise a client that connects for each request runs out of ports.
        sysctl("tcp_tw_reuse", "1")?;
        netlink.add_route(SWITCH_TABLE, (loopback, 32), GATEWAY, loopback)?;
    } else if spec.shared_loopback {
        set_ports(addresses::ephemeral_ports(host, nodes))?;
    }
    if spec.shared_loopback {
        netlink.set_mtu(ETH0, LOOPBACK_MTU)?;
    }
    if *HAS_IPV6 {
        // No generated addresses, since the neighbour tables would lack them.
        for (name, value) in [
            ("addr_gen_mode", "1"),
            ("accept_ra", "0"),
            ("accept_dad", "0"),
            ("disable_ipv6", "0"),
        ] {
            fs::write(format!("/proc/sys/net/ipv6/conf/eth0/{name}"), value).to(&format!("set IPv6's {name}"))?;
        }
        ipv6(host)
            .into_iter()
            .try_for_each(|it| netlink.add_ipv6_address(ETH0, it))?;
    }
    for peer in (0..nodes + groups).filter(|peer| *peer != host) {
        set_next_hop(&netlink, peer, mac(peer))?;
        netlink.add_route(addresses::table(peer), (loopback, 32), ip(peer), loopback)?;
        // Keeps TCP segments to the peer's own address small too.
        netlink.add_route(libc::RT_TABLE_MAIN, (ip(peer), 32), ip(peer), ip(host))?;
    }
    netlink.demote_local_table()
}

/// Sends the packets for all addresses of `peer` to `next_hop`.
pub(super) fn set_next_hop(netlink: &Netlink, peer: HostIndex, next_hop: Mac) -> io::Result<()> {
    let others = ipv6(peer).into_iter().filter(|_| *HAS_IPV6).map(IpAddr::V6);
    others
        .chain([ip(peer).into()])
        .try_for_each(|it| netlink.set_neighbour(ETH0, it, next_hop))
}

fn sysctl(name: &str, value: &str) -> io::Result<()> {
    fs::write(format!("/proc/sys/net/ipv4/{name}"), value).to(&format!("set net.ipv4.{name}"))
}

/// Disables IPv6 on new interfaces, so that generated addresses offer no path around the switch.
fn disable_ipv6() {
    // The file is missing if the kernel has no IPv6.
    let _ = fs::write("/proc/sys/net/ipv6/conf/default/disable_ipv6", "1");
}

/// Returns how many frames a packet socket had no room for since the last call.
pub(super) fn take_overflows(socket: &Socket) -> u32 {
    let (mut received_and_dropped, mut length) = ([0_u32; 2], 8);
    let (socket, value) = (socket.as_raw_fd(), received_and_dropped.as_mut_ptr().cast());
    // SAFETY: the pointers describe the two local variables, and the array has the layout of `tpacket_stats`.
    unsafe { libc::getsockopt(socket, libc::SOL_PACKET, PACKET_STATISTICS, value, &raw mut length) };
    received_and_dropped[1]
}

/// Opens a socket that sends and receives the frames of an interface. With a `filter`, it receives only the matching frames that
/// come in.
fn packet_socket(interface: u32, filter: Option<&[SockFilter]>) -> io::Result<Socket> {
    let socket = Socket::new(Domain::PACKET, Type::from(libc::SOCK_RAW), None)?;
    let set = |level, option, value: i32| {
        // SAFETY: the pointer and length describe `value`, which outlives the call.
        let result = unsafe { libc::setsockopt(socket.as_raw_fd(), level, option, (&raw const value).cast(), 4) };
        nix::errno::Errno::result(result)
    };
    // veth leaves checksums to the receiver. This header carries that state through the switch.
    set(libc::SOL_PACKET, PACKET_VNET_HDR, 1)?;
    set(libc::SOL_SOCKET, libc::SO_RCVBUFFORCE, SWITCH_BUFFER_BYTES)
        .or_else(|_| set(libc::SOL_SOCKET, libc::SO_RCVBUF, SWITCH_BUFFER_BYTES))?;
    if let Some(filter) = filter {
        socket.attach_filter(filter)?;
        // This only saves time. A kernel before 4.20 lacks it, and then each handshake is counted twice.
        let _ = set(libc::SOL_PACKET, PACKET_IGNORE_OUTGOING, 1);
    }
    let mut storage = SockAddrStorage::zeroed();
    // SAFETY: the storage is large enough for any address, and holds a `sockaddr_ll` of the given length afterwards.
    let address = unsafe {
        let link = storage.view_as::<libc::sockaddr_ll>();
        link.sll_family = libc::AF_PACKET as u16;
        link.sll_protocol = (libc::ETH_P_ALL as u16).to_be();
        link.sll_ifindex = interface.cast_signed();
        SockAddr::new(storage, size_of::<libc::sockaddr_ll>() as libc::socklen_t)
    };
    socket.bind(&address)?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}
