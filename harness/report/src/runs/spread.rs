//! The table of each headline metric's spread over the runs of a batch.

use std::fmt::Write as _;

use firedrill_analysis::runs::{Readings, Spread, describe_runs, spreads};

use crate::text::columns::aligned;

/// Formats the statistics of the headline metrics as a table, followed by caveats.
#[must_use]
pub fn spread_table(readings: &Readings) -> String {
    let mut out = String::new();
    for (scenario, runs) in &readings.runs {
        let shown: Vec<Spread> = spreads(readings)
            .into_iter()
            .filter(|spread| spread.key.scenario == *scenario && spread.key.is_headline())
            .collect();
        if shown.is_empty() {
            continue;
        }
        let head = [
            "",
            "runs",
            "min",
            "median",
            "95 % interval",
            "p95",
            "max",
            "never",
            "unresolved",
        ];
        let mut lines = vec![head.map(str::to_owned).to_vec()];
        let several = shown.iter().any(|spread| spread.key.system != shown[0].key.system);
        lines.extend(shown.iter().map(|spread| {
            let cell =
                |value: Option<f64>| value.map_or_else(|| "–".to_owned(), |value| spread.key.column.unit.human(value));
            let count = |count: usize| {
                if count == 0 {
                    "–".to_owned()
                } else {
                    count.to_string()
                }
            };
            let name = match several {
                true => format!("{}.{}", spread.key.system, spread.key.label()),
                false => spread.key.label(),
            };
            let interval = spread.median_interval.map_or_else(
                || "–".to_owned(),
                |(low, high)| {
                    format!(
                        "{} to {}",
                        spread.key.column.unit.human(low),
                        spread.key.column.unit.human(high)
                    )
                },
            );
            vec![
                name,
                (spread.values + spread.never).to_string(),
                cell(spread.min),
                cell(spread.median),
                interval,
                cell(spread.p95),
                cell(spread.max),
                count(spread.never),
                count(spread.unresolved),
            ]
        }));
        // Writing to a String never fails.
        let _ = writeln!(out, "\n{scenario}, {}\n{}", describe_runs(*runs), aligned(&lines));
    }
    if readings.runs.values().any(|runs| *runs < 6) {
        out.push_str("  a 95 % interval for the median needs at least six runs; use --repeat 6 or more\n");
    }
    if readings.excluded > 0 {
        let _ = writeln!(out, "  {} did not complete: excluded", describe_runs(readings.excluded));
    }
    if readings.inconclusive > 0 {
        let _ = writeln!(out, "  {} ended inconclusive", describe_runs(readings.inconclusive));
    }
    out
}

#[cfg(test)]
mod tests {
    use firedrill_analysis::runs::testing::{readings, run};
    use serde_json::json;

    use super::*;

    #[test]
    fn table_mentions_excluded_runs() {
        let mut few = readings(&[json!(300.0), json!("never"), json!("unresolved")]);
        few.add_run(Some(&run(&json!(1.0), 130)));
        few.add_run(Some(&run(&json!(700.0), 5)));
        let table = spread_table(&few);
        let line = table
            .lines()
            .find(|line| line.contains("send downtime"))
            .expect("a line");
        for expected in ["  3  ", "300 ms", "700 ms", "never"] {
            assert!(line.contains(expected), "{line}");
        }
        assert!(table.contains("drill, 4 runs"), "{table}");
        assert!(table.contains("1 run did not complete") && table.contains("1 run ended inconclusive"));
        assert!(table.contains("--repeat 6"), "{table}");
        let many = spread_table(&readings(&[1, 2, 3, 4, 5, 6].map(|n| json!(f64::from(n) * 1000.0))));
        assert!(
            many.contains("1.00 s to 6.00 s") && !many.contains("--repeat"),
            "{many}"
        );
    }
}
