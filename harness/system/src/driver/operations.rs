//! The `Perform` stream: matches responses to requests, and detects a driver that breaks the protocol.

use std::{
    collections::BTreeMap,
    sync::{
        Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use firedrill_core::base::{Nanos, RunClock, lock};
use firedrill_proto::firedrill::v1::{
    PerformRequest, PerformResponse, driver_client::DriverClient, perform_request::Kind, perform_response::Outcome,
};
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;

/// Time allowed for an answer beyond the request's own timeout.
const GRACE: Duration = Duration::from_secs(1);
/// Requests that the driver has not yet read.
const QUEUE_MAX: usize = 1 << 16;
const OVERDUE_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The requests that await an answer.
pub(super) struct Operations {
    clock: RunClock,
    requests: mpsc::Sender<PerformRequest>,
    /// Their other end, until the stream runs.
    queue: Mutex<Option<mpsc::Receiver<PerformRequest>>>,
    /// `None` once the stream has ended.
    open: Mutex<Option<BTreeMap<u64, OpenRequest>>>,
    next_id: AtomicU64,
    load: AtomicU64,
}

struct OpenRequest {
    kind: Kind,
    timeout: Duration,
    sent: Nanos,
    answer: oneshot::Sender<PerformResponse>,
}

impl Operations {
    pub(super) fn new(clock: RunClock) -> Self {
        let (requests, queue) = mpsc::channel(QUEUE_MAX);
        Self {
            clock,
            requests,
            queue: Mutex::new(Some(queue)),
            open: Mutex::new(Some(BTreeMap::new())),
            next_id: AtomicU64::new(1),
            load: AtomicU64::new(0),
        }
    }

    /// Returns the number of operations so far, without pings.
    pub(super) fn load(&self) -> u64 {
        self.load.load(Ordering::Relaxed)
    }

    /// Sends `request` under a new id. Returns `None` if the stream has ended. The request stays open if the future is
    /// dropped, so a driver that never answers is still noticed.
    pub(super) async fn perform(&self, mut request: PerformRequest) -> Option<PerformResponse> {
        request.id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let (answer, response) = oneshot::channel();
        let open = OpenRequest {
            kind: request.kind(),
            timeout: Duration::from_millis(request.timeout_ms.into()),
            sent: self.clock.now(),
            answer,
        };
        self.load
            .fetch_add(u64::from(open.kind != Kind::Ping), Ordering::Relaxed);
        lock(&self.open).as_mut()?.insert(request.id, open);
        // With a full queue the request is never sent, and becomes overdue.
        let _ = self.requests.try_send(request);
        response.await.ok()
    }

    /// Runs the stream until the driver fails, and returns what it did wrong.
    pub(super) async fn run(&self, mut rpc: DriverClient<Channel>) -> String {
        let queue = lock(&self.queue).take().expect("the stream runs once");
        let receive = async {
            let mut responses = rpc.perform(ReceiverStream::new(queue)).await?.into_inner();
            while let Some(response) = responses.message().await? {
                if let Err(problem) = self.answer(response) {
                    return Ok(problem);
                }
            }
            Ok("ended the Perform stream".to_owned())
        };
        tokio::select! {
            biased;
            ended = receive => ended.unwrap_or_else(|status| super::call_failed("Perform", &status)),
            problem = self.first_overdue() => problem,
        }
    }

    /// Ends all open and future requests.
    pub(super) fn close(&self) {
        *lock(&self.open) = None;
    }

    fn answer(&self, response: PerformResponse) -> Result<(), String> {
        let id = response.id;
        let open = lock(&self.open).as_mut().and_then(|open| open.remove(&id));
        let open = open.ok_or_else(|| format!("answered request {id}, which was never sent or already answered"))?;
        match (open.kind, response.outcome()) {
            (_, Outcome::Unspecified) => Err(format!("answered request {id} without a valid `outcome`")),
            (Kind::Ping, Outcome::Failed | Outcome::Unknown) => Err("did not answer a ping with OK".to_owned()),
            (_, Outcome::Ok) if !response.error.is_empty() => {
                Err(format!("answered request {id} with both OK and an `error`"))
            }
            _ => {
                // The attempt may have timed out.
                let _ = open.answer.send(response);
                Ok(())
            }
        }
    }

    async fn first_overdue(&self) -> String {
        loop {
            self.clock.sleep(OVERDUE_CHECK_INTERVAL).await;
            let (now, open) = (self.clock.now(), lock(&self.open));
            let mut open = open.iter().flatten();
            if let Some((id, it)) = open.find(|(_, it)| now.since(it.sent) > it.timeout + GRACE) {
                let (kind, timeout) = (it.kind.as_str_name(), it.timeout);
                return format!("did not answer request {id} ({kind}) within its timeout of {timeout:?}");
            }
        }
    }
}
