//! Finds the latest consistent cut across the histories of several shards.

use std::collections::BTreeMap;

use super::tail::OutboxPositions;

/// One shard's possible restore points, with its outbox positions at each.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Timeline {
    ends: Vec<u64>,
    /// For each other shard: the marks and the point from which they apply, in ascending order.
    marks: BTreeMap<u32, Vec<(usize, OutboxPositions)>>,
}

impl Timeline {
    /// Appends a point. `marks` are the marks that changed since the previous point.
    pub fn push(&mut self, end: u64, marks: &[OutboxPositions]) {
        let point = self.ends.len();
        self.ends.push(end);
        for &mark in marks {
            self.marks.entry(mark.other).or_default().push((point, mark));
        }
    }

    fn at(&self, point: usize, other: u32) -> OutboxPositions {
        let known = self.marks.get(&other).map_or(&[][..], Vec::as_slice);
        let before = known.partition_point(|(from, _)| *from <= point);
        match before.checked_sub(1).and_then(|at| known.get(at)) {
            Some((_, marks)) => *marks,
            None => OutboxPositions {
                other,
                ..OutboxPositions::default()
            },
        }
    }

    /// Returns the last point at or before `point` that satisfies `holds`. The predicate must be true for a prefix of
    /// the points only.
    fn back(&self, point: usize, other: u32, holds: impl Fn(OutboxPositions) -> bool) -> Option<usize> {
        (0..=point).rev().find(|point| holds(self.at(*point, other)))
    }
}

/// No consistent cut exists: one shard's snapshot begins after another shard's tail ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("no consistent cut: the backup of shard {late} begins after the backup of shard {early} ends")]
pub struct NoCut {
    /// The shard that would have to roll back to before its snapshot.
    pub late: u32,
    /// The shard whose tail ends too early.
    pub early: u32,
}

