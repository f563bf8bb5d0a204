//! The waterfall of each outage's stages, with its log lines, errors and changes of nodes.

use firedrill_analysis::verdict::{
    RunAnalysis,
    result::{ExplainedOutage, LogTemplate},
};
use serde::Serialize;

use crate::text::{errors, outages};

#[derive(Serialize)]
pub(super) struct Waterfall {
    title: String,
    /// The interval to zoom to.
    from_ms: f64,
    to_ms: f64,
    stages: Vec<Step>,
    harness_share: Option<String>,
    /// Headings with their lines. The first is not collapsed.
    lists: Vec<(&'static str, Vec<String>)>,
}

#[derive(Serialize)]
struct Step {
    name: &'static str,
    colour: &'static str,
    length: String,
    /// The start and the width of its bar, in percent of the outage.
    start: f64,
    percent: f64,
    /// That width as a whole number.
    share: String,
    evidence: String,
}

pub(super) fn waterfalls(analysis: &RunAnalysis) -> Vec<Waterfall> {
    analysis.outages.iter().map(|it| waterfall(analysis, it)).collect()
}

fn waterfall(analysis: &RunAnalysis, outage: &ExplainedOutage) -> Waterfall {
    let tenths = |percent: f64| (percent * 10.0).round() / 10.0;
    let stages = outage.stages.iter().map(|stage| Step {
        name: stage.kind.name(),
        colour: outages::colour(stage.kind),
        length: stage.length().with_bound(),
        start: tenths(100.0 * stage.from_ms / outage.length_ms().max(0.001)),
        percent: tenths(outages::percent(outage, stage)),
        share: format!("{:.0} %", outages::percent(outage, stage)),
        evidence: outages::cut(outages::evidence(stage), 200),
    });
    let since_fault = |at_ms: f64| format!("{:+.2} s", (at_ms - outage.from_ms) / 1e3);
    let logged = |it: &LogTemplate| {
        format!(
            "{}  {} ({} ×)",
            since_fault(it.at_ms),
            outages::cut(&outages::log_line(it), 200),
            it.count
        )
    };
    let errors = outage
        .errors
        .iter()
        .map(|it| format!("{} × {}{}", it.count, it.error, errors::sample(it)));
    let happenings = outage
        .happenings
        .iter()
        .map(|it| format!("{}  {}", since_fault(it.at_ms), it.text));
    let mut lists = vec![
        (
            "New in the logs",
            Vec::from_iter(outage.new_templates.iter().take(5).map(logged)),
        ),
        (
            "Stopped in the logs",
            outage.stopped_templates.iter().map(logged).collect(),
        ),
        ("Errors", errors.collect()),
        ("Nodes and connections", happenings.collect()),
    ];
    lists.retain(|(_, lines)| !lines.is_empty());
    Waterfall {
        title: outages::title(analysis, outage),
        from_ms: outage.from_ms,
        to_ms: outage.from_ms + outage.length_ms(),
        stages: stages.collect(),
        harness_share: outages::harness_share(outage),
        lists,
    }
}
