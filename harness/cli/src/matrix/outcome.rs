//! The result of a cell, extracted from its run.json.

use std::ops::RangeInclusive;

use firedrill_analysis::{checks::Verdict, metrics::admin::OperationMetrics, verdict::RunResult};
use firedrill_core::base::Exit;
use firedrill_fault::interrupt_id;
use serde::Serialize;

/// The result of a cell.
#[derive(Clone, Debug, PartialEq, Serialize)]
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
    /// Total time of all attempts, on the runs' own clocks.
    pub(super) seconds: f64,
    /// Number of attempts.
    pub(super) tries: u32,
    /// Reasons why the cell did not pass.
    pub(super) reasons: Vec<String>,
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
            "" => RunResult::default(),
            text => serde_json::from_str(text)?,
        };
        let count_checks = |verdict| run.findings.iter().filter(|it| it.verdict == verdict).count() as u64;
        let interrupt_of =
            |operation: &OperationMetrics| run.faults.iter().find(|it| it.id == interrupt_id(&operation.id));
        // Without an interrupt, use the operation that started last.
        let interrupted = run.operations.iter().max_by_key(|it| interrupt_of(it).is_some());
        let hit_in = || phase_at(interrupted?, interrupt_of(interrupted?)?.effective_ms?);
        Ok(Self {
            cell: cell.to_owned(),
            seed,
            exit_code: exit.code(),
            ended: interrupted.map_or(NONE, |it| it.outcome.as_str()).to_owned(),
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

    /// Returns whether the run reached a verdict on the system.
    pub(super) fn is_conclusive(&self) -> bool {
        matches!(self.exit(), Exit::Pass | Exit::Budget | Exit::Violation)
    }
}

const NONE: &str = "-";

/// Returns the phase at time `at` of a move that was active then, or else of the operation itself.
fn phase_at(operation: &OperationMetrics, at: f64) -> Option<&str> {
    let mut moves = operation.moves.iter();
    moves
        .find_map(|one| in_phase(one.phases.iter().map(|it| (&*it.name, it.from_ms..=it.to_ms)), at))
        .or_else(|| in_phase(operation.phases.iter().map(|it| (&*it.name, it.from_ms..=it.to_ms)), at))
}

/// Returns the name of the phase at time `at`, or `None` outside all `phases`. The end is inclusive, because the interrupt
/// may have caused it.
fn in_phase<'a>(phases: impl Iterator<Item = (&'a str, RangeInclusive<f64>)>, at: f64) -> Option<&'a str> {
    let (name, last) = phases.filter(|(_, times)| *times.start() <= at).last()?;
    last.contains(&at).then_some(name)
}

#[cfg(test)]
mod tests {
    use firedrill_analysis::{
        checks::Finding,
        metrics::admin::{MoveMetrics, MovePhaseMetrics, PhaseMetrics},
        verdict::result::FaultSummary,
    };

    use super::*;

    fn interrupted_drain() -> RunResult {
        let fault = |(id, at): (&str, f64)| FaultSummary {
            id: id.to_owned(),
            effective_ms: Some(at),
            ..Default::default()
        };
        let operation = |id: &str, outcome| OperationMetrics {
            id: id.to_owned(),
            outcome,
            ..Default::default()
        };
        let phase = |name: &str, from_ms, to_ms| PhaseMetrics {
            name: name.to_owned(),
            from_ms,
            to_ms,
            ..Default::default()
        };
        let move_in = |name: &str, from_ms, to_ms| MoveMetrics {
            phases: vec![MovePhaseMetrics {
                name: name.to_owned(),
                from_ms,
                to_ms,
                bound_ms: 0.0,
            }],
            ..Default::default()
        };
        let drain = OperationMetrics {
            phases: vec![
                phase("hand_over", 1000.0, 1100.0),
                phase("move_replicas", 1100.0, 2000.0),
            ],
            moves: vec![
                move_in("leave_joint", 1200.0, 1300.0),
                move_in("catch_up", 1400.0, 1500.0),
            ],
            ..operation("2-drain", firedrill_core::history::MigrationEnd::Aborted)
        };
        let faults = [("1-migrate", 100.0), ("2-drain", 1000.0), ("2-drain-interrupt", 1450.0)];
        let verdicts = [Verdict::Pass, Verdict::Fail, Verdict::NotExercised, Verdict::Pass];
        RunResult {
            faults: faults.map(fault).into(),
            operations: vec![
                operation("1-migrate", firedrill_core::history::MigrationEnd::Completed),
                drain,
            ],
            findings: verdicts
                .map(|verdict| Finding {
                    verdict,
                    ..Default::default()
                })
                .into(),
            ..RunResult::default()
        }
    }

    #[test]
    fn reports_the_interrupted_operation_and_phase() {
        let mut run = interrupted_drain();
        let outcome = |run: &RunResult| Outcome::new("it", 7, Exit::Violation, &run.to_json().unwrap(), &[]).unwrap();
        let one = outcome(&run);
        assert_eq!((&*one.ended, &*one.hit_in), ("aborted", "catch_up"));
        assert_eq!((one.passed, one.violated, one.exit()), (2, 1, Exit::Violation));
        // Between two moves, the operation's own phase applies.
        run.faults[2].effective_ms = Some(1350.0);
        assert_eq!(outcome(&run).hit_in, "move_replicas");
        run.faults[2].effective_ms = Some(2100.0);
        assert_eq!(outcome(&run).hit_in, "-", "the operation had already ended");
        run.faults.pop();
        let missed = outcome(&run);
        assert_eq!((&*missed.ended, &*missed.hit_in), ("aborted", "-"));
    }

    #[test]
    fn only_verdicts_on_the_system_are_conclusive() {
        let conclusive = |exit| Outcome::new("it", 7, exit, "", &[]).unwrap().is_conclusive();
        assert!(conclusive(Exit::Pass) && conclusive(Exit::Violation));
        assert!(!conclusive(Exit::Inconclusive) && !conclusive(Exit::Internal));
    }
}
