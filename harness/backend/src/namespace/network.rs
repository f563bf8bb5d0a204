//! The harness's handle to a system's namespaces: addresses, rules between hosts, probes and connections.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    path::Path,
    sync::{Arc, Mutex},
    time::Duration,
};

use firedrill_core::base::{Nanos, RngStreams, RunClock, lock};
use futures_util::future::try_join_all;
use tokio::{
    io::unix::AsyncFd,
    net::{TcpSocket, UdpSocket},
    sync::mpsc,
    task::JoinSet,
};

use super::{
    addresses::{HostIndex, PROBE_PORT, Pair, client_ports, diverted_mac, ephemeral_ports, ip, ipv6, mac, table},
    client_namespace::ClientNamespace,
    clients::{ClientHost, ClientLink, is_address_of, reset_connections},
    egress,
    entry::NodeEntry,
    frame::{DNS_PORT, PROBE},
    handshakes,
    holder::{Holder, SocketKind},
    names::{Served, resolver_files},
    netlink::{
        Netlink,
        Selector::{DestinationPorts, SourcePorts},
    },
    shaper::Shaper,
    switch::Switch,
    wiring::{HAS_IPV6, set_next_hop},
};
use crate::{
    BackendError, Count, Direction, Effect, Endpoint, HalfProbe, IsolationSpec, LinkId, LinkRule, Plane, ProbeResult,
    Traffic,
    connect::Dialer,
    connection_log::ConnectionLog,
    dns::{self, NameServer},
    helper::Context as _,
    shared::system_of,
};

/// Maximum wait for the kernel to bring new interfaces up.
const CARRIER_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum wait for a probe connection.
const PROBE_CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The namespaces and packet network of one system. Dropping it removes them.
pub(crate) struct Network {
    nodes: Vec<String>,
    clients: Vec<Arc<ClientHost>>,
    shared_loopback: bool,
    /// The files of /etc for each group of clients.
    client_files: BTreeMap<String, Vec<(&'static str, String)>>,
    names: Arc<NameServer>,
    holder: Arc<Holder>,
    switch: Switch,
    clock: RunClock,
    state: Mutex<State>,
    /// Held while a node listens on [`PROBE_PORT`].
    probe_port: tokio::sync::Mutex<()>,
    _servers: JoinSet<()>,
}

struct State {
    /// Each host's routing socket.
    netlink: Vec<Netlink>,
    /// The rules of each open link, by direction.
    links: BTreeMap<LinkId, [LinkRule; 2]>,
    client_links: BTreeMap<LinkId, Arc<ClientLink>>,
    /// The node that each shared loopback port leads to.
    loopback_ports: BTreeMap<u16, HostIndex>,
}

impl std::fmt::Debug for Network {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Network").field(&self.nodes).finish()
    }
}

