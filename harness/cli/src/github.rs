//! GitHub Actions output: an annotation for each run that did not pass, and the job summary.

use std::{
    fs::OpenOptions,
    io::{self, Write as _},
    path::Path,
};

use firedrill_core::base::Exit;
use firedrill_proto::firedrill::v1::{RunEnded, Verdict};

use crate::{
    grpc::verdict_name,
    output::github,
    scheduler::{Job, describe_settings},
};

/// Environment variable that holds the path of the job summary.
const SUMMARY_VARIABLE: &str = "GITHUB_STEP_SUMMARY";
/// GitHub drops a step's whole summary above this size, so runs that do not fit are omitted.
const SUMMARY_BYTES_MAX: u64 = 1 << 20;

/// Returns the annotation for a run, on the relevant scenario line if there is one. Empty if the run passed.
pub(crate) fn annotation(job: &Job, dir: &Path, ended: &RunEnded) -> String {
    if ended.exit_code == 0 {
        return String::new();
    }
    let level = if ended.verdict() == Verdict::Fail {
        "error"
    } else {
        "warning"
    };
    let text = format!(
        "{}\n{}\n{}",
        heading(job, ended),
        ended.reasons.join("\n"),
        dir.display()
    );
    let line = line_of(job, ended);
    github(level, &job.path, line, u64::from(line > 0), &text)
}

/// Appends a run to the job summary, unless there is no summary or it is full.
///
/// # Errors
/// Fails if the summary cannot be written.
pub(crate) fn append_to_summary(job: &Job, ended: &RunEnded) -> io::Result<()> {
    append_section(&heading(job, ended), &ended.summary)
}

/// Like [`append_to_summary`], for any text.
pub(crate) fn append_section(heading: &str, text: &str) -> io::Result<()> {
    std::env::var_os(SUMMARY_VARIABLE).map_or(Ok(()), |page| add(Path::new(&page), heading, text))
}

fn add(page: &Path, heading: &str, text: &str) -> io::Result<()> {
    let text = format!("### {heading}\n\n~~~~text\n{}\n~~~~\n\n", text.trim_end());
    let mut page = OpenOptions::new().create(true).append(true).open(page)?;
    if page.metadata()?.len() + text.len() as u64 > SUMMARY_BYTES_MAX {
        return Ok(());
    }
    page.write_all(text.as_bytes())
}

fn heading(job: &Job, ended: &RunEnded) -> String {
    format!(
        "{} seed {}: {} (exit {})",
        format!("{} {}", job.scenario, describe_settings(&job.settings)).trim_end(),
        job.seed,
        verdict_name(ended),
        ended.exit_code
    )
}

/// Returns the scenario line of the failed expectation, or 0 if the result concerns the whole run.
fn line_of(job: &Job, ended: &RunEnded) -> u64 {
    // Prefer the file on disk: `job.yaml` may have been rewritten for a profile.
    let source = std::fs::read_to_string(&job.path).unwrap_or_else(|_| job.yaml.clone());
    let is = |exit: Exit| ended.exit_code == i32::from(exit.code());
    if is(Exit::Violation) {
        return line_with(&source, "checks:");
    }
    if !is(Exit::Budget) {
        return 0;
    }
    let exceeded = ended.budgets.iter().find(|budget| budget.verdict() == Verdict::Fail);
    exceeded.map_or(0, |budget| line_with(&source, &budget.expression))
}

/// Returns the 1-based number of the first non-comment line that contains the text, ignoring whitespace, or 0.
fn line_with(yaml: &str, needle: &str) -> u64 {
    let strip_whitespace = |text: &str| text.split_whitespace().collect::<String>();
    let needle = strip_whitespace(needle);
    let mut lines = (1..).zip(yaml.lines());
    lines
        .find(|(_, line)| !line.trim_start().starts_with('#') && strip_whitespace(line).contains(&needle))
        .map_or(0, |(number, _)| number)
}

#[cfg(test)]
mod tests {
    use firedrill_proto::firedrill::v1::Budget;

    use super::*;

    const YAML: &str = "version: 2
# checks: none yet
expect:
  recovery: [\"send.time_to_recover  < 5s\",
             \"deliver.drained < 5s\"]
  checks: all
";

    fn job(yaml: &str) -> Job {
        Job {
            yaml: yaml.to_owned(),
            path: "x.yaml".to_owned(),
            scenario: "x".to_owned(),
            seed: 1,
            ..Job::default()
        }
    }

    fn ended(exit: Exit, verdict: Verdict) -> RunEnded {
        let budget = |expression: &str, verdict: Verdict| Budget {
            expression: expression.to_owned(),
            verdict: verdict.into(),
            ..Budget::default()
        };
        let budgets = [
            budget("send.time_to_recover < 5s", Verdict::Pass),
            budget("deliver.drained < 5s", Verdict::Fail),
        ];
        RunEnded {
            verdict: verdict.into(),
            exit_code: i32::from(exit.code()),
            reasons: vec!["one lost".to_owned()],
            budgets: budgets.into(),
            summary: "what a person reads".to_owned(),
            ..RunEnded::default()
        }
    }

    #[test]
    fn annotates_failures_at_the_expectation_line() {
        let of = |yaml, exit, verdict| annotation(&job(yaml), Path::new("d"), &ended(exit, verdict));
        assert_eq!(of(YAML, Exit::Pass, Verdict::Pass), "");
        for (exit, verdict, prefix) in [
            (
                Exit::Violation,
                Verdict::Fail,
                "::error file=x.yaml,line=6,col=1::x seed 1",
            ),
            (Exit::Budget, Verdict::Fail, "::error file=x.yaml,line=5,col=1::"),
            (Exit::Inconclusive, Verdict::Inconclusive, "::warning file=x.yaml::"),
        ] {
            let text = of(YAML, exit, verdict);
            assert!(text.starts_with(prefix) && text.contains("one lost"), "{text}");
        }
        // Checks run even if the scenario does not list them.
        let implicit = of("version: 2\n", Exit::Violation, Verdict::Fail);
        assert!(implicit.starts_with("::error file=x.yaml::"), "{implicit}");
    }

    #[test]
    fn appends_to_job_summary_until_full() {
        let dir = tempfile::tempdir().unwrap();
        let page = dir.path().join("page");
        let read = || std::fs::read_to_string(&page).unwrap();
        let passed = ended(Exit::Pass, Verdict::Pass);
        for runs in 1..=2 {
            add(&page, &heading(&job(YAML), &passed), &passed.summary).unwrap();
            assert_eq!(read().matches("### x seed 1: pass (exit 0)").count(), runs);
        }
        assert!(read().contains("\nwhat a person reads\n~~~~\n"));
        let full = "x".repeat(1 << 20);
        std::fs::write(&page, &full).unwrap();
        add(&page, &heading(&job(YAML), &passed), &passed.summary).unwrap();
        assert!(read() == full, "a full summary is unchanged");
    }
}
