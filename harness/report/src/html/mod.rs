//! Generates report.html, a self-contained page that loads no external resources.
//!
//! The results and tables are static HTML. `charts.js` draws the charts from an embedded [`Timeline`], so that they can
//! follow the window's width and be zoomed.

mod loss_tables;
mod operation_tables;
mod outages;
mod table;
mod tables;

use firedrill_analysis::{
    checks::{Checker as _, Verdict, linearizable},
    verdict::RunAnalysis,
};
use minijinja::{AutoEscape, Environment, Value, context, value::Serde};

use crate::{
    render_error::RenderError,
    text::{
        errors,
        headline::{answers, full_recovery, verdict_word},
    },
    timeline::{PALETTE, Timeline, logs},
};

const TEMPLATE: &str = include_str!("page.html.jinja");
pub(crate) const STYLE: &str = include_str!("style.css");
const SCRIPT: &str = concat!(include_str!("charts.js"), include_str!("page.js"));

/// Renders report.html.
pub(crate) fn render(analysis: &RunAnalysis) -> Result<Vec<u8>, RenderError> {
    let load_start = analysis
        .history
        .phases
        .start(firedrill_core::history::Phase::WarmUp)
        .unwrap_or_default();
    let mut environment = Environment::new();
    environment.set_auto_escape_callback(|_| AutoEscape::Html);
    let page = environment.template_from_str(TEMPLATE)?.render(context! {
        title => analysis.scenario.as_str(),
        description => analysis.description.as_str(),
        verdict => analysis.verdict.as_str(),
        verdict_word => verdict_word(analysis),
        exit => analysis.exit().code(),
        exit_description => analysis.exit().description(),
        answers => Value::from(Serde(answers(analysis))),
        full_recovery => Value::from(Serde(full_recovery(analysis))),
        reasons => Value::from(Serde(&analysis.reason_texts())),
        warnings => Value::from(Serde(&analysis.warnings)),
        window => Value::from_safe_string(violating_window(analysis).unwrap_or_default()),
        outages => Value::from(Serde(outages::waterfalls(analysis))),
        stories => Value::from(Serde(Vec::from_iter(analysis.stories.iter().map(crate::text::outages::story)))),
        errors => Value::from(Serde(errors::lines(analysis))),
        sections => Value::from(Serde(tables::sections(analysis))),
        load => Value::from(Serde(analysis.load.cells())),
        seed => analysis.seed,
        backend => analysis.backend.as_str(),
        started => analysis.started.as_str(),
        trace_id => analysis.trace_id.as_str(),
        versions => Value::from(Serde(&analysis.versions)),
        reproduce => analysis.reproduce.as_str(),
        style => Value::from_safe_string(format!("{PALETTE}{STYLE}")),
        script => Value::from_safe_string(SCRIPT.to_owned()),
        data => Value::from_safe_string(script_data(&Timeline::of(analysis))?),
        logs => Value::from_safe_string(script_data(&logs(analysis, load_start))?),
    })?;
    Ok(page.into_bytes())
}

/// Returns `data` as JSON. Names and log lines are untrusted, so none may be able to close the script element.
fn script_data(data: &impl serde::Serialize) -> serde_json::Result<String> {
    Ok(serde_json::to_string(data)?.replace('<', "\\u003c"))
}

fn violating_window(analysis: &RunAnalysis) -> Option<String> {
    let mut failed = analysis.findings.iter().filter(|it| it.verdict == Verdict::Fail);
    failed.find(|it| it.name == linearizable::Linearizable.name())?;
    analysis.history.systems.values().find_map(linearizable::picture)
}
