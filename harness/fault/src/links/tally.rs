//! Tracks what a network fault did to the target's own traffic. Probes show that a rule works, but not that the target's
//! traffic takes the path that the rule is on.

use std::collections::{BTreeMap, BTreeSet};

use firedrill_backend::{BackendError, Count, Effect, Traffic};
use firedrill_core::base::Nanos;

use super::LinkRules;

/// The traffic that one fault affected, over all of its bursts.
#[derive(Debug, Default)]
pub(super) struct Tally {
    /// The start of the current burst, and the counters at that time.
    burst: Option<(Nanos, Traffic)>,
    affected: BTreeMap<Effect, Count>,
    bypass: Option<String>,
    /// Why the counters could not be read at the end of a burst.
    unreadable: Option<String>,
}

impl Tally {
    pub(super) fn begin(&mut self, at: Nanos, counters: Traffic) {
        self.burst = Some((at, counters));
    }

    /// Ends the current burst and describes its traffic, with a trailing separator.
    pub(super) fn end(&mut self, rules: &LinkRules, counters: Result<Traffic, BackendError>) -> String {
        let Some((began, before)) = self.burst.take() else {
            return String::new();
        };
        let counters = match counters {
            Ok(counters) => counters,
            Err(error) => {
                self.unreadable.get_or_insert(error.to_string());
                return "its traffic could not be counted; ".to_owned();
            }
        };
        let effects: BTreeSet<Effect> = rules.values().flat_map(Effect::of).collect();
        let mut text = String::new();
        for effect in effects {
            let count = counters.count(effect).since(before.count(effect));
            *self.affected.entry(effect).or_default() += count;
            text.push_str(&format!("{count} of the system's own traffic were {effect}; "));
        }
        let bypass = counters.bypass.filter(|bypass| bypass.seen >= began);
        self.bypass = self.bypass.take().or(bypass.map(|bypass| bypass.text));
        text
    }

    /// Returns why surviving the fault proves nothing, if that is so.
    pub(super) fn problem(self) -> Option<String> {
        if let Some(bypass) = self.bypass {
            return Some(format!("did not act as planned: {bypass}"));
        }
        if let Some(error) = self.unreadable {
            return Some(format!(
                "may have missed the system's traffic, which could not be inspected at the heal: {error}"
            ));
        }
        let (effect, _) = self.affected.into_iter().find(|(_, count)| count.is_zero())?;
        Some(format!(
            "had no effect: none of the system's own traffic was {effect}; check that its targets exchange traffic on \
             that plane, or make it longer"
        ))
    }
}

#[cfg(test)]
mod tests {
    use firedrill_backend::{Direction, LinkId, LinkRule};

    use super::*;

    /// Returns the problem of a cut whose bursts each blocked this many packets, or had unreadable counters.
    fn problem(bursts: &[Option<u64>]) -> Option<String> {
        let rules = LinkRules::from([((LinkId::between("n1", "n2"), Direction::Forward), LinkRule::CUT)]);
        let blocked = |packets| Traffic {
            affected: [(
                Effect::Blocked,
                Count {
                    packets,
                    ..Count::default()
                },
            )]
            .into(),
            bypass: None,
        };
        let mut tally = Tally::default();
        for packets in bursts {
            tally.begin(Nanos(0), Traffic::default());
            tally.end(&rules, packets.map(blocked).ok_or(BackendError::Closed));
        }
        tally.problem()
    }

    #[test]
    fn one_burst_with_unreadable_counters_is_inconclusive() {
        assert_eq!(problem(&[Some(3), Some(0)]), None);
        assert!(problem(&[Some(0)]).unwrap().starts_with("had no effect"));
        for bursts in [&[None][..], &[Some(3), None, Some(3)]] {
            let problem = problem(bursts).unwrap();
            assert!(problem.ends_with("at the heal: the backend is torn down"), "{problem}");
        }
    }
}
