//! The few rtnetlink(7) requests that build and rewire the network. Constants are from the kernel's uapi headers.

use std::{
    io::{self, Read as _},
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    ops::RangeInclusive,
    os::fd::RawFd,
    time::Duration,
};

use nix::libc::{
    AF_BRIDGE, AF_INET, AF_INET6, AF_NETLINK, IFA_ADDRESS, IFA_BROADCAST, IFA_F_NODAD, IFA_LOCAL, IFF_UP, IFLA_ADDRESS,
    IFLA_GSO_MAX_SEGS, IFLA_IFNAME, IFLA_INFO_DATA, IFLA_INFO_KIND, IFLA_LINKINFO, IFLA_MASTER, IFLA_MTU,
    IFLA_NET_NS_FD, IFLA_PROTINFO, IPPROTO_TCP, NDA_DST, NDA_LLADDR, NLM_F_ACK, NLM_F_CREATE, NLM_F_REPLACE,
    NLM_F_REQUEST, NTF_MASTER, NUD_NOARP, NUD_PERMANENT, RT_TABLE_LOCAL, RTA_DST, RTA_GATEWAY, RTA_METRICS,
    RTA_PREFSRC, RTM_DELRULE, RTM_NEWADDR, RTM_NEWLINK, RTM_NEWNEIGH, RTM_NEWROUTE, RTM_NEWRULE, RTM_SETLINK,
    RTN_UNICAST, RTPROT_BOOT,
};
use socket2::{Domain, Socket, Type};

use super::addresses::{BROADCAST, Mac, PREFIX};

const NLA_F_NESTED: u16 = 0x8000;
const VETH_INFO_PEER: u16 = 1;
const IFLA_BR_MCAST_SNOOPING: u16 = 23;
const IFLA_BRPORT_LEARNING: u16 = 8;
/// `IFLA_BRPORT_UNICAST_FLOOD`, `IFLA_BRPORT_MCAST_FLOOD` and `IFLA_BRPORT_BCAST_FLOOD`.
const IFLA_BRPORT_FLOODS: [u16; 3] = [9, 27, 30];
const RTAX_ADVMSS: u16 = 8;
const FR_ACT_TO_TBL: u8 = 1;
const FRA_DST: u16 = 1;
const FRA_IIFNAME: u16 = 3;
const FRA_PRIORITY: u16 = 6;
const FRA_FWMARK: u16 = 10;
const FRA_IP_PROTO: u16 = 22;
const FRA_SPORT_RANGE: u16 = 23;
const FRA_DPORT_RANGE: u16 = 24;
const HEADER: usize = 16;
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);

/// A network device. Its index is chosen on creation, which saves looking it up.
pub(super) struct Device {
    pub(super) index: u32,
    pub(super) name: String,
}

/// A condition of a routing rule.
pub(super) enum Selector {
    SourcePorts(RangeInclusive<u16>),
    DestinationPorts(RangeInclusive<u16>),
    /// The socket's `SO_MARK`.
    Mark(u32),
    Tcp,
}

/// A routing socket. It acts on the network namespace in which it was opened.
#[derive(Debug)]
pub(super) struct Netlink(pub(super) Socket);

impl Netlink {
    pub(super) fn open() -> io::Result<Self> {
        let socket = Socket::new(Domain::from(AF_NETLINK), Type::DGRAM, None)?;
        socket.set_read_timeout(Some(REPLY_TIMEOUT))?;
        Ok(Self(socket))
    }

    pub(super) fn add_bridge(&self, bridge: &Device) -> io::Result<()> {
        let kind = link_info("bridge", &attribute(IFLA_BR_MCAST_SNOOPING, &[0]));
        self.request(RTM_NEWLINK, NLM_F_CREATE, &[named(bridge, true), kind])
    }

    /// Adds a veth pair of a `port` on `bridge` and a `peer`, which starts down and may be in another `namespace`.
    pub(super) fn add_veth(
        &self,
        (bridge, port): (&Device, &Device),
        (peer, mac): (&Device, Mac),
        namespace: Option<RawFd>,
    ) -> io::Result<()> {
        let namespace = namespace.map(|it| attribute(IFLA_NET_NS_FD, &it.to_ne_bytes()));
        let mac = attribute(IFLA_ADDRESS, &mac);
        let peer = [named(peer, false), mac, namespace.unwrap_or_default()].concat();
        let kind = link_info("veth", &attribute(VETH_INFO_PEER, &peer));
        let master = attribute(IFLA_MASTER, &bridge.index.to_ne_bytes());
        self.request(RTM_NEWLINK, NLM_F_CREATE, &[named(port, true), master, kind])
    }

