//! Tests the clients against small loopback servers: failure classification and choice of the next node.

use std::{
    net::{Ipv4Addr, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use firedrill_core::history::{Outcome, TraceContext};
use firedrill_workload::{
    Route,
    client::{AttemptResult, Put},
    payload, trace_context,
};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    task::AbortHandle,
};
use tonic::transport;

use super::{etcd::fake::FakeEtcd, *};
use crate::TlsSpec;

/// Timeout for events that must happen; generous because other tests may load the machine.
const TEST_TIMEOUT: Duration = Duration::from_secs(20);

const CONTEXT: TraceContext = TraceContext {
    trace: 1,
    span: 2,
    sampled: true,
};

/// A server that calls a handler with each connection and its index, from 0. Stops when dropped.
struct Server {
    address: SocketAddr,
    accepted: Arc<AtomicUsize>,
    task: AbortHandle,
}

impl Drop for Server {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn server<F, A>(handler: F) -> Server
where
    F: Fn(TcpStream, usize) -> A + Send + 'static,
    A: Future<Output = ()> + Send + 'static,
{
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let address = listener.local_addr().unwrap();
    let accepted = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&accepted);
    let task = tokio::spawn(async move {
        let mut serving = tokio::task::JoinSet::new();
        while let Ok((stream, _)) = listener.accept().await {
            serving.spawn(handler(stream, count.fetch_add(1, Ordering::SeqCst)));
        }
    });
    Server {
        address,
        accepted,
        task: task.abort_handle(),
    }
}

/// Returns an address where nothing listens.
async fn unused_address() -> SocketAddr {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    listener.local_addr().unwrap()
}

/// Reads one complete HTTP/1.1 request. Returns false if the connection closes first.
async fn read_request(stream: &mut (impl AsyncRead + Unpin)) -> bool {
    let mut text = Vec::new();
    loop {
        let mut piece = [0; 4096];
        match stream.read(&mut piece).await {
            Ok(0) | Err(_) => return false,
            Ok(count) => text.extend_from_slice(&piece[..count]),
        }
        let head = String::from_utf8_lossy(&text).to_lowercase();
        let Some((head, _)) = head.split_once("\r\n\r\n") else {
            continue;
        };
        let length = head
            .lines()
            .find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        if text.len() >= head.len() + 4 + length.unwrap_or(0_usize) {
            return true;
        }
    }
}

async fn answer(stream: &mut (impl AsyncWrite + Unpin), status: &str, body: &str) {
    let length = body.len();
    let text = format!("HTTP/1.1 {status}\r\ncontent-length: {length}\r\n\r\n{body}");
    // The client may have disconnected.
    let _ = stream.write_all(text.as_bytes()).await;
}

/// Answers every request on a connection.
async fn answer_all(mut stream: impl AsyncRead + AsyncWrite + Unpin, status: &'static str, body: &'static str) {
    while read_request(&mut stream).await {
        answer(&mut stream, status, body).await;
    }
}

fn reset(stream: TcpStream) {
    socket2::SockRef::from(&stream)
        .set_linger(Some(Duration::ZERO))
        .unwrap();
}

fn client(name: &str, addresses: &[SocketAddr], options: &ClientOptions) -> Arc<dyn OpClient> {
    let nodes = (1..).zip(addresses).map(|(number, address)| ClientNode {
        name: format!("n{number}"),
        address: *address,
        peer_address: None,
        tls: None,
    });
    (find(name).expect("a client of that name").open)(nodes.collect(), options)
}

async fn request(client: &Arc<dyn OpClient>) -> AttemptResult<()> {
    tokio::time::timeout(TEST_TIMEOUT, client.request(&Route::default()))
        .await
        .expect("an answer")
}

fn outcome<T>(answered: &AttemptResult<T>) -> (Option<Outcome>, String) {
    match &answered.result {
        Ok(_) => (None, answered.answered_by.clone().unwrap_or_default()),
        Err(failure) => (Some(failure.outcome()), failure.reason.clone()),
    }
}

/// Returns the outcome of one request of a new client.
async fn ask(name: &str, address: SocketAddr, options: &ClientOptions) -> (Option<Outcome>, String) {
    outcome(&request(&client(name, &[address], options)).await)
}

fn failed(reason: &str) -> (Option<Outcome>, String) {
    (Some(Outcome::Failed), reason.to_owned())
}

fn unknown(reason: &str) -> (Option<Outcome>, String) {
    (Some(Outcome::Unknown), reason.to_owned())
}

#[tokio::test]
async fn http_opens_a_new_connection_once_it_has_closed_its_own() {
    let server = server(|stream, _| answer_all(stream, "200 OK", "")).await;
    let client = client("http", &[server.address], &ClientOptions::default());
    request(&client).await.result.unwrap();
    client.close_connections();
    request(&client).await.result.unwrap();
    assert_eq!(server.accepted.load(Ordering::SeqCst), 2);
}

#[tokio::test]
async fn http_reuses_connection_and_skips_refusing_node() {
    let dead = unused_address().await;
    let healthy = server(|stream, _| answer_all(stream, "204 No Content", "")).await;
    let client = client("http", &[dead, healthy.address], &ClientOptions::default());
    assert_eq!(outcome(&request(&client).await), failed("connection refused"));
    for _ in 0..3 {
        assert_eq!(outcome(&request(&client).await), (None, "n2".to_owned()));
    }
    assert_eq!(
        healthy.accepted.load(Ordering::SeqCst),
        1,
        "all requests share one connection"
    );
}

/// Returns the outcomes of two requests to a server that always sends `response`, and how many connections they used.
/// With a `piece` of 1 it arrives byte by byte. A `!` at the end closes the connection.
async fn ask_twice(method: &str, response: &'static str, piece: usize) -> (Vec<String>, usize) {
    let server = server(move |mut stream, _| async move {
        stream.set_nodelay(true).unwrap();
        while read_request(&mut stream).await {
            for bytes in response.trim_end_matches('!').as_bytes().chunks(piece) {
                let _ = stream.write_all(bytes).await;
                tokio::task::yield_now().await;
            }
            if response.ends_with('!') {
                return;
            }
        }
    })
    .await;
    let options = ClientOptions {
        method: Some(method.to_owned()),
        expect: Some(if response.contains("abc") { "abcdef" } else { "" }.to_owned()),
        excludes: Some("\r".to_owned()),
        ..ClientOptions::default()
    };
    let client = client("http", &[server.address], &options);
    let outcomes = vec![outcome(&request(&client).await).1, outcome(&request(&client).await).1];
    (outcomes, server.accepted.load(Ordering::SeqCst))
}

#[tokio::test]
async fn http_finds_the_end_of_every_kind_of_response() {
    let (invalid, short) = ("invalid HTTP response", "answer cut short");
    for (method, response, expected, connections) in [
        ("GET", "1.1 200 OK|Content-Length: 6, 6||abcdef", "n1", 1),
        (
            "GET",
            "1.1 200 OK|Transfer-Encoding: Chunked||3;x=y|abc|3|def|0|T: 1||",
            "n1",
            1,
        ),
        (
            "GET",
            "1.1 200 OK|content-length: 1|transfer-encoding: chunked||6|abcdef|0||",
            "n1",
            1,
        ),
        ("GET", "1.1 103 Early Hints|link: x||HTTP/1.1 204 No Content||", "n1", 1),
        ("HEAD", "1.1 200 OK|content-length: 6||", "n1", 1),
        ("GET", "1.1 304 Not Modified|content-length: 6||", "status 304", 1),
        ("GET", "1.0 200 OK|Connection: Keep-Alive|content-length: 0||", "n1", 1),
        ("GET", "1.0 200 OK|content-length: 0||", "n1", 2),
        ("GET", "1.1 200 OK|connection: x, close|content-length: 0||", "n1", 2),
        ("GET", "1.1 101 Switching Protocols||", "status 101", 2),
        ("GET", "1.1 200 OK||abcdef!", "n1", 2),
        ("GET", "1.1 200 OK|content-length: 7||abcdef!", short, 2),
        ("GET", "1.1 200 OK|transfer-encoding: chunked||6|abcdef|!", short, 2),
        ("GET", "1.1 200 OK|transfer-encoding: chunked||6|abcdef|0|!", short, 2),
        ("GET", "1.1 200 OK|transfer-encoding: chunked||5|abcdef|0||", invalid, 2),
        ("GET", "1.1 200 OK|transfer-encoding: chunked||||", invalid, 2),
        ("GET", "1.1 200 OK|content-length: 1|content-length: 2||ab", invalid, 2),
        ("GET", "1.1 200 OK|content-length: +0||", invalid, 2),
        ("GET", "1.1 200 OK|content-le!", "connection lost", 2),
        ("GET", "1.1 099 None||", invalid, 2),
        ("GET", "9 hello||", invalid, 2),
    ] {
        let response: &str = format!("HTTP/{}", response.replace('|', "\r\n")).leak();
        for piece in [1, usize::MAX] {
            let expected = (vec![expected.to_owned(); 2], connections);
            assert_eq!(
                ask_twice(method, response, piece).await,
                expected,
                "{response:?} in pieces of {piece}"
            );
        }
    }
}

#[tokio::test]
async fn http_never_takes_a_surplus_response_for_the_next_one() {
    let twice = "HTTP/1.1 204 No Content\r\n\r\nHTTP/1.1 500 Surplus\r\ncontent-length: 0\r\n\r\n";
    assert_eq!(ask_twice("GET", twice, usize::MAX).await, (vec!["n1".to_owned(); 2], 2));
}

#[tokio::test]
async fn http_opens_connections_in_advance_and_uses_them() {
    let healthy = server(|stream, _| answer_all(stream, "204 No Content", "")).await;
    let options = ClientOptions {
        connections: Some(20),
        ..ClientOptions::default()
    };
    let http = client("http", &[healthy.address], &options);
    assert_eq!(http.set_up(&[]).await, Ok(()));
    assert_eq!(request(&http).await.result, Ok(()));
    assert_eq!(healthy.accepted.load(Ordering::SeqCst), 20);
    let error = client("http", &[unused_address().await], &options).set_up(&[]).await;
    let expected = "`connections: 20` to n1 was not reached: 0 were opened, and the next failed (connection refused)";
    assert!(error.as_ref().unwrap_err().starts_with(expected), "{error:?}");
}

#[tokio::test]
async fn connection_loss_after_request_is_unknown() {
    let broken = server(|mut stream, _| async move {
        read_request(&mut stream).await;
        reset(stream);
    })
    .await;
    let cut_short = server(|mut stream, _| async move {
        read_request(&mut stream).await;
        let _ = stream
            .write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\nhalf")
            .await;
    })
    .await;
    let client = client("http", &[broken.address, cut_short.address], &ClientOptions::default());
    for reason in ["connection lost", "answer cut short"] {
        assert_eq!(outcome(&request(&client).await), unknown(reason));
    }
}

#[tokio::test]
async fn http_status_codes_are_classified_at_any_response_size() {
    let large: &str = "x".repeat(5 << 20).leak();
    for (status, expected, retryable) in [
        ("200 OK", None, true),
        ("404 Not Found", Some(Outcome::Failed), false),
        ("503 Service Unavailable", Some(Outcome::Failed), true),
        ("500 Internal Server Error", Some(Outcome::Unknown), true),
    ] {
        let body = if expected.is_none() { large } else { "" };
        let server = server(move |stream, _| answer_all(stream, status, body)).await;
        let answered = request(&client("http", &[server.address], &ClientOptions::default())).await;
        assert_eq!(outcome(&answered).0, expected, "{status}");
        let failure = answered.result.err();
        assert!(failure.is_none_or(|failure| failure.retryable == retryable), "{status}");
    }
}

#[tokio::test]
async fn timed_out_attempt_moves_to_next_node() {
    let silent = server(|mut stream, _| async move { while read_request(&mut stream).await {} }).await;
    let healthy = server(|stream, _| answer_all(stream, "200 OK", "")).await;
    let client = client("http", &[silent.address, healthy.address], &ClientOptions::default());
    let timed_out = tokio::time::timeout(Duration::from_millis(20), client.request(&Route::default())).await;
    assert!(timed_out.is_err());
    assert_eq!(outcome(&request(&client).await), (None, "n2".to_owned()));
}

#[tokio::test]
async fn tcp_requires_response_or_clean_close() {
    let options = ClientOptions {
        send: Some("ping\n".to_owned()),
        expect: Some("pong".to_owned()),
        ..ClientOptions::default()
    };
    let reply = |text: &'static str| {
        server(move |mut stream, _| async move {
            let mut got = [0; 5];
            if stream.read_exact(&mut got).await.is_ok() && got == *b"ping\n" {
                let _ = stream.write_all(text.as_bytes()).await;
            }
        })
    };
    let (healthy, wrong, short) = (reply("pong and more").await, reply("gnop").await, reply("po").await);
    let dead = unused_address().await;
    for (address, expected) in [
        (healthy.address, (None, "n1".to_owned())),
        (wrong.address, unknown("unexpected answer")),
        (short.address, unknown("answer cut short")),
        (dead, failed("connection refused")),
    ] {
        assert_eq!(ask("tcp", address, &options).await, expected);
    }
    // With no expected response, a clean close is a success; a reset or silence is not.
    let closes = server(|mut stream, _| async move {
        let _ = stream.read(&mut [0; 16]).await;
    })
    .await;
    let resets = server(|stream, _| async move { reset(stream) }).await;
    let bare = ClientOptions::default();
    assert_eq!(ask("tcp", closes.address, &bare).await.0, None);
    assert_eq!(ask("tcp", resets.address, &bare).await.0, Some(Outcome::Unknown));
}

