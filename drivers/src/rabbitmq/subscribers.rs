//! Sessions over AMQP: each session or consumer group has a quorum queue, which a direct exchange binds to its inbox.

use std::convert::Infallible;

use anyhow::Result;
use firedrill_proto::firedrill::v1::{DriverNode, ReceivedMessage, Session};
use futures_util::{StreamExt, stream};
use lapin::{BasicProperties, Channel, Consumer, options::BasicPublishOptions, types::FieldTable};
use tonic::async_trait;

use super::{QUEUE, confirmed, declare_queue, open_channel};
use crate::{
    serve::connect_failure,
    sessions::{Inbox, Link, Messaging, Outbox, Outgoing, subscription},
};

/// Every broker has this exchange.
const EXCHANGE: &str = "amq.direct";
/// The most unacknowledged messages in each direction.
const WINDOW: u16 = 100;
const LOST: &str = "connection lost";

pub struct Subscribers {
    pub node_count: usize,
}

fn queue(session: &Session) -> String {
    format!("{QUEUE}.{}", subscription(session))
}

fn routing_key(inbox: &str) -> String {
    format!("{QUEUE}.{inbox}")
}

#[async_trait]
impl Messaging for Subscribers {
    /// A login declares nothing, because that would need the metadata store's quorum.
    async fn set_up(&self, node: &DriverNode, sessions: &[Session]) -> Result<()> {
        let (_, channel) = open_channel(&node.address).await?;
        for session in sessions {
            declare_queue(&channel, &queue(session), self.node_count).await?;
            let (queue, key) = (queue(session).into(), routing_key(&session.inbox).into());
            let bound = channel.queue_bind(queue, EXCHANGE.into(), key, Default::default(), FieldTable::default());
            bound.await?;
        }
        Ok(())
    }

    async fn run(&self, address: &str, session: &Session, link: Link) -> Result<Infallible, String> {
        let opened = open_channel(address).await;
        let (connection, publisher) = opened.map_err(|error| connect_failure(&error))?;
        let subscribe = async {
            publisher.confirm_select(Default::default()).await?;
            // A blocked publish must not hold up acknowledgements.
            let channel = connection.create_channel().await?;
            channel.basic_qos(WINDOW, Default::default()).await?;
            let (queue, options) = (queue(session).into(), Default::default());
            let deliveries = channel.basic_consume(queue, "".into(), options, FieldTable::default());
            lapin::Result::Ok((deliveries.await?, channel))
        };
        let (deliveries, _channel) = subscribe.await.map_err(|_| "cannot subscribe")?;
        link.ready.report();
        tokio::select! {
            ended = receive(deliveries, &link.inbox) => ended,
            () = send(&publisher, &session.user, link.outbox) => Err(LOST.to_owned()),
        }
    }
}

async fn receive(mut deliveries: Consumer, inbox: &Inbox) -> Result<Infallible, String> {
    loop {
        let delivery = deliveries.next().await.ok_or("the broker cancelled the consumer")?;
        let delivery = delivery.map_err(|_| LOST)?;
        let sender = delivery.properties.reply_to().as_ref();
        let sender = sender.map(ToString::to_string).unwrap_or_default();
        let body = delivery.data;
        inbox.deliver(ReceivedMessage { body, sender }).await?;
        delivery.acker.ack(Default::default()).await.map_err(|_| LOST)?;
    }
}

/// Publishes in the order of the outbox, and waits for the confirmations concurrently. Returns if the channel closes.
async fn send(channel: &Channel, sender: &str, outbox: Outbox) {
    let published = stream::unfold(outbox, |mut outbox| async move {
        let Outgoing { to, body, answer, .. } = outbox.next().await;
        let options = BasicPublishOptions {
            mandatory: true,
            immediate: false,
        };
        let properties = BasicProperties::default().with_delivery_mode(2);
        let (key, properties) = (routing_key(&to).into(), properties.with_reply_to(sender.into()));
        let sent = channel.basic_publish(EXCHANGE.into(), key, options, &body, properties);
        Some(((sent.await.ok()?, answer), outbox))
    });
    let answered = published.for_each_concurrent(usize::from(WINDOW), |(confirmation, answer)| async move {
        answer.send(confirmed(confirmation.await)).ok();
    });
    answered.await;
}
