//! Attaches to a cluster that is already running, and separates this run from earlier ones.
//!
//! The cluster keeps the accounts, placement and finished operations of earlier runs. Each run therefore uses its own
//! phone numbers, reads the placement from the cluster, and leaves earlier operations out of its history.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    path::PathBuf,
    time::Duration,
};

use firedrill_backend::{BoxError, NodeSpec, Plane, Ready, ReadyCheck, START_TIMEOUT, StopPolicy};
use firedrill_core::{
    base::RunClock,
    history::Placement,
    target::{Topology, TopologyNode, group_of},
};
use firedrill_proto::chat::v1::{OperationPhase, PlacementStatus, Role, StatusResponse};
use firedrill_system::SystemError;
use target_service::client::{ChannelOptions, Channels, Client};

use super::{
    CLIENT_PORT, MessagingSpec, OBSERVE_TIMEOUT,
    layout::{self, Layout, NodeLayout, node_name},
    nodes::statuses,
    shard_map::ConversationShards,
};

/// How long the cluster may take to become idle and to answer on every node.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// What distinguishes this run from earlier ones on the same cluster.
#[derive(Debug, Default)]
pub(super) struct Attachment {
    /// Digits that end each phone number of this run. A collision is detected by the `preexisting-account` check.
    pub(super) phone_suffix: String,
    /// The newest replica move and handoff before this run.
    last_move: Option<u64>,
    last_handoff: Option<u64>,
}

impl Attachment {
    fn after(statuses: &[StatusResponse], phone_suffix: String) -> Self {
        let placements = statuses.iter().filter_map(|status| status.placement.as_ref());
        let moves = placements.clone().flat_map(|it| &it.operations);
        Self {
            phone_suffix,
            last_move: moves.filter_map(|it| Some(it.operation.as_ref()?.id)).max(),
            last_handoff: placements.flat_map(|it| &it.handoffs).map(|it| it.id).max(),
        }
    }

    /// Removes the operations of earlier runs, which would otherwise count as evidence for this one.
    pub(super) fn without_earlier_operations(&self, mut placement: Placement) -> Placement {
        placement.moves.retain(|it| Some(it.id) > self.last_move);
        placement.hand_overs.retain(|it| Some(it.id) > self.last_handoff);
        placement
    }
}

/// Finds the nodes' containers and links the clients to them.
pub(super) async fn lay_out(
    site: &layout::LayoutContext<'_>,
    spec: &MessagingSpec,
    topology: &Topology,
) -> Result<Layout, SystemError> {
    let mut nodes = BTreeMap::new();
    for (id, node) in (1u64..).zip(&topology.nodes) {
        let reserved = site.backend.network()?.reserve(&node.name, &[Plane::Client]).await?;
        let no_address = || SystemError::Unavailable(format!("{} has no address", node.name));
        let client_listen = SocketAddr::new(reserved.first().ok_or_else(no_address)?.ip(), CLIENT_PORT);
        let layout = NodeLayout {
            spec: node_spec(node, id, client_listen),
            files: None,
            id,
            client_listen,
        };
        nodes.insert(node.name.clone(), layout);
    }
    layout::with_client_links(site, nodes, spec, |node| node.client_listen).await
}

fn node_spec(node: &TopologyNode, id: u64, address: SocketAddr) -> NodeSpec {
    let answers = move || async move {
        let channels = Channels::new([(id, address.to_string())].into(), ChannelOptions::default());
        let client = Client::new(channels).with_timeout(OBSERVE_TIMEOUT).traced_under(None);
        match client.status(id).await?.node {
            node if node == id => Ok(()),
            node => Err(BoxError::from(format!("node {node} now has the address {address}"))),
        }
    };
    NodeSpec {
        name: node.name.clone(),
        zone: node.zone.clone(),
        image: None,
        program: PathBuf::new(),
        args: Vec::new(),
        env: BTreeMap::new(),
        dir: PathBuf::new(),
        disk: None,
        // Its address disappears when it stops, so its ports never refuse connections.
        listens: Vec::new(),
        ready: Ready::Check(ReadyCheck::new(format!("status of {address}"), answers)),
        start_timeout: START_TIMEOUT,
        stop: StopPolicy::default(),
    }
}

/// Waits until the cluster is idle, checks that it matches `topology`, and replaces the assumed placement with its own.
pub(super) async fn survey(
    direct: &Client,
    topology: &mut Topology,
    shard_map: &ConversationShards,
) -> Result<Attachment, SystemError> {
    let clock = RunClock::start();
    let deadline = clock.now().plus(IDLE_TIMEOUT);
    let statuses = loop {
        let statuses = statuses(direct).await;
        if let Some(difference) = statuses.iter().find_map(|status| difference(status, topology)) {
            return Err(SystemError::Invalid(difference));
        }
        match why_not_idle(&statuses, topology) {
            None => break statuses,
            Some(why) if clock.now() >= deadline => {
                return Err(SystemError::Unavailable(format!(
                    "after {IDLE_TIMEOUT:?}, {why}; see `target-service status`"
                )));
            }
            Some(_) => clock.sleep(POLL_INTERVAL).await,
        }
    };
    let shards = statuses.iter().flat_map(|status| &status.shards);
    for shard in shards.filter(|shard| shard.role() == Role::Leader) {
        let voters = shard.voters.iter().copied().map(node_name);
        topology.groups.insert(group_of(shard.shard), voters.collect());
    }
    let placements = statuses.iter().filter_map(|status| status.placement.as_ref());
    placements.for_each(|placement| shard_map.update(placement));
    // It must not depend on the seed. Seven digits bring a number to the service's maximum length.
    let phone_suffix = format!("{:07}", clock.origin_monotonic_ns() / 1000 % 10_000_000);
    Ok(Attachment::after(&statuses, phone_suffix))
}

