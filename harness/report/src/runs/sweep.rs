//! Renders sweeps as a table, as CSV, and as a page with a plot.

use firedrill_analysis::runs::{Sweep, SweepPoint, SweepRun, Unit};
use firedrill_core::base::Exit;
use minijinja::{AutoEscape, Environment, Value, context, value::Serde};
use serde_json::json;

use crate::{
    chart::round_up_step, csv::quoted, html::STYLE, render_error::RenderError, text::columns::aligned_rows,
    timeline::PALETTE,
};

const ABSENT: &str = "–";
/// The share of the plot's width that the axis takes, in percent. Runs that never recovered lie beyond it.
const AXIS_PERCENT: f64 = 90.0;

fn paths(sweep: &Sweep) -> Vec<String> {
    sweep
        .points
        .iter()
        .take(1)
        .flat_map(|it| it.settings.keys().cloned())
        .collect()
}

/// Returns a run's verdict as a class of the palette.
fn colour(run: &SweepRun) -> &'static str {
    match Exit::from_code(run.exit_code) {
        Some(Exit::Pass) => "pass",
        Some(Exit::Budget | Exit::Violation) => "fail",
        _ => "unknown",
    }
}

/// Returns the heading and a row for each combination.
fn cells(sweep: &Sweep) -> Vec<Vec<String>> {
    let (unit, metric) = (
        sweep.column.unit,
        format!("median {}", sweep.column.short_name().replace('_', " ")),
    );
    let heading = ["runs", &metric, "95 % interval", "writes lost", "stage that changed"];
    let row = |point: &SweepPoint| {
        let verdicts = [("pass", "pass"), ("fail", "FAIL"), ("unknown", "inconclusive")].map(|(class, label)| {
            let count = point.runs.iter().filter(|it| colour(it) == class).count();
            (count > 0).then(|| format!("{count} {label}"))
        });
        let lost = point.runs.iter().filter_map(|it| it.lost).reduce(|a, b| a + b);
        let at_least = if point.runs.iter().any(|it| it.lost.is_none()) {
            "at least "
        } else {
            ""
        };
        let cells = [
            verdicts.into_iter().flatten().reduce(|a, b| format!("{a}, {b}")),
            point.median.map(|it| unit.human(it)),
            point
                .median_interval
                .map(|(low, high)| format!("{} to {}", unit.human(low), unit.human(high))),
            lost.map(|it| format!("{at_least}{it}")),
            point.changed_stage.map(|(kind, ms)| {
                format!(
                    "{} {}{}",
                    kind.name(),
                    if ms > 0.0 { "+" } else { "" },
                    Unit::Millis.human(ms.round())
                )
            }),
        ];
        let cells = cells.map(|it| it.unwrap_or_else(|| ABSENT.to_owned()));
        point.settings.values().cloned().chain(cells).collect()
    };
    let heading = paths(sweep).into_iter().chain(heading.map(str::to_owned)).collect();
    std::iter::once(heading).chain(sweep.points.iter().map(row)).collect()
}

/// Formats a sweep for the terminal.
#[must_use]
pub fn sweep_table(sweep: &Sweep) -> String {
    let mut lines = aligned_rows(&cells(sweep), paths(sweep).len() + 1);
    if sweep.points.iter().any(|it| it.median_interval.is_none()) {
        lines.push("an interval needs six runs with a verdict; see --repeat".to_owned());
    }
    format!("{}\n  {}\n", sweep.scenario, lines.join("\n  "))
}

