//! gRPC server of the status page. Requests are answered from memory and never trigger a probe.

use std::{
    convert::identity,
    sync::{Arc, Mutex},
    time::Duration,
};

use chat_state::env::{Clock, Disk};
use firedrill_proto::chat::v1::{
    GetStatusRequest, GetStatusResponse, ResetBaselineRequest, ResetBaselineResponse, ServiceHealth as WireStatus,
    status_page_server::{SERVICE_NAME, StatusPage, StatusPageServer},
};
use tokio::sync::watch;
use tonic::{Request, Response, Status, service::Routes, transport::Server};
use tonic_health::ServingStatus;

use super::{PageConfig, baseline::Baseline, lock, monitor::Monitor, signalled};
use crate::{
    grpc::{ServeError, ServerCall, listen},
    host::{self, Listener},
    statuspage::{ServiceStatus, StatusBoard},
};

/// Serves a status page on `listener` until `stop` is set. If `disk` is given, the session baseline persists there
/// across restarts.
///
/// # Errors
/// Fails if the listener fails.
pub async fn serve_page(
    listener: Listener,
    config: &PageConfig,
    disk: Option<Arc<dyn Disk>>,
    clock: Clock,
    stop: watch::Receiver<bool>,
) -> Result<(), ServeError> {
    let (reporter, health) = tonic_health::server::health_reporter();
    reporter.set_service_status(SERVICE_NAME, ServingStatus::Serving).await;
    let mut baseline = Baseline::new(disk);
    let mut board = Monitor::board(config);
    board.restore_baseline(baseline.read());
    let board = Arc::new(Mutex::new(board));
    let monitor_task = tokio::spawn(host::task(Monitor::new(config, board.clone(), baseline, &clock).run()));
    let server = Server::builder()
        .http2_keepalive_interval(Some(Duration::from_secs(2)))
        .http2_keepalive_timeout(Some(Duration::from_secs(4)));
    let routes = Routes::new(StatusPageServer::new(StatusPageService { board, clock })).add_service(health);
    let served = listen(server, routes, identity, listener, Box::pin(signalled(stop))).await;
    monitor_task.abort();
    served?;
    Ok(())
}

struct StatusPageService {
    board: Arc<Mutex<StatusBoard>>,
    clock: Clock,
}

const fn status_to_wire(status: ServiceStatus) -> WireStatus {
    match status {
        ServiceStatus::AllClear => WireStatus::AllClear,
        ServiceStatus::Degraded => WireStatus::Degraded,
        ServiceStatus::Down => WireStatus::Down,
        ServiceStatus::Unknown => WireStatus::Unknown,
    }
}

#[tonic::async_trait]
impl StatusPage for StatusPageService {
    async fn get_status(&self, request: Request<GetStatusRequest>) -> Result<Response<GetStatusResponse>, Status> {
        let observed = ServerCall::start("chat.v1.StatusPage/GetStatus", request.metadata());
        let now = self.clock.now();
        let report = lock(&self.board).evaluate(now);
        let ago = |at| u64::try_from(now.saturating_sub(at).as_millis()).unwrap_or(u64::MAX);
        observed.finish(Ok(Response::new(GetStatusResponse {
            health: status_to_wire(report.status).into(),
            age_ms: report.as_of.map(ago),
            sessions: report.sessions,
            baseline_sessions: report.baseline_sessions,
            backlog: report.backlog,
            reasons: report.reasons,
        })))
    }

    async fn reset_baseline(
        &self,
        _: Request<ResetBaselineRequest>,
    ) -> Result<Response<ResetBaselineResponse>, Status> {
        match lock(&self.board).reset_baseline(self.clock.now()) {
            Some(sessions) => {
                tracing::info!(sessions, "an operator reset the session baseline");
                Ok(Response::new(ResetBaselineResponse {}))
            }
            None => Err(Status::failed_precondition(
                "the current session count is unknown: not every gateway has reported recently",
            )),
        }
    }
}
