//! Connections and listeners that are either TCP or simulated. One type for both avoids compiling two HTTP stacks.

use std::{
    io::{self, IoSlice},
    net::SocketAddr,
    pin::Pin,
    task::{Context, Poll},
};

use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::{TcpListener, TcpStream},
    sync::mpsc,
};
use tokio_stream::Stream;
use tonic::transport::server::Connected;

use super::Socket;

impl Socket for TcpStream {}

/// An established connection.
#[derive(Debug)]
pub struct Connection(pub(crate) Box<dyn Socket>);

impl Connected for Connection {
    type ConnectInfo = ();

    fn connect_info(&self) {}
}

impl AsyncRead for Connection {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.0).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.0).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0).poll_shutdown(cx)
    }
}

/// A stream of accepted connections.
#[derive(Debug)]
pub enum Listener {
    /// A socket of the operating system.
    Tcp(TcpListener),
    /// A simulated socket and its address.
    Simulated(mpsc::Receiver<Box<dyn Socket>>, SocketAddr),
}

impl Listener {
    /// Listens on `address` in the [current](super::current) process. Must be called within a runtime.
    pub(crate) fn bind(address: SocketAddr) -> io::Result<Self> {
        match super::current() {
            Some(host) => Ok(Self::Simulated(host.listen(address)?, address)),
            None => Self::from_std(std::net::TcpListener::bind(address)?),
        }
    }

    /// Must be called within a runtime.
    pub(crate) fn from_std(listener: std::net::TcpListener) -> io::Result<Self> {
        listener.set_nonblocking(true)?;
        TcpListener::from_std(listener).map(Self::Tcp)
    }

    pub(crate) fn local_addr(&self) -> io::Result<SocketAddr> {
        match self {
            Self::Tcp(listener) => listener.local_addr(),
            Self::Simulated(_, address) => Ok(*address),
        }
    }
}

impl From<TcpListener> for Listener {
    fn from(listener: TcpListener) -> Self {
        Self::Tcp(listener)
    }
}

impl Stream for Listener {
    type Item = io::Result<Connection>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        match &mut *self {
            Self::Tcp(listener) => listener.poll_accept(cx).map(|accepted| {
                Some(accepted.map(|(stream, _)| {
                    // This fails only if the connection is already broken, which the first read reports.
                    let _ = stream.set_nodelay(true);
                    Connection(Box::new(stream))
                }))
            }),
            Self::Simulated(accepted, _) => accepted.poll_recv(cx).map(|socket| socket.map(Connection).map(Ok)),
        }
    }
}
