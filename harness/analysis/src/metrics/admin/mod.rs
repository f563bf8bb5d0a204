//! Metrics of admin operations: phase durations, throughput, and the impact on clients and replicas.
//!
//! All values come from the history. The start of a phase is known only to within the interval between two polls.

mod cut_over;
mod redundancy;

use std::{collections::BTreeMap, time::Duration};

use firedrill_core::{
    base::{Nanos, millis},
    history::{
        Class, FaultWindow, Migration, MigrationEnd, MigrationMove, MigrationPhase, Outcome, Phase, ProgressCounts,
    },
};
use serde::{Deserialize, Serialize};

use crate::{
    metrics::{
        Measurement,
        admin::{
            cut_over::{Gap, Traffic, TrafficBuilder, edges, longest_gap, on_moved_conversations},
            redundancy::Redundancy,
        },
        recovery::LateSends,
    },
    window::{Attempt, History, SystemView},
};

/// Phases that copy data. Clients see only the extra load.
const COPYING: &[&str] = &[
    "add_learner",
    "catch_up",
    "move_replicas",
    "copying",
    "following",
    "copy",
];
/// Phases in which a different node takes over serving.
const CUTTING_OVER: &[&str] = &[
    "enter_joint",
    "leave_joint",
    "hand_over",
    "move_leaders",
    "stop",
    "start",
    "lead",
    "freeze",
    "cut_over",
    "add_member",
    "remove_member",
    "after_join",
    "switchover",
    "exec",
];
/// Time after a cut-over that still counts as part of it, while clients find the new node.
const CUT_OVER_TAIL: Duration = Duration::from_secs(1);

/// Metrics of one admin operation.
#[derive(Clone, Debug, Default, Serialize, Deserialize, schemars::JsonSchema)]
pub struct OperationMetrics {
    /// The id of the step that started the operation.
    pub id: String,
    /// The kind of that step, such as `move_replica`.
    pub kind: String,
    /// The system.
    pub system: String,
    /// Operation number assigned by the system.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub operation: Option<u64>,
    /// `completed`, `aborted`, `stopped` or `unknown`.
    #[schemars(with = "String")]
    pub outcome: MigrationEnd,
    /// Why the operation ended as it did.
    pub reason: String,
    /// When it began, in milliseconds since the start of the run.
    pub began_ms: f64,
    /// When it ended. Null if no end was observed.
    pub ended_ms: Option<f64>,
    /// How long it lasted, up to the end of the load.
    pub lasted_ms: f64,
    /// The error bound of `lasted_ms`.
    pub lasted_bound_ms: f64,
    /// Number of times that another controller resumed the operation.
    pub taken_over: u32,
    /// What it processed.
    #[serde(flatten)]
    pub amounts: Rates,
    /// Its phases, in order.
    pub phases: Vec<PhaseMetrics>,
    /// The individual moves of the operation.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub moves: Vec<MoveMetrics>,
    /// Longest time without a success for any one shard during a cut-over. Null if there was no traffic then.
    pub cut_over_gap_ms: Option<f64>,
    /// The error bound of `cut_over_gap_ms`.
    pub cut_over_gap_bound_ms: f64,
    /// Whether the gap was still open when the load ended, which makes it a lower bound.
    pub cut_over_gap_open: bool,
    /// p99 latency of the operations scheduled during a cut-over. Failures count as infinitely slow.
    pub cut_over_p99_ms: Measurement,
    /// Increase of the median latency during copying, relative to steady state.
    pub copy_extra_p50_ms: Option<f64>,
    /// Increase of the p99 latency during copying, relative to steady state.
    pub copy_extra_p99_ms: Option<f64>,
    /// Total time that new replicas took to catch up.
    pub catch_up_ms: Option<f64>,
    /// The error bound of `catch_up_ms`.
    pub catch_up_bound_ms: f64,
    /// Time for which some shard had fewer up-to-date replicas than at the start, up to the end of the load. Null if no
    /// node had reported its status by the start.
    pub reduced_redundancy_ms: Option<f64>,
    /// The error bound of `reduced_redundancy_ms`.
    pub reduced_redundancy_bound_ms: f64,
    /// User operations scheduled during the admin operation that did not succeed, even with retries.
    pub failed: u64,
    /// How many more may have failed: those that succeeded, but were sent late in a long stall of the harness.
    #[serde(default)]
    pub failed_bound: u64,
}

