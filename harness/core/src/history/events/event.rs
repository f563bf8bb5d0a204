//! The event types of a history. See docs/history-format.md.
//!
//! All times are on the run clock. An attempt is recorded once, when its outcome is known or when the run gives up on
//! it ([`Outcome::Unknown`]), with the times at which it was scheduled, sent and completed.

use std::{collections::BTreeMap, sync::Arc};

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use serde_json::{Map, Value};

use super::{
    Custom, CustomChange, CustomEvent, CustomNotice, CustomSubject, Family, HostSample, MigrationEvent, Placement,
};
use crate::{
    base::{Class, Nanos},
    plan::RecordedPlan,
};

/// The format version that this build writes.
pub const FORMAT: &str = "firedrill.history/v4";

/// The first record of a history. It holds the context needed to analyze the events.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Header {
    /// [`FORMAT`].
    pub format: String,
    /// The plan.
    #[serde(deserialize_with = "complete_plan")]
    pub plan: RecordedPlan,
    /// Wall-clock time of the origin, RFC 3339.
    pub started: String,
    /// Versions of the harness and its platform.
    pub versions: BTreeMap<String, String>,
    /// The checkers that extensions registered in the recording program. A program that lacks one cannot pass the run.
    pub registered_checks: Vec<String>,
    /// Identifies the run in telemetry.
    pub run_id: String,
    /// The W3C `traceparent` of the span that started the run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub traceparent: Option<String>,
}

fn complete_plan<'de, D: Deserializer<'de>>(deserializer: D) -> Result<RecordedPlan, D::Error> {
    let plan = RecordedPlan::parse(&Deserialize::deserialize(deserializer)?);
    plan.map_err(|error| de::Error::custom(format!("invalid plan: {error}")))
}

impl Default for Header {
    fn default() -> Self {
        Self::new(RecordedPlan::default())
    }
}

impl Header {
    /// Creates a header in the current format, with only a plan.
    #[must_use]
    pub fn new(plan: RecordedPlan) -> Self {
        Self {
            format: FORMAT.to_owned(),
            plan,
            started: String::new(),
            versions: BTreeMap::new(),
            registered_checks: Vec::new(),
            run_id: String::new(),
            traceparent: None,
        }
    }
}

/// One event in a history.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(remote = "Self", tag = "type", rename_all = "snake_case")]
pub enum Event {
    /// The run entered a phase.
    Phase(PhaseEvent),
    /// An attempt of an operation ended.
    Op(Operation),
    /// A health check of a node ended.
    HealthCheck(HealthCheck),
    /// A message was delivered to a device.
    Delivered(Delivered),
    /// A device received a stream entry other than a message.
    Notification(Notification),
    /// A device's session changed.
    Session(SessionEvent),
    /// A fault changed state.
    Fault(FaultEvent),
    /// An admin operation made progress.
    Migration(MigrationEvent),
    /// A node's status was sampled.
    Observed(Observed),
    /// A log was read, incrementally during the load or in full at the end.
    Read(ReadBack),
    /// A process of the system under test started or ended.
    Process(ProcessEvent),
    /// The harness reported a problem or limit of its own. This is never a verdict on the system.
    Harness(HarnessEvent),
    /// The host's load was sampled.
    Host(HostSample),
    /// A check was found violated during the run. It is for watchers: the analysis takes no verdict from it.
    Violation(Violation),
    /// An event that an extension defines.
    #[serde(skip)]
    Custom(Custom<dyn CustomEvent>),
}

impl Event {
    /// Returns the time of the event. For an operation, this is its completion time.
    #[must_use]
    pub fn at(&self) -> Nanos {
        match self {
            Self::Phase(e) => e.at,
            Self::Op(e) => e.done,
            Self::HealthCheck(e) => e.done,
            Self::Delivered(e) => e.at,
            Self::Notification(e) => e.at,
            Self::Session(e) => e.at,
            Self::Fault(e) => e.at,
            Self::Migration(e) => e.at,
            Self::Observed(e) => e.at,
            Self::Read(e) => e.ended,
            Self::Process(e) => e.at,
            Self::Harness(e) => e.at,
            Self::Host(e) => e.at,
            Self::Violation(e) => e.at,
            Self::Custom(e) => e.at(),
        }
    }
}

