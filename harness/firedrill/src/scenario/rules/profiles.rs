//! Validates the `profiles` section.

use serde_json::Value;

use crate::scenario::{Findings, Name, SCALED, Scenario, paths::place_at};

/// Validates the profile definitions in `file`. The scenario that a profile produces is validated when it is applied.
pub(super) fn profiles(scenario: &Scenario, file: &Value, findings: &mut Findings<'_>) {
    for (name, profile) in &scenario.profiles {
        if let Err(error) = name.parse::<Name>() {
            findings.add("profiles", error.to_string());
            continue;
        }
        let path = format!("profiles.{name}");
        findings.check(name != SCALED, &path, || {
            format!("`{SCALED}` is reserved for the file as written; give the profile another name")
        });
        findings.check(
            !profile.description.trim().is_empty(),
            &format!("{path}.description"),
            || "`description` is empty; describe the scale and the machine that it needs".to_owned(),
        );
        let set = format!("{path}.set");
        findings.check(!profile.set.is_empty(), &set, || {
            "the profile sets nothing; add a path and a value, such as load[0].rate: 300/s".to_owned()
        });
        for value_path in profile.set.keys() {
            findings.check(place_at(&mut file.clone(), value_path).is_some(), &set, || {
                format!("`{value_path}` does not exist in this file; use a path such as load[0].rate")
            });
        }
    }
    if let Some(name) = &scenario.profile {
        findings.check_known("profile", "profile", name, &Vec::from_iter(scenario.profiles.keys()));
    }
}
