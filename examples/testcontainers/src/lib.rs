//! A vote counter built with axum and Redis. It does not depend on firedrill.

use std::{io, net::SocketAddr, time::Duration};

use axum::{Router, extract::State, http::StatusCode, routing::get};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::TcpStream,
};

/// Timeout for a Redis request, after which the service responds with 503.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum length of a Redis reply, in bytes.
const REPLY_MAX: u64 = 1024;

/// Returns the router. `POST /votes` adds a vote and `GET /votes` only reads. Both respond with the count, or with 503.
pub fn service(store: SocketAddr) -> Router {
    Router::new().route("/votes", get(votes).post(vote)).with_state(store)
}

async fn vote(State(store): State<SocketAddr>) -> Result<String, StatusCode> {
    count(store, 1).await
}

async fn votes(State(store): State<SocketAddr>) -> Result<String, StatusCode> {
    count(store, 0).await
}

async fn count(store: SocketAddr, more: u32) -> Result<String, StatusCode> {
    match tokio::time::timeout(REQUEST_TIMEOUT, ask(store, more)).await {
        Ok(Ok(votes)) => Ok(votes),
        _ => Err(StatusCode::SERVICE_UNAVAILABLE),
    }
}

async fn ask(store: SocketAddr, more: u32) -> io::Result<String> {
    let mut stream = TcpStream::connect(store).await?;
    stream.write_all(format!("INCRBY votes {more}\r\n").as_bytes()).await?;
    let mut answer = String::new();
    BufReader::new(stream).take(REPLY_MAX).read_line(&mut answer).await?;
    match answer.trim_end().strip_prefix(':') {
        Some(votes) => Ok(votes.to_owned()),
        None => Err(io::Error::other(format!("unexpected reply from Redis: {answer:?}"))),
    }
}
