//! File data: the durable backing file with an in-memory overlay of unsynced writes.

use std::{collections::BTreeMap, fs::File, io, os::unix::fs::FileExt as _};

use super::holes::Holes;

/// Appends are merged into pieces of at most this size.
const PIECE_MAX: usize = 1 << 20;
/// The unit in which Linux tracks dirty data.
pub(super) const PAGE: u64 = 4096;
/// Beyond this many, the pages of a failed fsync are evicted from the cache.
const UNWRITTEN_MAX: usize = 1 << 14;
/// Buffer for writing zeros.
static ZEROS: [u8; 64 << 10] = [0; 64 << 10];

/// The data of one file as readers see it.
#[derive(Debug, Default)]
pub(super) struct Content {
    /// The current length.
    len: u64,
    /// Length of the backing file's prefix that is still visible. Anything beyond it is zero unless written since the
    /// last sync.
    base: u64,
    /// Length of the backing file.
    durable: u64,
    /// Unsynced writes, keyed by offset. They never overlap or extend beyond `len`.
    pieces: BTreeMap<u64, Piece>,
    /// Bytes stored in `pieces`.
    dirty_bytes: u64,
    /// Pages that a failed fsync has marked clean, by offset. No piece overlaps them.
    unwritten: BTreeMap<u64, Vec<u8>>,
    /// Those made since the disk was mounted.
    pub(super) holes: Holes,
}

#[derive(Debug)]
enum Piece {
    Bytes(Vec<u8>),
    /// A run of zeros that masks data in the backing file.
    Zeros(u64),
}

impl Piece {
    fn len(&self) -> u64 {
        match self {
            Self::Bytes(bytes) => bytes.len() as u64,
            Self::Zeros(count) => *count,
        }
    }

    fn dirty_bytes(&self) -> u64 {
        match self {
            Self::Bytes(bytes) => bytes.len() as u64,
            Self::Zeros(_) => 0,
        }
    }

    /// Keeps the first `at` bytes and returns the rest.
    fn split_off(&mut self, at: u64) -> Self {
        match self {
            Self::Bytes(bytes) => Self::Bytes(bytes.split_off(index(at))),
            Self::Zeros(count) => {
                let rest = *count - at;
                *count = at;
                Self::Zeros(rest)
            }
        }
    }
}

/// Converts a piece offset to `usize`. It fits, because pieces are vectors.
fn index(at: u64) -> usize {
    usize::try_from(at).unwrap_or(usize::MAX)
}

impl Content {
    /// Creates the content of a fully synced file of length `len`.
    pub(super) fn of_len(len: u64) -> Self {
        Self {
            len,
            base: len,
            durable: len,
            ..Self::default()
        }
    }

    pub(super) const fn len(&self) -> u64 {
        self.len
    }

    /// Returns the number of written bytes that exist only in memory.
    pub(super) const fn dirty_bytes(&self) -> u64 {
        self.dirty_bytes
    }

    /// Returns the end of the unsynced writes: the start of up to one page of them, and what the backing file holds there.
    pub(super) fn last_unsynced(&self, backing: &File) -> io::Result<Option<(u64, Vec<u8>)>> {
        let mut written = self.pieces.iter().filter(|(_, piece)| matches!(piece, Piece::Bytes(_)));
        let Some((from, piece)) = written.next_back() else {
            return Ok(None);
        };
        let end = from + piece.len();
        let start = end.saturating_sub(PAGE).max(*from);
        let mut old = vec![0; index(end - start)];
        if start < self.base {
            backing.read_exact_at(&mut old[..index(self.base.min(end) - start)], start)?;
        }
        Ok(Some((start, old)))
    }

    /// Returns whether a power loss would change the file.
    pub(super) fn is_unsynced(&self) -> bool {
        !self.pieces.is_empty() || !self.unwritten.is_empty() || self.base != self.durable || self.len != self.durable
    }

    /// Reads up to `size` bytes at offset `at`.
    pub(super) fn read(&self, at: u64, size: usize, backing: Option<&File>) -> io::Result<Vec<u8>> {
        let end = self.len.min(at.saturating_add(size as u64));
        if at >= end {
            return Ok(Vec::new());
        }
        let mut out = vec![0; index(end - at)];
        let visible_end = self.base.min(end);
        if at < visible_end {
            let backing = backing.ok_or_else(|| io::Error::other("the backing file is missing"))?;
            backing.read_exact_at(&mut out[..index(visible_end - at)], at)?;
        }
        for (from, page) in self.unwritten.range(at - at % PAGE..end) {
            let visible = page.iter().skip(index(at.saturating_sub(*from)));
            out[index(from.saturating_sub(at))..]
                .iter_mut()
                .zip(visible)
                .for_each(|(into, byte)| *into = *byte);
        }
        let first = self.pieces.range(..=at).next_back().map_or(at, |(from, _)| *from);
        for (from, piece) in self.pieces.range(first..end) {
            let (begin, stop) = ((*from).max(at), (from + piece.len()).min(end));
            if begin >= stop {
                continue;
            }
            let into = &mut out[index(begin - at)..index(stop - at)];
            match piece {
                Piece::Bytes(bytes) => into.copy_from_slice(&bytes[index(begin - from)..index(stop - from)]),
                Piece::Zeros(_) => into.fill(0),
            }
        }
        Ok(out)
    }

