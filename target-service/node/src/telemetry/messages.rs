//! Traces chat messages from their commit, through the outbox, to the recipients' streams.

use std::{
    collections::{BTreeMap, VecDeque, btree_map::Entry},
    time::SystemTime,
};

use firedrill_proto::chat::v1::{Delivery, OutboxItem, TraceTag};
use opentelemetry::trace::{SpanBuilder, SpanKind};

use crate::telemetry::{
    entries::Parent,
    span::{self, MessageId, Span, TraceContext, messaging_attributes, number, partition},
};

/// Messages remembered per table. The oldest are dropped first.
const MESSAGES_MAX: usize = 1024;
/// Deliveries recorded per message and shard, so that a large group does not flood the collector.
const DELIVERIES_MAX: u32 = 16;

#[derive(Debug)]
struct TracedMessage {
    parent: TraceContext,
    since: SystemTime,
    deliveries: u32,
}

/// The most recent traced messages that are waiting in an outbox or for delivery.
#[derive(Debug)]
pub(crate) struct MessageTraces {
    shard: u32,
    traced: BTreeMap<MessageId, TracedMessage>,
    order: VecDeque<MessageId>,
}

impl MessageTraces {
    pub(crate) const fn new(shard: u32) -> Self {
        Self {
            shard,
            traced: BTreeMap::new(),
            order: VecDeque::new(),
        }
    }

    /// Makes `parent` the parent of the message's further spans.
    pub(crate) fn insert(&mut self, id: MessageId, parent: TraceContext) {
        let message = TracedMessage {
            parent,
            since: span::now(),
            deliveries: 0,
        };
        if self.traced.insert(id, message).is_none() {
            self.order.push_back(id);
        }
        if self.order.len() > MESSAGES_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.traced.remove(&oldest);
        }
    }

    /// Records that `delivery` was pushed to a stream of `device`. The span covers the wait for that stream.
    pub(crate) fn delivered(&mut self, delivery: &Delivery, device: u32) {
        let (conversation, position) = (delivery.conversation, delivery.position);
        let id = MessageId { conversation, position };
        let Some(message) = self.traced.get_mut(&id).filter(|it| it.deliveries < DELIVERIES_MAX) else {
            return;
        };
        message.deliveries += 1;
        let builder = producer("chat.deliver", "deliver", id, self.shard).with_start_time(message.since);
        if let Some(mut span) = message.parent.child(builder) {
            span.set([
                number("chat.device", device),
                number("chat.sequence", delivery.sequence),
            ]);
            span.end();
        }
    }
}

/// The spans of one outbox's unacknowledged messages, which its send window bounds.
#[derive(Debug)]
pub(crate) struct ForwardSpans {
    /// The span and the number of sends, by outbox sequence.
    open: BTreeMap<u64, (Span, u32)>,
}

impl ForwardSpans {
    pub(crate) const fn new() -> Self {
        Self { open: BTreeMap::new() }
    }

    /// Records that `items` are being sent to shard `to`, and returns their tags. A resent item keeps its span.
    pub(crate) fn sent(&mut self, items: &[OutboxItem], to: u32, messages: &MessageTraces) -> Vec<TraceTag> {
        let tag = |item: &OutboxItem| {
            let id = message_of(item)?;
            let (span, attempts) = match self.open.entry(item.outbox_sequence) {
                Entry::Occupied(open) => open.into_mut(),
                Entry::Vacant(new) => {
                    let parent = messages.traced.get(&id)?.parent;
                    new.insert((parent.child(producer("chat.forward", "forward", id, to))?, 0))
                }
            };
            *attempts = attempts.saturating_add(1);
            let (context, message) = (span.context(), Some(id));
            Some(Parent { context, message }.tag(0))
        };
        items.iter().filter_map(tag).collect()
    }

    /// Ends the spans of the items up to sequence `through`.
    pub(crate) fn acknowledged(&mut self, through: u64) {
        for (_, (mut span, attempts)) in self.open.extract_if(..=through, |_, _| true) {
            span.set([number("chat.attempts", attempts)]);
            span.end();
        }
    }
}

/// Returns the parents that a batch's `tags` name for `items`, at most one for each.
pub(crate) fn parents_of(items: &[OutboxItem], tags: &[TraceTag], remote: bool) -> Vec<Parent> {
    let parents = tags.iter().filter_map(|tag| Parent::from_tag(tag, remote));
    let parents: BTreeMap<_, _> = parents.filter_map(|it| Some((it.message?, it))).collect();
    let parent = |item| parents.get(&message_of(item)?).copied();
    items.iter().filter_map(parent).collect()
}

/// Returns the id of the chat message in `item`, or `None` if it carries something else.
fn message_of(item: &OutboxItem) -> Option<MessageId> {
    let (conversation, position) = (item.conversation, item.position);
    (position != 0 && item.receipt.is_none() && item.change.is_none()).then_some(MessageId { conversation, position })
}

fn producer(name: &'static str, operation: &'static str, id: MessageId, shard: u32) -> SpanBuilder {
    let attributes = messaging_attributes(operation).into_iter();
    SpanBuilder::from_name(name)
        .with_kind(SpanKind::Producer)
        .with_attributes(attributes.chain([id.attribute(), partition(shard)]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oldest_messages_are_forgotten() {
        let id = |position| MessageId {
            conversation: 1,
            position,
        };
        let parent = TraceContext {
            trace: 1,
            span: 1,
            remote: true,
        };
        let mut messages = MessageTraces::new(0);
        for position in (0..=MESSAGES_MAX as u64).rev() {
            messages.insert(id(position), parent);
            messages.insert(id(position), parent);
        }
        assert_eq!(messages.traced.len(), MESSAGES_MAX);
        assert!(!messages.traced.contains_key(&id(MESSAGES_MAX as u64)));
    }
}
