//! `target-service start|watch|abort`: starts, follows and aborts placement operations.
//!
//! The cluster runs an operation independently of this program, and `watch` can follow it from anywhere.

use std::{collections::BTreeMap, ffi::OsString, process::ExitCode, time::Duration};

use chat_node::Reason;
use chat_state::env::Clock;
use clap::Parser;
use firedrill_proto::chat::v1::{
    AddNodes, DrainNodes, DrainZone, MigrationGoal, MoveLeader, MoveReplicaRequest, MoveShards, NodeSelector,
    OperationPhase, PlacementStatus, Rebalance, RemoveNodes, ReturnZone, Role, RollOut, RollOutStage, SplitShard,
    SpreadLeaders, StartOperationRequest, StartOperationResponse, Throttle, migration_goal::Goal,
    start_operation_request::Operation,
};

use super::{
    exit::{Failure, USAGE, print_line, run_admin},
    operation_summary::OperationSummary,
};
use crate::client::{CallError, ChannelOptions, Channels, Client};

/// Exit code when no node that could handle the request answered.
const UNREACHABLE: u8 = 69;
/// Exit code when the request was refused or the operation did not end as intended.
const REFUSED: u8 = 70;
/// Interval between status polls.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long to look for a leader, or to retry one that is not ready.
const LEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// A retry delay of at least this long means that the leader is busy with another operation, rather than newly elected.
const BUSY_RETRY_AFTER: Duration = Duration::from_secs(1);
/// Minimum interval between progress lines within one phase.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// Node addresses and timeout.
#[derive(Debug, clap::Args)]
struct ConnectionArgs {
    /// Client address of a node, as HOST:PORT; can be repeated. Must include the placement leader, which is one of the
    /// first five initial members
    #[arg(long, value_name = "ADDR", global = true)]
    at: Vec<String>,
    /// How long to wait for the operation to end, in seconds
    #[arg(long, value_name = "S", default_value_t = 3600, global = true, value_parser = clap::value_parser!(u64).range(1..=604_800))]
    within_s: u64,
}

/// Start a placement operation, or show its plan. The operation continues even if this command or a node dies
#[derive(Debug, Parser)]
#[command(name = "target-service start", version)]
struct Start {
    #[command(flatten)]
    ask: ConnectionArgs,
    /// Only print the planned steps
    #[arg(long, global = true)]
    dry_run: bool,
    /// Follow the operation until it ends
    #[arg(long, global = true, conflicts_with = "dry_run")]
    watch: bool,
    /// Total copy rate limit in bytes per second; 0 uses the nodes' configured limit
    #[arg(long, value_name = "BYTES", default_value_t = 0, global = true)]
    bytes_per_second: u64,
    /// Number of concurrent replica or leader moves, at most 8
    #[arg(long, value_name = "N", default_value_t = 1, global = true, value_parser = clap::value_parser!(u32).range(1..=8))]
    moves: u32,
    #[command(subcommand)]
    what: OperationKind,
}

