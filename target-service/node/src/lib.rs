//! A chat node: an event loop that owns the node's replicas, and the handle through which clients, operators and peers
//! reach it.
//!
//! [`channel`] creates both ends of the node's queues. The [`NodeHandle`], which implements [`ClientApi`], goes to the
//! servers and the transport. The [`Inbox`] goes to the event loop, [`run`].
//!
//! Each loop iteration reads its input (`run`, `peers`, `calls`, `user_calls`, `operators`), collects the Raft output
//! of every replica, persists it with one sync, and then sends, applies and replies (`flush`). Client calls pass
//! through admission control first (`ingress`, `admission`).
//!
//! - Shards: a `shard` is a replica, a state machine, and the callers waiting for proposals (`waiters`), linearizable
//!   reads and deliveries (`streams`). Its leader forwards outboxes to other shards (`outbox`) and sends `snapshots` to
//!   followers that are behind the start of its log.
//! - Storage: `retention` decides how much log is kept. Damaged state is detected at startup (`startup_check`) or on
//!   read, and the replica is taken out of service (`quarantine`).
//! - Placement: the placement group (`placement_replica`) decides which nodes hold which shards. Each node keeps the
//!   newest map, starts and removes replicas accordingly, and changes the membership of the shards it leads
//!   (`replica_moves`).
//! - Operations: protocol `versions` can be mixed, a `backup` is taken while the node serves, and `restore` starts a
//!   new cluster from one.

mod admin;
mod admission;
mod config;
mod config_error;
mod error;
mod features;
mod injected_bugs;
mod observer;
mod protocol;
mod replication;
pub mod router;
mod run;
mod serving;
mod snapshots;
mod startup;
mod state;
mod telemetry;

pub use admin::backup_state::BackupDirError;
pub use admin::restore::{RestoreError, RestoreSummary, restore};
pub use admin::wipe::{WipeError, check_removable, wipe};
pub use admission::{Capacity, LoginRamp, Protections};
pub use chat_state::injected_bug::{InjectedBug, InjectedBugs};
pub use config::{
    Bounds, CATCH_UP_BYTES_MAX, NodeConfig, Retention, STOP_TIMEOUT, Timing, Verification, WHOLE_STATE_BYTES_MAX,
};
pub use config_error::{ConfigError, from_toml, require};
pub use error::NodeError;
pub use observer::Observer;
pub use protocol::{Build, PROTOCOL_HEADER, Protocols, Versions};
pub use run::{NodeDeps, run};
pub use serving::handle::{NodeHandle, channel};
pub use serving::inbox::Inbox;
pub use serving::routes::PLACEMENT;
pub use serving::{
    answer::{Answer, Reason, Refusal},
    api::{Call, ClientApi, Response, Subscription},
    requests::{Request, RoutingKey, Rpc},
};
pub use startup::identity::{Identity, IdentityError};
pub use telemetry::{
    meters::TokenBucket,
    metrics::{Kind as MetricKind, METRICS, Metric, RPC_DURATION, reference as metrics_reference, rpc_duration},
    span::{MessageId, SCHEMA_URL, Span, TraceContext, messaging_attributes, number as number_attribute},
};
