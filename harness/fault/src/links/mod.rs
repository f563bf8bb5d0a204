//! Applies and verifies link rules. Each link direction gets the merged rules of all active faults, so healing one
//! fault leaves the others in effect.

mod error;
mod tally;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use firedrill_backend::{
    Backend, BackendError, Direction, Endpoint, LinkId, LinkRule, PROBE_BYTES_MAX, Plane, ProbeResult, SharedBackend,
    Traffic,
};
use firedrill_core::{
    base::{Nanos, RunClock, lock, millis},
    target::split_qualified,
};

use self::{
    error::{LinkError, ProbeError},
    tally::Tally,
};
use crate::{Application, SharedNetwork, evidence::Evidence};

/// Link rules by link and direction.
pub type LinkRules = BTreeMap<(LinkId, Direction), LinkRule>;

/// How long a probe byte must be missing, while one on an open path arrives, to count as blocked.
const BLOCKED_AFTER: Duration = Duration::from_millis(10);
/// Pseudo fault ID under which the baseline latency rules are stored.
const BASE_LATENCY_ID: &str = "distance";
/// Timeout for a probe in an open direction, in addition to its configured delay.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum probe rounds when verifying packet loss. Enough for a loss rate of 1%.
const ROUNDS_MAX: usize = 1000;

/// One direction of a link.
type Half = (LinkId, Direction);

/// Manages the link rules of active faults.
#[derive(Clone)]
pub(crate) struct Network {
    backend: Arc<dyn Backend>,
    clock: RunClock,
    /// The system's name, if it shares the network. `active` then holds the rules of all systems, by qualified names.
    shared_as: Option<String>,
    active: Arc<Mutex<ActiveRules>>,
    applications: Arc<[Application]>,
    /// By fault ID.
    tallies: Arc<Mutex<BTreeMap<String, BTreeMap<Part, Tally>>>>,
    client_traffic_required: Arc<AtomicBool>,
}

/// A part of a fault's links on which the fault must affect traffic. The most specific comes last.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Part {
    All,
    /// The links within and between the systems of this application.
    Application(String),
    /// The links from the harness's own clients.
    Clients,
}

/// The rules on each link direction, by fault ID.
pub(crate) type ActiveRules = BTreeMap<Half, BTreeMap<String, LinkRule>>;

impl Network {
    pub(crate) fn new(backend: Arc<dyn Backend>, clock: RunClock, shared: Option<(&SharedNetwork, &str)>) -> Self {
        Self {
            backend,
            clock,
            shared_as: shared.map(|it| it.1.to_owned()),
            active: shared.map(|it| Arc::clone(&it.0.rules)).unwrap_or_default(),
            tallies: Arc::default(),
            applications: shared.map(|it| Arc::clone(&it.0.applications)).unwrap_or_default(),
            client_traffic_required: Arc::default(),
        }
    }

    /// Returns the name under which `active` holds `half`.
    fn key(&self, (link, direction): &Half) -> Half {
        let qualified = self
            .shared_as
            .as_ref()
            .map(|it| SharedBackend::qualified_link(link, it));
        (qualified.unwrap_or_else(|| link.clone()), *direction)
    }

    fn keyed(&self, rules: &LinkRules) -> LinkRules {
        rules.iter().map(|(half, rule)| (self.key(half), *rule)).collect()
    }

    /// Makes a fault on client links prove nothing unless it affects traffic there, whatever it does to peer traffic.
    pub(crate) fn require_client_traffic(&self) {
        self.client_traffic_required.store(true, Ordering::Relaxed);
    }

    /// Returns the parts of `rules` that must each affect traffic.
    fn tallied(&self, rules: &LinkRules) -> Vec<(Part, LinkRules)> {
        let mut parts = vec![(Part::All, rules.clone())];
        for application in self.applications.iter() {
            let mut part = rules.clone();
            part.retain(|(link, _), _| match &link.from {
                Endpoint::Node(from) => application.has_node(from) && application.has_node(&link.to),
                // A dependency's own load is no traffic of the application.
                Endpoint::Clients(_) => split_qualified(&link.to).is_some_and(|it| it.1 == application.name),
            });
            // A fault that leaves the application's links alone is meant for other systems.
            if !part.is_empty() && part.len() < rules.len() {
                parts.push((Part::Application(application.name.clone()), part));
            }
        }
        let mut client = rules.clone();
        client.retain(|(link, _), _| link.plane == Plane::Client);
        if !client.is_empty() && self.client_traffic_required.load(Ordering::Relaxed) {
            parts.push((Part::Clients, client));
        }
        parts
    }

