//! Derives the progress of an admin operation from the nodes' status reports.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use firedrill_core::{
    base::RunClock,
    history::{MigrationEnd, ProgressCounts},
    target::{NodeName, group_of},
};
use firedrill_proto::chat::v1::{
    BackupStatus, ClusterMove, HandoffOperation, Migration, MigrationStatus, OperationPhase, OperationStatus,
    PlacementOperation, PlacementStatus, Role, StatusResponse, migration_goal::Goal,
};
use target_service::client::Client;
use tokio::task::JoinSet;

use super::{layout::node_name, shard_map::ConversationShards};
use firedrill_system::{OperationProgress, ReplicaMove, cluster_move_backup_id};

/// How long to wait for other nodes after the first response. A slower node may be frozen.
const STRAGGLER_TIMEOUT: Duration = Duration::from_millis(25);

/// One node's status report.
struct NodeReport {
    node: NodeName,
    placement: PlacementStatus,
    /// The shards that it leads, with their terms.
    led: BTreeMap<u32, u64>,
    /// Its backup in progress, if any.
    backup: Option<BackupStatus>,
}

impl NodeReport {
    fn from_status(node: u64, status: StatusResponse) -> Option<Self> {
        let led = status.shards.iter().filter(|shard| shard.role() == Role::Leader);
        Some(Self {
            node: node_name(node),
            led: led.map(|shard| (shard.shard, shard.term)).collect(),
            backup: status.backup,
            placement: status.placement?,
        })
    }

    /// Ranks reports by map version, and then prefers the placement leader, which receives the moves' progress.
    fn rank(&self) -> (u64, bool) {
        (self.placement.version, self.placement.role() == Role::Leader)
    }
}

/// Returns the progress of operation `number` from the newest map that has it, or `None` if no node knows it.
///
/// Also updates `shard_map`, so that a caller that sees a handoff finish also sees the moved slots.
pub(super) async fn operation_progress(
    direct: &Client,
    shard_map: &ConversationShards,
    number: u64,
) -> Option<OperationProgress> {
    let node_reports = node_reports(direct).await;
    for node_report in &node_reports {
        shard_map.update(&node_report.placement);
    }
    newest(&node_reports, number)
}

/// Collects the nodes' status reports, skipping slow nodes.
async fn node_reports(direct: &Client) -> Vec<NodeReport> {
    let clock = RunClock::start_virtual();
    let mut requests = JoinSet::new();
    for node in direct.channels().nodes() {
        let direct = direct.clone();
        requests.spawn(async move { (node, direct.status(node).await) });
    }
    let mut node_reports = Vec::new();
    let mut until = None;
    loop {
        let response = tokio::select! {
            biased;
            response = requests.join_next() => response,
            () = async { match until { Some(at) => clock.sleep_until(at).await, None => std::future::pending().await } } => break,
        };
        match response {
            Some(Ok((node, Ok(status)))) => {
                until = until.or_else(|| Some(clock.now().plus(STRAGGLER_TIMEOUT)));
                node_reports.extend(NodeReport::from_status(node, status));
            }
            Some(_) => {}
            None => break,
        }
    }
    node_reports
}

/// An operation in one node's placement map.
enum FoundOperation<'a> {
    Move(&'a OperationStatus, &'a PlacementOperation),
    Migration(&'a MigrationStatus, &'a Migration),
    Cluster(&'a ClusterMove),
    Handoff(&'a HandoffOperation),
}

fn find_operation(placement: &PlacementStatus, number: u64) -> Option<FoundOperation<'_>> {
    let moves = placement.operations.iter();
    let mut moves = moves.filter_map(|it| Some(FoundOperation::Move(it, it.operation.as_ref()?)));
    let many = placement.migrations.iter();
    let mut many = many.filter_map(|it| Some(FoundOperation::Migration(it, it.migration.as_ref()?)));
    let mut slots = placement.handoffs.iter().map(FoundOperation::Handoff);
    let own = |known: &FoundOperation<'_>| match known {
        FoundOperation::Move(_, it) => it.id == number,
        FoundOperation::Migration(_, it) => it.id == number,
        FoundOperation::Cluster(it) => it.id == number,
        FoundOperation::Handoff(it) => it.id == number,
    };
    let all = placement.cluster_move.as_ref().map(FoundOperation::Cluster).filter(own);
    let many = moves.find(own).or_else(|| many.find(own));
    many.or(all).or_else(|| slots.find(own))
}

