//! The rules on the links between nodes.
//!
//! Each pair of nodes that shares a network forms one link. Its rules are verified with UDP probes between the nodes. A
//! node's network namespace is entered only when a fault affects it.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, SocketAddr},
    time::Duration,
};

use firedrill_core::base::{Nanos, RunClock};
use futures_util::future::join_all;

use super::{NodeNetwork, PacketAction, PacketFilter, Probe, SourceRule};
use crate::{BackendError, Bypass, Direction, Effect, HalfProbe, LinkId, LinkRule, ProbeResult, Traffic};

/// Interval between socket polls while a probe is outstanding.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Timeout for a datagram on a fault-free path.
const CONTROL_TIMEOUT: Duration = Duration::from_secs(5);

/// A sender and a receiver.
type Flow = (String, String);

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
pub struct PeerLinks {
    pub(crate) rules: BTreeMap<Flow, LinkRule>,
    /// Each node's filter, with the incarnation that it belongs to.
    filters: BTreeMap<String, (u64, Box<dyn PacketFilter>)>,
    /// The counts that have been read from the filters, by receiver and counter name, and then by incarnation.
    counted: BTreeMap<(String, String), BTreeMap<u64, crate::Count>>,
    /// Number of probes sent. Each carries its number, so that a late one is not mistaken for another.
    probes: u64,
}

impl PeerLinks {
    /// Returns one link for each pair of nodes that shares a network.
    pub fn links<N: NodeNetwork>(nodes: &BTreeMap<String, N>) -> Vec<LinkId> {
        let pairs = nodes.iter().flat_map(|one| nodes.iter().map(move |other| (one, other)));
        let near = pairs.filter(|(one, other)| one.0 < other.0 && other.1.address_from(one.1).is_some());
        near.map(|(one, other)| LinkId::between(one.0, other.0)).collect()
    }

    /// Sets rules on link directions and returns once the kernel enforces them all.
    pub async fn set_rules<N: NodeNetwork>(
        &mut self,
        nodes: &BTreeMap<String, N>,
        rules: &[(LinkId, Direction, LinkRule)],
        clock: RunClock,
    ) -> Result<(), BackendError> {
        check_links_exist(nodes, rules.iter().map(|(link, ..)| link))?;
        let is_supported = |rule: LinkRule| {
            let supported = |effect| match effect {
                Effect::Blocked | Effect::Lost => !rule.reject,
                Effect::Delayed | Effect::Throttled => N::SHAPES,
                Effect::Reordered | Effect::Duplicated | Effect::Reset | Effect::Unanswered => false,
            };
            Effect::of(&rule).all(supported)
        };
        if let Some((link, ..)) = rules.iter().find(|(.., rule)| !is_supported(*rule)) {
            let shaping = if N::SHAPES { ", delay, bandwidth limits" } else { "" };
            return Err(BackendError::Limit(format!(
                "`{link}` supports only cuts{shaping} and packet loss, because there is no proxy between its nodes"
            )));
        }
        self.verify_open(nodes, rules, clock).await?;
        self.rules
            .extend(rules.iter().map(|(link, half, rule)| (flow(link, *half), *rule)));
        self.enforce(nodes, clock).await
    }

    /// Applies the rules to the filters at the nodes' current addresses. Call this again after a node starts.
    pub async fn enforce<N: NodeNetwork>(
        &mut self,
        nodes: &BTreeMap<String, N>,
        clock: RunClock,
    ) -> Result<(), BackendError> {
        let receivers: BTreeSet<String> = self.rules.keys().map(|(_, to)| to.clone()).collect();
        // Continue after an error, so that the other nodes are still healed.
        let (mut all, mut wanted) = (Ok(()), BTreeMap::new());
        for receiver in receivers {
            match self.filter(nodes, &receiver).await {
                Ok(_) => drop(wanted.insert(receiver.clone(), self.source_rules(nodes, &receiver, clock.now()))),
                Err(error) => all = all.and(Err(error)),
            }
        }
        // All at once, so that a partition begins and ends everywhere at nearly the same time.
        let updates = self.filters.iter_mut().filter_map(|(node, (_, filter))| {
            let source_rules = wanted.get(node)?;
            Some(async { (node.clone(), filter.set(source_rules).await) })
        });
        for (node, result) in join_all(Vec::from_iter(updates)).await {
            let Err(error) = result else { continue };
            // The filter's state is unknown. Dropping it removes all its rules, and the next call creates a new one.
            self.filters.remove(&node);
            wanted.remove(&node);
            let failed = BackendError::os(&format!("filter incoming packets of node `{node}`"));
            all = all.and(Err(failed(error)));
        }
        self.rules
            .retain(|(_, to), rule| !wanted.contains_key(to) || !rule.is_clear());
        all
    }

