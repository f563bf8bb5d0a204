//! Tests clusters that a caller drives over gRPC. python/tests covers loads, migrations and concurrent clients.

#![cfg(target_os = "linux")]

use firedrill_proto::firedrill::v1::{self as wire, Outcome, RunState, Verdict, controller_client::ControllerClient};
use tokio_stream::StreamExt as _;
use tonic::{Code, Status};

use crate::{
    common::{Bench, processes_of},
    serve::{Authorized, Server, ended, events_until, reason},
};

type Client = ControllerClient<Authorized>;

const UNLOADED: &str = "version: 2
name: unloaded
description: One node without a load.
system: { kind: messaging, nodes: 1, shards: 1 }
settle: { stable_for: 100ms }
";

async fn start(client: &mut Client, yaml: &str, lease_ms: u32) -> Result<wire::StartClusterResponse, Status> {
    let scenario = Some(wire::StartRunRequest {
        scenario_yaml: yaml.to_owned(),
        ..Default::default()
    });
    let started = client.start_cluster(wire::StartClusterRequest { scenario, lease_ms });
    started.await.map(tonic::Response::into_inner)
}

async fn finish(client: &mut Client, run: &str, ids: Option<&[u64]>) -> Result<wire::RunEnded, Status> {
    let (run, read_back) = (
        run.to_owned(),
        ids.map(|ids| wire::ReadBack {
            ids: ids.to_vec(),
            ..Default::default()
        }),
    );
    let finished = client.finish(wire::FinishRequest { run, read_back }).await;
    finished.map(tonic::Response::into_inner)
}

async fn watch(client: &mut Client, run: &str, after_sequence: u64) -> tonic::Streaming<wire::RunEvent> {
    let run = run.to_owned();
    let watched = client.watch_run(wire::WatchRunRequest { run, after_sequence }).await;
    watched.unwrap().into_inner()
}

