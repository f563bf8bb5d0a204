//! Fault injection for an existing container, without a cluster, workload or run.
//!
//! ```no_run
//! # async fn test(id: &str) -> firedrill::drill::Result {
//! use firedrill::drill::Container;
//!
//! // `id` is a container name, or `container.id()` from testcontainers.
//! let server = Container::existing(id).await?;
//! let proxy = server.proxy(6379).await?; // connect your client to `proxy.address()`
//! let cut = proxy.cut().await?; // returns once traffic is blocked
//! // ... test how your client behaves
//! cut.heal().await?;
//! let frozen = server.freeze().await?; // returns once the kernel confirms it
//! frozen.heal().await?;
//! # Ok(())
//! # }
//! ```

use std::{
    collections::BTreeSet,
    net::{Ipv4Addr, SocketAddr},
    sync::Mutex,
    time::Duration,
};

use firedrill_backend::{
    BackendError, Direction, LinkId, LinkRule, NodeLimits, NodeSignal, StopPolicy,
    docker::{AppliedLimits, AppliedSignal, ExternalContainer},
    link_net::LinkNet,
};
use firedrill_core::base::{RngStreams, RunClock, StopSignal, lock};
use tokio::sync::OnceCell;

use super::{Error, Result};

/// Name of the client group on a container's proxy links.
const CLIENT_GROUP: &str = "test";
/// How long a probe must stay blocked for a link to count as cut.
const CUT_PROBE_TIMEOUT: Duration = Duration::from_millis(50);
/// Timeout for a probe through a healthy link.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// A container that firedrill neither creates nor removes. Every fault is undone: by `heal`, shortly after the fault is
/// dropped, or by a watchdog shell if the test is killed. The watchdog needs the `docker` command.
#[derive(Debug)]
pub struct Container {
    external: ExternalContainer,
    net: LinkNet,
    /// Links with an active fault.
    faulted_links: Mutex<BTreeSet<LinkId>>,
}

impl Container {
    /// Attaches to the running container with this ID or name, on the engine at `DOCKER_HOST` or the local one.
    ///
    /// # Errors
    /// Returns [`Error::Missing`] if no such container is running.
    pub async fn existing(id: &str) -> Result<Self> {
        let clock = RunClock::start();
        let external = ExternalContainer::find(id, clock).await;
        let external = external.map_err(|error| Error::Missing(error.to_string()))?;
        // The seed only affects jitter, which is not used here.
        let net = LinkNet::start(clock, RngStreams::new(1)).await?;
        Ok(Self {
            external,
            net,
            faulted_links: Mutex::default(),
        })
    }

    /// Sets the signal that [`Container::stop`] sends. Defaults to the container's own stop signal, or SIGTERM.
    #[must_use]
    pub fn stop_signal(self, signal: StopSignal) -> Self {
        self.external.set_stop_policy(StopPolicy {
            signal: Some(signal),
            ..self.external.stop_policy()
        });
        self
    }

    /// Sets how long [`Container::stop`] waits for the container to exit. Defaults to 30 s.
    #[must_use]
    pub fn stop_timeout(self, timeout: Duration) -> Self {
        self.external.set_stop_policy(StopPolicy {
            timeout,
            ..self.external.stop_policy()
        });
        self
    }