#[tokio::test]
async fn grpc_health_follows_serving_status() {
    let (reporter, service) = tonic_health::server::health_reporter();
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let address = listener.local_addr().unwrap();
    let incoming = tokio_stream::wrappers::TcpListenerStream::new(listener);
    let serving = tokio::spawn(
        transport::Server::builder()
            .add_service(service)
            .serve_with_incoming(incoming),
    );
    let health = client("grpc_health", &[address], &ClientOptions::default());
    assert_eq!(outcome(&request(&health).await), (None, "n1".to_owned()));
    reporter
        .set_service_status("", tonic_health::ServingStatus::NotServing)
        .await;
    assert_eq!(outcome(&request(&health).await), failed("NOT_SERVING"));
    let options = ClientOptions {
        path: Some("nobody.Knows".to_owned()),
        ..ClientOptions::default()
    };
    let unknown = request(&client("grpc_health", &[address], &options)).await;
    assert!(unknown.result.is_err_and(|failure| !failure.retryable));
    serving.abort();
    let dead = client("grpc_health", &[unused_address().await], &ClientOptions::default());
    assert_eq!(outcome(&request(&dead).await), failed("connection refused"));
}

async fn fake_etcd() -> (FakeEtcd, Arc<dyn OpClient>) {
    let fake = FakeEtcd::default();
    let address = fake.serve().await;
    (fake, client("etcd", &[address], &ClientOptions::default()))
}

