//! Reads and builds the Ethernet frames that pass the switch.

use std::net::{IpAddr, SocketAddrV4};

use etherparse::{
    Icmpv4Type, Icmpv6Type, IpHeaders, LaxNetSlice, LaxSlicedPacket, PacketBuilder, PacketBuilderStep, TcpSlice,
    TransportSlice,
    icmpv4::DestUnreachableHeader,
    icmpv6::{DestUnreachableCode, TYPE_NEIGHBOR_SOLICITATION},
};

use super::addresses::{HostIndex, OUTSIDE, PROBE_PORT, mac};

/// Size of the `virtio_net_hdr` before each frame.
const OFFLOAD_HEADER: usize = 10;
/// Offset of the IP header.
const IP: usize = OFFLOAD_HEADER + 14;
/// Size of the largest frame.
pub(super) const BYTES_MAX: usize = IP + (1 << 16);
/// The start of every UDP datagram that the harness sends as a probe.
pub(super) const PROBE: &[u8] = b"firedrill probe ";
pub(super) const DNS_PORT: u16 = 53;
const TTL: u8 = 64;

/// Where a frame is going.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Destination {
    Host(HostIndex),
    /// Every node: a broadcast, a multicast, or a client's reset whose node is unknown.
    All,
    /// An address outside the system.
    Outside,
}

/// Who caused a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    /// The system under test.
    Target,
    /// The harness.
    Probe,
    /// A kernel: ICMP, which also answers late probes, or a reset that goes to every node.
    Kernel,
}

/// A received frame.
pub(super) struct Frame<'a> {
    pub(super) bytes: &'a [u8],
    pub(super) from: HostIndex,
    pub(super) to: Destination,
    source: IpAddr,
    destination: IpAddr,
    transport: Option<TransportSlice<'a>>,
}

impl<'a> Frame<'a> {
    /// Returns `None` unless `bytes` is an IP frame. ARP and neighbour discovery are dropped, because an address that
    /// they resolved would be reached around the switch.
    pub(super) fn parse(bytes: &'a [u8]) -> Option<Self> {
        let ethernet = bytes.get(OFFLOAD_HEADER..)?;
        let packet = LaxSlicedPacket::from_ethernet(ethernet).ok()?;
        let (source, destination): (IpAddr, IpAddr) = match (&packet.net, &packet.transport) {
            (_, Some(TransportSlice::Icmpv6(it))) if it.type_u8() == TYPE_NEIGHBOR_SOLICITATION => return None,
            (Some(LaxNetSlice::Ipv4(ip)), _) => {
                (ip.header().source_addr().into(), ip.header().destination_addr().into())
            }
            (Some(LaxNetSlice::Ipv6(ip)), _) => {
                (ip.header().source_addr().into(), ip.header().destination_addr().into())
            }
            _ => return None,
        };
        let is_reset = matches!(&packet.transport, Some(TransportSlice::Tcp(tcp)) if tcp.rst());
        let to = match (ethernet[0] & 1, ethernet[5]) {
            (1, _) => Destination::All,
            (_, OUTSIDE) if is_reset && destination.is_loopback() => Destination::All,
            (_, OUTSIDE) => Destination::Outside,
            (_, host) => Destination::Host(host),
        };
        Some(Self {
            bytes,
            from: ethernet[11],
            to,
            source,
            destination,
            transport: packet.transport,
        })
    }

    /// Returns the size of the IP packet.
    pub(super) const fn len(&self) -> usize {
        self.bytes.len() - IP
    }

    pub(super) fn origin(&self) -> Origin {
        match &self.transport {
            Some(TransportSlice::Udp(udp)) if udp.payload().starts_with(PROBE) => Origin::Probe,
            Some(TransportSlice::Tcp(tcp)) if [tcp.source_port(), tcp.destination_port()].contains(&PROBE_PORT) => {
                Origin::Probe
            }
            Some(TransportSlice::Tcp(_)) if self.to == Destination::All => Origin::Kernel,
            Some(TransportSlice::Icmpv4(_) | TransportSlice::Icmpv6(_)) => Origin::Kernel,
            _ => Origin::Target,
        }
    }

