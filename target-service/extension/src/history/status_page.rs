//! History events for a system's status page. See docs/history-format.md.

use firedrill_core::{
    base::Nanos,
    history::{CustomEvent, register_payload},
};
use serde::{Deserialize, Serialize};

/// One poll of the status page. Polls occur at a fixed interval and each is recorded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StatusPageSample {
    /// When the request was sent.
    pub requested: Nanos,
    /// When the response arrived or the request timed out.
    pub at: Nanos,
    /// The system.
    pub system: String,
    /// The response, or `None` if there was none.
    pub report: Option<StatusPageReport>,
}

impl CustomEvent for StatusPageSample {
    fn at(&self) -> Nanos {
        self.at
    }

    fn system(&self) -> &str {
        &self.system
    }

    fn began(&self) -> Nanos {
        self.requested
    }

    fn all_clear(&self) -> Option<bool> {
        Some(
            self.report
                .as_ref()
                .is_some_and(|page| page.health == PageHealth::AllClear),
        )
    }
}

register_payload!(StatusPageSample as CustomEvent, "status_page");

/// The content of a status page response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StatusPageReport {
    /// The overall health.
    pub health: PageHealth,
    /// The number of connected sessions, or `None` if unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sessions: Option<u64>,
    /// The number of sessions when the service was last healthy.
    #[serde(default)]
    pub sessions_before: u64,
    /// The number of undelivered entries, or `None` if unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backlog: Option<u64>,
    /// Why the page does not report all clear.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub reasons: Vec<String>,
}

/// The overall health that a status page reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PageHealth {
    /// All users are served and all messages are delivered.
    AllClear,
    /// Part of the service is failing or has not recovered yet.
    Degraded,
    /// No shard serves users.
    Down,
    /// The page cannot determine the health.
    Unknown,
}
