//! Checks a driver against the protocol, with stand-ins for nodes that are down or silent. No real system is needed.

use std::{
    collections::BTreeMap,
    net::Ipv4Addr,
    path::Path,
    sync::{Arc, Mutex},
    time::Duration,
};

use firedrill_core::base::lock;
use firedrill_proto::firedrill::v1::{
    DrainRequest, PerformRequest, ReadLogRequest, Session, SetUpRequest, perform_request::Kind,
    perform_response::Outcome,
};
use firedrill_workload::{STALL_MIN, payload};
use tokio::{
    io::AsyncReadExt as _,
    net::{TcpListener, TcpSocket},
    task::JoinSet,
    time::timeout,
};

use super::{Access, Driver, DriverNode};
use crate::SystemError;

const NODE: &str = "n1";
const LOG: &str = "l:0-0";
const TIMEOUT_MS: u32 = 1000;
/// Operations that hang at the same time.
const CONCURRENT: u64 = 100;
/// How long a call about a node that is down is given to succeed by mistake.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);
/// Bytes kept from each connection to the silent node.
const RECEIVED_MAX: u64 = 1 << 20;

/// The result of one check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CheckResult {
    /// The driver behaved as required.
    Passed,
    /// The check does not apply to this driver, for this reason.
    Skipped(&'static str),
    /// What the driver did instead.
    Failed(String),
}

/// Takes the description and result of each check.
pub type Report<'a> = &'a mut (dyn FnMut(&str, CheckResult) + Send);

fn require(holds: bool, problem: impl FnOnce() -> String) -> CheckResult {
    if holds {
        CheckResult::Passed
    } else {
        CheckResult::Failed(problem())
    }
}

/// Runs `command` and passes the description and result of each check to `report`. `ports` names the node's ports besides
/// `client`, and the driver's output goes to the file `log`. Stops when the driver breaks the protocol.
///
/// # Errors
/// Fails if a local socket cannot be opened.
pub async fn run(command: &[String], ports: &[String], log: &Path, report: Report<'_>) -> std::io::Result<()> {
    let (socket, nodes) = refusing_nodes([&NODE.to_owned()], ports)?;
    let started = Driver::start(command, nodes, log, &Access::default(), None).await;
    let problem = started.as_ref().err().map(SystemError::to_string);
    report(
        "prints its address and answers a ping",
        problem.map_or(CheckResult::Passed, CheckResult::Failed),
    );
    let Ok(driver) = started.map(Arc::new) else {
        return Ok(());
    };
    macro_rules! check {
        ($description:expr, $result:expr) => {
            let result = $result;
            if let Some(failure) = driver.failure() {
                report($description, CheckResult::Failed(failure));
                return Ok(());
            }
            report($description, result);
        };
    }
    check!(
        "no operation succeeds while the node is down",
        operations_fail(&driver).await
    );
    check!(
        "SetUp does not succeed while the node is down",
        set_up_fails(&driver).await
    );
    check!("a node that is down has no status", status_fails(&driver).await);
    check!(
        "a log on a node that is down is not read as empty",
        read_fails(&driver).await
    );
    check!("a broker that is down is not drained", drain_fails(&driver).await);

    let received = Arc::default();
    let mut silent = JoinSet::new();
    silent.spawn(receive_silently(socket.listen(1024)?, Arc::clone(&received)));
    let (outcomes, ping) = hang(&driver).await;
    let none_ok = outcomes.iter().all(|(_, outcome)| *outcome != Outcome::Ok);
    check!(
        "operations on a silent node end at their timeout, without success",
        require(none_ok, || "one was OK, but the node never answered".to_owned())
    );
    check!(
        "pings are answered while operations hang",
        require(ping < STALL_MIN, || format!(
            "a ping took {ping:?}; perform operations concurrently"
        ))
    );
    let sent_once = sent_once(&outcomes, &lock(&received));
    check!("a put is sent at most once, and not if it is FAILED", sent_once);
    report("exits when its standard input ends", exits(&driver).await);
    Ok(())
}

/// Returns nodes with a `client` port and these `ports`, all at one socket. It refuses connections until it listens.
pub(crate) fn refusing_nodes<'a>(
    names: impl IntoIterator<Item = &'a String>,
    ports: &[String],
) -> std::io::Result<(TcpSocket, Vec<DriverNode>)> {
    let socket = TcpSocket::new_v4()?;
    socket.bind((Ipv4Addr::LOCALHOST, 0).into())?;
    let address = socket.local_addr()?.to_string();
    let ports = ports.iter().cloned().chain(["client".to_owned()]);
    let ports = BTreeMap::from_iter(ports.map(|port| (port, address.clone())));
    let node = |name: &String| DriverNode {
        name: name.clone(),
        address: address.clone(),
        direct: ports.clone(),
        advertised: ports.clone(),
    };
    Ok((socket, names.into_iter().map(node).collect()))
}

fn body(item: u64) -> Vec<u8> {
    payload::encode(item, 64).to_vec()
}

async fn perform(driver: &Driver, kind: Kind, item: u64) -> Outcome {
    let request = PerformRequest {
        kind: kind.into(),
        node: NODE.to_owned(),
        address: driver.nodes[0].address.clone(),
        timeout_ms: TIMEOUT_MS,
        log: LOG.to_owned(),
        item,
        body: body(item),
        id: 0,
        connection: item + 1,
        session: Some(Session {
            user: format!("u{item}"),
            device: 1,
            group: String::new(),
            inbox: format!("u{item}"),
        }),
        ..PerformRequest::default()
    };
    let response = driver.state.operations.perform(request).await;
    response.map_or(Outcome::Unspecified, |response| response.outcome())
}

