//! Connects to a remote controller.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::PathBuf,
    time::Duration,
};

use firedrill_backend::journal::StateDir;
use firedrill_proto::firedrill::v1::controller_client::ControllerClient;
use tonic::{
    service::interceptor::InterceptedService,
    transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity},
};

use super::auth::{SendToken, Token, TokenError};
use crate::error::FileError;

/// Maximum response size. The final event of a run carries its whole run.json.
const RESPONSE_BYTES_MAX: usize = 64 << 20;
/// Timeout for establishing the connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Interval between keep-alive pings. They make pending calls fail if the network silently drops traffic.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(5);
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(10);

/// A client of a controller.
pub(crate) type Client = ControllerClient<InterceptedService<Channel, SendToken>>;

/// How a client and a remote controller authenticate each other.
#[derive(Debug, Default, clap::Args)]
#[command(next_help_heading = "Remote controller")]
pub(crate) struct Credentials {
    /// File with the controller's token; found automatically if you started the controller on this machine
    #[arg(long, value_name = "FILE", requires = "controller")]
    token_file: Option<PathBuf>,
    /// PEM certificates to trust for an https controller, instead of the system's
    #[arg(long, value_name = "FILE", requires = "controller")]
    tls_ca: Option<PathBuf>,
    /// PEM client certificate, for a controller that requires one
    #[arg(long, value_name = "FILE", requires_all = ["controller", "tls_key"])]
    tls_cert: Option<PathBuf>,
    /// PEM key of the client certificate
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    tls_key: Option<PathBuf>,
}

impl Credentials {
    fn tls(&self) -> Result<ClientTlsConfig, FileError> {
        let read = |path: &PathBuf| std::fs::read(path).map_err(FileError::of("read", path));
        let tls = match &self.tls_ca {
            Some(path) => ClientTlsConfig::new().ca_certificate(Certificate::from_pem(read(path)?)),
            None => ClientTlsConfig::new().with_native_roots(),
        };
        Ok(match self.tls_cert.as_ref().zip(self.tls_key.as_ref()) {
            Some((certificate, key)) => tls.identity(Identity::from_pem(read(certificate)?, read(key)?)),
            None => tls,
        })
    }

    /// Returns the given token, or else that of this user's controller at `local`.
    fn token(&self, local: Option<SocketAddr>) -> Result<Option<Token>, TokenError> {
        let own = || Some(StateDir::of_user().ok()?.token_file(local?)).filter(|path| path.exists());
        let path = self.token_file.clone().or_else(own);
        path.as_deref().map(Token::read).transpose()
    }
}

/// Why a remote controller cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConnectError {
    #[error("invalid controller address `{0}`; expected https://HOST:PORT, or http://HOST:PORT for this machine")]
    Address(String),
    #[error("{0} is not on this machine, so the token would be sent unencrypted; use https://")]
    Unencrypted(String),
    #[error(transparent)]
    Token(#[from] TokenError),
    #[error(transparent)]
    File(#[from] FileError),
    #[error(
    "failed to connect to the controller at {0}{cause}; check that `firedrill serve` runs there and, for https, --tls-ca",
    cause = std::error::Error::source(.1).map_or_else(String::new, |cause| format!(" ({cause})"))
)]
    Transport(String, #[source] tonic::transport::Error),
}

pub(crate) fn client(channel: Channel, token: Option<Token>) -> Client {
    ControllerClient::with_interceptor(channel, SendToken(token)).max_decoding_message_size(RESPONSE_BYTES_MAX)
}

/// Connects to the controller at `url`, such as `http://localhost:7414`.
pub(crate) async fn connect(url: &str, credentials: &Credentials) -> Result<Client, ConnectError> {
    let transport = |error| ConnectError::Transport(url.to_owned(), error);
    let mut endpoint = Endpoint::from_shared(url.to_owned()).map_err(|_| ConnectError::Address(url.to_owned()))?;
    let uri = endpoint.uri().clone();
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
    let ip: Option<IpAddr> = if host == "localhost" {
        Some(Ipv4Addr::LOCALHOST.into())
    } else {
        host.parse().ok()
    };
    let local = ip
        .filter(IpAddr::is_loopback)
        .map(|ip| SocketAddr::new(ip, uri.port_u16().unwrap_or(80)));
    endpoint = match (uri.scheme_str(), local) {
        (Some("https"), _) => endpoint.tls_config(credentials.tls()?),
        // The token goes only to the address that it belongs to, whatever else `localhost` resolves to.
        (Some("http"), Some(local)) => Endpoint::from_shared(format!("http://{local}")),
        (Some("http"), None) => return Err(ConnectError::Unencrypted(url.to_owned())),
        _ => return Err(ConnectError::Address(url.to_owned())),
    }
    .map_err(transport)?;
    let token = credentials.token(local)?;
    let channel = endpoint
        .connect_timeout(CONNECT_TIMEOUT)
        .http2_keep_alive_interval(KEEP_ALIVE_INTERVAL)
        .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
        .keep_alive_while_idle(true)
        .connect()
        .await
        .map_err(transport)?;
    Ok(client(channel, token))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[tokio::test]
    async fn distinguishes_invalid_url_from_refused_connection() {
        let credentials = Credentials::default();
        let connect = async |url: &str| connect(url, &credentials).await;
        assert_matches!(
            connect("http://controller.invalid:7700").await,
            Err(ConnectError::Unencrypted(_))
        );
        for invalid in ["localhost:7700", "ftp://localhost:7700", "http://", ""] {
            let message = connect(invalid).await.expect_err("invalid address").to_string();
            assert!(message.contains("http://HOST:PORT"), "{invalid}: {message}");
        }
        // A port that was just free, so nothing listens on it.
        let port = std::net::TcpListener::bind("127.0.0.1:0")
            .and_then(|listener| listener.local_addr())
            .expect("a port")
            .port();
        let message = connect(&format!("http://127.0.0.1:{port}"))
            .await
            .expect_err("connection refused")
            .to_string();
        assert!(message.contains("firedrill serve"), "{message}");
    }
}