    /// Kills the container with SIGKILL. Healing restarts it. Engine-assigned ports change on restart, so connect
    /// through [`Container::proxy`].
    ///
    /// # Errors
    /// Returns [`Error::Inconclusive`] if the exit was not confirmed.
    pub async fn kill(&self) -> Result<ContainerFault<'_>> {
        self.inject_signal(NodeSignal::Kill).await
    }

    /// Sends the stop signal and waits for the exit. Healing restarts the container, as for [`Container::kill`].
    ///
    /// # Errors
    /// Returns [`Error::Inconclusive`] if the exit was not confirmed.
    pub async fn stop(&self) -> Result<ContainerFault<'_>> {
        self.inject_signal(NodeSignal::Term).await
    }

    /// Pauses all of the container's processes until healed.
    ///
    /// # Errors
    /// Returns [`Error::Inconclusive`] if the kernel does not confirm the freeze.
    pub async fn freeze(&self) -> Result<ContainerFault<'_>> {
        self.inject_signal(NodeSignal::Stop).await
    }

    /// Limits the container's CPU time or memory until healed. Stricter existing limits still apply. If the container
    /// exceeds the memory limit, the kernel kills it and firedrill does not restart it.
    ///
    /// # Errors
    /// - [`Error::Inconclusive`] if the kernel does not enforce the limit.
    /// - [`Error::Missing`] if the container does not run on this machine's kernel, as with Docker Desktop.
    /// - [`Error::Invalid`] if `limits` is empty or another limit fault is active, including one that was just dropped.
    pub async fn limit(&self, limits: NodeLimits) -> Result<ContainerFault<'_>> {
        if limits == NodeLimits::default() {
            let message = "no limit is set; add one, such as `cpu_percent: Some(20)`";
            return Err(Error::Invalid(message.to_owned()));
        }
        let applied = match self.external.limit(limits).await {
            Ok(applied) => applied,
            Err(error @ BackendError::NoEvidence { .. }) => {
                let unreachable_reason = self.external.unreachable_reason().await;
                return Err(unreachable_reason.map_or_else(
                    || error.into(),
                    |requirement| Error::Missing(format!("a limit needs {requirement}")),
                ));
            }
            Err(error) => return Err(error.into()),
        };
        Ok(ContainerFault {
            container: self,
            evidence: applied.evidence.text.clone(),
            undo: Some(Undo::Limits(applied)),
        })
    }

    /// Opens a proxy to the container's `port`, on which network faults can be injected. Each port can have one proxy.
    ///
    /// # Errors
    /// - [`Error::Missing`] if this machine cannot reach the container, as with rootless Docker and Docker Desktop.
    /// - [`Error::Invalid`] if the port already has a proxy.
    pub async fn proxy(&self, port: u16) -> Result<Proxy<'_>> {
        if let Some(requirement) = self.external.unreachable_reason().await {
            return Err(Error::Missing(format!("a proxy needs {requirement}")));
        }
        let link = LinkId::clients(CLIENT_GROUP, &port.to_string());
        let listen_ip = Ipv4Addr::LOCALHOST.into();
        self.external.route(&self.net, &link.to, true);
        let address = self.net.open(link.clone(), listen_ip, self.external.at(port)).await;
        let proxy = Proxy {
            container: self,
            address: address?,
            for_containers: OnceCell::new(),
            link,
        };
        // Open the probe connection now, because it cannot be opened while the link is cut.
        proxy.is_cut(CUT_PROBE_TIMEOUT).await?;
        Ok(proxy)
    }

    /// Returns a probe byte's latency in each direction, or `None` where it does not arrive within `timeout`.
    async fn probe(&self, link: &LinkId, timeout: Duration) -> Result<[Option<Duration>; 2]> {
        let probed = self.net.probe(std::slice::from_ref(link), 1, timeout).await;
        let probed = probed?;
        Ok(Direction::BOTH.map(|direction| {
            let half = probed.first()?.half(direction);
            Some(half.arrived?.since(half.sent))
        }))
    }

    async fn inject_signal(&self, signal: NodeSignal) -> Result<ContainerFault<'_>> {
        let applied = self.external.inject(signal).await?;
        Ok(ContainerFault {
            container: self,
            evidence: applied.evidence.text.clone(),
            undo: Some(Undo::Process(applied)),
        })
    }
}

/// A fault-injecting TCP proxy to a container port, for the test's own clients.
#[derive(Debug)]
pub struct Proxy<'a> {
    container: &'a Container,
    address: SocketAddr,
    /// Opened on first use.
    for_containers: OnceCell<SocketAddr>,
    link: LinkId,
}

impl<'a> Proxy<'a> {
    /// Returns the address for clients on this machine. It stays the same when the container restarts.
    #[must_use]
    pub const fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the address for clients in other containers, on the gateway address of the container's network. The
    /// first call opens the listener.
    ///
    /// # Errors
    /// Returns [`Error::Missing`] if this machine has no address on that network.
    pub async fn address_for_containers(&self) -> Result<SocketAddr> {
        let listen = async {
            let host = self.container.external.host().await;
            let host = host.map_err(|error| Error::Missing(error.to_string()))?;
            self.container
                .net
                .listen_on(&self.link, host)
                .await
                .map_err(Error::from)
        };
        self.for_containers.get_or_try_init(|| listen).await.copied()
    }

