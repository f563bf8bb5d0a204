//! Checks that a device's stream skips no sequence number.
//!
//! As in the sync protocols of Telegram and Discord, a device applies the next number, ignores lower ones and treats
//! higher ones as a gap. On a gap it closes the stream and resumes from its cursor, which is how gaps appear in the
//! history.

use firedrill_core::history::{DeviceEvent, History, LOST_REASON_GAP, SessionChange, SystemView};

use crate::{CheckAccumulator, Checker, describe};

pub(crate) struct StreamGap;

impl Checker for StreamGap {
    fn name(&self) -> &'static str {
        "stream-gap"
    }

    fn description(&self) -> &'static str {
        "a device's stream skips no sequence number"
    }

    fn evaluate(&self, _: &History, system: &SystemView, tally: &mut CheckAccumulator) {
        tally.if_not_exercised("no message was delivered");
        for ((user, device), known) in &system.devices {
            let mut last: Option<u64> = None;
            let mut incarnation = None;
            for (at, event) in &known.timeline {
                match event {
                    DeviceEvent::Session(index) => match &system.sessions[*index as usize].change {
                        // The first connection's cursor is where this device's stream starts.
                        SessionChange::Connected { after, .. } => last = last.or(Some(*after)),
                        SessionChange::Lost { reason } if reason == LOST_REASON_GAP => {
                            tally.add_assertions(1);
                            tally.violated(*at, || {
                                format!(
                                    "{} detected a gap after sequence {} and closed its stream at {}",
                                    describe::device(*user, *device),
                                    last.unwrap_or(0),
                                    describe::timestamp(*at)
                                )
                            });
                        }
                        _ => {}
                    },
                    DeviceEvent::Delivered(_) | DeviceEvent::Notification(_) => {
                        let Some(shown) = system.entry(*event) else { continue };
                        if incarnation.is_some_and(|known| known != shown.incarnation) {
                            last = None;
                        }
                        incarnation = Some(shown.incarnation);
                        let Some(before) = last else {
                            last = Some(shown.sequence);
                            continue;
                        };
                        tally.add_assertions(1);
                        if shown.sequence > before.saturating_add(1) {
                            tally.violated(*at, || {
                                format!(
                                    "{} received sequence {} at {} directly after {before}",
                                    describe::device(*user, *device),
                                    shown.sequence,
                                    describe::timestamp(*at)
                                )
                            });
                        }
                        last = Some(before.max(shown.sequence));
                    }
                }
            }
        }
    }
}