/// Returns one line for each run, with a column for each path and each kind of stage.
#[must_use]
pub fn sweep_csv(sweeps: &[Sweep]) -> String {
    let paths = std::collections::BTreeSet::from_iter(sweeps.iter().flat_map(paths));
    let runs = sweeps.iter().flat_map(|it| &it.points).flat_map(|it| &it.runs);
    let kinds = std::collections::BTreeSet::from_iter(runs.flat_map(|it| it.stages_ms.keys()));
    let mut heading =
        Vec::from_iter(["scenario", "seed", "dir", "exit_code", "metric", "value", "lost"].map(str::to_owned));
    heading.extend(
        paths
            .iter()
            .cloned()
            .chain(kinds.iter().map(|it| format!("{}_stage_ms", it.name()))),
    );
    let mut lines = vec![heading];
    for sweep in sweeps {
        for (point, run) in sweep
            .points
            .iter()
            .flat_map(|point| point.runs.iter().map(move |run| (point, run)))
        {
            let mut line = vec![
                sweep.scenario.clone(),
                run.seed.to_string(),
                run.dir.clone(),
                run.exit_code.to_string(),
                sweep.column.name.to_owned(),
                run.value.map(|it| format!("{it:.3}")).unwrap_or_default(),
                run.lost.map(|it| it.to_string()).unwrap_or_default(),
            ];
            line.extend(
                paths
                    .iter()
                    .map(|it| point.settings.get(it).cloned().unwrap_or_default()),
            );
            line.extend(
                kinds
                    .iter()
                    .map(|it| format!("{:.3}", run.stages_ms.get(*it).unwrap_or(&0.0))),
            );
            lines.push(line);
        }
    }
    lines
        .iter()
        .map(|line| Vec::from_iter(line.iter().map(|it| quoted(it))).join(",") + "\n")
        .collect()
}

/// Returns the plot of a sweep. Each `x` is in percent of its width.
fn plot(sweep: &Sweep) -> serde_json::Value {
    let unit = sweep.column.unit;
    let values = sweep.points.iter().flat_map(|it| &it.runs).filter_map(|it| it.value);
    let highest = values.clone().filter(|it| it.is_finite()).fold(1.0, f64::max);
    let step = round_up_step(highest / 7.0);
    let steps = (highest / step).ceil();
    let x = |value: f64| (AXIS_PERCENT * value / (steps * step)).min(100.0);
    let ticks = (0..=steps as u32)
        .map(|it| f64::from(it) * step)
        .chain(values.filter(|it| it.is_infinite()).take(1));
    let rows = sweep.points.iter().map(|point| {
        let dots = point.runs.iter().enumerate().filter_map(|(index, run)| {
            // Runs with equal values must not hide each other.
            let y = 20.0 + 60.0 * (index as f64 + 0.5) / point.runs.len() as f64;
            let title = format!("seed {}: {}", run.seed, unit.human(run.value?));
            Some(json!({ "x": x(run.value?), "y": y, "dir": run.dir, "colour": colour(run), "title": title }))
        });
        json!({
            "label": Vec::from_iter(point.settings.values().cloned()).join(" · "),
            "dots": Vec::from_iter(dots),
            "median": point.median.map(x),
            "interval": point.median_interval.map(|(low, high)| [x(low), x(high) - x(low)]),
        })
    });
    json!({
        "scenario": sweep.scenario,
        "metric": sweep.column.short_name().replace('_', " "),
        "paths": paths(sweep),
        "cells": cells(sweep),
        "ticks": Vec::from_iter(ticks.map(|it| (x(it), unit.human(it)))),
        "rows": Vec::from_iter(rows),
        "without_value": Vec::from_iter(sweep.points.iter().flat_map(|it| &it.runs).filter(|it| it.value.is_none())),
    })
}

/// Renders a self-contained page, in which each point links to its run's report. `remark` is shown at the top.
///
/// # Errors
/// Fails if the template cannot be rendered.
pub fn sweep_html(sweeps: &[Sweep], remark: Option<&str>) -> Result<String, RenderError> {
    let mut environment = Environment::new();
    environment.set_auto_escape_callback(|_| AutoEscape::Html);
    let page = environment
        .template_from_str(include_str!("sweep.html.jinja"))?
        .render(context! {
            sweeps => Value::from(Serde(&Vec::from_iter(sweeps.iter().map(plot)))),
            remark => remark.unwrap_or_default(),
            style => Value::from_safe_string(format!("{PALETTE}{STYLE}")),
        })?;
    Ok(page)
}
