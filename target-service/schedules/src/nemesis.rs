//! Generates a random fault schedule from a seed, before the run starts.

use std::time::Duration;

use rand::{RngExt as _, seq::IndexedRandom as _};
use rand_chacha::ChaCha8Rng;

/// The node that a fault targets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Victim {
    /// A node by its id.
    Node(u64),
    /// The most recent leader of this shard.
    LeaderOf(u32),
}

/// A nemesis action: a fault, a heal or an admin operation.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Partitions a node from all others in both directions.
    Isolate(Victim),
    /// Blocks a node's outbound traffic.
    Mute(Victim),
    /// Blocks a node's inbound traffic.
    Deafen(Victim),
    /// Blocks traffic from the first node to the second.
    CutOneWay(u64, u64),
    /// Partitions these nodes from all others in both directions.
    Split(Vec<u64>),
    /// Drops this fraction of batches and delays the rest by up to this duration.
    Degrade(f64, Duration),
    /// Heals the network.
    Heal,
    /// Kills the process.
    Crash(Victim),
    /// Cuts the power of one machine.
    PowerLoss(Victim),
    /// Cuts the power of one machine after this many more disk calls, in the middle of an operation.
    CutPower(Victim, u64),
    /// Cuts the power of all machines at once.
    PowerLossAll,
    /// Fails the next sync of the node's log, after which the node must exit.
    FailSync(Victim),
    /// Starts all nodes that are down.
    Restart,
    /// Asks a shard's leader to transfer leadership.
    Transfer(u32),
    /// Moves a replica of a shard to a node without one, or aborts a running move. The number selects the source node
    /// and whether to abort.
    Move(u32, u64),
    /// Stops a node gracefully.
    Stop(Victim),
}

impl Action {
    /// Returns the name of the action's kind.
    #[must_use]
    pub const fn kind(&self) -> &'static str {
        match self {
            Self::Isolate(_) => "isolate",
            Self::Mute(_) => "mute",
            Self::Deafen(_) => "deafen",
            Self::CutOneWay(..) => "one-way",
            Self::Split(_) => "split",
            Self::Degrade(..) => "degrade",
            Self::Heal => "heal",
            Self::Crash(_) => "crash",
            Self::PowerLoss(_) => "power-loss",
            Self::CutPower(..) => "cut-power",
            Self::PowerLossAll => "power-loss-all",
            Self::FailSync(_) => "fail-sync",
            Self::Restart => "restart",
            Self::Transfer(_) => "transfer",
            Self::Move(..) => "move",
            Self::Stop(_) => "stop",
        }
    }
}

/// A scheduled action.
#[derive(Clone, Debug, PartialEq)]
pub struct Step {
    /// Time since the start of the run.
    pub at: Duration,
    /// The action.
    pub action: Action,
}

/// Returns a schedule up to `end` for `nodes` nodes (ids from 1) and `shards` shards. The caller must heal any
/// remaining faults.
#[must_use]
pub fn schedule(rng: &mut ChaCha8Rng, nodes: u64, shards: u32, end: Duration) -> Vec<Step> {
    let mut steps = Vec::new();
    let mut at = Duration::from_millis(rng.random_range(400..1500));
    while at < end {
        let action = action(rng, nodes, shards);
        // Usually restart stopped nodes soon, or little else would be tested.
        let restart = matches!(
            action,
            Action::Crash(_)
                | Action::PowerLoss(_)
                | Action::CutPower(..)
                | Action::PowerLossAll
                | Action::FailSync(_)
                | Action::Stop(_)
        );
        steps.push(Step { at, action });
        if restart && rng.random_bool(0.7) {
            let after = rng.random_range(1..1200);
            steps.push(Step {
                at: at + Duration::from_millis(after),
                action: Action::Restart,
            });
        }
        at += Duration::from_millis(rng.random_range(20..900));
    }
    steps.sort_by_key(|step| step.at);
    steps
}

fn action(rng: &mut ChaCha8Rng, nodes: u64, shards: u32) -> Action {
    let node = rng.random_range(1..=nodes);
    let victim = if rng.random_bool(0.5) {
        Victim::LeaderOf(rng.random_range(0..shards))
    } else {
        Victim::Node(node)
    };
    match rng.random_range(0..100) {
        0..8 => Action::Isolate(victim),
        8..13 => Action::Mute(victim),
        13..18 => Action::Deafen(victim),
        18..24 => {
            let others: Vec<u64> = (1..=nodes).filter(|other| *other != node).collect();
            Action::CutOneWay(node, others.choose(rng).copied().unwrap_or(node))
        }
        24..30 => Action::Split((1..=nodes).filter(|_| rng.random_bool(0.5)).collect()),
        30..36 => Action::Degrade(
            rng.random_range(0.0..0.3),
            Duration::from_millis(rng.random_range(1..150)),
        ),
        36..50 => Action::Heal,
        50..56 => Action::CutPower(victim, rng.random_range(0..40)),
        56..66 => Action::Crash(victim),
        66..76 => Action::PowerLoss(victim),
        76..80 => Action::PowerLossAll,
        80..83 => Action::FailSync(victim),
        83..90 => Action::Restart,
        90..94 => Action::Move(rng.random_range(0..shards), rng.random_range(0..12)),
        94..97 => Action::Transfer(rng.random_range(0..shards)),
        _ => Action::Stop(victim),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use chat_state::env::Streams;

    use super::*;

    #[test]
    fn schedules_are_deterministic_and_cover_all_kinds() {
        let end = Duration::from_secs(6);
        let make = |seed| schedule(&mut Streams::new(seed).stream("nemesis"), 3, 2, end);
        assert_eq!(make(7), make(7));
        assert_ne!(make(7), make(8));
        let kinds: BTreeSet<_> = (0..40).flat_map(make).map(|step| step.action.kind()).collect();
        assert_eq!(kinds.len(), 16, "{kinds:?}");
    }
}
