//! RabbitMQ: one quorum queue for all logs, with publisher confirms and one consumer that acknowledges manually.

mod roles;
mod subscribers;

use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use anyhow::{Context, Result, bail, ensure};
use firedrill_proto::firedrill::v1::{replica_status::Role, *};
use futures_util::StreamExt;
use lapin::{
    BasicProperties, Channel, Confirmation, ConnectionProperties, Consumer,
    options::{BasicPublishOptions, QueueDeclareOptions},
    runtime::default_runtime,
    tcp::{AMQPUriTcpExt, RustlsConnector, TLSConfig},
    types::{AMQPValue, FieldTable},
    uri::{AMQPUri, AMQPUserInfo},
};
use tokio::{
    sync::watch,
    time::{Instant, timeout},
};
use tonic::async_trait;

use self::roles::{Counters, Group};
use crate::{
    access,
    connections::{ByAddress, Connection, Shared, http_get},
    sessions::Messaging,
    system::{Failure, OWN_LOG, Sink, System, direct},
};

const QUEUE: &str = "firedrill";
const PREFETCH: u16 = 500;
/// The broker closes a silent connection after about two heartbeats, and then redelivers its messages.
const HEARTBEAT_SECONDS: u32 = 5;
/// After this long without a delivery the consumer publishes a marker, and after twice as long it moves on.
const CONSUMER_TIMEOUT: Duration = Duration::from_secs(1);
/// A publisher is replaced if its first publish is not confirmed within this time. That publish blocks the channel for
/// over a minute if it reaches a leader that is then deposed. Later ones are resent by the broker.
const FIRST_CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);
/// The Raft counters of each queue. Unlike the queue statistics, they are not sampled every five seconds.
const METRICS: &str = "/metrics/detailed?family=ra_metrics";
/// How long a node's status is reused. Each query costs the node about 7 ms of CPU time.
const STATUS_TTL: Duration = Duration::from_millis(200);

#[derive(Default)]
pub struct RabbitMq {
    node_count: usize,
    publishers: Shared<Publisher>,
    /// The address and channel of the consumer, and the highest marker that it has received.
    consumer: Mutex<Option<(String, Channel, watch::Receiver<u64>)>>,
    markers: AtomicU64,
    statuses: ByAddress<tokio::sync::Mutex<Option<(Instant, ReplicaStatus)>>>,
    group: Mutex<Group>,
}

/// Opens a connection with one channel. It stays open until both are dropped.
async fn open_channel(address: &str) -> Result<(lapin::Connection, Channel)> {
    let uri = format!("amqp://{address}/%2f?heartbeat={HEARTBEAT_SECONDS}");
    let mut uri: AMQPUri = uri.parse().map_err(anyhow::Error::msg)?;
    if let Some(account) = access::credentials() {
        let (username, password) = (account.username.clone(), account.password.clone());
        uri.authority.userinfo = AMQPUserInfo { username, password };
    }
    let connect = async |uri: AMQPUri, runtime| {
        let stream = uri.connect_with_config_async(TLSConfig::default(), &runtime).await?;
        let Some(tls) = access::tls() else { return Ok(stream) };
        let connector = RustlsConnector::from(Arc::clone(&tls.config));
        Ok(stream.into_rustls(&connector, &tls.server_name.to_str()).await?)
    };
    let connection =
        lapin::Connection::connector(uri, default_runtime()?, connect, ConnectionProperties::default()).await?;
    let channel = connection.create_channel().await?;
    Ok((connection, channel))
}

#[derive(Clone)]
pub struct Publisher {
    channel: Channel,
    opened: Instant,
    /// Whether any publish has been confirmed.
    confirmed: Arc<AtomicBool>,
}

impl Connection for Publisher {
    async fn open(address: &str) -> Result<Self> {
        let (_, channel) = open_channel(address).await?;
        channel.confirm_select(Default::default()).await?;
        Ok(Self {
            channel,
            opened: Instant::now(),
            confirmed: Arc::default(),
        })
    }

    fn is_open(&self) -> bool {
        let blocked = !self.confirmed.load(Ordering::Relaxed) && self.opened.elapsed() > FIRST_CONFIRM_TIMEOUT;
        self.channel.status().connected() && !blocked
    }
}

