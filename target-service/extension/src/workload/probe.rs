//! Probes: fixed-rate traffic to one conversation on each shard.

use firedrill_workload::LoadSpec;

/// The probe of one shard: two accounts whose conversation is on that shard.
#[derive(Clone, Debug)]
pub(super) struct Probe {
    /// The load that defines the probe.
    pub(super) load: usize,
    pub(super) pair: (usize, usize),
    pub(super) shard: String,
}

/// Returns the index and probe rate of the first load with a probe. One probe per shard is enough.
pub(super) fn probing(loads: &[LoadSpec]) -> Option<(usize, f64)> {
    loads
        .iter()
        .enumerate()
        .find_map(|(number, load)| Some((number, load.probe?.per_s())))
}
