//! The tables below the charts.

use std::cmp::Reverse;

use firedrill_analysis::{
    checks::{Finding, Verdict},
    metrics::{
        Measurement,
        recovery::{self, ALL_CLIENTS, RUN},
    },
    verdict::{BudgetResult, RunAnalysis, headline::is_main_row, result::RestartBreakdown},
    window::History,
};
use firedrill_core::{
    base::{Nanos, expr::Metric},
    history::FaultWindow,
};
use serde::Serialize;

use super::{
    loss_tables::loss_tables,
    operation_tables::operation_tables,
    table::{NO_VALUE, Row, Table},
};
use crate::{
    text::{
        dependencies, fault_names,
        headline::{TABLE_METRICS, class_label, distinct_rows},
        nodes, pod_restarts,
    },
    timeline::milestones,
};

/// The metrics that [`TABLE_METRICS`] leaves out, as two tables that each fit the page.
const REACTION_METRICS: [Metric; 7] = [
    Metric::TimeToImpact,
    Metric::Detect,
    Metric::TimeToFirstSuccessAfterHeal,
    Metric::SessionsBack,
    Metric::ReplicaCatchUp,
    Metric::TimeToFullRecovery,
    Metric::AllClear,
];
const IMPACT_METRICS: [Metric; 5] = [
    Metric::Relapses,
    Metric::SecondDip,
    Metric::Goodput,
    Metric::Amplification,
    Metric::LostUserSeconds,
];

const RECOVERY_NOTE: &str = "Times count from the fault; “drained” and “after heal” count from the heal. The whole \
    run's time to recover spans from the first fault to the last recovery. “Never” means not within the run, \
    “unresolved” that there were too few operations, and – that the metric does not apply.";

/// Tables under one heading.
#[derive(Serialize)]
pub(super) struct Section {
    title: &'static str,
    tables: Vec<Table>,
}

/// Returns the sections that have rows.
pub(super) fn sections(analysis: &RunAnalysis) -> Vec<Section> {
    let history = &analysis.history;
    let nodes = nodes::rows(analysis).into_iter().map(Vec::from);
    let nodes = Table::new(&["node", "#attempts", "#errors", "at the end"], nodes);
    let sections = [
        ("Losses", loss_tables(analysis)),
        ("Budgets", vec![budgets(analysis)]),
        ("Checks", checks(analysis)),
        ("Recovery", recovery_tables(analysis)),
        ("Dependencies", vec![dependency_recoveries(analysis)]),
        ("Nodes", vec![nodes]),
        ("Pod restarts", vec![restarts(analysis)]),
        ("Faults", faults(history)),
        ("Admin operations", operation_tables(&analysis.operations)),
        ("The real incident", incident(history)),
    ];
    let section = |(title, mut tables): (&'static str, Vec<Table>)| {
        tables.retain(|table| !table.rows.is_empty());
        (!tables.is_empty()).then_some(Section { title, tables })
    };
    sections.into_iter().filter_map(section).collect()
}

fn dependency_recoveries(analysis: &RunAnalysis) -> Table {
    let rows = analysis.dependencies.iter().map(|it| {
        let [theirs, own, added] = dependencies::cells(it);
        vec![
            it.fault.clone(),
            it.dependency.clone(),
            theirs,
            it.system.clone(),
            own,
            added,
        ]
    });
    Table::new(
        &[
            "fault",
            "dependency",
            "#usable after",
            "system",
            "#recovered after",
            "#added by the system",
        ],
        rows,
    )
}

fn restarts(analysis: &RunAnalysis) -> Table {
    let parts = pod_restarts::PARTS.map(|part| format!("#{part}"));
    let row = |it: &RestartBreakdown| {
        let names = [it.node.as_str(), it.fault.as_deref().unwrap_or(NO_VALUE)].map(str::to_owned);
        [&names[..], &pod_restarts::cells(it)].concat()
    };
    let columns = [&["node", "fault"].map(str::to_owned)[..], &parts].concat();
    Table::new(&columns, analysis.pod_restarts.iter().map(row))
}

fn budgets(analysis: &RunAnalysis) -> Table {
    let row = |budget: &BudgetResult| Row {
        verdict: Verdict::from(budget.verdict).as_str(),
        cells: vec![budget.expr.clone(), budget.format_actual(), budget.why.clone()],
    };
    Table::new(&["budget", "#measured", "reason"], analysis.budgets.iter().map(row))
}

fn checks(analysis: &RunAnalysis) -> Vec<Table> {
    let findings = analysis.findings.iter();
    let (passed, mut others): (Vec<&Finding>, Vec<&Finding>) = findings
        .filter(|it| it.verdict != Verdict::NotExercised)
        .partition(|it| it.verdict == Verdict::Pass);
    others.sort_by_key(|it| Reverse(it.verdict));
    let row = |finding: &&Finding| {
        let description = firedrill_analysis::checks::checker_named(finding.name).map(|it| it.description());
        let text = finding.counterexample.as_deref().or(finding.reason.as_deref());
        let text = text.or(description).unwrap_or_default().to_owned();
        Row {
            verdict: finding.verdict.as_str(),
            cells: vec![finding.name.to_owned(), finding.assertions.to_string(), text],
        }
    };
    let assertions: u64 = passed.iter().map(|it| it.assertions).sum();
    let summary = format!("{} passed, with {assertions} assertions", passed.len());
    vec![
        Table::new(&["check", "#assertions", "result"], others.iter().map(row)),
        Table::new(&["check", "#assertions", "what held"], passed.iter().map(row)).collapsed(summary),
    ]
}

