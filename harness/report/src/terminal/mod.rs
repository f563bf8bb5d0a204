//! The terminal summary of a finished run: the verdict, the reasons for it, why each outage lasted as long as it did, then the metrics.

mod outages;
mod sparkline;

use std::fmt::Write as _;

use firedrill_analysis::{
    checks::Verdict,
    metrics::{Measurement, admin::MoveMetrics, recovery::Row, series::Series},
    verdict::{BudgetVerdict, RunAnalysis, headline::is_main_row},
};
use firedrill_core::{
    base::{Exit, Nanos, expr::Metric},
    history::{Class, FaultOutcome, FaultWindow, MigrationEnd, Phase},
};

use self::sparkline::bar;
use crate::text::{
    columns::aligned_rows,
    dependencies, errors,
    headline::{self, TABLE_METRICS, answers, distinct_rows},
    nodes, pod_restarts,
};

/// Width of the timeline, in characters.
const COLUMNS: usize = 72;
/// Maximum number of reasons listed; the rest are counted.
const REASONS_MAX: usize = 6;
/// Maximum number of phases listed per operation; the rest are counted.
const PHASES_MAX: usize = 10;
/// Number of moves listed per line.
const MOVES_PER_LINE: usize = 3;
const MOVE_LINES_MAX: usize = 8;
/// Maximum number of faults listed; the rest are counted.
const FAULTS_MAX: usize = 12;

/// Applies ANSI colours if they are enabled.
#[derive(Clone, Copy)]
struct Style(bool);

impl Style {
    fn with(self, code: &str, text: &str) -> String {
        if self.0 {
            format!("\x1b[{code}m{text}\x1b[0m")
        } else {
            text.to_owned()
        }
    }

    fn bold(self, text: &str) -> String {
        self.with("1", text)
    }

    fn dim(self, text: &str) -> String {
        self.with("2", text)
    }

    fn verdict(self, verdict: Verdict, text: &str) -> String {
        let code = match verdict {
            Verdict::Pass => "32",
            Verdict::Fail => "31",
            Verdict::Unknown => "33",
            Verdict::NotExercised => "2",
        };
        self.with(code, text)
    }
}

/// Returns the summary, with ANSI colours if `colour` is set.
#[must_use]
pub fn summary(analysis: &RunAnalysis, colour: bool) -> String {
    let style = Style(colour);
    let mut out = String::new();
    // Writing to a String never fails.
    let _ = headline(&mut out, analysis, style)
        .and_then(|()| outages::write(&mut out, analysis, style))
        .and_then(|()| errors::write(&mut out, analysis))
        .and_then(|()| timeline(&mut out, analysis, style))
        .and_then(|()| faults(&mut out, analysis, style))
        .and_then(|()| phases(&mut out, analysis, style))
        .and_then(|()| table(&mut out, analysis, style))
        .and_then(|()| full_recovery(&mut out, analysis))
        .and_then(|()| distributions(&mut out, analysis, style))
        .and_then(|()| nodes::write(&mut out, analysis))
        .and_then(|()| budgets(&mut out, analysis, style))
        .and_then(|()| checks(&mut out, analysis, style))
        .and_then(|()| footer(&mut out, analysis, style));
    out
}

