//! gRPC server of the discovery service.

use std::{collections::BTreeMap, convert::identity, sync::Mutex, time::Duration};

use chat_state::env::Clock;
use firedrill_proto::chat::v1::{
    DirectoryStatusRequest, DirectoryStatusResponse, DistortRequest, DistortResponse, DistortionKind, GatewayDoor,
    PublishRequest, PublishResponse, ResolveRequest, ResolveResponse, WithdrawRequest, WithdrawResponse,
    discovery_server::{Discovery, DiscoveryServer, SERVICE_NAME},
};
use tokio::sync::watch;
use tonic::{Request, Response, Status, service::Routes, transport::Server};
use tonic_health::ServingStatus;

use super::{DiscoveryConfig, lock, signalled};
use crate::{
    discovery::{DiscoveryTable, Distortion, GatewayEndpoint, Publication, PublishError, QueryQueue},
    grpc::{ServeError, ServerCall, listen},
    host::Listener,
};

/// Maximum duration of a distortion, which bounds how long a fault can outlive its injector.
const DISTORTION_MAX: Duration = Duration::from_secs(24 * 3600);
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
    let wait_max = Duration::from_millis(config.queue_ms);
    let handler = DiscoveryService {
        services: config.services().map(empty).collect(),
        queue: Mutex::new(QueryQueue::new(config.answers_per_second, wait_max)),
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
        let endpoint = |endpoint: GatewayEndpoint| GatewayDoor {
            name: endpoint.name,
            zone: endpoint.zone,
            address: endpoint.address,
        };
        Ok(Response::new(ResolveResponse {
            doors: answer.endpoints.into_iter().map(endpoint).collect(),
            ttl_ms: millis(answer.ttl),
            kept: answer.last_known,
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
            .door
            .ok_or_else(|| Status::invalid_argument("the request has no gateway endpoint (`door`)"))?;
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

    async fn distort(&self, request: Request<DistortRequest>) -> Result<Response<DistortResponse>, Status> {
        let request = request.into_inner();
        let duration = Duration::from_millis(request.for_ms);
        let kind = DistortionKind::try_from(request.kind)
            .map_err(|_| Status::invalid_argument(format!("unknown distortion kind {}", request.kind)))?;
        let distortion = match kind {
            DistortionKind::None => None,
            DistortionKind::Empty => Some(Distortion::Empty),
            DistortionKind::Stale => Some(Distortion::Stale),
            DistortionKind::Poison if request.address.is_empty() => {
                return Err(Status::invalid_argument("a poisoned answer needs an address"));
            }
            DistortionKind::Poison => Some(Distortion::Poison(request.address)),
            DistortionKind::Without => Some(Distortion::Without(request.names.into_iter().collect())),
            DistortionKind::Ttl if request.ttl_ms == 0 => {
                return Err(Status::invalid_argument("ttl_ms is 0, but must be positive"));
            }
            DistortionKind::Ttl => Some(Distortion::Ttl(Duration::from_millis(request.ttl_ms))),
        };
        if distortion.is_some() && (duration.is_zero() || duration > DISTORTION_MAX) {
            return Err(Status::invalid_argument(format!(
                "for_ms is {}, but must be from 1 to {} ms",
                request.for_ms,
                DISTORTION_MAX.as_millis()
            )));
        }
        let now = self.clock.now();
        lock(self.table_of(&request.service)?).distort(distortion, now + duration, now);
        Ok(Response::new(DistortResponse {}))
    }

    async fn directory_status(
        &self,
        request: Request<DirectoryStatusRequest>,
    ) -> Result<Response<DirectoryStatusResponse>, Status> {
        let now = self.clock.now();
        let table = lock(self.table_of(&request.get_ref().service)?);
        let counts = table.counts();
        let distortion = match table.distortion(now) {
            None => DistortionKind::None,
            Some(Distortion::Empty) => DistortionKind::Empty,
            Some(Distortion::Stale) => DistortionKind::Stale,
            Some(Distortion::Poison(_)) => DistortionKind::Poison,
            Some(Distortion::Without(_)) => DistortionKind::Without,
            Some(Distortion::Ttl(_)) => DistortionKind::Ttl,
        };
        Ok(Response::new(DirectoryStatusResponse {
            live: table.live(now) as u64,
            asked: counts.queries,
            answered_empty: counts.answered_empty,
            published: counts.published,
            withdrawn: counts.withdrawn,
            refused: counts.refused,
            distortion: distortion.into(),
        }))
    }
}
