//! Validates that the class, selectors and metric of an expression together select something that is measured.

use std::collections::BTreeSet;

use firedrill_analysis::metrics::recovery::RUN;
use firedrill_core::base::{
    Expr, did_you_mean,
    expr::{EVERY_FAULT, OPERATION, Scope},
};
use firedrill_fault::{FaultGroup, interrupt_id};

use super::loads::classes;
use crate::scenario::{ClientKind, Scenario, Step, SystemEntry};

type Systems<'a> = Vec<(&'a str, &'a SystemEntry)>;

/// Narrows the scenario's systems by each part of `expr`. The error names the part that leaves none, and a remedy.
pub(super) fn check_selection(scenario: &Scenario, expr: &Expr) -> Result<(), String> {
    let mut systems = scenario.systems();
    if systems.is_empty() {
        return Ok(());
    }
    let several = systems.len() > 1;
    // Names the systems that are left, where there is a choice.
    let place = |systems: &Systems<'_>| match several {
        true => format!(
            " in system {}",
            Vec::from_iter(systems.iter().map(|it| it.0)).join(" or ")
        ),
        false => String::new(),
    };
    if let Some(wanted) = expr.system() {
        narrow(&mut systems, wanted, |name, _| vec![name.to_owned()])
            .map_err(|known| format!("there is no system `{wanted}`; {}", suggest(wanted, &known)))?;
    }
    if expr.class != OPERATION && !scenario.load.is_empty() {
        let (class, place) = (&expr.class, place(&systems));
        let of_system = |name: &str, system: &_| classes(scenario, name, system).into_iter().map(Into::into).collect();
        narrow(&mut systems, class, of_system).map_err(|known| match Vec::from_iter(known).join(", ") {
            known if known.is_empty() => format!("no load generates `{class}` operations{place}; add one"),
            known => format!("no load generates `{class}` operations{place}; the available classes are {known}"),
        })?;
    }
    // An expression has at most one of these.
    for (key, wanted) in expr
        .select
        .iter()
        .filter(|(key, _)| matches!(key.as_str(), "zone" | "cohort"))
    {
        let place = place(&systems);
        narrow(&mut systems, wanted, |_, system| client_groups(system, key)).map_err(|known| {
            match known.is_empty() {
                true => format!("there is no {key} `{wanted}`{place}: the clients have no {key}s; remove the selector"),
                false => format!("there is no {key} `{wanted}`{place}; {}", suggest(wanted, &known)),
            }
        })?;
    }
    if !matches!(expr.fault(), RUN | EVERY_FAULT) {
        let (id, step) = (expr.fault(), step_of(scenario, expr)?);
        // Service levels and recovery may be measured on one system during a fault on another.
        if let Some(target) = scenario
            .system_of_step(step)
            .filter(|_| expr.metric.scope == Scope::Operation)
        {
            let (metric, place) = (expr.metric.name, place(&systems));
            narrow(&mut systems, target, |name, _| vec![name.to_owned()]).map_err(|_| {
                format!(
                    "fault `{id}` is on system {target}, so it has no `{metric}`{place}; remove one of the selectors"
                )
            })?;
        }
    }
    match systems.iter().any(|(_, system)| reports(system, expr.metric.name)) {
        true => Ok(()),
        false => Err(format!(
            "`{}` is never measured here: the system does not report it; use `time_to_first_success`, \
             `time_to_recover` or `worst_gap`, which are measured by clients",
            expr.metric.name
        )),
    }
}

/// Keeps the systems whose `values` include `wanted`. If there is none, returns all their values.
fn narrow(
    systems: &mut Systems<'_>,
    wanted: &str,
    values: impl Fn(&str, &SystemEntry) -> Vec<String>,
) -> Result<(), BTreeSet<String>> {
    let known: BTreeSet<String> = systems.iter().flat_map(|(name, system)| values(name, system)).collect();
    systems.retain(|(name, system)| values(name, system).iter().any(|it| it == wanted));
    if systems.is_empty() { Err(known) } else { Ok(()) }
}

fn suggest(wanted: &str, known: &BTreeSet<String>) -> String {
    did_you_mean(wanted, known.iter().map(String::as_str))
}

/// Returns the zones or cohorts of a system's clients. The zones of the built-in kinds hold only nodes.
fn client_groups(system: &SystemEntry, key: &str) -> Vec<String> {
    match (system.registered_settings(), key) {
        (None, _) => Vec::new(),
        (Some(_), "zone") => system.zones.iter().flatten().map(ToString::to_string).collect(),
        (Some(settings), _) => settings.cohorts(),
    }
}

/// Returns the step of the fault, interrupt or burst that `expr` selects.
fn step_of<'a>(scenario: &'a Scenario, expr: &Expr) -> Result<&'a Step, String> {
    let wanted = expr.fault();
    let mut known = BTreeSet::from([RUN, EVERY_FAULT].map(str::to_owned));
    for (id, step, _) in scenario.faults() {
        let interrupt = step.fault.has_interrupt().then(|| interrupt_id(&id));
        let burst = wanted.strip_prefix(id.as_str()).and_then(|rest| rest.strip_prefix('.'));
        let burst = burst.filter(|it| !it.starts_with('0')).and_then(|it| it.parse().ok());
        let is_burst = burst.is_some_and(|it| (1..=step.fault.bursts()).contains(&it));
        if id != wanted && interrupt.as_deref() != Some(wanted) && !is_burst {
            known.extend(interrupt.into_iter().chain([id]));
        } else if expr.metric.scope == Scope::Operation && !(id == wanted && starts_operation(step)) {
            return Err(format!(
                "fault `{wanted}` is not an admin operation; select one, or use a metric of `expect.recovery`"
            ));
        } else {
            return Ok(step);
        }
    }
    Err(format!("there is no fault `{wanted}`; {}", suggest(wanted, &known)))
}

pub(super) fn starts_operation(step: &Step) -> bool {
    matches!(step.fault.info().group, FaultGroup::Migration | FaultGroup::Deploy)
}

/// Returns whether `metric` is measured by clients, or `system` reports what it is computed from.
pub(super) fn reports(system: &SystemEntry, metric: &str) -> bool {
    if !matches!(
        metric,
        "detect" | "failover" | "replica_catch_up" | "sessions_back" | "all_clear"
    ) {
        return true;
    }
    match (system.registered_settings(), metric) {
        (Some(settings), _) => settings.reports(metric),
        (None, "all_clear") => false,
        (None, "sessions_back") => system.has_driver(),
        (None, _) if system.has_driver() => true,
        (None, _) => system.client().is_some_and(ClientKind::reports_leader),
    }
}
