//! The client interface that workloads use: one attempt per call, with a classified outcome.
//!
//! Implementations never retry, because the workload does that and records each attempt. The caller enforces the
//! deadline by dropping the future; `timeout` is passed so that a client can forward it to the system.

mod session;

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use firedrill_core::{
    history::{ReadItem, RegisterCall, RegisterReply},
    plan::Guarantee,
};

pub use self::session::{ConnectionEvent, EventSink, Session, SessionClient};
pub use crate::attempt::{AttemptResult, CallFailure};
use crate::{
    balancer::{Balancer, Route},
    spec::ReadMode,
};

/// An item to append to an ordered log.
#[derive(Clone, Debug)]
pub struct Put {
    /// Its unique ID.
    pub item: u64,
    /// The log.
    pub log: String,
    /// The payload.
    pub body: Bytes,
}

/// An operation on a register.
#[derive(Clone, Debug)]
pub struct RegisterRequest {
    /// ASCII letters, digits, `:` and `-`. A key does not exist before its first write.
    pub key: String,
    /// What to do.
    pub call: RegisterCall,
    /// The kind of read, if it is one.
    pub mode: ReadMode,
}

/// Receives a consumed message: its log, its body, and its position if the broker reports one.
pub type MessageSink = Box<dyn Fn(String, &[u8], Option<u64>) + Send + Sync>;

/// The default time for a consumer to subscribe.
pub const SUBSCRIBE_TIMEOUT: Duration = Duration::from_secs(20);

/// The one subscriber to all logs of a broker.
#[async_trait]
pub trait Consumer: Send + Sync {
    /// Passes every message to `sink` from now on, in the order received. Called once.
    fn subscribe(&self, sink: MessageSink);

    /// Returns how long the load waits for the first messages to arrive.
    fn subscribe_timeout(&self) -> Duration {
        SUBSCRIBE_TIMEOUT
    }

    /// Returns whether the broker has nothing left, and all that it delivered has reached the sink. Returns within a
    /// few seconds.
    async fn is_drained(&self) -> bool;
}

/// A client of a system that stores items or serves requests.
///
/// Implement `put` and `read`, `register`, or `request`; by default they fail. A client without `put` has nothing to
/// fence, so its `fence` just succeeds.
#[async_trait]
pub trait OpClient: Send + Sync + 'static {
    /// Returns the shards to probe, named as in [`firedrill_core::history::Operation::shard`]. If empty, one probe
    /// covers the whole system.
    fn shards(&self) -> Vec<String> {
        Vec::new()
    }

    /// Returns the shard that holds `log`, or an empty string if unknown.
    fn shard_of(&self, _log: &str) -> String {
        String::new()
    }

    /// Returns the balancer, if the client spreads load over nodes. The workload then checks the health of nodes that
    /// are out of service by calling [`OpClient::request`].
    fn balancer(&self) -> Option<&Balancer> {
        None
    }

    /// Returns whether an attempt with an unknown outcome is safe to repeat.
    fn idempotent(&self) -> bool {
        true
    }

    /// Returns what the system guarantees about its puts. It decides what may happen to the canaries after the load.
    fn guarantee(&self) -> Guarantee {
        Guarantee::STRICTEST
    }

    /// Tries each connection that the client has kept open, once after the load. Returns the node and the defect of one that is still
    /// open but does not work within `timeout`. The load may not have used that connection since the fault.
    async fn broken_connection(&self, _timeout: Duration) -> Option<(String, String)> {
        None
    }

    /// Closes the connections that the client keeps open. Called once after the load, so that the final checks show a
    /// node that accepts no new ones.
    fn close_connections(&self) {}

    /// Returns whether the client stores only the IDs of items, all in the log
    /// [`ID_SET`](firedrill_core::history::ID_SET).
    fn stores_set(&self) -> bool {
        false
    }

    /// Returns whether [`OpClient::read`] works. A queue can only be consumed.
    fn reads(&self) -> bool {
        true
    }

    /// Creates the consumer, if the system is a broker. Called once.
    fn consumer(&self) -> Option<Arc<dyn Consumer>> {
        None
    }

    /// Returns the client for a `send` load, if the system has sessions.
    fn sessions(&self) -> Option<Arc<dyn SessionClient>> {
        None
    }

    /// Creates what the system needs to hold `logs`, and what the client opens ahead of the load. Called once, before the first operation.
    ///
    /// # Errors
    /// Returns the reason why that failed.
    async fn set_up(&self, _logs: &[String]) -> Result<(), String> {
        Ok(())
    }

    /// Returns the timeout of one call of [`OpClient::read`], after `puts` puts to all logs. By default it is 3 s, and
    /// 1 ms for each put.
    fn read_timeout(&self, puts: u64) -> Duration {
        Duration::from_secs(3 + puts / 1000)
    }

    /// Appends an item and returns its position in the log, if the system reports one.
    async fn put(&self, _put: &Put, _route: &Route) -> AttemptResult<Option<u64>> {
        unsupported("put")
    }

    /// Prepares for [`OpClient::register`] with these kinds of read. Called once, before [`OpClient::set_up`].
    ///
    /// # Errors
    /// Returns what the client lacks.
    fn enable_registers(&self, _modes: &[ReadMode]) -> Result<(), String> {
        Err("the client has no registers; use a `put` load".to_owned())
    }

    /// Reads, writes or conditionally replaces the value of a key.
    async fn register(&self, _request: &RegisterRequest, _route: &Route) -> AttemptResult<RegisterReply> {
        unsupported("register")
    }

    /// Sends a generic request.
    async fn request(&self, _route: &Route) -> AttemptResult<()> {
        unsupported("request")
    }

    /// Ensures that no earlier put can still take effect.
    async fn fence(&self, timeout: Duration) -> AttemptResult<()>;

    /// Reads a whole log, linearizably.
    async fn read(&self, _log: &str, _timeout: Duration) -> AttemptResult<Vec<ReadItem>> {
        unsupported("read")
    }

    /// Returns whether [`OpClient::read_through`] works. Each node is then asked for every log at the end, even a
    /// follower that has never served.
    fn reads_through_nodes(&self) -> bool {
        false
    }

    /// Reads a whole log or inbox as a client of one node does. `node` is an index into the balancer's names.
    async fn read_through(&self, _node: usize, _log: &str) -> AttemptResult<Vec<ReadItem>> {
        unsupported("read_through")
    }
}

fn unsupported<T>(method: &str) -> AttemptResult<T> {
    let reason = format!("the client does not implement `{method}`");
    AttemptResult::failed(CallFailure::rejected(reason))
}
