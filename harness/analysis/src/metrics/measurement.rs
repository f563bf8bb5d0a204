//! A measured value with its error bound.

use firedrill_core::base::Nanos;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The minimum error bound in milliseconds, about the cost of taking and recording a timestamp.
const BOUND_MS_MIN: f64 = 0.1;

/// A measured value, or the reason why there is none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(from = "Written", into = "Written")]
pub enum Measurement {
    /// The metric does not apply.
    #[default]
    None,
    /// A value and the limits of its error, in the same unit and rounded for display.
    Value {
        /// The best estimate.
        value: f64,
        /// The true value is at most this much smaller.
        below: f64,
        /// The true value is at most this much larger.
        above: f64,
    },
    /// The event did not occur during the run.
    Never,
    /// There were too few operations to measure it.
    Unresolved,
}

impl Measurement {
    /// Returns the milliseconds from `from` to `to`. `bound` is in nanoseconds.
    #[must_use]
    pub fn between(from: Nanos, to: Nanos, bound: u64) -> Self {
        Self::millis(
            firedrill_core::base::millis(to.since(from)),
            Nanos(bound).as_millis_f64(),
        )
    }

    /// Returns a value in milliseconds with the same bound on both sides, rounded for display.
    #[must_use]
    pub fn millis(value: f64, bound: f64) -> Self {
        Self::interval(value, bound, bound)
    }

    /// Returns a value in milliseconds that may be `below` too high or `above` too low, rounded for display.
    #[must_use]
    pub fn interval(value: f64, below: f64, above: f64) -> Self {
        Self::measured(value, (below, above), BOUND_MS_MIN)
    }

    /// Rounds a value to a tenth of its error, which is at least `error_min`. The interval still covers the original one.
    pub(crate) fn measured(value: f64, (below, above): (f64, f64), error_min: f64) -> Self {
        let (below, above) = (below.max(error_min), above.max(error_min));
        // Zero would read as "no impact", so a small value keeps its leading digits.
        let step = step_within((below.max(above).min(value.abs()) / 10.0).max(error_min));
        let rounded = round_to_thousandths((value / step).round() * step);
        let covering = |error: f64| ((error * 1000.0 - 1e-6).ceil() / 1000.0).max(0.0);
        Self::Value {
            value: rounded,
            below: covering(below + rounded - value),
            above: covering(above + value - rounded),
        }
    }

    /// Returns `value ± bound` without rounding.
    #[must_use]
    pub const fn symmetric(value: f64, bound: f64) -> Self {
        Self::Value {
            value,
            below: bound,
            above: bound,
        }
    }

    /// Returns an exact count.
    #[must_use]
    pub const fn count(value: f64) -> Self {
        Self::symmetric(value, 0.0)
    }

    /// Returns the value, if there is one.
    #[must_use]
    pub const fn value(&self) -> Option<f64> {
        match self {
            Self::Value { value, .. } => Some(*value),
            _ => None,
        }
    }

    /// Returns the larger of the two errors, if there is a value.
    #[must_use]
    pub const fn bound(&self) -> Option<f64> {
        match self {
            Self::Value { below, above, .. } => Some(below.max(*above)),
            _ => None,
        }
    }

    /// Returns the smallest value that the truth may have. No metric is negative.
    #[must_use]
    pub fn low(&self) -> Option<f64> {
        match self {
            Self::Value { value, below, .. } => Some((((value - below) * 1e6).round() / 1e6).max(0.0)),
            _ => None,
        }
    }

    /// Returns the largest value that the truth may have.
    #[must_use]
    pub fn high(&self) -> Option<f64> {
        match self {
            Self::Value { value, above, .. } => Some(((value + above) * 1e6).round() / 1e6),
            _ => None,
        }
    }

