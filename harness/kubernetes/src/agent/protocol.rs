//! The requests of the controller to an agent. Each names its response.

use std::time::Duration;

use firedrill_backend::direct_links::{Probe, SourceRule};
use serde::{Deserialize, Serialize};

/// How long a lease lasts after its last use.
pub(crate) const LEASE_TTL: Duration = Duration::from_millis(1500);

/// A request. One with an unknown lease gets `NOT_FOUND`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    /// Returns the [`Features`].
    Describe,
    /// Returns the id of a new lease.
    Acquire,
    Renew(String),
    /// Undoes the lease's faults.
    Release(String),
    /// Holds a lease, the UID of a pod, and what to do with that pod.
    Command(String, String, Command),
}

/// An action on a pod. Strings are container ids.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Command {
    /// Returns the container's first [`Process`], or nothing if it has exited.
    Inspect(String),
    /// Returns the evidence as text, like the next.
    Kill(String),
    Freeze(String),
    /// Returns the evidence as text, and whether the container was no longer frozen.
    Thaw(String),
    /// Creates an empty packet filter, and returns its probe port.
    OpenFilter,
    SetRules(Vec<SourceRule>),
    Counts,
    Exchange(Vec<Probe>),
    /// Returns a connection from the pod to a NodePort, if it has one.
    FindNodePort,
}

/// Why an agent cannot apply each kind of network fault, if it cannot.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Features {
    pub(crate) no_filter: Option<String>,
    pub(crate) no_bandwidth: Option<String>,
    pub(crate) no_delay: Option<String>,
}

/// A process on the agent's host.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Process {
    pub(crate) pid: u32,
    /// Time since its start, to 10 ms.
    pub(crate) age: Duration,
}
