//! XMPP: chat messages between users, acknowledged in both directions by stream management (XEP-0198).
//!
//! This uses tokio-xmpp's XML stream, because its `Client` reconnects and resends by itself.

use std::{
    collections::{BTreeSet, VecDeque},
    convert::Infallible,
    io,
    time::Duration,
};

use anyhow::{Result, anyhow, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use firedrill_proto::firedrill::v1::{DriverFeatures, DriverNode, ReceivedMessage, Session};
use futures_util::{SinkExt, StreamExt};
use sasl::common::Credentials;
use tokio::{io::BufReader, sync::oneshot, time::timeout};
use tokio_xmpp::{
    Stanza,
    jid::Jid,
    minidom::Element,
    parsers::{
        bind::BindQuery,
        iq::Iq,
        message::{Id, Lang, Message, MessageType},
        ns,
        presence::{self, Presence},
        sm::{self, Nonza},
        stanza_error::{DefinedCondition, StanzaError},
    },
    xmlstream::{
        PendingFeaturesRecv, ReadError, RecvFeaturesError, StreamHeader, Timeouts, XmppStream, XmppStreamElement,
        initiate_stream,
    },
};
use tonic::async_trait;

use crate::{
    access::{self, Transport},
    serve::connect_failure,
    sessions::{Link, Messaging, Outgoing},
    system::Failure,
};

const DOMAIN: &str = "localhost";
const PASSWORD: &str = "firedrill";
/// The same for all of a user's connections, so that a login replaces a session that the server still holds.
const RESOURCE: &str = "firedrill";
/// A keepalive is sent after the first of these times in silence. The second limits its answer, and any write.
const TIMEOUTS: Timeouts = Timeouts {
    read_timeout: Duration::from_secs(3),
    response_timeout: Duration::from_secs(4),
};
/// Servers limit how long a connection may stay without a login.
const REGISTRATIONS_PER_CONNECTION: usize = 100;
/// The most stanzas that a connection holds in each direction.
const BACKLOG: usize = 10_000;

pub struct Xmpp;

/// It takes no credentials, because it registers an account for each user.
pub fn features() -> DriverFeatures {
    DriverFeatures {
        general_purpose: true,
        description: "tokio-xmpp 6, with stream management but without resumption".to_owned(),
        sessions: true,
        tls: true,
        ..DriverFeatures::default()
    }
}

#[async_trait]
impl Messaging for Xmpp {
    fn check(&self, session: &Session) -> Result<()> {
        ensure!(
            session.inbox == session.user,
            "the xmpp driver has no group chat; remove `topics` from the load"
        );
        ensure!(
            session.device == 1,
            "XMPP gives an offline message to only one device; set `devices: 1`"
        );
        Ok(())
    }

    async fn set_up(&self, node: &DriverNode, sessions: &[Session]) -> Result<()> {
        for sessions in sessions.chunks(REGISTRATIONS_PER_CONNECTION) {
            let registered = register(&node.address, sessions).await;
            registered.map_err(|reason| anyhow!("cannot register users in band on {}: {reason}", node.name))?;
        }
        Ok(())
    }

    async fn run(&self, address: &str, session: &Session, link: Link) -> Result<Infallible, String> {
        let Link {
            ready,
            inbox,
            mut outbox,
        } = link;
        let mut stream = log_in(address, &session.user).await?;
        let enable = XmppStreamElement::SM(Nonza::Enable(sm::Enable::new()));
        stream
            .write([enable, XmppStreamElement::Stanza(Presence::available().into())])
            .await?;
        let mut sent = Sent::after(1);
        let mut ready = Some(ready);
        let mut received = VecDeque::new();
        let mut handled = 0u32;
        loop {
            let next = match received.front() {
                Some(Received::Message(message)) => Some(message),
                Some(other) => {
                    match other {
                        Received::Enabled => handled = 0,
                        Received::AckRequest => stream.manage(Nonza::Ack(sm::A::new(handled))).await?,
                        _ => handled = handled.wrapping_add(1),
                    }
                    received.pop_front();
                    continue;
                }
                None => None,
            };
            let deliver = async { inbox.deliver(next.cloned().unwrap_or_default()).await };
            tokio::select! {
                // What was read is passed on before the end of the connection is noticed.
                biased;
                delivered = deliver, if next.is_some() => {
                    delivered?;
                    received[0] = Received::Handled;
                }
                Outgoing { to, body, answer, .. } = outbox.next(), if sent.waiting.len() < BACKLOG => {
                    let mut message = Message::chat(jid(&to)?).with_body(Lang::new(), BASE64_STANDARD.encode(body));
                    message.id = Some(Id(sent.push(answer).to_string()));
                    let request = XmppStreamElement::SM(Nonza::Req(sm::R));
                    stream.write([XmppStreamElement::Stanza(message.into()), request]).await?;
                }
                element = stream.read() => match element? {
                    None => stream.manage(Nonza::Req(sm::R)).await?,
                    Some(_) if received.len() >= BACKLOG => return Err("too many messages held back".to_owned()),
                    Some(XmppStreamElement::SM(Nonza::Enabled(_))) => received.push_back(Received::Enabled),
                    Some(XmppStreamElement::SM(Nonza::Failed(_))) => return Err("no stream management".to_owned()),
                    Some(XmppStreamElement::SM(Nonza::Ack(ack))) => sent.acknowledge(ack.h)?,
                    Some(XmppStreamElement::SM(Nonza::Req(_))) => received.push_back(Received::AckRequest),
                    Some(XmppStreamElement::Stanza(stanza)) => received.push_back(match stanza {
                        Stanza::Message(message) if message.type_ == MessageType::Error => {
                            sent.bounce(message);
                            Received::Handled
                        }
                        Stanza::Message(message) => decode(message).map_or(Received::Handled, Received::Message),
                        // Users have no contacts, so this is the echo of the initial presence.
                        Stanza::Presence(presence) if presence.type_ == presence::Type::None => {
                            ready.take().into_iter().for_each(|ready| ready.report());
                            Received::Handled
                        }
                        _ => Received::Handled,
                    }),
                    Some(_) => return Err("unexpected stream element".to_owned()),
                },
            }
        }
    }
}

/// What the server sent. It is handled in order, so that an acknowledgement covers only messages that were passed on.
enum Received {
    Message(ReceivedMessage),
    /// A stanza that only has to be counted.
    Handled,
    /// The count starts here. What a replaced session left behind may come earlier.
    Enabled,
    AckRequest,
}

/// Returns `None` for a message without a body. A body that is not Base64 is passed on as it is, for the checks to report.
fn decode(message: Message) -> Option<ReceivedMessage> {
    let text = message.bodies.into_values().next()?;
    let sender = message.from.as_ref().and_then(|from| from.node());
    Some(ReceivedMessage {
        body: BASE64_STANDARD.decode(&text).unwrap_or_else(|_| text.into_bytes()),
        sender: sender.map(|user| user.to_string()).unwrap_or_default(),
    })
}

type Answer = oneshot::Sender<Result<(), Failure>>;

/// The stanzas sent on a stream, numbered from 1 and modulo 2³², as stream management counts them.
struct Sent {
    count: u32,
    /// The last stanzas, which the server has not acknowledged. `None` once bounced.
    waiting: VecDeque<Option<Answer>>,
}

impl Sent {
    /// Starts after `count` stanzas that need no answer.
    fn after(count: u32) -> Self {
        let waiting = (0..count).map(|_| None).collect();
        Self { count, waiting }
    }

    /// Returns the stanza's number.
    fn push(&mut self, answer: Answer) -> u32 {
        self.waiting.push_back(Some(answer));
        self.count = self.count.wrapping_add(1);
        self.count
    }

    /// Returns how many of the waiting stanzas have a number up to `number`.
    fn up_to(&self, number: u32) -> Option<usize> {
        self.waiting.len().checked_sub(self.count.wrapping_sub(number) as usize)
    }

    fn acknowledge(&mut self, number: u32) -> Result<(), String> {
        let count = self.up_to(number).ok_or("acknowledgement out of range")?;
        for answer in self.waiting.drain(..count).flatten() {
            answer.send(Ok(())).ok();
        }
        Ok(())
    }

    /// A server may also bounce a message that the recipient got but did not acknowledge, so the outcome is unknown.
    fn bounce(&mut self, mut message: Message) {
        let error = message.extract_valid_payload::<StanzaError>();
        let reason = error.map_or("bounced".to_owned(), |error| {
            format!("bounced: {}", name(error.defined_condition))
        });
        let index = message.id.and_then(|id| self.up_to(id.0.parse().ok()?)?.checked_sub(1));
        match index.and_then(|index| self.waiting[index].take()) {
            Some(answer) => drop(answer.send(Err(Failure::Unknown(reason)))),
            None => eprintln!("an acknowledged message was {reason}"),
        }
    }
}

async fn register(address: &str, sessions: &[Session]) -> Result<(), String> {
    let (mut stream, _) = Stream::open(address).await?;
    for session in sessions {
        let field = |name, text: &str| Element::builder(name, ns::REGISTER).append(text);
        let query = Element::builder("query", ns::REGISTER)
            .append(field("username", &session.user))
            .append(field("password", PASSWORD));
        match stream.set(query.build()).await? {
            Ok(()) | Err(DefinedCondition::Conflict) => {}
            Err(condition) => return Err(name(condition)),
        }
    }
    Ok(())
}

/// Authenticates and binds the resource.
async fn log_in(address: &str, user: &str) -> Result<Stream, String> {
    let (Stream(stream), mut mechanisms) = Stream::open(address).await?;
    // With SCRAM, a login storm would measure the driver's key derivation.
    mechanisms.retain(|name| name == "PLAIN");
    let credentials = Credentials::default().with_username(user).with_password(PASSWORD);
    let stream = tokio_xmpp::client_login(stream, mechanisms, credentials).await;
    let stream = stream.map_err(|error| match error {
        tokio_xmpp::Error::Io(error) => io_reason(error),
        tokio_xmpp::Error::Auth(error) => error.to_string(),
        _ => "login interrupted".to_owned(),
    })?;
    let (mut stream, _) = Stream::start(stream.send_header(header()).await).await?;
    let bound = stream.set(BindQuery::new(Some(RESOURCE.to_owned())).into()).await?;
    bound.map_err(|condition| format!("bind refused: {}", name(condition)))?;
    Ok(stream)
}

type Socket = BufReader<Box<dyn Transport>>;

/// An XML stream whose errors are short reasons.
struct Stream(XmppStream<Socket>);

impl Stream {
    /// Also returns the SASL mechanisms on offer.
    async fn open(address: &str) -> Result<(Self, BTreeSet<String>), String> {
        let socket = access::connect(address).await;
        let socket = socket.map_err(|error| connect_failure(&error.into()))?;
        Self::start(initiate_stream(BufReader::new(socket), ns::JABBER_CLIENT, header(), TIMEOUTS).await).await
    }

    async fn start(opened: io::Result<PendingFeaturesRecv<Socket>>) -> Result<(Self, BTreeSet<String>), String> {
        match opened.map_err(io_reason)?.recv_features().await {
            Ok((features, stream)) => Ok((Self(stream), features.sasl_mechanisms)),
            Err(RecvFeaturesError::Io(error)) => Err(io_reason(error)),
            Err(RecvFeaturesError::StreamError(error)) => Err(name(error.0.condition)),
        }
    }

    /// Returns `None` when a keepalive is due. Cancel safe.
    async fn read(&mut self) -> Result<Option<XmppStreamElement>, String> {
        let element = self.0.next().await.unwrap_or(Err(ReadError::StreamFooterReceived));
        match element.and_then(|element| element.into_read_error()) {
            Ok(XmppStreamElement::StreamError(error)) => Err(name(error.0.condition)),
            Ok(element) => Ok(Some(element)),
            Err(ReadError::SoftTimeout) => Ok(None),
            Err(ReadError::HardError(error)) => Err(io_reason(error)),
            Err(ReadError::ParseError(_)) => Err("invalid XML".to_owned()),
            Err(ReadError::StreamFooterReceived) => Err("closed by the server".to_owned()),
        }
    }

    async fn write<const N: usize>(&mut self, elements: [XmppStreamElement; N]) -> Result<(), String> {
        let write = async {
            for element in &elements {
                self.0.feed(element).await?;
            }
            SinkExt::<&XmppStreamElement>::flush(&mut self.0).await
        };
        let written = timeout(TIMEOUTS.response_timeout, write).await;
        written.map_err(|_| "timed out")?.map_err(io_reason)
    }

    async fn manage(&mut self, nonza: Nonza) -> Result<(), String> {
        self.write([XmppStreamElement::SM(nonza)]).await
    }

    /// Sends an IQ request and returns the server's answer. Nothing else may arrive meanwhile.
    async fn set(&mut self, payload: Element) -> Result<Result<(), DefinedCondition>, String> {
        let (from, to, id) = (None, None, "set".to_owned());
        let request = Iq::Set { from, to, id, payload };
        self.write([XmppStreamElement::Stanza(request.into())]).await?;
        loop {
            match self.read().await? {
                Some(XmppStreamElement::Stanza(Stanza::Iq(Iq::Result { .. }))) => return Ok(Ok(())),
                Some(XmppStreamElement::Stanza(Stanza::Iq(Iq::Error { error, .. }))) => {
                    return Ok(Err(error.defined_condition));
                }
                Some(_) => return Err("unexpected stream element".to_owned()),
                None => {}
            }
        }
    }
}

fn header() -> StreamHeader<'static> {
    StreamHeader {
        to: Some(DOMAIN.into()),
        ..StreamHeader::default()
    }
}

