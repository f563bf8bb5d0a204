//! An nftables packet filter in a container's network namespace. Linux only.
//!
//! It needs no cleanup. The table is owned by an `nft` process that reads from the harness and exits with it, and the
//! kernel removes a table when its owner exits. Dropped addresses are set elements with timeouts, so a fault expires
//! even if the harness stalls. The container needs no extra programs or capabilities.

use std::{
    fmt::Write as _,
    fs::File,
    io,
    net::{IpAddr, UdpSocket},
    os::{fd::OwnedFd, unix::process::CommandExt as _},
    process::{Child, Command},
    time::Duration,
};

use nix::sched::{CloneFlags, setns, unshare};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines},
    net::UnixStream,
};

use crate::Count;

/// `nft` prints nothing on success, so this query is sent after each command and its response marks completion.
const SENTINEL: (&str, &str) = ("describe meta mark", "meta expression");
/// Timeout for one command.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);
/// Minimum element timeout. The kernel treats less than one tick as no timeout.
const TTL_MIN: Duration = Duration::from_millis(10);

/// Drops a share of the packets from one address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct DropRule {
    /// The name under which dropped packets are counted. It starts with a letter.
    pub(super) counter: String,
    pub(super) from: IpAddr,
    /// 1 to 100.
    pub(super) percent: u32,
    /// Time until the rule expires, or `None` to keep it as long as the filter exists.
    pub(super) ttl: Option<Duration>,
}

/// The packet filter of one incarnation of a container.
#[derive(Debug)]
pub(super) struct Filter {
    nft: Child,
    channel: Lines<BufReader<UnixStream>>,
    /// Commands whose completion has not been read, possibly because the caller was cancelled.
    pending: usize,
    /// Non-blocking probe socket, bound to all of the container's addresses.
    pub(super) socket: UdpSocket,
}

impl Filter {
    /// Creates an empty filter in the network namespace of process `pid`.
    pub(super) async fn enter(pid: u32) -> io::Result<Self> {
        let (near, far) = std::os::unix::net::UnixStream::pair()?;
        near.set_nonblocking(true)?;
        let channel = BufReader::new(UnixStream::from_std(near)?).lines();
        let inside = move || {
            setns(File::open(format!("/proc/{pid}/ns/net"))?, CloneFlags::CLONE_NEWNET)?;
            let socket = UdpSocket::bind("0.0.0.0:0")?;
            socket.set_nonblocking(true)?;
            let far = OwnedFd::from(far);
            let mut nft = Command::new("nft");
            // HOME is overridden so that `nft` writes no history file. A separate process group keeps Ctrl-C from it,
            // so the harness can still heal and verify.
            nft.arg("--interactive").env("HOME", "/dev/null").process_group(0);
            nft.stdin(far.try_clone()?).stdout(far.try_clone()?).stderr(far);
            Ok(Self {
                nft: nft.spawn()?,
                channel,
                pending: 0,
                socket,
            })
        };
        let mut filter = tokio::task::spawn_blocking(|| on_dedicated_thread(inside)).await??;
        filter.command(&new_table(&filter.table())).await?;
        Ok(filter)
    }

    /// Atomically replaces all drop rules. Returns once the kernel has applied them.
    pub(super) async fn set(&mut self, drop_rules: &[DropRule]) -> io::Result<()> {
        let probe_port = self.socket.local_addr()?.port();
        self.command(&rules(&self.table(), probe_port, drop_rules))
            .await
            .map(drop)
    }

    /// Returns the packets dropped so far, by counter name. Probes are not counted.
    pub(super) async fn counts(&mut self) -> io::Result<Vec<(String, Count)>> {
        Ok(parse_counters(
            &self.command(&format!("list counters table {}", self.table())).await?,
        ))
    }

    /// Returns the table name. It includes the pid of `nft`, because two runs may filter the same container.
    fn table(&self) -> String {
        format!("inet firedrill-{}", self.nft.id())
    }

