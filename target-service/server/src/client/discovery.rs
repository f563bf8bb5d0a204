//! Client of the discovery service. Each call is a single attempt.

use std::time::Duration;

use firedrill_proto::chat::v1::{
    DiscoveryStatusRequest, DiscoveryStatusResponse, PublishRequest, ResolveRequest, ResolveResponse,
    SetOverrideRequest, WithdrawRequest,
};
use prost::Message;

use super::{EdgeClient, error::CallError, propagation::Propagation};

/// A client of the discovery service. Cheap to clone; clones share the connection.
#[derive(Clone, Debug)]
pub struct DiscoveryServiceClient {
    edge: EdgeClient,
    /// The service whose gateways are queried. Empty for the discovery service's primary service.
    service: String,
}

impl DiscoveryServiceClient {
    /// Creates a client for `address` (`host:port`) with a per-call `timeout`. It connects on first use and reconnects
    /// after a failure. Must be called on a tokio runtime.
    #[must_use]
    pub fn new(address: &str, timeout: Duration) -> Self {
        Self {
            edge: EdgeClient::new(address, timeout, timeout),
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

    /// Returns the gateway endpoints that are currently listed.
    ///
    /// # Errors
    /// Fails if the attempt fails.
    pub async fn resolve(&self) -> Result<ResolveResponse, CallError> {
        self.resolve_in(&Propagation::None).await
    }

    pub(super) async fn resolve_in(&self, trace: &Propagation) -> Result<ResolveResponse, CallError> {
        let service = self.service.clone();
        self.edge
            .call("/chat.v1.Discovery/Resolve", ResolveRequest { service }, trace)
            .await
    }

    /// Registers a gateway or renews its lease.
    ///
    /// # Errors
    /// Fails if the attempt fails or is refused.
    pub async fn publish(&self, mut request: PublishRequest) -> Result<(), CallError> {
        request.service.clone_from(&self.service);
        self.call("/chat.v1.Discovery/Publish", request).await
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
        self.call("/chat.v1.Discovery/Withdraw", request).await
    }

    /// Makes the discovery service return wrong answers for a limited time.
    ///
    /// # Errors
    /// Fails if the attempt fails or is refused.
    pub async fn set_override(&self, request: SetOverrideRequest) -> Result<(), CallError> {
        let service = self.service.clone();
        let request = SetOverrideRequest { service, ..request };
        self.call("/chat.v1.Discovery/SetOverride", request).await
    }

    /// Returns the discovery service's state and counters.
    ///
    /// # Errors
    /// Fails if the attempt fails.
    pub async fn status(&self) -> Result<DiscoveryStatusResponse, CallError> {
        let service = self.service.clone();
        self.call("/chat.v1.Discovery/DiscoveryStatus", DiscoveryStatusRequest { service })
            .await
    }

    async fn call<T: Message + Default>(&self, path: &'static str, request: impl Message) -> Result<T, CallError> {
        self.edge.call(path, request, &Propagation::None).await
    }
}
