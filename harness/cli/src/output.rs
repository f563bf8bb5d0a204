//! Helpers for writing to standard output and standard error.

use std::io::{IsTerminal as _, Write as _};

use clap::ValueEnum;
use firedrill::plan::{self, Plan, RecordedPlan};

/// Output format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    /// Human-readable text
    #[default]
    Human,
    /// A single JSON value
    Json,
    /// GitHub Actions annotations
    Github,
}

/// Writes to standard output, ignoring errors such as a closed pipe.
pub(crate) fn out(text: &str) {
    // The test harness captures only the macros, which panic on a closed pipe.
    if cfg!(test) {
        return print!("{text}");
    }
    let mut stdout = std::io::stdout().lock();
    let _ = stdout.write_all(text.as_bytes()).and_then(|()| stdout.flush());
}

/// Writes a line to standard error.
pub(crate) fn note(text: &(impl std::fmt::Display + ?Sized)) {
    if cfg!(test) {
        return eprintln!("{text}");
    }
    let _ = writeln!(std::io::stderr(), "{text}");
}

/// Writes a value as indented JSON to standard output.
pub(crate) fn out_json(value: &impl serde::Serialize) {
    // Serializing this crate's types cannot fail.
    let text = serde_json::to_string_pretty(value).unwrap_or_default();
    out(&(text + "\n"));
}

/// Returns whether standard error is a terminal and `NO_COLOR` is unset.
pub(crate) fn colour() -> bool {
    std::io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none()
}

/// Formats a GitHub Actions annotation. `level` is `error`, `warning` or `notice`.
pub(crate) fn github(level: &str, path: &str, line: u64, column: u64, text: &str) -> String {
    // The escaping that the Actions runner expects.
    let escape = |text: &str| text.replace('%', "%25").replace('\r', "%0D").replace('\n', "%0A");
    let property = |text: &str| escape(text).replace(':', "%3A").replace(',', "%2C");
    let position = if line > 0 {
        format!(",line={line},col={column}")
    } else {
        String::new()
    };
    format!("::{level} file={}{position}::{}\n", property(path), escape(text))
}

/// Returns how a plan differs from that of an earlier run, or `None` if they are equal.
pub(crate) fn plan_changes(old: &RecordedPlan, new: &Plan) -> Option<String> {
    let changes = || -> Result<_, Box<dyn std::error::Error>> {
        let new = plan::record(new)?;
        let changes = differences(&plan::to_yaml(old)?, &plan::to_yaml(&new)?);
        Ok((*old != new).then_some(changes))
    };
    changes().unwrap_or_else(|error| Some(error.to_string()))
}

/// Returns a line diff with at most 20 removed and 20 added lines.
fn differences(old: &str, new: &str) -> String {
    let lines = |of: &str, against: &str, sign: char| -> Vec<String> {
        let other: std::collections::BTreeSet<&str> = against.lines().collect();
        of.lines()
            .filter(|line| !other.contains(line))
            .take(20)
            .map(|line| format!("{sign} {line}"))
            .collect()
    };
    let mut text = lines(old, new, '-');
    text.extend(lines(new, old, '+'));
    text.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn diff_shows_removed_and_added_lines() {
        let text = differences("a: 1\nb: 2\n", "a: 1\nb: 3\n");
        assert_eq!(text, "- b: 2\n+ b: 3");
        assert_eq!(differences("a", "a"), "");
    }
}
