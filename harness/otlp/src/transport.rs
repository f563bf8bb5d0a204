//! TLS for gRPC, and the client for OTLP over HTTP.

use std::{error::Error, sync::Arc};

use hyper_rustls::HttpsConnectorBuilder;
use opentelemetry_http::{Bytes, HttpClient, HttpError, Request, Response, hyper::HyperClient};
use tokio::runtime::Handle;
use tokio_rustls::rustls::{
    ClientConfig, RootCertStore,
    crypto::ring,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _},
};
use tonic::transport::{Certificate, ClientTlsConfig, Identity};

use crate::settings::{Settings, SetupError};

pub(crate) fn grpc_tls(settings: &Settings) -> Option<ClientTlsConfig> {
    let tls = match &settings.roots {
        Some(roots) => ClientTlsConfig::new().ca_certificate(Certificate::from_pem(roots)),
        None => ClientTlsConfig::new().with_native_roots(),
    };
    settings.tls.then(|| match &settings.identity {
        Some((certificate, key)) => tls.identity(Identity::from_pem(certificate, key)),
        None => tls,
    })
}

pub(crate) fn http_client(settings: &Settings) -> Result<OnRuntime, SetupError> {
    let connector = HttpsConnectorBuilder::new()
        .with_tls_config(http_tls(settings).map_err(SetupError::Tls)?)
        .https_or_http()
        .enable_http1()
        .build();
    Ok(OnRuntime {
        client: Arc::new(HyperClient::new(connector, settings.timeout, None)),
        runtime: Handle::current(),
    })
}

#[expect(deprecated, reason = "ring lacks post-quantum algorithms, but builds without CMake")]
fn http_tls(settings: &Settings) -> Result<ClientConfig, Box<dyn Error + Send + Sync>> {
    let certificates = |pem| CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>();
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(match &settings.roots {
        Some(pem) => certificates(pem)?,
        None if settings.tls => rustls_native_certs::load_native_certs().certs,
        None => Vec::new(),
    });
    let config = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots);
    Ok(match &settings.identity {
        Some((chain, key)) => {
            config.with_client_auth_cert(certificates(chain)?, PrivateKeyDer::from_pem_slice(key)?)?
        }
        None => config.with_no_client_auth(),
    })
}

/// Sends requests on a tokio runtime. The SDK exports from threads that have none, where hyper would panic.
#[derive(Debug)]
pub(crate) struct OnRuntime {
    client: Arc<dyn HttpClient>,
    runtime: Handle,
}

#[async_trait::async_trait]
impl HttpClient for OnRuntime {
    async fn send_bytes(&self, request: Request<Bytes>) -> Result<Response<Bytes>, HttpError> {
        let client = Arc::clone(&self.client);
        self.runtime
            .spawn(async move { client.send_bytes(request).await })
            .await?
    }
}
