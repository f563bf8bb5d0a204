//! The options of a simulation, and how a seed selects them.

use std::time::Duration;

use chat_node::InjectedBug;
use chat_state::chat::validate::GROUP_MEMBERS_MAX;

use crate::matrix_cell;

/// Parameters of a simulation.
#[derive(Clone, Debug)]
pub struct SimOptions {
    /// Seed for all random choices.
    pub seed: u64,
    /// Number of nodes. Ids start at 1.
    pub nodes: u64,
    /// Number of shards.
    pub shards: u32,
    /// Number of users, each with two subscribed devices.
    pub users: u32,
    /// Maximum group size.
    pub group_max: u64,
    /// Duration of the fault phase.
    pub faults: Duration,
    /// Whether each shard is on only three nodes instead of all, so that replicas can move.
    pub spread: bool,
    /// Whether both protocol versions run during the fault phase. Each start picks a version at random, or uses the one
    /// installed by a rollout. Afterwards all nodes are upgraded, and every shard must activate version 2.
    pub mixed_versions: bool,
    /// Whether user logs and outboxes are small, so that they fill often and devices fall behind. Also makes sign-ups
    /// need a code.
    pub small_limits: bool,
    /// A matrix cell to run instead of a random fault schedule.
    pub cell: Option<matrix_cell::Cell>,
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
            // A limit of 2 makes the three users compete for membership. Some seeds use the production limit.
            group_max: if seed % 32 == 9 { GROUP_MEMBERS_MAX } else { 2 },
            faults: Duration::from_secs(6),
            mixed_versions: (seed / 4) % 3 == 1,
            small_limits: seed % 9 == 5,
            cell: None,
            injected_bug: None,
            lying_disks: false,
            ack_before_sync: false,
            thread_rng: false,
            keep_lines: false,
        }
    }

    /// Returns the options for the matrix cell that `seed` selects, modulo the number of cells.
    #[must_use]
    pub fn matrix_cell(seed: u64) -> Self {
        let cells = matrix_cell::cells();
        let at = usize::try_from(seed).unwrap_or(0) % cells.len();
        Self {
            nodes: matrix_cell::NODES,
            spread: true,
            shards: 3,
            users: 3,
            group_max: 2,
            mixed_versions: cells[at].kind.versions().is_some(),
            small_limits: false,
            cell: Some(cells[at]),
            ..Self::from_seed(seed)
        }
    }
}
