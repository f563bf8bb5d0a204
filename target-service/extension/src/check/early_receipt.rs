//! Checks that a receipt never covers a message that did not exist yet, or that the user had not marked as read (RFC
//! 8098: delivery and read receipts attest to what has happened).

use std::{cell::LazyCell, collections::BTreeMap};

use firedrill_analysis::{
    checks::{CheckAccumulator, Checker, describe, register_checker},
    window::{History, SystemView},
};
use firedrill_core::base::Nanos;

use super::marks::{FinalLog, RunningMax, receipt_attempts};
use crate::history::Notice;

pub(crate) struct EarlyReceipt;

register_checker!(EarlyReceipt);

/// A user's delivery and read marks, as reported by the service.
struct ReceiptReport<'a> {
    at: Nanos,
    log: &'a str,
    user: u64,
    delivered: u64,
    read: u64,
    /// The user and device that were notified, or `None` for the response to the user's own request.
    notified: Option<(u64, u32)>,
}

impl Checker for EarlyReceipt {
    fn name(&self) -> &'static str {
        "early-receipt"
    }

    fn description(&self) -> &'static str {
        "a receipt covers only messages that exist and reads that the user reported"
    }

    fn evaluate(&self, _: &History, system: &SystemView, tally: &mut CheckAccumulator) {
        tally.if_not_exercised("no receipt was observed");
        let final_logs = LazyCell::new(|| FinalLog::of(system));
        let mut requested: BTreeMap<(&str, u64), Vec<(Nanos, u64)>> = BTreeMap::new();
        for it in receipt_attempts(system) {
            requested
                .entry((it.log, it.user))
                .or_default()
                .push((it.attempt.sent, it.read));
        }
        let requested: BTreeMap<(&str, u64), RunningMax> = requested
            .into_iter()
            .map(|(key, values)| (key, RunningMax::of(values)))
            .collect();
        let answers = receipt_attempts(system).filter_map(|it| {
            let marks = it.marks?;
            Some(ReceiptReport {
                at: it.attempt.done,
                log: it.log,
                user: it.user,
                delivered: marks.delivered,
                read: marks.read,
                notified: None,
            })
        });
        let notices =
            system
                .notifications
                .iter()
                .filter_map(|notification| match notification.notice.get::<Notice>()? {
                    Notice::Receipt {
                        log,
                        user,
                        delivered,
                        read,
                        ..
                    } => Some(ReceiptReport {
                        at: notification.at,
                        log,
                        user: *user,
                        delivered: *delivered,
                        read: *read,
                        notified: Some((notification.user, notification.device)),
                    }),
                    _ => None,
                });
        for report in answers.chain(notices) {
            tally.add_assertions(1);
            let marked_read = requested
                .get(&(report.log, report.user))
                .and_then(|requested| requested.at_or_before(report.at));
            if report.read > marked_read.unwrap_or(0) {
                tally.violated(report.at, || {
                    format!(
                        "{}, but the user had marked only up to {} as read",
                        report.describe("read", report.read),
                        marked_read.unwrap_or(0)
                    )
                });
            } else if report.read > report.delivered {
                tally.violated(report.at, || {
                    format!(
                        "{}, but the delivery mark is only {}",
                        report.describe("read", report.read),
                        report.delivered
                    )
                });
            }
            let Some(log) = final_logs.get(report.log) else {
                continue;
            };
            if report.delivered > log.last {
                tally.violated(report.at, || {
                    format!(
                        "{}, but the log ends at {}",
                        report.describe("received", report.delivered),
                        log.last
                    )
                });
            }
            let item = log.message_at(report.delivered).and_then(|item| system.item(item));
            if let Some(item) = item.filter(|item| item.sent > report.at) {
                tally.violated(report.at, || {
                    format!(
                        "{}, but {} at that position had not been sent yet",
                        report.describe("received", report.delivered),
                        describe::message(&item)
                    )
                });
            }
        }
    }
}

impl ReceiptReport<'_> {
    fn describe(&self, verb: &str, position: u64) -> String {
        let (user, log, at) = (self.user, self.log, describe::timestamp(self.at));
        match self.notified {
            Some((other, device)) => format!(
                "{} was notified at {at} that user {user} {verb} {log} up to {position}",
                describe::device(other, device)
            ),
            None => format!("a response at {at} reported that user {user} {verb} {log} up to {position}"),
        }
    }
}
