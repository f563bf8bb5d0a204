//! Gathers what explains the longest outages of a run: their stages, log lines, errors and the changes of their nodes.

use std::{collections::BTreeMap, time::Duration};

use firedrill_core::{base::Nanos, history::Class};
use serde::{Deserialize, Serialize};

use super::{
    errors::{self, CommonError},
    faults::ms,
    happenings::{Happening, happenings},
    log_templates::{LogTemplate, Templates},
};
use crate::{
    metrics::{
        Measurement,
        recovery::{Row, Stage, StageKind},
    },
    verdict::headline::is_main_class,
    window::History,
};

const OUTAGES_MAX: usize = 20;
const HAPPENINGS_MAX: usize = 40;
/// The line that ends an outage can come this long after the first good operation was scheduled.
const END_MARGIN: Duration = Duration::from_millis(500);

/// The outage of one system after one fault, as the class that recovered last saw it.
#[derive(Clone, Debug, Serialize, Deserialize, schemars::JsonSchema)]
pub struct ExplainedOutage {
    /// The fault's id.
    pub fault: String,
    /// The system whose clients had the outage.
    pub system: String,
    /// The operation class.
    #[schemars(with = "String")]
    pub class: Class,
    /// When the fault took effect, since the start of the run.
    pub from_ms: f64,
    /// The time to recover.
    pub time_to_recover_ms: Measurement,
    /// The consecutive parts of that time. If the system never recovered, they reach to the end of the load.
    pub stages: Vec<Stage>,
    /// The fraction of that time that the timeouts and the back-off of firedrill's own clients caused.
    pub harness_share: f64,
    /// The log templates that the steady phase lacked, the most telling first.
    pub new_templates: Vec<LogTemplate>,
    /// The regular log templates that fell silent.
    pub stopped_templates: Vec<LogTemplate>,
    /// The most common errors of the attempts that were sent during the outage.
    pub errors: Vec<CommonError>,
    /// Faults, restarts, changes of role, and connections between systems.
    pub happenings: Vec<Happening>,
}

impl ExplainedOutage {
    /// Returns the sum of its stages, in milliseconds.
    #[must_use]
    pub fn length_ms(&self) -> f64 {
        length_ms(&self.stages)
    }
}

fn length_ms(stages: &[Stage]) -> f64 {
    stages.last().map_or(0.0, |it| it.to_ms)
}

/// Returns the longest outages, in the order of their faults.
pub(super) fn explained(history: &History, rows: &[Row]) -> Vec<ExplainedOutage> {
    let mut rows = Vec::from_iter(
        rows.iter()
            .filter(|it| !it.stages.is_empty() && is_main_class(history, it.class)),
    );
    rows.sort_by(|a, b| length_ms(&b.stages).total_cmp(&length_ms(&a.stages)));
    let (mut templates, mut all) = (BTreeMap::new(), Vec::<ExplainedOutage>::new());
    for row in rows {
        let is_known = all
            .iter()
            .any(|it| (&it.fault, &it.system) == (&row.fault, &row.system));
        let fault = history
            .faults
            .iter()
            .find(|it| it.id == row.fault)
            .filter(|_| !is_known && all.len() < OUTAGES_MAX);
        let (Some(fault), Some(system)) = (fault, history.systems.get(&row.system)) else {
            continue;
        };
        let (effective, length) = (fault.effective.unwrap_or_default(), length_ms(&row.stages));
        let recovered: Nanos = effective.plus(Duration::from_secs_f64(length / 1e3));
        let period = fault.requested.map_or(effective, |at| at.min(effective))..recovered.plus(END_MARGIN);
        let templates = templates
            .entry(&system.name)
            .or_insert_with(|| Templates::of(history, system));
        let backoff = row.stages.iter().filter(|it| it.kind == StageKind::Backoff);
        all.push(ExplainedOutage {
            fault: fault.id.clone(),
            system: system.name.clone(),
            class: row.class,
            from_ms: ms(effective),
            time_to_recover_ms: row.time_to_recover_ms,
            stages: row.stages.clone(),
            harness_share: (backoff.fold(0.0, |sum, it| sum + it.to_ms - it.from_ms) / length.max(0.001) * 1e3).round()
                / 1e3,
            new_templates: templates.new_in(&period, recovered),
            stopped_templates: templates.stopped_in(&(effective..recovered)),
            errors: errors::during(system, &(period.start..recovered)),
            happenings: happenings(history, system, &period, true)
                .into_iter()
                .take(HAPPENINGS_MAX)
                .collect(),
        });
    }
    all.sort_by(|a, b| a.from_ms.total_cmp(&b.from_ms));
    all
}
