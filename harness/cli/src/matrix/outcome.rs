//! The result of a cell, extracted from its run.json.

use firedrill_analysis::checks::Verdict;
use firedrill_core::base::Exit;
use firedrill_fault::interrupt_id;
use serde::{Deserialize, Serialize};

/// The result of a cell.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Outcome {
    /// Name of the cell.
    pub(super) cell: String,
    /// Seed of the last attempt.
    pub(super) seed: u64,
    /// The run's exit code.
    pub(super) exit_code: u8,
    /// How the operation ended: `completed`, `aborted`, `stopped` or `unknown`, or `-` if it never started.
    pub(super) ended: String,
    /// Phase of the operation, or of one of its moves, when the interrupt took effect; `-` if there was none.
    pub(super) hit_in: String,
    /// Number of checks that passed. `violated` is the number that were violated.
    pub(super) passed: u64,
    pub(super) violated: u64,
    /// Total time of all attempts, including startup and analysis.
    pub(super) seconds: f64,
    /// Number of attempts.
    pub(super) tries: u32,
    /// Reasons why the cell did not pass.
    pub(super) reasons: Vec<String>,
}

/// The part of run.json that a cell reports.
#[derive(Default, Deserialize)]
struct Run {
    faults: Vec<Fault>,
    /// Absent if no operation started.
    #[serde(default)]
    operations: Vec<Operation>,
    checks: Vec<Check>,
}

#[derive(Deserialize)]
struct Fault {
    id: String,
    effective_ms: Option<f64>,
}

#[derive(Deserialize)]
struct Operation {
    id: String,
    outcome: String,
    phases: Vec<Phase>,
    /// Absent if no replica moved.
    #[serde(default)]
    moves: Vec<Move>,
}

#[derive(Deserialize)]
struct Move {
    phases: Vec<Phase>,
}

#[derive(Deserialize)]
struct Phase {
    name: String,
    from_ms: f64,
    to_ms: Option<f64>,
}

#[derive(Deserialize)]
struct Check {
    verdict: Verdict,
}

impl Outcome {
    /// Builds the outcome from a run's run.json, which is empty if the run was not analyzed.
    pub(super) fn new(
        cell: &str,
        seed: u64,
        exit: Exit,
        run_json: &str,
        reasons: &[String],
    ) -> serde_json::Result<Self> {
        let run = match run_json {
            "" => Run::default(),
            text => serde_json::from_str(text)?,
        };
        let count_checks = |verdict| run.checks.iter().filter(|it| it.verdict == verdict).count() as u64;
        let interrupt_of = |operation: &Operation| run.faults.iter().find(|it| it.id == interrupt_id(&operation.id));
        // Without an interrupt, use the operation that started last.
        let interrupted = run.operations.iter().max_by_key(|it| interrupt_of(it).is_some());
        let hit_in = || phase_at(interrupted?, interrupt_of(interrupted?)?.effective_ms?);
        Ok(Self {
            cell: cell.to_owned(),
            seed,
            exit_code: exit.code(),
            ended: interrupted.map_or(NONE, |it| &it.outcome).to_owned(),
            hit_in: hit_in().unwrap_or(NONE).to_owned(),
            passed: count_checks(Verdict::Pass),
            violated: count_checks(Verdict::Fail),
            seconds: 0.0,
            tries: 1,
            reasons: reasons.to_vec(),
        })
    }

    /// Returns the exit code.
    pub(super) fn exit(&self) -> Exit {
        Exit::from_code(self.exit_code).unwrap_or(Exit::Internal)
    }

    /// Returns whether the run reached a verdict on the system. Other cells are retried.
    pub(super) fn is_conclusive(&self) -> bool {
        matches!(self.exit(), Exit::Pass | Exit::Budget | Exit::Violation)
    }
}

const NONE: &str = "-";

/// Returns the phase at time `at` of a move that was active then, or else of the operation itself.
fn phase_at(operation: &Operation, at: f64) -> Option<&str> {
    let mut all = operation.moves.iter().map(|it| &it.phases).chain([&operation.phases]);
    all.find_map(|phases| in_phase(phases, at))
}

/// Returns the phase of an operation or move at time `at`, or `None` outside its lifetime. The end is inclusive,
/// because the interrupt may have caused it.
fn in_phase(phases: &[Phase], at: f64) -> Option<&str> {
    let last = phases.iter().rfind(|it| it.from_ms <= at)?;
    last.to_ms.is_none_or(|to| to >= at).then_some(&last.name)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn document() -> Value {
        json!({
            "faults": [
                { "id": "1-migrate", "effective_ms": 100.0 },
                { "id": "2-drain", "effective_ms": 1000.0 },
                { "id": "2-drain-interrupt", "effective_ms": 1450.0 },
            ],
            "operations": [
                { "id": "1-migrate", "outcome": "completed", "phases": [] },
                {
                    "id": "2-drain", "outcome": "aborted",
                    "phases": [
                        { "name": "hand_over", "from_ms": 1000.0, "to_ms": 1100.0 },
                        { "name": "move_replicas", "from_ms": 1100.0, "to_ms": 2000.0 },
                    ],
                    "moves": [
                        { "phases": [{ "name": "leave_joint", "from_ms": 1200.0, "to_ms": 1300.0 }] },
                        { "phases": [{ "name": "catch_up", "from_ms": 1400.0, "to_ms": 1500.0 }] },
                    ],
                },
            ],
            "checks": [{ "verdict": "pass" }, { "verdict": "fail" }, { "verdict": "not-exercised" }, { "verdict": "pass" }],
        })
    }

    #[test]
    fn reports_the_interrupted_operation_and_phase() {
        let mut document = document();
        let outcome = |document: &Value| Outcome::new("it", 7, Exit::Violation, &document.to_string(), &[]).unwrap();
        let one = outcome(&document);
        assert_eq!((&*one.ended, &*one.hit_in), ("aborted", "catch_up"));
        assert_eq!((one.passed, one.violated, one.exit()), (2, 1, Exit::Violation));
        // Between two moves, the operation's own phase applies.
        document["faults"][2]["effective_ms"] = json!(1350.0);
        assert_eq!(outcome(&document).hit_in, "move_replicas");
        document["faults"][2]["effective_ms"] = json!(2100.0);
        assert_eq!(outcome(&document).hit_in, "-", "the operation had already ended");
        document["faults"].as_array_mut().expect("a list").pop();
        let missed = outcome(&document);
        assert_eq!((&*missed.ended, &*missed.hit_in), ("aborted", "-"));
    }

    #[test]
    fn only_verdicts_on_the_system_are_conclusive() {
        let conclusive = |exit| Outcome::new("it", 7, exit, "", &[]).unwrap().is_conclusive();
        assert!(conclusive(Exit::Pass) && conclusive(Exit::Violation));
        assert!(!conclusive(Exit::Inconclusive) && !conclusive(Exit::Internal));
    }
}
