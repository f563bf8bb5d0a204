//! Measures full recovery and the status page's all-clear.
//!
//! Recovery is full once operations succeed, sessions are connected and the backlog is drained. This module only
//! measures when the all-clear came, not whether it was justified.

use std::time::Duration;

use firedrill_core::{
    base::Nanos,
    history::{Custom, CustomEvent},
};

use crate::{
    metrics::{Measurement, recovery::episode::Episode},
    window::SystemView,
};

/// Returns the longest of the component times. The result is `Never` if any component is, and otherwise `Unresolved` if
/// any is.
pub(crate) fn full_recovery(parts: [Measurement; 3]) -> Measurement {
    parts.into_iter().fold(Measurement::None, Measurement::longer)
}

/// The polls of a system's status page, sorted by their start.
pub(crate) struct StatusPage<'a> {
    polls: Vec<&'a Custom<dyn CustomEvent>>,
    longest_poll: Duration,
}

impl<'a> StatusPage<'a> {
    pub(crate) fn of(system: &'a SystemView) -> Self {
        let polls: Vec<_> = system.custom.iter().filter(|it| it.all_clear().is_some()).collect();
        let longest_poll = polls
            .iter()
            .map(|it| it.at().since(it.began()))
            .max()
            .unwrap_or_default();
        Self { polls, longest_poll }
    }
}

/// Returns the time from the heal until the status page reports all clear and keeps doing so until `until`. `None` if
/// there is no page or it never reported anything else.
pub(crate) fn all_clear(page: &StatusPage<'_>, episode: &Episode, heal: Option<Nanos>, until: Nanos) -> Measurement {
    if !episode.heals {
        return Measurement::None;
    }
    let earliest = episode.effective.minus(page.longest_poll);
    let polls = page.polls[page.polls.partition_point(|it| it.began() < earliest)..].iter();
    let polls = polls.take_while(|it| it.began() < until);
    let samples: Vec<_> = polls
        .filter(|it| (episode.effective..until).contains(&it.at()))
        .collect();
    let Some(last) = samples.iter().rposition(|it| it.all_clear() == Some(false)) else {
        return Measurement::None;
    };
    let (Some(healed), Some(first_clear)) = (heal, samples.get(last + 1)) else {
        return Measurement::Never;
    };
    // The page changed at some time since the last sample that was not all clear.
    let bound = Nanos::from_duration(first_clear.at().since(samples[last].began())).0;
    Measurement::between(healed, first_clear.at().max(healed), bound)
}

#[cfg(test)]
mod tests {
    use firedrill_core::history::CustomEvent;

    use super::*;
    use crate::metrics::recovery::tests::{at, episode};

    /// A poll that takes 1 ms. `healthy` is `None` if there was no response.
    #[derive(Debug, PartialEq, serde::Serialize)]
    struct Poll {
        ms: u64,
        healthy: Option<bool>,
    }

    impl CustomEvent for Poll {
        fn at(&self) -> Nanos {
            Nanos::from_millis(self.ms)
        }

        fn system(&self) -> &str {
            "main"
        }

        fn began(&self) -> Nanos {
            Nanos::from_millis(self.ms - 1)
        }

        fn all_clear(&self) -> Option<bool> {
            Some(self.healthy == Some(true))
        }
    }

    #[test]
    fn full_recovery_is_the_slowest_component() {
        let took = |value: f64| Measurement::millis(value, 10.0);
        assert_eq!(
            full_recovery([took(300.0), Measurement::None, took(900.0)]),
            took(900.0)
        );
        assert_eq!(full_recovery([Measurement::None; 3]), Measurement::None);
        assert_eq!(
            full_recovery([took(1.0), Measurement::Unresolved, Measurement::Never]),
            Measurement::Never
        );
        assert_eq!(
            full_recovery([took(1.0), Measurement::Unresolved, Measurement::None]),
            Measurement::Unresolved
        );
    }

    #[test]
    fn all_clear_counts_only_if_it_lasts() {
        let system = |reports: &[(u64, Option<bool>)]| {
            let mut system = SystemView::default();
            system.custom = reports
                .iter()
                .map(|&(ms, healthy)| Poll { ms, healthy }.into())
                .collect();
            system
        };
        let episode = episode(1000, Some(2000), 9000);
        let measure = |reports: &[(u64, Option<bool>)]| {
            all_clear(&StatusPage::of(&system(reports)), &episode, episode.healed, at(9000))
        };
        let (clear, degraded) = (Some(true), Some(false));
        let back = measure(&[
            (900, clear),
            (1500, clear),
            (2100, degraded),
            (2350, None),
            (2600, clear),
            (2850, clear),
        ]);
        assert_eq!(back, Measurement::between(at(2000), at(2600), at(251).0));
        assert_eq!(
            measure(&[(1500, degraded), (2600, clear), (3000, degraded)]),
            Measurement::Never
        );
        assert_eq!(
            measure(&[(1500, degraded), (9500, clear)]),
            Measurement::Never,
            "too late"
        );
        assert_eq!(
            measure(&[(500, degraded), (1500, clear)]),
            Measurement::None,
            "always healthy"
        );
        assert_eq!(measure(&[]), Measurement::None, "there is no page");
    }
}