const fn has_only_sessions(driver: &Driver) -> bool {
    driver.features.sessions && !driver.features.reads && !driver.features.consumes
}

async fn operations_fail(driver: &Driver) -> CheckResult {
    let sessions = driver.features.sessions.then_some([Kind::Connect, Kind::Send]);
    let others = (!has_only_sessions(driver)).then_some([Kind::Put, Kind::Request]);
    let mut outcomes = Vec::new();
    for kind in sessions.into_iter().chain(others).flatten() {
        outcomes.push(perform(driver, kind, 0).await);
    }
    require(!outcomes.contains(&Outcome::Ok), || {
        "it answered OK; wait for the system's acknowledgement".to_owned()
    })
}

/// Checks that `call` hangs or returns UNAVAILABLE.
async fn unavailable<T>(
    driver: &Driver,
    method: &str,
    call: impl Future<Output = Result<T, tonic::Status>>,
) -> CheckResult {
    match timeout(CALL_TIMEOUT, call).await {
        Ok(Ok(_)) => return CheckResult::Failed(format!("{method} succeeded; return UNAVAILABLE")),
        Ok(Err(status)) if method == "SetUp" && status.code() == tonic::Code::Unimplemented => {
            return CheckResult::Skipped("it is not implemented");
        }
        Ok(Err(status)) => driver.state.expect_unavailable(method, &status),
        Err(_) => {}
    }
    CheckResult::Passed
}

async fn set_up_fails(driver: &Driver) -> CheckResult {
    if has_only_sessions(driver) {
        return CheckResult::Skipped("sessions may need no accounts");
    }
    let request = SetUpRequest {
        shards: [].into(),
        logs: vec![LOG.to_owned()],
        sessions: Vec::new(),
        ..SetUpRequest::default()
    };
    unavailable(driver, "SetUp", driver.rpc.clone().set_up(request)).await
}

async fn status_fails(driver: &Driver) -> CheckResult {
    if !driver.reports_status() {
        return CheckResult::Skipped("`reports_status` is not set");
    }
    let status = timeout(CALL_TIMEOUT, driver.status(NODE)).await.ok().flatten();
    require(status.is_none(), || {
        "GetReplicaStatus succeeded; return UNAVAILABLE".to_owned()
    })
}

async fn read_fails(driver: &Driver) -> CheckResult {
    if !driver.features.reads {
        return CheckResult::Skipped("`reads` is not set");
    }
    let read = async {
        let request = ReadLogRequest {
            log: LOG.to_owned(),
            node: String::new(),
        };
        driver.rpc.clone().read_log(request).await?.into_inner().message().await
    };
    unavailable(driver, "ReadLog", read).await
}

async fn drain_fails(driver: &Driver) -> CheckResult {
    if !driver.features.consumes {
        return CheckResult::Skipped("`consumes` is not set");
    }
    unavailable(driver, "Drain", driver.rpc.clone().drain(DrainRequest {})).await
}

/// Starts many puts, or connects, at once. Returns each item's outcome, and the round trip of a ping sent behind them.
async fn hang(driver: &Arc<Driver>) -> (Vec<(u64, Outcome)>, Duration) {
    let mut puts = JoinSet::new();
    let kind = if has_only_sessions(driver) {
        Kind::Connect
    } else {
        Kind::Put
    };
    for item in 1..=CONCURRENT {
        let driver = Arc::clone(driver);
        puts.spawn(async move { (item, perform(&driver, kind, item).await) });
    }
    driver.state.clock.sleep(Duration::from_millis(100)).await;
    let ping = driver.ping().await.unwrap_or(Duration::MAX);
    (puts.join_all().await, ping)
}

/// Accepts connections and keeps what arrives on each, without ever answering.
async fn receive_silently(listener: TcpListener, received: Arc<Mutex<Vec<Vec<u8>>>>) {
    let mut connections = JoinSet::new();
    while let Ok((stream, _)) = listener.accept().await {
        let received = Arc::clone(&received);
        lock(&received).push(Vec::new());
        let index = connections.len();
        connections.spawn(async move {
            let (mut stream, mut buffer) = (stream.take(RECEIVED_MAX), vec![0; 4096]);
            while let Ok(length @ 1..) = stream.read(&mut buffer).await {
                lock(&received)[index].extend(&buffer[..length]);
            }
        });
    }
}

fn sent_once(outcomes: &[(u64, Outcome)], received: &[Vec<u8>]) -> CheckResult {
    let copies = |item| {
        let body = body(item);
        let windows = received.iter().flat_map(|bytes| bytes.windows(body.len()));
        windows.filter(|window| *window == body).count()
    };
    let mut result = CheckResult::Skipped("no put reached the silent node");
    if copies(0) > 0 {
        return CheckResult::Failed("a put from while the node was down arrived later; turn off buffering".to_owned());
    }
    for (item, outcome) in outcomes {
        match (copies(*item), outcome) {
            (0, _) => {}
            (1, Outcome::Failed) => return CheckResult::Failed("a FAILED put arrived; answer UNKNOWN".to_owned()),
            (1, _) => result = CheckResult::Passed,
            (count, _) => return CheckResult::Failed(format!("a put arrived {count} times; turn off retries")),
        }
    }
    result
}

async fn exits(driver: &Driver) -> CheckResult {
    let state = &driver.state;
    lock(&state.process)
        .iter_mut()
        .for_each(|process| process.close_input());
    let exit = async {
        while lock(&state.process)
            .iter()
            .any(|process| process.exit_status().is_none())
        {
            state.clock.sleep(Duration::from_millis(20)).await;
        }
    };
    require(timeout(EXIT_TIMEOUT, exit).await.is_ok(), || {
        format!("it still ran after {EXIT_TIMEOUT:?}, so it would outlive a killed firedrill")
    })
}