fn recovery_tables(analysis: &RunAnalysis) -> Vec<Table> {
    let history = &analysis.history;
    let (main, others): (Vec<_>, Vec<_>) = distinct_rows(analysis).partition(|row| is_main_row(history, row));
    let repeated = analysis.repeated.iter().map(|it| {
        let stats = it.stats().map(|(_, time)| time.with_bound());
        [it.title()].into_iter().chain(stats).collect::<Vec<_>>()
    });
    vec![
        metrics(history, &main, &TABLE_METRICS).with_note(RECOVERY_NOTE),
        Table::new(&["repeated faults", "#min", "#median", "#p95", "#max"], repeated),
        metrics(history, &main, &REACTION_METRICS).collapsed("Detection and full recovery"),
        metrics(history, &main, &IMPACT_METRICS).collapsed("Relapses and lost work"),
        client_waits(history, &main).collapsed("Longest wait of each client"),
        metrics(history, &others, &TABLE_METRICS).collapsed("Other classes, client groups and bursts"),
    ]
}

fn metrics(history: &History, rows: &[&recovery::Row], shown: &[Metric]) -> Table {
    let mut columns = ["fault", "class", "clients"].map(str::to_owned).to_vec();
    columns.extend(shown.iter().map(|it| format!("#{}", it.name().replace('_', " "))));
    let cells = |row: &&recovery::Row| {
        let fault = if row.fault == RUN { "whole run" } else { &row.fault };
        let group = if row.group == ALL_CLIENTS { "" } else { &row.group };
        let mut cells = vec![fault.to_owned(), class_label(history, row), group.to_owned()];
        cells.extend(shown.iter().map(|metric| metric_cell(row, *metric)));
        cells
    };
    Table::new(&columns, rows.iter().map(cells))
}

fn metric_cell(row: &recovery::Row, metric: Metric) -> String {
    let measurement = row.measurement(metric).copied().unwrap_or_default();
    match (metric, measurement) {
        (Metric::Relapses, Measurement::Value { value, .. }) => value.to_string(),
        (Metric::Amplification | Metric::LostUserSeconds, Measurement::Value { value, below, above }) => {
            format!("{value} ± {}", below.max(above))
        }
        (Metric::SecondDip | Metric::Goodput, Measurement::Value { value, below, above }) => {
            format!("{:.1} ± {:.1} %", value * 100.0, below.max(above) * 100.0)
        }
        _ => measurement.with_bound(),
    }
}

fn client_waits(history: &History, rows: &[&recovery::Row]) -> Table {
    let rows = rows.iter().filter(|row| row.is_summary()).filter_map(|row| {
        let gaps = row.client_gap_ms.as_ref()?;
        let bound = gaps.bound_ms;
        let waits = [gaps.p50_ms, gaps.p90_ms, gaps.p99_ms, gaps.max_ms];
        let mut cells = vec![class_label(history, row), gaps.clients.to_string()];
        cells.extend(waits.map(|value| Measurement::symmetric(value, bound).with_bound()));
        Some(cells)
    });
    Table::new(&["class", "#clients", "#median", "#p90", "#p99", "#max"], rows)
}

fn faults(history: &History) -> Vec<Table> {
    let timestamp = |at: Option<Nanos>| at.map_or(NO_VALUE.to_owned(), |at| seconds(at.as_millis_f64()));
    let cells = |fault: &FaultWindow| {
        let ended = match (fault.effective, fault.ended()) {
            (Some(_), None) => "not healed".to_owned(),
            _ => timestamp(fault.healed),
        };
        vec![
            fault.id.clone(),
            fault_names::describe(fault),
            timestamp(fault.effective),
            ended,
            fault.targets.join(" "),
            format!("{}: {}", fault.outcome.as_str(), fault.evidence),
        ]
    };
    let table = |bursts: bool| {
        let faults = history.faults.iter().filter(|it| it.parent.is_some() == bursts);
        let columns = ["fault", "action", "#began", "#healed", "targets", "evidence"];
        Table::new(&columns, faults.map(cells))
    };
    vec![table(false), table(true).collapsed("Bursts")]
}

fn seconds(ms: f64) -> String {
    format!("{:.3} s", ms / 1e3)
}

fn incident(history: &History) -> Vec<Table> {
    let timeline = milestones(history).into_iter();
    let timeline = timeline.map(|it| vec![it.offset, seconds(it.at_ms), it.description, it.confidence]);
    vec![Table::new(
        &["real time", "#in this run", "event", "confidence"],
        timeline,
    )]
}
