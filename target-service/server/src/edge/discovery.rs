//! gRPC server of the discovery service.

use std::{collections::BTreeMap, convert::identity, sync::Mutex, time::Duration};

use chat_state::env::Clock;
use firedrill_proto::chat::v1::{
    DiscoveryStatusRequest, DiscoveryStatusResponse, GatewayAddress, OverrideKind, PublishRequest, PublishResponse,
    ResolveRequest, ResolveResponse, SetOverrideRequest, SetOverrideResponse, WithdrawRequest, WithdrawResponse,
    discovery_server::{Discovery, DiscoveryServer, SERVICE_NAME},
};
use tokio::sync::watch;
use tonic::{Request, Response, Status, service::Routes, transport::Server};
use tonic_health::ServingStatus;

use super::{DiscoveryConfig, lock, signalled};
use crate::{
    discovery::{DiscoveryTable, GatewayEndpoint, Override, Publication, PublishError, QueryQueue},
    grpc::{ServeError, ServerCall, listen},
    host::Listener,
};

/// Maximum duration of an override, which bounds how long a fault can outlive its injector.
const OVERRIDE_MAX: Duration = Duration::from_secs(24 * 3600);
/// Maximum queueing delay of a query. One that would wait longer is refused.
const QUERY_WAIT_MAX: Duration = Duration::from_secs(1);
/// Maximum request size, in bytes.
const REQUEST_BYTES_MAX: usize = 16 << 10;
/// Maximum number of HTTP/2 streams per connection.
const STREAMS_MAX: u32 = 1024;

/// Serves the discovery service on `listener` until `stop` is set.
///
/// # Errors
/// Fails if the listener fails.
pub async fn serve_discovery(
    listener: Listener,
    config: &DiscoveryConfig,
    clock: Clock,
    stop: watch::Receiver<bool>,
) -> Result<(), ServeError> {
    let (reporter, health) = tonic_health::server::health_reporter();
    reporter.set_service_status(SERVICE_NAME, ServingStatus::Serving).await;
    let empty = |(name, options): (&str, _)| (name.to_owned(), Mutex::new(DiscoveryTable::new(options)));
    let handler = DiscoveryService {
        services: config.services().map(empty).collect(),
        queue: Mutex::new(QueryQueue::new(config.answers_per_second, QUERY_WAIT_MAX)),
        clock,
    };
    let server = Server::builder()
        .max_concurrent_streams(STREAMS_MAX)
        .http2_keepalive_interval(Some(Duration::from_secs(2)))
        .http2_keepalive_timeout(Some(Duration::from_secs(4)));
    let routes =
        Routes::new(DiscoveryServer::new(handler).max_decoding_message_size(REQUEST_BYTES_MAX)).add_service(health);
    listen(server, routes, identity, listener, Box::pin(signalled(stop))).await?;
    Ok(())
}

struct DiscoveryService {
    services: BTreeMap<String, Mutex<DiscoveryTable>>,
    /// Only client queries are queued. Requests from gateways and operators are handled immediately.
    queue: Mutex<QueryQueue>,
    clock: Clock,
}

impl DiscoveryService {
    async fn answer(&self, service: &str) -> Result<Response<ResolveResponse>, Status> {
        let table = self.table_of(service)?;
        let wait = lock(&self.queue).join(self.clock.now());
        let wait = wait.ok_or_else(|| Status::resource_exhausted("the query queue is full; retry later"))?;
        if !wait.is_zero() {
            self.clock.sleep_until(self.clock.now() + wait).await;
        }
        let answer = lock(table).resolve(self.clock.now());
        let endpoint = |endpoint: GatewayEndpoint| GatewayAddress {
            name: endpoint.name,
            zone: endpoint.zone,
            address: endpoint.address,
        };
        Ok(Response::new(ResolveResponse {
            endpoints: answer.endpoints.into_iter().map(endpoint).collect(),
            ttl_ms: millis(answer.ttl),
        }))
    }

