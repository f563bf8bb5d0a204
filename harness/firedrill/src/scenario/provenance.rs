//! Where the values in a scenario come from, and how reliable they are.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// How reliable a value is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Provenance {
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

impl Provenance {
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

/// The source of some values in the scenario.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ProvenanceEntry {
    /// Paths of the values, such as `load[0].rate` or `steps`. A path includes everything below it.
    pub of: Vec<String>,
    /// How reliable the values are.
    pub confidence: Provenance,
    /// The source: a URL, or an id such as `S3.2` from the table of sources in docs/outages.md.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<String>,
    /// How the values were obtained.
    pub note: String,
}
