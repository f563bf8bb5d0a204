//! Formats placement operations for display, one line each.

use std::fmt::Write as _;

use firedrill_proto::chat::v1::{
    HandoffOperation, Migration, MigrationStatus, MoveReport, NodeRestart, NodeSelector, OperationPhase,
    OperationStatus, PhaseStart, PlacementOperation, PlacementStatus, migration_goal::Goal,
};

/// Maximum number of finished operations listed.
const ENDED_MAX: usize = 5;

/// A node's view of one operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct OperationSummary {
    pub(super) id: u64,
    pub(super) phase: OperationPhase,
    /// Description of the operation.
    description: String,
    /// Progress in items and bytes.
    progress: String,
    /// Start of the current phase, in milliseconds since the Unix epoch.
    since_ms: u64,
    /// What the operation is waiting for, or why it was aborted. May be empty.
    pub(super) why: String,
    /// Id of the parent migration, or 0.
    parent: u64,
}

impl OperationSummary {
    /// Returns all operations that a node knows, in start order.
    pub(super) fn all(placement: &PlacementStatus) -> Vec<Self> {
        let moves = placement.operations.iter().filter_map(summarize_move);
        let migrations = placement.migrations.iter().filter_map(summarize_migration);
        let slots = placement.handoffs.iter().map(summarize_split);
        let mut all: Vec<Self> = moves.chain(migrations).chain(slots).collect();
        all.sort_by_key(|summary| summary.id);
        all
    }

    pub(super) const fn is_active(&self) -> bool {
        !matches!(self.phase, OperationPhase::Done | OperationPhase::Aborted)
    }
}

impl std::fmt::Display for OperationSummary {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let phase = self.phase.as_str_name().to_lowercase();
        write!(
            f,
            "operation {}  {}: {phase} since {}",
            self.id,
            self.description,
            time_of_day(self.since_ms)
        )?;
        write!(f, ", {}", self.progress)?;
        match (self.why.as_str(), self.is_active()) {
            ("", _) => Ok(()),
            (why, true) => write!(f, "; waiting: {why}"),
            (why, false) => write!(f, "; {why}"),
        }
    }
}

/// Formats one line for each active operation and for the most recently finished ones.
pub(super) fn lines(node: u64, placement: &PlacementStatus) -> String {
    let all = OperationSummary::all(placement);
    let mut out = String::new();
    let ended: Vec<&OperationSummary> = all.iter().filter(|it| !it.is_active() && it.parent == 0).collect();
    let recent = &ended[ended.len().saturating_sub(ENDED_MAX)..];
    for summary in all.iter().filter(|it| it.is_active() || recent.contains(it)) {
        let _ = writeln!(out, "{summary}");
    }
    if all.iter().any(OperationSummary::is_active) && placement.leader != node {
        let _ = match placement.leader {
            0 => writeln!(
                out,
                "this node knows of no placement leader; operations cannot progress without one"
            ),
            leader => writeln!(
                out,
                "node {leader} leads the placement group; its status has more detail"
            ),
        };
    }
    out
}

/// Formats a timestamp as the time of day in UTC, for matching against logs.
fn time_of_day(ms: u64) -> String {
    let s = ms / 1000 % 86_400;
    format!("{:02}:{:02}:{:02} UTC", s / 3600, s / 60 % 60, s % 60)
}

fn last(phases: &[PhaseStart]) -> PhaseStart {
    phases.last().copied().unwrap_or_default()
}

fn summarize_move(status: &OperationStatus) -> Option<OperationSummary> {
    let it = status.operation.as_ref()?;
    let mark = last(&it.phases);
    let report = status.progress.as_ref();
    let bytes = report.map_or(0, |report| report.bytes).max(mark.bytes);
    let mut progress = match report {
        Some(report) => format!("{} of {} entries, {bytes} bytes sent", report.matched, report.last),
        None => format!("{bytes} bytes sent"),
    };
    if it.compared != 0 && it.digest_source == it.digest_target {
        let _ = write!(progress, ", digests match at entry {}", it.compared);
    }
    if it.migration != 0 {
        let _ = write!(progress, ", for operation {}", it.migration);
    }
    Some(OperationSummary {
        id: it.id,
        phase: it.phase(),
        description: format!("shard {} from node {} to node {}", it.shard, it.from, it.to),
        progress,
        since_ms: mark.at_ms,
        why: move_wait_reason(it, report),
        parent: it.migration,
    })
}