    /// Writes `data` at offset `at`. The caller ensures that the end offset does not overflow.
    pub(super) fn write(&mut self, at: u64, data: &[u8]) {
        if data.is_empty() {
            return;
        }
        let end = at + data.len() as u64;
        self.mark_dirty(at, end);
        if !self.write_into_one(at, data) {
            self.carve(at, end);
            self.put(at, Piece::Bytes(data.to_vec()));
        }
        self.holes.grow(self.len, at);
        self.holes.fill(at, end);
        self.len = self.len.max(end);
    }

    /// Fast path: overwrites part of one piece, or appends to the piece that ends at `at`. Returns `false` if neither
    /// applies.
    fn write_into_one(&mut self, at: u64, data: &[u8]) -> bool {
        let end = at + data.len() as u64;
        let free = self.pieces.range(at..end).next().is_none();
        let Some((from, Piece::Bytes(bytes))) = self.pieces.range_mut(..=at).next_back() else {
            return false;
        };
        let (offset, stop) = (index(at - from), from + bytes.len() as u64);
        if end <= stop {
            bytes[offset..offset + data.len()].copy_from_slice(data);
            return true;
        }
        if at == stop && free && bytes.len() + data.len() <= PIECE_MAX {
            bytes.extend_from_slice(data);
            self.dirty_bytes += data.len() as u64;
            return true;
        }
        false
    }

    /// Sets the length to `len`.
    pub(super) fn truncate(&mut self, len: u64) {
        if len < self.len {
            self.mark_dirty(len, self.len);
            self.carve(len, self.len);
            self.base = self.base.min(len);
            self.holes.shrink(len);
        }
        self.holes.grow(self.len, len);
        self.len = len;
    }

    /// Grows the file to at least `len` bytes.
    pub(super) fn extend(&mut self, len: u64) {
        self.len = self.len.max(len);
    }

    /// Zeroes `from..to`, clamped to the file's length.
    pub(super) fn zero(&mut self, from: u64, to: u64) {
        let to = to.min(self.len);
        if from >= to {
            return;
        }
        self.mark_dirty(from, to);
        self.carve(from, to);
        let visible_end = to.min(self.base);
        if from < visible_end {
            self.put(from, Piece::Zeros(visible_end - from));
        }
    }

    /// Writes all unsynced changes to the backing file.
    pub(super) fn flush(&mut self, backing: &File) -> io::Result<()> {
        self.durable = backing.metadata()?.len();
        if self.base < self.durable {
            backing.set_len(self.base)?;
            self.durable = self.base;
        }
        for (at, piece) in &self.pieces {
            match piece {
                Piece::Bytes(bytes) => backing.write_all_at(bytes, *at)?,
                Piece::Zeros(count) => {
                    for done in (0..*count).step_by(ZEROS.len()) {
                        let size = index((*count - done).min(ZEROS.len() as u64));
                        backing.write_all_at(&ZEROS[..size], at + done)?;
                    }
                }
            }
        }
        backing.set_len(self.len)?;
        *self = Self {
            holes: std::mem::take(&mut self.holes),
            unwritten: std::mem::take(&mut self.unwritten),
            ..Self::of_len(self.len)
        };
        Ok(())
    }

    /// Marks the dirty pages clean without writing them, as Linux does after an I/O error (Rebello et al., Can
    /// Applications Recover from fsync Failures?, 2020).
    pub(super) fn fail_flush(&mut self, backing: Option<&File>) -> io::Result<()> {
        let written = self.pieces.iter().filter(|(_, piece)| piece.dirty_bytes() > 0);
        let mut pages = Vec::from_iter(written.flat_map(|(at, piece)| at / PAGE..(at + piece.len()).div_ceil(PAGE)));
        pages.dedup();
        // From the end, so that each split copies one page.
        for at in pages.into_iter().rev().map(|page| page * PAGE) {
            if self.unwritten.len() < UNWRITTEN_MAX {
                self.unwritten.insert(at, self.read(at, index(PAGE), backing)?);
            }
            self.carve(at, at + PAGE);
        }
        Ok(())
    }

    /// Returns the bytes that only a failed fsync keeps from being dirty.
    pub(super) fn unwritten_bytes(&self) -> u64 {
        self.unwritten.values().map(|page| page.len() as u64).sum()
    }

    /// Makes the unwritten pages that `from..to` touches dirty again.
    fn mark_dirty(&mut self, from: u64, to: u64) {
        for (at, page) in Vec::from_iter(self.unwritten.extract_if(from - from % PAGE..to, |_, _| true)) {
            self.put(at, Piece::Bytes(page));
        }
    }

    fn put(&mut self, at: u64, piece: Piece) {
        self.dirty_bytes += piece.dirty_bytes();
        self.pieces.insert(at, piece);
    }

    /// Removes the range `from..to` from the pieces.
    fn carve(&mut self, from: u64, to: u64) {
        if let Some((at, piece)) = self.pieces.range_mut(..from).next_back() {
            let end = at + piece.len();
            if end > from {
                let mut cut = piece.split_off(from - at);
                self.dirty_bytes -= cut.dirty_bytes();
                if end > to {
                    let rest = cut.split_off(to - from);
                    self.put(to, rest);
                }
            }
        }
        let overlapping: Vec<u64> = self.pieces.range(from..to).map(|(at, _)| *at).collect();
        for at in overlapping {
            let Some(mut piece) = self.pieces.remove(&at) else {
                continue;
            };
            self.dirty_bytes -= piece.dirty_bytes();
            if at + piece.len() > to {
                let rest = piece.split_off(to - at);
                self.put(to, rest);
            }
        }
    }
}