fn headline(out: &mut String, analysis: &RunAnalysis, style: Style) -> std::fmt::Result {
    let exit = analysis.exit();
    let banner = match exit {
        Exit::Pass => "✔ PASS",
        Exit::Violation => "✘ FAIL: a check is violated",
        Exit::Budget => "✘ FAIL: a budget is exceeded",
        Exit::Inconclusive => "? INCONCLUSIVE: the run is not valid evidence",
        Exit::Interrupted => "? INTERRUPTED",
        Exit::HealFailed => "✘ HEAL FAILED: run `firedrill heal` to clean up this host",
        _ => "✘ ERROR: the run could not go on",
    };
    let banner = style.verdict(analysis.verdict, &style.bold(banner));
    writeln!(out)?;
    writeln!(
        out,
        "{banner}   {}   {}",
        style.bold(&analysis.scenario),
        style.dim(&format!(
            "seed {} · {} · exit {}",
            analysis.seed,
            analysis.backend,
            exit.code()
        ))
    )?;
    if !analysis.description.is_empty() {
        writeln!(
            out,
            "{}",
            style.dim(analysis.description.lines().next().unwrap_or_default())
        )?;
    }
    for reason in analysis.reasons.iter().take(REASONS_MAX) {
        writeln!(out, "  • {reason}")?;
    }
    if analysis.reasons.len() > REASONS_MAX {
        writeln!(
            out,
            "  • and {} more, see run.json",
            analysis.reasons.len() - REASONS_MAX
        )?;
    }
    for warning in &analysis.warnings {
        writeln!(out, "  {} {warning}", style.with("33", "warning:"))?;
    }
    writeln!(out)?;
    for answer in answers(analysis) {
        writeln!(out, "  {:<24}  {}", answer.label, style.bold(&answer.line()))?;
    }
    Ok(())
}

/// Writes a goodput sparkline for each class, and a line that marks when faults were active.
fn timeline(out: &mut String, analysis: &RunAnalysis, style: Style) -> std::fmt::Result {
    let history = &analysis.history;
    let from = history.phases.start(Phase::Steady).unwrap_or_default();
    let to = history.phases.start(Phase::Fence).unwrap_or(history.ended);
    if to <= from {
        return Ok(());
    }
    writeln!(out)?;
    let mut lines = Vec::new();
    for system in history.systems.values() {
        let series = analysis.series(system);
        for &class in Class::all().iter().filter(|class| class.info().headline) {
            if let Some(bar) = goodput(series, class, from, to) {
                let label = if history.systems.len() > 1 {
                    format!("{}.{}", system.name, class.name())
                } else {
                    class.name().to_owned()
                };
                lines.push((label, style.with("36", &bar)));
            }
        }
    }
    let marks: String = (0..COLUMNS)
        .map(|column| {
            let (begin, end) = (column_at(column, from, to), column_at(column + 1, from, to));
            let active = |f: &FaultWindow| {
                f.bursts == 0
                    && f.effective.is_some_and(|at| at < end)
                    && f.ended()
                        .is_none_or(|at| at > begin || f.effective.is_some_and(|e| e >= begin))
            };
            if history.faults.iter().any(active) { '▔' } else { ' ' }
        })
        .collect();
    lines.push(("faults".to_owned(), style.with("31", marks.trim_end())));
    let [first, last] = [from, to].map(|at| format!("{:.1} s", at.as_millis_f64() / 1e3));
    let axis = format!("{first}{last:>width$}", width = COLUMNS - first.len());
    lines.push((String::new(), style.dim(&axis)));
    // Pad the labels so that all sparklines share one time axis.
    let width = lines.iter().map(|(label, _)| label.len()).fold(9, usize::max);
    lines
        .iter()
        .try_for_each(|(label, line)| writeln!(out, "  {label:>width$} {line}"))
}

#[expect(clippy::cast_possible_truncation, reason = "at most the duration of the run")]
fn column_at(column: usize, from: Nanos, to: Nanos) -> Nanos {
    let span = u128::from(to.0 - from.0);
    Nanos(from.0 + (span * column as u128 / COLUMNS as u128) as u64)
}

