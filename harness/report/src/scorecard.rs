//! The scorecard: one system's results in a catalogue of outages.

use std::collections::BTreeSet;

use firedrill_analysis::{
    checks::Verdict,
    metrics::Measurement,
    verdict::{BudgetVerdict, RunAnalysis, headline::slowest_recoveries},
};
use firedrill_core::base::Exit;
use minijinja::{AutoEscape, Environment, Value, context, value::Serde};
use serde::{Deserialize, Serialize};

use crate::{
    fault_names::nodes_hit, headline::answers, html::STYLE, render_error::RenderError, spread::aligned,
    timeline::PALETTE,
};

/// The amount of a loss varies between runs, so only a larger increase counts.
pub(crate) const LOSS_FACTOR: u32 = 10;
const COLUMNS: [&str; 6] = [
    "outage",
    "verdict",
    "time to recover",
    "downtime",
    "writes lost",
    "nodes hit",
];

/// How a system fared in an outage, from the best result to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum OutageVerdict {
    /// The run passed.
    Pass,
    /// The system lacks something that the outage's mechanism needs.
    NotApplicable,
    /// The host or the backend cannot run it, or the batch ended before it.
    NotRun,
    /// The run neither passed nor failed.
    Inconclusive,
    /// A check was violated or a budget exceeded.
    Fail,
}

impl OutageVerdict {
    const fn label(self) -> &'static str {
        match self {
            Self::Pass => "pass",
            Self::NotApplicable => "does not apply",
            Self::NotRun => "not run",
            Self::Inconclusive => "inconclusive",
            Self::Fail => "FAIL",
        }
    }
}

/// One run of an outage, or the reason why there is none.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ScorecardRow {
    /// The outage's scenario name, without the system's.
    pub outage: String,
    /// The result.
    pub verdict: OutageVerdict,
    /// The first reason for a verdict other than a pass.
    pub reason: Option<String>,
    /// `None` without a run that could be analyzed.
    pub run: Option<ScorecardRun>,
}

/// The headline results of a run.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ScorecardRun {
    /// The run's directory, relative to the scorecard's.
    pub dir: String,
    /// What the run did to the system.
    pub description: String,
    /// The nodes that its faults hit.
    #[serde(default)]
    pub nodes_hit: BTreeSet<String>,
    /// Time to recover, downtime and lost writes of the worst class, as the run's summary prints them.
    pub headline: [String; 3],
    /// `None` unless the system recovered and the time was measured.
    pub time_to_recover_ms: Option<f64>,
    /// Acknowledged writes that were lost. `None` if that is not known.
    pub lost: Option<u64>,
    /// The violated checks and the exceeded budgets.
    pub failures: BTreeSet<String>,
}

impl ScorecardRow {
    /// Returns the row of an outage that has no results.
    #[must_use]
    pub fn without_run(outage: &str, verdict: OutageVerdict, reason: String) -> Self {
        Self {
            outage: outage.to_owned(),
            verdict,
            reason: Some(reason),
            run: None,
        }
    }

    /// Returns the row of a run that ended with `exit`.
    #[must_use]
    pub fn of(outage: &str, dir: String, exit: Exit, analysis: &RunAnalysis) -> Self {
        let answers = answers(analysis);
        let times = slowest_recoveries(analysis).into_iter().map(|it| it.time);
        let slowest = times.fold(Measurement::None, Measurement::longer);
        let is_measured = !answers[0].values.is_empty() && matches!(slowest, Measurement::Value { .. });
        let checks = analysis.findings.iter().filter(|it| it.verdict == Verdict::Fail);
        let budgets = analysis.budgets.iter().filter(|it| it.verdict == BudgetVerdict::Fail);
        let loss = analysis
            .confirmed_data_loss()
            .filter(|it| it.lost > 0 || it.unverified == 0);
        Self {
            outage: outage.to_owned(),
            verdict: match Exit::worst([exit, analysis.exit()]) {
                Exit::Pass => OutageVerdict::Pass,
                Exit::Budget | Exit::Violation => OutageVerdict::Fail,
                _ => OutageVerdict::Inconclusive,
            },
            reason: analysis.reasons.first().map(|it| it.text.clone()),
            run: Some(ScorecardRun {
                dir,
                description: analysis.description.clone(),
                nodes_hit: analysis
                    .history
                    .faults
                    .iter()
                    .flat_map(|it| nodes_hit(&analysis.history, it))
                    .collect(),
                headline: answers.map(|it| it.values.first().map_or(it.status, |it| &it.text).to_owned()),
                time_to_recover_ms: is_measured.then(|| slowest.rank()),
                lost: loss.map(|it| it.lost),
                failures: checks
                    .map(|it| it.name.to_owned())
                    .chain(budgets.map(|it| it.expr.clone()))
                    .collect(),
            }),
        }
    }

