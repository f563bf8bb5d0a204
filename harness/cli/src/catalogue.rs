//! `firedrill run outages`: selects the documented outages that apply to a system, and writes its scorecard.

use std::{fs, path::Path};

use firedrill::{
    plan,
    scenario::{self, LoadedScenario, OnSystemError},
};
use firedrill_analysis::runs::{OutageVerdict, Scorecard, ScorecardRow};
use firedrill_core::base::Exit;
use firedrill_report::{headline_cells, scorecard_html};

use crate::{
    error::{Ended, OrExit as _, fail},
    output::{colour, note},
    scenarios,
    scheduler::{Job, Outcome},
};

pub(crate) const JSON_FILE: &str = "scorecard.json";
pub(crate) const HTML_FILE: &str = "scorecard.html";

/// The portable outages on one system.
pub(crate) struct Catalogue {
    system: String,
    /// Each outage's name and its replay.
    pub(crate) runnable: Vec<(String, LoadedScenario)>,
    skipped: Vec<ScorecardRow>,
}

impl Catalogue {
    /// With `is_local`, this host must be able to run each outage. Fails if none can run.
    pub(crate) fn select(system: &str, backend: &str, is_local: bool) -> Ended<Self> {
        // An error in the system itself must not look like outages that do not apply.
        let alone = scenario::system_alone(system).or_else(|error| fail(Exit::Invalid, error.render(colour())))?;
        plan::plan(&alone, None, backend).or_else(|error| fail(error.exit(), format!("{system}: {error}")))?;
        let (mut runnable, mut skipped) = (Vec::new(), Vec::new());
        for path in scenarios::built_in_group(scenarios::CATALOGUE) {
            let outage = scenarios::load(&path).or_exit(Exit::Internal)?;
            if outage.scenario.portable.is_none() {
                continue;
            }
            let name = outage.scenario.name.as_str();
            match replay(&outage, system, backend, is_local) {
                Ok(replay) => runnable.push((name.to_owned(), replay)),
                Err((verdict, reason)) => {
                    note(&format!("skipping {name}: {reason}"));
                    skipped.push(ScorecardRow::without_run(name, verdict, reason));
                }
            }
        }
        if runnable.is_empty() {
            return fail(Exit::Capability, format!("no outage can run on {system}"));
        }
        Ok(Self {
            system: system.to_owned(),
            runnable,
            skipped,
        })
    }

    /// Writes the scorecard into `dir`. `done` holds the outcomes of the `jobs` that have ended.
    pub(crate) fn write(&self, jobs: &[Job], done: &[Outcome], dir: &Path) -> Ended<Scorecard> {
        let mut rows = self.skipped.clone();
        for (outage, replay) in &self.runnable {
            let own = jobs.iter().filter(|it| it.scenario == replay.scenario.name.as_str());
            rows.extend(own.map(|job| row(outage, done.iter().find(|it| it.job.name == job.name), dir)));
        }
        rows.sort_by(|a, b| a.outage.cmp(&b.outage));
        let card = Scorecard {
            system: self.system.clone(),
            rows,
        };
        let json = serde_json::to_string_pretty(&card).or_exit(Exit::Internal)?;
        for (name, text) in [
            (JSON_FILE, json),
            (HTML_FILE, scorecard_html(&card).or_exit(Exit::Internal)?),
        ] {
            let file = dir.join(name);
            let written = fs::create_dir_all(dir).and_then(|()| fs::write(&file, text));
            written.or_fail_to(format!("write {}", file.display()), Exit::Internal)?;
        }
        Ok(card)
    }
}

/// Returns the exit code for the outages that did not pass. A resumed run may fail only in this analysis.
pub(crate) fn exit_for_gaps(card: &Scorecard) -> Option<Exit> {
    match card.rows.iter().map(|row| row.verdict).max()? {
        OutageVerdict::Pass => None,
        OutageVerdict::NotApplicable => Some(Exit::Capability),
        OutageVerdict::NotRun | OutageVerdict::Inconclusive | OutageVerdict::Fail => Some(Exit::Inconclusive),
    }
}

