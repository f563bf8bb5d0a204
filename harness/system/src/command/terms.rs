//! Infers terms for systems that report roles but no terms, such as a primary with standbys.

use std::collections::BTreeMap;

use firedrill_core::history::GroupStatus;

/// Numbers the leaders of one group in the order in which they were promoted.
///
/// A node keeps its number until it is seen as a follower. A former primary that returns and still claims its role
/// therefore loses to its successor.
#[derive(Debug, Default)]
pub(super) struct InferredTerms {
    latest: u64,
    /// The term of each node that claimed leadership when it last reported a role.
    leaders: BTreeMap<String, u64>,
}

impl InferredTerms {
    /// Sets the term of `group`, if it has none.
    pub(super) fn fill(&mut self, node: &str, group: &mut GroupStatus) {
        if group.term == 0 {
            group.term_inferred = true;
            group.term = if group.leader {
                *self.leaders.entry(node.to_owned()).or_insert_with(|| {
                    self.latest += 1;
                    self.latest
                })
            } else {
                self.leaders.remove(node);
                self.latest
            };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn returning_primary_loses_to_its_successor_until_it_is_promoted_again() {
        let mut terms = InferredTerms::default();
        let mut term_of = |(node, leader)| {
            let mut status = GroupStatus {
                leader,
                ..GroupStatus::default()
            };
            terms.fill(node, &mut status);
            status.term
        };
        let roles = [
            ("n1", true),
            ("n2", false),
            ("n2", true),
            ("n1", true),
            ("n1", false),
            ("n1", true),
        ];
        assert_eq!(roles.map(&mut term_of), [1, 1, 2, 1, 2, 3]);
    }
}
