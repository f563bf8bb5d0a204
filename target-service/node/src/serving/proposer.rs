//! Turns commands into log entries of this node.

use chat_state::env::{Clock, Streams};
use firedrill_proto::chat::v1::{BeginGenerationCommand, Command, command};
use rand::RngExt as _;
use rand_chacha::ChaCha8Rng;
use xxhash_rust::xxh3::xxh3_64;

use crate::{config::NodeConfig, serving::stamper::ProposalStamper};

/// Stamps the commands that a node proposes.
pub(crate) struct Proposer {
    node: u64,
    clock: Clock,
    pub(crate) stamper: ProposalStamper,
    /// Random source for generation numbers.
    generations: ChaCha8Rng,
}

impl Proposer {
    pub(crate) fn new(config: &NodeConfig, clock: Clock) -> Self {
        Self {
            node: config.node,
            clock,
            stamper: ProposalStamper::default(),
            generations: Streams::new(config.seed).stream(&format!("generations/{}", config.node)),
        }
    }

    /// Wraps a command with this node's id, a ticket number and the log time.
    pub(crate) fn command(&mut self, command: command::Command) -> Command {
        Command {
            time_ms: self.stamper.time_ms(self.clock.wall_ms(), self.clock.now()),
            proposer: self.node,
            ticket: self.stamper.number(),
            command: Some(command),
        }
    }

    /// See [`ProposalStamper::monotonic_ms`].
    pub(crate) fn monotonic_ms(&mut self) -> u64 {
        self.stamper.monotonic_ms(self.clock.wall_ms(), self.clock.now())
    }

    /// Returns the first command of a restored shard. The wall clock and a random number make its generation unique.
    pub(crate) fn begin_generation(&mut self) -> Command {
        let entropy = [self.clock.wall_ms(), self.generations.random()].map(u64::to_le_bytes);
        let generation = (xxh3_64(&entropy.concat()) >> 2).max(1);
        self.command(command::Command::BeginGeneration(BeginGenerationCommand { generation }))
    }
}
