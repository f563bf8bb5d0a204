//! Connections and processes, timed against the virtual clock.

use std::{io::ErrorKind, sync::Arc, time::Duration};

use firedrill_backend::LinkRule;
use firedrill_core::base::{RngStreams, RunClock};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    time::{Instant, timeout},
};
use tracing::Dispatch;

use crate::{
    clocks::NodeClock,
    connection::{Connection, LATENCY, Link, Side, SimSocket},
    network::Network,
    process::Process,
};

const LONG: Duration = Duration::from_secs(60);

/// A connected client and server.
struct Pair {
    clock: RunClock,
    link: Arc<Link>,
    client: SimSocket,
    server: SimSocket,
    client_process: Arc<Process>,
}

impl Pair {
    fn new() -> Self {
        let (clock, network) = (RunClock::start_virtual(), Arc::new(Network::default()));
        let link = Arc::new(Link::new(["up", "down"].map(|it| RngStreams::new(1).stream(it))));
        let process = || Process::new(Arc::clone(&network), NodeClock::new(Instant::now()), Dispatch::none());
        let (connection, client_process) = (Connection::open_unlimited(0, &link, false), process());
        Self {
            clock,
            link,
            client: SimSocket::new(Arc::clone(&connection), Side::Client, client_process.clone()),
            server: SimSocket::new(connection, Side::Server, process()),
            client_process,
        }
    }

    fn set(&self, change: impl FnOnce(&mut LinkRule)) {
        let mut rule = LinkRule::default();
        change(&mut rule);
        self.link.set(Side::Client, rule, self.clock);
    }

    /// Returns the milliseconds that `count` bytes take from the client to the server.
    async fn transfer_ms(&mut self, count: usize) -> f64 {
        let began = self.clock.now();
        self.client.write_all(&vec![7; count]).await.unwrap();
        self.server.read_exact(&mut vec![0; count]).await.unwrap();
        self.clock.now().as_millis_f64() - began.as_millis_f64()
    }
}

#[tokio::test(start_paused = true)]
async fn delay_and_bandwidth_take_their_time() {
    let mut pair = Pair::new();
    assert_eq!(pair.transfer_ms(100_000).await, 1.0);
    pair.set(|rule| rule.delay = 40 * LATENCY);
    assert_eq!(pair.transfer_ms(1).await, 41.0);
    pair.set(|rule| rule.bytes_per_s = Some(10_000));
    let ms = pair.transfer_ms(100_000).await;
    assert!((9900.0..=10_010.0).contains(&ms), "{ms}");
}

#[tokio::test(start_paused = true)]
async fn cut_holds_one_direction_until_the_heal() {
    let mut pair = Pair::new();
    pair.set(|rule| rule.cut = true);
    pair.client.write_u8(1).await.unwrap();
    pair.client.shutdown().await.unwrap();
    assert!(timeout(LONG, pair.server.read_u8()).await.is_err());
    pair.server.write_u8(2).await.unwrap();
    assert_eq!(pair.client.read_u8().await.unwrap(), 2);
    pair.set(|_| ());
    let mut received = Vec::new();
    pair.server.read_to_end(&mut received).await.unwrap();
    assert_eq!(received, [1]);
}

#[tokio::test(start_paused = true)]
async fn jitter_and_loss_never_reorder() {
    let mut pair = Pair::new();
    pair.set(|rule| (rule.jitter, rule.loss_percent) = (100 * LATENCY, 30));
    let sent: Vec<u8> = (0..=255).collect();
    for byte in &sent {
        pair.client.write_u8(*byte).await.unwrap();
        pair.clock.sleep(LATENCY).await;
    }
    let mut received = vec![0; sent.len()];
    pair.server.read_exact(&mut received).await.unwrap();
    assert_eq!(received, sent);
}

#[tokio::test(start_paused = true)]
async fn frozen_process_is_silent_and_killed_process_closes() {
    let mut pair = Pair::new();
    pair.client_process.freeze();
    assert!(timeout(LONG, pair.client.write_u8(1)).await.is_err());
    assert!(timeout(LONG, pair.server.read_u8()).await.is_err());
    pair.client_process.end();
    let error = pair.server.read_u8().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::UnexpectedEof);
}
