//! The reasons why a run does not pass, and the table that ranks them.
//!
//! For example, a violated check outranks an exceeded budget, and an overloaded host can explain an undecided budget but not a
//! violated check. [`Cause::rule`] is the one place that says so.

use std::{fmt, ops::Deref};

use firedrill_core::base::Exit;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// How many consequences of an overloaded host are listed as reasons. The rest are counted.
const CONSEQUENCES_LISTED: usize = 2;

/// The kind of a [`Reason`]. The kinds are declared in order of precedence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Cause {
    /// The run was interrupted.
    Interrupted,
    /// A fault could not be healed, or the cleanup left changes on the host.
    CleanupFailed,
    /// The harness had an internal failure.
    HarnessFailed,
    /// A check is violated.
    CheckViolated,
    /// A budget is exceeded.
    BudgetExceeded,
    /// A driver crashed, stalled or broke the protocol.
    DriverFailed,
    /// The run was stopped at a violation that the final analysis does not confirm.
    StopUnconfirmed,
    /// The run did not do what its scenario describes, whatever the speed of the host. For example, a fault missed its target.
    InvalidRun,
    /// Stored messages are lost, which the guarantee allows and no budget limits. A batch does not repeat the run.
    UnlimitedLoss,
    /// An admin operation did not end as expected within its timeout. It may hang, so a batch does not repeat the run.
    OperationTimedOut,
    /// The host was overloaded, which may explain every reason after this one.
    HostOverloaded,
    /// A node did not start or stop in time, or was not ready at the end. It may hang, so a batch does not repeat the run.
    NodeTimedOut,
    /// The system's data could not be read at the end. It may be lost, so a batch does not repeat the run.
    NotReadBack,
    /// The measurements are incomplete or unreliable. For example, an outage has no fault that explains it.
    Unreliable,
    /// The generator lagged, and that leaves a budget undecided.
    GeneratorLagged,
    /// A check is inconclusive, or was requested and not exercised.
    CheckUndecided,
    /// The measurements do not decide a budget.
    BudgetUndecided,
    /// The host was overloaded, but the run would be inconclusive on a quieter one too.
    HostAlsoOverloaded,
    /// No processor was idle, probably because of the run itself. This is only a hint, and has no exit code.
    HostSaturated,
}

/// What a reason rests on, and so which mishaps of the run void it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Evidence {
    /// The harness's own records. They always count.
    Harness,
    /// The system's answers. They are void if a driver failed.
    Answers,
    /// The whole load. It is also void if the run was stopped at its first violation.
    WholeLoad,
}

/// What a cause has to do with the speed of the host.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Host {
    Unrelated,
    /// An overloaded host may be behind it.
    MayExplain,
    /// It is about the host.
    Blamed,
}

/// One row of the table of precedence.
struct Rule {
    exit: Exit,
    evidence: Evidence,
    host: Host,
}

impl Cause {
    #[rustfmt::skip]
    const fn rule(self) -> Rule {
        use Evidence::{Answers, Harness, WholeLoad};
        use Host::{Blamed, MayExplain, Unrelated};
        let (exit, evidence, host) = match self {
            Self::Interrupted        => (Exit::Interrupted,  Harness,   Unrelated),
            Self::CleanupFailed      => (Exit::HealFailed,   Harness,   Unrelated),
            Self::HarnessFailed      => (Exit::Internal,     Harness,   Unrelated),
            Self::CheckViolated      => (Exit::Violation,    Answers,   Unrelated),
            Self::BudgetExceeded     => (Exit::Budget,       WholeLoad, Unrelated),
            Self::DriverFailed       => (Exit::Inconclusive, Harness,   Unrelated),
            Self::StopUnconfirmed    => (Exit::Inconclusive, Answers,   Unrelated),
            Self::InvalidRun         => (Exit::Inconclusive, WholeLoad, Unrelated),
            Self::UnlimitedLoss      => (Exit::Inconclusive, WholeLoad, Unrelated),
            Self::OperationTimedOut  => (Exit::Inconclusive, Harness,   Unrelated),
            Self::HostOverloaded     => (Exit::Inconclusive, WholeLoad, Blamed),
            Self::NodeTimedOut       => (Exit::Inconclusive, WholeLoad, MayExplain),
            Self::NotReadBack        => (Exit::Inconclusive, WholeLoad, MayExplain),
            Self::Unreliable         => (Exit::Inconclusive, WholeLoad, MayExplain),
            Self::GeneratorLagged    => (Exit::Inconclusive, WholeLoad, Blamed),
            Self::CheckUndecided     => (Exit::Inconclusive, WholeLoad, MayExplain),
            Self::BudgetUndecided    => (Exit::Inconclusive, WholeLoad, MayExplain),
            Self::HostAlsoOverloaded => (Exit::Inconclusive, Harness,   Blamed),
            Self::HostSaturated      => (Exit::Pass,         WholeLoad, Blamed),
        };
        Rule { exit, evidence, host }
    }

