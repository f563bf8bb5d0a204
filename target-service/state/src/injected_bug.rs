//! The list of injected bugs: deliberately wrong behaviours that the harness's checks must detect.
//!
//! All are off by default; the configuration key `inject_bug` enables them. Some are implemented in the node, most in
//! the chat state machine.

use std::{fmt, str::FromStr};

use serde::{Deserialize, Serialize};

macro_rules! injected_bugs {
    ($($(#[doc = $about:literal])+ $bug:ident = $name:literal,)+) => {
        /// A deliberately injected bug.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        pub enum InjectedBug {
            $(
                $(#[doc = $about])+
                #[serde(rename = $name)]
                $bug,
            )+
        }

        impl InjectedBug {
            /// All injected bugs.
            pub const ALL: &[Self] = &[$(Self::$bug),+];

            /// Returns the name used in configuration and status output.
            #[must_use]
            pub const fn as_str(self) -> &'static str {
                match self {
                    $(Self::$bug => $name,)+
                }
            }

            /// Returns a description of the wrong behaviour.
            #[must_use]
            pub const fn description(self) -> &'static str {
                match self {
                    $(Self::$bug => concat!($($about),+).trim_ascii(),)+
                }
            }
        }
    };
}

injected_bugs! {
    /// Acknowledges a send as soon as the leader has proposed it, and never syncs the log.
    AckBeforeDurable = "ack-before-durable",
    /// Acknowledges once a majority has the entry in memory, before it is written or synced.
    ForgetAfterPowerLoss = "forget-after-power-loss",
    /// After a restart, sends votes and acknowledgements before syncing the log. Only the `sim` backend detects it.
    AckBeforeSync = "ack-before-sync",
    /// Appends every 50th delivery to the user's log twice, under two sequence numbers.
    Redeliver = "redeliver",
    /// Holds back every 50th delivery until the next one in its conversation has been delivered.
    Reorder = "reorder",
    /// Drops every 100th delivery.
    DropDelivery = "drop-delivery",
    /// Corrupts one byte in the body of every 100th delivery.
    Corrupt = "corrupt",
    /// Forgets client ids immediately, so a retried send is stored again.
    DupStore = "dup-store",
    /// Serves conversation reads from the replica's local state, even if it is not the leader.
    Stale = "stale",
    /// Lets groups exceed the member limit.
    IgnoreGroupLimit = "ignore-group-limit",
    /// Keeps delivering an open group's messages to users who were removed from it.
    LeakMembership = "leak-membership",
    /// Lets a new member read messages sent before it joined.
    LeakHistory = "leak-history",
    /// Does not deliver the first message after a join to the member who joined.
    SkipAfterJoin = "skip-after-join",
    /// Accepts group messages from non-members.
    AcceptNonMembers = "accept-non-members",
    /// Also adds a matched contact to an unrelated user's contact list.
    PhantomContact = "phantom-contact",
    /// Does not count every 10th message as unread.
    MiscountUnread = "miscount-unread",
    /// Accepts receipts for messages that have not been delivered.
    EarlyReceipt = "early-receipt",
    /// Creates a second account on a repeated sign-up.
    DuplicateAccount = "duplicate-account",
    /// Also delivers every 10th message to an unrelated user.
    CrossLeak = "cross-leak",
    /// Does not deliver every 10th message to the sender's own devices.
    ForgetOwnDevices = "forget-own-devices",
    /// Shows truncated conversations to a device that has logged in again.
    ShrinkHistory = "shrink-history",
    /// Reports every device that ever logged in as online, whether or not it is active.
    GhostOnline = "ghost-online",
    /// Keeps serving reads for a shard after the node's replica was removed.
    ServeAfterRemoval = "serve-after-removal",
    /// Omits used client ids from snapshots, so a replica that installed one stores a retried send again.
    ForgetDedup = "forget-dedup",
    /// Omits device cursors from snapshots, so a replica that installed one restarts the devices' streams after their
    /// pending entries.
    LoseCursors = "lose-cursors",
    /// After a slot handoff, the source and all other nodes behave as if it had not happened.
    SplitTwoOwners = "split-two-owners",
    /// Omits used client ids from a slot handoff.
    MoveWithoutDedup = "move-without-dedup",
    /// Omits members' delivered and read positions from a slot handoff.
    MoveWithoutReadPositions = "move-without-read-positions",
    /// Stores every 50th message at two positions.
    StoreTwice = "store-twice",
    /// Stores every 100th message but reports it to the sender as rejected.
    RefuseStored = "refuse-stored",
    /// Attributes every 50th delivery to the wrong sender.
    Misattribute = "misattribute",
    /// Inserts a message that was never sent before every 100th delivery.
    Invent = "invent",
    /// Makes every third receipt report that nothing was delivered or read.
    RegressReceipts = "regress-receipts",
    /// Sends every 16th entry of a device's log twice on the same stream.
    Rewind = "rewind",
    /// Skips every 16th entry of a device's log until the stream is reopened.
    SkipEntry = "skip-entry",
    /// Skips the first entry after the device's cursor when a stream is resumed.
    ResumeLate = "resume-late",
    /// Reports a newly opened stream as up to date before sending its pending entries.
    FalseCurrent = "false-current",
    /// Makes a restarted node of the first shard reject all messages.
    StayDown = "stay-down",
    /// Makes the first node exit shortly after it is restarted.
    UnexpectedExit = "unexpected-exit",
    /// Makes the other shards reject messages too once the first shard has lost its leader.
    CascadeShardFailure = "cascade-shard-failure",
    /// Makes the first node's replicas skip every 100th delivery, so they diverge from the others.
    Diverge = "diverge",
    /// Keeps a cluster serving after another cluster has replaced it.
    ServeAfterMove = "serve-after-move",
    /// Expires messages and stories by the leader's own clock, even if the other replicas disagree with it.
    ExpireByOwnClock = "expire-by-own-clock",
    /// Shows no pinned chats or stories on release 1.
    RollbackHidesProfile = "rollback-hides-profile",
    /// Keeps the one-time keys of a restored backup, although some were issued after it was taken.
    ReissueKeys = "reissue-keys",
    /// Acknowledges the chunks of a file without replicating them.
    UnreplicatedFiles = "unreplicated-files",
}

