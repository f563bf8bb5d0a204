//! A name server for nodes in namespaces, and its faults.
//!
//! It resolves the name of each system to one of its nodes. If a run has DNS faults, it also replaces the nodes' entries in
//! /etc/hosts.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::Ipv4Addr,
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use firedrill_core::base::{RunClock, lock};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use simple_dns::{CLASS, Packet, PacketFlag, QTYPE, RCODE, ResourceRecord, TYPE, rdata::RData};
use tokio::net::UdpSocket;

use crate::{
    Endpoint, Plane,
    namespace::{
        HAS_IPV6,
        addresses::{ip, ipv6},
        names,
    },
    shared::system_of,
};

/// Where it listens on each host.
pub(crate) const ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 53);
/// An address at which no node is (RFC 5737). The gateway refuses connections to it.
const FORMER_ADDRESS: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);
const TTL_SECONDS: u32 = 1;
/// How long the harness's own clients wait for an answer, as glibc does for each attempt.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

/// A wrong answer to the lookup of a node's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum DnsAnswer {
    /// No answer, so that the lookup times out.
    None,
    /// An address at which the node is not, and which refuses connections.
    Stale,
    /// The name does not exist (NXDOMAIN).
    Withdrawn,
    /// The name exists, but has no address.
    Empty,
}

/// Wrong answers for some names.
#[derive(Clone, Debug)]
pub struct DnsFault {
    /// The nodes' names.
    pub names: Vec<String>,
    /// What a lookup gets.
    pub answer: DnsAnswer,
    /// Whether it applies to the lookups of nodes, of clients or of both.
    pub plane: Plane,
    /// If set, the nodes of the systems that start after this one count as its clients.
    pub system: Option<String>,
}

/// The number of wrong answers that each host got.
pub type DnsHits = BTreeMap<String, u64>;

/// The node that the name of a system leads to.
#[derive(Debug)]
struct SystemName {
    node: String,
    /// If a fault has moved the name, the hosts that have looked it up since.
    askers: Option<BTreeSet<String>>,
}

/// The name server of one network.
#[derive(Debug, Default)]
pub struct NameServer {
    is_enabled: AtomicBool,
    /// In the order of their addresses.
    nodes: OnceLock<Vec<String>>,
    systems: Mutex<BTreeMap<String, SystemName>>,
    faults: Mutex<BTreeMap<String, (DnsFault, DnsHits)>>,
}

impl NameServer {
    /// Makes the nodes use it for all names. Call this before the network is prepared.
    pub fn enable(&self) {
        self.is_enabled.store(true, Ordering::Relaxed);
    }

    /// Returns whether the nodes use it for all names.
    pub fn is_enabled(&self) -> bool {
        self.is_enabled.load(Ordering::Relaxed)
    }

    pub(crate) fn set_nodes(&self, nodes: &[String]) {
        self.nodes.get_or_init(|| nodes.to_vec());
    }

    /// Makes the name of `system` lead to `node`.
    pub fn point(&self, system: &str, node: &str) {
        let (node, askers) = (node.to_owned(), None);
        lock(&self.systems).insert(system.to_owned(), SystemName { node, askers });
    }

    /// Moves the name of `system` to `node` as a fault. Returns the node that it led to, or `None` if there is no such name.
    pub fn move_name(&self, system: &str, node: &str) -> Option<String> {
        let mut systems = lock(&self.systems);
        let name = systems.get_mut(system)?;
        if name.node != node {
            name.askers = Some(BTreeSet::new());
        }
        Some(std::mem::replace(&mut name.node, node.to_owned()))
    }

    /// Returns the hosts that have looked up the name of `system` since it was moved, or `None` if it was never moved.
    pub fn askers_since_move(&self, system: &str) -> Option<BTreeSet<String>> {
        lock(&self.systems).get(system)?.askers.clone()
    }

    fn nodes(&self) -> &[String] {
        self.nodes.get().map_or(&[], Vec::as_slice)
    }

    /// Returns the index of the node that the host `asker` means by `name`.
    fn resolve(&self, asker: &str, name: &str) -> Option<u8> {
        names::find(self.nodes(), asker, name).or_else(|| {
            let mut systems = lock(&self.systems);
            let system = systems.get_mut(name)?;
            system.askers.as_mut().map(|it| it.insert(asker.to_owned()));
            names::find(self.nodes(), asker, &system.node)
        })
    }