impl OperationMetrics {
    /// Returns the prefix that marks the cut-over gap as a lower bound, if it is one.
    pub const fn gap_prefix(&self) -> &'static str {
        if self.cut_over_gap_open { "≥ " } else { "" }
    }
}

/// Amounts processed, and their rates.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, schemars::JsonSchema)]
pub struct Rates {
    /// The number of items.
    pub items: u64,
    /// The number of bytes.
    pub bytes: u64,
    /// Items per second.
    pub items_per_s: f64,
    /// Bytes per second.
    pub bytes_per_s: f64,
}

/// Metrics of one move within an operation.
#[derive(Clone, Debug, Default, Serialize, Deserialize, schemars::JsonSchema)]
pub struct MoveMetrics {
    /// Operation number assigned by the system.
    pub operation: u64,
    /// What moved, such as `shard:3`.
    pub part: String,
    /// The source node.
    pub from: String,
    /// The destination node.
    pub to: String,
    /// `completed`, `aborted` or `unknown`.
    #[schemars(with = "String")]
    pub outcome: MigrationEnd,
    /// Its phases, in order.
    pub phases: Vec<MovePhaseMetrics>,
    /// Longest time without a success for this shard during its cut-over. Null if there was no traffic then.
    pub cut_over_gap_ms: Option<f64>,
    /// The error bound of `cut_over_gap_ms`.
    pub cut_over_gap_bound_ms: f64,
    /// Whether the gap was still open when the load ended.
    pub cut_over_gap_open: bool,
    /// p99 latency of the operations scheduled during its cut-over.
    pub cut_over_p99_ms: Measurement,
}

/// One phase of a move.
#[derive(Clone, Debug, Default, Serialize, Deserialize, schemars::JsonSchema)]
pub struct MovePhaseMetrics {
    /// The name that the system gave the phase.
    pub name: String,
    /// When it began, in milliseconds since the start of the run.
    pub from_ms: f64,
    /// When it ended.
    pub to_ms: f64,
    /// The error bound of its length.
    pub bound_ms: f64,
}

/// One phase of an operation.
#[derive(Clone, Debug, Default, Serialize, Deserialize, schemars::JsonSchema)]
pub struct PhaseMetrics {
    /// The name that the system gave the phase.
    pub name: String,
    /// When it began, in milliseconds since the start of the run.
    pub from_ms: f64,
    /// When it ended.
    pub to_ms: f64,
    /// The error bound of its length.
    pub bound_ms: f64,
    /// What it processed.
    #[serde(flatten)]
    pub amounts: Rates,
}

/// Returns the metrics of all admin operations in the run, in start order.
pub(crate) fn operations(history: &History) -> Vec<OperationMetrics> {
    let mut indexes = BTreeMap::new();
    let metrics = |it: &Migration| {
        let system = history.systems.get(&it.system)?;
        let index = indexes
            .entry(&system.name)
            .or_insert_with(|| SystemIndex::of(history, system));
        compute_metrics(history, index, it)
    };
    history.migrations.iter().filter_map(metrics).collect()
}

/// What all operations on one system are measured against.
struct SystemIndex<'a> {
    system: &'a SystemView,
    /// The [`edges`] of the times that matter: the steady phase and the admin operations.
    edges: Vec<Nanos>,
    /// The [`requests`] by shard.
    shards: BTreeMap<&'a str, Traffic<'a>>,
    redundancy: Redundancy,
}

impl<'a> SystemIndex<'a> {
    fn of(history: &History, system: &'a SystemView) -> Self {
        let mut intervals = Vec::from_iter(history.phases.window(Phase::Steady, history.ended));
        for migration in history.migrations.iter().filter(|it| it.system == system.name) {
            let Some((began, ended)) = span(history, migration) else {
                continue;
            };
            let moves = migration.moves.iter().flat_map(|one| &one.phases);
            let phases = migration.phases.iter().chain(moves);
            let windows = phases
                .map(|it| (it.from, it.to.unwrap_or(ended)))
                .chain([(began, ended)]);
            intervals.extend(windows.map(|(from, to)| (from, to.plus(CUT_OVER_TAIL))));
        }
        let edges = edges(intervals);
        let mut shards: BTreeMap<&str, TrafficBuilder<'_>> = BTreeMap::new();
        for op in requests(system) {
            shards.entry(&op.labels.shard).or_default().add(op, &edges);
        }
        let shards = shards
            .into_iter()
            .map(|(shard, it)| (shard, it.finish(history.load_end())));
        Self {
            system,
            edges,
            shards: shards.collect(),
            redundancy: Redundancy::of(system),
        }
    }
}