fn goodput(series: &Series, class: Class, from: Nanos, to: Nanos) -> Option<String> {
    let buckets = series.classes.get(&class)?;
    let width = Nanos::from_duration(series.width).0.max(1);
    let bucket = |at: Nanos| usize::try_from(at.0 / width).unwrap_or(usize::MAX).min(buckets.len());
    let columns: Vec<f64> = (0..COLUMNS)
        .map(|column| {
            let (first, last) = (
                bucket(column_at(column, from, to)),
                bucket(column_at(column + 1, from, to)),
            );
            let slice = &buckets[first.min(buckets.len() - 1)..last.max(first + 1).min(buckets.len())];
            #[expect(clippy::cast_precision_loss, reason = "counts of operations are far below 2^52")]
            let mean = slice.iter().map(|b| b.done_ok).sum::<u64>() as f64 / slice.len().max(1) as f64;
            mean
        })
        .collect();
    // Scale to a typical value, because the catch-up peak after an outage would flatten everything else.
    let mut sorted = columns.clone();
    sorted.sort_by(f64::total_cmp);
    let typical = sorted[sorted.len() * 2 / 3].max(1e-9);
    let mark = |value: &f64| {
        if *value <= 0.0 { ' ' } else { bar(value / typical * 6.0) }
    };
    Some(columns.iter().map(mark).collect())
}

fn faults(out: &mut String, analysis: &RunAnalysis, style: Style) -> std::fmt::Result {
    let faults: Vec<&FaultWindow> = analysis.history.faults.iter().filter(|f| f.parent.is_none()).collect();
    if faults.is_empty() {
        return Ok(());
    }
    writeln!(out)?;
    for fault in faults.iter().take(FAULTS_MAX) {
        let mark = match fault.outcome {
            FaultOutcome::Installed => style.with("31", "⚡"),
            FaultOutcome::Skipped | FaultOutcome::Indeterminate => style.with("33", "?"),
        };
        let when = fault
            .effective
            .or(fault.requested)
            .map_or(0.0, |at| at.as_millis_f64() / 1e3);
        let duration = match (fault.effective, fault.ended()) {
            (Some(from), Some(to)) if to > from => format!("{:.2} s", to.since(from).as_secs_f64()),
            (Some(_), Some(_)) => "an instant".to_owned(),
            (Some(_), None) => "not healed".to_owned(),
            (None, _) => fault.outcome.as_str().to_owned(),
        };
        let bursts = if fault.bursts > 0 {
            format!(" in {} bursts", fault.bursts)
        } else {
            String::new()
        };
        let target_label = match fault.targets.as_slice() {
            targets if targets.len() > 4 => format!("{} targets", targets.len()),
            targets => targets.join(" "),
        };
        let target_label = if analysis.history.systems.len() > 1 {
            format!("{}: {target_label}", fault.system)
        } else {
            target_label
        };
        writeln!(
            out,
            "  {mark} {:<16} at {when:>6.2} s for {duration}{bursts}  {}",
            fault.id,
            style.dim(&target_label)
        )?;
    }
    if faults.len() > FAULTS_MAX {
        writeln!(out, "    and {} more", faults.len() - FAULTS_MAX)?;
    }
    Ok(())
}

/// Writes each admin operation's outcome, phase durations and client impact.
fn phases(out: &mut String, analysis: &RunAnalysis, style: Style) -> std::fmt::Result {
    let found = &analysis.operations;
    if found.is_empty() {
        return Ok(());
    }
    writeln!(out)?;
    for one in found.iter().take(FAULTS_MAX) {
        let ms = |value: Option<f64>, bound: f64| {
            value.map_or_else(|| "–".to_owned(), |ms| Measurement::millis(ms, bound).human())
        };
        writeln!(
            out,
            "  {} {:<16} {} in {}  cut-over gap {}{}, p99 {}  catch-up {}  reduced redundancy {}  {} items, {} \
             bytes, {:.0} bytes/s",
            style.with("36", "⇄"),
            one.id,
            one.outcome.as_str(),
            ms(Some(one.lasted_ms), one.lasted_bound_ms),
            one.gap_prefix(),
            ms(one.cut_over_gap_ms, one.cut_over_gap_bound_ms),
            one.cut_over_p99_ms.human(),
            ms(one.catch_up_ms, one.catch_up_bound_ms),
            ms(one.reduced_redundancy_ms, one.reduced_redundancy_bound_ms),
            one.amounts.items,
            one.amounts.bytes,
            one.amounts.bytes_per_s,
        )?;
        let lengths: Vec<String> = one
            .phases
            .iter()
            .map(|phase| {
                let duration = ms(Some(phase.to_ms - phase.from_ms), phase.bound_ms);
                format!("{} {duration}", phase.name)
            })
            .collect();
        let more = lengths.len().saturating_sub(PHASES_MAX);
        let shown = lengths.iter().take(PHASES_MAX).cloned().collect::<Vec<_>>().join(" · ");
        let more = if more > 0 {
            format!(" · and {more} more")
        } else {
            String::new()
        };
        writeln!(out, "    {}", style.dim(&format!("{shown}{more}")))?;
        moves(out, &one.moves, style)?;
    }
    if found.len() > FAULTS_MAX {
        writeln!(out, "    and {} more", found.len() - FAULTS_MAX)?;
    }
    Ok(())
}

