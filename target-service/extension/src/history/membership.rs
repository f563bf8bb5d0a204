//! Reconstructs a group's membership at each log position from the changes in its log.
//!
//! A message's recipients are exactly the members at its position. All group checks build on this.

use std::collections::BTreeMap;

use firedrill_analysis::window::SystemView;

use super::social::{GroupChange, group_changes};

/// The membership of groups, by log.
pub type Memberships = BTreeMap<String, Membership>;

/// Returns the membership of each group that has a complete final read.
#[must_use]
pub fn memberships(system: &SystemView) -> Memberships {
    let reads = system.final_reads().into_iter();
    reads
        .filter(|(_, read)| group_changes(read).next().is_some())
        .map(|(log, read)| (log.to_owned(), Membership::of(group_changes(read))))
        .collect()
}

/// One period of membership. The member sees both the join and the leave entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MembershipSpan {
    /// The position of the join.
    pub joined: u64,
    /// The position of the leave, or `None` for a current member.
    pub left: Option<u64>,
}

impl MembershipSpan {
    /// Returns whether `position` is strictly between the join and the leave.
    #[must_use]
    pub const fn contains(&self, position: u64) -> bool {
        self.joined < position && self.is_open_at(position)
    }

    /// Returns whether the user is a member when the log ends at `position`.
    #[must_use]
    pub const fn can_read(&self, position: u64) -> bool {
        self.joined <= position && self.is_open_at(position)
    }

    const fn is_open_at(&self, position: u64) -> bool {
        match self.left {
            Some(left) => position < left,
            None => true,
        }
    }
}

/// A group's members over time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Membership {
    spans: BTreeMap<u64, Vec<MembershipSpan>>,
    /// The member count after each change, by position.
    counts: BTreeMap<u64, u64>,
}

impl Membership {
    /// Replays the changes in position order, ignoring no-ops.
    pub fn of<'a>(changes: impl IntoIterator<Item = &'a GroupChange>) -> Self {
        let mut changes: Vec<&GroupChange> = changes.into_iter().collect();
        changes.sort_by_key(|change| change.position);
        let mut membership = Self::default();
        let mut count = 0;
        for change in changes {
            for user in &change.users {
                let spans = membership.spans.entry(*user).or_default();
                let is_member = spans.last().is_some_and(|span| span.left.is_none());
                if change.kind.adds_members() && !is_member {
                    count += 1;
                    spans.push(MembershipSpan {
                        joined: change.position,
                        left: None,
                    });
                } else if !change.kind.adds_members()
                    && let Some(span) = spans.last_mut().filter(|span| span.left.is_none())
                {
                    count -= 1;
                    span.left = Some(change.position);
                }
            }
            membership.counts.insert(change.position, count);
        }
        membership
    }

    /// Returns the span of `user` that contains a message at `position`.
    #[must_use]
    pub fn span(&self, user: u64, position: u64) -> Option<MembershipSpan> {
        self.find(user, |span| span.contains(position))
    }

    /// Returns the span that allows `user` to read the log when it ends at `last_position`.
    #[must_use]
    pub fn readable_span(&self, user: u64, last_position: u64) -> Option<MembershipSpan> {
        self.find(user, |span| span.can_read(last_position))
    }

    fn find(&self, user: u64, predicate: impl Fn(&MembershipSpan) -> bool) -> Option<MembershipSpan> {
        self.spans.get(&user)?.iter().copied().find(predicate)
    }

    /// Returns whether `user` was ever a member.
    #[must_use]
    pub fn was_member(&self, user: u64) -> bool {
        self.spans.contains_key(&user)
    }

    /// Returns all spans of `user`, in order.
    #[must_use]
    pub fn spans(&self, user: u64) -> &[MembershipSpan] {
        self.spans.get(&user).map_or(&[], Vec::as_slice)
    }

    /// Returns the recipients of a message at `position`, in id order.
    pub fn members_at(&self, position: u64) -> impl Iterator<Item = u64> {
        let spans = self.spans.iter();
        spans.filter_map(move |(user, spans)| spans.iter().any(|span| span.contains(position)).then_some(*user))
    }

    /// Returns each change's position, with the recipients of the messages between it and the next.
    pub(super) fn members_after_changes(&self) -> Vec<(u64, Vec<u64>)> {
        let members = |position: u64| {
            self.spans
                .keys()
                .copied()
                .filter(move |user| self.readable_span(*user, position).is_some())
        };
        self.counts
            .keys()
            .map(|position| (*position, members(*position).collect()))
            .collect()
    }

    /// Returns each change's position and the member count after it.
    pub fn counts(&self) -> impl Iterator<Item = (u64, u64)> {
        self.counts.iter().map(|(position, count)| (*position, *count))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::history::ChangeKind;

    fn change(position: u64, kind: ChangeKind, users: &[u64]) -> GroupChange {
        GroupChange {
            position,
            kind,
            actor: 1,
            client_id: position,
            users: users.to_vec(),
        }
    }

    fn membership() -> Membership {
        Membership::of(&[
            change(6, ChangeKind::Add, &[2]),
            change(1, ChangeKind::Create, &[1, 2]),
            change(3, ChangeKind::Leave, &[2]),
        ])
    }

    #[test]
    fn span_excludes_join_and_leave_positions() {
        let group = membership();
        let held: Vec<u64> = (0..9).filter(|at| group.span(2, *at).is_some()).collect();
        assert_eq!(held, [2, 7, 8]);
        assert_eq!(group.members_at(4).collect::<Vec<_>>(), [1]);
        assert_eq!(group.counts().collect::<Vec<_>>(), [(1, 2), (3, 1), (6, 2)]);
        assert!(group.was_member(2) && !group.was_member(3));
    }

    #[test]
    fn member_can_read_from_join_until_leave() {
        let group = membership();
        let readable: Vec<u64> = (0..9).filter(|last| group.readable_span(2, *last).is_some()).collect();
        assert_eq!(readable, [1, 2, 6, 7, 8], "not a member from 3 to 5");
        assert_eq!(
            group.readable_span(2, 8),
            Some(MembershipSpan { joined: 6, left: None })
        );
    }

    #[test]
    fn ignores_no_op_changes() {
        let twice = Membership::of(&[
            change(1, ChangeKind::Create, &[1]),
            change(2, ChangeKind::Add, &[1]),
            change(3, ChangeKind::Leave, &[9]),
        ]);
        assert_eq!(twice.spans(1), [MembershipSpan { joined: 1, left: None }]);
        assert_eq!(twice.counts().last(), Some((3, 1)));
    }

    proptest! {
        /// Compares against a set that is updated step by step.
        #[test]
        fn matches_set_model(steps in proptest::collection::vec((0..6u64, any::<bool>()), 0..60)) {
            let mut model = std::collections::BTreeSet::new();
            let mut changes = Vec::new();
            let mut expected = Vec::new();
            for (at, (user, joins)) in (1u64..).map(|n| n * 2).zip(steps) {
                let kind = if joins { ChangeKind::Join } else { ChangeKind::Leave };
                changes.push(change(at, kind, &[user]));
                if joins { model.insert(user); } else { model.remove(&user); }
                expected.push((at + 1, model.iter().copied().collect::<Vec<u64>>()));
            }
            let group = Membership::of(&changes);
            for (at, members) in expected {
                prop_assert_eq!(group.members_at(at).collect::<Vec<_>>(), members.clone());
                prop_assert_eq!(group.counts().find(|(position, _)| *position == at - 1).map(|(_, count)| count), Some(members.len() as u64));
            }
        }
    }
}
