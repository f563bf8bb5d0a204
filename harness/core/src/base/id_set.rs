//! Sets of ids that take about two bits per id if the ids are close together, as those from a counter are.

use super::LookupMap;

/// Returns the block of 64 ids that contains `id`, and its bit in that block.
const fn split(id: u64) -> (u64, u64) {
    (id / 64, 1 << (id % 64))
}

/// A set of ids.
#[derive(Clone, Debug, Default)]
pub struct IdSet(LookupMap<u64, u64>);

impl IdSet {
    /// Adds `id`, and returns whether it is new.
    pub fn insert(&mut self, id: u64) -> bool {
        let (block, bit) = split(id);
        let bits = self.0.entry(block).or_default();
        let is_new = *bits & bit == 0;
        *bits |= bit;
        is_new
    }

    /// Returns whether the set has `id`.
    #[must_use]
    pub fn contains(&self, id: u64) -> bool {
        let (block, bit) = split(id);
        self.0.get(&block).is_some_and(|bits| bits & bit != 0)
    }
}

impl FromIterator<u64> for IdSet {
    fn from_iter<I: IntoIterator<Item = u64>>(ids: I) -> Self {
        let mut set = Self::default();
        for id in ids {
            set.insert(id);
        }
        set
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn agree_with_a_sorted_set(ids in prop::collection::vec(prop_oneof![0..300_u64, u64::MAX - 70..], 0..200)) {
            let (mut set, mut expected) = (IdSet::default(), BTreeSet::new());
            for id in ids {
                prop_assert_eq!(set.insert(id), expected.insert(id));
            }
            for id in (0..400).chain(u64::MAX - 100..=u64::MAX) {
                prop_assert_eq!(set.contains(id), expected.contains(&id));
            }
        }
    }
}
