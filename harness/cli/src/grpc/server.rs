//! gRPC server that implements `firedrill.v1.Controller` on a [`Controller`], with health checks and reflection.

use std::{path::PathBuf, pin::Pin, sync::Arc, time::Duration};

use firedrill::controller::{Controller, InjectedFault, RunError, StartRequest};
use firedrill_core::history::TraceContext;
use firedrill_proto::{
    DESCRIPTORS,
    firedrill::{
        v1 as wire,
        v1::controller_server::{Controller as Wire, ControllerServer, SERVICE_NAME},
    },
};
use serde_json::{Value, json};
use tokio_stream::{Stream, StreamExt as _, wrappers::ReceiverStream};
use tonic::{
    Request, Response, Status,
    service::interceptor::InterceptedService,
    transport::{Server, ServerTlsConfig, server::Router},
};

use super::{
    audit::{AuditLog, Call},
    auth::{RequireToken, Token},
    convert::{self, to_status},
};

/// Maximum lease of a manually injected fault, in milliseconds.
const LEASE_MS_MAX: u32 = 600_000;
/// Maximum request size. A scenario is at most 1 MiB.
const REQUEST_BYTES_MAX: usize = 2 << 20;

/// Failure to serve the controller.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ServeError {
    #[error("cannot use the TLS certificate or key, which must be PEM files: {0:?}")]
    Tls(#[source] tonic::transport::Error),
    #[error("failed to serve the controller: {0}")]
    Transport(#[from] tonic::transport::Error),
    #[error("failed to serve reflection: {0}")]
    Reflection(#[from] tonic_reflection::server::Error),
}

/// How a controller admits and records callers. The default is for the caller's own process.
#[derive(Debug, Default)]
pub(crate) struct Access {
    pub(crate) token: Option<Token>,
    pub(crate) tls: Option<ServerTlsConfig>,
    pub(crate) audit: AuditLog,
}

/// Builds a router with the controller, which needs the token, and the health and reflection services, which do not.
pub(crate) async fn router(controller: Controller, access: Access) -> Result<Router, ServeError> {
    let Access { token, tls, audit } = access;
    let (health, health_service) = tonic_health::server::health_reporter();
    health.set_serving::<ControllerServer<ControllerService>>().await;
    // The descriptors also describe the chat service, so the served ones are listed by name.
    let reflection = || {
        tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(DESCRIPTORS)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
            .with_service_name(SERVICE_NAME)
            .with_service_name(tonic_health::pb::health_server::SERVICE_NAME)
    };
    let service = ControllerServer::new(ControllerService {
        controller,
        audit: audit.into(),
    });
    let service = service.max_decoding_message_size(REQUEST_BYTES_MAX);
    let server = match tls {
        Some(tls) => Server::builder().tls_config(tls).map_err(ServeError::Tls)?,
        None => Server::builder(),
    };
    Ok(server
        .concurrency_limit_per_connection(64)
        .http2_keepalive_interval(Some(Duration::from_secs(10)))
        .add_service(health_service)
        .add_service(reflection().build_v1()?)
        // Python's grpcio-reflection 1.86 has only this version.
        .add_service(reflection().build_v1alpha()?)
        .add_service(InterceptedService::new(service, RequireToken(token))))
}

/// Adapts gRPC requests to [`Controller`] calls.
#[derive(Debug)]
struct ControllerService {
    controller: Controller,
    audit: Arc<AuditLog>,
}

/// Describes `request` for the audit log.
fn call<T>(method: &'static str, request: &Request<T>, describe: impl FnOnce(&T) -> Value) -> Call {
    Call {
        method,
        peer: request.remote_addr(),
        request: describe(request.get_ref()),
        adds_faults: matches!(method, "StartRun" | "Inject"),
    }
}

#[tonic::async_trait]
impl Wire for ControllerService {
    type WatchRunStream = Pin<Box<dyn Stream<Item = Result<wire::RunEvent, Status>> + Send>>;

    async fn start_run(
        &self,
        request: Request<wire::StartRunRequest>,
    ) -> Result<Response<wire::StartRunResponse>, Status> {
        let call = call(
            "StartRun",
            &request,
            |it| json!({ "scenario": it.scenario_yaml, "seed": it.seed, "backend": it.backend, "out_dir": it.out_dir }),
        );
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
        let start = async { self.controller.start(request) };
        let info = self.audit.record(call, start, |it| json!({ "run": it.id }));
        let info = info.await.map_err(to_status)?;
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
        let call = call("AbortRun", &request, |it| json!({ "run": it.run }));
        let abort = async { self.controller.abort(&request.get_ref().run) };
        self.audit
            .record(call, abort, |()| json!({}))
            .await
            .map_err(to_status)?;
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
        let call = call(
            "Inject",
            &request,
            |it| json!({ "run": it.run, "step": it.step_yaml, "lease_ms": it.lease_ms }),
        );
        let request = request.into_inner();
        let (controller, audit) = (self.controller.clone(), Arc::clone(&self.audit));
        let inject = async move {
            if request.lease_ms == 0 || request.lease_ms > LEASE_MS_MAX {
                return Err(RunError::Invalid(format!(
                    "lease_ms is {}, but must be from 1 to {LEASE_MS_MAX}; the fault heals itself when its lease \
                     expires",
                    request.lease_ms
                )));
            }
            let lease = Duration::from_millis(u64::from(request.lease_ms));
            controller.inject(&request.run, &request.step_yaml, lease).await
        };
        // The fault is injected even if the caller disconnects, so its result must still be recorded.
        let injected = tokio::spawn(async move {
            let describe = |it: &InjectedFault| json!({ "fault": it.id, "outcome": it.outcome, "targets": it.targets });
            audit.record(call, inject, describe).await
        });
        let injected = injected.await.map_err(|error| Status::internal(error.to_string()))?;
        let injected = injected.map_err(to_status)?;
        Ok(Response::new(wire::InjectResponse {
            fault: injected.id,
            outcome: injected.outcome,
            targets: injected.targets,
            evidence: injected.evidence,
        }))
    }

    async fn heal(&self, request: Request<wire::HealRequest>) -> Result<Response<wire::HealResponse>, Status> {
        let call = call("Heal", &request, |it| json!({ "run": it.run, "fault": it.fault }));
        let request = request.into_inner();
        let fault = (!request.fault.is_empty()).then_some(request.fault.as_str());
        let heal = self.controller.heal(&request.run, fault);
        let healed = self
            .audit
            .record(call, heal, |it| json!({ "healed": it }))
            .await
            .map_err(to_status)?;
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