    /// Opens the probe connections for these links before they are cut.
    pub(crate) async fn prepare(&self, rules: &LinkRules) {
        // A probe failure is reported later, during verification.
        let _ = self.probe(&links_of(rules.keys()), 1, BLOCKED_AFTER).await;
    }

    /// Applies `rules` for fault `id` until `expires` and returns the start time. [`Network::verify`] confirms the
    /// effect.
    pub(crate) async fn apply(&self, id: &str, rules: &LinkRules, expires: Nanos) -> Result<Nanos, LinkError> {
        let rules = &self.keyed(rules);
        for (part, its_rules) in self.tallied(rules) {
            let counters = self.traffic(&its_rules).await?;
            let mut tallies = lock(&self.tallies);
            let tally = tallies.entry(id.to_owned()).or_default().entry(part).or_default();
            tally.begin(self.clock.now(), counters);
        }
        let merged = self.add(id, rules, Some(expires));
        // Kernel rules are installed node by node, so the first is in force before the call returns.
        let at = self.clock.now();
        self.backend.links()?.set_rules(&merged).await?;
        Ok(at)
    }

    /// Applies and verifies `rules`.
    pub(crate) async fn install(&self, id: &str, rules: &LinkRules, expires: Nanos) -> Result<Evidence, LinkError> {
        self.verify(&self.keyed(rules), self.apply(id, rules, expires).await?)
            .await
    }

    /// Returns another active fault that drops replies on a link on which fault `id` does.
    pub(crate) fn rival_reply_drop(&self, id: &str) -> Option<String> {
        let active = lock(&self.active);
        let shared = active
            .values()
            .filter(|it| it.get(id).is_some_and(|own| own.drop_reply.is_some()));
        let rival = shared
            .flatten()
            .find(|(other, rule)| *other != id && rule.drop_reply.is_some());
        rival.map(|it| it.0.clone())
    }

    /// Applies `rules` as baseline latency for the rest of the run, in addition to any faults.
    pub(crate) async fn set_base_latency(&self, rules: &LinkRules) -> Result<(), BackendError> {
        let merged = self.add(BASE_LATENCY_ID, &self.keyed(rules), None);
        self.backend.links()?.set_rules(&merged).await.map(drop)
    }

    /// Adds `rules` to the active ones. Returns the merged rules of their link directions.
    fn add(&self, id: &str, rules: &LinkRules, expires: Option<Nanos>) -> Vec<(LinkId, Direction, LinkRule)> {
        let mut active = lock(&self.active);
        for (half, rule) in rules {
            let rule = LinkRule { expires, ..*rule };
            active.entry(half.clone()).or_default().insert(id.to_owned(), rule);
        }
        merged(&active, rules.keys())
    }

    async fn traffic(&self, rules: &LinkRules) -> Result<Traffic, BackendError> {
        self.backend
            .links()?
            .traffic(&Vec::from_iter(rules.keys().cloned()))
            .await
    }

    /// Forgets fault `id`. Returns why it proves nothing, if it missed some or all of the target's traffic.
    pub(crate) fn finish(&self, id: &str) -> Option<String> {
        let tallies = lock(&self.tallies).remove(id)?;
        tallies.into_iter().rev().find_map(|(part, tally)| {
            let problem = tally.problem()?;
            Some(match part {
                Part::All => problem,
                Part::Application(system) => format!(
                    "on the links of `{system}` and its dependencies {problem}; to test only the other systems, name them, as in `partition: {{ groups: [worker, db] }}`"
                ),
                Part::Clients => format!(
                    "on the client plane {problem}; your own client meets it only through `Cluster::client_address`, or `client_link` in gRPC"
                ),
            })
        })
    }

