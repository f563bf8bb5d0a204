//! Injects faults into an external container, one that the harness did not create, and restores it afterwards.
//!
//! The container is identified by id, never by label, so it is never removed by a sweep. Before each fault a guard
//! process is started that undoes the fault if the harness dies.

use std::{
    collections::BTreeMap,
    io::ErrorKind,
    net::{IpAddr, SocketAddr},
    sync::{Arc, Mutex, MutexGuard},
};

use bollard::{
    Docker,
    models::{ContainerInspectResponse, HostConfig, RestartPolicyNameEnum as Restart},
    query_parameters::InspectContainerOptions,
};
use firedrill_core::{
    base::{RunClock, lock},
    history::ProcessEvent,
};
use tokio::{net::TcpStream, sync::broadcast};

use super::{addresses, addresses::is_local, cgroup, container::Container, guard::Guard};
use crate::{
    BackendError, NodeSignal, SignalEvidence, StopPolicy,
    connect::Dialer,
    direct_links::{Filter, NodeNetwork, PacketFilter, find_connection},
    docker_api::engine::{self, REQUEST_TIMEOUT, failed},
    journal::JournalAction,
    link_net::LinkNet,
};

/// The most of a container's output that is read.
const OUTPUT_BYTES_MAX: usize = 256 << 20;
/// System name used for external containers in events and errors.
const SYSTEM: &str = "theirs";

/// The names under which a container's events are reported, and their channel.
#[derive(Clone, Debug)]
pub(super) struct EventSource {
    pub(super) system: String,
    pub(super) node: String,
    pub(super) events: broadcast::Sender<ProcessEvent>,
}

/// A container that the harness did not create.
#[derive(Clone, Debug)]
pub struct ExternalContainer {
    docker: Docker,
    clock: RunClock,
    names: EventSource,
    pub(super) id: String,
    /// Its original configuration.
    pub(super) original: HostConfig,
    /// Held while its limits are lowered.
    pub(super) limited: Arc<tokio::sync::Mutex<()>>,
    now: Arc<Mutex<Incarnation>>,
    /// Held while a new incarnation is looked up, so that each is watched once.
    lookup: Arc<tokio::sync::Mutex<()>>,
}

/// The container's state since its latest start.
#[derive(Clone, Debug)]
struct Incarnation {
    container: Arc<Container>,
    /// Its start time, as reported by Docker.
    started_at: Option<String>,
    /// The first network, by name, on which it has an address, and that address.
    network: String,
    address: IpAddr,
    /// That network's gateway, if the container reports it. Some engines omit it from the network's own settings.
    gateway: Option<IpAddr>,
    state: NetworkState,
}

/// A container's process and addresses, as other containers reach it.
#[derive(Clone, Debug)]
pub(super) struct NetworkState {
    /// Pid of its first process, or `None` while it is down. The addresses are then the last known ones.
    pub(super) pid: Option<u32>,
    /// Its addresses on each of its networks.
    pub(super) networks: BTreeMap<String, Vec<IpAddr>>,
    /// The ports of the host that lead to it.
    pub(super) published: Vec<u16>,
}

#[async_trait::async_trait]
impl NodeNetwork for NetworkState {
    const SHAPES: bool = false;

    fn incarnation(&self) -> Option<u64> {
        self.pid.map(u64::from)
    }

    fn addresses(&self) -> Vec<IpAddr> {
        self.networks.values().flatten().copied().collect()
    }

    fn address_from(&self, other: &Self) -> Option<IpAddr> {
        let shared = self
            .networks
            .iter()
            .filter(|(name, _)| other.networks.contains_key(*name));
        shared
            .flat_map(|(_, addresses)| addresses)
            .copied()
            .find(IpAddr::is_ipv4)
    }

    async fn open_filter(&self) -> std::io::Result<Box<dyn PacketFilter>> {
        let pid = self.pid.ok_or(std::io::ErrorKind::NotFound)?;
        Ok(Box::new(Filter::enter(pid).await?))
    }

