//! Disconnects a fraction of the devices and keeps each offline until its own reconnect time or the heal.

use std::time::Duration;

use crate::error::WorkloadError;
use firedrill_core::base::{Nanos, RunClock};
use rand::{Rng as _, RngExt as _};
use rand_chacha::ChaCha8Rng;

use crate::broadcast::{ClientBroadcast, DeviceCounts, Directives, is_selected, millionths};

/// A directive for devices to disconnect.
#[derive(Clone, Copy, Debug)]
pub struct DisconnectDirective {
    /// Fraction of devices affected, in millionths.
    share: u64,
    since: Nanos,
    /// Fraction of those that reconnect on their own, in millionths, and the period over which they do.
    reconnect: Option<(u64, Duration)>,
}

/// The active disconnect directives, by fault ID.
pub(crate) type DisconnectDirectives = Directives<DisconnectDirective>;

/// How long a device stays disconnected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum DisconnectedUntil {
    /// Until this time.
    At(Nanos),
    /// Until the directive is released.
    Released,
}

impl DisconnectDirective {
    /// Returns how long a device stays disconnected, or `None` if it is not affected. `rng` is the device's random
    /// stream for this directive.
    pub(crate) fn disconnected_until(&self, mut rng: ChaCha8Rng) -> Option<DisconnectedUntil> {
        if !is_selected(self.share, rng.next_u64()) {
            return None;
        }
        let reconnect = self.reconnect.filter(|(share, _)| is_selected(*share, rng.next_u64()));
        Some(reconnect.map_or(DisconnectedUntil::Released, |(_, over)| {
            DisconnectedUntil::At(self.since.plus(over.mul_f64(rng.random_range(0.0..1.0))))
        }))
    }
}

/// Disconnects devices and releases them.
pub type DisconnectControl = ClientBroadcast<DisconnectDirective>;

impl DisconnectControl {
    /// Disconnects a `share` of the devices, chosen by fault `id`. `reconnect` is the fraction of them that reconnect
    /// on their own, and the period over which they do. Returns once they have disconnected.
    ///
    /// # Errors
    /// Fails if no device disconnected.
    pub async fn hold(
        &self,
        id: &str,
        share: f64,
        reconnect: Option<(f64, Duration)>,
        clock: RunClock,
    ) -> Result<(Nanos, String), WorkloadError> {
        let directive = DisconnectDirective {
            share: millionths(share),
            since: clock.now(),
            reconnect: reconnect.map(|(share, over)| (millionths(share), over)),
        };
        let DeviceCounts { devices, affected, .. } = self.set(clock, id, Some(directive)).await;
        if affected == 0 {
            return Err(WorkloadError::NoEffect(format!(
                "none of {devices} devices disconnected"
            )));
        }
        Ok((
            directive.since,
            format!("{affected} of {devices} devices have closed their streams"),
        ))
    }

    /// Ends a [`DisconnectControl::hold`]. Returns once the devices that no other fault holds have started
    /// reconnecting.
    pub async fn release(&self, id: &str, clock: RunClock) -> (Nanos, String) {
        let DeviceCounts { devices, affected, .. } = self.set(clock, id, None).await;
        (clock.now(), format!("{affected} of {devices} devices are disconnected"))
    }

    /// Records that a device has reconnected on its own.
    pub(crate) fn reconnected(&self) {
        self.update_affected(true, false);
    }
}

#[cfg(test)]
mod tests {
    use firedrill_core::base::RngStreams;

    use super::*;

    #[test]
    fn share_disconnects_and_reconnects_are_spread_evenly() {
        let directive = DisconnectDirective {
            share: 500_000,
            since: Nanos::from_millis(1000),
            reconnect: Some((800_000, Duration::from_secs(10))),
        };
        let of = |device: u32| directive.disconnected_until(RngStreams::new(1).stream(&format!("away x {device}")));
        let affected: Vec<DisconnectedUntil> = (0..10_000).filter_map(of).collect();
        let near = |count: usize, expected: usize| {
            assert!(count.abs_diff(expected) < expected / 10, "{count}, not {expected}")
        };
        near(affected.len(), 5000);
        near(
            affected
                .iter()
                .filter(|until| **until == DisconnectedUntil::Released)
                .count(),
            1000,
        );
        for second in 1..11 {
            let in_second = |until: &&DisconnectedUntil| {
                **until >= DisconnectedUntil::At(Nanos::from_millis(second * 1000))
                    && **until < DisconnectedUntil::At(Nanos::from_millis((second + 1) * 1000))
            };
            assert!(
                affected.iter().filter(in_second).count().abs_diff(400) < 80,
                "second {second}"
            );
        }
        assert!(
            DisconnectedUntil::Released > DisconnectedUntil::At(Nanos(u64::MAX)),
            "an indefinite disconnect outlasts any timed one"
        );
    }
}
