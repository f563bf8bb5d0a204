//! Tests the public drill API as a user would call it.

#[path = "../../../../target-service/examples/kill_leader.rs"]
#[expect(dead_code, reason = "the example's `main` is not used here")]
mod kill_leader;

use std::{
    fs,
    io::{BufRead as _, BufReader},
    net::{Ipv4Addr, TcpListener, TcpStream},
    panic::{AssertUnwindSafe, catch_unwind},
    path::Path,
    process::{Command, Stdio},
};

use firedrill::{
    drill::{Builder, Client, Cluster, Error, Request, Result, SendMessages, Target, millis, secs},
    fault::Kill,
};

use crate::common::{assert_drill_passes, echo, poll_until, processes_of, state_of};

/// Environment variable that makes the helper an echo server on this port.
const ECHO: &str = "FIREDRILL_TEST_ECHO";
/// Environment variable that makes the helper start a cluster and wait for a signal.
const WAITS: &str = "FIREDRILL_TEST_WAITS";

fn service() -> Builder {
    // By default, a busy host's delays after a heal would be a relapse that the wait for recovery did not see.
    let baseline = serde_json::json!({ "require": ["send.success >= 99%", "send.p99 < 1s", "deliver.p99 < 1s"], "timeout": "60s" });
    firedrill_chat::cluster()
        .scenario("steady_state", baseline)
        .field("shards", 2)
        .lag_p99(secs(1))
        .hold(secs(1))
}

/// Returns an external system of two echo servers, run by this test executable.
fn echo_cluster() -> Builder {
    let program = std::env::current_exe().expect("this test").display().to_string();
    Cluster::command([program.as_str(), "--exact", "api::in_a_role", "--nocapture"])
        .nodes(2)
        .env(ECHO, "{port:client}")
        .ready_tcp("client")
        .client(Client::Tcp)
        .lag_p99(secs(1))
        .hold(secs(1))
}

fn messages() -> SendMessages {
    SendMessages::per_second(60).users(20)
}

fn pings() -> Request {
    Request::per_second(60)
        .send("ping\n")
        .expect("ping")
        .timeout(millis(500))
}

/// Entry point of the helper processes, not a real test. Does nothing unless `ECHO` or `WAITS` is set.
#[test]
fn in_a_role() {
    if let Ok(port) = std::env::var(ECHO) {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port.parse().expect("a port"))).expect("its own port");
        for stream in listener.incoming() {
            std::thread::spawn(move || echo(stream.expect("a connection")));
        }
    }
    if std::env::var_os(WAITS).is_some() {
        let runtime = tokio::runtime::Runtime::new().expect("a runtime");
        runtime.block_on(async {
            let cluster = service().start().await.unwrap_or_else(|error| panic!("{error}"));
            println!("\nup {}", cluster.dir().display());
            std::future::pending::<()>().await;
        });
    }
}

/// Drops an unfinished cluster and removes the run directory that it keeps.
fn remove(cluster: Cluster) {
    let dir = cluster.dir().to_owned();
    drop(cluster);
    fs::remove_dir_all(dir).unwrap();
}

fn all_exited(pids: &[u32]) -> bool {
    pids.iter().all(|pid| state_of(*pid).is_none_or(|state| state == 'Z'))
}

#[tokio::test]
async fn kill_leader_example_passes() {
    assert_drill_passes(kill_leader::killed_leader_is_replaced).await;
}

#[tokio::test]
async fn killed_leader_recovers_and_pass_removes_run_dir() {
    assert_drill_passes(kill_a_leader).await;
}

async fn kill_a_leader() -> Result {
    let cluster = service().start().await?;
    let load = cluster.load(messages()).start().await?;
    load.steady(secs(1)).await?;
    let fault = cluster.kill(Target::Leader).await?;
    let id = fault.id().to_owned();
    assert_eq!(fault.targets().len(), 1, "{fault:?}");
    let recovery = fault.recovered(secs(60)).await?;
    assert!(recovery.time_to_recover < secs(60), "{recovery}");
    assert!(recovery.to_string().contains("time_to_recover"), "{recovery}");
    assert!(recovery.rows.iter().any(|row| row.class == "deliver"), "{recovery}");
    fault.heal().await?;
    let run = load.finish().await?;
    let last = run.recovery(&id).expect("the fault has metrics");
    assert!(last.rows.iter().all(|row| row.heals), "{last:?}");
    assert_eq!(run.analysis().history.faults.len(), 1);
    let dir = cluster.dir().to_owned();
    let verdict = run.verdict();
    drop(cluster);
    assert_eq!(dir.exists(), verdict.is_err(), "{verdict:?}");
    verdict
}

