//! The summary.json of a batch. Each command adds its own keys to those that all batches have.

use std::{collections::BTreeMap, fs, path::PathBuf};

use firedrill::scenario::Settings;
use firedrill_analysis::runs::describe_runs;
use firedrill_core::base::Exit;
use serde::Serialize;
use serde_json::{Value, json};

use super::job::Outcome;
use crate::error::{Ended, OrExit as _};

pub(crate) const FILE_NAME: &str = "summary.json";
pub(crate) const SCHEMA: &str = "firedrill.summary/v1";

/// A run that counts.
#[derive(Debug, Serialize)]
pub(crate) struct RunEntry {
    scenario: String,
    settings: Settings,
    seed: u64,
    dir: PathBuf,
    verdict: &'static str,
    exit_code: u8,
    #[serde(skip)]
    is_complete: bool,
}

impl RunEntry {
    pub(crate) fn of(outcome: &Outcome) -> Self {
        Self {
            scenario: outcome.job.scenario.clone(),
            settings: outcome.job.settings.clone(),
            seed: outcome.job.seed,
            dir: outcome.dir.clone(),
            verdict: outcome.verdict(),
            exit_code: outcome.exit.code(),
            is_complete: outcome.is_complete(),
        }
    }
}

/// What the scheduler knows about a batch that has ended.
#[derive(Debug, Default)]
pub(crate) struct Summary {
    pub(crate) root: PathBuf,
    /// The exit code and the reason, if the batch ended early.
    pub(crate) stopped: Option<(Exit, String)>,
    /// Which part of a larger batch this is, such as `1/4`.
    pub(crate) shard: Option<String>,
    pub(crate) runs: Vec<RunEntry>,
    /// The directory of each attempt that does not count, and the reason.
    pub(crate) discarded: BTreeMap<String, String>,
}

impl Summary {
    /// Returns the exit code of a batch that ended early.
    pub(crate) fn early_exit(&self) -> Option<Exit> {
        self.stopped.as_ref().map(|it| it.0)
    }

    /// Returns a line that counts the discarded attempts, or an empty text if there are none.
    pub(crate) fn discarded_line(&self) -> String {
        match self.discarded.len() {
            0 => String::new(),
            count => format!("  not counted: {}; {FILE_NAME} says why\n", describe_runs(count)),
        }
    }

    /// Writes summary.json with the keys of the object `own` added, and returns its contents.
    pub(crate) fn write(&self, exit: Exit, own: Value) -> Ended<Value> {
        let mut summary = json!({
            "schema": SCHEMA,
            "exit_code": exit.code(),
            "stopped": self.stopped.as_ref().map(|it| &it.1),
            "shard": self.shard,
            "runs": self.runs,
            "excluded": self.runs.iter().filter(|it| !it.is_complete).count(),
            "discarded": self.discarded,
        });
        if let (Value::Object(all), Value::Object(own)) = (&mut summary, own) {
            all.extend(own);
        }
        let path = self.root.join(FILE_NAME);
        fs::write(&path, format!("{summary:#}\n")).or_fail_to(format!("write {}", path.display()), Exit::Internal)?;
        Ok(summary)
    }
}