fn move_wait_reason(it: &PlacementOperation, report: Option<&MoveReport>) -> String {
    let (from, to) = (it.from, it.to);
    let failed = report.map(|report| report.failed.clone()).filter(|why| !why.is_empty());
    match it.phase() {
        OperationPhase::AddLearner => format!("the shard's leader must add node {to}"),
        OperationPhase::CatchUp => failed.unwrap_or_else(|| match report {
            Some(report) => format!(
                "node {to} lacks {} entries in round {}",
                report.last.saturating_sub(report.matched),
                report.round
            ),
            None => format!("node {to} must receive the state and the log"),
        }),
        OperationPhase::EnterJoint => "majorities of the old and the new members must agree".to_owned(),
        OperationPhase::LeaveJoint => format!("node {from} must leave the shard"),
        OperationPhase::Aborting => format!("node {to} must be removed again: {}", it.reason),
        _ => it.reason.clone(),
    }
}

fn summarize_migration(status: &MigrationStatus) -> Option<OperationSummary> {
    let it = status.migration.as_ref()?;
    let ended = matches!(it.phase(), OperationPhase::Done | OperationPhase::Aborted);
    let why = match (ended, status.blocked_on.as_str()) {
        (true, _) => it.reason.clone(),
        (false, "") if it.phase() == OperationPhase::Aborting => format!("its moves must end: {}", it.reason),
        (false, waits) => waits.to_owned(),
    };
    Some(OperationSummary {
        id: it.id,
        phase: it.phase(),
        description: goal(it),
        progress: match it.restarts.is_empty() {
            true => format!("{} of {} moved, {} bytes sent", it.items_done, it.items_total, it.bytes),
            false => restart_progress(&it.restarts),
        },
        since_ms: last(&it.phases).at_ms,
        why,
        parent: 0,
    })
}

/// Formats the progress of a rolling restart, with the remaining nodes.
fn restart_progress(restarts: &[NodeRestart]) -> String {
    let left: Vec<u64> = restarts
        .iter()
        .filter(|restart| !restart.done)
        .map(|restart| restart.node)
        .collect();
    let done = restarts.len() - left.len();
    match left.is_empty() {
        true => format!("all {done} restarted"),
        false => format!(
            "{done} of {} restarted, nodes {} are left",
            restarts.len(),
            numbers(&left)
        ),
    }
}

fn numbers<T: ToString>(numbers: &[T]) -> String {
    let numbers: Vec<String> = numbers.iter().map(ToString::to_string).collect();
    numbers.join(", ")
}

fn place(place: Option<&NodeSelector>) -> String {
    match place {
        None => "everywhere".to_owned(),
        Some(place) if place.nodes.is_empty() => format!("zone {}", place.zone),
        Some(place) => format!("nodes {}", numbers(&place.nodes)),
    }
}

fn goal(migration: &Migration) -> String {
    let goal = migration.goal.as_ref().and_then(|goal| goal.goal.as_ref());
    match goal {
        None => "unknown goal".to_owned(),
        Some(Goal::MoveShards(it)) => {
            let shards = match it.shards.is_empty() {
                true => "all shards".to_owned(),
                false => format!("shards {}", numbers(&it.shards)),
            };
            format!("{shards} from {} to {}", place(it.from.as_ref()), place(it.to.as_ref()))
        }
        Some(Goal::DrainNodes(it)) => format!("drain nodes {}", numbers(&it.nodes)),
        Some(Goal::DrainZone(it)) => format!("drain zone {}", it.zone),
        Some(Goal::ReturnZone(it)) => {
            format!(
                "return zone {}, stage {} of {}",
                it.zone,
                migration.stage,
                it.stages.max(1)
            )
        }
        Some(Goal::AddNodes(it)) => format!("add nodes {}", numbers(&it.nodes)),
        Some(Goal::RemoveNodes(it)) => format!("remove nodes {}", numbers(&it.nodes)),
        Some(Goal::Rebalance(_)) => "rebalance".to_owned(),
        Some(Goal::SpreadLeaders(_)) => "spread leaders".to_owned(),
        Some(Goal::MoveLeader(it)) => format!("leadership of shard {} to node {}", it.shard, it.to),
        Some(Goal::RollOut(it)) => {
            let description = match it.to.as_str() {
                "" => "rolling restart".to_owned(),
                to => format!("roll-out of release {to}"),
            };
            format!("{description}, stage {} of {}", migration.stage, it.stages.len())
        }
    }
}

