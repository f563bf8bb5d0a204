//! The spans of an operation's trace.

use firedrill_core::{
    base::Nanos,
    history::{Delivered, Operation, Outcome, Subject, TraceContext, TraceIds},
};
use firedrill_report::trace::{Span, SpanKind};

use super::outcome;

/// Returns the span from an operation's scheduled time to the end of its `last` attempt. `reason` is why it was kept.
pub(super) fn root(ids: TraceIds, system_kind: &str, last: &Operation, faults: &[&str], reason: &str) -> Span {
    let name = last.class.name();
    let mut span = Span::new(
        ids.operation(last.id, 0),
        None,
        name.to_owned(),
        (last.intended, last.done),
    );
    span.set("firedrill.system", &last.system);
    span.set("firedrill.class", name);
    span.set("firedrill.operation.id", last.id);
    span.set("firedrill.attempts", u64::from(last.attempt));
    span.set("firedrill.probe", last.probe);
    span.set("firedrill.sampling.reason", reason);
    if !last.shard.is_empty() {
        span.set("firedrill.shard", &last.shard);
    }
    if !faults.is_empty() {
        // Viewers can search attributes, but not links.
        span.set("firedrill.fault.ids", &faults.join(","));
        span.links.extend(faults.iter().map(|id| ids.fault(id)));
    }
    if let Subject::Item {
        log,
        position,
        recipients,
        group,
        ..
    } = &last.subject
        && (*group || !recipients.is_empty())
    {
        span.kind = SpanKind::Producer;
        messaging(&mut span, system_kind, "send", log, *position);
        if let Some(shard) = last.shard.strip_prefix("shard:") {
            span.set("messaging.destination.partition.id", shard);
        }
    }
    set_outcome(&mut span, last);
    span
}

pub(super) fn attempt(ids: TraceIds, attempt: &Operation) -> Span {
    let (context, root) = (
        ids.operation(attempt.id, attempt.attempt.into()),
        ids.operation(attempt.id, 0),
    );
    let name = format!("{} attempt", attempt.class.name());
    let mut span = Span::new(context, Some(root.span), name, (attempt.sent, attempt.done));
    span.kind = SpanKind::Client;
    span.set("firedrill.attempt", u64::from(attempt.attempt));
    if let Some(node) = attempt.node.as_ref().or(attempt.answered_by.as_ref()) {
        span.set("firedrill.node", node);
    }
    set_outcome(&mut span, attempt);
    span
}

/// Returns the span from a message's scheduled time to its arrival on one device.
pub(super) fn delivery(context: TraceContext, root: u64, kind: &str, intended: Nanos, delivery: &Delivered) -> Span {
    let mut span = Span::new(context, Some(root), "receive".to_owned(), (intended, delivery.at));
    span.kind = SpanKind::Consumer;
    span.set("firedrill.session", delivery.session);
    messaging(&mut span, kind, "receive", &delivery.log, Some(delivery.position));
    span
}

fn messaging(span: &mut Span, system_kind: &str, operation: &str, log: &str, position: Option<u64>) {
    span.set("messaging.system.name", system_kind);
    span.set("messaging.operation.name", operation);
    span.set("messaging.operation.type", operation);
    if let Some(position) = position {
        let log = log.split_once(':').map_or(log, |(_, name)| name);
        span.set("messaging.message.id", &format!("{log}:{position}"));
    }
}

fn set_outcome(span: &mut Span, attempt: &Operation) {
    let outcome = outcome(attempt);
    span.set("firedrill.outcome", outcome.as_str());
    if outcome != Outcome::Ok {
        let error = attempt.error.as_deref().unwrap_or("_OTHER");
        span.fail(error, error);
    }
}
