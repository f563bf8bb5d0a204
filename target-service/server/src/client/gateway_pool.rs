//! Pool of discovered gateways: caches the discovery service's answers and keeps a client per endpoint.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use chat_state::env::Clock;
use firedrill_proto::chat::v1::GatewayAddress;

use super::{
    CallError, ChannelOptions, Channels, Client, DiscoveryServiceClient, UnknownCause, propagation::Propagation,
};
use crate::discovery::{Lookup, Resolver};

/// The node id under which a gateway is stored in its client's channels.
const GATEWAY: u64 = 1;

/// A gateway endpoint and its client. The caller reports outcomes with [`GatewayPool::record_outcome`].
#[derive(Clone, Debug)]
pub struct GatewayConnection {
    /// The gateway endpoint.
    pub endpoint: GatewayAddress,
    /// A client that sends all calls to this gateway. It has its own shard map.
    pub client: Client,
}

/// The gateways available to the clients of one zone. Clones share state.
#[derive(Clone, Debug)]
pub struct GatewayPool {
    discovery: DiscoveryServiceClient,
    clock: Clock,
    options: ChannelOptions,
    resolver: Arc<Mutex<Resolver>>,
    /// Held during a discovery query, so that concurrent callers wait for its answer instead of querying too.
    query_lock: Arc<tokio::sync::Mutex<()>>,
    /// By gateway name and address.
    clients: Arc<Mutex<BTreeMap<(String, String), Client>>>,
    address_map: Arc<BTreeMap<String, String>>,
}

impl GatewayPool {
    /// Creates a pool for clients in `zone`.
    #[must_use]
    pub fn new(discovery: DiscoveryServiceClient, zone: &str, options: ChannelOptions, clock: Clock) -> Self {
        Self {
            discovery,
            clock,
            options,
            resolver: Arc::new(Mutex::new(Resolver::new(zone))),
            query_lock: Arc::default(),
            clients: Arc::default(),
            address_map: Arc::default(),
        }
    }

    /// Sets an address translation, as behind NAT: `addresses` maps advertised addresses to those to dial. Other
    /// addresses are dialled unchanged.
    #[must_use]
    pub fn with_address_map(self, addresses: BTreeMap<String, String>) -> Self {
        Self {
            address_map: Arc::new(addresses),
            ..self
        }
    }

    fn resolver(&self) -> MutexGuard<'_, Resolver> {
        self.resolver.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Picks the gateway for `lane`, preferring the pool's zone. The choice is stable while the gateways do not change.
    /// Queries the discovery service at most once, and only if the cache has expired.
    ///
    /// # Errors
    /// Returns [`CallError::NotSent`] if no gateway is listed or the discovery service is unreachable.
    pub async fn endpoint(&self, lane: u64) -> Result<GatewayConnection, CallError> {
        self.traced_endpoint(lane, None).await
    }

    /// Like [`GatewayPool::endpoint`]. A query carries the given W3C `traceparent`.
    ///
    /// # Errors
    /// See [`GatewayPool::endpoint`].
    pub async fn traced_endpoint(&self, lane: u64, traceparent: Option<&str>) -> Result<GatewayConnection, CallError> {
        let mut lookup = self.resolver().lookup(lane, self.clock.now());
        if lookup == Lookup::Miss {
            let _guard = self.query_lock.lock().await;
            lookup = self.resolver().lookup(lane, self.clock.now());
            if lookup == Lookup::Miss {
                self.refresh(&traceparent.map_or(Propagation::None, Propagation::header))
                    .await;
                lookup = self.resolver().lookup(lane, self.clock.now());
            }
        }
        match lookup {
            Lookup::Endpoints(endpoints) => match endpoints.into_iter().next() {
                Some(endpoint) => Ok(self.connection_to(endpoint, lane)),
                None => Err(CallError::NotSent("no gateway is listed".to_owned())),
            },
            Lookup::Unavailable { until } => {
                let wait = until.saturating_sub(self.clock.now()).as_millis();
                Err(CallError::NotSent(format!(
                    "no gateway is listed; the next discovery query is in {wait} ms"
                )))
            }
            Lookup::Miss => Err(CallError::NotSent(
                "the discovery answer expired before it could be used".to_owned(),
            )),
        }
    }

    async fn refresh(&self, trace: &Propagation) {
        let answer = self.discovery.resolve_in(trace).await;
        let now = self.clock.now();
        match answer {
            Ok(answer) => {
                let mut clients = self.clients.lock().unwrap_or_else(PoisonError::into_inner);
                clients.retain(|(name, address), _| {
                    answer
                        .endpoints
                        .iter()
                        .any(|it| it.name == *name && it.address == *address)
                });
                drop(clients);
                self.resolver().record_answer(answer, now);
            }
            Err(error) => {
                tracing::debug!(%error, "discovery query failed");
                self.resolver().record_no_answer(now);
            }
        }
    }

    fn connection_to(&self, endpoint: GatewayAddress, lane: u64) -> GatewayConnection {
        let mut clients = self.clients.lock().unwrap_or_else(PoisonError::into_inner);
        let client = clients
            .entry((endpoint.name.clone(), endpoint.address.clone()))
            .or_insert_with(|| {
                let address = self.address_map.get(&endpoint.address).unwrap_or(&endpoint.address);
                let addresses = BTreeMap::from([(GATEWAY, address.clone())]);
                Client::new(Channels::new(addresses, self.options)).via_gateway(GATEWAY)
            });
        let client = client.on_lane(lane);
        GatewayConnection { endpoint, client }
    }

    /// Records the outcome of an attempt. An endpoint that could not be connected to, or did not answer in time, is avoided
    /// for a while. A refusal that the gateway forwarded does not count against it.
    pub fn record_outcome<T>(&self, endpoint: &GatewayAddress, outcome: &Result<T, CallError>) {
        match outcome {
            Err(
                CallError::NotSent(_)
                | CallError::Unknown {
                    cause: UnknownCause::Deadline,
                    ..
                },
            ) => self.resolver().mark_failed(&endpoint.name, self.clock.now()),
            Ok(_) | Err(CallError::Refused(_)) => self.resolver().mark_working(&endpoint.name),
            Err(CallError::Unknown { .. }) => {}
        }
    }
}
