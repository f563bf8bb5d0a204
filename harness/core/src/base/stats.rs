//! Nonparametric statistics for small samples: quantiles, and confidence intervals for the median and for the shift
//! between two samples.
//!
//! No distribution is assumed, because recovery times are skewed, censored and few. Interval endpoints are order
//! statistics. If a sample is too small for the requested confidence, no interval is returned. Infinity is a valid
//! value and stands for an event that did not occur during the run.

/// Above this many pairs, the null distribution uses the normal approximation, which is then accurate to 1% of the
/// pairs.
const EXACT_PAIRS_MAX: usize = 2500;

/// A closed interval.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Interval {
    /// The lower endpoint.
    pub low: f64,
    /// The upper endpoint.
    pub high: f64,
}

/// Returns the nearest-rank quantile `q`, which is always a value from the sample, or `None` for an empty sample.
///
/// `sorted` must be in ascending order.
#[must_use]
#[expect(
    clippy::cast_precision_loss,
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "sample ranks are far below 2^52"
)]
pub fn quantile(sorted: &[f64], q: f64) -> Option<f64> {
    // Subtract an epsilon so that rounding error cannot push 0.95 * 20 above rank 19.
    let rank = (q * sorted.len() as f64 - 1e-9).ceil().max(1.0) as usize;
    sorted.get(rank.min(sorted.len()).checked_sub(1)?).copied()
}

/// Returns the nearest-rank percentile of any ordered type, or `None` for an empty sample.
///
/// `sorted` must be in ascending order.
#[must_use]
pub fn percentile<T: Copy>(sorted: &[T], percent: usize) -> Option<T> {
    sorted.get((sorted.len() * percent).div_ceil(100).max(1) - 1).copied()
}

/// Returns the middle value, or the mean of the two middle values.
#[must_use]
pub fn median(sorted: &[f64]) -> Option<f64> {
    let upper = *sorted.get(sorted.len() / 2)?;
    if !sorted.len().is_multiple_of(2) {
        return Some(upper);
    }
    let lower = sorted[sorted.len() / 2 - 1];
    Some(midpoint(lower, upper))
}

fn midpoint(low: f64, high: f64) -> f64 {
    // Handle equal values first: the midpoint of two infinities is infinity, but their difference is NaN.
    if low == high { low } else { f64::midpoint(low, high) }
}

/// Returns a sign-test interval that contains the population median with at least `confidence` (W. J. Conover,
/// *Practical Nonparametric Statistics*, 3rd ed., section 3.2).
///
/// It runs from the k-th smallest to the k-th largest value, for the largest k that reaches the confidence. Returns
/// `None` if even the extremes do not; 95% needs at least six values.
#[must_use]
#[expect(clippy::cast_precision_loss, reason = "sample sizes are small")]
pub fn median_interval(sorted: &[f64], confidence: f64) -> Option<Interval> {
    let n = sorted.len();
    let tail = (1.0 - confidence) / 2.0;
    // Increase k while P(fewer than k of n values are below the median) stays within the tail.
    // Logarithms are needed because 2^-n underflows from n = 1075.
    let mut ln_probability = n as f64 * 0.5_f64.ln();
    let (mut below, mut k) = (0.0, 0);
    while below + ln_probability.exp() <= tail {
        below += ln_probability.exp();
        k += 1;
        ln_probability += ((n - k + 1) as f64 / k as f64).ln();
        if 2 * k >= n {
            break;
        }
    }
    let low = *sorted.get(k.checked_sub(1)?)?;
    Some(Interval {
        low,
        high: *sorted.get(n - k)?,
    })
}

/// The location shift from sample `a` to sample `b`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Shift {
    /// The Hodges-Lehmann estimate: the median of all pairwise differences `b - a`.
    pub estimate: f64,
    /// The confidence interval, or `None` if the samples are too small.
    pub interval: Option<Interval>,
}