impl Publisher {
    /// Publishes a persistent message whose `type` property is the log.
    async fn publish(&self, log: &str, body: &[u8]) -> lapin::Result<Confirmation> {
        let options = BasicPublishOptions {
            mandatory: true,
            immediate: false,
        };
        let properties = BasicProperties::default().with_delivery_mode(2).with_type(log.into());
        let sent = self
            .channel
            .basic_publish("".into(), QUEUE.into(), options, body, properties);
        let confirmation = sent.await?.await?;
        self.confirmed.store(true, Ordering::Relaxed);
        Ok(confirmation)
    }
}

/// Declares a quorum queue with a replica on every running node. The default is three.
async fn declare_queue(channel: &Channel, name: &str, node_count: usize) -> Result<()> {
    let mut arguments = FieldTable::default();
    arguments.insert("x-queue-type".into(), AMQPValue::LongString("quorum".into()));
    // By default a message is dropped after 20 redeliveries, which the consumer's own failovers could cause.
    arguments.insert("x-delivery-limit".into(), AMQPValue::LongInt(i32::MAX));
    let group_size = AMQPValue::LongInt(node_count.try_into()?);
    arguments.insert("x-quorum-initial-group-size".into(), group_size);
    let durable = QueueDeclareOptions::durable();
    channel.queue_declare(name.into(), durable, arguments).await?;
    Ok(())
}

fn confirmed(confirmation: lapin::Result<Confirmation>) -> Result<(), Failure> {
    let reason = match confirmation {
        Ok(Confirmation::Ack(None)) => return Ok(()),
        // lapin gives a returned message to the next confirmation, which may be that of another publish.
        Ok(Confirmation::Ack(Some(_))) => "returned as unroutable",
        Ok(_) => "not confirmed",
        Err(_) => "connection lost",
    };
    Err(Failure::Unknown(reason.to_owned()))
}

/// Fails unless the queue has exactly one consumer. A broker that cannot reach the queue's leader reports none.
async fn ensure_sole_consumer(channel: &Channel) -> Result<()> {
    let passive = QueueDeclareOptions {
        passive: true,
        ..QueueDeclareOptions::default()
    };
    let queue = channel.queue_declare(QUEUE.into(), passive, FieldTable::default());
    let consumers = queue.await?.consumer_count();
    ensure!(consumers == 1, "the queue has {consumers} consumers instead of one");
    Ok(())
}

impl RabbitMq {
    /// Passes deliveries on until they stop, and sets `marker` to the highest marker among them.
    async fn receive(
        &self,
        address: &str,
        deliveries: &mut Consumer,
        marker: &watch::Sender<u64>,
        sink: &Sink,
    ) -> Result<()> {
        loop {
            let delivery = match timeout(CONSUMER_TIMEOUT, deliveries.next()).await {
                Ok(delivery) => delivery,
                // A node that is cut off from its peers keeps sending heartbeats, so only a delivery shows that it works.
                Err(_) => {
                    timeout(CONSUMER_TIMEOUT, self.publish_marker(address)).await??;
                    timeout(CONSUMER_TIMEOUT, deliveries.next()).await?
                }
            };
            let Some(delivery) = delivery.transpose()? else {
                bail!("the broker cancelled the consumer");
            };
            let log = delivery.properties.kind().as_ref().map_or("", |log| log.as_str());
            if let (OWN_LOG, Ok(number)) = (log, delivery.data.as_slice().try_into()) {
                marker.send_modify(|highest| *highest = u64::from_be_bytes(number).max(*highest));
            }
            let message = ConsumedMessage {
                log: log.to_owned(),
                body: delivery.data,
                position: None,
            };
            sink.send(message).await?;
            timeout(2 * CONSUMER_TIMEOUT, delivery.acker.ack(Default::default())).await??;
        }
    }

    /// Publishes the next marker, and returns its number. It avoids the consumer's channel, which must never block
    /// while it holds messages.
    async fn publish_marker(&self, address: &str) -> Result<u64> {
        let number = self.markers.fetch_add(1, Ordering::SeqCst) + 1;
        let publisher = self.publishers.connect(address).await?;
        publisher.publish(OWN_LOG, &number.to_be_bytes()).await?;
        Ok(number)
    }
}

#[async_trait]
impl System for RabbitMq {
    type Connection = Publisher;

    const STATUS_NEEDS_WRITES: bool = true;

    fn new(nodes: Vec<DriverNode>, _: usize) -> Self {
        Self {
            node_count: nodes.len(),
            ..Self::default()
        }
    }

