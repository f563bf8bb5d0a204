//! `firedrill run --find`: searches a range for the value at which a scenario starts to fail.
//!
//! Five evenly spaced values show whether the results are monotonic. Bisection then narrows the step from pass to fail.

use std::collections::BTreeMap;

use firedrill_core::base::{Exit, HumanDuration};
use serde::Serialize;

/// The first values split the range into this many parts.
const FIRST_PARTS: u64 = 4;
/// The search ends at an interval of one such part of the range.
const LAST_PARTS: u64 = 32;

/// The value of `--find`, and the results so far. Values are integers, in the smallest step of the range.
#[derive(Clone, Debug)]
pub(crate) struct Search {
    pub(crate) path: String,
    low: u64,
    high: u64,
    unit: Unit,
    /// The worst exit code of the runs with each value.
    results: BTreeMap<u64, Exit>,
}

#[derive(Clone, Debug)]
enum Unit {
    Milliseconds,
    Other { suffix: String, decimals: u8 },
}

/// The result of a search.
#[derive(Debug, Serialize)]
pub(crate) struct Threshold {
    path: String,
    /// The closest values on both sides of the step from pass to fail. Null if there is no such step.
    passes: Option<String>,
    fails: Option<String>,
    is_monotonic: bool,
    pub(crate) text: String,
    #[serde(skip)]
    pub(crate) exit: Exit,
}

impl std::str::FromStr for Search {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const USAGE: &str =
            "write PATH=LOW..HIGH with one unit and LOW below HIGH, such as 'steps[0].heal_after=1s..60s'";
        let (path, range) = text.split_once('=').ok_or(USAGE)?;
        let ends = <[&str; 2]>::from(range.split_once("..").ok_or(USAGE)?);
        let [(low, suffix), (high, other)] = ends.map(|it| {
            it.split_at(
                it.find(|it: char| !it.is_ascii_digit() && it != '.')
                    .unwrap_or(it.len()),
            )
        });
        let (low, high, unit) = match ends.map(str::parse::<HumanDuration>) {
            // A program has its own units. For example, `100m` may be megabytes.
            [Ok(low), Ok(high)] if !path.contains(".env.") && !path.contains("command[") => {
                (low.as_millis(), high.as_millis(), Unit::Milliseconds)
            }
            _ if suffix != other => return Err(USAGE),
            _ => {
                let digits = |it: &str| it.split_once('.').map_or(0, |it| it.1.len().min(9) as u8);
                let decimals = digits(low).max(digits(high));
                let steps = |it: &str| {
                    it.parse::<f64>()
                        .map(|it| (it * 10_f64.powi(decimals.into())).round() as u64)
                        .map_err(|_| USAGE)
                };
                (
                    steps(low)?,
                    steps(high)?,
                    Unit::Other {
                        suffix: suffix.to_owned(),
                        decimals,
                    },
                )
            }
        };
        let search = Self {
            path: path.to_owned(),
            low,
            high,
            unit,
            results: BTreeMap::new(),
        };
        (low < high && high < 1 << 52).then_some(search).ok_or(USAGE)
    }
}

impl Search {
    /// Returns `value` as a scenario writes it.
    pub(crate) fn text(&self, value: u64) -> String {
        match &self.unit {
            Unit::Milliseconds => format!("{}s", value as f64 / 1e3),
            Unit::Other { suffix, decimals } => format!("{}{suffix}", value as f64 / 10_f64.powi((*decimals).into())),
        }
    }

    /// Takes the result of one run. A value passes only if all its runs do.
    pub(crate) fn add(&mut self, value: u64, exit: Exit) {
        let worst = self.results.entry(value).or_insert(exit);
        *worst = Exit::worst([*worst, exit]);
    }

    /// Returns each pair of neighbouring values of which the first passed and the second failed, in either direction.
    fn steps(&self) -> Vec<(u64, u64)> {
        let decided = Vec::from_iter(
            self.results
                .iter()
                .filter(|it| has_verdict(*it.1))
                .map(|(value, exit)| (*value, *exit == Exit::Pass)),
        );
        let steps = decided.array_windows().filter_map(|pair| match *pair {
            [(passes, true), (fails, false)] | [(fails, false), (passes, true)] => Some((passes, fails)),
            _ => None,
        });
        steps.collect()
    }

    /// Returns the values to run next. None are left when the search is over.
    pub(crate) fn next_values(&self) -> Vec<u64> {
        let width = self.high - self.low;
        let mut values = match self.steps()[..] {
            _ if self.results.is_empty() => {
                Vec::from_iter((0..=FIRST_PARTS).map(|part| self.low + width * part / FIRST_PARTS))
            }
            [(passes, fails)] => {
                // Values without a verdict can lie in between, so the search closes in on those from both sides.
                let tried = Vec::from_iter(
                    self.results
                        .range(passes.min(fails)..=passes.max(fails))
                        .map(|it| *it.0),
                );
                let gaps = tried
                    .array_windows()
                    .filter(|it| it.contains(&passes) || it.contains(&fails));
                gaps.filter(|[low, high]| high - low > width.div_ceil(LAST_PARTS))
                    .map(|[low, high]| low.midpoint(*high))
                    .collect()
            }
            _ => Vec::new(),
        };
        values.dedup();
        values
    }

