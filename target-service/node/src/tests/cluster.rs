//! An in-process test cluster with simulated disks and virtual time, and its test users.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    ops::RangeInclusive,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use chat_state::{
    chat::ids,
    env::{Clock, Disk as _, SimDisk, Transport, WallClock},
};
use firedrill_proto::chat::v1::{
    AuditRequest, AuditResponse, Caller, Delivery, DigestRequest, HistoryRequest, OpenRequest, OpenSessionRequest,
    PeerMessage, Position, Role, RoutesResponse, SendRequest, SendResponse, ShardStatus, SignUpRequest, StatusRequest,
    StatusResponse, SubscribeRequest, subscribe_event::Event,
};

use crate::{
    Answer, Call, ClientApi, NodeConfig, NodeDeps, NodeError, NodeHandle, Observer, Reason, Refusal, channel, run,
};

/// Returns the configuration of node `node` in a cluster of `nodes` nodes and `shards` shards.
pub(crate) fn config(node: u64, nodes: u64, shards: u32) -> NodeConfig {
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

/// Retries `node.$method($request)` on every node until one succeeds. See [`Cluster::call`].
macro_rules! rpc {
    ($cluster:expr, $method:ident, $request:expr) => {
        $cluster.call(async |node| {
            $crate::ClientApi::$method(&node, Clone::clone(&$request), $crate::tests::default_call()).await
        })
    };
}
pub(super) use rpc;

pub(super) type Task = tokio::task::JoinHandle<Result<(), NodeError>>;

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
            observer: None,
            epoch: 1,
        }
    }

    /// Returns a node's backup disk, or an error if it has none.
    fn backup_disk(&self, node: u64) -> Result<Option<Arc<dyn chat_state::env::Disk>>, crate::BackupDirError> {
        let disk = self
            .backups
            .get(&node)
            .ok_or_else(|| crate::BackupDirError("it does not exist".into()))?;
        Ok(Some(Arc::new(disk.attach())))
    }

    pub(super) fn start_node(&mut self, node: u64) {
        let config = self.configs[&node].clone();
        let clock = Clock::new(Arc::new(ManualWallClock(Arc::clone(&self.wall_ms))));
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
            self.clock.sleep(Duration::from_millis(5)).await;
        }
        panic!("no {what} within {TIMEOUT:?}");
    }

    /// Retries a call on every node until one succeeds.
    pub(super) async fn call<T>(&self, attempt: impl AsyncFn(NodeHandle) -> Answer<T>) -> T {
        self.until("answer", async || {
            for node in self.nodes() {
                match attempt(self.handle(node)).await {
                    Ok(answer) => return Some(answer),
                    Err(refusal) => assert!(
                        matches!(refusal.reason, Reason::NotLeader | Reason::NoQuorum | Reason::Maybe),
                        "{refusal:?}"
                    ),
                }
            }
            None
        })
        .await
    }

    /// Asks every node in turn until one gives an answer other than a refusal that `retry` accepts.
    pub(super) async fn decision<T>(
        &self,
        retry: fn(&Refusal) -> bool,
        ask: impl AsyncFn(NodeHandle) -> Answer<T>,
    ) -> Answer<T> {
        let decided = async || {
            for node in self.nodes() {
                match ask(self.handle(node)).await {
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
        self.handle(node).status(StatusRequest {}, default_call()).await
    }

    pub(super) async fn routes(&self, node: u64) -> RoutesResponse {
        let routes = self.handle(node).routes(Default::default(), default_call()).await;
        routes.unwrap()
    }

    /// Waits until shard 0 on node 1 is upgraded to protocol version 2.
    pub(super) async fn upgraded(&self) {
        let upgraded = async || (self.shard(1, 0).await?.version == 2).then_some(());
        self.until("upgrade to version 2", upgraded).await;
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
                let digest = self
                    .handle(node)
                    .digest(DigestRequest { shard }, default_call())
                    .await
                    .ok()?;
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
        let user = rpc!(self, sign_up, request).await.user;
        let mut sessions = BTreeMap::new();
        for device in 1..=2 {
            let request = login(user, device, self.epoch, u64::from(device));
            let opened = rpc!(self, open_session, request).await;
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
        self.handle(node).send(from.message(to, id), default_call()).await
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
        rpc!(self, send, request).await
    }

    /// Reads a whole conversation through the operator API.
    pub(super) async fn history(&self, conversation: u64) -> AuditResponse {
        self.history_after(conversation, 0).await
    }

    /// Reads a conversation after position `after` through the operator API.
    pub(super) async fn history_after(&self, conversation: u64, after: u64) -> AuditResponse {
        let request = AuditRequest {
            conversation,
            after,
            limit: 0,
            epoch: self.epoch,
        };
        rpc!(self, audit, request).await
    }

    /// Returns a device's deliveries after `after` until its stream is current, and the final position.
    pub(super) async fn deliveries(&self, new_user: &TestUser, device: u32, after: u64) -> (Vec<Delivery>, Position) {
        let request = new_user.subscribe(device, after);
        let mut stream = rpc!(self, subscribe, request).await;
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
    Call::with_timeout(Duration::from_secs(2))
}

pub(super) fn assert_sequence(range: RangeInclusive<u64>, of: impl IntoIterator<Item = u64>) {
    assert_eq!(of.into_iter().collect::<Vec<_>>(), range.collect::<Vec<_>>());
}

pub(super) fn not_leader(refusal: &Refusal) -> bool {
    refusal.reason == Reason::NotLeader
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
