//! Explains the longest outages in a few lines each, and tells the stories of lost and duplicated messages.

use std::fmt::{self, Write as _};

use firedrill_analysis::verdict::{RunAnalysis, result::ExplainedOutage};

use super::Style;
use crate::text::{
    errors,
    outages::{self, cut},
};

const OUTAGES_MAX: usize = 3;
const STAGES_MAX: usize = 5;
/// Shorter stages are left out.
const STAGE_PERCENT_MIN: f64 = 0.5;
/// Width of a line after its indentation, in characters.
const WIDTH: usize = 112;
const BAR_WIDTH: f64 = 16.0;

pub(super) fn write(out: &mut String, analysis: &RunAnalysis, style: Style) -> fmt::Result {
    let mut longest = Vec::from_iter(&analysis.outages);
    longest.sort_by(|a, b| b.length_ms().total_cmp(&a.length_ms()));
    longest.truncate(OUTAGES_MAX);
    longest.sort_by(|a, b| a.from_ms.total_cmp(&b.from_ms));
    for outage in longest {
        writeln!(out, "\n  {}", style.bold(&outages::title(analysis, outage)))?;
        lines(outage)
            .iter()
            .try_for_each(|line| writeln!(out, "    {}", cut(line, WIDTH)))?;
    }
    if let more @ 1.. = analysis.outages.len().saturating_sub(OUTAGES_MAX) {
        writeln!(
            out,
            "  {}",
            style.dim(&format!("report.html explains {more} shorter outages too"))
        )?;
    }
    // Several checks often find the same message.
    if let Some((heading, steps)) = analysis.stories.first().map(outages::story) {
        writeln!(out, "\n  {}", style.bold(&heading))?;
        steps
            .iter()
            .try_for_each(|step| writeln!(out, "    {}", cut(step, WIDTH)))?;
    }
    Ok(())
}

fn lines(outage: &ExplainedOutage) -> Vec<String> {
    let mut stages = Vec::from_iter(outage.stages.iter().map(|it| (it, outages::percent(outage, it))));
    stages.retain(|(_, percent)| *percent >= STAGE_PERCENT_MIN);
    stages.sort_by(|a, b| b.1.total_cmp(&a.1));
    stages.truncate(STAGES_MAX);
    stages.sort_by(|a, b| a.0.from_ms.total_cmp(&b.0.from_ms));
    let mut lines = Vec::from_iter(stages.iter().map(|(stage, percent)| {
        let column = |ms: f64| (BAR_WIDTH * ms / outage.length_ms()).round() as usize;
        let from = column(stage.from_ms).min(BAR_WIDTH as usize - 1);
        let bar = " ".repeat(from) + &"█".repeat((column(stage.to_ms) - from).max(1));
        let (name, length) = (stage.kind.name(), stage.length().human());
        format!(
            "{name:<11} {length:>8} {percent:>3.0} % {bar:<16} {}",
            outages::evidence(stage)
        )
    }));
    lines.extend(outages::harness_share(outage));
    let is_told = |line: &String| {
        stages.iter().any(|it| {
            line.split_once(": ")
                .is_some_and(|(_, text)| it.0.evidence.ends_with(text))
        })
    };
    let new = outage
        .new_templates
        .iter()
        .map(outages::log_line)
        .filter(|it| !is_told(it));
    lines.extend(
        new.take(if stages.len() > 2 { 1 } else { 2 })
            .map(|it| format!("new in the log of {it}")),
    );
    lines.extend(
        outage
            .stopped_templates
            .first()
            .map(|it| format!("stopped in the log of {}", outages::log_line(it))),
    );
    lines.extend(
        outage
            .errors
            .first()
            .map(|it| format!("clients saw {} × {}{}", it.count, it.error, errors::sample(it))),
    );
    lines
}
