//! Generates report.html, a self-contained page that loads no external resources.

use firedrill_check::{Finding, Verdict};
use firedrill_core::{base::Nanos, history::Phase};
use firedrill_recovery::Row;
use minijinja::{AutoEscape, Environment, Value, context, value::Serde};
use serde::Serialize;

use crate::{
    analysis::RunAnalysis,
    milestones::milestones,
    operations::{OperationMetrics, operations},
    output::Output,
    render_error::RenderError,
    run_json,
    series::{Bucket, series},
};

const TEMPLATE: &str = include_str!("report.html.jinja");

/// Writes report.html.
pub(crate) struct Html;

impl Output for Html {
    fn file_name(&self) -> &'static str {
        "report.html"
    }

    fn about(&self) -> &'static str {
        "the run as one self-contained page"
    }

    fn render(&self, analysis: &RunAnalysis) -> Result<Vec<u8>, RenderError> {
        let mut environment = Environment::new();
        environment.set_auto_escape_callback(|_| AutoEscape::Html);
        environment.add_template("report", TEMPLATE)?;
        let facts = &analysis.history.facts;
        let page = environment.get_template("report").and_then(|template| {
            template.render(context! {
                title => facts.scenario.as_str(),
                about => facts.description.as_str(),
                verdict => analysis.verdict().as_str(),
                exit => analysis.exit().code(),
                exit_about => analysis.exit().description(),
                reasons => Value::from_iter(analysis.reasons.iter().map(String::as_str).chain(analysis.warnings())),
                errors => Value::from(Serde(crate::errors::lines(analysis))),
                nodes => Value::from(Serde(crate::nodes::rows(&analysis.history))),
                results => Value::from(Serde(crate::headline::results(analysis))),
                seed => facts.seed,
                backend => facts.backend.as_str(),
                started => analysis.history.header.started.as_str(),
                versions => Value::from(Serde(&analysis.history.header.versions)),
                reproduce => analysis.reproduce(),
                load => Value::from(Serde(run_json::document(analysis).load_cells())),
                rows => Value::from(Serde(table_rows(analysis))),
                repeated => Value::from(Serde(distributions(analysis))),
                checks => Value::from(Serde(check_cells(analysis))),
                budgets => Value::from(Serde(budgets(analysis))),
                faults => Value::from(Serde(faults(analysis))),
                operations => Value::from(Serde(operation_rows(analysis))),
                ratios => Value::from(Serde(tabular(&facts.ratios))),
                provenance => Value::from(Serde(tabular(&facts.provenance))),
                data => data(analysis)?,
            })
        })?;
        Ok(page.into_bytes())
    }
}

#[derive(Serialize)]
struct RecoveryCells {
    fault: String,
    system: String,
    class: &'static str,
    group: String,
    main: bool,
    figures: Vec<String>,
}

fn table_rows(analysis: &RunAnalysis) -> Vec<RecoveryCells> {
    analysis
        .rows()
        .map(|row: &Row| RecoveryCells {
            fault: row.fault.clone(),
            system: row.system.clone(),
            class: row.class,
            group: row.group.clone(),
            main: row.group == "all" && !row.fault.contains('.'),
            figures: [
                &row.time_to_impact_ms,
                &row.detect_ms,
                &row.failover_ms,
                &row.time_to_first_success_ms,
                &row.time_to_recover_ms,
                &row.time_to_first_success_after_heal_ms,
                &row.time_to_recover_after_heal_ms,
                &row.drained_after_heal_ms,
                &row.sessions_back_after_heal_ms,
                &row.replica_catch_up_ms,
                &row.worst_gap_ms,
                &row.downtime_ms,
            ]
            .iter()
            .map(|f| f.with_bound())
            .chain([
                count(row.relapses.value()),
                share(&row.second_dip),
                count(row.lost_user_seconds.value()),
            ])
            .collect(),
        })
        .collect()
}

#[derive(Serialize)]
struct Distribution {
    title: String,
    words: String,
    picture: String,
}

fn distributions(analysis: &RunAnalysis) -> Vec<Distribution> {
    let found = analysis.repeated.iter();
    found
        .map(|one| Distribution {
            title: one.title(),
            words: one.format_stats(),
            picture: one.sparkline(),
        })
        .collect()
}

/// Formats a ratio as a percentage.
fn share(ratio: &firedrill_recovery::Measurement) -> String {
    let percent = |share: f64| format!("{:.1} %", share * 100.0);
    ratio.value().map_or_else(|| ratio.human(), percent)
}

fn count(value: Option<f64>) -> String {
    value.map_or_else(|| "–".to_owned(), |v| format!("{v}"))
}

#[derive(Serialize)]
struct CheckCells {
    name: &'static str,
    about: &'static str,
    verdict: &'static str,
    assertions: u64,
    text: String,
}

