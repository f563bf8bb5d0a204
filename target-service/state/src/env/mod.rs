//! The environment abstraction: time, randomness, network and disk. The same service code runs on real and simulated
//! implementations.
//!
//! In both cases a node runs on one current-thread tokio runtime. Monotonic time is tokio's clock, which is real in
//! production and paused and auto-advanced in simulation.

mod clock;
mod disk;
mod disk_sim;
#[cfg(test)]
mod disk_tests;
mod disk_volatile;
#[cfg(test)]
mod disk_volatile_tests;
mod transport;
mod unreliable;

pub use clock::{Clock, WallClock};
pub use disk::{Disk, DiskError, DiskFile, DiskResult, RealDisk};
pub use disk::{parent, read_all, replace};
pub use disk_sim::SimDisk;
pub use disk_volatile::VolatileDisk;
pub use transport::Transport;
pub use unreliable::UnreliableTransport;

use rand::SeedableRng as _;
use rand_chacha::ChaCha8Rng;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// A node's seeded randomness. Each use has its own named stream, so adding a use does not affect the others.
#[derive(Clone, Copy, Debug)]
pub struct Streams {
    seed: u64,
}

impl Streams {
    /// Creates the streams for `seed`.
    #[must_use]
    pub const fn new(seed: u64) -> Self {
        Self { seed }
    }

    /// Returns the stream called `name`.
    #[must_use]
    pub fn stream(&self, name: &str) -> ChaCha8Rng {
        ChaCha8Rng::seed_from_u64(xxh3_64_with_seed(name.as_bytes(), self.seed))
    }
}
