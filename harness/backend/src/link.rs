//! Link identifiers and the rules that faults apply to links.

use std::time::Duration;

use firedrill_core::base::Nanos;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::ReplyDrop;

/// The network traffic that a fault affects.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Plane {
    /// Traffic between nodes.
    #[default]
    Peer,
    /// Traffic between clients and nodes.
    Client,
    /// Both peer and client traffic.
    All,
}

impl Plane {
    /// Returns whether a fault on `self` affects links of `other`, which is never [`Plane::All`].
    #[must_use]
    pub fn covers(self, other: Self) -> bool {
        self == Self::All || self == other
    }

    /// Returns the name used in scenarios.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Peer => "peer",
            Self::Client => "client",
            Self::All => "all",
        }
    }
}

/// The dialling side of a link.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Endpoint {
    /// A node, by name.
    Node(String),
    /// A group of clients, by name.
    Clients(String),
}

impl std::fmt::Display for Endpoint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Node(name) => f.write_str(name),
            Self::Clients(group) => write!(f, "clients:{group}"),
        }
    }
}

/// The path that `from` dials to reach `to`. Displayed as `n1->n2/peer`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct LinkId {
    /// The dialling side.
    pub from: Endpoint,
    /// The node that is dialled.
    pub to: String,
    /// [`Plane::Peer`] or [`Plane::Client`].
    pub plane: Plane,
}

impl LinkId {
    /// Returns the link over which node `from` dials node `to`.
    #[must_use]
    pub fn between(from: &str, to: &str) -> Self {
        Self {
            from: Endpoint::Node(from.to_owned()),
            to: to.to_owned(),
            plane: Plane::Peer,
        }
    }

    /// Returns the link over which the clients of `group` dial node `to`.
    #[must_use]
    pub fn clients(group: &str, to: &str) -> Self {
        Self {
            from: Endpoint::Clients(group.to_owned()),
            to: to.to_owned(),
            plane: Plane::Client,
        }
    }
}

impl std::fmt::Display for LinkId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}->{}/{}", self.from, self.to, self.plane.name())
    }
}

/// One direction (half) of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Direction {
    /// From the dialling side to the dialled node.
    Forward,
    /// From the dialled node to the dialling side.
    Backward,
}

impl Direction {
    /// Both directions.
    pub const BOTH: [Self; 2] = [Self::Forward, Self::Backward];
}

/// A bandwidth-limited link sends each second's bytes in this many slices, to avoid bursts.
pub const SLICES_PER_S: u64 = 50;

/// The faults applied to one direction of a link. On a packet link they act on each IP packet. A proxy never drops or
/// reorders stream bytes: cut, delayed or lost data arrives late and blocks the data behind it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkRule {
    /// Drops all packets. A proxy holds back data, end-of-stream, resets and new connections until the rule is lifted.
    pub cut: bool,
    /// With `cut`, answers packets with a TCP reset or ICMP "port unreachable". Packet links only.
    pub reject: bool,
    /// Resets both ends of every TCP connection that sends data.
    pub reset: bool,
    /// Drops the replies to some of the requests that travel in this direction.
    pub drop_reply: Option<ReplyDrop>,
    /// Percentage of packets that are held for `reorder_delay`, while later ones pass. Packet links only.
    pub reorder_percent: u32,
    /// See `reorder_percent`.
    pub reorder_delay: Duration,
    /// Percentage of packets that are delivered twice. Packet links only.
    pub duplicate_percent: u32,
    /// Latency added to all data.
    pub delay: Duration,
    /// Maximum extra latency, drawn per chunk from the link's seeded random stream. Order is preserved.
    pub jitter: Duration,
    /// Percentage of packets that are lost. A proxy delays a chunk by a retransmission timeout that doubles with each loss.
    pub loss_percent: u32,
    /// Bandwidth limit shared by all connections in this direction, or `None` for no limit.
    pub bytes_per_s: Option<u64>,
    /// Maximum concurrent connections; further ones are reset. Applies to the whole link, whichever direction sets it.
    pub connections_max: Option<u32>,
    /// The rule expires at this time, so that a fault cannot outlive the code that injected it.
    pub expires: Option<Nanos>,
}

impl LinkRule {
    /// Initial retransmission timeout, equal to the minimum on Linux.
    pub const RETRANSMIT_TIMEOUT: Duration = Duration::from_millis(200);

    /// A cut that does not expire.
    pub const CUT: Self = Self {
        cut: true,
        reject: false,
        reset: false,
        drop_reply: None,
        reorder_percent: 0,
        reorder_delay: Duration::ZERO,
        duplicate_percent: 0,
        delay: Duration::ZERO,
        jitter: Duration::ZERO,
        loss_percent: 0,
        bytes_per_s: None,
        connections_max: None,
        expires: None,
    };

    /// Returns the part of the rule that applies to probes of a packet link. The rest shows in its traffic counters.
    #[must_use]
    pub fn seen_by_packet_probes(self) -> Self {
        Self {
            cut: self.cut,
            delay: self.delay,
            jitter: self.jitter,
            ..Self::default()
        }
    }

    /// Returns a cut that expires at `expires`.
    #[must_use]
    pub fn cut_until(expires: Nanos) -> Self {
        Self {
            expires: Some(expires),
            ..Self::CUT
        }
    }

    /// Returns whether the rule adds latency through delay, jitter or loss, so that much data may be in flight.
    #[must_use]
    pub const fn adds_latency(&self) -> bool {
        !self.delay.is_zero() || !self.jitter.is_zero() || self.loss_percent > 0
    }

    /// Returns the minimum time until the last of `bytes` bytes arrives. Under a bandwidth limit the first slice leaves
    /// immediately, and 10% is deducted for rounding.
    #[must_use]
    pub fn min_transit_time(&self, bytes: usize) -> Duration {
        let limited = self.bytes_per_s.map_or(Duration::ZERO, |rate| {
            let behind = (bytes as u64).saturating_sub(rate / SLICES_PER_S);
            Duration::from_millis(behind.saturating_mul(900) / rate.max(1))
        });
        self.delay + limited
    }

    /// Returns whether the rule has no effect.
    #[must_use]
    pub fn is_clear(&self) -> bool {
        Self { expires: None, ..*self } == Self::default()
    }
}

/// Result of probing one direction of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HalfProbe {
    /// When the probe data was written to the link.
    pub sent: Nanos,
    /// When it arrived at the other end, or `None` if the probe timed out.
    pub arrived: Option<Nanos>,
}

/// Result of probing a link's data path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProbeResult {
    /// From the dialling side.
    pub forward: HalfProbe,
    /// To the dialling side.
    pub backward: HalfProbe,
    /// False if the link could not be probed because one of its nodes is down. The results are then derived from its
    /// rules.
    pub tried: bool,
}

impl ProbeResult {
    /// Returns the result for `direction`.
    #[must_use]
    pub const fn half(&self, direction: Direction) -> HalfProbe {
        match direction {
            Direction::Forward => self.forward,
            Direction::Backward => self.backward,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bandwidth_limit_delays_all_but_first_slice() {
        let narrow = LinkRule {
            delay: Duration::from_millis(5),
            bytes_per_s: Some(10_000),
            ..LinkRule::default()
        };
        assert_eq!(narrow.min_transit_time(200), Duration::from_millis(5));
        assert_eq!(narrow.min_transit_time(2200), Duration::from_millis(185));
        assert_eq!(LinkRule::default().min_transit_time(1 << 20), Duration::ZERO);
    }
}
