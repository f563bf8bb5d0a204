//! Splits the time that a pod needed to come back into Kubernetes' parts and the application's.

use std::time::Duration;

use firedrill_analysis::{
    metrics::{Measurement, recovery::ALL_CLIENTS},
    verdict::RunAnalysis,
};
use firedrill_core::{
    base::{Nanos, millis},
    history::PodRestart,
};
use serde::Serialize;

/// The labels of [`RestartBreakdown::cells`].
pub(crate) const PARTS: [&str; 5] = [
    "held down",
    "kubelet back-off",
    "scheduling and start",
    "readiness",
    "application",
];

/// One restart, as consecutive durations in milliseconds. See docs/kubernetes.md.
#[derive(Debug, PartialEq, Serialize, schemars::JsonSchema)]
pub(crate) struct RestartBreakdown<'a> {
    system: &'a str,
    pub(crate) node: &'a str,
    /// The latest fault before the exit.
    pub(crate) fault: Option<&'a str>,
    held_ms: f64,
    back_off_ms: f64,
    scheduling_and_start_ms: f64,
    readiness_ms: f64,
    /// `None` if the clients' recovery is unknown, or came only after another exit.
    application_ms: Option<f64>,
}

impl RestartBreakdown<'_> {
    /// Returns the durations as text.
    pub(crate) fn cells(&self) -> [String; 5] {
        let seconds = |ms: f64| format!("{:.2} s", ms / 1e3);
        [
            seconds(self.held_ms),
            seconds(self.back_off_ms),
            seconds(self.scheduling_and_start_ms),
            seconds(self.readiness_ms),
            self.application_ms.map_or_else(|| "–".to_owned(), seconds),
        ]
    }
}

/// Returns the run's pod restarts.
pub(crate) fn breakdowns(analysis: &RunAnalysis) -> Vec<RestartBreakdown<'_>> {
    let mut all = Vec::new();
    for system in analysis.history.systems.values() {
        let restarts: Vec<&PodRestart> = system.events().collect();
        for restart in &restarts {
            let faults = analysis.history.faults_of(&system.name);
            let earlier = faults.filter(|it| it.effective.is_some_and(|at| at <= restart.exited));
            let fault = earlier.max_by_key(|it| it.effective);
            let recovered = fault.and_then(|it| Some(it.effective?.plus(time_to_recover(analysis, &it.id)?)));
            let is_own = |at: &Nanos| !restarts.iter().any(|it| restart.at < it.exited && it.exited < *at);
            all.push(breakdown(restart, fault.map(|it| &*it.id), recovered.filter(is_own)));
        }
    }
    all
}

fn breakdown<'a>(restart: &'a PodRestart, fault: Option<&'a str>, recovered: Option<Nanos>) -> RestartBreakdown<'a> {
    let between = |from: Nanos, to: Nanos| millis(to.since(from)).round();
    let until_started = between(restart.released, restart.started);
    RestartBreakdown {
        system: &restart.system,
        node: &restart.node,
        fault,
        held_ms: between(restart.exited, restart.released),
        back_off_ms: if restart.new_pod { 0.0 } else { until_started },
        scheduling_and_start_ms: if restart.new_pod { until_started } else { 0.0 },
        readiness_ms: between(restart.started, restart.at),
        application_ms: recovered.map(|at| between(restart.at, at)),
    }
}

/// Returns the longest time to recover from `fault` of any operation class, if all are known.
fn time_to_recover(analysis: &RunAnalysis, fault: &str) -> Option<Duration> {
    let rows = analysis
        .rows()
        .filter(|it| it.fault == fault && it.group == ALL_CLIENTS);
    let times = rows.filter(|it| it.time_to_recover_ms != Measurement::None);
    let times: Option<Vec<f64>> = times.map(|it| it.time_to_recover_ms.value()).collect();
    Duration::try_from_secs_f64(times?.into_iter().reduce(f64::max)? / 1e3).ok()
}

#[cfg(test)]
mod tests {
    use firedrill_core::history::{
        Event,
        synthetic::{Effect, OutageSpec, Script},
    };

    use super::*;

    #[test]
    fn application_time_runs_from_readiness_until_clients_recover() {
        let script = Script {
            outages: vec![OutageSpec::ms(5000, 9000, Effect::Refuse)],
            ..Script::default()
        };
        let restart = |node: &str, new_pod, [exited, released, started, at]: [u64; 4]| {
            Event::custom(PodRestart {
                system: "main".to_owned(),
                node: node.to_owned(),
                new_pod,
                exited: Nanos::from_millis(exited),
                released: Nanos::from_millis(released),
                started: Nanos::from_millis(started),
                at: Nanos::from_millis(at),
            })
        };
        let mut events = script.events();
        events.push(restart("n1", false, [5010, 5010, 5600, 5900]));
        events.push(restart("n2", true, [6000, 6500, 7500, 7700]));
        let analysis = firedrill_analysis::verdict::analyze_events(script.header(), events, None);
        let [first, second] = &breakdowns(&analysis)[..] else {
            panic!("two restarts")
        };
        assert_eq!(first.cells(), ["0.00 s", "0.59 s", "0.00 s", "0.30 s", "–"]);
        assert_eq!(second.cells()[..4], ["0.50 s", "0.00 s", "1.00 s", "0.20 s"]);
        let application = second.application_ms.unwrap();
        assert!((1200.0..1500.0).contains(&application), "{application}");
    }
}
