//! The tables of admin operations, their phases and their moves.

use firedrill_analysis::metrics::{Measurement, admin::OperationMetrics};

use super::table::{NO_VALUE, Table};

pub(super) fn operation_tables(operations: &[OperationMetrics]) -> Vec<Table> {
    vec![
        outcomes(operations),
        client_impact(operations),
        phases(operations).collapsed("Phases"),
        moves(operations).collapsed("Moves"),
    ]
}

fn time(ms: Option<f64>, bound: f64) -> String {
    ms.map_or(NO_VALUE.to_owned(), |ms| Measurement::millis(ms, bound).with_bound())
}

/// Formats a p99 latency, in which a failure counts as infinitely slow.
fn p99(latency: Measurement) -> String {
    match latency {
        Measurement::Never => "over 1 % failed".to_owned(),
        _ => latency.with_bound(),
    }
}

fn outcomes(operations: &[OperationMetrics]) -> Table {
    let cells = |it: &OperationMetrics| {
        vec![
            it.id.clone(),
            it.outcome.as_str().to_owned(),
            time(Some(it.lasted_ms), it.lasted_bound_ms),
            time(it.catch_up_ms, it.catch_up_bound_ms),
            time(it.reduced_redundancy_ms, it.reduced_redundancy_bound_ms),
            it.amounts.items.to_string(),
            it.amounts.bytes.to_string(),
            it.reason.clone(),
        ]
    };
    let columns = [
        "operation",
        "outcome",
        "#duration",
        "#catch-up",
        "#reduced redundancy",
        "#items",
        "#bytes",
        "reason",
    ];
    Table::new(&columns, operations.iter().map(cells))
}

fn client_impact(operations: &[OperationMetrics]) -> Table {
    let extra = |ms: Option<f64>| ms.map_or(NO_VALUE.to_owned(), |ms| format!("{ms:+.1} ms"));
    let cells = |it: &OperationMetrics| {
        vec![
            it.id.clone(),
            it.gap_prefix().to_owned() + &time(it.cut_over_gap_ms, it.cut_over_gap_bound_ms),
            p99(it.cut_over_p99_ms),
            extra(it.copy_extra_p50_ms),
            extra(it.copy_extra_p99_ms),
            it.failed.to_string(),
        ]
    };
    let columns = [
        "operation",
        "#cut-over gap",
        "#p99 at cut-over",
        "#p50 while copying",
        "#p99 while copying",
        "#failed requests",
    ];
    Table::new(&columns, operations.iter().map(cells))
}

fn phases(operations: &[OperationMetrics]) -> Table {
    let rows = operations.iter().flat_map(|operation| {
        operation.phases.iter().map(|it| {
            vec![
                operation.id.clone(),
                it.name.clone(),
                time(Some(it.to_ms - it.from_ms), it.bound_ms),
                format!("{} ({}/s)", it.amounts.items, it.amounts.items_per_s),
                format!("{} ({}/s)", it.amounts.bytes, it.amounts.bytes_per_s),
            ]
        })
    });
    Table::new(&["operation", "phase", "#duration", "#items", "#bytes"], rows)
}

fn moves(operations: &[OperationMetrics]) -> Table {
    let rows = operations.iter().flat_map(|operation| {
        operation.moves.iter().map(|it| {
            let prefix = if it.cut_over_gap_open { "≥ " } else { "" };
            vec![
                operation.id.clone(),
                format!("{}: {} → {}", it.part, it.from, it.to),
                it.outcome.as_str().to_owned(),
                prefix.to_owned() + &time(it.cut_over_gap_ms, it.cut_over_gap_bound_ms),
                p99(it.cut_over_p99_ms),
            ]
        })
    });
    let columns = ["operation", "move", "outcome", "#cut-over gap", "#p99 at cut-over"];
    Table::new(&columns, rows)
}
