//! The credentials and TLS settings that firedrill passes in Configure.

use std::{
    io,
    sync::{Arc, OnceLock},
};

use anyhow::{Context, Result, ensure};
use firedrill_proto::firedrill::v1::{self as proto, ConfigureRequest, Credentials};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
};
use tokio_rustls::{
    TlsConnector,
    rustls::{
        ClientConfig, RootCertStore,
        crypto::ring,
        pki_types::{CertificateDer, ServerName, pem::PemObject},
    },
};
use tonic::Status;

/// A process serves one system, so all its connections share these.
static ACCESS: OnceLock<(Option<Credentials>, Option<Tls>)> = OnceLock::new();

pub struct Tls {
    pub config: Arc<ClientConfig>,
    pub server_name: ServerName<'static>,
}

impl Tls {
    fn new(settings: &proto::Tls) -> Result<Self> {
        let mut roots = RootCertStore::empty();
        if settings.trusted_pem.is_empty() {
            roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        }
        for certificate in CertificateDer::pem_slice_iter(settings.trusted_pem.as_bytes()) {
            roots.add(certificate?)?;
        }
        ensure!(!roots.is_empty(), "there is no trusted certificate");
        #[expect(deprecated, reason = "async-nats is built with ring, which needs no CMake")]
        let config = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()));
        let config = config
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots);
        let server_name = ServerName::try_from(settings.server_name.clone());
        Ok(Self {
            config: Arc::new(config.with_no_client_auth()),
            server_name: server_name.with_context(|| format!("`{}` is no server name", settings.server_name))?,
        })
    }
}

/// Stores the settings. Only the first call has an effect.
pub fn configure(request: &ConfigureRequest) -> Result<(), Status> {
    let tls = request.tls.as_ref().map(Tls::new).transpose();
    let tls = tls.map_err(|error| Status::invalid_argument(format!("invalid `tls`: {error:#}")))?;
    ACCESS.get_or_init(|| (request.credentials.clone(), tls));
    Ok(())
}

pub fn credentials() -> Option<&'static Credentials> {
    ACCESS.get()?.0.as_ref()
}

pub fn tls() -> Option<&'static Tls> {
    ACCESS.get()?.1.as_ref()
}

pub trait Transport: AsyncRead + AsyncWrite + Unpin + Send + Sync {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send + Sync> Transport for T {}

pub async fn connect_tcp(address: &str) -> io::Result<TcpStream> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Starts TLS on `stream`, if it is configured.
pub async fn secure(stream: TcpStream) -> io::Result<Box<dyn Transport>> {
    let Some(tls) = tls() else {
        return Ok(Box::new(stream));
    };
    let handshake = TlsConnector::from(Arc::clone(&tls.config)).connect(tls.server_name.clone(), stream);
    Ok(Box::new(handshake.await?))
}

/// Connects to a port that speaks TLS from the first byte, if TLS is configured.
pub async fn connect(address: &str) -> io::Result<Box<dyn Transport>> {
    secure(connect_tcp(address).await?).await
}
