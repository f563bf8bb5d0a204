//! Network faults between containers that connect to each other directly. There is no proxy, so the kernel drops their
//! packets.
//!
//! Each pair of nodes that shares a network forms one link. Either direction can be cut or made lossy, which is
//! verified with UDP probes between the containers. A container's network namespace is entered only when a fault
//! affects it.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, SocketAddr},
    time::Duration,
};

use firedrill_core::base::{Nanos, RunClock};

use super::{
    addresses::is_local,
    bypass::find_connection,
    external::NetworkState,
    filter::{DropRule, Filter},
};
use crate::{BackendError, Bypass, Direction, Effect, HalfProbe, LinkId, LinkRule, ProbeResult, Traffic};

/// Interval between socket polls while a probe is outstanding.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Timeout for a datagram on a fault-free path.
const CONTROL_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum datagrams read from a socket per poll.
const READ_MAX: usize = 1024;

/// The current network state of each node, by name.
pub(super) type NodeNetworks = BTreeMap<String, NetworkState>;
/// A sender and a receiver.
type Flow = (String, String);

/// Returns one link for each pair of nodes that shares a network.
pub(super) fn links(nodes: &NodeNetworks) -> Vec<LinkId> {
    let pairs = nodes.iter().flat_map(|one| nodes.iter().map(move |other| (one, other)));
    let near = pairs.filter(|(one, other)| one.0 < other.0 && other.1.address_from(one.1).is_some());
    near.map(|(one, other)| LinkId::between(one.0, other.0)).collect()
}

fn flow(link: &LinkId, direction: Direction) -> Flow {
    match direction {
        Direction::Forward => (link.from.to_string(), link.to.clone()),
        Direction::Backward => (link.to.clone(), link.from.to_string()),
    }
}

fn counter_name(sender: &str, effect: Effect) -> String {
    format!("{effect}_from_{sender}")
}

/// The rules and packet filters for links between nodes.
#[derive(Debug, Default)]
pub(super) struct PeerLinks {
    rules: BTreeMap<Flow, LinkRule>,
    /// Each node's filter, with the pid whose network namespace it is in. The pid changes on every restart.
    filters: BTreeMap<String, (u32, Filter)>,
    /// The dropped packets that have been read from the filters, by receiver and counter name, and then by pid.
    dropped: BTreeMap<(String, String), BTreeMap<u32, crate::Count>>,
    /// Number of probes sent. Each carries its number, so that a late one is not mistaken for another.
    probes: u64,
}

impl PeerLinks {
    /// Sets rules on link directions and returns once the kernel enforces them all.
    pub(super) async fn set_rules(
        &mut self,
        nodes: &NodeNetworks,
        rules: &[(LinkId, Direction, LinkRule)],
        clock: RunClock,
    ) -> Result<(), BackendError> {
        check_links_exist(nodes, rules.iter().map(|(link, ..)| link))?;
        let shapes = |rule: LinkRule| {
            !LinkRule {
                cut: false,
                loss_percent: 0,
                ..rule
            }
            .is_clear()
        };
        if let Some((link, ..)) = rules.iter().find(|(.., rule)| shapes(*rule)) {
            return Err(BackendError::Limit(format!(
                "`{link}` supports only cuts and packet loss, because there is no proxy between existing \
                 containers"
            )));
        }
        self.verify_open(nodes, rules, clock).await?;
        self.rules
            .extend(rules.iter().map(|(link, half, rule)| (flow(link, *half), *rule)));
        self.enforce(nodes, clock).await
    }

    /// Applies the rules to the filters at the nodes' current addresses. Call this again after a node starts.
    pub(super) async fn enforce(&mut self, nodes: &NodeNetworks, clock: RunClock) -> Result<(), BackendError> {
        let receivers: BTreeSet<String> = self.rules.keys().map(|(_, to)| to.clone()).collect();
        // Continue after an error, so that the other nodes are still healed.
        let mut all = Ok(());
        for receiver in receivers {
            all = all.and(self.enforce_at(nodes, &receiver, clock).await);
        }
        all
    }

    async fn enforce_at(&mut self, nodes: &NodeNetworks, receiver: &str, clock: RunClock) -> Result<(), BackendError> {
        let drop_rules = self.drop_rules(nodes, receiver, clock.now());
        if let Some(filter) = self.filter(nodes, receiver).await?
            && let Err(error) = filter.set(&drop_rules).await
        {
            // The filter's state is unknown. Dropping it removes all its rules, and the next call creates a new one.
            self.filters.remove(receiver);
            return Err(BackendError::os(&format!(
                "filter incoming packets of node `{receiver}`"
            ))(error));
        }
        self.rules.retain(|(_, to), rule| to != receiver || !rule.is_clear());
        Ok(())
    }

