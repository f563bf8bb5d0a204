//! Maps the documented incident timeline onto the run's clock.

use firedrill_core::{
    base::{Nanos, format_outage_offset},
    history::{History, Phase},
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
    place_from(origin.unwrap_or_default(), &history.facts.milestones)
}

fn place_from(origin: Nanos, documented: &[(f64, u64, String, String)]) -> Vec<Milestone> {
    let place = |(run, real, description, confidence): &(f64, u64, String, String)| Milestone {
        at_ms: ((origin.as_millis_f64() + run) * 10.0).round() / 10.0,
        offset: format_outage_offset(*real),
        description: description.clone(),
        confidence: confidence.clone(),
    };
    documented.iter().map(place).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offsets_from_first_fault_and_labels_real_time() {
        let documented = [
            (0.0, 0, "it is gone".to_owned(), "documented".to_owned()),
            (25_833.0, 310 * 60_000, "it is back".to_owned(), "reported".to_owned()),
        ];
        let placed = place_from(Nanos::from_millis(12_000), &documented);
        let placed: Vec<_> = placed.iter().map(|it| (it.at_ms, it.offset.as_str())).collect();
        assert_eq!(placed, [(12_000.0, "+0 min"), (37_833.0, "+5 h 10")]);
    }
}