/// Writes an operation's moves, each with its cut-over gap.
fn moves(out: &mut String, moves: &[MoveMetrics], style: Style) -> std::fmt::Result {
    let describe = |one: &MoveMetrics| {
        let gap = one.cut_over_gap_ms.map_or_else(
            || "no traffic".to_owned(),
            |gap| {
                let gap = Measurement::millis(gap, one.cut_over_gap_bound_ms).human();
                let bound = Measurement::millis(one.cut_over_gap_bound_ms, 0.0).human();
                let prefix = if one.cut_over_gap_open { "≥ " } else { "" };
                format!("gap {prefix}{gap} ± {bound}")
            },
        );
        let ended = if one.outcome == MigrationEnd::Completed {
            ""
        } else {
            one.outcome.as_str()
        };
        format!("{} {}→{} {ended} {gap}", one.part, one.from, one.to).replace("  ", " ")
    };
    for chunk in moves.chunks(MOVES_PER_LINE).take(MOVE_LINES_MAX) {
        let line = chunk.iter().map(describe).collect::<Vec<_>>().join(" · ");
        writeln!(out, "    {}", style.dim(&line))?;
    }
    if let Some(more) = moves
        .len()
        .checked_sub(MOVES_PER_LINE * MOVE_LINES_MAX)
        .filter(|more| *more > 0)
    {
        writeln!(out, "    {}", style.dim(&format!("and {more} more moves")))?;
    }
    Ok(())
}

/// Writes the distribution of recovery times for each repeated fault kind, with one bar per fault.
fn distributions(out: &mut String, analysis: &RunAnalysis, style: Style) -> std::fmt::Result {
    let found = &analysis.repeated;
    if !found.is_empty() {
        writeln!(out)?;
    }
    for one in found {
        let bars = style.with("36", &sparkline::of_times(&one.values_ms));
        writeln!(out, "  {:<28} {}  {bars}", one.title(), one.format_stats())?;
    }
    Ok(())
}

fn full_recovery(out: &mut String, analysis: &RunAnalysis) -> std::fmt::Result {
    let lines = headline::full_recovery(analysis);
    lines.iter().try_for_each(|line| writeln!(out, "  {line}"))
}

fn table(out: &mut String, analysis: &RunAnalysis, style: Style) -> std::fmt::Result {
    let rows = distinct_rows(analysis).filter(|row| is_main_row(&analysis.history, row));
    let rows: Vec<&Row> = rows.collect();
    if rows.is_empty() {
        return Ok(());
    }
    writeln!(out)?;
    let value = |row: &Row, metric: Metric| row.measurement(metric).copied().unwrap_or_default();
    let is_measured = |metric: &Metric| rows.iter().any(|row| value(row, *metric) != Measurement::None);
    let metrics = Vec::from_iter(TABLE_METRICS.into_iter().filter(is_measured));
    let head = ["fault", "class"].into_iter().chain(metrics.iter().map(|it| it.name()));
    let mut lines = vec![Vec::from_iter(head.map(str::to_owned))];
    for row in &rows {
        let name = if analysis.history.systems.len() > 1 {
            format!("{}.{}", row.system, row.fault)
        } else {
            row.fault.clone()
        };
        let mut line = vec![name, row.class.to_string()];
        line.extend(metrics.iter().map(|metric| value(row, *metric).with_bound()));
        lines.push(line);
    }
    for (number, text) in aligned_rows(&lines, 2).into_iter().enumerate() {
        writeln!(out, "  {}", if number == 0 { style.dim(&text) } else { text })?;
    }
    Ok(())
}

