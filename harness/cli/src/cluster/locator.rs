//! The file through which the commands find a live cluster.
//!
//! `up` holds a lock on the file. The kernel releases the lock when `up` dies, so a file that stays behind misleads nobody.

use std::{
    fs::{self, File, TryLockError},
    io::Write as _,
    net::SocketAddr,
    path::PathBuf,
};

use firedrill_backend::journal::StateDir;
use firedrill_core::base::{Exit, Name};
use serde::{Deserialize, Serialize};

use crate::{
    error::{Ended, OrExit as _, fail},
    grpc::{self, Client, Credentials},
};

/// Where a cluster is served.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Locator {
    pub(super) address: SocketAddr,
    /// The id of its run in that controller.
    pub(super) run: String,
    /// The absolute path of the run's directory.
    pub(super) dir: PathBuf,
}

pub(super) fn path_of(name: &Name) -> Ended<PathBuf> {
    Ok(StateDir::of_user().or_exit(Exit::Usage)?.cluster_file(name.as_str()))
}

impl Locator {
    /// Returns the locator of the cluster called `name`, or `None` if no such cluster is ready.
    pub(super) fn read(name: &Name) -> Ended<Option<Self>> {
        let file = File::open(path_of(name)?).ok();
        let held = file.filter(|it| matches!(it.try_lock_shared(), Err(TryLockError::WouldBlock)));
        Ok(held.and_then(|file| serde_json::from_reader(file).ok()))
    }
}

/// The right to a cluster's name, until this is dropped.
pub(super) struct Claim(File);

impl Claim {
    pub(super) fn take(name: &Name) -> Ended<Self> {
        let path = path_of(name)?;
        let open = || {
            path.parent().map_or(Ok(()), fs::create_dir_all)?;
            File::options().append(true).create(true).open(&path)
        };
        let file = open().or_fail_to(format!("open {}", path.display()), Exit::Usage)?;
        // A reader holds the lock for an instant, so one refusal proves nothing.
        if (0..1000).all(|_| file.try_lock().inspect_err(|_| std::thread::yield_now()).is_err()) {
            let remedy = format!("end it with `firedrill cluster down --name {name}`, or choose another --name");
            return fail(
                Exit::Usage,
                format!("the cluster `{name}` is running already; {remedy}"),
            );
        }
        file.set_len(0)
            .or_fail_to(format!("empty {}", path.display()), Exit::Internal)?;
        Ok(Self(file))
    }

    /// Lets the other commands find the cluster.
    pub(super) fn publish(&mut self, locator: &Locator) -> Ended<()> {
        let text = serde_json::json!(locator).to_string();
        self.0
            .write_all(text.as_bytes())
            .or_fail_to("publish the cluster's address", Exit::Internal)
    }
}

/// A client of a live cluster.
#[derive(Clone)]
pub(super) struct Connection {
    pub(super) client: Client,
    pub(super) locator: Locator,
}

impl Connection {
    pub(super) async fn open(name: &Name) -> Ended<Self> {
        match Locator::read(name)? {
            Some(locator) => Self::to(locator).await,
            None => fail(
                Exit::Usage,
                format!("no cluster `{name}` is ready; start one with `firedrill cluster up PRESET`, or wait for it"),
            ),
        }
    }

    pub(super) async fn to(locator: Locator) -> Ended<Self> {
        let client = grpc::connect(&format!("http://{}", locator.address), &Credentials::default()).await;
        Ok(Self {
            client: client.or_exit(Exit::Internal)?,
            locator,
        })
    }

    pub(super) async fn nodes(
        &mut self,
    ) -> Result<tonic::Response<firedrill_proto::firedrill::v1::ListNodesResponse>, tonic::Status> {
        let run = self.locator.run.clone();
        self.client
            .list_nodes(firedrill_proto::firedrill::v1::ListNodesRequest { run })
            .await
    }
}
