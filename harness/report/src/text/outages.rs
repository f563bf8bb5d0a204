//! Puts the explanation of an outage, and the story of a message, into words.

use firedrill_analysis::{
    metrics::{
        Measurement,
        recovery::{Stage, StageKind},
    },
    verdict::{
        RunAnalysis,
        result::{ExplainedOutage, LogTemplate, MessageStory},
    },
};
use firedrill_core::base::log_text;

use super::fault_names;

/// Returns a line such as `1-kill (kill of n1): put recovered after 1.24 ± 0.02 s`.
pub(crate) fn title(analysis: &RunAnalysis, outage: &ExplainedOutage) -> String {
    let history = &analysis.history;
    let fault = history.faults.iter().find(|it| it.id == outage.fault);
    let what = fault.map(fault_names::describe).unwrap_or_default();
    let (what, class) = match (history.systems.len(), fault) {
        (2.., Some(fault)) => (
            format!("{what} on {}", fault.system),
            format!("{}.{}", outage.system, outage.class),
        ),
        _ => (what, outage.class.to_string()),
    };
    match outage.time_to_recover_ms {
        Measurement::Never => format!("{} ({what}): {class} did not recover", outage.fault),
        time => format!(
            "{} ({what}): {class} recovered after {}",
            outage.fault,
            time.with_bound()
        ),
    }
}

/// Returns the class of the palette for a kind of stage.
pub(crate) const fn colour(kind: StageKind) -> &'static str {
    match kind {
        StageKind::Detection => "c1",
        StageKind::Election | StageKind::Failover => "c3",
        StageKind::Fault => "fail",
        StageKind::Restart => "c0",
        StageKind::Reconnect => "c4",
        StageKind::Backoff => "c6",
        StageKind::Backlog => "c7",
        StageKind::Served => "pass",
        StageKind::Unexplained => "soft",
    }
}

/// Returns the part of `outage` that `stage` takes, in percent.
pub(crate) fn percent(outage: &ExplainedOutage, stage: &Stage) -> f64 {
    100.0 * (stage.to_ms - stage.from_ms) / outage.length_ms().max(0.001)
}

/// Returns the evidence that ends a stage, or that there is none.
pub(crate) fn evidence(stage: &Stage) -> &str {
    match stage.kind {
        StageKind::Unexplained => "no evidence",
        _ => &stage.evidence,
    }
}

/// Returns a sentence about the part of `outage` that firedrill itself caused, unless that is less than 1 %.
pub(crate) fn harness_share(outage: &ExplainedOutage) -> Option<String> {
    let percent = 100.0 * outage.harness_share;
    (percent >= 1.0)
        .then(|| format!("firedrill's own clients caused {percent:.0} % of this; see the load's `timeout` and `retry`"))
}

/// Returns a line such as `n2: became leader at term 3`.
pub(crate) fn log_line(template: &LogTemplate) -> String {
    format!("{}: {}", template.node, log_text::message(&template.example))
}

/// Returns a heading and a line for each step of the story.
pub(crate) fn story(story: &MessageStory) -> (String, Vec<String>) {
    let steps = story
        .happenings
        .iter()
        .map(|it| format!("{:.3} s  {}", it.at_ms / 1e3, it.text));
    (
        format!("the story of message {} ({})", story.item, story.check),
        steps.collect(),
    )
}

/// Cuts `text` to `width` characters. A history may come from anywhere, so this also removes control characters.
pub(crate) fn cut(text: &str, width: usize) -> String {
    let letters = text.chars().filter(|it| !it.is_control());
    match letters.clone().count() > width {
        true => letters.take(width - 1).chain(['…']).collect(),
        false => letters.collect(),
    }
}
