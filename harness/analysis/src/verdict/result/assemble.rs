//! Completes a [`RunResult`] with everything that follows from the history and from the reasons against a pass.

use std::collections::BTreeSet;

use firedrill_core::{base::Exit, history::HarnessKind};

use super::{
    data_loss::checked_data_loss,
    dependencies, errors,
    exits::own_exits,
    extension,
    faults::{FaultSummary, ms},
    model::{RunResult, SCHEMA},
    outages, pod_restarts,
    stories::stories,
};
use crate::{
    checks::{DataLoss, Finding, Verdict},
    metrics::repeated::repeated,
    verdict::{reason::Reason, validity::driver_failure},
    window::{History, node_results},
};

const SIMULATED: &str = "this run was simulated: its times exclude CPU, disk and TCP costs";

/// Completes `judged`, which has the checks, budgets, metrics and reasons, and as its warnings those about the host.
pub(in crate::verdict) fn assemble(history: &History, judged: RunResult) -> RunResult {
    let (header, plan) = (&history.header, history.plan());
    let exits = exits(&judged.reasons);
    let writes = DataLoss::count(history);
    let data_loss = checked_data_loss(history, &judged.findings, writes).ok();
    let systems = history
        .systems
        .values()
        .filter(|_| data_loss.is_some() && history.systems.len() > 1);
    let sections = Vec::from_iter(extension::sections(history));
    RunResult {
        schema: SCHEMA.to_owned(),
        scenario: plan.scenario.clone(),
        backend: plan.backend.clone(),
        verdict: verdict(&exits),
        exit_code: exits[0].code(),
        data_loss,
        data_loss_by_system: systems.map(|it| (it.name.clone(), DataLoss::of(history, it))).collect(),
        versions: header.versions.clone(),
        description: plan.description.clone(),
        seed: plan.seed,
        started: header.started.clone(),
        run_id: header.run_id.clone(),
        trace_id: format!("{:032x}", history.trace_ids.trace),
        duration_ms: ms(history.ended),
        exit_codes: exits.iter().map(|it| it.code()).collect(),
        blames_host: judged.reasons.iter().any(|it| it.cause.blames_host()),
        warnings: warnings(history, &judged.findings, &judged.warnings),
        faults: history.faults.iter().map(FaultSummary::of).collect(),
        repeated: repeated(history, judged.rows.iter()),
        pod_restarts: pod_restarts::breakdowns(history, &judged.rows),
        dependencies: dependencies::recoveries(history, &judged.rows),
        exits: own_exits(history),
        outages: outages::explained(history, &judged.rows),
        stories: stories(history, &judged.findings),
        section_lines: sections.iter().flat_map(|it| it.lines.clone()).collect(),
        sections: sections.into_iter().map(|it| (it.key.to_owned(), it.json)).collect(),
        // If a driver failed, the errors may be the driver's own.
        nodes: (history.systems.values().filter(|_| driver_failure(history).is_none()))
            .flat_map(|it| node_results(history, it))
            .collect(),
        errors: errors::most_common(history),
        reproduce: reproduce(history),
        writes,
        ..judged
    }
}

/// Returns all exit codes that apply, in order of precedence. There is at least one.
fn exits(reasons: &[Reason]) -> Vec<Exit> {
    let mut exits = Vec::from_iter(reasons.iter().map(|it| it.cause.exit()));
    exits.dedup();
    exits.retain(|it| *it != Exit::Pass);
    exits.extend(exits.is_empty().then_some(Exit::Pass));
    exits
}

fn verdict(exits: &[Exit]) -> Verdict {
    if exits.contains(&Exit::Violation) || exits.contains(&Exit::Budget) {
        Verdict::Fail
    } else if exits == [Exit::Pass] {
        Verdict::Pass
    } else {
        Verdict::Unknown
    }
}

fn warnings(history: &History, findings: &[Finding], about_host: &[String]) -> Vec<String> {
    let events = history.harness.iter().filter(|it| {
        matches!(
            it.kind,
            HarnessKind::ProxyFallback | HarnessKind::NotRepeatable | HarnessKind::Unconfirmed
        )
    });
    let texts: BTreeSet<String> = events.map(|event| event.text.clone()).collect();
    let allowed = findings
        .iter()
        .filter(|it| it.verdict == Verdict::NotExercised && it.violated > 0);
    let allowed = allowed.filter_map(|finding| finding.reason.clone());
    let simulated = history.plan().simulated.then(|| SIMULATED.to_owned());
    let left_out = findings.iter().filter_map(|it| it.warning.clone());
    simulated
        .into_iter()
        .chain(about_host.iter().cloned())
        .chain(texts)
        .chain(allowed)
        .chain(left_out)
        .collect()
}

/// Returns the command that reproduces the run.
fn reproduce(history: &History) -> String {
    let plan = history.plan();
    if let Some(command) = &plan.command {
        return command.clone();
    }
    let quote = |word: &str| shlex::try_quote(word).map_or_else(|_| word.to_owned(), String::from);
    let scenario = quote(if plan.path.is_empty() {
        &plan.scenario
    } else {
        &plan.path
    });
    let option = |name: &str, value: &Option<String>| value.as_ref().map(|it| format!(" --{name} {}", quote(it)));
    let profile = option("profile", &plan.profile).unwrap_or_default();
    let system = option("system", &plan.on_system).unwrap_or_default();
    let settings = plan.settings.iter().filter_map(|(path, value)| {
        // A comma would separate two values.
        let is_split = value.contains(',') && !value.starts_with(['{', '[', '"', '\'']);
        let value = if is_split {
            serde_json::json!(value).to_string()
        } else {
            value.clone()
        };
        option("set", &Some(format!("{path}={value}")))
    });
    let settings = String::from_iter(settings);
    let fail_fast = if history.has_event(HarnessKind::FailedFast) {
        " --fail-fast"
    } else {
        ""
    };
    format!(
        "firedrill run {scenario}{profile}{system}{settings} --seed {} --backend {}{fail_fast}",
        plan.seed, plan.backend
    )
}
