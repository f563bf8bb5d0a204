//! The WebSocket client (RFC 6455). A request is a message and its reply on a connection that stays open, or else a handshake.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use firedrill_core::{base::lock, history::ErrorCode};
use firedrill_workload::{
    Balancer, Route,
    client::{AttemptResult, CallFailure, OpClient},
};
use futures_util::{SinkExt as _, StreamExt as _};
use hyper::header::{HeaderName, HeaderValue};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    sync::{mpsc, oneshot},
    task::JoinHandle,
};
use tokio_tungstenite::{
    WebSocketStream, client_async_with_config,
    tungstenite::{self, Message, client::IntoClientRequest as _, protocol::WebSocketConfig},
};

use super::{ClientNode, ClientOptions, balancer, connect_error::not_connected, http_body::BodyCheck};

/// Stands for a number that differs in each message.
const ID: &str = "{id}";
/// Identifiers are long, so that another number in a message is unlikely to equal one.
const FIRST_ID: u64 = 100_000_000_000;
/// Maximum messages that wait to be written to one connection.
const QUEUE_MAX: usize = 1024;
/// The time in which a connection that is opened before the load must be established.
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);

/// How many connections are tried at a time after the load, and how often each may get a wrong reply.
const CHECKED_AT_ONCE: usize = 16;
const CHECK_ATTEMPTS: usize = 3;

trait Io: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}
type Socket = WebSocketStream<Box<dyn Io>>;

/// The place of one connection, which is replaced once it has closed.
type Slot = tokio::sync::Mutex<Option<Arc<Connection>>>;

pub(super) struct WebSocket {
    nodes: Vec<ClientNode>,
    balancer: Balancer,
    options: ClientOptions,
    /// The connections to each node, which take turns.
    slots: Vec<(AtomicUsize, Vec<Slot>)>,
    next_id: AtomicU64,
}

/// The requests that wait for a reply, by identifier. `None` once the connection has closed.
type Waiting = Mutex<Option<BTreeMap<u64, oneshot::Sender<Vec<u8>>>>>;

struct Connection {
    outgoing: mpsc::Sender<String>,
    waiting: Arc<Waiting>,
    task: JoinHandle<()>,
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Connection {
    /// Serves `socket` in a task, which also answers pings while there is no request.
    fn new(socket: Socket) -> Self {
        let (outgoing, mut queue) = mpsc::channel::<String>(QUEUE_MAX);
        let waiting = Arc::new(Waiting::new(Some(BTreeMap::new())));
        let (replies, (mut sink, mut stream)) = (Arc::clone(&waiting), socket.split());
        let task = tokio::spawn(async move {
            let write = async {
                while let Some(text) = queue.recv().await
                    && sink.send(Message::text(text)).await.is_ok()
                {}
            };
            let read = async {
                while let Some(Ok(message)) = stream.next().await {
                    if message.is_text() || message.is_binary() {
                        deliver(&replies, &message.into_data());
                    }
                }
            };
            tokio::select! {
                biased;
                () = read => {}
                () = write => {}
            }
            *lock(&replies) = None;
        });
        Self {
            outgoing,
            waiting,
            task,
        }
    }

    fn is_open(&self) -> bool {
        lock(&self.waiting).is_some()
    }

    /// Sends `text` and waits for a message that contains `id`.
    async fn exchange(&self, id: u64, text: String) -> Result<Vec<u8>, CallFailure> {
        let (reply, replied) = oneshot::channel();
        if let Some(waiting) = lock(&self.waiting).as_mut() {
            // These have timed out.
            waiting.retain(|_, reply| !reply.is_closed());
            waiting.insert(id, reply);
        }
        let queued = self.outgoing.send(text).await;
        queued.map_err(|_| CallFailure::refused("connection closed"))?;
        replied.await.map_err(|_| CallFailure::unknown("connection lost"))
    }
}

/// Gives `message` to each request whose identifier it contains. Others, such as the broadcasts of a chat, are ignored.
fn deliver(waiting: &Waiting, message: &[u8]) {
    let mut waiting = lock(waiting);
    for digits in message.split(|byte| !byte.is_ascii_digit()) {
        let id = std::str::from_utf8(digits).ok().and_then(|it| it.parse().ok());
        if let Some(reply) = id.and_then(|id: u64| waiting.as_mut()?.remove(&id)) {
            let _ = reply.send(message.to_vec());
        }
    }
}

impl WebSocket {
    pub(super) fn new(nodes: Vec<ClientNode>, options: &ClientOptions) -> Self {
        let slots = |_| (0..options.connections.unwrap_or(1)).map(|_| Slot::default()).collect();
        Self {
            balancer: balancer(&nodes),
            slots: nodes.iter().map(|node| (AtomicUsize::new(0), slots(node))).collect(),
            nodes,
            options: options.clone(),
            next_id: AtomicU64::new(FIRST_ID),
        }
    }

