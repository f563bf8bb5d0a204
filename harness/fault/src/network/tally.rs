//! Tracks what a network fault did to the target's own traffic. Probes show that a rule works, but not that the target's
//! traffic takes the path that the rule is on.

use std::collections::{BTreeMap, BTreeSet};

use firedrill_backend::{Count, Effect, Traffic};
use firedrill_core::base::Nanos;

use crate::resolve::LinkRules;

/// The traffic that one fault affected, over all of its bursts.
#[derive(Debug, Default)]
pub(super) struct Tally {
    /// The start of the current burst, and the counters at that time.
    burst: Option<(Nanos, Traffic)>,
    affected: BTreeMap<Effect, Count>,
    bypass: Option<String>,
}

impl Tally {
    pub(super) fn begin(&mut self, at: Nanos, counters: Traffic) {
        self.burst = Some((at, counters));
    }

    /// Ends the current burst and describes its traffic, with a trailing separator.
    pub(super) fn end(&mut self, rules: &LinkRules, counters: Traffic) -> String {
        let Some((began, before)) = self.burst.take() else {
            return String::new();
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
        let (effect, _) = self.affected.into_iter().find(|(_, count)| count.is_zero())?;
        Some(format!(
            "had no effect: none of the system's own traffic was {effect}; check that its targets exchange traffic on \
             that plane, or make it longer"
        ))
    }
}
