//! The status page's polling loop: queries each node and gateway directly, and probes each shard through the user path.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use chat_node::Reason;
use chat_state::{chat::ids, env::Clock};
use firedrill_proto::chat::v1::{
    AcknowledgeRequest, Caller, ChangeGroupRequest, GatewayAddress, GroupChangeKind, OpenRequest, OpenSessionRequest,
    PresenceRequest, RequestCodeRequest, Role, SendRequest, SignUpRequest, StatusResponse,
};

use super::{PageConfig, baseline::Baseline, lock};
use crate::{
    client::{
        Attempt, CallError, ChannelOptions, Channels, Client, DiscoveryServiceClient, EdgeClient, GatewayPool, Router,
    },
    statuspage::{BoardOptions, StatusBoard},
};

/// Phone number of the canary account, which no load uses.
const PHONE: &str = "+997000000002";
/// Device id of the canary account.
const DEVICE: u32 = 1;
/// Candidate group ids to try per shard. Far more than needed to hit a shard's last remaining slot.
const TRIES_MAX: u64 = 64 * ids::SLOTS_PER_SHARD as u64;

/// Number of rounds for which the canary resends the same message, so that probes do not fill the disks.
const REPEATS: u32 = 100;

/// Polls the service and records the results on the board.
pub(super) struct Monitor {
    board: Arc<Mutex<StatusBoard>>,
    baseline: Baseline,
    clock: Clock,
    interval: Duration,
    shards: u32,
    nodes: Client,
    gateways: BTreeMap<String, EdgeClient>,
    gateway_pool: Option<GatewayPool>,
    /// Changes every round, so that no single gateway determines the result.
    lane: u64,
    canary: Canary,
    /// The highest shard map epoch that a node has reported.
    epoch: u64,
}

/// The page's own account, with a single-member group on each shard. It sends to them to probe writes, and acknowledges
/// the messages so that it leaves no backlog.
struct Canary {
    caller: Option<Caller>,
    /// The shard of each group is looked up in the map, because conversations can move.
    groups: Vec<Group>,
    client_id: u64,
}

/// One of the canary's groups.
struct Group {
    id: u64,
    /// Id of the current probe message. Each resend goes through the log, but the message is stored once.
    client_id: u64,
    /// Number of sends so far.
    sent: u32,
}

fn shard_name(shard: u32) -> String {
    format!("shard:{shard}")
}

fn node_name(id: u64) -> String {
    format!("n{id}")
}

/// Returns the backlog of the shards that a node leads.
fn backlog_of(status: &StatusResponse) -> u64 {
    let led = status.shards.iter().filter(|shard| shard.role() == Role::Leader);
    led.map(|shard| shard.outbox_backlog + shard.delivery_backlog).sum()
}

impl Monitor {
    /// Creates a board for the components in `config`.
    pub(super) fn board(config: &PageConfig) -> StatusBoard {
        StatusBoard::new(
            config.nodes.keys().map(|id| node_name(*id)).collect(),
            config.gateways.keys().cloned().collect(),
            (0..config.shards).map(shard_name).collect(),
            BoardOptions {
                processes_only: config.inject_bug.is_some(),
                fresh_for: Duration::from_millis(config.fresh_ms),
                hold: Duration::from_millis(config.hold_ms),
                backlog_threshold: config.backlog_threshold,
            },
        )
    }

    /// Creates the monitor. Must be called on a tokio runtime.
    pub(super) fn new(config: &PageConfig, board: Arc<Mutex<StatusBoard>>, baseline: Baseline, clock: &Clock) -> Self {
        let interval = Duration::from_millis(config.ask_ms);
        let options = ChannelOptions {
            connections_per_node: 1,
            connect_timeout: interval / 2,
            ..ChannelOptions::default()
        };
        let nodes = Client::new(Channels::new(config.nodes.clone(), options))
            .with_timeout(interval)
            .traced_under(None);
        let gateways = config
            .gateways
            .iter()
            .map(|(name, address)| (name.clone(), EdgeClient::new(address, interval / 2, interval)));
        let gateway_pool = config.directory.as_ref().map(|address| {
            let discovery = DiscoveryServiceClient::new(address, interval / 2).for_service(&config.service);
            GatewayPool::new(discovery, "", options, clock.clone())
        });
        Self {
            board,
            baseline,
            clock: clock.clone(),
            interval,
            shards: config.shards,
            nodes,
            gateways: gateways.collect(),
            gateway_pool,
            lane: 0,
            canary: Canary {
                caller: None,
                groups: Vec::new(),
                // Higher than any id used by an earlier incarnation.
                client_id: clock.wall_ms().saturating_mul(1000),
            },
            epoch: 0,
        }
    }

