//! Tests drills whose workload is the test's own closures.

#[path = "../../examples/kv_store.rs"]
mod kv_store;
#[path = "../../examples/lost_writes.rs"]
#[expect(dead_code, reason = "the example's `main` is not used here")]
mod lost_writes;

use std::{
    collections::BTreeMap,
    fs,
    future::pending,
    net::SocketAddr,
    sync::{Arc, Mutex, mpsc},
};

use firedrill::{
    base::RunClock,
    check::Verdict,
    drill::{Builder, Cluster, Error, Failure, Operations, Plane, Request, Result, Run, Target, millis, secs},
    history::Outcome,
};
use firedrill_proto::chat::v1::{Caller, HistoryRequest, SendRequest};
use serde_json::json;
use target_service::{
    chat::ids::conversation_id,
    client::{CallError, ChannelOptions, Channels, Client},
};

use self::lost_writes::{acked_writes_survive_a_kill, http};
use crate::common::{Bench, WAIT_TIMEOUT, assert_drill_passes, assert_output, poll_until};

/// Entry point of the store's process, not a real test.
#[test]
fn as_store() {
    if std::env::args().any(|arg| arg == "--listen") {
        kv_store::main().unwrap();
    }
}

/// Returns one node of the example store, run by this test executable. The test runner takes the store's arguments
/// for filters.
fn store(options: &[&str]) -> Builder {
    let program = std::env::current_exe().unwrap().display().to_string();
    let role = [program.as_str(), "--exact", "closures::as_store", "--"];
    let arguments = ["--listen", "{listen:client}", "--data", "{dir}/data"];
    let store = Cluster::command([&role, &arguments, options].concat()).nodes(1);
    store.ready_http("/healthz").lag_p99(secs(1)).hold(secs(1))
}

/// Runs `operations` without faults. Returns the run after checking that `firedrill check` agrees with it.
async fn run_without_faults(system: Builder, operations: Operations) -> Result<Run> {
    let cluster = system.start().await?;
    let load = cluster.load(operations).start().await?;
    load.steady(secs(1)).await?;
    let run = load.finish().await?;
    let checked = Bench::new().output(&["check", cluster.dir().to_str().unwrap()]);
    let exit = run.verdict().map_or_else(|error| error.exit().code(), |()| 0);
    assert_output(&checked, exit.into(), &[]);
    remove(cluster);
    Ok(run)
}

/// Drops the cluster and removes its run directory, if it keeps one.
fn remove(cluster: Cluster) {
    let dir = cluster.dir().to_owned();
    drop(cluster);
    let _ = fs::remove_dir_all(dir);
}

fn verdict_of(run: &Run, check: &str) -> Verdict {
    let findings = &run.analysis().findings;
    findings.iter().find(|it| it.name == check).unwrap().verdict
}

/// Returns operations that store IDs in memory and then call `respond`. The read-back passes them through `read`.
fn in_memory(
    respond: impl AsyncFn(u64) -> Result<(), Failure> + Send + Sync + 'static,
    read: impl AsyncFn(Vec<u64>) -> Result<Vec<u64>, Failure> + Send + Sync + 'static,
) -> Operations {
    let written = Arc::new(Mutex::new(Vec::new()));
    let stored = Arc::clone(&written);
    let operations = Operations::per_second(60, async move |id| {
        written.lock().unwrap().push(id);
        respond(id).await
    });
    operations.read_back(async move || {
        let ids = stored.lock().unwrap().clone();
        if ids.is_empty() { Ok(ids) } else { read(ids).await }
    })
}

/// Blocks the thread for `milliseconds`.
fn block(milliseconds: u64) {
    let (_sender, receiver) = mpsc::channel::<()>();
    receiver.recv_timeout(millis(milliseconds)).unwrap_err();
}

/// Both drills run at once and use the same IDs, so state shared between them would show.
#[tokio::test]
async fn example_finds_lost_writes_only_in_buffered_store() {
    let durable = assert_drill_passes(|| acked_writes_survive_a_kill(store(&[])));
    tokio::join!(durable, assert_drill_passes(buffered_store_loses_writes));
}

