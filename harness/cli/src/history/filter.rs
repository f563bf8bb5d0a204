//! Selects the events of a history by time, node, key, item and type.

use std::{borrow::Borrow, collections::BTreeMap, fmt::Display, mem};

use firedrill_core::{
    base::{HumanDuration, Nanos},
    history::{Event, FaultChange, ID_SET, LateAck, MigrationChange, Subject},
};
use serde::Serialize;
use serde_json::Value;

/// The filters as given on the command line.
#[derive(Debug, clap::Args)]
pub(super) struct Options {
    /// Only events that end at or after this time since the start of the run, such as 12.345s
    #[arg(long, value_name = "TIME")]
    from: Option<HumanDuration>,
    /// Only events that begin at or before this time
    #[arg(long, value_name = "TIME")]
    to: Option<HumanDuration>,
    /// Only this node's or gateway's operations, status and process events, and faults on it or its links
    #[arg(long = "node", value_name = "NAME")]
    nodes: Vec<String>,
    /// Only writes, deliveries and reads of this log, named as in counterexamples, such as c:12 or l:0-3
    #[arg(long = "key", value_name = "LOG")]
    keys: Vec<String>,
    /// Only attempts, acknowledgements, deliveries and reads of this item or message; reads list no other items
    #[arg(long = "item", value_name = "ID")]
    items: Vec<u64>,
    /// Only events of this type, such as op, delivered, read, fault, process, observed or violation
    #[arg(long = "type", value_name = "TYPE")]
    types: Vec<String>,
}

impl Options {
    pub(super) const fn is_empty(&self) -> bool {
        let has_values = !(self.nodes.is_empty() && self.keys.is_empty() && self.items.is_empty());
        self.from.is_none() && self.to.is_none() && self.types.is_empty() && !has_values
    }
}

#[derive(Debug, thiserror::Error)]
#[error("--from {0} is later than --to {1}: both count from the start of the run")]
pub(super) struct EmptyRange(HumanDuration, HumanDuration);

/// Applies [`Options`] to one event at a time, and remembers which of their values occurred.
pub(super) struct Filter<'a> {
    options: &'a Options,
    nodes: Values<String>,
    keys: Values<String>,
    items: Values<u64>,
    types: Values<String>,
    /// The latest time of any event.
    end_ms: u64,
    any_in_range: bool,
    any_selected: bool,
}

impl<'a> Filter<'a> {
    pub(super) fn new(options: &'a Options) -> Result<Self, EmptyRange> {
        if let (Some(from), Some(to)) = (options.from, options.to)
            && from > to
        {
            return Err(EmptyRange(from, to));
        }
        Ok(Self {
            options,
            nodes: Values::new(&options.nodes),
            keys: Values::new(&options.keys),
            items: Values::new(&options.items),
            types: Values::new(&options.types),
            end_ms: 0,
            any_in_range: false,
            any_selected: false,
        })
    }

    /// Returns the event if it matches. A read keeps only the wanted items, if there are any.
    pub(super) fn apply(&mut self, event: &Event) -> Option<Event> {
        if self.options.is_empty() {
            return Some(event.clone());
        }
        let (began_ms, ended_ms) = (round_to_ms(began(event)), round_to_ms(event.at()));
        let in_range = self.options.from.is_none_or(|from| from.as_millis() <= ended_ms)
            && self.options.to.is_none_or(|to| began_ms <= to.as_millis());
        self.end_ms = self.end_ms.max(ended_ms);
        self.any_in_range |= in_range;
        self.visit(event);
        let matches = [
            self.nodes.take(),
            self.keys.take(),
            self.items.take(),
            self.types.take(),
        ];
        if !in_range || matches.contains(&false) {
            return None;
        }
        self.any_selected = true;
        Some(self.narrow(event.clone()))
    }

    /// Describes each filter that no event has matched so far, or else that their combination matched none.
    pub(super) fn misses(&self) -> Vec<String> {
        let mut misses = Vec::new();
        if self.options.is_empty() {
            return misses;
        }
        if !self.any_in_range && self.options.from.or(self.options.to).is_some() {
            let end = HumanDuration::from_millis(self.end_ms);
            misses.push(format!("no event is in this time range; the history ends at {end}"));
        }
        misses.extend(
            self.nodes
                .misses("node", "`--type observed --type process` shows the nodes"),
        );
        misses.extend(
            self.keys
                .misses("key", "name a log with its prefix, as `--type read` shows it"),
        );
        misses.extend(
            self.items
                .misses("item", "give the number of a counterexample's `message N`"),
        );
        misses.extend(self.types.misses("type", "docs/history-format.md lists the types"));
        if misses.is_empty() && !self.any_selected {
            misses.push("each filter matches some events, but no event matches all of them".to_owned());
        }
        misses
    }