    /// Docker rewrites the source of a connection to a published port.
    async fn unfiltered_path(&self, other: &Self) -> Option<String> {
        let is_published =
            |to: SocketAddr| other.published.contains(&to.port()) && !to.ip().is_loopback() && is_local(to.ip());
        let connection = find_connection(self.pid?, is_published)?;
        Some(format!("a published port ({connection}); use the service name instead"))
    }
}

/// An active kill, stop or freeze of a container. Dropping it undoes the fault in the background.
#[derive(Debug)]
pub struct AppliedSignal {
    /// Evidence that the fault took effect.
    pub evidence: SignalEvidence,
    undo: NodeSignal,
    guard: Guard,
}

impl AppliedSignal {
    /// Returns `Cont` for a freeze. Any other value means that the fault is undone by a restart.
    pub(super) const fn undo(&self) -> NodeSignal {
        self.undo
    }
}

impl ExternalContainer {
    /// Finds the running container with this id or name.
    ///
    /// # Errors
    /// Fails if Docker is unreachable, or if the container does not exist, is not running or has no address.
    pub async fn find(id: &str, clock: RunClock) -> Result<Self, BackendError> {
        let names = EventSource {
            system: SYSTEM.to_owned(),
            node: engine::short(id).to_owned(),
            // There are no subscribers.
            events: broadcast::Sender::new(1),
        };
        Self::find_as(id, clock, names).await
    }

    /// Like [`Self::find`], but reports events under `names`.
    pub(super) async fn find_as(id: &str, clock: RunClock, names: EventSource) -> Result<Self, BackendError> {
        let docker = engine::connect(REQUEST_TIMEOUT).await;
        let docker = docker.map_err(failed(format!("reach the Docker engine for container {id}")))?;
        let observed = inspect(&docker, id).await?;
        let now = watch_container(&docker, &observed, clock, &names).await?;
        Ok(Self {
            id: now.container.id.clone(),
            original: observed.host_config.unwrap_or_default(),
            limited: Arc::default(),
            docker,
            clock,
            names,
            now: Arc::new(Mutex::new(now)),
            lookup: Arc::default(),
        })
    }

    /// Returns what the container has written since it was created, up to [`OUTPUT_BYTES_MAX`].
    pub(super) async fn output(&self) -> Vec<u8> {
        let (mut chunks, mut output) = (super::output::so_far(&self.docker, &self.id), Vec::new());
        while output.len() < OUTPUT_BYTES_MAX
            && let Some(Ok(chunk)) = tokio_stream::StreamExt::next(&mut chunks).await
        {
            output.extend(chunk.into_bytes());
        }
        output
    }

    /// Appends the container's output to `log` until it exits. With `whole`, `log` gets all output since the container was created,
    /// except the part that it holds already.
    pub(super) async fn copy_output(&self, log: &crate::node_log::NodeLog, whole: bool) -> std::io::Result<()> {
        let (mut chunks, mut held) = match whole {
            true => (
                super::output::so_far_and_later(&self.docker, &self.id),
                log.len() as usize,
            ),
            false => (super::output::from_now(&self.docker, &self.id), 0),
        };
        let mut file = log.append()?;
        while let Some(Ok(chunk)) = tokio_stream::StreamExt::next(&mut chunks).await {
            let bytes = chunk.into_bytes();
            std::io::Write::write_all(&mut file, bytes.get(held..).unwrap_or_default())?;
            held = held.saturating_sub(bytes.len());
        }
        Ok(())
    }

    /// Returns how the container is shut down gracefully.
    pub fn stop_policy(&self) -> StopPolicy {
        self.now().container.stop_policy()
    }

    /// Sets how the container is shut down gracefully, also after later restarts.
    pub fn set_stop_policy(&self, stop: StopPolicy) {
        self.now().container.set_stop_policy(stop);
    }

    /// Returns the container's own IP address with `port`, bypassing published ports. Both can change on restart.
    #[must_use]
    pub fn at(&self, port: u16) -> SocketAddr {
        (self.now().address, port).into()
    }