/// Implements the access to, and the serialization of, the `Custom` variant of an enum. With `remote = "Self"`, serde
/// derives inherent functions that handle the other variants. `#[serde(untagged)]` would replace precise errors
/// with a generic one.
macro_rules! open_enum {
    ($name:ident, $family:ident) => {
        impl $name {
            /// Wraps a payload whose type is registered with [`register_payload!`](crate::register_payload).
            #[must_use]
            pub fn custom(payload: impl $family) -> Self {
                Self::Custom(payload.into())
            }

            /// Returns the custom payload if it is a `T`.
            #[must_use]
            pub fn get<T: $family>(&self) -> Option<&T> {
                match self {
                    Self::Custom(payload) => payload.get(),
                    _ => None,
                }
            }

            /// Returns the custom payload for modification if it is a `T`.
            pub fn get_mut<T: $family + Clone>(&mut self) -> Option<&mut T> {
                match self {
                    Self::Custom(payload) => payload.get_mut(),
                    _ => None,
                }
            }
        }

        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                match self {
                    Self::Custom(payload) => payload.serialize(serializer),
                    built_in => Self::serialize(built_in, serializer),
                }
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let fields = Map::deserialize(deserializer)?;
                let tag = fields.get(<dyn $family>::TAG).and_then(Value::as_str);
                if tag.is_some_and(|tag| <dyn $family>::BUILT_IN.contains(&tag)) {
                    return Self::deserialize(Value::Object(fields)).map_err(de::Error::custom);
                }
                Custom::decode(fields).map(Self::Custom)
            }
        }
    };
}

open_enum!(Event, CustomEvent);
open_enum!(Subject, CustomSubject);

/// The phases of a run, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// The system is started, accounts are signed up and sessions are opened.
    Prepare,
    /// The load runs until the steady state is reached.
    WarmUp,
    /// The steady state holds and the baseline is measured.
    Steady,
    /// Faults are being injected. Step times count from its start.
    Disturb,
    /// All faults are healed and the load continues while recovery is measured.
    Settle,
    /// The load has stopped and pending deliveries are awaited.
    Drain,
    /// Sessions are closed so that no earlier attempt can still take effect.
    Fence,
    /// The final, authoritative read.
    ReadBack,
    /// The system is being stopped, so process exits are expected.
    TearDown,
}

/// Returns the phase's serialized name.
#[must_use]
pub fn phase_name(phase: Phase) -> String {
    match serde_json::to_value(phase) {
        Ok(serde_json::Value::String(name)) => name,
        _ => format!("{phase:?}"),
    }
}

/// The run entered a phase.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PhaseEvent {
    /// When the phase began.
    pub at: Nanos,
    /// The phase.
    pub phase: Phase,
    /// CPU time used so far by all threads of the harness, in milliseconds. `None` if the OS does not report it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub processor_ms: Option<f64>,
}

impl PhaseEvent {
    /// Creates an event without a CPU time.
    #[must_use]
    pub const fn new(at: Nanos, phase: Phase) -> Self {
        Self {
            at,
            phase,
            processor_ms: None,
        }
    }
}

/// The outcome of an attempt. An unknown outcome is recorded explicitly.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// Acknowledged.
    Ok,
    /// Definitely did not take effect.
    Failed,
    /// May have taken effect: timed out, lost its connection or was cancelled.
    Unknown,
    /// Never sent, because the generator was at capacity.
    Shed,
}

impl Outcome {
    /// Returns the serialized name.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Failed => "failed",
            Self::Unknown => "unknown",
            Self::Shed => "shed",
        }
    }
}

/// The error code with which an overloaded service sheds a request instead of queueing it.
pub const OVERLOADED_ERROR: &str = "OVERLOADED";