    /// Verifies that probes pass on each link before its first fault. Otherwise a missing probe would prove nothing.
    async fn verify_open<N: NodeNetwork>(
        &mut self,
        nodes: &BTreeMap<String, N>,
        rules: &[(LinkId, Direction, LinkRule)],
        clock: RunClock,
    ) -> Result<(), BackendError> {
        let is_untouched = |link: &LinkId| {
            !Direction::BOTH
                .iter()
                .any(|it| self.rules.contains_key(&flow(link, *it)))
        };
        let new = rules
            .iter()
            .filter(|(link, _, rule)| !rule.is_clear() && is_untouched(link));
        let links = Vec::from_iter(new.map(|(link, ..)| link.clone()));
        let results = self.probe(nodes, &links, 1, CONTROL_TIMEOUT, clock).await?;
        let is_closed = |(_, it): &(_, ProbeResult)| it.forward.arrived.and(it.backward.arrived).is_none();
        match links.iter().zip(results).find(is_closed) {
            None => Ok(()),
            Some((link, _)) => Err(BackendError::NoEvidence {
                what: format!("UDP delivery in both directions over `{link}` before the fault"),
                timeout: CONTROL_TIMEOUT,
                observed: "allow UDP between the nodes; it is needed to verify that faults take effect".to_owned(),
            }),
        }
    }

    pub(crate) fn source_rules<N: NodeNetwork>(
        &self,
        nodes: &BTreeMap<String, N>,
        receiver: &str,
        now: Nanos,
    ) -> Vec<SourceRule> {
        // A node that is down stays cut off for when it restarts, unless another node now has its address.
        let up = nodes.values().filter(|it| it.incarnation().is_some());
        let in_use: BTreeSet<IpAddr> = up.flat_map(N::addresses).collect();
        let mut source_rules = Vec::new();
        for ((from, to), rule) in &self.rules {
            let active = to == receiver && rule.expires.is_none_or(|at| now < at);
            let Some(sender) = nodes.get(from).filter(|_| active) else {
                continue;
            };
            let mut own = sender.addresses();
            own.retain(|it| sender.incarnation().is_some() || !in_use.contains(it));
            let mut effects: Vec<Effect> = Effect::of(rule).collect();
            // Probes pass the filter at the first rule that does not drop them.
            effects.sort_by_key(|effect| !matches!(effect, Effect::Blocked | Effect::Lost));
            for effect in effects {
                let action = match effect {
                    Effect::Lost => PacketAction::Drop(rule.loss_percent),
                    Effect::Delayed => PacketAction::Delay(rule.delay, rule.jitter),
                    Effect::Throttled => PacketAction::Throttle(rule.bytes_per_s.unwrap_or(u64::MAX)),
                    _ => PacketAction::Drop(100),
                };
                source_rules.extend(own.iter().map(|address| SourceRule {
                    sender: from.clone(),
                    counter: counter_name(from, effect),
                    from: *address,
                    action,
                    ttl: rule.expires.map(|at| at.since(now)),
                }));
            }
        }
        source_rules
    }

    async fn read_counters(&mut self, node: &str) -> Result<(), BackendError> {
        let Some((incarnation, filter)) = self.filters.get_mut(node) else {
            return Ok(());
        };
        let failed = BackendError::os(&format!("read the packet counters of node `{node}`"));
        for (counter, count) in filter.counts().await.map_err(failed)? {
            let counts = self.counted.entry((node.to_owned(), counter)).or_default();
            counts.insert(*incarnation, count);
        }
        Ok(())
    }

    /// Implements [`crate::Links::traffic`].
    pub async fn traffic<N: NodeNetwork>(
        &mut self,
        nodes: &BTreeMap<String, N>,
        halves: &[(LinkId, Direction)],
        now: Nanos,
    ) -> Result<Traffic, BackendError> {
        check_links_exist(nodes, halves.iter().map(|(link, _)| link))?;
        let (mut sum, mut read) = (Traffic::default(), BTreeSet::new());
        for (from, to) in BTreeSet::from_iter(halves.iter().map(|(link, direction)| flow(link, *direction))) {
            if read.insert(to.clone()) {
                self.discard_stale_filter(nodes, &to).await;
                self.read_counters(&to).await?;
            }
            for effect in [Effect::Blocked, Effect::Lost, Effect::Delayed, Effect::Throttled] {
                let counts = self.counted.get(&(to.clone(), counter_name(&from, effect)));
                for count in counts.into_iter().flat_map(BTreeMap::values) {
                    sum.add(effect, *count);
                }
            }
            // The search is slow, and would delay a fault that is about to begin.
            if !self.rules.contains_key(&(from.clone(), to.clone())) {
                continue;
            }
            let mut found = None;
            for (one, other) in [(&from, &to), (&to, &from)] {
                let path = nodes[one].unfiltered_path(&nodes[other]).await;
                found = found.or(path.map(|path| format!("{one} reaches {other} through {path}")));
            }
            sum.bypass = sum.bypass.or(found.map(|text| Bypass { seen: now, text }));
        }
        Ok(sum)
    }

