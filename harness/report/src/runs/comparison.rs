//! The table that compares the metrics of two sets of runs.

use firedrill_analysis::runs::{CONFIDENCE_ALL, Change, Comparison, Key, MetricComparison, Side};

use crate::text::columns::aligned;

/// Says how one metric changed, and how small a change the runs could have shown.
fn lead(metric: &MetricComparison) -> Option<String> {
    let (unit, before, after) = (metric.key.column.unit, metric.a.median?, metric.b.median?);
    let share = |ms: f64| Some(100.0 * ms / before).filter(|it| it.is_finite());
    let limit = metric.smallest_visible.map_or_else(
        || "these runs are too few to show any change".to_owned(),
        |least| {
            let share = share(least).map(|it| format!(" ({it:.0} % of A)")).unwrap_or_default();
            format!(
                "the smallest increase that these runs could show is {}{share}",
                unit.human(least.ceil())
            )
        },
    );
    let (label, change) = (metric.key.label(), metric.change.as_str());
    let growth = share(after - before)
        .map(|it| format!(" ({it:+.0} %)"))
        .unwrap_or_default();
    let (before, after) = (unit.human(before), unit.human(after));
    Some(format!(
        "  {change}: {label} went from {before} to {after}{growth}\n  {limit}\n\n"
    ))
}

/// Formats the primary metric, a table of all metrics, totals and caveats.
#[must_use]
pub fn comparison_table(comparison: &Comparison) -> String {
    let head = ["", "A", "B", "B - A", "interval", "A runs", "B runs", "verdict"];
    let mut lines = vec![head.map(str::to_owned).to_vec()];
    let first = comparison.metrics.first();
    let same =
        |get: fn(&Key) -> &String| first.is_some_and(|x| comparison.metrics.iter().all(|y| get(&x.key) == get(&y.key)));
    let (one_scenario, one_system) = (same(|key| &key.scenario), same(|key| &key.system));
    for metric in &comparison.metrics {
        let unit = metric.key.column.unit;
        let cell = |value: Option<f64>| value.map_or_else(|| "–".to_owned(), |value| unit.human(value));
        let signed = |value: f64| format!("{}{}", if value > 0.0 { "+" } else { "" }, unit.human(value));
        let mut name = metric.key.label();
        if !one_system {
            name = format!("{}.{name}", metric.key.system);
        }
        if !one_scenario {
            name = format!("{} {name}", metric.key.scenario);
        }
        let runs = |side: Side| match side.unresolved {
            0 => side.runs.to_string(),
            some => format!("{} (+{some} unresolved)", side.runs),
        };
        lines.push(vec![
            name,
            cell(metric.a.median),
            cell(metric.b.median),
            metric.difference.map_or_else(|| "–".to_owned(), signed),
            metric.interval.map_or_else(
                || "–".to_owned(),
                |(low, high)| format!("{} to {}", signed(low), signed(high)),
            ),
            runs(metric.a),
            runs(metric.b),
            metric.change.as_str().to_owned(),
        ]);
    }
    let mut out = comparison.primary().and_then(lead).unwrap_or_default() + &aligned(&lines);
    let count = |change| {
        comparison
            .metrics
            .iter()
            .filter(|metric| metric.change == change)
            .count()
    };
    out.push_str(&format!(
        "\n  {} worse, {} better, {} noise, {} undecided, {} inconclusive\n",
        count(Change::Worse),
        count(Change::Better),
        count(Change::Noise),
        count(Change::Undecided),
        count(Change::Inconclusive)
    ));
    out.push_str(&format!(
        "  values are medians; each interval has {:.2} % confidence, for a joint confidence of {:.0} %\n",
        comparison.confidence_each * 100.0,
        CONFIDENCE_ALL * 100.0
    ));
    let reasons = comparison
        .metrics
        .iter()
        .map(|metric| (metric.change.as_str(), metric.why.as_str()));
    for (change, why) in std::collections::BTreeSet::from_iter(reasons.filter(|(_, why)| !why.is_empty())) {
        out.push_str(&format!("  {change}: {why}\n"));
    }
    for note in &comparison.notes {
        out.push_str(&format!("  {note}\n"));
    }
    out
}

#[cfg(test)]
mod tests {
    use firedrill_analysis::runs::{compare, testing::readings};
    use serde_json::json;

    use super::*;

    #[test]
    fn leads_with_the_primary_metric_and_the_smallest_visible_change() {
        let runs = |shift: f64| readings(&[900.0, 950.0, 1000.0, 1050.0, 1100.0].map(|it| json!(it + shift)));
        let table = |shift| comparison_table(&compare(&runs(0.0), &runs(shift), &[]));
        assert!(
            table(0.0).contains("could show is 150 ms (15 % of A)"),
            "{}",
            table(0.0)
        );
        assert!(!table(149.0).starts_with("  worse"));
        assert!(table(151.0).starts_with("  worse: send downtime went from 1.00 s to 1.15 s (+15 %)"));
    }

    #[test]
    fn table_gives_the_reason_for_a_verdict() {
        let three_runs = |downtime: f64| readings(&vec![json!(downtime); 3]);
        let table = comparison_table(&compare(&three_runs(1000.0), &three_runs(9000.0), &[]));
        assert!(table.contains("inconclusive: too few runs"), "{table}");
    }
}