    /// Returns the measurement with an interval that includes `other`.
    #[must_use]
    pub fn including(self, other: f64) -> Self {
        match self {
            Self::Value { value, below, above } => Self::Value {
                value,
                below: below.max(round_to_thousandths(value - other)),
                above: above.max(round_to_thousandths(other - value)),
            },
            _ => self,
        }
    }

    /// Returns the measurement with an upper limit that also covers `worst`. It is unresolved if `worst` has no limit.
    #[must_use]
    pub(crate) fn up_to(self, worst: Self) -> Self {
        match (self.high(), worst.high(), worst) {
            (Some(own), Some(limit), _) if limit > own => self.including(limit),
            (Some(_), _, Self::Never | Self::Unresolved) => Self::Unresolved,
            _ => self,
        }
    }

    /// Orders times from best to worst: not measured, values, unresolved, never.
    #[must_use]
    pub const fn rank(&self) -> f64 {
        match self {
            Self::None => f64::NEG_INFINITY,
            Self::Value { value, .. } => *value,
            Self::Unresolved => f64::MAX,
            Self::Never => f64::INFINITY,
        }
    }

    /// Returns the longer of two times, with the larger of their lower and of their upper limits.
    #[must_use]
    pub fn longer(self, other: Self) -> Self {
        let (long, short) = if self.rank() >= other.rank() {
            (self, other)
        } else {
            (other, self)
        };
        match (long, short.low().zip(short.high())) {
            (Self::Value { value, below, above }, Some((low, high))) => Self::Value {
                value,
                below: below.min(round_to_thousandths(value - low)),
                above: above.max(round_to_thousandths(high - value)),
            },
            _ => long,
        }
    }

    /// Applies `combine` to the two values, to their lower limits and to their upper limits. `combine` must not decrease
    /// when an argument grows. If a value is missing, the result is the [longer](Self::longer) of the two.
    pub(crate) fn combined(self, other: Self, combine: impl Fn(f64, f64) -> f64) -> Self {
        let rounded = |value: f64| (value * 1e6).round() / 1e6;
        let both = |part: fn(&Self) -> Option<f64>| Some(rounded(combine(part(&self)?, part(&other)?)));
        match [Self::value, Self::low, Self::high].map(both) {
            [Some(value), Some(low), Some(high)] => Self::Value {
                value,
                below: rounded(value - low),
                above: rounded(high - value),
            },
            _ => self.longer(other),
        }
    }

    /// Formats a time with its error, rounded outwards: `20 ± 13 ms`, `3.04 ± 0.05 s`, `never`. If `±` would mislead,
    /// the limits follow the value: `100 ms [40, 900]`. Zero shows only its upper limit: `≤ 14 ms`.
    #[must_use]
    pub fn with_bound(&self) -> String {
        let (Some(value), Some(bound), Some(low), Some(high)) = (self.value(), self.bound(), self.low(), self.high())
        else {
            return self.human();
        };
        if value == 0.0 {
            return match high >= 1000.0 {
                true => format!("≤ {:.2} s", (high / 10.0).ceil() / 100.0),
                false => format!("≤ {} ms", high.ceil()),
            };
        }
        let is_lopsided = bound > value || (bound > value / 20.0 && bound > 2.0 * (value - low).min(high - value));
        let centis = (value / 10.0).round();
        match (value >= 1000.0, is_lopsided) {
            (true, true) => {
                let (low, high) = ((low / 10.0).floor(), (high / 10.0).ceil());
                format!("{:.2} s [{:.2}, {:.2}]", centis / 100.0, low / 100.0, high / 100.0)
            }
            (true, false) => {
                let bound = ((bound + (centis * 10.0 - value).abs()) / 10.0).ceil();
                format!("{:.2} ± {:.2} s", centis / 100.0, bound / 100.0)
            }
            (false, true) => format!("{value} ms [{}, {}]", low.floor(), high.ceil()),
            (false, false) if bound < 1.0 => format!("{value} ± {bound} ms"),
            (false, false) => format!("{value} ± {} ms", bound.ceil()),
        }
    }

