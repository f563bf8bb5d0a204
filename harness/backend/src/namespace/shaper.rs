//! Applies link rules to frames: decides what is dropped, and when the rest is sent. It does no I/O.

use std::{collections::BTreeMap, net::SocketAddrV4, time::Duration};

use firedrill_core::base::{Nanos, RngStreams};
use rand::RngExt as _;
use rand_chacha::ChaCha8Rng;

use super::{
    addresses::{HostIndex, Pair},
    connections::{Admitted, Dropped, Requests},
    frame::{DNS_PORT, Destination, Frame, Origin},
};
use crate::{Count, Effect, LinkRule, Traffic};

/// Bytes that may wait per ordered pair of hosts. Further frames are dropped.
const QUEUED_BYTES_MAX: usize = 32 << 20;
/// Longest backlog under a bandwidth limit. Further frames are dropped, as by a router with a full buffer.
const BACKLOG_MAX: Duration = Duration::from_millis(500);

/// The state of the path from one host to another.
struct Path {
    rule: LinkRule,
    rng: ChaCha8Rng,
    traffic: Traffic,
    queued_bytes: usize,
    /// The departure time of the last frame that keeps its place in the order.
    last_due: Nanos,
    /// When the bandwidth limit lets the next frame start.
    busy_until: Nanos,
    /// The highest arrival number that has been sent.
    newest_sent: u64,
    /// Empty between nodes.
    dropped: Dropped,
    requests: Requests,
}

impl Path {
    fn rule_at(&self, now: Nanos) -> LinkRule {
        match self.rule.expires {
            Some(expires) if expires <= now => LinkRule::default(),
            _ => self.rule,
        }
    }

    fn chance(&mut self, percent: u32) -> bool {
        percent > 0 && self.rng.random_range(0..100_u32) < percent
    }
}

struct Queued {
    pair: Pair,
    bytes: Vec<u8>,
    /// What to count if a later frame overtakes it.
    if_overtaken: Option<Count>,
}

/// The rules and queued frames of all paths.
pub(super) struct Shaper {
    nodes: u8,
    paths: BTreeMap<Pair, Path>,
    /// By [`unordered`] pair.
    admitted: BTreeMap<Pair, Admitted>,
    /// By departure time and arrival number.
    queue: BTreeMap<(Nanos, u64), Queued>,
    arrivals: u64,
    /// The last outside service that each node tried to reach.
    refused: BTreeMap<HostIndex, SocketAddrV4>,
}

impl Shaper {
    pub(super) fn new(nodes: u8, hosts: u8, streams: RngStreams) -> Self {
        let pairs = (0..hosts).flat_map(|from| (0..hosts).map(move |to| (from, to)));
        let path = |(from, to): Pair| Path {
            rule: LinkRule::default(),
            rng: streams.stream(&format!("packets:{from}:{to}")),
            traffic: Traffic::default(),
            queued_bytes: 0,
            last_due: Nanos(0),
            busy_until: Nanos(0),
            newest_sent: 0,
            dropped: Dropped::default(),
            requests: Requests::default(),
        };
        let pairs = pairs.filter(|(from, to)| from != to);
        Self {
            nodes,
            admitted: BTreeMap::new(),
            paths: pairs.map(|pair| (pair, path(pair))).collect(),
            queue: BTreeMap::new(),
            arrivals: 0,
            refused: BTreeMap::new(),
        }
    }

    /// Replaces the rule of a path. If that clears it, its queued frames are due now, ahead of any new ones.
    pub(super) fn set_rule(&mut self, pair: Pair, rule: LinkRule, now: Nanos) {
        if self.connections_max(pair, now).is_none() {
            self.admitted.remove(&unordered(pair));
        }
        let Some(path) = self.paths.get_mut(&pair) else { return };
        if path.rule.drop_reply != rule.drop_reply {
            path.requests = Requests::default();
        }
        path.rule = rule;
        if rule.is_clear() {
            (path.last_due, path.busy_until) = (now, now);
        }
        if rule.is_clear() && path.queued_bytes > 0 {
            let queue = std::mem::take(&mut self.queue).into_iter();
            let due = |at: Nanos, queued: &Queued| if queued.pair == pair { at.min(now) } else { at };
            self.queue = queue.map(|((at, n), queued)| ((due(at, &queued), n), queued)).collect();
        }
    }

    /// Returns the connection limit between two hosts, which either direction may set.
    fn connections_max(&self, (from, to): Pair, now: Nanos) -> Option<u32> {
        let limit = |pair| self.paths.get(&pair)?.rule_at(now).connections_max;
        [(from, to), (to, from)].into_iter().filter_map(limit).min()
    }

