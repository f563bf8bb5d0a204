//! Workload types and the handle to a running workload.

use std::time::Duration;

use firedrill_core::{base::Exit, history::RegisterReply};
use firedrill_workload::{
    client::RegisterRequest,
    items::{Closures, Failure},
};
use serde_json::{Map, Value, json};

use super::{Cluster, Error, Result, Run, draft::text};

/// A stream of operations, equivalent to one entry in a scenario's `load`.
pub trait Traffic {
    /// Returns the entry in scenario format. It is validated when the workload starts.
    fn entry(self) -> Value;

    /// Returns the closures that perform the operations, or `None` if the system's own client does.
    fn closures(&self) -> Option<Closures> {
        None
    }
}

/// Any `load` entry in scenario format. See docs/scenarios.md.
impl Traffic for Value {
    fn entry(self) -> Value {
        self
    }
}

/// Defines a traffic type with the methods common to all of them.
macro_rules! traffic {
    ($($(#[$doc:meta])* $Type:ident: $key:literal { $($field:literal: $value:expr),* })*) => {$(
        $(#[$doc])*
        #[derive(Clone, Debug)]
        #[must_use = "traffic does nothing until it is passed to `Cluster::load`"]
        pub struct $Type {
            what: Map<String, Value>,
            entry: Map<String, Value>,
        }

        impl $Type {
            /// Creates a stream of `rate` evenly spaced operations per second.
            pub fn per_second(rate: u32) -> Self {
                let entry = Map::from_iter([("rate".to_owned(), format!("{rate}/s").into())]);
                let what = Map::from_iter([$(($field.to_owned(), json!($value))),*]);
                Self { what, entry }
            }

            /// Sets the timeout of each attempt. Defaults to 2 s.
            pub fn timeout(mut self, timeout: Duration) -> Self {
                self.entry.insert("timeout".to_owned(), text(timeout));
                self
            }

            /// Adds a probe that sends `rate` evenly spaced operations per second to measure availability gaps.
            pub fn probe(mut self, rate: u32) -> Self {
                self.entry.insert("probe".to_owned(), format!("{rate}/s").into());
                self
            }

            /// Sets any other field of the `load` entry, such as `retry`.
            pub fn field(mut self, name: &str, value: impl Into<Value>) -> Self {
                self.entry.insert(name.to_owned(), value.into());
                self
            }

            fn with(mut self, name: &str, value: impl Into<Value>) -> Self {
                self.what.insert(name.to_owned(), value.into());
                self
            }
        }

        impl Traffic for $Type {
            fn entry(self) -> Value {
                let mut entry = self.entry;
                if let Value::Object(own) = entry.entry($key).or_insert_with(|| Value::Object(Map::new())) {
                    own.extend(self.what);
                }
                Value::Object(entry)
            }
        }
    )*};
}

traffic! {
    /// Users send each other messages and receive them on their devices. Defaults to 100 users.
    SendMessages: "send" { "users": 100 }
    /// command: opaque requests that are only checked for a successful response.
    Request: "request" {}
    /// command, with a key-value client: writes to keys. Defaults to 100 keys.
    Put: "put" { "keys": 100 }
    /// command, with a key-value client: reads, writes and compare-and-sets, which are checked for linearizability.
    Registers: "register" {}
}

impl SendMessages {
    /// Sets the number of users.
    pub fn users(self, users: u32) -> Self {
        self.with("users", users)
    }

    /// Sets the number of connected devices per user. Defaults to 1.
    pub fn devices(self, devices: u32) -> Self {
        self.with("devices", devices)
    }

    /// Sets the message size in bytes. Defaults to 256.
    pub fn bytes(self, bytes: u32) -> Self {
        self.with("size", format!("{bytes}B"))
    }
}

impl Request {
    /// Sets the number of sessions that send requests. Defaults to 8.
    pub fn sessions(self, sessions: u32) -> Self {
        self.with("sessions", sessions)
    }

    /// http: sets the request path. grpc_health: sets the service name.
    pub fn path(self, path: &str) -> Self {
        self.with("path", path)
    }

    /// http: sets the method, in upper case. Defaults to GET.
    pub fn method(self, method: &str) -> Self {
        self.with("method", method)
    }

    /// http: adds a header. Its value is stored with the run, so use test credentials.
    pub fn header(mut self, name: &str, value: &str) -> Self {
        self.what.entry("headers").or_insert_with(|| json!({}))[name] = value.into();
        self
    }

    /// http: sets the body. `Content-Type` defaults to `application/json`.
    pub fn body(self, body: &str) -> Self {
        self.with("body", body)
    }

    /// http: sets the status codes that count as success. Defaults to any 2xx.
    pub fn status(self, codes: &[u16]) -> Self {
        self.with("status", codes)
    }

    /// tcp: sets the text to send after connecting.
    pub fn send(self, text: &str) -> Self {
        self.with("send", text)
    }

    /// tcp: sets the expected prefix of the response. http: sets that of the response's body.
    pub fn expect(self, text: &str) -> Self {
        self.with("expect", text)
    }

    /// http: sets text that the response's body must contain.
    pub fn contains(self, text: &str) -> Self {
        self.with("contains", text)
    }

    /// http: sets text that the response's body must not contain.
    pub fn excludes(self, text: &str) -> Self {
        self.with("excludes", text)
    }

    /// http: counts the start of a body that never ends as a success.
    pub fn stream(self) -> Self {
        self.with("stream", true)
    }
}

impl Put {
    /// Sets the number of keys.
    pub fn keys(self, keys: u32) -> Self {
        self.with("keys", keys)
    }

    /// Sets the value size in bytes. Defaults to 256.
    pub fn bytes(self, bytes: u32) -> Self {
        self.with("size", format!("{bytes}B"))
    }
}

impl Registers {
    /// Sets the number of keys in use at a time. Defaults to 4.
    pub fn keys(self, keys: u32) -> Self {
        self.with("keys", keys)
    }

    /// Lets replicas answer reads from their own copies.
    pub fn local_reads(self) -> Self {
        self.with("reads", "local")
    }

    /// Performs each operation with the test's own closure, on any cluster. The closure runs and fails like that of
    /// [`Operations`](super::Operations). The store must hold none of the keys at first.
    pub fn through(
        self,
        operation: impl AsyncFn(RegisterRequest) -> std::result::Result<RegisterReply, Failure> + Send + Sync + 'static,
    ) -> impl Traffic {
        WithClosures(self.entry(), Closures::of_registers(operation))
    }
}

struct WithClosures(Value, Closures);

impl Traffic for WithClosures {
    fn entry(self) -> Value {
        self.0
    }

    fn closures(&self) -> Option<Closures> {
        Some(self.1.clone())
    }
}

/// Builder for a [`Load`].
#[derive(Debug)]
#[must_use = "a load does nothing until it is started"]
pub struct LoadBuilder<'a> {
    cluster: &'a Cluster,
    entries: Vec<Value>,
    closures: Option<Closures>,
}

impl Cluster {
    /// Returns a builder for the workload. The workload is open-loop: its schedule is fixed in advance and never waits
    /// for responses. A cluster has one workload; [`LoadBuilder::and`] adds more streams to it.
    pub fn load(&self, traffic: impl Traffic) -> LoadBuilder<'_> {
        LoadBuilder::new(self).and(traffic)
    }
}

