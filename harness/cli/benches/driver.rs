//! Measures what the driver protocol costs: the built-in Redis client in this process, against the same client behind
//! `firedrill.v1.Driver` in another process. Redis answers quickly, so the protocol's share is as large as it gets.

#[expect(dead_code, reason = "this benchmark needs only part of it")]
mod common;

use std::{
    io::Read as _,
    net::SocketAddr,
    process::{ExitCode, Stdio},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use common::{About, Bench, Result, Table};
use firedrill::{
    base::stats::median,
    system::{
        clients::{self, ClientNode},
        driver::{ClientSettings, Driver, DriverNode},
    },
    workload::{
        RequestSpec, Route,
        client::{OpClient, Put},
        payload,
    },
};
use firedrill_proto::firedrill::v1::{
    self as wire, PerformRequest, PerformResponse, driver_server::DriverServer, perform_request::Kind,
    perform_response::Outcome,
};
use tokio::{net::TcpListener, process::Command, sync::mpsc, task::JoinSet};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming, transport::server::TcpIncoming};

const ABOUT: About = About {
    name: "driver",
    measures: "puts per second to one Redis server, in process and through a driver",
};
/// The first argument with which this program is the driver.
const AS_DRIVER: &str = "--as-driver";
const IN_FLIGHT: usize = 64;

static NEXT_ITEM: AtomicU64 = AtomicU64::new(1);

fn main() -> ExitCode {
    match &std::env::args().collect::<Vec<_>>()[1..] {
        [role, address] if role == AS_DRIVER => serve(address).map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS),
        _ => common::main(&ABOUT, measure),
    }
}

fn redis_client(address: SocketAddr) -> Result<Arc<dyn OpClient>> {
    let node = ClientNode {
        name: "n1".to_owned(),
        address,
        peer_address: None,
        tls: None,
    };
    Ok((clients::find("redis").ok_or("no Redis client")?.open)(
        vec![node],
        &RequestSpec::default(),
    ))
}

async fn measure(bench: &Bench) -> Result<()> {
    let address = TcpListener::bind("127.0.0.1:0").await?.local_addr()?;
    let _server = Command::new("redis-server")
        .args([
            "--bind",
            "127.0.0.1",
            "--save",
            "",
            "--port",
            &address.port().to_string(),
        ])
        .current_dir(bench.dir.path())
        .stdout(Stdio::null())
        .kill_on_drop(true)
        .spawn()
        .map_err(|error| format!("failed to run redis-server: {error}"))?;
    bench.clock.sleep(Duration::from_secs(1)).await;
    let command = [
        std::env::current_exe()?.display().to_string(),
        AS_DRIVER.to_owned(),
        address.to_string(),
    ];
    let node = DriverNode {
        name: "n1".to_owned(),
        ..DriverNode::default()
    };
    let log = bench.dir.path().join("driver.log");
    let driver = Driver::start(&command, vec![node], &log, &Default::default(), None).await?;
    let through_driver = Arc::new(driver).client(ClientSettings {
        timeout: Duration::from_secs(5),
        set_up_timeout: Duration::ZERO,
        subscribe_timeout: firedrill::workload::client::SUBSCRIBE_TIMEOUT,
        guarantee: firedrill::history::Guarantee::STRICTEST,
    });
    let in_process = redis_client(address)?;
    let mut table = Table::new(
        format!("Puts of 64 bytes per second, with {IN_FLIGHT} in flight"),
        &["round", "in process", "through a driver", "ratio"],
    );
    let mut ratios = Vec::new();
    for round in 1..=bench.args.rounds(1, 10) {
        let (inside, outside) = (rate(bench, &in_process).await?, rate(bench, &through_driver).await?);
        ratios.push(outside / inside);
        let ratio = format!("{:.2}", outside / inside);
        table.row(
            round.to_string(),
            [format!("{inside:.0}"), format!("{outside:.0}"), ratio],
        );
    }
    ratios.sort_by(f64::total_cmp);
    table.note(format!("Median ratio: {:.2}.", median(&ratios).unwrap_or(f64::NAN)));
    bench.print(&table);
    Ok(())
}

