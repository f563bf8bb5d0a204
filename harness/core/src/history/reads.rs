//! Iterates over what the harness's own reads found.

use std::{collections::BTreeMap, ptr};

use super::{ReadBack, ReadItem, SystemView};

/// Reads are interleaved in chunks of this many items.
const CHUNK_ITEMS: usize = 64;
/// Chunks whose ids differ by less than this are close enough in memory, and need not be interleaved.
const NEARBY_IDS: u64 = 1 << 14;

impl SystemView {
    /// Returns the last complete full read of each log.
    #[must_use]
    pub fn final_reads(&self) -> BTreeMap<&str, &ReadBack> {
        self.reads
            .iter()
            .filter(|r| r.complete && r.after.is_none())
            .map(|r| (r.log.as_str(), r))
            .collect()
    }

    /// Returns the contents of all final reads, in chunks. Each read keeps its order, but the reads are interleaved by
    /// item id. Looking up the items then passes over [`SystemView::items`] once, instead of once per log.
    pub fn final_read_chunks(&self) -> impl Iterator<Item = (&ReadBack, &[ReadItem])> {
        let mut chunks = Vec::new();
        for read in self.final_reads().into_values() {
            let mut reached = 0;
            for chunk in read.items.chunks(CHUNK_ITEMS) {
                // The lowest id, so that a few invented ones do not delay the rest of the read.
                let lowest = chunk.iter().filter_map(|it| it.item).min();
                reached = lowest.unwrap_or(0).max(reached);
                chunks.push((reached / NEARBY_IDS, read, chunk));
            }
        }
        chunks.sort_by_key(|it| it.0);
        chunks.into_iter().map(|(_, read, chunk)| (read, chunk))
    }

    /// Returns the incremental, incomplete and superseded reads, by start time.
    pub fn other_reads(&self) -> impl Iterator<Item = &ReadBack> {
        let finals = self.final_reads();
        let is_final = move |read: &ReadBack| finals.get(read.log.as_str()).is_some_and(|it| ptr::eq(*it, read));
        self.reads.iter().filter(move |read| !is_final(read))
    }

    /// Returns the contents of all reads: first [`SystemView::other_reads`], then [`SystemView::final_read_chunks`].
    pub fn read_chunks(&self) -> impl Iterator<Item = (&ReadBack, &[ReadItem])> {
        self.other_reads()
            .map(|read| (read, &read.items[..]))
            .chain(self.final_read_chunks())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::Nanos;

    fn read(log: &str, ids: impl Iterator<Item = u64>) -> ReadBack {
        let found = |(position, id)| ReadItem {
            position,
            author: 0,
            item: Some(id),
            hash: 0,
        };
        ReadBack {
            began: Nanos(0),
            ended: Nanos(0),
            system: "main".to_owned(),
            log: log.to_owned(),
            complete: true,
            after: None,
            items: (0..).zip(ids).map(found).collect(),
            changes: Vec::new(),
        }
    }

    #[test]
    fn reads_are_interleaved_but_each_keeps_its_order() {
        let ids = || (0..1000).map(|id| id * 100);
        let system = SystemView {
            reads: vec![
                read("a", 0..3),
                read("a", ids()),
                read("b", ids()),
                read("c", ids().rev()),
            ],
            ..SystemView::default()
        };
        for expected in &system.reads {
            let own = system.read_chunks().filter(|(read, _)| ptr::eq(*read, expected));
            assert!(own.flat_map(|(_, chunk)| chunk).eq(&expected.items));
        }
        let mut logs: Vec<_> = system.final_read_chunks().map(|(read, _)| read.log.as_str()).collect();
        logs.dedup();
        assert_eq!(logs[..4], ["a", "b", "a", "b"]);
    }
}
