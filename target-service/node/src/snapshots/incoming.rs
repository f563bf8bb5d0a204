//! Reassembles snapshot chunks from peers into a sink, and returns the Raft message once the snapshot is complete.

use std::{collections::BTreeMap, time::Duration};

use chat_state::{consensus::Malformed, storage::StorageError};
use firedrill_proto::chat::v1::{RaftMessage, RaftMessageKind, SnapshotAck, SnapshotChunk};
use xxhash_rust::xxh3::Xxh3Default;

use super::Digest;

/// Receives the chunks of a snapshot in order.
pub(crate) trait Sink {
    /// Consumes the next chunk.
    ///
    /// # Errors
    /// Fails if the data is malformed or the disk fails. The snapshot is then discarded.
    fn take(&mut self, part: &[u8]) -> Result<(), SnapshotRejection>;
}

/// The snapshots being received, at most one per shard.
#[derive(Debug)]
pub(crate) struct Incoming<S> {
    transfers: BTreeMap<u32, Transfer<S>>,
    /// Shards that accept no snapshot until the given time.
    backoff_until: BTreeMap<u32, Duration>,
}

impl<S> Default for Incoming<S> {
    fn default() -> Self {
        let (transfers, backoff_until) = (BTreeMap::new(), BTreeMap::new());
        Self {
            transfers,
            backoff_until,
        }
    }
}

#[derive(Debug)]
struct Transfer<S> {
    /// The leader's term.
    term: u64,
    index: u64,
    total: u64,
    digest: u64,
    received: u64,
    hash: Digest,
    sink: S,
    last_chunk_at: Duration,
}

/// The result of an accepted chunk.
#[derive(Debug, PartialEq)]
pub(crate) struct AcceptedChunk<S> {
    /// The acknowledgement to send.
    pub(crate) ack: SnapshotAck,
    /// The Raft message and the filled sink, once the snapshot is complete.
    pub(crate) complete: Option<(RaftMessage, S)>,
}

/// Why a chunk or snapshot was rejected.
#[derive(Debug)]
pub(crate) enum SnapshotRejection {
    /// It is malformed.
    Malformed(Malformed),
    /// It cannot be stored.
    Failed(StorageError),
}

impl<S: Sink> Incoming<S> {
    /// Accepts a chunk. Returns `None` if it belongs to a superseded snapshot. `begin` creates the sink for a snapshot
    /// of the given size.
    ///
    /// # Errors
    /// Fails if the chunk is malformed, the digest does not match or the disk fails. The last two discard the partial
    /// snapshot.
    pub(crate) fn take(
        &mut self,
        shard: u32,
        chunk: SnapshotChunk,
        now: Duration,
        begin: impl FnOnce(u64) -> Result<S, StorageError>,
    ) -> Result<Option<AcceptedChunk<S>>, SnapshotRejection> {
        let bad = |what, value: String| Err(SnapshotRejection::Malformed(Malformed { what, value }));
        let Some(head) = chunk.head else {
            return bad("snapshot chunk", "no Raft message".to_owned());
        };
        let Some(snapshot) = head.snapshot.as_ref().filter(|it| it.data.is_empty()) else {
            return bad("snapshot chunk", "no snapshot metadata, or inline data".to_owned());
        };
        let end = chunk.offset.checked_add(chunk.data.len() as u64);
        if end.is_none_or(|end| end > chunk.total) {
            let value = format!("{} bytes at {} of {}", chunk.data.len(), chunk.offset, chunk.total);
            return bad("snapshot chunk range", value);
        }
        let index = snapshot.index;
        // Remove the transfer and reinsert it only on success, so that an error discards it.
        let mut part = match self.transfers.remove(&shard) {
            Some(part) if (part.index, part.digest, part.total) == (index, chunk.digest, chunk.total) => part,
            // Within a term, a leader's snapshots only get newer, so this chunk is a straggler.
            Some(newer) if (head.term, index) <= (newer.term, newer.index) => {
                self.transfers.insert(shard, newer);
                return Ok(None);
            }
            other => {
                // Free the staging file for the new snapshot.
                drop(other);
                Transfer {
                    term: head.term,
                    index,
                    total: chunk.total,
                    digest: chunk.digest,
                    received: 0,
                    hash: Digest(Xxh3Default::new()),
                    sink: begin(chunk.total).map_err(SnapshotRejection::Failed)?,
                    last_chunk_at: now,
                }
            }
        };
        part.term = part.term.max(head.term);
        part.last_chunk_at = now;
        if chunk.offset == part.received {
            part.sink.take(&chunk.data)?;
            part.hash.0.update(&chunk.data);
            part.received += chunk.data.len() as u64;
        }
        let ack = SnapshotAck {
            index,
            digest: chunk.digest,
            received: part.received,
        };
        if ack.received < chunk.total {
            self.transfers.insert(shard, part);
            return Ok(Some(AcceptedChunk { ack, complete: None }));
        }
        if part.hash.0.digest() != part.digest {
            return bad(
                "snapshot digest",
                format!("differs from the announced {:#018x}", part.digest),
            );
        }
        let complete = Some((head, part.sink));
        Ok(Some(AcceptedChunk { ack, complete }))
    }

