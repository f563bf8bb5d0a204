//! What a history holds about the machine that the harness runs on.

use serde::{Deserialize, Serialize};

use crate::base::Nanos;

/// The host's load in one interval. A value is `None` if the kernel does not report it. Simulated runs have no samples.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct HostSample {
    /// The start of the interval.
    pub from: Nanos,
    /// Its end.
    pub at: Nanos,
    /// The number of processors that the run may use.
    pub processors: u32,
    /// How many of them other programs used, on average.
    pub other_processors: Option<f64>,
    /// How many threads of other programs stayed runnable for 60 ms at its end. Counted only while the run competes with them.
    pub other_threads: Option<u32>,
    /// The share of the interval, 0 to 1, in which some task waited for a processor (`some` in /proc/pressure/cpu).
    pub cpu_pressure: Option<f64>,
    /// For how long none of the processors was idle that one thread of the run may use, in milliseconds. Only stretches of at least
    /// 50 ms count.
    #[serde(default)]
    pub saturated_ms: f64,
    /// The longest time that one thread of the run spent waiting for a processor, in milliseconds.
    pub run_queue_ms: Option<f64>,
    /// The sum of that time over all threads of the run. It is `None` if threads or processes did much work and exited within the
    /// interval, because their waits are then unknown.
    pub run_queue_total_ms: Option<f64>,
    /// The share of the processors' time, 0 to 1, that the hypervisor gave to other machines.
    pub steal: f64,
    /// The mean latency of the disk requests that completed, in milliseconds.
    pub disk_latency_ms: Option<f64>,
    /// The bytes that the run itself read from and wrote to storage.
    pub own_disk_bytes: u64,
}
