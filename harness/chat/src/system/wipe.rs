//! Wipes a node's data directory as an operator would, after checking with the other nodes.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use firedrill_backend::BoxError;
use firedrill_proto::chat::v1::StatusResponse;
use target_service::{
    client::Client,
    env::{Disk, RealDisk},
    node::{NodeConfig, WipeError, wipe as empty},
};
use tokio::task::JoinSet;

use firedrill_system::{SystemError, WipeOutcome};

/// Queries all nodes and wipes the stopped node's data directory if the cluster can do without it. Nodes that do not
/// respond count as lost.
pub(super) async fn wipe(direct: &Client, config: PathBuf) -> Result<WipeOutcome, SystemError> {
    let mut requests = JoinSet::new();
    for node in direct.channels().nodes() {
        let direct = direct.clone();
        requests.spawn(async move { direct.status(node).await });
    }
    let mut others = Vec::new();
    while let Some(response) = requests.join_next().await {
        if let Ok(Ok(status)) = response {
            others.push(status);
        }
    }
    let done = tokio::task::spawn_blocking(move || wipe_data_dir(&config, &others));
    done.await.map_err(SystemError::other)?
}

fn wipe_data_dir(file: &Path, others: &[StatusResponse]) -> Result<WipeOutcome, SystemError> {
    let failed_to = |what: &str, error: BoxError| SystemError::failed(format!("{what} {}", file.display()), error);
    let text = std::fs::read_to_string(file).map_err(|error| failed_to("read", error.into()))?;
    let config = NodeConfig::parse(&text).map_err(|error| failed_to("parse", error.into()))?;
    // The disk stays locked until the wipe is done, so the node cannot start meanwhile.
    let disk = RealDisk::open(&config.data_dir).map_err(SystemError::other)?;
    let disk: Arc<dyn Disk> = Arc::new(disk);
    match empty(&config, &disk, others) {
        Ok(()) => {
            let mut responders: Vec<String> = others.iter().map(|status| format!("n{}", status.node)).collect();
            responders.sort();
            Ok(WipeOutcome::Done(format!(
                "its data directory was wiped; {} reported that the node is not needed",
                responders.join(", ")
            )))
        }
        Err(refusal @ (WipeError::Quorum { .. } | WipeError::Unknown(_))) => {
            Ok(WipeOutcome::Refused(refusal.to_string()))
        }
        Err(error) => Err(SystemError::other(error)),
    }
}
