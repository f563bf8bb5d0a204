//! A group sequential test: compares two sides at fixed numbers of runs, and stops at the first decision.
//!
//! Testing again and again at 5 % would find a difference sooner or later. So each look gets an equal share of the 5 %, and the
//! chance of any false difference stays below their sum (C. Jennison, B. W. Turnbull, *Group Sequential Methods*, 2000).

use firedrill_core::base::expr::Metric;

use super::{
    compare::{CONFIDENCE_ALL, Comparison, compare_at},
    readings::Readings,
};

/// The runs on each side after which the test looks at the results.
pub const LOOKS: [usize; 8] = [6, 10, 15, 22, 33, 50, 75, 110];

/// Like [`compare`](super::compare), for one of the [`LOOKS`].
#[must_use]
pub fn compare_at_look(a: &Readings, b: &Readings, wanted: &[Metric]) -> Comparison {
    compare_at(a, b, wanted, 1.0 - (1.0 - CONFIDENCE_ALL) / LOOKS.len() as f64)
}

impl Comparison {
    /// Returns whether B is shown to be worse, or shown not to be.
    #[must_use]
    pub fn is_decided(&self) -> bool {
        self.is_worse() || !(self.metrics.is_empty() || self.is_inconclusive() || self.may_be_worse())
    }
}

#[cfg(test)]
mod tests {
    use firedrill_core::base::RngStreams;
    use rand::RngExt as _;

    use super::*;
    use crate::{
        metrics::Measurement,
        runs::{Change, testing::downtime},
    };

    /// Returns the result and the runs per side of 1,000 tests. As in etcd, each of two followers waits one to two election
    /// timeouts, and the earlier one ends the outage. A's timeout is 1000 ms.
    fn trials(timeout_of_b: f64) -> Vec<(Change, usize)> {
        let mut rng = RngStreams::new(1).stream("elections");
        let mut trial = || {
            let mut sides = [Readings::default(), Readings::default()];
            let mut looks = LOOKS.into_iter().map(|runs| {
                for (side, timeout) in sides.iter_mut().zip([1000.0, timeout_of_b]) {
                    let election = || timeout * f64::min(rng.random_range(1.0..2.0), rng.random_range(1.0..2.0));
                    let values = side.metrics.entry(downtime()).or_default();
                    let more = std::iter::repeat_with(election).take(runs - values.len());
                    values.extend(more.map(|ms| Measurement::symmetric(ms, 50.0)));
                    side.runs.insert(downtime().scenario, runs);
                }
                (compare_at_look(&sides[0], &sides[1], &[Metric::Downtime]), runs)
            });
            let (comparison, runs) = looks.find(|it| it.0.is_decided()).expect("110 runs decide");
            (comparison.metrics[0].change, runs)
        };
        let mut all = Vec::from_iter((0..1000).map(|_| trial()));
        all.sort_by_key(|it| it.1);
        println!("runs per side: median {}, p90 {}", all[499].1, all[899].1);
        all
    }

    #[test]
    fn identical_sides_are_rarely_called_different() {
        let different = trials(1000.0)
            .iter()
            .filter(|it| matches!(it.0, Change::Worse | Change::Better))
            .count();
        println!("identical sides were called different in {different} of 1000");
        assert!(different <= 50);
    }

    #[test]
    fn regression_of_30_percent_is_found() {
        let found = trials(1300.0).iter().filter(|it| it.0 == Change::Worse).count();
        println!("the regression was found in {found} of 1000");
        assert!(found >= 800);
    }
}