impl Network {
    pub(crate) async fn start(
        spec: &IsolationSpec,
        names: &Arc<NameServer>,
        connections: &Arc<ConnectionLog>,
        clock: RunClock,
        streams: RngStreams,
    ) -> io::Result<Self> {
        let served = match (names.is_enabled(), spec.nodes.iter().any(|it| system_of(it).is_some())) {
            (true, _) => Served::Everything,
            (false, true) => Served::Systems,
            (false, false) => Served::Nothing,
        };
        names.set_nodes(&spec.nodes);
        let owned = spec.clone();
        let (holder, mut sockets) = tokio::task::spawn_blocking(move || Holder::start(&owned, served)).await??;
        let (holder, count) = (Arc::new(holder), spec.nodes.len() as u8);
        let (mut netlink, mut relays) = (Vec::new(), JoinSet::new());
        let (groups, socket) = (spec.clients.len() as u8, sockets.remove(0));
        if let Some(socket) = sockets.pop() {
            // SAFETY: the socket owns its descriptor.
            let (socket, log) = (unsafe { AsyncFd::register(socket) }?, Arc::clone(connections));
            relays.spawn(handshakes::watch(socket, spec.nodes.clone(), log, clock));
        }
        for host in 0..count + groups {
            netlink.push(Netlink(holder.socket(host, SocketKind::Netlink).await?));
        }
        for (host, name) in (0..).zip(spec.nodes.iter().chain(&spec.clients)) {
            if served != Served::Nothing {
                let socket = holder.socket(host, SocketKind::Udp).await?;
                socket.bind(&SocketAddr::from((dns::ADDRESS, DNS_PORT)).into())?;
                let asker = match host < count {
                    true => Endpoint::Node(name.clone()),
                    false => Endpoint::Clients(name.clone()),
                };
                relays.spawn(Arc::clone(names).serve(UdpSocket::from_std(socket.into())?, asker));
            }
            for service in &spec.egress {
                let is_ipv6 = service.address.is_ipv6();
                let socket = holder
                    .socket(host, if is_ipv6 { SocketKind::Tcp6 } else { SocketKind::Tcp })
                    .await;
                match socket.and_then(|socket| egress::listen(socket, service.clone(), clock)) {
                    // `localhost` may resolve to ::1 on a kernel without IPv6.
                    Err(_) if is_ipv6 => {}
                    relay => drop(relays.spawn(relay.to(&format!("forward {}", service.address))?)),
                }
            }
        }
        let client = |(group, name): (u8, &String)| {
            Arc::new(ClientHost::new(
                name,
                count + group,
                client_ports(group, groups),
                &holder,
            ))
        };
        let clients = (0..).zip(&spec.clients).map(client).collect();
        let network = Self {
            nodes: spec.nodes.clone(),
            clients,
            shared_loopback: spec.shared_loopback,
            client_files: (spec
                .clients
                .iter()
                .map(|it| (it.clone(), resolver_files(spec, it, served))))
            .collect(),
            names: Arc::clone(names),
            holder,
            switch: Switch::start(socket, Shaper::new(count, count + groups, streams), clock)?,
            clock,
            state: Mutex::new(State {
                netlink,
                links: BTreeMap::new(),
                client_links: BTreeMap::new(),
                loopback_ports: BTreeMap::new(),
            }),
            probe_port: tokio::sync::Mutex::default(),
            _servers: relays,
        };
        let pairs: BTreeSet<Pair> = (1..count + groups).flat_map(|host| [(0, host), (host, 0)]).collect();
        let deadline = clock.now().plus(CARRIER_TIMEOUT);
        loop {
            let probed = network.probe_pairs(&pairs, Duration::from_millis(20)).await?;
            if probed.values().all(|probe| probe.arrived.is_some()) {
                return Ok(network);
            }
            if clock.now() >= deadline {
                return Err(io::Error::other("the bridge does not forward packets"));
            }
        }
    }

    fn index(&self, node: &str) -> Result<HostIndex, BackendError> {
        let position = self.nodes.iter().position(|name| name == node);
        Ok(position.ok_or_else(|| BackendError::UnknownNode(node.to_owned()))? as HostIndex)
    }

    pub(crate) fn ip(&self, node: &str) -> Result<IpAddr, BackendError> {
        Ok(ip(self.index(node)?).into())
    }

    /// Returns a node's unique local address, if the kernel has IPv6.
    pub(crate) fn ipv6(&self, node: &str) -> Option<Ipv6Addr> {
        Some(ipv6(self.index(node).ok().filter(|_| *HAS_IPV6)?)[0])
    }

    pub(crate) fn entry(&self, node: &str) -> Result<NodeEntry, BackendError> {
        Ok(self.holder.entry(self.index(node)?))
    }

    /// Returns the namespace of a group of clients, and writes its hosts file to `hosts`.
    pub(crate) fn client_namespace(&self, group: &str, hosts: &Path) -> io::Result<ClientNamespace> {
        let host = self.clients.iter().find(|host| host.group == group);
        let host = host.ok_or(io::ErrorKind::NotFound)?;
        ClientNamespace::new(
            Arc::clone(host),
            self.holder.entry(host.index),
            (hosts, &self.client_files[group]),
            self.clock,
        )
    }

    /// Returns how the namespaces may have kept `node` from becoming ready, with the remedy.
    pub(crate) fn start_hint(&self, node: &str, timed_out: bool) -> Option<String> {
        let refused = self
            .switch
            .take_refused(self.index(node).ok()?)
            .map(|to| match to.port() {
                DNS_PORT => {
                    "it could not look up a host name; if it needs an outside service, list that in `egress`".to_owned()
                }
                _ => format!("its connection to {to} was refused; if it needs that service, list it in `egress`"),
            });
        let private = (timed_out && self.shared_loopback).then_some(
            "loopback ports other than `ports` are private to each node; if it needs a daemon of the host or of another \
             node, use `egress`, host names or `isolation: proxy`",
        );
        let hints = Vec::from_iter(refused.as_deref().into_iter().chain(private));
        (!hints.is_empty()).then(|| hints.join("; "))
    }

