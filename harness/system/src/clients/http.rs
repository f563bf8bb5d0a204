//! The HTTP/1.1 client. A response with an expected status is a success.

use std::time::Duration;

use async_trait::async_trait;
use firedrill_workload::{
    Balancer, Route,
    client::{AttemptResult, CallFailure, OpClient},
};

use super::{ClientNode, ClientOptions, balancer, http1::Http1};

pub(super) struct Http {
    nodes: Vec<ClientNode>,
    balancer: Balancer,
    http: Http1,
    options: ClientOptions,
}

impl Http {
    pub(super) fn new(nodes: Vec<ClientNode>, options: &ClientOptions) -> Self {
        Self {
            balancer: balancer(&nodes),
            nodes,
            http: Http1::default(),
            options: options.clone(),
        }
    }

    /// Returns the failure that `status` stands for, or `None` if it is expected.
    fn classify(&self, status: u16) -> Option<CallFailure> {
        let expected = &self.options.status;
        if expected.contains(&status) || (expected.is_empty() && (200..300).contains(&status)) {
            return None;
        }
        Some(CallFailure {
            // A proxy also answers 503 when its upstream dies in the middle of a request.
            definitely_failed: (400..500).contains(&status) || (status == 503 && self.idempotent()),
            retryable: matches!(status, 300..400 | 429 | 500..),
            ..CallFailure::unknown(format!("status {status}"))
        })
    }
}

#[async_trait]
impl OpClient for Http {
    fn balancer(&self) -> Option<&Balancer> {
        Some(&self.balancer)
    }

    fn idempotent(&self) -> bool {
        let method = &self.options.method;
        method.is_empty() || method.parse().is_ok_and(|method: hyper::Method| method.is_idempotent())
    }

    async fn request(&self, route: &Route) -> AttemptResult<()> {
        let Some(attempt) = self.balancer.pick(route) else {
            return AttemptResult::failed(CallFailure::refused("no nodes"));
        };
        let node = &self.nodes[attempt.index];
        let answered_by = Some(node.name.clone());
        let response = match self.http.call(node.address, node.tls.as_ref(), &self.options).await {
            Ok(response) => response,
            Err(failure) => return AttemptResult::failed(failure),
        };
        match self.classify(response.status.as_u16()) {
            None => {
                attempt.succeeded();
                AttemptResult::ok((), answered_by)
            }
            Some(failure) => AttemptResult {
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
