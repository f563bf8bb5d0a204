//! The time on which a majority's wall clocks agree. Log time will not do for expiry: one wrong clock can advance it.
//!
//! Peers' clocks are read as in Cristian, "Probabilistic clock synchronization" (1989), and only once that time is needed.

use std::{collections::BTreeMap, sync::Arc};

use chat_state::env::Clock;
use firedrill_proto::chat::v1::{ClockSample, peer_message::Message};

use crate::{InjectedBug, config::NodeConfig, replication::net::Net};

const SAMPLE_EVERY_MS: u64 = 500;
/// A sample's error is up to half of its round trip.
const ROUND_TRIP_MS_MAX: u64 = 300;
/// Clocks this close agree.
const SPREAD_MS_MAX: u64 = 100;

pub(crate) struct PeerClocks {
    config: Arc<NodeConfig>,
    clock: Clock,
    /// Each node's wall clock minus this node's monotonic clock, and when that was sampled.
    offsets_ms: BTreeMap<u64, (u64, u64)>,
    next_sample_ms: u64,
}

impl PeerClocks {
    pub(crate) const fn new(config: Arc<NodeConfig>, clock: Clock) -> Self {
        Self {
            config,
            clock,
            offsets_ms: BTreeMap::new(),
            next_sample_ms: 0,
        }
    }

    fn monotonic_ms(&self) -> u64 {
        u64::try_from(self.clock.now().as_millis()).unwrap_or(u64::MAX)
    }

    /// A sample stays valid when its node is gone, but not beyond the next jump of any clock. Otherwise two clocks that
    /// were wrong one after the other could form a majority.
    fn record(&mut self, node: u64, offset_ms: u64) {
        let now_ms = self.monotonic_ms();
        let before = self.offsets_ms.insert(node, (offset_ms, now_ms));
        if before.is_none_or(|it| it.0.abs_diff(offset_ms) > ROUND_TRIP_MS_MAX) {
            self.offsets_ms
                .retain(|_, it| now_ms - it.1 <= SAMPLE_EVERY_MS + ROUND_TRIP_MS_MAX);
        }
    }

    pub(crate) fn sample_if_due(&mut self, net: &mut Net) {
        let asked_ms = self.monotonic_ms();
        self.record(self.config.node, self.clock.wall_ms().saturating_sub(asked_ms));
        if asked_ms < self.next_sample_ms {
            return;
        }
        self.next_sample_ms = asked_ms + SAMPLE_EVERY_MS;
        for peer in self.config.others() {
            net.send(
                peer,
                0,
                Message::Clock(ClockSample {
                    asked_ms,
                    wall_ms: None,
                }),
            );
        }
    }

    pub(crate) fn on_sample(&mut self, from: u64, sample: ClockSample, net: &mut Net) {
        let Some(wall_ms) = sample.wall_ms else {
            return net.send(
                from,
                0,
                Message::Clock(ClockSample {
                    wall_ms: Some(self.clock.wall_ms()),
                    ..sample
                }),
            );
        };
        if let Some(round_trip @ ..=ROUND_TRIP_MS_MAX) = self.monotonic_ms().checked_sub(sample.asked_ms) {
            self.record(from, wall_ms.saturating_sub(sample.asked_ms + round_trip / 2));
        }
    }

    /// Returns the Unix time in milliseconds, unless no majority of `voters` is known to agree on it.
    pub(crate) fn agreed_ms(&self, voters: &[u64]) -> Option<u64> {
        if self.config.inject_bug.has(InjectedBug::ExpireByOwnClock) {
            return Some(self.clock.wall_ms());
        }
        let samples = voters.iter().filter_map(|node| self.offsets_ms.get(node));
        let mut times = Vec::from_iter(samples.map(|it| it.0.saturating_add(self.monotonic_ms())));
        times.sort_unstable();
        let majority = times
            .windows(voters.len() / 2 + 1)
            .find(|it| it[it.len() - 1] - it[0] <= SPREAD_MS_MAX)?;
        Some(majority[majority.len() / 2])
    }
}
