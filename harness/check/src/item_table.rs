//! Tables keyed by item id. They are arrays in the order of the ids, so a pass in time order reads them sequentially. A
//! hash table would be slower, and far slower once it no longer fits in memory.

use firedrill_core::{base::LookupMap, history::Items};

/// A value for every id, initially the default.
pub(crate) struct ItemTable<'a, V> {
    items: &'a Items,
    sent: Vec<V>,
    /// The values of ids that the run never sent.
    others: LookupMap<u64, V>,
}

impl<'a, V: Copy + Default> ItemTable<'a, V> {
    pub(crate) fn new(items: &'a Items) -> Self {
        Self {
            items,
            sent: vec![V::default(); items.values().len()],
            others: LookupMap::default(),
        }
    }

    pub(crate) fn get(&self, id: u64) -> V {
        match self.items.index_of(id) {
            Some(index) => self.sent[index as usize],
            None => self.others.get(&id).copied().unwrap_or_default(),
        }
    }

    pub(crate) fn get_mut(&mut self, id: u64) -> &mut V {
        match self.items.index_of(id) {
            Some(index) => &mut self.sent[index as usize],
            None => self.others.entry(id).or_default(),
        }
    }
}

/// A set of ids that remembers the order of insertion, and is cleared in constant time.
pub(crate) struct ItemSequence<'a> {
    /// The value of `inserted` just after each id's insertion.
    stamps: ItemTable<'a, u32>,
    inserted: u32,
    /// The value of `inserted` when the set was last cleared.
    cleared: u32,
}

impl<'a> ItemSequence<'a> {
    pub(crate) fn new(items: &'a Items) -> Self {
        Self {
            stamps: ItemTable::new(items),
            inserted: 0,
            cleared: 0,
        }
    }

    pub(crate) fn clear(&mut self) {
        // A history has fewer than 2^31 sightings, so the stamps cannot overflow before the next call.
        if self.inserted > u32::MAX / 2 {
            *self = Self::new(self.stamps.items);
        }
        self.cleared = self.inserted;
    }

    /// Replaces the contents with `ids`.
    pub(crate) fn reset(&mut self, ids: impl Iterator<Item = u64>) {
        self.clear();
        for id in ids {
            self.insert(id);
        }
    }

    /// Appends `id` unless it is present. Returns whether it is new.
    pub(crate) fn insert(&mut self, id: u64) -> bool {
        let stamp = self.stamps.get_mut(id);
        let is_new = *stamp <= self.cleared;
        if is_new {
            self.inserted += 1;
            *stamp = self.inserted;
        }
        is_new
    }

    /// Returns how many ids were inserted before `id`, or `None` if it is absent.
    pub(crate) fn index_of(&self, id: u64) -> Option<usize> {
        self.stamps.get(id).checked_sub(self.cleared + 1).map(|it| it as usize)
    }
}

#[cfg(test)]
mod tests {
    use firedrill_core::history::synthetic::Script;

    use super::*;

    #[test]
    fn a_sequence_numbers_sent_and_unknown_ids_and_forgets_them() {
        let history = Script::default().history();
        let mut sequence = ItemSequence::new(&history.systems["main"].items);
        let (sent, unknown) = (5, u64::MAX);
        sequence.reset([sent, unknown, sent, 2].into_iter());
        assert_eq!(
            [sent, unknown, 2, 3].map(|id| sequence.index_of(id)),
            [Some(0), Some(1), Some(2), None]
        );
        sequence.clear();
        assert_eq!([2, unknown].map(|id| sequence.index_of(id)), [None, None]);
        assert!(sequence.insert(2) && !sequence.insert(2));
        assert_eq!(sequence.index_of(2), Some(0));
    }
}