fn newest(node_reports: &[NodeReport], number: u64) -> Option<OperationProgress> {
    let known = node_reports
        .iter()
        .filter_map(|node_report| Some((node_report, find_operation(&node_report.placement, number)?)));
    let (node_report, known) = known.max_by_key(|(node_report, _)| node_report.rank())?;
    let progress = match known {
        FoundOperation::Move(status, it) => of_move(node_report, status, it),
        FoundOperation::Migration(status, it) => of_migration(node_reports, node_report, status, it),
        FoundOperation::Cluster(it) => of_cluster(node_reports, node_report, it),
        FoundOperation::Handoff(it) => of_handoff(node_reports, node_report, it),
    };
    let coordinators = node_reports
        .iter()
        .map(|node_report| &node_report.placement)
        .filter(|it| it.leader != 0);
    let coordinator = coordinators.max_by_key(|it| (it.term, it.version));
    let coordinator = coordinator.map(|it| node_name(it.leader));
    Some(OperationProgress {
        version: node_report.placement.version,
        from_coordinator: coordinator.as_ref() == Some(&node_report.node),
        coordinator,
        ..progress
    })
}

fn of_move(node_report: &NodeReport, status: &OperationStatus, it: &PlacementOperation) -> OperationProgress {
    let progress = status.progress.clone().unwrap_or_default();
    OperationProgress {
        phase: phase_name(it.phase()),
        done: ProgressCounts {
            items: progress.matched,
            items_total: progress.last,
            bytes: progress.bytes,
        },
        source: vec![node_name(it.from)],
        target: vec![node_name(it.to)],
        ended: ended(node_report, it.id, it.phase(), &it.reason),
        ..OperationProgress::default()
    }
}

fn of_migration(
    node_reports: &[NodeReport],
    node_report: &NodeReport,
    status: &MigrationStatus,
    it: &Migration,
) -> OperationProgress {
    let sent = node_report.placement.operations.iter().filter(|status| {
        let own = status.operation.as_ref();
        own.is_some_and(|own| own.migration == it.id && is_running(own))
    });
    let sent: u64 = sent.filter_map(|status| Some(status.progress.as_ref()?.bytes)).sum();
    let (source, target) = sources_and_targets(node_reports, &node_report.placement, it);
    let mut moves: Vec<ReplicaMove> = operations(&node_report.placement, it.id).map(replica_move).collect();
    moves.sort_by_key(|one| one.number);
    OperationProgress {
        moves,
        phase: match it.goal.as_ref().and_then(|goal| goal.goal.as_ref()) {
            Some(Goal::ReturnZone(goal)) if goal.stages > 1 && it.phase() == OperationPhase::MoveReplicas => {
                format!("{} stage:{}", phase_name(it.phase()), it.stage)
            }
            _ => phase_name(it.phase()),
        },
        done: ProgressCounts {
            items: it.items_done,
            // The total is counted at the start; leader moves found necessary later add to it.
            items_total: it.items_total.max(it.items_done),
            bytes: it.bytes + sent,
        },
        source,
        target,
        waits_for: Some(status.blocked_on.clone()).filter(|why| !why.is_empty()),
        ended: ended(node_report, it.id, it.phase(), &it.reason),
        ..OperationProgress::default()
    }
}

