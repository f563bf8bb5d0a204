//! Checks that a device's stream skips no sequence number.
//!
//! As in the sync protocols of Telegram and Discord, a device applies the next number, ignores lower ones and treats
//! higher ones as a gap. On a gap it closes the stream and resumes from its cursor, which is how gaps appear in the
//! history.

use firedrill_core::history::{LOST_REASON_GAP, SessionChange};

use crate::{
    checks::{CheckAccumulator, Checker, Monitor, Policy, Requirement, delivery::PerDevice, describe},
    window::{DeviceEvent, History, SystemView},
};

pub(crate) struct StreamGap;

impl Checker for StreamGap {
    fn name(&self) -> &'static str {
        "stream-gap"
    }

    fn description(&self) -> &'static str {
        "a device's stream skips no sequence number"
    }

    fn policy(&self) -> Policy {
        Requirement::Cursors.into()
    }

    fn monitor(&self) -> Option<Monitor> {
        // Per device, the highest sequence so far, and the incarnation of its last entry.
        let mut streams = PerDevice::<(Option<u64>, Option<u64>)>::default();
        Some(Monitor::new(move |input, _, _, tally| {
            let Some((at, device, event)) = input.on_device() else {
                return;
            };
            let (last, incarnation) = streams.of(device);
            match event {
                // The first connection's cursor is where this device's stream starts.
                DeviceEvent::Session(SessionChange::Connected { after, .. }) => *last = last.or(Some(*after)),
                DeviceEvent::Session(SessionChange::Lost { reason }) if reason == LOST_REASON_GAP => {
                    tally.add_assertions(1);
                    tally.violated(at, || {
                        format!(
                            "{} detected a gap after sequence {} and closed its stream at {}",
                            describe::device(device.user, device.device),
                            last.unwrap_or(0),
                            describe::timestamp(at)
                        )
                    });
                }
                DeviceEvent::Session(_) => {}
                DeviceEvent::Entry(shown) => {
                    let earlier = incarnation.replace(shown.incarnation);
                    let before = last.filter(|_| earlier.is_none_or(|earlier| earlier == shown.incarnation));
                    *last = before.max(Some(shown.sequence));
                    let Some(before) = before else { return };
                    tally.add_assertions(1);
                    if shown.sequence > before.saturating_add(1) {
                        tally.violated(at, || {
                            format!(
                                "{} received sequence {} at {} directly after {before}",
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
        tally.if_not_exercised("no message was delivered");
    }
}
