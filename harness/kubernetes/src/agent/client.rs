//! The controller's leases on the agents of the hosts that run a system's pods.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use firedrill_core::base::{RunClock, lock};
use serde::de::DeserializeOwned;
use tonic::{Code, Status};

use super::protocol::{Command, Features, LEASE_TTL, Request};
use crate::{
    api::{Api, Error},
    events::Events,
    pod::Pod,
    rpc::Peer,
};

const RENEW_INTERVAL: Duration = Duration::from_millis(200);
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum wait for an agent that is restarting.
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(30);

/// Asks the agent in `pod` what it can do.
pub(crate) async fn describe(pod: &Pod) -> Result<Features, Error> {
    let features = peer(pod)?.call(&Request::Describe, CALL_TIMEOUT).await;
    features.map_err(|status| failed(pod.host(), &status))
}

fn peer(pod: &Pod) -> Result<Peer, Error> {
    let not_ready = || Error::new(format!("the agent on {} is not ready: {}", pod.host(), pod.trouble()));
    Peer::new(pod.ip().filter(|_| pod.is_ready()).ok_or_else(not_ready)?)
}

fn failed(host: &str, status: &Status) -> Error {
    Error::new(format!("the agent on {host} failed: {}", status.message()))
}

struct Lease {
    host: String,
    id: String,
    peer: Peer,
    /// Whether the agent may have had faults to undo.
    has_faults: AtomicBool,
}

#[derive(Default)]
struct HostLeases {
    lost: u64,
    current: Option<Arc<Lease>>,
}

/// The leases of one system. They expire once this is dropped.
pub(crate) struct Agents {
    api: Api,
    namespace: String,
    events: Arc<Events>,
    clock: RunClock,
    leases: Mutex<BTreeMap<String, HostLeases>>,
    acquiring: tokio::sync::Mutex<()>,
}

impl Agents {
    pub(crate) fn new(api: Api, namespace: String, events: Arc<Events>, clock: RunClock) -> Arc<Self> {
        Arc::new(Self {
            api,
            namespace,
            events,
            clock,
            leases: Mutex::default(),
            acquiring: tokio::sync::Mutex::default(),
        })
    }

    /// Returns a number that changes when the agent on `host` has forgotten this system's filters.
    pub(crate) fn generation(&self, host: &str) -> u64 {
        lock(&self.leases).get(host).map_or(0, |it| it.lost)
    }

    /// Runs `command` on the pod with this UID, which is on `host`.
    pub(crate) async fn run<T: DeserializeOwned>(
        self: &Arc<Self>,
        (host, pod): (&str, &str),
        command: Command,
    ) -> Result<T, Error> {
        // These are harmless to repeat on the agent's successor.
        let mut retries = u8::from(matches!(
            command,
            Command::Inspect(_) | Command::Thaw(_) | Command::OpenFilter
        ));
        loop {
            let lease = self.lease(host).await?;
            if matches!(command, Command::Freeze(_) | Command::SetRules(_)) {
                lease.has_faults.store(true, Ordering::Relaxed);
            }
            let request = Request::Command(lease.id.clone(), pod.to_owned(), command.clone());
            match lease.peer.call(&request, CALL_TIMEOUT).await {
                Ok(response) => return Ok(response),
                Err(status) if status.code() == Code::FailedPrecondition => return Err(failed(host, &status)),
                Err(status) => {
                    self.lose(&lease, &status);
                    retries = retries.checked_sub(1).ok_or_else(|| failed(host, &status))?;
                }
            }
        }
    }

    /// Has the agents undo what is left. Returns what they could not undo.
    pub(crate) async fn release(&self) -> Vec<String> {
        let leases = std::mem::take(&mut *lock(&self.leases));
        let mut left = Vec::new();
        for lease in leases.into_values().filter_map(|it| it.current) {
            match lease.peer.call(&Request::Release(lease.id.clone()), CALL_TIMEOUT).await {
                Ok(()) => {}
                Err(status) if status.code() == Code::FailedPrecondition => {
                    left.push(failed(&lease.host, &status).to_string());
                }
                Err(status) => self.report_loss(&lease, &status),
            }
        }
        left
    }

    fn current(&self, host: &str) -> Option<Arc<Lease>> {
        lock(&self.leases).get(host)?.current.clone()
    }

    async fn lease(self: &Arc<Self>, host: &str) -> Result<Arc<Lease>, Error> {
        let deadline = self.clock.now().plus(ACQUIRE_TIMEOUT);
        loop {
            if let Some(lease) = self.current(host) {
                return Ok(lease);
            }
            match self.acquire(host).await {
                Ok(()) => {}
                Err(error) if self.clock.now() >= deadline => return Err(error),
                Err(_) => self.clock.sleep(RENEW_INTERVAL).await,
            }
        }
    }

    async fn acquire(self: &Arc<Self>, host: &str) -> Result<(), Error> {
        let _one_at_a_time = self.acquiring.lock().await;
        if self.current(host).is_some() {
            return Ok(());
        }
        let agents = self.api.component(&self.namespace, "agent").await?;
        let missing = || Error::new(format!("no agent runs on {host}"));
        let peer = peer(agents.iter().find(|it| it.host() == host).ok_or_else(missing)?)?;
        let id = peer.call(&Request::Acquire, CALL_TIMEOUT).await;
        let lease = Arc::new(Lease {
            host: host.to_owned(),
            id: id.map_err(|status| failed(host, &status))?,
            peer,
            has_faults: AtomicBool::new(false),
        });
        lock(&self.leases).entry(host.to_owned()).or_default().current = Some(Arc::clone(&lease));
        let (agents, lease, clock) = (Arc::downgrade(self), Arc::downgrade(&lease), self.clock);
        tokio::spawn(async move {
            while let Some((agents, lease)) = agents.upgrade().zip(lease.upgrade()) {
                // Only the agent knows whether a slow renewal came too late.
                if let Err(status) = lease
                    .peer
                    .call::<()>(&Request::Renew(lease.id.clone()), LEASE_TTL * 2)
                    .await
                {
                    return agents.lose(&lease, &status);
                }
                drop((agents, lease));
                clock.sleep(RENEW_INTERVAL).await;
            }
        });
        Ok(())
    }

    fn lose(&self, lease: &Arc<Lease>, status: &Status) {
        let mut leases = lock(&self.leases);
        let Some(HostLeases { lost, current }) = leases.get_mut(&lease.host) else {
            return;
        };
        if current.take_if(|it| Arc::ptr_eq(it, lease)).is_some() {
            *lost += 1;
            self.report_loss(lease, status);
        }
    }

    fn report_loss(&self, lease: &Lease, status: &Status) {
        if lease.has_faults.load(Ordering::Relaxed) {
            self.events.inconclusive(format!(
                "the lease on the agent of {} was lost ({}), so its faults may have ended early",
                lease.host,
                status.message()
            ));
        }
    }
}
