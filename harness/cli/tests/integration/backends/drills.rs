//! Tests the drill API as a user would call it. It behaves the same on every backend and leaves nothing behind.

#[path = "../../../examples/kept_writes.rs"]
#[expect(dead_code, reason = "the example's `main` is not used here")]
mod kept_writes;
#[path = "../../../../../target-service/examples/kill_leader.rs"]
#[expect(dead_code, reason = "the example's `main` is not used here")]
mod kill_leader;

use std::{
    assert_matches, fs,
    net::TcpStream,
    panic::{AssertUnwindSafe, catch_unwind},
    path::Path,
    process::Command,
    sync::Mutex,
};

use firedrill::{
    backend::journal,
    drill::{Builder, Client, Cluster, Error, Operations, Plane, Request, Result, SendMessages, Target, millis, secs},
    fault::Kill,
};
use nix::sys::signal::Signal;
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

pub(super) use self::kill_leader::killed_leader_is_replaced as kill_leader_example_passes;
use super::{
    cli::{Running, poll_until, processes_of},
    roles::{ROLE, program},
};
use crate::runner::{dir_in, drill_name};

/// Names the drill and shortens it.
pub(super) fn brief(system: Builder) -> Builder {
    let system = system.scenario("status_interval", "100ms");
    system.name(&drill_name()).lag_p99(secs(1)).hold(secs(1))
}

/// Configures two echo nodes.
pub(super) fn two_nodes(system: Builder) -> Builder {
    brief(system).nodes(2).ready_tcp("client").client(Client::Tcp)
}

fn echo_cluster(backend: &str) -> Builder {
    // The arguments are for `processes_of`. The relay echoes on its second address.
    let system = two_nodes(Cluster::command([&program(), "{dir}", "__node"])).backend(backend);
    let system = system.ports(["client", "other"]);
    system.env(ROLE, "relay {listen:other} {listen:client}")
}

fn pings() -> Request {
    let pings = Request::per_second(60).send("ping\n").expect("ping");
    pings.timeout(millis(500))
}

pub(super) fn n1() -> Target {
    Target::Node("n1".to_owned())
}

/// Returns the message of a drill that must fail, and passes any other error on.
pub(super) fn failure(result: Result) -> Result<String> {
    match result.expect_err("the drill passed") {
        Error::Failed(message) => Ok(message),
        error => Err(error),
    }
}

#[track_caller]
pub(super) fn assert_rejected<T: std::fmt::Debug>(result: Result<T>, expected: &str) {
    let error = result.unwrap_err();
    assert_matches!(error, Error::Invalid(_) | Error::Missing(_));
    assert!(error.to_string().contains(expected), "{error}");
}

pub(super) async fn redis_example_keeps_acked_writes_only_with_aof(has_aof: bool) -> Result {
    if has_aof {
        let options = ["--appendonly", "yes", "--appendfsync", "always"].map(str::to_owned);
        return kept_writes::acked_writes_survive_kills(&options).await;
    }
    let message = failure(kept_writes::acked_writes_survive_kills(&[]).await)?;
    assert!(message.contains("lost-acked"), "{message}");
    fs::remove_dir_all(dir_in(&message).unwrap()).unwrap();
    Ok(())
}

#[cfg(feature = "docker")]
pub(super) async fn chat_recovers_in_containers() -> Result {
    let system = brief(firedrill_chat::cluster()).backend("docker").field("shards", 1);
    let system = system.program(env!("CARGO_BIN_EXE_firedrill"));
    let cluster = system.start().await?;
    let load = cluster.load(SendMessages::per_second(60).users(20)).start().await?;
    load.steady(secs(1)).await?;
    let isolated = cluster.isolate(Target::Leader, Plane::Peer).await?;
    let recovery = isolated.recovered(secs(60)).await?;
    assert!(
        recovery.rows.iter().any(|row| row.class.name() == "deliver"),
        "{recovery}"
    );
    isolated.heal().await?;
    cluster.kill(Target::Leader).await?.heal().await?;
    load.finish().await?.verdict()
}

pub(super) async fn concurrent_drills_heal_when_closure_ends(backend: &str) -> Result {
    let drill = || kill_during_closure(echo_cluster(backend));
    let (one, other) = tokio::join!(drill(), drill());
    one.and(other)
}

pub(super) async fn kill_during_closure(system: Builder) -> Result {
    let cluster = system.start().await?;
    let address = cluster.addresses("n1")[0];
    let load = cluster.load(pings().probe(50)).start().await?;
    load.steady(secs(1)).await?;
    let recovery = cluster.during(Kill(n1()), async |fault| {
        assert!(TcpStream::connect(address).is_err(), "the node is down");
        fault.recovered(secs(60)).await
    });
    let recovery = recovery.await?;
    assert_eq!(recovery.targets, ["n1"]);
    assert!(recovery.time_to_recover < secs(60), "{recovery}");
    assert!(recovery.to_string().contains("time_to_recover"), "{recovery}");
    TcpStream::connect(address).expect("healed when the closure ends");
    let run = load.finish().await?;
    run.verdict()?;
    let [fault] = &run.analysis().history.faults[..] else {
        panic!("expected one fault")
    };
    assert!(run.recovery(&fault.id).unwrap().rows.iter().all(|row| row.heals));
    let dir = cluster.dir().to_owned();
    drop(cluster);
    assert!(!dir.exists(), "a pass removes the directory");
    Ok(())
}

pub(super) async fn closure_workload_meets_client_faults(backend: &str) -> Result {
    isolate_from_closure(echo_cluster(backend)).await
}

