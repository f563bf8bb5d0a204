//! Calls from the controller to its workers, over gRPC with mutual TLS.
//!
//! The chart signs the controller's and the workers' certificates with different authorities, so a worker's key does
//! not let its holder call other workers.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    time::Duration,
};

use async_trait::async_trait;
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;
use tokio::signal::unix::{SignalKind, signal};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{
    Request, Response, Status, Streaming,
    codegen::BoxStream,
    transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity, Server, ServerTlsConfig},
};
pub(crate) use wire::Payload;
use wire::{
    worker_client::WorkerClient,
    worker_server::{Worker, WorkerServer},
};

use crate::api::Error;

#[expect(unreachable_pub, clippy::allow_attributes, reason = "generated")]
mod wire {
    tonic::include_proto!("firedrill.worker.v1");
}

const PORT: u16 = 7415;
/// Holds this pod's `tls.crt` and `tls.key`, and the `ca.crt` of the other side.
const TLS_DIR: &str = "/etc/firedrill/tls";
/// The name in the workers' certificate.
const SERVER_NAME: &str = "firedrill-worker";
const VERSION: &str = env!("CARGO_PKG_VERSION");
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const RESPONSE_BYTES_MAX: usize = 64 << 20;

/// A worker's logic.
#[async_trait]
pub(crate) trait Handler: Send + Sync + 'static {
    type Request: DeserializeOwned + Send;

    async fn handle(&self, request: Self::Request) -> Result<Value, Status>;

    async fn tunnel(&self, _frames: Streaming<Payload>) -> Result<BoxStream<Payload>, Status> {
        Err(Status::unimplemented("only a generator runs drivers"))
    }
}

impl Payload {
    pub(crate) fn of(value: &impl Serialize) -> Self {
        Self {
            json: serde_json::to_vec(value).expect("all keys are strings"),
            version: VERSION.to_owned(),
            data: Vec::new(),
        }
    }

    pub(crate) fn parse<T: DeserializeOwned>(&self) -> Result<T, Status> {
        if self.version != VERSION {
            let text = format!(
                "it runs firedrill {VERSION} and the controller {}; upgrade the Helm release",
                self.version
            );
            return Err(Status::failed_precondition(text));
        }
        serde_json::from_slice(&self.json).map_err(|error| Status::invalid_argument(error.to_string()))
    }
}

struct Service<H>(H);

#[async_trait]
impl<H: Handler> Worker for Service<H> {
    type TunnelStream = BoxStream<Payload>;

    async fn call(&self, request: Request<Payload>) -> Result<Response<Payload>, Status> {
        let response = self.0.handle(request.get_ref().parse()?).await?;
        Ok(Response::new(Payload::of(&response)))
    }

    async fn tunnel(&self, request: Request<Streaming<Payload>>) -> Result<Response<Self::TunnelStream>, Status> {
        self.0.tunnel(request.into_inner()).await.map(Response::new)
    }
}

fn credentials() -> Result<(Identity, Certificate), Error> {
    let read = |name| std::fs::read(format!("{TLS_DIR}/{name}")).map_err(Error::of(format!("read {TLS_DIR}/{name}")));
    let identity = Identity::from_pem(read("tls.crt")?, read("tls.key")?);
    Ok((identity, Certificate::from_pem(read("ca.crt")?)))
}

/// Serves `handler` until SIGTERM.
pub(crate) async fn serve(handler: impl Handler) -> Result<(), Error> {
    let mut terminate = signal(SignalKind::terminate()).map_err(Error::of("listen for SIGTERM"))?;
    let (identity, ca) = credentials()?;
    let tls = ServerTlsConfig::new().identity(identity).client_ca_root(ca);
    let mut server = Server::builder().tls_config(tls).map_err(Error::of("set up TLS"))?;
    let router = server.add_service(WorkerServer::new(Service(handler)));
    tokio::select! {
        biased;
        _ = terminate.recv() => Ok(()),
        served = router.serve((Ipv4Addr::UNSPECIFIED, PORT).into()) => served.map_err(Error::of("serve")),
    }
}

/// A client of one worker.
#[derive(Clone, Debug)]
pub(crate) struct Peer(WorkerClient<Channel>);

impl Peer {
    /// Creates a client, which connects on its first call.
    pub(crate) fn new(ip: IpAddr) -> Result<Self, Error> {
        let (identity, ca) = credentials()?;
        let tls = ClientTlsConfig::new().identity(identity).ca_certificate(ca);
        let endpoint = Endpoint::from_shared(format!("https://{}", SocketAddr::new(ip, PORT)))
            .and_then(|it| it.tls_config(tls.domain_name(SERVER_NAME)))
            .map_err(Error::of("set up TLS"))?;
        let channel = endpoint.connect_timeout(CONNECT_TIMEOUT).connect_lazy();
        Ok(Self(
            WorkerClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX),
        ))
    }

    pub(crate) async fn call<T: DeserializeOwned>(
        &self,
        request: &impl Serialize,
        timeout: Duration,
    ) -> Result<T, Status> {
        let payload = Payload::of(request);
        let response = tokio::time::timeout(timeout, Box::pin(self.0.clone().call(payload))).await;
        let response = response.map_err(|_| Status::unavailable(format!("no answer within {timeout:?}")))??;
        response.get_ref().parse()
    }

    pub(crate) async fn tunnel(mut self, frames: ReceiverStream<Payload>) -> Result<Streaming<Payload>, Status> {
        Ok(self.0.tunnel(frames).await?.into_inner())
    }
}
