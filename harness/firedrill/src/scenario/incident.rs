//! The real incident that a scenario reproduces: its timeline, sources and time scale.

use firedrill_core::base::HumanDuration;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::provenance::Provenance;

/// Maximum time scale.
pub(super) const TIME_SCALE_MAX: u32 = 100_000;

/// The real incident. It is shown for comparison and does not affect how the scenario is run or checked.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Incident {
    /// Short description of the outage.
    pub event: String,
    /// Date, as YYYY-MM-DD.
    pub date: String,
    /// Reported duration.
    pub lasted: String,
    /// The failure mechanism.
    pub mechanism: String,
    /// How reliable the information about the mechanism is.
    pub confidence: Provenance,
    /// Time scale: the real outage lasted `time_scale` times as long as it does in the scenario.
    #[schemars(range(min = 1, max = 100_000))]
    pub time_scale: u32,
    /// Events in chronological order.
    pub timeline: Vec<Milestone>,
    /// Source URLs, with the operator's own reports first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub links: Vec<String>,
}

/// One event in the timeline.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Milestone {
    /// Real time since the start of the outage, which corresponds to the first step.
    pub after: HumanDuration,
    /// Description of the event.
    pub what: String,
    /// How reliable the information is. Defaults to `documented`.
    #[serde(default = "documented")]
    pub confidence: Provenance,
    /// The source: a URL, or an id from the table of sources in docs/outages.md.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<String>,
}

const fn documented() -> Provenance {
    Provenance::Documented
}

impl Incident {
    /// Returns the scaled time of `milestone`, in milliseconds after the first step.
    #[must_use]
    pub fn compressed_ms(&self, milestone: &Milestone) -> u64 {
        milestone.after.as_millis() / u64::from(self.time_scale.max(1))
    }
}

/// Returns whether `text` has the form YYYY-MM-DD, with a month from 1 to 12 and a day from 1 to 31.
pub(super) fn is_date(text: &str) -> bool {
    let parts: Vec<&str> = text.split('-').collect();
    let [year, month, day] = parts.as_slice() else {
        return false;
    };
    let digits = |part: &str, width: usize| part.len() == width && part.bytes().all(|byte| byte.is_ascii_digit());
    let number = |part: &str| part.parse::<u32>().unwrap_or(0);
    digits(year, 4)
        && digits(month, 2)
        && digits(day, 2)
        && (1..=12).contains(&number(month))
        && (1..=31).contains(&number(day))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn date_must_be_year_month_day() {
        assert!(is_date("2021-10-04"));
        for invalid in [
            "2021-10-4",
            "4.10.2021",
            "2021-13-01",
            "2021-10-32",
            "2021-10",
            "",
            "2021-1o-04",
        ] {
            assert!(!is_date(invalid), "{invalid}");
        }
    }
}
