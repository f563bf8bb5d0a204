//! Divides a run into episodes. A fault excuses the losses of its targets until its episode ends.
//!
//! For example, the leader is killed at 5 s and restarted at 10 s, and the last operation is lost at 11 s. With
//! `settle.stable_for: 3s`, a client fault at 20 s certainly begins a new episode, and one at 12 s possibly does. If the
//! clients were paused from 4 s to 30 s instead, an episode with only that pause possibly begins once the others are served again.

use std::{cell::LazyCell, collections::BTreeMap, ops::Range, time::Duration};

use firedrill_core::{
    base::Nanos,
    history::{FaultOutcome, FaultScope, FaultWindow},
};

use super::{
    affected::affected,
    work::{CheckedSystem, NEVER, Work, requested_at},
};
use crate::window::History;

/// After this long without a fault or a loss, the system has possibly recovered.
const BRIEF_CALM: Duration = Duration::from_millis(500);

/// When the episodes begin, in ascending order. The first one begins with the steady state.
pub(super) struct Episodes {
    /// Before each of these, no fault was active and nothing was lost for `settle.stable_for`.
    pub(super) certain: Vec<Nanos>,
    /// The certain ones, and those after a [`BRIEF_CALM`], after a time with only the usual random loss, or after the recovery
    /// from one of several overlapping faults.
    pub(super) possible: Vec<Nanos>,
}

impl Episodes {
    pub(super) fn find(run: CheckedSystem<'_>, steady: Nanos) -> Self {
        let CheckedSystem { history, system, .. } = run;
        let mut faults = Vec::from_iter(history.faults.iter().filter(|it| it.outcome != FaultOutcome::Skipped));
        faults.retain(|it| requested_at(it) < history.load_end());
        faults.sort_by_key(|it| requested_at(it));
        let work_during = |period: Range<Nanos>| run.work(period, !system.sessions.is_empty());
        let first_fault = faults.first().map_or(steady, |it| requested_at(it));
        let usual = LazyCell::new(|| usual_loss_percent(run, steady..first_fault.max(steady)));

        let Self {
            mut certain,
            mut possible,
        } = Self::after_pauses(history, &faults);
        let after_pause = certain.clone();
        if let Some(&last) = certain.last().max(possible.last()) {
            for lost in work_during(steady..last).filter(|it| it.is_lost) {
                certain.retain(|start| !(lost.decided..lost.ended.plus(history.stable_for())).contains(start));
                let stuck_since = lost.decided.min(lost.intended.plus(BRIEF_CALM));
                possible.retain(|start| !(stuck_since..lost.ended.plus(BRIEF_CALM)).contains(start));
            }
        }
        // A system that loses at random is never without a loss for long.
        for start in after_pause.into_iter().filter(|it| !certain.contains(it) && *usual > 0) {
            let earlier = faults.iter().map(|it| requested_at(it)).rfind(|at| *at < start);
            let work = work_during(earlier.unwrap_or(steady)..start);
            possible.extend(first_calm(
                history,
                work,
                start.minus(history.stable_for())..start,
                *usual,
            ));
        }
        possible.extend(after_overlaps(run, &faults, || *usual));

        certain.retain(|start| *start > steady);
        certain.insert(0, steady);
        possible.retain(|start| *start > steady);
        possible.extend(&certain);
        possible.sort_unstable();
        possible.dedup();
        Self { certain, possible }
    }

    /// Returns the starts of the `faults` that follow a long enough time without a fault, whatever was lost during that time.
    fn after_pauses(history: &History, faults: &[&FaultWindow]) -> Self {
        let (mut certain, mut possible) = (Vec::new(), Vec::new());
        let (mut last_end, mut last_end_on_nodes) = (None::<Nanos>, None::<Nanos>);
        for fault in faults {
            let (at, ended) = (requested_at(fault), Some(fault.ended().unwrap_or(NEVER)));
            let is_after = |end: Nanos, calm: Duration| end < at && at.since(end) >= calm;
            let is_on_clients = matches!(fault.effects.scope, FaultScope::Sessions | FaultScope::Clients(_));
            // A node may still be catching up although nothing is lost, so the next node's fault can take the majority.
            let are_nodes_back =
                is_on_clients || last_end_on_nodes.is_none_or(|end| is_after(end, history.stable_for()));
            if last_end.is_some_and(|end| is_after(end, history.stable_for())) {
                certain.push(at);
            }
            if last_end.is_some_and(|end| is_after(end, BRIEF_CALM)) && are_nodes_back {
                possible.push(at);
            }
            last_end = last_end.max(ended);
            last_end_on_nodes = last_end_on_nodes.max(ended.filter(|_| !is_on_clients));
        }
        Self { certain, possible }
    }