    /// Makes the links to `node` that are opened later lead to this container's current address. They refuse
    /// connections while it is down, because Docker may give its address to another container. With `look_for_restart`,
    /// each refusal first asks Docker whether something else has started the container.
    pub fn route(&self, net: &LinkNet, node: &str, look_for_restart: bool) {
        let external = Arc::new(self.clone());
        let connect = move |port| {
            let external = Arc::clone(&external);
            async move {
                if look_for_restart {
                    let _ = external.running().await;
                }
                let (container, address) = {
                    let now = external.now();
                    (Arc::clone(&now.container), now.address)
                };
                tokio::select! {
                    biased;
                    _ = container.until_ended() => Err(ErrorKind::ConnectionRefused.into()),
                    connected = TcpStream::connect((address, port)) => connected,
                }
            }
        };
        net.set_dialer(node, Dialer::new(move |to| Box::pin(connect(to.port()))));
    }

    /// Returns this machine's address on the container's network, at which containers there can reach it.
    ///
    /// # Errors
    /// Fails if this machine has no address on that network.
    pub async fn host(&self) -> Result<IpAddr, BackendError> {
        let (network, gateway) = {
            let now = self.now();
            (now.network.clone(), now.gateway)
        };
        let host = match gateway {
            None => addresses::gateway(&self.docker, &network).await?,
            known => known,
        };
        host.filter(|host| addresses::is_local(*host)).ok_or_else(|| {
            BackendError::Limit(format!(
                "this machine has no address on the network `{network}`, so containers cannot reach it; use a \
                 network with the `bridge` driver"
            ))
        })
    }

    /// Returns the unmet requirement if this machine cannot reach the engine's containers by IP address.
    pub async fn unreachable_reason(&self) -> Option<String> {
        Some(engine::unreachable_reason(&self.docker).await?.to_string())
    }

    /// Kills, stops or freezes the container, and returns once that is confirmed.
    ///
    /// # Errors
    /// Fails if the container is not running or the effect is not confirmed.
    pub async fn inject(&self, signal: NodeSignal) -> Result<AppliedSignal, BackendError> {
        let (undo, call) = match signal {
            NodeSignal::Stop => (NodeSignal::Cont, "unpause"),
            // Use `restart`, because `start` does nothing to a container that is still shutting down.
            _ => (signal, "restart"),
        };
        let now = self.running().await?.container;
        // Docker would remove it on exit.
        if self.original.auto_remove == Some(true) && signal != NodeSignal::Stop {
            return Err(BackendError::Limit(format!(
                "container {} is removed on exit and could not be restarted; create it without `--rm`",
                engine::short(&self.id)
            )));
        }
        let policy = self.original.restart_policy.as_ref().and_then(|policy| policy.name);
        let restarts = !matches!(policy, None | Some(Restart::EMPTY | Restart::NO));
        if signal == NodeSignal::Term && restarts && now.stop_signal() != now.own_stop_signal {
            return Err(BackendError::Limit(format!(
                "container {} has a restart policy, so Docker may restart it after {}; set that stop signal on the \
                 container itself",
                engine::short(&self.id),
                now.stop_signal()
            )));
        }
        // Start the guard before making the change.
        let guard = Guard::call(&[call.to_owned(), self.id.clone()]);
        let guard = guard.map_err(BackendError::os("start the guard that restores the container"))?;
        let sent = self.clock.now();
        let evidence = now.signal(&[], signal, sent).await?;
        Ok(AppliedSignal { evidence, undo, guard })
    }