    /// Receives the [`Dropped`] frames of the paths that are not cut, under their current rules. Returns replies.
    pub(super) fn retransmit(&mut self, now: Nanos) -> Vec<Vec<u8>> {
        let open = self.paths.values_mut().filter(|path| !path.rule.cut);
        let dropped = Vec::from_iter(open.flat_map(|path| path.dropped.take(now)));
        let frames = dropped.iter().filter_map(|bytes| Frame::parse(bytes));
        frames.flat_map(|frame| self.receive(&frame, now)).collect()
    }

    /// Counts traffic that a fault affected outside the switch.
    pub(super) fn count(&mut self, pair: Pair, effect: Effect, count: Count) {
        if let Some(path) = self.paths.get_mut(&pair) {
            path.traffic.add(effect, count);
        }
    }

    pub(super) fn traffic(&self, pair: Pair) -> Option<&Traffic> {
        Some(&self.paths.get(&pair)?.traffic)
    }

    pub(super) fn take_refused(&mut self, node: HostIndex) -> Option<SocketAddrV4> {
        self.refused.remove(&node)
    }

    /// Handles a frame that arrived at `now`. Returns replies, which are to be sent immediately.
    pub(super) fn receive(&mut self, frame: &Frame<'_>, now: Nanos) -> Vec<Vec<u8>> {
        match frame.to {
            Destination::Outside => {
                // A name lookup says less than an address, so it replaces none.
                let is_news = |to: &SocketAddrV4| to.port() != DNS_PORT || !self.refused.contains_key(&frame.from);
                if let Some(service) = frame.service().filter(is_news) {
                    self.refused.insert(frame.from, service);
                }
                frame.rejection().into_iter().collect()
            }
            Destination::Host(to) => self.forward(frame, to, now),
            // A broadcast is not client traffic.
            Destination::All => (0..self.nodes).flat_map(|to| self.forward(frame, to, now)).collect(),
        }
    }

    /// If `frame` is the reply to a selected request, returns the resets that replace it. Otherwise follows it as a request.
    fn drop_reply(&mut self, frame: &Frame<'_>, to: HostIndex, now: Nanos) -> Option<[Vec<u8>; 2]> {
        let tcp = frame.tcp().filter(|_| frame.origin() == Origin::Target)?;
        let path = self
            .paths
            .get_mut(&(frame.from, to))
            .filter(|it| !it.rule_at(now).cut)?;
        if let Some(rule) = path.rule_at(now).drop_reply {
            path.requests.follow(tcp, &rule);
        }
        let reverse = self.paths.get_mut(&(to, frame.from))?;
        if reverse.rule_at(now).drop_reply.is_none() || !reverse.requests.take_reply(tcp) {
            return None;
        }
        reverse.traffic.add(Effect::Unanswered, Count::connections(1));
        frame.resets(to)
    }