fn put_of(item: u64) -> Put {
    Put {
        item,
        log: "k:0-0".to_owned(),
        body: payload::encode(item, 64),
    }
}

#[tokio::test]
async fn etcd_put_is_idempotent_and_respects_fence() {
    let (_fake, etcd) = fake_etcd().await;
    assert_eq!(etcd.put(&put_of(5), &Route::default()).await.result, Ok(Some(1)));
    assert_eq!(etcd.put(&put_of(9), &Route::default()).await.result, Ok(Some(2)));
    let again = etcd.put(&put_of(5), &Route::default()).await;
    assert_eq!(
        (again.result, again.answered_by.as_deref()),
        (Ok(Some(1)), Some("n1")),
        "a repeated put returns the original position"
    );
    assert_eq!(etcd.fence(TEST_TIMEOUT).await.result, Ok(()));
    assert_eq!(
        outcome(&etcd.put(&put_of(6), &Route::default()).await),
        failed("fenced")
    );
    assert_eq!(
        etcd.put(&put_of(9), &Route::default()).await.result,
        Ok(Some(2)),
        "a key written before the fence is still found"
    );
    let read = etcd.read("k:0-0", TEST_TIMEOUT).await.result.expect("read");
    let found: Vec<_> = read.iter().map(|item| (item.position, item.item)).collect();
    assert_eq!(found, [(1, Some(5)), (2, Some(9))]);
    assert_eq!(etcd.shards(), [ETCD_GROUP]);
}

