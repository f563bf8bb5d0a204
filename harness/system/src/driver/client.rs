//! Presents a driver to the workload as an [`OpClient`] and a [`Consumer`].

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use firedrill_core::{
    history::{ReadItem, RegisterCall, RegisterReply},
    plan::Guarantee,
    target::group_of,
};
use firedrill_proto::firedrill::v1::{
    ConsumeRequest, DrainRequest, PerformRequest, PerformResponse, ReadLogRequest, SetUpRequest, perform_request::Kind,
    perform_response::Outcome,
};
use firedrill_workload::{
    Balancer, ReadMode, Route,
    client::{AttemptResult, CallFailure, Consumer, MessageSink, OpClient, Put, RegisterRequest},
    messaging::SessionClient,
    payload,
};
use tokio::sync::watch;
use tonic::Code;

use super::{ClientSettings, Driver, TEXT_MAX, call_failed, driver_failed, groups, sessions::Sessions, shorten};

const SET_UP_RETRY_INTERVAL: Duration = Duration::from_millis(200);
const READ_TIMEOUT: Duration = Duration::from_secs(30);
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum items in one log.
const ITEMS_MAX: usize = 2_000_000;

/// Returns the sender's account in a stored body, if the load has accounts.
type Author = fn(&[u8]) -> Option<u64>;

struct Client {
    driver: Arc<Driver>,
    settings: ClientSettings,
    /// `None` if the driver chooses the nodes.
    balancer: Option<Balancer>,
    has_registers: AtomicBool,
}

impl Driver {
    /// Returns a client that sends load through this driver.
    #[must_use]
    pub fn client(self: &Arc<Self>, settings: ClientSettings) -> Arc<dyn OpClient> {
        let names = self.nodes.iter().map(|node| node.name.clone());
        Arc::new(Client {
            driver: Arc::clone(self),
            settings,
            balancer: (!self.features.routes).then(|| Balancer::new(names)),
            has_registers: AtomicBool::new(false),
        })
    }

    /// Returns the shard of a log or inbox, if there are shards. Names end in a count, so they take turns.
    fn shard_of(&self, name: &str) -> Option<u32> {
        let count = name.rsplit(|letter: char| !letter.is_ascii_digit()).next()?;
        count.parse().unwrap_or(0_u32).checked_rem(self.shards?)
    }

    /// Sets up a system that gets no load yet, so that its groups exist and report a leader.
    ///
    /// # Errors
    /// Fails if the driver does not succeed within `timeout`.
    pub async fn set_up_without_load(&self, timeout: Duration) -> Result<(), String> {
        self.set_up(SetUpRequest::default(), timeout).await
    }

    /// Repeats `SetUp` until it succeeds, for up to `timeout`.
    pub(super) async fn set_up(&self, mut request: SetUpRequest, timeout: Duration) -> Result<(), String> {
        let names = request.logs.iter().chain(request.sessions.iter().map(|it| &it.inbox));
        request.shards = names.filter_map(|it| Some((it.clone(), self.shard_of(it)?))).collect();
        let state = &self.state;
        let mut last = "no answer".to_owned();
        let repeat = async {
            while self.failure().is_none() {
                match self.rpc.clone().set_up(request.clone()).await {
                    Err(status) if status.code() != Code::Unimplemented => {
                        state.expect_unavailable("SetUp", &status);
                        last = shorten(status.message());
                    }
                    _ => return,
                }
                state.clock.sleep(SET_UP_RETRY_INTERVAL).await;
            }
        };
        if tokio::time::timeout(timeout, repeat).await.is_err() {
            state.fail(&format!(
                "could not set up the system within `start_timeout` ({timeout:?}): {last}"
            ));
        }
        self.failure().map_or(Ok(()), Err)
    }

    /// Reads a whole log or inbox: through the node with this index, or else from the authoritative replica.
    pub(super) async fn read(
        &self,
        log: &str,
        node: Option<usize>,
        author: Author,
    ) -> Result<Vec<ReadItem>, CallFailure> {
        self.read_log(log, node, author).await.map_err(|status| {
            self.state.expect_unavailable("ReadLog", &status);
            CallFailure::refused(shorten(status.message()))
        })
    }