    /// Undoes a fault and returns once that is confirmed. Returns evidence if the fault was a freeze.
    ///
    /// # Errors
    /// Fails if the fault cannot be undone. The guard process then tries again.
    pub async fn restore(&self, fault: AppliedSignal) -> Result<Option<SignalEvidence>, BackendError> {
        let AppliedSignal { undo, guard, .. } = fault;
        let mut observed = None;
        if undo == NodeSignal::Cont {
            let now = Arc::clone(&self.now().container);
            let resumed_early = cgroup::is_frozen(now.pid) == Some(false);
            let mut evidence = now.signal(&[], undo, self.clock.now()).await?;
            evidence.resumed_early = resumed_early;
            observed = Some(evidence);
        } else {
            self.start().await?;
        }
        let _ = tokio::task::spawn_blocking(|| guard.dismiss()).await;
        Ok(observed)
    }

    /// Starts the container, unless it is running.
    pub(super) async fn start(&self) -> Result<(), BackendError> {
        let what = format!("restart container {}", engine::short(&self.id));
        let started = self.docker.start_container(&self.id, None).await;
        started.map_err(failed(what))?;
        self.running().await.map(drop)
    }

    /// Returns the journal action to record before sending `signal`.
    pub(super) async fn signal_action(&self, signal: NodeSignal) -> Result<JournalAction, BackendError> {
        Ok(JournalAction::Disturb {
            container: self.id.clone(),
            frozen: signal == NodeSignal::Stop,
            since: self.running().await?.started_at,
            limits: None,
        })
    }

    /// Returns the currently running container.
    pub(super) async fn current(&self) -> Result<Arc<Container>, BackendError> {
        Ok(self.running().await?.container)
    }

    /// Returns the last observed process and addresses.
    pub(super) fn network_state(&self) -> NetworkState {
        let now = self.now();
        NetworkState {
            pid: now.state.pid.filter(|_| !now.container.has_ended()),
            ..now.state.clone()
        }
    }

    /// Returns whether the last observed incarnation has exited.
    pub(super) fn has_ended(&self) -> bool {
        self.now().container.has_ended()
    }

    /// Returns whether the container was started again after the last observed incarnation exited.
    pub(super) async fn has_restarted(&self) -> bool {
        let known = self.now().clone();
        if !known.container.has_ended() {
            return false;
        }
        let state = inspect(&self.docker, &self.id).await.ok().and_then(|it| it.state);
        state.is_some_and(|state| state.started_at != known.started_at)
    }

    /// Returns the running incarnation. The container's owner or a guard may have restarted it.
    async fn running(&self) -> Result<Incarnation, BackendError> {
        let _lookup = self.lookup.lock().await;
        let now = self.now().clone();
        if !now.container.has_ended() {
            return Ok(now);
        }
        let observed = inspect(&self.docker, &self.id).await?;
        let restarted = watch_container(&self.docker, &observed, self.clock, &self.names).await?;
        restarted.container.set_stop_policy(now.container.stop_policy());
        *self.now() = restarted.clone();
        Ok(restarted)
    }

    fn now(&self) -> MutexGuard<'_, Incarnation> {
        lock(&self.now)
    }
}

async fn inspect(docker: &Docker, id: &str) -> Result<ContainerInspectResponse, BackendError> {
    let observed = docker.inspect_container(id, None::<InspectContainerOptions>).await;
    observed.map_err(failed(format!("inspect container {id}")))
}

/// Starts watching a running container.
async fn watch_container(
    docker: &Docker,
    observed: &ContainerInspectResponse,
    clock: RunClock,
    names: &EventSource,
) -> Result<Incarnation, BackendError> {
    let id = observed.id.clone().unwrap_or_default();
    let name = &names.node;
    if observed.state.as_ref().and_then(|state| state.running) != Some(true) {
        let how = observed.state.as_ref().and_then(|state| state.status);
        return Err(BackendError::NotRunning {
            node: name.clone(),
            how: how.map_or_else(|| "not started".to_owned(), |how| how.to_string()),
        });
    }
    let none = || {
        let mode = observed
            .host_config
            .as_ref()
            .and_then(|host| host.network_mode.as_deref());
        BackendError::Limit(format!(
            "container {name} has no IP address on the network `{}`; start it on another network, such as \
             `bridge`",
            mode.unwrap_or("none")
        ))
    };
    let networks = networks_of(observed);
    let ipv4 = |(name, all): (&String, &Vec<IpAddr>)| Some((name.clone(), all.iter().copied().find(IpAddr::is_ipv4)?));
    let (network, address) = networks.iter().find_map(ipv4).ok_or_else(none)?;
    let settings = observed.network_settings.as_ref();
    let gateway = settings.and_then(|it| it.networks.as_ref()?.get(&network)?.gateway.as_ref()?.parse().ok());
    let at = (clock, clock.now());
    let event_names = (names.system.as_str(), name.as_str());
    let watched = Container::watch(docker, id.clone(), event_names, at, names.events.clone()).await;
    let container = watched.map_err(failed(format!("watch container {name}")))?;
    let started_at = observed.state.as_ref().and_then(|state| state.started_at.clone());
    let (pid, published) = (Some(container.pid), published_ports(observed));
    Ok(Incarnation {
        container,
        started_at,
        network,
        address,
        gateway,
        state: NetworkState {
            pid,
            networks,
            published,
        },
    })
}

