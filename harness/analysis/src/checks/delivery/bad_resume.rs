//! Checks that a stream resumed from a cursor neither skips nor repeats entries.

use firedrill_core::history::{LOST_REASON_GAP, SessionChange};

use crate::{
    checks::{CheckAccumulator, Checker, Monitor, Policy, Requirement, delivery::PerDevice, describe},
    window::{DeviceEvent, History, SystemView},
};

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

    fn monitor(&self) -> Option<Monitor> {
        // Per device, the cursor that it has just resumed from, and the incarnation of its last entry.
        let mut streams = PerDevice::<(Option<u64>, Option<u64>)>::default();
        Some(Monitor::new(move |input, _, _, tally| {
            let Some((at, device, event)) = input.on_device() else {
                return;
            };
            let (cursor, incarnation) = streams.of(device);
            match event {
                DeviceEvent::Session(SessionChange::Connected { after, connection }) if *connection > 1 => {
                    *cursor = Some(*after);
                }
                DeviceEvent::Session(SessionChange::Current { .. }) => {}
                // The device discarded the first entry because it was not the next in sequence.
                DeviceEvent::Session(SessionChange::Lost { reason }) if reason == LOST_REASON_GAP => {
                    let Some(after) = cursor.take() else { return };
                    tally.add_assertions(1);
                    tally.violated(at, || {
                        format!(
                            "{} resumed after sequence {after} and detected a gap at {}: the resume skipped entries",
                            describe::device(device.user, device.device),
                            describe::timestamp(at)
                        )
                    });
                }
                DeviceEvent::Session(_) => *cursor = None,
                DeviceEvent::Entry(shown) => {
                    let before = incarnation.replace(shown.incarnation);
                    let same = before.is_none_or(|before| before == shown.incarnation);
                    let Some(after) = cursor.take().filter(|_| same) else {
                        return;
                    };
                    tally.add_assertions(1);
                    if shown.sequence != after.saturating_add(1) {
                        tally.violated(at, || {
                            let how = if shown.sequence > after { "skipped" } else { "repeated" };
                            format!(
                                "{} resumed after sequence {after} and first received {} at {}: the resume {how} entries",
                                describe::device(device.user, device.device),
                                shown.sequence,
                                describe::timestamp(at)
                            )
                        });
                    }
                }
            }
        }))
    }

    fn evaluate(&self, _: &History, _: &SystemView, tally: &mut CheckAccumulator) {
        tally.if_not_exercised("no device received anything after reconnecting");
    }
}