    pub(super) fn set_mtu(&self, device: u32, mtu: u32) -> io::Result<()> {
        let mtu = attribute(IFLA_MTU, &mtu.to_ne_bytes());
        self.request(RTM_SETLINK, 0, &[link(0, device, false), mtu])
    }

    /// Makes the kernel split TCP data into single segments before it leaves through `device`.
    pub(super) fn disable_segmentation_offload(&self, device: u32) -> io::Result<()> {
        let one = attribute(IFLA_GSO_MAX_SEGS, &1_u32.to_ne_bytes());
        self.request(RTM_SETLINK, 0, &[link(0, device, false), one])
    }

    pub(super) fn set_up(&self, device: u32) -> io::Result<()> {
        self.request(RTM_SETLINK, 0, &[link(0, device, true)])
    }

    /// Makes a bridge port receive the frames for `mac` and no others, not even broadcasts.
    pub(super) fn bind_port(&self, port: u32, mac: Mac) -> io::Result<()> {
        let flags = IFLA_BRPORT_FLOODS.into_iter().chain([IFLA_BRPORT_LEARNING]);
        let off: Vec<u8> = flags.flat_map(|flag| attribute(flag, &[0])).collect();
        let off = attribute(IFLA_PROTINFO | NLA_F_NESTED, &off);
        self.request(RTM_SETLINK, 0, &[link(AF_BRIDGE, port, false), off])?;
        let entry = [
            neighbour(AF_BRIDGE, port, NUD_NOARP, NTF_MASTER),
            attribute(NDA_LLADDR, &mac),
        ];
        self.request(RTM_NEWNEIGH, NLM_F_CREATE, &entry)
    }

    /// Adds an address in the nodes' subnet, or a single address if `in_subnet` is false.
    pub(super) fn add_address(&self, device: u32, ip: Ipv4Addr, in_subnet: bool) -> io::Result<()> {
        let header = [AF_INET as u8, if in_subnet { PREFIX } else { 32 }, 0, 0];
        let mut parts = vec![[header, device.to_ne_bytes()].concat()];
        parts.extend([IFA_LOCAL, IFA_ADDRESS].map(|kind| attribute(kind, &ip.octets())));
        parts.extend(in_subnet.then(|| attribute(IFA_BROADCAST, &BROADCAST.octets())));
        self.request(RTM_NEWADDR, NLM_F_CREATE | NLM_F_REPLACE, &parts)
    }

    /// Adds an address in a /64 network, usable at once.
    pub(super) fn add_ipv6_address(&self, device: u32, ip: Ipv6Addr) -> io::Result<()> {
        let header = [[AF_INET6 as u8, 64, IFA_F_NODAD as u8, 0], device.to_ne_bytes()].concat();
        self.request(
            RTM_NEWADDR,
            NLM_F_CREATE,
            &[header, attribute(IFA_ADDRESS, &ip.octets())],
        )
    }

    /// Sets a permanent neighbour entry, so that ARP retries never add to a recovery time.
    pub(super) fn set_neighbour(&self, device: u32, ip: IpAddr, mac: Mac) -> io::Result<()> {
        let (family, address) = match ip {
            IpAddr::V4(ip) => (AF_INET, attribute(NDA_DST, &ip.octets())),
            IpAddr::V6(ip) => (AF_INET6, attribute(NDA_DST, &ip.octets())),
        };
        let parts = [
            neighbour(family, device, NUD_PERMANENT, 0),
            address,
            attribute(NDA_LLADDR, &mac),
        ];
        self.request(RTM_NEWNEIGH, NLM_F_CREATE | NLM_F_REPLACE, &parts)
    }

    /// Adds a route to `network`, which is an address and a prefix length. TCP on it uses Ethernet's segment size.
    pub(super) fn add_route(
        &self,
        table: u8,
        network: (Ipv4Addr, u8),
        via: Ipv4Addr,
        source: Ipv4Addr,
    ) -> io::Result<()> {
        let parts = [
            vec![
                AF_INET as u8,
                network.1,
                0,
                0,
                table,
                RTPROT_BOOT,
                0,
                RTN_UNICAST,
                0,
                0,
                0,
                0,
            ],
            attribute(RTA_DST, &network.0.octets()),
            attribute(RTA_GATEWAY, &via.octets()),
            attribute(RTA_PREFSRC, &source.octets()),
            attribute(RTA_METRICS, &attribute(RTAX_ADVMSS, &1460_u32.to_ne_bytes())),
        ];
        self.request(RTM_NEWROUTE, NLM_F_CREATE, &parts)
    }

