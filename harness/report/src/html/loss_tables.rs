//! The tables of proven losses: by time, by node and by key.

use std::collections::BTreeSet;

use firedrill_analysis::{
    metrics::losses::{Losses, Share},
    verdict::RunAnalysis,
};

use super::table::Table;

/// A period names its nodes or keys if it has at most this many.
const NAMES_MAX: usize = 5;
/// A longer table of keys is collapsed.
const OPEN_ROWS_MAX: usize = 12;

const NOTE: &str = "A lost write was acknowledged and is not in the final read. A lost delivery can no longer arrive. \
    Times are those at which the writes were scheduled, and the node is the one that acknowledged them.";

pub(super) fn loss_tables(analysis: &RunAnalysis) -> Vec<Table> {
    let systems = &analysis.history.systems;
    let mut all: Vec<(String, &Losses)> = Vec::new();
    for system in systems.values() {
        let losses = analysis.series(system).losses.iter();
        all.extend(losses.map(|it| match systems.len() {
            1 => (it.what.to_owned(), it),
            _ => (format!("{} of {}", it.what, system.name), it),
        }));
    }
    let periods = all.iter().flat_map(|(what, losses)| {
        losses.periods.iter().map(|it| {
            let [from, to] = [it.from, it.to].map(|at| format!("{:.3} s", at.as_millis_f64() / 1e3));
            let (nodes, keys) = (names(&it.nodes, "nodes"), names(&it.keys, "keys"));
            vec![what.clone(), from, to, it.lost.to_string(), nodes, keys]
        })
    });
    let grouped = |by: &str, shares: fn(&Losses) -> &[Share]| {
        let rows = all.iter().flat_map(|(what, losses)| {
            let cells = |it: &Share| vec![it.name.clone(), what.clone(), it.lost.to_string(), it.total.to_string()];
            shares(losses).iter().map(cells)
        });
        Table::new(&[by, "kind", "#lost", "#of"], rows)
    };
    let keys = grouped("key", |it| &it.keys);
    [
        Table::new(&["kind", "#from", "#to", "#lost", "nodes", "keys"], periods).with_note(NOTE),
        grouped("node", |it| &it.nodes),
        match keys.rows.len() > OPEN_ROWS_MAX {
            true => keys.collapsed("By key"),
            false => keys,
        },
    ]
    .into_iter()
    .map(|table| table.with_rest_in("the history"))
    .collect()
}

fn names(names: &BTreeSet<String>, plural: &str) -> String {
    match names.len() {
        0..=NAMES_MAX => Vec::from_iter(names.iter().map(String::as_str)).join(", "),
        count => format!("{count} {plural}"),
    }
}
