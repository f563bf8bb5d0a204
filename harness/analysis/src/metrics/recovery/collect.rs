//! Collects what the recovery metrics need of each class and client group, as the samples come.
//!
//! The first samples come after the steady phase has ended, so the baselines are fixed before any sample is judged. For example,
//! a send by a client in the zone `east` then goes to the collectors of `send` for the groups `all` and `zone:east`.

use std::{cell::LazyCell, ops::Range, time::Duration};

use firedrill_core::{
    base::{LookupMap, Nanos},
    history::{Class, HostSample, Phase, Trigger},
};
use smallvec::SmallVec;

use super::{
    backlog::{BacklogBuilder, UsualBacklog},
    baseline::{Baseline, SteadySamples},
    doubts::SuspectFinder,
    episode::start,
    harness_lag::{HarnessLag, normal_lag},
    held_sessions::HeldSessions,
    outage::WINDOW,
    sample::{ALL_CLIENTS, StoredSample, load_window},
    segment::{Findings, Segment, Surroundings, margin, may_end},
    thinning::Thinner,
};
use crate::{
    metrics::Quantiles,
    window::{History, SystemView},
};

/// A segment is closed no sooner than this after its start, so most runs are a single segment.
const SEGMENT_MIN: Duration = Duration::from_secs(60);

/// Builds the segments of one class and client group.
#[derive(Clone)]
struct Collector {
    class: Class,
    /// The number of its group in [`Groups`].
    group: usize,
    thinner: Thinner,
    baseline: Option<Baseline>,
    backlog: Option<BacklogBuilder>,
    suspects: SuspectFinder,
    closed: Findings,
    /// The scheduled time of the latest sample, and the time at which to look for the end of the segment.
    latest: Nanos,
    next_attempt: Nanos,
}

impl Collector {
    fn into_segment(self, group: &str) -> Segment {
        Segment {
            class: self.class,
            group: group.to_owned(),
            thinned: self.thinner.finish(),
            baseline: self.baseline,
            backlog: self.backlog.map(BacklogBuilder::finish),
            suspects: self.suspects.found,
            earlier: self.closed,
        }
    }

    /// Closes the segment at its last calm time, if it has one.
    fn try_to_close(&mut self, run: Surroundings<'_>, group: &str) {
        let segment = may_end(run, self.closed.until, self.latest).then(|| self.clone().into_segment(group));
        if let Some(segment) = segment
            && let Some(findings) = segment.close(run)
        {
            self.thinner
                .drop_before(findings.until.minus(margin(run.history)), &segment.thinned);
            self.closed = findings;
        }
        // The attempts on a segment that never calms cost a constant multiple of one pass over it.
        self.next_attempt = self.latest.plus(SEGMENT_MIN.max(self.latest.since(self.closed.until)));
    }

    fn set_timeline(&mut self, history: &History, edges: &[Nanos]) {
        self.thinner.set_edges(edges);
        if let Some(backlog) = &mut self.backlog {
            backlog.set_heals(&history.changes);
        }
    }
}

/// Numbers the client groups. The group of all clients has the number 0.
#[derive(Clone, Default)]
struct Groups {
    /// The labels of the groups from number 1 on.
    labels: Vec<String>,
    of_session: LookupMap<u64, SmallVec<usize, 3>>,
    is_only_all_clients: bool,
}

impl Groups {
    /// Returns the numbers of a session's groups.
    fn of(&mut self, system: &SystemView, session: u64) -> SmallVec<usize, 3> {
        if self.is_only_all_clients || system.session_groups.is_empty() {
            return SmallVec::from([0]);
        }
        let numbers = self.of_session.entry(session).or_insert_with(|| {
            let numbers = system.session_groups.get(&session).into_iter().flatten().map(|label| {
                let known = self.labels.iter().position(|it| it == label);
                self.labels.extend(known.is_none().then(|| label.clone()));
                1 + known.unwrap_or(self.labels.len() - 1)
            });
            std::iter::once(0).chain(numbers).collect()
        });
        SmallVec::from(&numbers[..])
    }

    fn label(&self, number: usize) -> &str {
        number.checked_sub(1).map_or(ALL_CLIENTS, |index| &self.labels[index])
    }
}

/// What one class and client group did until the end of the steady phase.
struct Normal {
    samples: SteadySamples,
    /// The backlog without the deliveries that a stall of the harness may have delayed, and with them. `None` for
    /// operations, and without a steady phase.
    backlogs: Option<[UsualBacklog; 2]>,
}

impl Normal {
    fn new(history: &History, class: Class, usual_lag: Duration) -> Self {
        let steady = steady_phase(history).filter(|_| class == Class::Deliver);
        Self {
            samples: SteadySamples::new(usual_lag),
            backlogs: steady.map(|it| [it.clone(), it].map(UsualBacklog::new)),
        }
    }