impl InjectedBug {
    /// Looks up an injected bug by name.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|bug| bug.as_str() == name)
    }

    const fn bit(self) -> u64 {
        1 << self as u64
    }
}

/// The set of bugs injected into one service: usually empty, otherwise bugs that do not mask each other. Serialized as
/// names joined by `+`.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct InjectedBugs(u64);

impl InjectedBugs {
    /// Returns whether the set contains the given bug.
    #[must_use]
    pub const fn has(self, bug: InjectedBug) -> bool {
        self.0 & bug.bit() != 0
    }

    /// Returns whether the set contains any of the given bugs.
    #[must_use]
    pub fn has_any(self, bugs: &[InjectedBug]) -> bool {
        bugs.iter().any(|bug| self.has(*bug))
    }

    /// Returns the set with the given bug added.
    #[must_use]
    pub const fn with(self, bug: InjectedBug) -> Self {
        Self(self.0 | bug.bit())
    }

    /// Returns whether the set is empty.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.0 == 0
    }
}

impl From<InjectedBug> for InjectedBugs {
    fn from(bug: InjectedBug) -> Self {
        Self(bug.bit())
    }
}

impl From<Option<InjectedBug>> for InjectedBugs {
    fn from(bug: Option<InjectedBug>) -> Self {
        bug.map_or_else(Self::default, Self::from)
    }
}

/// No injected bug has the given name.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "unknown injected bug `{name}`; expected one of: {}",
    InjectedBug::ALL.iter().map(|bug| bug.as_str()).collect::<Vec<_>>().join(", ")
)]
pub struct UnknownBug {
    name: String,
}

impl FromStr for InjectedBugs {
    type Err = UnknownBug;

    fn from_str(names: &str) -> Result<Self, UnknownBug> {
        let mut bugs = Self::default();
        for name in names.split('+').filter(|name| !name.is_empty()) {
            let bug = InjectedBug::from_name(name).ok_or_else(|| UnknownBug { name: name.to_owned() })?;
            bugs.0 |= bug.bit();
        }
        Ok(bugs)
    }
}

impl TryFrom<String> for InjectedBugs {
    type Error = UnknownBug;

    fn try_from(names: String) -> Result<Self, UnknownBug> {
        names.parse()
    }
}

impl From<InjectedBugs> for String {
    fn from(bugs: InjectedBugs) -> Self {
        bugs.to_string()
    }
}

impl fmt::Display for InjectedBugs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let enabled = InjectedBug::ALL.iter().filter(|bug| self.has(**bug));
        let names: Vec<_> = enabled.map(|bug| bug.as_str()).collect();
        f.write_str(&names.join("+"))
    }
}

impl fmt::Debug for InjectedBugs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "InjectedBugs({self})")
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn names_are_unique_and_match_serde() {
        for bug in InjectedBug::ALL {
            assert_eq!(InjectedBug::from_name(bug.as_str()), Some(*bug));
            assert_eq!(serde_json::to_value(bug).unwrap(), bug.as_str());
        }
        let names: BTreeSet<_> = InjectedBug::ALL.iter().map(|bug| bug.as_str()).collect();
        assert_eq!(names.len(), InjectedBug::ALL.len());
        assert_eq!(InjectedBug::from_name("re-deliver"), None);
    }

    #[test]
    fn set_round_trips_and_rejects_unknown_names() {
        let two: InjectedBugs = "reorder+dup-store".parse().unwrap();
        assert!(two.has(InjectedBug::Reorder) && two.has(InjectedBug::DupStore) && !two.has(InjectedBug::Redeliver));
        assert_eq!(two.to_string().parse(), Ok(two));
        assert_eq!(serde_json::to_value(two).unwrap(), "reorder+dup-store");
        assert!("".parse::<InjectedBugs>().unwrap().is_empty());
        let error = "reorder+re-order".parse::<InjectedBugs>().unwrap_err().to_string();
        assert!(
            error.starts_with("unknown injected bug `re-order`; expected one of: ack-"),
            "{error}"
        );
        let all: Vec<_> = InjectedBug::ALL.iter().map(|bug| bug.as_str()).collect();
        assert_eq!(
            all.join("+").parse::<InjectedBugs>().unwrap().to_string(),
            all.join("+"),
            "each bug has its own bit"
        );
    }
}
