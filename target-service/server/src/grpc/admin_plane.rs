//! A node's Admin service, used by operators and the harness. It has its own concurrency limit, so that a node
//! saturated by clients still reports its status.

use std::sync::Arc;

use chat_node::ClientApi;
use firedrill_proto::chat::v1::{
    AbortOperationRequest, AbortOperationResponse, AuditRequest, AuditResponse, BackupRequest, BackupResponse,
    DigestRequest, DigestResponse, FenceRequest, FenceResponse, MoveReplicaRequest, MoveReplicaResponse,
    RampLoginsRequest, RampLoginsResponse, SetVerificationRequest, SetVerificationResponse, StartOperationRequest,
    StartOperationResponse, StatusRequest, StatusResponse, TransferLeaderRequest, TransferLeaderResponse,
    admin_server::Admin,
};
use tonic::Request;
use tracing::{debug_span, info_span};

use super::client_plane::{ClientFrontend, Reply};

/// Maximum number of admin calls in flight.
const CALLS_MAX: usize = 64;

/// The Admin service of one node.
#[derive(Clone)]
pub(crate) struct AdminPlane(ClientFrontend);

impl AdminPlane {
    pub(crate) fn new(api: Arc<dyn ClientApi>) -> Self {
        Self(ClientFrontend::new(api, CALLS_MAX))
    }
}

#[tonic::async_trait]
impl Admin for AdminPlane {
    async fn status(&self, request: Request<StatusRequest>) -> Reply<StatusResponse> {
        let span = debug_span!("chat.status", otel.kind = "server");
        self.0.call(span, request, ClientApi::status).await
    }

    async fn transfer_leader(&self, request: Request<TransferLeaderRequest>) -> Reply<TransferLeaderResponse> {
        let (shard, to) = (request.get_ref().shard, request.get_ref().to);
        let span = info_span!("chat.transfer_leader", otel.kind = "server", shard, to);
        self.0.call(span, request, ClientApi::transfer_leader).await
    }

    async fn fence(&self, request: Request<FenceRequest>) -> Reply<FenceResponse> {
        let (shard, sessions) = (request.get_ref().shard, request.get_ref().sessions.len());
        let span = info_span!("chat.fence", otel.kind = "server", shard, sessions);
        self.0.call(span, request, ClientApi::fence).await
    }

    async fn set_verification(&self, request: Request<SetVerificationRequest>) -> Reply<SetVerificationResponse> {
        let (delay_ms, failing) = (request.get_ref().delay_ms, request.get_ref().failing);
        let span = info_span!("chat.set_verification", otel.kind = "server", delay_ms, failing);
        self.0.call(span, request, ClientApi::set_verification).await
    }

    async fn move_replica(&self, request: Request<MoveReplicaRequest>) -> Reply<MoveReplicaResponse> {
        let MoveReplicaRequest { shard, from, to, .. } = *request.get_ref();
        let span = info_span!("chat.move_replica", otel.kind = "server", shard, from, to);
        self.0.call(span, request, ClientApi::move_replica).await
    }

    async fn start_operation(&self, request: Request<StartOperationRequest>) -> Reply<StartOperationResponse> {
        let dry_run = request.get_ref().dry_run;
        let span = info_span!("chat.start_operation", otel.kind = "server", dry_run);
        self.0.call(span, request, ClientApi::start_operation).await
    }

    async fn abort_operation(&self, request: Request<AbortOperationRequest>) -> Reply<AbortOperationResponse> {
        let operation = request.get_ref().operation;
        let span = info_span!("chat.abort_operation", otel.kind = "server", operation);
        self.0.call(span, request, ClientApi::abort_operation).await
    }

    async fn ramp_logins(&self, request: Request<RampLoginsRequest>) -> Reply<RampLoginsResponse> {
        let ramp = request.get_ref();
        let (from, to, over_ms) = (ramp.from_per_second, ramp.to_per_second, ramp.over_ms);
        let configured = ramp.configured;
        let span = info_span!("chat.ramp_logins", otel.kind = "server", from, to, over_ms, configured);
        self.0.call(span, request, ClientApi::ramp_logins).await
    }

    async fn backup(&self, request: Request<BackupRequest>) -> Reply<BackupResponse> {
        let (action, id) = (request.get_ref().action, request.get_ref().id.clone());
        let span = info_span!("chat.backup", otel.kind = "server", action, id);
        self.0.call(span, request, ClientApi::backup).await
    }

    async fn audit(&self, request: Request<AuditRequest>) -> Reply<AuditResponse> {
        let span = debug_span!("chat.audit", otel.kind = "server");
        self.0.call(span, request, ClientApi::audit).await
    }

    async fn digest(&self, request: Request<DigestRequest>) -> Reply<DigestResponse> {
        let span = info_span!("chat.digest", otel.kind = "server", shard = request.get_ref().shard);
        self.0.call(span, request, ClientApi::digest).await
    }
}
