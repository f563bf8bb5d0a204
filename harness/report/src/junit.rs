//! Generates junit.xml, with one test case for each check, each budget and the run as a whole.

use std::time::Duration;

use firedrill_analysis::{
    checks::Verdict,
    verdict::{BudgetVerdict, RunAnalysis},
};
use firedrill_core::base::Nanos;
use quick_junit::{NonSuccessKind, Report, TestCase, TestCaseStatus, TestSuite};

use crate::render_error::RenderError;

/// Renders junit.xml.
pub(crate) fn render(analysis: &RunAnalysis) -> Result<Vec<u8>, RenderError> {
    let mut suite = TestSuite::new(format!("{} seed {}", analysis.scenario, analysis.seed));
    suite.set_time(duration(analysis));
    suite.add_test_case(run_case(analysis));
    for finding in &analysis.findings {
        let status = match finding.verdict {
            Verdict::Pass => TestCaseStatus::success(),
            Verdict::Fail => failure(finding.counterexample.as_deref().unwrap_or_default()),
            Verdict::Unknown => error(finding.reason.as_deref().unwrap_or_default()),
            Verdict::NotExercised => {
                let mut skipped = TestCaseStatus::skipped();
                skipped.set_message(finding.reason.as_deref().unwrap_or_default());
                skipped
            }
        };
        suite.add_test_case(case(format!("check {}", finding.name), "checks", status));
    }
    for budget in &analysis.budgets {
        let status = match budget.verdict {
            BudgetVerdict::Pass => TestCaseStatus::success(),
            BudgetVerdict::Fail => failure(&format!("measured: {}", budget.format_actual())),
            BudgetVerdict::Unknown => error(&budget.why),
        };
        suite.add_test_case(case(format!("budget {}", budget.expr), "budgets", status));
    }
    let mut report = Report::new("firedrill");
    report.add_test_suite(suite);
    Ok(report.to_string()?.into_bytes())
}

fn run_case(analysis: &RunAnalysis) -> TestCase {
    let reasons = format!(
        "{}\n\nreproduce: {}",
        analysis.reason_texts().join("\n"),
        analysis.reproduce
    );
    let status = match analysis.verdict {
        Verdict::Pass => TestCaseStatus::success(),
        Verdict::Fail => failure(&reasons),
        Verdict::Unknown | Verdict::NotExercised => error(&reasons),
    };
    let mut case = case("run".to_owned(), "run", status);
    case.set_time(duration(analysis));
    case
}

/// Returns the run's duration, capped at one year so that JUnit readers accept it.
fn duration(analysis: &RunAnalysis) -> Duration {
    let duration = analysis.history.ended.since(Nanos(0));
    duration.min(Duration::from_secs(31_536_000))
}

fn case(name: String, classname: &str, status: TestCaseStatus) -> TestCase {
    let mut case = TestCase::new(name, status);
    case.set_classname(format!("firedrill.{classname}"));
    case
}

fn failure(message: &str) -> TestCaseStatus {
    non_success(NonSuccessKind::Failure, message)
}

fn error(message: &str) -> TestCaseStatus {
    non_success(NonSuccessKind::Error, message)
}

fn non_success(kind: NonSuccessKind, text: &str) -> TestCaseStatus {
    // XML cannot contain these two characters. quick-junit strips the other invalid ones.
    let text = &text.replace(['\u{fffe}', '\u{ffff}'], "");
    let mut status = TestCaseStatus::non_success(kind);
    // Attributes lose line breaks, so the message is only the first line and the element's text has the rest.
    status.set_message(text.lines().next().unwrap_or_default());
    status.set_description(text);
    status
}

#[cfg(test)]
mod tests {
    use firedrill_analysis::verdict::analyze_events;
    use firedrill_core::history::synthetic::Script;
    use roxmltree::{Document, Node};

    use super::*;

    /// Hostile text from a service. `SANITIZED` is what remains of it in XML.
    const RAW: &str = "<b> & \"c\" ]]> \u{1b}[31mred\u{0}\u{8}\u{ffff} \u{e9}\nand more";
    const SANITIZED: &str = "<b> & \"c\" ]]> red \u{e9}\nand more";

    #[test]
    fn independent_parser_reads_all_cases_and_failures() {
        let mut script = Script::default();
        script.plan.expect.recovery = firedrill_core::history::synthetic::exprs(&["send.time_to_recover < 5s"]);
        let mut analysis = analyze_events(script.header(), script.events(), None);
        analysis.result.findings[0].verdict = Verdict::Fail;
        analysis.result.findings[0].counterexample = Some(RAW.to_owned());
        analysis.result.findings[1].verdict = Verdict::Unknown;
        analysis.result.findings[1].reason = Some(RAW.to_owned());
        let xml = String::from_utf8(render(&analysis).unwrap()).unwrap();

        let document = Document::parse(&xml).unwrap();
        let report = document.root_element();
        let count_children = |node: Node<'_, '_>, tag: &str| node.children().filter(|it| it.has_tag_name(tag)).count();
        assert_eq!(count_children(report, "testsuite"), 1);
        let suite = report.first_element_child().unwrap();
        let cases: Vec<Node<'_, '_>> = suite.children().filter(|it| it.has_tag_name("testcase")).collect();
        let checks = analysis.findings.iter().map(|it| format!("check {}", it.name));
        let expected: Vec<String> = std::iter::once("run".to_owned())
            .chain(checks)
            .chain(["budget send.time_to_recover < 5s".to_owned()])
            .collect();
        let names: Vec<&str> = cases.iter().filter_map(|it| it.attribute("name")).collect();
        assert_eq!(names, expected);

        let of = |tag: &str| cases.iter().map(|case| count_children(*case, tag)).sum::<usize>();
        for (attribute, count) in [
            ("tests", cases.len()),
            ("failures", of("failure")),
            ("errors", of("error")),
            ("skipped", of("skipped")),
        ] {
            for node in [report, suite] {
                let reported = node.attribute(attribute).and_then(|text| text.parse::<usize>().ok());
                assert_eq!(reported, Some(count), "{attribute}");
            }
        }
        for (case, tag) in [(cases[1], "failure"), (cases[2], "error")] {
            let found = case.first_element_child().unwrap();
            assert!(found.has_tag_name(tag), "{found:?}");
            assert_eq!(found.attribute("message"), SANITIZED.lines().next());
            assert_eq!(found.text(), Some(SANITIZED));
        }
    }
}
