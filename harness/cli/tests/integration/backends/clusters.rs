//! Tests clusters that a caller drives over gRPC. python/tests covers loads, migrations and concurrent clients.

use firedrill_proto::firedrill::v1::{self as wire, Outcome, RunState, Verdict};
use tokio_stream::StreamExt as _;
use tonic::Code;

use super::{
    cli::processes_of,
    rig::with_timeout,
    serve::{Reply, Server, assert_refused, ended, events_until, ok},
};

const UNLOADED: &str = "version: 2
name: unloaded
description: One node without a load.
system: { kind: messaging, nodes: 1, shards: 1 }
settle: { stable_for: 100ms }
";

async fn start(server: &Server, yaml: &str, out_dir: &str, lease_ms: u32) -> Reply<wire::StartClusterResponse> {
    let scenario = Some(wire::StartRunRequest {
        scenario_yaml: yaml.to_owned(),
        out_dir: out_dir.to_owned(),
        ..Default::default()
    });
    let request = wire::StartClusterRequest { scenario, lease_ms };
    server.controller().start_cluster(request).await
}

async fn finish(server: &Server, run: &str, ids: Option<&[u64]>) -> Reply<wire::RunEnded> {
    let read_back = ids.map(|ids| wire::ReadBack {
        ids: ids.to_vec(),
        ..Default::default()
    });
    let run = run.to_owned();
    server.controller().finish(wire::FinishRequest { run, read_back }).await
}

/// Submits write 1 as acknowledged, 2 as failed and 3 as unknown, and finishes with `read_back`.
async fn result_with(server: &Server, read_back: Option<&[u64]>) -> wire::RunEnded {
    let (mut client, run) = (server.controller(), ok(start(server, UNLOADED, "", 0).await).run);
    let operations = (1..).zip([Outcome::Ok, Outcome::Failed, Outcome::Unknown]);
    let operations = operations.map(|(id, outcome)| wire::Operation {
        id,
        outcome: outcome.into(),
        ..Default::default()
    });
    let request = wire::SubmitOperationsRequest {
        run: run.clone(),
        operations: operations.collect(),
    };
    ok(client.submit_operations(request).await);
    // A read before Settle proves nothing, and the read-back would not cover a fault after it.
    assert_refused(
        finish(server, &run, Some(&[1])).await,
        Code::FailedPrecondition,
        "NOT_NOW",
    );
    ok(client.settle(wire::SettleRequest { run: run.clone() }).await);
    let late = server.inject(&run, "kill: { node: n1 }", 1000).await;
    assert_refused(late, Code::FailedPrecondition, "NOT_NOW");
    let result = ok(finish(server, &run, read_back).await);
    // The verdict does not cover a second read-back.
    assert_refused(
        finish(server, &run, Some(&[])).await,
        Code::FailedPrecondition,
        "NOT_NOW",
    );
    result
}

pub(super) async fn read_back_decides_the_verdict_of_single_writes() {
    let server = Server::start(&[]);
    for (read_back, verdict, expected) in [
        (Some(&[3, 1][..]), Verdict::Pass, &[][..]),
        (Some(&[3]), Verdict::Fail, &["lost-acked"]),
        (
            Some(&[9, 1, 1, 2]),
            Verdict::Fail,
            &["aborted-read", "duplicate-stored", "phantom"],
        ),
        (None, Verdict::Inconclusive, &["lost-acked"]),
    ] {
        let result = result_with(&server, read_back).await;
        assert_eq!(result.verdict(), verdict, "{read_back:?}: {:?}", result.reasons);
        let not_passed = |it: &&wire::Check| matches!(it.verdict(), Verdict::Fail | Verdict::Inconclusive);
        let mut checks = Vec::from_iter(result.checks.iter().filter(not_passed).map(|it| it.name.as_str()));
        checks.sort_unstable();
        assert_eq!(checks, expected, "{read_back:?}");
    }
}

pub(super) async fn unused_cluster_is_inconclusive_and_keeps_its_directory_to_itself() {
    let server = Server::start(&[]);
    let started = ok(start(&server, UNLOADED, "", 0).await);
    std::net::TcpStream::connect(&started.nodes[0].endpoints["client"]).expect("the node listens");
    let within = format!("{}/run.json", started.dir);
    for (dir, expected) in [
        (&*within, "within the directory of run"),
        ("runs/unloaded", "not empty"),
    ] {
        assert_refused(start(&server, UNLOADED, dir, 0).await, Code::InvalidArgument, expected);
    }

    let result = ok(finish(&server, &started.run, None).await);
    assert_eq!((result.verdict(), result.exit_code), (Verdict::Inconclusive, 5));
    assert!(result.reasons[0].contains("nothing was tested"), "{:?}", result.reasons);

    let download = async |name: &str| {
        let (run, name) = (started.run.clone(), name.to_owned());
        let request = wire::DownloadArtifactRequest { run, name };
        server.controller().download_artifact(request).await
    };
    let chunks = ok(download("report.html").await).map(|chunk| chunk.unwrap().data);
    let report = std::fs::read(format!("{}/report.html", started.dir)).unwrap();
    assert!(chunks.collect::<Vec<_>>().await.concat() == report);
    assert_refused(download("../../audit.jsonl").await, Code::NotFound, "NO_SUCH_ARTIFACT");
}

pub(super) async fn cluster_ends_with_its_lease_and_streams_resume() {
    let server = Server::start(&[]);
    let (mut client, started) = (server.controller(), ok(start(&server, UNLOADED, "", 1000).await));
    let run = started.run;
    let is_numbered = |it: &wire::RunEvent| !matches!(it.event, Some(wire::run_event::Event::Progress(_)));
    let live = server.watch(&run, 0).await.map(Result::unwrap).filter(is_numbered);
    let live: Vec<_> = with_timeout(live.collect()).await;
    assert_eq!(processes_of(started.dir.as_ref()), [0; 0]);

    let state = ok(client.get_run(wire::GetRunRequest { run: run.clone() }).await).state();
    assert_eq!(state, RunState::Expired);
    let late = client.renew_lease(wire::RenewLeaseRequest { run: run.clone() }).await;
    assert_refused(late, Code::FailedPrecondition, "lease");
    assert_refused(server.heal(&run, "").await, Code::FailedPrecondition, "RUN_ENDED");

    assert!(live.iter().map(|it| it.sequence).eq(1..=live.len() as u64));
    let resumed: Vec<_> = server.watch(&run, 2).await.map(Result::unwrap).collect().await;
    assert_eq!(resumed, live[2..]);
    let beyond = events_until(&mut server.watch(&run, u64::MAX).await, ended).await;
    assert_eq!(beyond.len(), 1);
}

pub(super) async fn invalid_clusters_start_nothing() {
    let server = Server::start(&[]);
    for (keys, lease_ms, expected) in [
        ("steps: [{ at: 1s, kill: leader }]", 0, "no `steps`"),
        ("repeat: 2", 0, "cannot `repeat`"),
        ("", 999, "lease_ms is 999"),
    ] {
        let reply = start(&server, &format!("{UNLOADED}{keys}"), "", lease_ms).await;
        assert_refused(reply, Code::InvalidArgument, expected);
    }
    let command = "kind: command, nodes: 1, command: ['true'], ready: { tcp: client }";
    let program = UNLOADED.replace("kind: messaging, nodes: 1, shards: 1", command);
    let reply = start(&server, &program, "", 0).await;
    assert_refused(reply, Code::PermissionDenied, "--allow-program true");
    server.assert_started_nothing();
}
