//! A signed duration by which a clock is wrong.

use std::{fmt, str::FromStr, time::Duration};

use firedrill_core::base::{InvalidValue, text_value};

/// Largest offset: ten years.
const MILLIS_MAX: i64 = 3653 * 86_400_000;

/// A clock offset in whole milliseconds, such as `+2h` or `-500ms`. It is not zero and at most ten years.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockOffset(i64);

impl ClockOffset {
    /// Returns the offset in milliseconds.
    #[must_use]
    pub const fn as_millis(self) -> i64 {
        self.0
    }
}

impl FromStr for ClockOffset {
    type Err = InvalidValue;

    fn from_str(text: &str) -> Result<Self, InvalidValue> {
        let (sign, size) = match text.strip_prefix('-') {
            Some(size) => (-1, size),
            None => (1, text.strip_prefix('+').unwrap_or(text)),
        };
        let size = humantime::parse_duration(size).ok();
        size.filter(|size| size.subsec_nanos().is_multiple_of(1_000_000))
            .and_then(|size| i64::try_from(size.as_millis()).ok())
            .filter(|ms| (1..=MILLIS_MAX).contains(ms))
            .map(|ms| Self(sign * ms))
            .ok_or_else(|| {
                InvalidValue::new(
                    text,
                    "is not a clock offset: write whole milliseconds from 1ms to 10years, such as +2h or -500ms",
                )
            })
    }
}

impl fmt::Display for ClockOffset {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sign = if self.0 < 0 { '-' } else { '+' };
        let size = Duration::from_millis(self.0.unsigned_abs());
        write!(f, "{sign}{}", humantime::format_duration(size))
    }
}

text_value!(
    ClockOffset,
    "a signed duration such as +2h or -500ms",
    "ClockOffset",
    r"^[+-]?([0-9]+\s*[a-zA-Z]+\s*)+$"
);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_signed_durations_and_round_trips() {
        for (text, ms) in [("-500ms", -500), ("+1m 30s", 90_000), ("400days", 400 * 86_400_000)] {
            let offset: ClockOffset = text.parse().unwrap();
            assert_eq!(offset.as_millis(), ms);
            assert_eq!(offset.to_string().parse(), Ok(offset));
        }
        for text in ["0s", "5", "--5s", "1500us", "11years"] {
            assert!(text.parse::<ClockOffset>().is_err(), "{text}");
        }
    }
}