/// Returns the shift from `a` to `b`, or `None` if either sample is empty.
///
/// The interval inverts the rank-sum test (M. Hollander, D. A. Wolfe, E. Chicken, *Nonparametric Statistical Methods*,
/// 3rd ed., sections 4.2 and 4.3): the critical value gives the rank of each endpoint among the sorted differences. It
/// is exact for small samples, and ties can only widen it.
#[must_use]
pub fn shift(a: &[f64], b: &[f64], confidence: f64) -> Option<Shift> {
    let difference = |b: f64, a: f64| if a == b { 0.0 } else { b - a };
    let mut differences: Vec<f64> = a
        .iter()
        .flat_map(|a| b.iter().map(move |b| difference(*b, *a)))
        .collect();
    differences.sort_by(f64::total_cmp);
    let estimate = median(&differences)?;
    let rank = critical(a.len(), b.len(), (1.0 - confidence) / 2.0);
    let interval = rank.checked_sub(1).map(|index| Interval {
        low: differences[index],
        high: differences[differences.len() - 1 - index],
    });
    Some(Shift { estimate, interval })
}

/// Returns the largest c such that, under the null hypothesis, P(U < c) <= `tail` for samples of size `n` and `m`, or 0
/// if there is none.
fn critical(n: usize, m: usize, tail: f64) -> usize {
    let pairs = n * m;
    if pairs > EXACT_PAIRS_MAX {
        return critical_normal(n, m, tail);
    }
    let mut below = 0.0;
    for (c, probability) in null_distribution(n, m).into_iter().enumerate() {
        below += probability;
        if below > tail {
            return c;
        }
    }
    pairs
}

/// Returns the size that both samples need for [`shift`] to give an interval at this confidence, or `None` if it
/// exceeds 50.
#[must_use]
pub fn runs_needed(confidence: f64) -> Option<usize> {
    (1..=50).find(|n| critical(*n, *n, (1.0 - confidence) / 2.0) > 0)
}

/// Returns P(U = u) for u from 0 to n * m, by recursion on which sample has the largest value (Mann and Whitney, 1947).
#[expect(clippy::cast_precision_loss, reason = "sample sizes are small")]
fn null_distribution(n: usize, m: usize) -> Vec<f64> {
    // `row[j]` is the distribution for sample sizes i and j, for increasing i.
    let mut row: Vec<Vec<f64>> = vec![vec![1.0]; m + 1];
    for i in 1..=n {
        let mut next: Vec<Vec<f64>> = vec![vec![1.0]];
        for j in 1..=m {
            let share = i as f64 / (i + j) as f64;
            let mut mixed = vec![0.0; i * j + 1];
            for (u, probability) in row[j].iter().enumerate() {
                mixed[u + j] += share * probability;
            }
            for (u, probability) in next[j - 1].iter().enumerate() {
                mixed[u] += (1.0 - share) * probability;
            }
            next.push(mixed);
        }
        row = next;
    }
    row.pop().unwrap_or_default()
}

#[expect(
    clippy::cast_precision_loss,
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "sample sizes are small, and the cast saturates"
)]
fn critical_normal(n: usize, m: usize, tail: f64) -> usize {
    let (n, m) = (n as f64, m as f64);
    let deviation = (n * m * (n + m + 1.0) / 12.0).sqrt();
    (n * m / 2.0 - normal_upper(tail) * deviation).floor().max(0.0) as usize
}

/// Returns the z with P(Z > z) = `tail` for a standard normal Z, by bisection. `tail` must be below one half.
fn normal_upper(tail: f64) -> f64 {
    let (mut low, mut high) = (0.0_f64, 40.0_f64);
    for _ in 0..200 {
        let middle = f64::midpoint(low, high);
        if normal_tail(middle) > tail {
            low = middle
        } else {
            high = middle
        }
    }
    high
}

