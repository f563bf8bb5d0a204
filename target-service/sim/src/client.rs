//! Simulated clients. They call nodes only through [`ClientApi`](chat_node::ClientApi), with injected delays and lost
//! responses.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::Rc,
    time::Duration,
};

use chat_node::{Answer, Call, ClientApi as _, NodeHandle, Protocols, Reason, Refusal};
use chat_state::env::Clock;
use firedrill_proto::chat::v1::RoutesRequest;
use rand::RngExt as _;
use rand_chacha::ChaCha8Rng;
use tokio::task::JoinSet;

use crate::{net::Network, records::Records, trace::Trace};

/// How long a client waits for a response.
const CALL_TIMEOUT: Duration = Duration::from_millis(800);

/// Probability that a response is lost.
const RESPONSE_LOSS_RATE: f64 = 0.04;

/// Epoch sent by a client without a shard map, which follows redirects. [`Caller::attempt`] supplies the real epoch for
/// clients that have a map.
pub(crate) const EPOCH: u64 = 0;

/// Probability that a client has a shard map and sends its epoch.
const MAP_PROBABILITY: f64 = 0.5;

/// State shared by all clients.
#[derive(Clone)]
pub(crate) struct World {
    pub(crate) net: Network,
    pub(crate) clock: Clock,
    pub(crate) trace: Trace,
    pub(crate) records: Rc<RefCell<Records>>,
    /// Users that can receive messages.
    pub(crate) users: Rc<RefCell<Vec<u64>>>,
    /// Phone numbers of all users.
    pub(crate) phones: Rc<[String]>,
    /// Groups created so far.
    pub(crate) groups: Rc<RefCell<Vec<u64>>>,
    /// Nonexistent users that fill the first group almost to its size limit.
    pub(crate) filler_members: Rc<RefCell<Vec<u64>>>,
    /// Whether new sends are started.
    pub(crate) load_running: Rc<Cell<bool>>,
    /// Whether users mark everything that they receive as read. In a matrix run, they do so until the operation starts
    /// and rarely afterwards, so read positions lost by the operation are not overwritten.
    pub(crate) mark_all_read: Rc<Cell<bool>>,
    /// Tasks that read device streams.
    pub(crate) readers: Rc<RefCell<JoinSet<()>>>,
    pub(crate) nodes: u64,
    pub(crate) shards: u32,
    /// Whether user logs are small enough for devices to fall behind, and sign-ups need a code.
    pub(crate) small_limits: bool,
}

/// Selects the shard whose leader receives a call.
#[derive(Clone, Copy)]
pub(crate) enum Home {
    /// A fixed shard.
    Shard(u32),
    /// The home shard of a conversation, which can change.
    Conversation(u64),
}

impl From<u32> for Home {
    fn from(shard: u32) -> Self {
        Self::Shard(shard)
    }
}

impl World {
    pub(crate) fn violation(&self, check: &'static str, what: String) {
        self.records.borrow_mut().violation(check, what);
    }

    /// Resolves `home` with the current placement map.
    pub(crate) fn shard(&self, home: Home) -> u32 {
        match home {
            Home::Shard(shard) => shard,
            Home::Conversation(id) => self.net.owners(|owners| owners.home(id)),
        }
    }
}

/// Why an attempt failed.
pub(crate) enum AttemptError {
    Refused(Refusal),
    /// No response. The request may have taken effect.
    Lost,
}

impl AttemptError {
    /// Returns the refusal if a well-behaved client should never receive it.
    fn unexpected_refusal(&self) -> Option<&Refusal> {
        use Reason::{
            GroupFull, Invalid, NoSuchConversation, NoSuchDevice, NoSuchSession, NoSuchUser, NotMember, Resync,
            SessionEnded, StaleRoute, WrongCode,
        };
        match self {
            Self::Refused(r)
                if matches!(
                    r.reason,
                    Invalid
                        | NoSuchDevice
                        | NoSuchUser
                        | NoSuchConversation
                        | NotMember
                        | GroupFull
                        | Resync
                        | SessionEnded
                        | NoSuchSession
                        | StaleRoute
                        | WrongCode
                ) =>
            {
                Some(r)
            }
            _ => None,
        }
    }
}

/// Makes calls for one client and caches shard leaders.
pub(crate) struct Caller {
    world: World,
    pub(crate) rng: ChaCha8Rng,
    leaders: BTreeMap<u32, u64>,
    /// Supported protocol versions.
    protocols: Protocols,
    /// Epoch of the client's shard map; 0 if it has none.
    epoch: u64,
}

impl Caller {
    pub(crate) fn new(world: World, mut rng: ChaCha8Rng) -> Self {
        let protocols = match rng.random_bool(0.5) {
            true => Protocols::ALL,
            false => Protocols::FIRST,
        };
        // Every cluster's map starts at epoch 1.
        let epoch = u64::from(rng.random_bool(MAP_PROBABILITY));
        Self {
            world,
            rng,
            leaders: BTreeMap::new(),
            protocols,
            epoch,
        }
    }

    pub(crate) fn world(&self) -> World {
        self.world.clone()
    }

