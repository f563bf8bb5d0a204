//! Profiles: variants of a scenario at other scales.
//!
//! A file as written is the `scaled` profile, which runs within two minutes on two cores. Other profiles are defined in
//! the same file as overrides by path.

use firedrill_core::base::did_you_mean;

use super::{
    error::ScenarioError, model::SCALED, parser::LoadedScenario, paths::place_at, reader::read, spelling::as_spelled,
};

impl LoadedScenario {
    /// Applies the profile `name`. [`SCALED`] returns the scenario unchanged.
    ///
    /// # Errors
    /// Fails if there is no such profile or the resulting scenario is invalid.
    pub fn in_profile(self, name: &str) -> Result<Self, ScenarioError> {
        if name == SCALED {
            return Ok(self);
        }
        let profiles = &self.scenario.profiles;
        let Some(profile) = profiles.get(name) else {
            let help = did_you_mean(name, profiles.keys().map(String::as_str).chain([SCALED]));
            let message = format!("there is no profile `{name}`");
            return Err(ScenarioError::for_file(&self.path, message, &help));
        };
        let mut value = as_spelled(&self.path, &self.text)?;
        for (path, set) in &profile.set {
            let place = place_at(&mut value, path).ok_or_else(|| {
                let message = format!("profile `{name}` sets `{path}`, which is not in the file");
                ScenarioError::for_file(&self.path, message, "use a path such as load[0].rate")
            })?;
            place.clone_from(set);
        }
        value["profile"] = name.into();
        // JSON is valid YAML, and serialising a `Value` cannot fail.
        let text = serde_json::to_string_pretty(&value).unwrap_or_default();
        let loaded = read(&format!("{} in profile {name}", self.path), &text)?;
        Ok(Self {
            path: self.path,
            ..loaded
        })
    }

    /// Returns the scenario in each of its profiles, starting with the file as written.
    ///
    /// # Errors
    /// Fails if any profile results in an invalid scenario.
    pub fn all_profiles(&self) -> Result<Vec<Self>, ScenarioError> {
        let profiles = self.scenario.profiles.keys().map(String::as_str);
        let names = std::iter::once(SCALED).chain(profiles);
        names.map(|name| self.clone().in_profile(name)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use firedrill_workload::ScheduleSpec;

    const FILE: &str = "\
version: 2
name: x
description: It breaks.
system: { kind: command, nodes: 1, command: [store], ready: { tcp: client }, client: redis }
load: [{ put: { keys: 2, size: 256B }, rate: 1/s }]
profiles:
  full: { description: As many as there were., set: { \"load[0].rate\": 500/s, \"load[0].put.keys\": 900 } }
";

    fn file() -> LoadedScenario {
        read("x.yaml", FILE).unwrap_or_else(|error| panic!("{}", error.render(false)))
    }

    fn rate(text: &str) -> ScheduleSpec {
        ScheduleSpec::Constant(text.parse().expect("valid rate"))
    }

    #[test]
    fn profile_applies_overrides_and_records_its_name() {
        let full = file().in_profile("full").expect("valid profile");
        assert_eq!(
            (full.path.as_str(), full.scenario.profile.as_deref()),
            ("x.yaml", Some("full"))
        );
        let load = &full.scenario.load[0];
        let keys = load.put.as_ref().map(|put| put.keys);
        assert_eq!((keys, load.rate.clone()), (Some(900), rate("500/s")));
        let again = read("x.yaml", &full.text).expect("the generated text parses");
        assert_eq!(again.scenario, full.scenario);
        let scaled = file().in_profile(SCALED).expect("the default profile exists");
        assert_eq!((scaled.text.as_str(), scaled.scenario.profile), (FILE, None));
    }

    #[test]
    fn invalid_profile_is_rejected_with_a_remedy() {
        let error = file().in_profile("ful").expect_err("unknown profile").to_string();
        assert!(error.contains("did you mean `full`"), "{error}");
        for (original, replacement, expected) in [
            ("load[0].rate", "load[7].rate", "`load[7].rate` does not exist"),
            ("  full:", "  scaled:", "is reserved"),
            ("  full:", "  FULL:", "not a valid name"),
            ("As many as there were.", "\"\"", "`description` is empty"),
        ] {
            let error = read("x.yaml", &FILE.replacen(original, replacement, 1)).expect_err(replacement);
            assert!(error.to_string().contains(expected), "{error}");
        }
        let text = FILE.replacen("900", "0", 1);
        let base = read("x.yaml", &text).expect("the base scenario is valid");
        let error = base.in_profile("full").expect_err("zero keys are invalid").to_string();
        assert!(error.starts_with("x.yaml in profile full"), "{error}");
    }
}