/// Returns the latest consistent cut as the last entry index of each shard. Every other consistent cut is at or before
/// it.
///
/// # Errors
/// [`NoCut`] if there is none.
pub fn latest(shards: &BTreeMap<u32, Timeline>) -> Result<BTreeMap<u32, u64>, NoCut> {
    let mut points: BTreeMap<u32, usize> = BTreeMap::new();
    for (&shard, timeline) in shards {
        let last = timeline.ends.len().checked_sub(1);
        let last = last.ok_or(NoCut {
            late: shard,
            early: shard,
        })?;
        points.insert(shard, last);
    }
    // Every round but the last moves at least one shard back.
    loop {
        let mut moved = false;
        for (&sender, from) in shards {
            for (&recipient, to) in shards.iter().filter(|(recipient, _)| **recipient != sender) {
                let posted = from.at(points[&sender], recipient).posted;
                if to.at(points[&recipient], sender).accepted > posted {
                    let back = to.back(points[&recipient], sender, |marks| marks.accepted <= posted);
                    points.insert(
                        recipient,
                        back.ok_or(NoCut {
                            late: recipient,
                            early: sender,
                        })?,
                    );
                    moved = true;
                }
                let accepted = to.at(points[&recipient], sender).accepted;
                if from.at(points[&sender], recipient).trimmed > accepted {
                    let back = from.back(points[&sender], recipient, |marks| marks.trimmed <= accepted);
                    points.insert(
                        sender,
                        back.ok_or(NoCut {
                            late: sender,
                            early: recipient,
                        })?,
                    );
                    moved = true;
                }
            }
        }
        if !moved {
            break;
        }
    }
    Ok(points
        .into_iter()
        .map(|(shard, point)| (shard, shards[&shard].ends[point]))
        .collect())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const SHARDS: u32 = 3;

    /// The step at which an entry was applied, and the shard's marks after it.
    type Applied = (usize, BTreeMap<u32, OutboxPositions>);

    /// A history of all shards. In each step one shard posts to another, accepts what another posted, or trims what
    /// another accepted.
    #[derive(Clone, Debug, Default)]
    struct History {
        /// By shard.
        applied: BTreeMap<u32, Vec<Applied>>,
    }

    fn history(steps: &[(u8, u32, u32)]) -> History {
        let mut history = History::default();
        let mut now: BTreeMap<u32, BTreeMap<u32, OutboxPositions>> = BTreeMap::new();
        for (step, &(action, a, b)) in steps.iter().enumerate() {
            let (a, b) = (a % SHARDS, b % SHARDS);
            if a == b {
                continue;
            }
            let theirs = now.get(&b).and_then(|of| of.get(&a)).copied().unwrap_or_default();
            let own = now.entry(a).or_default().entry(b).or_default();
            own.other = b;
            match action % 3 {
                0 => own.posted += 1,
                1 => own.accepted = theirs.posted,
                _ => own.trimmed = theirs.accepted,
            }
            let marks = now[&a].clone();
            history.applied.entry(a).or_default().push((step, marks));
        }
        history
    }

    /// Returns the timeline of a backup of `shard` that covers `steps`.
    fn backup_timeline(history: &History, shard: u32, steps: (usize, usize)) -> Timeline {
        let mut timeline = Timeline::default();
        let all = history.applied.get(&shard).map_or(&[][..], Vec::as_slice);
        let before = all.iter().filter(|(step, _)| *step < steps.0).count();
        let base: Vec<OutboxPositions> = match before.checked_sub(1) {
            Some(at) => all[at].1.values().copied().collect(),
            None => Vec::new(),
        };
        timeline.push(before as u64, &base);
        for (at, (step, marks)) in all.iter().enumerate().skip(before) {
            if *step < steps.1 {
                let marks: Vec<OutboxPositions> = marks.values().copied().collect();
                timeline.push(at as u64 + 1, &marks);
            }
        }
        timeline
    }

    fn is_consistent(history: &History, cut: &BTreeMap<u32, u64>) -> bool {
        let marks = |shard: u32, other: u32| {
            let at = usize::try_from(cut[&shard]).unwrap().checked_sub(1)?;
            history.applied.get(&shard)?[at].1.get(&other).copied()
        };
        let mut pairs = cut.keys().flat_map(|a| cut.keys().map(move |b| (*a, *b)));
        pairs.all(|(a, b)| {
            let (from, to) = (marks(a, b).unwrap_or_default(), marks(b, a).unwrap_or_default());
            a == b || (to.accepted <= from.posted && from.trimmed <= to.accepted)
        })
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(512))]

        /// The cut is consistent and no earlier than the start of the last snapshot.
        #[test]
        fn cut_is_consistent_and_reaches_last_snapshot(
            steps in proptest::collection::vec((0u8..3, 0u32..3, 0u32..3), 1..120),
            begins in [0usize..60, 0usize..60, 0usize..60],
            more in [0usize..60, 0usize..60, 0usize..60],
        ) {
            let history = history(&steps);
            let moment = *begins.iter().max().unwrap();
            let shards: BTreeMap<u32, Timeline> = (0..SHARDS)
                .zip(begins.iter().zip(more))
                .map(|(shard, (begin, more))| (shard, backup_timeline(&history, shard, (*begin, moment + more))))
                .collect();
            let cut = latest(&shards).unwrap();
            prop_assert!(is_consistent(&history, &cut), "{cut:?} of {history:?}");
            for (shard, end) in &cut {
                let all = history.applied.get(shard).map_or(&[][..], Vec::as_slice);
                let then = all.iter().filter(|(step, _)| *step < moment).count() as u64;
                prop_assert!(*end >= then, "shard {shard} is cut at {end} but had reached {then}");
            }
        }

        /// Non-overlapping backups are either rejected or still consistent.
        #[test]
        fn any_cut_found_is_consistent(
            steps in proptest::collection::vec((0u8..3, 0u32..3, 0u32..3), 1..120),
            copies in [(0usize..60, 0usize..60), (0usize..60, 0usize..60), (0usize..60, 0usize..60)],
        ) {
            let history = history(&steps);
            let shards: BTreeMap<u32, Timeline> = (0..SHARDS)
                .zip(copies)
                .map(|(shard, (begin, more))| (shard, backup_timeline(&history, shard, (begin, begin + more))))
                .collect();
            if let Ok(cut) = latest(&shards) {
                prop_assert!(is_consistent(&history, &cut), "{cut:?} of {history:?}");
            }
        }
    }

    #[test]
    fn non_overlapping_backups_report_both_shards() {
        let (mut early, mut late) = (Timeline::default(), Timeline::default());
        let mark = |other, posted, accepted, trimmed| OutboxPositions {
            other,
            posted,
            accepted,
            trimmed,
        };
        early.push(5, &[mark(1, 3, 0, 0)]);
        late.push(9, &[mark(0, 0, 4, 0)]);
        let shards = BTreeMap::from([(0, early.clone()), (1, late)]);
        assert_eq!(latest(&shards), Err(NoCut { late: 1, early: 0 }));
        let mut extended = early;
        extended.push(6, &[mark(1, 4, 0, 0)]);
        let shards = BTreeMap::from([(0, extended), (1, shards[&1].clone())]);
        assert_eq!(latest(&shards), Ok(BTreeMap::from([(0, 6), (1, 9)])));
    }
}
