//! MQTT 5 at QoS 1, with persistent sessions. See docs/systems/mqtt.md.
//!
//! This uses rumqttc's codec without its event loop, which reconnects and resends by itself, and holds back
//! acknowledgements while too many publishes are unanswered.

use std::{
    collections::{HashMap, VecDeque},
    convert::Infallible,
    num::NonZeroU16,
    time::Duration,
};

use anyhow::{Context, Result, bail};
use firedrill_proto::firedrill::v1::{DriverFeatures, ReceivedMessage, Session};
use futures_util::{SinkExt, StreamExt};
use rumqttc::v5::mqttbytes::{
    Error, QoS,
    v5::{
        Codec, Connect, ConnectProperties, ConnectReturnCode, Filter, Login, Packet, PingReq, PubAck, PubAckReason,
        Publish, PublishProperties, Subscribe, SubscribeReasonCode,
    },
};
use tokio::{
    sync::oneshot,
    time::{Instant, sleep_until, timeout},
};
use tokio_util::codec::Framed;
use tonic::async_trait;

use crate::{
    access::{self, Transport},
    serve::connect_failure,
    sessions::{Inbox, Link, Messaging, Outgoing},
    system::Failure,
};

const SESSION_EXPIRY_SECONDS: u32 = 24 * 3600;
/// The most unacknowledged messages in each direction. The broker may allow fewer.
const WINDOW: u16 = 100;
/// Reading stops at this many waiting messages, in case the broker ignores the window.
const RECEIVED_MAX: usize = 4096;
/// A PUBACK may never come, and only a new connection frees its place in the window.
const PUBACK_TIMEOUT: Duration = Duration::from_secs(10);
/// The initial size of a connection's read and write buffers.
const BUFFER_BYTES: usize = 512;
/// The user property that names the sender.
const SENDER: &str = "sender";

pub struct Mqtt {
    keepalive_seconds: u16,
}

impl Mqtt {
    pub fn new(options: &[String]) -> Result<Self> {
        let seconds = match options {
            [] => "3",
            [flag, seconds] if flag == "--keepalive" => seconds,
            _ => bail!("unknown options {options:?}; the only one is `--keepalive SECONDS`"),
        };
        let parsed = seconds.parse::<NonZeroU16>();
        let parsed = parsed.with_context(|| format!("`--keepalive {seconds}` must be 1 to 65535 seconds"))?;
        let keepalive_seconds = parsed.get();
        Ok(Self { keepalive_seconds })
    }

    pub fn features(&self) -> DriverFeatures {
        DriverFeatures {
            general_purpose: true,
            description: format!(
                "MQTT 5 at QoS 1 with the codec of rumqttc 0.25, without reconnects or resends. The keepalive is {} s.",
                self.keepalive_seconds
            ),
            sessions: true,
            tls: true,
            credentials: true,
            ..DriverFeatures::default()
        }
    }

    /// Resumes the session, or creates it. A clean start would discard its messages.
    async fn log_in(&self, address: &str, session: &Session) -> Result<Connection, String> {
        let stream = access::connect(address).await;
        let stream = stream.map_err(|error| connect_failure(&error.into()))?;
        let codec = Codec {
            max_incoming_size: None,
            max_outgoing_size: None,
        };
        let mut connection = Connection {
            socket: Framed::with_capacity(stream, codec, BUFFER_BYTES),
            keepalive: Duration::from_secs(self.keepalive_seconds.into()),
            window: WINDOW,
            unanswered: HashMap::new(),
            last_id: 0,
        };
        let connect = Connect {
            keep_alive: self.keepalive_seconds,
            client_id: format!("{}d{}", session.user, session.device),
            clean_start: false,
            properties: Some(ConnectProperties {
                session_expiry_interval: Some(SESSION_EXPIRY_SECONDS),
                receive_maximum: Some(WINDOW),
                ..ConnectProperties::default()
            }),
        };
        let login = access::credentials().map(|it| Login::new(&it.username, &it.password));
        connection.write(Packet::Connect(connect, None, login)).await?;
        let Packet::ConnAck(answer) = connection.read().await? else {
            return Err("unexpected packet".to_owned());
        };
        if answer.code != ConnectReturnCode::Success {
            return Err(format!("refused: {:?}", answer.code));
        }
        if let Some(limits) = answer.properties {
            connection.window = limits.receive_max.unwrap_or(WINDOW).min(WINDOW);
            if let Some(seconds @ 1..) = limits.server_keep_alive {
                connection.keepalive = Duration::from_secs(seconds.into());
            }
        }
        Ok(connection)
    }
}

