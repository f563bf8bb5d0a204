//! Client of the services of an edge process, other than those that a gateway forwards.

use std::time::Duration;

use firedrill_proto::chat::v1::{GatewayStatusResponse, GetStatusResponse, RegistryBatch};
use prost::Message;
use tonic::{
    Request,
    transport::{Channel, Endpoint},
};

use super::{
    CallError,
    calls::{decode, unary},
    propagation::Propagation,
};
use crate::grpc::Connector;

/// A connection to one edge process. Each call is a single attempt. Clones share the connection.
#[derive(Clone, Debug)]
pub struct EdgeClient {
    channel: Channel,
    timeout: Duration,
}

impl EdgeClient {
    /// Creates a client for `address` (`host:port`) with a per-call `timeout`. It connects on first use and reconnects
    /// after a failure. Must be called on a tokio runtime.
    #[must_use]
    pub fn new(address: &str, connect_timeout: Duration, timeout: Duration) -> Self {
        let channel = Endpoint::from_static("http://edge")
            .http2_keep_alive_interval(Duration::from_secs(2))
            .keep_alive_timeout(Duration::from_secs(2))
            .keep_alive_while_idle(true)
            .connect_with_connector_lazy(Connector::new(address, connect_timeout));
        Self { channel, timeout }
    }

    pub(super) async fn call<T: Message + Default>(
        &self,
        path: &'static str,
        request: impl Message,
        trace: &Propagation,
    ) -> Result<T, CallError> {
        let request = Request::new(request.encode_to_vec().into());
        decode(unary(self.channel.clone(), path, request, self.timeout, trace).await?)
    }

    /// Returns the status of a gateway.
    ///
    /// # Errors
    /// Fails if the attempt fails.
    pub async fn gateway_status(&self) -> Result<GatewayStatusResponse, CallError> {
        self.call("/chat.v1.Gateway/GatewayStatus", (), &Propagation::None)
            .await
    }

    /// Returns the report of a status page.
    ///
    /// # Errors
    /// Fails if the attempt fails.
    pub async fn page_status(&self) -> Result<GetStatusResponse, CallError> {
        self.call("/chat.v1.StatusPage/GetStatus", (), &Propagation::None).await
    }

    /// Sends registry messages to a gateway.
    pub(crate) async fn exchange(&self, batch: RegistryBatch) -> Result<(), CallError> {
        self.call("/chat.v1.Registry/Exchange", batch, &Propagation::None).await
    }
}
