//! Compares what bystanders lost during an episode with what they lost before the first fault.
//!
//! The tolerance applies to the whole episode and to each [`WINDOW`]. With 5 %, losing everything for 2 s is too much even
//! if the fault lasts a minute.

use std::{collections::BTreeMap, ops::Range, time::Duration};

use firedrill_core::base::Nanos;

use super::work::Work;

const WINDOW: Duration = Duration::from_secs(10);
/// A window is lengthened until it has this many operations.
const WINDOW_OPERATIONS_MIN: u64 = 100;
/// Fewer operations in an episode do not exercise the check. They may lose as many as this number of operations may.
const OPERATIONS_MIN: u64 = 20;
/// Random loss exceeds its mean by this many standard deviations in about one of 30,000 windows.
const DEVIATIONS: f64 = 4.0;
/// Consecutive losses are not random if they are as unlikely as that.
const CHANCE_MIN: f64 = 1.0 / 30_000.0;

/// What the losses are compared with.
#[derive(Clone, Copy)]
pub(super) struct Standard {
    pub(super) baseline: Counts,
    pub(super) tolerance_percent: u64,
    /// Whether the guarantee allows loss. A baseline without any may then be luck.
    pub(super) may_lose: bool,
}

impl Standard {
    /// Returns whether one constant rate of random loss could explain both the baseline and `counts`. It applies the
    /// two-proportion z-test, and looks for a run of consecutive losses.
    #[expect(clippy::cast_precision_loss, reason = "counts are far below 2^52")]
    fn may_be_random(self, counts: Counts) -> bool {
        let [all, lost, all_before, lost_before] =
            [counts.all, counts.lost, self.baseline.all.max(1), self.baseline.lost].map(|it| it as f64);
        let rate = (lost + lost_before) / (all + all_before);
        let deviation = (rate * (1.0 - rate) * (1.0 / all + 1.0 / all_before)).sqrt();
        (self.may_lose || self.baseline.lost > 0)
            && lost / all - lost_before / all_before <= DEVIATIONS * deviation
            && all * rate.powf(counts.longest.operations as f64) >= CHANCE_MIN
    }
}

/// A lost operation, or the operation whose delivery was lost.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Loss {
    /// When it was scheduled.
    pub(super) at: Nanos,
    pub(super) operation: u64,
}

/// Losses without a success between them.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Streak {
    lost: u64,
    /// The number of operations among them. The deliveries of one message tend to share its fate.
    operations: u64,
}

#[derive(Clone, Copy, Default)]
pub(super) struct Counts {
    all: u64,
    lost: u64,
    first: Option<Loss>,
    longest: Streak,
}

impl Counts {
    pub(super) fn add(&mut self, work: &Work<'_>) {
        let (at, operation) = (work.intended, work.operation);
        self.merge(Self {
            all: work.count,
            lost: work.is_lost.into(),
            first: work.is_lost.then_some(Loss { at, operation }),
            longest: Streak::default(),
        });
    }

    pub(super) fn merge(&mut self, other: Self) {
        self.all += other.all;
        self.lost += other.lost;
        self.longest = self.longest.max(other.longest);
        self.first = self.first.into_iter().chain(other.first).min();
    }
}

/// A period in which more was lost than the scenario tolerates.
pub(super) struct Excess {
    /// Rounded outwards to whole seconds.
    pub(super) period: Range<Nanos>,
    pub(super) all: u64,
    pub(super) lost: u64,
    pub(super) first: Loss,
    /// See [`Standard::may_be_random`].
    pub(super) may_be_random: bool,
}

/// The bystanders' work of one episode.
#[derive(Default)]
pub(super) struct Losses {
    total: Counts,
    /// By the second of the run in which the work was scheduled.
    by_second: BTreeMap<u64, Counts>,
    /// The losses since the last success.
    streak: Streak,
    last_lost: Option<u64>,
    /// The operations of the first moments of a later fault that targeted them. They count as not lost, as the settle phase
    /// would have without that fault. Otherwise a few losses would be a large share of a short time between two faults.
    pub(super) padding: u64,
}

impl Losses {
    pub(super) fn add(&mut self, work: &Work<'_>) {
        let second = work.intended.since(Nanos(0)).as_secs();
        if work.is_lost {
            self.streak.lost += 1;
            self.streak.operations += u64::from(self.last_lost.replace(work.operation) != Some(work.operation));
        } else {
            self.streak = Streak::default();
        }
        let counts = self.by_second.entry(second).or_default();
        counts.add(work);
        counts.longest = counts.longest.max(self.streak);
        self.total.add(work);
    }