    async fn discard_stale_filter<N: NodeNetwork>(&mut self, nodes: &BTreeMap<String, N>, node: &str) {
        if self.filters.get(node).map(|(of, _)| *of) != nodes.get(node).and_then(N::incarnation) {
            // The old filter keeps the old namespace alive. If it cannot be read, its packets do not count.
            let _ = self.read_counters(node).await;
            self.filters.remove(node);
        }
    }

    /// Returns a node's filter, creating it if needed, or `None` if the node is down.
    async fn filter<N: NodeNetwork>(
        &mut self,
        nodes: &BTreeMap<String, N>,
        node: &str,
    ) -> Result<Option<&mut Box<dyn PacketFilter>>, BackendError> {
        self.discard_stale_filter(nodes, node).await;
        if let Some(network) = nodes.get(node).filter(|_| !self.filters.contains_key(node))
            && let Some(incarnation) = network.incarnation()
        {
            let failed = BackendError::os(&format!("enter the network namespace of node `{node}`"));
            let filter = network.open_filter().await.map_err(failed)?;
            self.filters.insert(node.to_owned(), (incarnation, filter));
        }
        Ok(self.filters.get_mut(node).map(|(_, filter)| filter))
    }

    /// Implements [`crate::Links::probe`]. The control path is from each node to itself. A missing datagram is
    /// resent after TCP's retransmission timeout. If a node is down, the result is derived from the rule.
    pub async fn probe<N: NodeNetwork>(
        &mut self,
        nodes: &BTreeMap<String, N>,
        links: &[LinkId],
        bytes: usize,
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
            let mut probes = Vec::new();
            if now >= send_at {
                // Queues keep their order, so the padding need not be repeated.
                let padding = if send_at == sent && bytes > 1 { bytes } else { 0 };
                probes = self.probes_of(nodes, &outstanding, padding);
                send_at = now.plus(LinkRule::RETRANSMIT_TIMEOUT);
            }
            let ends = outstanding.values().flat_map(|(from, to)| [from.clone(), to.clone()]);
            for node in BTreeSet::from_iter(ends) {
                let own: Vec<Probe> = probes.iter().filter(|it| it.0 == node).map(|it| it.1).collect();
                let Some((_, filter)) = self.filters.get_mut(&node) else {
                    continue;
                };
                let failed = BackendError::os(&format!("send a probe from node `{node}`"));
                for number in filter.exchange(&own).await.map_err(failed)? {
                    arrived.extend(outstanding.remove(&number).map(|flow| (flow, clock.now())));
                }
            }
            let controlled = outstanding.values().all(|(from, to)| from != to);
            if outstanding.is_empty() || (controlled && now.since(sent) >= timeout) {
                break;
            }
            if now.since(sent) >= timeout + CONTROL_TIMEOUT {
                return Err(BackendError::NoEvidence {
                    what: "UDP delivery from a node to itself".to_owned(),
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
            let tried = nodes[&one].incarnation().and(nodes[&other].incarnation()).is_some();
            ProbeResult {
                forward,
                backward,
                tried,
            }
        };
        Ok(links.iter().map(result).collect())
    }

    /// Returns the probe for each flow, with its sender. Both ends must have a filter.
    fn probes_of<N: NodeNetwork>(
        &self,
        nodes: &BTreeMap<String, N>,
        flows: &BTreeMap<u64, Flow>,
        padding: usize,
    ) -> Vec<(String, Probe)> {
        let probe = |(number, (from, to)): (&u64, &Flow)| {
            let address = nodes[to].address_from(&nodes[from]);
            let probe = Probe {
                number: *number,
                to: SocketAddr::new(
                    address.unwrap_or(Ipv4Addr::LOCALHOST.into()),
                    self.filters[to].1.probe_port(),
                ),
                padding: if from == to { 0 } else { padding },
            };
            (from.clone(), probe)
        };
        flows.iter().map(probe).collect()
    }
}

fn check_links_exist<'a, N: NodeNetwork>(
    nodes: &BTreeMap<String, N>,
    mut requested: impl Iterator<Item = &'a LinkId>,
) -> Result<(), BackendError> {
    let links = PeerLinks::links(nodes);
    // Packets pass in both directions, so it does not matter which end a link names first.
    let exists =
        |link: &LinkId| links.contains(link) || links.contains(&LinkId::between(&link.to, &link.from.to_string()));
    requested
        .find(|link| !exists(link))
        .map_or(Ok(()), |link| Err(BackendError::UnknownLink(link.clone())))
}