    /// Moves the lookup of local addresses behind the rules of [`Netlink::route_loopback`].
    pub(super) fn demote_local_table(&self) -> io::Result<()> {
        self.request(RTM_NEWRULE, NLM_F_CREATE, &[rule(0, RT_TABLE_LOCAL, 100)])?;
        self.request(RTM_DELRULE, 0, &[rule(0, RT_TABLE_LOCAL, 0)])
    }

    /// Routes outgoing packets for 127.0.0.1 by `table` if they match all `selectors`. The rule with the most selectors
    /// wins.
    pub(super) fn route_loopback(&self, table: u8, selectors: &[Selector]) -> io::Result<()> {
        let range = |kind, ports: &RangeInclusive<u16>| {
            attribute(kind, &[ports.start().to_ne_bytes(), ports.end().to_ne_bytes()].concat())
        };
        let mut parts = vec![
            rule(32, table, 10 - selectors.len() as u32),
            attribute(FRA_DST, &Ipv4Addr::LOCALHOST.octets()),
            attribute(FRA_IIFNAME, b"lo\0"),
        ];
        parts.extend(selectors.iter().map(|selector| match selector {
            Selector::SourcePorts(ports) => range(FRA_SPORT_RANGE, ports),
            Selector::DestinationPorts(ports) => range(FRA_DPORT_RANGE, ports),
            Selector::Mark(mark) => attribute(FRA_FWMARK, &mark.to_ne_bytes()),
            Selector::Tcp => attribute(FRA_IP_PROTO, &[IPPROTO_TCP as u8]),
        }));
        self.request(RTM_NEWRULE, NLM_F_CREATE, &parts)
    }

    /// Sends a request and waits for its acknowledgement.
    fn request(&self, kind: u16, flags: i32, parts: &[Vec<u8>]) -> io::Result<()> {
        let body = parts.concat();
        let length = (HEADER + body.len()) as u32;
        let flags = (flags | NLM_F_REQUEST | NLM_F_ACK) as u16;
        let header: [&[u8]; 4] = [
            &length.to_ne_bytes(),
            &kind.to_ne_bytes(),
            &flags.to_ne_bytes(),
            &[0; 8],
        ];
        self.0.send(&[header.concat(), body].concat())?;
        // The rest of the reply repeats the request, and is discarded.
        let mut reply = [0; HEADER + 4];
        (&self.0).read_exact(&mut reply)?;
        let [.., a, b, c, d] = reply;
        match i32::from_ne_bytes([a, b, c, d]) {
            0 => Ok(()),
            negated => Err(io::Error::from_raw_os_error(-negated)),
        }
    }
}

fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    let length = 4 + value.len();
    let mut bytes = [&(length as u16).to_ne_bytes()[..], &kind.to_ne_bytes(), value].concat();
    bytes.resize(length.next_multiple_of(4), 0);
    bytes
}

/// Returns a `struct ifinfomsg`.
fn link(family: i32, index: u32, up: bool) -> Vec<u8> {
    let up = if up { IFF_UP.to_ne_bytes() } else { [0; 4] };
    [[family as u8, 0, 0, 0], index.to_ne_bytes(), up, up].concat()
}

fn named(device: &Device, up: bool) -> Vec<u8> {
    let name = format!("{}\0", device.name);
    [link(0, device.index, up), attribute(IFLA_IFNAME, name.as_bytes())].concat()
}

fn link_info(kind: &str, data: &[u8]) -> Vec<u8> {
    let parts = [
        attribute(IFLA_INFO_KIND, kind.as_bytes()),
        attribute(IFLA_INFO_DATA, data),
    ];
    attribute(IFLA_LINKINFO, &parts.concat())
}

/// Returns a `struct ndmsg`.
fn neighbour(family: i32, device: u32, state: u16, flags: u8) -> Vec<u8> {
    let [a, b] = state.to_ne_bytes();
    [[family as u8, 0, 0, 0], device.to_ne_bytes(), [a, b, flags, 0]].concat()
}

/// Returns a `struct fib_rule_hdr` and the rule's priority.
fn rule(destination_bits: u8, table: u8, priority: u32) -> Vec<u8> {
    let header = [
        [AF_INET as u8, destination_bits, 0, 0],
        [table, 0, 0, FR_ACT_TO_TBL],
        [0; 4],
    ];
    [header.concat(), attribute(FRA_PRIORITY, &priority.to_ne_bytes())].concat()
}
