//! One of the consecutive parts into which a time to recover is split. See docs/explaining-outages.md.

use firedrill_core::base::expr::Metric;
use serde::{Deserialize, Serialize};

use crate::metrics::Measurement;

/// What the clients were waiting for. Each kind is named after the evidence that ends it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum StageKind {
    /// Until a node noticed the failure.
    Detection,
    /// From the detection until a new leader was ready.
    Election,
    /// Detection and election together, because nothing showed where one ended.
    Failover,
    /// Until the fault was healed.
    Fault,
    /// Until a node that was started again was ready.
    Restart,
    /// Until a dependent system or the sessions were connected again.
    Reconnect,
    /// firedrill's own clients kept using a failed node until they timed out, or paused before they logged in again.
    Backoff,
    /// The system worked off operations that had queued up.
    Backlog,
    /// Operations were at their baseline, before a late outage or a relapse.
    Served,
    /// There is no evidence for this time.
    Unexplained,
}

impl StageKind {
    /// Returns the name in run.json.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Detection => "detection",
            Self::Election => "election",
            Self::Failover => "failover",
            Self::Fault => "fault",
            Self::Restart => "restart",
            Self::Reconnect => "reconnect",
            Self::Backoff => "backoff",
            Self::Backlog => "backlog",
            Self::Served => "served",
            Self::Unexplained => "unexplained",
        }
    }
}

/// One stage of a recovery. Times are milliseconds since the fault took effect.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct Stage {
    /// What the clients were waiting for.
    pub kind: StageKind,
    /// The end of the previous stage, or 0.
    pub from_ms: f64,
    /// The end of this stage. That of the last stage is the time to recover.
    pub to_ms: f64,
    /// The earliest and the latest time at which the event in `evidence` may have happened.
    pub end_interval_ms: [f64; 2],
    /// The shortest and the longest that this stage may have lasted.
    pub length_interval_ms: [f64; 2],
    /// What shows that the stage ended, such as a log line. Empty if it is unexplained.
    pub evidence: String,
}

impl Stage {
    /// Returns how long it lasted, with its error bound.
    #[must_use]
    pub fn length(&self) -> Measurement {
        let (value, [low, high]) = (self.to_ms - self.from_ms, self.length_interval_ms);
        Measurement::interval(value, value - low, high - value)
    }
}

/// The kinds of stage that a budget can name.
pub(super) const STAGE_METRICS: [(Metric, StageKind); 7] = [
    (Metric::DetectionStage, StageKind::Detection),
    (Metric::ElectionStage, StageKind::Election),
    (Metric::RestartStage, StageKind::Restart),
    (Metric::ReconnectStage, StageKind::Reconnect),
    (Metric::BackoffStage, StageKind::Backoff),
    (Metric::BacklogStage, StageKind::Backlog),
    (Metric::UnexplainedStage, StageKind::Unexplained),
];

/// Returns the total length of the `stages` of one kind. The upper limit includes all time that may belong to that kind, so that
/// missing evidence never meets a budget. Unless `heal_was_needed`, clients that waited for the heal could have used another node.
pub(super) fn total(
    stages: &[Stage],
    kind: StageKind,
    time_to_recover: Measurement,
    heal_was_needed: bool,
) -> Measurement {
    use StageKind::*;
    let Some(whole) = time_to_recover.high() else {
        return if time_to_recover == Measurement::None {
            Measurement::None
        } else {
            Measurement::Unresolved
        };
    };
    let may_hide = |other: StageKind, outage: &[Stage]| match kind {
        Unexplained => false,
        Backoff if matches!(other, Fault | Restart) => !heal_was_needed,
        Backoff | Backlog => other == Unexplained,
        // Without its own evidence, the step may have taken any part of the outage, or may never have happened.
        _ if outage.iter().all(|it| it.kind != kind) => true,
        Detection | Election => matches!(other, Unexplained | Failover | Fault),
        _ => other == Unexplained,
    };
    let [mut value, mut low, mut high] = [0.0; 3];
    // The evidence of one outage says nothing about its relapse.
    for outage in stages.split(|it| it.kind == Served) {
        for stage in outage {
            let [shortest, longest] = stage.length_interval_ms;
            if stage.kind == kind {
                (value, low) = (value + stage.to_ms - stage.from_ms, low + shortest);
            }
            if stage.kind == kind || may_hide(stage.kind, outage) {
                high += longest;
            }
        }
    }
    let high = if stages.is_empty() { whole } else { high.min(whole) };
    Measurement::interval(value, value - low, high - value)
}
