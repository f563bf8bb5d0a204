//! Writes to etcd through the harness's etcd client. Each client has its own key.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use firedrill::{
    system::clients::{self, ClientNode},
    workload::{
        RequestSpec, Route,
        client::{OpClient, Put},
        payload,
    },
};

use crate::{SIZE, common::Result, in_flight::Operation, rig::Rig};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Connection count, equal to that of the messaging service's client.
const CONNECTIONS: usize = 2;

/// Connections to the leader.
pub(crate) struct Puts {
    clients: Vec<Arc<dyn OpClient>>,
    items: AtomicU64,
}

impl Puts {
    /// Connects to `leader`, so that no put is forwarded.
    pub(crate) fn at(rig: &Rig, leader: &str) -> Result<Self> {
        let client = clients::find("etcd").ok_or("no etcd client is registered")?;
        let direct = rig.system.endpoints().direct_address(leader);
        let node = ClientNode {
            name: leader.to_owned(),
            address: direct.ok_or("a node has no address")?,
            peer_address: None,
            tls: None,
        };
        let open = || (client.open)(vec![node.clone()], &RequestSpec::default());
        Ok(Self {
            clients: (0..CONNECTIONS).map(|_| open()).collect(),
            items: AtomicU64::new(0),
        })
    }
}

#[async_trait]
impl Operation for Puts {
    async fn attempt(&self, client: usize) -> bool {
        let item = self.items.fetch_add(1, Ordering::Relaxed);
        let put = Put {
            item,
            log: format!("k:{client}"),
            body: payload::encode(item, SIZE),
        };
        let route = Route::default();
        let put = self.clients[client % CONNECTIONS].put(&put, &route);
        matches!(tokio::time::timeout(REQUEST_TIMEOUT, put).await, Ok(answered) if answered.result.is_ok())
    }
}