    /// Replaces the cached leader of `shard`, or forgets it if `leader` is `None`.
    pub(crate) fn redirect(&mut self, shard: u32, leader: Option<u64>) {
        match leader {
            Some(leader) => self.leaders.insert(shard, leader),
            None => self.leaders.remove(&shard),
        };
    }

    pub(crate) async fn pause(&mut self, ms: std::ops::Range<u64>) {
        let ms = self.rng.random_range(ms);
        self.world.clock.sleep(Duration::from_millis(ms)).await;
    }

    /// Makes one attempt against the presumed leader of `shard`.
    pub(crate) async fn attempt<T>(
        &mut self,
        shard: u32,
        request: impl AsyncFnOnce(NodeHandle, Call, u64) -> Answer<T>,
    ) -> Result<T, AttemptError> {
        let any = self.rng.random_range(1..=self.world.nodes);
        let node = *self.leaders.entry(shard).or_insert(any);
        self.pause(0..3).await;
        let Some(handle) = self.world.net.handle(node) else {
            self.leaders.remove(&shard);
            return Err(AttemptError::Refused(Refusal::new(
                Reason::NotLeader,
                "connection refused",
            )));
        };
        let call = Call::with_timeout(CALL_TIMEOUT).with_protocols(self.protocols);
        let response = request(handle.clone(), call, self.epoch).await;
        self.pause(0..3).await;
        if self.rng.random_bool(RESPONSE_LOSS_RATE) {
            return Err(AttemptError::Lost);
        }
        if let Err(refusal) = &response
            && refusal.reason == Reason::StaleRoute
        {
            return Err(self.handle_stale_route(refusal.clone(), &handle).await);
        }
        response.map_err(|refusal| {
            self.leaders.remove(&shard);
            if let Some(leader) = refusal.leader.filter(|leader| *leader != node) {
                self.leaders.insert(shard, leader);
            }
            if refusal.reason == Reason::Maybe {
                return AttemptError::Lost;
            }
            AttemptError::Refused(refusal)
        })
    }

    /// Handles a stale route. Adopts the node's map if it is newer; otherwise the client waits for the node to catch
    /// up.
    async fn handle_stale_route(&mut self, refusal: Refusal, node: &NodeHandle) -> AttemptError {
        self.leaders.clear();
        if self.epoch == 0 || refusal.epoch == self.epoch {
            // The route was not stale, so the refusal is unexpected.
            return AttemptError::Refused(refusal);
        }
        let newer = refusal.epoch > self.epoch;
        self.world.records.borrow_mut().stale_route(newer);
        if newer && let Ok(map) = node.routes(RoutesRequest {}, Call::with_timeout(CALL_TIMEOUT)).await {
            self.epoch = self.epoch.max(map.epoch);
            let leaders = map.routes.iter().filter(|route| route.leader != 0);
            self.leaders = leaders.map(|route| (route.shard, route.leader)).collect();
        }
        AttemptError::Refused(Refusal::new(Reason::NotLeader, "stale route; retrying"))
    }

    /// Retries until the call succeeds, or is refused for a reason that other users' actions can cause.
    pub(crate) async fn retry_until_decided<T>(
        &mut self,
        home: impl Into<Home>,
        what: &str,
        request: impl AsyncFn(NodeHandle, Call, u64) -> Answer<T>,
    ) -> Result<T, Refusal> {
        let home = home.into();
        // The simulation's liveness deadline bounds this loop.
        loop {
            let shard = self.world.shard(home);
            match self.attempt(shard, &request).await {
                Ok(response) => return Ok(response),
                Err(AttemptError::Refused(refusal))
                    if matches!(refusal.reason, Reason::NotMember | Reason::GroupFull) =>
                {
                    return Err(refusal);
                }
                Err(AttemptError::Refused(refusal)) if refusal.reason == Reason::Resync && self.world.small_limits => {
                    return Err(refusal);
                }
                Err(failure) => self.failure(what, &failure).await,
            }
        }
    }

    async fn failure(&mut self, what: &str, failure: &AttemptError) {
        if let Some(refusal) = failure.unexpected_refusal() {
            let what = format!("{what}: {refusal}");
            self.world.violation("refusals are justified", what);
            self.pause(500..1000).await;
        }
        self.pause(5..60).await;
    }

    /// Retries until the call succeeds. An unexpected refusal is recorded as a violation and also retried.
    pub(crate) async fn retry_until_ok<T>(
        &mut self,
        home: impl Into<Home>,
        what: &str,
        request: impl AsyncFn(NodeHandle, Call, u64) -> Answer<T>,
    ) -> T {
        let home = home.into();
        // The simulation's liveness deadline bounds this loop.
        loop {
            let shard = self.world.shard(home);
            let any = self.rng.random_range(1..=self.world.nodes);
            let node = *self.leaders.entry(shard).or_insert(any);
            let tenure_before = self.world.net.owners(|owners| owners.tenure(shard, node));
            match self.attempt(shard, &request).await {
                Ok(response) => {
                    // If the conversation moved during the call, either shard may have responded.
                    if self.world.shard(home) == shard {
                        self.world
                            .net
                            .owners(|owners| owners.check_response(shard, node, tenure_before, what));
                    }
                    return response;
                }
                Err(failure) => self.failure(what, &failure).await,
            }
        }
    }
}