    /// Offers the event's type, nodes, logs and items to the filters.
    fn visit(&mut self, event: &Event) {
        let tag = match event {
            Event::Op(op) => {
                self.nodes.offer_all(op.node.iter().chain(&op.answered_by));
                self.keys.offer_all(op.subject.log());
                match &op.subject {
                    Subject::Item { item, .. } => self.items.offer(item),
                    Subject::Custom(subject) => self.visit_fields(&to_json(subject)),
                    Subject::Device { .. } | Subject::Nothing => {}
                }
                "op"
            }
            Event::Delivered(delivered) => {
                self.keys.offer(&delivered.log);
                self.items.offer_all(&delivered.item);
                "delivered"
            }
            Event::Read(read) => {
                self.keys.offer(&read.log);
                self.items.offer_all(read.items.iter().flat_map(|it| &it.item));
                "read"
            }
            Event::Notification(notification) => {
                self.visit_fields(&to_json(&notification.notice));
                "notification"
            }
            Event::HealthCheck(check) => {
                self.nodes.offer(&check.node);
                "health_check"
            }
            Event::Observed(observed) => {
                self.nodes.offer(&observed.node);
                "observed"
            }
            Event::Process(process) => {
                self.nodes.offer(&process.node);
                "process"
            }
            Event::Fault(fault) => {
                self.nodes.offer_all(fault.targets.iter().flat_map(|it| endpoints(it)));
                "fault"
            }
            Event::Migration(migration) => {
                match &migration.change {
                    MigrationChange::Moved { from, to, .. } => self.nodes.offer_all([from, to]),
                    MigrationChange::Membership { node, .. } => self.nodes.offer(node),
                    _ => {}
                }
                "migration"
            }
            Event::Phase(_) => "phase",
            Event::Session(_) => "session",
            Event::Harness(_) => "harness",
            Event::Host(_) => "host",
            Event::Violation(_) => "violation",
            Event::Custom(custom) => {
                let fields = to_json(custom);
                self.visit_fields(&fields);
                self.keys.offer_all(custom.client_read().map(|read| read.log));
                // It names no log, because only writes to this one can be acknowledged late.
                self.keys.offer_all(custom.get::<LateAck>().map(|_| ID_SET));
                return self.types.offer_all(fields["type"].as_str());
            }
        };
        self.types.offer(tag);
    }

    /// Searches a payload by the names of its fields, since any extension may have defined its type.
    fn visit_fields(&mut self, payload: &Value) {
        for element in payload.as_array().into_iter().flatten() {
            self.visit_fields(element);
        }
        for (name, value) in payload.as_object().into_iter().flatten() {
            match (name.as_str(), value) {
                ("node" | "gateway", Value::String(node)) => self.nodes.offer(node),
                ("log" | "key", Value::String(log)) => self.keys.offer(log),
                ("item", Value::Number(item)) => self.items.offer_all(&item.as_u64()),
                _ => self.visit_fields(value),
            }
        }
    }

    fn narrow(&self, event: Event) -> Event {
        match event {
            event if self.options.items.is_empty() => event,
            Event::Read(mut read) => {
                read.items.retain(|it| self.wants(it.item));
                read.changes.clear();
                Event::Read(read)
            }
            Event::Custom(custom) if custom.client_read().is_some() => {
                let mut fields = to_json(&custom);
                self.narrow_fields(&mut fields);
                serde_json::from_value(fields).unwrap_or(Event::Custom(custom))
            }
            event => event,
        }
    }

    fn narrow_fields(&self, payload: &mut Value) {
        match payload {
            Value::Array(list) => list.retain(|it| it.get("item").is_none_or(|item| self.wants(item.as_u64()))),
            Value::Object(fields) => fields.values_mut().for_each(|it| self.narrow_fields(it)),
            _ => {}
        }
    }

    fn wants(&self, item: Option<u64>) -> bool {
        item.is_some_and(|item| self.items.seen.contains_key(&item))
    }
}

/// The values of one filter.
struct Values<T> {
    /// Whether any event had each value.
    seen: BTreeMap<T, bool>,
    /// Whether the current event has one of them.
    matched: bool,
}

impl<T: Clone + Display + Ord> Values<T> {
    fn new(values: &[T]) -> Self {
        Self {
            seen: values.iter().map(|value| (value.clone(), false)).collect(),
            matched: false,
        }
    }

    fn offer<V: Ord + ?Sized>(&mut self, value: &V)
    where
        T: Borrow<V>,
    {
        if let Some(seen) = self.seen.get_mut(value) {
            (*seen, self.matched) = (true, true);
        }
    }

    fn offer_all<'v, V: Ord + ?Sized + 'v>(&mut self, values: impl IntoIterator<Item = &'v V>)
    where
        T: Borrow<V>,
    {
        values.into_iter().for_each(|value| self.offer(value));
    }

    /// Ends the current event, and returns whether it passes. Without values, every event does.
    fn take(&mut self) -> bool {
        mem::take(&mut self.matched) || self.seen.is_empty()
    }

    fn misses(&self, option: &str, hint: &str) -> Vec<String> {
        let missing = self.seen.iter().filter(|(_, seen)| !**seen);
        let describe = |(value, _): (&T, _)| format!("no event matches `--{option} {value}`; {hint}");
        missing.map(describe).collect()
    }
}

/// Returns the start of the interval that the event covers. [`Event::at`] is its end.
fn began(event: &Event) -> Nanos {
    match event {
        Event::Op(op) => op.sent,
        Event::HealthCheck(check) => check.sent,
        Event::Read(read) => read.began,
        Event::Observed(observed) => observed.requested.unwrap_or(observed.at),
        Event::Migration(migration) => migration.since,
        Event::Host(sample) => sample.from,
        Event::Custom(custom) => custom.began(),
        // Reports show these times, not that of the confirmation.
        Event::Fault(fault) => match fault.change {
            FaultChange::Installed { effective: at, .. } | FaultChange::Healed { healed: at, .. } => at,
            _ => fault.at,
        },
        _ => event.at(),
    }
}

/// Rounds as reports do, so that a time copied from one finds its event.
const fn round_to_ms(time: Nanos) -> u64 {
    time.0.saturating_add(500_000) / 1_000_000
}

/// Returns both ends of a link such as `n1->n2/peer`, or else the target itself.
fn endpoints(target: &str) -> [&str; 2] {
    let link = target.rsplit_once('/').and_then(|(ends, _plane)| ends.split_once("->"));
    link.map_or([target; 2], <[&str; 2]>::from)
}

fn to_json(payload: &impl Serialize) -> Value {
    // A payload that was read from a history has a registered type, so this cannot fail.
    serde_json::to_value(payload).unwrap_or_default()
}
