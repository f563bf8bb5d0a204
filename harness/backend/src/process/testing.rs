//! Test helpers. Helper processes are this test binary, re-executed with a role.

use std::{
    collections::BTreeMap,
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream},
    path::Path,
    time::Duration,
};

use firedrill_core::base::{RngStreams, RunClock};

use super::ProcessBackend;
use crate::{
    Backend as _, BackendConfig, Network as _, NodeSpec, Plane, Ready,
    disk::{self, DiskSpec},
    journal::{Journal, StateDir, unique_run},
};

/// Timeout for expected events.
pub const TIMEOUT: Duration = Duration::from_secs(30);
/// Environment variable that holds the role, a port and a directory.
pub const ROLE: &str = "FIREDRILL_TEST_ROLE";
/// Arguments that make this test binary run as a helper process.
pub const ROLE_ARGS: [&str; 3] = ["--exact", "helper_process", "--nocapture"];

/// Awaits `what`, and panics on timeout.
pub async fn with_timeout<T>(what: impl Future<Output = T>) -> T {
    let clock = RunClock::start();
    tokio::select! {
        biased;
        done = what => done,
        () = clock.sleep(TIMEOUT) => panic!("did not happen in {TIMEOUT:?}"),
    }
}

/// Returns a node that runs this test binary in `role`.
pub fn node(name: &str, role: &str, port: u16, dir: &Path) -> NodeSpec {
    NodeSpec {
        args: ROLE_ARGS.map(str::to_owned).to_vec(),
        env: BTreeMap::from([(ROLE.to_owned(), format!("{role} {port} {}", dir.display()))]),
        listens: Vec::from_iter((port != 0).then(|| SocketAddr::from((Ipv4Addr::LOCALHOST, port)))),
        ready: Ready::Line("ready".to_owned()),
        start_timeout: TIMEOUT,
        ..NodeSpec::new(name, std::env::current_exe().unwrap(), dir.join(name))
    }
}

/// Returns a disk specification in `dir`.
pub fn disk_of(dir: &Path) -> DiskSpec {
    DiskSpec {
        mount: dir.join("disk"),
        backing: dir.join("durable"),
        writeback: std::time::Duration::MAX,
        honour_fsync: true,
    }
}

/// Starts a process backend in `dir`, which also holds the state directory.
pub async fn backend(dir: &Path, run: &str) -> ProcessBackend {
    std::fs::create_dir_all(dir).unwrap();
    let journal = Journal::create(dir, &unique_run(run), &StateDir::at(&dir.join("state"))).unwrap();
    ProcessBackend::start(BackendConfig {
        system: "s".to_owned(),
        scenario: "test".to_owned(),
        logs: dir.join("logs"),
        clock: RunClock::start(),
        streams: RngStreams::new(1),
        journal,
    })
    .await
    .unwrap()
}

/// Reserves `count` ports on `backend`.
pub async fn ports(backend: &ProcessBackend, count: usize) -> Vec<u16> {
    let own = backend.reserve("n1", &vec![Plane::Client; count]).await.unwrap();
    own.iter().map(SocketAddr::port).collect()
}

/// Runs the helper process that [`ROLE`] names, if any. Call it from a test named `helper_process` at the crate root.
pub fn run_role() {
    let Ok(role) = std::env::var(ROLE) else { return };
    let mut words = role.splitn(3, ' ');
    let (role, port) = (words.next().unwrap(), words.next().unwrap().parse::<u16>().unwrap());
    let dir = words.next().unwrap();
    match role {
        "echo" => echo(port),
        "relay" => relay(port),
        "stubborn" => {
            // SAFETY: ignoring a signal installs no handler.
            unsafe {
                nix::sys::signal::signal(nix::sys::signal::Signal::SIGTERM, nix::sys::signal::SigHandler::SigIgn)
            }
            .unwrap();
            echo(port);
        }
        "exit" => {
            eprintln!("no such luck");
            std::process::exit(3)
        }
        "silent" => wait_forever(),
        "harness" => harness(Path::new(dir)),
        other => panic!("no role {other}"),
    }
}

fn print_line(line: &str) {
    // The test runner may have left a line unfinished.
    println!("\n{line}");
    std::io::stdout().flush().unwrap();
}

fn wait_forever() -> ! {
    loop {
        std::thread::park();
    }
}

fn echo(port: u16) {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).unwrap();
    print_line(&format!("ready {}", std::process::id()));
    for stream in listener.incoming() {
        let mut stream = stream.unwrap();
        std::thread::spawn(move || {
            let mut bytes = [0; 1024];
            while let Ok(count @ 1..) = stream.read(&mut bytes) {
                if stream.write_all(&bytes[..count]).is_err() {
                    break;
                }
            }
        });
    }
}

/// Answers `ping` with `pong`. Any other first line is an address to which the rest of the connection is relayed.
fn relay(port: u16) {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).unwrap();
    for stream in listener.incoming() {
        let mut stream = stream.unwrap();
        // An error ends only this connection's thread.
        std::thread::spawn(move || -> std::io::Result<()> {
            let mut from = BufReader::new(stream.try_clone()?);
            let mut line = String::new();
            from.read_line(&mut line)?;
            if line.trim() == "ping" {
                return stream.write_all(b"pong\n");
            }
            let mut to = TcpStream::connect(line.trim())?;
            let (mut back, mut answers) = (stream, to.try_clone()?);
            std::thread::spawn(move || std::io::copy(&mut answers, &mut back));
            std::io::copy(&mut from, &mut to).map(|_| ())
        });
    }
}

/// Acts as a harness with one running and one frozen node, and waits to be killed.
fn harness(dir: &Path) {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        let backend = backend(dir, "killed").await;
        let ports = ports(&backend, 2).await;
        let mut first = node("n1", "echo", ports[0], dir);
        // If disks are available, add one. Its mount outlives both the harness and the node.
        first.disk = disk::available().is_ok().then(|| disk_of(dir));
        let one = backend.start(&first).await.unwrap();
        let two = backend.start(&node("n2", "echo", ports[1], dir)).await.unwrap();
        let frozen = backend.signal(&["n2".to_owned()], crate::NodeSignal::Stop).await;
        assert!(frozen.is_ok());
        print_line(&format!("ready {} {}", one.pid, two.pid));
        std::future::pending::<()>().await;
    });
}
