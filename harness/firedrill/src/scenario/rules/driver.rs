//! Validates the `driver` and `guarantee` keys of a system.

use super::findings::Findings;
use crate::scenario::{GuaranteeEntry, SystemEntry};

pub(super) fn driver(system: &SystemEntry, path: &str, findings: &mut Findings<'_>) {
    if let Some(command) = &system.driver {
        let path = format!("{path}.driver");
        findings.check(!command.is_empty(), &path, || {
            "the driver is empty; write its program and arguments".to_owned()
        });
        findings.check(system.client.is_none() && system.tls.is_none(), &path, || {
            "a driver replaces the built-in client; remove `driver`, or remove `client` and `tls`".to_owned()
        });
    }
    if let Some(entries) = &system.guarantee {
        let path = format!("{path}.guarantee");
        findings.check(system.driver.is_some(), &path, || {
            "`guarantee` needs a `driver`; built-in clients are always checked for duplicates and order".to_owned()
        });
        let has = |entry| entries.contains(&entry);
        let is_clear = has(GuaranteeEntry::AtLeastOnce) != has(GuaranteeEntry::ExactlyOnce);
        findings.check(is_clear, &path, || {
            "list either `at_least_once` or `exactly_once`, and optionally `ordered`".to_owned()
        });
    }
}
