//! Assembles a gateway: the client API, the registry and status services on the peer plane, and registration with the
//! discovery service.

use std::{
    convert::identity,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use chat_state::env::Clock;
use firedrill_proto::chat::v1::{
    GatewayAddress, GatewayStatusRequest, GatewayStatusResponse, PublishRequest, RegistryAck, RegistryBatch,
    gateway_server::{Gateway, GatewayServer},
    registry_server::{Registry as RegistryService, RegistryServer},
};
use tokio::sync::watch;
use tonic::{Request, Response, Status, service::Routes};

use super::{
    GatewayConfig,
    forward::Forwarder,
    lock,
    publish::{RegistrationState, keep_published},
    registry::{BATCH_BYTES_MAX, QueueOverflow, Registry},
    signalled,
};
use crate::{
    client::{ChannelOptions, Channels, Client, DiscoveryServiceClient},
    discovery::{Publisher, Readmission},
    grpc::{CALLS_MAX, ServeError, listen, serve_clients, server},
    host::{self, Listener},
};

/// Timeout of a call to the discovery service.
const DISCOVERY_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum number of HTTP/2 streams per connection on the peer plane.
const PEER_STREAMS_MAX: u32 = 64;
/// How long shutdown waits for in-flight calls.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(1);

/// Serves a gateway on its two listeners until `stop` is set. It then deregisters, ends the device streams and waits a
/// bounded time for in-flight calls.
///
/// # Errors
/// Fails if a listener fails.
pub async fn serve_gateway(
    clients: Listener,
    peers: Listener,
    config: &GatewayConfig,
    clock: Clock,
    stop: watch::Receiver<bool>,
) -> Result<(), ServeError> {
    // The generation is the start time. If the clock went back, the discovery service treats this gateway as an earlier
    // incarnation and refuses its publications, which is logged.
    let generation = clock.wall_ms().max(1);
    let store = Client::new(Channels::new(config.nodes.clone(), ChannelOptions::default()))
        .with_silence_max(Duration::from_millis(config.silence_ms_max))
        .traced_under(None);
    let registry = Registry::start(config, generation, &clock);
    let discovery = config
        .directory
        .as_ref()
        .map(|at| DiscoveryServiceClient::new(at, DISCOVERY_TIMEOUT).for_service(&config.service));
    let sessions = Arc::new(AtomicUsize::new(0));
    let registration = Arc::new(Mutex::new(RegistrationState::default()));
    let readmission = Readmission::over(Duration::from_millis(config.admit_over_ms));
    let readmission = Arc::new(Mutex::new(readmission));
    let endpoint = GatewayAddress {
        name: config.name.clone(),
        zone: config.zone.clone(),
        address: clients.local_addr()?.to_string(),
    };
    let publication = PublishRequest {
        endpoint: Some(endpoint),
        generation,
        lease_ms: config.lease_ms,
        ..PublishRequest::default()
    };
    let publishing = tokio::spawn(host::task(keep_published(
        store.clone(),
        discovery.clone(),
        Publisher::new(config.health_rule, Duration::from_millis(config.lease_ms) / 3),
        publication,
        Duration::from_millis(config.probe_ms),
        clock.clone(),
        (registration.clone(), readmission.clone()),
    )));

    let (close, closing) = watch::channel(false);
    let front = Arc::new(Forwarder {
        store,
        registry: registry.clone(),
        clock: clock.clone(),
        sessions: sessions.clone(),
        readmission,
        lane: AtomicU64::new(0),
        closing: closing.clone(),
    });
    let peer_services = Arc::new(PeerServices {
        config: config.clone(),
        registry,
        sessions,
        registration,
        clock: clock.clone(),
    });
    let front = Box::pin(serve_clients(clients, front, CALLS_MAX, signalled(closing.clone())));
    let peer_server = Box::pin(serve_peer_plane(peers, peer_services, closing));
    let both = async { tokio::try_join!(front, peer_server).map(drop) };
    let shutdown = async {
        signalled(stop).await;
        publishing.abort();
        if let Some(discovery) = &discovery
            && let Err(error) = discovery.withdraw(&config.name, generation).await
        {
            tracing::warn!(%error, "failed to deregister on shutdown; the lease will expire instead");
        }
        close.send_replace(true);
        clock.sleep(SHUTDOWN_GRACE).await;
        Ok(())
    };
    let result = tokio::select! {
        biased;
        result = both => result,
        result = shutdown => result,
    };
    publishing.abort();
    result
}

async fn serve_peer_plane(
    listener: Listener,
    peer_services: Arc<PeerServices>,
    closing: watch::Receiver<bool>,
) -> Result<(), ServeError> {
    let server = server().max_concurrent_streams(PEER_STREAMS_MAX);
    let routes =
        Routes::new(RegistryServer::from_arc(peer_services.clone()).max_decoding_message_size(BATCH_BYTES_MAX))
            .add_service(GatewayServer::from_arc(peer_services));
    listen(server, routes, identity, listener, Box::pin(signalled(closing))).await?;
    Ok(())
}

struct PeerServices {
    config: GatewayConfig,
    registry: Registry,
    sessions: Arc<AtomicUsize>,
    registration: Arc<Mutex<RegistrationState>>,
    clock: Clock,
}

#[tonic::async_trait]
impl RegistryService for PeerServices {
    async fn exchange(&self, request: Request<RegistryBatch>) -> Result<Response<RegistryAck>, Status> {
        let batch = request.into_inner();
        if batch.from == self.config.name || !self.config.gateways.contains_key(&batch.from) {
            let (from, own) = (&batch.from, &self.config.name);
            return Err(Status::permission_denied(format!(
                "{from:?} is not a peer gateway of {own}; correct its name or this gateway's `gateways` list"
            )));
        }
        let dropped = self.registry.deliver(batch.envelopes).map_err(|QueueOverflow| {
            let own = &self.config.name;
            Status::resource_exhausted(format!("the session registry queue of {own} is full"))
        })?;
        Ok(Response::new(RegistryAck { dropped }))
    }
}

#[tonic::async_trait]
impl Gateway for PeerServices {
    async fn gateway_status(
        &self,
        _: Request<GatewayStatusRequest>,
    ) -> Result<Response<GatewayStatusResponse>, Status> {
        let registration = *lock(&self.registration);
        Ok(Response::new(GatewayStatusResponse {
            sessions: self.sessions.load(Ordering::Relaxed) as u64,
            reaches_store: registration.store_reachable,
            published: registration.published,
            registry: Some(self.registry.status()),
            uptime_ms: u64::try_from(self.clock.now().as_millis()).unwrap_or(u64::MAX),
        }))
    }
}
