//! gRPC server of the status page. Requests are answered from memory and never trigger a probe.

use std::{
    convert::identity,
    sync::{Arc, Mutex},
};

use chat_state::env::{Clock, Disk};
use firedrill_proto::chat::v1::{
    GetStatusRequest, GetStatusResponse,
    status_page_server::{SERVICE_NAME, StatusPage, StatusPageServer},
};
use tokio::sync::watch;
use tonic::{Request, Response, Status, service::Routes};
use tonic_health::ServingStatus;

use super::{PageConfig, baseline::Baseline, lock, monitor::Monitor, signalled};
use crate::{
    grpc::{ServeError, ServerCall, listen, server},
    host::{self, Listener},
    statuspage::StatusBoard,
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
    let routes = Routes::new(StatusPageServer::new(StatusPageService { board, clock })).add_service(health);
    let served = listen(server(), routes, identity, listener, Box::pin(signalled(stop))).await;
    monitor_task.abort();
    served?;
    Ok(())
}

struct StatusPageService {
    board: Arc<Mutex<StatusBoard>>,
    clock: Clock,
}

#[tonic::async_trait]
impl StatusPage for StatusPageService {
    async fn get_status(&self, request: Request<GetStatusRequest>) -> Result<Response<GetStatusResponse>, Status> {
        let observed = ServerCall::start("chat.v1.StatusPage/GetStatus", request.metadata());
        observed.finish(Ok(Response::new(lock(&self.board).evaluate(self.clock.now()))))
    }
}