#[tokio::test]
async fn fence_of_an_earlier_run_rejects_no_put() {
    let address = FakeEtcd::default().serve().await;
    let [earlier, later] = ["a-", "b-"].map(|scope| {
        let options = ClientOptions {
            key_scope: scope.to_owned(),
            ..ClientOptions::default()
        };
        client("etcd", &[address], &options)
    });
    assert_eq!(earlier.fence(TEST_TIMEOUT).await.result, Ok(()));
    assert_eq!(later.put(&put_of(5), &Route::default()).await.result, Ok(Some(2)));
}

#[tokio::test]
async fn etcd_pages_are_read_at_one_revision() {
    let (fake, etcd) = fake_etcd().await;
    // Written out of key order, because a log is ordered by position.
    for item in [7, 3, 9, 1, 5] {
        etcd.put(&put_of(item), &Route::default()).await.result.expect("put");
    }
    let read = etcd.read("k:0-0", TEST_TIMEOUT).await.result.expect("read");
    let found: Vec<_> = read.iter().filter_map(|item| item.item).collect();
    assert_eq!(found, [7, 3, 9, 1, 5]);
    assert_eq!(fake.ranges(), [0, 5, 5], "later pages use the first page's revision");
    assert_eq!(etcd.read("k:0-1", TEST_TIMEOUT).await.result, Ok(Vec::new()));
    let dead = client("etcd", &[unused_address().await], &ClientOptions::default());
    assert_eq!(
        outcome(&dead.put(&put_of(1), &Route::default()).await),
        failed("connection refused")
    );
}