/// Describes how a node differs from the scenario.
fn difference(status: &StatusResponse, topology: &Topology) -> Option<String> {
    let name = node_name(status.node);
    let members = status.placement.iter().flat_map(|placement| &placement.nodes);
    let is_listed = |id: &u64| topology.nodes.iter().any(|node| node.name == node_name(*id));
    let zone = topology
        .nodes
        .iter()
        .find(|node| node.name == name)
        .map(|node| &node.zone);
    if let Some(id) = members.map(|it| it.node).chain([status.node]).find(|id| !is_listed(id)) {
        Some(format!("the running cluster also has the node n{id}; raise `nodes`"))
    } else if status.shards_total as usize != topology.groups.len() {
        let shards = status.shards_total;
        Some(format!(
            "the running cluster has {shards} shards; set `shards: {shards}`"
        ))
    } else {
        let assumed = zone.filter(|zone| !zone.is_empty() && **zone != status.zone)?;
        Some(format!(
            "{name} runs in the zone `{}`, not `{assumed}`; correct or remove `zones`",
            status.zone
        ))
    }
}

fn why_not_idle(statuses: &[StatusResponse], topology: &Topology) -> Option<String> {
    let answered: BTreeSet<_> = statuses.iter().map(|status| node_name(status.node)).collect();
    if let Some(node) = topology.nodes.iter().find(|node| !answered.contains(&node.name)) {
        return Some(format!("{} does not answer on port {CLIENT_PORT}", node.name));
    }
    let shards = statuses.iter().flat_map(|status| &status.shards);
    let led = shards.filter(|shard| shard.role() == Role::Leader);
    let led: BTreeSet<_> = led.map(|shard| group_of(shard.shard)).collect();
    if let Some(group) = topology.groups.keys().find(|group| !led.contains(*group)) {
        return Some(format!("{group} has no leader"));
    }
    let mut placements = statuses.iter().filter_map(|status| status.placement.as_ref());
    placements
        .any(is_migrating)
        .then(|| "an earlier operation is still in progress".to_owned())
}

fn is_migrating(placement: &PlacementStatus) -> bool {
    let moves = placement.operations.iter().filter_map(|it| it.operation.as_ref());
    let migrations = placement.migrations.iter().filter_map(|it| it.migration.as_ref());
    let mut phases = (moves.map(|it| it.phase()))
        .chain(migrations.map(|it| it.phase()))
        .chain(placement.handoffs.iter().map(|it| it.phase()));
    phases.any(|phase| !matches!(phase, OperationPhase::Done | OperationPhase::Aborted))
}

#[cfg(test)]
mod tests {
    use firedrill_proto::chat::v1::{OperationStatus, PlacementOperation, ShardStatus};

    use super::{super::status::translate, *};

    /// Returns the status of a node that leads the only shard and knows moves in these `phases`, numbered from 1.
    fn status(phases: &[OperationPhase]) -> StatusResponse {
        let operation = |(id, phase): (u64, &OperationPhase)| OperationStatus {
            operation: Some(PlacementOperation {
                id,
                phase: (*phase).into(),
                ..PlacementOperation::default()
            }),
            progress: None,
        };
        StatusResponse {
            node: 1,
            zone: "a".to_owned(),
            shards_total: 1,
            shards: vec![ShardStatus {
                role: Role::Leader.into(),
                ..ShardStatus::default()
            }],
            placement: Some(PlacementStatus {
                operations: (1..).zip(phases).map(operation).collect(),
                ..PlacementStatus::default()
            }),
            ..StatusResponse::default()
        }
    }

    fn topology(nodes: u32, shards: u32, zone: &str) -> Topology {
        layout::topology(&layout::tests::spec(
            nodes,
            &[zone],
            serde_json::json!({ "shards": shards }),
        ))
    }

    #[test]
    fn only_later_moves_are_reported() {
        let attachment = Attachment::after(&[status(&[OperationPhase::Done])], String::new());
        let later = translate(&status(&[OperationPhase::Done; 2]), &attachment);
        assert_eq!(
            Vec::from_iter(later.placement.unwrap().moves.iter().map(|it| it.id)),
            [2]
        );
    }

    #[test]
    fn cluster_must_match_the_scenario_and_be_idle() {
        let idle = status(&[OperationPhase::Done]);
        assert_eq!(difference(&idle, &topology(1, 1, "a")), None);
        assert!(difference(&idle, &topology(1, 2, "a")).unwrap().contains("`shards: 1`"));
        assert!(difference(&idle, &topology(1, 1, "b")).unwrap().contains("`zones`"));
        let why = |status, nodes| why_not_idle(&[status], &topology(nodes, 1, "a"));
        assert_eq!(why(idle.clone(), 1), None);
        assert!(why(idle, 2).unwrap().starts_with("n2 does not answer"));
        assert!(
            why(status(&[OperationPhase::Aborting]), 1)
                .unwrap()
                .contains("in progress")
        );
    }
}
