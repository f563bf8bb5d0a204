//! Dials a server in a way that distinguishes a dead process from a silent network.
//!
//! A TCP connect can succeed without a server, behind a proxy, a load balancer or a full accept queue. A connection
//! therefore counts as established only once the first byte arrives; an HTTP/2 server sends its settings unprompted. A
//! refusal, reset or close means that the process is gone. A timeout means that the network is cut or the process is
//! frozen. Requests are written only to established connections, so a failed dial proves that the request was not sent.

use std::{
    future::Future,
    io,
    net::SocketAddr,
    pin::Pin,
    sync::{Arc, OnceLock},
    task::{Context, Poll},
    time::Duration,
};

use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tonic::codegen::{Service, http::Uri};

use crate::host::{self, BoxFuture, Connection, Host};

type TcpConnect = fn(SocketAddr) -> BoxFuture<'static, io::Result<TcpStream>>;

static TCP_CONNECT: OnceLock<TcpConnect> = OnceLock::new();

/// Makes this process open its TCP connections to IP addresses with `connect`. Only the first call has an effect.
pub fn set_tcp_connect(connect: TcpConnect) {
    TCP_CONNECT.get_or_init(|| connect);
}

/// Why a dial failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub enum DialError {
    /// The connection was refused, reset or closed before the first byte, so no server is running.
    Refused(String),
    /// Nothing arrived within the timeout. The server's state is unknown.
    TimedOut(String),
    /// A local failure, such as no route, an unknown name or no free descriptors.
    Failed(String),
}

/// Connects to `address` (`host:port`) and waits for the server's first byte, all within `timeout`.
///
/// # Errors
/// Returns a [`DialError`], which distinguishes a dead peer from a silent one.
pub async fn dial(address: &str, timeout: Duration) -> Result<Connection, DialError> {
    dial_from(host::current(), address, timeout).await
}

async fn dial_from(host: Option<Arc<dyn Host>>, address: &str, timeout: Duration) -> Result<Connection, DialError> {
    let attempt = async {
        if let Some(host) = host {
            let address = address.parse().map_err(io::Error::other)?;
            return host.connect(address).await.map(Connection);
        }
        let stream = match TCP_CONNECT.get().zip(address.parse().ok()) {
            Some((connect, address)) => connect(address).await?,
            None => TcpStream::connect(address).await?,
        };
        stream.set_nodelay(true)?;
        let mut first = [0_u8; 1];
        match stream.peek(&mut first).await? {
            0 => Err(io::Error::new(
                io::ErrorKind::ConnectionReset,
                "closed before the server sent anything",
            )),
            _ => Ok(Connection(Box::new(stream))),
        }
    };
    match tokio::time::timeout(timeout, attempt).await {
        Ok(Ok(stream)) => Ok(stream),
        Ok(Err(error)) => Err(classify(address, &error)),
        Err(_) => {
            let waited = timeout.as_millis();
            Err(DialError::TimedOut(format!(
                "{address}: no response from the server within {waited} ms"
            )))
        }
    }
}

fn classify(address: &str, error: &io::Error) -> DialError {
    let message = format!("{address}: {error}");
    match error.kind() {
        io::ErrorKind::ConnectionRefused
        | io::ErrorKind::ConnectionReset
        | io::ErrorKind::ConnectionAborted
        | io::ErrorKind::BrokenPipe
        | io::ErrorKind::UnexpectedEof => DialError::Refused(message),
        io::ErrorKind::TimedOut => DialError::TimedOut(message),
        _ => DialError::Failed(message),
    }
}

/// A tonic connector that uses [`dial`]. The address is fixed; the URI only sets the authority.
#[derive(Clone, Debug)]
pub struct Connector {
    /// Connections are made by the HTTP stack's own tasks, which belong to no simulated process.
    host: Option<Arc<dyn Host>>,
    address: Arc<str>,
    timeout: Duration,
}

impl Connector {
    /// Creates a connector of the current process for `address` (`host:port`).
    #[must_use]
    pub fn new(address: &str, timeout: Duration) -> Self {
        Self::on(host::current(), address, timeout)
    }

    pub(crate) fn on(host: Option<Arc<dyn Host>>, address: &str, timeout: Duration) -> Self {
        Self {
            host,
            address: address.into(),
            timeout,
        }
    }
}

impl Service<Uri> for Connector {
    type Response = TokioIo<Connection>;
    type Error = DialError;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Self::Error>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        let Self { host, address, timeout } = self.clone();
        Box::pin(async move { dial_from(host, &address, timeout).await.map(TokioIo::new) })
    }
}

/// A tonic connector that yields one established connection, once.
#[derive(Debug)]
pub(crate) struct Ready(pub(crate) Option<Connection>);

impl Service<Uri> for Ready {
    type Response = TokioIo<Connection>;
    type Error = DialError;
    type Future = std::future::Ready<Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        let used = || DialError::Failed("the connection was already used".to_owned());
        std::future::ready(self.0.take().map(TokioIo::new).ok_or_else(used))
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use tokio::{io::AsyncWriteExt as _, net::TcpListener};

    use super::*;

    const LONG: Duration = Duration::from_secs(20);

    #[tokio::test]
    async fn closed_port_is_refused() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        drop(listener);
        assert_matches!(dial(&address, LONG).await, Err(DialError::Refused(_)));
    }

    #[tokio::test]
    async fn immediate_close_is_refused() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let (outcome, _) = tokio::join!(dial(&address, LONG), async {
            drop(listener.accept().await.unwrap());
        });
        assert_matches!(outcome, Err(DialError::Refused(_)));
    }

    #[tokio::test]
    async fn silent_listener_times_out() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let outcome = dial(&address, Duration::from_millis(30)).await;
        assert_matches!(outcome, Err(DialError::TimedOut(_)));
    }

    #[tokio::test]
    async fn successful_dial_preserves_first_byte() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let (outcome, _) = tokio::join!(dial(&address, LONG), async {
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.write_all(b"hi").await.unwrap();
        });
        let mut received = Vec::new();
        tokio::io::AsyncReadExt::read_to_end(&mut outcome.unwrap(), &mut received)
            .await
            .unwrap();
        assert_eq!(received, b"hi");
    }
}