#[tokio::test]
async fn killed_majority_returns_never_recovered() {
    let cluster = service().start().await.unwrap();
    let load = cluster.load(messages()).start().await.unwrap();
    load.steady(secs(1)).await.unwrap();
    let fault = cluster.kill(Target::Majority).await.unwrap();
    let error = fault.recovered(secs(2)).await.unwrap_err();
    let Error::NeverRecovered { recovery, timeout } = &error else {
        panic!("{error}")
    };
    assert_eq!(*timeout, secs(2));
    assert!(recovery.time_to_recover > secs(3600), "{recovery}");
    assert!(error.to_string().contains("never"), "{error}");
    drop(fault);
    remove(cluster);
}

#[tokio::test]
async fn unsteady_load_is_inconclusive() {
    let cluster = echo_cluster()
        .scenario("steady_state", serde_json::json!({ "for": "1s", "timeout": "2s" }))
        .start()
        .await
        .unwrap();
    let never = Request::per_second(60).send("ping\n").expect("pong");
    let load = cluster.load(never).start().await.unwrap();
    let error = load.steady(secs(1)).await.unwrap_err();
    assert!(matches!(error, Error::Inconclusive(_)), "{error}");
    for told in [
        "steady state was not reached",
        "report.html",
        "reproduce: FIREDRILL_SEED=1 ",
    ] {
        assert!(error.to_string().contains(told), "{error}");
    }
    // Later calls return the same error.
    assert!(matches!(load.finish().await, Err(Error::Inconclusive(_))));
    let dir = cluster.dir().to_owned();
    drop(cluster);
    assert!(
        dir.join("report.html").is_file(),
        "the report of an inconclusive run is kept"
    );
    fs::remove_dir_all(dir).unwrap();
}

#[test]
fn panic_leaves_no_processes() {
    let mut captured = (Vec::new(), None);
    let told = catch_unwind(AssertUnwindSafe(|| {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        runtime.block_on(async {
            let cluster = service().start().await.unwrap();
            let load = cluster.load(messages()).start().await.unwrap();
            load.steady(secs(1)).await.unwrap();
            let _frozen = cluster.freeze(Target::AnyFollower).await.unwrap();
            captured = (processes_of(cluster.dir()), Some(cluster.dir().to_owned()));
            panic!("on purpose");
        });
    }));
    assert!(told.is_err());
    let (pids, dir) = captured;
    assert_eq!(pids.len(), 3, "{pids:?}");
    // The processes must be gone as soon as the cluster is dropped.
    assert!(all_exited(&pids), "{pids:?}");
    let dir = dir.unwrap();
    assert!(dir.join("report.html").is_file(), "the report is kept after a panic");
    fs::remove_dir_all(dir).unwrap();
}

#[tokio::test]
async fn two_clusters_run_concurrently() {
    assert_drill_passes(run_two_clusters).await;
}

async fn run_two_clusters() -> Result {
    let run_one = async || -> Result<Vec<u16>> {
        let cluster = echo_cluster().start().await?;
        let ports = cluster
            .nodes()
            .flat_map(|node| cluster.addresses(node))
            .map(|it| it.port());
        let ports: Vec<u16> = ports.collect();
        let load = cluster.load(pings()).start().await?;
        load.steady(secs(1)).await?;
        let fault = cluster.kill(Target::Node("n1".to_owned())).await?;
        fault.recovered(secs(60)).await?;
        load.finish().await?.verdict()?;
        Ok(ports)
    };
    let (a, b) = tokio::join!(run_one(), run_one());
    let (a, b) = (a?, b?);
    assert!(
        a.len() == 2 && b.len() == 2 && a.iter().all(|port| !b.contains(port)),
        "{a:?} {b:?}"
    );
    Ok(())
}

#[tokio::test]
async fn during_heals_fault_when_closure_ends() {
    assert_drill_passes(kill_during_closures).await;
}