/// Returns P(Z > z) for z >= 0, using a power series near 0 and the continued fraction of Mills' ratio for larger z.
fn normal_tail(z: f64) -> f64 {
    let density = (-z * z / 2.0).exp() / std::f64::consts::TAU.sqrt();
    if z < 3.0 {
        let (mut term, mut sum) = (z, z);
        for odd in (3..200).step_by(2) {
            term *= z * z / f64::from(odd);
            sum += term;
        }
        return density.mul_add(-sum, 0.5);
    }
    let fraction = (1..=100).rev().fold(z, |below, k| z + f64::from(k) / below);
    density / fraction
}

#[cfg(test)]
mod tests {
    use rand::Rng as _;

    use super::*;
    use crate::base::RngStreams;

    const NEVER: f64 = f64::INFINITY;

    fn up_to(n: u32) -> Vec<f64> {
        (1..=n).map(f64::from).collect()
    }

    fn ends(interval: Option<Interval>) -> Option<(f64, f64)> {
        interval.map(|it| (it.low, it.high))
    }

    #[test]
    fn quantiles_use_nearest_rank() {
        assert_eq!(quantile(&[], 0.5), None);
        assert_eq!(quantile(&[7.0], 0.95), Some(7.0));
        assert_eq!(quantile(&up_to(20), 0.95), Some(19.0));
        assert_eq!(quantile(&up_to(21), 0.95), Some(20.0));
        assert_eq!(quantile(&up_to(100), 0.95), Some(95.0));
        assert_eq!(
            quantile(&up_to(19), 0.95),
            Some(19.0),
            "a small sample gives its maximum"
        );
        assert_eq!(
            (quantile(&up_to(9), 0.0), quantile(&up_to(9), 1.0)),
            (Some(1.0), Some(9.0))
        );
    }

    #[test]
    fn median_handles_infinite_values() {
        assert_eq!(median(&[]), None);
        assert_eq!(median(&up_to(5)), Some(3.0));
        assert_eq!(median(&up_to(6)), Some(3.5));
        assert_eq!(median(&[1.0, 2.0, NEVER]), Some(2.0));
        assert_eq!(median(&[1.0, NEVER]), Some(NEVER));
        assert_eq!(median(&[NEVER, NEVER]), Some(NEVER));
    }

    #[test]
    fn median_interval_matches_published_tables() {
        // Ranks from published tables of the 95% sign-test interval.
        for (n, low, high) in [
            (6, 1, 6),
            (7, 1, 7),
            (8, 1, 8),
            (9, 2, 8),
            (10, 2, 9),
            (15, 4, 12),
            (20, 6, 15),
            (25, 8, 18),
            (30, 10, 21),
            (50, 18, 33),
            (100, 40, 61),
        ] {
            let found = ends(median_interval(&up_to(n), 0.95));
            assert_eq!(found, Some((f64::from(low), f64::from(high))), "{n}");
        }
        for n in 0..6 {
            assert_eq!(median_interval(&up_to(n), 0.95), None, "{n} values are too few");
        }
        assert_eq!(ends(median_interval(&up_to(5), 0.9)), Some((1.0, 5.0)));
        let censored = [1.0, 2.0, 3.0, 4.0, NEVER, NEVER];
        assert_eq!(ends(median_interval(&censored, 0.95)), Some((1.0, NEVER)));
    }

    #[test]
    fn median_interval_of_large_sample_does_not_underflow() {
        // Ranks from exact binomial sums.
        for (n, low, high) in [(1000, 469, 532), (1075, 505, 571), (5000, 2431, 2570)] {
            let found = ends(median_interval(&up_to(n), 0.95));
            assert_eq!(found, Some((f64::from(low), f64::from(high))), "{n}");
        }
    }

    #[test]
    fn critical_values_match_published_tables() {
        // Published tables list the largest U that is significant at 5% (two-sided), which is one less.
        for (n, m, printed) in [
            (4, 4, 0),
            (5, 5, 2),
            (6, 6, 5),
            (8, 8, 13),
            (10, 10, 23),
            (5, 10, 8),
            (15, 15, 64),
            (20, 20, 127),
        ] {
            assert_eq!(critical(n, m, 0.025), printed + 1, "{n} and {m}");
        }
        for (n, m) in [(3, 3), (2, 7), (1, 30), (0, 5)] {
            assert_eq!(critical(n, m, 0.025), 0, "samples of {n} and {m} are too small");
        }
        assert_eq!(
            (runs_needed(0.95), runs_needed(0.99), runs_needed(0.998)),
            (Some(4), Some(5), Some(7))
        );
        assert_eq!(runs_needed(1.0), None);
    }