/// Returns the last attempts of user-facing operations.
fn requests(system: &SystemView) -> impl Iterator<Item = Attempt<'_>> + Clone {
    let attempts = system.second_pass().flat_map(|it| system.attempts_of(&it.operation));
    let last = attempts.filter(|op| op.last && op.outcome != Outcome::Shed);
    last.filter(|op| matches!(op.class, Class::Send | Class::Put | Class::Register | Class::Request))
}

/// Returns when an admin operation began and ended.
fn span(history: &History, it: &Migration) -> Option<(Nanos, Nanos)> {
    let observed_end = it.ended.as_ref().map(|(_, at, _)| *at);
    // If no phase was observed, the operation starts when it was accepted.
    let began = it
        .began()
        .or_else(|| fault_of(history, it)?.effective)
        .or(observed_end)?;
    // If no end was observed, the operation lasts until the load ends.
    Some((began, observed_end.unwrap_or_else(|| history.load_end()).max(began)))
}

fn compute_metrics(history: &History, index: &SystemIndex<'_>, it: &Migration) -> Option<OperationMetrics> {
    let fault = fault_of(history, it);
    let (began, ended) = span(history, it)?;
    let shards = fault.map(|fault| fault.shards.clone()).unwrap_or_default();
    let is_affected = |shard: &str| shards.is_empty() || shards.iter().any(|it| it == shard);
    let shards = index.shards.iter().filter(|(shard, _)| is_affected(shard));
    let requests: Vec<&Traffic<'_>> = shards.map(|(_, traffic)| traffic).collect();
    let moved = |one: &MigrationMove| index.shards.get(one.group.as_str()).filter(|_| is_affected(&one.group));
    let cut_overs = phase_windows(&it.phases, CUTTING_OVER, ended, CUT_OVER_TAIL);
    let copies = phase_windows(&it.phases, COPYING, ended, Duration::ZERO);
    let moves: Vec<MoveMetrics> = it
        .moves
        .iter()
        .map(|one| move_metrics(moved(one).as_slice(), one, ended))
        .collect();
    let baseline = latencies(
        &requests,
        &history
            .phases
            .window(Phase::Steady, history.ended)
            .into_iter()
            .collect::<Vec<_>>(),
    );
    let copying = latencies(&requests, &copies);
    let extra = |percent| Some(percentile(&copying, percent)? - percentile(&baseline, percent)?);
    let catching_up: Vec<_> = it
        .phases
        .iter()
        .filter(|phase| is_one_of(&phase.name, &["catch_up"]))
        .collect();
    // Each move has its own cut-over, which affects only the clients of that shard.
    let move_gaps = it
        .moves
        .iter()
        .filter_map(|one| gap_of(moved(one).as_slice(), one, ended));
    // A split affects only the conversations that move; the rest of the shard is served throughout.
    let mut relocated = None;
    if fault.is_some_and(|fault| fault.effects.moves_keys) {
        let candidates = self::requests(index.system).filter(|op| is_affected(&op.labels.shard));
        for op in on_moved_conversations(candidates, (began, ended)) {
            relocated
                .get_or_insert_with(TrafficBuilder::default)
                .add(op, &index.edges);
        }
    }
    let relocated = relocated.map(|it| it.finish(history.load_end()));
    let affected = match &relocated {
        Some(relocated) => &[relocated],
        None => &requests[..],
    };
    let own = longest_gap(affected, &cut_overs);
    let gap = own.into_iter().chain(move_gaps).max_by_key(|gap| gap.duration);
    let mut cut_overs = cut_overs;
    cut_overs.extend(
        it.moves
            .iter()
            .flat_map(|one| phase_windows(&one.phases, CUTTING_OVER, ended, CUT_OVER_TAIL)),
    );
    let reduced = index.redundancy.reduced((began, ended), history.load_end());
    let ms = |duration| round(millis(duration));
    let ns = |bound| ms(Duration::from_nanos(bound));
    let (failed, failed_bound) = failures(scheduled_in(&requests, &[(began, ended.plus(Duration::from_nanos(1)))]));
    Some(OperationMetrics {
        id: it.id.clone(),
        kind: it.kind.clone(),
        system: it.system.clone(),
        operation: it.operation,
        outcome: it.ended.as_ref().map_or(MigrationEnd::Unknown, |(how, ..)| *how),
        reason: match &it.ended {
            Some((.., reason)) => reason.clone(),
            None => fault.map(|fault| fault.evidence.clone()).unwrap_or_default(),
        },
        began_ms: round(began.as_millis_f64()),
        ended_ms: it.ended.as_ref().map(|(_, at, _)| round(at.as_millis_f64())),
        lasted_ms: ms(ended.since(began)),
        lasted_bound_ms: ns(it.bound_ns()),
        taken_over: it.taken_over,
        amounts: rates(it.done(), ended.since(began)),
        phases: it
            .phases
            .iter()
            .map(|phase| PhaseMetrics {
                name: phase.name.clone(),
                from_ms: round(phase.from.as_millis_f64()),
                to_ms: round(phase.to.unwrap_or(ended).as_millis_f64()),
                bound_ms: ns(phase.bound_ns()),
                amounts: rates(phase.done, phase.duration(ended)),
            })
            .collect(),
        moves,
        cut_over_gap_ms: gap.map(|gap| ms(gap.duration)),
        cut_over_gap_bound_ms: gap.map_or(0.0, |gap| ms(gap.bound)),
        cut_over_gap_open: gap.is_some_and(|gap| gap.open),
        cut_over_p99_ms: p99(affected, &cut_overs),
        copy_extra_p50_ms: extra(50).map(round),
        copy_extra_p99_ms: extra(99).map(round),
        catch_up_ms: (!catching_up.is_empty()).then(|| ms(catching_up.iter().map(|phase| phase.duration(ended)).sum())),
        catch_up_bound_ms: ns(catching_up.iter().map(|phase| phase.bound_ns()).sum()),
        reduced_redundancy_ms: reduced.map(|it| ms(it.duration)),
        reduced_redundancy_bound_ms: reduced.map_or(0.0, |it| ms(it.bound)),
        failed,
        failed_bound,
    })
}

