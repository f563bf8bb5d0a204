//! The pace and the time limits of a slot handoff.

use std::time::Duration;

use chat_state::chat::SlotState;
use firedrill_proto::chat::v1::SlotStage;

/// Maximum duration of the copy phase.
pub(crate) const COPY_TIMEOUT: Duration = Duration::from_secs(60 * 60);

/// Throttle and timers for a handoff from a shard that this node leads.
#[derive(Debug, Default)]
pub(crate) struct HandoffPacer {
    /// The handoff id and its bytes sent at the last check.
    sent: (u64, u64),
    /// When more may be sent.
    next: Duration,
    /// The handoff id and stage last reported.
    reported: (u64, SlotStage),
    /// When this leader first saw the copy stage.
    pub(crate) copying_since: Option<Duration>,
    /// When this leader first saw the freeze, and how long it had lasted by then.
    frozen: Option<(Duration, Duration)>,
}

impl HandoffPacer {
    /// Updates the timers from `state` at log time `time_ms`. Returns whether the stage changed and whether the freeze
    /// has exceeded its limit.
    pub(crate) fn update(&mut self, state: &SlotState, now: Duration, time_ms: u64) -> (bool, bool) {
        let reported = (state.id, state.stage);
        let should_report = self.reported != reported;
        if self.reported.0 != state.id {
            (self.copying_since, self.frozen) = (None, None);
        }
        self.reported = reported;
        match state.stage {
            SlotStage::SourceCopying => self.copying_since = self.copying_since.or(Some(now)),
            SlotStage::SourceFrozen | SlotStage::SourceSealed => {
                // Log time covers only the period before this leader saw the freeze. The monotonic clock covers the
                // rest.
                let (since, before) = *self.frozen.get_or_insert_with(|| {
                    let began = if state.frozen_ms == 0 { time_ms } else { state.frozen_ms };
                    (now, Duration::from_millis(time_ms.saturating_sub(began)))
                });
                let frozen = before + now.saturating_sub(since);
                return (should_report, frozen > Duration::from_millis(state.freeze_ms_max));
            }
            _ => {}
        }
        (should_report, false)
    }

    /// Returns whether more may be sent now at `rate` bytes per second. 0 means unlimited.
    pub(crate) fn allows(&mut self, state: &SlotState, rate: u64, now: Duration) -> bool {
        if self.sent.0 != state.id {
            self.sent = (state.id, state.bytes);
            self.next = now;
        }
        let fresh = state.bytes - self.sent.1;
        if fresh > 0 && rate > 0 {
            self.next = self.next.max(now) + Duration::from_millis(fresh.saturating_mul(1000) / rate);
        }
        self.sent.1 = state.bytes;
        rate == 0 || self.next <= now
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leader_change_does_not_extend_freeze() {
        let state = |stage, frozen_ms| SlotState {
            id: 1,
            stage,
            peer: 1,
            totals: (0, 0),
            source: (0, 0),
            bytes: 0,
            changed: Some(0),
            freeze_ms_max: 5000,
            frozen_ms,
            can_step: false,
        };
        let at = Duration::from_millis;
        let frozen = state(SlotStage::SourceFrozen, 1_000_000);
        let mut first = HandoffPacer::default();
        assert!(!first.update(&frozen, at(70), 1_000_000).1);
        assert!(!first.update(&frozen, at(4970), 1_004_900).1);
        // The next leader has its own clock and takes over near the end of the limit.
        let mut next = HandoffPacer::default();
        assert!(!next.update(&frozen, at(9000), 1_004_950).1);
        assert!(next.update(&frozen, at(9100), 1_005_050).1);
        // A jump in log time does not affect a leader that is already timing the freeze.
        assert!(!first.update(&frozen, at(5000), 9_000_000).1);
        assert!(first.update(&frozen, at(5100), 0).1);
        // A freeze without a recorded start time.
        assert!(
            !HandoffPacer::default()
                .update(&state(SlotStage::SourceSealed, 0), at(9000), 1_004_950)
                .1
        );
    }
}