    /// Formats a time for display: `812 ms`, `3.04 s`, `never`, `–`.
    #[must_use]
    pub fn human(&self) -> String {
        match self {
            Self::None => "–".to_owned(),
            Self::Never => "never".to_owned(),
            Self::Unresolved => "unresolved".to_owned(),
            Self::Value { value, .. } if *value >= 10_000.0 => format!("{:.1} s", value / 1e3),
            Self::Value { value, .. } if *value >= 1000.0 => format!("{:.2} s", value / 1e3),
            Self::Value { value, .. } => format!("{value} ms"),
        }
    }
}

/// Returns the largest of 1, 2 or 5 times a power of ten that does not exceed `bound`.
fn step_within(bound: f64) -> f64 {
    let power = 10f64.powf(bound.log10().floor());
    [5.0, 2.0, 1.0]
        .into_iter()
        .map(|factor| factor * power)
        .find(|step| *step <= bound * (1.0 + 1e-9))
        .unwrap_or(power)
}

/// Rounds to three decimals to remove floating-point noise.
fn round_to_thousandths(value: f64) -> f64 {
    (value * 1000.0).round() / 1000.0
}

/// A value, or null if the metric does not apply. Its error bound is stored separately.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
enum Written {
    /// The event did not occur during the run.
    Never,
    /// There were too few operations to measure it.
    Unresolved,
    #[serde(untagged)]
    Number(Option<f64>),
}

impl From<Written> for Measurement {
    fn from(written: Written) -> Self {
        match written {
            Written::Never => Self::Never,
            Written::Unresolved => Self::Unresolved,
            Written::Number(value) => value.map_or(Self::None, Self::count),
        }
    }
}

impl From<Measurement> for Written {
    fn from(measurement: Measurement) -> Self {
        match measurement {
            Measurement::Never => Self::Never,
            Measurement::Unresolved => Self::Unresolved,
            Measurement::None | Measurement::Value { .. } => Self::Number(measurement.value()),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn value_is_rounded_to_a_tenth_of_its_bound() {
        assert_eq!(Measurement::millis(812.345, 30.0).value(), Some(812.0));
        assert_eq!(Measurement::millis(812.345, 700.0).value(), Some(800.0));
        assert_eq!(Measurement::millis(812.345, 0.0).value(), Some(812.3));
    }

    #[test]
    fn lopsided_error_is_shown_as_an_interval() {
        let shown = |value, below, above| Measurement::interval(value, below, above).with_bound();
        assert_eq!(shown(50_000.0, 100.0, 900.0), "50.00 ± 0.90 s");
        assert_eq!(shown(10_000.0, 500.0, 9000.0), "10.00 s [9.50, 19.00]");
        assert_eq!(shown(40.0, 120.0, 120.0), "40 ms [0, 160]");
        assert_eq!(shown(0.0, 14.0, 14.0), "≤ 14 ms");
        assert_eq!(shown(400.0, 20.0, 30.0), "400 ± 30 ms");
    }

    #[test]
    fn serialized_form_is_stable() {
        let json = serde_json::to_value([
            Measurement::None,
            Measurement::Never,
            Measurement::Unresolved,
            Measurement::millis(5.0, 1.0),
        ]);
        assert_eq!(json.unwrap(), serde_json::json!([null, "never", "unresolved", 5.0]));
    }

    proptest! {
        #[test]
        fn rounding_keeps_the_limits(value in 0.0..1e7f64, below in 0.1..1e5f64, above in 0.1..1e5f64) {
            let rounded = Measurement::interval(value, below, above);
            prop_assert!(rounded.low().unwrap() <= (value - below).max(0.0) + 1e-6);
            prop_assert!(rounded.high().unwrap() >= value + above - 1e-6);
            prop_assert!(rounded.bound().unwrap() <= 1.06 * below.max(above) + 0.06);
        }
    }
}