    /// Returns the exit code of a run whose first reason has this cause.
    #[must_use]
    pub const fn exit(self) -> Exit {
        self.rule().exit
    }

    pub(super) fn blames_host(self) -> bool {
        self.rule().host == Host::Blamed
    }

    pub(super) fn because(self, text: impl Into<String>) -> Reason {
        Reason {
            cause: self,
            text: text.into(),
        }
    }
}

/// One reason why a run did not pass. It can be used like its text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reason {
    /// Its kind.
    pub cause: Cause,
    /// What happened, with a remedy where one is known.
    pub text: String,
}

/// The form of the reasons in run.json: two lists of the same length.
#[derive(Serialize, Deserialize, schemars::JsonSchema)]
pub(super) struct ReasonLists {
    /// Why the run did not pass, in order of precedence.
    reasons: Vec<String>,
    /// The kind of each of `reasons`.
    causes: Vec<Cause>,
}

impl ReasonLists {
    pub(super) fn write<S: Serializer>(reasons: &[Reason], serializer: S) -> Result<S::Ok, S::Error> {
        let (reasons, causes) = reasons.iter().map(|it| (it.text.clone(), it.cause)).unzip();
        Self { reasons, causes }.serialize(serializer)
    }

    pub(super) fn read<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Reason>, D::Error> {
        let Self { reasons, causes } = Self::deserialize(deserializer)?;
        Ok(causes
            .into_iter()
            .zip(reasons)
            .map(|(cause, text)| cause.because(text))
            .collect())
    }
}

impl Deref for Reason {
    type Target = str;

