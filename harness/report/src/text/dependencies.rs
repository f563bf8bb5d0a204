//! Describes how a system recovered compared with its dependency.

use firedrill_analysis::{
    metrics::Measurement,
    verdict::result::{DependencyRecovery, RecoverySign},
};

/// Returns the times of the dependency, of the system, and their difference.
pub(crate) fn cells(recovery: &DependencyRecovery) -> [String; 3] {
    let text = |time: Measurement| match time {
        Measurement::None => "no outage".to_owned(),
        other => other.with_bound(),
    };
    let sign = match recovery.measured_by {
        RecoverySign::Clients => "by its own load",
        RecoverySign::NewLeader => "new leader",
        RecoverySign::Heal => "fault healed",
    };
    [
        format!("{} ({sign})", text(recovery.dependency_ms)),
        text(recovery.system_ms),
        text(recovery.added_ms),
    ]
}
