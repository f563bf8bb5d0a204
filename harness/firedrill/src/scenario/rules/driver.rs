//! Validates the `driver` key of a system, and the keys that depend on it.

use firedrill_core::base::expr::Expr;

use super::loads::classes;
use crate::scenario::{CommandSpec, Findings, GuaranteeEntry, Scenario, SystemEntry, system::SHARDS_MAX};

pub(super) fn driver(own: &CommandSpec, path: &str, findings: &mut Findings<'_>) {
    if let Some(command) = &own.driver {
        let path = format!("{path}.driver");
        findings.check(!command.is_empty(), &path, || {
            "the driver is empty; write its program and arguments".to_owned()
        });
        findings.check(own.client.is_none(), &path, || {
            "a driver replaces the built-in client; remove `driver` or `client`".to_owned()
        });
    }
    if let Some(shards) = own.shards {
        findings.check_range(&format!("{path}.shards"), shards, 1..=SHARDS_MAX);
    }
    let options = [
        ("driver_network", own.driver_network.is_some()),
        ("credentials", own.credentials.is_some()),
        ("shards", own.shards.is_some()),
    ];
    for (key, is_set) in options {
        findings.check(!is_set || own.driver.is_some(), &format!("{path}.{key}"), || {
            format!("`{key}` needs a `driver`; add one, or remove the key")
        });
    }
    if let Some(entries) = &own.guarantee {
        let path = format!("{path}.guarantee");
        findings.check(own.driver.is_some(), &path, || {
            "`guarantee` needs a `driver`; built-in clients are always checked for duplicates and order".to_owned()
        });
        let is_order = |it: &&GuaranteeEntry| matches!(it, GuaranteeEntry::Ordered | GuaranteeEntry::SenderOrdered);
        let orders = entries.iter().filter(is_order).count();
        let fan_outs = usize::from(entries.contains(&GuaranteeEntry::AtomicFanOut));
        findings.check(orders <= 1 && entries.len() == orders + fan_outs + 1, &path, || {
            "list one of `exactly_once`, `at_least_once`, `at_most_once` and `best_effort`, and optionally `ordered` or \
             `sender_ordered`, and `atomic_fan_out`"
                .to_owned()
        });
    }
}

/// Checks that a `guarantee` of the system called `name` has writes to apply to, and a budget for any loss that it allows.
pub(super) fn guarantee_applies(
    scenario: &Scenario,
    name: &str,
    system: &SystemEntry,
    path: &str,
    findings: &mut Findings<'_>,
) {
    let Some(entries) = system.command().and_then(|own| own.guarantee.as_ref()) else {
        return;
    };
    // A dependency keeps the keys of its preset.
    if scenario
        .systems()
        .iter()
        .any(|it| it.1.depends_on.iter().any(|it| it == name))
        && !scenario.has_load_on(name)
    {
        return;
    }
    let classes = classes(scenario, name, system);
    // Only `put.lost` covers the final read.
    let class = if classes.contains("put") { "put" } else { "deliver" };
    let is_budget = |it: &Expr| it.limits_loss_of(name) && (it.class == class || classes.is_empty());
    let is_limited = !GuaranteeEntry::resolve(Some(entries)).allows_loss || scenario.expect.slo.iter().any(is_budget);
    findings.check(is_limited, &format!("{path}.guarantee"), || {
        format!(
            "this guarantee allows loss, so it needs a budget; add one such as `{class}.lost < 100` to `expect.slo`"
        )
    });
    let has_fan_out = scenario.load.is_empty() || classes.contains("send");
    findings.check(
        has_fan_out || !entries.contains(&GuaranteeEntry::AtomicFanOut),
        &format!("{path}.guarantee"),
        || "`atomic_fan_out` has no effect without a `send` load on this system; remove it".to_owned(),
    );
    // A cluster or a preset may leave the load to others.
    let applies = scenario.load.is_empty() || classes.contains("put") || classes.contains("send");
    findings.check(applies || !system.has_driver(), &format!("{path}.guarantee"), || {
        format!(
            "`guarantee: {}` has no effect without a `put` or `send` load on this system; add one, or remove the key \
             (`guarantee: null` removes a preset's)",
            serde_json::json!(entries)
        )
    });
}