/// One completed attempt of an operation.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Operation {
    /// The operation's id, shared by all its attempts.
    pub id: u64,
    /// The attempt number, starting at 1.
    pub attempt: u32,
    /// Whether this is the last attempt. Its outcome is then the operation's, except that an earlier attempt with an
    /// unknown outcome may still take effect.
    pub last: bool,
    /// The target system.
    pub system: String,
    /// The session (device) that sent it. A probe has its own session number.
    pub session: u64,
    /// Its class.
    pub class: Class,
    /// The shard that the operation depends on, such as `shard:3`. Empty if unknown.
    pub shard: String,
    /// Client group labels, such as `zone` -> `europe` or `cohort` -> `latest`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub groups: BTreeMap<String, String>,
    /// Whether the fixed-rate probe sent it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub probe: bool,
    /// Whether its trace context asked the system to record spans.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub traced: bool,
    /// The scheduled send time of the first attempt. It is the same for all attempts.
    pub intended: Nanos,
    /// When this attempt was sent. Equals `done` if it was shed.
    pub sent: Nanos,
    /// When its outcome was known.
    pub done: Nanos,
    /// The outcome.
    pub outcome: Outcome,
    /// The node of an external system that the attempt was sent to, whether or not it answered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// The node that answered, if one did.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub answered_by: Option<String>,
    /// A short, stable error code, such as `NOT_LEADER` or `deadline`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// The details that checkers need.
    pub subject: Subject,
}

/// The details of an operation that checkers need.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(remote = "Self", tag = "kind", rename_all = "snake_case")]
pub enum Subject {
    /// A log-in.
    Device {
        /// The account.
        user: u64,
        /// The device.
        device: u32,
        /// The service's session id, if the response included it.
        session: Option<u64>,
    },
    /// A write to an ordered log, such as a message to a conversation or a value to a key.
    Item {
        /// The item's id. It is unique within the run and embedded in the body.
        item: u64,
        /// The log: `c:<conversation>`, `l:<list>` or [`ID_SET`].
        log: String,
        /// The sender's account, or 0 if the system has no accounts.
        author: u64,
        /// The recipient accounts. Empty for a group, or if there are no subscribers.
        recipients: Vec<u64>,
        /// Whether the log is a group, whose recipients a `HistoryExtension` determines.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        group: bool,
        /// The client-assigned id, which the device increments for each operation.
        client_id: u64,
        /// Hash of the body.
        hash: u64,
        /// The position in the log, if the response included it.
        position: Option<u64>,
        /// Whether the response was marked as the repeat of an earlier one.
        repeated: Option<bool>,
    },
    /// No details to check.
    Nothing,
    /// Details that a workload defines.
    #[serde(skip)]
    Custom(Custom<dyn CustomSubject>),
}

impl Subject {
    /// Returns the log that the operation writes to, if any.
    #[must_use]
    pub fn log(&self) -> Option<&str> {
        match self {
            Self::Item { log, .. } => Some(log),
            Self::Custom(payload) => payload.log(),
            Self::Device { .. } | Self::Nothing => None,
        }
    }
}

/// A message delivered to a device.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Delivered {
    /// When it arrived.
    pub at: Nanos,
    /// The system.
    pub system: String,
    /// The device's session in the generator.
    pub session: u64,
    /// The device's account.
    pub user: u64,
    /// The device.
    pub device: u32,
    /// The number of the device's connection, starting at 1.
    pub connection: u32,
    /// The server's incarnation of the stream.
    pub incarnation: u64,
    /// Position in the device's own stream.
    pub sequence: u64,
    /// The log: `c:<conversation>`.
    pub log: String,
    /// Position in the log.
    pub position: u64,
    /// The author reported by the service.
    pub author: u64,
    /// The item id found in the body, or `None` if the body was unreadable.
    pub item: Option<u64>,
    /// Hash of the body as it arrived.
    pub hash: u64,
    /// Whether the device discarded it as a retransmission (at-least-once delivery) instead of showing it to the user.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub repeated_on_wire: bool,
}