    /// Polls in rounds and never returns. A slow round delays the next, and observations age in the meantime.
    pub(super) async fn run(mut self) {
        loop {
            let started = self.clock.now();
            self.poll_nodes().await;
            self.poll_gateways().await;
            self.probe_shards().await;
            // Evaluate after every round, even without readers, because the hold period needs continuous evaluation.
            let now = self.clock.now();
            let report = lock(&self.board).evaluate(now);
            tracing::debug!(status = ?report.health(), reasons = ?report.reasons, "evaluated the status");
            self.save_baseline().await;
            self.clock.sleep_until(started + self.interval).await;
        }
    }

    /// Persists the session baseline on a blocking thread.
    async fn save_baseline(&mut self) {
        let (mut baseline, before) = (self.baseline.clone(), lock(&self.board).baseline_sessions());
        let saved = crate::host::blocking(move || {
            baseline.save(before);
            baseline
        });
        if let Ok(baseline) = saved.await {
            self.baseline = baseline;
        }
    }

    async fn poll_nodes(&mut self) {
        let ids: Vec<u64> = self.nodes.channels().nodes().collect();
        let mut requests = tokio::task::JoinSet::new();
        for id in ids {
            let nodes = self.nodes.clone();
            requests.spawn(async move { (id, nodes.status(id).await) });
        }
        while let Some(Ok((id, answer))) = requests.join_next().await {
            if let Ok(status) = &answer {
                self.epoch = self.epoch.max(status.map_epoch);
            }
            let observation = answer.map(|status| backlog_of(&status));
            lock(&self.board).record_node(&node_name(id), observation, self.clock.now());
        }
    }

    async fn poll_gateways(&self) {
        let mut requests = tokio::task::JoinSet::new();
        for (name, gateway) in &self.gateways {
            let (name, gateway) = (name.clone(), gateway.clone());
            requests.spawn(async move { (name, gateway.gateway_status().await.map(|it| it.sessions)) });
        }
        while let Some(Ok((name, observation))) = requests.join_next().await {
            lock(&self.board).record_gateway(&name, observation, self.clock.now());
        }
    }

    async fn probe_shards(&mut self) {
        self.lane = self.lane.wrapping_add(1);
        let (endpoint, client) = match self.user_path().await {
            Ok(user_path) => user_path,
            Err(error) => {
                for shard in 0..self.shards {
                    self.record_probe(shard, Err(error.clone()));
                }
                return;
            }
        };
        for shard in 0..self.shards {
            let served = self.canary.send(&client, shard).await;
            if let (Some(endpoint), Some(gateway_pool)) = (&endpoint, &self.gateway_pool) {
                gateway_pool.record_outcome(endpoint, &served);
            }
            self.record_probe(shard, served);
        }
        if let Err(error) = self.canary.acknowledge_all(&client).await {
            tracing::debug!(%error, "failed to acknowledge the canary's messages");
        }
    }

    fn record_probe(&self, shard: u32, served: Result<(), CallError>) {
        lock(&self.board).record_probe(&shard_name(shard), served, self.clock.now());
    }

    /// Returns a client on the user path: through a discovered gateway, or direct if discovery is not configured.
    async fn user_path(&self) -> Result<(Option<GatewayAddress>, Client), CallError> {
        let (endpoint, client) = match &self.gateway_pool {
            None => (None, self.nodes.clone()),
            Some(gateway_pool) => {
                let connection = gateway_pool.endpoint(self.lane).await?;
                (Some(connection.endpoint), connection.client.with_timeout(self.interval))
            }
        };
        let client = client.traced_under(None);
        // A gateway routes with its own map and never reports ours as stale.
        if client.router().needs_map() || client.router().epoch() < self.epoch {
            let mapped = client.refresh_routes().await;
            if let (Some(endpoint), Some(gateway_pool)) = (&endpoint, &self.gateway_pool) {
                gateway_pool.record_outcome(endpoint, &mapped);
            }
            mapped?;
        }
        Ok((endpoint, client))
    }
}

