//! Sorts lists that are almost in order, such as events by time.

/// Lists up to this length are sorted directly.
const SHORT_MAX: usize = 20;

/// Sorts `list` stably, in O(n log n) time. Only elements that are out of place are merged, so a list that is almost
/// in order is read once and needs little extra memory.
pub fn sort_nearly_sorted<T, K: Ord>(list: &mut [T], key: impl Fn(&T) -> K + Copy) {
    if list.len() <= SHORT_MAX {
        return list.sort_by_key(key);
    }
    let middle = list.len() / 2;
    let (left, right) = list.split_at_mut(middle);
    sort_nearly_sorted(left, key);
    sort_nearly_sorted(right, key);
    let (last, first) = (key(&left[middle - 1]), key(&right[0]));
    if last > first {
        let from = left.partition_point(|it| key(it) <= first);
        let to = middle + right.partition_point(|it| key(it) < last);
        // The standard sort detects the two runs and merges them.
        list[from..to].sort_by_key(key);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn agrees_with_the_standard_stable_sort(
            delays in prop::collection::vec(prop_oneof![10 => 0..3_usize, 1 => 0..300_usize], 0..500),
        ) {
            let mut list: Vec<_> = delays.iter().enumerate().map(|(index, delay)| (index / 2 + delay, index)).collect();
            let mut expected = list.clone();
            expected.sort_by_key(|it| it.0);
            sort_nearly_sorted(&mut list, |it| it.0);
            prop_assert_eq!(list, expected);
        }
    }
}