    fn forward(&mut self, frame: &Frame<'_>, to: HostIndex, now: Nanos) -> Vec<Vec<u8>> {
        if let Some(resets) = self.drop_reply(frame, to, now) {
            return resets.into();
        }
        let pair = (frame.from, to);
        let limited = frame.tcp().zip(self.connections_max(pair, now));
        let Some(path) = self.paths.get_mut(&pair) else {
            return Vec::new();
        };
        let (rule, count) = match frame.origin() {
            Origin::Target => (path.rule_at(now), Count::packet(frame.len())),
            Origin::Probe => (path.rule_at(now).seen_by_packet_probes(), Count::default()),
            Origin::Kernel => (path.rule_at(now), Count::default()),
        };
        let over_limit = limited.is_some_and(|(tcp, max)| {
            let admitted = self.admitted.entry(unordered(pair)).or_default();
            !admitted.admits(pair, tcp, if rule.cut { 0 } else { max })
        });
        let is_of_client = frame.origin() == Origin::Target && frame.from.max(to) >= self.nodes;
        let remember = |path: &mut Path| {
            if is_of_client {
                path.dropped.keep(frame, now);
            }
        };
        if rule.cut {
            path.traffic.add(Effect::Blocked, count);
            remember(path);
            return rule.reject.then(|| frame.rejection()).flatten().into_iter().collect();
        }
        let resets = (rule.reset || over_limit).then(|| frame.resets(to)).flatten();
        if over_limit || resets.is_some() {
            path.traffic.add(Effect::Reset, count);
            if let Some((admitted, tcp)) = self.admitted.get_mut(&unordered(pair)).zip(frame.tcp()) {
                admitted.remove(pair, tcp);
            }
            return resets.map_or_else(|| Vec::from_iter(frame.rejection()), Vec::from);
        }
        if path.chance(rule.loss_percent) {
            path.traffic.add(Effect::Lost, count);
            remember(path);
            return Vec::new();
        }
        let mut due = now;
        if let Some(rate) = rule.bytes_per_s {
            path.traffic.add(Effect::Throttled, count);
            if path.busy_until.since(now) > BACKLOG_MAX {
                remember(path);
                return Vec::new();
            }
            let transmission = Duration::from_nanos(frame.len() as u64 * 1_000_000_000 / rate.max(1));
            path.busy_until = path.busy_until.max(now).plus(transmission);
            due = path.busy_until;
        }
        if !rule.delay.is_zero() || !rule.jitter.is_zero() {
            path.traffic.add(Effect::Delayed, count);
            let jitter = path.rng.random_range(0..=Nanos::from_duration(rule.jitter).0);
            due = due.plus(rule.delay + Duration::from_nanos(jitter));
        }
        // Jitter does not reorder. A probe must not wait behind a backlog, which would look like a cut.
        if frame.origin() != Origin::Probe {
            due = due.max(path.last_due);
            path.last_due = due;
        }
        let held = path.chance(rule.reorder_percent);
        let duplicated = path.chance(rule.duplicate_percent);
        if duplicated {
            path.traffic.add(Effect::Duplicated, count);
        }
        for _ in 0..=u8::from(duplicated) {
            let bytes = frame.addressed_to(to);
            if path.queued_bytes + bytes.len() > QUEUED_BYTES_MAX {
                break;
            }
            path.queued_bytes += bytes.len();
            self.arrivals += 1;
            let due = if held { due.plus(rule.reorder_delay) } else { due };
            let if_overtaken = held.then_some(count);
            let queued = Queued {
                pair,
                bytes,
                if_overtaken,
            };
            self.queue.insert((due, self.arrivals), queued);
        }
        Vec::new()
    }

    /// Returns the departure time of the next frame.
    pub(super) fn next_due(&self) -> Option<Nanos> {
        self.queue.first_key_value().map(|((due, _), _)| *due)
    }

    /// Removes the next frame that is due at `now`.
    pub(super) fn pop_due(&mut self, now: Nanos) -> Option<Vec<u8>> {
        let next = self.queue.first_entry().filter(|next| next.key().0 <= now)?;
        let ((_, arrival), queued) = next.remove_entry();
        let path = self.paths.get_mut(&queued.pair)?;
        path.queued_bytes -= queued.bytes.len();
        if let Some(count) = queued.if_overtaken.filter(|_| arrival < path.newest_sent) {
            path.traffic.add(Effect::Reordered, count);
        }
        path.newest_sent = path.newest_sent.max(arrival);
        Some(queued.bytes)
    }
}

fn unordered((from, to): Pair) -> Pair {
    (from.min(to), from.max(to))
}

#[cfg(test)]
mod tests {
    use etherparse::PacketBuilder;

    use super::*;
    use crate::namespace::{
        addresses::{diverted_mac, ip, mac},
        frame::PROBE,
    };

    const MS: Duration = Duration::from_millis(1);

    /// Returns a datagram from node 0 to node 1 whose IP packet is 28 bytes longer than `payload`.
    fn datagram(payload: &[u8]) -> Vec<u8> {
        let mut bytes = vec![0; 10];
        let udp = PacketBuilder::ethernet2(mac(0), diverted_mac(1)).ipv4(ip(0).octets(), ip(1).octets(), 64);
        udp.udp(1, 2).write_to_vec(&mut bytes, payload).unwrap();
        bytes
    }

    /// Sends 1,000 numbered packets of 100 bytes, one per millisecond. Returns each departure's number and latency.
    fn run(rule: LinkRule, prefix: &[u8]) -> (Vec<(u16, Duration)>, Traffic) {
        let mut shaper = Shaper::new(2, 2, RngStreams::new(1));
        shaper.set_rule((0, 1), rule, Nanos(0));
        for number in 0..1000_u16 {
            let payload = [prefix, &vec![0; 70 - prefix.len()], &number.to_be_bytes()].concat();
            let bytes = datagram(&payload);
            shaper.receive(&Frame::parse(&bytes).unwrap(), Nanos::from_millis(number.into()));
        }
        let mut sent = Vec::new();
        while let Some(due) = shaper.next_due() {
            let number = u16::from_be_bytes(*shaper.pop_due(due).unwrap().last_chunk().unwrap());
            sent.push((number, due.since(Nanos::from_millis(number.into()))));
        }
        (sent, shaper.traffic((0, 1)).unwrap().clone())
    }