#[test]
fn clients_are_described_and_found_by_name() {
    assert!(
        all()
            .iter()
            .all(|info| !info.description.is_empty() && find(info.name).is_some())
    );
    assert!(find("carrier-pigeon").is_none());
}

#[tokio::test]
async fn http_sends_method_headers_and_body() {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let options = ClientOptions {
        method: Some("POST".to_owned()),
        path: Some("/orders?n=1".to_owned()),
        headers: Some(
            [("Authorization", "Bearer t"), ("Host", "shop.test")]
                .map(|(k, v)| (k.to_owned(), v.to_owned()))
                .into(),
        ),
        body: Some("{}".to_owned()),
        ..ClientOptions::default()
    };
    let client = client("http", &[listener.local_addr().unwrap()], &options);
    let serve = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        let mut text = String::new();
        while !text.ends_with("{}") {
            text.push(stream.read_u8().await.unwrap().into());
        }
        answer(&mut stream, "201 Created", "").await;
        text
    };
    let traced = trace_context::scope(CONTEXT, request(&client));
    let (answered, text) = tokio::join!(traced, tokio::time::timeout(TEST_TIMEOUT, serve));
    assert_eq!(answered.result, Ok(()));
    assert_eq!(
        text.unwrap(),
        "POST /orders?n=1 HTTP/1.1\r\nauthorization: Bearer t\r\nhost: shop.test\r\nuser-agent: firedrill\r\n\
         traceparent: 00-00000000000000000000000000000001-0000000000000002-01\r\n\
         content-type: application/json\r\ncontent-length: 2\r\n\r\n{}"
    );
    assert!(!client.idempotent());
}