    fn features() -> DriverFeatures {
        DriverFeatures {
            general_purpose: true,
            description: "lapin 4 without automatic recovery. The broker itself resends unconfirmed publishes to a \
                          new queue leader."
                .to_owned(),
            routes: false,
            idempotent: false,
            consumes: true,
            reads: false,
            reports_status: true,
            sessions: true,
            tls: true,
            credentials: true,
            shards: false,
            consumer_groups: true,
            registers: false,
            local_reads: false,
            subscription_leaders: true,
            ..DriverFeatures::default()
        }
    }

    fn sessions(&self) -> Option<Box<dyn Messaging>> {
        let node_count = self.node_count;
        Some(Box::new(subscribers::Subscribers { node_count }))
    }

    async fn set_up(&self, address: &str) -> Result<()> {
        let (_, channel) = open_channel(address).await?;
        declare_queue(&channel, QUEUE, self.node_count).await
    }

    async fn connect(&self, address: &str) -> Result<Publisher> {
        self.publishers.connect(address).await
    }

    async fn put(&self, publisher: Publisher, put: PerformRequest) -> Result<Option<u64>, Failure> {
        confirmed(publisher.publish(&put.log, &put.body).await).map(|()| None)
    }

    async fn consume(&self, address: &str, sink: &Sink) -> Result<()> {
        // Subscribes only once this node reaches a leader. A subscription that is abandoned during an election can still
        // take effect much later, and then holds messages.
        let number = timeout(CONSUMER_TIMEOUT, self.publish_marker(address)).await??;
        // The broker may not know yet that the previous consumer is gone, and would give it every other message.
        let mut arguments = FieldTable::default();
        arguments.insert("x-priority".into(), AMQPValue::LongInt(number.try_into()?));
        let subscribe = async {
            let (connection, channel) = open_channel(address).await?;
            channel.basic_qos(PREFETCH, Default::default()).await?;
            let deliveries = channel.basic_consume(QUEUE.into(), "".into(), Default::default(), arguments);
            anyhow::Ok((deliveries.await?, channel, connection))
        };
        let (mut deliveries, channel, connection) = timeout(2 * CONSUMER_TIMEOUT, subscribe).await??;
        let (marker, received_marker) = watch::channel(0);
        *self.consumer.lock().unwrap() = Some((address.to_owned(), channel, received_marker));
        let result = self.receive(address, &mut deliveries, &marker, sink).await;
        *self.consumer.lock().unwrap() = None;
        // Dropping `deliveries` first would cancel the consumer. If that request reaches a leader that is then deposed,
        // the channel keeps its messages for over a minute.
        tokio::spawn(async move {
            let _ = timeout(CONSUMER_TIMEOUT, connection.close(200, "".into())).await;
            drop(deliveries);
        });
        result
    }

    /// The queue's message count leaves out what an earlier connection still holds unacknowledged. Once that consumer
    /// is gone, its messages are redelivered before newer ones, so they arrive before a marker.
    async fn drain(&self) -> Result<()> {
        let consumer = self.consumer.lock().unwrap().clone();
        let (address, channel, mut received) = consumer.context("the consumer is not connected")?;
        ensure_sole_consumer(&channel).await?;
        let marker = self.publish_marker(&address).await?;
        let arrived = received.wait_for(|highest| *highest >= marker).await.is_ok();
        ensure!(arrived, "the consumer lost its connection");
        ensure_sole_consumer(&channel).await
    }

    async fn status(&self, node: &DriverNode) -> Result<ReplicaStatus> {
        let address = direct(node, "metrics")?;
        let cached = self.statuses.get(address);
        let mut cached = cached.lock().await;
        if let Some((_, status)) = cached.as_ref().filter(|(at, _)| at.elapsed() < STATUS_TTL) {
            return Ok(status.clone());
        }
        let asked = Instant::now();
        let metrics = http_get(address, METRICS).await?;
        let version = metrics.split("rabbitmq_version=\"").nth(1);
        let mut status = match Counters::parse(&metrics) {
            Some(counters) => self.group.lock().unwrap().observe(&node.name, counters, asked),
            None => ReplicaStatus {
                role: Role::None.into(),
                ..ReplicaStatus::default()
            },
        };
        status.version = version.and_then(|rest| rest.split('"').next()).unwrap_or("").to_owned();
        // A new leader shows only in its second set of counters.
        status.delay_ms = 2 * STATUS_TTL.as_millis() as u32;
        *cached = Some((asked, status.clone()));
        Ok(status)
    }
}