    /// Connects and performs the handshake. If that fails, no message was sent.
    async fn open(&self, node: &ClientNode) -> Result<Socket, CallFailure> {
        let invalid = || CallFailure::rejected("invalid path or header");
        let host = node
            .tls
            .as_ref()
            .map_or_else(|| node.address.to_string(), |tls| tls.server_name.to_str().into_owned());
        let url = format!("ws://{host}{}", self.options.path.as_deref().unwrap_or("/"));
        let mut request = url.into_client_request().map_err(|_| invalid())?;
        for (name, value) in self.options.headers.iter().flatten() {
            let header = name.parse::<HeaderName>().ok().zip(value.parse::<HeaderValue>().ok());
            let (name, value) = header.ok_or_else(invalid)?;
            request.headers_mut().insert(name, value);
        }
        let stream = firedrill_backend::dial(node.address)
            .await
            .map_err(|error| not_connected(&error))?;
        let io: Box<dyn Io> = match &node.tls {
            Some(tls) => Box::new(tls.connect(stream).await?),
            None => Box::new(stream),
        };
        // The default would take 128 KiB for each idle connection.
        let config = WebSocketConfig::default().read_buffer_size(4096);
        match client_async_with_config(request, io, Some(config)).await {
            Ok((socket, _)) => Ok(socket),
            Err(tungstenite::Error::Http(response)) => Err(CallFailure::refused(
                ErrorCode::Status(response.status().as_u16()).to_string(),
            )),
            Err(tungstenite::Error::Io(_)) => Err(CallFailure::refused("connection lost in the handshake")),
            Err(error) => Err(CallFailure::refused(format!("handshake failed: {error}"))),
        }
    }

    /// Returns the connection in `slot`, and opens one if there is none.
    async fn connection(&self, node: &ClientNode, slot: &Slot) -> Result<Arc<Connection>, CallFailure> {
        let mut slot = slot.lock().await;
        if let Some(open) = slot.as_ref().filter(|it| it.is_open()) {
            return Ok(Arc::clone(open));
        }
        Ok(Arc::clone(
            slot.insert(Arc::new(Connection::new(self.open(node).await?))),
        ))
    }

    async fn exchange(&self, index: usize) -> Result<(), CallFailure> {
        let node = &self.nodes[index];
        let Some(text) = &self.options.send else {
            let _ = self.open(node).await?.close(None).await;
            return Ok(());
        };
        let (turn, slots) = &self.slots[index];
        let slot = &slots[turn.fetch_add(1, Ordering::Relaxed) % slots.len()];
        self.ask(&*self.connection(node, slot).await?, text).await
    }

    /// Sends `text` with a new identifier, and judges the reply.
    async fn ask(&self, connection: &Connection, text: &String) -> Result<(), CallFailure> {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let fill = |text: &String| text.replace(ID, &id.to_string());
        let reply = connection.exchange(id, fill(text)).await?;
        let conditions = ClientOptions {
            expect: self.options.expect.as_ref().map(fill),
            contains: self.options.contains.as_ref().map(fill),
            excludes: self.options.excludes.as_ref().map(fill),
            ..ClientOptions::default()
        };
        let mut check = BodyCheck::new(&conditions);
        check.feed(&reply);
        check
            .problem()
            .map_or(Ok(()), |problem| Err(CallFailure::unknown(problem)))
    }

    /// Returns why the connection in `slot` does not work, unless it has closed. A client would notice that, and open another.
    async fn defect_of(&self, slot: &Slot, timeout: Duration) -> Option<String> {
        let (text, connection) = (self.options.send.as_ref()?, slot.lock().await.clone()?);
        let attempts = async {
            let mut result = Ok(());
            for _ in 0..CHECK_ATTEMPTS {
                result = self.ask(&connection, text).await;
                result.as_ref().err()?;
            }
            result.err().map(|failure| failure.reason)
        };
        let defect = tokio::time::timeout(timeout, attempts).await;
        defect
            .unwrap_or_else(|_| Some(format!("no reply within {timeout:?}")))
            .filter(|_| connection.is_open())
    }
}

#[async_trait]
impl OpClient for WebSocket {
    fn balancer(&self) -> Option<&Balancer> {
        Some(&self.balancer)
    }

    async fn broken_connection(&self, timeout: Duration) -> Option<(String, String)> {
        for (node, (_, slots)) in self.nodes.iter().zip(&self.slots) {
            for slots in slots.chunks(CHECKED_AT_ONCE) {
                let defects =
                    futures_util::future::join_all(slots.iter().map(|slot| self.defect_of(slot, timeout))).await;
                if let Some(defect) = defects.into_iter().flatten().next() {
                    return Some((
                        node.name.clone(),
                        format!("on a connection that is still open: {defect}"),
                    ));
                }
            }
        }
        None
    }

