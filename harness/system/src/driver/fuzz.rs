//! A fuzz target: a driver whose answers are the input.

use std::{future::ready, path::Path, sync::Arc, time::Duration};

use bytes::Bytes;
use firedrill_core::{
    base::{RunClock, virtual_time},
    history::RegisterCall,
    plan::Guarantee,
};
use firedrill_workload::{
    ReadMode, Route,
    client::{Put, RegisterRequest},
    payload,
};
use h2::{RecvStream, server::SendResponse};
use hyper::{HeaderMap, Request, Response};
use tokio::io::DuplexStream;

use super::{Access, ClientSettings, ConfigureRequest, Driver, DriverNode, State};

const METHODS: [&str; 8] = [
    "Configure",
    "SetUp",
    "Perform",
    "Consume",
    "Drain",
    "ReadLog",
    "GetReplicaStatus",
    "Listen",
];
const TIMEOUT: Duration = Duration::from_millis(500);

/// Calls every method of a driver that answers with `input`. That is a sequence of a tag byte, a length byte and a
/// message. The tag's low three bits select the method. If the others are not 0, they end the call with that gRPC status.
///
/// # Errors
/// Returns the driver's failure.
///
/// # Panics
/// Panics if the harness still waits after a minute of virtual time.
pub fn converse(input: &[u8]) -> Result<(), String> {
    let run = || tokio::time::timeout(Duration::from_secs(60), call_all(Bytes::copy_from_slice(input)));
    virtual_time::run(0, run)
        .expect("a runtime")
        .expect("every wait has a bound")
}

async fn call_all(input: Bytes) -> Result<(), String> {
    let dial = move || {
        let (client, server) = tokio::io::duplex(1 << 16);
        tokio::spawn(serve(server, input.clone()));
        ready(Ok(client))
    };
    let state = State::new("fuzz".to_owned(), Path::new(""), None, RunClock::start_virtual());
    let nodes = vec![DriverNode {
        name: "n1".to_owned(),
        ..DriverNode::default()
    }];
    let driver = Driver::configure(
        state,
        dial,
        ConfigureRequest {
            nodes,
            ..ConfigureRequest::default()
        },
        &Access::default(),
    )
    .await;
    let driver = Arc::new(driver.map_err(|error| error.to_string())?);
    let client = driver.client(ClientSettings {
        timeout: TIMEOUT,
        set_up_timeout: TIMEOUT,
        subscribe_timeout: TIMEOUT,
        guarantee: Guarantee::STRICTEST,
    });
    let (route, put) = (
        Route::default(),
        Put {
            item: 1,
            log: "k0".to_owned(),
            body: Bytes::new(),
        },
    );
    client.set_up(std::slice::from_ref(&put.log)).await?;
    client.put(&put, &route).await;
    client
        .register(
            &RegisterRequest {
                key: put.log.clone(),
                call: RegisterCall::Read,
                mode: ReadMode::Linearizable,
            },
            &route,
        )
        .await;
    if let Some(sessions) = client.sessions() {
        sessions.listen(Box::new(|connection, _| {
            (connection == 1).then_some(()).ok_or("which is unknown")
        }));
        let _ = sessions.send(1, &put, TIMEOUT).await;
        sessions.disconnect(1).await;
    }
    if let Some(consumer) = client.consumer() {
        consumer.subscribe(Box::new(|_, body, _| _ = payload::decode(body)));
        consumer.is_drained().await;
    }
    client.read(&put.log, TIMEOUT).await;
    driver.status("n1").await;
    driver.state.clock.sleep(TIMEOUT).await;
    driver.failure().map_or(Ok(()), Err)
}

async fn serve(stream: DuplexStream, input: Bytes) -> Result<(), h2::Error> {
    let mut connection = h2::server::handshake(stream).await?;
    while let Some((request, respond)) = connection.accept().await.transpose()? {
        tokio::spawn(answer(request, respond, input.clone()));
    }
    Ok(())
}

async fn answer(request: Request<RecvStream>, mut respond: SendResponse<Bytes>, input: Bytes) -> Result<(), h2::Error> {
    let (head, mut requests) = request.into_parts();
    let method = head.uri.path().rsplit('/').next().unwrap_or_default();
    let mut stream = respond.send_response(Response::new(()), false)?;
    let (mut input, mut status) = (&input[..], 0);
    while let (0, [tag, length, rest @ ..]) = (status, input) {
        let message;
        (message, input) = rest.split_at(rest.len().min(usize::from(*length)));
        if METHODS[usize::from(tag & 7)] != method {
            continue;
        }
        if method == "Perform" {
            requests.data().await;
        }
        stream.send_data([&[0, 0, 0, 0, *length], message].concat().into(), false)?;
        status = u16::from(tag >> 3);
    }
    if status == 0 && matches!(method, "Perform" | "Consume" | "Listen") {
        return std::future::pending().await;
    }
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", status.into());
    stream.send_trailers(trailers)
}
