//! Generator pods, which send a share of the load with their own schedule and clock.
//!
//! The controller polls each one for its events (`client`), and places them on the run's clock (`clock`). A generator
//! that is no longer polled stops sending. For a system with a driver, they hold its sessions instead (`tunnel`).

pub(crate) mod client;
mod clock;
pub(crate) mod tunnel;

use std::{
    collections::BTreeMap,
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use async_trait::async_trait;
use firedrill::controller::LoadShare;
use firedrill_backend::{BoxError, LinkId, journal::unique_run, link_net::LinkNet};
use firedrill_core::{
    base::{Nanos, RngStreams, RunClock},
    history::{Event, FILE_NAME, Header, Recorder, RecorderLimits, Subscription},
};
use firedrill_system::clients::{self, ClientNode};
use firedrill_workload::{
    Workload as _,
    items::{ItemConfig, ItemWorkload},
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::{
    sync::{Mutex, watch},
    task::JoinHandle,
};
use tonic::{Status, Streaming, codegen::BoxStream};

use crate::{api::Error, rpc};

/// Also the longest time for which a generator dials a node's previous pod.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A load ends after this long without a poll.
const POLL_TIMEOUT: Duration = Duration::from_secs(5);

/// The client port of each node.
type Addresses = BTreeMap<String, SocketAddr>;

#[derive(Debug, Serialize, Deserialize)]
enum Request {
    /// Returns the id of the load.
    Start(LoadShare, Addresses),
    /// Returns a [`Batch`]. With `stop`, no further operation is scheduled.
    Poll { id: String, nodes: Addresses, stop: bool },
}

#[derive(Debug, Serialize, Deserialize)]
struct Batch {
    /// The generator's clock while it handled the poll.
    now: Nanos,
    /// The events since the last poll.
    events: Vec<Event>,
    /// Whether every operation has been reported.
    is_last: bool,
}

/// Runs a load generator until SIGTERM.
///
/// # Errors
/// Fails if its certificates or its port cannot be used.
pub async fn serve_generator() -> Result<(), Error> {
    rpc::serve(Generator(Arc::default())).await
}

/// The loads in progress, by id.
struct Generator(Arc<Mutex<BTreeMap<String, Load>>>);

struct Load {
    clock: RunClock,
    relays: Relays,
    recorder: Recorder,
    events: Subscription,
    /// Every poll sends whether to stop.
    polls: watch::Sender<bool>,
    task: JoinHandle<()>,
    _dir: tempfile::TempDir,
}

impl Load {
    async fn start(share: LoadShare, nodes: Addresses) -> Result<Self, BoxError> {
        let (clock, streams, dir) = (RunClock::start(), RngStreams::new(share.seed), tempfile::tempdir()?);
        let relays = Relays::open(&nodes, clock, streams).await?;
        let mut client_nodes = Vec::new();
        for (name, upstream) in nodes {
            client_nodes.push(ClientNode {
                address: relays.addresses[&name],
                peer_address: Some(upstream),
                tls: None,
                name,
            });
        }
        // Only a recorder with a file releases its memory.
        let recorder = Recorder::create(
            &dir.path().join(FILE_NAME),
            Header::default(),
            RecorderLimits::default(),
        )?;
        let events = recorder.subscribe(0);
        recorder.release_written();
        let request = share.loads.iter().find_map(|it| it.request.clone()).unwrap_or_default();
        let mut workload = ItemWorkload::new(ItemConfig {
            system: share.loads.first().ok_or("there is no load")?.system.clone(),
            number: share.number,
            client: (clients::find(&share.client).ok_or("unknown client")?.open)(client_nodes, &request),
            loads: share.loads,
            labels: BTreeMap::new(),
            recorder: recorder.clone(),
            clock,
            streams,
        })?;
        workload.start().await?;
        let (polls, mut polled) = watch::channel(false);
        let task = tokio::spawn(async move {
            let _stopped_or_dropped = polled.wait_for(|stop| *stop).await.is_ok();
            workload.stop_sending().await;
            workload.shut_down().await;
        });
        Ok(Self {
            clock,
            relays,
            recorder,
            events,
            polls,
            task,
            _dir: dir,
        })
    }

    fn poll(&mut self, nodes: &Addresses, stop: bool) -> Result<Batch, BoxError> {
        let now = self.clock.now();
        self.relays.follow(nodes)?;
        self.polls.send_replace(stop);
        let (is_last, mut events) = (self.task.is_finished(), Vec::new());
        self.events.drain(|event| events.push(event.clone()));
        Ok(Batch { now, events, is_last })
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        // Ends the writer's thread. The file is not needed.
        let _ = self.recorder.finish();
    }
}

/// Fixed local addresses that follow each node to its next pod.
struct Relays {
    links: LinkNet,
    addresses: Addresses,
}

impl Relays {
    async fn open(nodes: &Addresses, clock: RunClock, streams: RngStreams) -> Result<Self, BoxError> {
        let (links, mut addresses) = (LinkNet::start(clock, streams).await?, nodes.clone());
        for (name, address) in &mut addresses {
            *address = links.open(link(name), Ipv4Addr::LOCALHOST.into(), *address).await?;
        }
        Ok(Self { links, addresses })
    }

    fn follow(&self, nodes: &Addresses) -> Result<(), BoxError> {
        for (name, upstream) in nodes {
            self.links.set_upstream(&link(name), *upstream)?;
        }
        Ok(())
    }
}

fn link(node: &str) -> LinkId {
    LinkId::clients("generator", node)
}

#[async_trait]
impl rpc::Handler for Generator {
    type Request = Request;

    async fn tunnel(&self, frames: Streaming<rpc::Payload>) -> Result<BoxStream<rpc::Payload>, Status> {
        let answers = tunnel::serve(frames).await;
        answers.map_err(|error| Status::failed_precondition(error.to_string()))
    }

    async fn handle(&self, request: Request) -> Result<Value, Status> {
        let failed = |error: BoxError| Status::failed_precondition(error.to_string());
        match request {
            Request::Start(share, nodes) => {
                let (id, load) = (unique_run("load"), Load::start(share, nodes).await.map_err(failed)?);
                let (loads, own, mut polls) = (Arc::clone(&self.0), id.clone(), load.polls.subscribe());
                self.0.lock().await.insert(id.clone(), load);
                tokio::spawn(async move {
                    while let Ok(Ok(())) = tokio::time::timeout(POLL_TIMEOUT, polls.changed()).await {}
                    loads.lock().await.remove(&own);
                });
                Ok(json!(id))
            }
            Request::Poll { id, nodes, stop } => {
                let mut loads = self.0.lock().await;
                let load = loads
                    .get_mut(&id)
                    .ok_or_else(|| Status::not_found("the load has ended"))?;
                Ok(json!(load.poll(&nodes, stop).map_err(failed)?))
            }
        }
    }
}