    /// Blocks traffic in both directions until healed. No data is lost: connections stay open and new ones wait.
    ///
    /// # Errors
    /// - [`Error::Inconclusive`] if a probe still got through.
    /// - [`Error::Invalid`] if the proxy already has an active fault.
    pub async fn cut(&self) -> Result<ContainerFault<'a>> {
        let fault = self.apply_rule(LinkRule::CUT, format!("{} is cut", self.link)).await?;
        if self.is_cut(CUT_PROBE_TIMEOUT).await? {
            return Ok(fault);
        }
        Err(Error::Inconclusive(format!(
            "a probe still passed through {} after it was cut",
            self.link
        )))
    }

    /// Adds `delay` in both directions until healed.
    ///
    /// # Errors
    /// - [`Error::Inconclusive`] if a probe does not confirm the delay.
    /// - [`Error::Invalid`] if the proxy already has an active fault.
    pub async fn delay(&self, delay: Duration) -> Result<ContainerFault<'a>> {
        let slow = LinkRule {
            delay,
            ..LinkRule::default()
        };
        let fault = self.apply_rule(slow, format!("added a delay of {delay:?} to {}", self.link));
        let fault = fault.await?;
        match self.min_latency(2 * delay + PROBE_TIMEOUT).await? {
            Some(took) if took >= delay => Ok(fault),
            took => Err(Error::Inconclusive(format!(
                "a probe took {took:?} through {}, but the injected delay is {delay:?}",
                self.link
            ))),
        }
    }

    /// Resets both ends of every connection and returns the number of connections.
    ///
    /// # Errors
    /// Fails if the container's proxies have shut down.
    pub async fn reset(&self) -> Result<usize> {
        Ok(self.container.net.reset(&self.link).await?)
    }

    async fn apply_rule(&self, rule: LinkRule, evidence: String) -> Result<ContainerFault<'a>> {
        if !lock(&self.container.faulted_links).insert(self.link.clone()) {
            let message = format!(
                "{} already has an active fault, which a new one would replace; heal it first",
                self.link
            );
            return Err(Error::Invalid(message));
        }
        // Created first, so that dropping it heals the link if a later step fails.
        let fault = ContainerFault {
            container: self.container,
            evidence,
            undo: Some(Undo::Rules(self.link.clone())),
        };
        let rules = Direction::BOTH.map(|direction| (self.link.clone(), direction, rule));
        self.container.net.set_rules(&rules).await?;
        Ok(fault)
    }

    async fn is_cut(&self, timeout: Duration) -> Result<bool> {
        let halves = self.container.probe(&self.link, timeout).await?;
        Ok(halves.iter().all(Option::is_none))
    }

    /// Returns the probe latency in the faster direction, or `None` if neither probe arrives.
    async fn min_latency(&self, timeout: Duration) -> Result<Option<Duration>> {
        let halves = self.container.probe(&self.link, timeout).await?;
        Ok(halves.into_iter().flatten().min())
    }
}

/// An active container fault. Dropping it heals it in the background; [`ContainerFault::heal`] waits for confirmation.
#[derive(Debug)]
#[must_use = "a fault is healed when it is dropped"]
pub struct ContainerFault<'a> {
    container: &'a Container,
    evidence: String,
    undo: Option<Undo>,
}

#[derive(Debug)]
enum Undo {
    /// Undone by the watchdog shell when dropped.
    Process(AppliedSignal),
    /// Undone by the watchdog shell when dropped.
    Limits(AppliedLimits),
    Rules(LinkId),
}

impl ContainerFault<'_> {
    /// Returns the evidence that the fault took effect.
    #[must_use]
    pub fn evidence(&self) -> &str {
        &self.evidence
    }

    /// Heals the fault and waits for confirmation.
    ///
    /// # Errors
    /// Fails if the fault could not be healed.
    pub async fn heal(mut self) -> Result {
        // A link's undo stays in `self`, so that `Drop` still heals it if this future is cancelled.
        let external = &self.container.external;
        match self.undo.take_if(|undo| !matches!(undo, Undo::Rules(_))) {
            Some(Undo::Process(applied)) => drop(external.restore(applied).await?),
            Some(Undo::Limits(applied)) => drop(external.restore_limits(applied).await?),
            _ => {}
        }
        let Some(Undo::Rules(link)) = &self.undo else {
            return Ok(());
        };
        let clear = Direction::BOTH.map(|direction| (link.clone(), direction, LinkRule::default()));
        self.container.net.set_rules(&clear).await?;
        let latencies = self.container.probe(link, PROBE_TIMEOUT).await?;
        if latencies.iter().any(Option::is_none) {
            return Err(Error::Inconclusive(format!("{link} is still blocked after the heal")));
        }
        Ok(())
    }
}

impl Drop for ContainerFault<'_> {
    fn drop(&mut self) {
        if let Some(Undo::Rules(link)) = self.undo.take() {
            self.container.net.clear_soon(&link);
            lock(&self.container.faulted_links).remove(&link);
        }
    }
}

impl From<BackendError> for Error {
    fn from(error: BackendError) -> Self {
        let text = error.to_string();
        match error {
            BackendError::NoEvidence { .. } | BackendError::TimedOut(_) => Self::Inconclusive(text),
            BackendError::NotRunning { .. } | BackendError::Limit(_) => Self::Invalid(text),
            _ => Self::Harness(text),
        }
    }
}
