//! Stamps a node's proposals with a ticket number and the log time.
//!
//! Log time is the leader's wall clock, and shards expire client ids and verification codes by it. A leader whose clock
//! is days ahead would expire all of them at once. A proposal's time is therefore capped at the latest log time applied
//! on this node plus the monotonic time elapsed since.
//!
//! That cap is too low only after all nodes were down. Log time then catches up with the wall clock at no more than
//! [`CATCH_UP`] times real time. A wrong clock pulls it ahead at the same rate, so a day's client ids last 24 minutes,
//! which is enough for retried sends. A verification code would expire while the user types it, so commands about codes
//! also carry a time that advances at the real rate ([`ProposalStamper::monotonic_ms`]).

use std::time::Duration;

use chat_state::chat::validate::LOG_PACE_MAX;

/// Speed of log time relative to real time while it is behind the wall clock.
const CATCH_UP: u32 = LOG_PACE_MAX;

/// Maximum idle time for which one proposal catches up.
const CATCH_UP_WINDOW: Duration = Duration::from_secs(10);

/// Source of ticket numbers and timestamps for proposals.
#[derive(Debug, Default)]
pub(crate) struct ProposalStamper {
    number: u64,
    /// The latest log time applied on this node, in milliseconds, and when it was applied.
    known: Option<(u64, Duration)>,
    /// Offset from the monotonic clock to steady time, fixed on first use.
    began_ms: Option<u64>,
}

impl ProposalStamper {
    /// Returns a ticket number that is unique within this process.
    pub(crate) const fn number(&mut self) -> u64 {
        self.number += 1;
        self.number
    }

    /// Returns the log time for a proposal made at `now`, in milliseconds.
    pub(crate) fn time_ms(&self, wall_ms: u64, now: Duration) -> u64 {
        let latest = self.known.map(|(known, at)| {
            let elapsed = now.saturating_sub(at);
            let caught_up = elapsed.min(CATCH_UP_WINDOW) * (CATCH_UP - 1);
            known.saturating_add(ms(elapsed + caught_up))
        });
        wall_ms.min(latest.unwrap_or(u64::MAX))
    }

    /// Returns the current time on the scale of earlier proposals, without catch-up. The wall clock is unsuitable for
    /// that comparison, since it may be hours ahead of log time.
    pub(crate) fn comparable_ms(&self, wall_ms: u64, now: Duration) -> u64 {
        wall_ms.min(self.extrapolated_ms(now).unwrap_or(u64::MAX))
    }

    /// Returns a time that advances with the monotonic clock. It starts from the wall clock at the first call, so two
    /// nodes differ by their clock skew at that point.
    pub(crate) fn monotonic_ms(&mut self, wall_ms: u64, now: Duration) -> u64 {
        let began_ms = *self.began_ms.get_or_insert(wall_ms.saturating_sub(ms(now)));
        began_ms.saturating_add(ms(now))
    }

    /// Records that a shard has applied entries up to this log time. 0 is ignored.
    pub(crate) fn observe(&mut self, time_ms: u64, now: Duration) {
        if time_ms > self.extrapolated_ms(now).unwrap_or(0) {
            self.known = Some((time_ms, now));
        }
    }

    /// Returns the latest applied log time plus the time elapsed since.
    fn extrapolated_ms(&self, now: Duration) -> Option<u64> {
        self.known
            .map(|(known, at)| known.saturating_add(ms(now.saturating_sub(at))))
    }
}

fn ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);
    const START_MS: u64 = 1_700_000_000_000;

    /// Makes and applies ten proposals per second for `during`. Returns the time of the last one.
    fn propose(stamper: &mut ProposalStamper, from: Duration, during: Duration, ahead: Duration) -> u64 {
        let mut at = from;
        let mut time_ms = 0;
        while at <= from + during {
            time_ms = stamper.time_ms(START_MS + ms(at + ahead), at);
            stamper.observe(time_ms, at);
            at += Duration::from_millis(100);
        }
        time_ms
    }

    #[test]
    fn clock_days_ahead_advances_log_time_gradually() {
        let mut stamper = ProposalStamper::default();
        let right = propose(&mut stamper, HOUR, HOUR, Duration::ZERO);
        assert_eq!(right, START_MS + ms(2 * HOUR));
        let minute = Duration::from_secs(60);
        let ahead = propose(&mut stamper, 2 * HOUR, minute, 48 * HOUR) - right;
        assert!(ahead <= ms(CATCH_UP_WINDOW + minute) * 60, "{ahead} ms in a minute");
    }

    #[test]
    fn time_since_proposal_ignores_wall_clock_skew() {
        let moment = Duration::from_millis(10);
        for wall_ms in [START_MS - ms(HOUR), START_MS, START_MS + ms(48 * HOUR)] {
            let mut stamper = ProposalStamper::default();
            stamper.observe(START_MS, Duration::ZERO);
            let proposed = stamper.time_ms(wall_ms, moment);
            stamper.observe(proposed.max(START_MS), moment);
            let elapsed = stamper.comparable_ms(wall_ms + 10, 2 * moment) - proposed;
            assert_eq!(elapsed, 10, "at {wall_ms}");
        }
    }

    #[test]
    fn log_time_tracks_idle_time_and_catches_up_downtime() {
        let mut stamper = ProposalStamper::default();
        propose(&mut stamper, HOUR, HOUR, Duration::ZERO);
        let morning = 10 * HOUR;
        assert_eq!(stamper.time_ms(START_MS + ms(morning), morning), START_MS + ms(morning));
        // A new process knows the applied log time but not how long the cluster was down.
        let mut stamper = ProposalStamper::default();
        stamper.observe(START_MS, Duration::ZERO);
        let second = Duration::from_secs(1);
        assert_eq!(stamper.time_ms(START_MS + ms(8 * HOUR), second), START_MS + 60_000);
        let after = propose(&mut stamper, second, HOUR / 6, 8 * HOUR);
        assert_eq!(after, START_MS + ms(second + HOUR / 6 + 8 * HOUR));
    }
}