/// The operations.
#[derive(Debug, clap::Subcommand)]
enum OperationKind {
    /// Move one replica of a shard to another node
    MoveReplica {
        #[arg(long)]
        shard: u32,
        /// Source node
        #[arg(long, value_name = "NODE")]
        from: u64,
        /// Target node
        #[arg(long, value_name = "NODE")]
        to: u64,
    },
    /// Move all replicas of some shards
    MoveShards {
        /// Shards to move; defaults to all
        #[arg(value_name = "SHARD")]
        shards: Vec<u32>,
        /// Source nodes; defaults to all nodes other than the targets
        #[arg(long, value_name = "NODE", conflicts_with = "from_zone")]
        from: Vec<u64>,
        /// Source zone
        #[arg(long, value_name = "ZONE")]
        from_zone: Option<String>,
        /// Target nodes
        #[arg(
            long,
            value_name = "NODE",
            conflicts_with = "to_zone",
            required_unless_present = "to_zone"
        )]
        to: Vec<u64>,
        /// Target zone
        #[arg(long, value_name = "ZONE")]
        to_zone: Option<String>,
    },
    /// Move all leaders and replicas off some nodes
    DrainNodes {
        #[arg(value_name = "NODE", required = true)]
        nodes: Vec<u64>,
        /// Proceed even if all replicas of a shard end up in one zone
        #[arg(long)]
        any_zone: bool,
    },
    /// Move all leaders and replicas off the nodes of a zone
    DrainZone {
        #[arg(value_name = "ZONE")]
        zone: String,
        /// Proceed even if all replicas of a shard end up in one zone
        #[arg(long)]
        any_zone: bool,
    },
    /// Move replicas back to a drained zone, in stages
    ReturnZone {
        #[arg(value_name = "ZONE")]
        zone: String,
        #[arg(long, default_value_t = 1)]
        stages: u32,
        /// Pause between stages, in milliseconds
        #[arg(long, value_name = "MS", default_value_t = 0)]
        pause_ms: u64,
    },
    /// Move a share of the replicas to spare or drained nodes
    AddNodes {
        #[arg(value_name = "NODE", required = true)]
        nodes: Vec<u64>,
    },
    /// Drain nodes and remove them permanently
    RemoveNodes {
        #[arg(value_name = "NODE", required = true)]
        nodes: Vec<u64>,
        /// Proceed even if all replicas of a shard end up in one zone
        #[arg(long)]
        any_zone: bool,
    },
    /// Balance replicas across all nodes
    Rebalance,
    /// Balance leaders across zones, and across the nodes of each zone
    SpreadLeaders,
    /// Transfer a shard's leadership to a node that has a replica
    MoveLeader {
        #[arg(long)]
        shard: u32,
        #[arg(long, value_name = "NODE")]
        to: u64,
    },
    /// Coordinate a rolling restart: the cluster tracks which node is next, and an external supervisor restarts it
    RollOut {
        /// Nodes in restart order
        #[arg(value_name = "NODE", required = true)]
        nodes: Vec<u64>,
        /// Release to roll out, such as 2; defaults to each node's current release
        #[arg(long, value_name = "RELEASE", default_value = "")]
        to: String,
        /// Percentage of the nodes per stage
        #[arg(long, value_name = "PERCENT", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=100))]
        by: u32,
        /// How long the cluster must be healthy after each stage, in milliseconds
        #[arg(long, value_name = "MS", default_value_t = 0)]
        settle_ms: u64,
    },
    /// Move conversations from one shard to another
    SplitShard {
        #[arg(long)]
        shard: u32,
        /// Target shard
        #[arg(long, value_name = "SHARD")]
        to: u32,
        /// Slots to move; defaults to the upper half of the shard's slots
        #[arg(long, value_name = "SLOT")]
        slot: Vec<u32>,
        /// Maximum write freeze in milliseconds, after which the split aborts; 0 means 5000
        #[arg(long, value_name = "MS", default_value_t = 0)]
        freeze_ms_max: u64,
    },
}

fn place(nodes: &[u64], zone: Option<&String>) -> Option<NodeSelector> {
    let named = !nodes.is_empty() || zone.is_some();
    named.then(|| NodeSelector {
        nodes: nodes.to_vec(),
        zone: zone.cloned().unwrap_or_default(),
    })
}

impl OperationKind {
    fn operation(&self) -> Operation {
        let goal = match self {
            &Self::MoveReplica { shard, from, to } => {
                return Operation::MoveReplica(MoveReplicaRequest {
                    shard,
                    from,
                    to,
                    dry_run: false,
                });
            }
            Self::SplitShard {
                shard,
                to,
                slot,
                freeze_ms_max,
            } => {
                return Operation::SplitShard(SplitShard {
                    shard: *shard,
                    to: *to,
                    slots: slot.clone(),
                    freeze_ms_max: *freeze_ms_max,
                });
            }
            Self::MoveShards {
                shards,
                from,
                from_zone,
                to,
                to_zone,
            } => Goal::MoveShards(MoveShards {
                shards: shards.clone(),
                from: place(from, from_zone.as_ref()),
                to: place(to, to_zone.as_ref()),
            }),
            Self::DrainNodes { nodes, any_zone } => Goal::DrainNodes(DrainNodes {
                nodes: nodes.clone(),
                any_zone: *any_zone,
            }),
            Self::DrainZone { zone, any_zone } => Goal::DrainZone(DrainZone {
                zone: zone.clone(),
                any_zone: *any_zone,
            }),
            Self::ReturnZone { zone, stages, pause_ms } => Goal::ReturnZone(ReturnZone {
                zone: zone.clone(),
                stages: *stages,
                pause_ms: *pause_ms,
            }),
            Self::AddNodes { nodes } => Goal::AddNodes(AddNodes { nodes: nodes.clone() }),
            Self::RemoveNodes { nodes, any_zone } => Goal::RemoveNodes(RemoveNodes {
                nodes: nodes.clone(),
                any_zone: *any_zone,
            }),
            Self::Rebalance => Goal::Rebalance(Rebalance {}),
            Self::SpreadLeaders => Goal::SpreadLeaders(SpreadLeaders {}),
            &Self::MoveLeader { shard, to } => Goal::MoveLeader(MoveLeader { shard, to }),
            Self::RollOut {
                nodes,
                to,
                by,
                settle_ms,
            } => {
                let stages = nodes.chunks((nodes.len() * *by as usize).div_ceil(100).max(1));
                let stages = stages.map(|nodes| RollOutStage { nodes: nodes.to_vec() });
                Goal::RollOut(RollOut {
                    stages: stages.collect(),
                    to: to.clone(),
                    settle_ms: *settle_ms,
                })
            }
        };
        Operation::Migration(MigrationGoal { goal: Some(goal) })
    }
}

