//! NATS JetStream: for each shard, one replicated stream with a subject for each log, and one durable pull consumer.

mod key_value;
mod subscribers;

use std::{
    error::Error as _,
    sync::atomic::{AtomicBool, AtomicUsize, Ordering},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use async_nats::{
    Client, ConnectOptions, Event,
    jetstream::{
        self, ErrorCode,
        consumer::{PullConsumer, pull},
        context::{GetStreamErrorKind, PublishError, PublishErrorKind},
        message::PublishMessage,
        publish::PublishAck,
        stream::{self, ClusterInfo, RawMessageErrorKind, Stream},
    },
};
use firedrill_proto::firedrill::v1::{replica_status::Role, *};
use futures_util::{StreamExt, TryStreamExt, future::select_ok};
use serde_json::Value;
use tokio::{sync::watch, time::timeout};
use tonic::async_trait;

use crate::{
    access,
    connections::{Connection, Shared, http_get},
    sessions::Messaging,
    system::{Failure, Sink, System, direct},
};

/// The name of the first shard's stream, and of each stream's consumer.
const NAME: &str = "firedrill";
const MAX_REPLICAS: usize = 3;
/// The most that JetStream allows.
const MAX_SCALED_REPLICAS: usize = 5;
const SCALE_ATTEMPTS: usize = 50;
/// How long the server holds a pull request. It always answers by then, so silence means a failure.
const PULL_EXPIRY: Duration = Duration::from_millis(500);
const PULL_BATCH: usize = 500;
/// The default of 30 s would dominate the delay of messages that were in flight during a fault.
const ACK_WAIT: Duration = Duration::from_secs(2);
/// The silence after which the consumer moves to the next node.
const CONSUMER_TIMEOUT: Duration = Duration::from_secs(1);
/// A follower is out of touch after missing two of the leader's heartbeats, which are a second apart.
const MAX_SILENCE: Duration = Duration::from_millis(2500);
/// The entries that a follower may be behind. `current` alone flickers under load.
const MAX_LAG: u64 = 100;
/// A log is read in this many ranges at once, because each message takes a round trip.
const READ_RANGES: u64 = 16;

/// Returns the name of a shard's stream, which is also the first token of its subjects.
fn stream_name(shard: usize) -> String {
    match shard {
        0 => NAME.to_owned(),
        _ => format!("{NAME}-{shard}"),
    }
}

/// Gives each stream a replica on each of `members` servers. Retries, because the meta leader may not know a new one yet.
pub async fn scale(address: &str, members: usize) -> Result<()> {
    let num_replicas = members.min(MAX_SCALED_REPLICAS);
    let attempt = async || {
        let jetstream = Session::open(address).await?.jetstream;
        for shard in 0.. {
            let config = match jetstream.get_stream(stream_name(shard)).await {
                Err(error) if shard > 0 && is_not_found(&error.kind()) => break,
                stream => stream?.cached_info().config.clone(),
            };
            if config.num_replicas != num_replicas {
                let updated = jetstream
                    .update_stream(stream::Config { num_replicas, ..config })
                    .await?;
                ensure!(
                    updated.config.num_replicas == num_replicas,
                    "the server ignored the new size"
                );
            }
        }
        Ok(())
    };
    for _ in 0..SCALE_ATTEMPTS {
        match timeout(Duration::from_secs(2), attempt())
            .await
            .context("no answer")
            .flatten()
        {
            Ok(()) => return Ok(()),
            Err(error) => eprintln!("{error:#}"),
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    anyhow::bail!("the streams do not have {num_replicas} replicas after {SCALE_ATTEMPTS} attempts")
}

pub struct Nats {
    stream: String,
    nodes: Vec<DriverNode>,
    sessions: Shared<Session>,
    /// Whether the status is that of the key-value bucket, which has a leader of its own.
    reports_bucket: AtomicBool,
}

#[derive(Clone)]
pub struct Session {
    client: Client,
    jetstream: jetstream::Context,
    /// Set at the first disconnect. The session is then dropped, so that the client cannot buffer publishes.
    lost: watch::Receiver<bool>,
}

impl Connection for Session {
    async fn open(address: &str) -> Result<Self> {
        // The library's default. Puts and the consumer notice a silent node by their own timeouts.
        Self::connect(address, Duration::from_secs(60)).await
    }

    fn is_open(&self) -> bool {
        !*self.lost.borrow()
    }
}

impl Session {
    async fn connect(address: &str, ping_interval: Duration) -> Result<Self> {
        let (set_lost, lost) = watch::channel(false);
        let mut options = ConnectOptions::new()
            .ping_interval(ping_interval)
            .ignore_discovered_servers()
            // Zero would mean no limit.
            .max_reconnects(1)
            .event_callback(move |event| {
                if event == Event::Disconnected {
                    set_lost.send_replace(true);
                }
                async {}
            });
        if let Some(account) = access::credentials() {
            options = options.user_and_password(account.username.clone(), account.password.clone());
        }
        if let Some(tls) = access::tls() {
            options = options.require_tls(true).tls_client_config((*tls.config).clone());
            options = options.tls_server_name(tls.server_name.to_str());
        }
        let client = options.connect(address).await?;
        let mut jetstream = jetstream::new(client.clone());
        // The callers have their own deadlines.
        jetstream.set_timeout(Duration::from_secs(3600));
        Ok(Self {
            client,
            jetstream,
            lost,
        })
    }

    async fn closed(&self) {
        // An error means that the client has ended.
        let _ = self.lost.clone().wait_for(|lost| *lost).await;
    }

    async fn pull(&self, stream: &str, sink: &Sink) -> Result<()> {
        let consumer = self.jetstream.get_consumer_from_stream(NAME, stream);
        let consumer: PullConsumer = timeout(CONSUMER_TIMEOUT, consumer).await??;
        loop {
            let batch = consumer.batch().max_messages(PULL_BATCH).expires(PULL_EXPIRY);
            let mut batch = timeout(CONSUMER_TIMEOUT, batch.messages()).await??;
            while let Some(message) = timeout(CONSUMER_TIMEOUT, batch.next()).await? {
                let message = message.map_err(anyhow::Error::from_boxed)?;
                let (_, log) = message.subject.split_once('.').context("the subject has no log")?;
                let consumed = ConsumedMessage {
                    log: log.to_owned(),
                    body: message.payload.to_vec(),
                    position: Some(message.info().map_err(anyhow::Error::from_boxed)?.stream_sequence),
                };
                sink.send(consumed).await?;
                let acknowledged = timeout(CONSUMER_TIMEOUT, message.ack()).await?;
                acknowledged.map_err(anyhow::Error::from_boxed)?;
            }
        }
    }
}

impl Nats {
    fn replicas(&self) -> usize {
        self.nodes.len().min(MAX_REPLICAS)
    }

    /// Returns the stream, through the first node that reaches a leader with a quorum. Returns `None` if all nodes
    /// say that it does not exist: a power loss can erase a stream that was never synced.
    async fn stream(&self) -> Result<Option<(Session, Stream)>> {
        let not_found = &AtomicUsize::new(0);
        let attempts = self.nodes.iter().map(|node| {
            Box::pin(async move {
                let session = self.sessions.connect(&node.address).await?;
                let stream = session.jetstream.get_stream(&self.stream).await.inspect_err(|error| {
                    not_found.fetch_add(is_not_found(&error.kind()).into(), Ordering::Relaxed);
                })?;
                let cluster = stream.cached_info().cluster.as_ref();
                let led = cluster.is_none_or(|cluster| has_quorum(cluster, self.replicas()));
                ensure!(led, "the stream has no leader with a quorum");
                Ok((session, stream))
            })
        });
        match select_ok(attempts).await {
            Ok((found, _)) => Ok(Some(found)),
            Err(_) if not_found.load(Ordering::Relaxed) == self.nodes.len() => Ok(None),
            Err(error) => Err(error),
        }
    }
}

#[async_trait]
impl System for Nats {
    type Connection = Session;

    fn new(nodes: Vec<DriverNode>, shard: usize) -> Self {
        let (stream, sessions) = (stream_name(shard), Shared::default());
        Self {
            stream,
            nodes,
            sessions,
            reports_bucket: AtomicBool::new(false),
        }
    }

    fn features() -> DriverFeatures {
        DriverFeatures {
            general_purpose: true,
            description: "async-nats 0.53 without server discovery. It always reconnects once to the same address; \
                          the driver drops that connection and reports its pending publishes as unknown."
                .to_owned(),
            routes: false,
            idempotent: true,
            consumes: true,
            reads: true,
            reports_status: true,
            sessions: true,
            tls: true,
            credentials: true,
            shards: true,
            consumer_groups: true,
            registers: true,
            local_reads: true,
            subscription_leaders: true,
            ..DriverFeatures::default()
        }
    }

    fn sessions(&self) -> Option<Box<dyn Messaging>> {
        Some(Box::new(subscribers::Subscribers))
    }

    async fn set_up(&self, address: &str) -> Result<()> {
        let jetstream = self.sessions.connect(address).await?.jetstream;
        let stream = jetstream.create_stream(stream::Config {
            name: self.stream.clone(),
            subjects: vec![format!("{}.*", self.stream)],
            num_replicas: self.replicas(),
            // Longer than the retries of any put.
            duplicate_window: Duration::from_secs(3600),
            ..stream::Config::default()
        });
        // A cluster that has not elected its meta leader yet does not answer at all.
        let stream = timeout(Duration::from_secs(1), stream).await??;
        let consumer = stream.create_consumer(pull::Config {
            durable_name: Some(NAME.to_owned()),
            ack_wait: ACK_WAIT,
            ..pull::Config::default()
        });
        consumer.await?;
        Ok(())
    }

    async fn connect(&self, address: &str) -> Result<Session> {
        self.sessions.connect(address).await
    }

    async fn put(&self, session: Session, put: PerformRequest) -> Result<Option<u64>, Failure> {
        let message = PublishMessage::build()
            .message_id(format!("{}/{}", put.log, put.item))
            .payload(put.body.into());
        let subject = format!("{}.{}", self.stream, put.log);
        let publish = async { session.jetstream.send_publish(subject, message).await?.await };
        let answer = tokio::select! {
            biased;
            answer = publish => answer,
            () = session.closed() => return Err(Failure::Unknown("connection lost".to_owned())),
        };
        acknowledgement(answer).map(Some)
    }

    async fn set_up_registers(&self, address: &str, has_logs: bool) -> Result<()> {
        self.reports_bucket.store(!has_logs, Ordering::Relaxed);
        key_value::create(&self.sessions.connect(address).await?.jetstream, self.replicas()).await
    }

    async fn register(
        &self,
        session: Session,
        request: PerformRequest,
        response: &mut PerformResponse,
    ) -> Result<(), Failure> {
        tokio::select! {
            biased;
            answer = key_value::perform(&session.jetstream, &request, response) => answer,
            () = session.closed() => Err(Failure::Unknown("connection lost".to_owned())),
        }
    }

    async fn consume(&self, address: &str, sink: &Sink) -> Result<()> {
        let session = timeout(CONSUMER_TIMEOUT, Session::open(address)).await??;
        tokio::select! {
            pulled = session.pull(&self.stream, sink) => pulled,
            () = session.closed() => anyhow::bail!("connection lost"),
        }
    }

    async fn drain(&self) -> Result<()> {
        let Some((_session, stream)) = self.stream().await? else {
            return Ok(());
        };
        let consumer = stream.consumer_info(NAME).await?;
        // `num_pending` comes from the consumer leader's replica of the stream, which may be behind.
        let last = stream.cached_info().state.last_sequence;
        let (delivered, unacknowledged) = (consumer.delivered.stream_sequence, consumer.num_ack_pending);
        ensure!(
            delivered >= last && unacknowledged == 0,
            "{delivered} of {last} messages are delivered, and {unacknowledged} are not acknowledged"
        );
        Ok(())
    }

    async fn read(&self, log: &str) -> Result<Vec<StoredItem>> {
        let Some((session, stream)) = self.stream().await? else {
            return Ok(Vec::new());
        };
        let subject = format!("{}.{log}", self.stream);
        let length = stream.cached_info().state.last_sequence / READ_RANGES + 1;
        let ranges = (0..READ_RANGES).map(|i| read_range(&stream, &subject, i * length + 1, (i + 1) * length));
        let ranges = futures_util::stream::FuturesOrdered::from_iter(ranges);
        tokio::select! {
            items = ranges.try_concat() => items,
            () = session.closed() => anyhow::bail!("connection lost"),
        }
    }

    async fn status(&self, node: &DriverNode) -> Result<ReplicaStatus> {
        // Unlike the JetStream API, which the leader answers, the monitoring port gives this node's own view.
        let report = http_get(direct(node, "monitor")?, "/jsz?accounts=true&streams=true").await?;
        let server = self.sessions.connect(direct(node, "client")?).await?.client;
        let server = server.server_info();
        let (role, in_sync) = role(
            &serde_json::from_str(&report)?,
            if self.reports_bucket.load(Ordering::Relaxed) {
                key_value::STREAM
            } else {
                &self.stream
            },
            &server.server_name,
            self.replicas(),
        )?;
        Ok(ReplicaStatus {
            role: role.into(),
            term: 0,
            in_sync,
            version: server.version,
            delay_ms: 0,
        })
    }
}

/// Returns the sequence that a publish was stored at.
fn acknowledgement(answer: Result<PublishAck, PublishError>) -> Result<u64, Failure> {
    let error = match answer {
        Ok(ack) if ack.sequence > 0 => return Ok(ack.sequence),
        Ok(_) => return Err(Failure::Unknown("acknowledged without a sequence".to_owned())),
        Err(error) => error,
    };
    let refusal = error.source().and_then(|it| it.downcast_ref::<jetstream::Error>());
    Err(match (error.kind(), refusal) {
        // Status 503: nothing subscribes to the subject, so no server received the message.
        (PublishErrorKind::StreamNotFound, _) => Failure::Failed("no responders".to_owned()),
        (PublishErrorKind::MaxPayloadExceeded, _) => Failure::Failed("message too large".to_owned()),
        (_, Some(refusal)) => Failure::Unknown(format!("JetStream error {}\n{refusal}", refusal.error_code().0)),
        (_, None) => Failure::Unknown("no acknowledgement".to_owned()),
    })
}

fn is_not_found(error: &GetStreamErrorKind) -> bool {
    matches!(error, GetStreamErrorKind::JetStream(it) if it.error_code() == ErrorCode::STREAM_NOT_FOUND)
}

/// Reads the messages of `subject` with sequences from `first` to `last`. Only the stream's leader answers these
/// requests, whereas a temporary consumer could be placed on any replica.
async fn read_range(stream: &Stream, subject: &str, mut first: u64, last: u64) -> Result<Vec<StoredItem>> {
    let mut items = Vec::new();
    loop {
        let message = stream.get_first_raw_message_by_subject(subject, first);
        let message = match timeout(Duration::from_secs(5), message).await? {
            Ok(message) if message.sequence <= last => message,
            Err(error) if error.kind() != RawMessageErrorKind::NoMessageFound => return Err(error.into()),
            _ => return Ok(items),
        };
        first = message.sequence + 1;
        items.push(StoredItem {
            position: message.sequence,
            body: message.payload.into(),
        });
    }
}

/// Whether the leader that gave this view has lately heard from a majority of `size` replicas. A server that is
/// starting briefly names itself as the leader, without any peers.
fn has_quorum(cluster: &ClusterInfo, size: usize) -> bool {
    let heard = cluster.replicas.iter().filter(|peer| is_in_touch(peer)).count();
    cluster.leader.as_ref().is_some_and(|name| !name.is_empty())
        && 2 * (heard + 1) > size.max(cluster.replicas.len() + 1)
}

fn is_in_touch(peer: &stream::PeerInfo) -> bool {
    // `active` is zero for a peer that has never answered.
    !peer.offline && !peer.active.is_zero() && peer.active < MAX_SILENCE
}

/// Returns the role of `server` in the stream's group, and whether it is in sync, from its `/jsz` report.
fn role(report: &Value, name: &str, server: &str, size: usize) -> Result<(Role, Option<bool>)> {
    let accounts = report["account_details"].as_array().into_iter().flatten();
    let mut streams = accounts.flat_map(|account| account["stream_detail"].as_array().into_iter().flatten());
    let Some(stream) = streams.find(|stream| stream["name"] == name) else {
        return Ok((Role::None, None));
    };
    let Some(cluster) = serde_json::from_value::<Option<ClusterInfo>>(stream["cluster"].clone())? else {
        return Ok((if size == 1 { Role::Leader } else { Role::None }, None));
    };
    Ok(match cluster.leader.as_deref() {
        // A leader that was cut off or frozen names itself for several more seconds.
        Some(leader) if leader == server && has_quorum(&cluster, size) => {
            let close = |peer: &stream::PeerInfo| is_in_touch(peer) && peer.lag.unwrap_or(0) <= MAX_LAG;
            (Role::Leader, Some(cluster.replicas.iter().all(close)))
        }
        Some(leader) if leader != server && !leader.is_empty() => (Role::Follower, None),
        _ => (Role::Follower, Some(false)),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// The view of n1, with each peer's silence in milliseconds and its lag.
    fn role_of_n1<const N: usize>(leader: &str, peers: [(u64, u64); N]) -> (Role, Option<bool>) {
        let peers = peers.map(|(ms, lag)| json!({"name": "n", "current": false, "active": ms * 1_000_000, "lag": lag}));
        let stream = json!({"name": NAME, "cluster": {"leader": leader, "replicas": peers[..]}});
        role(
            &json!({"account_details": [{"stream_detail": [stream]}]}),
            NAME,
            "n1",
            3,
        )
        .unwrap()
    }

    #[test]
    fn a_leader_needs_a_recent_majority() {
        assert_eq!(role_of_n1("n1", [(5, 0), (900, 3)]), (Role::Leader, Some(true)));
        assert_eq!(role_of_n1("n1", [(5, 0), (5, 5000)]), (Role::Leader, Some(false)));
        assert_eq!(role_of_n1("n1", [(5, 0), (0, 0)]), (Role::Leader, Some(false)));
        assert_eq!(role_of_n1("n1", [(4000, 0), (4000, 0)]), (Role::Follower, Some(false)));
        assert_eq!(role_of_n1("n1", []), (Role::Follower, Some(false)));
        assert_eq!(role_of_n1("n2", [(5, 0), (5, 0)]), (Role::Follower, None));
    }
}
