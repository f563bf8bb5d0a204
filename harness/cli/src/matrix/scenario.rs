//! Generates the scenario file for a cell.

use super::cells::Cell;

/// Duration of the interrupting fault: longer than an election, but short enough for a cell of a few seconds.
const HEAL_AFTER: &str = "1s";

/// Returns the scenario of a cell as YAML. The scenario fails if the operation is left half done.
pub(super) fn yaml(cell: &Cell, seed: u64) -> String {
    let Cell {
        operation,
        phase,
        interrupt,
    } = cell;
    let mut steps = String::new();
    let mut at = "at: 300ms";
    for setup_step in operation.setup_steps {
        steps.push_str(&format!("  - {at}\n    {setup_step}\n"));
        at = "when: { event: steady, timeout: 30s }";
    }
    let (kind, params) = operation.step;
    let separator = if params.is_empty() { "" } else { ", " };
    steps.push_str(&format!(
        "  - {at}\n    {}: {{ {}{separator}interrupt: {{ at: {phase}, with: {{ {} }}, heal_after: {HEAL_AFTER} }}, expect_outcome: completed_or_aborted, timeout: 30s }}\n",
        kind,
        params,
        interrupt.yaml(),
    ));
    format!(
        "version: 2
name: {}
description: Matrix cell for {} in {phase}, interrupted by {}. The operation must complete or abort, and all checks must pass.
seed: {seed}
system: {{ kind: messaging, {} }}
load:
  - send: {{ users: 20, devices: 1, size: 256B }}
    rate: 40/s
    retry: {{ attempts: 8, base: 20ms, cap: 1s }}
    timeout: 2s
    probe: 20/s
steady_state: {{ for: 2s, timeout: 20s, require: [\"send.success >= 99%\"] }}
steps:
{steps}settle: {{ stable_for: 1s, timeout: 20s }}
drain_timeout: 10s
expect: {{ checks: all }}
# Only the outcome is checked, not the timing, so generator lag is tolerated.
validity: {{ lag_p99: 100ms }}
",
        cell.name(),
        kind,
        interrupt.name(),
        operation.system,
    )
}

#[cfg(test)]
mod tests {
    use firedrill::plan;

    use super::*;
    use crate::matrix::cells::cells;

    #[test]
    fn every_cell_parses_and_plans() {
        for cell in cells() {
            let name = cell.name();
            let text = yaml(&cell, 7);
            let loaded = firedrill::scenario::read(&format!("{name}.yaml"), &text)
                .unwrap_or_else(|error| panic!("{}\n{text}", error.render(false)));
            assert_eq!(loaded.scenario.name.as_str(), name);
            let plan = plan::plan(&loaded, None, "process").unwrap_or_else(|error| panic!("{name}: {error}"));
            assert_eq!(plan.seed, 7);
            let last = plan.steps.last().expect("it has a step");
            assert_eq!(last.fault.kind(), cell.operation.step.0);
            assert!(last.fault.has_interrupt(), "{name}");
            // An operation that is left half done must not pass.
            let step = &serde_json::to_value(&last.fault).unwrap()[cell.operation.step.0];
            assert_eq!(step["expect_outcome"], "completed_or_aborted", "{name}");
            assert!(
                step["on_failure"].is_null() || step["on_failure"] == "rollback",
                "{name}"
            );
        }
    }
}