/// Follow an operation until it ends
#[derive(Debug, Parser)]
#[command(name = "target-service watch", version)]
struct Watch {
    /// Operation number, as printed by `start` and `status`
    operation: u64,
    #[command(flatten)]
    ask: ConnectionArgs,
}

/// Abort an operation if that is still possible, and wait until the source is serving
#[derive(Debug, Parser)]
#[command(name = "target-service abort", version)]
struct Abort {
    /// Operation number, as printed by `start` and `status`
    operation: u64,
    #[command(flatten)]
    ask: ConnectionArgs,
}

/// No node reported the placement.
#[derive(Debug, thiserror::Error)]
#[error(
    "no node answered ({}); pass the client addresses (`client_listen`) of running nodes with --at",
    .errors.join("; ")
)]
struct NoAnswer {
    errors: Vec<String>,
}

/// The nodes given with `--at`.
struct Nodes {
    client: Client,
    clock: Clock,
    addresses: BTreeMap<u64, String>,
    timeout: Duration,
}

impl Nodes {
    fn new(ask: &ConnectionArgs) -> Result<Self, Failure> {
        if ask.at.is_empty() {
            let why = "no nodes given; pass their client addresses with --at HOST:PORT";
            return Err((USAGE, why.to_owned()));
        }
        let addresses: BTreeMap<u64, String> = (0..).zip(ask.at.iter().cloned()).collect();
        Ok(Self {
            client: Client::new(Channels::new(addresses.clone(), ChannelOptions::default())),
            clock: Clock::system(),
            addresses,
            timeout: Duration::from_secs(ask.within_s),
        })
    }

    /// Returns the most authoritative placement status: the leader's, or else the newest. Also returns that node's
    /// index and whether it leads.
    async fn best(&self) -> Result<(u64, bool, PlacementStatus), NoAnswer> {
        let mut best: Option<((bool, u64, u64), u64, PlacementStatus)> = None;
        let mut errors = Vec::new();
        for (&at, address) in &self.addresses {
            match self.client.status(at).await {
                Ok(status) => {
                    let Some(placement) = status.placement else { continue };
                    let leads = placement.role() == Role::Leader;
                    let rank = (leads, if leads { placement.term } else { 0 }, placement.version);
                    if best.as_ref().is_none_or(|(other, ..)| rank > *other) {
                        best = Some((rank, at, placement));
                    }
                }
                Err(error) => errors.push(format!("{address}: {error}")),
            }
        }
        match best {
            Some(((leads, ..), at, placement)) => Ok((at, leads, placement)),
            None => Err(NoAnswer { errors }),
        }
    }

