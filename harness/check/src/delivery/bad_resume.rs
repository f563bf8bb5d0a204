//! Checks that a stream resumed from a cursor neither skips nor repeats entries.

use firedrill_core::{
    base::LookupMap,
    history::{DeviceEvent, History, LOST_REASON_GAP, SessionChange, SystemView},
};

use crate::{CheckAccumulator, Checker, Policy, Requirement, describe};

pub(crate) struct BadResume;

impl Checker for BadResume {
    fn name(&self) -> &'static str {
        "bad-resume"
    }

    fn description(&self) -> &'static str {
        "a resumed stream continues directly after the requested cursor"
    }

    fn policy(&self) -> Policy {
        Requirement::Cursors.into()
    }

    fn evaluate(&self, _: &History, system: &SystemView, tally: &mut CheckAccumulator) {
        tally.if_not_exercised("no device received anything after reconnecting");
        // Per device, the cursor that it has just resumed from, and the incarnation of its last entry.
        let mut streams: LookupMap<(u64, u32), (Option<u64>, Option<u64>)> = LookupMap::default();
        for (at, (user, device), event) in system.device_events() {
            let (cursor, incarnation) = streams.entry((user, device)).or_default();
            match event {
                DeviceEvent::Session(SessionChange::Connected { after, connection }) if *connection > 1 => {
                    *cursor = Some(*after);
                }
                DeviceEvent::Session(SessionChange::Current { .. }) => {}
                // The device discarded the first entry because it was not the next in sequence.
                DeviceEvent::Session(SessionChange::Lost { reason }) if reason == LOST_REASON_GAP => {
                    let Some(after) = cursor.take() else { continue };
                    tally.add_assertions(1);
                    tally.violated(at, || {
                        format!(
                            "{} resumed after sequence {after} and detected a gap at {}: the resume skipped entries",
                            describe::device(user, device),
                            describe::timestamp(at)
                        )
                    });
                }
                DeviceEvent::Session(_) => *cursor = None,
                DeviceEvent::Entry(shown) => {
                    let before = incarnation.replace(shown.incarnation);
                    let same = before.is_none_or(|before| before == shown.incarnation);
                    let Some(after) = cursor.take().filter(|_| same) else {
                        continue;
                    };
                    tally.add_assertions(1);
                    if shown.sequence != after.saturating_add(1) {
                        tally.violated(at, || {
                            let how = if shown.sequence > after { "skipped" } else { "repeated" };
                            format!(
                                "{} resumed after sequence {after} and first received {} at {}: the resume {how} entries",
                                describe::device(user, device),
                                shown.sequence,
                                describe::timestamp(at)
                            )
                        });
                    }
                }
            }
        }
    }
}