fn of_cluster(node_reports: &[NodeReport], node_report: &NodeReport, it: &ClusterMove) -> OperationProgress {
    let own = cluster_move_backup_id(it.id);
    let copies = node_reports
        .iter()
        .filter_map(|node_report| node_report.backup.as_ref());
    let copies = copies.filter(|backup| backup.id == own);
    OperationProgress {
        phase: phase_name(it.phase()),
        done: copies.fold(ProgressCounts::default(), |sum, copy| ProgressCounts {
            items: sum.items + u64::from(copy.shards_done),
            items_total: sum.items_total + u64::from(copy.shards),
            bytes: sum.bytes + copy.bytes,
        }),
        source: names(it.writers.clone()),
        target: it.nodes.iter().map(|it| node_name(it.node)).collect(),
        ended: ended(node_report, it.id, it.phase(), &it.reason),
        ..OperationProgress::default()
    }
}

/// Returns the progress of a handoff. Items are the records copied to the target, and the total is known only once all
/// are copied.
fn of_handoff(node_reports: &[NodeReport], node_report: &NodeReport, it: &HandoffOperation) -> OperationProgress {
    let mut reported = node_report.placement.slot_reports.iter();
    let reported = reported.find(|reported| (reported.shard, reported.handoff_id) == (it.from_shard, it.id));
    let records = reported.map_or(0, |reported| reported.records).max(it.records);
    let counted = it.records > 0 || reported.is_some_and(|reported| reported.copied);
    let marked = it.phases.last().map_or(0, |mark| mark.bytes);
    OperationProgress {
        phase: phase_name(it.phase()),
        done: ProgressCounts {
            items: records,
            items_total: if counted { records } else { 0 },
            bytes: reported.map_or(0, |reported| reported.bytes).max(marked),
        },
        source: leader_of(node_reports, it.from_shard).into_iter().collect(),
        target: leader_of(node_reports, it.to_shard).into_iter().collect(),
        ended: ended(node_report, it.id, it.phase(), &it.reason),
        ..OperationProgress::default()
    }
}

/// Returns the moves of a migration that are in the map.
fn operations(placement: &PlacementStatus, migration: u64) -> impl Iterator<Item = &PlacementOperation> {
    let all = placement.operations.iter();
    all.filter_map(|status| status.operation.as_ref())
        .filter(move |own| own.migration == migration)
}

fn replica_move(it: &PlacementOperation) -> ReplicaMove {
    ReplicaMove {
        number: it.id,
        group: group_of(it.shard),
        from: node_name(it.from),
        to: node_name(it.to),
        phase: phase_name(it.phase()),
    }
}

/// Returns a migration's current source and target nodes. These come from its running moves, earliest first; else from
/// its pending leader moves; else from the nodes that its goal names. Finished moves do not count, because their source
/// has nothing left to move.
fn sources_and_targets(
    node_reports: &[NodeReport],
    placement: &PlacementStatus,
    it: &Migration,
) -> (Vec<NodeName>, Vec<NodeName>) {
    let own: Vec<&PlacementOperation> = operations(placement, it.id).collect();
    let running: Vec<&PlacementOperation> = own.iter().copied().filter(|own| is_running(own)).collect();
    let of_moves = |moves: &[&PlacementOperation]| {
        let (from, to): (Vec<u64>, Vec<u64>) = moves.iter().map(|it| (it.from, it.to)).unzip();
        (names(from), names(to))
    };
    if !running.is_empty() {
        return of_moves(&running);
    }
    if !it.leader_transfers.is_empty() {
        let from = it
            .leader_transfers
            .iter()
            .filter_map(|transfer| leader_of(node_reports, transfer.shard));
        let to = it.leader_transfers.iter().map(|transfer| transfer.to);
        return (from.collect(), names(to.collect()));
    }
    let goal_nodes = names(it.nodes.clone());
    match it.goal.as_ref().and_then(|goal| goal.goal.as_ref()) {
        Some(Goal::DrainNodes(_) | Goal::DrainZone(_) | Goal::RemoveNodes(_)) => (goal_nodes, Vec::new()),
        Some(Goal::AddNodes(_) | Goal::ReturnZone(_)) => (Vec::new(), goal_nodes),
        _ => (Vec::new(), Vec::new()),
    }
}

