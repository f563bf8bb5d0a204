//! `target-service move-cluster --to NAME --node ID=ADDR... --ask ADDR...`: replaces a running cluster with a new one.
//!
//! The cluster performs the move itself. This command starts it, reports progress and prints how to open the new
//! cluster. If it is interrupted, running it again resumes the reporting.

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsString,
    io::{self, Write as _},
    process::ExitCode,
    time::Duration,
};

use chat_node::Reason;
use chat_state::env::Clock;
use clap::Parser;
use firedrill_proto::chat::v1::{
    ClusterMove, MoveCluster, NodeAddress, OperationPhase, StartOperationRequest, StartOperationResponse, Throttle,
    start_operation_request::Operation,
};

use super::exit::{print_line, run_admin};
use crate::client::{CallError, ChannelOptions, Channels, Client};

/// Exit code for a move that was not accepted or was aborted.
const FAILED: u8 = 69;
/// Interval between status polls.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long to wait for a placement leader or for a status report.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// Permanently replace this cluster with a new one. The data is copied while the cluster serves; it then stops and
/// redirects all clients to the new cluster
#[derive(Debug, Parser)]
#[command(name = "target-service move-cluster", version)]
struct Move {
    /// Name of the new cluster
    #[arg(long, value_name = "NAME")]
    to: String,
    /// An initial member of the new cluster and its client address, as ID=HOST:PORT; repeat for each member
    #[arg(long, value_name = "ID=ADDR", required = true, value_parser = parse_member)]
    node: Vec<(u64, String)>,
    /// Client addresses of nodes in the current cluster
    #[arg(long, value_name = "ADDR", required = true)]
    ask: Vec<String>,
    /// Write limit per copying node in bytes per second; 0 uses the configured limit
    #[arg(long, value_name = "BYTES", default_value_t = 0)]
    bytes_per_second: u64,
    /// Maximum downtime before the new cluster can be opened, after which the move aborts; 0 means 30000
    #[arg(long, value_name = "MS", default_value_t = 0)]
    freeze_ms: u64,
    /// Only show which node would copy which shards
    #[arg(long)]
    dry_run: bool,
    /// Abort the move and keep this cluster serving; possible until the new cluster can be opened
    #[arg(long, conflicts_with = "dry_run")]
    abort: bool,
}

/// Why a cluster move did not complete.
#[derive(Debug, thiserror::Error)]
enum MoveError {
    #[error("invalid member {0:?}; expected ID=HOST:PORT")]
    InvalidMember(String),
    #[error("{address}: {message}")]
    Invalid { address: String, message: String },
    #[error("{address}: {source}")]
    Call { address: String, source: Box<CallError> },
    #[error("no node knows of a move to {0:?}")]
    Unknown(String),
    #[error("aborted; this cluster keeps serving: {0}")]
    Aborted(String),
    #[error(
        "no status received for {RESPONSE_TIMEOUT:?}; the move continues on its own, so run this command again to \
     follow it"
    )]
    NoStatus,
}

fn parse_member(text: &str) -> Result<(u64, String), MoveError> {
    let parts = text.split_once('=');
    let known = parts.and_then(|(id, address)| Some((id.parse().ok()?, address.to_owned())));
    known.ok_or_else(|| MoveError::InvalidMember(text.to_owned()))
}

/// Runs the subcommand. `args` starts with its name.
pub(super) fn run(args: Vec<OsString>) -> ExitCode {
    run_admin(args, async |it: Move| {
        let failed = |why| (FAILED, format!("move-cluster: {why}"));
        print_line(&execute(&it).await.map_err(failed)?);
        Ok(())
    })
}

/// The nodes given with `--ask`.
struct Cluster {
    client: Client,
    addresses: BTreeMap<u64, String>,
    clock: Clock,
}

