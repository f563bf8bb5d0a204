//! Made-up results of runs, for tests.

use firedrill_core::base::expr::Metric;
use serde_json::Value;

use super::{
    column::Column,
    readings::{Key, Readings},
};
use crate::{
    checks::Verdict,
    metrics::{Measurement, recovery::Row},
    verdict::RunResult,
};

/// Returns a result whose only row has this downtime.
pub fn run(downtime: &Value, exit_code: u8) -> RunResult {
    let versions = [("firedrill", "0.1.0"), ("build", "release")];
    RunResult {
        scenario: "drill".to_owned(),
        backend: "process".to_owned(),
        verdict: if exit_code == 0 {
            Verdict::Pass
        } else {
            Verdict::Unknown
        },
        exit_code,
        versions: versions.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
        rows: vec![Row {
            fault: "run".to_owned(),
            system: "main".to_owned(),
            class: firedrill_core::history::Class::Send,
            group: "all".to_owned(),
            downtime_ms: serde_json::from_value(downtime.clone()).unwrap(),
            relapses: Measurement::count(0.0),
            bounds_ms: [("downtime_ms".to_owned(), 20.0)].into(),
            ..Row::default()
        }],
        ..RunResult::default()
    }
}

/// Returns the readings of one passed run for each downtime.
pub fn readings(downtimes: &[Value]) -> Readings {
    let mut readings = Readings::default();
    for downtime in downtimes {
        readings.add_run(Some(&run(downtime, 0)));
    }
    readings
}

/// Returns the key of the downtime in a [`run`].
pub fn downtime() -> Key {
    Key {
        scenario: "drill".to_owned(),
        system: "main".to_owned(),
        fault: "run".to_owned(),
        class: "send".to_owned(),
        group: "all".to_owned(),
        column: *Column::ALL.iter().find(|it| it.metric == Metric::Downtime).unwrap(),
    }
}
