//! `firedrill explain`: describes a scenario or a name used in scenario files.

use std::fmt::Write as _;

use firedrill::{
    plan,
    scenario::{self, LoadedScenario},
};
use firedrill_analysis::checks as check;
use firedrill_backend as backend;
use firedrill_core::{
    base::{
        Class, Exit, did_you_mean,
        expr::{METRICS, Scope, Unit},
    },
    target,
};
use firedrill_fault as fault;

use crate::{
    error::{Ended, OrExit as _, fail},
    injected_bugs,
    list::{self, Category},
    output::out,
    scenarios,
};

const EXAMPLES: &str = "\
Examples:
  firedrill explain partition            a fault: its effect, its syntax and how it is verified
  firedrill explain whatsapp-2014-vlan   a scenario: its background, scope and plan
  firedrill explain time_to_recover      a metric for use in budgets
  firedrill explain exit-codes           all exit codes; `firedrill explain 5` shows one";

/// Arguments of `explain`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    /// A scenario, fault, target, check, metric, operation class, injected bug, system, backend or exit code
    name: String,
}

pub(crate) fn main(args: &Args) -> Ended {
    // Scenarios are tried last, so that a file cannot shadow a built-in name.
    if let Some(text) = explain(&args.name) {
        out(&text);
    } else if let Some(path) = scenarios::find(&args.name) {
        let loaded = scenarios::load(&path).map_err(|error| error.render(crate::output::colour()));
        out(&scenario_text(&loaded.or_exit(Exit::Invalid)?));
    } else {
        let hint = did_you_mean(&args.name, names().iter().map(String::as_str));
        return fail(Exit::Usage, format!("unknown name `{}`; {hint}", args.name));
    }
    Ok(Exit::Pass)
}

/// Returns all names that can be explained, except scenarios.
pub(crate) fn names() -> Vec<String> {
    let lists = [
        Category::Faults,
        Category::Targets,
        Category::Systems,
        Category::Backends,
        Category::Checks,
    ];
    let listed = lists.into_iter().flat_map(list::rows).map(|[name, ..]| name);
    let metrics = METRICS.iter().map(|metric| metric.name.to_owned());
    let classes = Class::all().iter().map(|class| class.name().to_owned());
    let injected_bugs = injected_bugs().into_iter().map(|(name, _)| name.to_owned());
    let codes = Exit::ALL.iter().map(|exit| exit.code().to_string());
    listed
        .chain(metrics)
        .chain(classes)
        .chain(injected_bugs)
        .chain(codes)
        .chain(["exit-codes".to_owned()])
        .collect()
}

/// Describes the built-in `name`. If it has several meanings, all are described.
pub(crate) fn explain(name: &str) -> Option<String> {
    let meanings: Vec<String> = [
        fault_text(name),
        target_text(name),
        system_text(name),
        backend_text(name),
        check_text(name),
        metric_text(name),
        class_text(name),
        injected_bug_text(name),
        exit_text(name),
    ]
    .into_iter()
    .flatten()
    .collect();
    (!meanings.is_empty()).then(|| meanings.join("\n"))
}

fn fault_text(name: &str) -> Option<String> {
    let fault_kind = fault::find(name)?;
    let needs: Vec<&str> = fault_kind.needs.iter().map(|capability| capability.name()).collect();
    let needs = if needs.is_empty() {
        "only its target and plane".to_owned()
    } else {
        needs.join(", ")
    };
    let ends = if fault_kind.heals {
        "lasts until it is healed, by `heal_after` or after the last step"
    } else {
        "needs no heal"
    };
    Some(format!(
        "{} is a fault ({})\n  {}\n  syntax    {}\n  evidence  {}\n  needs     {needs}\n  {ends}\n",
        fault_kind.name,
        fault_kind.group.name(),
        fault_kind.summary,
        fault_kind.example,
        fault_kind.evidence,
    ))
}

fn target_text(name: &str) -> Option<String> {
    let target = target::ALL.iter().find(|target| target.name == name)?;
    let resolution = if target.needs_observation {
        "\n  resolved by querying the system when the fault is injected"
    } else {
        ""
    };
    Some(format!(
        "{} is a target\n  {}\n  syntax    {}{resolution}\n",
        target.name, target.summary, target.example
    ))
}

