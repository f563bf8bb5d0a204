//! Runs the service, as an executable or in this process.

use std::{
    io::{BufRead as _, BufReader, Read as _},
    net::TcpListener,
    process::{Child, Command, Output, Stdio},
    sync::Arc,
};

use nix::unistd::Pid;
use target_service::{env::SimDisk, node::NodeConfig, process::RunningNode};

pub(crate) const PROGRAM: &str = env!("CARGO_BIN_EXE_target-service");

pub(crate) fn free_address() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    listener.local_addr().unwrap().to_string()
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

    pub(crate) fn pid(&self) -> Pid {
        Pid::from_raw(self.0.id().try_into().unwrap())
    }

    pub(crate) fn end(&mut self) -> (Option<i32>, String) {
        let mut log_output = String::new();
        self.0.stderr.take().unwrap().read_to_string(&mut log_output).unwrap();
        (self.0.wait().unwrap().code(), log_output)
    }

    /// Starts a node and waits until it is ready.
    pub(crate) fn node(config: &str, extra_args: &[&str]) -> Self {
        let mut command = Command::new(PROGRAM);
        command.args(["--config", config]).args(extra_args);
        let mut node = Self(command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap());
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

pub(crate) fn run_cli(args: &[&str]) -> (Option<i32>, String) {
    let Output { status, stdout, stderr } = Command::new(PROGRAM).args(args).output().unwrap();
    let output = [stdout, stderr].concat();
    (status.code(), String::from_utf8_lossy(&output).into_owned())
}

/// Runs the executable, asserts its exit code and that its output contains `expected`, and returns the output.
#[track_caller]
pub(crate) fn expect_cli(args: &[&str], code: i32, expected: &str) -> String {
    let (actual, output) = run_cli(args);
    assert!(actual == Some(code) && output.contains(expected), "{actual:?} {output}");
    output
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
    RunningNode::start_on(config, clients, peers, Arc::new(SimDisk::new())).unwrap()
}