    /// Returns the parts of `rules` that probes can observe.
    fn seen_by_probes(&self, rules: &LinkRules) -> LinkRules {
        let mut seen = rules.clone();
        for ((link, _), rule) in &mut seen {
            if self.backend.links().is_ok_and(|it| it.acts_on_packets(link)) {
                *rule = rule.seen_by_packet_probes();
            }
            (rule.reset, rule.drop_reply) = (false, None);
        }
        seen
    }

    /// Returns the largest delay plus jitter on any link direction.
    fn max_delay(&self) -> Duration {
        let active = lock(&self.active);
        let all = active.keys().map(|half| total_delay(&active, half));
        all.max().unwrap_or_default()
    }

    /// Verifies that `rules`, applied at `since`, took effect: probes are blocked, delayed or throttled as requested.
    async fn verify(&self, rules: &LinkRules, since: Nanos) -> Result<Evidence, LinkError> {
        let mut probed = self.seen_by_probes(rules);
        probed.retain(|_, rule| !rule.is_clear());
        if probed.is_empty() {
            let text = format!("rules are set in {} link directions", rules.len());
            return Ok(Evidence { at: since, text });
        }
        let rules = &probed;
        if rules.values().any(|rule| rule.loss_percent > 0) {
            return self.verify_loss(rules, since).await;
        }
        let links = links_of(rules.keys());
        let bytes = probe_size(rules.values());
        let longest = rules
            .values()
            .map(|rule| rule.min_transit_time(bytes) + rule.jitter)
            .max();
        let longest = longest.unwrap_or_default();
        let cuts = rules.values().any(|rule| rule.cut);
        // Wait longer than any configured delay, so that a delayed byte is not mistaken for a blocked one.
        let blocked_after = BLOCKED_AFTER + self.max_delay();
        let timeout = if cuts { blocked_after } else { longest + PROBE_TIMEOUT };
        let results = self.probe(&links, bytes, timeout).await?;
        let mut slowest: Option<Duration> = None;
        for ((link, direction), rule) in rules {
            let (half, least) = (results[link].half(*direction), rule.min_transit_time(bytes));
            let took = half.arrived.map(|arrived| arrived.since(half.sent));
            slowest = slowest.max(took);
            let problem = match took {
                Some(took) if rule.cut => ProbeError::NotCut(took),
                Some(took) if took < least => ProbeError::TooFast { bytes, took, least },
                None if !rule.cut => ProbeError::Lost { bytes, timeout, least },
                _ => continue,
            };
            return Err(LinkError::Probe(link.clone(), *direction, problem));
        }
        let count = rules.len();
        let text = match slowest {
            None => format!(
                "probes in {count} directions of {} links did not arrive within {blocked_after:?}, while a probe on \
                 an open path did",
                links.len()
            ),
            Some(slowest) if rules.values().any(|rule| rule.bytes_per_s.is_some()) => format!(
                "probes of {bytes} bytes in {count} directions of {} links were throttled as requested; the \
                 slowest took {:.1} ms",
                links.len(),
                millis(slowest)
            ),
            Some(slowest) => format!(
                "probes in {count} directions of {} links were delayed as requested; the slowest took {:.1} ms",
                links.len(),
                millis(slowest)
            ),
        };
        Ok(Evidence {
            at: since,
            text: text + &unprobed_note(&results),
        })
    }

    /// Verifies packet loss by probing until one byte is delayed by a retransmission.
    async fn verify_loss(&self, rules: &LinkRules, since: Nanos) -> Result<Evidence, LinkError> {
        let links = links_of(rules.keys());
        // The threshold is per direction, because links have different latencies.
        let loss_threshold: BTreeMap<&Half, Duration> = {
            let active = lock(&self.active);
            let loss_threshold = |half| LinkRule::RETRANSMIT_TIMEOUT + total_delay(&active, half);
            rules.keys().map(|half| (half, loss_threshold(half))).collect()
        };
        for round in 1..=ROUNDS_MAX {
            let results = self.probe(&links, 1, PROBE_TIMEOUT).await?;
            let is_lost = |half: &&Half| {
                let probed = results[&half.0].half(half.1);
                let arrived = probed.arrived.map(|arrived| arrived.since(probed.sent));
                arrived.is_none_or(|took| took >= loss_threshold[*half])
            };
            if let Some((link, direction)) = rules.keys().find(is_lost) {
                let sent = round * rules.len();
                return Ok(Evidence {
                    at: since,
                    text: format!("one of {sent} probe bytes was lost on {link} {direction:?} and retransmitted"),
                });
            }
        }
        Err(LinkError::NoLoss {
            sent: ROUNDS_MAX * rules.len(),
        })
    }

