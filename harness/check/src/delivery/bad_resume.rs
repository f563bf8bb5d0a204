//! Checks that a stream resumed from a cursor neither skips nor repeats entries.

use firedrill_core::history::{DeviceEvent, History, LOST_REASON_GAP, SessionChange, SystemView};

use crate::{CheckAccumulator, Checker, describe};

pub(crate) struct BadResume;

impl Checker for BadResume {
    fn name(&self) -> &'static str {
        "bad-resume"
    }

    fn description(&self) -> &'static str {
        "a resumed stream continues directly after the requested cursor"
    }

    fn evaluate(&self, _: &History, system: &SystemView, tally: &mut CheckAccumulator) {
        tally.if_not_exercised("no device received anything after reconnecting");
        for ((user, device), known) in &system.devices {
            let mut cursor: Option<u64> = None;
            let mut incarnation = None;
            for (at, event) in &known.timeline {
                match event {
                    DeviceEvent::Session(index) => match &system.sessions[*index as usize].change {
                        SessionChange::Connected { after, connection } if *connection > 1 => cursor = Some(*after),
                        SessionChange::Current { .. } => {}
                        // The device discarded the first entry because it was not the next in sequence.
                        SessionChange::Lost { reason } if reason == LOST_REASON_GAP => {
                            if let Some(after) = cursor.take() {
                                tally.add_assertions(1);
                                tally.violated(*at, || {
                                    format!(
                                        "{} resumed after sequence {after} and detected a gap at {}: the \
                                         resume skipped entries",
                                        describe::device(*user, *device),
                                        describe::timestamp(*at)
                                    )
                                });
                            }
                        }
                        _ => cursor = None,
                    },
                    DeviceEvent::Delivered(_) | DeviceEvent::Notification(_) => {
                        let Some(shown) = system.entry(*event) else { continue };
                        let same = incarnation.is_none_or(|known| known == shown.incarnation);
                        incarnation = Some(shown.incarnation);
                        let Some(after) = cursor.take().filter(|_| same) else {
                            continue;
                        };
                        tally.add_assertions(1);
                        if shown.sequence != after.saturating_add(1) {
                            tally.violated(*at, || {
                                let how = if shown.sequence > after {
                                    "skipped entries"
                                } else {
                                    "repeated entries"
                                };
                                format!(
                                    "{} resumed after sequence {after} and first received {} at {}: the resume \
                                     {how}",
                                    describe::device(*user, *device),
                                    shown.sequence,
                                    describe::timestamp(*at)
                                )
                            });
                        }
                    }
                }
            }
        }
    }
}
