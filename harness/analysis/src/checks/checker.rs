//! The [`Checker`] trait and its results.

use firedrill_core::base::Nanos;
use serde::{Deserialize, Serialize};

use crate::{
    checks::Review,
    window::{History, Input, SystemView},
};

/// The verdict of a check.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Verdict {
    /// Not exercised: the history gave the check nothing to assert. This is not a pass.
    NotExercised,
    /// Every assertion held.
    Pass,
    /// No assertion was violated, but some could not be decided.
    #[default]
    Unknown,
    /// At least one assertion was violated.
    Fail,
}

impl Verdict {
    /// Returns the name used in run.json.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::NotExercised => "not-exercised",
            Self::Pass => "pass",
            Self::Unknown => "unknown",
            Self::Fail => "fail",
        }
    }
}

/// The result of one check.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct Finding {
    /// The check's name.
    #[serde(deserialize_with = "crate::static_name::read")]
    pub name: crate::static_name::StaticName,
    /// The verdict.
    pub verdict: Verdict,
    /// The number of assertions evaluated.
    pub assertions: u64,
    /// The number of assertions violated.
    #[serde(rename = "violations")]
    pub violated: u64,
    /// A description of the earliest violation.
    pub counterexample: Option<String>,
    /// Why the check is inconclusive or was not exercised.
    pub reason: Option<String>,
    /// What the check left out, if a reader might assume that it did not.
    #[serde(skip)]
    pub warning: Option<String>,
    /// The message that the earliest violation is about, if it was lost or duplicated.
    #[serde(skip)]
    pub message: Option<AffectedMessage>,
}

/// What is known about the sending of a lost or duplicated message. The fields are those of [`Item`](crate::window::Item).
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "`Item` documents the fields")]
pub struct AffectedMessage {
    pub system: String,
    pub item: u64,
    pub sent: Nanos,
    pub attempts: u32,
    pub acked: Option<Nanos>,
    pub acked_by: Option<String>,
}

/// When a check runs, and when its violations stand.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Policy {
    /// Whether it runs even if the scenario does not list it, because it establishes that the run itself is valid.
    pub mandatory: bool,
    /// Whether a slow host or a start or stop timeout can cause a violation, which is then inconclusive. A safety
    /// violation always stands.
    pub depends_on_speed: bool,
    /// Whether an outage that no fault explains can cause a violation, which is then inconclusive.
    pub attributes_outages: bool,
    /// Whether a registered checker's monitor can do without the read entries of writes that are known to be stored once,
    /// unchanged and in order. If any cannot, a long `put` load takes memory for each write.
    pub accepts_digests: bool,
    /// What a system that is tested through a driver must provide for the check to apply.
    pub requires: Option<Requirement>,
}

/// Something that a system with a driver may not provide.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Requirement {
    /// The guarantee `exactly_once` or `at_least_once`.
    NoLoss,
    /// The guarantee `exactly_once` or `at_most_once`.
    NoDuplicates,
    /// The guarantee `sender_ordered` or `ordered`.
    SenderOrder,
    /// The guarantee `ordered`.
    Order,
    /// Sequence numbers that the system assigns. Those of a driver's consumer are the harness's own count.
    Cursors,
}

impl From<Requirement> for Policy {
    fn from(requirement: Requirement) -> Self {
        Self {
            requires: Some(requirement),
            ..Self::default()
        }
    }
}

/// The incremental part of a [`Checker`]. It gets each input of one system, with the history so far. Keep its state per
/// device or log: [`SystemView::item`] and [`SystemView::arrivals_of`] look up earlier writes. The history's phases,
/// faults and migrations are certain to be current only with finished operations, at an unexpected process exit, after a
/// restore, and at the end.
pub struct Monitor {
    pub(crate) observe: Box<ObserveBatch>,
    pub(crate) wants_attempts: bool,
}