impl Cluster {
    /// Tries the nodes in turn until the placement leader accepts or rejects the request.
    async fn call_leader<T>(&self, ask: impl AsyncFn(u64) -> Result<T, CallError>) -> Result<T, MoveError> {
        let deadline = self.clock.now() + RESPONSE_TIMEOUT;
        loop {
            let mut last = MoveError::NoStatus;
            for (node, address) in &self.addresses {
                match ask(*node).await {
                    Ok(answer) => return Ok(answer),
                    Err(CallError::Refused(refusal)) if refusal.reason == Reason::Invalid => {
                        return Err(MoveError::Invalid {
                            address: address.clone(),
                            message: refusal.message,
                        });
                    }
                    Err(error) => {
                        last = MoveError::Call {
                            address: address.clone(),
                            source: Box::new(error),
                        }
                    }
                }
            }
            if self.clock.now() >= deadline {
                return Err(last);
            }
            self.clock.sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the cluster move from the newest placement state among the nodes.
    async fn current_move(&self) -> Option<ClusterMove> {
        let mut newest = (0, None);
        for node in self.addresses.keys() {
            let placement = self.client.status(*node).await.ok().and_then(|status| status.placement);
            if let Some(placement) = placement.filter(|placement| placement.version >= newest.0) {
                newest = (placement.version, placement.cluster_move);
            }
        }
        newest.1
    }
}

async fn execute(it: &Move) -> Result<String, MoveError> {
    let addresses: BTreeMap<u64, String> = (0..).zip(it.ask.iter().cloned()).collect();
    let cluster = Cluster {
        client: Client::new(Channels::new(addresses.clone(), ChannelOptions::default())),
        addresses,
        clock: Clock::system(),
    };
    if it.abort {
        let known = cluster.current_move().await.filter(|known| known.cluster == it.to);
        let known = known.ok_or_else(|| MoveError::Unknown(it.to.clone()))?;
        cluster
            .call_leader(async |node| cluster.client.abort_operation(node, known.id).await)
            .await?;
    } else {
        let nodes = it.node.iter().map(|(node, address)| NodeAddress {
            node: *node,
            address: address.clone(),
        });
        let request = StartOperationRequest {
            operation: Some(Operation::MoveCluster(MoveCluster {
                cluster: it.to.clone(),
                nodes: nodes.collect(),
                freeze_ms_max: it.freeze_ms,
            })),
            throttle: Some(Throttle {
                bytes_per_second: it.bytes_per_second,
                moves_max: 0,
            }),
            dry_run: it.dry_run,
        };
        let answer = cluster
            .call_leader(async |node| cluster.client.start_operation(node, request.clone()).await)
            .await?;
        if it.dry_run {
            return Ok(plan(&answer));
        }
    }
    let (mut last_phase, mut last_seen) = (OperationPhase::Unspecified, cluster.clock.now());
    loop {
        let now = cluster.clock.now();
        if let Some(known) = cluster.current_move().await.filter(|known| known.cluster == it.to) {
            last_seen = now;
            if known.phase() != last_phase {
                last_phase = known.phase();
                // Ignore a closed standard error.
                let _ = writeln!(io::stderr(), "{}", last_phase.as_str_name().to_lowercase());
            }
            match last_phase {
                OperationPhase::Done => return Ok(how_to_open(&known)),
                OperationPhase::Aborted if it.abort => return Ok("aborted; this cluster keeps serving".to_owned()),
                OperationPhase::Aborted => {
                    return Err(MoveError::Aborted(known.reason));
                }
                _ => {}
            }
        }
        if now.saturating_sub(last_seen) >= RESPONSE_TIMEOUT {
            return Err(MoveError::NoStatus);
        }
        cluster.clock.sleep(POLL_INTERVAL).await;
    }
}

/// Formats a dry run, with one line per node that would copy.
fn plan(answer: &StartOperationResponse) -> String {
    if answer.operation != 0 {
        return format!("already running as operation {}", answer.operation);
    }
    let mut copies: BTreeMap<u64, BTreeSet<u32>> = BTreeMap::new();
    for step in &answer.steps {
        copies.entry(step.from).or_default().insert(step.shard);
    }
    let lines = copies.iter().map(|(node, shards)| {
        let shards: Vec<String> = shards.iter().map(u32::to_string).collect();
        format!("node {node} would copy shards {}", shards.join(", "))
    });
    lines.collect::<Vec<_>>().join("\n")
}

/// Returns instructions for opening the new cluster.
fn how_to_open(it: &ClusterMove) -> String {
    let from = it
        .writers
        .iter()
        .map(|writer| format!("--from BACKUP_DIR/node-{writer}/move-{}", it.id));
    let nodes = it.nodes.iter().map(|it| it.node.to_string()).collect::<Vec<_>>();
    format!(
        "this cluster has stopped permanently and redirects all clients to {:?}. To open the new cluster, run \
         this on each of its nodes ({}) while the node is down and its data directory is empty:\n  \
         target-service restore --config node.toml {}\nThen start all of them without --bootstrap",
        it.cluster,
        nodes.join(", "),
        from.collect::<Vec<_>>().join(" ")
    )
}

#[cfg(test)]
mod tests {
    use firedrill_proto::chat::v1::PlannedStep;

    use super::*;

    #[test]
    fn parses_member_id_and_address() {
        assert_eq!(
            parse_member("4=10.0.1.1:7001").unwrap(),
            (4, "10.0.1.1:7001".to_owned())
        );
        for bad in ["4", "=a:1", "x=a:1"] {
            assert!(
                parse_member(bad).unwrap_err().to_string().contains("ID=HOST:PORT"),
                "{bad}"
            );
        }
    }

    #[test]
    fn dry_run_lists_shards_per_node() {
        let step = |shard, from, to| PlannedStep {
            shard,
            from,
            to,
            leadership: false,
        };
        let answer = StartOperationResponse {
            steps: vec![step(0, 1, 4), step(0, 1, 5), step(1, 3, 4), step(2, 1, 4)],
            ..StartOperationResponse::default()
        };
        let expected = "node 1 would copy shards 0, 2\nnode 3 would copy shards 1";
        assert_eq!(plan(&answer), expected);
        let running = StartOperationResponse {
            operation: 9,
            ..StartOperationResponse::default()
        };
        assert!(plan(&running).contains("operation 9"));
    }

    #[test]
    fn instructions_list_every_backup_directory() {
        let output = how_to_open(&ClusterMove {
            id: 9,
            cluster: "new".to_owned(),
            writers: vec![1, 3],
            nodes: vec![NodeAddress {
                node: 4,
                ..NodeAddress::default()
            }],
            ..ClusterMove::default()
        });
        assert!(
            output.contains("--from BACKUP_DIR/node-1/move-9 --from BACKUP_DIR/node-3/move-9"),
            "{output}"
        );
    }
}