    pub(super) const fn tcp(&self) -> Option<&TcpSlice<'a>> {
        match &self.transport {
            Some(TransportSlice::Tcp(tcp)) => Some(tcp),
            _ => None,
        }
    }

    /// Returns the destination if this is a TCP segment or a DNS query.
    pub(super) fn service(&self) -> Option<SocketAddrV4> {
        let port = match self.transport.as_ref()? {
            TransportSlice::Tcp(tcp) => tcp.destination_port(),
            TransportSlice::Udp(udp) if udp.destination_port() == DNS_PORT => DNS_PORT,
            _ => return None,
        };
        let IpAddr::V4(ip) = self.destination else { return None };
        Some(SocketAddrV4::new(ip, port))
    }

    /// Returns a copy that the bridge delivers to `node`.
    pub(super) fn addressed_to(&self, node: HostIndex) -> Vec<u8> {
        let mut copy = self.bytes.to_vec();
        // The switch's own source address keeps the bridge from learning the sender on the wrong port.
        copy[OFFLOAD_HEADER..][..12].copy_from_slice(&[mac(node), mac(OUTSIDE)].concat());
        copy
    }

    /// Returns the reply of a rejecting firewall: a reset for TCP, and "port unreachable" for UDP.
    pub(super) fn rejection(&self) -> Option<Vec<u8>> {
        match self.transport.as_ref().filter(|_| self.to != Destination::All)? {
            TransportSlice::Tcp(tcp) if !tcp.rst() => self.reset(tcp, None),
            TransportSlice::Udp(_) if self.origin() == Origin::Target => {
                // The sender finds its socket by the quoted IP and UDP headers.
                let quoted = &self.bytes[IP..][..self.len().min(68)];
                let (reply, mut frame) = (
                    packet(self.from, self.destination, self.source)?,
                    vec![0; OFFLOAD_HEADER],
                );
                let written = match self.source {
                    IpAddr::V4(_) => reply
                        .icmpv4(Icmpv4Type::DestinationUnreachable(DestUnreachableHeader::Port))
                        .write_to_vec(&mut frame, quoted),
                    IpAddr::V6(_) => reply
                        .icmpv6(Icmpv6Type::DestinationUnreachable(DestUnreachableCode::Port))
                        .write_to_vec(&mut frame, quoted),
                };
                written.ok().map(|()| frame)
            }
            _ => None,
        }
    }

    /// If this is a TCP segment with data, returns a reset for its sender and one for its `receiver`.
    pub(super) fn resets(&self, receiver: HostIndex) -> Option<[Vec<u8>; 2]> {
        match &self.transport {
            Some(TransportSlice::Tcp(tcp)) if !tcp.payload().is_empty() => {
                Some([self.reset(tcp, None)?, self.reset(tcp, Some(receiver))?])
            }
            _ => None,
        }
    }

    /// Builds a reset for the `receiver` of `tcp`, or else for its sender. See RFC 9293, section 3.5.2.
    fn reset(&self, tcp: &TcpSlice<'_>, receiver: Option<HostIndex>) -> Option<Vec<u8>> {
        let sender = (self.source, tcp.source_port());
        let other = (self.destination, tcp.destination_port());
        let (from, to, sequence) = match receiver {
            Some(_) => (sender, other, tcp.sequence_number()),
            None => (other, sender, if tcp.ack() { tcp.acknowledgment_number() } else { 0 }),
        };
        let mut reset = packet(receiver.unwrap_or(self.from), from.0, to.0)?
            .tcp(from.1, to.1, sequence, 0)
            .rst();
        if !tcp.ack() {
            let length = tcp.payload().len() as u32 + u32::from(tcp.syn());
            reset = reset.ack(tcp.sequence_number().wrapping_add(length));
        }
        let mut frame = vec![0; OFFLOAD_HEADER];
        reset.write_to_vec(&mut frame, &[]).ok().map(|()| frame)
    }
}

/// Starts a packet from the switch to `host`.
fn packet(host: HostIndex, from: IpAddr, to: IpAddr) -> Option<PacketBuilderStep<IpHeaders>> {
    let ethernet = PacketBuilder::ethernet2(mac(OUTSIDE), mac(host));
    match (from, to) {
        (IpAddr::V4(from), IpAddr::V4(to)) => Some(ethernet.ipv4(from.octets(), to.octets(), TTL)),
        (IpAddr::V6(from), IpAddr::V6(to)) => Some(ethernet.ipv6(from.octets(), to.octets(), TTL)),
        _ => None,
    }
}