/// Counts the failures among `requests`, and the successes that might have failed without a stall of the harness.
fn failures(mut requests: Vec<Attempt<'_>>) -> (u64, u64) {
    requests.sort_by_key(|op| op.intended);
    let (mut late, mut failed, mut doubtful) = (LateSends::default(), 0, 0);
    for op in requests {
        let is_late = op.attempt == 1 && late.is_late((op.intended, op.sent), Duration::MAX, std::iter::empty());
        // Probes are single attempts that measure gaps, so they are not user failures.
        failed += u64::from(!op.probe && op.outcome != Outcome::Ok);
        doubtful += u64::from(!op.probe && op.outcome == Outcome::Ok && is_late);
    }
    (failed, doubtful)
}

/// Returns the phases of one move and its impact on the shard's clients.
fn move_metrics(requests: &[&Traffic<'_>], one: &MigrationMove, ended: Nanos) -> MoveMetrics {
    let gap = gap_of(requests, one, ended);
    let cut_overs = phase_windows(&one.phases, CUTTING_OVER, ended, CUT_OVER_TAIL);
    let ms = |duration| round(millis(duration));
    MoveMetrics {
        operation: one.number,
        part: one.group.clone(),
        from: one.from.clone(),
        to: one.to.clone(),
        outcome: one.ended.map_or(MigrationEnd::Unknown, |(how, _)| how),
        phases: one
            .phases
            .iter()
            .map(|phase| MovePhaseMetrics {
                name: phase.name.clone(),
                from_ms: round(phase.from.as_millis_f64()),
                to_ms: round(phase.to.unwrap_or(ended).as_millis_f64()),
                bound_ms: ms(Duration::from_nanos(phase.bound_ns())),
            })
            .collect(),
        cut_over_gap_ms: gap.map(|gap| ms(gap.duration)),
        cut_over_gap_bound_ms: gap.map_or(0.0, |gap| ms(gap.bound)),
        cut_over_gap_open: gap.is_some_and(|gap| gap.open),
        cut_over_p99_ms: p99(requests, &cut_overs),
    }
}

fn gap_of(requests: &[&Traffic<'_>], one: &MigrationMove, ended: Nanos) -> Option<Gap> {
    let cut_overs = phase_windows(&one.phases, CUTTING_OVER, ended, CUT_OVER_TAIL);
    longest_gap(requests, &cut_overs)
}

/// Returns the fault that started the operation. Its `needs` lists the affected shards in the format of client
/// operations; empty means all.
fn fault_of<'a>(history: &'a History, it: &Migration) -> Option<&'a FaultWindow> {
    let mut own = history.faults.iter();
    own.find(|fault| fault.id == it.id && fault.system == it.system)
}