    fn cells(&self) -> Vec<String> {
        let first = [self.outage.clone(), self.verdict.label().to_owned()];
        first
            .into_iter()
            .chain(self.run.iter().flat_map(|it| it.headline.clone()))
            .chain(
                self.run
                    .iter()
                    .map(|it| Vec::from_iter(it.nodes_hit.iter().cloned()).join(", ")),
            )
            .collect()
    }

    fn lost(&self) -> Option<u64> {
        self.run.as_ref()?.lost
    }

    fn time_ms(&self) -> Option<f64> {
        self.run.as_ref()?.time_to_recover_ms
    }
}

/// The contents of scorecard.json.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Scorecard {
    /// The preset or file that `--system` named.
    pub system: String,
    /// An outage that was repeated has one for each run.
    pub rows: Vec<ScorecardRow>,
}

impl Scorecard {
    fn totals(&self) -> String {
        let verdicts = BTreeSet::from_iter(self.rows.iter().map(|it| it.verdict)).into_iter();
        let count = |verdict| self.rows.iter().filter(|it| it.verdict == verdict).count();
        Vec::from_iter(verdicts.map(|it| format!("{}: {}", it.label(), count(it)))).join(" · ")
    }

    /// Formats it for the terminal.
    #[must_use]
    pub fn table(&self) -> String {
        let mut lines = vec![COLUMNS.map(str::to_owned).to_vec()];
        lines.extend(self.rows.iter().map(ScorecardRow::cells));
        let reasons = self
            .rows
            .iter()
            .filter_map(|it| Some(format!("  {}: {}\n", it.outage, it.reason.as_ref()?.lines().next()?)));
        format!(
            "Outages on {}   {}\n\n{}\n{}",
            self.system,
            self.totals(),
            aligned(&lines),
            String::from_iter(reasons)
        )
    }

    /// Renders a self-contained page that links to each run's report.
    ///
    /// # Errors
    /// Fails if the template cannot be rendered.
    pub fn html(&self) -> Result<String, RenderError> {
        let mut environment = Environment::new();
        environment.set_auto_escape_callback(|_| AutoEscape::Html);
        let page = environment
            .template_from_str(include_str!("html/scorecard.html.jinja"))?
            .render(context! {
                card => Value::from(Serde(self)),
                columns => Value::from_iter(COLUMNS),
                labels => Value::from_iter(self.rows.iter().map(|it| it.verdict.label())),
                totals => self.totals(),
                longest_ms => self.rows.iter().filter_map(ScorecardRow::time_ms).fold(1.0, f64::max),
                style => Value::from_safe_string(format!("{PALETTE}{STYLE}")),
            })?;
        Ok(page)
    }

    /// Returns the outage's slowest run with the worst verdict. It gets the failures and the highest loss of all runs.
    fn worst(&self, outage: &str) -> ScorecardRow {
        let rows = || self.rows.iter().filter(|it| it.outage == outage);
        let Some(mut worst) = rows()
            .max_by_key(|it| (it.verdict, it.time_ms().map_or(u64::MAX, |ms| ms as u64)))
            .cloned()
        else {
            return ScorecardRow::without_run(outage, OutageVerdict::NotRun, "it is not in the scorecard".to_owned());
        };
        for other in rows().filter_map(|it| it.run.as_ref()) {
            let run = worst.run.get_or_insert_with(|| other.clone());
            run.failures.extend(other.failures.iter().cloned());
            if other.lost > run.lost.or(Some(0)) {
                (run.lost, run.headline[2]) = (other.lost, other.headline[2].clone());
            }
        }
        worst
    }

    /// Compares each outage's worst run here (A) with that in `other` (B).
    #[must_use]
    pub fn compare(&self, other: &Self) -> Vec<OutageComparison> {
        let outages = BTreeSet::from_iter(self.rows.iter().chain(&other.rows).map(|it| &it.outage));
        outages
            .into_iter()
            .map(|it| OutageComparison::new(self.worst(it), other.worst(it)))
            .collect()
    }
}

/// How an outage's verdict and loss changed. Times need a statistical comparison instead.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum OutageChange {
    /// B fails in a way that A did not, or loses over ten times as many writes.
    Worse,
    /// A failed or lost writes, and B does not.
    Better,
    /// Neither.
    Same,
    /// A side has no result to compare.
    Unknown,
}

