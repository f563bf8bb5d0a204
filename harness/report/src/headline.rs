//! The three results that lead the summary and the report: time to recover, downtime and data loss.

use firedrill_check::{DataLoss, Verdict};
use firedrill_recovery::{ALL_CLIENTS, Measurement, RUN, Row};

use crate::analysis::RunAnalysis;

/// Returns each result as a label and its text.
pub(crate) fn results(analysis: &RunAnalysis) -> [(&'static str, String); 3] {
    let rows = main_rows(analysis);
    let (run, faults): (Vec<&Row>, Vec<&Row>) = rows.into_iter().partition(|row| row.fault == RUN);
    let recovery = if analysis.history.faults.iter().all(|fault| fault.effective.is_none()) {
        "not measured: no fault took effect".to_owned()
    } else {
        worst(analysis, &faults, |row| row.time_to_recover_ms)
    };
    [
        ("time to recover", recovery),
        ("downtime", worst(analysis, &run, |row| row.downtime_ms)),
        ("acknowledged writes lost", describe_loss(analysis)),
    ]
}

/// Returns the rows for all clients and the classes under load, without the single bursts of a flap.
pub(crate) fn main_rows(analysis: &RunAnalysis) -> Vec<&Row> {
    let loaded = |class: &str| {
        // In a load that consists mostly of another class, its own operations are too few to measure.
        let mut loads = analysis.history.facts.loads.iter();
        matches!(class, "send" | "deliver" | "put" | "request")
            || loads.any(|load| load.class == class && load.measured_class() == class)
    };
    let rows = analysis.rows();
    rows.filter(|row| row.group == ALL_CLIENTS && loaded(row.class) && !row.fault.contains('.'))
        .collect()
}

/// Formats the longest value of `metric` for each class, and names the fault if there are several.
fn worst(analysis: &RunAnalysis, rows: &[&Row], metric: fn(&Row) -> Measurement) -> String {
    let mut parts = Vec::new();
    for (index, first) in rows.iter().enumerate() {
        let same = |row: &&&Row| row.system == first.system && row.class == first.class;
        if rows[..index].iter().any(|row| same(&row)) {
            continue;
        }
        let all = || rows.iter().filter(same);
        let longest = all()
            .map(|row| metric(row))
            .fold(Measurement::None, Measurement::longer);
        let mut source = first.class.to_owned();
        if analysis.history.systems.len() > 1 {
            source = format!("{}.{source}", first.system);
        }
        if let Some(row) = all().find(|row| metric(row).rank() >= longest.rank())
            && all().count() > 1
            && longest.rank() > 0.0
        {
            source = format!("{source}, worst: {}", row.fault);
        }
        parts.push(format!("{} ({source})", longest.with_bound()));
    }
    if parts.is_empty() {
        return "not measured: no traffic in a steady state".to_owned();
    }
    parts.join(" · ")
}

fn loss_verdict(analysis: &RunAnalysis) -> Option<Verdict> {
    let finding = analysis.findings.iter().find(|finding| finding.name == "lost-acked");
    finding.map(|finding| finding.verdict)
}

/// Returns the counts of acknowledged and lost writes, or the reason why data loss was not checked.
///
/// # Errors
/// Fails if no write was acknowledged, the check was not requested, or nothing was read back.
pub fn data_loss(analysis: &RunAnalysis) -> Result<DataLoss, &'static str> {
    let loss = DataLoss::count(&analysis.history);
    if loss.acknowledged == 0 {
        Err("no write that can be read back was acknowledged")
    } else if loss_verdict(analysis).is_none() {
        Err("`lost-acked` is not in `expect.checks`")
    } else if loss.unverified == loss.acknowledged {
        Err("the final read did not complete")
    } else {
        Ok(loss)
    }
}

fn describe_loss(analysis: &RunAnalysis) -> String {
    let loss = match data_loss(analysis) {
        Ok(loss) => loss,
        Err(reason) => return format!("data loss was not checked: {reason}"),
    };
    let bound = match (loss.unverified, loss_verdict(analysis)) {
        (0, Some(Verdict::Fail | Verdict::Unknown)) if loss.lost == 0 => "in storage, but see `lost-acked`".to_owned(),
        (0, _) => "exact".to_owned(),
        (unread, _) => format!("up to {unread} more could not be read back"),
    };
    format!("{} of {} ({bound})", loss.lost, loss.acknowledged)
}
