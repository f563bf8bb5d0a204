//! Formats the matrix results as a table.

use firedrill_core::base::Exit;

use super::outcome::Outcome;

/// Formats one line per cell, followed by the totals.
pub(super) fn table(done: &[Outcome], missing: usize, exit: Exit) -> String {
    let width = done.iter().map(|it| it.cell.len()).max().unwrap_or(0).max(4);
    let mut text = format!(
        "{:<width$}  {:<24}  {:<9}  {:<17}  {:>4}  {:>7}\n",
        "cell", "interrupted in", "ended", "checks", "exit", "seconds"
    );
    for it in done {
        text.push_str(&line(it, width));
        text.push('\n');
        for reason in &it.reasons {
            text.push_str(&format!("    {reason}\n"));
        }
    }
    let count = |of: &dyn Fn(&Outcome) -> bool| done.iter().filter(|it| of(it)).count();
    let ended = |how: &str| count(&|it| it.ended == how && it.exit() == Exit::Pass);
    text.push_str(&format!(
        "{} cell{}: {} completed, {} aborted with the source serving; {} violated a check, {} inconclusive{}; \
         {:.0} s, exit {}\n",
        done.len(),
        if done.len() == 1 { "" } else { "s" },
        ended("completed"),
        ended("aborted"),
        count(&|it| it.exit() == Exit::Violation),
        count(&|it| !it.is_conclusive()),
        if missing > 0 {
            format!(", {missing} were not run")
        } else {
            String::new()
        },
        done.iter().map(|it| it.seconds).sum::<f64>(),
        exit.code()
    ));
    text
}

/// Formats the line for one cell.
pub(super) fn line(it: &Outcome, width: usize) -> String {
    let checks = match it.violated {
        0 => format!("{} passed", it.passed),
        violated => format!("{} passed, {violated} violated", it.passed),
    };
    let tries = if it.tries > 1 {
        format!("  {} tries", it.tries)
    } else {
        String::new()
    };
    format!(
        "{:<width$}  {:<24}  {:<9}  {checks:<17}  {:>4}  {:>7.1}{tries}",
        it.cell, it.hit_in, it.ended, it.exit_code, it.seconds
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_lists_every_cell_and_totals() {
        let with = |cell: &str, ended: &str, exit| Outcome {
            ended: ended.to_owned(),
            seconds: 8.0,
            ..Outcome::new(cell, 7, exit, "", &[]).unwrap()
        };
        let mut violated = with("roll-stop-kill-source", "completed", Exit::Violation);
        violated.violated = 1;
        violated.reasons.push("check stuck is violated".to_owned());
        let done = [
            with("a-cell", "completed", Exit::Pass),
            with("b-cell", "aborted", Exit::Pass),
            violated,
            with("c-cell", "unknown", Exit::Inconclusive),
        ];
        let text = table(&done, 2, Exit::Violation);
        assert_eq!(text.lines().count(), 1 + 4 + 1 + 1, "{text}");
        let last = text.lines().last().unwrap();
        for part in [
            "4 cells: 1 completed, 1 aborted",
            "1 violated a check, 1 inconclusive, 2 were not run",
            "32 s, exit 7",
        ] {
            assert!(last.contains(part), "{last}");
        }
    }
}
