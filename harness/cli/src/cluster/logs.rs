//! `firedrill cluster logs`: prints the logs of a live cluster's nodes, each line after the name of its node.

use std::{
    fs::File,
    io::{self, BufRead as _, BufReader, Read as _, Seek as _, SeekFrom},
};

use firedrill_core::{
    base::{Exit, RunClock, did_you_mean},
    target::split_qualified,
};

use super::{
    ENDED_EARLY, POLL_INTERVAL, Which, answer,
    locator::{Connection, Locator},
};
use crate::{
    error::{Ended, OrExit as _, fail},
    output::out,
};

/// The earlier lines are taken from this many bytes at the end of each log. It is also the most that is printed of one log at a time.
const BYTES_MAX: u64 = 1 << 20;

/// Arguments of `cluster logs`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The nodes, as `status` names them [default: all]
    nodes: Vec<String>,
    /// Keep printing new lines until Ctrl-C, or until the cluster ends
    #[arg(long, short)]
    follow: bool,
    /// Number of earlier lines to print of each node
    #[arg(long, value_name = "N", default_value_t = 20)]
    tail: usize,
    #[command(flatten)]
    which: Which,
}

struct Log {
    node: String,
    file: BufReader<File>,
    /// The start of a line whose end has not come yet.
    partial: Vec<u8>,
}

impl Log {
    fn new_lines(&mut self) -> io::Result<Vec<String>> {
        let (mut lines, mut unread) = (Vec::new(), self.file.by_ref().take(BYTES_MAX));
        while unread.read_until(b'\n', &mut self.partial)? > 0 {
            if self.partial.ends_with(b"\n") || self.partial.len() as u64 >= BYTES_MAX {
                lines.push(format!(
                    "{} | {}\n",
                    self.node,
                    String::from_utf8_lossy(&self.partial).trim_end()
                ));
                self.partial.clear();
            }
        }
        Ok(lines)
    }
}

pub(super) async fn main(args: &Args) -> Ended {
    let mut connection = Connection::open(&args.which.name).await?;
    let nodes = answer(connection.nodes().await)?.nodes;
    if let Some(unknown) = args.nodes.iter().find(|name| nodes.iter().all(|it| it.name != **name)) {
        let hint = did_you_mean(unknown, nodes.iter().map(|it| it.name.as_str()));
        return fail(Exit::Usage, format!("there is no node `{unknown}`; {hint}"));
    }
    let Connection { locator, .. } = connection;
    let mut logs = Vec::new();
    for node in nodes
        .into_iter()
        .filter(|it| args.nodes.is_empty() || args.nodes.contains(&it.name))
    {
        let name = split_qualified(&node.name).map_or(&*node.name, |it| it.0);
        let path = locator.dir.join(format!("logs/{}/{name}.log", node.system));
        let mut open = || {
            // A spare has no log yet.
            let mut file = File::options().read(true).append(true).create(true).open(&path)?;
            file.seek(SeekFrom::Start(file.metadata()?.len().saturating_sub(BYTES_MAX)))?;
            let mut log = Log {
                node: node.name.clone(),
                file: BufReader::new(file),
                partial: Vec::new(),
            };
            let lines = log.new_lines()?;
            out(&lines[lines.len().saturating_sub(args.tail)..].concat());
            logs.push(log);
            Ok::<_, io::Error>(())
        };
        open().or_fail_to(format!("read {}", path.display()), Exit::Internal)?;
    }
    let clock = RunClock::start();
    while args.follow && Locator::read(&args.which.name)?.is_some_and(|it| it.run == locator.run) {
        clock.sleep(POLL_INTERVAL).await;
        for log in &mut logs {
            out(&log
                .new_lines()
                .or_fail_to(format!("read the log of {}", log.node), Exit::Internal)?
                .concat());
        }
    }
    if args.follow && !locator.dir.join("run.json").exists() {
        return fail(Exit::Internal, ENDED_EARLY);
    }
    Ok(Exit::Pass)
}
