//! Validates the description of the real incident.

use firedrill_core::plan::Incident;

use crate::scenario::Findings;

/// Maximum time scale.
const TIME_SCALE_MAX: u32 = 100_000;

pub(super) fn validate(incident: Option<&Incident>, findings: &mut Findings<'_>) {
    let Some(incident) = incident else { return };
    findings.check(
        (1..=TIME_SCALE_MAX).contains(&incident.time_scale),
        "incident.time_scale",
        || {
            format!(
                "`time_scale: {}` is out of range; use 1 to {TIME_SCALE_MAX}",
                incident.time_scale
            )
        },
    );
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

/// Returns whether `text` has the form YYYY-MM-DD, with a month from 1 to 12 and a day from 1 to 31.
fn is_date(text: &str) -> bool {
    let parts: Vec<&str> = text.split('-').collect();
    let [year, month, day] = parts.as_slice() else {
        return false;
    };
    let digits = |part: &str, width: usize| part.len() == width && part.bytes().all(|byte| byte.is_ascii_digit());
    let number = |part: &str| part.parse::<u32>().unwrap_or(0);
    digits(year, 4)
        && digits(month, 2)
        && digits(day, 2)
        && (1..=12).contains(&number(month))
        && (1..=31).contains(&number(day))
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