#[tokio::test]
async fn grpc_clients_send_the_attempts_traceparent() {
    for kind in ["grpc_health", "etcd"] {
        let (headers, mut received) = tokio::sync::mpsc::unbounded_channel();
        let server = server(move |stream, _| {
            let headers = headers.clone();
            let service = hyper::service::service_fn(move |call: hyper::Request<_>| {
                headers.send(call.headers().clone()).unwrap();
                async { Ok::<_, std::convert::Infallible>(hyper::Response::new(String::new())) }
            });
            let http2 = hyper::server::conn::http2::Builder::new(hyper_util::rt::TokioExecutor::new());
            let connection = http2.serve_connection(hyper_util::rt::TokioIo::new(stream), service);
            async move { drop(connection.await) }
        })
        .await;
        let client = client(kind, &[server.address], &ClientOptions::default());
        trace_context::scope(CONTEXT, request(&client)).await;
        assert_eq!(
            received.try_recv().unwrap()["traceparent"],
            CONTEXT.to_string(),
            "{kind}"
        );
    }
}

#[tokio::test]
async fn post_succeeds_only_with_the_expected_status() {
    let options = ClientOptions {
        method: Some("POST".to_owned()),
        status: Some(firedrill_workload::ExpectedStatus::One(409)),
        ..ClientOptions::default()
    };
    for (status, expected) in [
        ("409 Conflict", None),
        ("200 OK", Some(Outcome::Unknown)),
        ("401 Unauthorized", Some(Outcome::Failed)),
        ("503 Service Unavailable", Some(Outcome::Unknown)),
    ] {
        let server = server(move |stream, _| answer_all(stream, status, "")).await;
        let answered = request(&client("http", &[server.address], &options)).await;
        assert_eq!(outcome(&answered).0, expected, "{status}");
    }
}

