//! Assigns users to client cohorts, and maps cohorts to protocol versions.

use target_service::node::Protocols;

use super::settings::CohortSpec;

/// Returns a repeating cycle of cohort assignments. In any prefix, each cohort is within one user of its share. Returns
/// `[None]` if there are no cohorts.
pub(super) fn assignment_cycle(cohorts: &[CohortSpec]) -> Vec<Option<&CohortSpec>> {
    if cohorts.is_empty() {
        return vec![None];
    }
    let total_percent: u32 = cohorts.iter().map(|cohort| cohort.share_percent).sum();
    let common = cohorts
        .iter()
        .map(|cohort| cohort.share_percent)
        .fold(total_percent, greatest_common_divisor)
        .max(1);
    let mut assigned = vec![0_i64; cohorts.len()];
    let mut assignment_cycle = Vec::new();
    for turn in 1..=i64::from(total_percent / common) {
        let deficit = |(index, cohort): &(usize, &CohortSpec)| {
            i64::from(cohort.share_percent) * turn - i64::from(total_percent) * assigned[*index]
        };
        let next = cohorts.iter().enumerate().max_by_key(deficit);
        if let Some((index, cohort)) = next {
            assigned[index] += 1;
            assignment_cycle.push(Some(cohort));
        }
    }
    assignment_cycle
}

const fn greatest_common_divisor(a: u32, b: u32) -> u32 {
    let (mut a, mut b) = (a, b);
    while b != 0 {
        (a, b) = (b, a % b);
    }
    a
}

/// Returns the protocol versions that a cohort supports: all up to its own, like an app that has not been updated.
pub(super) fn protocols(cohort: Option<&CohortSpec>) -> Protocols {
    let highest = cohort.map_or(Protocols::ALL.most(), |cohort| cohort.protocol);
    Protocols::new(Protocols::ALL.least(), highest).unwrap_or(Protocols::ALL)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cohort(name: &str, share_percent: u32, protocol: u32) -> CohortSpec {
        CohortSpec {
            name: name.to_owned(),
            share_percent,
            protocol,
        }
    }

    #[test]
    fn every_prefix_matches_cohort_shares() {
        let cohorts = [cohort("earlier", 35, 1), cohort("latest", 65, 2)];
        let assignment_cycle = assignment_cycle(&cohorts);
        assert_eq!(assignment_cycle.len(), 20, "the cycle has 20 entries");
        for users in 1..=assignment_cycle.len() {
            let latest = assignment_cycle[..users]
                .iter()
                .flatten()
                .filter(|it| it.name == "latest")
                .count();
            assert!(
                latest * 100 <= users * 65 + 100 && latest * 100 + 100 >= users * 65,
                "{latest} of {users}"
            );
        }
        assert_eq!(
            assignment_cycle
                .iter()
                .flatten()
                .filter(|it| it.name == "latest")
                .count(),
            13
        );
        assert_eq!(super::assignment_cycle(&[]), [None]);
        assert_eq!(super::assignment_cycle(&[cohort("all", 100, 2)]).len(), 1);
    }

    #[test]
    fn old_cohort_does_not_support_newer_protocol() {
        assert_eq!(protocols(Some(&cohort("earlier", 35, 1))), Protocols::FIRST);
        assert_eq!(protocols(Some(&cohort("latest", 65, 2))), Protocols::ALL);
        assert_eq!(protocols(None), Protocols::ALL);
    }
}
