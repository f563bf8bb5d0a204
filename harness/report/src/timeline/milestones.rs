//! Maps the documented incident timeline onto the run's clock.

use firedrill_analysis::window::History;
use firedrill_core::{
    base::{Nanos, format_outage_offset},
    history::Phase,
    plan::{self, Incident},
};

/// An event of the real incident.
pub(crate) struct Milestone {
    /// Its position in the run.
    pub(crate) at_ms: f64,
    /// The real time since the incident began, such as `+5 h 10`.
    pub(crate) offset: String,
    pub(crate) description: String,
    pub(crate) confidence: String,
}

/// Returns the milestones. They start at the first fault, or at the disturb phase if no fault took effect.
pub(crate) fn milestones(history: &History) -> Vec<Milestone> {
    let first = history.faults.iter().filter_map(|fault| fault.effective).min();
    let origin = first.or_else(|| history.phases.start(Phase::Disturb));
    let incident = history.plan().incident.as_ref();
    incident.map_or_else(Vec::new, |it| place_from(origin.unwrap_or_default(), it))
}

fn place_from(origin: Nanos, incident: &Incident) -> Vec<Milestone> {
    let place = |it: &plan::Milestone| {
        let after = Nanos::from_millis(incident.compressed_ms(it));
        Milestone {
            at_ms: ((origin.as_millis_f64() + after.as_millis_f64()) * 10.0).round() / 10.0,
            offset: format_outage_offset(it.after.as_millis()),
            description: it.what.clone(),
            confidence: it.confidence.name().to_owned(),
        }
    };
    incident.timeline.iter().map(place).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offsets_from_first_fault_and_labels_real_time() {
        let documented = serde_json::from_value(serde_json::json!({
            "event": "", "date": "", "lasted": "", "mechanism": "", "confidence": "documented", "time_scale": 720,
            "timeline": [{ "after": "0s", "what": "it is gone" }, { "after": "310m", "what": "it is back" }],
        }))
        .unwrap();
        let placed = place_from(Nanos::from_millis(12_000), &documented);
        let placed: Vec<_> = placed.iter().map(|it| (it.at_ms, it.offset.as_str())).collect();
        assert_eq!(placed, [(12_000.0, "+0 min"), (37_833.0, "+5 h 10")]);
    }
}