impl<'a> LoadBuilder<'a> {
    pub(super) const fn new(cluster: &'a Cluster) -> Self {
        Self {
            cluster,
            entries: Vec::new(),
            closures: None,
        }
    }

    /// Adds another stream of operations.
    pub fn and(mut self, traffic: impl Traffic) -> Self {
        self.closures = self.closures.or(traffic.closures());
        self.entries.push(traffic.entry());
        self
    }

    /// Creates the accounts and sessions that the workload needs, and starts sending.
    ///
    /// # Errors
    /// Fails if a value is invalid, the cluster already has a workload, or preparation fails.
    pub async fn start(self) -> Result<Load<'a>> {
        let Self {
            cluster,
            entries,
            closures,
        } = self;
        if closures.is_some() && entries.len() > 1 {
            let reason = "`Operations` cannot be combined with another stream; send both from one closure";
            return Err(Error::Invalid(reason.to_owned()));
        }
        let plan = cluster.draft().plan_with(&entries, &[], closures.is_some())?;
        let run_thread = cluster.run_thread();
        run_thread.explain(run_thread.run().load(plan, closures).await).await?;
        *cluster.loads() = entries;
        run_thread.mark_loaded();
        Ok(Load { cluster })
    }
}

/// A running workload. It continues until [`Load::finish`] is called or the cluster is dropped.
#[derive(Debug)]
pub struct Load<'a> {
    cluster: &'a Cluster,
}

impl Load<'_> {
    /// Waits until the workload has been continuously steady for `duration`, which establishes the baseline for
    /// recovery. Call it once, before the first fault. The timeout is `steady_state.timeout`, which defaults to one
    /// minute.
    ///
    /// # Errors
    /// Returns [`Error::Inconclusive`] if steady state is not reached. This ends the run.
    pub async fn steady(&self, duration: Duration) -> Result<()> {
        let run_thread = self.cluster.run_thread();
        run_thread.explain(run_thread.run().steady(duration).await).await
    }

    /// Heals all faults, waits for the workload to settle, stops it, drains pending deliveries, reads the data back,
    /// tears the cluster down and runs the checks.
    ///
    /// # Errors
    /// Fails if the run ended early. Returns [`Error::Inconclusive`] if its final metrics contradict what
    /// [`Fault::recovered`](super::Fault::recovered) returned. Failed checks are reported by
    /// [`Run::verdict`] instead.
    pub async fn finish(self) -> Result<Run> {
        let run_thread = self.cluster.run_thread();
        run_thread.explain(run_thread.run().finish().await).await?;
        let ended = run_thread.ended().await;
        let read_error = |reason: String| Error::Harness(run_thread.report(&[reason]));
        if ended.results.is_none() {
            return Err(Error::from_outcome(&ended, run_thread.report(&ended.reasons)));
        }
        let analysis =
            firedrill_analysis::verdict::analyze(run_thread.dir()).map_err(|error| read_error(error.to_string()))?;
        if analysis.exit() == Exit::Inconclusive && !analysis.contradicted_recoveries.is_empty() {
            return Err(Error::Inconclusive(run_thread.report(&ended.reasons)));
        }
        let passed = ended.exit_code == i32::from(Exit::Pass.code());
        let failure = (!passed).then(|| Error::from_outcome(&ended, run_thread.report(&ended.reasons)));
        Ok(Run::new(analysis, failure))
    }
}