fn check_cells(analysis: &RunAnalysis) -> Vec<CheckCells> {
    let exercised = analysis
        .findings
        .iter()
        .filter(|it| it.verdict != Verdict::NotExercised);
    let mut findings: Vec<&Finding> = exercised.collect();
    // List violated and inconclusive checks first.
    findings.sort_by_key(|finding| std::cmp::Reverse(finding.verdict));
    let cells = |finding: &Finding| CheckCells {
        name: finding.name,
        about: firedrill_check::checker_named(finding.name).map_or("", |p| p.description()),
        verdict: finding.verdict.as_str(),
        assertions: finding.assertions,
        text: finding
            .counterexample
            .clone()
            .or(finding.reason.clone())
            .unwrap_or_default(),
    };
    findings.into_iter().map(cells).collect()
}

#[derive(Serialize)]
struct BudgetCells {
    expr: String,
    actual: String,
    verdict: crate::budget::BudgetVerdict,
    why: String,
}

fn budgets(analysis: &RunAnalysis) -> Vec<BudgetCells> {
    analysis
        .budgets
        .iter()
        .map(|b| BudgetCells {
            expr: b.expr.clone(),
            actual: b.format_actual(),
            verdict: b.verdict,
            why: b.why.clone(),
        })
        .collect()
}

#[derive(Serialize)]
struct FaultCells {
    id: String,
    kind: String,
    targets: String,
    outcome: &'static str,
    from: String,
    lasted: String,
    evidence: String,
}

fn faults(analysis: &RunAnalysis) -> Vec<FaultCells> {
    let seconds = |at: Nanos| at.as_millis_f64() / 1e3;
    analysis
        .history
        .faults
        .iter()
        .map(|f| FaultCells {
            id: f.id.clone(),
            kind: f.kind.clone(),
            targets: f.targets.join(" "),
            outcome: f.outcome.as_str(),
            from: f
                .effective
                .map_or_else(|| "–".to_owned(), |at| format!("{:.3} s", seconds(at))),
            lasted: match (f.effective, f.ended()) {
                (Some(from), Some(to)) => format!("{:.3} s", to.since(from).as_secs_f64()),
                (Some(_), None) => "not healed".to_owned(),
                (None, _) => "–".to_owned(),
            },
            evidence: f.evidence.clone(),
        })
        .collect()
}

#[derive(Serialize)]
struct OperationCells {
    id: String,
    outcome: &'static str,
    figures: Vec<String>,
    reason: String,
    phases: Vec<(String, Vec<String>)>,
    moves: Vec<Vec<String>>,
}

fn operation_rows(analysis: &RunAnalysis) -> Vec<OperationCells> {
    let human = |ms: f64, bound: f64| firedrill_recovery::Measurement::millis(ms, bound).human();
    let cells = |one: OperationMetrics| {
        let ms = |value: Option<f64>, bound: f64| value.map_or_else(|| "–".to_owned(), |ms| human(ms, bound));
        let extra = |value: Option<f64>| value.map_or_else(|| "–".to_owned(), |ms| format!("{ms:+.1} ms"));
        OperationCells {
            figures: vec![
                ms(Some(one.lasted_ms), one.lasted_bound_ms),
                one.gap_prefix().to_owned() + &ms(one.cut_over_gap_ms, one.cut_over_gap_bound_ms),
                one.cut_over_p99_ms.human(),
                format!("{} / {}", extra(one.copy_extra_p50_ms), extra(one.copy_extra_p99_ms)),
                ms(one.catch_up_ms, one.catch_up_bound_ms),
                ms(one.reduced_redundancy_ms, one.reduced_redundancy_bound_ms),
                one.failed.to_string(),
                one.amounts.items.to_string(),
                one.amounts.bytes.to_string(),
            ],
            phases: one
                .phases
                .iter()
                .map(|phase| {
                    let cells = vec![
                        human(phase.to_ms - phase.from_ms, phase.bound_ms),
                        human(phase.bound_ms, 0.0),
                        phase.amounts.items.to_string(),
                        format!("{}/s", phase.amounts.items_per_s),
                        phase.amounts.bytes.to_string(),
                        format!("{}/s", phase.amounts.bytes_per_s),
                    ];
                    (phase.name.clone(), cells)
                })
                .collect(),
            moves: one
                .moves
                .iter()
                .map(|it| {
                    let prefix = if it.cut_over_gap_open { "≥ " } else { "" };
                    vec![
                        it.part.clone(),
                        format!("{} → {}", it.from, it.to),
                        it.outcome.to_owned(),
                        prefix.to_owned() + &ms(it.cut_over_gap_ms, it.cut_over_gap_bound_ms),
                        human(it.cut_over_gap_bound_ms, 0.0),
                        it.cut_over_p99_ms.human(),
                    ]
                })
                .collect(),
            id: one.id,
            outcome: one.outcome,
            reason: one.reason,
        }
    };
    operations(&analysis.history).into_iter().map(cells).collect()
}

#[derive(Serialize)]
struct Table {
    head: Vec<String>,
    rows: Vec<Vec<String>>,
}

/// Converts rows of named cells to a table, with the first row's names as the header.
fn tabular(rows: &[Vec<(String, String)>]) -> Option<Table> {
    let head: Vec<String> = rows.first()?.iter().map(|(name, _)| name.clone()).collect();
    let rows = rows
        .iter()
        .map(|row| {
            head.iter()
                .map(|name| {
                    row.iter()
                        .find(|(n, _)| n == name)
                        .map_or_else(String::new, |(_, v)| v.clone())
                })
                .collect()
        })
        .collect();
    Some(Table { head, rows })
}

