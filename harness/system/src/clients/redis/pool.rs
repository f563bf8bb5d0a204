//! Connections to Redis nodes. Each carries one command at a time, and none is ever retried.

use std::net::SocketAddr;

use firedrill_workload::{Route, client::CallFailure};
use redis::Value;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

use crate::clients::{connect_error::not_connected, pool};

/// Maximum size of a reply, which must hold a page of the largest items.
const REPLY_BYTES_MAX: u64 = 128 << 20;

#[derive(Default)]
pub(super) struct Pool(pool::Pool<TcpStream>);

impl pool::Connection for TcpStream {
    fn is_open(&mut self) -> bool {
        // No reply is pending, so a readable connection has been closed.
        matches!(self.try_read(&mut [0]), Err(error) if error.kind() == std::io::ErrorKind::WouldBlock)
    }
}

impl Pool {
    pub(super) fn close_idle(&self) {
        self.0.close_idle();
    }

    /// Sends one command and returns its reply.
    pub(super) async fn call(&self, address: SocketAddr, args: &[&[u8]]) -> Result<Value, CallFailure> {
        self.call_for(&Route::default(), address, args).await
    }

    /// Like [`Pool::call`], for an attempt of the load.
    pub(super) async fn call_for(
        &self,
        route: &Route,
        address: SocketAddr,
        args: &[&[u8]],
    ) -> Result<Value, CallFailure> {
        let dial = || async {
            let stream = firedrill_backend::dial(address).await;
            let stream = stream.map_err(|error| not_connected(&error))?;
            // A socket error here shows up on the first write.
            let _ = stream.set_nodelay(true);
            Ok(stream)
        };
        let (mut connection, lease) = self.0.lease(address, route, dial).await?;
        let lost = || CallFailure::unknown("connection lost");
        let request = redis::Cmd::new().arg(args).get_packed_command();
        connection.write_all(&request).await.map_err(|_| lost())?;
        let (mut decoder, mut input) = (combine::stream::Decoder::new(), (&mut connection).take(REPLY_BYTES_MAX));
        let reply = redis::parse_redis_value_async(&mut decoder, &mut input)
            .await
            .map_err(|_| lost())?;
        lease.keep(connection);
        Ok(reply)
    }
}