fn jid(user: &str) -> Result<Jid, String> {
    Jid::new(&format!("{user}@{DOMAIN}")).map_err(|_| "invalid user name".to_owned())
}

/// Returns the name of an error condition, such as `system-shutdown`.
fn name(condition: impl Into<Element>) -> String {
    condition.into().name().to_owned()
}

fn io_reason(error: io::Error) -> String {
    error.kind().to_string()
}

#[cfg(test)]
mod tests {
    use firedrill_proto::firedrill::v1::{PerformRequest, connection_event::Event, perform_request::Kind};
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::{TcpListener, TcpStream},
    };

    use super::*;
    use crate::sessions::Service;

    /// Long enough for an answer that must not come.
    const SILENCE: Duration = Duration::from_millis(200);

    /// Reads until the client has sent `expected`, and then writes `answer`.
    async fn exchange(socket: &mut TcpStream, expected: &str, answer: &str) {
        let mut text = String::new();
        while !text.ends_with(expected) {
            let byte = timeout(Duration::from_secs(10), socket.read_u8()).await;
            let byte = byte.unwrap_or_else(|_| panic!("no {expected} in {text}")).unwrap();
            text.push(if byte == b'"' { '\'' } else { byte.into() });
        }
        socket.write_all(answer.as_bytes()).await.unwrap();
    }

    #[tokio::test]
    async fn a_connection_is_ready_at_its_presence_and_acknowledges_only_what_it_passed_on() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut service = Service::of(Xmpp);
        let request = |kind: Kind| PerformRequest {
            kind: kind.into(),
            address: listener.local_addr().unwrap().to_string(),
            timeout_ms: 10_000,
            session: Some(Session::default()),
            ..PerformRequest::default()
        };
        let mut connect = service.perform_one(request(Kind::Connect));
        let socket = &mut listener.accept().await.unwrap().0;
        let (sasl, sm) = (format!("xmlns='{}'", ns::SASL), format!("xmlns='{}'", ns::SM));
        let header = format!(
            "<stream:stream xmlns='jabber:client' xmlns:stream='{}' version='1.0'><stream:features>\
             <mechanisms {sasl}><mechanism>PLAIN</mechanism></mechanisms></stream:features>",
            ns::STREAM
        );
        let chat = "<message from='u2@localhost'><body>aGk=</body></message>";
        exchange(socket, "localhost", &header).await;
        exchange(socket, "</auth>", &format!("<success {sasl}/>")).await;
        exchange(socket, "localhost", &header).await;
        exchange(socket, "</iq>", "<iq type='result' id='set'/>").await;
        // The message before `enabled` is not counted.
        exchange(socket, "<presence", &format!("{chat}<enabled {sm}/>{chat}<r {sm}/>")).await;
        exchange(socket, "h='1'", "").await;
        assert!(timeout(SILENCE, &mut connect).await.is_err());
        exchange(socket, "", "<presence/>").await;
        assert_eq!(connect.await, Ok(()));

        service.perform_one(request(Kind::Pause)).await.unwrap();
        exchange(socket, "", &format!("{chat}<r {sm}/>")).await;
        assert!(timeout(SILENCE, exchange(socket, "h=", "")).await.is_err());
        service.perform_one(request(Kind::Resume)).await.unwrap();
        exchange(socket, "h='3'", "</stream:stream>").await;
        let (body, sender) = ("hi".into(), "u2".to_owned());
        let mut events = vec![Event::Message(ReceivedMessage { body, sender }); 3];
        events.push(Event::Closed("closed by the server".to_owned()));
        assert_eq!(service.events().await, events);
    }

    fn push(sent: &mut Sent) -> (u32, oneshot::Receiver<Result<(), Failure>>) {
        let (answer, answered) = oneshot::channel();
        (sent.push(answer), answered)
    }

    fn message(xml: &str) -> Message {
        let xml = xml.replacen("<message", "<message xmlns='jabber:client'", 1);
        xml.parse::<Element>().unwrap().try_into().unwrap()
    }

    #[test]
    fn an_acknowledgement_covers_only_the_stanzas_that_it_counts() {
        for before in [1, u32::MAX - 1] {
            let mut sent = Sent::after(1);
            sent.count = before;
            let [(first, mut a), (second, mut b)] = [push(&mut sent), push(&mut sent)];
            sent.acknowledge(before).unwrap();
            assert!(a.try_recv().is_err());
            sent.acknowledge(first).unwrap();
            assert_eq!(a.try_recv(), Ok(Ok(())));
            assert!(sent.acknowledge(second + 1).is_err());
            assert!(b.try_recv().is_err());
        }
    }

    #[test]
    fn a_bounced_message_is_not_acknowledged() {
        let mut sent = Sent::after(1);
        let [(_, mut a), (second, mut b)] = [push(&mut sent), push(&mut sent)];
        let error = "<error type='wait'><resource-constraint xmlns='urn:ietf:params:xml:ns:xmpp-stanzas'/></error>";
        let bounce = message(&format!("<message type='error' id='{second}'>{error}</message>"));
        sent.bounce(bounce.clone());
        sent.acknowledge(second).unwrap();
        sent.bounce(bounce);
        assert_eq!(a.try_recv(), Ok(Ok(())));
        let unknown = Failure::Unknown("bounced: resource-constraint".to_owned());
        assert_eq!(b.try_recv(), Ok(Err(unknown)));
    }

    #[test]
    fn a_damaged_body_is_passed_on_with_its_sender() {
        for (text, body) in [("aGk=", "hi"), ("a?k=", "a?k=")] {
            let xml = format!("<message from='u7@localhost/a'><body>{text}</body></message>");
            let (body, sender) = (body.into(), "u7".to_owned());
            assert_eq!(decode(message(&xml)), Some(ReceivedMessage { body, sender }));
        }
    }

    #[test]
    fn topics_and_second_devices_are_refused() {
        let accepts = |device, inbox: &str| {
            let (user, inbox) = ("u1".to_owned(), inbox.to_owned());
            Xmpp.check(&Session {
                user,
                device,
                inbox,
                ..Session::default()
            })
            .is_ok()
        };
        assert_eq!(
            [accepts(1, "u1"), accepts(2, "u1"), accepts(1, "t1")],
            [true, false, false]
        );
    }
}
