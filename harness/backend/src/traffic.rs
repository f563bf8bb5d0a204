//! Counters of the target's own traffic that link rules affected. Probes are not counted.

use std::{collections::BTreeMap, fmt, ops::AddAssign};

use firedrill_core::base::Nanos;

use crate::LinkRule;

/// What a rule does to traffic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Effect {
    /// Dropped, rejected or held back by a cut.
    Blocked,
    /// Delivered late.
    Delayed,
    /// Dropped at random.
    Lost,
    /// Sent under a bandwidth limit.
    Throttled,
    /// Overtaken by a later packet.
    Reordered,
    /// Delivered twice.
    Duplicated,
    /// Answered with a TCP reset.
    Reset,
    /// Delivered, and then reset instead of being answered.
    Unanswered,
}

impl Effect {
    /// Returns the effects that `rule` has.
    pub fn of(rule: &LinkRule) -> impl Iterator<Item = Self> + use<> {
        let all = [
            (Self::Blocked, rule.cut),
            (Self::Delayed, !rule.delay.is_zero() || !rule.jitter.is_zero()),
            (Self::Lost, rule.loss_percent > 0),
            (Self::Throttled, rule.bytes_per_s.is_some()),
            (Self::Reordered, rule.reorder_percent > 0),
            (Self::Duplicated, rule.duplicate_percent > 0),
            (Self::Reset, rule.reset || rule.connections_max.is_some()),
            (Self::Unanswered, rule.drop_reply.is_some()),
        ];
        all.into_iter().filter_map(|(effect, has)| has.then_some(effect))
    }
}

impl fmt::Display for Effect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format!("{self:?}").to_lowercase())
    }
}

/// An amount of traffic. Packet filters count packets and their bytes; proxies count connections and stream bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Count {
    /// IP packets.
    pub packets: u64,
    /// TCP connections.
    pub connections: u64,
    /// Bytes.
    pub bytes: u64,
}

impl Count {
    const NONE: Self = Self {
        packets: 0,
        connections: 0,
        bytes: 0,
    };

    pub(crate) const fn packet(bytes: usize) -> Self {
        Self {
            packets: 1,
            ..Self::bytes(bytes)
        }
    }

    /// Returns a count of connections.
    #[must_use]
    pub const fn connections(connections: u64) -> Self {
        Self {
            connections,
            ..Self::NONE
        }
    }

    /// Returns a count of stream bytes.
    #[must_use]
    pub const fn bytes(bytes: usize) -> Self {
        Self {
            bytes: bytes as u64,
            ..Self::NONE
        }
    }

    /// Returns whether nothing was counted.
    #[must_use]
    pub fn is_zero(self) -> bool {
        self == Self::NONE
    }

    /// Returns the increase since `earlier`.
    #[must_use]
    pub const fn since(self, earlier: Self) -> Self {
        Self {
            packets: self.packets.saturating_sub(earlier.packets),
            connections: self.connections.saturating_sub(earlier.connections),
            bytes: self.bytes.saturating_sub(earlier.bytes),
        }
    }
}

impl AddAssign for Count {
    fn add_assign(&mut self, other: Self) {
        self.packets += other.packets;
        self.connections += other.connections;
        self.bytes += other.bytes;
    }
}

impl fmt::Display for Count {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (count, unit) in [(self.packets, "packets"), (self.connections, "connections")] {
            if count > 0 {
                write!(f, "{count} {unit} and ")?;
            }
        }
        write!(f, "{} bytes", self.bytes)
    }
}

/// Traffic that was not treated as a rule says, usually because it took another path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bypass {
    /// When it was last seen.
    pub seen: Nanos,
    /// Names the nodes and the connection.
    pub text: String,
}

/// What rules have done to the traffic of some link directions since they were opened.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// The affected traffic, by effect.
    pub affected: BTreeMap<Effect, Count>,
    /// The latest traffic that escaped a rule.
    pub bypass: Option<Bypass>,
}

impl Traffic {
    /// Returns the traffic that had `effect`.
    #[must_use]
    pub fn count(&self, effect: Effect) -> Count {
        self.affected.get(&effect).copied().unwrap_or_default()
    }

    /// Counts traffic that had `effect`.
    pub fn add(&mut self, effect: Effect, count: Count) {
        *self.affected.entry(effect).or_default() += count;
    }

    /// Adds the traffic of other link directions.
    pub fn merge(&mut self, other: &Self) {
        for (effect, count) in &other.affected {
            self.add(*effect, *count);
        }
        let seen = |traffic: &Self| traffic.bypass.as_ref().map(|it| it.seen);
        if seen(other) > seen(self) {
            self.bypass.clone_from(&other.bypass);
        }
    }
}