/// Returns the node names in order, without duplicates.
fn names(ids: Vec<u64>) -> Vec<NodeName> {
    let mut seen = BTreeSet::new();
    let ids = ids.into_iter().filter(|id| seen.insert(*id));
    ids.map(node_name).collect()
}

fn leader_of(node_reports: &[NodeReport], shard: u32) -> Option<NodeName> {
    let claims = node_reports
        .iter()
        .filter_map(|node_report| Some((*node_report.led.get(&shard)?, &node_report.node)));
    claims.max_by_key(|(term, _)| *term).map(|(_, node)| node.clone())
}

fn is_running(it: &PlacementOperation) -> bool {
    !matches!(it.phase(), OperationPhase::Done | OperationPhase::Aborted)
}

fn phase_name(phase: OperationPhase) -> String {
    phase.as_str_name().to_lowercase()
}

fn ended(node_report: &NodeReport, number: u64, phase: OperationPhase, reason: &str) -> Option<(MigrationEnd, String)> {
    let (node, epoch) = (&node_report.node, node_report.placement.epoch);
    match phase {
        OperationPhase::Done => Some((
            MigrationEnd::Completed,
            format!("{node} reports that operation {number} is done, in epoch {epoch}"),
        )),
        OperationPhase::Aborted => Some((
            MigrationEnd::Aborted,
            format!("{node} reports that operation {number} was aborted: {reason}"),
        )),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use firedrill_proto::chat::v1::{
        AddNodes, DrainNodes, LeaderTransfer, MigrationGoal, MoveReport, MoveShards, PhaseStart, Rebalance, ReturnZone,
        SlotReport, SpreadLeaders,
    };

    use super::*;
    use firedrill_system::DONE;

    fn move_status(id: u64, phase: OperationPhase, progress: Option<u64>, migration: u64) -> OperationStatus {
        OperationStatus {
            operation: Some(PlacementOperation {
                id,
                shard: 1,
                from: 2,
                to: 4,
                phase: phase.into(),
                migration,
                ..PlacementOperation::default()
            }),
            progress: progress.map(|matched| MoveReport {
                matched,
                last: 10,
                bytes: 700,
                ..MoveReport::default()
            }),
        }
    }

    fn node_report(node: &str, version: u64, leads: bool, operations: Vec<OperationStatus>) -> NodeReport {
        let role = if leads { Role::Leader } else { Role::Follower };
        NodeReport {
            node: node.to_owned(),
            led: BTreeMap::new(),
            backup: None,
            placement: PlacementStatus {
                version,
                epoch: version,
                role: role.into(),
                term: 3,
                leader: 2,
                operations,
                ..PlacementStatus::default()
            },
        }
    }

    #[test]
    fn prefers_newest_map_then_leader() {
        let node_reports = [
            node_report("n1", 8, false, vec![move_status(5, OperationPhase::CatchUp, None, 0)]),
            node_report("n2", 8, true, vec![move_status(5, OperationPhase::CatchUp, Some(6), 0)]),
            node_report(
                "n3",
                7,
                true,
                vec![move_status(5, OperationPhase::AddLearner, Some(9), 0)],
            ),
        ];
        let progress = newest(&node_reports, 5).unwrap();
        assert_eq!(progress.phase, "catch_up");
        assert_eq!(
            (progress.done.items, progress.done.items_total, progress.done.bytes),
            (6, 10, 700)
        );
        assert_eq!(
            (progress.source, progress.target),
            (vec!["n2".to_owned()], vec!["n4".to_owned()])
        );
        assert_eq!(progress.coordinator.as_deref(), Some("n2"));
        assert_eq!((progress.version, progress.from_coordinator), (8, true));
        assert_eq!(progress.ended, None);
        assert!(newest(&node_reports, 6).is_none());
        // Without the leader's report, a newer map may exist.
        let [follower, _, former] = node_reports;
        let progress = newest(&[follower, former], 5).unwrap();
        assert_eq!((progress.version, progress.from_coordinator), (8, false));
    }

    #[test]
    fn outcome_names_reporting_node() {
        let reported = |phase| newest(&[node_report("n1", 9, false, vec![move_status(5, phase, None, 0)])], 5).unwrap();
        let (how, text) = reported(OperationPhase::Done).ended.unwrap();
        assert_eq!(how, MigrationEnd::Completed);
        assert!(text.contains("n1 reports") && text.contains("epoch 9"), "{text}");
        assert_eq!(
            reported(OperationPhase::Aborted).ended.unwrap().0,
            MigrationEnd::Aborted
        );
    }

    /// Returns migration 7, which concerns n3 and has moved 3 of 6 items and 2000 bytes.
    fn many(goal: Goal, phase: OperationPhase) -> Migration {
        Migration {
            id: 7,
            goal: Some(MigrationGoal { goal: Some(goal) }),
            phase: phase.into(),
            items_total: 6,
            items_done: 3,
            bytes: 2000,
            stage: 2,
            nodes: vec![3],
            ..Migration::default()
        }
    }

    fn migration_progress(migration: Migration, operations: Vec<OperationStatus>) -> OperationProgress {
        let mut leader = node_report("n2", 9, true, operations);
        leader.placement.migrations = vec![MigrationStatus {
            migration: Some(migration),
            blocked_on: "shard 1 has no target".to_owned(),
        }];
        leader.led.insert(1, 4);
        let mut former = node_report("n5", 6, false, Vec::new());
        former.led.insert(1, 3);
        newest(&[former, leader], 7).unwrap()
    }

    fn drain() -> Goal {
        Goal::DrainNodes(DrainNodes::default())
    }

    #[test]
    fn migration_progress_includes_running_moves() {
        let operations = vec![
            move_status(8, OperationPhase::Done, Some(10), 7),
            move_status(9, OperationPhase::CatchUp, Some(4), 7),
            move_status(10, OperationPhase::CatchUp, Some(4), 6),
        ];
        let progress = migration_progress(many(drain(), OperationPhase::MoveReplicas), operations);
        assert_eq!(progress.phase, "move_replicas");
        let ProgressCounts {
            items,
            items_total,
            bytes,
        } = progress.done;
        assert_eq!((items, items_total, bytes), (3, 6, 2700));
        assert_eq!(
            (progress.source, progress.target),
            (vec!["n2".into()], vec!["n4".into()])
        );
        assert_eq!(progress.waits_for.as_deref(), Some("shard 1 has no target"));
        assert_eq!(progress.coordinator.as_deref(), Some("n2"));
        let moves: Vec<(u64, &str)> = progress.moves.iter().map(|it| (it.number, &*it.phase)).collect();
        assert_eq!(moves, [(8, DONE), (9, "catch_up")], "only this migration's moves");
        let one = &progress.moves[1];
        assert_eq!((&*one.group, &*one.from, &*one.to), ("shard:1", "n2", "n4"));
    }

    #[test]
    fn between_moves_only_goal_nodes_are_involved() {
        let sources_and_targets = |goal: Goal, operations: Vec<OperationStatus>| {
            let progress = migration_progress(many(goal, OperationPhase::MoveReplicas), operations);
            (progress.source.join(" "), progress.target.join(" "))
        };
        let over = || vec![move_status(8, OperationPhase::Done, None, 7)];
        assert_eq!(sources_and_targets(drain(), over()), ("n3".into(), String::new()));
        let add = Goal::AddNodes(AddNodes::default());
        assert_eq!(sources_and_targets(add, over()), (String::new(), "n3".into()));
        // A node whose move has finished is no longer a source.
        for none in [
            Goal::Rebalance(Rebalance::default()),
            Goal::MoveShards(MoveShards::default()),
        ] {
            assert_eq!(sources_and_targets(none, over()), (String::new(), String::new()));
        }
    }

    #[test]
    fn leader_move_source_is_latest_term_leader() {
        let mut spread = many(
            Goal::SpreadLeaders(SpreadLeaders::default()),
            OperationPhase::MoveLeaders,
        );
        spread.leader_transfers = vec![LeaderTransfer { shard: 1, to: 5 }];
        let progress = migration_progress(spread, Vec::new());
        assert_eq!(progress.phase, "move_leaders");
        assert_eq!(
            (progress.source, progress.target),
            (vec!["n2".into()], vec!["n5".into()])
        );
    }

    #[test]
    fn staged_phase_includes_stage_number() {
        let zone = |stages| {
            Goal::ReturnZone(ReturnZone {
                stages,
                ..ReturnZone::default()
            })
        };
        let phase = |goal, phase| migration_progress(many(goal, phase), Vec::new()).phase;
        assert_eq!(phase(zone(3), OperationPhase::MoveReplicas), "move_replicas stage:2");
        assert_eq!(phase(zone(1), OperationPhase::MoveReplicas), "move_replicas");
        assert_eq!(phase(zone(3), OperationPhase::MoveLeaders), "move_leaders");
    }

    #[test]
    fn aborted_migration_reports_reason() {
        let mut aborted = many(drain(), OperationPhase::Aborted);
        aborted.reason = "no node was up".to_owned();
        let (how, text) = migration_progress(aborted, Vec::new()).ended.unwrap();
        assert_eq!(how, MigrationEnd::Aborted);
        assert!(
            text.contains("operation 7") && text.contains("no node was up"),
            "{text}"
        );
    }

    /// Returns the progress of handoff 7 from shard 1 to shard 2, as reported by the placement leader and a follower.
    fn handoff_progress(handoff: HandoffOperation, reported: Vec<SlotReport>) -> OperationProgress {
        let mut leader = node_report("n2", 9, true, Vec::new());
        leader.placement.handoffs = vec![HandoffOperation {
            id: 7,
            from_shard: 1,
            to_shard: 2,
            ..handoff
        }];
        let mut follower = NodeReport {
            placement: PlacementStatus {
                role: Role::Follower.into(),
                ..leader.placement.clone()
            },
            ..node_report("n3", 9, false, Vec::new())
        };
        leader.placement.slot_reports = reported;
        leader.led.insert(1, 4);
        follower.led.insert(2, 6);
        newest(&[follower, leader], 7).unwrap()
    }

    #[test]
    fn handoff_source_and_target_are_shard_leaders() {
        let report = |shard, handoff_id, copied| SlotReport {
            shard,
            handoff_id,
            records: 40,
            bytes: 9000,
            copied,
            ..SlotReport::default()
        };
        let copying = || HandoffOperation {
            phase: OperationPhase::Copy.into(),
            ..HandoffOperation::default()
        };
        // Reports from another shard or for an earlier handoff are ignored.
        let progress = handoff_progress(copying(), vec![report(2, 7, true), report(1, 7, false)]);
        assert_eq!(progress.phase, "copy");
        assert_eq!(
            (progress.source, progress.target),
            (vec!["n2".to_owned()], vec!["n3".to_owned()])
        );
        let amounts = |done: ProgressCounts| (done.items, done.items_total, done.bytes);
        assert_eq!(amounts(progress.done), (40, 0, 9000), "the total is not known yet");
        let progress = handoff_progress(copying(), vec![report(1, 7, true)]);
        assert_eq!(amounts(progress.done), (40, 40, 9000));
        assert_eq!(
            amounts(handoff_progress(copying(), vec![report(1, 6, true)]).done),
            (0, 0, 0)
        );
        let over = HandoffOperation {
            phase: OperationPhase::Done.into(),
            records: 44,
            phases: vec![PhaseStart {
                bytes: 9500,
                ..PhaseStart::default()
            }],
            ..HandoffOperation::default()
        };
        let progress = handoff_progress(over, Vec::new());
        assert_eq!(amounts(progress.done), (44, 44, 9500));
        assert_eq!(progress.ended.unwrap().0, MigrationEnd::Completed);
    }
}