/// A phase's name, start and end, in milliseconds.
type PhaseBar = (String, f64, f64);

/// Input of the page's charts.
#[derive(Serialize)]
struct ChartData<'a> {
    width_ms: f64,
    from_ms: f64,
    to_ms: f64,
    phases: Vec<(Phase, f64)>,
    faults: Vec<(&'a str, f64, f64)>,
    /// Milestones of the real incident: position in the run and label.
    milestones: Vec<(f64, String)>,
    /// Time compression factor.
    k: u64,
    /// Admin operations: id and phases.
    operations: Vec<(String, Vec<PhaseBar>)>,
    systems: Vec<SystemData<'a>>,
}

#[derive(Serialize)]
struct SystemData<'a> {
    name: &'a str,
    classes: Vec<ClassData>,
    sessions: Vec<u64>,
    owed: Vec<u64>,
    gaps: Vec<GapData>,
}

#[derive(Serialize)]
struct ClassData {
    class: &'static str,
    per_s: Vec<f64>,
    offered_per_s: Vec<f64>,
    bad: Vec<u64>,
    p50: Vec<Option<f64>>,
    p99: Vec<Option<f64>>,
    band_ms: Option<f64>,
}

#[derive(Serialize)]
struct GapData {
    class: &'static str,
    all_ms: Vec<f64>,
}

/// Returns the chart data as JSON that is safe inside a script element.
fn data(analysis: &RunAnalysis) -> Result<Value, minijinja::Error> {
    let history = &analysis.history;
    let ms = |at: Nanos| (at.as_millis_f64() * 10.0).round() / 10.0;
    let from = history.phases.start(Phase::WarmUp).unwrap_or_default();
    let to = history.phases.start(Phase::Fence).unwrap_or(history.ended).max(from);
    let mut width_ms = 100.0;
    let systems = history
        .systems
        .values()
        .map(|system| {
            let series = series(history, system);
            width_ms = firedrill_core::base::millis(series.width);
            let found = analysis.recovery.get(&system.name);
            let classes = series
                .classes
                .iter()
                .map(|(class, buckets)| {
                    let baseline = found.and_then(|f| f.baselines.get(class));
                    let band_ms = baseline.map(|b| firedrill_core::base::millis(b.p99_max));
                    class_data(class.name(), buckets, width_ms, band_ms)
                })
                .collect();
            let gaps = found
                .into_iter()
                .flat_map(|f| f.rows.iter().filter(|r| r.is_summary()))
                .filter_map(|row| {
                    Some(GapData {
                        class: row.class,
                        all_ms: row.client_gap_ms.as_ref()?.all_ms.clone(),
                    })
                })
                .collect();
            SystemData {
                name: &system.name,
                classes,
                sessions: series.sessions,
                owed: series.pending,
                gaps,
            }
        })
        .collect();
    let data = ChartData {
        width_ms,
        from_ms: ms(from),
        to_ms: ms(to),
        phases: history
            .phases
            .all()
            .iter()
            .map(|(phase, at)| (*phase, ms(*at)))
            .collect(),
        faults: history
            .faults
            .iter()
            .filter(|f| f.bursts == 0)
            .filter_map(|f| Some((f.id.as_str(), ms(f.effective?), ms(f.ended().unwrap_or(to)))))
            .collect(),
        milestones: milestones(history),
        k: history.facts.time_scale,
        operations: operations(history)
            .into_iter()
            .map(|one| {
                let bars = one.phases.into_iter();
                (
                    one.id,
                    bars.map(|phase| (phase.name, phase.from_ms, phase.to_ms)).collect(),
                )
            })
            .collect(),
        systems,
    };
    let json = serde_json::to_string(&data)
        .map_err(|e| minijinja::Error::new(minijinja::ErrorKind::BadSerialization, e.to_string()))?;
    // Names are untrusted, so they must not be able to close the script element.
    Ok(Value::from_safe_string(
        json.replace('<', "\\u003c")
            .replace('\u{2028}', "\\u2028")
            .replace('\u{2029}', "\\u2029"),
    ))
}

fn class_data(class: &'static str, buckets: &[Bucket], width_ms: f64, band_ms: Option<f64>) -> ClassData {
    #[expect(clippy::cast_precision_loss, reason = "counts of operations are far below 2^52")]
    let per_s = |count: u64| (count as f64 * 1e4 / width_ms).round() / 10.0;
    let rounded = |ms: Option<f64>| ms.map(|ms| (ms * 100.0).round() / 100.0);
    ClassData {
        class,
        per_s: buckets.iter().map(|b| per_s(b.done_ok)).collect(),
        offered_per_s: buckets.iter().map(|b| per_s(b.offered)).collect(),
        bad: buckets.iter().map(|b| b.failed + b.unknown + b.shed).collect(),
        p50: buckets.iter().map(|b| rounded(b.p50_ms)).collect(),
        p99: buckets.iter().map(|b| rounded(b.p99_ms)).collect(),
        band_ms,
    }
}