    /// Returns whether an active fault cuts `half` or limits its connections.
    pub(crate) fn refuses_connections(&self, half: &Half) -> bool {
        let active = lock(&self.active);
        let mut rules = active.get(&self.key(half)).into_iter().flat_map(BTreeMap::values);
        rules.any(|rule| rule.cut || rule.connections_max.is_some())
    }

    /// Removes the rules of fault `id` and waits until probes pass in every direction that no other fault cuts.
    /// The evidence starts with the traffic that the fault affected.
    pub(crate) async fn lift(&self, id: &str, rules: &LinkRules) -> Result<Evidence, LinkError> {
        // Read the counters first, because removing a kernel rule removes its counter. A failure must not stop the heal.
        let (rules, mut affected) = (&self.keyed(rules), None);
        for (part, its_rules) in self.tallied(rules) {
            let counters = self.traffic(&its_rules).await;
            let mut tallies = lock(&self.tallies);
            let tally = tallies.get_mut(id).and_then(|it| it.get_mut(&part));
            let text = tally.map(|tally| tally.end(&its_rules, counters));
            affected = affected.or(text);
        }
        let mut evidence = self.remove(id, &self.seen_by_probes(rules)).await?;
        evidence.text.insert_str(0, &affected.unwrap_or_default());
        Ok(evidence)
    }

    async fn remove(&self, id: &str, rules: &LinkRules) -> Result<Evidence, LinkError> {
        let (merged, free) = {
            let mut active = lock(&self.active);
            for half in rules.keys() {
                if let Some(faults) = active.get_mut(half) {
                    faults.remove(id);
                    if faults.is_empty() {
                        active.remove(half);
                    }
                }
            }
            let free: BTreeSet<Half> = rules.keys().filter(|half| !is_cut(&active, half)).cloned().collect();
            (merged(&active, rules.keys()), free)
        };
        let longest = merged
            .iter()
            .map(|(_, _, rule)| rule.delay + rule.jitter)
            .max()
            .unwrap_or_default();
        let lifted = self.backend.links()?.set_rules(&merged).await?;
        let held = rules.len() - free.len();
        let suffix = match held {
            0 => String::new(),
            held => format!("; {held} directions are still cut by other faults"),
        };
        if free.is_empty() {
            return Ok(Evidence {
                at: lifted,
                text: format!("rules removed{suffix}"),
            });
        }
        let links = links_of(free.iter());
        let deadline = self.clock.now().plus(longest + PROBE_TIMEOUT);
        // Verify that throughput has recovered, unless another fault still limits it. Use large probes only if no
        // direction is cut, because they would pile up there.
        let bytes = if held == 0 { probe_size(rules.values()) } else { 1 };
        let remaining: BTreeMap<Half, LinkRule> = merged
            .iter()
            .map(|(link, direction, rule)| ((link.clone(), *direction), *rule))
            .collect();
        let is_throttled = |half: &Half, took: Duration| {
            let (old_minimum, new_minimum) = (
                rules[half].min_transit_time(bytes),
                remaining[half].min_transit_time(bytes),
            );
            bytes > 1 && new_minimum < old_minimum && took >= old_minimum
        };
        // A probe never completes on a link whose other direction is still cut, so probe in short rounds.
        let mut missing = free;
        let mut at = lifted;
        let mut probed = BTreeMap::new();
        loop {
            let timeout = if held == 0 {
                deadline.since(self.clock.now())
            } else {
                BLOCKED_AFTER + longest
            };
            let results = self.probe(&links_of(missing.iter()), bytes, timeout).await?;
            missing.retain(|missed| {
                let half = results[&missed.0].half(missed.1);
                let through = half
                    .arrived
                    .filter(|arrived| !is_throttled(missed, arrived.since(half.sent)));
                at = at.max(through.unwrap_or(at));
                through.is_none()
            });
            probed.extend(results);
            if missing.is_empty() {
                return Ok(Evidence {
                    at,
                    text: format!(
                        "probes pass on all {} links again{suffix}{}",
                        links.len(),
                        unprobed_note(&probed)
                    ),
                });
            }
            if self.clock.now() >= deadline {
                let names: Vec<String> = missing.iter().map(|(link, half)| format!("{link} {half:?}")).collect();
                return Err(LinkError::StillBlocked { directions: names });
            }
        }
    }

