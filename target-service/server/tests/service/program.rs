//! Runs the service, as an executable or in this process.

use std::{
    fs,
    io::{BufRead as _, BufReader, Read as _},
    net::{SocketAddr, TcpListener},
    path::Path,
    process::{Child, Command, Output, Stdio},
    sync::Arc,
    sync::atomic::{AtomicU32, Ordering},
    time::Duration,
};

use firedrill_proto::chat::v1::SignUpResponse;
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use target_service::{
    client::{ChannelOptions, Channels, Client},
    env::{Clock, SimDisk},
    node::NodeConfig,
    process::serve_node,
};
use tokio::sync::watch;

pub(crate) const PROGRAM: &str = env!("CARGO_BIN_EXE_target-service");

pub(crate) fn free_address() -> String {
    // Another test's socket could get an ephemeral port before the service binds it, so these are below that range.
    static TAKEN: AtomicU32 = AtomicU32::new(0);
    let first = std::process::id() * 100;
    let ports = (0..1000).map(|_| 20_000 + (first + TAKEN.fetch_add(1, Ordering::Relaxed)) % 10_000);
    let mut addresses = ports.map(|port| format!("127.0.0.1:{port}"));
    addresses.find(|it| TcpListener::bind(it).is_ok()).unwrap()
}

/// Writes the config of a single-node cluster and returns its path.
pub(crate) fn config(dir: &Path, client: &str) -> String {
    let (peer, file) = (free_address(), dir.join("node.toml"));
    let (data, backups) = (dir.join("data"), dir.join("backups"));
    let text = format!(
        "node = 1\nzone = \"a\"\nclient_listen = {client:?}\npeer_listen = {peer:?}\ndata_dir = {data:?}\n\
         backup_dir = {backups:?}\nshards = 2\n[peers]\n1 = {peer:?}\n"
    );
    fs::write(&file, text).unwrap();
    file.to_str().unwrap().to_owned()
}

/// Returns a client of one node, with long timeouts, since the machine may be busy.
pub(crate) fn client_of(address: impl ToString) -> Client {
    let long = Duration::from_secs(30);
    let options = ChannelOptions {
        connections_per_node: 1,
        connect_timeout: long,
        ..ChannelOptions::default()
    };
    let channels = Channels::new([(1, address.to_string())].into(), options);
    Client::new(channels).with_timeout(long).with_silence_max(long)
}

/// Signs up a phone number, retrying until the node is leader.
pub(crate) async fn sign_up(client: &Client, phone: &str) -> SignUpResponse {
    for _ in 0..1000 {
        if client.refresh_routes().await.is_ok()
            && let Ok(account) = client.sign_up(phone).await.outcome
        {
            return account;
        }
        Clock::system().sleep(Duration::from_millis(30)).await;
    }
    panic!("the sign-up of {phone} kept failing");
}

/// A child process that is killed on drop.
pub(crate) struct Running(pub(crate) Child);

impl Running {
    pub(crate) fn start(command: &mut Command) -> Self {
        Self(command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap())
    }

    pub(crate) fn line(&mut self) -> String {
        let mut line = String::new();
        BufReader::new(self.0.stdout.as_mut().unwrap())
            .read_line(&mut line)
            .unwrap();
        line
    }

    pub(crate) fn signal(&self, signal: Signal) {
        kill(Pid::from_raw(self.0.id().cast_signed()), signal).unwrap();
    }

    /// Stops the process gracefully and returns its log.
    pub(crate) fn stop(&mut self) -> String {
        self.signal(Signal::SIGTERM);
        let (code, log) = self.end();
        assert_eq!(code, Some(0), "{log}");
        log
    }

    pub(crate) fn end(&mut self) -> (Option<i32>, String) {
        let mut log_output = String::new();
        self.0.stderr.take().unwrap().read_to_string(&mut log_output).unwrap();
        (self.0.wait().unwrap().code(), log_output)
    }

    /// Starts a node and waits until it is ready.
    pub(crate) fn node(config: &str, extra_args: &[&str]) -> Self {
        let mut node = Self::start(Command::new(PROGRAM).args(["--config", config]).args(extra_args));
        let line = node.line();
        assert!(line.starts_with("ready"), "{line:?}");
        node
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Runs the executable, and asserts its exit code and that its output contains all of `expected`.
#[track_caller]
pub(crate) fn expect_exit(args: &[&str], code: i32, expected: &[&str]) {
    let Output { status, stdout, stderr } = Command::new(PROGRAM).args(args).output().unwrap();
    let output = String::from_utf8([stdout, stderr].concat()).unwrap();
    assert_eq!(status.code(), Some(code), "{output}");
    assert!(expected.iter().all(|it| output.contains(it)), "{output}");
}

/// Starts a single-node cluster in this process, on a simulated disk. `settings` is appended to its configuration.
pub(crate) fn single_node(shards: u32, settings: &str) -> RunningNode {
    let bind = || TcpListener::bind("127.0.0.1:0").unwrap();
    let (clients, peers) = (bind(), bind());
    let (client, peer) = (clients.local_addr().unwrap(), peers.local_addr().unwrap());
    let text = format!(
        "node = 1\nclient_listen = \"{client}\"\npeer_listen = \"{peer}\"\ndata_dir = \"none\"\nshards = {shards}\n\
         [peers]\n1 = \"{peer}\"\n{settings}"
    );
    let mut config = NodeConfig::parse(&text).unwrap();
    config.bootstrap = true;
    let (stop, stopped) = watch::channel(false);
    let (ready, is_ready) = std::sync::mpsc::channel();
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .unwrap();
    let thread = std::thread::spawn(move || {
        let _context = runtime.enter();
        let listeners = [clients, peers].map(|it| {
            it.set_nonblocking(true).unwrap();
            tokio::net::TcpListener::from_std(it).unwrap().into()
        });
        let disk = Box::new(|| Ok(Arc::new(SimDisk::new()) as _));
        let ready = Box::new(move || ready.send(()).unwrap());
        runtime
            .block_on(serve_node(config, listeners, disk, None, ready, stopped))
            .unwrap();
    });
    is_ready.recv().unwrap();
    RunningNode {
        client,
        stop,
        thread: Some(thread),
    }
}

/// A node in this process that is stopped on drop.
pub(crate) struct RunningNode {
    client: SocketAddr,
    stop: watch::Sender<bool>,
    thread: Option<std::thread::JoinHandle<()>>,
}

impl RunningNode {
    pub(crate) const fn client_address(&self) -> SocketAddr {
        self.client
    }
}

impl Drop for RunningNode {
    fn drop(&mut self) {
        self.stop.send_replace(true);
        let _ = self.thread.take().map(std::thread::JoinHandle::join);
    }
}