    /// Makes all nodes reach `node` at these ports of 127.0.0.1, if they share their loopback.
    pub(crate) fn assign_ports(&self, node: &str, ports: &[u16]) -> Result<(), BackendError> {
        let (node, count, mut state) = (self.index(node)?, self.nodes.len() as u8, lock(&self.state));
        state.loopback_ports.extend(ports.iter().map(|port| (*port, node)));
        for peer in (0..count).filter(|peer| self.shared_loopback && *peer != node) {
            let [at_node, at_peer] = [node, peer].map(|it| &state.netlink[usize::from(it)]);
            let mut ports = ports.iter().map(|port| *port..=*port);
            let routed = ports.try_for_each(|port| {
                at_peer.route_loopback(table(node), &[DestinationPorts(port.clone())])?;
                at_node.route_loopback(
                    table(peer),
                    &[SourcePorts(port), DestinationPorts(ephemeral_ports(peer, count))],
                )
            });
            routed.map_err(BackendError::os("route a loopback port to its node"))?;
        }
        Ok(())
    }

    /// Returns a dialer that connects from inside a node. It tries loopback first, where servers ask for no
    /// credentials, and then the node's own address.
    pub(crate) fn dialer(&self, node: &str) -> Result<Dialer, BackendError> {
        let (holder, node) = (Arc::downgrade(&self.holder), self.index(node)?);
        Ok(Dialer::new(move |address| {
            let holder = holder.upgrade();
            Box::pin(async move {
                let holder = holder.ok_or(io::ErrorKind::ConnectionRefused)?;
                let connect = async |to: Ipv4Addr| {
                    let socket = TcpSocket::from_std_stream(holder.socket(node, SocketKind::Tcp).await?.into());
                    socket.connect((to, address.port()).into()).await
                };
                match connect(Ipv4Addr::LOCALHOST).await {
                    Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => connect(ip(node)).await,
                    connected => connected,
                }
            })
        }))
    }

    /// Returns the sender and receiver of one direction of a link.
    fn pair(&self, link: &LinkId, direction: Direction) -> Result<Pair, BackendError> {
        let from = match &link.from {
            Endpoint::Node(node) => self.index(node)?,
            Endpoint::Clients(group) => {
                let position = self.clients.iter().position(|host| host.group == *group);
                (self.nodes.len() + position.ok_or_else(|| BackendError::UnknownLink(link.clone()))?) as HostIndex
            }
        };
        let to = self.index(&link.to)?;
        Ok(if direction == Direction::Forward {
            (from, to)
        } else {
            (to, from)
        })
    }

    /// Returns the link over which one host dials another, unless that is a group of clients.
    fn link(&self, (from, to): Pair) -> Option<LinkId> {
        let (from, to) = (usize::from(from), self.nodes.get(usize::from(to))?);
        Some(match self.nodes.get(from) {
            Some(node) => LinkId::between(node, to),
            None => LinkId::clients(&self.clients[from - self.nodes.len()].group, to),
        })
    }

    pub(crate) fn open_link(&self, link: LinkId) -> Result<(), BackendError> {
        self.pair(&link, Direction::Forward)?;
        lock(&self.state).links.entry(link).or_default();
        Ok(())
    }

    /// Opens a link from a group of clients to a node's `listen` address. Returns a dialer that connects over it.
    pub(crate) fn open_client_link(&self, id: &LinkId, listen: SocketAddr) -> Result<Dialer, BackendError> {
        let ((from, node), mut state) = (self.pair(id, Direction::Forward)?, lock(&self.state));
        let group = usize::from(from).checked_sub(self.nodes.len());
        let host = &self.clients[group.ok_or_else(|| BackendError::UnknownLink(id.clone()))?];
        if state.links.contains_key(id) {
            return Err(BackendError::Limit(format!("link `{id}` is already open")));
        }
        let link = ClientLink::open(Arc::clone(host), node, listen, &state.netlink);
        let link = Arc::new(link.map_err(BackendError::os(&format!("route link `{id}`")))?);
        state.links.insert(id.clone(), Default::default());
        state.client_links.insert(id.clone(), Arc::clone(&link));
        let (names, name, clock) = (Arc::clone(&self.names), id.to.clone(), self.clock);
        Ok(Dialer::new(move |_| {
            let (link, names, name) = (Arc::clone(&link), Arc::clone(&names), name.clone());
            Box::pin(async move {
                names.look_up(&name, clock).await?;
                link.connect().await
            })
        }))
    }