    /// Returns the plane on which `fault` meets the lookups of `node`, or else those of a client.
    fn plane_of(&self, node: Option<&str>, fault: &DnsFault) -> Plane {
        let Some(node) = node else { return Plane::Client };
        let place = |system| self.nodes().iter().position(|it| system_of(it) == system);
        match fault.system.is_some() && place(system_of(node)) > place(fault.system.as_deref()) {
            true => Plane::Client,
            false => Plane::Peer,
        }
    }

    /// Applies `fault` to all later lookups.
    pub fn add(&self, id: &str, fault: DnsFault) {
        lock(&self.faults).insert(id.to_owned(), (fault, DnsHits::new()));
    }

    /// Ends fault `id`.
    pub fn remove(&self, id: &str) -> DnsHits {
        lock(&self.faults).remove(id).map(|it| it.1).unwrap_or_default()
    }

    /// Counts and returns the wrong answer, if any, that a node or else a client gets for `name`.
    fn wrong_answer(&self, node: Option<&str>, name: &str) -> Option<DnsAnswer> {
        // A node's lookup of itself would count as a hit without affecting any peer.
        if node == Some(name) {
            return None;
        }
        let mut faults = lock(&self.faults);
        let (fault, hits) = faults
            .values_mut()
            .find(|(it, _)| it.plane.covers(self.plane_of(node, it)) && it.names.iter().any(|it| it == name))?;
        *hits.entry(node.unwrap_or("clients").to_owned()).or_default() += 1;
        Some(fault.answer)
    }

    /// Stands for the lookup before each connection of a client that the harness has given an address.
    pub(crate) async fn look_up(&self, name: &str, clock: RunClock) -> io::Result<()> {
        let Some(answer) = self.wrong_answer(None, name) else {
            return Ok(());
        };
        if answer == DnsAnswer::None {
            clock.sleep(LOOKUP_TIMEOUT).await;
        }
        Err(io::ErrorKind::ConnectionRefused.into())
    }

    /// Answers the queries of one host.
    pub(crate) async fn serve(self: Arc<Self>, socket: UdpSocket, asker: Endpoint) {
        let mut query = [0; 1500];
        while let Ok((length, from)) = socket.recv_from(&mut query).await {
            if let Some(answer) = self.answer(&query[..length], &asker) {
                let _ = socket.send_to(&answer, from).await;
            }
        }
    }

    fn answer(&self, query: &[u8], asker: &Endpoint) -> Option<Vec<u8>> {
        let mut query = Packet::parse(query).ok()?;
        let (question, mut reply) = (query.questions.pop()?, Packet::new_reply(query.id()));
        let name = question.qname.to_string().to_ascii_lowercase();
        let (host, node) = match asker {
            Endpoint::Node(name) => (name, Some(name.as_str())),
            Endpoint::Clients(group) => (group, None),
        };
        let found = self.resolve(host, &name);
        let wrong = found.and_then(|index| self.wrong_answer(node, &self.nodes()[usize::from(index)]));
        let asks = |kind| question.qtype == QTYPE::TYPE(kind);
        let (code, record) = match (wrong, found) {
            (Some(DnsAnswer::None), _) => return None,
            (Some(DnsAnswer::Withdrawn), _) | (_, None) => (RCODE::NameError, None),
            (Some(DnsAnswer::Stale), _) if asks(TYPE::A) => (RCODE::NoError, Some(RData::A(FORMER_ADDRESS.into()))),
            (None, Some(index)) if asks(TYPE::A) => (RCODE::NoError, Some(RData::A(ip(index).into()))),
            (None, Some(index)) if asks(TYPE::AAAA) && *HAS_IPV6 => {
                (RCODE::NoError, Some(RData::AAAA(ipv6(index)[0].into())))
            }
            _ => (RCODE::NoError, None),
        };
        *reply.rcode_mut() = code;
        reply.set_flags(
            PacketFlag::AUTHORITATIVE_ANSWER | PacketFlag::RECURSION_DESIRED | PacketFlag::RECURSION_AVAILABLE,
        );
        let record = record.map(|it| ResourceRecord::new(question.qname.clone(), CLASS::IN, TTL_SECONDS, it));
        reply.answers.extend(record);
        reply.questions.push(question);
        reply.build_bytes_vec().ok()
    }
}
