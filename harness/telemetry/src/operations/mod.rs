//! Turns a sample of the operations into traces: a root span, a span per attempt and a span per delivery.
//!
//! An operation for which the system recorded spans is always kept. Of the others, failed and slow ones are kept up to
//! a rate. The choice depends only on the history.

mod spans;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};

use firedrill_core::{
    base::{Nanos, RateLimit},
    history::{
        Class, Delivered, Event, FaultChange, FaultEvent, Header, Operation, Outcome, Subject, TraceContext, TraceIds,
        is_application_error,
    },
};
use firedrill_report::trace::Span;

/// Further operations kept per second and class because an attempt failed.
const FAILED_PER_S: u32 = 20;
/// Further operations kept per second and class because they were slow.
const SLOW_PER_S: u32 = 5;
/// An operation is slow if it takes this many times the typical latency of its class.
const SLOW_FACTOR: f64 = 10.0;
/// The weight of one operation in the typical latency.
const LATENCY_WEIGHT: f64 = 0.01;
/// Maximum number of attempt spans, delivery spans and links of one trace.
const PER_TRACE_MAX: usize = 32;
/// Maximum number of unfinished operations remembered per system.
const UNFINISHED_MAX: usize = 20_000;
/// Maximum number of sent messages remembered per system, to match their deliveries.
const SENT_MAX: usize = 200_000;
/// Maximum number of faults remembered for links.
const FAULTS_MAX: usize = 256;

/// An operation or delivery that has ended, for the metrics.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Finished {
    pub(crate) class: Class,
    pub(crate) outcome: Outcome,
    pub(crate) intended: Nanos,
    pub(crate) done: Nanos,
    /// Its trace, if that was kept.
    pub(crate) trace: Option<TraceContext>,
}

/// The spans and finished operations that events produced.
#[derive(Debug, Default)]
pub(crate) struct Output {
    pub(crate) spans: Vec<Span>,
    pub(crate) finished: Vec<Finished>,
}

/// Follows a history and produces the traces of its operations.
#[derive(Debug)]
pub(crate) struct OperationTraces {
    ids: TraceIds,
    systems: BTreeMap<String, SystemState>,
    faults: VecDeque<Fault>,
}

#[derive(Debug, Default)]
struct SystemState {
    kind: String,
    /// The earlier attempts of operations that are being retried.
    attempts: BTreeMap<u64, Vec<Operation>>,
    /// Deliveries that arrived before their message was acknowledged.
    early: BTreeMap<u64, Vec<Delivered>>,
    sent: BTreeMap<u64, Sent>,
    /// By class and whether a probe sends the operations, so that probes do not use up the load's budget.
    budgets: BTreeMap<(Class, bool), Budget>,
}

#[derive(Debug)]
struct Sent {
    intended: Nanos,
    /// The number of delivery spans so far, or `None` if the trace was not kept.
    delivery_spans: Option<u8>,
}

#[derive(Debug)]
struct Fault {
    id: String,
    from: Nanos,
    to: Option<Nanos>,
}

#[derive(Debug, Default)]
struct Budget {
    failed: RateLimit,
    slow: RateLimit,
    /// A moving average of the logarithm of the latency, which outliers move little.
    typical_log: Option<f64>,
}

impl Budget {
    /// Returns why the operation that ended with `last` is kept, or `None` if it is not.
    fn keep(&mut self, last: &Operation) -> Option<&'static str> {
        let latency_log = last.done.since(last.intended).as_secs_f64().max(1e-6).ln();
        let typical_log = self.typical_log.get_or_insert(latency_log);
        if last.attempt > 1 || outcome(last) != Outcome::Ok {
            return (last.traced || self.failed.admit(last.done, FAILED_PER_S)).then_some("failed");
        }
        if latency_log - *typical_log > SLOW_FACTOR.ln() {
            return (last.traced || self.slow.admit(last.done, SLOW_PER_S)).then_some("slow");
        }
        *typical_log += (latency_log - *typical_log) * LATENCY_WEIGHT;
        last.traced.then_some("sampled")
    }
}

/// Returns an attempt's outcome. As in the recovery metrics, a refusal by an application rule counts as served.
pub(crate) fn outcome(attempt: &Operation) -> Outcome {
    match attempt.outcome {
        Outcome::Failed if is_application_error(attempt.error.as_deref()) => Outcome::Ok,
        outcome => outcome,
    }
}

impl OperationTraces {
    pub(crate) fn new(header: &Header) -> Self {
        let systems = header.plan.systems.iter();
        let state = |kind| SystemState {
            kind,
            ..SystemState::default()
        };
        Self {
            ids: TraceIds::of(header),
            systems: systems.map(|it| (it.name.clone(), state(it.kind.clone()))).collect(),
            faults: VecDeque::new(),
        }
    }