#[async_trait]
impl Messaging for Mqtt {
    async fn run(&self, address: &str, session: &Session, link: Link) -> Result<Infallible, String> {
        let (mut ready, inbox, mut outbox) = (Some(link.ready), link.inbox, link.outbox);
        let mut connection = self.log_in(address, session).await?;
        // Also if the session is present: an attempt that timed out may have created it without a subscription.
        let mut subscribe = Subscribe::new(Filter::new(topic(&session.inbox), QoS::AtLeastOnce), None);
        subscribe.pkid = connection.next_id();
        connection.write(Packet::Subscribe(subscribe)).await?;

        let mut received = VecDeque::new();
        let (mut next_ping, mut heard) = (Instant::now() + connection.keepalive, true);
        loop {
            let may_send = ready.is_none() && connection.unanswered.len() < connection.window.into();
            tokio::select! {
                biased;
                () = sleep_until(next_ping) => {
                    // Until the subscription is confirmed, the time limit of the connect applies.
                    if !std::mem::take(&mut heard) && ready.is_none() {
                        return Err("no answer to keepalive".to_owned());
                    }
                    connection.ping().await?;
                    next_ping = Instant::now() + connection.keepalive;
                }
                id = deliver_first(&mut received, &inbox) => {
                    // A message at QoS 0 has no id.
                    if let id @ 1.. = id? {
                        connection.write(Packet::PubAck(PubAck::new(id, None))).await?;
                    }
                }
                message = outbox.next(), if may_send => connection.publish(&session.user, message).await?,
                packet = connection.read(), if received.len() < RECEIVED_MAX => {
                    heard = true;
                    match packet? {
                        Packet::Publish(publish) => received.push_back((publish.pkid, message(publish))),
                        Packet::PubAck(ack) => connection.answer(&ack)?,
                        Packet::SubAck(ack) => match (&ack.return_codes[..], ready.take()) {
                            ([SubscribeReasonCode::Success(QoS::AtLeastOnce)], Some(ready)) => ready.report(),
                            (codes, _) => return Err(format!("subscription refused: {codes:?}")),
                        },
                        Packet::PingResp(_) => {}
                        Packet::Disconnect(why) => return Err(format!("disconnected: {:?}", why.reason_code)),
                        _ => return Err("unexpected packet".to_owned()),
                    }
                }
            }
        }
    }
}

fn topic(inbox: &str) -> String {
    format!("firedrill/{inbox}")
}

fn message(publish: Publish) -> ReceivedMessage {
    let mut properties = publish.properties.into_iter().flat_map(|it| it.user_properties);
    ReceivedMessage {
        body: publish.payload.into(),
        sender: properties.find(|(name, _)| name == SENDER).unwrap_or_default().1,
    }
}

/// Passes the oldest message on, and returns its packet id. Cancel safe.
async fn deliver_first(received: &mut VecDeque<(u16, ReceivedMessage)>, inbox: &Inbox) -> Result<u16, String> {
    let Some((id, message)) = received.front().cloned() else {
        return std::future::pending().await;
    };
    inbox.deliver(message).await?;
    received.pop_front();
    Ok(id)
}

struct Connection {
    socket: Framed<Box<dyn Transport>, Codec>,
    keepalive: Duration,
    window: u16,
    /// The publishes without a PUBACK by packet id, and when each was sent.
    unanswered: HashMap<u16, (Instant, oneshot::Sender<Result<(), Failure>>)>,
    last_id: u16,
}

impl Connection {
    async fn read(&mut self) -> Result<Packet, String> {
        self.socket.next().await.ok_or("connection closed")?.map_err(reason)
    }

    async fn write(&mut self, packet: Packet) -> Result<(), String> {
        let written = timeout(self.keepalive, self.socket.send(packet)).await;
        written.map_err(|_| "the broker stopped reading")?.map_err(reason)
    }

    fn next_id(&mut self) -> u16 {
        loop {
            self.last_id = self.last_id % u16::MAX + 1;
            if !self.unanswered.contains_key(&self.last_id) {
                return self.last_id;
            }
        }
    }

    async fn ping(&mut self) -> Result<(), String> {
        if self
            .unanswered
            .values()
            .any(|(sent, _)| sent.elapsed() > PUBACK_TIMEOUT)
        {
            return Err("no answer to a publish".to_owned());
        }
        self.write(Packet::PingReq(PingReq)).await
    }

    async fn publish(&mut self, sender: &str, message: Outgoing) -> Result<(), String> {
        let properties = PublishProperties {
            user_properties: vec![(SENDER.to_owned(), sender.to_owned())],
            ..PublishProperties::default()
        };
        let mut publish = Publish::new(topic(&message.to), QoS::AtLeastOnce, message.body, Some(properties));
        publish.pkid = self.next_id();
        self.unanswered.insert(publish.pkid, (Instant::now(), message.answer));
        self.write(Packet::Publish(publish)).await
    }

