//! Tables of integers in which each column takes only the bits that its values need.
//!
//! A column is stored as its distance from a straight line (frame-of-reference encoding: Goldstein, Ramakrishnan and
//! Shaft, "Compressing relations and indexes", ICDE 1998). Constants and counters then take no bits, and any value can
//! be read without decoding its neighbours.

use std::{array, ops::Range};

use firedrill_core::base::LookupMap;

/// A block holds the rows of this many consecutive ids.
pub(super) const BLOCK_IDS: u64 = 256;
/// A block may have this many unpacked rows, or an eighth of its size if that is more.
const UNPACKED_MAX: usize = 4096;
/// The fraction bits of a slope.
const SLOPE_SHIFT: u32 = 12;
/// The number of leading columns that identify a row.
const KEY: usize = 3;

/// Converts an index. The reader's limit on events keeps every list shorter than 2^32.
pub(super) fn narrow(index: impl TryInto<u32>) -> u32 {
    index.try_into().ok().expect("a history has fewer than 2^32 events")
}

#[derive(Clone, Copy, Debug, Default)]
struct Column {
    base: u64,
    slope: i64,
    /// The position of its first bit in a row.
    offset: u32,
    width: u32,
}

impl Column {
    fn fit(values: impl ExactSizeIterator<Item = u64> + DoubleEndedIterator + Clone) -> Self {
        let (first, last) = (
            values.clone().next().unwrap_or(0),
            values.clone().next_back().unwrap_or(0),
        );
        let along = |slope| {
            let line = Self {
                base: first,
                slope,
                ..Self::default()
            };
            let distance = |(index, value): (usize, u64)| value.wrapping_sub(line.predict(index)).cast_signed();
            let distances = values.clone().enumerate().map(distance);
            let (low, high) = distances.fold((0, 0), |(low, high), it| (it.min(low), it.max(high)));
            Self {
                base: first.wrapping_add_signed(low),
                width: u64::BITS - high.abs_diff(low).leading_zeros(),
                ..line
            }
        };
        let flat = along(0);
        if flat.width == 0 {
            return flat;
        }
        let steps = i64::from(narrow(values.len() - 1));
        let sloped = along((last.wrapping_sub(first).cast_signed() << SLOPE_SHIFT) / steps);
        if sloped.width < flat.width { sloped } else { flat }
    }

    #[inline]
    const fn predict(&self, index: usize) -> u64 {
        let rise = self.slope.wrapping_mul((index as u64).cast_signed()) >> SLOPE_SHIFT;
        self.base.wrapping_add_signed(rise)
    }
}

/// An immutable list of rows with `N` columns.
#[derive(Clone, Debug)]
pub(crate) struct Packed<const N: usize> {
    columns: [Column; N],
    /// The rows, and one spare word so that any value can be read from two.
    words: Box<[u64]>,
    row_bits: usize,
    len: usize,
}

impl<const N: usize> Packed<N> {
    pub(crate) fn new(rows: &[[u64; N]]) -> Self {
        let mut offset = 0;
        let columns: [Column; N] = array::from_fn(|column| {
            let fitted = Column {
                offset,
                ..Column::fit(rows.iter().map(|row| row[column]))
            };
            offset += fitted.width;
            fitted
        });
        let row_bits = offset as usize;
        let mut words = vec![0; (rows.len() * row_bits).div_ceil(64) + 1];
        for (number, column) in columns.iter().enumerate().filter(|(_, it)| it.width > 0) {
            for (index, row) in rows.iter().enumerate() {
                let bit = index * row_bits + column.offset as usize;
                let value = row[number].wrapping_sub(column.predict(index));
                words[bit / 64] |= value << (bit % 64);
                words[bit / 64 + 1] |= value >> 1 >> (63 - bit % 64);
            }
        }
        Self {
            columns,
            words: words.into(),
            row_bits,
            len: rows.len(),
        }
    }

    #[inline]
    pub(crate) fn value(&self, index: usize, column: usize) -> u64 {
        let column = &self.columns[column];
        if column.width == 0 {
            return column.predict(index);
        }
        let bit = index * self.row_bits + column.offset as usize;
        let (low, high) = (self.words[bit / 64], self.words[bit / 64 + 1]);
        let bits = low >> (bit % 64) | high << 1 << (63 - bit % 64);
        column
            .predict(index)
            .wrapping_add(bits & u64::MAX >> (64 - column.width))
    }

    #[inline]
    pub(crate) fn row(&self, index: usize) -> [u64; N] {
        let mut row = [0; N];
        for (column, value) in row.iter_mut().enumerate() {
            *value = self.value(index, column);
        }
        row
    }

    pub(crate) fn rows(&self) -> impl Iterator<Item = [u64; N]> + Clone {
        (0..self.len).map(|index| self.row(index))
    }