/// Returns whether `phase` is one of `names`. A phase's name is its first word, or its last word during a rollback.
fn is_one_of(phase: &str, names: &[&str]) -> bool {
    let first = phase.split(' ').next().unwrap_or(phase);
    let last = phase.rsplit(' ').next().unwrap_or(phase);
    names.contains(&first) || names.contains(&last)
}

/// Returns the time windows of the phases in `names`, each extended by `extension`.
fn phase_windows(phases: &[MigrationPhase], names: &[&str], ended: Nanos, extension: Duration) -> Vec<(Nanos, Nanos)> {
    let found = phases.iter().filter(|phase| is_one_of(&phase.name, names));
    found
        .map(|phase| (phase.from, phase.to.unwrap_or(ended).plus(extension)))
        .collect()
}

/// Returns the operations scheduled within the windows, each once even if windows overlap.
fn scheduled_in<'a>(requests: &[&Traffic<'a>], phase_windows: &[(Nanos, Nanos)]) -> Vec<Attempt<'a>> {
    let (mut windows, mut covered, mut found) = (phase_windows.to_vec(), Nanos(0), Vec::<Attempt<'a>>::new());
    windows.sort_unstable();
    for (from, to) in windows {
        found.extend(requests.iter().flat_map(|it| it.between((from.max(covered), to))));
        covered = covered.max(to);
    }
    found
}

