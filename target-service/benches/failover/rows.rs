//! The table of failover cases to measure.

use firedrill::{
    backend::Plane,
    fault::{FaultSpec, Freeze, Isolate, Kill, Stop, TransferLeader},
    history::Class,
    system::{System, clients::ETCD_GROUP},
    target::{ShardRef, Target, group_of},
};

use crate::{common::Result, etcd, messaging};

/// The messaging service's default timeouts. They are set explicitly on both systems, so the two stay equal if the
/// defaults change.
const HEARTBEAT_MS: u32 = 50;
const ELECTION_MS: u32 = 300;

/// The system that a row measures.
#[derive(Clone, Copy)]
pub(crate) enum Kind {
    /// The messaging service, one shard, default timeouts.
    Messaging,
    /// etcd at its default timeouts.
    EtcdDefaults,
    /// etcd at the messaging service's timeouts.
    EtcdEqual,
}

impl Kind {
    /// Builds the system. The inner error means that it is not installed.
    pub(crate) fn make(self, seed: u64) -> Result<std::result::Result<Box<dyn System>, String>> {
        match self {
            Self::Messaging => Ok(Ok(messaging::messaging(seed, 1, false)?)),
            Self::EtcdDefaults => etcd::etcd(&[]),
            // Like the messaging service, etcd randomizes the election timeout between one and two times the configured
            // value.
            Self::EtcdEqual => etcd::etcd(&[
                format!("--heartbeat-interval={HEARTBEAT_MS}"),
                format!("--election-timeout={ELECTION_MS}"),
            ]),
        }
    }

    /// Returns the replica group whose leader is targeted.
    pub(crate) fn group(self) -> String {
        match self {
            Self::Messaging => group_of(0),
            Self::EtcdDefaults | Self::EtcdEqual => ETCD_GROUP.to_owned(),
        }
    }

    /// Returns the operation class of the probe.
    pub(crate) const fn class(self) -> Class {
        match self {
            Self::Messaging => Class::Send,
            Self::EtcdDefaults | Self::EtcdEqual => Class::Put,
        }
    }
}

/// Which acknowledgement implies that there is a new leader.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum NewLeaderSignal {
    /// The write was sent after the old leader was gone.
    SentLater,
    /// Another node answered. Used when the old leader may keep serving until the new one takes over.
    OtherNode,
}

/// One failover case.
pub(crate) struct Row {
    pub(crate) name: &'static str,
    pub(crate) system: Kind,
    pub(crate) fault: fn() -> FaultSpec,
    pub(crate) signal: NewLeaderSignal,
    /// Probe rates in writes per second. Each gets its own table row and cluster.
    pub(crate) rates: &'static [u32],
    /// Whether clients retry writes that definitely failed.
    pub(crate) retried: bool,
    pub(crate) rounds: u32,
    pub(crate) rounds_quick: u32,
}

fn leader_of_shard() -> Target {
    Target::LeaderOf(ShardRef { shard: 0 })
}

fn isolate(plane: Plane) -> FaultSpec {
    FaultSpec::from(Isolate {
        target: leader_of_shard(),
        plane,
    })
}

fn isolate_leader(plane: Plane) -> FaultSpec {
    FaultSpec::from(Isolate {
        target: Target::Leader,
        plane,
    })
}

fn transfer_leader() -> FaultSpec {
    FaultSpec::from(TransferLeader {
        shard: Some(0),
        to: Target::AnyFollower,
        interrupt: None,
        expect_outcome: None,
        timeout: None,
    })
}

/// The case from which the other messaging cases differ.
const MESSAGING: Row = Row {
    name: "messaging: leader killed",
    system: Kind::Messaging,
    fault: || FaultSpec::from(Kill(leader_of_shard())),
    signal: NewLeaderSignal::SentLater,
    rates: &[300, 1000],
    retried: false,
    rounds: 50,
    rounds_quick: 1,
};

/// The case from which the other etcd cases differ.
const ETCD: Row = Row {
    name: "etcd, defaults: leader killed",
    system: Kind::EtcdDefaults,
    fault: || FaultSpec::from(Kill(Target::Leader)),
    rates: &[1000],
    rounds: 10,
    ..MESSAGING
};

/// All cases.
pub(crate) const ROWS: &[Row] = &[
    Row {
        rounds_quick: 2,
        ..MESSAGING
    },
    Row {
        name: "messaging: leader cut off from all",
        fault: || isolate(Plane::All),
        ..MESSAGING
    },
    Row {
        name: "messaging: leader cut off from nodes",
        fault: || isolate(Plane::Peer),
        signal: NewLeaderSignal::OtherNode,
        ..MESSAGING
    },
    Row {
        name: "messaging: leader stopped",
        fault: || FaultSpec::from(Stop(leader_of_shard())),
        signal: NewLeaderSignal::OtherNode,
        ..MESSAGING
    },
    Row {
        name: "messaging: leader frozen",
        fault: || FaultSpec::from(Freeze(leader_of_shard())),
        ..MESSAGING
    },
    Row {
        name: "messaging: leader stopped, writes repeated",
        fault: || FaultSpec::from(Stop(leader_of_shard())),
        signal: NewLeaderSignal::OtherNode,
        retried: true,
        ..MESSAGING
    },
    Row {
        name: "messaging: leader hands over, writes repeated",
        fault: transfer_leader,
        signal: NewLeaderSignal::OtherNode,
        retried: true,
        ..MESSAGING
    },
    Row {
        name: "messaging: leader hands over",
        fault: transfer_leader,
        signal: NewLeaderSignal::OtherNode,
        ..MESSAGING
    },
    ETCD,
    Row {
        name: "etcd, equal timeouts: leader killed",
        system: Kind::EtcdEqual,
        ..ETCD
    },
    Row {
        name: "etcd, defaults: leader cut off from all",
        fault: || isolate_leader(Plane::All),
        ..ETCD
    },
    Row {
        name: "etcd, equal timeouts: leader cut off from all",
        system: Kind::EtcdEqual,
        fault: || isolate_leader(Plane::All),
        ..ETCD
    },
];
