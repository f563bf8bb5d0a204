//! Determines whether a write missing from the final read was lost on all replicas or only on the leader.
//!
//! The final read comes from the leader, and each replica reports a digest of its state at an applied index. If all
//! digests match at one index after the load, all replicas lack the write. If only the leader differs, only the leader
//! lost it.

use std::collections::{BTreeMap, BTreeSet};

use firedrill_core::base::Nanos;

use crate::{
    checks::cluster::group_reports,
    window::{History, SystemView},
};

/// How the digests of a group's replicas compared after the load.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ReplicaAgreement {
    /// All digests match.
    AllMatch,
    /// One replica differs and all others match.
    Outlier {
        /// The node that differs.
        node: String,
        /// Whether it was the leader, and so served the read.
        leads: bool,
    },
    /// No single replica is the outlier.
    Diverged,
    /// The replicas reported no digests at a common index.
    Unknown,
}

impl ReplicaAgreement {
    /// Compares the replicas of `group` at the highest index for which all reported a digest after the load.
    pub(crate) fn of(history: &History, system: &SystemView, group: &str) -> Self {
        let (from, until) = (history.load_end(), history.tear_down());
        let mut holders: BTreeSet<&str> = BTreeSet::new();
        let mut digests_by_index: BTreeMap<u64, BTreeMap<&str, u64>> = BTreeMap::new();
        let mut leader: Option<(u64, Nanos, &str)> = None;
        for (observed, status) in group_reports(system).filter(|(o, it)| it.group == group && o.at < until) {
            holders.insert(&observed.node);
            if status.leader {
                leader = leader.max(Some((status.term, observed.at, &observed.node)));
            }
            if status.digest != 0 && observed.at >= from {
                let at_index = digests_by_index.entry(status.applied).or_default();
                at_index.insert(&observed.node, status.digest);
            }
        }
        let all = digests_by_index
            .values()
            .rev()
            .find(|digests| digests.len() == holders.len());
        let Some(digests) = all else { return Self::Unknown };
        let mut by_digest: BTreeMap<u64, Vec<&str>> = BTreeMap::new();
        for (node, digest) in digests {
            by_digest.entry(*digest).or_default().push(node);
        }
        if by_digest.len() == 1 {
            return Self::AllMatch;
        }
        let outliers: Vec<&str> = by_digest
            .values()
            .filter(|nodes| nodes.len() == 1)
            .map(|nodes| nodes[0])
            .collect();
        match outliers[..] {
            // With two differing replicas, neither is the outlier.
            [node] if by_digest.len() == 2 => Self::Outlier {
                node: node.to_owned(),
                leads: leader.is_some_and(|(_, _, leader)| leader == node),
            },
            _ => Self::Diverged,
        }
    }

    /// Returns a suffix for the counterexample of a lost write.
    pub(crate) fn report(&self) -> String {
        match self {
            Self::AllMatch => ", on all replicas".to_owned(),
            Self::Outlier { node, leads: true } => {
                format!(", on one replica only: {node}, which served the read, differs from all others")
            }
            Self::Outlier { node, leads: false } => {
                format!(
                    ", on more than one replica: {node} differs from the others, which match the one that \
                     served the read"
                )
            }
            Self::Diverged => ", and the replicas disagree with each other".to_owned(),
            Self::Unknown => String::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use firedrill_core::history::{Event, GroupStatus, synthetic::Script};

    use super::*;

    /// Compares the replicas after letting `change` edit each status reported after the load.
    fn replicas(mut change: impl FnMut(&str, &mut GroupStatus)) -> ReplicaAgreement {
        let script = Script::default();
        let mut events = script.events();
        for event in &mut events {
            let Event::Observed(observed) = event else { continue };
            if observed.at <= script.load_end {
                continue;
            }
            let node = observed.node.clone();
            for status in observed.status_mut().into_iter().flat_map(|it| &mut it.groups) {
                change(&node, status);
            }
        }
        let history = History::new(script.header(), events);
        ReplicaAgreement::of(&history, &history.systems["main"], "shard:0")
    }

    #[test]
    fn equal_digests_match() {
        assert_eq!(replicas(|_, _| {}), ReplicaAgreement::AllMatch);
    }

    #[test]
    fn single_differing_replica_is_outlier() {
        for (odd, leads) in [("n1", true), ("n3", false)] {
            let found = replicas(|node, status| status.digest += u64::from(node == odd));
            let node = odd.to_owned();
            assert_eq!(found, ReplicaAgreement::Outlier { node, leads });
        }
    }

    #[test]
    fn three_different_digests_are_diverged() {
        let found = replicas(|node, status| status.digest += u64::from(node.as_bytes()[1]));
        assert_eq!(found, ReplicaAgreement::Diverged);
    }

    #[test]
    fn two_differing_replicas_have_no_outlier() {
        let script = Script::default();
        let mut events = script.events();
        events.retain(|event| !matches!(event, Event::Observed(observed) if observed.node == "n3"));
        for event in &mut events {
            let Event::Observed(observed) = event else { continue };
            let node = observed.node.clone();
            for status in observed.status_mut().into_iter().flat_map(|it| &mut it.groups) {
                status.digest += u64::from(node == "n2" && status.digest != 0);
            }
        }
        let history = History::new(script.header(), events);
        let found = ReplicaAgreement::of(&history, &history.systems["main"], "shard:0");
        assert_eq!(found, ReplicaAgreement::Diverged);
    }

    #[test]
    fn unknown_without_common_index() {
        // One replica never reports a digest, or always at a different index.
        let silent = replicas(|node, status| status.digest *= u64::from(node != "n2"));
        let elsewhere = replicas(|node, status| status.applied += u64::from(node == "n2"));
        assert_eq!(
            (silent, elsewhere),
            (ReplicaAgreement::Unknown, ReplicaAgreement::Unknown)
        );
    }

    #[test]
    fn unreported_group_is_unknown() {
        let script = Script::default();
        let history = History::new(script.header(), script.events());
        let found = ReplicaAgreement::of(&history, &history.systems["main"], "shard:9");
        assert_eq!(found, ReplicaAgreement::Unknown);
        assert_eq!(found.report(), "");
    }
}
