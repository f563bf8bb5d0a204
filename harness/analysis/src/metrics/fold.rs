//! Computes all metrics in one pass over the finished operations and deliveries.
//!
//! For example, a send is counted in the load's totals and in its bucket of the time series. It then becomes a sample, for the
//! service levels and the recovery metrics.

use std::{collections::BTreeMap, time::Duration};

use super::{
    LatencyLog, Series,
    load::LoadTally,
    recovery::{self, Collectors, RecoverySamples, Row, Sampler, SystemRecovery},
    series::SeriesBuilder,
    service_levels::ServiceLevels,
};
use crate::window::{History, Input, SystemView};

/// The part of the fold that the recovery metrics of one system need.
#[derive(Default)]
struct RecoveryFold {
    sampler: Sampler,
    collectors: Collectors,
}

impl RecoveryFold {
    fn observe(
        &mut self,
        history: &History,
        system: &SystemView,
        input: &Input<'_>,
        levels: Option<&mut ServiceLevels>,
    ) {
        if matches!(input, Input::Operations(_) | Input::Deliveries(_)) {
            self.collectors
                .fix_baselines(history, system, matches!(input, Input::Deliveries(_)));
        }
        let samples = self.sampler.observe(system, input);
        self.collectors.add(history, system, samples);
        if let Some(levels) = levels {
            levels.add(history, system, samples, self.collectors.normal_lag());
        }
    }

    /// Closes the segments that are long enough, and forgets the harness's lag where no metric can ask for it any more.
    fn close_segments(&mut self, history: &History, system: &SystemView) {
        let lag = &mut self.sampler.harness_lag;
        let closed = self.collectors.close_segments(history, system, lag);
        // A delivery needs the lag at its own time, however late it is passed on.
        if let Some(closed) = closed.filter(|_| system.devices.is_empty() || self.collectors.has_deliveries()) {
            system
                .quiet_periods
                .iter()
                .for_each(|it| lag.forget(it.start..it.end.min(closed)));
        }
    }

    fn finish(self, history: &History, system: &SystemView) -> RecoverySamples {
        RecoverySamples {
            harness_lag: self.sampler.harness_lag,
            segments: self.collectors.finish(history, system),
        }
    }
}

struct SystemFold {
    load: LoadTally,
    series: SeriesBuilder,
    service_levels: ServiceLevels,
    recovery: RecoveryFold,
}

/// The state of all metrics while the events come.
#[derive(Default)]
pub(crate) struct MetricsFold(BTreeMap<String, SystemFold>);

/// Returns the entry of `system`, after adding it if it is new.
pub(super) fn entry<'a, T>(systems: &'a mut BTreeMap<String, T>, system: &str, new: impl FnOnce() -> T) -> &'a mut T {
    if !systems.contains_key(system) {
        systems.insert(system.to_owned(), new());
    }
    systems.get_mut(system).expect("the entry was just added")
}

impl MetricsFold {
    #[inline]
    pub(crate) fn observe(&mut self, history: &History, system: &SystemView, inputs: &[Input<'_>]) {
        let [input @ (Input::Operations(_) | Input::Deliveries(_) | Input::End)] = inputs else {
            return;
        };
        let fold = entry(&mut self.0, &system.name, || SystemFold {
            load: LoadTally::default(),
            series: SeriesBuilder::default(),
            service_levels: ServiceLevels::new(history.plan()),
            recovery: RecoveryFold::default(),
        });
        match input {
            Input::Operations(operations) => {
                fold.load.add(history, operations);
                fold.series.add_operations(history, operations);
                fold.service_levels.add_refusals(history, system, operations);
            }
            Input::Deliveries(deliveries) => fold.series.add_deliveries(history, deliveries),
            _ => {}
        }
        fold.recovery
            .observe(history, system, input, Some(&mut fold.service_levels));
        if history.may_forget {
            fold.recovery.close_segments(history, system);
        }
    }

    /// Returns a copy that can take the operations ahead of the watermark, and leaves this fold as it is.
    pub(crate) fn preview(&self) -> RecoveryPreview {
        let copy = |fold: &SystemFold| RecoveryFold {
            sampler: fold.recovery.sampler.clone(),
            collectors: fold.recovery.collectors.of_all_clients(),
        };
        RecoveryPreview {
            systems: self.0.iter().map(|(name, fold)| (name.clone(), copy(fold))).collect(),
            work: 0,
        }
    }

    /// Completes the metrics of a finished history.
    pub(crate) fn finish(self, history: &History) -> Metrics {
        let mut metrics = Metrics::default();
        for (name, fold) in self.0 {
            let system = &history.systems[&name];
            metrics.load.merge(&fold.load);
            metrics.series.insert(
                name.clone(),
                fold.series.finish(history, system, &mut metrics.latency_log),
            );
            metrics.service_levels.insert(name.clone(), fold.service_levels);
            metrics.samples.insert(name, fold.recovery.finish(history, system));
        }
        metrics
    }
}

/// The recovery metrics over all clients, as they would be if the load ended now.
pub(crate) struct RecoveryPreview {
    systems: BTreeMap<String, RecoveryFold>,
    /// The number of operations and deliveries that it has taken.
    work: usize,
}

impl RecoveryPreview {
    pub(crate) fn observe(&mut self, history: &History, system: &SystemView, inputs: &[Input<'_>]) {
        let fold = entry(&mut self.systems, &system.name, || RecoveryFold {
            sampler: Sampler::default(),
            collectors: Collectors::default().of_all_clients(),
        });
        for input in inputs {
            fold.observe(history, system, input, None);
            self.work += match input {
                Input::Operations(operations) => operations.len(),
                Input::Deliveries(deliveries) => deliveries.len(),
                _ => 0,
            };
        }
    }

    /// Returns the rows, and the number of operations and samples that went into them.
    pub(crate) fn finish(mut self, history: &History) -> (Vec<Row>, usize) {
        let mut rows = Vec::new();
        for (name, mut fold) in self.systems {
            let system = &history.systems[&name];
            fold.observe(history, system, &Input::End, None);
            self.work += fold.collectors.len();
            rows.extend(recovery::analyze(history, system, &fold.finish(history, system), Duration::ZERO).rows);
        }
        (rows, self.work)
    }
}

/// What the fold has found. The maps have an entry for each system.
#[derive(Default)]
pub(crate) struct Metrics {
    pub(crate) load: LoadTally,
    pub(crate) series: BTreeMap<String, Series>,
    pub(crate) latency_log: LatencyLog,
    pub(crate) service_levels: BTreeMap<String, ServiceLevels>,
    pub(crate) samples: BTreeMap<String, RecoverySamples>,
}

impl Metrics {
    /// Returns the recovery metrics of each system. See [`recovery::analyze`] for `latency_margin`.
    pub(crate) fn recovery(&self, history: &History, latency_margin: Duration) -> BTreeMap<String, SystemRecovery> {
        let of_system = |(name, samples): (&String, &RecoverySamples)| {
            let system = &history.systems[name];
            let mut found = recovery::analyze(history, system, samples, latency_margin);
            recovery::add_stages(history, system, (&self.series[name], &samples.harness_lag), &mut found);
            (name.clone(), found)
        };
        self.samples.iter().map(of_system).collect()
    }
}