/// A stream entry other than a message.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Notification {
    /// When it arrived.
    pub at: Nanos,
    /// The system.
    pub system: String,
    /// The device's session in the generator.
    pub session: u64,
    /// The device's account.
    pub user: u64,
    /// The device.
    pub device: u32,
    /// The number of the device's connection, starting at 1.
    pub connection: u32,
    /// The server's incarnation of the stream.
    pub incarnation: u64,
    /// Position in the device's own stream.
    pub sequence: u64,
    /// Whether the device discarded it as a retransmission.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub repeated_on_wire: bool,
    /// The content.
    pub notice: Custom<dyn CustomNotice>,
}

/// A device's session changed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SessionEvent {
    /// When it changed.
    pub at: Nanos,
    /// The system.
    pub system: String,
    /// The session in the generator.
    pub session: u64,
    /// The device's account.
    pub user: u64,
    /// The device.
    pub device: u32,
    /// The change.
    pub change: SessionChange,
}

/// The [`SessionChange::Lost`] reason for a device that closed its stream after a sequence gap, to fetch the missing
/// entries.
pub const LOST_REASON_GAP: &str = "gap";
/// The [`SessionChange::Lost`] reason for a device that a fault keeps disconnected.
pub const LOST_REASON_DISCONNECTED: &str = "disconnected";
/// The [`SessionChange::Lost`] reason for a device that the run makes log in again at once.
pub const LOST_REASON_RESTARTED: &str = "restarted";

/// How a session changed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "change", rename_all = "snake_case")]
pub enum SessionChange {
    /// The stream was opened or reopened.
    Connected {
        /// The number of the device's connection, starting at 1.
        connection: u32,
        /// The cursor after which the device asked to resume.
        after: u64,
    },
    /// The stream broke or timed out.
    Lost {
        /// The cause.
        reason: String,
    },
    /// The service reported that the device is up to date at this sequence.
    Current {
        /// The last sequence number.
        sequence: u64,
        /// The incarnation.
        incarnation: u64,
    },
    /// The client was paused: it reads, sends and opens nothing, but its connection stays open.
    Paused,
    /// The client was resumed.
    Resumed,
    /// The fault `disconnect` keeps the device from connecting. The device may already have lost its connection.
    Held,
    /// The device may connect again.
    Released,
    /// The session was ended by the fence.
    Fenced,
}

impl SessionChange {
    /// Returns whether the run itself paused, disconnected or restarted the device.
    #[must_use]
    pub fn is_requested(&self) -> bool {
        match self {
            Self::Paused | Self::Held => true,
            Self::Lost { reason } => [LOST_REASON_DISCONNECTED, LOST_REASON_RESTARTED].contains(&reason.as_str()),
            _ => false,
        }
    }
}

/// A fault changed state.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FaultEvent {
    /// When the change was observed. For `Installed` and `Healed`, metrics use the `effective` or `healed` time
    /// instead.
    pub at: Nanos,
    /// An id that is unique within the run: the step number, from 1, and the fault kind, such as `2-partition`.
    /// `2-partition.3` is the third burst of a flap.
    pub id: String,
    /// The fault kind.
    pub kind: String,
    /// The system.
    pub system: String,
    /// The targeted nodes, or links such as `n1->n2/peer`.
    pub targets: Vec<String>,
    /// The affected shards, named as in [`Operation::shard`]. Empty if unknown.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub shards: Vec<String>,
    /// What the fault declares about itself.
    pub effects: super::FaultEffects,
    /// The time of the oldest status sample used to resolve the targets, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resolved: Option<Nanos>,
    /// The state change.
    pub change: FaultChange,
}

