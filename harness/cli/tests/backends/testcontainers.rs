//! testcontainers images and running containers as the nodes of a drill.

use std::{
    io::{BufRead as _, BufReader, Write as _},
    net::{SocketAddr, TcpStream},
    path::Path,
};

use firedrill::{
    backend::{BackendInfo, journal::unique_run},
    drill::{Builder, Client, Cluster, Error, Plane, Put, Result, Target, millis, secs},
    testcontainers::{
        ContainerRequest, GenericImage, Image, ImageExt as _, TestcontainersError,
        core::{AccessMode, CmdWaitFor, ContainerState, ExecCommand, Mount, WaitFor},
        runners::AsyncRunner as _,
    },
};
use libtest_mimic::Trial;

use super::{TIMEOUT, common::assert_drill_passes, external::docker, runtime, trial};

const PORT: u16 = 6379;
const READY: &str = "Ready to accept connections";

pub(super) fn trials(info: &BackendInfo) -> Vec<Trial> {
    let missing = (info.missing)(&["firedrill-redis:local"]);
    macro_rules! trials {
        ($($test:ident,)*) => {
            vec![$(trial(
                concat!("docker::testcontainers::", stringify!($test)).to_owned(),
                missing.as_ref(),
                || runtime().block_on($test()),
            )),*]
        };
    }
    trials![
        image_loses_acked_writes_only_without_aof,
        request_settings_reach_every_node,
        start_errors_name_their_cause,
        running_container_is_a_node_and_stays_with_the_test,
        attached_containers_must_be_the_nodes,
    ]
}

fn image() -> GenericImage {
    GenericImage::new("firedrill-redis", "local").with_exposed_port(PORT.into())
}

/// A Redis that keeps its data in the container's own file system, if at all.
fn redis(aof: &str) -> ContainerRequest<GenericImage> {
    let command = format!("redis-server --protected-mode no --appendfsync always --appendonly {aof}");
    let image = image().with_wait_for(WaitFor::message_on_stdout(READY));
    image.with_cmd(command.split(' '))
}

fn store(builder: Builder) -> Builder {
    let builder = builder.name("drills-testcontainers").client(Client::Redis);
    builder.lag_p99(secs(1)).hold(secs(1))
}

/// Sends an inline command and returns the last line of the reply.
fn ask(address: SocketAddr, command: &str) -> String {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.write_all(format!("{command}\r\n").as_bytes()).unwrap();
    let mut lines = BufReader::new(stream).lines().map(|line| line.unwrap());
    lines.find(|line| line == "$-1" || !line.starts_with('$')).unwrap()
}

/// Removes the run directory that `error` names, if any, and returns its text.
fn discard(error: &Error) -> String {
    let text = error.to_string();
    if let Some(report) = text.lines().map(Path::new).find(|line| line.ends_with("report.html")) {
        std::fs::remove_dir_all(report.parent().unwrap()).unwrap();
    }
    text
}

/// Kills `n1` and then cuts it off from the load, using its address in between.
async fn kill_and_isolate(builder: Builder) -> Result {
    let cluster = store(builder).start().await?;
    let (n1, address) = (|| Target::Node("n1".to_owned()), cluster.addresses("n1")[0]);
    let load = cluster.load(Put::per_second(50).probe(50)).start().await?;
    load.steady(secs(1)).await?;
    let killed = cluster.kill(n1()).await?;
    let id = killed.id().to_owned();
    killed.heal().await?;
    let isolated = cluster.isolate(n1(), Plane::Client).await?;
    assert_eq!(ask(address, "ECHO restarted"), "restarted");
    firedrill::base::RunClock::start().sleep(millis(300)).await;
    isolated.heal().await?;
    let run = load.finish().await?;
    run.verdict()?;
    let recovery = run.recovery(&id).expect("the kill was measured");
    assert!(recovery.downtime > millis(1), "{recovery}");
    Ok(())
}

async fn image_loses_acked_writes_only_without_aof() {
    let drill = |aof| kill_and_isolate(Cluster::containers(redis(aof)).nodes(1));
    let lost = drill("no").await.unwrap_err();
    let text = discard(&lost);
    assert!(
        matches!(lost, Error::Failed(_)) && text.contains("lost-acked"),
        "{text}"
    );
    assert_drill_passes(|| drill("yes")).await;
}

/// A Redis that a command releases, and in which another command stores the file `/tmp/seen`.
#[derive(Debug)]
struct Scripted {
    needs_host_port: bool,
}

impl Image for Scripted {
    fn name(&self) -> &str {
        "firedrill-redis"
    }

    fn tag(&self) -> &str {
        "local"
    }

    fn ready_conditions(&self) -> Vec<WaitFor> {
        vec![WaitFor::message_on_stdout(READY)]
    }

