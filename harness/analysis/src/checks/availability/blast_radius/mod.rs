//! Checks the blast radius of faults: clients that no fault targeted must not lose more operations than allowed
//! (Principles of Chaos Engineering, 2019).
//!
//! [`episodes`] divides the run at the faults that began when the system was calm. [`affected`] finds whom the faults of an
//! episode target. The remaining [`work`] is the bystanders', and [`losses`] compares it with the work before the first fault.

mod affected;
mod episodes;
mod losses;
mod work;

use std::collections::BTreeMap;

use firedrill_core::{
    base::Nanos,
    history::{FaultScope, FaultWindow, Phase, SessionsSetUp},
};

use self::{
    affected::{Affected, holds_replicas},
    episodes::Episodes,
    losses::{Counts, Excess, Losses, Standard},
    work::{CheckedSystem, IN_FLIGHT, NEVER, Traffic, WorkLog, requested_at},
};
use crate::{
    checks::{CheckAccumulator, Checker, Monitor, Policy, describe},
    window::{History, Input, SystemView},
};

pub(crate) struct BlastRadius;

impl Checker for BlastRadius {
    fn name(&self) -> &'static str {
        "blast-radius"
    }

    fn description(&self) -> &'static str {
        "clients that no fault targeted lose at most `expect.bystander_loss_percent` (default 5) percent more operations than before, in any 10 s"
    }

    fn policy(&self) -> Policy {
        Policy {
            depends_on_speed: true,
            attributes_outages: true,
            ..Policy::default()
        }
    }

    fn monitor(&self) -> Option<Monitor> {
        let mut log = WorkLog::default();
        Some(Monitor::new(move |input, history, system, tally| match input {
            Input::Operations(operations) => log.add(history, system, operations),
            Input::Deliveries(deliveries) => log.add_deliveries(deliveries),
            Input::End => {
                // The first session came only after operations had been merged.
                if log.has_merged && !system.sessions.is_empty() {
                    system.miss_forgotten_events();
                }
                log.logins.sort_unstable();
                Self::conclude(
                    CheckedSystem {
                        history,
                        system,
                        log: &log,
                    },
                    tally,
                );
            }
            _ => {}
        }))
    }
}

impl BlastRadius {
    fn conclude(run: CheckedSystem<'_>, tally: &mut CheckAccumulator) {
        let CheckedSystem { history, system, .. } = run;
        let has_fault = history.faults.iter().any(|fault| fault.effective.is_some());
        let Some(steady) = history.phases.start(Phase::Steady).filter(|_| has_fault) else {
            tally.if_not_exercised("no fault took effect after the steady state was reached");
            return;
        };
        tally.if_not_exercised("every shard or session with enough operations was affected by a fault");
        let episodes = Episodes::find(run, steady);
        warn_of_unjudged_faults(history, system, &episodes, tally);
        let affected = Affected::by_episode(run, &episodes.certain);
        if let Some(fault) = affected.iter().find_map(|it| it.all) {
            tally.if_not_exercised(&format!("fault {} affected all clients", fault.id));
        }
        let (judged, excesses) = judge(run, &affected);
        tally.add_assertions(judged);
        for (traffic, excess) in excesses {
            let text = describe_excess(history, traffic, &excess);
            match excess.may_be_random {
                false => tally.violated(excess.first.at, || text + &dependency_hint(history, system)),
                true => tally.inconclusive(|| {
                    format!("{text}; a constant rate of random loss could explain that, so lengthen `steady_state.for` or raise the tolerance")
                }),
            }
        }
        if episodes.possible != episodes.certain {
            let affected = Affected::by_episode(run, &episodes.possible);
            for (traffic, excess) in judge(run, &affected).1 {
                tally.inconclusive(|| {
                    let text = describe_excess(history, traffic, &excess);
                    format!("{text}; an earlier fault may have caused that, so test the faults separately, or leave more time between them")
                });
            }
        }
    }
}

