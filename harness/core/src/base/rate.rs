//! Event rates such as `300/s`.

use super::text_value::InvalidValue;
use std::{fmt, str::FromStr};

use super::text_value;

/// Events per second, written as `300/s`.
#[derive(Clone, Copy, Debug, PartialEq, PartialOrd)]
pub struct Rate(f64);

// The parser accepts only digits, so a rate is never NaN.
impl Eq for Rate {}

/// The minimum rate per second in a scenario.
pub const RATE_MIN: f64 = 0.001;
/// The maximum rate per second in a scenario. One generator cannot keep up with more.
pub const RATE_MAX: f64 = 100_000.0;

impl Rate {
    /// Creates a rate without the range check that a scenario's rates get. `per_s` must not be NaN.
    #[must_use]
    pub const fn new(per_s: f64) -> Self {
        Self(per_s)
    }

    /// Returns the number of events per second.
    #[must_use]
    pub const fn per_s(self) -> f64 {
        self.0
    }
}

impl fmt::Display for Rate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format!("{}/s", self.0))
    }
}

impl FromStr for Rate {
    type Err = InvalidValue;

    fn from_str(text: &str) -> Result<Self, InvalidValue> {
        let syntax_error = || InvalidValue::new(text, "is not a rate: write a number per second, such as 300/s");
        let number = text.trim().strip_suffix("/s").ok_or_else(syntax_error)?.trim_end();
        // Accept only digits, because `parse` also accepts `inf`, `nan` and exponents.
        if number.is_empty() || !number.chars().all(|c| c.is_ascii_digit() || c == '.') {
            return Err(syntax_error());
        }
        let rate: f64 = number.parse().map_err(|_| syntax_error())?;
        if rate < RATE_MIN {
            return Err(InvalidValue::new(
                text,
                "is too slow to measure anything: write at least 0.001/s",
            ));
        }
        if rate > RATE_MAX {
            return Err(InvalidValue::new(
                text,
                format!("is faster than one generator can send: write at most {RATE_MAX}/s"),
            ));
        }
        Ok(Self(rate))
    }
}

text_value!(Rate, "a rate such as 300/s", "Rate", r"^\s*[0-9]+(\.[0-9]+)?\s*/s\s*$");

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_and_formats_rates() {
        assert!(("300/s".parse::<Rate>().unwrap().per_s() - 300.0).abs() < 1e-9);
        assert_eq!("0.5 /s".parse::<Rate>().unwrap().to_string(), "0.5/s");
        for text in ["300", "/s", "-1/s", "inf/s", "1e9/s", "0/s", "999999999/s"] {
            assert!(
                text.parse::<Rate>().unwrap_err().to_string().contains("write"),
                "{text}"
            );
        }
    }
}