async fn buffered_store_loses_writes() -> Result {
    let message = match acked_writes_survive_a_kill(store(&["--buffered"])).await {
        Ok(()) => panic!("the buffered store passed"),
        Err(Error::Failed(message)) => message,
        Err(error) => return Err(error),
    };
    assert!(message.contains("check lost-acked is violated"), "{message}");
    let dir = message.lines().find_map(|line| line.strip_suffix("/report.html"));
    let checked = Bench::new().output(&["check", dir.unwrap()]);
    assert_output(&checked, 7, &["lost-acked", "(exact)"]);
    fs::remove_dir_all(dir.unwrap()).unwrap();
    Ok(())
}

#[tokio::test]
async fn only_a_definite_failure_is_recorded_as_failed() {
    let respond = async |id| match id {
        1 => Err(Failure::definite("refused")),
        2 | 3 => Err(std::io::Error::other("reset").into()),
        4 => pending().await,
        // More calls block for the whole run than a runtime has workers.
        5..=12 => {
            block(60_000);
            Ok(())
        }
        _ => Ok(()),
    };
    // Of the unknown writes, 3 is present and the others are absent. The order of a read-back means nothing.
    let read = async |ids: Vec<u64>| Ok(ids.into_iter().rev().filter(|id| *id == 3 || *id > 12).collect());
    assert_drill_passes(|| async move {
        let run = run_without_faults(store(&[]), in_memory(respond, read).timeout(secs(1))).await?;
        let attempts = &run.analysis().history.systems["main"].attempts;
        let outcomes = |id| Vec::from_iter(attempts.iter().filter(|it| it.id == id).map(|it| it.outcome));
        assert_eq!(outcomes(1), [Outcome::Failed]);
        assert!((2..=12).all(|id| outcomes(id) == [Outcome::Unknown]), "{run}");
        assert_eq!(outcomes(13), [Outcome::Ok]);
        assert_eq!(verdict_of(&run, "lost-acked"), Verdict::Pass);
        for check in ["corrupted", "misattributed", "sender-reorder"] {
            assert_eq!(verdict_of(&run, check), Verdict::NotExercised, "{check}");
        }
        run.verdict()
    })
    .await;
}

#[tokio::test]
async fn write_acknowledged_after_its_timeout_must_be_kept() {
    let respond = async |id| {
        if id == 1 {
            block(1200);
        }
        Ok(())
    };
    let read = async |ids: Vec<u64>| Ok(ids.into_iter().filter(|id| *id != 1).collect());
    let run = run_without_faults(store(&[]), in_memory(respond, read).timeout(secs(1))).await;
    assert_eq!(verdict_of(&run.unwrap(), "lost-acked"), Verdict::Fail);
}

#[tokio::test]
async fn recovery_with_too_few_operations_is_inconclusive() {
    let cluster = store(&[]).start().await.unwrap();
    let load = cluster.load(Operations::per_second(5, async |_| Ok(()))).start().await;
    load.as_ref().unwrap().steady(secs(1)).await.unwrap();
    let fault = cluster.freeze(Target::Node("n1".to_owned())).await.unwrap();
    let recovery = fault.heal_and_recover(secs(1)).await;
    assert!(matches!(recovery, Err(Error::Inconclusive(_))), "{recovery:?}");
    drop(load);
    remove(cluster);
}

#[tokio::test]
async fn foreign_failed_and_repeated_ids_violate_checks() {
    let respond = async |id| if id == 1 { Err(Failure::definite("no")) } else { Ok(()) };
    let read = async |ids: Vec<u64>| Ok([ids, vec![2, 999_999]].concat());
    let run = run_without_faults(store(&[]), in_memory(respond, read)).await.unwrap();
    for check in ["aborted-read", "duplicate-stored", "phantom"] {
        assert_eq!(verdict_of(&run, check), Verdict::Fail, "{check}");
    }
    assert!(matches!(run.verdict(), Err(Error::Failed(_))));
}

