//! The table of results for each node of an external system.

use std::fmt::{self, Write as _};

use firedrill_analysis::{verdict::RunAnalysis, window::NodeResult, window::NodeState};

/// Returns the cells of each row: node, attempts, errors and final state.
pub(crate) fn rows(analysis: &RunAnalysis) -> Vec<[String; 4]> {
    let history = &analysis.history;
    let row = |it: &NodeResult| {
        let name = match history.systems.len() {
            1 => it.node.clone(),
            _ => format!("{}/{}", it.system, it.node),
        };
        [
            name,
            it.attempts.sent.to_string(),
            it.attempts.errors.to_string(),
            state(it, history.plan().expect.is_standby(&it.system, &it.node)),
        ]
    };
    analysis.nodes.iter().map(row).collect()
}

fn state(result: &NodeResult, is_standby: bool) -> String {
    let (sent, errors) = (result.at_end.sent, result.at_end.errors);
    let error = result.last_error.as_deref().unwrap_or_default();
    if let (NodeState::Serving, Some(fault)) = (result.state, &result.still_down_at) {
        return format!("serving, but was still down when {fault} began");
    }
    match result.state {
        NodeState::Serving => "serving".to_owned(),
        NodeState::Broken if is_standby => format!("not serving, as a declared standby may ({error})"),
        NodeState::Broken => format!("BROKEN: failed {errors} of its last {sent} attempts and health checks ({error})"),
        NodeState::Degraded => "DEGRADED: it refuses or mishandles some traffic".to_owned(),
        NodeState::Replaced if errors == 0 => "replaced by another node".to_owned(),
        NodeState::Replaced => format!("replaced by another node ({error})"),
        NodeState::NotServing if errors == 0 => "takes no load".to_owned(),
        NodeState::NotServing => format!("not serving, as in the steady state ({error})"),
        NodeState::Unverified => "too few requests after the last heal".to_owned(),
        NodeState::Removed => "removed".to_owned(),
        NodeState::NotChecked => "not checked".to_owned(),
    }
}

/// Writes the table for the terminal, unless there is only one node.
pub(crate) fn write(out: &mut String, analysis: &RunAnalysis) -> fmt::Result {
    let mut rows = rows(analysis);
    if rows.len() < 2 {
        return Ok(());
    }
    rows.insert(0, ["node", "attempts", "errors", "at the end"].map(str::to_owned));
    let width = rows.iter().map(|row| row[0].len()).max().unwrap_or_default();
    writeln!(out)?;
    for [node, attempts, errors, state] in rows {
        writeln!(out, "  {node:width$}  {attempts:>8}  {errors:>6}  {state}")?;
    }
    Ok(())
}
