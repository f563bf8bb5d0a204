//! Broadcasts directives to devices, and counts how many have acknowledged the last change and how many are affected.

use std::{collections::BTreeMap, time::Duration};

use firedrill_core::base::RunClock;
use tokio::sync::watch;

/// Timeout for devices to acknowledge a change.
const ACK_TIMEOUT: Duration = Duration::from_secs(1);
const MILLION: u64 = 1_000_000;

/// The active directives, by fault ID.
pub(crate) type Directives<T> = BTreeMap<String, T>;

/// Converts a fraction to millionths.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "from 0 to 1000000"
)]
pub(crate) const fn millionths(share: f64) -> u64 {
    (share.clamp(0.0, 1.0) * 1e6) as u64
}

/// Returns whether a device with the random number `drawn` falls within `share` millionths.
pub(crate) const fn is_selected(share: u64, drawn: u64) -> bool {
    drawn % MILLION < share
}

/// The directives for a set of devices, with their acknowledgements.
#[derive(Debug)]
pub struct ClientBroadcast<T> {
    directives: watch::Sender<Directives<T>>,
    counts: watch::Sender<DeviceCounts>,
}

/// Counts of all devices, those that acknowledged the last change, and those that are affected.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct DeviceCounts {
    pub(crate) devices: u64,
    acknowledged: u64,
    pub(crate) affected: u64,
}

impl<T> Default for ClientBroadcast<T> {
    fn default() -> Self {
        Self {
            directives: watch::Sender::new(Directives::new()),
            counts: watch::Sender::default(),
        }
    }
}

impl<T> ClientBroadcast<T> {
    /// Sets the directive of `id`, or removes it if `None`. Returns once all devices have acknowledged or the timeout
    /// expires.
    pub(crate) async fn set(&self, clock: RunClock, id: &str, directive: Option<T>) -> DeviceCounts {
        self.counts.send_modify(|counts| counts.acknowledged = 0);
        self.directives.send_modify(|directives| {
            directives.remove(id);
            directives.extend(directive.map(|directive| (id.to_owned(), directive)));
        });
        let mut counts = self.counts.subscribe();
        // A device that is reconnecting sees the change before its next connection, so do not wait for it.
        tokio::select! {
            biased;
            _ = counts.wait_for(|counts| counts.acknowledged >= counts.devices) => {}
            () = clock.sleep(ACK_TIMEOUT) => {}
        }
        *self.counts.borrow()
    }

    /// Registers a device and returns its receiver for directives.
    pub(crate) fn register(&self) -> watch::Receiver<Directives<T>> {
        self.counts.send_modify(|counts| counts.devices += 1);
        self.directives.subscribe()
    }

    /// Acknowledges a change for one device, with whether it was and is now affected.
    pub(crate) fn acknowledged(&self, was: bool, is: bool) {
        // The last acknowledgement ends the wait, so the other count must be complete by then.
        self.update_affected(was, is);
        self.counts.send_modify(|counts| counts.acknowledged += 1);
    }

    /// Updates the count of affected devices without acknowledging a change.
    pub(crate) fn update_affected(&self, was: bool, is: bool) {
        self.counts
            .send_modify(|counts| counts.affected = counts.affected + u64::from(is) - u64::from(was));
    }
}