    fn client_link(&self, id: &LinkId) -> Result<Arc<ClientLink>, BackendError> {
        let link = lock(&self.state).client_links.get(id).cloned();
        link.ok_or_else(|| BackendError::UnknownLink(id.clone()))
    }

    /// Resets every connection of a link at both ends, and returns their number. If a node dials it, `pids` are the
    /// processes of that node.
    pub(crate) async fn reset(&self, id: &LinkId, pids: Vec<u32>) -> Result<usize, BackendError> {
        let pair @ (_, to) = self.pair(id, Direction::Forward)?;
        let reset = if id.plane == Plane::Client {
            let link = self.client_link(id)?;
            tokio::task::spawn_blocking(move || link.reset()).await
        } else {
            let ports = lock(&self.state).loopback_ports.clone();
            let is_on_link = move |it: SocketAddr| {
                is_address_of(to, it.ip())
                    || (it.ip().to_canonical().is_loopback() && ports.get(&it.port()) == Some(&to))
            };
            tokio::task::spawn_blocking(move || reset_connections(pids, is_on_link)).await
        };
        let count = reset.map_err(|_| BackendError::Closed)?;
        let count = count.map_err(BackendError::os(&format!("reset the connections of `{id}`")))?;
        self.switch.count(pair, Effect::Reset, Count::connections(count as u64));
        Ok(count)
    }

    /// Opens `times` concurrent connections over a link, to a listener of the harness inside the node. Returns
    /// how many were admitted.
    pub(crate) async fn probe_connections(&self, id: &LinkId, times: u32) -> Result<u32, BackendError> {
        let (from, node) = self.pair(id, Direction::Forward)?;
        let address = SocketAddr::from((ip(node), PROBE_PORT));
        let connect = |_| async {
            let socket = self.holder.socket(from, SocketKind::Tcp).await?;
            // A reset frees the connection's slot at once.
            socket.set_linger(Some(Duration::ZERO))?;
            let connecting = TcpSocket::from_std_stream(socket.into()).connect(address);
            let connected = tokio::time::timeout(PROBE_CONNECT_TIMEOUT, connecting).await;
            io::Result::Ok(connected.ok().and_then(Result::ok))
        };
        let admitted = async {
            let _port = self.probe_port.lock().await;
            let listener = self.holder.socket(node, SocketKind::Tcp).await?;
            listener.set_reuse_address(true)?;
            listener.bind(&address.into())?;
            listener.listen(i32::MAX)?;
            let streams = try_join_all((0..times).map(connect)).await?;
            io::Result::Ok(streams.iter().flatten().count() as u32)
        };
        admitted
            .await
            .map_err(BackendError::os(&format!("probe the connection limit of `{id}`")))
    }

    pub(crate) fn has_link(&self, link: &LinkId) -> bool {
        lock(&self.state).links.contains_key(link)
    }

    pub(crate) fn links(&self) -> Vec<LinkId> {
        lock(&self.state).links.keys().cloned().collect()
    }

