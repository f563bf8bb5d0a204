//! Describes the parts of a pod's restart, such as `readiness 0.30 s`.

use firedrill_analysis::verdict::result::RestartBreakdown;

/// The labels of [`cells`].
pub(crate) const PARTS: [&str; 5] = [
    "held down",
    "kubelet back-off",
    "scheduling and start",
    "readiness",
    "application",
];

/// Returns the durations as text.
pub(crate) fn cells(restart: &RestartBreakdown) -> [String; 5] {
    let seconds = |ms: f64| format!("{:.2} s", ms / 1e3);
    [
        seconds(restart.held_ms),
        seconds(restart.back_off_ms),
        seconds(restart.scheduling_and_start_ms),
        seconds(restart.readiness_ms),
        restart.application_ms.map_or_else(|| "–".to_owned(), seconds),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_in_seconds_and_an_unknown_one_is_a_dash() {
        let restart = RestartBreakdown {
            back_off_ms: 590.0,
            readiness_ms: 300.0,
            ..RestartBreakdown::default()
        };
        assert_eq!(cells(&restart), ["0.00 s", "0.59 s", "0.00 s", "0.30 s", "–"]);
    }
}
