//! An in-process test cluster with simulated disks and virtual time, and its test users.

use std::{net::SocketAddr, ops::RangeInclusive, sync::atomic::AtomicU64};

use chat_state::env::{Clock, Transport, WallClock};
use tokio::task::JoinHandle;

use super::*;

/// Returns the configuration of node `node` in a cluster of `nodes` nodes and `shards` shards.
pub(super) fn config(node: u64, nodes: u64, shards: u32) -> NodeConfig {
    let at = SocketAddr::from(([127, 0, 0, 1], 1));
    let peers = (1..=nodes).map(|id| (id, at)).collect();
    NodeConfig {
        bootstrap: true,
        seed: 7,
        ..NodeConfig::new(node, peers, [at, at], "unused".into(), shards)
    }
}

/// Timeout for every wait, in virtual time.
pub(super) const TIMEOUT: Duration = Duration::from_secs(30);

/// A wall clock that changes only when a test sets it.
struct ManualWallClock(Arc<AtomicU64>);

impl WallClock for ManualWallClock {
    fn now_ms(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// A wall clock that follows virtual time, with a skew in milliseconds.
struct RunningWallClock(Clock, i64);

impl WallClock for RunningWallClock {
    fn now_ms(&self) -> u64 {
        (self.0.wall_ms() + self.0.now().as_millis() as u64).saturating_add_signed(self.1)
    }
}

/// A network that delivers messages instantly unless the link is cut.
#[derive(Default)]
pub(super) struct TestNetwork {
    pub(super) nodes: Mutex<BTreeMap<u64, NodeHandle>>,
    pub(super) cut: Mutex<BTreeSet<(u64, u64)>>,
    /// An optional filter for messages in transit.
    pub(super) filter: Mutex<Option<MessageFilter>>,
}

/// Takes the sender, the recipient and the messages, and returns the messages to deliver.
pub(super) type MessageFilter = Box<dyn FnMut(u64, u64, Vec<PeerMessage>) -> Vec<PeerMessage> + Send>;

struct NodeTransport {
    node: u64,
    pub(super) network: Arc<TestNetwork>,
}

impl Transport for NodeTransport {
    fn send(&self, to: u64, messages: Vec<PeerMessage>) {
        if self.network.cut.lock().unwrap().contains(&(self.node, to)) {
            return;
        }
        let messages = match &mut *self.network.filter.lock().unwrap() {
            Some(filter) => filter(self.node, to, messages),
            None => messages,
        };
        if let Some(handle) = self.network.nodes.lock().unwrap().get(&to) {
            handle.deliver(self.node, messages);
        }
    }
}

/// Shorthands for calls to one node.
pub(super) trait Ask {
    async fn ask_with<Q: Rpc>(&self, request: Q, call: Call) -> Answer<Q::Response>;

    async fn ask<Q: Rpc>(&self, request: Q) -> Answer<Q::Response> {
        self.ask_with(request, default_call()).await
    }

    /// Makes a call that must be refused.
    async fn refusal(&self, request: impl Rpc) -> Refusal;

    /// Makes a call in a task of its own.
    fn spawn(&self, request: impl Rpc) -> JoinHandle<Answer<Response>>;
}

impl Ask for NodeHandle {
    async fn ask_with<Q: Rpc>(&self, request: Q, call: Call) -> Answer<Q::Response> {
        Ok(self.call(request.into(), call).await?.decode().unwrap())
    }

    async fn refusal(&self, request: impl Rpc) -> Refusal {
        self.call(request.into(), default_call()).await.unwrap_err()
    }

    fn spawn(&self, request: impl Rpc) -> JoinHandle<Answer<Response>> {
        let (node, request) = (self.clone(), request.into());
        tokio::spawn(async move { node.call(request, default_call()).await })
    }
}

pub(super) type Task = JoinHandle<Result<(), NodeError>>;

pub(super) struct Cluster {
    pub(super) configs: BTreeMap<u64, NodeConfig>,
    pub(super) disks: BTreeMap<u64, SimDisk>,
    /// The backup disk of each node.
    pub(super) backups: BTreeMap<u64, SimDisk>,
    pub(super) network: Arc<TestNetwork>,
    pub(super) tasks: BTreeMap<u64, Task>,
    pub(super) clock: Clock,
    /// The wall-clock time shared by all nodes.
    pub(super) wall_ms: Arc<AtomicU64>,
    /// The nodes whose wall clocks run instead, with the skew that each has from its next start.
    pub(super) running_clocks: BTreeMap<u64, i64>,
    pub(super) observer: Option<Arc<dyn Observer>>,
    /// The map epoch that clients use.
    pub(super) epoch: u64,
}

impl Cluster {
    pub(super) fn start(nodes: u64, shards: u32, change: impl Fn(&mut NodeConfig)) -> Self {
        let mut configs: BTreeMap<_, _> = (1..=nodes).map(|node| (node, config(node, nodes, shards))).collect();
        configs.values_mut().for_each(change);
        let mut cluster = Self::of(configs, (1..=nodes).map(|node| (node, SimDisk::new())).collect());
        (1..=nodes).for_each(|node| cluster.start_node(node));
        cluster
    }

    /// Creates a cluster on existing disks without starting its nodes.
    pub(super) fn of(configs: BTreeMap<u64, NodeConfig>, disks: BTreeMap<u64, SimDisk>) -> Self {
        let backups = configs.keys().map(|node| (*node, SimDisk::new())).collect();
        let wall_ms = Arc::new(AtomicU64::new(1_700_000_000_000));
        Self {
            configs,
            disks,
            backups,
            network: Arc::default(),
            tasks: BTreeMap::new(),
            clock: Clock::new(Arc::new(ManualWallClock(Arc::clone(&wall_ms)))),
            wall_ms,
            running_clocks: BTreeMap::new(),
            observer: None,
            epoch: 1,
        }
    }

    /// Returns a node's backup disk, or an error if it has none.
    fn backup_disk(&self, node: u64) -> Result<Option<Arc<dyn chat_state::env::Disk>>, chat_node::BackupDirError> {
        let disk = self
            .backups
            .get(&node)
            .ok_or_else(|| chat_node::BackupDirError("it does not exist".into()))?;
        Ok(Some(Arc::new(disk.attach())))
    }

    pub(super) fn start_node(&mut self, node: u64) {
        let config = self.configs[&node].clone();
        let clock = match self.running_clocks.get(&node) {
            Some(skew_ms) => Clock::new(Arc::new(RunningWallClock(self.clock.clone(), *skew_ms))),
            None => Clock::new(Arc::new(ManualWallClock(Arc::clone(&self.wall_ms)))),
        };
        let (handle, inbox) = channel(&config, clock.clone());
        let transport = NodeTransport {
            node,
            network: self.network.clone(),
        };
        let parts = NodeDeps {
            clock,
            disk: Arc::new(self.disks[&node].attach()),
            backups: self.backup_disk(node),
            transport: Arc::new(transport),
            observer: self.observer.clone(),
        };
        self.network.nodes.lock().unwrap().insert(node, handle);
        self.tasks.insert(node, tokio::spawn(run(config, parts, inbox)));
    }

    /// Kills a node. Its peers get a connection reset if `reset` is set.
    pub(super) fn crash(&mut self, node: u64, reset: bool) {
        self.tasks.remove(&node).unwrap().abort();
        self.disks[&node].crash();
        self.network.nodes.lock().unwrap().remove(&node);
        if reset {
            for handle in self.network.nodes.lock().unwrap().values() {
                handle.peer_reset(node);
            }
        }
    }

    /// Deletes the files in directory `dir` of a stopped node.
    pub(super) fn clear_dir(&self, node: u64, dir: &str) {
        let disk = &self.disks[&node];
        for name in disk.list(dir).unwrap() {
            disk.remove(&format!("{dir}/{name}")).unwrap();
        }
    }

    pub(super) fn handle(&self, node: u64) -> NodeHandle {
        self.network.nodes.lock().unwrap()[&node].clone()
    }

    pub(super) fn nodes(&self) -> Vec<u64> {
        self.network.nodes.lock().unwrap().keys().copied().collect()
    }

    pub(super) fn isolate(&self, node: u64, others: &[u64]) {
        let mut cut = self.network.cut.lock().unwrap();
        for other in others {
            cut.extend([(node, *other), (*other, node)]);
        }
    }

    /// Isolates `node` from the other configured nodes, and returns those.
    pub(super) fn cut_off(&self, node: u64) -> Vec<u64> {
        let others: Vec<u64> = self.configs.keys().copied().filter(|it| *it != node).collect();
        self.isolate(node, &others);
        others
    }

    pub(super) fn heal(&self) {
        self.network.cut.lock().unwrap().clear();
    }

    /// Polls `attempt` until it returns a value.
    pub(super) async fn until<T>(&self, what: &str, mut attempt: impl AsyncFnMut() -> Option<T>) -> T {
        let end = self.clock.now() + TIMEOUT;
        while self.clock.now() < end {
            if let Some(found) = attempt().await {
                return found;
            }
            self.sleep_ms(5).await;
        }
        panic!("no {what} within {TIMEOUT:?}");
    }

    /// Retries a call on every node until one succeeds.
    pub(super) async fn rpc<Q: Rpc>(&self, request: Q) -> Q::Response {
        self.decision(transient, request).await.unwrap()
    }

    pub(super) async fn subscribe(&self, request: SubscribeRequest) -> Subscription {
        match self.decide(transient, request.into()).await.unwrap() {
            Response::Stream(stream) => stream,
            Response::Message(_) => panic!("the response is not a stream"),
        }
    }

    pub(super) async fn decision<Q: Rpc>(&self, retry: fn(&Refusal) -> bool, request: Q) -> Answer<Q::Response> {
        Ok(self.decide(retry, request.into()).await?.decode().unwrap())
    }

    /// Asks the placement leader to start an operation, and returns its id.
    pub(super) async fn start_operation(&self, operation: Operation, bytes_per_second: u64) -> Answer<u64> {
        let throttle = Throttle {
            bytes_per_second,
            moves_max: 0,
        };
        let request = StartOperationRequest {
            operation: Some(operation),
            throttle: Some(throttle),
        };
        Ok(self.decision(transient, request).await?.operation)
    }

    pub(super) async fn abort(&self, operation: u64) -> Answer<OperationPhase> {
        Ok(self
            .decision(transient, AbortOperationRequest { operation })
            .await?
            .phase())
    }

    /// Returns the placement status of the node with the newest map.
    pub(super) async fn placement(&self) -> PlacementStatus {
        let mut all = Vec::new();
        for node in self.nodes() {
            all.extend(self.status(node).await.ok().and_then(|it| it.placement));
        }
        all.into_iter().max_by_key(|it| it.version).unwrap_or_default()
    }

    /// Returns the replica moves in the newest map.
    pub(super) async fn moves(&self) -> impl Iterator<Item = PlacementOperation> + use<> {
        self.placement()
            .await
            .operations
            .into_iter()
            .filter_map(|it| it.operation)
    }

    /// Sends as a client would, following the map. No outcome may be unknown, and message `id` must be stored at position
    /// `id`. Returns how often the sender was told to wait for a moving slot.
    pub(super) async fn send_routed(&self, epoch: &mut u64, from: &TestUser, to: &TestUser, id: u64) -> u64 {
        let mut moving = 0;
        let accepted = async || {
            for node in self.nodes() {
                let request = SendRequest {
                    epoch: *epoch,
                    ..from.message(to, id)
                };
                match self.handle(node).ask(request).await {
                    Ok(sent) => return Some(sent.position),
                    Err(it) if it.reason == Reason::StaleRoute => *epoch = it.epoch.max(*epoch),
                    Err(it) if it.retry_after.is_some() && it.message.contains("is moving to shard") => moving += 1,
                    Err(it) => assert_eq!(it.reason, Reason::NotLeader, "{it}"),
                }
            }
            None
        };
        assert_eq!(
            self.until("accepted send", accepted).await,
            id,
            "stored once and in order"
        );
        moving
    }

    /// Returns pairs of users with a conversation that is `wanted`. A client id identifies one message, so each user
    /// sends in only one of them.
    pub(super) async fn pairs(&self, mut wanted: impl FnMut(u64) -> bool) -> Vec<(TestUser, TestUser)> {
        let (mut users, mut pairs) = (Vec::<TestUser>::new(), Vec::new());
        for number in 0..8 {
            let from = self.new_user(&format!("1777000{number:04}")).await;
            let to = users.iter().find(|to| wanted(ids::conversation_id(from.user, to.user)));
            pairs.extend(to.map(|to| (from.clone(), to.clone())));
            users.push(from);
        }
        assert!(!pairs.is_empty());
        pairs
    }

    /// Stops a node gracefully, changes its configuration and starts it again.
    pub(super) async fn restart(&mut self, node: u64, change: impl FnOnce(&mut NodeConfig)) {
        self.handle(node).stop().await;
        self.tasks.remove(&node).unwrap().await.unwrap().unwrap();
        self.disks[&node].crash();
        change(self.configs.get_mut(&node).unwrap());
        self.start_node(node);
    }

    /// Waits until `condition` holds.
    pub(super) async fn wait(&self, what: &str, mut condition: impl AsyncFnMut() -> bool) {
        self.until(what, async || condition().await.then_some(())).await;
    }

    pub(super) async fn sleep_ms(&self, ms: u64) {
        self.clock.sleep(Duration::from_millis(ms)).await;
    }

    /// Asks every node in turn until one gives an answer other than a refusal that `retry` accepts.
    async fn decide(&self, retry: fn(&Refusal) -> bool, request: Request) -> Answer<Response> {
        let decided = async || {
            for node in self.nodes() {
                match self.handle(node).call(request.clone(), default_call()).await {
                    Err(refusal) if retry(&refusal) => {}
                    answer => return Some(answer),
                }
            }
            None
        };
        self.until("decision", decided).await
    }

    /// Waits for the event loop of `node` to fail, and returns its error message.
    pub(super) async fn exit_error(&mut self, node: u64) -> String {
        let ended = self.tasks.remove(&node).unwrap().await.unwrap();
        ended.unwrap_err().to_string()
    }

    pub(super) async fn status(&self, node: u64) -> Answer<StatusResponse> {
        self.handle(node).ask(StatusRequest {}).await
    }

    pub(super) async fn routes(&self, node: u64) -> RoutesResponse {
        self.handle(node).ask(RoutesRequest {}).await.unwrap()
    }

    /// Waits until every replica is upgraded to protocol version 2.
    pub(super) async fn upgraded(&self) {
        for node in self.nodes() {
            let upgraded = async || {
                self.status(node)
                    .await
                    .is_ok_and(|it| it.shards.iter().all(|it| it.version == 2))
            };
            self.wait("upgrade to version 2", upgraded).await;
        }
    }

    pub(super) async fn shard(&self, node: u64, shard: u32) -> Option<ShardStatus> {
        let status = self.status(node).await.ok()?;
        status.shards.into_iter().find(|status| status.shard == shard)
    }

    pub(super) async fn leader(&self, shard: u32) -> u64 {
        self.until("leader", async || {
            for node in self.nodes() {
                let status = self.shard(node, shard).await;
                if status.is_some_and(|status| status.role() == Role::Leader) {
                    return Some(node);
                }
            }
            None
        })
        .await
    }

    /// Waits until all running nodes have applied the same index, and asserts that their digests match.
    pub(super) async fn converge(&self, shard: u32) {
        self.until("agreement", async || {
            let mut digests = BTreeSet::new();
            for node in self.nodes() {
                let digest = self.handle(node).ask(DigestRequest { shard }).await.ok()?;
                digests.insert((digest.applied, digest.digest));
            }
            let mut indices: Vec<_> = digests.iter().map(|(applied, _)| applied).collect();
            indices.dedup();
            assert_eq!(
                indices.len(),
                digests.len(),
                "replicas differ at the same index: {digests:?}"
            );
            (digests.len() == 1).then_some(())
        })
        .await;
    }

    pub(super) async fn new_user(&self, phone: &str) -> TestUser {
        let request = SignUpRequest {
            phone: phone.to_owned(),
            epoch: self.epoch,
            code: String::new(),
        };
        let user = self.rpc(request).await.user;
        let mut sessions = BTreeMap::new();
        for device in 1..=2 {
            let request = login(user, device, self.epoch, u64::from(device));
            let opened = self.rpc(request).await;
            sessions.insert(device, opened.session);
        }
        TestUser {
            user,
            sessions,
            epoch: self.epoch,
        }
    }

    pub(super) async fn two_users(&self) -> (TestUser, TestUser) {
        (self.new_user("15550001").await, self.new_user("15550002").await)
    }

    /// Makes one attempt to send at `node`.
    pub(super) async fn send_at(&self, node: u64, from: &TestUser, to: &TestUser, id: u64) -> Answer<SendResponse> {
        self.handle(node).ask(from.message(to, id)).await
    }

    pub(super) async fn send_all(&self, from: &TestUser, to: &TestUser, client_ids: RangeInclusive<u64>) {
        for id in client_ids {
            self.send(from, to, id).await;
        }
    }

    /// Returns the client ids of the messages stored between two users.
    pub(super) async fn client_ids(&self, a: &TestUser, b: &TestUser) -> Vec<u64> {
        let history = self.history(ids::conversation_id(a.user, b.user)).await;
        history.messages.iter().map(|message| message.client_id).collect()
    }

    pub(super) async fn send(&self, from: &TestUser, to: &TestUser, client_id: u64) -> SendResponse {
        let request = from.message(to, client_id);
        self.rpc(request).await
    }

    /// Reads a whole conversation through the operator API.
    pub(super) async fn history(&self, conversation: u64) -> AuditResponse {
        let request = AuditRequest {
            conversation,
            epoch: self.epoch,
            ..AuditRequest::default()
        };
        self.rpc(request).await
    }

    /// Returns a device's deliveries after `after` until its stream is current, and the final position.
    pub(super) async fn deliveries(&self, new_user: &TestUser, device: u32, after: u64) -> (Vec<Delivery>, Position) {
        let mut stream = self.subscribe(new_user.subscribe(device, after)).await;
        let mut deliveries = Vec::new();
        loop {
            let event = stream
                .recv()
                .await
                .expect("the stream stays open")
                .expect("the stream yields no error");
            match event.event.unwrap() {
                Event::Delivery(delivery) => deliveries.push(delivery),
                Event::Position(position) if position.current => return (deliveries, position),
                Event::Position(_) | Event::Notice(_) => {}
            }
        }
    }
}

#[derive(Clone)]
pub(super) struct TestUser {
    pub(super) user: u64,
    pub(super) sessions: BTreeMap<u32, u64>,
    pub(super) epoch: u64,
}

impl TestUser {
    pub(super) fn message(&self, to: &Self, client_id: u64) -> SendRequest {
        SendRequest {
            sender: self.user,
            device: 1,
            session: self.sessions[&1],
            recipient: to.user,
            client_id,
            body: format!("message {client_id}").into(),
            epoch: self.epoch,
            timeout_ms: 0,
            group: 0,
            ttl_ms: 0,
        }
    }

    /// Returns a request that reads the conversation with `other` from the first device.
    pub(super) fn read(&self, other: &Self) -> HistoryRequest {
        HistoryRequest {
            conversation: ids::conversation_id(self.user, other.user),
            after: 0,
            limit: 0,
            epoch: self.epoch,
            caller: Some(self.caller(1)),
        }
    }

    pub(super) fn open(&self, device: u32) -> OpenRequest {
        let (caller, epoch) = (Some(self.caller(device)), self.epoch);
        OpenRequest {
            caller,
            after: 0,
            epoch,
        }
    }

    pub(super) fn acknowledge(&self, device: u32, sequence: u64) -> AcknowledgeRequest {
        AcknowledgeRequest {
            user: self.user,
            device,
            session: self.sessions[&device],
            sequence,
            epoch: self.epoch,
        }
    }

    pub(super) fn caller(&self, device: u32) -> Caller {
        Caller {
            user: self.user,
            device,
            session: self.sessions[&device],
        }
    }

    pub(super) fn subscribe(&self, device: u32, after: u64) -> SubscribeRequest {
        SubscribeRequest {
            user: self.user,
            device,
            session: self.sessions[&device],
            after,
            incarnation: 0,
            epoch: self.epoch,
        }
    }
}

pub(super) fn default_call() -> Call {
    within(Duration::from_secs(2))
}

pub(super) fn within(timeout: Duration) -> Call {
    Call {
        timeout: Some(timeout),
        ..Call::default()
    }
}

pub(super) fn assert_sequence(range: RangeInclusive<u64>, of: impl IntoIterator<Item = u64>) {
    assert_eq!(of.into_iter().collect::<Vec<_>>(), range.collect::<Vec<_>>());
}

/// Returns whether the call should be repeated, at this node or another.
fn transient(refusal: &Refusal) -> bool {
    matches!(refusal.reason, Reason::NotLeader | Reason::NoQuorum | Reason::Maybe)
        || refusal.message.contains("just became the placement leader")
}

pub(super) fn login(user: u64, device: u32, epoch: u64, client_nonce: u64) -> OpenSessionRequest {
    OpenSessionRequest {
        user,
        device,
        epoch,
        client_nonce,
        credential: 0,
    }
}
