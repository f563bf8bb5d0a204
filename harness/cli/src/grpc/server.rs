//! gRPC server that implements `firedrill.v1.Controller` on a [`Controller`], with health checks and reflection.

use std::{net::SocketAddr, path::PathBuf, pin::Pin, time::Duration};

use firedrill::controller::{Controller, RunError, StartRequest};
use firedrill_core::history::TraceContext;
use firedrill_proto::{
    DESCRIPTORS,
    firedrill::{
        v1 as wire,
        v1::controller_server::{Controller as Wire, ControllerServer},
    },
};
use tokio::net::TcpListener;
use tokio_stream::{
    Stream, StreamExt as _,
    wrappers::{ReceiverStream, TcpListenerStream},
};
use tonic::{Request, Response, Status, transport::server::Router};

use super::convert::{self, to_status};

/// Maximum lease of a manually injected fault, in milliseconds.
const LEASE_MS_MAX: u32 = 600_000;
/// Maximum request size. A scenario is at most 1 MiB.
const REQUEST_BYTES_MAX: usize = 2 << 20;

/// Failure to serve the controller.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    /// The address is not a loopback address. The API is unauthenticated, so this needs an explicit opt-in.
    #[error(
        "listen on {0}: not a loopback address; the controller is unauthenticated, so it listens on loopback \
         only (use an SSH tunnel for remote access, or pass --anywhere in a container whose port is published \
         on loopback only)"
    )]
    NotLoopback(SocketAddr),
    /// The address could not be bound.
    #[error("listen on {address}: {source}")]
    Listen {
        /// The address.
        address: SocketAddr,
        /// The underlying error.
        source: std::io::Error,
    },
    /// The gRPC transport failed.
    #[error("serve the controller: {0}")]
    Transport(#[from] tonic::transport::Error),
    /// Reflection could not be built from the descriptors.
    #[error("serve reflection: {0}")]
    Reflection(#[from] tonic_reflection::server::Error),
}

/// The addresses on which a controller may listen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListenScope {
    /// Loopback addresses only.
    Loopback,
    /// Any address. Intended for containers, whose loopback is unreachable from the host.
    Anywhere,
}

/// Serves `controller` on `address` until `shutdown` completes. Calls `on_bound` with the bound address.
///
/// # Errors
/// Fails if `scope` does not allow the address, the address cannot be bound, or gRPC fails.
pub async fn serve(
    controller: Controller,
    address: SocketAddr,
    scope: ListenScope,
    on_bound: impl FnOnce(SocketAddr),
    shutdown: impl Future<Output = ()>,
) -> Result<(), ServeError> {
    if scope == ListenScope::Loopback && !address.ip().is_loopback() {
        return Err(ServeError::NotLoopback(address));
    }
    let listen_error = |source| ServeError::Listen { address, source };
    let listener = TcpListener::bind(address).await.map_err(listen_error)?;
    on_bound(listener.local_addr().map_err(listen_error)?);
    let router = router(controller).await?;
    router
        .serve_with_incoming_shutdown(TcpListenerStream::new(listener), shutdown)
        .await?;
    Ok(())
}

/// Builds a router with the controller, health and reflection services.
pub(super) async fn router(controller: Controller) -> Result<Router, ServeError> {
    let (health, health_service) = tonic_health::server::health_reporter();
    health.set_serving::<ControllerServer<ControllerService>>().await;
    let reflection = tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(DESCRIPTORS)
        .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
        .build_v1()?;
    let controller_service =
        ControllerServer::new(ControllerService { controller }).max_decoding_message_size(REQUEST_BYTES_MAX);
    Ok(tonic::transport::Server::builder()
        .concurrency_limit_per_connection(64)
        .http2_keepalive_interval(Some(Duration::from_secs(10)))
        .add_service(health_service)
        .add_service(reflection)
        .add_service(controller_service))
}

/// Adapts gRPC requests to [`Controller`] calls.
#[derive(Debug)]
pub struct ControllerService {
    controller: Controller,
}

