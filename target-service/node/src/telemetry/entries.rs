//! Traces log entries through replication.
//!
//! Contexts are kept beside the log, in memory only, and sent beside the entries as [`TraceTag`]s. Every replica keeps
//! them, so that a new leader continues the traces of the old one.

use std::{collections::BTreeMap, ops::Range, time::SystemTime};

use firedrill_proto::chat::v1::{LogEntry, TraceTag};
use opentelemetry::{KeyValue, trace::SpanBuilder};

use crate::telemetry::span::{self, MessageId, Span, TraceContext, number, partition};

/// Contexts kept per shard. Those of the oldest entries are dropped first.
const TRACED_MAX: usize = 1024;

/// A span that later work continues, and the chat message that the work is for, if that is known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Parent {
    pub(crate) context: TraceContext,
    pub(crate) message: Option<MessageId>,
}

impl Parent {
    /// Reads a peer's tag. Returns `None` if its ids are invalid.
    pub(crate) fn from_tag(tag: &TraceTag, remote: bool) -> Option<Self> {
        let (trace, span) = (u128::from(tag.trace_high) << 64 | u128::from(tag.trace_low), tag.span);
        let (conversation, position) = (tag.conversation, tag.position);
        (trace != 0 && span != 0).then(|| Self {
            context: TraceContext { trace, span, remote },
            message: (position != 0).then_some(MessageId { conversation, position }),
        })
    }

    pub(super) fn tag(self, index: u64) -> TraceTag {
        TraceTag {
            trace_high: (self.context.trace >> 64) as u64,
            trace_low: self.context.trace as u64,
            span: self.context.span,
            index,
            conversation: self.message.map_or(0, |it| it.conversation),
            position: self.message.map_or(0, |it| it.position),
        }
    }
}

#[derive(Clone, Copy, Debug)]
struct TracedEntry {
    /// Distinguishes the entry from one that replaces it at the same index.
    term: u64,
    /// The proposer's `chat.replicate` span.
    parent: Parent,
    /// When the entry arrived from the leader. `None` on the proposer.
    received: Option<SystemTime>,
}

/// The traced entries of one shard.
#[derive(Debug)]
pub(crate) struct EntryTraces {
    shard: u32,
    /// By log index and span id. An entry that accepts an outbox batch can be part of several traces.
    traced: BTreeMap<(u64, u64), TracedEntry>,
}

impl EntryTraces {
    pub(crate) const fn new(shard: u32) -> Self {
        let traced = BTreeMap::new();
        Self { shard, traced }
    }

    /// Starts a span under each of `parents` for the entry that was just proposed. `kind` names its command.
    pub(crate) fn proposed(&mut self, (index, term): (u64, u64), kind: &'static str, parents: &[Parent]) -> Vec<Span> {
        let start = |&Parent { context, message }: &Parent| {
            let mut span = context.child(entry_span("chat.replicate", self.shard, index, term))?;
            span.set([KeyValue::new("chat.command", kind)]);
            span.set(message.map(MessageId::attribute));
            let context = span.context();
            let (parent, received) = (Parent { context, message }, None);
            self.insert(index, TracedEntry { term, parent, received });
            Some(span)
        };
        parents.iter().filter_map(start).collect()
    }

    /// Returns the tags to send with `entries`.
    pub(crate) fn tags(&self, entries: &[LogEntry]) -> Vec<TraceTag> {
        let tags = self.among(entries).map(|(index, it)| it.parent.tag(index));
        tags.collect()
    }

    /// Stores the tags that a leader sent with `entries`.
    pub(crate) fn received(&mut self, tags: &[TraceTag], entries: &[LogEntry]) {
        for tag in tags.iter().take(TRACED_MAX) {
            if let (Some(term), Some(parent)) = (term_at(entries, tag.index), Parent::from_tag(tag, true)) {
                let received = Some(span::now());
                self.insert(tag.index, TracedEntry { term, parent, received });
            }
        }
    }