fn published_ports(observed: &ContainerInspectResponse) -> Vec<u16> {
    let ports = observed
        .network_settings
        .iter()
        .flat_map(|it| it.ports.iter().flatten());
    let bindings = ports.flat_map(|(_, bindings)| bindings.iter().flatten());
    bindings.filter_map(|it| it.host_port.as_ref()?.parse().ok()).collect()
}

fn networks_of(observed: &ContainerInspectResponse) -> BTreeMap<String, Vec<IpAddr>> {
    let networks = observed
        .network_settings
        .iter()
        .flat_map(|it| it.networks.iter().flatten());
    networks
        .map(|(network, on)| {
            let both = on.ip_address.iter().chain(&on.global_ipv6_address);
            (network.clone(), both.filter_map(|it| it.parse().ok()).collect())
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use firedrill_core::base::Nanos;

    use super::*;
    use crate::{LinkId, LinkRule, direct_links::PeerLinks};

    /// Builds a node with address 10.0.N.`host` on each network N.
    fn node(name: &str, pid: Option<u32>, host: u8, networks: &[u8]) -> (String, NetworkState) {
        let on = |network: &u8| (network.to_string(), vec![IpAddr::from([10, 0, *network, host])]);
        let networks = networks.iter().map(on).collect();
        (
            name.to_owned(),
            NetworkState {
                pid,
                networks,
                published: Vec::new(),
            },
        )
    }

    #[test]
    fn only_nodes_that_share_a_network_have_a_link() {
        let nodes = [
            node("api", Some(1), 1, &[1, 2]),
            node("store", None, 2, &[2]),
            node("web", Some(3), 3, &[1]),
        ];
        assert_eq!(
            PeerLinks::links(&nodes.into()),
            [LinkId::between("api", "store"), LinkId::between("api", "web")]
        );
    }

    #[test]
    fn cut_drops_sender_addresses_until_reused_or_expired() {
        let mut between = PeerLinks::default();
        let cut = LinkRule::cut_until(Nanos::from_millis(900));
        between.rules.insert(("a".to_owned(), "b".to_owned()), cut);
        let dropped = |a, c_at, receiver, ms| -> Vec<String> {
            let nodes = [
                node("a", a, 1, &[1, 2]),
                node("b", Some(2), 2, &[1]),
                node("c", Some(3), c_at, &[1]),
            ];
            let source_rules = between.source_rules(&nodes.into(), receiver, Nanos::from_millis(ms));
            source_rules.iter().map(|it| it.from.to_string()).collect()
        };
        assert_eq!(dropped(Some(1), 3, "b", 0), ["10.0.1.1", "10.0.2.1"]);
        assert_eq!(dropped(None, 3, "b", 0), ["10.0.1.1", "10.0.2.1"]);
        assert_eq!(dropped(None, 1, "b", 0), ["10.0.2.1"]);
        assert!(dropped(Some(1), 3, "a", 0).is_empty());
        assert!(dropped(Some(1), 3, "b", 900).is_empty());
    }
}
