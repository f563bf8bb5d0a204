//! Raw TCP client: connects, optionally sends bytes, and waits for a response with the expected prefix.
//!
//! If no response is expected, it half-closes and waits for the node to send data or close. A successful connect is not
//! enough, because the kernel or a link proxy accepts connections even when the node is unresponsive.

use std::time::Duration;

use async_trait::async_trait;
use firedrill_workload::{
    Balancer, Route,
    client::{AttemptResult, CallFailure, OpClient},
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::{ClientNode, ClientOptions, balancer, connect_error::not_connected};

/// Opens a new connection for each request.
pub(super) struct Tcp {
    nodes: Vec<ClientNode>,
    balancer: Balancer,
    send: Vec<u8>,
    expect: Vec<u8>,
}

impl Tcp {
    pub(super) fn new(nodes: Vec<ClientNode>, options: &ClientOptions) -> Self {
        Self {
            balancer: balancer(&nodes),
            nodes,
            send: options.send.clone().unwrap_or_default().into_bytes(),
            expect: options.expect.clone().unwrap_or_default().into_bytes(),
        }
    }

    async fn exchange(&self, node: &ClientNode) -> Result<(), CallFailure> {
        let connected = firedrill_backend::dial(node.address).await;
        let mut stream = connected.map_err(|error| not_connected(&error))?;
        let lost = |_| CallFailure::unknown("connection lost");
        if !self.send.is_empty() {
            stream.write_all(&self.send).await.map_err(lost)?;
        }
        if self.expect.is_empty() {
            stream.shutdown().await.map_err(lost)?;
            let _eof_or_data = stream.read(&mut [0]).await.map_err(lost)?;
            return Ok(());
        }
        let mut received = vec![0; self.expect.len()];
        let mut filled = 0;
        while filled < received.len() {
            let count = stream.read(&mut received[filled..]).await.map_err(lost)?;
            if count == 0 {
                return Err(CallFailure::unknown("answer cut short"));
            }
            filled += count;
        }
        if received != self.expect {
            return Err(CallFailure::unknown("unexpected answer"));
        }
        Ok(())
    }
}

#[async_trait]
impl OpClient for Tcp {
    fn balancer(&self) -> Option<&Balancer> {
        Some(&self.balancer)
    }

    async fn request(&self, route: &Route) -> AttemptResult<()> {
        let Some(attempt) = self.balancer.pick(route) else {
            return AttemptResult::failed(CallFailure::refused("no nodes"));
        };
        let node = &self.nodes[attempt.index];
        let answered_by = Some(node.name.clone());
        match self.exchange(node).await {
            Ok(()) => {
                attempt.succeeded();
                AttemptResult::ok((), answered_by)
            }
            Err(failure) => AttemptResult::failed(failure),
        }
    }

    async fn fence(&self, _timeout: Duration) -> AttemptResult<()> {
        // This client never writes.
        AttemptResult::ok((), None)
    }
}
