//! A name server for nodes in namespaces, and its faults. It replaces the nodes' entries in /etc/hosts.

use std::{
    collections::BTreeMap,
    io,
    net::Ipv4Addr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use firedrill_core::base::{RunClock, lock};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use simple_dns::{CLASS, Packet, PacketFlag, QTYPE, RCODE, ResourceRecord, TYPE, rdata::RData};
use tokio::net::UdpSocket;

use crate::Plane;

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
}

/// The number of wrong answers that each host got.
pub type DnsHits = BTreeMap<String, u64>;

/// The name server of one system.
#[derive(Debug, Default)]
pub struct NameServer {
    is_enabled: AtomicBool,
    faults: Mutex<BTreeMap<String, (DnsFault, DnsHits)>>,
}

impl NameServer {
    /// Makes the nodes use it. Call this before the network is prepared.
    pub fn enable(&self) {
        self.is_enabled.store(true, Ordering::Relaxed);
    }

    /// Returns whether the nodes use it.
    pub fn is_enabled(&self) -> bool {
        self.is_enabled.load(Ordering::Relaxed)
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
        let (mut faults, plane) = (lock(&self.faults), node.map_or(Plane::Client, |_| Plane::Peer));
        let (fault, hits) = faults
            .values_mut()
            .find(|(it, _)| it.plane.covers(plane) && it.names.iter().any(|it| it == name))?;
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

    /// Answers the queries of one `node`, or else of a group of clients.
    pub(crate) async fn serve(
        self: Arc<Self>,
        socket: UdpSocket,
        node: Option<String>,
        zone: BTreeMap<String, Ipv4Addr>,
    ) {
        let mut query = [0; 1500];
        while let Ok((length, from)) = socket.recv_from(&mut query).await {
            if let Some(answer) = self.answer(&query[..length], node.as_deref(), &zone) {
                let _ = socket.send_to(&answer, from).await;
            }
        }
    }

    fn answer(&self, query: &[u8], node: Option<&str>, zone: &BTreeMap<String, Ipv4Addr>) -> Option<Vec<u8>> {
        let mut query = Packet::parse(query).ok()?;
        let (question, mut reply) = (query.questions.pop()?, Packet::new_reply(query.id()));
        let name = question.qname.to_string().to_ascii_lowercase();
        let (code, address) = match (self.wrong_answer(node, &name), zone.get(&name)) {
            (Some(DnsAnswer::None), _) => return None,
            (Some(DnsAnswer::Withdrawn), _) | (_, None) => (RCODE::NameError, None),
            (Some(DnsAnswer::Empty), _) => (RCODE::NoError, None),
            (Some(DnsAnswer::Stale), _) => (RCODE::NoError, Some(FORMER_ADDRESS)),
            (None, Some(address)) => (RCODE::NoError, Some(*address)),
        };
        *reply.rcode_mut() = code;
        reply.set_flags(
            PacketFlag::AUTHORITATIVE_ANSWER | PacketFlag::RECURSION_DESIRED | PacketFlag::RECURSION_AVAILABLE,
        );
        if let Some(address) = address.filter(|_| question.qtype == QTYPE::TYPE(TYPE::A)) {
            reply.answers.push(ResourceRecord::new(
                question.qname.clone(),
                CLASS::IN,
                TTL_SECONDS,
                RData::A(address.into()),
            ));
        }
        reply.questions.push(question);
        reply.build_bytes_vec().ok()
    }
}