    /// Calls the placement leader, retrying while there is none or it is not ready yet.
    async fn call_leader<T>(&self, ask: impl AsyncFn(u64) -> Result<T, CallError>) -> Result<T, Failure> {
        let deadline = self.clock.now() + LEADER_TIMEOUT;
        loop {
            let failed = match self.best().await {
                Ok((at, true, _)) => match ask(at).await {
                    Ok(answer) => return Ok(answer),
                    Err(error) => {
                        let retryable = match &error {
                            CallError::Refused(it) if it.reason == Reason::Overloaded => {
                                it.retry_after.is_some_and(|after| after < BUSY_RETRY_AFTER)
                            }
                            CallError::Refused(it) => it.reason == Reason::NotLeader,
                            _ => false,
                        };
                        let failed = (REFUSED, with_remedy(&error));
                        if !retryable {
                            return Err(failed);
                        }
                        failed
                    }
                },
                Ok((_, false, placement)) => (UNREACHABLE, explain_missing_leader(&placement, &self.addresses)),
                Err(why) => (UNREACHABLE, why.to_string()),
            };
            if self.clock.now() >= deadline {
                return Err(failed);
            }
            self.clock.sleep(POLL_INTERVAL).await;
        }
    }

    /// Prints an operation's progress until it ends.
    async fn follow(&self, id: u64) -> Result<OperationSummary, Failure> {
        let started = self.clock.now();
        let mut last_printed: Option<(OperationSummary, Duration)> = None;
        loop {
            let now = self.clock.now();
            let polled = self.best().await;
            let found = polled.as_ref().ok().and_then(|(_, _, placement)| {
                let mut all = OperationSummary::all(placement).into_iter();
                all.find(|summary| summary.id == id)
            });
            let missing = match (&found, polled) {
                (Some(_), _) => None,
                (None, Ok(_)) => Some((
                    REFUSED,
                    "the operation is unknown or ended long ago; `target-service status` lists the known \
                     operations"
                        .to_owned(),
                )),
                (None, Err(why)) => Some((UNREACHABLE, why.to_string())),
            };
            if let Some(summary) = found {
                let changed = last_printed.as_ref().is_none_or(|(before, at)| {
                    before.phase != summary.phase
                        || (*before != summary && now.saturating_sub(*at) >= PROGRESS_INTERVAL)
                });
                if changed {
                    print_line(&summary.to_string());
                    last_printed = Some((summary.clone(), now));
                }
                if !summary.is_active() {
                    return Ok(summary);
                }
            }
            // Once the operation has been seen, tolerate silence for the whole timeout.
            let limit = if last_printed.is_some() {
                self.timeout
            } else {
                self.timeout.min(LEADER_TIMEOUT)
            };
            if now.saturating_sub(started) >= limit {
                return Err(missing.unwrap_or_else(|| {
                    let why = format!(
                        "the operation did not end within {} s and is still running; follow it with \
                         `target-service watch {id}` or abort it with `abort {id}`",
                        self.timeout.as_secs()
                    );
                    (REFUSED, why)
                }));
            }
            self.clock.sleep(POLL_INTERVAL).await;
        }
    }
}

/// Explains why none of the given nodes is the placement leader.
fn explain_missing_leader(placement: &PlacementStatus, addresses: &BTreeMap<u64, String>) -> String {
    let asked: Vec<&str> = addresses.values().map(String::as_str).collect();
    match placement.leader {
        0 => "the placement group has no leader; a majority of the first five initial members must be up".to_owned(),
        leader => format!(
            "node {leader} leads the placement group but is not among {}; add its address with --at",
            asked.join(", ")
        ),
    }
}

/// Formats a call error and appends a remedy where the service gives none.
fn with_remedy(error: &CallError) -> String {
    let remedy = match error {
        CallError::Refused(it) => match it.reason {
            Reason::Overloaded => {
                "; retry after the running operation has ended (`target-service status` lists it), or abort \
                 that operation"
            }
            _ => "",
        },
        CallError::NotSent(_) => "; the request was not sent, so retry it",
        CallError::Unknown { .. } => {
            "; the request may have been accepted, so check `target-service status` before retrying"
        }
    };
    format!("{error}{remedy}")
}

/// Runs a subcommand, and prefixes its errors with `name`.
fn run<C: Parser>(name: &str, args: Vec<OsString>, work: impl AsyncFnOnce(C) -> Result<(), Failure>) -> ExitCode {
    let named = |(code, why): Failure| (code, format!("{name}: {why}"));
    run_admin(args, async |it: C| work(it).await.map_err(named))
}