    pub(crate) fn on_event(&mut self, event: &Event, output: &mut Output) {
        match event {
            Event::Op(attempt) => self.on_attempt(attempt, output),
            Event::Delivered(delivery) if !delivery.repeated_on_wire => {
                if let Some(system) = self.systems.get_mut(&delivery.system) {
                    system.on_delivery(self.ids, delivery, output);
                }
            }
            Event::Fault(event) => self.on_fault(event),
            _ => {}
        }
    }

    fn on_attempt(&mut self, attempt: &Operation, output: &mut Output) {
        let Some(system) = self.systems.get_mut(&attempt.system) else {
            return;
        };
        if !attempt.last {
            return remember(&mut system.attempts, attempt.id, attempt);
        }
        let earlier = system.attempts.remove(&attempt.id).unwrap_or_default();
        let budget = system.budgets.entry((attempt.class, attempt.probe)).or_default();
        let reason = budget.keep(attempt);
        if let Some(reason) = reason {
            let overlaps = |it: &&Fault| it.from <= attempt.done && it.to.is_none_or(|to| to >= attempt.intended);
            let faults = self.faults.iter().filter(overlaps).take(PER_TRACE_MAX);
            let faults: Vec<&str> = faults.map(|fault| fault.id.as_str()).collect();
            output
                .spans
                .push(spans::root(self.ids, &system.kind, attempt, &faults, reason));
            let sent = earlier.iter().chain([attempt]).filter(|it| it.outcome != Outcome::Shed);
            output.spans.extend(sent.map(|it| spans::attempt(self.ids, it)));
        }
        output.finished.push(Finished {
            class: attempt.class,
            outcome: outcome(attempt),
            intended: attempt.intended,
            done: attempt.done,
            trace: reason.map(|_| self.ids.operation(attempt.id, 0)),
        });
        if let Subject::Item { recipients, group, .. } = &attempt.subject
            && (*group || !recipients.is_empty())
        {
            let sent = Sent {
                intended: attempt.intended,
                delivery_spans: reason.map(|_| 0),
            };
            if system.sent.len() >= SENT_MAX {
                system.sent.pop_first();
            }
            system.sent.insert(attempt.id, sent);
            for delivery in system.early.remove(&attempt.id).unwrap_or_default() {
                system.on_delivery(self.ids, &delivery, output);
            }
        }
    }

    fn on_fault(&mut self, event: &FaultEvent) {
        let index = self.faults.iter().position(|fault| fault.id == event.id);
        match (&event.change, index) {
            (FaultChange::Skipped { .. }, Some(index)) => drop(self.faults.remove(index)),
            (FaultChange::Healed { healed, .. }, Some(index)) => self.faults[index].to = Some(*healed),
            (FaultChange::Installed { effective, .. }, Some(index)) => self.faults[index].from = *effective,
            // Operations can fail before the fault is confirmed, so it counts from its request until then.
            (FaultChange::Requested | FaultChange::Installed { .. }, None) => {
                if self.faults.len() >= FAULTS_MAX {
                    let healed = self.faults.iter().position(|fault| fault.to.is_some());
                    self.faults.remove(healed.unwrap_or(0));
                }
                self.faults.push_back(Fault {
                    id: event.id.clone(),
                    from: event.at,
                    to: None,
                });
            }
            _ => {}
        }
    }
}

impl SystemState {
    fn on_delivery(&mut self, ids: TraceIds, delivery: &Delivered, output: &mut Output) {
        let Some(item) = delivery.item else { return };
        let Some(sent) = self.sent.get_mut(&item) else {
            return remember(&mut self.early, item, delivery);
        };
        let mut trace = None;
        if let Some(count) = sent
            .delivery_spans
            .as_mut()
            .filter(|it| usize::from(**it) < PER_TRACE_MAX)
        {
            // Attempts count up from 1, so deliveries count down.
            let context = ids.operation(item, u64::MAX - u64::from(*count));
            let root = ids.operation(item, 0).span;
            output
                .spans
                .push(spans::delivery(context, root, &self.kind, sent.intended, delivery));
            *count += 1;
            trace = Some(context);
        }
        output.finished.push(Finished {
            class: Class::Deliver,
            outcome: Outcome::Ok,
            intended: sent.intended,
            done: delivery.at,
            trace,
        });
    }
}

/// Adds `event` to the list of operation `id`, within the limits. The oldest operation is forgotten first.
fn remember<T: Clone>(lists: &mut BTreeMap<u64, Vec<T>>, id: u64, event: &T) {
    let list = lists.entry(id).or_default();
    if list.len() < PER_TRACE_MAX {
        list.push(event.clone());
    }
    if lists.len() > UNFINISHED_MAX {
        lists.pop_first();
    }
}
