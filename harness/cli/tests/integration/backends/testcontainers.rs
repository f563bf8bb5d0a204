//! testcontainers images and running containers as the nodes of a drill.

use std::{
    io::{BufRead as _, BufReader, Write as _},
    net::{SocketAddr, TcpStream},
};

use firedrill::{
    backend::journal::unique_run,
    drill::{Builder, Client, Cluster, Plane, Put, Result, millis, secs},
    testcontainers::{
        ContainerRequest, GenericImage, Image, ImageExt as _, TestcontainersError,
        core::{AccessMode, CmdWaitFor, ContainerState, ExecCommand, ImageSelection, Mount, WaitFor},
        runners::AsyncRunner as _,
    },
};

use super::{
    cli::docker,
    drills::{assert_rejected, brief, n1},
    rig::TIMEOUT,
};

const PORT: u16 = 6379;
const READY: &str = "Ready to accept connections";

fn image() -> GenericImage {
    GenericImage::new("firedrill-redis", "local").with_exposed_port(PORT.into())
}

/// A durable Redis that keeps its data in the container's own file system.
fn redis() -> ContainerRequest<GenericImage> {
    let command = "redis-server --protected-mode no --appendfsync always --appendonly yes";
    let image = image().with_wait_for(WaitFor::message_on_stdout(READY));
    image.with_cmd(command.split(' '))
}

fn store(builder: Builder) -> Builder {
    brief(builder).client(Client::Redis)
}

/// Sends an inline command and returns the last line of the reply.
fn ask(address: SocketAddr, command: &str) -> String {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.write_all(format!("{command}\r\n").as_bytes()).unwrap();
    let mut lines = BufReader::new(stream).lines().map(|line| line.unwrap());
    lines.find(|line| line == "$-1" || !line.starts_with('$')).unwrap()
}

/// Kills `n1` and then cuts it off from the load, using its address in between.
async fn kill_and_isolate(builder: Builder) -> Result {
    let cluster = store(builder).start().await?;
    let address = cluster.addresses("n1")[0];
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

pub(super) async fn image_keeps_its_files_over_a_kill() -> Result {
    kill_and_isolate(Cluster::containers(redis()).nodes(1)).await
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

    fn image_selection(&self) -> ImageSelection {
        ImageSelection::from_tag("local")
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

    async fn exec_after_start_async(&self, state: ContainerState) -> Result<Vec<ExecCommand>, TestcontainersError> {
        if self.needs_host_port {
            state.host_port_ipv4(PORT.into())?;
        }
        let store = ExecCommand::new(["sh", "-c", r#"redis-cli set seen "$(cat /tmp/seen)""#]);
        Ok(vec![store.with_cmd_ready_condition(CmdWaitFor::exit_code(0))])
    }
}

pub(super) async fn request_settings_reach_every_node() {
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

pub(super) async fn start_errors_name_their_cause() {
    let waiting = |script: &str| redis().with_cmd(["sh", "-c", script]);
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
        let text = store(builder).nodes(1).start().await.unwrap_err().to_string();
        assert!(parts.iter().all(|part| text.contains(part)), "{parts:?}: {text}");
    }
}

pub(super) async fn running_container_is_a_node_and_stays_with_the_test() -> Result {
    // It has no password, so it must not be reachable from other machines.
    let unpublished = redis().with_host_config_modifier(|host| host.publish_all_ports = Some(false));
    let container = unpublished.start().await.unwrap();
    let attached = || store(Cluster::attach("n1", &container, PORT));
    assert_rejected(attached().nodes(2).start().await, "`nodes`");
    assert_rejected(
        attached().attach("n2", &container, None).start().await,
        "same container",
    );
    assert_rejected(attached().attach("n1", &container, None).start().await, "twice");
    kill_and_isolate(attached()).await?;
    assert!(container.is_running().await.unwrap());
    Ok(())
}
