//! Serves the metrics of this process's runs in the OpenMetrics text format.

use std::{collections::VecDeque, convert::Infallible, fmt, io, net::SocketAddr, sync::Mutex, time::Duration};

use firedrill_core::base::{Nanos, RunClock, lock};
use hyper::{Response, StatusCode, header::CONTENT_TYPE, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, text},
    metrics::MetricType,
    registry::Registry,
};
use tokio::{
    net::{TcpListener, TcpStream},
    sync::watch,
    task::JoinSet,
};

use crate::metrics::{Kind, METRICS, RunSeries};

const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
/// The number of most recent runs that are served.
const RUNS_MAX: usize = 16;
/// How long a finished run is served, so that its last values do not look like those of later runs.
const RETENTION: Duration = Duration::from_secs(90);
const CONNECTIONS_MAX: usize = 32;
/// Time limit of a connection, which serves one request.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause after a failed `accept`, or while all connections are in use.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// The scrape interval that is assumed until two scrapes have shown it.
const ASSUMED_INTERVAL: Duration = Duration::from_secs(15);
const INTERVAL_MAX: Duration = Duration::from_secs(60);
/// How late a scrape may be.
const SCRAPE_MARGIN: Duration = Duration::from_secs(1);

/// The runs to serve; `None` until an endpoint exists.
static RUNS: Mutex<Option<VecDeque<RunSeries>>> = Mutex::new(None);

pub(crate) fn is_listening() -> bool {
    lock(&RUNS).is_some()
}

/// Serves a run's series, if this process has an endpoint.
pub(crate) fn publish(series: RunSeries) {
    if let Some(runs) = lock(&RUNS).as_mut() {
        if runs.len() >= RUNS_MAX {
            runs.pop_front();
        }
        runs.push_back(series);
    }
}

/// When the last scrape began, and the time since the one before it.
type LastScrape = Option<(Nanos, Duration)>;

/// An HTTP server with the path `/metrics`. It serves the runs that this process starts later, until the process exits.
#[derive(Debug)]
pub struct MetricsEndpoint {
    address: SocketAddr,
    clock: RunClock,
    scrapes: watch::Receiver<LastScrape>,
}

impl MetricsEndpoint {
    /// Starts the server on its own thread.
    ///
    /// # Errors
    /// Fails if the address cannot be bound.
    pub fn listen(address: SocketAddr) -> io::Result<Self> {
        let listener = std::net::TcpListener::bind(address)?;
        listener.set_nonblocking(true)?;
        let (address, clock) = (listener.local_addr()?, RunClock::start());
        let (scraped, scrapes) = watch::channel(None);
        let serve = move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            runtime.block_on(serve(listener, clock, scraped))
        };
        std::thread::Builder::new().name("metrics".to_owned()).spawn(serve)?;
        lock(&RUNS).get_or_insert_default();
        Ok(Self {
            address,
            clock,
            scrapes,
        })
    }

    /// Returns the bound address.
    #[must_use]
    pub const fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the time within which the next scrape is due, or `None` if nothing is scraping regularly.
    #[must_use]
    pub fn next_scrape_within(&self) -> Option<Duration> {
        let (last, interval) = (*self.scrapes.borrow())?;
        let left = last
            .plus(interval.min(INTERVAL_MAX) + SCRAPE_MARGIN)
            .since(self.clock.now());
        (!left.is_zero()).then_some(left)
    }

    /// Waits until a scrape that begins after this call has been answered.
    pub async fn scraped(&self) {
        let now = self.clock.now();
        let mut scrapes = self.scrapes.clone();
        // An error means that the server has stopped.
        let _ = scrapes.wait_for(|last| last.is_some_and(|(at, _)| at >= now)).await;
    }
}

async fn serve(listener: std::net::TcpListener, clock: RunClock, scraped: watch::Sender<LastScrape>) -> io::Result<()> {
    let listener = TcpListener::from_std(listener)?;
    let mut connections = JoinSet::new();
    loop {
        while connections.try_join_next().is_some() {}
        if connections.len() < CONNECTIONS_MAX
            && let Ok((stream, _)) = listener.accept().await
        {
            connections.spawn(tokio::time::timeout(
                CONNECTION_TIMEOUT,
                answer(stream, clock, scraped.clone()),
            ));
        } else {
            clock.sleep(ACCEPT_PAUSE).await;
        }
    }
}

async fn answer(stream: TcpStream, clock: RunClock, scraped: watch::Sender<LastScrape>) {
    let began = Mutex::new(None);
    let service = service_fn(|request| {
        let mut response = Response::new("firedrill serves its metrics at /metrics\n".to_owned());
        if request.uri().path() == "/metrics" {
            *lock(&began) = Some(clock.now());
            let runs = lock(&RUNS)
                .iter()
                .flatten()
                .filter(|run| run.age() < RETENTION)
                .cloned()
                .collect();
            *response.body_mut() = encode(runs);
            let content_type = hyper::header::HeaderValue::from_static(OPEN_METRICS);
            response.headers_mut().insert(CONTENT_TYPE, content_type);
        } else {
            *response.status_mut() = StatusCode::NOT_FOUND;
        }
        std::future::ready(Ok::<_, Infallible>(response))
    });
    // The end of the connection shows that the response has been written.
    let connection = http1::Builder::new()
        .keep_alive(false)
        .serve_connection(TokioIo::new(stream), service);
    if connection.await.is_ok()
        && let Some(at) = *lock(&began)
    {
        scraped.send_modify(|last| *last = Some((at, last.map_or(ASSUMED_INTERVAL, |(earlier, _)| at.since(earlier)))));
    }
}

/// Returns the exposition of `runs`.
pub(crate) fn encode(runs: Vec<RunSeries>) -> String {
    let (mut registry, mut body) = (Registry::default(), String::new());
    registry.register_collector(Box::new(Runs(runs)));
    // Writing to a String never fails.
    let _ = text::encode(&mut body, &registry);
    body
}

#[derive(Debug)]
struct Runs(Vec<RunSeries>);

impl Collector for Runs {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        for metric in METRICS {
            let kind = match metric.kind {
                Kind::Counter => MetricType::Counter,
                Kind::Gauge => MetricType::Gauge,
                Kind::Histogram => MetricType::Histogram,
            };
            let name = metric.prometheus_name();
            let mut family = encoder.encode_descriptor(&name, metric.description, None, kind)?;
            self.0.iter().try_for_each(|run| run.encode(metric, &mut family))?;
        }
        Ok(())
    }
}
