//! A workload made of the test's own async closures.

use std::{net::SocketAddr, time::Duration};

use firedrill_workload::items::{Closures, Failure};
use serde_json::{Value, json};

use super::{Cluster, Error, Result, Traffic, draft::text};

/// A stream of operations that the test's own closure performs. It runs on any cluster, which then needs no client,
/// and cannot be combined with other streams.
///
/// ```no_run
/// # use firedrill::drill::{Cluster, Operations, Result};
/// # async fn insert(_: std::net::SocketAddr, _: u64) -> std::io::Result<()> { Ok(()) }
/// # async fn list(_: std::net::SocketAddr) -> std::io::Result<Vec<u64>> { Ok(Vec::new()) }
/// # async fn drill(cluster: Cluster) -> Result {
/// let address = cluster.client_address("n1")?;
/// let writes = Operations::per_second(200, async move |id| Ok(insert(address, id).await?))
///     .read_back(async move || Ok(list(address).await?));
/// let load = cluster.load(writes).start().await?;
/// # Ok(()) }
/// ```
///
/// Each call runs on a thread of its own inside a tokio runtime that firedrill owns, so it may block. A client that was
/// connected on the test's current-thread runtime makes progress only while the test awaits; do not block that thread.
///
/// A panic in a closure ends the drill with [`Error::Harness`].
#[derive(Clone, Debug)]
#[must_use = "traffic does nothing until it is passed to `Cluster::load`"]
pub struct Operations {
    closures: Closures,
    entry: Value,
}

impl Operations {
    /// Calls `operation` `rate` times per second, whether or not earlier calls have returned, each time with a new ID.
    ///
    /// `Ok` is recorded as acknowledged, [`Failure::definite`] as failed, and any other error or a timeout as unknown.
    /// Operations are not retried. Their class in metrics and budgets is `put` with a read-back, else `request`.
    pub fn per_second(rate: u32, operation: impl AsyncFn(u64) -> Result<(), Failure> + Send + Sync + 'static) -> Self {
        let once = json!({ "attempts": 1, "base": "20ms", "cap": "1s" });
        Self {
            closures: Closures::new(operation),
            entry: json!({ "rate": format!("{rate}/s"), "retry": once }),
        }
    }

    /// Checks for lost writes. `read_back` returns every stored ID once, in any order, and at most a million. It must
    /// see all writes acknowledged before the call. Without it, data loss is not checked.
    ///
    /// It is called before the first operation, when it must return no ID, and after the last. Errors are retried for
    /// 15 s. If the last read does not succeed, the run is inconclusive.
    pub fn read_back<I: IntoIterator<Item = u64>>(
        mut self,
        read_back: impl AsyncFn() -> Result<I, Failure> + Send + Sync + 'static,
    ) -> Self {
        self.closures.set_read_back(read_back);
        self
    }

    /// Sets the timeout of each call of the read-back. Defaults to 30 s.
    pub const fn read_back_timeout(mut self, timeout: Duration) -> Self {
        self.closures.read_timeout = timeout;
        self
    }

    /// Sets the timeout of each operation, after which its future is dropped. Defaults to 2 s.
    pub fn timeout(self, timeout: Duration) -> Self {
        self.field("timeout", text(timeout))
    }

    /// Sets any other field of the `load` entry, such as `rate`. `retry` applies only to definite failures.
    pub fn field(mut self, name: &str, value: impl Into<Value>) -> Self {
        self.entry[name] = value.into();
        self
    }
}

impl Traffic for Operations {
    fn entry(self) -> Value {
        match self.closures.reads_back() {
            true => self.field("put", json!({ "keys": 1 })).entry,
            false => self.field("request", json!({})).entry,
        }
    }

    fn closures(&self) -> Option<Closures> {
        Some(self.closures.clone())
    }
}

impl Cluster {
    /// Returns the address for [`Operations`] to reach the client port of `node`. Unlike [`Cluster::addresses`], it is
    /// subject to network faults on the client plane.
    ///
    /// # Errors
    /// Fails if the node is unknown or clients do not connect to it.
    pub fn client_address(&self, node: &str) -> Result<SocketAddr> {
        let addresses = self.run_thread().run().client_addresses();
        addresses.get(node).copied().ok_or_else(|| {
            let known = Vec::from_iter(addresses.keys());
            Error::Invalid(format!(
                "clients have no link to `{node}`; use one of {known:?}, or `Cluster::addresses`"
            ))
        })
    }
}