    /// Returns the traced ones among `entries`, which are about to be written to the log.
    pub(crate) fn writes(&self, entries: &[LogEntry]) -> impl Iterator<Item = TracedWrite> {
        let shard = self.shard;
        self.among(entries)
            .map(move |(index, entry)| TracedWrite { shard, index, entry })
    }

    /// Returns the parents for work that results from the entry at `index` with `term`.
    pub(crate) fn parents(&self, index: u64, term: u64) -> impl Iterator<Item = Parent> {
        let at_index = self.between(index, index);
        at_index.filter(move |(_, it)| it.term == term).map(|(_, it)| it.parent)
    }

    fn among(&self, entries: &[LogEntry]) -> impl Iterator<Item = (u64, TracedEntry)> {
        let ends = entries.first().zip(entries.last());
        ends.into_iter()
            .flat_map(|(first, last)| self.between(first.index, last.index))
            .filter(|(index, it)| term_at(entries, *index) == Some(it.term))
    }

    fn between(&self, first: u64, last: u64) -> impl Iterator<Item = (u64, TracedEntry)> {
        let from_first = self.traced.range((first, 0)..).map(|(key, it)| (key.0, *it));
        from_first.take_while(move |(index, _)| *index <= last)
    }

    fn insert(&mut self, index: u64, entry: TracedEntry) {
        self.traced.insert((index, entry.parent.context.span), entry);
        if self.traced.len() > TRACED_MAX {
            self.traced.pop_first();
        }
    }
}

/// A traced entry that is being written to the log.
#[derive(Debug)]
pub(crate) struct TracedWrite {
    shard: u32,
    index: u64,
    entry: TracedEntry,
}

impl TracedWrite {
    /// Records the spans of the write, which became durable during `sync`.
    pub(crate) fn record(&self, sync: &Range<SystemTime>) {
        let TracedEntry { term, parent, received } = self.entry;
        let since = |name, start| entry_span(name, self.shard, self.index, term).with_start_time(start);
        let append = received.and_then(|at| parent.context.child(since("chat.append", at)));
        let parent = append.as_ref().map_or(parent.context, Span::context);
        let fsync = parent.child(since("chat.fsync", sync.start));
        fsync.into_iter().chain(append).for_each(|span| span.end_at(sync.end));
    }
}

fn entry_span(name: &'static str, shard: u32, index: u64, term: u64) -> SpanBuilder {
    SpanBuilder::from_name(name).with_attributes([
        partition(shard),
        number("chat.raft.index", index),
        number("chat.raft.term", term),
    ])
}

/// Returns the term of the entry at `index` among the consecutive `entries`.
fn term_at(entries: &[LogEntry], index: u64) -> Option<u64> {
    let offset = usize::try_from(index.checked_sub(entries.first()?.index)?).ok()?;
    Some(entries.get(offset)?.term)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(index: u64, term: u64) -> [LogEntry; 1] {
        [LogEntry {
            index,
            term,
            ..LogEntry::default()
        }]
    }

    fn tag(index: u64) -> TraceTag {
        TraceTag {
            trace_high: 1,
            trace_low: 2,
            span: 3,
            index,
            conversation: 4,
            position: 5,
        }
    }

    #[test]
    fn tag_applies_only_to_its_own_entry() {
        let mut traces = EntryTraces::new(0);
        let invalid = TraceTag { span: 0, ..tag(7) };
        traces.received(&[tag(6), tag(7), tag(8), invalid], &entry(7, 2));
        assert_eq!(traces.traced.len(), 1);
        assert_eq!(traces.tags(&entry(7, 2)), [tag(7)]);
        assert_eq!(traces.tags(&entry(7, 3)), [], "another leader replaced the entry");
        assert_eq!((traces.parents(7, 2).count(), traces.parents(7, 3).count()), (1, 0));
    }

    #[test]
    fn oldest_entries_are_forgotten() {
        let mut traces = EntryTraces::new(0);
        for index in 0..=TRACED_MAX as u64 {
            traces.received(&[tag(index)], &entry(index, 1));
        }
        assert_eq!((traces.parents(0, 1).count(), traces.parents(1, 1).count()), (0, 1));
    }
}