pub(super) async fn isolate_from_closure(system: Builder) -> Result {
    let cluster = system.start().await?;
    let address = cluster.client_address("n1")?;
    // The first operation uses a connection of the test's runtime.
    let first = Mutex::new(tokio::net::TcpStream::connect(address).await.ok());
    let pings = Operations::per_second(60, async move |id| {
        let first = first.lock().unwrap().take();
        let mut stream = match first {
            Some(stream) => stream,
            None => tokio::net::TcpStream::connect(address).await?,
        };
        stream.write_u64(id).await?;
        assert_eq!(stream.read_u64().await?, id);
        Ok(())
    });
    let load = cluster.load(pings.timeout(millis(500))).start().await?;
    load.steady(secs(1)).await?;
    let fault = cluster.isolate(n1(), Plane::Client).await?;
    let id = fault.id().to_owned();
    // The cut must be long beside the lag of a busy host, which lowers the proven downtime.
    assert!(fault.recovered(secs(3)).await.is_err(), "the closure is cut off");
    fault.heal().await?;
    let run = load.finish().await?;
    run.verdict()?;
    assert!(run.recovery(&id).unwrap().downtime > secs(1), "{run}");
    Ok(())
}

pub(super) async fn invalid_calls_are_rejected_and_a_lasting_outage_is_reported() -> Result {
    assert_rejected(echo_cluster("process").nodes(0).start().await, "nodes");
    let nowhere = two_nodes(Cluster::command(["/nowhere/at/all"]));
    assert_rejected(nowhere.start().await, "/nowhere/at/all");
    let cluster = echo_cluster("process").start().await?;
    assert_rejected(cluster.kill(n1()).await, "steady");
    assert_rejected(cluster.load(SendMessages::per_second(5)).start().await, "send");
    let load = cluster.load(pings()).start().await?;
    assert_rejected(cluster.kill(n1()).await, "steady");
    load.steady(secs(1)).await?;
    assert_rejected(cluster.load(pings()).start().await, "once");
    assert_rejected(load.steady(secs(1)).await, "once");
    assert_rejected(cluster.kill(Target::Node("n9".to_owned())).await, "n9");

    let is_up = || TcpStream::connect(cluster.addresses("n1")[0]).is_ok();
    let failing = cluster.during(Kill(n1()), async |_| -> Result {
        Err(Error::Invalid("mine".to_owned()))
    });
    assert_rejected(failing.await, "mine");
    assert!(is_up(), "healed when the closure fails");

    let fault = cluster.kill(Target::All).await?;
    let error = fault.recovered(secs(2)).await.unwrap_err();
    let Error::NeverRecovered { recovery, timeout } = &error else {
        panic!("{error}")
    };
    assert!(*timeout == secs(2) && recovery.time_to_recover > secs(3600), "{error}");
    assert!(error.to_string().contains("never") && !is_up(), "{error}");
    drop(fault);
    poll_until(is_up);
    Ok(())
}

pub(super) async fn unsteady_load_is_inconclusive() -> Result {
    let system = echo_cluster("process").scenario("steady_state", json!({ "for": "1s", "timeout": "2s" }));
    let cluster = system.start().await?;
    let load = cluster.load(pings().expect("pong")).start().await?;
    let error = load.steady(secs(1)).await.unwrap_err();
    assert_matches!(error, Error::Inconclusive(_));
    let message = error.to_string();
    for part in ["steady state was not reached", "reproduce: FIREDRILL_SEED=1 "] {
        assert!(message.contains(part), "{message}");
    }
    // Later calls return the same error.
    assert_matches!(load.finish().await, Err(Error::Inconclusive(_)));
    drop(cluster);
    assert!(dir_in(&message).unwrap().join("report.html").is_file(), "it is kept");
    Ok(())
}

/// Asserts that an aborted drill left only its directory.
fn assert_only_dir_remains(dir: &Path) {
    assert_eq!(processes_of(dir), [0; 0]);
    assert_eq!(journal::read(&dir.join("undo.journal")).unwrap().outstanding, []);
}

pub(super) fn panic_leaves_nothing_behind(backend: &str) {
    let mut dir = None;
    let drill = async {
        let cluster = echo_cluster(backend).start().await.unwrap();
        let load = cluster.load(pings()).start().await.unwrap();
        load.steady(secs(1)).await.unwrap();
        let _frozen = cluster.freeze(n1()).await.unwrap();
        assert!(processes_of(cluster.dir()).len() >= 2);
        dir = Some(cluster.dir().to_owned());
        panic!("on purpose");
    };
    // Cleanup must not need the test's only thread, and must be complete once the cluster has been dropped.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    assert!(catch_unwind(AssertUnwindSafe(|| runtime.unwrap().block_on(drill))).is_err());
    let dir = dir.expect("the drill reached the intended panic");
    assert_only_dir_remains(&dir);
    assert!(dir.join("report.html").is_file(), "the report is kept after a panic");
}

/// Starts a drill and waits to be interrupted.
pub(super) async fn run_until_interrupted(backend: &str, name: &str) {
    let cluster = echo_cluster(backend).name(name).start().await.unwrap();
    eprintln!("{}", cluster.dir().display());
    std::future::pending::<()>().await;
}

pub(super) fn ctrl_c_leaves_nothing_behind(backend: &str) {
    let mut drill = Running::of(Command::new(program()).env(ROLE, format!("drill {backend} {}", drill_name())));
    let dir = drill.until(&drill_name());
    assert!(processes_of(dir.as_ref()).len() >= 2);
    drill.signal(Signal::SIGINT);
    assert_eq!(drill.wait(), Some(130));
    assert_only_dir_remains(dir.as_ref());
}