/// Returns the acknowledged puts of one second.
async fn rate(bench: &Bench, client: &Arc<dyn OpClient>) -> Result<f64> {
    let (clock, began) = (bench.clock, bench.clock.now());
    let mut senders = JoinSet::new();
    for _ in 0..IN_FLIGHT {
        let client = Arc::clone(client);
        senders.spawn(async move {
            let mut puts = 0.0;
            while clock.now().since(began) < Duration::from_secs(1) {
                let item = NEXT_ITEM.fetch_add(1, Ordering::Relaxed);
                let (log, body) = ("l:0".to_owned(), payload::encode(item, 64));
                let result = client.put(&Put { item, log, body }, &Route::default()).await.result;
                result.map_err(|failure| failure.reason)?;
                puts += 1.0;
            }
            Ok(puts)
        });
    }
    let puts: std::result::Result<f64, String> = senders.join_all().await.into_iter().sum();
    Ok(puts? / clock.now().since(began).as_secs_f64())
}

#[tokio::main(flavor = "current_thread")]
async fn serve(address: &str) -> Result<()> {
    std::thread::spawn(|| std::process::exit(std::io::stdin().read(&mut [0]).map_or(1, |_| 0)));
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    println!("{}", listener.local_addr()?);
    let service = DriverServer::new(RedisDriver(redis_client(address.parse()?)?));
    let incoming = TcpIncoming::from(listener).with_nodelay(Some(true));
    Ok(tonic::transport::Server::builder()
        .serve_with_incoming(service, incoming)
        .await?)
}

struct RedisDriver(Arc<dyn OpClient>);

type Reply<T> = std::result::Result<Response<T>, Status>;
type Items<T> = ReceiverStream<std::result::Result<T, Status>>;

async fn answer(client: &dyn OpClient, request: PerformRequest) -> PerformResponse {
    let (id, is_ping) = (request.id, request.kind() == Kind::Ping);
    let (item, log, body) = (request.item, request.log, request.body.into());
    let is_ok = is_ping
        || client
            .put(&Put { item, log, body }, &Route::default())
            .await
            .result
            .is_ok();
    PerformResponse {
        id,
        outcome: if is_ok { Outcome::Ok } else { Outcome::Unknown }.into(),
        ..PerformResponse::default()
    }
}

fn unimplemented<T>() -> Reply<T> {
    Err(Status::unimplemented("only Perform is measured"))
}

#[tonic::async_trait]
impl wire::driver_server::Driver for RedisDriver {
    type PerformStream = Items<PerformResponse>;
    type ConsumeStream = Items<wire::ConsumedMessage>;
    type ReadLogStream = Items<wire::StoredItem>;
    type ListenStream = Items<wire::ConnectionEvent>;

    async fn listen(&self, _: Request<wire::ListenRequest>) -> Reply<Self::ListenStream> {
        unimplemented()
    }

    async fn perform(&self, request: Request<Streaming<PerformRequest>>) -> Reply<Self::PerformStream> {
        let (client, mut requests) = (Arc::clone(&self.0), request.into_inner());
        let (responses, stream) = mpsc::channel(IN_FLIGHT);
        tokio::spawn(async move {
            while let Ok(Some(request)) = requests.message().await {
                let (client, responses) = (Arc::clone(&client), responses.clone());
                tokio::spawn(async move { responses.send(Ok(answer(&*client, request).await)).await });
            }
        });
        Ok(Response::new(ReceiverStream::new(stream)))
    }

    async fn configure(&self, _: Request<wire::ConfigureRequest>) -> Reply<wire::DriverFeatures> {
        unimplemented()
    }

    async fn set_up(&self, _: Request<wire::SetUpRequest>) -> Reply<wire::SetUpResponse> {
        unimplemented()
    }

    async fn consume(&self, _: Request<wire::ConsumeRequest>) -> Reply<Self::ConsumeStream> {
        unimplemented()
    }

    async fn drain(&self, _: Request<wire::DrainRequest>) -> Reply<wire::DrainResponse> {
        unimplemented()
    }

    async fn read_log(&self, _: Request<wire::ReadLogRequest>) -> Reply<Self::ReadLogStream> {
        unimplemented()
    }

    async fn get_replica_status(&self, _: Request<wire::GetReplicaStatusRequest>) -> Reply<wire::ReplicaStatus> {
        unimplemented()
    }
}
