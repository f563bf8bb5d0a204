//! The gRPC server: the controller's service, health checks and reflection.

use std::time::Duration;

use firedrill::controller::Controller;
use firedrill_proto::{
    DESCRIPTORS,
    firedrill::v1::controller_server::{ControllerServer, SERVICE_NAME},
};
use tonic::{
    service::interceptor::InterceptedService,
    transport::{Server, ServerTlsConfig, server::Router},
};

use super::{
    audit::AuditLog,
    auth::{RequireToken, Token},
    service::ControllerService,
};

/// Maximum request size. A scenario is at most 1 MiB.
const REQUEST_BYTES_MAX: usize = 2 << 20;

/// Failure to serve the controller.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ServeError {
    #[error("cannot use the TLS certificate or key, which must be PEM files: {0:?}")]
    Tls(#[source] tonic::transport::Error),
    #[error("failed to serve the controller: {0}")]
    Transport(#[from] tonic::transport::Error),
    #[error("failed to serve reflection: {0}")]
    Reflection(#[from] tonic_reflection::server::Error),
}

/// How a controller admits and records callers. The default is for the caller's own process.
#[derive(Debug, Default)]
pub(crate) struct Access {
    pub(crate) token: Option<Token>,
    pub(crate) tls: Option<ServerTlsConfig>,
    pub(crate) audit: AuditLog,
}

/// Builds a router with the controller, which needs the token, and the health and reflection services, which do not.
pub(crate) async fn router(controller: Controller, access: Access) -> Result<Router, ServeError> {
    let Access { token, tls, audit } = access;
    let (health, health_service) = tonic_health::server::health_reporter();
    health.set_serving::<ControllerServer<ControllerService>>().await;
    // The descriptors also describe the chat service, so the served ones are listed by name.
    let reflection = || {
        tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(DESCRIPTORS)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
            .with_service_name(SERVICE_NAME)
            .with_service_name(tonic_health::pb::health_server::SERVICE_NAME)
    };
    let service = ControllerServer::new(ControllerService {
        controller,
        audit: audit.into(),
    });
    let service = service.max_decoding_message_size(REQUEST_BYTES_MAX);
    let server = match tls {
        Some(tls) => Server::builder().tls_config(tls).map_err(ServeError::Tls)?,
        None => Server::builder(),
    };
    Ok(server
        .concurrency_limit_per_connection(64)
        .http2_keepalive_interval(Some(Duration::from_secs(10)))
        .add_service(health_service)
        .add_service(reflection().build_v1()?)
        // Python's grpcio-reflection 1.86 has only this version.
        .add_service(reflection().build_v1alpha()?)
        .add_service(InterceptedService::new(service, RequireToken(token))))
}