#[tonic::async_trait]
impl Wire for ControllerService {
    type WatchRunStream = Pin<Box<dyn Stream<Item = Result<wire::RunEvent, Status>> + Send>>;

    async fn start_run(
        &self,
        request: Request<wire::StartRunRequest>,
    ) -> Result<Response<wire::StartRunResponse>, Status> {
        let parent = request.metadata().get("traceparent");
        let parent = parent.and_then(|value| TraceContext::parse(value.to_str().ok()?));
        let request = request.into_inner();
        let request = StartRequest {
            parent,
            yaml: request.scenario_yaml,
            path: request.scenario_path,
            seed: request.seed,
            backend: request.backend,
            dir: (!request.out_dir.is_empty()).then(|| PathBuf::from(request.out_dir)),
        };
        let info = self.controller.start(request).map_err(to_status)?;
        Ok(Response::new(wire::StartRunResponse {
            run: info.id,
            dir: info.dir.display().to_string(),
        }))
    }

    async fn watch_run(
        &self,
        request: Request<wire::WatchRunRequest>,
    ) -> Result<Response<Self::WatchRunStream>, Status> {
        let feed = self.controller.feed(&request.into_inner().run).map_err(to_status)?;
        let events = ReceiverStream::new(feed.follow()).map(|event| Ok(convert::event(event)));
        Ok(Response::new(Box::pin(events)))
    }

    async fn abort_run(
        &self,
        request: Request<wire::AbortRunRequest>,
    ) -> Result<Response<wire::AbortRunResponse>, Status> {
        self.controller.abort(&request.into_inner().run).map_err(to_status)?;
        Ok(Response::new(wire::AbortRunResponse {}))
    }

    async fn get_run(&self, request: Request<wire::GetRunRequest>) -> Result<Response<wire::Run>, Status> {
        let info = self.controller.get(&request.into_inner().run).map_err(to_status)?;
        Ok(Response::new(convert::run(info)))
    }

    async fn list_runs(
        &self,
        _request: Request<wire::ListRunsRequest>,
    ) -> Result<Response<wire::ListRunsResponse>, Status> {
        let runs = self.controller.list().into_iter().map(convert::run).collect();
        Ok(Response::new(wire::ListRunsResponse { runs }))
    }

    async fn inject(&self, request: Request<wire::InjectRequest>) -> Result<Response<wire::InjectResponse>, Status> {
        let request = request.into_inner();
        if request.lease_ms == 0 || request.lease_ms > LEASE_MS_MAX {
            let text = format!(
                "lease_ms is {}, but must be from 1 to {LEASE_MS_MAX}; the fault heals itself when its lease \
                 expires",
                request.lease_ms
            );
            return Err(to_status(RunError::Invalid(text)));
        }
        let lease = Duration::from_millis(u64::from(request.lease_ms));
        let injected = self.controller.inject(&request.run, &request.step_yaml, lease).await;
        let injected = injected.map_err(to_status)?;
        Ok(Response::new(wire::InjectResponse {
            fault: injected.id,
            outcome: injected.outcome,
            targets: injected.targets,
            evidence: injected.evidence,
        }))
    }

    async fn heal(&self, request: Request<wire::HealRequest>) -> Result<Response<wire::HealResponse>, Status> {
        let request = request.into_inner();
        let fault = (!request.fault.is_empty()).then_some(request.fault.as_str());
        let healed = self.controller.heal(&request.run, fault).await.map_err(to_status)?;
        Ok(Response::new(wire::HealResponse { healed }))
    }

    async fn list_faults(
        &self,
        _request: Request<wire::ListFaultsRequest>,
    ) -> Result<Response<wire::ListFaultsResponse>, Status> {
        let faults = firedrill_fault::all()
            .iter()
            .map(|kind| convert::fault_kind(kind))
            .collect();
        Ok(Response::new(wire::ListFaultsResponse { faults }))
    }
}
