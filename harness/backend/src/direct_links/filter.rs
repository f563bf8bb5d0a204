//! An nftables packet filter in a container's network namespace. Linux only.
//!
//! It needs no cleanup. The table is owned by an `nft` process that reads from the harness and exits with it, and the
//! kernel removes a table when its owner exits. Dropped addresses are set elements with timeouts, so a fault expires
//! even if the harness stalls. The container needs no extra programs or capabilities.

use std::{
    fmt::Write as _,
    fs::File,
    io,
    net::UdpSocket,
    os::{fd::OwnedFd, unix::process::CommandExt as _},
    process::{Child, Command},
    time::Duration,
};

use async_trait::async_trait;
use nix::sched::{CloneFlags, setns, unshare};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines},
    net::UnixStream,
};

use super::{PacketAction, PacketFilter, Probe, SourceRule};
use crate::Count;

/// `nft` prints nothing on success, so this query is sent after each command and its response marks completion.
const SENTINEL: (&str, &str) = ("describe meta mark", "meta expression");
/// Timeout for one command.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);
/// Minimum element timeout. The kernel treats less than one tick as no timeout.
const TTL_MIN: Duration = Duration::from_millis(10);
/// Maximum datagrams read from the probe socket per call.
const READ_MAX: usize = 1024;
/// One datagram of a probe's padding. It fits the MTU of overlay networks.
const PADDING: [u8; 1200] = [0; 1200];

/// The packet filter of one incarnation of a container.
#[derive(Debug)]
pub struct Filter {
    nft: Child,
    channel: Lines<BufReader<UnixStream>>,
    /// Commands whose completion has not been read, possibly because the caller was cancelled.
    pending: usize,
    /// Non-blocking probe socket, bound to all of the container's addresses.
    socket: UdpSocket,
}

impl Filter {
    /// Creates an empty filter in the network namespace of process `pid`.
    ///
    /// # Errors
    /// Fails if the namespace cannot be entered, or `nft` fails.
    pub async fn enter(pid: u32) -> io::Result<Self> {
        let (near, far) = std::os::unix::net::UnixStream::pair()?;
        near.set_nonblocking(true)?;
        let channel = BufReader::new(UnixStream::from_std(near)?).lines();
        let inside = move || {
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
        let mut filter = tokio::task::spawn_blocking(move || in_network_of(pid, inside)).await??;
        filter.command(&new_table(&filter.table())).await?;
        Ok(filter)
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

#[async_trait]
impl PacketFilter for Filter {
    async fn set(&mut self, source_rules: &[SourceRule]) -> io::Result<()> {
        let line = rules(&self.table(), self.probe_port(), source_rules);
        self.command(&line).await.map(drop)
    }

    async fn counts(&mut self) -> io::Result<Vec<(String, Count)>> {
        let listed = self.command(&format!("list counters table {}", self.table())).await?;
        Ok(parse_counters(&listed))
    }

    fn probe_port(&self) -> u16 {
        self.socket.local_addr().map_or(0, |address| address.port())
    }

    async fn exchange(&mut self, probes: &[Probe]) -> io::Result<Vec<u64>> {
        for probe in probes {
            for _ in 0..probe.padding.div_ceil(PADDING.len()) {
                self.socket.send_to(&PADDING, probe.to)?;
            }
            self.socket.send_to(&probe.number.to_be_bytes(), probe.to)?;
        }
        let receive = |_| {
            let mut number = [0; 8];
            self.socket.recv(&mut number).ok().map(|_| u64::from_be_bytes(number))
        };
        Ok((0..READ_MAX).map_while(receive).collect())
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

/// Returns why this process cannot create packet filters, if it cannot.
#[must_use]
pub fn why_no_filter() -> Option<String> {
    match in_private_network(|| Command::new("nft").arg(new_table("inet firedrill")).output()) {
        Ok(done) if done.status.success() => None,
        Ok(done) => Some(String::from_utf8_lossy(&done.stderr).lines().take(1).collect()),
        Err(error) => Some(error.to_string()),
    }
}

/// Runs `work` in the network namespace of process `pid`. Blocks until it ends.
///
/// # Errors
/// Fails if the namespace cannot be entered, or `work` fails.
pub fn in_network_of<T: Send>(pid: u32, work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    on_dedicated_thread(|| {
        setns(File::open(format!("/proc/{pid}/ns/net"))?, CloneFlags::CLONE_NEWNET)?;
        work()
    })
}

/// Runs `work` in a new, empty network namespace. Blocks until it ends.
///
/// # Errors
/// Fails if the namespace cannot be created, or `work` fails.
pub fn in_private_network<T: Send>(work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    on_dedicated_thread(|| {
        unshare(CloneFlags::CLONE_NEWNET)?;
        work()
    })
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

fn rules(table: &str, probe_port: u16, source_rules: &[SourceRule]) -> String {
    // Padding has passed any queue by now, and could overflow the probe socket.
    let mut line = format!("flush chain {table} in; add rule {table} in udp dport {probe_port} udp length > 16 drop");
    for (number, source) in source_rules.iter().enumerate() {
        let SourceRule { counter, from, .. } = source;
        let (ip, kind) = if from.is_ipv4() {
            ("ip", "ipv4_addr")
        } else {
            ("ip6", "ipv6_addr")
        };
        let set = format!("{ip}_{number}");
        let timeout = source.ttl.map(|ttl| ttl.max(TTL_MIN));
        let timeout = timeout.map_or_else(String::new, |it| {
            format!(" timeout {}s{}ms", it.as_secs(), it.subsec_millis())
        });
        let _ = write!(
            line,
            "; add set {table} {set} {{ type {kind}; flags timeout; }}; flush set {table} {set}; \
             add element {table} {set} {{ {from}{timeout} }}; add counter {table} {counter}"
        );
        let rule = format!("add rule {table} in {ip} saddr @{set}");
        let probes = format!("{rule} udp dport {probe_port}");
        let _ = match source.action {
            PacketAction::Drop(percent) => {
                let chance = format!("numgen random mod 100 <= {}", percent.saturating_sub(1));
                write!(
                    line,
                    "; {probes} {chance} drop; {probes} accept; {rule} {chance} counter name {counter} drop"
                )
            }
            PacketAction::Delay(..) | PacketAction::Throttle(_) => {
                write!(line, "; {probes} accept; {rule} counter name {counter}")
            }
        };
    }
    line
}