    fn entrypoint(&self) -> Option<&str> {
        Some("sh")
    }

    fn cmd(&self) -> impl IntoIterator<Item = impl Into<std::borrow::Cow<'_, str>>> {
        let script = "echo $OWN $NODE $(cat /copied /mounted) $PWD $(id -u) $(id -G) > /tmp/seen
                      until [ -e /tmp/go ]; do sleep 0.1; done; sleep 1; exec redis-server --protected-mode no";
        ["-c", script]
    }

    fn exec_before_ready(&self, _: ContainerState) -> Result<Vec<ExecCommand>, TestcontainersError> {
        Ok(vec![ExecCommand::new(["touch", "/tmp/go"])])
    }

    fn exec_after_start(&self, state: ContainerState) -> Result<Vec<ExecCommand>, TestcontainersError> {
        if self.needs_host_port {
            state.host_port_ipv4(PORT.into())?;
        }
        let store = ExecCommand::new(["sh", "-c", r#"redis-cli set seen "$(cat /tmp/seen)""#]);
        Ok(vec![store.with_cmd_ready_condition(CmdWaitFor::exit_code(0))])
    }
}

async fn request_settings_reach_every_node() {
    let (dir, label) = (tempfile::tempdir().unwrap(), unique_run("label"));
    let file = dir.path().join("file");
    std::fs::write(&file, "mounted\n").unwrap();
    let mount = Mount::bind_mount(file.display().to_string(), "/mounted").with_access_mode(AccessMode::ReadOnly);
    let request = Scripted { needs_host_port: false }
        .with_env_var("OWN", "{own}")
        .with_copy_to("/copied", b"copied\n".to_vec())
        .with_mount(mount)
        .with_working_dir("/tmp")
        .with_user("1234:5")
        .with_label("test", &label)
        .with_host_config_modifier(|host| host.group_add = Some(vec!["77".to_owned()]));
    let builder = Cluster::containers(request).nodes(2).listens("client", PORT);
    let cluster = store(builder).env("NODE", "{name}").start().await.unwrap();
    for node in ["n1", "n2"] {
        let seen = ask(cluster.addresses(node)[0], "GET seen");
        assert_eq!(seen, format!("{{own}} {node} copied mounted /tmp 1234 5 77"));
    }
    let labelled = || docker(&["ps", "--all", "--quiet", "--filter", &format!("label=test={label}")]);
    assert_eq!(labelled().lines().count(), 2);
    drop(cluster);
    assert_eq!(labelled(), "");
}

async fn start_errors_name_their_cause() {
    let waiting = |script: &str| redis("no").with_cmd(["sh", "-c", script]);
    let host_port = Cluster::containers(Scripted { needs_host_port: true }).listens("client", PORT);
    for (builder, parts) in [
        (Cluster::containers(waiting("echo bye; exit 3")), ["exit 3", "bye"]),
        (
            Cluster::containers(waiting("echo idle; sleep 600").with_startup_timeout(secs(2))),
            ["within 2s", "ready conditions"],
        ),
        (host_port, ["host port of 6379/tcp", "Cluster::attach"]),
        (
            Cluster::containers(image().with_mapped_port(1, PORT.into())),
            ["`with_mapped_port`", "Cluster::addresses"],
        ),
        (
            Cluster::containers(image()).field("command", ["sh"]),
            ["`command`", "with_cmd"],
        ),
        (
            Cluster::containers(image().with_name("127.0.0.1:1/absent")),
            ["pull", "127.0.0.1:1/absent:local"],
        ),
    ] {
        let text = discard(&store(builder).nodes(1).start().await.unwrap_err());
        assert!(parts.iter().all(|part| text.contains(part)), "{parts:?}: {text}");
    }
}

async fn running_container_is_a_node_and_stays_with_the_test() {
    assert_drill_passes(|| async {
        let container = unpublished().start().await.unwrap();
        kill_and_isolate(Cluster::attach("n1", &container, PORT)).await?;
        assert!(container.is_running().await.unwrap());
        Ok(())
    })
    .await;
}

async fn attached_containers_must_be_the_nodes() {
    let container = unpublished().start().await.unwrap();
    let attached = || store(Cluster::attach("n1", &container, PORT));
    for (builder, part) in [
        (attached().nodes(2), "`nodes`"),
        (attached().attach("n2", &container, None), "same container"),
        (attached().attach("n1", &container, None), "twice"),
    ] {
        let error = builder.start().await.unwrap_err();
        assert!(error.to_string().contains(part), "{part}: {error}");
    }
}

/// A durable Redis without a password, which must not be reachable from other machines.
fn unpublished() -> ContainerRequest<GenericImage> {
    redis("yes").with_host_config_modifier(|host| host.publish_all_ports = Some(false))
}