    async fn read_log(&self, log: &str, node: Option<usize>, author: Author) -> Result<Vec<ReadItem>, tonic::Status> {
        let request = ReadLogRequest {
            log: log.to_owned(),
            node: node.map(|index| self.nodes[index].name.clone()).unwrap_or_default(),
        };
        let mut stream = self.rpc.clone().read_log(request).await?.into_inner();
        let mut items: Vec<ReadItem> = Vec::new();
        while let Some(stored) = stream.message().await? {
            if let Some(last) = items.last().filter(|last| last.position >= stored.position) {
                let (position, last) = (stored.position, last.position);
                return Err(tonic::Status::internal(format!(
                    "position {position} follows {last} in {log}"
                )));
            }
            if items.len() >= ITEMS_MAX {
                return Err(tonic::Status::internal(format!("{log} has over {ITEMS_MAX} items")));
            }
            items.push(ReadItem {
                position: stored.position,
                author: author(&stored.body).unwrap_or_default(),
                item: payload::decode(&stored.body),
                hash: payload::hash(&stored.body),
            });
        }
        Ok(items)
    }
}

impl Client {
    async fn perform(&self, mut request: PerformRequest, route: &Route) -> AttemptResult<PerformResponse> {
        let Driver { state, nodes, .. } = &*self.driver;
        let pick = self.balancer.as_ref().and_then(|balancer| balancer.pick(route));
        let picked = pick.as_ref().map(|pick| &nodes[pick.index]);
        if let Some(node) = picked {
            (request.node, request.address) = (node.name.clone(), node.address.clone());
        }
        request.timeout_ms = u32::try_from(self.settings.timeout.as_millis()).unwrap_or(u32::MAX);
        let Some(response) = state.operations.perform(request).await else {
            route.take_node();
            return AttemptResult::failed(driver_failed());
        };
        let named = nodes.iter().find(|node| node.name == response.node);
        if !response.node.is_empty() && (named.is_none() || picked.is_some_and(|node| node.name != response.node)) {
            state.fail(&format!(
                "answered from the node `{}`, which does not exist or was not asked; a driver that chooses nodes \
                 sets `routes`",
                shorten(&response.node)
            ));
        }
        let node = picked.or(named).map(|node| node.name.clone());
        node.iter().for_each(|node| route.set_node(node));
        match response.outcome() {
            Outcome::Ok => {
                pick.into_iter().for_each(|pick| pick.succeeded());
                AttemptResult::ok(response, node)
            }
            Outcome::Failed => AttemptResult::failed(
                CallFailure::refused(shorten(&response.error)).with_detail(&response.error_detail),
            ),
            Outcome::Unknown | Outcome::Unspecified => AttemptResult::failed(
                CallFailure::unknown(shorten(&response.error)).with_detail(&response.error_detail),
            ),
        }
    }
}

#[async_trait]
impl OpClient for Client {
    fn shards(&self) -> Vec<String> {
        match self.driver.shards {
            None if !self.driver.reports_status() => Vec::new(),
            shards => groups(shards),
        }
    }

    fn shard_of(&self, log: &str) -> String {
        let shard = self.driver.shard_of(log).map(group_of);
        shard.or_else(|| self.shards().pop()).unwrap_or_default()
    }

    fn balancer(&self) -> Option<&Balancer> {
        self.balancer.as_ref()
    }

    fn idempotent(&self) -> bool {
        self.driver.features.idempotent || self.settings.guarantee.allows_duplicates
    }

    fn guarantee(&self) -> Guarantee {
        self.settings.guarantee
    }

    fn reads(&self) -> bool {
        self.driver.features.reads
    }

    fn read_timeout(&self, puts: u64) -> Duration {
        READ_TIMEOUT + Duration::from_secs(puts / 1000)
    }

    fn consumer(&self) -> Option<Arc<dyn Consumer>> {
        let consumer = || DriverConsumer {
            driver: Arc::clone(&self.driver),
            received: watch::Sender::new(0),
            subscribe_timeout: self.settings.subscribe_timeout,
        };
        self.driver.features.consumes.then(|| Arc::new(consumer()) as _)
    }

    fn sessions(&self) -> Option<Arc<dyn SessionClient>> {
        let (driver, settings) = (Arc::clone(&self.driver), self.settings);
        driver
            .features
            .sessions
            .then(|| Arc::new(Sessions { driver, settings }) as _)
    }

    async fn set_up(&self, logs: &[String]) -> Result<(), String> {
        let request = SetUpRequest {
            logs: logs.to_vec(),
            registers: self.has_registers.load(Ordering::Relaxed),
            ..SetUpRequest::default()
        };
        self.driver.set_up(request, self.settings.set_up_timeout).await
    }

