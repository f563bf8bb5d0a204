//! The options of a simulation, and how a seed selects them.

use std::time::Duration;

use chat_node::InjectedBug;

/// Parameters of a simulation.
#[derive(Clone, Debug)]
pub struct SimOptions {
    /// Seed for all random choices.
    pub seed: u64,
    /// Number of nodes. Ids start at 1.
    pub nodes: u64,
    /// Number of shards.
    pub shards: u32,
    /// Number of clients that write.
    pub users: u32,
    /// Duration of the fault phase.
    pub faults: Duration,
    /// Whether each shard is on only three nodes instead of all, so that replicas can move.
    pub spread: bool,
    /// Whether each start during the fault phase picks a protocol version at random. Afterwards all nodes are upgraded,
    /// and every shard must activate version 2.
    pub mixed_versions: bool,
    /// Bug to inject into the service. Requires a build with injected bugs.
    pub injected_bug: Option<InjectedBug>,
    /// Makes log syncs do nothing. This bug is in the disk, so it works in every build.
    pub lying_disks: bool,
    /// Makes nodes send votes and acknowledgements before syncing. Requires a build with injected bugs.
    pub ack_before_sync: bool,
    /// Adds unseeded randomness to delays, which the determinism test must detect.
    pub thread_rng: bool,
    /// Keeps the trace lines in addition to their digest.
    pub keep_lines: bool,
}

impl SimOptions {
    /// Derives options from a seed: one to three shards, and usually three nodes. Some seeds use five nodes, or four
    /// with movable replicas.
    #[must_use]
    pub fn from_seed(seed: u64) -> Self {
        Self {
            seed,
            nodes: match seed % 16 {
                12.. => 4,
                7 => 5,
                _ => 3,
            },
            spread: seed % 16 >= 12,
            shards: 1 + u32::try_from(seed % 3).unwrap_or(0),
            users: 3,
            faults: Duration::from_secs(6),
            mixed_versions: (seed / 4) % 3 == 1,
            injected_bug: None,
            lying_disks: false,
            ack_before_sync: false,
            thread_rng: false,
            keep_lines: false,
        }
    }
}
