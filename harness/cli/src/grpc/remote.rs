//! Connects to a remote controller.

use std::time::Duration;

use firedrill_proto::firedrill::v1::controller_client::ControllerClient;
use tonic::transport::{Channel, Endpoint};

use super::embedded::RESPONSE_BYTES_MAX;

/// Timeout for establishing the connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Interval between keep-alive pings. They make pending calls fail if the network silently drops traffic.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(5);
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(10);

/// Why a remote controller cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// The address is not an HTTP URL.
    #[error("invalid controller address `{0}`; expected http://HOST:PORT")]
    Address(String),
    /// The connection to the address failed.
    #[error(
    "failed to connect to the controller at {0}{cause}; is `firedrill serve` running there?",
    cause = std::error::Error::source(.1).map_or_else(String::new, |cause| format!(" ({cause})"))
)]
    Transport(String, #[source] tonic::transport::Error),
}

/// Connects to the controller at `url`, such as `http://localhost:7700`.
///
/// # Errors
/// Fails if the URL is invalid or the connection cannot be established.
pub async fn connect(url: &str) -> Result<ControllerClient<Channel>, ConnectError> {
    let endpoint = Endpoint::from_shared(url.to_owned())
        .ok()
        .filter(|endpoint| endpoint.uri().scheme_str() == Some("http") && endpoint.uri().host().is_some())
        .ok_or_else(|| ConnectError::Address(url.to_owned()))?;
    let channel = endpoint
        .connect_timeout(CONNECT_TIMEOUT)
        .http2_keep_alive_interval(KEEP_ALIVE_INTERVAL)
        .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
        .keep_alive_while_idle(true)
        .connect()
        .await
        .map_err(|error| ConnectError::Transport(url.to_owned(), error))?;
    Ok(ControllerClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn distinguishes_invalid_url_from_refused_connection() {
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