    fn add(&mut self, sample: &StoredSample, steady: &Range<Nanos>, first_fault: Option<Nanos>, host: &[HostSample]) {
        let is_stalled = self.samples.is_stalled(sample);
        let delay = self.samples.possible_delay(sample, host);
        if steady.contains(&sample.intended) {
            self.samples.add(sample, (steady.end, first_fault), is_stalled, delay);
        } else if sample.ok && steady.contains(&sample.done) {
            self.samples.carried_over.push(sample.latency());
        }
        if let Some([calm, all]) = &mut self.backlogs {
            all.add(sample);
            if !is_stalled {
                calm.add(sample);
            }
        }
    }
}

fn steady_phase(history: &History) -> Option<Range<Nanos>> {
    let (from, to) = history.phases.window(Phase::Steady, history.ended)?;
    Some(from..to)
}

/// The collectors of one system.
#[derive(Clone, Default)]
pub(crate) struct Collectors {
    list: Vec<Collector>,
    groups: Groups,
    /// Whether the baselines of the operations are fixed, and those of the deliveries.
    has_baselines: [bool; 2],
    /// The median lag of the harness in the steady phase.
    usual_lag: Duration,
    /// The [`edges`], and the [`History::revision`] that they are from.
    edges: (Vec<Nanos>, u64),
    /// The held sessions, and the [`SystemView::holds_revision`] that they are from.
    held: (HeldSessions, u64),
}

impl Collectors {
    /// Returns a copy that has only the group of all clients.
    pub(crate) fn of_all_clients(&self) -> Self {
        Self {
            list: self.list.iter().filter(|it| it.group == 0).cloned().collect(),
            groups: Groups {
                is_only_all_clients: true,
                ..Groups::default()
            },
            has_baselines: self.has_baselines,
            usual_lag: self.usual_lag,
            ..Self::default()
        }
    }

    /// Returns the longest lag of the harness that is no stall.
    pub(crate) fn normal_lag(&self) -> Duration {
        normal_lag(self.usual_lag)
    }

    pub(crate) fn has_deliveries(&self) -> bool {
        self.list.iter().any(|it| it.class == Class::Deliver)
    }

    /// Returns the number of samples that are kept.
    pub(crate) fn len(&self) -> usize {
        self.list.iter().map(|it| it.thinner.len()).sum()
    }

    /// Fixes the baselines of the operations, or else of the deliveries. It must be called before the first of them is passed
    /// on, because the window then still has the whole steady phase. Later calls do nothing.
    pub(crate) fn fix_baselines(&mut self, history: &History, system: &SystemView, of_deliveries: bool) {
        let is_fixed = std::mem::replace(&mut self.has_baselines[usize::from(of_deliveries)], true);
        let Some(steady) = steady_phase(history).filter(|_| !is_fixed) else {
            return;
        };
        let mut normal = Vec::<(Class, usize, Normal)>::new();
        let harness_lag = LazyCell::new(|| {
            let mut lag = HarnessLag::default();
            lag.add_delays(system);
            system
                .baseline_operations(history)
                .for_each(|it| lag.add_operation(&it));
            lag
        });
        if !of_deliveries {
            let mut lags: Quantiles = Quantiles::default();
            let operations = system
                .baseline_operations(history)
                .filter(|it| steady.contains(&it.intended));
            operations.for_each(|it| lags.add(StoredSample::of_operation(&it).with_lag(&harness_lag).lag));
            self.usual_lag = lags.percentile(50).unwrap_or_default().1;
        }
        let usual_lag = self.usual_lag;
        let first_fault = history.faults_affecting(system).filter_map(|it| it.requested).min();
        let mut add = |class: Class, sample: StoredSample| {
            let sample = sample.with_lag(&harness_lag);
            for group in self.groups.of(system, sample.session) {
                let known = normal.iter().position(|it| it.1 == group && it.0.is(class));
                normal.extend(
                    known
                        .is_none()
                        .then(|| (class, group, Normal::new(history, class, usual_lag))),
                );
                let index = known.unwrap_or(normal.len() - 1);
                normal[index].2.add(&sample, &steady, first_fault, &history.host);
            }
        };

        match of_deliveries {
            true => system
                .baseline_deliveries(history)
                .for_each(|it| add(Class::Deliver, StoredSample::of_delivery(&it))),
            false => system
                .baseline_operations(history)
                .for_each(|it| add(it.class, StoredSample::of_operation(&it))),
        }
        for (class, group, normal) in normal {
            self.start(history, system, class, group, normal);
        }
    }