    /// Verifies that probes pass on each link before its first fault. Otherwise a missing probe would prove nothing.
    async fn verify_open(
        &mut self,
        nodes: &NodeNetworks,
        rules: &[(LinkId, Direction, LinkRule)],
        clock: RunClock,
    ) -> Result<(), BackendError> {
        for (link, _, rule) in rules {
            let touched = Direction::BOTH
                .iter()
                .any(|half| self.rules.contains_key(&flow(link, *half)));
            if rule.is_clear() || touched {
                continue;
            }
            let results = self
                .probe(nodes, std::slice::from_ref(link), CONTROL_TIMEOUT, clock)
                .await?;
            if results
                .iter()
                .any(|it| it.forward.arrived.and(it.backward.arrived).is_none())
            {
                return Err(BackendError::NoEvidence {
                    what: format!("UDP delivery in both directions over `{link}` before the fault"),
                    timeout: CONTROL_TIMEOUT,
                    observed: "allow UDP between the containers; it is needed to verify that faults take effect"
                        .to_owned(),
                });
            }
        }
        Ok(())
    }

    fn drop_rules(&self, nodes: &NodeNetworks, receiver: &str, now: Nanos) -> Vec<DropRule> {
        // A node that is down stays cut off for when it restarts, unless another node now has its address.
        let in_use: BTreeSet<IpAddr> = nodes
            .values()
            .filter(|it| it.pid.is_some())
            .flat_map(NetworkState::addresses)
            .collect();
        let mut drop_rules = Vec::new();
        for ((from, to), rule) in &self.rules {
            let active = to == receiver && !rule.is_clear() && rule.expires.is_none_or(|at| now < at);
            let Some(sender) = nodes.get(from).filter(|_| active) else {
                continue;
            };
            let own = sender
                .addresses()
                .filter(|it| sender.pid.is_some() || !in_use.contains(it));
            let counter = counter_name(from, if rule.cut { Effect::Blocked } else { Effect::Lost });
            drop_rules.extend(own.map(|from| DropRule {
                counter: counter.clone(),
                from,
                percent: if rule.cut { 100 } else { rule.loss_percent },
                ttl: rule.expires.map(|at| at.since(now)),
            }));
        }
        drop_rules
    }

    async fn read_counters(&mut self, node: &str) -> Result<(), BackendError> {
        let Some((pid, filter)) = self.filters.get_mut(node) else {
            return Ok(());
        };
        let counts = filter.counts().await;
        for (counter, count) in
            counts.map_err(BackendError::os(&format!("read the packet counters of node `{node}`")))?
        {
            self.dropped
                .entry((node.to_owned(), counter))
                .or_default()
                .insert(*pid, count);
        }
        Ok(())
    }

    /// Implements [`crate::Backend::traffic`].
    pub(super) async fn traffic(
        &mut self,
        nodes: &NodeNetworks,
        halves: &[(LinkId, Direction)],
        now: Nanos,
    ) -> Result<Traffic, BackendError> {
        check_links_exist(nodes, halves.iter().map(|(link, _)| link))?;
        let mut sum = Traffic::default();
        for (from, to) in BTreeSet::from_iter(halves.iter().map(|(link, direction)| flow(link, *direction))) {
            self.read_counters(&to).await?;
            for effect in [Effect::Blocked, Effect::Lost] {
                let dropped = self.dropped.get(&(to.clone(), counter_name(&from, effect)));
                dropped
                    .into_iter()
                    .flatten()
                    .for_each(|(_, count)| sum.add(effect, *count));
            }
            let found = published_path(nodes, &from, &to).or_else(|| published_path(nodes, &to, &from));
            sum.bypass = sum.bypass.or(found.map(|text| Bypass { seen: now, text }));
        }
        Ok(sum)
    }

    /// Returns a node's filter, creating it if needed, or `None` if the node is down.
    async fn filter(&mut self, nodes: &NodeNetworks, node: &str) -> Result<Option<&mut Filter>, BackendError> {
        let pid = nodes.get(node).and_then(|it| it.pid);
        if self.filters.get(node).map(|(of, _)| *of) != pid {
            // The old filter keeps the old namespace alive. If it cannot be read, its packets do not count.
            let _ = self.read_counters(node).await;
            self.filters.remove(node);
            if let Some(pid) = pid {
                let filter = Filter::enter(pid).await.map_err(BackendError::os(&format!(
                    "enter the network namespace of node `{node}`"
                )))?;
                self.filters.insert(node.to_owned(), (pid, filter));
            }
        }
        Ok(self.filters.get_mut(node).map(|(_, filter)| filter))
    }