/// Runs `start`. `args` starts with its name.
pub(super) fn start(args: Vec<OsString>) -> ExitCode {
    run("start", args, async |it: Start| {
        let nodes = Nodes::new(&it.ask)?;
        let request = StartOperationRequest {
            operation: Some(it.what.operation()),
            throttle: Some(Throttle {
                bytes_per_second: it.bytes_per_second,
                moves_max: it.moves,
            }),
            dry_run: it.dry_run,
        };
        let ask = async |at| nodes.client.start_operation(at, request.clone()).await;
        let answer = nodes.call_leader(ask).await?;
        if it.dry_run {
            print_line(&plan(&answer));
            return Ok(());
        }
        let id = answer.operation;
        print_line(&format!("operation {id} is running"));
        if it.watch {
            require_done(id, &nodes.follow(id).await?)
        } else {
            Ok(())
        }
    })
}

/// Formats the plan of a dry run.
fn plan(answer: &StartOperationResponse) -> String {
    let steps = answer.steps.iter().map(|step| match step.leadership {
        true => format!(
            "leadership of shard {} moves from node {} to node {}",
            step.shard, step.from, step.to
        ),
        false => format!(
            "a replica of shard {} moves from node {} to node {}",
            step.shard, step.from, step.to
        ),
    });
    let slots = answer.slots.iter().map(|slot| format!("slot {slot} moves"));
    let restarts = answer.restarts.iter().map(|it| {
        let (node, release, stage) = (it.node, &it.release, it.stage);
        format!("node {node}, now on release {release}, is restarted in stage {stage}")
    });
    let mut lines: Vec<String> = (1..)
        .zip(steps.chain(slots).chain(restarts))
        .map(|(at, step)| format!("{at}. {step}"))
        .collect();
    let running = answer.operation;
    let first = match (running, lines.len()) {
        (0, 0) => "nothing to do: the cluster is already in the requested state".to_owned(),
        (0, steps) => format!("the operation would take {steps} steps from the current state:"),
        (running, _) => format!("already running as operation {running}"),
    };
    lines.insert(0, first);
    lines.join("\n")
}

fn require_done(id: u64, summary: &OperationSummary) -> Result<(), Failure> {
    match summary.phase {
        OperationPhase::Done => Ok(()),
        _ => Err((
            REFUSED,
            format!("operation {id} was aborted and the source is serving: {}", summary.why),
        )),
    }
}

/// Runs `watch`. `args` starts with its name.
pub(super) fn watch(args: Vec<OsString>) -> ExitCode {
    run("watch", args, async |it: Watch| {
        let nodes = Nodes::new(&it.ask)?;
        require_done(it.operation, &nodes.follow(it.operation).await?)
    })
}

/// Runs `abort`. `args` starts with its name.
pub(super) fn abort(args: Vec<OsString>) -> ExitCode {
    run("abort", args, async |it: Abort| {
        let nodes = Nodes::new(&it.ask)?;
        let id = it.operation;
        nodes
            .call_leader(async |at| nodes.client.abort_operation(at, id).await)
            .await?;
        match nodes.follow(id).await?.phase {
            OperationPhase::Aborted => {
                print_line("the source is serving");
                Ok(())
            }
            _ => Err((
                REFUSED,
                format!("operation {id} completed before it could be aborted; start the reverse operation to undo it"),
            )),
        }
    })
}

#[cfg(test)]
mod tests {
    use firedrill_proto::chat::v1::PlannedStep;

    use super::*;

    #[test]
    fn dry_run_is_a_numbered_list() {
        let step = |leadership| PlannedStep {
            shard: 2,
            from: 1,
            to: 4,
            leadership,
        };
        let answer = StartOperationResponse {
            steps: vec![step(false), step(true)],
            ..StartOperationResponse::default()
        };
        let expected = "the operation would take 2 steps from the current state:\n1. a replica of shard 2 moves from node 1 \
         to node 4\n2. leadership of shard 2 moves from node 1 to node 4";
        assert_eq!(plan(&answer), expected);
        assert!(plan(&StartOperationResponse::default()).contains("nothing"));
    }

    #[test]
    fn error_names_the_missing_leader() {
        let placement = PlacementStatus {
            leader: 3,
            ..PlacementStatus::default()
        };
        let at = BTreeMap::from([(0, "10.0.0.1:7001".to_owned())]);
        let why = explain_missing_leader(&placement, &at);
        assert!(why.contains("node 3 leads") && why.contains("--at"), "{why}");
    }
}