/// A state change of a fault.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "change", rename_all = "snake_case")]
pub enum FaultChange {
    /// Injection was requested.
    Requested,
    /// The fault took effect, as confirmed independently of the code that injected it.
    Installed {
        /// When the evidence held.
        effective: Nanos,
        /// What was observed.
        evidence: String,
    },
    /// The fault was not applicable.
    Skipped {
        /// Why it was skipped.
        reason: String,
    },
    /// The fault may or may not have taken effect.
    Indeterminate {
        /// What was observed.
        reason: String,
    },
    /// Healing was requested.
    HealRequested,
    /// The fault was healed, with independent confirmation.
    Healed {
        /// When the evidence held.
        healed: Nanos,
        /// What was observed.
        evidence: String,
    },
    /// The fault could not be healed and left changes on the host.
    HealFailed {
        /// What was observed.
        reason: String,
    },
}

impl FaultChange {
    /// Returns the name of the change, such as `heal requested`.
    #[must_use]
    pub const fn label(&self) -> &'static str {
        match self {
            Self::Requested => "requested",
            Self::Installed { .. } => "installed",
            Self::Skipped { .. } => "skipped",
            Self::Indeterminate { .. } => "indeterminate",
            Self::HealRequested => "heal requested",
            Self::Healed { .. } => "healed",
            Self::HealFailed { .. } => "heal failed",
        }
    }
}

/// A sample of a node's status, or of its failure to respond. Recorded on every change and at least once per second.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Observed {
    /// When the response arrived.
    pub at: Nanos,
    /// When the request was sent, if known. The status held at some time between `requested` and `at`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requested: Option<Nanos>,
    /// The system.
    pub system: String,
    /// The node.
    pub node: String,
    /// The response, or `None` if the request timed out.
    pub status: Option<Arc<NodeStatus>>,
}

impl Observed {
    /// Returns the status for a change that affects no other sample.
    pub fn status_mut(&mut self) -> Option<&mut NodeStatus> {
        self.status.as_mut().map(Arc::make_mut)
    }

    /// Returns the replica groups that the node reported; none if it did not respond.
    #[must_use]
    pub fn groups(&self) -> &[GroupStatus] {
        self.status.as_ref().map_or(&[], |status| &status.groups)
    }

    /// Returns whether this sample is certainly no older than `earlier`.
    #[must_use]
    pub fn is_after(&self, earlier: &Self) -> bool {
        self.requested.unwrap_or(self.at) >= earlier.at
    }
}

/// The status that a node reports.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct NodeStatus {
    /// The status of each replica group on the node.
    pub groups: Vec<GroupStatus>,
    /// The service's own count of unacknowledged outbox entries and device deliveries.
    pub backlog: u64,
    /// The placement map, if the service can move replicas.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub placement: Option<Placement>,
    /// The release that the node reports, or empty if it reports none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub release: String,
    /// Other metrics, such as queue depths, log sizes and fsync latencies.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub gauges: BTreeMap<String, f64>,
}

/// The gauge that holds how long a change of role can take to show in a node's status, in milliseconds.
pub const STATUS_DELAY_GAUGE: &str = "status_delay_ms";
/// The gauge in which the leader of an external system reports its configured members, including itself.
pub const MEMBERS_GAUGE: &str = "members";

/// The status of one replica group on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupStatus {
    /// The group: `shard:3`, or `etcd`.
    pub group: String,
    /// Whether the node reports being the leader.
    pub leader: bool,
    /// The term.
    pub term: u64,
    /// Whether the harness numbered the leaders itself, because the system has no terms.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub term_inferred: bool,
    /// The committed index.
    pub commit: u64,
    /// The applied index.
    pub applied: u64,
    /// The digest of the applied state, or 0 if it was not requested.
    #[serde(default)]
    pub digest: u64,
    /// For a system that reports no indexes: whether this follower, or every follower of this leader, is up to date.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub in_sync: Option<bool>,
}

/// A read of one log: either the authoritative full read after the fence, or an incremental read during the load.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ReadBack {
    /// When the read began.
    pub began: Nanos,
    /// When it ended.
    pub ended: Nanos,
    /// The system.
    pub system: String,
    /// The log.
    pub log: String,
    /// Whether the read was linearizable and reached the end of the log.
    pub complete: bool,
    /// The position after which an incremental read started, or `None` for a full read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after: Option<u64>,
    /// The items, in log order.
    pub items: Vec<ReadItem>,
    /// The entries that are not items, in log order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub changes: Vec<Custom<dyn CustomChange>>,
}