#[tokio::test]
async fn panic_never_passes_even_after_the_timeout() {
    let respond = async |id| {
        if id == 1 {
            block(1200);
            panic!("on purpose");
        }
        Ok(())
    };
    let operations = in_memory(respond, async |ids| Ok(ids)).timeout(secs(1));
    let verdict = run_without_faults(store(&[]), operations).await.unwrap().verdict();
    let expected = "operation closure panicked: on purpose";
    let reported = matches!(&verdict, Err(Error::Harness(why)) if why.contains(expected));
    assert!(reported, "{verdict:?}");
}

#[tokio::test]
async fn incomplete_read_back_is_inconclusive_whatever_the_checks() {
    let inconclusive = async |operations: Operations, expected: &str| {
        let system = store(&[]).scenario("expect", json!({ "checks": ["liveness"] }));
        let run = run_without_faults(system, operations.read_back_timeout(secs(5))).await;
        let verdict = run.unwrap().verdict();
        let reported = matches!(&verdict, Err(Error::Inconclusive(why)) if why.contains(expected));
        assert!(reported, "{verdict:?}");
    };
    let failing = in_memory(async |_| Ok(()), async |_| Err("no table".into()));
    let hanging = in_memory(async |_| Ok(()), async |_| pending().await);
    tokio::join!(
        inconclusive(failing, "the read-back did not complete: no table"),
        inconclusive(hanging, "the read-back did not complete: no result within 5s"),
    );
}

