//! Validates the steady state, thresholds and selected checks.

use firedrill_analysis::checks as check;
use firedrill_core::base::{
    Class, Exit, Expr, HumanDuration,
    expr::{Metric, Op, Scope},
};

use super::selectors::{check_selection, starts_operation};
use crate::scenario::{CheckSelection, Findings, Scenario};

pub(super) fn steady(scenario: &Scenario, findings: &mut Findings<'_>) {
    let steady = &scenario.steady_state;
    check_hold("steady_state", "for", steady.lasts, steady.timeout, findings);
    for (i, expr) in steady.require.iter().enumerate() {
        let path = format!("steady_state.require[{i}]");
        expression(scenario, expr, Scope::Service, &path, findings);
        // The conditions become the baseline, which has a lowest success ratio and a highest p99 for all clients.
        let is_at_most = matches!(expr.op, Op::Less | Op::LessOrEqual);
        let is_limit = matches!(
            (expr.metric.id, is_at_most),
            (Metric::Success, false) | (Metric::P99, true)
        );
        findings.check(is_limit, &path, || {
            format!(
                "`{}` cannot define a baseline; use `success >=` or `p99 <` here, or move it to `expect.slo`",
                expr.text
            )
        });
        if let Some(key) = expr.select.keys().find(|key| *key != "system") {
            findings.add(
                &path,
                format!("the `{key}` selector is not available during the run; remove it"),
            );
        }
    }
    let settle = &scenario.settle;
    check_hold("settle", "stable_for", settle.stable_for, settle.timeout, findings);
}

/// Checks the time for which the conditions of `section` must hold.
fn check_hold(section: &str, key: &str, hold: HumanDuration, timeout: HumanDuration, findings: &mut Findings<'_>) {
    let valid = !hold.get().is_zero() && hold <= timeout;
    findings.check(valid, &format!("{section}.{key}"), || {
        format!("`{key}: {hold}` is out of range; use more than 0s and at most `timeout`, which is {timeout}")
    });
}

/// `is_cluster` says that the faults are not known in advance.
pub(super) fn expectations(scenario: &Scenario, is_cluster: bool, findings: &mut Findings<'_>) {
    for (i, expr) in scenario.expect.recovery.iter().enumerate() {
        let path = format!("expect.recovery[{i}]");
        expression(scenario, expr, Scope::Recovery, &path, findings);
    }
    for (i, expr) in scenario.expect.slo.iter().enumerate() {
        expression(scenario, expr, Scope::Service, &format!("expect.slo[{i}]"), findings);
    }
    for (i, expr) in scenario.expect.operations.iter().enumerate() {
        let path = format!("expect.operations[{i}]");
        expression(scenario, expr, Scope::Operation, &path, findings);
        findings.check(is_cluster || scenario.steps.iter().any(starts_operation), &path, || {
            "no step starts an admin operation, such as `move_replica` or `rolling_restart`; add one, or remove the \
             threshold"
                .to_owned()
        });
    }
    if let CheckSelection::Listed(names) = &scenario.expect.checks {
        findings.check(!names.is_empty(), "expect.checks", || {
            "no check is listed; use `all`, or list the checks to evaluate".to_owned()
        });
    }
    let listed = scenario.expect.checks.listed();
    for (key, names) in [("checks", listed), ("violates", &scenario.expect.violates)] {
        let known = Vec::from_iter(check::all().iter().map(|checker| checker.name()));
        for (i, name) in names.iter().enumerate() {
            findings.check_known(&format!("expect.{key}[{i}]"), "check", name, &known);
        }
    }
    standby_nodes(scenario, findings);
    if let Some(code) = scenario.expect.exit {
        findings.check(Exit::from_code(code).is_some(), "expect.exit", || {
            format!("`{code}` is not an exit code; see `firedrill explain exit-codes`")
        });
    }
}

fn standby_nodes(scenario: &Scenario, findings: &mut Findings<'_>) {
    let (mut names, mut full_names) = (Vec::new(), Vec::new());
    for (system, entry) in scenario.systems() {
        for node in entry.topology().nodes {
            full_names.push(format!("{system}/{}", node.name));
            names.push(node.name);
        }
    }
    for (i, node) in scenario.expect.standby_nodes.iter().enumerate() {
        let path = format!("expect.standby_nodes[{i}]");
        findings.check_known(
            &path,
            "node",
            node,
            if node.contains('/') { &full_names } else { &names },
        );
        let meant = Vec::from_iter(
            names
                .iter()
                .zip(&full_names)
                .filter(|it| it.0 == node)
                .map(|it| it.1.as_str()),
        );
        findings.check(meant.len() <= 1, &path, || {
            format!(
                "several systems have a node `{node}`; write one of: {}",
                meant.join(", ")
            )
        });
    }
}

fn expression(scenario: &Scenario, expr: &Expr, scope: Scope, path: &str, findings: &mut Findings<'_>) {
    if expr.metric.scope != scope {
        let place = match expr.metric.scope {
            Scope::Recovery => "expect.recovery",
            Scope::Service => "steady_state.require or expect.slo",
            Scope::Operation => "expect.operations",
        };
        findings.add(
            path,
            format!("`{}` does not belong here; put it under {place}", expr.metric.name),
        );
    }
    if let Err(problem) = check_selection(scenario, expr) {
        findings.add(path, problem);
    }
    findings.check(
        expr.metric.id != Metric::Lost
            || [Class::Deliver, Class::Put, Class::Send]
                .into_iter()
                .any(|it| expr.is_about(it)),
        path,
        || {
            format!(
                "`{}.lost` is never measured; use `deliver.lost`, `send.lost` or `put.lost`",
                expr.class
            )
        },
    );
    let has_sessions = expr.is_about(Class::Deliver) || expr.is_about(Class::Send);
    findings.check(has_sessions || expr.metric.id != Metric::Disconnects, path, || {
        format!(
            "`{}.disconnects` is never measured; only a `send` load has sessions, so use `send.disconnects`",
            expr.class
        )
    });
    let is_delivery_metric = matches!(expr.metric.id, Metric::Drained | Metric::TimeToFullRecovery);
    findings.check(!is_delivery_metric || expr.is_about(Class::Deliver), path, || {
        let name = expr.metric.name;
        format!(
            "`{}.{name}` is never measured; only deliveries have a backlog, so use `deliver.{name}`",
            expr.class
        )
    });
}
