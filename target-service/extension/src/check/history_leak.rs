//! Checks that a group member cannot read messages from before joining. A query result includes the log's last
//! position, which identifies the membership span; the result must not start before that span.

use firedrill_analysis::{
    checks::{CheckAccumulator, Checker, describe, register_checker},
    window::{History, SystemView},
};

use super::membership_leak::{group_logs, membership_spans};
use crate::history::{Answer, QueryResult, memberships};

pub(crate) struct HistoryLeak;

register_checker!(HistoryLeak);

impl Checker for HistoryLeak {
    fn name(&self) -> &'static str {
        "history-leak"
    }

    fn description(&self) -> &'static str {
        "a group member reads only messages sent since joining"
    }

    fn evaluate(&self, _: &History, system: &SystemView, tally: &mut CheckAccumulator) {
        tally.if_not_exercised("no user who joined a group after its creation read it");
        let groups = group_logs(system);
        let memberships = memberships(system);
        for query in system.events::<QueryResult>() {
            let Answer::Log { log, last_position, .. } = &query.answer else {
                continue;
            };
            // An empty result has nothing to check.
            if query.answer.span().is_none() {
                continue;
            }
            let Some(group) = memberships.get(log) else {
                // Direct conversations have no membership changes.
                if groups.contains(log.as_str()) {
                    tally.inconclusive(|| format!("the membership of {log} is unknown: it has no complete final read"));
                }
                continue;
            };
            let span = group.readable_span(query.user, *last_position);
            let (Some(span), Some((first, _))) = (span, query.answer.span()) else {
                continue;
            };
            // Nothing precedes the group's creation.
            if span.joined <= 1 {
                continue;
            }
            tally.add_assertions(1);
            if first < span.joined {
                tally.violated(query.ended, || {
                    format!(
                        "user {} read {log} at {} from position {first} on (group membership: {})",
                        query.user,
                        describe::timestamp(query.ended),
                        membership_spans(group, query.user)
                    )
                });
            }
        }
    }
}