    #[test]
    fn normal_approximation_is_close_to_exact() {
        for (n, m) in [(20, 20), (15, 40), (50, 50)] {
            for tail in [0.025, 0.001] {
                let (exact, limit) = (critical(n, m, tail), critical_normal(n, m, tail));
                let apart = exact.abs_diff(limit);
                assert!(apart * 100 <= n * m, "{n} and {m}: {exact} and {limit}");
            }
        }
        for (tail, z) in [(0.5, 0.0), (0.025, 1.959_964), (0.001, 3.090_232), (1e-6, 4.753_424)] {
            assert!((normal_upper(tail) - z).abs() < 1e-5, "{tail}: {}", normal_upper(tail));
        }
        assert!((null_distribution(7, 9).iter().sum::<f64>() - 1.0).abs() < 1e-12);
    }

    #[test]
    fn estimates_known_shift() {
        let a = up_to(10);
        let b: Vec<f64> = a.iter().map(|x| x + 100.0).collect();
        let found = shift(&a, &b, 0.95).unwrap();
        assert!((found.estimate - 100.0).abs() < 1e-9);
        let interval = found.interval.unwrap();
        assert!(interval.low > 90.0 && interval.high < 110.0, "{interval:?}");
        let back = shift(&b, &a, 0.95).unwrap();
        assert!(
            (back.estimate + 100.0).abs() < 1e-9,
            "swapping the samples negates the shift"
        );
        assert_eq!(shift(&[], &a, 0.95), None);
        assert_eq!(
            shift(&[1.0; 3], &[2.0; 3], 0.95).unwrap().interval,
            None,
            "samples of three are too small"
        );
        assert!(shift(&[1.0; 4], &[2.0; 4], 0.95).unwrap().interval.is_some());
    }

    #[test]
    fn shift_handles_infinite_values() {
        let a = up_to(8);
        let worse = shift(&a, &[NEVER; 8], 0.95).unwrap();
        assert_eq!(ends(worse.interval), Some((NEVER, NEVER)));
        let same = shift(&[NEVER; 8], &[NEVER; 8], 0.95).unwrap();
        assert_eq!((same.estimate, ends(same.interval)), (0.0, Some((0.0, 0.0))));
    }

    #[test]
    fn intervals_have_nominal_coverage() {
        let mut rng = RngStreams::new(11).stream("statistics");
        // Exponentially distributed, because recovery times are skewed.
        let mut draw = |n: u32| -> Vec<f64> {
            let uniform = |bits: u64| f64::from(u32::try_from(bits >> 40).unwrap()) / f64::from(1_u32 << 24);
            let mut drawn: Vec<f64> = (0..n).map(|_| -(1.0 - uniform(rng.next_u64())).ln()).collect();
            drawn.sort_by(f64::total_cmp);
            drawn
        };
        let (mut missed, mut false_positives, trials) = (0, 0, 4000);
        for _ in 0..trials {
            let (a, b) = (draw(9), draw(9));
            let median = median_interval(&a, 0.95).unwrap();
            missed += u32::from(!(median.low..=median.high).contains(&std::f64::consts::LN_2));
            let shift = shift(&a, &b, 0.95).unwrap().interval.unwrap();
            false_positives += u32::from(!(shift.low..=shift.high).contains(&0.0));
        }
        // At most 5% plus four standard deviations, but the intervals must not be so wide that they never miss.
        for (what, count) in [("median", missed), ("shift", false_positives)] {
            let share = f64::from(count) / f64::from(trials);
            assert!((0.005..=0.05 + 0.014).contains(&share), "{what}: {share}");
        }
    }
}