/// Probes a shard with a linearizable read for a nonexistent user. Only the leader can return `NoSuchDevice`.
async fn probe_read(client: &Client, shard: u32) -> Result<(), CallError> {
    let request = PresenceRequest {
        user: u64::from(shard) << 48,
        ..PresenceRequest::default()
    };
    match client.call(request).await.outcome {
        Ok(_) => Ok(()),
        Err(CallError::Refused(refusal)) if refusal.reason == Reason::NoSuchDevice => Ok(()),
        Err(error) => Err(error),
    }
}

impl Group {
    const fn new(id: u64) -> Self {
        Self {
            id,
            client_id: 0,
            sent: 0,
        }
    }
}

impl Canary {
    /// Sends a probe message on `shard`, creating the session and the group if needed.
    async fn send(&mut self, client: &Client, shard: u32) -> Result<(), CallError> {
        let caller = self.session(client).await?;
        if self.group_on(shard, client.router()).is_none() {
            match self.next_group(&caller, shard, client.router()) {
                Some(client_id) => self.make_group(client, &caller, client_id).await?,
                // All of the shard's conversations have moved away, but it still has accounts.
                None => return probe_read(client, shard).await,
            }
        }
        let next_id = self.client_id + 1;
        let Some(group) = self.group_on(shard, client.router()) else {
            // The map changed. The next round finds or creates another group.
            return probe_read(client, shard).await;
        };
        if group.sent.is_multiple_of(REPEATS) {
            group.client_id = next_id;
        }
        group.sent = group.sent.wrapping_add(1);
        let (group, client_id) = (group.id, group.client_id);
        self.client_id = next_id;
        let request = SendRequest {
            sender: caller.user,
            device: caller.device,
            session: caller.session,
            client_id,
            body: b"is anybody there".as_slice().into(),
            group,
            ..SendRequest::default()
        };
        let sent = client.call(request).await;
        self.check_session(sent).map(drop)
    }

    async fn session(&mut self, client: &Client) -> Result<Caller, CallError> {
        if let Some(caller) = &self.caller {
            return Ok(*caller);
        }
        let signed_up = match client.sign_up(PHONE).await.outcome {
            // The service requires phone verification.
            Err(CallError::Refused(refusal)) if refusal.reason == Reason::WrongCode => {
                let (phone, epoch) = (PHONE.to_owned(), 0);
                let request = RequestCodeRequest {
                    phone: phone.clone(),
                    epoch,
                };
                let code = client.call(request).await.outcome?.code;
                client.call(SignUpRequest { phone, epoch, code }).await.outcome?
            }
            outcome => outcome?,
        };
        let user = signed_up.user;
        self.client_id += 1;
        let login = OpenSessionRequest {
            user,
            device: DEVICE,
            client_nonce: self.client_id,
            credential: signed_up.credential,
            epoch: 0,
        };
        let opened = client.call(login).await.outcome?;
        let caller = Caller {
            user,
            device: DEVICE,
            session: opened.session,
        };
        self.caller = Some(caller);
        Ok(caller)
    }

    /// Returns a canary group whose home is currently `shard`.
    fn group_on(&mut self, shard: u32, map: &Router) -> Option<&mut Group> {
        let mut groups = self.groups.iter_mut();
        groups.find(|group| map.shard_of_conversation(group.id) == shard)
    }

    /// Returns the next client id whose derived group id falls on `shard`, or `None` if the shard has no conversation
    /// slots.
    fn next_group(&self, caller: &Caller, shard: u32, map: &Router) -> Option<u64> {
        let id = |client_id| ids::group_id(caller.user, caller.device, client_id);
        let tries = TRIES_MAX.saturating_mul(u64::from(map.shards()));
        let from = self.client_id + 1;
        (from..from.saturating_add(tries)).find(|client_id| map.shard_of_conversation(id(*client_id)) == shard)
    }

