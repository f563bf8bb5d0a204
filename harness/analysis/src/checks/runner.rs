//! Runs checkers: their monitors while the events arrive, and their reviews and the rest at the end.

use firedrill_core::{
    base::Nanos,
    history::{Event, Header},
};

use crate::{
    checks::{
        CheckAccumulator, Checker, Finding, Monitor, checker, guarantee,
        registry::{parts_of, registered_names},
        review,
    },
    window::{History, HistoryBuilder, Input, SystemView},
};

/// The first violation of a check on one system, found before the end of the run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violated {
    /// When it happened.
    pub at: Nanos,
    /// The system.
    pub system: String,
    /// The check's name.
    pub check: &'static str,
    /// The counterexample.
    pub text: String,
}

/// The state of a list of checks during one pass over a history.
pub struct Checks {
    checkers: Vec<&'static dyn Checker>,
    systems: Vec<SystemChecks>,
}

struct SystemChecks {
    name: String,
    /// One per check.
    tallies: Vec<CheckAccumulator>,
    /// Each with the index of its check.
    monitors: Vec<(usize, Monitor)>,
    /// The checks whose first violation will stand, and has not been taken yet.
    unreported: Vec<usize>,
}

/// Returns a checker followed by its parts.
fn with_parts(checker: &'static dyn Checker) -> impl Iterator<Item = &'static dyn Checker> {
    std::iter::once(checker).chain(parts_of(checker.name()))
}

impl SystemChecks {
    fn new(checkers: &[&'static dyn Checker], system: &SystemView) -> Self {
        let indexed = checkers.iter().copied().enumerate();
        let monitors = indexed
            .clone()
            .flat_map(|(index, it)| with_parts(it).filter_map(move |it| Some((index, it.monitor()?))));
        let stands = indexed.filter(|(_, it)| {
            let policy = it.policy();
            !policy.depends_on_speed
                && !policy.attributes_outages
                && guarantee::excuse(system, policy.requires).is_none()
        });
        Self {
            name: system.name.clone(),
            tallies: vec![CheckAccumulator::default(); checkers.len()],
            monitors: monitors.collect(),
            unreported: stands.map(|(index, _)| index).collect(),
        }
    }
}

impl Checks {
    /// Starts these checks.
    #[must_use]
    pub const fn new(checkers: Vec<&'static dyn Checker>) -> Self {
        Self {
            checkers,
            systems: Vec::new(),
        }
    }

    /// Returns the checks, in the order of their findings.
    #[must_use]
    pub fn checkers(&self) -> &[&'static dyn Checker] {
        &self.checkers
    }

    /// Returns whether all monitors [accept digests](super::Policy::accepts_digests). The built-in ones do.
    pub(crate) fn accept_digests(&self) -> bool {
        let registered = registered_names();
        let mut all = self.checkers.iter().copied().flat_map(with_parts);
        all.all(|it| !registered.contains(&it.name()) || it.policy().accepts_digests || it.monitor().is_none())
    }

    fn index_of(&mut self, system: &SystemView) -> usize {
        self.systems
            .iter()
            .position(|it| it.name == system.name)
            .unwrap_or_else(|| {
                self.systems.push(SystemChecks::new(&self.checkers, system));
                self.systems.len() - 1
            })
    }

    /// Passes inputs of a [`HistoryBuilder`] to the monitors.
    pub fn observe(&mut self, history: &History, system: &SystemView, inputs: &[Input<'_>]) {
        let index = self.index_of(system);
        let SystemChecks { tallies, monitors, .. } = &mut self.systems[index];
        let is_attempt = matches!(inputs, [Input::Attempt { .. }]);
        for (check, monitor) in monitors.iter_mut().filter(|(_, it)| it.wants_attempts || !is_attempt) {
            (monitor.observe)(inputs, history, system, &mut tallies[*check]);
        }
    }

    /// Returns the violations since the last call: the first of each check and system. It leaves out those that the
    /// system's guarantee allows, or that a slow host may explain.
    pub fn take_violations(&mut self) -> Vec<Violated> {
        let mut found = Vec::new();
        for system in &mut self.systems {
            system.unreported.retain(|index| {
                let Some((at, text)) = system.tallies[*index].earliest.clone() else {
                    return true;
                };
                found.push(Violated {
                    at,
                    system: system.name.clone(),
                    check: self.checkers[*index].name(),
                    text,
                });
                false
            });
        }
        found.sort_by_key(|it| it.at);
        found
    }

    /// Completes each check on the finished history. Of several systems, the worst verdict wins (fail, then unknown, then
    /// pass), and assertion counts are summed.
    #[must_use]
    pub fn finish(mut self, history: &History) -> Vec<Finding> {
        let mut findings: Vec<Option<Finding>> = vec![None; self.checkers.len()];
        for system in history.systems.values() {
            let index = self.index_of(system);
            let (mut tallies, mut reviews) = (self.systems.swap_remove(index).tallies, Vec::new());
            for (check, checker) in self.checkers.iter().enumerate() {
                for part in with_parts(*checker) {
                    part.evaluate(history, system, &mut tallies[check]);
                    reviews.extend(part.review(history, system).map(|it| (check, it)));
                }
            }
            review::run(system, reviews, &mut tallies);
            for ((checker, mut tally), all) in self.checkers.iter().zip(tallies).zip(&mut findings) {
                if let Some((_, text)) = tally.earliest.as_mut().filter(|_| history.systems.len() > 1) {
                    *text = format!("{}: {text}", system.name);
                }
                let own = guarantee::apply(system, checker.policy().requires, tally.finding(checker.name()));
                *all = all.take().into_iter().chain([own]).reduce(checker::merge);
            }
        }
        let findings = findings.into_iter().zip(&self.checkers);
        findings
            .map(|(found, it)| found.unwrap_or_else(|| CheckAccumulator::default().finding(it.name())))
            .collect()
    }
}

/// Runs checks on events in any order, and returns one finding for each.
#[must_use]
pub fn evaluate(header: Header, events: Vec<Event>, checkers: &[&'static dyn Checker]) -> Vec<Finding> {
    let mut checks = Checks::new(checkers.to_vec());
    let history = HistoryBuilder::fold(header, events, &mut |history, system, input| {
        checks.observe(history, system, input)
    });
    checks.finish(&history)
}
