//! The real incident that a scenario reproduces: its timeline, sources and time scale.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::base::HumanDuration;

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
    pub confidence: Confidence,
    /// Time scale: the real outage lasted `time_scale` times as long as it does in the scenario.
    #[schemars(range(min = 1, max = 100_000))]
    pub time_scale: u32,
    /// Events in chronological order.
    pub timeline: Vec<Milestone>,
    /// Source URLs, with the operator's own reports first.
    #[serde(default)]
    pub links: Vec<String>,
}

/// One event in the timeline.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Milestone {
    /// Real time since the start of the outage, which corresponds to the first step.
    #[serde(deserialize_with = "HumanDuration::deserialize_long")]
    pub after: HumanDuration,
    /// Description of the event.
    pub what: String,
    /// How reliable the information is. Defaults to `documented`.
    #[serde(default = "documented")]
    pub confidence: Confidence,
}

const fn documented() -> Confidence {
    Confidence::Documented
}

impl Incident {
    /// Returns the scaled time of `milestone`, in milliseconds after the first step.
    #[must_use]
    pub fn compressed_ms(&self, milestone: &Milestone) -> u64 {
        milestone.after.as_millis() / u64::from(self.time_scale.max(1))
    }
}

/// How reliable a value is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Confidence {
    /// Stated by the service's operator.
    Documented,
    /// Reported in the press.
    Reported,
    /// Third-party speculation.
    Speculated,
    /// Calculated from other values.
    Derived,
    /// Chosen by the scenario's author.
    Assumed,
}

impl Confidence {
    /// Returns the name used in scenario files.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Documented => "documented",
            Self::Reported => "reported",
            Self::Speculated => "speculated",
            Self::Derived => "derived",
            Self::Assumed => "assumed",
        }
    }
}
