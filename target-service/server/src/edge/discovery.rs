//! gRPC server of the discovery service.

use std::{collections::BTreeMap, convert::identity, sync::Mutex, time::Duration};

use chat_state::env::Clock;
use firedrill_proto::chat::v1::{
    DiscoveryStatusRequest, DiscoveryStatusResponse, PublishRequest, PublishResponse, ResolveRequest, ResolveResponse,
    SetOverrideRequest, SetOverrideResponse, WithdrawRequest, WithdrawResponse,
    discovery_server::{Discovery, DiscoveryServer, SERVICE_NAME},
};
use tokio::sync::watch;
use tonic::{Request, Response, Status, service::Routes};
use tonic_health::ServingStatus;

use super::{DiscoveryConfig, lock, signalled};
use crate::{
    discovery::{DiscoveryTable, QueryQueue},
    grpc::{ServeError, ServerCall, listen, server},
    host::Listener,
};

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
    let table = |ttl_ms, negative_ttl_ms| Mutex::new(DiscoveryTable::new(ttl_ms, negative_ttl_ms));
    let primary = (String::new(), table(config.ttl_ms, config.negative_ttl_ms));
    let guests = config.guests.iter();
    let guests = guests.map(|(name, it)| (name.clone(), table(it.ttl_ms, it.negative_ttl_ms)));
    let handler = DiscoveryService {
        services: guests.chain([primary]).collect(),
        queue: Mutex::new(QueryQueue::new(config.answers_per_second, QUERY_WAIT_MAX)),
        clock,
    };
    let server = server().max_concurrent_streams(STREAMS_MAX);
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
        Ok(Response::new(lock(table).resolve(self.clock.now())))
    }

    fn table_of(&self, service: &str) -> Result<&Mutex<DiscoveryTable>, Status> {
        self.services.get(service).ok_or_else(|| {
            Status::not_found(format!(
                "unknown service `{service:.64}`; add it to `guests` in the discovery service's configuration"
            ))
        })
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
        lock(self.table_of(&request.service)?).publish(request, self.clock.now())?;
        Ok(Response::new(PublishResponse {}))
    }

    async fn withdraw(&self, request: Request<WithdrawRequest>) -> Result<Response<WithdrawResponse>, Status> {
        let request = request.get_ref();
        lock(self.table_of(&request.service)?).withdraw(&request.name, request.generation)?;
        Ok(Response::new(WithdrawResponse {}))
    }

    async fn set_override(
        &self,
        request: Request<SetOverrideRequest>,
    ) -> Result<Response<SetOverrideResponse>, Status> {
        let request = request.into_inner();
        lock(self.table_of(&request.service)?).set_override(request, self.clock.now())?;
        Ok(Response::new(SetOverrideResponse {}))
    }

    async fn discovery_status(
        &self,
        request: Request<DiscoveryStatusRequest>,
    ) -> Result<Response<DiscoveryStatusResponse>, Status> {
        let table = self.table_of(&request.get_ref().service)?;
        Ok(Response::new(lock(table).status(self.clock.now())))
    }
}