    /// Runs one line as a single transaction, and returns its output.
    async fn command(&mut self, line: &str) -> io::Result<String> {
        let channel = async {
            self.channel
                .get_mut()
                .write_all(format!("{line}\n{}\n", SENTINEL.0).as_bytes())
                .await?;
            self.pending += 1;
            let mut text = String::new();
            while self.pending > 0 {
                match self.channel.next_line().await? {
                    Some(output) if output.contains(SENTINEL.1) => self.pending -= 1,
                    Some(output) => text.extend([&output, "\n"]),
                    None => return Err(io::Error::other("nft has exited")),
                }
            }
            match text.lines().find(|line| line.contains("Error")) {
                Some(error) => Err(io::Error::other(format!("nft: {error}"))),
                None => Ok(text),
            }
        };
        tokio::time::timeout(COMMAND_TIMEOUT, channel).await?
    }
}

impl Drop for Filter {
    /// Removes the table synchronously.
    fn drop(&mut self) {
        // Both calls fail only if it has already exited.
        let _ = self.nft.kill();
        let _ = self.nft.wait();
    }
}

/// Returns what this machine lacks for packet filters, and the remedy. Tests by creating a table in a private network
/// namespace.
pub(super) fn missing() -> Option<String> {
    let tried = on_dedicated_thread(|| {
        unshare(CloneFlags::CLONE_NEWNET)?;
        Command::new("nft").arg(new_table("inet firedrill")).output()
    });
    let why = match tried {
        Ok(done) if done.status.success() => return None,
        Ok(done) => String::from_utf8_lossy(&done.stderr).lines().take(1).collect(),
        Err(error) => error.to_string(),
    };
    Some(format!(
        "faults between existing containers need `nft` 1.0 (apt-get install nftables), Linux 5.13 and \
         permission to enter network namespaces (root): {why}"
    ))
}

/// Runs `work` on a new thread. A thread that has switched network namespace must not be reused.
fn on_dedicated_thread<T: Send>(work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    let done = std::thread::scope(|scope| scope.spawn(work).join());
    done.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Returns the command that creates the table. Packets are dropped at the receiver, because a filter at the sender
/// would return an error, unlike a real network failure.
fn new_table(table: &str) -> String {
    format!("add table {table} {{ flags owner; chain in {{ type filter hook prerouting priority raw; }}; }}")
}

/// Parses listed counters: `counter NAME { packets N bytes N }`.
fn parse_counters(output: &str) -> Vec<(String, Count)> {
    let words: Vec<&str> = output.split_whitespace().collect();
    let parse = |words: &[&str]| match words {
        ["counter", name, "{", "packets", packets, "bytes", bytes] => {
            let count = Count {
                packets: packets.parse().ok()?,
                connections: 0,
                bytes: bytes.parse().ok()?,
            };
            Some(((*name).to_owned(), count))
        }
        _ => None,
    };
    words.windows(7).filter_map(parse).collect()
}

fn rules(table: &str, probe_port: u16, drop_rules: &[DropRule]) -> String {
    let mut line = format!("flush chain {table} in");
    for (
        number,
        DropRule {
            counter,
            from,
            percent,
            ttl,
        },
    ) in drop_rules.iter().enumerate()
    {
        let (ip, kind) = if from.is_ipv4() {
            ("ip", "ipv4_addr")
        } else {
            ("ip6", "ipv6_addr")
        };
        let set = format!("{ip}_{number}");
        let timeout = ttl.map(|ttl| ttl.max(TTL_MIN));
        let timeout = timeout.map_or_else(String::new, |it| {
            format!(" timeout {}s{}ms", it.as_secs(), it.subsec_millis())
        });
        let rule = format!("add rule {table} in {ip} saddr @{set}");
        let chance = format!("numgen random mod 100 <= {}", percent - 1);
        let _ = write!(
            line,
            "; add set {table} {set} {{ type {kind}; flags timeout; }}; flush set {table} {set}; \
             add element {table} {set} {{ {from}{timeout} }}; add counter {table} {counter}; \
             {rule} udp dport {probe_port} {chance} drop; {rule} udp dport {probe_port} accept; \
             {rule} {chance} counter name {counter} drop",
        );
    }
    line
}
