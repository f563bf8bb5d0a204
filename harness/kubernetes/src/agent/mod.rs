//! The node agent, which applies faults to the pods of one Kubernetes node from outside them.
//!
//! Every fault belongs to a lease. When the controller stops renewing it, the agent undoes the faults. Packet filters
//! end with the agent's process; freezes and queues are in the undo journal, which its successor replays.
//!
//! - `protocol`: the requests. `client`: the controller's side.
//! - `lease`: the faults of one lease.
//! - `cgroup`: finds, kills and freezes containers. `shaper`: delays and throttles.

mod cgroup;
pub(crate) mod client;
mod lease;
pub(crate) mod protocol;
mod shaper;

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    time::Duration,
};

use async_trait::async_trait;
use firedrill_backend::{
    direct_links::why_no_filter,
    journal::{JournalAction, StateDir, unique_run},
    sweep,
};
use firedrill_core::base::{Nanos, RunClock, lock};
use serde_json::{Value, json};
use tonic::Status;

use self::{
    cgroup::Cgroup,
    lease::Lease,
    protocol::{Features, LEASE_TTL, Request},
};
use crate::{api::Error, rpc};

const EXPIRY_INTERVAL: Duration = Duration::from_millis(50);
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
const LEASES_MAX: usize = 64;

/// Runs the agent until SIGTERM, and then undoes all faults. `cgroups` is where the host's `/sys/fs/cgroup` is mounted.
/// `state` is a directory of the host that holds the undo journals.
///
/// # Errors
/// Fails if its certificates or its port cannot be used.
pub async fn serve_agent(cgroups: &Path, state: &Path) -> Result<(), Error> {
    let agent = Arc::new(Agent {
        cgroups: Cgroup::root(cgroups),
        state: state.to_owned(),
        features: Features {
            no_filter: why_no_filter(),
            no_bandwidth: shaper::why_unsupported(false),
            no_delay: shaper::why_unsupported(true),
        },
        leases: Mutex::default(),
        clock: RunClock::start(),
    });
    agent.sweep().await;
    let expire = async {
        loop {
            agent.clock.sleep(EXPIRY_INTERVAL).await;
            agent.end_leases(agent.clock.now()).await;
        }
    };
    // A predecessor may still be running at this start.
    let sweep = async {
        loop {
            agent.clock.sleep(SWEEP_INTERVAL).await;
            agent.sweep().await;
        }
    };
    let served = tokio::select! {
        biased;
        served = rpc::serve(Arc::clone(&agent)) => served,
        never = expire => never,
        never = sweep => never,
    };
    agent.end_leases(Nanos(u64::MAX)).await;
    served
}

/// Undoes one of the agent's journal actions. It is no error if the container or pod is gone.
pub(crate) fn undo(action: &JournalAction) -> io::Result<()> {
    let undone = match action {
        JournalAction::Freeze { cgroup } => Cgroup(cgroup.clone()).set_frozen(false),
        JournalAction::Shape { cgroup } => Cgroup(cgroup.clone()).network_pid().and_then(shaper::clear),
        _ => Ok(()),
    };
    undone.or_else(|error| {
        if error.kind() == io::ErrorKind::NotFound {
            Ok(())
        } else {
            Err(error)
        }
    })
}

/// A lease with its expiry time. It is `None` once it has ended.
type Entry = (Nanos, Arc<tokio::sync::Mutex<Option<Lease>>>);

struct Agent {
    cgroups: Cgroup,
    state: PathBuf,
    features: Features,
    leases: Mutex<BTreeMap<String, Entry>>,
    clock: RunClock,
}

impl Agent {
    async fn sweep(&self) {
        match sweep(&StateDir::at(&self.state), self.clock).await {
            Ok(swept) => {
                for lease in swept.iter().filter(|it| !it.owned) {
                    eprintln!(
                        "lease {} of an earlier agent: {:?}, left {:?}",
                        lease.run, lease.undone, lease.left
                    );
                    if lease.left.is_empty() {
                        let _ = std::fs::remove_dir_all(Lease::dir(&self.state, &lease.run));
                    }
                }
            }
            Err(error) => eprintln!("failed to clean up after earlier agents: {error}"),
        }
    }

    /// Ends the leases that expire by `now`.
    async fn end_leases(&self, now: Nanos) {
        let expired: Vec<_> = lock(&self.leases)
            .extract_if(.., |_, (expires, _)| *expires <= now)
            .collect();
        let end = async |(id, (_, lease)): (String, Entry)| {
            if let Some(lease) = lease.lock().await.take() {
                eprintln!("lease {id} expired: {:?}", lease.end());
            }
        };
        futures_util::future::join_all(expired.into_iter().map(end)).await;
    }

    fn acquire(&self) -> Result<String, Status> {
        if lock(&self.leases).len() >= LEASES_MAX {
            return Err(Status::resource_exhausted(format!(
                "{LEASES_MAX} runs already use this agent"
            )));
        }
        let id = unique_run("lease");
        let lease = Lease::create(&self.state, &id, self.cgroups.clone(), self.clock).map_err(failed)?;
        let entry = (self.clock.now().plus(LEASE_TTL), Arc::new(Some(lease).into()));
        lock(&self.leases).insert(id.clone(), entry);
        Ok(id)
    }

    fn renew(&self, id: &str) -> Result<Entry, Status> {
        let mut leases = lock(&self.leases);
        let entry = leases.get_mut(id).ok_or_else(expired)?;
        entry.0 = self.clock.now().plus(LEASE_TTL);
        Ok(entry.clone())
    }
}

fn expired() -> Status {
    Status::not_found("the lease has expired, or the agent was restarted")
}

fn failed(error: io::Error) -> Status {
    Status::failed_precondition(error.to_string())
}

#[async_trait]
impl rpc::Handler for Arc<Agent> {
    type Request = Request;

    async fn handle(&self, request: Request) -> Result<Value, Status> {
        match request {
            Request::Describe => Ok(json!(self.features)),
            Request::Acquire => Ok(json!(self.acquire()?)),
            Request::Renew(id) => self.renew(&id).map(|_| Value::Null),
            Request::Release(id) => {
                let (_, lease) = lock(&self.leases).remove(&id).ok_or_else(expired)?;
                let lease = lease.lock().await.take().ok_or_else(expired)?;
                lease.end().map(|()| Value::Null).map_err(failed)
            }
            Request::Command(id, pod, command) => {
                let mut lease = self.renew(&id)?.1.lock_owned().await;
                // A command runs to its end even if the controller disconnects.
                let run = async move {
                    lease
                        .as_mut()
                        .ok_or_else(expired)?
                        .run(&pod, command)
                        .await
                        .map_err(failed)
                };
                tokio::spawn(run)
                    .await
                    .map_err(|error| Status::internal(error.to_string()))?
            }
        }
    }
}