    async fn make_group(&mut self, client: &Client, caller: &Caller, client_id: u64) -> Result<(), CallError> {
        self.client_id = client_id;
        let request = ChangeGroupRequest {
            caller: Some(*caller),
            client_id,
            kind: GroupChangeKind::GroupCreate.into(),
            ..ChangeGroupRequest::default()
        };
        let made = client.call(request).await;
        let id = self.check_session(made)?.group;
        self.groups.push(Group::new(id));
        Ok(())
    }

    /// Returns the outcome, and drops an invalid session so that the next round opens a new one.
    fn check_session<T>(&mut self, attempt: Attempt<T>) -> Result<T, CallError> {
        if let Err(CallError::Refused(refusal)) = &attempt.outcome
            && matches!(
                refusal.reason,
                Reason::SessionEnded | Reason::NoSuchSession | Reason::NoSuchUser | Reason::NoSuchDevice
            )
        {
            self.caller = None;
        }
        attempt.outcome
    }

    /// Acknowledges the canary's messages, so that they do not count as backlog.
    async fn acknowledge_all(&mut self, client: &Client) -> Result<(), CallError> {
        let Some(caller) = self.caller else { return Ok(()) };
        let request = OpenRequest {
            caller: Some(caller),
            ..OpenRequest::default()
        };
        let opened = client.call(request).await;
        let sequence = self.check_session(opened)?.last_sequence;
        let request = AcknowledgeRequest {
            user: caller.user,
            device: caller.device,
            session: caller.session,
            sequence,
            ..AcknowledgeRequest::default()
        };
        let acknowledged = client.call(request).await;
        self.check_session(acknowledged).map(drop)
    }
}

#[cfg(test)]
mod tests {
    use firedrill_proto::chat::v1::{MovedSlot, Route, RoutesResponse};

    use super::*;

    const SHARDS: u32 = 2;

    /// Returns a map in which `slots` have moved from shard 0 to shard 1.
    fn map(epoch: u64, slots: impl IntoIterator<Item = u32>) -> RoutesResponse {
        let route = |shard| Route {
            shard,
            nodes: vec![1],
            leader: 1,
        };
        let moved = |slot| MovedSlot {
            slot,
            shard: 1,
            since_epoch: epoch,
            number: 1,
        };
        RoutesResponse {
            epoch,
            shards: SHARDS,
            routes: (0..SHARDS).map(route).collect(),
            slots: slots.into_iter().map(moved).collect(),
            successor: Vec::new(),
        }
    }

    #[test]
    fn canary_group_follows_its_slot() {
        let (router, caller) = (
            Router::new(),
            Caller {
                user: 7,
                device: DEVICE,
                session: 1,
            },
        );
        router.install(&map(1, [])).unwrap();
        let mut canary = Canary {
            caller: None,
            groups: Vec::new(),
            client_id: 1,
        };
        let make = |canary: &mut Canary, shard| {
            let client_id = canary.next_group(&caller, shard, &router)?;
            canary.client_id = client_id;
            let id = ids::group_id(caller.user, caller.device, client_id);
            canary.groups.push(Group::new(id));
            Some(id)
        };
        let on = |canary: &mut Canary, shard| canary.group_on(shard, &router).map(|group| group.id);
        let first = make(&mut canary, 0).unwrap();
        assert_eq!(on(&mut canary, 0), Some(first));
        assert_eq!(on(&mut canary, 1), None);
        let moved_slot = ids::slot(first, SHARDS);
        router.install(&map(2, [moved_slot])).unwrap();
        assert_eq!(on(&mut canary, 0), None, "the group moved with its slot");
        assert_eq!(on(&mut canary, 1), Some(first));
        let second = make(&mut canary, 0).unwrap();
        assert_eq!(on(&mut canary, 0), Some(second));
        let all = (0..ids::slots(SHARDS)).filter(|slot| slot % SHARDS == 0);
        router.install(&map(3, all)).unwrap();
        assert_eq!(make(&mut canary, 0), None, "the shard has no slots left");
    }
}
