//! TLS for the HTTP client. The server's certificate is always verified.

use std::{path::Path, sync::Arc};

use firedrill_workload::client::CallFailure;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::net::TcpStream;
use tokio_rustls::{
    TlsConnector,
    client::TlsStream,
    rustls::{
        self, ClientConfig, RootCertStore,
        pki_types::{
            CertificateDer, ServerName,
            pem::{self, PemObject as _},
        },
    },
};

use super::connect_error::not_connected;
use crate::SystemError;

/// How the certificate of a client port is verified.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TlsSpec {
    /// A PEM file of trusted certificates, relative to the scenario file. Defaults to the system's trust store.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ca: Option<String>,
    /// The name that the certificate must be valid for, also sent as SNI and `Host`. Defaults to `localhost`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub server_name: Option<String>,
}

impl TlsSpec {
    /// Returns the name that the certificate must be valid for.
    pub(crate) fn server_name(&self) -> &str {
        self.server_name.as_deref().unwrap_or("localhost")
    }
}

/// The trusted roots and the name that a node's certificate must have. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Tls {
    config: Arc<ClientConfig>,
    pub(super) server_name: ServerName<'static>,
}

impl Tls {
    /// Loads the roots. Fails if there are none, or if the server name is invalid.
    pub(crate) fn load(spec: &TlsSpec) -> Result<Self, SystemError> {
        let server_name = ServerName::try_from(spec.server_name().to_owned()).map_err(|_| {
            SystemError::Invalid(format!(
                "`tls.server_name: {}` is invalid; write a DNS name or an IP address",
                spec.server_name()
            ))
        })?;
        let config = ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .map_err(|error| SystemError::failed("set up TLS", error))?
            .with_root_certificates(roots(spec.ca.as_deref().map(Path::new))?)
            .with_no_client_auth();
        Ok(Self {
            config: Arc::new(config),
            server_name,
        })
    }

    /// Performs the handshake. If it fails, no request was sent.
    pub(super) async fn connect(&self, stream: TcpStream) -> Result<TlsStream<TcpStream>, CallFailure> {
        let connector = TlsConnector::from(Arc::clone(&self.config));
        let connected = connector.connect(self.server_name.clone(), stream).await;
        connected.map_err(
            |error| match error.get_ref().and_then(|cause| cause.downcast_ref::<rustls::Error>()) {
                Some(cause) => CallFailure::refused(format!("TLS: {cause}")),
                None => not_connected(&error),
            },
        )
    }
}

#[expect(
    deprecated,
    reason = "ring lacks post-quantum algorithms, which test load does not need"
)]
pub(super) fn provider() -> Arc<rustls::crypto::CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

#[derive(Debug, thiserror::Error)]
#[error("{0}; set `tls.ca` to a PEM file")]
struct NotPem(#[source] pem::Error);

fn roots(ca: Option<&Path>) -> Result<RootCertStore, SystemError> {
    let certificates: Vec<CertificateDer<'static>> = match ca {
        Some(path) => CertificateDer::pem_file_iter(path)
            .and_then(Iterator::collect)
            .map_err(|error| SystemError::failed(format!("read {}", path.display()), NotPem(error)))?,
        None => rustls_native_certs::load_native_certs().certs,
    };
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(certificates);
    if roots.is_empty() {
        let source = ca.map_or_else(|| "the system's trust store".into(), Path::to_string_lossy);
        return Err(SystemError::Invalid(format!(
            "{source} has no certificates; set `tls.ca` to a PEM file of CA certificates"
        )));
    }
    Ok(roots)
}
