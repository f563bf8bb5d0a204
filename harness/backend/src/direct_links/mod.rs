//! Network faults between nodes that connect to each other directly, such as existing containers and pods. There is no
//! proxy, so the kernel acts on their packets, at the receiver.
//!
//! - `links`: turns link rules into the rules of each node's filter, and probes the links.
//! - `filter`: the nftables filter in one network namespace.
//! - `bypass`: finds connections that the filters cannot recognise.

mod bypass;
mod filter;
mod links;

use std::{
    fmt::Debug,
    io,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use async_trait::async_trait;
use serde::{Deserialize, Serialize};

pub use bypass::find_connection;
pub use filter::{Filter, in_network_of, in_private_network, why_no_filter};
pub use links::PeerLinks;

use crate::Count;

/// What happens to the packets from one address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceRule {
    /// The name under which the affected packets are counted. It starts with a letter.
    pub counter: String,
    /// The sending node.
    pub sender: String,
    /// One of its addresses.
    pub from: IpAddr,
    /// The effect.
    pub action: PacketAction,
    /// Time until a drop expires, or `None` to keep it as long as the filter exists.
    pub ttl: Option<Duration>,
}

/// The effect of a [`SourceRule`]. [`Filter`] only counts the packets that are to be delayed or throttled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PacketAction {
    /// Drops this percentage, from 1 to 100.
    Drop(u32),
    /// Holds each packet for the first duration, plus up to the second.
    Delay(Duration, Duration),
    /// Limits the bytes per second of all the sender's addresses together.
    Throttle(u64),
}

/// A UDP probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Probe {
    /// Identifies it on arrival.
    pub number: u64,
    /// The receiver's probe socket.
    pub to: SocketAddr,
    /// Bytes that are sent ahead of it, to measure a bandwidth limit.
    pub padding: usize,
}

/// The packet filter and probe socket in one network namespace. Dropping it removes its rules.
#[async_trait]
pub trait PacketFilter: Debug + Send + Sync {
    /// Replaces all rules. Returns once the kernel applies them.
    async fn set(&mut self, rules: &[SourceRule]) -> io::Result<()>;

    /// Returns the packets affected so far, by counter name. Probes are not counted.
    async fn counts(&mut self) -> io::Result<Vec<(String, Count)>>;

    /// Returns the port of the probe socket.
    fn probe_port(&self) -> u16;

    /// Sends `probes`, and returns the numbers of those that have arrived here since the last call.
    async fn exchange(&mut self, probes: &[Probe]) -> io::Result<Vec<u64>>;
}

/// A node's current place in the network.
#[async_trait]
pub trait NodeNetwork: Send + Sync {
    /// Whether its filter can delay and throttle.
    const SHAPES: bool;

    /// Returns a number that changes whenever the node needs a new filter, or `None` while it has no network.
    fn incarnation(&self) -> Option<u64>;

    /// Returns the source addresses of its packets: the last known ones while it has no network.
    fn addresses(&self) -> Vec<IpAddr>;

    /// Returns the IPv4 address at which `other` reaches it, or `None` if they share no network.
    fn address_from(&self, other: &Self) -> Option<IpAddr>;

    /// Creates an empty filter.
    async fn open_filter(&self) -> io::Result<Box<dyn PacketFilter>>;

    /// Describes a connection to `other` whose source address is rewritten, so that no filter recognises it.
    async fn unfiltered_path(&self, other: &Self) -> Option<String>;
}