    /// Adds a collector, and returns its index.
    fn start(&mut self, history: &History, system: &SystemView, class: Class, group: usize, normal: Normal) -> usize {
        let is_calm = normal.samples.is_calm();
        let backlog = normal.backlogs.map(|[calm, all]| if is_calm { calm } else { all });
        let baseline = normal
            .samples
            .baseline(history, &system.name, class, self.groups.label(group));
        let mut collector = Collector {
            class,
            group,
            thinner: Thinner::new(baseline.as_ref()),
            baseline,
            backlog: backlog.map(BacklogBuilder::new),
            suspects: SuspectFinder::default(),
            closed: Findings::default(),
            latest: Nanos(0),
            next_attempt: load_window(history).start.plus(SEGMENT_MIN),
        };
        collector.set_timeline(history, &self.edges.0);
        self.list.push(collector);
        self.list.len() - 1
    }

    fn update_timeline(&mut self, history: &History, system: &SystemView) {
        if self.edges.1 != history.revision {
            self.edges = (edges(history, system), history.revision);
            self.list
                .iter_mut()
                .for_each(|it| it.set_timeline(history, &self.edges.0));
        }
        if self.held.1 != system.holds_revision {
            self.held = (HeldSessions::of(system), system.holds_revision);
        }
    }

    /// Takes the next samples.
    pub(crate) fn add(&mut self, history: &History, system: &SystemView, samples: &[(Class, StoredSample)]) {
        self.update_timeline(history, system);
        let (load, allows_loss) = (load_window(history), system.guarantee.is_some_and(|it| it.allows_loss));
        let steady_end = steady_phase(history).unwrap_or_default().end;
        // The operations that serve the checkers are too few for a baseline.
        for (class, sample) in samples
            .iter()
            .filter(|(class, _)| class.info().trigger != Trigger::Check)
        {
            for group in self.groups.of(system, sample.session) {
                let known = self.list.iter().position(|it| it.group == group && it.class.is(*class));
                let index = known.unwrap_or_else(|| {
                    self.start(
                        history,
                        system,
                        *class,
                        group,
                        Normal::new(history, *class, self.usual_lag),
                    )
                });
                let collector = &mut self.list[index];
                // A loss that the guarantee allows has its own budget, and is no backlog.
                if let Some(backlog) = collector.backlog.as_mut().filter(|_| sample.ok || !allows_loss) {
                    backlog.add(sample);
                }
                let limit = collector
                    .baseline
                    .filter(|_| class.is(Class::Deliver))
                    .map(|it| it.p99_max);
                let sample = limit.map_or(Some(*sample), |limit| self.held.0.without_holds(sample, limit));
                if let Some(sample) = sample.filter(|it| load.contains(&it.intended)) {
                    collector.thinner.add(&sample);
                    if let Some(baseline) = collector.baseline.as_ref().filter(|_| sample.intended >= steady_end) {
                        collector.suspects.add(&sample, baseline);
                    }
                    collector.latest = sample.intended;
                }
            }
        }
    }

    /// Closes the segments that are long enough. Returns the time up to which all are closed, if any was tried.
    pub(crate) fn close_segments(
        &mut self,
        history: &History,
        system: &SystemView,
        harness_lag: &HarnessLag,
    ) -> Option<Nanos> {
        let mut due = self
            .list
            .iter_mut()
            .filter(|it| it.latest >= it.next_attempt)
            .peekable();
        due.peek()?;
        due.for_each(|it| {
            it.try_to_close(
                Surroundings {
                    history,
                    system,
                    harness_lag,
                },
                self.groups.label(it.group),
            )
        });
        self.list.iter().map(|it| it.closed.until).min()
    }

    /// Returns the last segment of each class and group that had samples during the load.
    pub(crate) fn finish(mut self, history: &History, system: &SystemView) -> Vec<Segment> {
        self.update_timeline(history, system);
        let segments = self.list.into_iter().map(|it| {
            let group = self.groups.label(it.group);
            it.into_segment(group)
        });
        segments.filter(|it| it.thinned.samples.len() > 0).collect()
    }
}

/// Returns the times from or to which any metric may count, in order.
fn edges(history: &History, system: &SystemView) -> Vec<Nanos> {
    let stable_for = history.stable_for();
    let load_end = history
        .phases
        .load_end()
        .or(history.is_finished.then_some(history.ended));
    let mut edges = Vec::from_iter(
        load_end
            .into_iter()
            .flat_map(|end| [end.minus(stable_for), end.minus(WINDOW), end]),
    );
    edges.extend(
        steady_phase(history)
            .into_iter()
            .flat_map(|it| [it.start, it.end, it.end.plus(stable_for)]),
    );
    for fault in history.faults_affecting(system) {
        edges.extend([start(fault).minus(WINDOW.min(stable_for)), start(fault)]);
        edges.extend(fault.effective.into_iter().flat_map(|at| [at, at.plus(stable_for)]));
        edges.extend(fault.healed);
    }
    edges.sort_unstable();
    edges.dedup();
    edges
}