#[tokio::test]
async fn https_verifies_the_issuer_and_the_server_name() {
    use tokio_rustls::{
        TlsAcceptor,
        rustls::{ServerConfig, pki_types::PrivateKeyDer},
    };

    let generate = || rcgen::generate_simple_self_signed(["shop.test".to_owned()]).unwrap();
    let (own, other) = (generate(), generate());
    let key = PrivateKeyDer::Pkcs8(own.signing_key.serialize_der().into());
    let config = ServerConfig::builder_with_provider(tls::provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth();
    let acceptor = TlsAcceptor::from(Arc::new(
        config.with_single_cert(vec![own.cert.der().clone()], key).unwrap(),
    ));
    let server = server(move |stream, _| {
        let accepted = acceptor.accept(stream);
        async move {
            if let Ok(stream) = accepted.await {
                answer_all(stream, "200 OK", "").await;
            }
        }
    })
    .await;
    let ca = tempfile::NamedTempFile::new().unwrap();
    let load = |name: &str| {
        Tls::load(&TlsSpec {
            ca: Some(ca.path().display().to_string()),
            server_name: Some(name.to_owned()),
        })
    };
    assert!(
        load("shop.test")
            .unwrap_err()
            .to_string()
            .contains("has no certificates")
    );
    for (trusted, name, ok) in [
        (&own, "shop.test", true),
        (&own, "other.test", false),
        (&other, "shop.test", false),
    ] {
        std::fs::write(ca.path(), trusted.cert.pem()).unwrap();
        let node = ClientNode {
            name: "n1".to_owned(),
            address: server.address,
            peer_address: None,
            tls: Some(load(name).unwrap()),
        };
        let client = (find("http").unwrap().open)(vec![node], &ClientOptions::default());
        let (failure, text) = outcome(&request(&client).await);
        assert_eq!(failure, (!ok).then_some(Outcome::Failed), "{name}: {text}");
        assert!(ok || text.starts_with("TLS: invalid peer certificate"), "{text}");
    }
}

#[tokio::test]
async fn http_body_conditions_decide_success() {
    let late_error: &str = format!("data{}errors", "x".repeat(5 << 20)).leak();
    let options = ClientOptions {
        expect: Some("data".to_owned()),
        excludes: Some("errors".to_owned()),
        ..ClientOptions::default()
    };
    for (status, body, expected) in [
        ("200 OK", "data: 1", "n1"),
        ("200 OK", "errors: 1", "does not start with"),
        ("200 OK", late_error, "`excludes`"),
        ("200 OK\r\ncontent-encoding: gzip", "data: 1", "compressed"),
        ("500 Internal Server Error", "data: 1", "status 500"),
    ] {
        let server = server(move |stream, _| answer_all(stream, status, body)).await;
        let (failure, text) = ask("http", server.address, &options).await;
        assert_eq!(failure, (expected != "n1").then_some(Outcome::Unknown), "{text}");
        assert!(text.contains(expected), "{text}");
    }
}

#[tokio::test]
async fn endless_body_is_explained_or_counted_by_its_start() {
    let events = server(|mut stream, _| async move {
        read_request(&mut stream).await;
        let _ = stream.write_all(b"HTTP/1.1 200 OK\r\n\r\ndata: 1\n\n").await;
        read_request(&mut stream).await;
    })
    .await;
    for (expect, expected) in [("", None), ("data:", None), ("event:", Some(Outcome::Unknown))] {
        let options = ClientOptions {
            stream: Some(true),
            expect: Some(expect.to_owned()),
            ..ClientOptions::default()
        };
        let answered = request(&client("http", &[events.address], &options)).await;
        assert_eq!(outcome(&answered).0, expected, "{expect}");
    }
    let (whole, route) = (
        client("http", &[events.address], &ClientOptions::default()),
        Route::default(),
    );
    let explained = async {
        while !route
            .take_timeout_reason()
            .contains("status 200 arrived, but the body did not end")
        {
            tokio::task::yield_now().await;
        }
    };
    tokio::select! {
        biased;
        answered = whole.request(&route) => panic!("{answered:?}"),
        explained = tokio::time::timeout(TEST_TIMEOUT, explained) => explained.unwrap(),
    }
}

#[tokio::test]
async fn http_close_that_arrived_before_the_request_is_not_a_failure() {
    use std::io::{Read as _, Write as _};

    for header in ["", "connection: close\r\n"] {
        let listener = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let client = client("http", &[listener.local_addr().unwrap()], &ClientOptions::default());
        let (answered, connections) = std::sync::mpsc::sync_channel(3);
        std::thread::spawn(move || {
            for mut stream in listener.incoming().take(3).map(Result::unwrap) {
                assert!(stream.read(&mut [0; 4096]).unwrap() > 0);
                let response = format!("HTTP/1.1 200 OK\r\n{header}content-length: 0\r\n\r\n");
                stream.write_all(response.as_bytes()).unwrap();
                answered.send(stream).unwrap();
            }
        });
        for round in 1..=3 {
            assert_eq!(
                outcome(&request(&client).await),
                (None, "n1".to_owned()),
                "round {round}"
            );
            // The runtime does not run between this close and the next request.
            drop(connections.recv_timeout(TEST_TIMEOUT).unwrap());
        }
    }
}

/// What an HTTP/2 server does with the first call on a connection.
#[derive(Clone, Copy, Debug)]
enum Http2Reaction {
    /// Sends GOAWAY with this last stream id, and closes. The call has id 1.
    GoAway(u8),
    /// Resets the stream with this error code.
    Reset(u8),
    /// Sends GOAWAY, answers the call, and keeps the connection open.
    AnswerAndRetire,
}

/// Serves one call with raw HTTP/2 frames. Its answer is an empty message.
async fn react(mut stream: TcpStream, reaction: Http2Reaction, calls: Arc<AtomicUsize>) -> std::io::Result<()> {
    let frame = |kind: u8, flags: u8, id: u8, payload: &[u8]| {
        [
            &[0, 0, u8::try_from(payload.len()).unwrap(), kind, flags, 0, 0, 0, id],
            payload,
        ]
        .concat()
    };
    let go_away = |last| frame(7, 0, 0, &[0, 0, 0, last, 0, 0, 0, 0]);
    stream.read_exact(&mut [0; 24]).await?;
    stream.write_all(&frame(4, 0, 0, &[])).await?;
    loop {
        let mut head = [0; 9];
        stream.read_exact(&mut head).await?;
        let length = u16::from_be_bytes([head[1], head[2]]);
        stream.read_exact(&mut vec![0; length.into()]).await?;
        // A DATA frame with END_STREAM completes a call.
        if head[3..5] != [0, 1] {
            continue;
        }
        calls.fetch_add(1, Ordering::SeqCst);
        let id = head[8];
        let frames = match reaction {
            Http2Reaction::GoAway(last) => go_away(last),
            Http2Reaction::Reset(code) if id == 1 => frame(3, 0, id, &[0, 0, 0, code]),
            Http2Reaction::Reset(_) | Http2Reaction::AnswerAndRetire => [
                go_away(id),
                frame(1, 4, id, b"\x88\x00\x0ccontent-type\x10application/grpc"),
                frame(0, 0, id, &[0, 0, 0, 0, 0]),
                frame(1, 5, id, b"\x00\x0bgrpc-status\x010"),
            ]
            .concat(),
        };
        stream.write_all(&frames).await?;
        if matches!(reaction, Http2Reaction::GoAway(_)) {
            stream.shutdown().await?;
        }
    }
}

#[tokio::test]
async fn grpc_clients_resend_only_calls_that_were_not_processed() {
    use Http2Reaction::{AnswerAndRetire, GoAway, Reset};

    // An empty health response means UNKNOWN, which shows that the call was answered.
    for (kind, answer) in [("grpc_health", "UNKNOWN"), ("etcd", "n1")] {
        for (first, expected, sends) in [
            (AnswerAndRetire, answer, 1),
            (GoAway(0), answer, 2),
            (Reset(7), answer, 2),
            (GoAway(1), "connection lost", 1),
            (Reset(2), "connection lost", 1),
        ] {
            let calls = Arc::new(AtomicUsize::new(0));
            let count = Arc::clone(&calls);
            let server = server(move |stream, index| {
                let served = react(
                    stream,
                    if index == 0 { first } else { AnswerAndRetire },
                    Arc::clone(&count),
                );
                async move { drop(served.await) }
            })
            .await;
            let client = client(kind, &[server.address], &ClientOptions::default());
            let (_, text) = outcome(&request(&client).await);
            assert_eq!(
                (&*text, calls.load(Ordering::SeqCst)),
                (expected, sends),
                "{kind}, {first:?}"
            );
            for _ in 0..3 {
                assert_eq!(outcome(&request(&client).await).1, answer, "{kind}, after {first:?}");
            }
        }
        let calls = Arc::new(AtomicUsize::new(0));
        let refusing = server(move |stream, _| {
            let served = react(stream, GoAway(0), Arc::clone(&calls));
            async move { drop(served.await) }
        })
        .await;
        let answered = request(&client(kind, &[refusing.address], &ClientOptions::default())).await;
        assert_eq!(outcome(&answered), failed("connection closed"));
    }
}
