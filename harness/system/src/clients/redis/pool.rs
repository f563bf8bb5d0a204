//! Connections to Redis nodes. Each carries one command at a time, and none is ever retried.

use std::{collections::BTreeMap, net::SocketAddr, sync::Mutex};

use firedrill_core::base::lock;
use firedrill_workload::client::CallFailure;
use redis::Value;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

use crate::clients::connect_error::not_connected;

/// Maximum idle connections per node; any more are closed after use.
const IDLE_MAX: usize = 256;
/// Maximum size of a reply, which must hold a page of the largest items.
const REPLY_BYTES_MAX: u64 = 128 << 20;

#[derive(Default)]
pub(super) struct Pool {
    kept: Mutex<BTreeMap<SocketAddr, Vec<TcpStream>>>,
}

impl Pool {
    /// Sends one command and returns its reply.
    pub(super) async fn call(&self, address: SocketAddr, args: &[&[u8]]) -> Result<Value, CallFailure> {
        let mut connection = match self.kept(address) {
            Some(kept) => kept,
            None => {
                let stream = TcpStream::connect(address).await;
                let stream = stream.map_err(|error| not_connected(&error))?;
                // A socket error here shows up on the first write.
                let _ = stream.set_nodelay(true);
                stream
            }
        };
        let lost = || CallFailure::unknown("connection lost");
        let request = redis::Cmd::new().arg(args).get_packed_command();
        connection.write_all(&request).await.map_err(|_| lost())?;
        let (mut decoder, mut input) = (combine::stream::Decoder::new(), (&mut connection).take(REPLY_BYTES_MAX));
        let reply = redis::parse_redis_value_async(&mut decoder, &mut input)
            .await
            .map_err(|_| lost())?;
        let mut kept = lock(&self.kept);
        let idle = kept.entry(address).or_default();
        if idle.len() < IDLE_MAX {
            idle.push(connection);
        }
        Ok(reply)
    }

    /// Takes an idle connection that is still open from the pool.
    fn kept(&self, address: SocketAddr) -> Option<TcpStream> {
        let mut kept = lock(&self.kept);
        let idle = kept.get_mut(&address)?;
        while let Some(connection) = idle.pop() {
            // No reply is pending, so a readable connection has been closed.
            let ended = connection.try_read(&mut [0]);
            if matches!(ended, Err(error) if error.kind() == std::io::ErrorKind::WouldBlock) {
                return Some(connection);
            }
        }
        None
    }
}