/// Returns the number of comparisons with the baseline, and those in which bystanders lost too much. The traffic is `None`
/// for the sum of all traffic that is too sparse to be judged alone.
fn judge<'a>(run: CheckedSystem<'a>, episodes: &[Affected<'a>]) -> (u64, Vec<(Option<Traffic<'a>>, Excess)>) {
    let CheckedSystem { history, system, .. } = run;
    if episodes.iter().all(Affected::has_no_bystanders) {
        return (0, Vec::new());
    }
    let took_effect = history.faults.iter().filter(|it| it.effective.is_some());
    let first_fault = took_effect.map(requested_at).min().unwrap_or(NEVER);
    let mut baseline = BTreeMap::<Traffic<'_>, Counts>::new();
    let mut bystanders = Vec::from_iter(episodes.iter().map(|_| BTreeMap::<Traffic<'_>, Losses>::new()));
    let with_deliveries = episodes.iter().any(|it| it.judges_deliveries);
    for work in run.work(episodes[0].start..history.load_end(), with_deliveries) {
        let index = episodes[1..].partition_point(|it| it.start <= work.intended);
        // The faults of later episodes may have hit it too, if it was still in flight.
        let met = episodes[index..].iter().take_while(|it| it.start <= work.decided);
        let targeted_since = met.map(|it| it.since(system, &work)).fold(NEVER, Nanos::min);
        let losses = bystanders[index].entry(work.traffic).or_default();
        if work.decided >= targeted_since {
            let is_early = work.intended < targeted_since.plus(2 * history.stable_for());
            losses.padding += work.count * u64::from(targeted_since > episodes[index].began && is_early);
        } else if work.intended.plus(IN_FLIGHT) < first_fault {
            baseline.entry(work.traffic).or_default().add(&work);
        } else if work.decided >= first_fault {
            losses.add(&work);
        }
    }
    let tolerance_percent = u64::from(history.plan().expect.bystander_loss_percent);
    let (mut judged, mut excesses) = (0, Vec::new());
    let mut compare = |traffic: Option<Traffic<'a>>, losses: &Losses, baseline| {
        let may_lose = traffic.is_none_or(|it| it.is_delivery) && system.guarantee.is_some_and(|it| it.allows_loss);
        let excess = losses.excess(Standard {
            baseline,
            tolerance_percent,
            may_lose,
        });
        judged += u64::from(excess.is_some() || (traffic.is_some() && !losses.is_sparse()));
        excesses.extend(excess.map(|it| (traffic, it)));
    };
    for episode in bystanders {
        let (mut sparse, mut sparse_baseline) = (Losses::default(), Counts::default());
        let mut merged = 0;
        for (traffic, losses) in episode.into_iter().filter(|(_, it)| !it.is_empty()) {
            let baseline = baseline.get(&traffic).copied().unwrap_or_default();
            compare(Some(traffic), &losses, baseline);
            if losses.is_sparse() {
                sparse.merge(&losses);
                sparse_baseline.merge(baseline);
                merged += 1;
            }
        }
        if merged > 1 {
            compare(None, &sparse, sparse_baseline);
        }
    }
    (judged, excesses)
}

/// Returns a remedy if a fault hit another system, on which `system` may depend without saying so.
fn dependency_hint(history: &History, system: &SystemView) -> String {
    let is_foreign = |it: &&FaultWindow| {
        it.system != system.name && !system.depends_on.contains(&it.system) && it.linked_systems().next().is_none()
    };
    let fault = history.faults_affecting(system).find(is_foreign);
    fault.map_or_else(String::new, |it| {
        format!(
            "; if `{}` uses `{}`, add that system to its `depends_on`",
            system.name, it.system
        )
    })
}

fn describe_excess(history: &History, traffic: Option<Traffic<'_>>, excess: &Excess) -> String {
    let Excess { all, lost, first, .. } = excess;
    let (what, fate) = match traffic.is_some_and(|it| it.is_delivery) {
        true => ("deliveries", "lost or later than the load's timeout"),
        false => ("operations", "lost"),
    };
    let shard = match traffic.map(|it| it.shard) {
        None => "shards with little traffic",
        Some("") => "the service",
        Some(shard) => shard,
    };
    let by = match traffic.map_or("", |it| it.clients) {
        "" => String::new(),
        clients => format!(" by clients of {clients}"),
    };
    format!(
        "{lost} of {all} {what} on {shard}{by} were {fate} between {} and {}, although no fault targeted them; the first \
         was operation {} at {} (`expect.bystander_loss_percent` is {})",
        describe::timestamp(excess.period.start),
        describe::timestamp(excess.period.end),
        first.operation,
        describe::timestamp(first.at),
        history.plan().expect.bystander_loss_percent
    )
}

/// Warns of the faults among a driver's sessions whose bystanders cannot all be told from their targets.
fn warn_of_unjudged_faults(history: &History, system: &SystemView, episodes: &Episodes, tally: &mut CheckAccumulator) {
    let Some(sessions) = system.events::<SessionsSetUp>().next() else {
        return;
    };
    let faults = Vec::from_iter(history.faults_of(&system.name).filter(|it| it.effective.is_some()));
    let has_several_nodes = !system.health.is_empty();
    let hits_one_of_several = |fault: &FaultWindow| fault.effects.scope == FaultScope::Nodes && has_several_nodes;
    let has_status = |fault: &FaultWindow| fault.targets.iter().all(|it| holds_replicas(system, it));
    let follows_too_soon = |fault: &FaultWindow| {
        let (requested, ended) = (requested_at(fault), fault.ended().unwrap_or(NEVER));
        let start = episodes.possible_start_before(ended);
        let is_earlier = |end: Nanos| end >= start && (end < requested || end.plus(2 * history.stable_for()) < ended);
        let mut others = faults.iter().filter(|it| it.parent.is_none());
        fault.effects.scope != FaultScope::System && others.any(|it| it.ended().is_some_and(is_earlier))
    };
    let mut warnings = Vec::new();
    let mut warn = |applies: &dyn Fn(&FaultWindow) -> bool, why: &str| {
        let fault = faults.iter().find(|it| applies(it));
        warnings.extend(fault.map(|it| format!("blast-radius does not judge fault {}{why}", it.id)));
    };
    warn(
        &|it| hits_one_of_several(it) && !has_status(it),
        ": without a `status` from the driver, its target may be a leader that all clients need",
    );
    warn(
        &|it| hits_one_of_several(it) && has_status(it) && sessions.has_subscription_leaders,
        " for deliveries: the driver sets `subscription_leaders`, so its target may lead any subscription",
    );
    warn(
        &follows_too_soon,
        " for the clients that an earlier fault targeted: the system had not yet recovered from that fault",
    );
    if !warnings.is_empty() {
        tally.warn(|| warnings.join("; "));
    }
}
