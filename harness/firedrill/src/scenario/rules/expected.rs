//! Validates the steady state, thresholds and selected checks.

use firedrill_check as check;
use firedrill_core::base::{
    Exit, Expr, HumanDuration, did_you_mean,
    expr::{EVERY_FAULT, OPERATION, SELECTORS, Scope},
};
use firedrill_fault::FaultGroup;

use super::{findings::Findings, loads::classes};
use crate::scenario::{
    client_kind::ClientKind,
    model::{CheckSelection, Scenario},
    step::Step,
    system::SystemEntry,
    system_kind::SystemKind,
};

pub(super) fn steady(scenario: &Scenario, findings: &mut Findings<'_>) {
    let steady = &scenario.steady_state;
    check_hold("steady_state", "for", steady.lasts, steady.timeout, findings);
    for (i, expr) in steady.require.iter().enumerate() {
        let path = format!("steady_state.require[{i}]");
        expression(scenario, expr, Scope::Service, &path, findings);
        // Only these metrics are available during the run, and only across all clients of a system.
        if !matches!(expr.metric.name, "success" | "p50" | "p99") {
            findings.add(
                &path,
                format!(
                    "`{}` is only available after the run; use success, p50 or p99 here",
                    expr.metric.name
                ),
            );
        }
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
        expression(
            scenario,
            expr,
            Scope::Recovery,
            &format!("expect.recovery[{i}]"),
            findings,
        );
    }
    for (i, expr) in scenario.expect.slo.iter().enumerate() {
        expression(scenario, expr, Scope::Service, &format!("expect.slo[{i}]"), findings);
    }
    for (i, expr) in scenario.expect.operations.iter().enumerate() {
        let path = format!("expect.operations[{i}]");
        expression(scenario, expr, Scope::Operation, &path, findings);
        let starts_operation =
            |step: &Step| matches!(step.fault.info().group, FaultGroup::Migration | FaultGroup::Deploy);
        findings.check(is_cluster || scenario.steps.iter().any(starts_operation), &path, || {
            "no step starts an admin operation, such as `move_replica` or `rolling_restart`; add one, or remove the \
             threshold"
                .to_owned()
        });
        if let Some(key) = ["zone", "cohort"]
            .into_iter()
            .find(|key| expr.select.contains_key(*key))
        {
            findings.add(
                &path,
                format!("the `{key}` selector does not apply to operation metrics, which cover all clients; remove it"),
            );
        }
    }
    if let CheckSelection::Listed(names) = &scenario.expect.checks {
        findings.check(!names.is_empty(), "expect.checks", || {
            "no check is listed; use `all`, or list the checks to evaluate".to_owned()
        });
    }
    let listed = match &scenario.expect.checks {
        CheckSelection::All => &[][..],
        CheckSelection::Listed(names) => names,
    };
    for (key, names) in [("checks", listed), ("violates", &scenario.expect.violates)] {
        for (i, name) in names
            .iter()
            .enumerate()
            .filter(|(_, name)| check::checker_named(name).is_none())
        {
            let known = check::all().iter().map(|checker| checker.name());
            findings.add(
                &format!("expect.{key}[{i}]"),
                format!("there is no check `{name}`; {}", did_you_mean(name, known)),
            );
        }
    }
    if let Some(code) = scenario.expect.exit {
        findings.check(Exit::from_code(code).is_some(), "expect.exit", || {
            format!("`{code}` is not an exit code; see `firedrill explain exit-codes`")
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
    let classes = classes(scenario);
    if !classes.is_empty() && expr.class != OPERATION && !classes.contains(expr.class.as_str()) {
        let known: Vec<&str> = classes.into_iter().collect();
        findings.add(
            path,
            format!(
                "no load generates `{}` operations; the available classes are {}",
                expr.class,
                known.join(", ")
            ),
        );
    }
    let is_delivery_metric = matches!(expr.metric.name, "drained" | "time_to_full_recovery");
    findings.check(!is_delivery_metric || expr.class == "deliver", path, || {
        let name = expr.metric.name;
        format!(
            "`{}.{name}` is never measured; only deliveries have a backlog, so use `deliver.{name}`",
            expr.class
        )
    });
    let systems = scenario.systems();
    reported_by_systems(&systems, expr, path, findings);
    for key in SELECTORS {
        let Some(value) = expr.select.get(*key) else { continue };
        let known: Vec<String> = match *key {
            "system" => systems.iter().map(|(name, _)| (*name).to_owned()).collect(),
            "zone" => systems
                .iter()
                .flat_map(|(_, system)| system.zones.iter().flatten().map(ToString::to_string))
                .collect(),
            "cohort" => systems
                .iter()
                .filter_map(|(_, system)| system.registered_settings())
                .flat_map(|settings| settings.cohorts())
                .collect(),
            "fault" => ["run", EVERY_FAULT]
                .map(str::to_owned)
                .into_iter()
                .chain(scenario.fault_ids())
                .chain(scenario.interrupt_ids())
                .collect(),
            _ => continue,
        };
        // A flap burst is selected as `<flap id>.<burst number>`.
        let known_or_burst = known.iter().any(|name| {
            name == value
                || (*key == "fault"
                    && value
                        .rsplit_once('.')
                        .is_some_and(|(flap, burst)| flap == name && burst.parse::<u32>().is_ok()))
        });
        if !known_or_burst {
            findings.add(
                path,
                format!(
                    "there is no {key} `{value}`; {}",
                    did_you_mean(value, known.iter().map(String::as_str))
                ),
            );
        }
    }
}

/// Validates that a metric based on system-reported status has a system that reports it.
fn reported_by_systems(systems: &[(&str, &SystemEntry)], expr: &Expr, path: &str, findings: &mut Findings<'_>) {
    let metric = expr.metric.name;
    if !matches!(
        metric,
        "detect" | "failover" | "replica_catch_up" | "sessions_back" | "all_clear"
    ) {
        return;
    }
    let reports = |entry: &SystemEntry| match (entry.registered_settings(), metric) {
        (Some(settings), _) => settings.reports(metric),
        (None, "all_clear") => false,
        (None, "sessions_back") => entry.kind == SystemKind::Scripted,
        (None, _) if entry.driver.is_some() => true,
        (None, _) => entry.kind == SystemKind::Scripted || entry.client.is_some_and(ClientKind::reports_leader),
    };
    let mut selected = systems
        .iter()
        .filter(|(name, _)| expr.system().is_none_or(|wanted| wanted == *name))
        .peekable();
    findings.check(
        selected.peek().is_none() || selected.any(|(_, entry)| reports(entry)),
        path,
        || {
            format!(
                "`{}` is never measured here: the system does not report it; use `time_to_first_success`, `time_to_recover` or \
             `worst_gap`, which are measured by clients",
                expr.metric.name
            )
        },
    );
}
