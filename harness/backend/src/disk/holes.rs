//! The blocks of a sparse file that have no space yet, so that a full disk can refuse writes to them.

use std::collections::BTreeMap;

const BLOCK: u64 = 4096;

/// Disjoint ranges of block numbers, as start and exclusive end. Methods take byte offsets.
#[derive(Debug, Default)]
pub(super) struct Holes(BTreeMap<u64, u64>);

impl Holes {
    /// Records that the file grew from length `from` to `to` without data.
    pub(super) fn grow(&mut self, from: u64, to: u64) {
        let (start, end) = (from.div_ceil(BLOCK), to.div_ceil(BLOCK));
        if start < end {
            self.0.insert(start, end);
        }
    }

    /// Forgets the blocks beyond the length `len`.
    pub(super) fn shrink(&mut self, len: u64) {
        self.fill(len.next_multiple_of(BLOCK), u64::MAX);
    }

    /// Allocates the blocks that `from..to` touches.
    pub(super) fn fill(&mut self, from: u64, to: u64) {
        let (first, last) = (from / BLOCK, to.div_ceil(BLOCK));
        while let Some((start, end)) = self.overlapping(from, to) {
            self.0.remove(&start);
            self.0.extend(
                [(start, first), (last, end)]
                    .into_iter()
                    .filter(|(start, end)| start < end),
            );
        }
    }

    /// Returns a hole that `from..to` touches.
    pub(super) fn overlapping(&self, from: u64, to: u64) -> Option<(u64, u64)> {
        let (start, end) = self.0.range(..to.div_ceil(BLOCK)).next_back()?;
        (from < to && *end > from / BLOCK).then_some((*start, *end))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_blocks_that_were_never_written_are_holes() {
        let mut holes = Holes::default();
        holes.grow(1, 8 * BLOCK);
        holes.fill(3 * BLOCK - 1, 3 * BLOCK + 1);
        holes.shrink(5 * BLOCK + 1);
        let is_hole = |block: &u64| holes.overlapping(block * BLOCK, block * BLOCK + 1).is_some();
        assert_eq!(Vec::from_iter((0..9).filter(is_hole)), [1, 4, 5]);
    }
}