    /// Returns the indexes of the rows whose first column, by which they must be sorted, is `id`.
    fn range_of(&self, id: u64) -> Range<usize> {
        // The line usually predicts the place, which saves the cache misses of a binary search.
        let line = &self.columns[0];
        let guess = (id.saturating_sub(line.base) << SLOPE_SHIFT).checked_div(line.slope.cast_unsigned());
        let guess = usize::try_from(guess.unwrap_or(0)).unwrap_or(0);
        let first = search(self.len, guess, |index| self.value(index, 0) < id);
        first..search(self.len, first + 1, |index| self.value(index, 0) <= id)
    }
}

/// The rows of a range of ids.
#[derive(Clone, Debug, Default)]
pub(super) struct Block<const N: usize> {
    packed: Option<Box<Packed<N>>>,
    /// Recent rows, sorted. They replace packed ones that have the same key.
    unpacked: Vec<[u64; N]>,
    /// The value of [`Table::round`] at the last change.
    changed: u64,
}

impl<const N: usize> Block<N> {
    /// Returns an upper limit of the number of rows.
    pub(super) fn len_max(&self) -> usize {
        self.packed.as_ref().map_or(0, |it| it.len) + self.unpacked.len()
    }

    /// Passes the rows to `each`, sorted by key.
    pub(super) fn for_each(&self, mut each: impl FnMut([u64; N])) {
        if let Some(packed) = self.packed.as_ref().filter(|_| self.unpacked.is_empty()) {
            return packed.rows().for_each(each);
        }
        let mut newer = self.unpacked.iter().peekable();
        for row in self.packed.iter().flat_map(|it| it.rows()) {
            while let Some(earlier) = newer.next_if(|it| key(it) < key(&row)) {
                each(*earlier);
            }
            each(newer.next_if(|it| key(it) == key(&row)).map_or(row, |it| *it));
        }
        newer.copied().for_each(each);
    }

    fn pack(&mut self) {
        if self.packed.is_some() {
            let mut rows = Vec::new();
            self.for_each(|row| rows.push(row));
            self.unpacked = rows;
        }
        self.packed = Some(Box::new(Packed::new(&std::mem::take(&mut self.unpacked))));
    }
}

#[inline]
fn key<const N: usize>(row: &[u64; N]) -> (u64, u64, u64) {
    const { assert!(N >= KEY) };
    (row[0], row[1], row[2])
}

/// Rows that are identified by their first three columns. The first is an id; ids that are close together pack best.
#[derive(Clone, Debug, Default)]
pub(super) struct Table<const N: usize> {
    pub(super) blocks: Vec<Block<N>>,
    indexes: LookupMap<u64, usize>,
    /// The blocks that have changed since they were last idle.
    active: Vec<usize>,
    round: u64,
    /// The indexes of the removed blocks, which new blocks reuse.
    free: Vec<usize>,
}

impl<const N: usize> Table<N> {
    /// Adds a row, or replaces the one with the same key. Returns the index of its block.
    pub(super) fn put(&mut self, row: [u64; N]) -> usize {
        let index = *self.indexes.entry(row[0] / BLOCK_IDS).or_insert_with(|| {
            // A block usually fills up like the one before it.
            let previous = self.active.last().map(|index| &self.blocks[*index]);
            let unpacked = Vec::with_capacity(previous.map_or(0, |it| it.unpacked.len()));
            let index = self.free.pop().unwrap_or(self.blocks.len());
            self.blocks
                .resize_with(self.blocks.len().max(index + 1), Block::default);
            self.blocks[index].unpacked = unpacked;
            index
        });
        let block = &mut self.blocks[index];
        if block.unpacked.is_empty() {
            self.active.push(index);
        } else if block.unpacked.len() >= UNPACKED_MAX.max(block.packed.as_ref().map_or(0, |it| it.len / 8)) {
            block.pack();
        }
        block.changed = self.round;
        let rows = &mut block.unpacked;
        let place = search(rows.len(), rows.len(), |index| key(&rows[index]) < key(&row));
        match rows.get_mut(place).filter(|it| key(it) == key(&row)) {
            Some(old) => *old = row,
            None => rows.insert(place, row),
        }
        index
    }

    /// Passes the rows with this id to `each`, in no particular order.
    #[inline]
    pub(super) fn for_id(&self, id: u64, mut each: impl FnMut([u64; N])) {
        let Some(index) = self.indexes.get(&(id / BLOCK_IDS)) else {
            return;
        };
        let block = &self.blocks[*index];
        let newer = rows_of(&block.unpacked, id);
        if let Some(packed) = &block.packed {
            for index in packed.range_of(id) {
                let row = packed.row(index);
                if newer.binary_search_by_key(&key(&row), key).is_err() {
                    each(row);
                }
            }
        }
        newer.iter().copied().for_each(each);
    }