    fn answer(&mut self, ack: &PubAck) -> Result<(), String> {
        let (_, answer) = self.unanswered.remove(&ack.pkid).ok_or("unexpected PUBACK")?;
        let result = match ack.reason {
            PubAckReason::Success => Ok(()),
            PubAckReason::NoMatchingSubscribers => Err(Failure::Failed("no matching subscribers".to_owned())),
            // RabbitMQ refuses a publish that reached only some of the subscribers.
            reason => Err(Failure::Unknown(format!("refused: {reason:?}"))),
        };
        answer.send(result).ok();
        Ok(())
    }
}

fn reason(error: Error) -> String {
    match error {
        Error::Io(error) => error.kind().to_string(),
        _ => "malformed packet".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use firedrill_proto::firedrill::v1::{PerformRequest, connection_event::Event, perform_request::Kind};
    use rumqttc::v5::mqttbytes::v5::{ConnAck, SubAck};
    use tokio::net::{TcpListener, TcpStream};

    use super::*;
    use crate::sessions::Service;

    /// The broker's end of a connection, and the driver.
    struct Broker(Framed<TcpStream, Codec>, Service);

    impl Broker {
        /// Resumes a session that has one message waiting.
        async fn connected(keepalive: &str) -> Self {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let service = Service::of(Mqtt::new(&["--keepalive", keepalive].map(String::from)).unwrap());
            let connected = service.perform_one(PerformRequest {
                address: listener.local_addr().unwrap().to_string(),
                ..request(Kind::Connect)
            });
            service.perform_one(request(Kind::Pause)).await.unwrap();
            let codec = Codec {
                max_incoming_size: None,
                max_outgoing_size: None,
            };
            let mut broker = Self(Framed::new(listener.accept().await.unwrap().0, codec), service);
            assert_matches!(broker.read().await, Packet::Connect(connect, ..) if !connect.clean_start);
            let present = ConnAck {
                session_present: true,
                code: ConnectReturnCode::Success,
                properties: None,
            };
            broker.write(Packet::ConnAck(present)).await;
            let mut waiting = Publish::new("firedrill/u1", QoS::AtLeastOnce, "old", None);
            waiting.pkid = 7;
            broker.write(Packet::Publish(waiting)).await;
            let Packet::Subscribe(Subscribe { pkid, .. }) = broker.read().await else {
                panic!("no subscription");
            };
            let granted = SubAck {
                pkid,
                return_codes: vec![SubscribeReasonCode::Success(QoS::AtLeastOnce)],
                properties: None,
            };
            broker.write(Packet::SubAck(granted)).await;
            assert_eq!(connected.await, Ok(()));
            broker
        }

        async fn read(&mut self) -> Packet {
            let packet = timeout(Duration::from_secs(10), self.0.next()).await;
            packet.unwrap().unwrap().unwrap()
        }

        async fn write(&mut self, packet: Packet) {
            self.0.send(packet).await.unwrap();
        }
    }

    fn request(kind: Kind) -> PerformRequest {
        PerformRequest {
            kind: kind.into(),
            timeout_ms: 10_000,
            session: Some(Session::default()),
            ..PerformRequest::default()
        }
    }

    #[tokio::test]
    async fn each_send_gets_the_outcome_of_its_own_puback() {
        let mut broker = Broker::connected("60").await;
        let sends = [(); 3].map(|()| broker.1.perform_one(request(Kind::Send)));
        let mut acks = Vec::new();
        for reason in [
            PubAckReason::Success,
            PubAckReason::NoMatchingSubscribers,
            PubAckReason::ImplementationSpecificError,
        ] {
            let Packet::Publish(Publish { pkid, .. }) = broker.read().await else {
                panic!("no publish");
            };
            let properties = None;
            acks.push(Packet::PubAck(PubAck {
                pkid,
                reason,
                properties,
            }));
        }
        for ack in acks.into_iter().rev() {
            broker.write(ack).await;
        }
        let outcomes = futures_util::future::join_all(sends).await;
        let expected = matches!(
            outcomes[..],
            [Ok(()), Err(Failure::Failed(_)), Err(Failure::Unknown(_))]
        );
        assert!(expected, "{outcomes:?}");
    }

    #[tokio::test]
    async fn a_paused_connection_pings_but_acknowledges_nothing_and_notices_silence() {
        let mut broker = Broker::connected("1").await;
        assert_eq!(broker.read().await, Packet::PingReq(PingReq));
        broker.1.perform_one(request(Kind::Resume)).await.unwrap();
        assert_eq!(broker.read().await, Packet::PubAck(PubAck::new(7, None)));
        assert!(
            timeout(Duration::from_secs(10), broker.0.next())
                .await
                .unwrap()
                .is_none()
        );
        let events = broker.1.events().await;
        let [Event::Message(message), Event::Closed(reason)] = &events[..] else {
            panic!("{events:?}");
        };
        assert_eq!((&*message.body, &**reason), (&b"old"[..], "no answer to keepalive"));
    }
}
