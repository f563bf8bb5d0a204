//! Names faults in words, for readers who have not seen the scenario.

use firedrill_core::history::{FaultWindow, History};
use serde_json::Value;

/// Maximum number of targets that a description lists.
const TARGETS_MAX: usize = 3;

/// Returns a few words for the fault's kind, such as `network partition`.
pub(crate) fn name(fault: &FaultWindow) -> String {
    match fault.kind.as_str() {
        "partition" | "until_repaired" => "network partition".to_owned(),
        "flap" => "flapping network".to_owned(),
        "isolate" => "network isolation".to_owned(),
        "delay" => "network delay".to_owned(),
        "loss" => "packet loss".to_owned(),
        "reorder" => "packet reordering".to_owned(),
        "duplicate" => "packet duplication".to_owned(),
        "reset" => "connection resets".to_owned(),
        "bandwidth" => "bandwidth limit".to_owned(),
        "connections" => "connection limit".to_owned(),
        "limit" => "resource limit".to_owned(),
        "load" => "load change".to_owned(),
        "restart_clients" => "client restart".to_owned(),
        "pause_clients" => "client pause".to_owned(),
        "disconnect" => "client disconnect".to_owned(),
        "migrate" => "migration".to_owned(),
        other => other.replace('_', " "),
    }
}

/// Returns the name with the fault's main parameter or its targets, such as `kill of n1`.
pub(crate) fn describe(history: &History, fault: &FaultWindow) -> String {
    let (name, parameters) = (name(fault), parameters(history, fault));
    let detail = match fault.kind.as_str() {
        "until_repaired" => Some(format!("{name}, until operators repair it")),
        "load" => parameters["factor"].as_f64().map(|factor| format!("load × {factor}")),
        "restart_clients" => parameters["share"].as_f64().map(|share| match share {
            1.0.. => "restart of all clients".to_owned(),
            _ => format!("restart of {:.0} % of clients", share * 100.0),
        }),
        "upgrade" | "rollback" => parameters["to"].as_str().map(|to| format!("{name} to release {to}")),
        _ if fault.bursts > 0 => Some(format!("{name}, {} bursts", fault.bursts)),
        _ => node_targets(fault).map(|nodes| format!("{name} of {nodes}")),
    };
    detail.unwrap_or(name)
}

fn node_targets(fault: &FaultWindow) -> Option<String> {
    let kinds = ["kill", "stop", "restart", "freeze", "wipe", "power_loss", "crash_loop"];
    let listed = kinds.contains(&fault.kind.as_str()) && (1..=TARGETS_MAX).contains(&fault.targets.len());
    listed.then(|| fault.targets.join(", "))
}

/// Returns the parameters of the fault's step, or null for a fault that was injected through the API.
fn parameters<'a>(history: &'a History, fault: &FaultWindow) -> &'a Value {
    let mut steps = history.plan().steps.iter();
    let step = steps.find(|step| step.id == fault.id);
    step.map_or(&Value::Null, |step| &step.fault[fault.kind.as_str()])
}
