//! Traffic between containers that escapes a cut is reported. Each test also shows that the traffic really passes.

use std::{fs, net::SocketAddr};

use firedrill::backend::{Backend, BackendInfo, Bypass, Direction, LinkId, LinkRule, NodeSignal};
use libtest_mimic::Trial;
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use tokio::{io::AsyncWriteExt as _, net::TcpStream};

use super::{
    Bench,
    common::poll_until,
    compose,
    external::docker,
    links::assert_echo,
    peer_faults::{Pair, existing},
    runtime, trial,
};

pub(super) fn trials(info: &'static BackendInfo) -> [Trial; 3] {
    let no_docker = (info.missing)(&[]);
    let no_filters = compose::missing(info).or_else(existing().missing_for_links);
    [
        trial(
            "docker::direct_connection_is_a_bypass".to_owned(),
            no_docker.as_ref(),
            || {
                super::run(info, |bench| Box::pin(direct_connection(bench)));
            },
        ),
        trial(
            "existing::published_port_is_a_bypass".to_owned(),
            no_filters.as_ref(),
            || {
                runtime().block_on(published_port());
            },
        ),
        trial(
            "existing::self_restart_is_followed_and_is_a_bypass".to_owned(),
            no_filters.as_ref(),
            || {
                runtime().block_on(self_restart());
            },
        ),
    ]
}

async fn bypass(backend: &dyn Backend, from: &str, to: &str) -> Option<Bypass> {
    let halves = [(LinkId::between(from, to), Direction::Forward)];
    backend.links().unwrap().traffic(&halves).await.unwrap().bypass
}

async fn direct_connection(bench: &Bench) {
    let backend = bench.backend.as_ref();
    backend.network().unwrap().prepare_network(None).await.unwrap();
    let (n1, n2) = (bench.node("n1", "relay").await, bench.node("n2", "relay").await);
    let link = LinkId::between("n1", "n2");
    let proxy = backend
        .network()
        .unwrap()
        .open_link(link.clone(), n2.listens[1])
        .await
        .unwrap();
    for node in [&n1, &n2] {
        backend.start(node).await.unwrap();
    }
    let echo_through_n1 = async |far: SocketAddr| {
        let mut client = TcpStream::connect(n1.listens[0]).await.unwrap();
        client.write_all(format!("{far}\n").as_bytes()).await.unwrap();
        assert_echo(&mut client, b"echo").await;
        client
    };
    let _open = echo_through_n1(proxy).await;
    assert_eq!(bypass(backend, "n1", "n2").await, None);

    backend
        .links()
        .unwrap()
        .set_rules(&[(link, Direction::Forward, LinkRule::CUT)])
        .await
        .unwrap();
    let _open = echo_through_n1(n2.listens[1]).await;
    let text = bypass(backend, "n1", "n2").await.unwrap().text;
    assert!(text.starts_with("n1 and n2 use the direct connection"), "{text}");
    assert!(text.ends_with(&format!("-> {}", n2.listens[1])), "{text}");
}

/// Starts two Redis servers, of which `other` has the Compose `setting`, and cuts the path from `one` to `other`.
async fn cut_pair(dir: &tempfile::TempDir, setting: &str) -> Pair {
    let server = "image: firedrill-redis:local, command: redis-server --protected-mode no";
    let file = dir.path().join("compose.yml");
    fs::write(
        &file,
        format!("services: {{ one: {{ {server} }}, other: {{ {server}, {setting} }} }}"),
    )
    .unwrap();
    let pair = Pair::of(&file).await;
    assert!(poll_until(|| pair.can_ping()));
    pair.one_to_other(LinkRule::CUT).await.unwrap();
    assert!(!pair.can_ping());
    assert_eq!(bypass(pair.backend.as_ref(), "one", "other").await, None);
    pair
}

async fn published_port() {
    let dir = tempfile::tempdir().unwrap();
    let pair = cut_pair(&dir, "ports: ['6379']").await;
    let (one, other) = (pair.container("one"), pair.container("other"));
    let host = docker(&[
        "inspect",
        "--format",
        "{{range .NetworkSettings.Networks}}{{.Gateway}}{{end}}",
        &one,
    ]);
    let published = docker(&["port", &other, "6379"]);
    let port = published.lines().next().unwrap().rsplit_once(':').unwrap().1;
    let ping = [
        "exec",
        &one,
        "timeout",
        "30",
        "redis-cli",
        "-h",
        &host,
        "-p",
        port,
        "ping",
    ];
    assert_eq!(docker(&ping), "PONG");

    let text = bypass(pair.backend.as_ref(), "one", "other").await.unwrap().text;
    assert!(text.starts_with("one reaches other through a published port"), "{text}");
    assert!(text.contains(&format!("-> {host}:{port}")), "{text}");
    assert_eq!(pair.backend.tear_down().await.unwrap().left, [""; 0]);
}

async fn self_restart() {
    let dir = tempfile::tempdir().unwrap();
    let pair = cut_pair(&dir, "restart: always").await;
    let (backend, other) = (pair.backend.as_ref(), pair.container("other"));
    let state = |field: &str| docker(&["inspect", "--format", &format!("{{{{.State.{field}}}}}"), &other]);
    backend.signal(&["other".to_owned()], NodeSignal::Kill).await.unwrap();
    backend.start(&pair.other).await.unwrap();
    assert_eq!(
        bypass(backend, "one", "other").await,
        None,
        "a requested restart keeps the filter"
    );

    let pid = Pid::from_raw(state("Pid").parse().unwrap());
    kill(pid, Signal::SIGKILL).unwrap();
    assert!(
        poll_until(|| pair.can_ping()),
        "the new network namespace has no filter"
    );
    assert!(poll_until(|| backend.running().contains("other")));

    // Another fault reinstalls the filter, which must not hide the gap.
    pair.one_to_other(LinkRule::CUT).await.unwrap();
    assert!(!pair.can_ping());
    let found = bypass(backend, "one", "other").await.unwrap();
    assert!(
        found.text.starts_with("the container of other restarted by itself"),
        "{found:?}"
    );
    assert_eq!(
        bypass(backend, "one", "other").await,
        Some(found),
        "its time is fixed, so later faults ignore it"
    );

    backend.signal(&["other".to_owned()], NodeSignal::Kill).await.unwrap();
    assert_eq!(state("Status"), "exited");
    assert_eq!(backend.tear_down().await.unwrap().left, [""; 0]);
}
