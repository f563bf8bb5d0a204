//! A node's Admin service, used by operators and the harness. It has its own concurrency limit, so that a node
//! saturated by clients still reports its status.

use std::sync::Arc;

use chat_node::ClientApi;
use firedrill_proto::chat::v1::{
    AbortOperationRequest, AbortOperationResponse, AuditRequest, AuditResponse, BackupRequest, BackupResponse,
    DigestRequest, DigestResponse, FenceRequest, FenceResponse, RampLoginsRequest, RampLoginsResponse,
    SetVerificationRequest, SetVerificationResponse, StartOperationRequest, StartOperationResponse, StatusRequest,
    StatusResponse, TransferLeaderRequest, TransferLeaderResponse, admin_server::Admin,
};
use tonic::Request;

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
        self.0.call("chat.v1.Admin/Status", request, ClientApi::status).await
    }

    async fn transfer_leader(&self, request: Request<TransferLeaderRequest>) -> Reply<TransferLeaderResponse> {
        self.0
            .call("chat.v1.Admin/TransferLeader", request, ClientApi::transfer_leader)
            .await
    }

    async fn fence(&self, request: Request<FenceRequest>) -> Reply<FenceResponse> {
        self.0.call("chat.v1.Admin/Fence", request, ClientApi::fence).await
    }

    async fn set_verification(&self, request: Request<SetVerificationRequest>) -> Reply<SetVerificationResponse> {
        self.0
            .call("chat.v1.Admin/SetVerification", request, ClientApi::set_verification)
            .await
    }

    async fn start_operation(&self, request: Request<StartOperationRequest>) -> Reply<StartOperationResponse> {
        self.0
            .call("chat.v1.Admin/StartOperation", request, ClientApi::start_operation)
            .await
    }

    async fn abort_operation(&self, request: Request<AbortOperationRequest>) -> Reply<AbortOperationResponse> {
        self.0
            .call("chat.v1.Admin/AbortOperation", request, ClientApi::abort_operation)
            .await
    }

    async fn ramp_logins(&self, request: Request<RampLoginsRequest>) -> Reply<RampLoginsResponse> {
        self.0
            .call("chat.v1.Admin/RampLogins", request, ClientApi::ramp_logins)
            .await
    }

    async fn backup(&self, request: Request<BackupRequest>) -> Reply<BackupResponse> {
        self.0.call("chat.v1.Admin/Backup", request, ClientApi::backup).await
    }

    async fn audit(&self, request: Request<AuditRequest>) -> Reply<AuditResponse> {
        self.0.call("chat.v1.Admin/Audit", request, ClientApi::audit).await
    }

    async fn digest(&self, request: Request<DigestRequest>) -> Reply<DigestResponse> {
        self.0.call("chat.v1.Admin/Digest", request, ClientApi::digest).await
    }
}
