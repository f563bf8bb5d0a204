//! Client for the gRPC health service. SERVING is a success.

use std::time::Duration;

use async_trait::async_trait;
use firedrill_workload::{
    Balancer, Route,
    client::{AttemptResult, CallFailure, OpClient},
};
use tonic::{Code, Status};
use tonic_health::pb::{HealthCheckRequest, health_check_response::ServingStatus, health_client::HealthClient};

use super::{
    ClientNode, ClientOptions, balancer,
    channels::{Channels, resending, traced, transport_failure},
};

pub(super) struct GrpcHealth {
    nodes: Vec<ClientNode>,
    balancer: Balancer,
    channels: Channels,
    service: String,
}

impl GrpcHealth {
    pub(super) fn new(nodes: Vec<ClientNode>, options: &ClientOptions) -> Self {
        Self {
            channels: Channels::new(&nodes),
            balancer: balancer(&nodes),
            nodes,
            service: options.path.clone().unwrap_or_default(),
        }
    }
}

#[async_trait]
impl OpClient for GrpcHealth {
    fn close_connections(&self) {
        self.channels.close();
    }

    fn balancer(&self) -> Option<&Balancer> {
        Some(&self.balancer)
    }

    async fn request(&self, route: &Route) -> AttemptResult<()> {
        let Some(attempt) = self.balancer.pick(route) else {
            return AttemptResult::failed(CallFailure::refused("no nodes"));
        };
        let node = &self.nodes[attempt.index];
        let channel = match self.channels.channel_to(attempt.index, node) {
            Ok(channel) => channel,
            Err(failure) => return AttemptResult::failed(failure),
        };
        let answered_by = Some(node.name.clone());
        let check = || async {
            let request = HealthCheckRequest {
                service: self.service.clone(),
            };
            HealthClient::new(channel.clone()).check(traced(request)).await
        };
        match resending(check).await {
            Ok(response) if response.get_ref().status() == ServingStatus::Serving => {
                attempt.succeeded();
                AttemptResult::ok((), answered_by)
            }
            Ok(response) => AttemptResult {
                result: Err(CallFailure::refused(response.get_ref().status().as_str_name())),
                answered_by,
            },
            Err(status) => AttemptResult::failed(classify(&status)),
        }
    }

    async fn fence(&self, _timeout: Duration) -> AttemptResult<()> {
        // This client never writes.
        AttemptResult::ok((), None)
    }
}

fn classify(status: &Status) -> CallFailure {
    if let Some(failure) = transport_failure(status) {
        return failure;
    }
    match status.code() {
        // The node does not know the service, so a retry cannot help.
        Code::NotFound | Code::Unimplemented => CallFailure::rejected(format!("{:?}", status.code())),
        code => CallFailure::unknown(format!("{code:?}")).with_detail(status.message()),
    }
}