    /// Returns the latest possible start of an episode that is not after `at`.
    pub(super) fn possible_start_before(&self, at: Nanos) -> Nanos {
        let earlier = self.possible.iter().copied().take_while(|start| *start <= at);
        earlier.last().unwrap_or_default()
    }
}

/// For each fault that ends while others are active, returns when the bystanders of those others were served again.
fn after_overlaps(run: CheckedSystem<'_>, faults: &[&FaultWindow], usual_loss_percent: impl Fn() -> u64) -> Vec<Nanos> {
    let CheckedSystem { history, system, .. } = run;

    let calm_after = |(fault, period): (&FaultWindow, Range<Nanos>)| {
        let after_end = period.start.plus(Duration::from_nanos(1))..period.end;
        let others = Some(affected(run, after_end)).filter(|it| it.all.is_none())?;
        let work = run.work(requested_at(fault)..period.end, others.judges_deliveries);
        let bystanders = work.filter(|it| others.since(system, it) == NEVER);
        first_calm(history, bystanders, period, usual_loss_percent())
    };
    outlasted(history, faults).into_iter().filter_map(calm_after).collect()
}

/// Returns each fault that ends while another is active, and the period from then until any fault begins or ends.
fn outlasted<'a>(history: &History, faults: &[&'a FaultWindow]) -> Vec<(&'a FaultWindow, Range<Nanos>)> {
    let lifetime = |fault: &FaultWindow| requested_at(fault)..fault.ended().unwrap_or(NEVER);
    let whole = || faults.iter().copied().filter(|it| it.parent.is_none());
    let period_after = |fault: &'a FaultWindow| {
        let end = fault.ended()?;
        let changes = whole().map(lifetime).flat_map(|it| [it.start, it.end]);
        let next = changes.filter(|at| *at > end).fold(history.load_end(), Nanos::min);
        let is_outlasted = whole().any(|it| lifetime(it).contains(&end));
        (is_outlasted && next.since(end) > history.stable_for()).then_some((fault, end..next))
    };
    whole().filter_map(period_after).collect()
}

/// Returns how much a system that loses at random may lose in a calm period: twice its share during the `baseline`, plus the
/// tolerance. Returns 0 for a system that neither lost anything then nor may lose messages.
fn usual_loss_percent(run: CheckedSystem<'_>, baseline: Range<Nanos>) -> u64 {
    let CheckedSystem { history, system, .. } = run;
    let (mut all, mut lost) = ([0_u64; 2], [0_u64; 2]);
    let end = baseline.end;
    for work in run.work(baseline, !system.sessions.is_empty()) {
        let kind = usize::from(work.traffic.is_delivery);
        all[kind] += work.count * u64::from(work.decided < end);
        lost[kind] += u64::from(work.decided < end && work.is_lost);
    }
    let percent = |kind: usize| (200 * lost[kind]).div_ceil(all[kind].max(1));
    match percent(0).max(percent(1)) {
        0 if !system.guarantee.is_some_and(|it| it.allows_loss) => 0,
        percent => percent + u64::from(history.plan().expect.bystander_loss_percent),
    }
}

/// Divides `period` into steps of `settle.stable_for`, and returns the end of the first step in which at most `loss_percent`
/// of the work was lost or overdue.
fn first_calm<'a>(
    history: &History,
    work: impl Iterator<Item = Work<'a>>,
    period: Range<Nanos>,
    loss_percent: u64,
) -> Option<Nanos> {
    let length = Nanos::from_duration(history.stable_for().max(Duration::from_millis(1))).0;
    let step_of = |at: Nanos| at.0.saturating_sub(period.start.0) / length;
    let (mut counts, steps) = (BTreeMap::<u64, (u64, u64)>::new(), step_of(period.end));
    for work in work.filter(|it| it.ended >= period.start) {
        for step in step_of(work.decided)..steps.min(step_of(work.ended) + 1) {
            let (all, lost) = counts.entry(step).or_default();
            (*all, *lost) = (*all + work.count, *lost + u64::from(work.is_lost));
        }
    }
    let (step, _) = counts
        .into_iter()
        .find(|(_, (all, lost))| 100 * lost <= all * loss_percent)?;
    Some(Nanos(period.start.0 + (step + 1) * length))
}
