//! Sessions on JetStream: each inbox is a subject of the stream, and each session has a durable pull consumer.

use std::{convert::Infallible, time::Duration};

use anyhow::Result;
use async_nats::jetstream::{
    consumer::{PullConsumer, pull},
    message::PublishMessage,
};
use firedrill_proto::firedrill::v1::{self as proto, DriverNode, ReceivedMessage};
use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::time::{sleep, timeout};
use tonic::async_trait;

use super::{ACK_WAIT, Connection, NAME, Session, acknowledgement};
use crate::{
    serve::connect_failure,
    sessions::{Inbox, Link, Messaging, Outbox, Outgoing},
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

fn consumer_name(session: &proto::Session) -> String {
    format!("{}-{}", session.user, session.device)
}

#[async_trait]
impl Messaging for Subscribers {
    async fn set_up(&self, node: &DriverNode, sessions: &[proto::Session]) -> Result<()> {
        let jetstream = &Session::open(&node.address).await?.jetstream;
        let config = |session: &proto::Session| pull::Config {
            durable_name: Some(consumer_name(session)),
            filter_subject: format!("{NAME}.{}", session.inbox),
            ack_wait: ACK_WAIT,
            ..pull::Config::default()
        };
        let configs: Vec<Result<_>> = sessions.iter().map(config).map(Ok).collect();
        let create = |config| async move {
            jetstream.create_consumer_on_stream(config, NAME).await?;
            Ok(())
        };
        let configs = stream::iter(configs);
        configs.try_for_each_concurrent(CONCURRENT_CREATIONS, create).await
    }

    async fn run(&self, address: &str, user: &proto::Session, link: Link) -> Result<Infallible, String> {
        let session = Session::connect(address, PING_INTERVAL).await;
        let session = session.map_err(|error| connect_failure(&error))?;
        let serve = async {
            let consumer = session.jetstream.get_consumer_from_stream(consumer_name(user), NAME);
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
        let sent = session.jetstream.send_publish(format!("{NAME}.{to}"), message).await;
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
