//! Checks that delivery and read marks never decrease: within one device's stream, from one response to a later request,
//! or from a notification to the final read.

use std::collections::BTreeMap;

use firedrill_analysis::{
    checks::{CheckAccumulator, Checker, Monitor, Policy, describe, register_checker},
    window::{History, Input, SystemView},
};
use firedrill_core::{base::Nanos, history::Notification};

use super::marks::{RunningMax, receipt_attempts};
use crate::history::{Answer, Notice, QueryResult};

pub(crate) struct ReceiptRegress;

register_checker!(ReceiptRegress);

impl Checker for ReceiptRegress {
    fn name(&self) -> &'static str {
        "receipt-regress"
    }

    fn description(&self) -> &'static str {
        "delivery and read marks never decrease"
    }

    fn policy(&self) -> Policy {
        Policy {
            accepts_digests: true,
            ..Policy::default()
        }
    }

    fn monitor(&self) -> Option<Monitor> {
        let mut last = BTreeMap::new();
        Some(Monitor::new(move |input, _, _, tally| match input {
            Input::Notification(_, it) if !it.repeated_on_wire => check_stream(&mut last, it, tally),
            _ => {}
        }))
    }

    fn evaluate(&self, _: &History, system: &SystemView, tally: &mut CheckAccumulator) {
        tally.if_not_exercised("no user's marks were reported twice");
        check_responses(system, tally);
        check_stored(system, tally);
    }
}

/// The notified user, device and stream incarnation, then the log and the user that the receipt is about.
type ReceiptKey = (u64, u32, u64, String, u64);

/// Compares a receipt with the `last` one in its device's stream.
fn check_stream(
    last: &mut BTreeMap<ReceiptKey, (u64, u64)>,
    notification: &Notification,
    tally: &mut CheckAccumulator,
) {
    let Some(Notice::Receipt {
        log,
        user,
        delivered,
        read,
        ..
    }) = notification.notice.get()
    else {
        return;
    };
    let key = (
        notification.user,
        notification.device,
        notification.incarnation,
        log.clone(),
        *user,
    );
    let Some(before) = last.insert(key, (*delivered, *read)) else {
        return;
    };
    tally.add_assertions(1);
    if *delivered < before.0 || *read < before.1 {
        tally.violated(notification.at, || {
            format!(
                "{} was notified at {} that user {user} received {log} up to {delivered} and read it up to \
                     {read}, down from {} and {}",
                describe::device(notification.user, notification.device),
                describe::timestamp(notification.at),
                before.0,
                before.1
            )
        });
    }
}

/// Checks that a conversation's shard still has the marks that it announced.
fn check_stored(system: &SystemView, tally: &mut CheckAccumulator) {
    let stored = system.events::<QueryResult>().filter_map(|it| match &it.answer {
        Answer::StoredMarks { log, members } => Some((log, (it.began, members))),
        _ => None,
    });
    let stored: BTreeMap<_, _> = stored.collect();
    for notification in &system.notifications {
        let Some(Notice::Receipt {
            log,
            user,
            delivered,
            read,
            ..
        }) = notification.notice.get()
        else {
            continue;
        };
        let Some((began, members)) = stored.get(log).filter(|(began, _)| notification.at < *began) else {
            continue;
        };
        let own = members.iter().find(|(member, _)| member == user);
        let (now_delivered, now_read) = own.map_or((0, 0), |(_, marks)| (marks.delivered, marks.read));
        tally.add_assertions(1);
        if now_delivered < *delivered || now_read < *read {
            tally.violated(*began, || {
                format!(
                    "the final read of {log} has the delivery mark {now_delivered} and read mark {now_read} for user \
                     {user}, down from {delivered} and {read} in a notification at {}",
                    describe::timestamp(notification.at)
                )
            });
        }
    }
}

/// A user's own marks as reported in one response.
struct MarksResponse<'a> {
    log: &'a str,
    user: u64,
    requested: Nanos,
    told: Nanos,
    delivered: u64,
    read: u64,
    /// Whether the response is up to date rather than a possibly stale replica's view.
    current: bool,
}

fn check_responses(system: &SystemView, tally: &mut CheckAccumulator) {
    let from_receipts = receipt_attempts(system).filter_map(|it| {
        let marks = it.marks?;
        Some(MarksResponse {
            log: it.log,
            user: it.user,
            requested: it.attempt.sent,
            told: it.attempt.done,
            delivered: marks.delivered,
            read: marks.read,
            current: true,
        })
    });
    let from_lists = system.events::<QueryResult>().flat_map(|told| {
        let (current, threads) = match &told.answer {
            Answer::Threads { current, threads, .. } => (*current, &threads[..]),
            _ => (false, &[][..]),
        };
        threads.iter().map(move |thread| MarksResponse {
            log: &thread.log,
            user: told.user,
            requested: told.began,
            told: told.ended,
            delivered: thread.marks.delivered,
            read: thread.marks.read,
            current,
        })
    });
    let mut by_log: BTreeMap<(&str, u64), Vec<MarksResponse<'_>>> = BTreeMap::new();
    for response in from_receipts.chain(from_lists) {
        by_log.entry((response.log, response.user)).or_default().push(response);
    }
    for responses in by_log.values() {
        let running_max = |mark: fn(&MarksResponse<'_>) -> u64| {
            RunningMax::of(responses.iter().map(|it| (it.told, mark(it))).collect())
        };
        let (delivered, read) = (running_max(|it| it.delivered), running_max(|it| it.read));
        for response in responses.iter().filter(|it| it.current) {
            let before = (delivered.before(response.requested), read.before(response.requested));
            let (Some(was_delivered), Some(was_read)) = before else {
                continue;
            };
            tally.add_assertions(1);
            if response.delivered < was_delivered || response.read < was_read {
                tally.violated(response.told, || {
                    format!(
                        "a request by user {} at {} returned for {} the delivery mark {} and read mark {}, \
                         down from {was_delivered} and {was_read}",
                        response.user,
                        describe::timestamp(response.requested),
                        response.log,
                        response.delivered,
                        response.read
                    )
                });
            }
        }
    }
}