    pub(super) fn merge(&mut self, other: &Self) {
        for (second, counts) in &other.by_second {
            self.by_second.entry(*second).or_default().merge(*counts);
        }
        self.total.merge(other.total);
        self.padding += other.padding;
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.total.all == 0
    }

    pub(super) const fn is_sparse(&self) -> bool {
        self.total.all < OPERATIONS_MIN
    }

    /// Returns the first window whose losses are too many and not random, or else the whole episode if it has too many.
    pub(super) fn excess(&self, standard: Standard) -> Option<Excess> {
        let seconds = Vec::from_iter(self.by_second.iter().map(|(second, counts)| (*second, *counts)));
        let with_loss = (0..seconds.len()).filter(|index| seconds[*index].1.lost > 0);
        let windows = with_loss.filter_map(|index| window_from(&seconds, index));
        let mut excesses = windows.filter_map(|window| excess_in(window, 0, standard));
        let whole = || excess_in(&seconds, self.padding, standard);
        excesses.find(|it| !it.may_be_random).or_else(whole)
    }
}

/// Returns the shortest window that begins at `index`, or that includes it and ends with the episode. Returns `None` if the
/// episode is shorter than a window.
fn window_from(seconds: &[(u64, Counts)], index: usize) -> Option<&[(u64, Counts)]> {
    let (mut first, mut last, mut all) = (index, index, seconds[index].1.all);
    while seconds[last].0 - seconds[first].0 + 1 < WINDOW.as_secs() || all < WINDOW_OPERATIONS_MIN {
        if last + 1 < seconds.len() {
            last += 1;
            all += seconds[last].1.all;
        } else {
            first = first.checked_sub(1)?;
            all += seconds[first].1.all;
        }
    }
    Some(&seconds[first..=last])
}

fn excess_in(seconds: &[(u64, Counts)], padding: u64, standard: Standard) -> Option<Excess> {
    let mut sum = Counts::default();
    seconds.iter().for_each(|(_, counts)| sum.merge(*counts));
    let (Counts { all, lost, first, .. }, baseline) = (sum, standard.baseline);
    let expected = |count: u64| (count * baseline.lost).checked_div(baseline.all).unwrap_or(0);
    // A baseline that happened to be too high would let the rest of the period make up for a streak.
    let streak = sum.longest.lost.min(lost);
    let increase = lost.saturating_sub(expected(all)).max(streak - expected(streak));
    let tolerated = (all + padding).max(OPERATIONS_MIN) * standard.tolerance_percent / 100;
    let start_of = |second: u64| Nanos::from_millis(1000 * second);
    Some(Excess {
        period: start_of(seconds.first()?.0)..start_of(seconds.last()?.0 + 1),
        all,
        lost,
        first: first.filter(|_| increase > tolerated)?,
        may_be_random: standard.may_be_random(sum),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_baseline_without_loss_may_be_luck_only_if_the_guarantee_allows_loss() {
        let counts = |all, lost, streak| Counts {
            all,
            lost,
            first: None,
            longest: Streak {
                lost: streak,
                operations: streak,
            },
        };
        let standard = |all, may_lose| Standard {
            baseline: counts(all, 0, 0),
            tolerance_percent: 5,
            may_lose,
        };
        assert!(standard(70, true).may_be_random(counts(145, 8, 1)));
        assert!(!standard(70, false).may_be_random(counts(145, 8, 1)));
        assert!(!standard(7000, true).may_be_random(counts(145, 8, 1)));
        assert!(!standard(70, true).may_be_random(counts(145, 8, 8)));
    }

    #[test]
    fn high_baseline_does_not_make_up_for_a_streak() {
        let counts = |all, lost, streak| Counts {
            all,
            lost,
            first: Some(Loss {
                at: Nanos(0),
                operation: 1,
            }),
            longest: Streak {
                lost: streak,
                operations: streak,
            },
        };
        let standard = Standard {
            baseline: counts(80, 10, 1),
            tolerance_percent: 5,
            may_lose: false,
        };
        let is_random = |streak| excess_in(&[(0, counts(400, 68, streak))], 0, standard).map(|it| it.may_be_random);
        assert_eq!((is_random(2), is_random(40)), (None, Some(false)));
    }
}