    /// Sets rules on open links. A rule covers all packets from its sender to its receiver, whichever side connected.
    pub(crate) fn set_rules(&self, rules: &[(LinkId, Direction, LinkRule)]) -> Result<(), BackendError> {
        let mut state = lock(&self.state);
        let mut pairs = BTreeSet::new();
        for (link, direction, rule) in rules {
            let (from, to) = self.pair(link, *direction)?;
            pairs.extend([(from, to), (to, from)]);
            let halves = state.links.get_mut(link);
            halves.ok_or_else(|| BackendError::UnknownLink(link.clone()))?[*direction as usize] = *rule;
        }
        let rule_of = |(from, to): Pair| {
            let halves = [(self.link((from, to)), 0), (self.link((to, from)), 1)];
            let mut rules = halves
                .iter()
                .filter_map(|(link, half)| Some(state.links.get(link.as_ref()?)?[*half]));
            rules.find(|rule| !rule.is_clear()).unwrap_or_default()
        };
        let rules: Vec<_> = pairs.into_iter().map(|pair| (pair, rule_of(pair))).collect();
        self.switch.set_rules(&rules);
        for ((from, to), rule) in rules {
            // To count connections or to find replies, the switch must see both directions.
            let reverse = rule_of((to, from));
            let is_direct = rule.is_clear() && reverse.connections_max.is_none() && reverse.drop_reply.is_none();
            let next_hop = if is_direct { mac(to) } else { diverted_mac(to) };
            let routed = set_next_hop(&state.netlink[usize::from(from)], to, next_hop);
            routed.map_err(BackendError::os("reroute the packets between two hosts"))?;
        }
        // Only now, so that the replies do not flood the switch.
        self.switch.retransmit();
        Ok(())
    }

    /// Returns the traffic of link directions. Two that have the same sender and receiver count once.
    pub(crate) fn traffic(&self, halves: &[(LinkId, Direction)]) -> Result<Traffic, BackendError> {
        let pairs = halves.iter().map(|(link, direction)| self.pair(link, *direction));
        let mut sum = Traffic::default();
        for pair in pairs.collect::<Result<BTreeSet<_>, _>>()? {
            sum.merge(&self.switch.traffic(pair));
        }
        sum.bypass = self.switch.overflow().filter(|_| !halves.is_empty());
        Ok(sum)
    }

    /// Sends a datagram in both directions of each link, and waits until all have arrived or `timeout` has passed.
    pub(crate) async fn probe(&self, links: &[LinkId], timeout: Duration) -> Result<Vec<ProbeResult>, BackendError> {
        let pairs = links.iter().map(|link| self.pair(link, Direction::Forward));
        let pairs = pairs.collect::<Result<Vec<_>, _>>()?;
        let both_ways = pairs.iter().flat_map(|&(from, to)| [(from, to), (to, from)]).collect();
        let probed = self.probe_pairs(&both_ways, timeout).await;
        let probed = probed.map_err(BackendError::os("probe the links"))?;
        let result = |(from, to)| ProbeResult {
            forward: probed[&(from, to)],
            backward: probed[&(to, from)],
            tried: true,
        };
        Ok(pairs.into_iter().map(result).collect())
    }

    async fn probe_pairs(&self, pairs: &BTreeSet<Pair>, timeout: Duration) -> io::Result<BTreeMap<Pair, HalfProbe>> {
        let (arrived, mut arrivals) = mpsc::channel::<(Pair, Nanos)>(pairs.len().max(1));
        let (mut sockets, mut receivers, clock) = (BTreeMap::new(), JoinSet::new(), self.clock);
        let nodes: BTreeSet<HostIndex> = pairs.iter().flat_map(|(from, to)| [*from, *to]).collect();
        for node in nodes {
            let socket = self.holder.socket(node, SocketKind::Udp).await?;
            socket.bind(&SocketAddr::from((ip(node), 0)).into())?;
            let socket = Arc::new(UdpSocket::from_std(socket.into())?);
            sockets.insert(node, Arc::clone(&socket));
            let arrived = arrived.clone();
            receivers.spawn(async move {
                let mut bytes = [0; PROBE.len() + 1];
                while socket.recv(&mut bytes).await.is_ok() {
                    let _ = arrived.send(((bytes[PROBE.len()], node), clock.now())).await;
                }
            });
        }
        let mut probed = BTreeMap::new();
        for &(from, to) in pairs {
            let (sent, datagram) = (clock.now(), [PROBE, &[from]].concat());
            sockets[&from].send_to(&datagram, sockets[&to].local_addr()?).await?;
            probed.insert((from, to), HalfProbe { sent, arrived: None });
        }
        let (deadline, mut missing) = (clock.now().plus(timeout), pairs.clone());
        while !missing.is_empty() {
            tokio::select! {
                biased;
                Some((pair, at)) = arrivals.recv() => if missing.remove(&pair) {
                    probed.entry(pair).and_modify(|probe| probe.arrived = Some(at));
                },
                () = clock.sleep_until(deadline) => break,
            }
        }
        Ok(probed)
    }
}
