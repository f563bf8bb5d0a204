//! Tests drills whose workload is the test's own closures.

#[path = "../../../examples/kv_store.rs"]
pub(super) mod kv_store;
#[path = "../../../examples/lost_writes.rs"]
#[expect(dead_code, reason = "the example's `main` is not used here")]
mod lost_writes;

use std::{
    future::pending,
    sync::{Arc, Mutex, mpsc},
};

use firedrill::{
    check::Verdict,
    drill::{
        Builder, Cluster, Error, Failure, Operations, Plane, RegisterCall, RegisterReply, RegisterRequest, Registers,
        Request, Result, Run, Traffic, millis, secs,
    },
    history::Outcome,
};
use serde_json::json;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

use self::lost_writes::{acked_writes_survive_a_kill, http};
use super::{
    cli::{pause, poll_until},
    drills::{assert_rejected, brief, failure, n1},
    roles::{ROLE, program},
};
use crate::{
    common::{Bench, assert_output},
    runner::dir_in,
};

/// Returns one node of the example store.
fn store(options: &[&str]) -> Builder {
    let command = [&program(), "--listen", "{listen:client}", "--data", "{dir}/data"];
    let store = brief(Cluster::command([&command, options].concat())).nodes(1);
    store.env(ROLE, "store").ready_http("/healthz")
}

/// Runs `operations` without faults. Returns the run after checking that `firedrill check` agrees with it.
async fn run_without_faults(system: Builder, operations: impl Traffic) -> Result<Run> {
    let cluster = system.start().await?;
    let load = cluster.load(operations).start().await?;
    load.steady(secs(1)).await?;
    let run = load.finish().await?;
    let checked = Bench::new().output(&["check", cluster.dir().to_str().unwrap()]);
    let exit = run.verdict().map_or_else(|error| error.exit().code(), |()| 0);
    assert_output(&checked, exit.into(), &[]);
    Ok(run)
}

