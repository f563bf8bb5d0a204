//! Assigns users to client cohorts, and maps cohorts to protocol versions.

use target_service::node::Protocols;

use super::settings::{CohortEntry, MessagingEntry};

/// A cohort and its name.
pub(super) type Cohort<'a> = (&'a String, &'a CohortEntry);

/// Returns a repeating cycle of cohort assignments. In any prefix, each cohort is within one user of its share. Returns
/// `[None]` if there are no cohorts.
pub(super) fn assignment_cycle(settings: &MessagingEntry) -> Vec<Option<Cohort<'_>>> {
    let cohorts: Vec<_> = settings.cohorts.iter().flatten().collect();
    if cohorts.is_empty() {
        return vec![None];
    }
    let total_percent: u32 = cohorts.iter().map(|(_, cohort)| cohort.share_percent).sum();
    let common = cohorts
        .iter()
        .map(|(_, cohort)| cohort.share_percent)
        .fold(total_percent, greatest_common_divisor)
        .max(1);
    let mut assigned = vec![0_i64; cohorts.len()];
    let mut assignment_cycle = Vec::new();
    for turn in 1..=i64::from(total_percent / common) {
        let deficit = |(index, (_, cohort)): &(usize, Cohort<'_>)| {
            i64::from(cohort.share_percent) * turn - i64::from(total_percent) * assigned[*index]
        };
        let next = cohorts.iter().copied().enumerate().max_by_key(deficit);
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
pub(super) fn protocols(cohort: Option<Cohort<'_>>) -> Protocols {
    let highest = cohort.map_or(Protocols::ALL.most(), |(_, cohort)| cohort.protocol);
    Protocols::new(Protocols::ALL.least(), highest).unwrap_or(Protocols::ALL)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings() -> MessagingEntry {
        let cohort = |share_percent, protocol| CohortEntry {
            share_percent,
            protocol,
        };
        let cohorts = [
            ("earlier".to_owned(), cohort(35, 1)),
            ("latest".to_owned(), cohort(65, 2)),
        ];
        MessagingEntry {
            cohorts: Some(cohorts.into()),
            ..MessagingEntry::default()
        }
    }

    #[test]
    fn every_prefix_matches_cohort_shares() {
        let settings = settings();
        let cycle = assignment_cycle(&settings);
        let latest = |users: usize| cycle[..users].iter().flatten().filter(|it| it.0 == "latest").count();
        assert_eq!((cycle.len(), latest(20)), (20, 13));
        for users in 1..=20 {
            assert!((latest(users) * 100).abs_diff(users * 65) <= 100, "{users} users");
        }
        assert_eq!(assignment_cycle(&MessagingEntry::default()), [None]);
    }

    #[test]
    fn old_cohort_does_not_support_newer_protocol() {
        let cohorts = settings().cohorts.unwrap();
        assert_eq!(protocols(cohorts.get_key_value("earlier")), Protocols::FIRST);
        assert_eq!(protocols(cohorts.get_key_value("latest")), Protocols::ALL);
        assert_eq!(protocols(None), Protocols::ALL);
    }
}
