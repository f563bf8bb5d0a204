//! Validates the `driver` and `guarantee` keys of a system.

use super::loads::classes;
use crate::scenario::{CommandEntry, Findings, GuaranteeEntry, Scenario, SystemEntry};

pub(super) fn driver(own: &CommandEntry, path: &str, findings: &mut Findings<'_>) {
    if let Some(command) = &own.driver {
        let path = format!("{path}.driver");
        findings.check(!command.is_empty(), &path, || {
            "the driver is empty; write its program and arguments".to_owned()
        });
        findings.check(own.client.is_none() && own.tls.is_none(), &path, || {
            "a driver replaces the built-in client; remove `driver`, or remove `client` and `tls`".to_owned()
        });
    }
    if let Some(entries) = &own.guarantee {
        let path = format!("{path}.guarantee");
        findings.check(own.driver.is_some(), &path, || {
            "`guarantee` needs a `driver`; built-in clients are always checked for duplicates and order".to_owned()
        });
        let has = |entry| entries.contains(&entry);
        let is_clear = has(GuaranteeEntry::AtLeastOnce) != has(GuaranteeEntry::ExactlyOnce);
        findings.check(is_clear, &path, || {
            "list either `at_least_once` or `exactly_once`, and optionally `ordered`".to_owned()
        });
    }
}

/// Checks that a `guarantee` of the system called `name` has puts to apply to.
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
    // A cluster or a preset may leave the load to others.
    let applies = scenario.load.is_empty() || classes(scenario, name, system).contains("put");
    findings.check(applies || !system.has_driver(), &format!("{path}.guarantee"), || {
        format!(
            "`guarantee: {}` has no effect without a `put` load on this system; add one, or remove the key \
             (`guarantee: null` removes a preset's)",
            serde_json::json!(entries)
        )
    });
}
