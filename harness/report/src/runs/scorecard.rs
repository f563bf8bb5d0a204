//! Renders a scorecard as a table and as a page, and the comparison of two scorecards as a table.

use std::collections::BTreeSet;

use firedrill_analysis::runs::{OutageComparison, OutageVerdict, Scorecard, ScorecardRow};
use minijinja::{AutoEscape, Environment, Value, context, value::Serde};

use crate::{html::STYLE, render_error::RenderError, text::columns::aligned, timeline::PALETTE};

const COLUMNS: [&str; 6] = [
    "outage",
    "verdict",
    "time to recover",
    "downtime",
    "writes lost",
    "nodes hit",
];

const fn label(verdict: OutageVerdict) -> &'static str {
    match verdict {
        OutageVerdict::Pass => "pass",
        OutageVerdict::NotApplicable => "does not apply",
        OutageVerdict::NotRun => "not run",
        OutageVerdict::Inconclusive => "inconclusive",
        OutageVerdict::Fail => "FAIL",
    }
}

fn cells(row: &ScorecardRow) -> Vec<String> {
    let first = [row.outage.clone(), label(row.verdict).to_owned()];
    first
        .into_iter()
        .chain(row.run.iter().flat_map(|it| it.headline.clone()))
        .chain(
            row.run
                .iter()
                .map(|it| Vec::from_iter(it.nodes_hit.iter().cloned()).join(", ")),
        )
        .collect()
}

fn totals(card: &Scorecard) -> String {
    let verdicts = BTreeSet::from_iter(card.rows.iter().map(|it| it.verdict)).into_iter();
    let count = |verdict| card.rows.iter().filter(|it| it.verdict == verdict).count();
    Vec::from_iter(verdicts.map(|it| format!("{}: {}", label(it), count(it)))).join(" · ")
}

/// Formats a scorecard for the terminal.
#[must_use]
pub fn scorecard_table(card: &Scorecard) -> String {
    let mut lines = vec![COLUMNS.map(str::to_owned).to_vec()];
    lines.extend(card.rows.iter().map(cells));
    let reasons = card
        .rows
        .iter()
        .filter_map(|it| Some(format!("  {}: {}\n", it.outage, it.reason.as_ref()?.lines().next()?)));
    format!(
        "Outages on {}   {}\n\n{}\n{}",
        card.system,
        totals(card),
        aligned(&lines),
        String::from_iter(reasons)
    )
}

/// Renders a self-contained page that links to each run's report.
///
/// # Errors
/// Fails if the template cannot be rendered.
pub fn scorecard_html(card: &Scorecard) -> Result<String, RenderError> {
    let mut environment = Environment::new();
    environment.set_auto_escape_callback(|_| AutoEscape::Html);
    let page = environment
        .template_from_str(include_str!("scorecard.html.jinja"))?
        .render(context! {
            card => Value::from(Serde(card)),
            columns => Value::from_iter(COLUMNS),
            labels => Value::from_iter(card.rows.iter().map(|it| label(it.verdict))),
            totals => totals(card),
            longest_ms => card.rows.iter().filter_map(ScorecardRow::time_ms).fold(1.0, f64::max),
            style => Value::from_safe_string(format!("{PALETTE}{STYLE}")),
        })?;
    Ok(page)
}

/// Formats comparisons for the terminal.
#[must_use]
pub fn outage_comparison_table(all: &[OutageComparison]) -> String {
    let head = [
        "outage",
        "A",
        "B",
        "A recovers in",
        "B recovers in",
        "A lost",
        "B lost",
        "change",
    ];
    let mut lines = vec![head.map(str::to_owned).to_vec()];
    for OutageComparison { a, b, change } in all {
        let pair = |column: usize| [a, b].map(|it| cells(it).get(column).cloned().unwrap_or_else(|| "–".to_owned()));
        let mut line = vec![a.outage.clone()];
        line.extend([1, 2, 4].into_iter().flat_map(pair));
        line.push(format!("{change:?}").to_lowercase());
        lines.push(line);
    }
    aligned(&lines)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_escapes_reasons() {
        let card = Scorecard {
            system: "ours".to_owned(),
            rows: vec![ScorecardRow::without_run("x", OutageVerdict::Fail, "<b>".to_owned())],
        };
        assert!(scorecard_html(&card).unwrap().contains("&lt;b&gt;"));
    }
}