    async fn put(&self, put: &Put, route: &Route) -> AttemptResult<Option<u64>> {
        let request = PerformRequest {
            kind: Kind::Put.into(),
            log: put.log.clone(),
            item: put.item,
            body: put.body.to_vec(),
            ..PerformRequest::default()
        };
        self.perform(request, route).await.map(|it| it.position)
    }

    /// [`Driver::missing_feature`] has checked the loads.
    fn enable_registers(&self, _: &[ReadMode]) -> Result<(), String> {
        self.has_registers.store(true, Ordering::Relaxed);
        Ok(())
    }

    async fn register(&self, request: &RegisterRequest, route: &Route) -> AttemptResult<RegisterReply> {
        let (kind, expected, value) = match request.call {
            RegisterCall::Read => (Kind::Get, 0, 0),
            RegisterCall::Write(value) => (Kind::Set, 0, value),
            RegisterCall::CompareAndSet(old, new) => (Kind::CompareAndSet, old, new),
        };
        let local = kind == Kind::Get && request.mode == ReadMode::Local;
        let request = PerformRequest {
            kind: kind.into(),
            log: request.key.clone(),
            expected,
            value,
            local,
            ..PerformRequest::default()
        };
        self.perform(request, route).await.map(|response| match kind {
            _ if response.mismatch => RegisterReply::Mismatch,
            Kind::Get => RegisterReply::Value(response.value),
            _ => RegisterReply::Written,
        })
    }

    async fn request(&self, route: &Route) -> AttemptResult<()> {
        let request = PerformRequest {
            kind: Kind::Request.into(),
            ..PerformRequest::default()
        };
        self.perform(request, route).await.map(drop)
    }

    /// A put that takes effect late has an unknown outcome, so no check needs it to be present or absent.
    async fn fence(&self, _timeout: Duration) -> AttemptResult<()> {
        AttemptResult::ok((), None)
    }

    async fn read(&self, log: &str, _timeout: Duration) -> AttemptResult<Vec<ReadItem>> {
        AttemptResult {
            result: self.driver.read(log, None, |_| None).await,
            answered_by: None,
        }
    }

    fn reads_through_nodes(&self) -> bool {
        self.driver.features.reads_through_nodes
    }

    async fn read_through(&self, node: usize, log: &str) -> AttemptResult<Vec<ReadItem>> {
        AttemptResult {
            result: self.driver.read(log, Some(node), |_| None).await,
            answered_by: None,
        }
    }
}

struct DriverConsumer {
    driver: Arc<Driver>,
    /// The number of messages passed to the sink.
    received: watch::Sender<u64>,
    subscribe_timeout: Duration,
}

#[async_trait]
impl Consumer for DriverConsumer {
    fn subscribe(&self, sink: MessageSink) {
        let (state, mut rpc) = (Arc::clone(&self.driver.state), self.driver.rpc.clone());
        let received = self.received.clone();
        let consume = async move {
            let mut messages = rpc.consume(ConsumeRequest {}).await?.into_inner();
            while let Some(message) = messages.message().await? {
                // Not redacted: a short password could be part of the name, and the checks compare it.
                let log = message.log.chars().take(TEXT_MAX).collect();
                sink(log, &message.body, message.position);
                received.send_modify(|count| *count += 1);
            }
            Ok("ended the Consume stream".to_owned())
        };
        self.driver.executor.handle().spawn(async move {
            let problem = consume.await.unwrap_or_else(|status| call_failed("Consume", &status));
            state.fail_after_exit(&problem).await;
        });
    }

    fn subscribe_timeout(&self) -> Duration {
        self.subscribe_timeout
    }

    async fn is_drained(&self) -> bool {
        let (state, mut rpc) = (&self.driver.state, self.driver.rpc.clone());
        let mut received = self.received.subscribe();
        let before = *received.borrow();
        let consumed = match tokio::time::timeout(DRAIN_TIMEOUT, rpc.drain(DrainRequest {})).await {
            Ok(Ok(response)) => response.into_inner().consumed,
            Ok(Err(status)) => {
                state.expect_unavailable("Drain", &status);
                return false;
            }
            Err(_) => return false,
        };
        let arrival = tokio::time::timeout(DRAIN_TIMEOUT, received.wait_for(|count| *count >= consumed));
        let arrived = arrival.await.is_ok();
        if consumed < before || !arrived {
            let received = *received.borrow();
            state.fail(&format!(
                "reported {consumed} consumed messages in Drain, but sent {received}"
            ));
        }
        self.driver.failure().is_none()
    }
}
