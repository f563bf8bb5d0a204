//! The HTTP/1.1 client. A response with an expected status and body is a success.

use std::time::Duration;

use async_trait::async_trait;
use firedrill_core::history::ErrorCode;
use firedrill_workload::{
    Balancer, Route,
    client::{AttemptResult, CallFailure, OpClient},
};

use super::{
    ClientNode, ClientOptions, balancer,
    http_body::BodyCheck,
    http1::{Encoded, Http1, OpenResponse},
};

/// The most of the body of an error response that is kept as its text.
const DETAIL_BYTES_MAX: usize = 1024;

pub(super) struct Http {
    nodes: Vec<ClientNode>,
    /// The request for each node.
    requests: Vec<Result<Encoded, CallFailure>>,
    balancer: Balancer,
    http: Http1,
    options: ClientOptions,
}

impl Http {
    pub(super) fn new(nodes: Vec<ClientNode>, options: &ClientOptions) -> Self {
        Self {
            balancer: balancer(&nodes),
            requests: (nodes
                .iter()
                .map(|node| Encoded::new(node.address, node.tls.as_ref(), options)))
            .collect(),
            nodes,
            http: Http1::default(),
            options: options.clone(),
        }
    }

    /// Reads the body as far as needed, and judges the response. The outer error means that it was cut short.
    async fn judge(&self, mut open: OpenResponse, route: &Route) -> Result<Option<CallFailure>, CallFailure> {
        let (options, status) = (&self.options, open.head.status);
        let mut failure = self.classify(status);
        let (mut body, is_stream) = (BodyCheck::new(options), options.stream == Some(true));
        if !open.has_arrived() {
            route.set_timeout_reason(&match is_stream {
                true => format!("status {status} arrived, but the expected start of the body did not"),
                false => {
                    format!("status {status} arrived, but the body did not end; if it never does, set `stream: true`")
                }
            });
        }
        let is_encoded = open.head.is_encoded;
        let is_unreadable = body.has_conditions() && is_encoded;
        while !(is_stream && (failure.is_some() || is_unreadable || body.is_decided()))
            && let Some(chunk) = open.chunk().await?
        {
            body.feed(chunk);
            if let Some(failed) = failure.take_if(|it| it.detail.is_none() && !is_encoded) {
                failure =
                    Some(failed.with_detail(&String::from_utf8_lossy(&chunk[..chunk.len().min(DETAIL_BYTES_MAX)])));
            }
        }
        open.finish();
        let problem = match is_unreadable {
            true => Some("the body is compressed and cannot be checked; send `Accept-Encoding: identity`"),
            false => body.problem(),
        };
        Ok(failure.or_else(|| problem.map(CallFailure::unknown)))
    }

    /// Returns the failure that `status` stands for, or `None` if it is expected.
    fn classify(&self, status: u16) -> Option<CallFailure> {
        let expected = self.options.status.as_ref();
        if expected.map_or((200..300).contains(&status), |it| it.codes().contains(&status)) {
            return None;
        }
        Some(CallFailure {
            // A proxy also answers 503 when its upstream dies in the middle of a request.
            definitely_failed: (400..500).contains(&status) || (status == 503 && self.idempotent()),
            retryable: matches!(status, 300..400 | 429 | 500..),
            ..CallFailure::unknown(ErrorCode::Status(status).to_string())
        })
    }
}

#[async_trait]
impl OpClient for Http {
    fn close_connections(&self) {
        self.http.close_idle();
    }

    fn balancer(&self) -> Option<&Balancer> {
        Some(&self.balancer)
    }

    fn idempotent(&self) -> bool {
        let method = self.options.method.as_ref();
        method.is_none_or(|it| it.parse().is_ok_and(|method: hyper::Method| method.is_idempotent()))
    }

    async fn set_up(&self, _logs: &[String]) -> Result<(), String> {
        let count = self.options.connections.unwrap_or(0);
        for (index, node) in self.nodes.iter().enumerate() {
            if count > 0 && !self.balancer.health(index).is_absent {
                let opened = self.http.open(node.address, node.tls.as_ref(), count as usize).await;
                opened.map_err(|why| {
                    format!(
                        "`connections: {count}` to {} was not reached: {why}; lower it, or raise the node's limit and \
                         `ulimit -Hn`",
                        node.name
                    )
                })?;
            }
        }
        Ok(())
    }

    async fn request(&self, route: &Route) -> AttemptResult<()> {
        let Some(attempt) = self.balancer.pick(route) else {
            return AttemptResult::failed(CallFailure::refused("no nodes"));
        };
        let node = &self.nodes[attempt.index];
        let answered_by = Some(node.name.clone());
        let exchange = async {
            let request = self.requests[attempt.index].as_ref().map_err(Clone::clone)?;
            let open = self.http.send(node.address, node.tls.as_ref(), request, route).await?;
            self.judge(open, route).await
        };
        match exchange.await {
            Err(failure) => AttemptResult::failed(failure),
            Ok(None) => {
                attempt.succeeded();
                AttemptResult::ok((), answered_by)
            }
            Ok(Some(failure)) => AttemptResult {
                result: Err(failure),
                answered_by,
            },
        }
    }

    async fn fence(&self, _timeout: Duration) -> AttemptResult<()> {
        // This client never writes.
        AttemptResult::ok((), None)
    }
}
