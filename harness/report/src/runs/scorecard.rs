//! Renders a scorecard as a table and as a page, and the comparison of two scorecards as a table.

use std::collections::{BTreeMap, BTreeSet};

use firedrill_analysis::runs::{OutageComparison, OutageVerdict, Scorecard, ScorecardRow, ScorecardRun};
use firedrill_core::base::stats::median;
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

/// Counts equal values, as in `4 pass` and `1 FAIL`.
fn counted<T: Ord>(values: impl Iterator<Item = T>) -> BTreeMap<T, usize> {
    let mut counts = BTreeMap::new();
    values.for_each(|value| *counts.entry(value).or_default() += 1);
    counts
}

/// Returns the cells of one line for all the runs of an outage.
fn repeated_cells(rows: &[ScorecardRow]) -> Vec<String> {
    let verdicts = counted(rows.iter().map(|it| it.verdict)).into_iter();
    let verdicts = Vec::from_iter(verdicts.map(|(verdict, count)| format!("{count} {}", label(verdict))));
    let runs = || rows.iter().filter_map(|it| it.run.as_ref());
    let with_verdict = || {
        let decided = rows.iter().filter(|it| it.verdict != OutageVerdict::Inconclusive);
        decided.filter_map(|it| it.run.as_ref())
    };
    // `without_number` holds the cells of the runs that `numbers` leaves out, such as "not recovered".
    let cell = |numbers: Option<String>, without_number: BTreeMap<&String, usize>| {
        let others = without_number.iter().map(|(text, count)| format!("{count} × {text}"));
        let parts = numbers.into_iter().chain(others);
        parts.reduce(|a, b| format!("{a}; {b}")).unwrap_or("–".to_owned())
    };
    let times = |column: usize, millis: fn(&ScorecardRun) -> Option<f64>| {
        let mut seconds = Vec::from_iter(with_verdict().filter_map(millis).map(|ms| ms / 1000.0));
        seconds.sort_by(f64::total_cmp);
        let numbers = median(&seconds).zip(seconds.first().zip(seconds.last()));
        cell(
            numbers.map(|(median, (low, high))| format!("{median:.2} s ({low:.2} to {high:.2})")),
            counted(
                with_verdict()
                    .filter(|it| millis(it).is_none())
                    .map(|it| &it.headline[column]),
            ),
        )
    };
    let losses = runs().filter_map(|it| Some((it.lost?, it.acknowledged)));
    let losses = losses.reduce(|(lost, acknowledged), next| (lost + next.0, acknowledged + next.1));
    let nodes = BTreeSet::from_iter(runs().flat_map(|it| &it.nodes_hit).map(String::as_str));
    vec![
        rows[0].outage.clone(),
        verdicts.join(", "),
        times(0, |it| it.time_to_recover_ms),
        times(1, |it| it.downtime_ms),
        cell(
            losses.map(|(lost, acknowledged)| format!("{lost} of {acknowledged}")),
            counted(runs().filter(|it| it.lost.is_none()).map(|it| &it.headline[2])),
        ),
        Vec::from_iter(nodes).join(", "),
    ]
}

fn totals(card: &Scorecard) -> String {
    let verdicts = counted(card.rows.iter().map(|it| it.verdict)).into_iter();
    Vec::from_iter(verdicts.map(|(verdict, count)| format!("{}: {count}", label(verdict)))).join(" · ")
}

/// Formats a scorecard for the terminal, with one line for each outage.
///
/// For a repeated outage, the line has the median and the range of each time, and the sum of the lost writes.
#[must_use]
pub fn scorecard_table(card: &Scorecard) -> String {
    let mut lines = vec![COLUMNS.map(str::to_owned).to_vec()];
    let mut reasons = String::new();
    for rows in card.rows.chunk_by(|a, b| a.outage == b.outage) {
        lines.push(match rows {
            [only] => cells(only),
            _ => repeated_cells(rows),
        });
        for row in rows {
            let run = row.run.as_ref().filter(|_| rows.len() > 1);
            let name = run.map_or(&row.outage, |it| &it.dir);
            let reason = row.reason.as_ref().and_then(|it| it.lines().next());
            reasons.extend(reason.map(|it| format!("  {name}: {it}\n")));
        }
    }
    format!(
        "Outages on {}   {}\n\n{}\n{reasons}",
        card.system,
        totals(card),
        aligned(&lines),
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
    fn repeated_outage_gets_one_line_that_hides_no_run() {
        use OutageVerdict::{Fail, Inconclusive, Pass};
        let runs = [
            (Pass, Some(3000.0), Some(0)),
            (Pass, Some(1000.0), Some(0)),
            (Fail, None, None),
            (Pass, Some(8000.0), Some(0)),
            (Inconclusive, Some(99_000.0), Some(2)),
        ];
        let row = |(number, (verdict, ms, lost)): (usize, (_, Option<f64>, _))| ScorecardRow {
            outage: "x".to_owned(),
            verdict,
            reason: (verdict == Fail).then(|| "stuck".to_owned()),
            run: Some(ScorecardRun {
                dir: format!("x/{number}"),
                nodes_hit: [format!("n{}", number % 2)].into(),
                headline: ["not recovered", "≥ 90 s", "unknown"].map(str::to_owned),
                time_to_recover_ms: ms,
                downtime_ms: ms.map(|it| it / 2.0),
                acknowledged: 10,
                lost,
                ..ScorecardRun::default()
            }),
        };
        let table = scorecard_table(&Scorecard {
            system: "ours".to_owned(),
            rows: runs.into_iter().enumerate().map(row).collect(),
        });
        let lines = Vec::from_iter(table.lines().skip(3));
        let expected = [
            "x",
            "3 pass, 1 inconclusive, 1 FAIL",
            "3.00 s (1.00 to 8.00); 1 × not recovered",
            "1.50 s (0.50 to 4.00); 1 × ≥ 90 s",
            "2 of 40; 1 × unknown",
            "n0, n1",
        ];
        let cells = lines[0].split("  ").map(str::trim).filter(|it| !it.is_empty());
        assert_eq!(Vec::from_iter(cells), expected);
        assert_eq!(lines[1..], ["", "  x/2: stuck"]);
    }

    #[test]
    fn page_escapes_reasons() {
        let card = Scorecard {
            system: "ours".to_owned(),
            rows: vec![ScorecardRow::without_run("x", OutageVerdict::Fail, "<b>".to_owned())],
        };
        assert!(scorecard_html(&card).unwrap().contains("&lt;b&gt;"));
    }
}