fn budgets(out: &mut String, analysis: &RunAnalysis, style: Style) -> std::fmt::Result {
    if analysis.budgets.is_empty() {
        return Ok(());
    }
    writeln!(out)?;
    for budget in &analysis.budgets {
        let (mark, verdict) = match budget.verdict {
            BudgetVerdict::Pass => ("✔", Verdict::Pass),
            BudgetVerdict::Fail => ("✘", Verdict::Fail),
            BudgetVerdict::Unknown => ("?", Verdict::Unknown),
        };
        let mark = style.verdict(verdict, mark);
        let measured = match budget.actual {
            Measurement::None | Measurement::Unresolved => "not measured".to_owned(),
            _ => format!("measured {}", budget.format_actual()),
        };
        writeln!(out, "  {mark} {:<38} {}", budget.expr, style.dim(&measured))?;
    }
    Ok(())
}

fn checks(out: &mut String, analysis: &RunAnalysis, style: Style) -> std::fmt::Result {
    let of = |verdict| analysis.findings.iter().filter(move |f| f.verdict == verdict);
    let assertions: u64 = of(Verdict::Pass).map(|f| f.assertions).sum();
    let [passed, violated, inconclusive, idle] =
        [Verdict::Pass, Verdict::Fail, Verdict::Unknown, Verdict::NotExercised].map(|verdict| of(verdict).count());
    let mark = match (passed, violated, inconclusive) {
        (_, 1.., _) => style.verdict(Verdict::Fail, "✘"),
        (1.., 0, 0) => style.verdict(Verdict::Pass, "✔"),
        _ => style.verdict(Verdict::Unknown, "?"),
    };
    writeln!(out)?;
    writeln!(
        out,
        "  {mark} checks: {passed} passed ({assertions} assertions), {violated} violated, {inconclusive} inconclusive, \
         {idle} not exercised"
    )?;
    for finding in of(Verdict::Fail) {
        let counterexample = finding.counterexample.as_deref().unwrap_or_default();
        writeln!(
            out,
            "    {} {counterexample}",
            style.verdict(Verdict::Fail, &format!("{}:", finding.name))
        )?;
    }
    Ok(())
}

fn footer(out: &mut String, analysis: &RunAnalysis, style: Style) -> std::fmt::Result {
    let load = &analysis.load;
    let busy = load
        .processors
        .map_or(String::new(), |it| format!(", {it:.2} processors busy"));
    writeln!(
        out,
        "  load: {} offered, {} ok, {} failed, {} unknown, {} shed; generator lag p99 {:.2} ms{busy}",
        load.offered, load.ok, load.failed, load.unknown, load.shed, load.lag_p99_ms
    )?;
    for it in &analysis.dependencies {
        let ([theirs, own, added], (fault, system, dependency)) =
            (dependencies::cells(it), (&it.fault, &it.system, &it.dependency));
        let through = String::from_iter(it.through.iter().map(|name| format!(" and {name}")));
        writeln!(
            out,
            "  recovery from {fault}: {dependency} {theirs}, {system} {own}; added by {system}{through}: {added}"
        )?;
    }
    for restart in &analysis.pod_restarts {
        let parts = pod_restarts::PARTS.into_iter().zip(pod_restarts::cells(restart));
        let parts: Vec<String> = parts.map(|(part, time)| format!("{part} {time}")).collect();
        writeln!(out, "  {} restarted: {}", restart.node, parts.join(", "))?;
    }
    for line in &analysis.section_lines {
        writeln!(out, "  {line}")?;
    }
    writeln!(out, "  {} {}", style.dim("trace:"), analysis.trace_id)?;
    writeln!(out, "  {} {}", style.dim("reproduce:"), analysis.reproduce)
}