/// Submits write 1 as acknowledged, 2 as failed and 3 as unknown, and finishes with `read_back`.
async fn result_with(mut client: Client, read_back: Option<&[u64]>) -> wire::RunEnded {
    let run = start(&mut client, UNLOADED, 0).await.unwrap().run;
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
    client.submit_operations(request).await.unwrap();
    let early = finish(&mut client, &run, Some(&[1])).await.unwrap_err();
    assert_eq!(reason(&early), "NOT_NOW", "a read before Settle proves nothing");
    client.settle(wire::SettleRequest { run: run.clone() }).await.unwrap();
    let request = wire::InjectRequest {
        run: run.clone(),
        step_yaml: "kill: { node: n1 }".to_owned(),
        lease_ms: 1000,
    };
    let late = client.inject(request).await.unwrap_err();
    assert_eq!(reason(&late), "NOT_NOW", "the read-back would not cover this fault");
    let result = finish(&mut client, &run, read_back).await.unwrap();
    let again = finish(&mut client, &run, Some(&[])).await.unwrap_err();
    assert_eq!(
        reason(&again),
        "NOT_NOW",
        "the verdict does not cover a second read-back"
    );
    result
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn read_back_decides_the_verdict_of_single_writes() {
    let bench = Bench::new();
    let server = Server::start(&bench, &[]);
    for (read_back, verdict, check) in [
        (Some(&[3, 1][..]), Verdict::Pass, ""),
        (Some(&[3]), Verdict::Fail, "lost-acked"),
        (Some(&[1, 2]), Verdict::Fail, "aborted-read"),
        (Some(&[9, 1]), Verdict::Fail, "phantom"),
        (Some(&[1, 1]), Verdict::Fail, "duplicate-stored"),
        (None, Verdict::Inconclusive, "lost-acked"),
    ] {
        let result = result_with(server.controller(), read_back).await;
        assert_eq!(result.verdict(), verdict, "{read_back:?}: {:?}", result.reasons);
        let not_passed = |it: &&wire::Check| matches!(it.verdict(), Verdict::Fail | Verdict::Inconclusive);
        let checks = String::from_iter(result.checks.iter().filter(not_passed).map(|it| it.name.as_str()));
        assert_eq!(checks, check, "{read_back:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unused_cluster_is_inconclusive_and_its_files_can_be_downloaded() {
    let bench = Bench::new();
    let server = Server::start(&bench, &[]);
    let mut client = server.controller();
    let started = start(&mut client, UNLOADED, 0).await.unwrap();
    let (run, node) = (started.run, &started.nodes[0]);
    std::net::TcpStream::connect(&node.endpoints["client"]).expect("the node listens");

    let result = finish(&mut client, &run, None).await.unwrap();
    assert_eq!(result.verdict(), Verdict::Inconclusive);
    assert!(result.reasons[0].contains("nothing was tested"), "{:?}", result.reasons);

    let request = |name: &str| wire::DownloadArtifactRequest {
        run: run.clone(),
        name: name.to_owned(),
    };
    let chunks = client.download_artifact(request("report.html")).await.unwrap();
    let chunks: Vec<_> = chunks.into_inner().map(|chunk| chunk.unwrap().data).collect().await;
    assert!(chunks.concat() == std::fs::read(format!("{}/report.html", started.dir)).unwrap());
    let outside = client.download_artifact(request("../../audit.jsonl")).await;
    assert_eq!(reason(&outside.unwrap_err()), "NO_SUCH_ARTIFACT");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_ends_with_its_lease_and_streams_resume() {
    let bench = Bench::new();
    let server = Server::start(&bench, &[]);
    let mut client = server.controller();
    let started = start(&mut client, UNLOADED, 1000).await.unwrap();
    let run = started.run;
    let is_numbered = |it: &wire::RunEvent| !matches!(it.event, Some(wire::run_event::Event::Progress(_)));
    let live = watch(&mut client, &run, 0)
        .await
        .map(Result::unwrap)
        .filter(is_numbered);
    let live: Vec<_> = live
        .timeout(crate::common::WAIT_TIMEOUT)
        .map(Result::unwrap)
        .collect()
        .await;
    assert_eq!(processes_of(started.dir.as_ref()), Vec::<u32>::new());

    let state = client.get_run(wire::GetRunRequest { run: run.clone() }).await.unwrap();
    assert_eq!(state.get_ref().state(), RunState::Expired);
    let late = client.renew_lease(wire::RenewLeaseRequest { run: run.clone() }).await;
    let late = late.unwrap_err();
    assert!(
        reason(&late) == "RUN_ENDED" && late.message().contains("lease"),
        "{late}"
    );

    let (run_id, fault) = (run.clone(), String::new());
    let late = client.heal(wire::HealRequest { run: run_id, fault }).await;
    assert_eq!(reason(&late.unwrap_err()), "RUN_ENDED");

    assert!(live.iter().map(|it| it.sequence).eq(1..=live.len() as u64));
    let resumed: Vec<_> = watch(&mut client, &run, 2).await.map(Result::unwrap).collect().await;
    assert_eq!(resumed, live[2..]);
    let beyond = events_until(&mut watch(&mut client, &run, u64::MAX).await, ended).await;
    assert_eq!(beyond.len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_clusters_start_nothing() {
    let bench = Bench::new();
    let server = Server::start(&bench, &[]);
    let with_steps = format!("{UNLOADED}steps: [{{ at: 1s, kill: leader }}]");
    let command = "kind: command, nodes: 1, command: ['true'], ready: { tcp: client }";
    let program = UNLOADED.replace("kind: messaging, nodes: 1, shards: 1", command);
    for (yaml, lease_ms, code, expected) in [
        (with_steps.as_str(), 0, Code::InvalidArgument, "no `steps`"),
        (
            &format!("{UNLOADED}repeat: 2"),
            0,
            Code::InvalidArgument,
            "cannot `repeat`",
        ),
        (UNLOADED, 999, Code::InvalidArgument, "lease_ms is 999"),
        (&program, 0, Code::PermissionDenied, "--allow-program true"),
    ] {
        let status = start(&mut server.controller(), yaml, lease_ms).await.unwrap_err();
        assert!(status.code() == code && status.message().contains(expected), "{status}");
    }
    assert_eq!(
        std::fs::read_dir(bench.path("runs")).unwrap().count(),
        1,
        "only the audit log"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn directory_that_is_in_use_is_refused() {
    let bench = Bench::new();
    let server = Server::start(&bench, &[]);
    let mut client = server.controller();
    let other = start(&mut client, UNLOADED, 0).await.unwrap();
    for (out_dir, expected) in [
        (format!("{}/run.json", other.dir), "within the directory of run"),
        ("runs/unloaded".to_owned(), "not empty"),
    ] {
        let scenario = Some(wire::StartRunRequest {
            scenario_yaml: UNLOADED.to_owned(),
            out_dir,
            ..Default::default()
        });
        let refused = client.start_cluster(wire::StartClusterRequest { scenario, lease_ms: 0 });
        let status = refused.await.unwrap_err();
        assert!(
            status.code() == Code::InvalidArgument && status.message().contains(expected),
            "{status}"
        );
    }
    assert_eq!(finish(&mut client, &other.run, None).await.unwrap().exit_code, 5);
}