    fn deref(&self) -> &str {
        &self.text
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// What the host and the run's mishaps add to its reasons.
pub(super) struct Circumstances {
    /// Reasons that rest on more than this are void.
    pub(super) evidence: Evidence,
    /// Describes the host's overload, if there was one.
    pub(super) overload: Option<String>,
    /// Describes the host's saturation, if it had no idle processor.
    pub(super) saturation: Option<String>,
    /// Whether a fault was not applicable, which a quieter host would not change.
    pub(super) has_skipped_fault: bool,
}

/// The reasons of a run, in order of precedence.
pub(super) struct Ranked {
    pub(super) reasons: Vec<Reason>,
    /// The likely consequences of an overload that `reasons` only counts.
    pub(super) consequences: Vec<Reason>,
    /// The host's overload, if it explains none of the reasons.
    pub(super) harmless_overload: Option<String>,
}

/// Drops the void reasons, names the host where it may be behind the others, and sorts them.
pub(super) fn rank(mut reasons: Vec<Reason>, circumstances: Circumstances) -> Ranked {
    let Circumstances {
        evidence,
        mut overload,
        saturation,
        has_skipped_fault,
    } = circumstances;
    reasons.retain(|it| it.cause.rule().evidence <= evidence);
    reasons.sort_by_key(|it| it.cause);
    let is_overloaded = overload.is_some();
    let is_consequence = |it: &Reason| is_overloaded && it.cause.rule().host != Host::Unrelated;
    let (mut listed, mut reasons): (Vec<_>, Vec<_>) = reasons.into_iter().partition(is_consequence);
    let has = |cause| reasons.iter().any(|it| it.cause == cause);
    // An overload may have stalled the driver.
    let host = overload
        .take_if(|_| !listed.is_empty() || has(Cause::DriverFailed))
        .map(|text| {
            if has(Cause::DriverFailed) || has(Cause::InvalidRun) || has_skipped_fault {
                Cause::HostAlsoOverloaded.because(text)
            } else if has(Cause::CheckViolated) || has(Cause::BudgetExceeded) {
                Cause::HostOverloaded.because(text)
            } else {
                Cause::HostOverloaded.because(format!("{text}; repeat the run on a quieter host"))
            }
        });
    let mut consequences = Vec::new();
    if listed.len() > CONSEQUENCES_LISTED + 1 {
        consequences = listed.split_off(CONSEQUENCES_LISTED);
        let text = format!(
            "{} more likely consequences of the overload are listed in run.json",
            consequences.len()
        );
        listed.push(consequences[0].cause.because(text));
    }
    reasons.extend(listed.into_iter().chain(host));
    reasons.sort_by_key(|it| it.cause);
    let is_about_the_system = reasons.first().is_some_and(|it| it.cause >= Cause::CheckViolated);
    let saturation = saturation.filter(|_| is_about_the_system && !is_overloaded && evidence != Evidence::Answers);
    reasons.extend(saturation.map(|text| Cause::HostSaturated.because(text)));
    Ranked {
        reasons,
        consequences,
        harmless_overload: overload,
    }
}

#[cfg(test)]
mod tests {
    use super::{Cause::*, *};

    const ALL: [Cause; 17] = [
        Interrupted,
        CleanupFailed,
        HarnessFailed,
        CheckViolated,
        BudgetExceeded,
        DriverFailed,
        StopUnconfirmed,
        InvalidRun,
        HostOverloaded,
        NodeTimedOut,
        NotReadBack,
        Unreliable,
        GeneratorLagged,
        CheckUndecided,
        BudgetUndecided,
        HostAlsoOverloaded,
        HostSaturated,
    ];

    fn ranked(causes: &[Cause], evidence: Evidence, is_overloaded: bool) -> Vec<Cause> {
        let circumstances = Circumstances {
            evidence,
            overload: is_overloaded.then(String::new),
            saturation: None,
            has_skipped_fault: false,
        };
        let reasons = causes.iter().map(|it| it.because("")).collect();
        rank(reasons, circumstances).reasons.iter().map(|it| it.cause).collect()
    }

    #[test]
    fn causes_are_in_the_order_of_their_exit_codes() {
        assert!(ALL.is_sorted());
        assert!(ALL.is_sorted_by_key(|cause| Exit::PRECEDENCE.iter().position(|it| *it == cause.exit())));
    }

    #[test]
    fn mishaps_void_what_rests_on_them() {
        let causes = [BudgetExceeded, CheckUndecided, CheckViolated, CleanupFailed];
        assert_eq!(
            ranked(&causes, Evidence::WholeLoad, false),
            [CleanupFailed, CheckViolated, BudgetExceeded, CheckUndecided]
        );
        assert_eq!(
            ranked(&causes, Evidence::Answers, false),
            [CleanupFailed, CheckViolated]
        );
        assert_eq!(ranked(&causes, Evidence::Harness, false), [CleanupFailed]);
    }

    #[test]
    fn overload_leads_only_if_a_quieter_host_can_help() {
        let on_overloaded_host = |causes: &[Cause]| ranked(causes, Evidence::WholeLoad, true);
        assert_eq!(on_overloaded_host(&[]), []);
        assert_eq!(on_overloaded_host(&[CheckViolated]), [CheckViolated]);
        assert_eq!(on_overloaded_host(&[Unreliable]), [HostOverloaded, Unreliable]);
        assert_eq!(
            on_overloaded_host(&[Unreliable, InvalidRun]),
            [InvalidRun, Unreliable, HostAlsoOverloaded]
        );
    }
}
