//! Sorts a stream whose items are out of order by a bounded amount.

/// Sorting fewer items at a time would cost more for each.
const BATCH_MIN: usize = 512;

/// Holds items until no smaller one can follow. It holds at most 512, or twice as many as were last found not final.
#[derive(Clone, Debug)]
pub struct Reorder<T> {
    held: Vec<T>,
    limit: usize,
}

impl<T> Default for Reorder<T> {
    fn default() -> Self {
        Self {
            held: Vec::new(),
            limit: BATCH_MIN,
        }
    }
}

impl<T: Ord> Reorder<T> {
    /// Adds an item.
    pub fn push(&mut self, item: T) {
        self.held.push(item);
    }

    /// Once a batch is full, passes its final items to `emit` in ascending order. An item is final only if all smaller ones
    /// are, and if no smaller one will be pushed.
    pub fn release(&mut self, is_final: impl FnMut(&T) -> bool, emit: impl FnMut(T)) {
        if self.held.len() >= self.limit {
            self.held.sort_unstable();
            let end = self.held.partition_point(is_final);
            self.held.drain(..end).for_each(emit);
            self.limit = BATCH_MIN.max(2 * self.held.len());
        }
    }

    /// Passes the remaining items to `emit` in ascending order.
    pub fn finish(mut self, emit: impl FnMut(T)) {
        self.held.sort_unstable();
        self.held.into_iter().for_each(emit);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sorts_while_holding_few_items() {
        let late = |at: usize| at + at * 7919 % 300;
        let (mut reorder, mut sorted) = (Reorder::default(), Vec::new());
        for at in 0..10_000 {
            reorder.push(late(at));
            reorder.release(|it| *it < at, |it| sorted.push(it));
            assert!(reorder.held.len() <= 600);
        }
        reorder.finish(|it| sorted.push(it));
        let mut expected: Vec<_> = (0..10_000).map(late).collect();
        expected.sort_unstable();
        assert_eq!(sorted, expected);
    }
}
