//! The scenario behind a drill.

use std::time::Duration;

use firedrill_core::base::HumanDuration;
use serde_json::{Map, Value, json};

use super::{Error, Result};
use crate::{
    plan::{self, Plan, PlanError},
    scenario::{self, Driver},
};

/// The scenario that corresponds to a drill, without its loads and steps.
#[derive(Clone, Debug)]
pub(super) struct ScenarioDraft {
    pub(super) scenario: Map<String, Value>,
    pub(super) placeholder_load: Value,
    pub(super) backend: String,
    pub(super) command: String,
}

impl ScenarioDraft {
    /// Returns the plan with these loads and steps. It is parsed and planned like a scenario file, so the same
    /// validation applies, except that the test may yet provide the client.
    pub(super) fn plan(&self, loads: &[Value], steps: &[Value]) -> Result<Plan> {
        // Until the workload is known, budgets may name the class of the system's own client or that of closures.
        let placeholders = [
            self.placeholder_load.clone(),
            json!({ "put": { "keys": 1 }, "rate": "1/s" }),
            json!({ "request": {}, "rate": "1/s" }),
        ];
        self.plan_with(if loads.is_empty() { &placeholders } else { loads }, steps, true)
    }

    /// Like [`Self::plan`], once it is known whether the test provides the client.
    pub(super) fn plan_with(&self, loads: &[Value], steps: &[Value], own_client: bool) -> Result<Plan> {
        let mut scenario = self.scenario.clone();
        scenario.insert("load".to_owned(), json!(loads));
        scenario.insert("steps".to_owned(), json!(steps));
        let invalid = |error: String| Error::Invalid(error);
        let text = serde_saphyr::to_string(&scenario).map_err(|error| invalid(error.to_string()))?;
        let driver = if own_client { Driver::Closures } else { Driver::Steps };
        let loaded = scenario::read_with("this drill", &text, driver).map_err(|error| invalid(error.render(false)))?;
        let plan = plan::plan(&loaded, None, &self.backend).map_err(|error| match error {
            PlanError::Capability(_) => Error::Missing(error.to_string()),
            PlanError::Invalid(_) => Error::Invalid(error.to_string()),
        })?;
        Ok(Plan {
            // A drill has no scenario file.
            path: String::new(),
            command: Some(self.command.clone()),
            ..plan
        })
    }
}

/// Rounds a duration down to the precision of scenarios.
pub(super) fn human(duration: Duration) -> HumanDuration {
    HumanDuration::from_millis(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX))
}

/// Formats a duration in scenario syntax.
pub(super) fn text(duration: Duration) -> Value {
    json!(human(duration))
}