fn summarize_split(it: &HandoffOperation) -> OperationSummary {
    let mark = last(&it.phases);
    let (from, to) = (it.from_shard, it.to_shard);
    let why = match it.phase() {
        OperationPhase::Prepare => format!("shards {from} and {to} need leaders that support the split"),
        OperationPhase::Copy => format!("shard {to} must receive nearly all records"),
        OperationPhase::Freeze => format!("the record counts must match within {} ms", it.freeze_ms_max),
        OperationPhase::CutOver => format!("shard {to} must take ownership"),
        OperationPhase::Clean => format!("shard {from} must delete its copy"),
        OperationPhase::Aborting => format!("shard {to} must delete its copy: {}", it.reason),
        _ => it.reason.clone(),
    };
    OperationSummary {
        id: it.id,
        phase: it.phase(),
        description: format!("{} slots from shard {from} to shard {to}", it.slots.len()),
        progress: format!("{} records, {} bytes sent", it.records, mark.bytes),
        since_ms: mark.at_ms,
        why,
        parent: 0,
    }
}

#[cfg(test)]
mod tests {
    use firedrill_proto::chat::v1::{DrainNodes, MigrationGoal};

    use super::*;

    fn mark(phase: OperationPhase) -> Vec<PhaseStart> {
        vec![PhaseStart {
            phase: phase.into(),
            at_ms: 1_700_000_003_000,
            bytes: 70,
            ..PhaseStart::default()
        }]
    }

    fn moving(id: u64, phase: OperationPhase, migration: u64) -> OperationStatus {
        OperationStatus {
            operation: Some(PlacementOperation {
                id,
                shard: 2,
                from: 1,
                to: 4,
                phase: phase.into(),
                migration,
                phases: mark(phase),
                ..PlacementOperation::default()
            }),
            progress: None,
        }
    }

    #[test]
    fn formats_each_kind_of_operation() {
        let mut catching_up = moving(8, OperationPhase::CatchUp, 7);
        catching_up.progress = Some(MoveReport {
            matched: 40,
            last: 100,
            bytes: 4096,
            round: 1,
            ..MoveReport::default()
        });
        let drain = Migration {
            id: 7,
            goal: Some(MigrationGoal {
                goal: Some(Goal::DrainNodes(DrainNodes {
                    nodes: vec![1, 3],
                    any_zone: false,
                })),
            }),
            phase: OperationPhase::MoveReplicas.into(),
            items_total: 5,
            items_done: 2,
            phases: mark(OperationPhase::MoveReplicas),
            ..Migration::default()
        };
        let split = HandoffOperation {
            id: 9,
            to_shard: 1,
            slots: vec![0, 2],
            phase: OperationPhase::Aborted.into(),
            reason: "an operator asked for it".to_owned(),
            phases: mark(OperationPhase::Aborted),
            ..HandoffOperation::default()
        };
        let placement = PlacementStatus {
            leader: 2,
            operations: vec![catching_up],
            migrations: vec![MigrationStatus {
                migration: Some(drain),
                blocked_on: "node 4 is down".to_owned(),
            }],
            handoffs: vec![split],
            ..PlacementStatus::default()
        };
        let expected = "\
operation 7  drain nodes 1, 3: move_replicas since 22:13:23 UTC, 2 of 5 moved, 0 bytes sent; waiting: node 4 is down
operation 8  shard 2 from node 1 to node 4: catch_up since 22:13:23 UTC, 40 of 100 entries, 4096 bytes sent, for operation 7; \
waiting: node 4 lacks 60 entries in round 1
operation 9  2 slots from shard 0 to shard 1: aborted since 22:13:23 UTC, 0 records, 70 bytes sent; an operator asked for it
";
        assert_eq!(lines(2, &placement), expected);
        // A follower has no progress details and points to the leader.
        assert!(lines(1, &placement).ends_with("node 2 leads the placement group; its status has more detail\n"));
    }

    #[test]
    fn rolling_restart_lists_remaining_nodes() {
        let restart = |node, done| NodeRestart {
            node,
            done,
            ..NodeRestart::default()
        };
        assert_eq!(
            restart_progress(&[restart(1, true), restart(2, false), restart(3, false)]),
            "1 of 3 restarted, nodes 2, 3 are left"
        );
        assert_eq!(restart_progress(&[restart(1, true)]), "all 1 restarted");
    }

    #[test]
    fn omits_old_and_child_operations() {
        let ended = (1..=9).map(|id| moving(id, OperationPhase::Done, u64::from(id == 8)));
        let placement = PlacementStatus {
            operations: ended.collect(),
            ..PlacementStatus::default()
        };
        let lines = lines(1, &placement);
        let ids: Vec<&str> = lines.lines().filter_map(|line| line.split(' ').nth(1)).collect();
        assert_eq!(ids, ["4", "5", "6", "7", "9"]);
    }
}
