//! Collects what the rows of each class and client group need, in few passes over a system's tables.

use std::ops::Range;

use firedrill_core::{
    base::Nanos,
    history::{Class, Phase},
};

use crate::{
    metrics::recovery::{
        backlog::{Backlog, BacklogBuilder, UsualBacklog},
        baseline::{Baseline, SteadySamples},
        episode::Episode,
        held_sessions::HeldSessions,
        outage::WINDOW,
        sample::{Members, Sample, Sampler, load_window},
        thinning::{Thinner, Totals},
    },
    window::History,
};

/// One class as one client group saw it.
#[derive(Clone, Copy)]
pub(crate) struct Subset<'a> {
    pub(crate) class: Class,
    pub(crate) group: &'a str,
    pub(crate) members: &'a Members,
}

/// The samples of a subset, and what is derived from all of them.
pub(crate) struct Collected<'a> {
    /// Sorted by `intended`.
    pub(crate) samples: Vec<Sample<'a>>,
    pub(crate) totals: Totals<'a>,
    pub(crate) baseline: Option<Baseline>,
    /// Only deliveries have one.
    pub(crate) backlog: Option<Backlog>,
}

/// Collects `subsets`, which must be either all or none of the class `deliver`.
pub(crate) fn collect<'a>(sampler: &Sampler<'a>, episodes: &[Episode], subsets: &[Subset<'_>]) -> Vec<Collected<'a>> {
    let (history, load) = (sampler.history, load_window(sampler.history));
    let delivers = subsets.iter().any(|it| it.class == Class::Deliver);
    let scan = |intended: Range<Nanos>, add: &mut dyn FnMut(usize, &Sample<'a>)| {
        let contains = |it: &Subset<'_>, class, session| it.class == class && it.members.contains(session);
        let wanted = |class, session| subsets.iter().any(|it| contains(it, class, session));
        sampler.scan(delivers, intended, wanted, |class, sample| {
            for (index, subset) in subsets.iter().enumerate() {
                if contains(subset, class, sample.session) {
                    add(index, sample);
                }
            }
        });
    };
    let steady = history.phases.window(Phase::Steady, history.ended);
    let steady = steady.map(|(from, to)| from..to);
    let start = |_| {
        let usual = steady.clone().filter(|_| delivers).map(UsualBacklog::new);
        (SteadySamples::default(), usual)
    };
    let mut normal: Vec<_> = subsets.iter().map(start).collect();
    if let Some(steady) = &steady {
        scan(Nanos(0)..steady.end, &mut |index, sample| {
            let (samples, usual) = &mut normal[index];
            if steady.contains(&sample.intended) && load.contains(&sample.intended) {
                samples.add(sample);
            } else if sample.ok && steady.contains(&sample.done) {
                samples.carried_over.push(sample.latency());
            }
            if let Some(usual) = usual {
                usual.add(sample);
            }
        });
    }
    let edges = edges(history, episodes);
    let allows_loss = sampler.system.guarantee.is_some_and(|it| it.allows_loss);
    let start = |(subset, (samples, usual)): (&Subset<'_>, (SteadySamples, Option<UsualBacklog>))| {
        let baseline = samples.baseline(history, &sampler.system.name, subset.class, subset.group);
        Collector {
            all: Vec::new(),
            thinner: sampler.is_long.then(|| Thinner::new(baseline.as_ref(), &edges)),
            baseline,
            backlog: usual.map(|usual| BacklogBuilder::new(usual, episodes)),
        }
    };
    let mut collectors: Vec<_> = subsets.iter().zip(normal).map(start).collect();
    let held = match delivers {
        true => HeldSessions::of(sampler.system),
        false => HeldSessions::default(),
    };
    scan(Nanos(0)..Nanos(u64::MAX), &mut |index, sample| {
        let collector = &mut collectors[index];
        // A loss that the guarantee allows has its own budget, and is no backlog.
        if let Some(backlog) = collector.backlog.as_mut().filter(|_| sample.ok || !allows_loss) {
            backlog.add(sample);
        }
        let sample = collector
            .baseline
            .map_or(Some(*sample), |it| held.without_holds(sample, it.p99_max));
        let Some(sample) = sample.filter(|it| load.contains(&it.intended)) else {
            return;
        };
        match &mut collector.thinner {
            Some(thinner) => thinner.add(&sample),
            None => collector.all.push(sample),
        }
    });
    collectors.into_iter().map(Collector::finish).collect()
}

struct Collector<'a> {
    all: Vec<Sample<'a>>,
    /// Takes the samples in place of `all` if the history is long.
    thinner: Option<Thinner<'a>>,
    baseline: Option<Baseline>,
    backlog: Option<BacklogBuilder>,
}

impl<'a> Collector<'a> {
    fn finish(self) -> Collected<'a> {
        let unthinned = (self.all, Totals::default());
        let (samples, totals) = self.thinner.map_or(unthinned, Thinner::finish);
        Collected {
            samples,
            totals,
            baseline: self.baseline,
            backlog: self.backlog.map(BacklogBuilder::finish),
        }
    }
}

/// Returns the times from or to which any metric counts, in order.
fn edges(history: &History, episodes: &[Episode]) -> Vec<Nanos> {
    let (stable_for, load_end) = (history.stable_for(), history.load_end());
    let mut edges = vec![load_end, load_end.minus(stable_for), load_end.minus(WINDOW)];
    let steady = history.phases.window(Phase::Steady, history.ended);
    edges.extend(steady.into_iter().flat_map(<[Nanos; 2]>::from));
    for it in episodes {
        edges.extend([it.watched_from, it.effective, it.effective.plus(stable_for)]);
        edges.extend([it.horizon.minus(WINDOW.min(stable_for)), it.horizon]);
        edges.extend(it.healed);
    }
    edges.sort_unstable();
    edges.dedup();
    edges
}
