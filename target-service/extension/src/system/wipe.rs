//! Wipes a node's data directory as an operator would, after checking with the other nodes.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use firedrill_core::base::virtual_time;
use firedrill_proto::chat::v1::StatusResponse;
use target_service::{
    client::Client,
    env::{Disk, RealDisk},
    node::{WipeError, wipe as empty},
};

use super::nodes::{read_config, statuses};
use firedrill_system::{SystemError, WipeOutcome};

/// Queries all nodes and wipes the stopped node's data directory if the cluster can do without it. Nodes that do not
/// respond count as lost.
pub(super) async fn wipe(direct: &Client, config: PathBuf) -> Result<WipeOutcome, SystemError> {
    let others = statuses(direct).await;
    let done = virtual_time::blocking(move || wipe_data_dir(&config, &others));
    done.await.map_err(SystemError::other)?
}

fn wipe_data_dir(file: &Path, others: &[StatusResponse]) -> Result<WipeOutcome, SystemError> {
    let config = read_config(file)?;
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
