//! Human-readable durations for scenarios: `500ms`, `2s`, `1m 30s`.

use super::text_value::InvalidValue;
use std::{borrow::Cow, fmt, str::FromStr, time::Duration};

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The maximum duration in a scenario: one day.
pub const DURATION_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// A duration of at most [`DURATION_MAX`], serialized as text such as `1m 30s`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct HumanDuration(Duration);

impl HumanDuration {
    /// Creates a duration from milliseconds.
    #[must_use]
    pub const fn from_millis(ms: u64) -> Self {
        Self(Duration::from_millis(ms))
    }

    /// Creates a duration from seconds.
    #[must_use]
    pub const fn from_secs(secs: u64) -> Self {
        Self(Duration::from_secs(secs))
    }

    /// For `deserialize_with`: also accepts more than a day, for a time that no run waits for.
    ///
    /// # Errors
    /// Fails if the value is not a duration in whole milliseconds.
    pub fn deserialize_long<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        super::deserialize_text(deserializer, "a duration such as 2s, 5h or 30d").map(|Long(it)| it)
    }

    /// Returns the wrapped duration.
    #[must_use]
    pub const fn get(self) -> Duration {
        self.0
    }

    /// Returns the duration in whole milliseconds.
    #[must_use]
    pub fn as_millis(self) -> u64 {
        u64::try_from(self.0.as_millis()).unwrap_or(u64::MAX)
    }
}

impl From<HumanDuration> for Duration {
    fn from(value: HumanDuration) -> Self {
        value.0
    }
}

impl FromStr for HumanDuration {
    type Err = InvalidValue;

    fn from_str(text: &str) -> Result<Self, InvalidValue> {
        match text.parse()? {
            Long(it) if it.0 <= DURATION_MAX => Ok(it),
            _ => Err(InvalidValue::new(
                text,
                "is longer than a day: compress the scenario to minutes",
            )),
        }
    }
}

/// A duration without the upper limit.
struct Long(HumanDuration);

impl FromStr for Long {
    type Err = InvalidValue;

    fn from_str(text: &str) -> Result<Self, InvalidValue> {
        let duration = humantime::parse_duration(text.trim()).map_err(|_| {
            InvalidValue::new(
                text,
                "is not a duration: write a number and its unit, such as 500ms, 2s or 1m",
            )
        })?;
        if !duration.subsec_nanos().is_multiple_of(1_000_000) {
            return Err(InvalidValue::new(
                text,
                "is finer than a millisecond: write whole milliseconds",
            ));
        }
        Ok(Self(HumanDuration(duration)))
    }
}

impl fmt::Display for HumanDuration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // `pad` honours the requested width, which tables need.
        f.pad(&humantime::format_duration(self.0).to_string())
    }
}

impl Serialize for HumanDuration {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for HumanDuration {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        super::deserialize_text(deserializer, "a duration such as 500ms, 2s or 1m")
    }
}

impl JsonSchema for HumanDuration {
    fn schema_name() -> Cow<'static, str> {
        "Duration".into()
    }
    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({
            "type": "string",
            "description": "A duration with its unit, such as 500ms, 2s or 1m 30s; at most a day.",
            "pattern": r"^\s*([0-9]+\s*[a-zA-Z]+\s*)+$",
        })
    }
}

/// Formats the milliseconds since the start of a real outage as hours and minutes: `+5 h 07`.
#[must_use]
pub fn format_outage_offset(ms: u64) -> String {
    let minutes = ms / 60_000;
    match (minutes / 60, minutes % 60) {
        (0, minutes) => format!("+{minutes} min"),
        (hours, minutes) => format!("+{hours} h {minutes:02}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outage_offset_uses_hours_and_minutes() {
        assert_eq!(format_outage_offset(0), "+0 min");
        assert_eq!(format_outage_offset(11 * 60_000), "+11 min");
        assert_eq!(format_outage_offset((5 * 60 + 7) * 60_000), "+5 h 07");
    }

    #[test]
    fn parses_and_round_trips_durations() {
        for (text, ms) in [
            ("500ms", 500),
            ("2s", 2000),
            ("1m 30s", 90_000),
            (" 1h ", 3_600_000),
            ("0s", 0),
        ] {
            let duration: HumanDuration = text.parse().unwrap();
            assert_eq!(duration.as_millis(), ms, "{text}");
            assert_eq!(duration.to_string().parse::<HumanDuration>().unwrap(), duration);
        }
    }

    #[test]
    fn parse_errors_include_input_and_remedy() {
        for (text, remedy) in [
            ("5", "its unit"),
            ("", "its unit"),
            ("fast", "its unit"),
            ("-1s", "its unit"),
            ("25h", "a day"),
            ("10us", "whole milliseconds"),
            ("99999999999999999999s", "its unit"),
        ] {
            let error = text.parse::<HumanDuration>().unwrap_err().to_string();
            assert!(error.contains(remedy) && error.contains(text), "{error}");
        }
    }
}