/// Reads the scorecard in `dir`, if it has one.
pub(crate) fn read(dir: &Path) -> Ended<Option<Scorecard>> {
    let file = dir.join(JSON_FILE);
    let parsed = file
        .exists()
        .then(|| fs::read(&file).and_then(|it| Ok(serde_json::from_slice(&it)?)));
    parsed
        .transpose()
        .or_fail_to(format!("read {}", file.display()), Exit::Usage)
}

fn replay(
    outage: &LoadedScenario,
    system: &str,
    backend: &str,
    is_local: bool,
) -> Result<LoadedScenario, (OutageVerdict, String)> {
    let replay = outage.on_system(system).map_err(|error| match error {
        OnSystemError::Unsupported(reason) => (OutageVerdict::NotApplicable, reason),
        OnSystemError::Invalid(error) => (OutageVerdict::NotRun, error.to_string()),
    })?;
    // Only the outage says what it applies to. A step that cannot be planned is a gap in the test.
    let plan = plan::plan(&replay, None, backend).map_err(|error| (OutageVerdict::NotRun, error.to_string()))?;
    let missing = is_local.then(|| plan::missing(&plan)).flatten();
    missing.map_or(Ok(replay), |missing| Err((OutageVerdict::NotRun, missing)))
}

fn row(outage: &str, outcome: Option<&Outcome>, batch_dir: &Path) -> ScorecardRow {
    let Some(Outcome { dir, exit, .. }) = outcome else {
        return ScorecardRow::without_run(outage, OutageVerdict::NotRun, "the batch ended early".to_owned());
    };
    let relative = dir.strip_prefix(batch_dir).unwrap_or(dir);
    match firedrill_analysis::verdict::analyze(dir) {
        Ok(analysis) => ScorecardRow::of(
            outage,
            relative.display().to_string(),
            *exit,
            &analysis,
            headline_cells(&analysis),
        ),
        Err(error) => ScorecardRow::without_run(outage, OutageVerdict::Inconclusive, error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outage_that_did_not_pass_fails_the_batch() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("ours.yaml");
        fs::write(&file, "system: { preset: etcd, nodes: [a, b, c] }").unwrap();
        let outage = "version: 2\nname: x\ndescription: X.\nsystem: { preset: etcd }
portable: { description: X., not_carried_over: [y], timelines: [{ steps: [{ at: 0s, kill: { node: n1 } }] }] }";
        let outage = scenario::read("x.yaml", outage).unwrap();
        let (invalid, _) = replay(&outage, file.to_str().unwrap(), "process", false).unwrap_err();
        let system = "system: { kind: command, nodes: 3, command: [x], ready: { tcp: client }, client: tcp }";
        fs::write(&file, format!("{system}\nload: [{{ request: {{}}, rate: 10/s }}]")).unwrap();
        let outage = scenarios::load(Path::new("../../scenarios/outages/github-2018-partition.yaml")).unwrap();
        let (no_roles, why) = replay(&outage, file.to_str().unwrap(), "process", false).unwrap_err();
        assert!(why.contains("`reports_status`"), "{why}");
        for (verdict, exit) in [
            (no_roles, Some(Exit::Inconclusive)),
            (invalid, Some(Exit::Inconclusive)),
            (OutageVerdict::Fail, Some(Exit::Inconclusive)),
            (OutageVerdict::NotApplicable, Some(Exit::Capability)),
            (OutageVerdict::Pass, None),
        ] {
            let rows = vec![ScorecardRow::without_run("x", verdict, String::new())];
            assert_eq!(
                exit_for_gaps(&Scorecard {
                    system: String::new(),
                    rows
                }),
                exit
            );
        }
    }
}