type ObserveBatch = dyn FnMut(&[Input<'_>], &History, &SystemView, &mut CheckAccumulator) + Send;

impl Monitor {
    /// Creates a monitor that gets every input except [`Input::Attempt`].
    pub fn new(
        mut observe: impl FnMut(&Input<'_>, &History, &SystemView, &mut CheckAccumulator) + Send + 'static,
    ) -> Self {
        Self {
            observe: Box::new(move |inputs, history, system, tally| {
                inputs.iter().for_each(|it| observe(it, history, system, tally))
            }),
            wants_attempts: false,
        }
    }

    /// Creates a monitor that gets every input.
    pub fn with_attempts(
        observe: impl FnMut(&Input<'_>, &History, &SystemView, &mut CheckAccumulator) + Send + 'static,
    ) -> Self {
        Self {
            wants_attempts: true,
            ..Self::new(observe)
        }
    }
}

/// A correctness property that is evaluated against a history.
pub trait Checker: Sync {
    /// Returns the check's stable name, in kebab-case.
    fn name(&self) -> &'static str;
    /// Returns a one-sentence description of the property.
    fn description(&self) -> &'static str;
    /// Returns a new monitor for one system, if violations can be found while the events arrive. A run shows them at once,
    /// so a monitor must report only what no later event can excuse.
    fn monitor(&self) -> Option<Monitor> {
        None
    }
    /// Evaluates the rare events of one system's finished history, such as its reads and its missing deliveries. It runs after the
    /// monitor. Must not panic on any history, and must run in O(n log n) time.
    fn evaluate(&self, _history: &History, _system: &SystemView, _tally: &mut CheckAccumulator) {}
    /// Returns a second pass over the system's operations or arrivals, if the check can judge them only after the end of the run.
    fn review<'a>(&self, _history: &'a History, _system: &'a SystemView) -> Option<Review<'a>> {
        None
    }
    /// Returns when the check runs, and when its violations stand. By default it runs if listed, and they always do.
    fn policy(&self) -> Policy {
        Policy::default()
    }
    /// Returns the name of the check to which this checker adds its assertions, if it is not a check of its own. It then
    /// runs after that check, whenever that check does.
    fn part_of(&self) -> Option<&'static str> {
        None
    }
}

/// Collects a checker's results. It keeps the earliest violation as the counterexample, because that is usually the
/// easiest to explain.
#[derive(Clone, Debug, Default)]
pub struct CheckAccumulator {
    assertions: u64,
    violated: u64,
    pub(crate) earliest: Option<(Nanos, String)>,
    message: Option<AffectedMessage>,
    inconclusive: Option<String>,
    not_exercised: Option<String>,
    warning: Option<String>,
}

impl CheckAccumulator {
    /// Records that `count` more assertions were evaluated.
    pub const fn add_assertions(&mut self, count: u64) {
        self.assertions += count;
    }

    /// Records a violation at `at`. `message` is called only if this is the earliest violation so far.
    pub fn violated(&mut self, at: Nanos, message: impl FnOnce() -> String) {
        self.violated += 1;
        if self.earliest.as_ref().is_none_or(|(earliest, _)| at < *earliest) {
            (self.earliest, self.message) = (Some((at, message())), None);
        }
    }

    /// Like [`CheckAccumulator::violated`], for a violation that is about the message `item`. The run's result tells its story.
    pub fn violated_by(&mut self, system: &SystemView, item: u64, at: Nanos, message: impl FnOnce() -> String) {
        let is_earliest = self.earliest.as_ref().is_none_or(|(earliest, _)| at < *earliest);
        self.violated(at, message);
        if let Some(it) = is_earliest.then(|| system.item(item)).flatten() {
            self.message = Some(AffectedMessage {
                system: system.name.clone(),
                item,
                sent: it.sent,
                attempts: it.attempts,
                acked: it.acked,
                acked_by: it.acked_by.map(|node| node.as_str().to_owned()),
            });
        }
    }

    /// Records that some assertions cannot be decided. Only the first reason is kept.
    pub fn inconclusive(&mut self, reason: impl FnOnce() -> String) {
        if self.inconclusive.is_none() {
            self.inconclusive = Some(reason());
        }
    }

    /// Records what the check leaves out, as a warning of the run. Only the first warning is kept.
    pub fn warn(&mut self, text: impl FnOnce() -> String) {
        self.warning.get_or_insert_with(text);
    }

    /// Withdraws the violations so far, and makes the check inconclusive if there were any.
    pub(crate) fn doubt(&mut self, why: &str) {
        if let Some((_, message)) = self.earliest.take() {
            self.violated = 0;
            self.inconclusive(|| format!("{message}; {why}"));
        }
    }

    /// Sets the reason to report if the checker ends up evaluating no assertions.
    pub fn if_not_exercised(&mut self, reason: &str) {
        self.not_exercised = Some(reason.to_owned());
    }

    pub(crate) fn finding(self, name: &'static str) -> Finding {
        let verdict = match (self.violated, &self.inconclusive, self.assertions) {
            (1.., _, _) => Verdict::Fail,
            (0, Some(_), _) => Verdict::Unknown,
            (0, None, 0) => Verdict::NotExercised,
            (0, None, 1..) => Verdict::Pass,
        };
        let counterexample = self.earliest.map(|(_, message)| match self.violated {
            0 | 1 => message,
            more => format!("{message}; and {} more", more - 1),
        });
        Finding {
            name,
            verdict,
            assertions: self.assertions,
            violated: self.violated,
            counterexample,
            warning: self.warning,
            message: self.message.filter(|_| verdict == Verdict::Fail),
            reason: match verdict {
                Verdict::NotExercised => Some(
                    self.not_exercised
                        .unwrap_or_else(|| "nothing in this run exercises it".to_owned()),
                ),
                Verdict::Unknown => self.inconclusive,
                Verdict::Pass | Verdict::Fail => None,
            },
        }
    }
}

/// Combines the findings of two systems.
pub(crate) fn merge(a: Finding, b: Finding) -> Finding {
    let (mut worst, other) = if a.verdict >= b.verdict { (a, b) } else { (b, a) };
    worst.assertions += other.assertions;
    worst.violated += other.violated;
    worst.warning = worst.warning.or(other.warning);
    worst
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn worst_verdict_wins_and_no_assertions_is_not_a_pass() {
        let tally = CheckAccumulator::default;
        assert_eq!(tally().finding("x").verdict, Verdict::NotExercised);
        let mut some = tally();
        some.add_assertions(3);
        assert_eq!(some.clone().finding("x").verdict, Verdict::Pass);
        some.inconclusive(|| "half".to_owned());
        assert_eq!(some.clone().finding("x").verdict, Verdict::Unknown);
        some.violated(Nanos(7), || "late".to_owned());
        some.violated(Nanos(3), || "early".to_owned());
        let found = some.finding("x");
        assert_eq!(found.verdict, Verdict::Fail);
        assert_eq!(found.counterexample.as_deref(), Some("early; and 1 more"));
        let mut passed = tally();
        passed.add_assertions(2);
        let both = merge(passed.finding("x"), found);
        assert_eq!((both.verdict, both.assertions), (Verdict::Fail, 5));
    }
}
