//! Tests the vote counter and its Redis, which runs in a container from testcontainers.
//!
//! In your own project, mark each test with `#[tokio::test]` and omit `main`.

use std::{error::Error, process::ExitCode, time::Duration};

use axum::{
    Router,
    body::{Body, to_bytes},
    http::{Method, Request, StatusCode},
};
use firedrill::{
    drill::{Client, Cluster, Container, Put, Target, secs},
    testcontainers::{ContainerRequest, GenericImage, ImageExt as _, core::WaitFor, runners::AsyncRunner as _},
};
use libtest_mimic::{Arguments, Trial};
use tower::ServiceExt as _;

type TestResult = Result<(), Box<dyn Error>>;

/// Maximum time for a restarted Redis to respond.
const RESTART_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns the vote count, or the HTTP status if the request failed.
async fn ask(service: &Router, method: Method) -> Result<u64, StatusCode> {
    let request = Request::builder().method(method).uri("/votes").body(Body::empty());
    let answer = service.clone().oneshot(request.expect("a request")).await;
    let answer = answer.expect("the router is infallible");
    let status = answer.status();
    let body = to_bytes(answer.into_body(), 1024).await.expect("a short body");
    let votes = std::str::from_utf8(&body).ok().and_then(|text| text.parse().ok());
    votes.filter(|_| status.is_success()).ok_or(status)
}

/// Without the append-only options both tests fail: a killed Redis keeps only what it wrote to disk.
fn redis() -> ContainerRequest<GenericImage> {
    GenericImage::new("firedrill-redis", "local")
        .with_exposed_port(6379.into())
        .with_wait_for(WaitFor::message_on_stdout("Ready to accept connections"))
        .with_cmd("redis-server --protected-mode no --appendonly yes --appendfsync always".split(' '))
        // This Redis has no password, so keep it off the host's interfaces.
        .with_host_config_modifier(|host| host.publish_all_ports = Some(false))
}

/// firedrill starts the container, sends the load, measures recovery and checks for lost writes.
async fn store_recovers_and_keeps_acknowledged_writes() -> TestResult {
    let builder = Cluster::containers(redis()).nodes(1).client(Client::Redis);
    // Tolerate a busy machine, at the cost of wider error bounds.
    let cluster = builder.lag_p99(secs(1)).hold(secs(1)).start().await?;
    let load = cluster.load(Put::per_second(50).probe(50)).start().await?;
    load.steady(secs(1)).await?;
    let killed = cluster.kill(Target::All).await?;
    let fault = killed.id().to_owned();
    // Redis can restart so quickly that too few writes would meet the fault.
    #[expect(clippy::disallowed_methods, reason = "this is the length of the outage")]
    tokio::time::sleep(secs(1)).await;
    killed.heal().await?;
    let run = load.finish().await?;
    run.verdict()?;
    let recovery = run.recovery(&fault).ok_or("the kill was not measured")?;
    assert!(recovery.time_to_first_success < RESTART_TIMEOUT, "{recovery}");
    Ok(())
}

/// The test starts the container and sends its own requests. firedrill only injects the faults.
async fn counted_votes_survive_freeze_and_kill() -> TestResult {
    let store = redis().start().await?;
    let container = Container::existing(store.id()).await?;
    let proxy = container.proxy(6379).await?;
    let service = votes::service(proxy.address());
    for votes in 1..=3 {
        assert_eq!(ask(&service, Method::POST).await, Ok(votes));
    }

    // The request fails instead of hanging. The vote may still be counted once Redis resumes.
    let frozen = container.freeze().await?;
    assert_eq!(ask(&service, Method::POST).await, Err(StatusCode::SERVICE_UNAVAILABLE));
    frozen.heal().await?;
    let votes = ask(&service, Method::GET).await.map_err(|status| status.to_string())?;
    assert!((3..=4).contains(&votes), "{votes} votes");

    let dead = container.kill().await?;
    assert!(ask(&service, Method::GET).await.is_err());
    dead.heal().await?;
    let mut ticks = tokio::time::interval(Duration::from_millis(50));
    let back = async {
        loop {
            ticks.tick().await;
            if let Ok(votes) = ask(&service, Method::GET).await {
                return votes;
            }
        }
    };
    let kept = tokio::time::timeout(RESTART_TIMEOUT, back).await?;
    assert!(kept >= votes, "{kept} votes after the restart, {votes} before it");
    Ok(())
}

/// Skips the tests if Docker or the image is missing, except in CI.
fn main() -> ExitCode {
    let docker = firedrill::backend::find("docker").expect("the feature `docker` is enabled");
    let missing = (docker.missing)(&["firedrill-redis:local"]).filter(|_| std::env::var_os("CI").is_none());
    macro_rules! trials {
        ($($test:ident),*) => {
            [$(Trial::test(stringify!($test), || {
                let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
                Ok(runtime.block_on($test())?)
            })),*]
        };
    }
    let trials = trials![
        store_recovers_and_keeps_acknowledged_writes,
        counted_votes_survive_freeze_and_kill
    ];
    let trials = trials.map(|trial| match &missing {
        Some(why) => trial.with_kind(format!("skipped: {why}")).with_ignored_flag(true),
        None => trial,
    });
    libtest_mimic::run(&Arguments::from_args(), trials.into()).exit_code()
}