async fn kill_during_closures() -> Result {
    let cluster = echo_cluster().start().await.unwrap();
    let address = cluster.addresses("n1")[0];
    let load = cluster.load(pings().probe(50)).start().await.unwrap();
    load.steady(secs(1)).await.unwrap();
    let recovery = cluster
        .during(Kill(Target::Node("n1".to_owned())), async |fault| {
            assert!(TcpStream::connect(address).is_err(), "the node is down");
            fault.recovered(secs(60)).await
        })
        .await
        .unwrap();
    assert_eq!(recovery.targets, ["n1"]);
    TcpStream::connect(address).expect("healed when the closure ends");
    // The closure's error is propagated and the fault is still healed.
    let result = cluster
        .during(Kill(Target::Node("n1".to_owned())), async |_| -> Result {
            Err(Error::Invalid("mine".to_owned()))
        })
        .await;
    assert!(matches!(result, Err(Error::Invalid(mine)) if mine == "mine"));
    TcpStream::connect(address).expect("healed when the closure fails");
    let run = load.finish().await?;
    assert_eq!(run.analysis().history.faults.len(), 2);
    run.verdict()
}

#[tokio::test]
async fn dropped_fault_is_healed() {
    let cluster = echo_cluster().start().await.unwrap();
    let address = cluster.addresses("n2")[0];
    let load = cluster.load(pings()).start().await.unwrap();
    load.steady(secs(1)).await.unwrap();
    drop(cluster.kill(Target::Node("n2".to_owned())).await.unwrap());
    assert!(poll_until(|| TcpStream::connect(address).is_ok()));
    remove(cluster);
}

#[tokio::test]
async fn invalid_and_out_of_order_calls_are_rejected() {
    let assert_rejected = |error: Error, expected: &str| {
        assert!(matches!(error, Error::Invalid(_) | Error::Missing(_)), "{error}");
        assert!(error.to_string().contains(expected), "{error}");
    };
    assert_rejected(echo_cluster().nodes(0).start().await.unwrap_err(), "nodes");
    let nowhere = Cluster::command(["/nowhere/at/all"]).client(Client::Tcp);
    let nowhere = nowhere.ready_tcp("client").start().await;
    assert_rejected(nowhere.unwrap_err(), "/nowhere/at/all");
    let cluster = echo_cluster().start().await.unwrap();
    let first = || Target::Node("n1".to_owned());
    assert_rejected(cluster.kill(first()).await.unwrap_err(), "steady");
    assert_rejected(
        cluster.load(SendMessages::per_second(5)).start().await.unwrap_err(),
        "send",
    );
    let load = cluster.load(pings()).start().await.unwrap();
    assert_rejected(cluster.kill(first()).await.unwrap_err(), "steady");
    load.steady(secs(1)).await.unwrap();
    assert_rejected(cluster.load(pings()).start().await.unwrap_err(), "once");
    assert_rejected(load.steady(secs(1)).await.unwrap_err(), "once");
    assert_rejected(cluster.kill(Target::Node("n9".to_owned())).await.unwrap_err(), "n9");
    cluster.kill(first()).await.unwrap().heal().await.unwrap();
    remove(cluster);
}

#[test]
fn ctrl_c_tears_down_and_exits() {
    let mut child = Command::new(std::env::current_exe().expect("this test"))
        .args(["--exact", "api::in_a_role", "--nocapture"])
        .env(WAITS, "yes")
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .expect("it starts");
    let lines = BufReader::new(child.stdout.take().expect("it is piped")).lines();
    let dir = lines
        .map_while(std::result::Result::ok)
        .find_map(|line| Some(line.strip_prefix("up ")?.to_owned()));
    let dir = dir.expect("it came up");
    let pids = processes_of(Path::new(&dir));
    assert_eq!(pids.len(), 3, "{pids:?}");
    let pid = nix::unistd::Pid::from_raw(child.id().try_into().expect("a pid"));
    nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGINT).expect("it is our child");
    assert_eq!(child.wait().expect("it is our child").code(), Some(130));
    assert!(all_exited(&pids), "{pids:?}");
    // The process exited in the middle of a drill, so its run directory was kept.
    let _ = fs::remove_dir_all(dir);
}