#[track_caller]
fn assert_inconclusive<T: std::fmt::Debug>(result: &Result<T>, expected: &str) {
    let is_reported = matches!(result, Err(Error::Inconclusive(why)) if why.contains(expected));
    assert!(is_reported, "{result:?}");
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

/// Both drills run at once and use the same IDs, so state shared between them would show.
pub(super) async fn example_finds_lost_writes_only_in_buffered_store() -> Result {
    let drill = |options| acked_writes_survive_a_kill(store(options));
    let (durable, buffered) = tokio::join!(drill(&[]), drill(&["--buffered"]));
    let message = failure(buffered)?;
    assert!(message.contains("check lost-acked is violated"), "{message}");
    let checked = Bench::new().output(&["check", dir_in(&message).unwrap().to_str().unwrap()]);
    assert_output(&checked, 7, &["lost-acked", "(exact)"]);
    durable
}

pub(super) async fn only_a_definite_failure_is_recorded_as_failed() -> Result {
    let respond = async |id| match id {
        1 => Err(Failure::definite("refused")),
        2 | 3 => Err(std::io::Error::other("reset").into()),
        4 => pending().await,
        // More calls block for the whole run than a runtime has workers.
        5..=12 => {
            pause(60_000);
            Ok(())
        }
        _ => Ok(()),
    };
    // Of the unknown writes, 3 is present and the others are absent. The order of a read-back means nothing.
    let read = async |ids: Vec<u64>| Ok(ids.into_iter().rev().filter(|id| *id == 3 || *id > 12).collect());
    let run = run_without_faults(store(&[]), in_memory(respond, read).timeout(secs(1))).await?;
    run.verdict()?;
    let system = &run.analysis().history.systems["main"];
    let outcomes = |id| Vec::from_iter(system.item(id).map(|it| it.outcome));
    assert_eq!(outcomes(1), [Outcome::Failed]);
    assert!((2..=12).all(|id| outcomes(id) == [Outcome::Unknown]), "{run}");
    assert_eq!(outcomes(13), [Outcome::Ok]);
    assert_eq!(verdict_of(&run, "lost-acked"), Verdict::Pass);
    for check in ["corrupted", "misattributed", "sender-reorder"] {
        assert_eq!(verdict_of(&run, check), Verdict::NotExercised, "{check}");
    }
    Ok(())
}

pub(super) async fn late_foreign_failed_and_repeated_ids_violate_checks() -> Result {
    let respond = async |id| {
        // A write that is acknowledged after its timeout must be kept too.
        pause(if id == 3 { 1200 } else { 0 });
        if id == 1 { Err(Failure::definite("no")) } else { Ok(()) }
    };
    let read = async |ids: Vec<u64>| Ok(ids.into_iter().filter(|id| *id != 3).chain([2, 999_999]).collect());
    let run = run_without_faults(store(&[]), in_memory(respond, read).timeout(secs(1))).await?;
    for check in ["lost-acked", "aborted-read", "duplicate-stored", "phantom"] {
        assert_eq!(verdict_of(&run, check), Verdict::Fail, "{check}");
    }
    failure(run.verdict()).map(drop)
}

pub(super) async fn panic_never_passes_even_after_the_timeout() {
    let respond = async |id| {
        if id == 1 {
            pause(1200);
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

pub(super) async fn incomplete_read_back_is_inconclusive_whatever_the_checks() {
    let inconclusive = async |operations: Operations, expected: &str| {
        let system = store(&[]).scenario("expect", json!({ "checks": ["liveness"] }));
        let run = run_without_faults(system, operations.read_back_timeout(secs(2))).await;
        assert_inconclusive(&run.unwrap().verdict(), expected);
    };
    let failing = in_memory(async |_| Ok(()), async |_| Err("no table".into()));
    let hanging = in_memory(async |_| Ok(()), async |_| pending().await);
    tokio::join!(
        inconclusive(failing, "the read-back did not complete: no table"),
        inconclusive(hanging, "the read-back did not complete: no result within 2s"),
    );
}

pub(super) async fn invalid_and_sparse_workloads_do_not_pass() -> Result {
    let operations = || Operations::per_second(5, |_| async { Ok(()) });
    let cluster = store(&[]).start().await?;
    let not_empty = cluster.load(operations().read_back(|| async { Ok([1, 2]) }));
    let error = not_empty.start().await.unwrap_err();
    assert!(error.to_string().contains("returned 2 IDs before"), "{error}");

    let cluster = store(&[]).start().await?;
    assert_rejected(cluster.client_address("n9"), r#"["n1"]"#);
    assert_rejected(cluster.load(Request::per_second(60)).start().await, "needs `client`");
    let both = cluster.load(operations()).and(Request::per_second(60));
    assert_rejected(both.start().await, "cannot be combined");
    let load = cluster.load(operations()).start().await?;
    load.steady(secs(1)).await?;
    let recovery = cluster.freeze(n1()).await?.heal_and_recover(secs(1)).await;
    assert_inconclusive(&recovery, "too few operations");
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
pub(super) async fn load_continues_while_the_test_blocks_and_reports_unchecked_loss() -> Result {
    let budget = json!({ "slo": ["request.success > 50%"] });
    let cluster = store(&[]).scenario("expect", budget).start().await?;
    let address = cluster.client_address("n1")?;
    let (sender, ids) = mpsc::channel();
    let pings = Operations::per_second(60, async move |id| {
        http(address, "GET /healthz").await?;
        Ok(sender.send(id)?)
    });
    let load = cluster.load(pings).start().await?;
    poll_until(|| ids.try_iter().any(|id| id > 30));
    load.steady(secs(1)).await?;
    let run = load.finish().await?;
    assert!(run.to_string().contains("data loss was not checked"), "{run}");
    run.verdict()
}

/// Lets 100 operations fail once the wait for recovery has returned. Then ends the drill, with `finish` or without.
async fn relapse_after_the_wait(finishes: bool) -> Result {
    let cluster = store(&[]).start().await?;
    let failures = Arc::new(Mutex::new(0_u32));
    let left = Arc::clone(&failures);
    let operations = Operations::per_second(60, async move |_| {
        let mut left = left.lock().unwrap();
        *left = left.saturating_sub(1);
        if *left > 0 { Err("down".into()) } else { Ok(()) }
    });
    let load = cluster.load(operations).start().await?;
    load.steady(secs(1)).await?;
    let fault = cluster.freeze(n1()).await?;
    fault.recovered(secs(60)).await?;
    *failures.lock().unwrap() = 100;
    while *failures.lock().unwrap() > 0 {
        firedrill::base::RunClock::start().sleep(millis(20)).await;
    }
    fault.heal().await?;
    if finishes {
        return load.finish().await.map(drop);
    }
    let dropped = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| drop(cluster)));
    dropped.map_err(|panic| Error::Inconclusive(*panic.downcast::<String>().unwrap()))
}

pub(super) async fn relapse_after_the_wait_for_recovery_fails_the_drill() {
    let (finished, dropped) = tokio::join!(relapse_after_the_wait(true), relapse_after_the_wait(false));
    assert_inconclusive(&finished, "ended too early");
    assert_inconclusive(&dropped, "ended too early");
}

/// The fault blocks peer traffic, which must not count as evidence for the client plane.
pub(super) async fn fault_that_the_closure_bypasses_is_inconclusive() -> Result {
    let system = brief(Cluster::command([program()])).nodes(2).ready_tcp("client");
    let system = system.env(ROLE, "gossip {listen:client} {listen:peer} {index} {peers}");
    let cluster = system.ports(["client", "peer"]).peers("{address:peer}").start().await?;
    let address = cluster.addresses("n1")[0];
    let pings = Operations::per_second(60, async move |_| {
        let mut stream = TcpStream::connect(address).await?;
        stream.write_u8(b'?').await?;
        Ok(stream.read_u8().await.map(drop)?)
    });
    let load = cluster.load(pings).start().await?;
    load.steady(secs(1)).await?;
    let fault = cluster.isolate(n1(), Plane::All).await?;
    pause(1000);
    fault.heal().await?;
    assert_inconclusive(&load.finish().await?.verdict(), "Cluster::client_address");
    Ok(())
}

pub(super) async fn register_that_ignores_the_comparison_is_not_linearizable() -> Result {
    for (compares, expected) in [(true, Verdict::Pass), (false, Verdict::Fail)] {
        let values = Mutex::new(std::collections::BTreeMap::new());
        let registers = Registers::per_second(60).through(async move |RegisterRequest { key, call, .. }| {
            let mut values = values.lock().unwrap();
            Ok(match call {
                RegisterCall::Read => RegisterReply::Value(values.get(&key).copied()),
                RegisterCall::CompareAndSet(old, _) if compares && values.get(&key) != Some(&old) => {
                    RegisterReply::Mismatch
                }
                RegisterCall::Write(new) | RegisterCall::CompareAndSet(_, new) => {
                    values.insert(key, new);
                    RegisterReply::Written
                }
            })
        });
        assert_eq!(
            verdict_of(&run_without_faults(store(&[]), registers).await?, "linearizable"),
            expected
        );
    }
    Ok(())
}