    async fn probe(
        &self,
        links: &[LinkId],
        bytes: usize,
        timeout: Duration,
    ) -> Result<BTreeMap<LinkId, ProbeResult>, LinkError> {
        let results = self.backend.links()?.probe(links, bytes, timeout).await?;
        Ok(links.iter().cloned().zip(results).collect())
    }
}

/// Returns the probe size for `rules`: one byte, or 200 ms worth of bytes under a bandwidth limit.
fn probe_size<'a>(rules: impl Iterator<Item = &'a LinkRule>) -> usize {
    let widest = rules.filter_map(|rule| rule.bytes_per_s).max();
    widest.map_or(1, |rate| {
        usize::try_from(rate / 5).map_or(PROBE_BYTES_MAX, |bytes| bytes.clamp(1, PROBE_BYTES_MAX))
    })
}

/// Returns a suffix for the evidence text that counts the links that could not be probed.
fn unprobed_note(results: &BTreeMap<LinkId, ProbeResult>) -> String {
    match results.values().filter(|it| !it.tried).count() {
        0 => String::new(),
        count => format!("; {count} of the links were not probed because a node is down"),
    }
}

fn links_of<'a>(halves: impl Iterator<Item = &'a Half>) -> Vec<LinkId> {
    let links: BTreeSet<LinkId> = halves.map(|(link, _)| link.clone()).collect();
    links.into_iter().collect()
}

/// Returns the total delay plus jitter configured on `half`.
fn total_delay(active: &ActiveRules, half: &Half) -> Duration {
    let rules = active.get(half).into_iter().flat_map(BTreeMap::values);
    rules.map(|rule| rule.delay + rule.jitter).sum()
}

fn is_cut(active: &ActiveRules, half: &Half) -> bool {
    active
        .get(half)
        .is_some_and(|faults| faults.values().any(|rule| rule.cut))
}

/// Returns the merged rule of all faults for each of `halves`.
fn merged<'a>(active: &ActiveRules, halves: impl Iterator<Item = &'a Half>) -> Vec<(LinkId, Direction, LinkRule)> {
    halves
        .map(|half| {
            let rules = active.get(half).into_iter().flat_map(BTreeMap::values);
            let rule = rules.fold(LinkRule::default(), |sum, rule| LinkRule {
                cut: sum.cut || rule.cut,
                reject: sum.reject || rule.reject,
                reset: sum.reset || rule.reset,
                drop_reply: sum.drop_reply.or(rule.drop_reply),
                reorder_percent: sum.reorder_percent.max(rule.reorder_percent),
                reorder_delay: sum.reorder_delay.max(rule.reorder_delay),
                duplicate_percent: sum.duplicate_percent.max(rule.duplicate_percent),
                delay: sum.delay + rule.delay,
                jitter: sum.jitter + rule.jitter,
                // Losses are independent: one rule can drop what the other lets through.
                loss_percent: sum.loss_percent + rule.loss_percent - sum.loss_percent * rule.loss_percent / 100,
                bytes_per_s: sum.bytes_per_s.into_iter().chain(rule.bytes_per_s).min(),
                connections_max: sum.connections_max.into_iter().chain(rule.connections_max).min(),
                expires: sum.expires.max(rule.expires),
            });
            (half.0.clone(), half.1, rule)
        })
        .collect()
}
