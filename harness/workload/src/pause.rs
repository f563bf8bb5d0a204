//! Pauses a fraction of the devices. They stay connected but stop reading, acknowledging and reconnecting, like a
//! frozen or unreachable phone.

use crate::error::WorkloadError;
use firedrill_core::base::{Nanos, RunClock};

use crate::broadcast::{ClientBroadcast, DeviceCounts, Directives, millionths};

/// The fraction of devices to pause, in millionths, by fault ID.
pub(crate) type PauseShares = Directives<u64>;

/// Pauses devices and resumes them.
pub type PauseControl = ClientBroadcast<u64>;

impl PauseControl {
    /// Pauses a `share` of the devices, chosen by fault `id`. Returns once they are paused.
    ///
    /// # Errors
    /// Fails if no device paused.
    pub async fn hold(&self, id: &str, share: f64, clock: RunClock) -> Result<(Nanos, String), WorkloadError> {
        let at = clock.now();
        let DeviceCounts { devices, affected, .. } = self.set(clock, id, Some(millionths(share))).await;
        if affected == 0 {
            return Err(WorkloadError::NoEffect(format!("none of {devices} devices paused")));
        }
        Ok((
            at,
            format!("{affected} of {devices} devices have stopped reading and acknowledging"),
        ))
    }

    /// Ends a [`PauseControl::hold`]. Returns once the devices that no other fault holds have resumed.
    pub async fn release(&self, id: &str, clock: RunClock) -> (Nanos, String) {
        let DeviceCounts { devices, affected, .. } = self.set(clock, id, None).await;
        (clock.now(), format!("{affected} of {devices} devices are paused"))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::broadcast::is_selected;

    #[tokio::test(start_paused = true)]
    async fn devices_stay_paused_until_every_hold_is_released() {
        let clock = RunClock::start_virtual();
        let pause = Arc::new(PauseControl::default());
        assert!(pause.hold("a", 1.0, clock).await.is_err(), "no devices are registered");
        pause.release("a", clock).await;
        for device in 0..1000_u64 {
            let (pause, mut shares) = (Arc::clone(&pause), pause.register());
            tokio::spawn(async move {
                let mut was = false;
                while shares.changed().await.is_ok() {
                    let is = shares
                        .borrow_and_update()
                        .values()
                        .any(|share| is_selected(*share, device * 1000));
                    pause.acknowledged(std::mem::replace(&mut was, is), is);
                }
            });
        }
        let (_, evidence) = pause.hold("a", 0.25, clock).await.expect("some devices paused");
        assert!(evidence.starts_with("250 of 1000 devices"), "{evidence}");
        let (_, evidence) = pause.hold("b", 0.1, clock).await.expect("some devices paused");
        assert!(evidence.starts_with("250 of"), "{evidence}");
        assert!(pause.release("a", clock).await.1.starts_with("100 of"));
        assert!(pause.release("b", clock).await.1.starts_with("0 of"));
    }
}