    fn rule(set: impl FnOnce(&mut LinkRule)) -> LinkRule {
        let mut rule = LinkRule::default();
        set(&mut rule);
        rule
    }

    #[test]
    fn jitter_stays_in_range_and_keeps_order() {
        let (sent, traffic) = run(rule(|it| (it.delay, it.jitter) = (25 * MS, 10 * MS)), b"");
        assert!(sent.iter().map(|it| it.0).eq(0..1000));
        assert!(sent.iter().all(|it| (25 * MS..=35 * MS).contains(&it.1)));
        assert!(sent.iter().any(|it| it.1 > 33 * MS));
        assert_eq!(
            traffic.count(Effect::Delayed).to_string(),
            "1000 packets and 100000 bytes"
        );
    }

    #[test]
    fn counters_match_what_happened_to_packets() {
        let (sent, traffic) = run(rule(|it| it.loss_percent = 20), b"");
        assert_eq!(traffic.count(Effect::Lost).packets, 1000 - sent.len() as u64);
        assert!((750..850).contains(&sent.len()), "{}", sent.len());

        let (sent, traffic) = run(rule(|it| it.duplicate_percent = 20), b"");
        assert_eq!(traffic.count(Effect::Duplicated).packets, sent.len() as u64 - 1000);
        assert!((1150..1250).contains(&sent.len()), "{}", sent.len());

        let (sent, traffic) = run(rule(|it| (it.reorder_percent, it.reorder_delay) = (20, 5 * MS)), b"");
        let late = (0..1000).filter(|i| sent[..*i].iter().any(|earlier| earlier.0 > sent[*i].0));
        assert_eq!(traffic.count(Effect::Reordered).packets, late.clone().count() as u64);
        assert!((150..250).contains(&late.count()));
    }

    #[test]
    fn held_packet_that_is_not_overtaken_does_not_count() {
        let (_, traffic) = run(rule(|it| (it.reorder_percent, it.reorder_delay) = (50, MS / 2)), b"");
        assert!(traffic.count(Effect::Reordered).is_zero());
    }

    #[test]
    fn bandwidth_limit_paces_packets_and_bounds_the_backlog() {
        let (sent, _) = run(rule(|it| it.bytes_per_s = Some(10_000)), b"");
        // 100 packets leave during the second, and 50 more fit in the backlog.
        assert!((149..=151).contains(&sent.len()), "{}", sent.len());
        assert!(sent.iter().all(|it| it.1 <= BACKLOG_MAX + 10 * MS));
    }

    #[test]
    fn cut_blocks_until_it_expires_and_does_not_count_probes() {
        let cut = LinkRule::cut_until(Nanos::from_millis(400));
        let (sent, traffic) = run(cut, b"");
        assert!(sent.iter().map(|it| it.0).eq(400..1000));
        assert_eq!(traffic.count(Effect::Blocked).packets, 400);
        let (sent, traffic) = run(cut, PROBE);
        assert_eq!(sent.len(), 600);
        assert!(traffic.count(Effect::Blocked).is_zero());
    }

    #[test]
    fn broadcast_is_not_client_traffic() {
        let mut shaper = Shaper::new(2, 3, RngStreams::new(1));
        let mut bytes = datagram(b"x");
        bytes[10..16].fill(0xff);
        let blocked = [1, 2].map(|to| {
            shaper.set_rule((0, to), LinkRule::CUT, Nanos(0));
            shaper.receive(&Frame::parse(&bytes).unwrap(), Nanos(0));
            shaper.traffic((0, to)).unwrap().count(Effect::Blocked).packets
        });
        assert_eq!(blocked, [1, 0]);
    }

    #[test]
    fn heal_releases_queued_packets() {
        let mut shaper = Shaper::new(2, 2, RngStreams::new(1));
        shaper.set_rule((0, 1), rule(|it| it.delay = 1000 * MS), Nanos(0));
        shaper.receive(&Frame::parse(&datagram(b"x")).unwrap(), Nanos(0));
        assert!(shaper.pop_due(Nanos(5)).is_none());
        shaper.set_rule((0, 1), LinkRule::default(), Nanos(5));
        assert!(shaper.pop_due(Nanos(5)).is_some());
    }
}