    /// Implements [`crate::Backend::probe_links`]. The control path is from each node to itself. A missing datagram is
    /// resent after TCP's retransmission timeout. If a node is down, the result is derived from the rule.
    pub(super) async fn probe(
        &mut self,
        nodes: &NodeNetworks,
        links: &[LinkId],
        timeout: Duration,
        clock: RunClock,
    ) -> Result<Vec<ProbeResult>, BackendError> {
        check_links_exist(nodes, links.iter())?;
        let halves = links
            .iter()
            .flat_map(|link| Direction::BOTH.map(|half| flow(link, half)));
        let flows: BTreeSet<Flow> = halves
            .flat_map(|(from, to)| [(to.clone(), to.clone()), (from, to)])
            .collect();
        let (mut outstanding, mut unhindered) = (BTreeMap::new(), Vec::new());
        for flow in flows {
            if self.filter(nodes, &flow.0).await?.is_some() && self.filter(nodes, &flow.1).await?.is_some() {
                self.probes += 1;
                outstanding.insert(self.probes, flow);
            } else if self.rules.get(&flow).is_none_or(|rule| !rule.cut) {
                unhindered.push(flow);
            }
        }
        let sent = clock.now();
        let mut arrived: BTreeMap<Flow, Nanos> = unhindered.into_iter().map(|flow| (flow, sent)).collect();
        let mut send_at = sent;
        loop {
            let now = clock.now();
            if now >= send_at {
                self.send(nodes, &outstanding)?;
                send_at = now.plus(LinkRule::RETRANSMIT_TIMEOUT);
            }
            arrived.extend(
                self.received()
                    .filter_map(|number| Some((outstanding.remove(&number)?, clock.now()))),
            );
            let controlled = outstanding.values().all(|(from, to)| from != to);
            if outstanding.is_empty() || (controlled && now.since(sent) >= timeout) {
                break;
            }
            if now.since(sent) >= timeout + CONTROL_TIMEOUT {
                return Err(BackendError::NoEvidence {
                    what: "UDP delivery from a container to itself".to_owned(),
                    timeout: CONTROL_TIMEOUT,
                    observed: "the control probe did not arrive, so a missing probe does not prove a cut".to_owned(),
                });
            }
            clock.sleep(POLL_INTERVAL).await;
        }
        let result = |link| {
            let half = |half| HalfProbe {
                sent,
                arrived: arrived.get(&flow(link, half)).copied(),
            };
            let [forward, backward] = Direction::BOTH.map(half);
            let (one, other) = flow(link, Direction::Forward);
            let tried = nodes[&one].pid.and(nodes[&other].pid).is_some();
            ProbeResult {
                forward,
                backward,
                tried,
            }
        };
        Ok(links.iter().map(result).collect())
    }

    /// Sends the given probes. Both ends of each flow must have a filter.
    fn send(&self, nodes: &NodeNetworks, probes: &BTreeMap<u64, Flow>) -> Result<(), BackendError> {
        for (number, (from, to)) in probes {
            let [sender, receiver] = [from, to].map(|node| &self.filters[node].1.socket);
            let address = nodes[to]
                .address_from(&nodes[from])
                .unwrap_or(Ipv4Addr::LOCALHOST.into());
            let sent = receiver
                .local_addr()
                .and_then(|at| sender.send_to(&number.to_be_bytes(), (address, at.port())));
            sent.map_err(BackendError::os(&format!("send a probe from node `{from}` to `{to}`")))?;
        }
        Ok(())
    }

    /// Returns the numbers of the probes that arrived since the last poll.
    fn received(&self) -> impl Iterator<Item = u64> {
        self.filters.values().flat_map(|(_, filter)| {
            (0..READ_MAX).map_while(|_| {
                let mut number = [0; 8];
                filter.socket.recv(&mut number).ok().map(|_| u64::from_be_bytes(number))
            })
        })
    }
}

/// Describes a connection from `node` to a published port of `other`. Docker rewrites its source, so the filter cannot
/// recognise it.
fn published_path(nodes: &NodeNetworks, node: &str, other: &str) -> Option<String> {
    let is_published =
        |to: SocketAddr| nodes[other].published.contains(&to.port()) && !to.ip().is_loopback() && is_local(to.ip());
    let connection = find_connection(nodes[node].pid?, is_published)?;
    Some(format!(
        "{node} reaches {other} through a published port ({connection}); use the service name instead"
    ))
}

fn check_links_exist<'a>(
    nodes: &NodeNetworks,
    mut requested: impl Iterator<Item = &'a LinkId>,
) -> Result<(), BackendError> {
    let links = links(nodes);
    requested
        .find(|link| !links.contains(link))
        .map_or(Ok(()), |link| Err(BackendError::UnknownLink(link.clone())))
}

#[cfg(test)]
mod tests {
    use super::*;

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
            links(&nodes.into()),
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
            let drop_rules = between.drop_rules(&nodes.into(), receiver, Nanos::from_millis(ms));
            drop_rules.iter().map(|it| it.from.to_string()).collect()
        };
        assert_eq!(dropped(Some(1), 3, "b", 0), ["10.0.1.1", "10.0.2.1"]);
        assert_eq!(dropped(None, 3, "b", 0), ["10.0.1.1", "10.0.2.1"]);
        assert_eq!(dropped(None, 1, "b", 0), ["10.0.2.1"]);
        assert!(dropped(Some(1), 3, "a", 0).is_empty());
        assert!(dropped(Some(1), 3, "b", 900).is_empty());
    }
}