    /// Discards transfers that have been idle for `timeout`, and expired backoffs.
    pub(crate) fn sweep(&mut self, now: Duration, timeout: Duration) {
        self.transfers
            .retain(|_, part| now.saturating_sub(part.last_chunk_at) < timeout);
        self.backoff_until.retain(|_, until| now < *until);
    }

    /// Ignores a shard's snapshots until `until`, because they cannot be stored.
    pub(crate) fn back_off(&mut self, shard: u32, until: Duration) {
        self.backoff_until.insert(shard, until);
    }

    /// Returns whether a shard's snapshots are currently ignored.
    pub(crate) fn is_backing_off(&self, shard: u32, now: Duration) -> bool {
        self.backoff_until.get(&shard).is_some_and(|until| now < *until)
    }

    /// Discards a shard's partial snapshot.
    pub(crate) fn forget(&mut self, shard: u32) {
        self.transfers.remove(&shard);
    }

    /// Returns the number of partial snapshots.
    pub(crate) fn len(&self) -> usize {
        self.transfers.len()
    }
}

/// Returns whether a chunk's head is a Raft snapshot message.
pub(crate) fn is_snapshot(chunk: &SnapshotChunk) -> bool {
    let kind = chunk.head.as_ref().map(RaftMessage::kind);
    kind == Some(RaftMessageKind::Snapshot)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use firedrill_proto::chat::v1::Snapshot;
    use proptest::prelude::*;

    use super::{super::outgoing::Outgoing, *};

    impl Sink for Vec<u8> {
        fn take(&mut self, part: &[u8]) -> Result<(), SnapshotRejection> {
            self.extend_from_slice(part);
            Ok(())
        }
    }

    /// Accepts a chunk into an in-memory sink.
    fn take(
        incoming: &mut Incoming<Vec<u8>>,
        chunk: &SnapshotChunk,
        now: Duration,
    ) -> Result<Option<AcceptedChunk<Vec<u8>>>, SnapshotRejection> {
        incoming.take(0, chunk.clone(), now, |_| Ok(Vec::new()))
    }

    fn message(term: u64, index: u64, bytes: usize) -> RaftMessage {
        let data: Vec<u8> = (0..bytes).map(|at| (at * 7 % 253) as u8).collect();
        let mut message = RaftMessage {
            to: 2,
            term,
            snapshot: Some(Snapshot {
                index,
                term,
                data: data.into(),
                ..Snapshot::default()
            }),
            ..RaftMessage::default()
        };
        message.set_kind(RaftMessageKind::Snapshot);
        message
    }

    fn chunks(message: RaftMessage, chunk_bytes: usize) -> Vec<SnapshotChunk> {
        let mut outgoing = Outgoing::new(chunk_bytes, 0, Duration::MAX);
        outgoing.start_inline(0, message, Duration::ZERO);
        let mut out = Vec::new();
        while outgoing.len() > 0 {
            let mut ack = SnapshotAck::default();
            outgoing
                .pump(Duration::ZERO, |_, _, chunk| {
                    ack.index = chunk.head.as_ref().unwrap().snapshot.as_ref().unwrap().index;
                    ack.digest = chunk.digest;
                    ack.received = chunk.offset + chunk.data.len() as u64;
                    out.push(chunk);
                })
                .unwrap();
            outgoing.acknowledged(2, 0, &ack, Duration::ZERO);
        }
        out
    }

    proptest! {
        /// The snapshot arrives intact despite loss, duplication and reordering.
        #[test]
        fn snapshot_survives_unreliable_network(
            bytes in 0usize..3000,
            chunk_bytes in 1usize..700,
            bad in proptest::collection::vec((0u8..4, 0usize..8), 0..200),
        ) {
            let sent = message(3, 9, bytes);
            let mut outgoing = Outgoing::new(chunk_bytes, 0, Duration::from_millis(5));
            outgoing.start_inline(0, sent.clone(), Duration::ZERO);
            let (mut incoming, mut network, mut bad) = (Incoming::default(), Vec::new(), bad.into_iter());
            let mut received = None;
            for ms in 0..20_000 {
                let now = Duration::from_millis(ms);
                outgoing.pump(now, |_, _, chunk| network.push(chunk)).unwrap();
                let (fate, pick) = bad.next().unwrap_or((3, 0));
                if network.is_empty() {
                    continue;
                }
                let chunk = match fate {
                    0 => { network.remove(pick % network.len()); continue }
                    1 => network[pick % network.len()].clone(),
                    2 => { let at = pick % network.len(); network.remove(at) }
                    _ => network.remove(0),
                };
                if let Some(accepted) = take(&mut incoming, &chunk, now).unwrap() {
                    outgoing.acknowledged(2, 0, &accepted.ack, now);
                    if accepted.complete.is_some() {
                        received = accepted.complete;
                        break;
                    }
                }
            }
            let received = received.map(|(mut head, data)| {
                head.snapshot.as_mut().unwrap().data = data.into();
                head
            });
            prop_assert_eq!(received, Some(sent));
            prop_assert_eq!(incoming.len(), 0);
        }

        /// Random input yields an error or an incomplete transfer, never a panic or a snapshot.
        #[test]
        fn random_chunks_never_complete_a_snapshot(
            total: u64, digest: u64, offset: u64,
            data in proptest::collection::vec(any::<u8>(), 0..50),
        ) {
            let head = chunks(message(3, 9, 0), 1).remove(0).head;
            let chunk = SnapshotChunk { head, total, digest, offset, data: data.into() };
            let accepted = take(&mut Incoming::default(), &chunk, Duration::ZERO);
            prop_assert!(accepted.is_err() || accepted.unwrap().unwrap().complete.is_none());
        }
    }

    #[test]
    fn corrupt_chunk_restarts_the_snapshot() {
        let mut incoming = Incoming::default();
        let mut sent = chunks(message(3, 9, 30), 10);
        let mut data = sent[1].data.to_vec();
        data[3] ^= 1;
        sent[1].data = data.into();
        let (last, before) = sent.split_last().unwrap();
        for chunk in before {
            assert!(take(&mut incoming, chunk, Duration::ZERO).unwrap().is_some());
        }
        let refused = take(&mut incoming, last, Duration::ZERO);
        assert_matches!(&refused, Err(SnapshotRejection::Malformed(it)) if it.what == "snapshot digest");
        let restarted = take(&mut incoming, last, Duration::ZERO).unwrap().unwrap();
        assert_eq!(restarted.ack.received, 0);
    }

    #[test]
    fn straggler_does_not_replace_newer_snapshot() {
        let mut incoming = Incoming::default();
        let (old, young) = (chunks(message(3, 9, 30), 10), chunks(message(3, 12, 30), 10));
        take(&mut incoming, &young[0], Duration::ZERO).unwrap();
        assert_eq!(take(&mut incoming, &old[0], Duration::ZERO).unwrap(), None);
        let next = take(&mut incoming, &young[1], Duration::ZERO).unwrap().unwrap();
        assert_eq!(next.ack.received, 20);
        // A newer leader's snapshot wins regardless of its index.
        let newer = chunks(message(4, 10, 30), 10);
        let accepted = take(&mut incoming, &newer[0], Duration::ZERO).unwrap().unwrap();
        assert_eq!((accepted.ack.index, accepted.ack.received), (10, 10));
        incoming.sweep(Duration::from_secs(1), Duration::from_secs(1));
        assert_eq!(incoming.len(), 0);
    }

    #[test]
    fn snapshot_size_is_unlimited() {
        let mut incoming = Incoming::default();
        let mut first = chunks(message(3, 9, 30), 10).remove(0);
        first.total = 1 << 45;
        let accepted = take(&mut incoming, &first, Duration::ZERO).unwrap().unwrap();
        assert_eq!((accepted.ack.received, accepted.complete), (10, None));
    }
}