    /// Returns the rows that begin with these two columns, the highest key first. They must have been added in the order
    /// of their keys, and be replaced only all at once.
    #[inline]
    pub(super) fn latest_first(&self, id: u64, second: u64) -> impl Iterator<Item = [u64; N]> {
        let block = self.indexes.get(&(id / BLOCK_IDS)).map(|index| &self.blocks[*index]);
        let newer = block.map_or(&[][..], |it| rows_of(&it.unpacked, id));
        let newer = &newer[newer.partition_point(|it| it[1] < second)..newer.partition_point(|it| it[1] <= second)];
        let packed = block
            .and_then(|it| it.packed.as_ref())
            .into_iter()
            .flat_map(move |packed| {
                let Range { start, end } = packed.range_of(id);
                let count = search(end - start, 0, |index| packed.value(start + index, 1) <= second);
                (start..start + count).rev().map(|index| packed.row(index))
            });
        let packed = packed.take_while(move |row| row[1] == second);
        let is_current = move |row: &[u64; N]| newer.binary_search_by_key(&key(row), key).is_err();
        newer.iter().rev().copied().chain(packed.filter(is_current))
    }

    /// Removes the block that would hold the rows with this id.
    pub(super) fn remove_block_of(&mut self, id: u64) {
        if let Some(index) = self.indexes.remove(&(id / BLOCK_IDS)) {
            self.blocks[index] = Block::default();
            self.active.retain(|it| *it != index);
            self.free.push(index);
        }
    }

    /// Starts a new round, and packs the blocks that have not changed in the last `idle_rounds`.
    pub(super) fn pack_idle(&mut self, idle_rounds: u64) {
        self.round += 1;
        self.active.retain(|index| {
            let block = &mut self.blocks[*index];
            let is_idle = self.round - block.changed > idle_rounds;
            if is_idle {
                block.pack();
            }
            !is_idle
        });
    }
}

/// Like `partition_point` on the indexes below `len`, but searches outwards from `guess`.
#[inline]
fn search(len: usize, guess: usize, is_before: impl Fn(usize) -> bool) -> usize {
    let (mut low, mut high, mut step) = (guess.min(len), guess.min(len), 1);
    while low > 0 && !is_before(low - 1) {
        (high, low, step) = (low - 1, low.saturating_sub(step), step * 2);
    }
    while high < len && is_before(high) {
        (low, high, step) = (high + 1, (high + step).min(len), step * 2);
    }
    while low < high {
        let middle = low.midpoint(high);
        (low, high) = if is_before(middle) {
            (middle + 1, high)
        } else {
            (low, middle)
        };
    }
    low
}

/// Returns the rows with this id, of rows of one block that are sorted by it.
#[inline]
fn rows_of<const N: usize>(rows: &[[u64; N]], id: u64) -> &[[u64; N]] {
    let span = rows.first().zip(rows.last()).map(|(first, last)| (first[0], last[0]));
    let Some((first, last)) = span.filter(|(first, last)| (*first..=*last).contains(&id)) else {
        return &[];
    };
    let guess = narrow(id - first) as usize * rows.len() / (narrow(last - first) as usize + 1);
    let later = &rows[search(rows.len(), guess, |index| rows[index][0] < id)..];
    &later[..search(later.len(), 1, |index| later[index][0] == id)]
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn agrees_with_a_map(
            changes in prop::collection::vec(
                (prop_oneof![0..40_u64, 1000..1100_u64, u64::MAX - 9..], 0..3_u64, any::<u64>(), 0..64_u32, 0..20),
                0..300,
            ),
        ) {
            let (mut table, mut expected) = (Table::<5>::default(), BTreeMap::new());
            for (id, part, value, shift, pause) in changes {
                let row = [id, part, 0, value >> shift, id.wrapping_mul(1000).wrapping_sub(part)];
                table.put(row);
                expected.insert(key(&row), row);
                if pause == 0 {
                    table.pack_idle(0);
                }
            }
            for id in (0..41).chain(999..1101).chain(u64::MAX - 10..=u64::MAX) {
                let mut found = Vec::new();
                table.for_id(id, |row| found.push(row));
                found.sort_unstable();
                prop_assert!(found.iter().eq(expected.values().filter(|row| row[0] == id)));
                prop_assert!(table.latest_first(id, 1).eq(expected.get(&(id, 1, 0)).copied()));
            }
            let mut all = Vec::new();
            table.blocks.iter().for_each(|block| block.for_each(|row| all.push(row)));
            all.sort_by_key(|row| row[0] / BLOCK_IDS);
            prop_assert!(all.iter().eq(expected.values()));
        }
    }

    #[test]
    fn constants_and_counters_take_no_bits() {
        let rows: Vec<_> = (0..1000).map(|it| [7, 5_000_000 + 300 * it, it * it % 4]).collect();
        assert_eq!(Packed::new(&rows).row_bits, 1);
    }

    #[test]
    fn a_busy_block_is_packed_before_it_is_idle() {
        let mut table = Table::<3>::default();
        for part in 0..10_000 {
            table.put([1, part, 0]);
        }
        let mut count = 0;
        table.for_id(1, |_| count += 1);
        assert!(count == 10_000 && table.blocks[0].unpacked.len() <= UNPACKED_MAX);
    }
}
