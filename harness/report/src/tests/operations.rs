//! Tests of how admin operations are reported, on a synthetic history with two of them.

use firedrill_analysis::verdict::{RunAnalysis, analyze_events};
use firedrill_core::{
    base::Nanos,
    history::{Event, MigrationChange, MigrationEnd, Outcome, ProgressCounts, build, synthetic::Script},
};
use serde_json::Value;

use crate::{summary, tests::output};

fn event(id: &str, at: u64, change: MigrationChange) -> Event {
    Event::Migration(build::migration(id, None, at, 7, change))
}

fn entered(id: &str, at: u64, phase: &str) -> Event {
    event(id, at, build::entered(phase, build::progress(1, 3, 4000)))
}

/// Analyzes a history with one operation that runs from 5 s to 7 s, and one that starts at 8 s, causes a total outage
/// and never ends.
fn two_operations() -> RunAnalysis {
    two_operations_with_budgets(&[])
}

/// The same history, with budgets for the operations.
fn two_operations_with_budgets(budgets: &[&str]) -> RunAnalysis {
    let script = Script::default();
    let mut events = script.events();
    for event in &mut events {
        if let Event::Op(op) = event
            && op.done >= Nanos::from_millis(8100)
        {
            op.outcome = Outcome::Failed;
        }
    }
    let done = build::ended(MigrationEnd::Completed, ProgressCounts::default(), "the map <says> so");
    events.extend([
        entered("1-move_replica", 5000, "catch_up"),
        entered("1-move_replica", 6000, "enter_joint"),
        event("1-move_replica", 7000, done),
        entered("2-roll", 8000, "stop n1"),
    ]);
    let mut header = script.header();
    header.plan.expect.operations = firedrill_core::history::synthetic::exprs(budgets);
    analyze_events(header, events, None)
}

#[test]
fn evaluates_operation_budgets() {
    use firedrill_analysis::verdict::BudgetVerdict::{Fail, Pass, Unknown};
    let expected = [
        ("operation[fault:1-move_replica].lasted < 3s", Pass),
        ("operation[fault:1-move_replica].lasted < 1s", Fail),
        ("operation[fault:1-move_replica].failed < 1", Pass),
        // The worst operation counts.
        ("operation.failed < 1", Fail),
        ("operation.lasted < 1m", Fail),
        ("operation.cut_over_gap < 1s", Fail),
        // The gap is still open, so it is only a lower bound.
        ("operation.cut_over_gap < 1m", Unknown),
        ("operation[fault:9-roll].failed < 1", Unknown),
    ];
    let analysis = two_operations_with_budgets(&expected.map(|(budget, _)| budget));
    let own = analysis.budgets.iter().filter(|it| it.expr.starts_with("operation"));
    let found: Vec<_> = own.map(|it| (&*it.expr, it.verdict)).collect();
    assert_eq!(found, expected);
}

#[test]
fn run_json_lists_operations() {
    crate::tests::assert_round_trip(&two_operations());
    let document: Value = serde_json::from_str(&output(&two_operations(), "run.json")).unwrap();
    let all = document["operations"].as_array().unwrap();
    assert_eq!(all.len(), 2);
    assert_eq!(all[0]["catch_up_ms"], 1000.0);
    assert_eq!(
        (&all[1]["outcome"], &all[1]["cut_over_gap_open"]),
        (&"unknown".into(), &true.into())
    );
}

#[test]
fn summary_and_html_show_operations() {
    let analysis = two_operations();
    let plain = summary(&analysis, false);
    let of = |id: &str| plain.lines().find(|line| line.contains(id)).unwrap().to_owned();
    let (moved, rolled) = (of("1-move_replica"), of("2-roll"));
    assert!(moved.contains("completed") && !moved.contains('≥'), "{moved}");
    assert!(
        rolled.contains("unknown") && rolled.contains("cut-over gap ≥ 7"),
        "{rolled}"
    );
    assert!(plain.contains("catch_up") && plain.contains("stop n1"), "{plain}");
    let page = output(&analysis, "report.html");
    let data = page.split("type=\"application/json\">").nth(1).unwrap();
    let data: Value = serde_json::from_str(data.split("</script>").next().unwrap()).unwrap();
    let phases = &data["systems"][0]["lanes"].as_array().unwrap();
    let phases = phases.iter().find(|lane| lane["title"] == "phases").unwrap();
    let mut bars = phases["bars"].as_array().unwrap().iter();
    assert!(bars.any(|bar| bar["label"] == "stop n1"), "{phases}");
    let table = page.split("Admin operations").nth(1).unwrap();
    for cell in ["1-move_replica", "≥ 7", "the map &lt;says&gt; so", "stop n1"] {
        assert!(table.contains(cell), "{cell} is not in the table");
    }
    // A row has as many cells as the header.
    let head = &table[..table.find("</thead>").unwrap()];
    let row = &table[table.find("<td>2-roll</td>").unwrap()..];
    let row = &row[..row.find("</tr>").unwrap()];
    assert_eq!(row.matches("<td").count(), head.matches("</th>").count());
}