/// An outage in two scorecards.
#[derive(Clone, Debug, Serialize)]
pub struct OutageComparison {
    /// Its worst run before the change.
    pub a: ScorecardRow,
    /// Its worst run after the change.
    pub b: ScorecardRow,
    /// The difference.
    pub change: OutageChange,
}

impl OutageComparison {
    fn new(a: ScorecardRow, b: ScorecardRow) -> Self {
        use OutageVerdict::{Fail, NotApplicable, Pass};
        let [a_loses, b_loses] = [&a, &b].map(|it| it.lost().map(|lost| lost > 0));
        let [a_failures, b_failures] =
            [&a, &b].map(|it| BTreeSet::from_iter(it.run.iter().flat_map(|it| &it.failures)));
        let change = match (a.verdict, b.verdict) {
            (before, Fail) if before != Fail => OutageChange::Worse,
            _ if !b_failures.is_subset(&a_failures) => OutageChange::Worse,
            _ if b.lost() > Some(a.lost().unwrap_or(0).saturating_mul(LOSS_FACTOR.into())) => OutageChange::Worse,
            (NotApplicable, NotApplicable) => OutageChange::Same,
            _ if b_loses.is_none() && a_loses.is_some() => OutageChange::Unknown,
            (Fail, Pass) => OutageChange::Better,
            (Pass | Fail, Pass | Fail) if a_loses == Some(true) && b_loses == Some(false) => OutageChange::Better,
            (Pass | Fail, Pass | Fail) => OutageChange::Same,
            _ => OutageChange::Unknown,
        };
        Self { a, b, change }
    }

    /// Formats comparisons for the terminal.
    #[must_use]
    pub fn table(all: &[Self]) -> String {
        let head = [
            "outage",
            "A",
            "B",
            "A recovers in",
            "B recovers in",
            "A lost",
            "B lost",
            "change",
        ];
        let mut lines = vec![head.map(str::to_owned).to_vec()];
        for Self { a, b, change } in all {
            let pair =
                |column: usize| [a, b].map(|it| it.cells().get(column).cloned().unwrap_or_else(|| "–".to_owned()));
            let mut line = vec![a.outage.clone()];
            line.extend([1, 2, 4].into_iter().flat_map(pair));
            line.push(format!("{change:?}").to_lowercase());
            lines.push(line);
        }
        aligned(&lines)
    }
}

#[cfg(test)]
mod tests {
    use super::{OutageChange::*, OutageVerdict::*, *};

    fn card(runs: &[(OutageVerdict, Option<u64>)]) -> Scorecard {
        let row = |&(verdict, lost)| ScorecardRow {
            run: Some(ScorecardRun {
                dir: "x/1".to_owned(),
                description: String::new(),
                nodes_hit: BTreeSet::new(),
                headline: Default::default(),
                time_to_recover_ms: None,
                lost,
                failures: BTreeSet::new(),
            }),
            ..ScorecardRow::without_run("x", verdict, "<b>".to_owned())
        };
        Scorecard {
            system: "ours".to_owned(),
            rows: runs.iter().map(row).collect(),
        }
    }

    #[test]
    fn new_failure_or_loss_is_worse_and_missing_evidence_is_unknown() {
        let (clean, failed) = ((Pass, Some(0)), (Fail, Some(0)));
        for (a, b, expected) in [
            (clean, &[clean][..], Same),
            (clean, &[clean, failed, clean], Worse),
            (clean, &[(Pass, Some(1))], Worse),
            (failed, &[(Fail, Some(1))], Worse),
            ((Inconclusive, None), &[failed], Worse),
            (failed, &[failed], Same),
            (failed, &[failed, (Pass, Some(50))], Worse),
            ((Fail, Some(1)), &[(Fail, Some(10))], Same),
            ((Fail, Some(1)), &[(Fail, Some(11))], Worse),
            ((NotRun, None), &[clean], Unknown),
            (failed, &[clean], Better),
            ((Fail, Some(1)), &[(Pass, None)], Unknown),
            (clean, &[clean, (Inconclusive, Some(0))], Unknown),
            ((Pass, None), &[(NotApplicable, None)], Unknown),
            (clean, &[], Unknown),
            ((NotApplicable, None), &[(NotApplicable, None)], Same),
        ] {
            assert_eq!(card(&[a]).compare(&card(b))[0].change, expected, "{a:?} {b:?}");
        }
        let mut other = card(&[failed]);
        other.rows[0]
            .run
            .as_mut()
            .unwrap()
            .failures
            .insert("reorder".to_owned());
        assert_eq!(card(&[failed]).compare(&other)[0].change, Worse);
    }

    #[test]
    fn page_escapes_reasons() {
        assert!(card(&[(Fail, None)]).html().unwrap().contains("&lt;b&gt;"));
    }
}
