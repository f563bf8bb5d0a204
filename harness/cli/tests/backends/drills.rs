//! The drill API behaves the same on every backend and leaves nothing behind.

use std::{
    net::TcpStream,
    panic::{AssertUnwindSafe, catch_unwind},
    path::{Path, PathBuf},
    process::Stdio,
};

use firedrill::{
    backend::journal,
    drill::{Builder, Client, Cluster, Operations, Plane, Request, Result, SendMessages, Target, millis, secs},
    fault::Kill,
};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    process::Command,
};

use super::{
    common::{assert_drill_passes, processes_of},
    roles, runtime, with_timeout,
};

/// A test that takes the name of a backend.
type Test = fn(&'static str);

/// Tests that run on every backend.
pub(super) const ALL: &[(&str, Test)] = &[
    ("drills::killed_leader_is_replaced", |backend| {
        runtime().block_on(passes(|| killed_leader_is_replaced(backend)));
    }),
    ("drills::concurrent_drills_heal_when_closure_ends", |backend| {
        runtime().block_on(async {
            let drill = || kill_during_closure(echo_cluster(backend));
            tokio::join!(passes(drill), passes(drill));
        });
    }),
    ("drills::closure_workload_meets_client_faults", |backend| {
        runtime().block_on(passes(|| isolate_from_closure(echo_cluster(backend))));
    }),
    ("drills::panic_leaves_nothing_behind", panic_leaves_nothing_behind),
    ("drills::ctrl_c_leaves_nothing_behind", |backend| {
        runtime().block_on(ctrl_c_leaves_nothing_behind(backend));
    }),
];

/// Test for backends that run container images.
#[cfg(feature = "docker")]
pub(super) const IMAGE_TEST: (&str, fn()) = ("drills::faults_work_on_image_default_command", || {
    let image = super::default_command::TestImage::new();
    runtime().block_on(passes(|| kill_during_closure(image_cluster(&image.0))));
    runtime().block_on(passes(|| isolate_from_closure(image_cluster(&image.0))));
});

/// Asserts that the drill passes, retrying inconclusive attempts.
async fn passes<F: Future<Output = Result>>(drill: impl Fn() -> F) {
    assert_drill_passes(drill).await;
}

fn service(backend: &str) -> Builder {
    firedrill_chat::cluster()
        .backend(backend)
        .program(env!("CARGO_BIN_EXE_firedrill"))
        .name("drills-service")
        .field("shards", 2)
        .lag_p99(secs(1))
        .hold(secs(1))
}

/// Configures two echo nodes.
fn two_nodes(system: Builder) -> Builder {
    let two_nodes = system.nodes(2).ready_tcp("client").client(Client::Tcp);
    two_nodes.lag_p99(secs(1)).hold(secs(1))
}

/// An external system that runs this test binary.
fn echo_cluster(backend: &str) -> Builder {
    let program = std::env::current_exe().unwrap().display().to_string();
    let system = Cluster::command([program]).backend(backend).name("drills-program");
    // The relay echoes on its second (peer) address, so pass the client port there.
    two_nodes(system)
        .ports(["client", "other"])
        .env(roles::ROLE, "relay {listen:other} {listen:client}")
}

/// The same system as an image with its own default command and fixed ports.
#[cfg(feature = "docker")]
fn image_cluster(image: &str) -> Builder {
    let program = std::env::current_exe().unwrap().display().to_string();
    two_nodes(Cluster::image(image).name("drills-image"))
        .listens("client", super::default_command::PORTS[1])
        .field("volumes", serde_json::json!({ "/server": program }))
}

async fn killed_leader_is_replaced(backend: &str) -> Result {
    // By default, a busy host's delays after the heal would be a relapse that the wait for recovery did not see.
    let baseline = serde_json::json!({ "require": ["send.success >= 99%", "send.p99 < 1s", "deliver.p99 < 1s"], "timeout": "60s" });
    let cluster = service(backend).scenario("steady_state", baseline).start().await?;
    let load = cluster.load(SendMessages::per_second(60).users(20)).start().await?;
    load.steady(secs(1)).await?;
    let fault = cluster.kill(Target::Leader).await?;
    let recovery = fault.recovered(secs(60)).await?;
    fault.heal().await?;
    let run = load.finish().await?;
    assert!(recovery.time_to_recover < secs(60), "{recovery}");
    run.verdict()
}

async fn kill_during_closure(system: Builder) -> Result {
    let cluster = system.start().await?;
    let address = cluster.addresses("n1")[0];
    let pings = Request::per_second(60).send("ping\n").expect("ping");
    let load = cluster.load(pings.timeout(millis(500)).probe(50)).start().await?;
    load.steady(secs(1)).await?;
    let recovery = cluster
        .during(Kill(Target::Node("n1".to_owned())), async |fault| {
            assert!(TcpStream::connect(address).is_err(), "the node is down");
            fault.recovered(secs(60)).await
        })
        .await?;
    assert_eq!(recovery.targets, ["n1"]);
    TcpStream::connect(address).expect("healed when the closure ends");
    load.finish().await?.verdict()
}

async fn isolate_from_closure(system: Builder) -> Result {
    let cluster = system.start().await?;
    let address = cluster.client_address("n1")?;
    let pings = Operations::per_second(60, async move |id| {
        let mut stream = tokio::net::TcpStream::connect(address).await?;
        stream.write_u64(id).await?;
        assert_eq!(stream.read_u64().await?, id);
        Ok(())
    });
    let load = cluster.load(pings.timeout(millis(500))).start().await?;
    load.steady(secs(1)).await?;
    let fault = cluster.isolate(Target::Node("n1".to_owned()), Plane::Client).await?;
    let id = fault.id().to_owned();
    assert!(fault.recovered(millis(100)).await.is_err(), "the closure is cut off");
    fault.heal().await?;
    let run = load.finish().await?;
    run.verdict()?;
    assert!(run.recovery(&id).unwrap().downtime > millis(100), "{run}");
    Ok(())
}

/// Asserts that an aborted drill left only its directory, then removes that.
fn assert_only_dir_remains(dir: &Path) {
    // This also finds processes in containers.
    let nodes = processes_of(dir);
    assert!(nodes.is_empty(), "{nodes:?}");
    let journal = journal::read(&dir.join("undo.journal")).unwrap();
    assert_eq!(journal.outstanding, [], "the journal has no outstanding actions");
    std::fs::remove_dir_all(dir).unwrap();
}

fn panic_leaves_nothing_behind(backend: &'static str) {
    let mut dir = None;
    let result = catch_unwind(AssertUnwindSafe(|| {
        runtime().block_on(async {
            let cluster = service(backend).start().await.unwrap();
            let load = cluster
                .load(SendMessages::per_second(60).users(20))
                .start()
                .await
                .unwrap();
            load.steady(secs(1)).await.unwrap();
            let _frozen = cluster.freeze(Target::AnyFollower).await.unwrap();
            assert!(processes_of(cluster.dir()).len() >= 3);
            dir = Some(cluster.dir().to_owned());
            panic!("on purpose");
        });
    }));
    assert!(result.is_err());
    // Cleanup is synchronous: the nodes are gone once the cluster has been dropped.
    assert_only_dir_remains(&dir.expect("the drill reached the intended panic"));
}

/// Starts a drill and waits to be interrupted.
pub(super) fn run_until_interrupted(backend: &str) {
    runtime().block_on(async {
        let cluster = service(backend).start().await.unwrap();
        roles::print_line(&cluster.dir().display().to_string());
        std::future::pending::<()>().await;
    });
}

async fn ctrl_c_leaves_nothing_behind(backend: &str) {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command
        .env(roles::ROLE, format!("drill {backend}"))
        .stdout(Stdio::piped())
        .kill_on_drop(true);
    let mut program = command.spawn().unwrap();
    let mut lines = BufReader::new(program.stdout.take().unwrap()).lines();
    let dir = with_timeout(lines.next_line())
        .await
        .unwrap()
        .expect("its nodes started");
    let dir = PathBuf::from(dir);
    assert!(processes_of(&dir).len() >= 3);
    let pid = i32::try_from(program.id().unwrap()).unwrap();
    kill(Pid::from_raw(pid), Signal::SIGINT).unwrap();
    assert_eq!(with_timeout(program.wait()).await.unwrap().code(), Some(130));
    assert_only_dir_remains(&dir);
}
