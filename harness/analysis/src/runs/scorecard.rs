//! The scorecard: one system's results in a catalogue of outages.

use std::collections::BTreeSet;

use firedrill_core::{base::Exit, history::FaultWindow};
use serde::{Deserialize, Serialize};

use crate::{
    checks::Verdict,
    metrics::Measurement,
    verdict::{
        BudgetVerdict, RunAnalysis,
        headline::{run_rows, slowest_recoveries},
    },
    window::History,
};

/// The amount of a loss varies between runs, so only a larger increase counts.
pub(crate) const LOSS_FACTOR: u32 = 10;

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
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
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
    /// The downtime of the worst class. `None` unless the system recovered and the downtime was measured.
    pub downtime_ms: Option<f64>,
    /// Writes that were acknowledged. It is 0 if `lost` is `None`.
    #[serde(default)]
    pub acknowledged: u64,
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

    /// Returns the row of a run that ended with `exit`. `headline` becomes [`ScorecardRun::headline`].
    #[must_use]
    pub fn of(outage: &str, dir: String, exit: Exit, analysis: &RunAnalysis, headline: [String; 3]) -> Self {
        let times = slowest_recoveries(analysis).into_iter().map(|it| it.time);
        let slowest = times.fold(Measurement::None, Measurement::longer);
        let downtimes = run_rows(analysis).map(|it| match it.time_to_recover_ms {
            // The outage outlasted the run, so the measured downtime is only a part of it.
            Measurement::Never => Measurement::Never,
            _ => it.downtime_ms,
        });
        let had_fault = analysis.faults.iter().any(|it| it.effective_ms.is_some());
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
                headline,
                time_to_recover_ms: slowest.value().filter(|_| had_fault),
                downtime_ms: downtimes.fold(Measurement::None, Measurement::longer).value(),
                acknowledged: loss.map_or(0, |it| it.acknowledged),
                lost: loss.map(|it| it.lost),
                failures: checks
                    .map(|it| it.name.to_owned())
                    .chain(budgets.map(|it| it.expr.clone()))
                    .collect(),
            }),
        }
    }

    fn lost(&self) -> Option<u64> {
        self.run.as_ref()?.lost
    }

    /// Returns the time to recover in milliseconds, if the system recovered and the time was measured.
    #[must_use]
    pub fn time_ms(&self) -> Option<f64> {
        self.run.as_ref()?.time_to_recover_ms
    }
}

/// Returns the nodes that a fault hit. Of links such as `n1->n2/peer`, these are the nodes that all links have in common,
/// as with an isolated node, or else all their ends.
fn nodes_hit(history: &History, fault: &FaultWindow) -> BTreeSet<String> {
    let system = history.systems.get(&fault.system).filter(|_| fault.effective.is_some());
    let nodes = BTreeSet::from_iter(system.iter().flat_map(|it| &it.processes).map(|it| it.node.as_str()));
    let ends = |target: &str| {
        let link = target.split_once('/').map_or(target, |(link, _plane)| link);
        BTreeSet::from_iter(link.split("->").filter(|it| nodes.contains(it)).map(str::to_owned))
    };
    let each = fault.targets.iter().map(|target| ends(target));
    let common = each.clone().reduce(|a, b| &a & &b).filter(|it| !it.is_empty());
    common.unwrap_or_else(|| each.flatten().collect())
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
}

#[cfg(test)]
mod tests {
    use firedrill_core::{
        base::Nanos,
        history::{
            Class, Event, Outcome, ProcessChange, ProcessEvent,
            synthetic::{Effect, OutageSpec, Script},
        },
    };

    use super::{OutageChange::*, OutageVerdict::*, *};
    use crate::verdict::analyze_events;

    fn card(runs: &[(OutageVerdict, Option<u64>)]) -> Scorecard {
        let row = |&(verdict, lost)| ScorecardRow {
            run: Some(ScorecardRun {
                lost,
                ..ScorecardRun::default()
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
    fn row_has_the_downtime_only_if_the_system_recovered() {
        let row = |outages: &[(u64, u64)]| {
            let script = Script {
                outages: Vec::from_iter(outages.iter().map(|it| OutageSpec::ms(it.0, it.1, Effect::Refuse))),
                retries: 0,
                ..Script::default()
            };
            let events = script.events();
            let is_ack =
                |event: &&Event| matches!(event, Event::Op(it) if it.class == Class::Send && it.outcome == Outcome::Ok);
            let acks = events.iter().filter(is_ack).count() as u64;
            let analysis = analyze_events(script.header(), events, None);
            let row = ScorecardRow::of("x", String::new(), Exit::Pass, &analysis, Default::default());
            let run = row.run.unwrap();
            assert_eq!((run.lost, run.acknowledged), (Some(0), acks));
            run.downtime_ms.map(|ms| (ms / 500.0).round() / 2.0)
        };
        assert_eq!(row(&[(5000, 6000), (9000, 11_000)]), Some(3.0));
        assert_eq!(row(&[(5000, 6000), (9000, 17_000)]), None);
    }

    #[test]
    fn isolated_node_is_hit_but_not_its_peers() {
        let script = Script {
            outages: vec![OutageSpec::ms(5000, 6000, Effect::Refuse)],
            ..Script::default()
        };
        let started = ["n1", "n2", "n3"].map(|node| {
            Event::Process(ProcessEvent {
                at: Nanos(0),
                system: "main".to_owned(),
                node: node.to_owned(),
                pid: 1,
                change: ProcessChange::Started,
            })
        });
        let history = History::new(script.header(), [script.events(), started.into()].concat());
        for (targets, expected) in [
            ("n1 n3", "n1 n3"),
            ("n1->n2/peer n2->n1/peer n2->n3/peer n3->n2/peer", "n2"),
            ("n1->n2/peer n2->n3/peer n3->n1/peer", "n1 n2 n3"),
            ("clients", ""),
        ] {
            let mut fault = history.faults[0].clone();
            fault.targets = targets.split(' ').map(str::to_owned).collect();
            assert_eq!(Vec::from_iter(nodes_hit(&history, &fault)).join(" "), expected);
        }
    }
}
