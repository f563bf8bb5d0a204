//! What a history holds about a system that runs in pods.

use serde::{Deserialize, Serialize};

use crate::base::Nanos;

/// A node's container ended, and its successor became ready. The times are in this order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PodRestart {
    /// The system.
    pub system: String,
    /// The node.
    pub node: String,
    /// Whether the successor is in a new pod, rather than restarted by the kubelet.
    pub new_pod: bool,
    /// When the container was seen to have ended.
    pub exited: Nanos,
    /// When the run stopped keeping the node down. Equals `exited` if it never did.
    pub released: Nanos,
    /// When the successor's first process began, to 10 ms.
    pub started: Nanos,
    /// When it passed the scenario's readiness check.
    pub at: Nanos,
}

/// Operations that a remote load generator recorded may be misplaced on the run's clock by this much.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClockError {
    /// The system.
    pub system: String,
    /// The generator's pod.
    pub generator: String,
    /// When the generator ended.
    pub at: Nanos,
    /// The largest error of a recorded time, in nanoseconds.
    pub error_ns: u64,
}

crate::register_event!(PodRestart, "pod_restart");
crate::register_event!(ClockError, "clock_error");
