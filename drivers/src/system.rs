//! What a driver implements for one kind of system. Deadlines, pings and failover of the consumer are in `serve`.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use anyhow::{Context, Result, bail};
use firedrill_proto::firedrill::v1::{
    ConsumedMessage, DriverFeatures, DriverNode, PerformRequest, PerformResponse, ReplicaStatus, StoredItem,
};
use tokio::sync::mpsc;
use tonic::async_trait;

use crate::{queue::Queued, sessions::Messaging};

/// The log for health checks and other writes of the driver's own. firedrill's log names have no `_`.
///
/// Only a write shows that a node would accept a write: a leader without a quorum still answers queries.
pub const OWN_LOG: &str = "_driver";

/// A system under test. Any call may be cancelled at its deadline.
#[async_trait]
pub trait System: Send + Sync + 'static {
    /// A connection on which one put can be sent.
    type Connection: Send;

    /// Whether [`Self::status`] can tell the leader only while there are writes.
    const STATUS_NEEDS_WRITES: bool = false;

    /// Creates the driver of one shard, which is 0 unless the features include `shards`. The nodes are not running yet.
    fn new(nodes: Vec<DriverNode>, shard: usize) -> Self;

    fn features() -> DriverFeatures;

    /// Returns the sessions for a `send` load, if the features include `sessions`. They are set up after the system.
    fn sessions(&self) -> Option<Box<dyn Messaging>> {
        None
    }

    /// Creates the stream, queue or table through the node at `address`. Succeeds if it already exists.
    async fn set_up(&self, address: &str) -> Result<()>;

    /// Returns the node that takes puts now. Called only if the features include `routes`.
    fn route(&self) -> Option<&DriverNode> {
        None
    }

    /// Returns an open connection. Nothing has been sent yet, so a failure or timeout here has no effect.
    async fn connect(&self, address: &str) -> Result<Self::Connection>;

    /// Makes one attempt, and returns the position of the item if the system has positions.
    async fn put(&self, connection: Self::Connection, put: PerformRequest) -> Result<Option<u64>, Failure>;

    /// Creates the registers' store, after [`Self::set_up`]. If the load has nothing else, the status is that store's.
    async fn set_up_registers(&self, _address: &str, _has_logs: bool) -> Result<()> {
        bail!("this system has no registers")
    }

    /// Makes one attempt on a register, and sets `value` or `mismatch`.
    async fn register(&self, _: Self::Connection, _: PerformRequest, _: &mut PerformResponse) -> Result<(), Failure> {
        Err(Failure::Failed("this system has no registers".to_owned()))
    }

    /// Consumes through the node at `address`, and returns an error soon after that node stops serving.
    async fn consume(&self, _address: &str, _sink: &Sink) -> Result<()> {
        bail!("this system has no consumer")
    }

    /// Succeeds if every stored message has been sent to the [`Sink`].
    async fn drain(&self) -> Result<()> {
        bail!("this system has no consumer")
    }

    async fn read(&self, _log: &str) -> Result<Vec<StoredItem>> {
        bail!("this system cannot be read back")
    }

    async fn status(&self, node: &DriverNode) -> Result<ReplicaStatus>;
}

/// Why a put was not acknowledged. The text has no ids or addresses.
#[derive(Debug, PartialEq)]
pub enum Failure {
    /// It certainly had no effect.
    Failed(String),
    /// It may take effect.
    Unknown(String),
}

/// Separates the short reason of a [`Failure`] from the full text, which follows on the next line if there is one.
pub fn split_reason(text: &str) -> (String, String) {
    let (reason, detail) = text.split_once('\n').unwrap_or((text, ""));
    (reason.to_owned(), detail.to_owned())
}

/// The stream of consumed messages to firedrill.
#[derive(Clone)]
pub struct Sink {
    pub sender: mpsc::Sender<Queued<ConsumedMessage>>,
    pub count: Arc<AtomicU64>,
}

impl Sink {
    /// Passes a message on, unless it is the driver's own. Acknowledge it to the broker only after this succeeds.
    pub async fn send(&self, message: ConsumedMessage) -> Result<()> {
        if message.log != OWN_LOG {
            let permit = self.sender.reserve().await.context("firedrill stopped consuming")?;
            self.count.fetch_add(1, Ordering::SeqCst);
            permit.send(Queued::Event(message));
        }
        Ok(())
    }
}

/// Returns the address of a node's port that bypasses network faults.
pub fn direct<'a>(node: &'a DriverNode, port: &str) -> Result<&'a str> {
    let address = node.direct.get(port).map(String::as_str);
    address.with_context(|| format!("{} has no port `{port}`; add it to the system's `ports`", node.name))
}