/// Returns the sorted latencies, in milliseconds, of the successful operations scheduled within the windows.
fn latencies(requests: &[&Traffic<'_>], phase_windows: &[(Nanos, Nanos)]) -> Vec<f64> {
    let ok = scheduled_in(requests, phase_windows)
        .into_iter()
        .filter(|op| op.outcome == Outcome::Ok);
    let mut times: Vec<f64> = ok.map(|op| millis(op.done.since(op.intended))).collect();
    times.sort_by(f64::total_cmp);
    times
}

/// Returns the p99 latency of the operations scheduled within the windows. Failures count as infinitely slow, except
/// failed probes: they do not retry as users do, and the gap already accounts for them.
fn p99(requests: &[&Traffic<'_>], phase_windows: &[(Nanos, Nanos)]) -> Measurement {
    let mut times = latencies(requests, phase_windows);
    let counts = |op: &Attempt<'_>| !op.probe || op.outcome != Outcome::Failed;
    times.resize(
        scheduled_in(requests, phase_windows).into_iter().filter(counts).count(),
        f64::INFINITY,
    );
    match percentile(&times, 99) {
        Some(ms) if ms.is_finite() => Measurement::millis(ms, 0.0),
        Some(_) => Measurement::Never,
        None => Measurement::None,
    }
}

/// Returns a percentile of sorted values, or `None` if there are fewer than five.
fn percentile(sorted: &[f64], percent: usize) -> Option<f64> {
    firedrill_core::base::stats::percentile(sorted, percent).filter(|_| sorted.len() >= 5)
}

#[expect(clippy::cast_precision_loss, reason = "counts and bytes far below 2^52")]
fn rates(done: ProgressCounts, lasted: Duration) -> Rates {
    let per_s = |count: u64| match lasted.as_secs_f64() {
        seconds if seconds > 0.0 => round(count as f64 / seconds),
        _ => 0.0,
    };
    Rates {
        items: done.items,
        bytes: done.bytes,
        items_per_s: per_s(done.items),
        bytes_per_s: per_s(done.bytes),
    }
}

fn round(value: f64) -> f64 {
    (value * 10.0).round() / 10.0
}

#[cfg(test)]
mod tests {
    use firedrill_core::history::{
        Event, MigrationChange, MigrationEnd, Subject, build,
        synthetic::{Effect, OutageSpec, Script},
    };

    use super::*;

    fn moved(at: u64, change: MigrationChange) -> Event {
        Event::Migration(build::migration("1-move_replica", Some(3), at, 5, change))
    }

    fn entered(at: u64, phase: &str, items: u64) -> Event {
        moved(at, build::entered(phase, build::progress(items, 100, items * 1000)))
    }

    fn ended(at: u64, how: MigrationEnd) -> Event {
        moved(at, build::ended(how, ProgressCounts::default(), ""))
    }

    /// Returns the metrics of a move that copies from 5 s to 7 s and cuts over until 7.5 s, with the given client
    /// outages.
    fn metrics_with(outages: Vec<OutageSpec>, change: impl Fn(&mut Event)) -> OperationMetrics {
        let script = Script {
            retries: 1,
            outages,
            ..Script::default()
        };
        let mut events = script.events();
        events.iter_mut().for_each(change);
        events.push(entered(5000, "catch_up", 0));
        events.push(entered(7000, "enter_joint", 100));
        let done = build::progress(100, 100, 100_000);
        events.push(moved(
            7500,
            build::ended(MigrationEnd::Completed, done, "reported by n1"),
        ));
        let history = History::new(script.header(), events);
        let mut found = operations(&history);
        assert_eq!(found.len(), 1);
        found.remove(0)
    }

    #[test]
    fn clean_move_has_no_client_impact() {
        let one = metrics_with(Vec::new(), |_| {});
        assert_eq!(
            (one.outcome, one.operation, one.failed),
            (MigrationEnd::Completed, Some(3), 0)
        );
        assert!((one.lasted_ms - 2500.0).abs() < 0.1 && (one.catch_up_ms.unwrap() - 2000.0).abs() < 0.1);
        assert!(one.cut_over_gap_ms.unwrap() <= 60.0, "{one:?}");
        assert!(one.copy_extra_p99_ms.unwrap().abs() < 1.0, "{one:?}");
        assert_eq!(one.reduced_redundancy_ms, Some(0.0), "{one:?}");
        assert!(!one.cut_over_gap_open);
        assert!((one.phases[0].amounts.items_per_s - 50.0).abs() < 0.1);
        assert!((one.phases[0].amounts.bytes_per_s - 50_000.0).abs() < 0.1);
        assert!(
            (one.phases[1].bound_ms - 10.0).abs() < 0.1 && (one.lasted_bound_ms - 10.0).abs() < 0.1,
            "each end is known to within 5 ms"
        );
        assert!((one.catch_up_bound_ms - 10.0).abs() < 0.1, "{one:?}");
    }

    fn shard_moved(at: u64, phase: &str) -> Event {
        moved(
            at,
            MigrationChange::Moved {
                number: 9,
                group: "shard:0".to_owned(),
                from: "n1".to_owned(),
                to: "n4".to_owned(),
                phase: phase.to_owned(),
            },
        )
    }

    #[test]
    fn each_move_has_its_own_gap_and_bound() {
        let script = Script {
            retries: 1,
            outages: vec![OutageSpec::ms(6000, 6300, Effect::Refuse)],
            ..Script::default()
        };
        let compute_metrics = |group: &str| {
            let mut events = script.events();
            for event in &mut events {
                if let Event::Op(op) = event {
                    group.clone_into(&mut op.shard);
                }
            }
            events.push(entered(5000, "move_replicas", 0));
            events.push(shard_moved(5500, "catch_up"));
            events.push(shard_moved(6000, "enter_joint"));
            events.push(shard_moved(6400, "done"));
            events.push(ended(6500, MigrationEnd::Completed));
            operations(&History::new(script.header(), events)).remove(0)
        };
        let own = compute_metrics("shard:0");
        let [one] = &own.moves[..] else { panic!("{own:?}") };
        assert_eq!(
            (one.operation, &*one.part, one.outcome),
            (9, "shard:0", MigrationEnd::Completed)
        );
        let gap = one.cut_over_gap_ms.unwrap();
        assert!((290.0..400.0).contains(&gap) && !one.cut_over_gap_open, "{one:?}");
        // The bound is twice the request spacing plus the latency of the operation that ended the gap.
        assert!(
            one.cut_over_gap_bound_ms > 0.0 && one.cut_over_gap_bound_ms < 150.0,
            "{one:?}"
        );
        assert!((gap - 300.0).abs() <= one.cut_over_gap_bound_ms, "{one:?}");
        assert_eq!(
            own.cut_over_gap_ms,
            Some(gap),
            "the operation's gap is the longest of its moves"
        );
        assert_eq!(own.cut_over_gap_bound_ms, one.cut_over_gap_bound_ms);
        let spans: Vec<(&str, f64)> = one.phases.iter().map(|it| (&*it.name, it.to_ms)).collect();
        assert_eq!(spans, [("catch_up", 6000.0), ("enter_joint", 6400.0)]);
        // Traffic to another shard does not count.
        let other = compute_metrics("shard:1");
        assert_eq!((other.moves[0].cut_over_gap_ms, other.cut_over_gap_ms), (None, None));
    }

    #[test]
    fn operations_of_a_long_stall_may_have_failed() {
        let stall = |until: u64| {
            move |event: &mut Event| {
                if let Event::Op(op) = event
                    && (Nanos::from_millis(7000)..Nanos::from_millis(until)).contains(&op.intended)
                {
                    (op.sent, op.done) = (Nanos::from_millis(until), Nanos::from_millis(until + 2));
                }
            }
        };
        let bounds = [7100, 7400].map(|until| metrics_with(Vec::new(), stall(until)).failed_bound);
        // The script sends every 5 ms.
        assert_eq!(bounds, [0, 80]);
    }

    #[test]
    fn failed_probes_are_not_user_failures() {
        let probes_fail = |event: &mut Event| {
            if let Event::Op(op) = event
                && op.probe
            {
                op.outcome = Outcome::Failed;
            }
        };
        assert_eq!(metrics_with(Vec::new(), probes_fail).failed, 0);
    }

    #[test]
    fn cut_over_gap_matches_the_outage() {
        let one = metrics_with(vec![OutageSpec::ms(7100, 7400, Effect::Refuse)], |_| {});
        let gap = one.cut_over_gap_ms.unwrap();
        assert!((300.0..=320.0).contains(&gap), "{gap}");
        assert!(one.failed > 0);
        let before = metrics_with(vec![OutageSpec::ms(2000, 2900, Effect::Refuse)], |_| {});
        assert!(
            before.cut_over_gap_ms.unwrap() <= 60.0,
            "an earlier outage is not attributed to the operation"
        );
    }

    #[test]
    fn open_gap_lasts_until_the_load_ends() {
        let from = |from: u64| {
            metrics_with(Vec::new(), move |event| {
                if let Event::Op(op) = event
                    && op.done >= Nanos::from_millis(from)
                {
                    op.outcome = Outcome::Failed;
                }
            })
        };
        let one = from(7100);
        // The load ends at 16 s.
        let gap = one.cut_over_gap_ms.unwrap();
        assert!((8880.0..=8920.0).contains(&gap), "{gap}");
        assert!(one.cut_over_gap_open);
        let never = from(0);
        assert!(
            never.cut_over_gap_ms.unwrap() > 14_000.0,
            "there was traffic throughout: {never:?}"
        );
    }

    #[test]
    fn split_gap_is_measured_on_moved_conversations() {
        let script = Script {
            retries: 1,
            ..Script::default()
        };
        let mut events = script.events();
        for event in &mut events {
            let Event::Op(op) = event else { continue };
            // Every second conversation moves at 7.2 s and is unavailable for the preceding 200 ms.
            let leaves = op.id % 2 == 1;
            if let Subject::Item { log, .. } = &mut op.subject {
                *log = format!("c:{}", op.id % 2);
            }
            let at = op.intended.0 / 1_000_000;
            op.shard = if leaves && at >= 7200 { "shard:1" } else { "shard:0" }.to_owned();
            if leaves && (7000..7200).contains(&at) {
                op.outcome = Outcome::Failed;
            }
        }
        for (at, phase) in [(5000, "copy"), (7000, "freeze"), (7150, "cut_over"), (7210, "clean")] {
            events.push(entered(at, phase, 10));
        }
        events.push(ended(7300, MigrationEnd::Completed));
        let requested = firedrill_core::history::FaultChange::Requested;
        let mut split = build::fault(Nanos::from_millis(5000), "1-move_replica", "n1", requested);
        split.effects.moves_keys = true;
        events.push(Event::Fault(split));
        let one = operations(&History::new(script.header(), events)).remove(0);
        let gap = one.cut_over_gap_ms.unwrap();
        assert!((gap - 200.0).abs() <= one.cut_over_gap_bound_ms, "{one:?}");
        assert!(one.cut_over_gap_bound_ms < 200.0, "{one:?}");
    }

    #[test]
    fn failures_during_cut_over_count_as_infinite_latency() {
        // The cut-over window runs from 7 s until one second after the operation ends.
        let p99 = |outages| metrics_with(outages, |_| {}).cut_over_p99_ms;
        let is_short = |p99: Measurement| p99.value().is_some_and(|ms| ms < 10.0);
        assert!(is_short(p99(Vec::new())));
        assert_eq!(
            p99(vec![OutageSpec::ms(7100, 7400, Effect::Refuse)]),
            Measurement::Never
        );
        // Earlier failures do not count towards the cut-over.
        assert!(is_short(p99(vec![OutageSpec::ms(6000, 6500, Effect::Refuse)])));
    }

    #[test]
    fn refused_probe_counts_in_gap_but_not_in_p99() {
        let one = metrics_with(vec![OutageSpec::ms(7100, 7400, Effect::Refuse)], |event| {
            let Event::Op(op) = event else { return };
            op.probe = true;
        });
        assert!(one.cut_over_p99_ms.value().is_some_and(|ms| ms < 10.0), "{one:?}");
        assert!(one.cut_over_gap_ms.is_some_and(|ms| ms > 280.0), "{one:?}");
    }

    #[test]
    fn healthy_shard_does_not_hide_another_shards_gap() {
        let one = metrics_with(Vec::new(), |event| {
            let Event::Op(op) = event else { return };
            op.shard = format!("shard:{}", op.id % 2);
            if op.shard == "shard:1" && (7100..7400).contains(&(op.intended.0 / 1_000_000)) {
                op.outcome = Outcome::Failed;
            }
        });
        let gap = one.cut_over_gap_ms.unwrap();
        assert!((280.0..=330.0).contains(&gap), "{gap}");
    }

    #[test]
    fn reports_operation_without_observed_phases() {
        let script = Script::default();
        let mut events = script.events();
        events.push(ended(7500, MigrationEnd::Unknown));
        let found = operations(&History::new(script.header(), events));
        assert_eq!((found.len(), found[0].outcome), (1, MigrationEnd::Unknown));
        assert!(found[0].phases.is_empty() && found[0].cut_over_gap_ms.is_none());
    }

    #[test]
    fn measures_extra_latency_during_copy() {
        let one = metrics_with(vec![OutageSpec::ms(5000, 7000, Effect::Slow(10.0))], |_| {});
        // Latency rose from 2 ms to 20 ms.
        assert!((one.copy_extra_p50_ms.unwrap() - 18.0).abs() < 2.0, "{one:?}");
    }

    #[test]
    fn unresponsive_node_reduces_redundancy() {
        let one = metrics_with(Vec::new(), |event| {
            if let Event::Observed(sample) = event
                && sample.node == "n2"
                && (6000..8000).contains(&(sample.at.0 / 1_000_000))
            {
                sample.status = None;
            }
        });
        let (lasted, bound) = (one.reduced_redundancy_ms.unwrap(), one.reduced_redundancy_bound_ms);
        assert!((lasted - 2000.0).abs() <= bound, "{one:?}");
        assert!((bound - 400.0).abs() < 1.0, "nodes are polled every 200 ms: {one:?}");
    }
}