    pub(crate) fn conclude(&self) -> Threshold {
        let list = |is_listed: fn(Exit) -> bool| {
            let values = self
                .results
                .iter()
                .filter(|it| is_listed(*it.1))
                .map(|it| self.text(*it.0));
            values.reduce(|all, next| format!("{all}, {next}"))
        };
        let (steps, worst) = (self.steps(), Exit::worst(self.results.values().copied()));
        let step = steps.first().filter(|_| steps.len() == 1);
        let undecided = list(|it| !has_verdict(it))
            .map(|it| format!("; no verdict at {it}"))
            .unwrap_or_default();
        let violated = list(|it| it == Exit::Violation)
            .map(|it| format!("; a check is violated at {it}"))
            .unwrap_or_default();
        let (text, exit) = match (
            step,
            list(|it| it == Exit::Pass),
            list(|it| has_verdict(it) && it != Exit::Pass),
        ) {
            (Some(&(passes, fails)), ..) => {
                let side = if passes < fails {
                    self.low..=passes
                } else {
                    passes..=self.high
                };
                let how = if self.results[&fails] == Exit::Budget {
                    "a budget"
                } else {
                    "a check"
                };
                let is_certain = self.results.range(side).all(|it| *it.1 == Exit::Pass);
                let text = format!(
                    "passes at {} and fails at {} ({how})",
                    self.text(passes),
                    self.text(fails)
                );
                (text, if is_certain { Exit::Pass } else { Exit::Inconclusive })
            }
            (None, Some(passed), Some(failed)) => (
                format!(
                    "the results are not monotonic: passes at {passed}, but fails at {failed}; raise --repeat, or narrow the range"
                ),
                Exit::Inconclusive,
            ),
            (None, Some(passed), None) => (format!("no run failed; passes at {passed}"), worst),
            (None, None, Some(failed)) => (format!("no value passed; fails at {failed}"), worst),
            (None, None, None) => ("nothing is known".to_owned(), Exit::Inconclusive),
        };
        let mishaps = self
            .results
            .values()
            .copied()
            .filter(|it| !has_verdict(*it) && *it != Exit::Inconclusive);
        Threshold {
            path: self.path.clone(),
            passes: step.map(|it| self.text(it.0)),
            fails: step.map(|it| self.text(it.1)),
            is_monotonic: steps.len() < 2,
            text: format!("{}: {text}{violated}{undecided}", self.path),
            exit: Exit::worst(mishaps.chain([exit])),
        }
    }
}

const fn has_verdict(exit: Exit) -> bool {
    matches!(exit, Exit::Pass | Exit::Budget | Exit::Violation)
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;

    #[track_caller]
    fn assert_finds(range: &str, failing: Range<u64>, undecided: Range<u64>, text: &str, exit: Exit) {
        let mut search: Search = format!("x={range}").parse().unwrap();
        while !search.next_values().is_empty() {
            for value in search.next_values() {
                let results = [(&failing, Exit::Budget), (&undecided, Exit::Inconclusive)];
                search.add(
                    value,
                    results
                        .iter()
                        .find(|it| it.0.contains(&value))
                        .map_or(Exit::Pass, |it| it.1),
                );
                search.add(value, Exit::Pass);
            }
        }
        let found = search.conclude();
        assert!(found.text.contains(text) && found.exit == exit, "{found:?}");
    }

    #[test]
    fn narrows_a_step_in_either_direction() {
        assert_finds(
            "1s..33s",
            10_500..40_000,
            0..0,
            "passes at 10s and fails at 11s",
            Exit::Pass,
        );
        assert_finds("1..5", 0..3, 0..0, "passes at 3 and fails at 2", Exit::Pass);
        assert_finds("0%..3.2%", 7..99, 0..0, "passes at 0.6% and fails at 0.7%", Exit::Pass);
        assert_finds(
            "0/s..32/s",
            19..99,
            14..19,
            "passes at 13/s and fails at 19/s (a budget); no verdict",
            Exit::Pass,
        );
    }

    #[test]
    fn names_a_violation_beyond_the_step() {
        let mut search: Search = "x=1..3".parse().unwrap();
        for (value, exit) in (1..).zip([Exit::Pass, Exit::Budget, Exit::Violation]) {
            search.add(value, exit);
        }
        assert!(search.conclude().text.ends_with("(a budget); a check is violated at 3"));
    }

    #[test]
    fn says_if_there_is_no_single_step() {
        assert_finds("0..32", 5..20, 0..0, "not monotonic", Exit::Inconclusive);
        assert_finds("0..32", 0..99, 0..0, "no value passed", Exit::Budget);
        assert_finds("0..32", 0..0, 0..0, "no run failed", Exit::Pass);
        assert_finds("0..32", 0..0, 30..99, "no verdict at 32", Exit::Inconclusive);
        assert_finds("0..32", 30..99, 8..9, "no verdict at 8", Exit::Inconclusive);
        let size: Search = "system.env.SIZE=100m..500m".parse().unwrap();
        assert_eq!(size.text(size.next_values()[1]), "200m");
        for invalid in ["x=1", "x=2..1", "x=1s..2/s", "x=a..b"] {
            assert!(invalid.parse::<Search>().is_err(), "{invalid}");
        }
    }
}