fn system_text(name: &str) -> Option<String> {
    let kind: scenario::SystemKind = name.parse().ok()?;
    let about = kind.description();
    let fields = kind.keys();
    Some(format!(
        "{name} is a kind of system\n  {about}\n  specific fields  {}\n",
        fields.join(", ")
    ))
}

fn backend_text(name: &str) -> Option<String> {
    let backend = backend::find(name)?;
    let capabilities = Vec::from_iter(backend.capabilities.iter().map(|it| it.name()));
    Some(format!(
        "{} is a backend\n  {}\n  capabilities  {}\n",
        backend.name,
        backend.description,
        capabilities.join(", ")
    ))
}

fn check_text(name: &str) -> Option<String> {
    let checker = check::checker_named(name)?;
    Some(format!(
        "{name} is a check\n  {}\n  syntax    expect: {{ checks: [{name}] }}, or `all`\n",
        checker.description()
    ))
}

fn metric_text(name: &str) -> Option<String> {
    let metric = METRICS.iter().find(|metric| metric.name == name)?;
    let example = match metric.unit {
        _ if metric.scope == Scope::Operation && metric.unit == Unit::Count => format!("operation.{name} < 1"),
        _ if metric.scope == Scope::Operation => format!("operation.{name} < 2s"),
        Unit::Ratio => format!("send.{name} >= 99.9%"),
        Unit::Millis => format!("send.{name} < 2s"),
        Unit::Count => format!("send.{name} <= 3"),
    };
    let sections = match metric.scope {
        Scope::Service => "steady_state.require (success, p99) and expect.slo",
        Scope::Recovery => "expect.recovery",
        Scope::Operation => "expect.operations",
    };
    Some(format!(
        "{name} is a metric\n  {}\n  syntax    \"{example}\"\n  used in   {sections}\n",
        metric.description
    ))
}

fn class_text(name: &str) -> Option<String> {
    let about = Class::named(name)?.info().description;
    Some(format!("{name} is a class of operations\n  {about}\n"))
}

fn injected_bug_text(name: &str) -> Option<String> {
    let (name, about) = injected_bugs().into_iter().find(|(known, _)| *known == name)?;
    Some(format!(
        "{name} is an injected bug: a deliberate defect in the service, used to test that the checks detect \
         it\n  {about}\n  syntax    system: {{ kind: messaging, inject_bug: {name}, ... }}\n"
    ))
}

fn exit_text(name: &str) -> Option<String> {
    if name == "exit-codes" {
        let lines = Exit::ALL
            .iter()
            .map(|exit| format!("{:>4}  {}\n", exit.code(), exit.description()));
        return Some(
            lines.collect::<String>() + "When several apply, the first of 130, 8, 1, 7, 6, 5, 0 is returned.\n",
        );
    }
    let exit = Exit::from_code(name.parse().ok()?)?;
    Some(format!("{} is an exit code\n  {}\n", exit.code(), exit.description()))
}

/// Describes a scenario: its background, scope, profiles and plan.
pub(crate) fn scenario_text(loaded: &LoadedScenario) -> String {
    let scenario = &loaded.scenario;
    let mut text = format!(
        "{} is a scenario ({})\n{}\n",
        scenario.name,
        loaded.path,
        scenario.description.trim()
    );
    // Writing to a String never fails.
    if let Some(background) = &scenario.background {
        let _ = write!(text, "\n{}\n", background.trim());
    }
    if let Some(scope) = &scenario.scope {
        let _ = write!(text, "\nCovered\n{}", bullets(&scope.covered));
        if !scope.not_covered.is_empty() {
            let _ = write!(text, "Not covered\n{}", bullets(&scope.not_covered));
        }
    }
    for (name, profile) in &scenario.profiles {
        let _ = write!(text, "\nWith --profile {name}\n  {}\n", profile.description.trim());
    }
    match plan::plan(loaded, None, backend::DEFAULT) {
        Ok(plan) => format!("{text}\n{}", plan::table(&plan)),
        Err(error) => format!("{text}\nCannot run here: {error}\n"),
    }
}

fn bullets(lines: &[String]) -> String {
    lines.iter().map(|line| format!("  - {line}\n")).collect()
}
