//! Splits the time that a pod needed to come back into Kubernetes' parts and the application's.

use std::time::Duration;

use firedrill_core::{
    base::{Nanos, millis},
    history::PodRestart,
};
use serde::{Deserialize, Serialize};

use crate::{
    metrics::{
        Measurement,
        recovery::{ALL_CLIENTS, Row},
    },
    window::History,
};

/// One restart, as consecutive durations in milliseconds. See docs/kubernetes.md.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct RestartBreakdown {
    /// The system.
    pub system: String,
    /// The node.
    pub node: String,
    /// The latest fault before the exit.
    pub fault: Option<String>,
    /// From the exit until the fault let the node start again.
    pub held_ms: f64,
    /// From then until the container started, if the pod stayed. Otherwise 0.
    pub back_off_ms: f64,
    /// From then until the container started, if the pod was replaced. Otherwise 0.
    pub scheduling_and_start_ms: f64,
    /// From the container's start until the pod was ready.
    pub readiness_ms: f64,
    /// From then until the clients recovered. `None` if their recovery is unknown, or came only after another exit.
    pub application_ms: Option<f64>,
}

/// Returns the run's pod restarts.
pub(super) fn breakdowns(history: &History, rows: &[Row]) -> Vec<RestartBreakdown> {
    let mut all = Vec::new();
    for system in history.systems.values() {
        let restarts: Vec<&PodRestart> = system.events().collect();
        for restart in &restarts {
            let faults = history.faults_of(&system.name);
            let earlier = faults.filter(|it| it.effective.is_some_and(|at| at <= restart.exited));
            let fault = earlier.max_by_key(|it| it.effective);
            let recovered = fault.and_then(|it| Some(it.effective?.plus(time_to_recover(rows, &it.id)?)));
            let is_own = |at: &Nanos| !restarts.iter().any(|it| restart.at < it.exited && it.exited < *at);
            all.push(breakdown(restart, fault.map(|it| &*it.id), recovered.filter(is_own)));
        }
    }
    all
}

fn breakdown(restart: &PodRestart, fault: Option<&str>, recovered: Option<Nanos>) -> RestartBreakdown {
    let between = |from: Nanos, to: Nanos| millis(to.since(from)).round();
    let until_started = between(restart.released, restart.started);
    RestartBreakdown {
        system: restart.system.clone(),
        node: restart.node.clone(),
        fault: fault.map(str::to_owned),
        held_ms: between(restart.exited, restart.released),
        back_off_ms: if restart.new_pod { 0.0 } else { until_started },
        scheduling_and_start_ms: if restart.new_pod { until_started } else { 0.0 },
        readiness_ms: between(restart.started, restart.at),
        application_ms: recovered.map(|at| between(restart.at, at)),
    }
}

/// Returns the longest time to recover from `fault` of any operation class, if all are known.
fn time_to_recover(rows: &[Row], fault: &str) -> Option<Duration> {
    let rows = rows.iter().filter(|it| it.fault == fault && it.group == ALL_CLIENTS);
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
        let analysis = crate::verdict::analyze_events(script.header(), events, None);
        let [first, second] = &analysis.pod_restarts[..] else {
            panic!("two restarts")
        };
        let parts = |it: &RestartBreakdown| [it.held_ms, it.back_off_ms, it.scheduling_and_start_ms, it.readiness_ms];
        assert_eq!((parts(first), first.application_ms), ([0.0, 590.0, 0.0, 300.0], None));
        assert_eq!(parts(second), [500.0, 0.0, 1000.0, 200.0]);
        let application = second.application_ms.unwrap();
        assert!((1200.0..1500.0).contains(&application), "{application}");
    }
}
