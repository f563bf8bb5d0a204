//! Merges the real incident's timeline with the plan's steps for display.

use firedrill_core::base::format_outage_offset;

use super::model::{IncidentPlan, Plan, Start};

/// Returns rows sorted by run time. The columns are the time, the incident milestone and the step.
pub(super) fn rows(plan: &Plan, incident: &IncidentPlan) -> Vec<[String; 3]> {
    let mut rows: Vec<(u64, [String; 3])> = Vec::new();
    for it in &incident.timeline {
        let row = if it.source.is_empty() {
            String::new()
        } else {
            format!(" {}", it.source)
        };
        let milestone = format!(
            "{}: {} [{}{row}]",
            format_outage_offset(it.after_ms),
            it.what,
            it.confidence.name()
        );
        rows.push((it.run_ms, [super::table::seconds(it.run_ms), milestone, String::new()]));
    }
    for step in &plan.steps {
        // An event-triggered step has no fixed time.
        let Start::At { ms } = step.at else { continue };
        let row = |at: u64, what: String| (at, [super::table::seconds(at), String::new(), what]);
        rows.push(row(ms, step.id.clone()));
        if step.duration_ms() > 0 {
            let ended = ms.saturating_add(step.duration_ms());
            rows.push(row(ended, format!("{} ends", step.id)));
        }
    }
    rows.sort_by_key(|(at, _)| *at);
    rows.into_iter().map(|(_, row)| row).collect()
}
