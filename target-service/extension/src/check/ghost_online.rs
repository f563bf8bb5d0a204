//! Checks that an unresponsive device is not reported online for long, because messages sent to its dead connection
//! would look delivered (completeness of failure detectors: Chandra and Toueg, 1996).
//!
//! Only devices that the run paused are checked, because they are known to read and acknowledge nothing between
//! [`SessionChange::Paused`] and [`SessionChange::Resumed`]. The service may report them online for [`PRESENCE_TIMEOUT`].

use std::{collections::BTreeMap, time::Duration};

use firedrill_analysis::{
    checks::{CheckAccumulator, Checker, describe, register_checker},
    window::{History, SystemView},
};
use firedrill_core::{base::Nanos, history::SessionChange};

use crate::history::{Answer, QueryResult};

/// How long an unresponsive device may still be reported online.
const PRESENCE_TIMEOUT: Duration = Duration::from_secs(12);

pub(crate) struct GhostOnline;

register_checker!(GhostOnline);

impl Checker for GhostOnline {
    fn name(&self) -> &'static str {
        "ghost-online"
    }

    fn description(&self) -> &'static str {
        "a device with a dead connection is soon reported offline"
    }

    fn evaluate(&self, _: &History, system: &SystemView, tally: &mut CheckAccumulator) {
        tally.if_not_exercised("no presence query covered a device that had been unresponsive for 12 s");
        let paused = paused_intervals(system);
        if paused.is_empty() {
            return;
        }
        for query in system.events::<QueryResult>() {
            let Answer::Presence { user, devices } = &query.answer else {
                continue;
            };
            for device in devices {
                let key = (*user, device.device);
                let windows = paused.get(&key).map_or(&[][..], Vec::as_slice);
                let covers_query =
                    |(from, to): &&(Nanos, Nanos)| from.plus(PRESENCE_TIMEOUT) <= query.began && query.ended <= *to;
                let Some((from, _)) = windows.iter().find(covers_query) else {
                    continue;
                };
                tally.add_assertions(1);
                if !device.online {
                    continue;
                }
                tally.violated(query.ended, || {
                    format!(
                        "{} was reported online at {}, but had been unresponsive since {}",
                        describe::device(*user, device.device),
                        describe::timestamp(query.ended),
                        describe::timestamp(*from)
                    )
                });
            }
        }
    }
}

/// Returns the intervals in which each device was paused.
fn paused_intervals(system: &SystemView) -> BTreeMap<(u64, u32), Vec<(Nanos, Nanos)>> {
    let mut paused: BTreeMap<(u64, u32), Vec<(Nanos, Nanos)>> = BTreeMap::new();
    for event in &system.sessions {
        let key = (event.user, event.device);
        match event.change {
            SessionChange::Paused => paused.entry(key).or_default().push((event.at, Nanos(u64::MAX))),
            SessionChange::Resumed => {
                if let Some((_, until)) = paused.get_mut(&key).and_then(|windows| windows.last_mut()) {
                    *until = (*until).min(event.at);
                }
            }
            _ => {}
        }
    }
    paused
}