#[tokio::test]
async fn invalid_workloads_are_rejected() {
    let cluster = store(&[]).start().await.unwrap();
    let assert_rejected = |error: Error, expected: &str| assert!(error.to_string().contains(expected), "{error}");
    let operations = || Operations::per_second(60, |_| async { Ok(()) });
    assert_rejected(cluster.client_address("n9").unwrap_err(), r#"["n1"]"#);
    let built_in = cluster.load(Request::per_second(60));
    assert_rejected(built_in.start().await.unwrap_err(), "needs `client`");
    let both = cluster.load(operations()).and(Request::per_second(60));
    assert_rejected(both.start().await.unwrap_err(), "cannot be combined");
    let not_empty = cluster.load(operations().read_back(|| async { Ok([1, 2]) }));
    assert_rejected(not_empty.start().await.unwrap_err(), "returned 2 IDs before");
    remove(cluster);
}

#[tokio::test]
async fn load_continues_while_the_test_blocks_and_reports_unchecked_loss() {
    assert_drill_passes(|| async {
        let budget = json!({ "slo": ["request.success > 50%"] });
        let cluster = store(&[]).scenario("expect", budget).start().await?;
        let address = cluster.client_address("n1")?;
        let (sender, ids) = mpsc::channel();
        let pings = Operations::per_second(60, async move |id| {
            http(address, "GET /healthz").await?;
            Ok(sender.send(id)?)
        });
        let load = cluster.load(pings).start().await?;
        assert!(poll_until(|| ids.try_iter().any(|id| id > 30)));
        load.steady(secs(1)).await?;
        let run = load.finish().await?;
        assert!(run.to_string().contains("data loss was not checked"), "{run}");
        run.verdict()
    })
    .await;
}

fn chat() -> Builder {
    let chat = firedrill_chat::cluster().field("shards", 1);
    chat.lag_p99(secs(1)).hold(secs(1))
}

/// Returns operations that send IDs as chat messages, with a client that is connected on the test's runtime.
async fn messages(addresses: impl Iterator<Item = SocketAddr>) -> Operations {
    let addresses: BTreeMap<u64, String> = (1..).zip(addresses.map(|it| it.to_string())).collect();
    let client = Client::new(Channels::new(addresses, ChannelOptions::default())).with_timeout(millis(500));
    let log_in = async || -> Result<(Caller, u64), CallError> {
        client.refresh_routes().await?;
        let user = client.sign_up("+15550001").await.outcome?.user;
        let recipient = client.sign_up("+15550002").await.outcome?.user;
        let (device, session) = (1, client.open_session(user, 1, 1).await.outcome?.session);
        Ok((Caller { user, device, session }, recipient))
    };
    let clock = RunClock::start();
    let deadline = clock.now().plus(WAIT_TIMEOUT);
    let (caller, recipient) = loop {
        match log_in().await {
            Ok(logged_in) => break logged_in,
            Err(error) => assert!(clock.now() < deadline, "{error}"),
        }
        clock.sleep(millis(50)).await;
    };
    let reader = client.clone();
    let send = async move |id: u64| {
        let request = SendRequest {
            sender: caller.user,
            device: caller.device,
            session: caller.session,
            recipient,
            client_id: id,
            body: id.to_string().into(),
            ..SendRequest::default()
        };
        client.send(request).await.outcome?;
        Ok(())
    };
    Operations::per_second(60, send).read_back(async move || {
        let mut ids = Vec::new();
        loop {
            let request = HistoryRequest {
                conversation: conversation_id(caller.user, recipient),
                after: ids.len() as u64,
                limit: 500,
                epoch: 0,
                caller: Some(caller),
            };
            let page = reader.history(request).await.outcome?.messages;
            if page.is_empty() {
                return Ok(ids);
            }
            ids.extend(page.iter().map(|message| message.client_id));
        }
    })
}

/// Isolates the chat service's leader from its peers and its clients until the load has recovered.
async fn isolate_leader(address: impl Fn(&Cluster, &str) -> SocketAddr) -> Result {
    let cluster = chat().start().await?;
    let messages = messages(cluster.nodes().map(|node| address(&cluster, node))).await;
    let load = cluster.load(messages).start().await?;
    load.steady(secs(1)).await?;
    let fault = cluster.isolate(Target::Leader, Plane::All).await?;
    let recovery = fault.recovered(secs(60)).await?;
    fault.heal().await?;
    let run = load.finish().await?;
    assert!(recovery.time_to_recover > millis(1), "{recovery}");
    assert_eq!(verdict_of(&run, "lost-acked"), Verdict::Pass, "{run}");
    remove(cluster);
    run.verdict()
}

#[tokio::test]
async fn chat_recovers_from_an_isolated_leader() {
    assert_drill_passes(|| isolate_leader(|cluster, node| cluster.client_address(node).unwrap())).await;
}

/// Lets 100 operations fail once the wait for recovery has returned. Then ends the drill, with `finish` or without.
async fn relapse_after_the_wait(finishes: bool) -> Result {
    let cluster = store(&[]).start().await?;
    let failures = Arc::new(Mutex::new(0_u32));
    let left = Arc::clone(&failures);
    let operations = Operations::per_second(60, async move |_| {
        let mut left = left.lock().unwrap();
        *left = left.saturating_sub(1);
        if *left > 0 {
            Err(std::io::Error::other("down").into())
        } else {
            Ok(())
        }
    });
    let load = cluster.load(operations).start().await?;
    load.steady(secs(1)).await?;
    let fault = cluster.freeze(Target::Node("n1".to_owned())).await?;
    fault.recovered(secs(60)).await?;
    *failures.lock().unwrap() = 100;
    while *failures.lock().unwrap() > 0 {
        RunClock::start().sleep(millis(20)).await;
    }
    fault.heal().await?;
    let finished = if finishes {
        load.finish().await.map(drop)
    } else {
        Ok(())
    };
    let dir = cluster.dir().to_owned();
    let dropped = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| drop(cluster)));
    fs::remove_dir_all(dir).unwrap();
    dropped.map_err(|panic| Error::Inconclusive(*panic.downcast::<String>().unwrap()))?;
    finished
}

#[tokio::test]
async fn relapse_after_the_wait_for_recovery_fails_the_drill() {
    let (finished, dropped) = tokio::join!(relapse_after_the_wait(true), relapse_after_the_wait(false));
    for result in [finished, dropped] {
        let objects = matches!(&result, Err(Error::Inconclusive(why)) if why.contains("ended too early"));
        assert!(objects, "{result:?}");
    }
}

/// The fault blocks peer traffic, which must not count as evidence for the client plane.
#[tokio::test]
async fn fault_that_the_closure_bypasses_is_inconclusive() {
    let verdict = isolate_leader(|cluster, node| cluster.addresses(node)[0]).await;
    let reported = matches!(&verdict, Err(Error::Inconclusive(why)) if why.contains("Cluster::client_address"));
    assert!(reported, "{verdict:?}");
}
