//! Client of the discovery service. Each call is a single attempt.

use std::time::Duration;

use firedrill_proto::chat::v1::{
    DiscoveryStatusRequest, DiscoveryStatusResponse, GatewayAddress, PublishRequest, ResolveRequest, ResolveResponse,
    SetOverrideRequest, WithdrawRequest, discovery_client::DiscoveryClient,
};
use tonic::{
    Request,
    transport::{Channel, Endpoint},
};

use super::{
    calls::with_deadline,
    error::CallError,
    propagation::{self, Propagation},
};
use crate::{
    discovery::{Answer, GatewayEndpoint, Publication},
    grpc::Connector,
};

/// Upper limit applied to the TTL of any answer.
const TTL_MAX: Duration = Duration::from_secs(24 * 3600);

/// A client of the discovery service. Cheap to clone; clones share the connection.
#[derive(Clone, Debug)]
pub struct DiscoveryServiceClient {
    channel: Channel,
    timeout: Duration,
    /// The service whose gateways are queried. Empty for the discovery service's primary service.
    service: String,
}

impl DiscoveryServiceClient {
    /// Creates a client for `address` (`host:port`) with a per-call `timeout`. It connects on first use and reconnects
    /// after a failure. Must be called on a tokio runtime.
    #[must_use]
    pub fn new(address: &str, timeout: Duration) -> Self {
        let channel = Endpoint::from_static("http://directory")
            .http2_keep_alive_interval(Duration::from_secs(2))
            .keep_alive_timeout(Duration::from_secs(2))
            .keep_alive_while_idle(true)
            .connect_with_connector_lazy(Connector::new(address, timeout));
        Self {
            channel,
            timeout,
            service: String::new(),
        }
    }

    /// Selects a guest service. An empty name selects the primary service.
    #[must_use]
    pub fn for_service(self, service: &str) -> Self {
        Self {
            service: service.to_owned(),
            ..self
        }
    }

    fn client(&self) -> DiscoveryClient<Channel> {
        DiscoveryClient::new(self.channel.clone())
    }

    /// Returns the gateway endpoints that are currently listed.
    ///
    /// # Errors
    /// Fails if the attempt fails.
    pub async fn resolve(&self) -> Result<Answer, CallError> {
        self.resolve_in(&Propagation::None).await
    }

    pub(super) async fn resolve_in(&self, trace: &Propagation) -> Result<Answer, CallError> {
        let service = self.service.clone();
        let mut request = Request::new(ResolveRequest { service });
        let span = trace.start("/chat.v1.Discovery/Resolve", request.metadata_mut());
        let answer = with_deadline(self.timeout, self.client().resolve(request)).await;
        propagation::finish(span, answer.as_ref().err());
        answer.map(answer_from_wire)
    }

    /// Registers a gateway or renews its lease.
    ///
    /// # Errors
    /// Fails if the attempt fails or is refused.
    pub async fn publish(&self, publication: &Publication) -> Result<(), CallError> {
        let request = PublishRequest {
            endpoint: Some(GatewayAddress {
                name: publication.name.clone(),
                zone: publication.zone.clone(),
                address: publication.address.clone(),
            }),
            generation: publication.generation,
            lease_ms: u64::try_from(publication.lease.as_millis()).unwrap_or(u64::MAX),
            healthy: publication.healthy,
            service: self.service.clone(),
        };
        with_deadline(self.timeout, self.client().publish(request))
            .await
            .map(drop)
    }

    /// Deregisters a gateway.
    ///
    /// # Errors
    /// Fails if the attempt fails or is refused.
    pub async fn withdraw(&self, name: &str, generation: u64) -> Result<(), CallError> {
        let request = WithdrawRequest {
            name: name.to_owned(),
            generation,
            service: self.service.clone(),
        };
        with_deadline(self.timeout, self.client().withdraw(request))
            .await
            .map(drop)
    }

    /// Makes the discovery service return wrong answers for a limited time.
    ///
    /// # Errors
    /// Fails if the attempt fails or is refused.
    pub async fn set_override(&self, request: SetOverrideRequest) -> Result<(), CallError> {
        let service = self.service.clone();
        let request = SetOverrideRequest { service, ..request };
        with_deadline(self.timeout, self.client().set_override(request))
            .await
            .map(drop)
    }

    /// Returns the discovery service's state and counters.
    ///
    /// # Errors
    /// Fails if the attempt fails.
    pub async fn status(&self) -> Result<DiscoveryStatusResponse, CallError> {
        let service = self.service.clone();
        let request = Request::new(DiscoveryStatusRequest { service });
        with_deadline(self.timeout, self.client().discovery_status(request)).await
    }
}

fn answer_from_wire(answer: ResolveResponse) -> Answer {
    let endpoint = |endpoint: GatewayAddress| GatewayEndpoint {
        name: endpoint.name,
        zone: endpoint.zone,
        address: endpoint.address,
    };
    Answer {
        endpoints: answer.endpoints.into_iter().map(endpoint).collect(),
        ttl: Duration::from_millis(answer.ttl_ms).min(TTL_MAX),
    }
}