    fn table_of(&self, service: &str) -> Result<&Mutex<DiscoveryTable>, Status> {
        self.services.get(service).ok_or_else(|| {
            Status::not_found(format!(
                "unknown service `{service:.64}`; add it to `guests` in the discovery service's configuration"
            ))
        })
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

fn publish_error_status(error: &PublishError) -> Status {
    let why = error.to_string();
    match error {
        PublishError::StaleGeneration { .. } => Status::failed_precondition(why),
        PublishError::Full { .. } => Status::resource_exhausted(why),
        PublishError::Invalid(_) => Status::invalid_argument(why),
    }
}

#[tonic::async_trait]
impl Discovery for DiscoveryService {
    async fn resolve(&self, request: Request<ResolveRequest>) -> Result<Response<ResolveResponse>, Status> {
        let observed = ServerCall::start("chat.v1.Discovery/Resolve", request.metadata());
        observed.finish(self.answer(&request.get_ref().service).await)
    }

    async fn publish(&self, request: Request<PublishRequest>) -> Result<Response<PublishResponse>, Status> {
        let request = request.into_inner();
        let endpoint = request
            .endpoint
            .ok_or_else(|| Status::invalid_argument("the request has no gateway endpoint"))?;
        let publication = Publication {
            name: endpoint.name,
            zone: endpoint.zone,
            address: endpoint.address,
            generation: request.generation,
            lease: Duration::from_millis(request.lease_ms),
            healthy: request.healthy,
        };
        let now = self.clock.now();
        let result = lock(self.table_of(&request.service)?).publish(&publication, now);
        result
            .map(|()| Response::new(PublishResponse {}))
            .map_err(|error| publish_error_status(&error))
    }

    async fn withdraw(&self, request: Request<WithdrawRequest>) -> Result<Response<WithdrawResponse>, Status> {
        let WithdrawRequest {
            name,
            generation,
            service,
        } = request.into_inner();
        let result = lock(self.table_of(&service)?).withdraw(&name, generation);
        result
            .map(|()| Response::new(WithdrawResponse {}))
            .map_err(|error| publish_error_status(&error))
    }

    async fn set_override(
        &self,
        request: Request<SetOverrideRequest>,
    ) -> Result<Response<SetOverrideResponse>, Status> {
        let request = request.into_inner();
        let duration = Duration::from_millis(request.duration_ms);
        let kind = OverrideKind::try_from(request.kind)
            .map_err(|_| Status::invalid_argument(format!("unknown override kind {}", request.kind)))?;
        let active_override = match kind {
            OverrideKind::None => None,
            OverrideKind::Empty => Some(Override::Empty),
            OverrideKind::Stale => Some(Override::Stale),
            OverrideKind::Poison if request.address.is_empty() => {
                return Err(Status::invalid_argument("a poisoned answer needs an address"));
            }
            OverrideKind::Poison => Some(Override::Poison(request.address)),
            OverrideKind::Without => Some(Override::Without(request.names.into_iter().collect())),
            OverrideKind::Ttl if request.ttl_ms == 0 => {
                return Err(Status::invalid_argument("ttl_ms is 0, but must be positive"));
            }
            OverrideKind::Ttl => Some(Override::Ttl(Duration::from_millis(request.ttl_ms))),
        };
        if active_override.is_some() && (duration.is_zero() || duration > OVERRIDE_MAX) {
            return Err(Status::invalid_argument(format!(
                "duration_ms is {}, but must be from 1 to {} ms",
                request.duration_ms,
                OVERRIDE_MAX.as_millis()
            )));
        }
        let now = self.clock.now();
        lock(self.table_of(&request.service)?).set_override(active_override, now + duration, now);
        Ok(Response::new(SetOverrideResponse {}))
    }

    async fn discovery_status(
        &self,
        request: Request<DiscoveryStatusRequest>,
    ) -> Result<Response<DiscoveryStatusResponse>, Status> {
        let now = self.clock.now();
        let table = lock(self.table_of(&request.get_ref().service)?);
        let counts = table.counts();
        let active_override = match table.active_override(now) {
            None => OverrideKind::None,
            Some(Override::Empty) => OverrideKind::Empty,
            Some(Override::Stale) => OverrideKind::Stale,
            Some(Override::Poison(_)) => OverrideKind::Poison,
            Some(Override::Without(_)) => OverrideKind::Without,
            Some(Override::Ttl(_)) => OverrideKind::Ttl,
        };
        Ok(Response::new(DiscoveryStatusResponse {
            live: table.live(now) as u64,
            queries: counts.queries,
            empty_responses: counts.empty_responses,
            published: counts.published,
            withdrawn: counts.withdrawn,
            refused: counts.refused,
            active_override: active_override.into(),
        }))
    }
}