    fn close_connections(&self) {
        let slots = self.slots.iter().flat_map(|it| &it.1);
        slots
            .filter_map(|slot| slot.try_lock().ok())
            .for_each(|mut slot| *slot = None);
    }

    async fn set_up(&self, _logs: &[String]) -> Result<(), String> {
        let Some(count) = self.options.connections else {
            return Ok(());
        };
        let members = self
            .nodes
            .iter()
            .enumerate()
            .filter(|it| !self.balancer.health(it.0).is_absent);
        for (index, node) in Vec::from_iter(members) {
            for slot in &self.slots[index].1 {
                let opened = tokio::time::timeout(OPEN_TIMEOUT, self.connection(node, slot)).await;
                let opened = opened.unwrap_or_else(|_| Err(CallFailure::refused("the handshake timed out")));
                opened.map_err(|why| {
                    format!(
                        "`connections: {count}` to {} was not reached: {}",
                        node.name, why.reason
                    )
                })?;
            }
        }
        Ok(())
    }

    async fn request(&self, route: &Route) -> AttemptResult<()> {
        let Some(attempt) = self.balancer.pick(route) else {
            return AttemptResult::failed(CallFailure::refused("no nodes"));
        };
        let answered_by = Some(self.nodes[attempt.index].name.clone());
        match self.exchange(attempt.index).await {
            Ok(()) => {
                attempt.succeeded();
                AttemptResult::ok((), answered_by)
            }
            Err(failure) => AttemptResult::failed(failure),
        }
    }

    async fn fence(&self, _timeout: Duration) -> AttemptResult<()> {
        // This client never writes.
        AttemptResult::ok((), None)
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    /// Starts a server that sends `replies(message)` for each message. Returns a client and the number of connections.
    async fn client(replies: fn(&str) -> Vec<String>) -> (WebSocket, Arc<AtomicUsize>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (address, accepted) = (listener.local_addr().unwrap(), Arc::new(AtomicUsize::new(0)));
        let count = Arc::clone(&accepted);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                count.fetch_add(1, Ordering::Relaxed);
                let mut socket = tokio_tungstenite::accept_async(stream).await.unwrap();
                while let Some(Ok(Message::Text(text))) = socket.next().await {
                    let replies = replies(&text);
                    let is_last = replies.iter().any(|it| it == "bye");
                    for reply in replies {
                        socket.send(Message::text(reply)).await.unwrap();
                    }
                    if is_last {
                        break;
                    }
                }
            }
        });
        let node = ClientNode {
            name: "n1".to_owned(),
            address,
            peer_address: None,
            tls: None,
        };
        let options = ClientOptions {
            send: Some("say {id}".to_owned()),
            excludes: Some("error".to_owned()),
            ..ClientOptions::default()
        };
        (WebSocket::new(vec![node], &options), accepted)
    }

    #[tokio::test]
    async fn replies_are_found_among_other_messages_on_one_connection() {
        let (client, accepted) = client(|text| vec!["error: someone else".to_owned(), format!("ok {text}")]).await;
        for _ in 0..3 {
            client.exchange(0).await.unwrap();
        }
        assert_eq!(accepted.load(Ordering::Relaxed), 1);
    }

    #[tokio::test]
    async fn open_connection_that_no_longer_answers_is_broken_and_a_closed_one_is_not() {
        /// Answers the first message, and then sends `later`.
        fn replies(text: &str, later: &[&str]) -> Vec<String> {
            match text.contains(&FIRST_ID.to_string()) {
                true => vec![text.to_owned()],
                false => later.iter().map(|it| it.replace(ID, text)).collect(),
            }
        }
        type Server = fn(&str) -> Vec<String>;
        let servers: [(Server, bool); 4] = [
            (|text| replies(text, &[ID]), false),
            (|text| replies(text, &["bye"]), false),
            (|text| replies(text, &[]), true),
            (|text| replies(text, &["error {id}"]), true),
        ];
        for (index, (server, is_broken)) in servers.into_iter().enumerate() {
            let (client, _) = client(server).await;
            client.exchange(0).await.unwrap();
            let broken = client.broken_connection(Duration::from_secs(2)).await;
            assert_eq!(broken.is_some(), is_broken, "{index}: {broken:?}");
        }
    }

    #[tokio::test]
    async fn other_messages_and_wrong_replies_are_no_success() {
        let (closing, accepted) = client(|text| vec![format!("ok {text}77"), "bye".to_owned()]).await;
        for _ in 0..2 {
            assert_eq!(closing.exchange(0).await.unwrap_err().reason, "connection lost");
        }
        assert_eq!(accepted.load(Ordering::Relaxed), 2);
        let (refusing, _) = client(|text| vec![format!("error in {text}")]).await;
        assert!(refusing.exchange(0).await.unwrap_err().reason.contains("`excludes`"));
    }
}
