//! Checks that the operations of a `register` load are linearizable.

use std::collections::BTreeSet;

use firedrill_core::{
    base::Nanos,
    history::{FinalValue, Outcome, RegisterCall, RegisterOperation, RegisterReply},
};
use firedrill_linearizability::{Action, Histories, Limits, Operation, Value, Window, check};

use crate::{
    checks::{CheckAccumulator, Checker, describe},
    window::{AttemptSubject, History, SystemView},
};

/// The check `linearizable`.
#[derive(Debug)]
pub struct Linearizable;

/// One request to a register.
#[derive(Clone, Copy, Debug)]
pub struct Request<'a> {
    /// The key.
    pub key: &'a str,
    /// What was asked.
    pub call: RegisterCall,
    /// The answer, if it succeeded.
    pub reply: Option<RegisterReply>,
    /// Whether it certainly had no effect.
    pub has_failed: bool,
    /// When it was sent.
    pub sent: Nanos,
    /// When it ended.
    pub done: Nanos,
    /// The node that it went to. If that is not known, it is `final read` for a read after the load, and otherwise empty.
    pub origin: &'a str,
}

/// Returns each attempt of the load that was sent, and then the final reads.
pub fn requests(system: &SystemView) -> impl Iterator<Item = Request<'_>> {
    let sent = system.attempts_with_subject().filter(|it| it.outcome != Outcome::Shed);
    let load = sent.filter_map(|it| {
        let AttemptSubject::Other(subject) = it.subject else {
            return None;
        };
        let &RegisterOperation { ref key, call, reply } = subject.get()?;
        let origin = it.labels.node.as_deref().unwrap_or_default();
        Some(Request {
            key,
            call,
            reply,
            has_failed: it.outcome == Outcome::Failed,
            sent: it.sent,
            done: it.done,
            origin,
        })
    });
    load.chain(system.events::<FinalValue>().map(|it| Request {
        key: &it.key,
        call: RegisterCall::Read,
        reply: Some(it.reply),
        has_failed: false,
        sent: it.began,
        done: it.at,
        origin: it.node.as_deref().unwrap_or("final read"),
    }))
}

/// Fails if a client gave an answer that does not fit its request.
fn histories(system: &SystemView) -> Result<Histories, String> {
    use RegisterCall::{CompareAndSet, Read, Write};
    let (mut histories, value) = (Histories::new(), |number: u64| Value::Integer(number.cast_signed()));
    for it in requests(system).filter(|it| !it.has_failed) {
        let action = match (it.call, it.reply) {
            (Read, None) => continue,
            (Read, Some(RegisterReply::Value(found))) => Action::Read(found.map_or(Value::Nil, value)),
            (Write(new), None | Some(RegisterReply::Written)) => Action::Write(value(new)),
            (CompareAndSet(old, new), None | Some(RegisterReply::Written)) => {
                Action::CompareAndSet(value(old), value(new))
            }
            (CompareAndSet(old, _), Some(RegisterReply::Mismatch)) => Action::Mismatch(value(old)),
            (call, Some(reply)) => return Err(format!("the client answered {call:?} of {} with {reply:?}", it.key)),
        };
        let operation = Operation {
            call: it.sent.0,
            done: it.reply.map(|_| it.done.0),
            action,
            origin: it.origin.into(),
        };
        histories.entry(it.key.to_owned()).or_default().push(operation);
    }
    Ok(histories)
}

/// Requests often take less than a millisecond.
fn time(at: u64) -> String {
    format!("{:.4} s", Nanos(at).as_millis_f64() / 1e3)
}

/// Draws the smallest violating window of the first key that has one, as SVG.
#[must_use]
pub fn picture(system: &SystemView) -> Option<String> {
    let histories = histories(system).ok()?;
    let key = *check(&histories, &Value::Nil, Limits::default()).violated.first()?;
    Some(Window::find(&histories[key], &Value::Nil).svg(key, &time))
}

impl Checker for Linearizable {
    fn name(&self) -> &'static str {
        "linearizable"
    }

    fn description(&self) -> &'static str {
        "each register behaves like a single copy, on which an operation takes effect between its request and its answer"
    }

    fn evaluate(&self, _: &History, system: &SystemView, tally: &mut CheckAccumulator) {
        tally.if_not_exercised("no register was read");
        let histories = match histories(system) {
            Ok(histories) => histories,
            Err(problem) => return tally.inconclusive(|| problem),
        };
        let observations = histories
            .values()
            .flatten()
            .filter(|it| it.done.is_some() && it.action.observes());
        tally.add_assertions(observations.count() as u64);
        let began = |key: &str| Nanos(histories[key].iter().map(|it| it.call).min().unwrap_or(0));
        let outcome = check(&histories, &Value::Nil, Limits::default());
        for key in outcome.violated {
            tally.violated(began(key), || {
                let lines = Window::find(&histories[key], &Value::Nil).lines(&time);
                format!("no order explains these operations on {key}: {}", lines.join("; "))
            });
        }
        for (key, limit) in outcome.undecided {
            let at = describe::timestamp(began(key));
            tally.inconclusive(|| {
                format!("the search ran out of {limit} on {key}, first used at {at}; lower `operations_per_key`")
            });
        }
        let shows_a_write =
            |it: Request<'_>| matches!(it.reply, Some(RegisterReply::Written | RegisterReply::Value(Some(_))));
        if !histories.is_empty() && !requests(system).any(shows_a_write) {
            tally.inconclusive(|| "no write was acknowledged or read".to_owned());
        }
        let read = BTreeSet::from_iter(system.events::<FinalValue>().map(|it| &it.key));
        if let Some(key) = histories.keys().find(|key| !read.contains(key)) {
            tally.inconclusive(|| format!("{key} has no final read, so its last write may be lost"));
        }
    }
}
