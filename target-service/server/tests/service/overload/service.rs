//! An in-process cluster with a configured capacity.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::Duration,
};

use firedrill_proto::chat::v1::{AdmissionStatus, PeerMessage, RampLoginsRequest, Role, StatusRequest};
use target_service::{
    env::{Clock, SimDisk, Transport, WallClock},
    node::{Call, Capacity, ClientApi as _, NodeConfig, NodeDeps, NodeHandle, channel, run},
};

/// Capacity of a node, in sends per second.
pub(crate) const CAPACITY: u32 = 60;

struct FixedWallClock;

impl WallClock for FixedWallClock {
    fn now_ms(&self) -> u64 {
        1_700_000_000_000
    }
}

/// An in-memory network without delay.
#[derive(Clone, Default)]
struct Wire(Arc<Mutex<BTreeMap<u64, NodeHandle>>>);

struct NodeTransport(u64, Wire);

impl Transport for NodeTransport {
    fn send(&self, to: u64, messages: Vec<PeerMessage>) {
        if let Some(handle) = self.1.0.lock().unwrap().get(&to) {
            handle.deliver(self.0, messages);
        }
    }
}

/// The cluster under test. Dropping it stops its nodes.
pub(crate) struct Service {
    pub(crate) clock: Clock,
    leader: NodeHandle,
    _nodes: tokio::task::JoinSet<()>,
}

impl Service {
    /// Starts `count` nodes and waits for a leader.
    pub(crate) async fn start(count: u64, change: impl Fn(&mut NodeConfig)) -> Self {
        let wire = Wire::default();
        let mut nodes = tokio::task::JoinSet::new();
        for node in 1..=count {
            let mut config = config(node, count);
            change(&mut config);
            let clock = Clock::new(Arc::new(FixedWallClock));
            let (handle, inbox) = channel(&config, clock.clone());
            let parts = NodeDeps {
                clock,
                disk: Arc::new(SimDisk::new().attach()),
                backups: Ok(None),
                transport: Arc::new(NodeTransport(node, wire.clone())),
                observer: None,
                ack_before_sync: false,
            };
            wire.0.lock().unwrap().insert(node, handle);
            nodes.spawn(async move { run(config, parts, inbox).await.expect("the node runs") });
        }
        let handles: Vec<NodeHandle> = wire.0.lock().unwrap().values().cloned().collect();
        let clock = Clock::new(Arc::new(FixedWallClock));
        for _ in 0..1000 {
            for handle in &handles {
                let status = handle.status(StatusRequest {}, long_call()).await.expect("a status");
                if status.shards[0].role() == Role::Leader {
                    let leader = handle.clone();
                    return Self {
                        clock,
                        leader,
                        _nodes: nodes,
                    };
                }
            }
            clock.sleep(Duration::from_millis(10)).await;
        }
        panic!("no leader after 10 s");
    }

    /// Returns the leader of the only shard.
    pub(crate) fn leader(&self) -> NodeHandle {
        self.leader.clone()
    }

    /// Returns the leader's admission control status.
    pub(crate) async fn admission(&self) -> AdmissionStatus {
        let status = self
            .leader
            .status(StatusRequest {}, long_call())
            .await
            .expect("a status");
        status.admission.expect("an admission status")
    }

    pub(crate) async fn ramp_logins(&self, from_per_second: u32, to_per_second: u32, over: Duration) {
        let request = RampLoginsRequest {
            from_per_second,
            to_per_second,
            over_ms: u64::try_from(over.as_millis()).unwrap(),
            configured: false,
        };
        self.leader
            .ramp_logins(request, long_call())
            .await
            .expect("the ramp is accepted");
    }
}

pub(crate) fn long_call() -> Call {
    Call::with_timeout(Duration::from_secs(2))
}

fn config(node: u64, count: u64) -> NodeConfig {
    let at = SocketAddr::from(([127, 0, 0, 1], 1));
    let peers = (1..=count).map(|peer| (peer, at)).collect();
    let mut config = NodeConfig::new(node, peers, [at, at], "unused".into(), 1);
    (config.bootstrap, config.seed) = (true, 7);
    config.capacity = Capacity {
        per_second: CAPACITY,
        // A queue full of sends takes five times the client timeout to drain.
        queue_calls: CAPACITY as usize * 5,
        ..Capacity::default()
    };
    config
}
