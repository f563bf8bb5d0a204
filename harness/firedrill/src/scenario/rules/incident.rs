//! Validates the description of the real incident.

use firedrill_core::plan::Incident;

use crate::scenario::Findings;

/// Maximum time scale.
const TIME_SCALE_MAX: u32 = 100_000;

pub(super) fn validate(incident: Option<&Incident>, findings: &mut Findings<'_>) {
    let Some(incident) = incident else { return };
    findings.check_range("incident.time_scale", incident.time_scale, 1..=TIME_SCALE_MAX);
    findings.check(is_date(&incident.date), "incident.date", || {
        format!(
            "`{}` is not a valid date; use YYYY-MM-DD, such as 2021-10-04",
            incident.date
        )
    });
    for (name, text) in [
        ("event", &incident.event),
        ("lasted", &incident.lasted),
        ("mechanism", &incident.mechanism),
    ] {
        findings.check(!text.trim().is_empty(), &format!("incident.{name}"), || {
            format!("`{name}` is empty; add a short description")
        });
    }
    for (i, link) in incident.links.iter().enumerate() {
        let is_url = link.starts_with("https://") && !link.contains(char::is_whitespace);
        findings.check(is_url, &format!("incident.links[{i}]"), || {
            format!("`{link}` is not a valid URL; use one that starts with https://")
        });
    }
    findings.check(!incident.timeline.is_empty(), "incident.timeline", || {
        "the timeline is empty; add at least the start of the outage".to_owned()
    });
    for (i, pair) in incident.timeline.windows(2).enumerate() {
        findings.check(
            pair[0].after <= pair[1].after,
            &format!("incident.timeline[{}].after", i + 1),
            || {
                format!(
                    "`after: {}` is earlier than the preceding `after: {}`; list events in chronological order",
                    pair[1].after, pair[0].after
                )
            },
        );
    }
}

/// Returns whether `text` is a date of the form YYYY-MM-DD.
fn is_date(text: &str) -> bool {
    text.parse::<jiff::civil::Date>()
        .is_ok_and(|date| date.to_string() == text)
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