/// An item found by a read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadItem {
    /// Position in the log.
    pub position: u64,
    /// The author reported by the service.
    pub author: u64,
    /// The item id found in the body, or `None` if the body was unreadable.
    pub item: Option<u64>,
    /// Hash of the body.
    pub hash: u64,
}

/// A state change of a process in the system under test.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ProcessEvent {
    /// When it was observed.
    pub at: Nanos,
    /// The system.
    pub system: String,
    /// The node.
    pub node: String,
    /// Its process id.
    pub pid: u32,
    /// What happened.
    pub change: ProcessChange,
}

/// What happened to a process.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "change", rename_all = "snake_case")]
pub enum ProcessChange {
    /// It was started.
    Started,
    /// All its threads stopped: it is frozen.
    Stopped {
        /// Whether the run caused it.
        asked_for: bool,
    },
    /// It was resumed.
    Continued,
    /// It ended.
    Ended {
        /// The exit status, such as `exit 0` or `signal 9`.
        how: String,
        /// Whether the run caused it.
        asked_for: bool,
    },
}

/// The first violation of one check in one system.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Violation {
    /// When it happened. It is found and recorded somewhat later.
    pub at: Nanos,
    /// The system.
    pub system: String,
    /// The name of the check.
    pub check: String,
    /// The counterexample.
    pub text: String,
}

/// An event about the harness itself.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct HarnessEvent {
    /// When it occurred.
    pub at: Nanos,
    /// The kind of event.
    pub kind: HarnessKind,
    /// A description.
    pub text: String,
}

/// The name of the log that holds only item ids: it has no order, bodies or authors.
pub const ID_SET: &str = "s:ids";

/// The kinds of harness events.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HarnessKind {
    /// An informational note.
    Note,
    /// The harness stalled (stopped, swapped out or starved of CPU), so measurements from that time are unreliable.
    Stalled,
    /// The steady state was not reached in time.
    NotSteady,
    /// An external system still had no leader, or a replica out of sync, when the settle phase timed out.
    NotInSync,
    /// The drain timed out.
    NotDrained,
    /// The fence after the drain was not confirmed everywhere: an earlier attempt may still take effect.
    NotFenced,
    /// The test's own read-back did not complete.
    NotReadBack,
    /// Nodes share the host's network and are connected by proxies, which cover less traffic than namespaces.
    ProxyFallback,
    /// The run is simulated, but this build cannot repeat it exactly.
    NotRepeatable,
    /// A warning that something was not confirmed, such as an operation whose effect the system's own reports do not show.
    Unconfirmed,
    /// A step's trigger condition never occurred, or its fault missed its targets or their traffic.
    NotTriggered,
    /// A program that reports its own operations left some out, or reported nothing to check.
    MissingRecords,
    /// The harness stopped waiting for a node to start or stop, so later unavailability may be its own doing.
    TimedOut,
    /// A driver crashed, stalled or broke the protocol, so nothing in the run can be blamed on the system.
    DriverFailed,
    /// An `init` or `setup` command failed, so the system never reached its initial state.
    HookFailed,
    /// Healing or cleanup failed and left changes on the host.
    Dirty,
    /// The steps and the load were cut short at a violation, as `--fail-fast` asks.
    FailedFast,
    /// The run was interrupted.
    Interrupted,
    /// The harness had an internal failure.
    Failure,
    /// An admin operation did not end as expected within its timeout.
    OperationTimedOut,
    /// A fault had an effect that the real failure would not have, so later unavailability may be the harness's doing.
    Distorted,
}

/// One request to a node that was out of service. It is not part of the load.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealthCheck {
    /// The system.
    pub system: String,
    /// The node.
    pub node: String,
    /// When the request was sent.
    pub sent: Nanos,
    /// When its outcome was known.
    pub done: Nanos,
    /// Why it failed; `None` if it succeeded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}
