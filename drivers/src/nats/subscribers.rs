//! Sessions on JetStream: each inbox is a subject of a stream, and each session or consumer group has a durable pull consumer.

use std::{collections::BTreeMap, convert::Infallible, time::Duration};

use anyhow::Result;
use async_nats::jetstream::{
    consumer::{PullConsumer, pull},
    message::PublishMessage,
};
use firedrill_proto::firedrill::v1::{self as proto, DriverNode, ReceivedMessage};
use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::time::{sleep, timeout};
use tonic::async_trait;

use super::{ACK_WAIT, Connection, Session, acknowledgement, stream_name};
use crate::{
    serve::connect_failure,
    sessions::{Inbox, Link, Messaging, Outbox, Outgoing, subscription},
    shards,
};

/// The client gives a connection up after two unanswered pings.
const PING_INTERVAL: Duration = Duration::from_secs(2);
/// How long the server holds a pull request, and the silence after which it is taken as lost.
const PULL_EXPIRY: Duration = Duration::from_secs(1);
const PULL_TIMEOUT: Duration = Duration::from_millis(1500);
const PULL_BATCH: usize = 100;
/// The pause after a pull request has failed.
const PULL_BACKOFF: Duration = Duration::from_millis(100);
/// The most publishes of a session that wait for their acknowledgement.
const WINDOW: usize = 1024;
/// Each consumer is a Raft group, which takes an election to create.
const CONCURRENT_CREATIONS: usize = 32;
/// The header that names the sender.
const SENDER: &str = "Sender";

pub struct Subscribers;

fn stream_of(inbox: &str) -> String {
    stream_name(shards::of(inbox))
}

#[async_trait]
impl Messaging for Subscribers {
    async fn set_up(&self, node: &DriverNode, sessions: &[proto::Session]) -> Result<()> {
        let jetstream = &Session::open(&node.address).await?.jetstream;
        let create = |(name, inbox): (String, String)| async move {
            let config = pull::Config {
                durable_name: Some(name),
                filter_subject: format!("{}.{inbox}", stream_of(&inbox)),
                ack_wait: ACK_WAIT,
                ..pull::Config::default()
            };
            jetstream.create_consumer_on_stream(config, stream_of(&inbox)).await?;
            Ok(())
        };
        let consumers: BTreeMap<_, _> = sessions.iter().map(|it| (subscription(it), it.inbox.clone())).collect();
        let consumers = stream::iter(consumers).map(Ok);
        consumers.try_for_each_concurrent(CONCURRENT_CREATIONS, create).await
    }

    async fn run(&self, address: &str, user: &proto::Session, link: Link) -> Result<Infallible, String> {
        let session = Session::connect(address, PING_INTERVAL).await;
        let session = session.map_err(|error| connect_failure(&error))?;
        let serve = async {
            let consumer = session
                .jetstream
                .get_consumer_from_stream(subscription(user), stream_of(&user.inbox));
            let consumer = consumer.await.map_err(|_| "the consumer is unavailable")?;
            link.ready.report();
            tokio::select! {
                ended = receive(&consumer, &link.inbox) => ended,
                () = send(&session, &user.user, link.outbox) => Err("disconnected".to_owned()),
            }
        };
        tokio::select! {
            ended = serve => ended,
            () = session.closed() => Err("connection lost".to_owned()),
        }
    }
}

/// Pulls again after an error, as an application would: the consumer's leader can fail while this node works.
async fn receive(consumer: &PullConsumer, inbox: &Inbox) -> Result<Infallible, String> {
    loop {
        let request = consumer.batch().max_messages(PULL_BATCH).expires(PULL_EXPIRY);
        let mut batch = request.messages().await.map_err(|_| "connection lost")?;
        while let Ok(Some(message)) = timeout(PULL_TIMEOUT, batch.next()).await {
            let Ok(message) = message else {
                sleep(PULL_BACKOFF).await;
                break;
            };
            let sender = message.headers.as_ref().and_then(|it| it.get(SENDER));
            let received = ReceivedMessage {
                body: message.payload.to_vec(),
                sender: sender.map(ToString::to_string).unwrap_or_default(),
            };
            inbox.deliver(received).await?;
            message.ack().await.map_err(|_| "connection lost")?;
        }
    }
}

/// Publishes in the order of the outbox, and waits for the acknowledgements concurrently.
async fn send(session: &Session, sender: &str, outbox: Outbox) {
    let published = stream::unfold(outbox, |mut outbox| async move {
        let Outgoing { to, item, body, answer } = outbox.next().await;
        let message = PublishMessage::build().message_id(format!("{to}/{item}"));
        let message = message.header(SENDER, sender).payload(body.into());
        let sent = session
            .jetstream
            .send_publish(format!("{}.{to}", stream_of(&to)), message)
            .await;
        Some(((sent, answer), outbox))
    });
    let answered = published.for_each_concurrent(WINDOW, |(sent, mut answer)| async move {
        tokio::select! {
            result = async { sent?.await } => drop(answer.send(acknowledgement(result).map(drop))),
            () = answer.closed() => {}
        }
    });
    answered.await;
}
