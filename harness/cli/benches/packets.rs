//! Measures the network between namespaces: its overhead beside that of a proxy, and the accuracy of a delay.
//!
//! The benchmark runs itself as two nodes. n1 times requests on each path in turn, so background load affects all
//! paths equally.

mod common;

use std::{
    collections::BTreeMap,
    io::{self, Read as _, Write as _},
    net::{SocketAddr, TcpListener, TcpStream},
    process::ExitCode,
    thread,
    time::Duration,
};

use common::{About, Bench, Distribution, Result, Table};
use firedrill::{
    backend::{
        Backend as _, BackendConfig, Direction, IsolationSpec, LinkId, LinkRule, NodeSpec, Ready,
        journal::{Journal, StateDir, unique_run},
        link_net::LinkNet,
        process::ProcessBackend,
    },
    base::{RngStreams, RunClock},
};

/// Environment variable that makes this program a node: `echo`, or the number of requests to time.
const ROLE: &str = "FIREDRILL_BENCH_ROLE";
const DELAY: Duration = Duration::from_millis(25);
const PATHS: [&str; 3] = ["loopback", "proxy", "namespaces"];

const ABOUT: About = About {
    name: "packets",
    measures: "overhead and delay accuracy of the network between namespaces",
};

fn main() -> ExitCode {
    let Ok(role) = std::env::var(ROLE) else {
        return common::main(&ABOUT, measure);
    };
    node(&role).expect("the node's sockets work");
    ExitCode::SUCCESS
}

async fn measure(bench: &Bench) -> Result<()> {
    let dir = tempfile::tempdir()?;
    let backend = ProcessBackend::start(BackendConfig {
        system: "main".to_owned(),
        scenario: "benchmark".to_owned(),
        logs: dir.path().join("logs"),
        clock: bench.clock,
        streams: bench.streams,
        journal: Journal::create(
            dir.path(),
            &unique_run("packets"),
            &StateDir::at(&dir.path().join("state")),
        )?,
    })
    .await?;
    let isolation = IsolationSpec {
        nodes: vec!["n1".to_owned(), "n2".to_owned(), "n3".to_owned()],
        clients: Vec::new(),
        shared_loopback: true,
        egress: Vec::new(),
    };
    backend.network()?.prepare_network(Some(&isolation)).await?;
    let program = std::env::current_exe()?;
    // A node is ready once it has written its samples.
    let run = async |name: &str, role: String| -> Result<[Vec<Duration>; 3]> {
        let spec = NodeSpec {
            env: BTreeMap::from([(ROLE.to_owned(), role)]),
            ready: Ready::Line("done".to_owned()),
            start_timeout: Duration::from_secs(600),
            ..NodeSpec::new(name, &program, dir.path())
        };
        backend.start(&spec).await?;
        let file = dir.path().join(format!("{name}.json"));
        Ok(serde_json::from_slice(&std::fs::read(file)?)?)
    };
    run("n2", "echo".to_owned()).await?;

    let head = [&["path"][..], &Distribution::HEAD].concat();
    let mut table = Table::new("Round trip of a 64-byte request".to_owned(), &head);
    let paths = run("n1", bench.args.rounds(300, 20_000).to_string())
        .await?
        .map(Distribution::of);
    for (name, path) in PATHS.iter().zip(&paths) {
        table.row(*name, path.cells());
    }
    let [direct, proxy, namespaces] = paths.map(|path| path.at(500).unwrap_or_default().as_secs_f64());
    let ratio = (namespaces - direct) / (proxy - direct);
    table.note(format!(
        "At the median, namespaces add {ratio:.2} times what the proxy adds."
    ));
    bench.print(&table);

    if bench.args.wants("delay") {
        let (link, rule) = (LinkId::between("n3", "n2"), LinkRule::default());
        backend.network()?.open_link(link.clone(), ([0; 4], 0).into()).await?;
        let slow = LinkRule { delay: DELAY, ..rule };
        backend.links()?.set_rules(&[(link, Direction::Forward, slow)]).await?;
        let [.., delayed] = run("n3", bench.args.rounds(10, 1000).min(1000).to_string()).await?;
        let errors = delayed.into_iter().map(|took| took.abs_diff(DELAY));
        let mut table = Table::new(
            format!("Round trip with {DELAY:?} of one-way delay, minus that delay"),
            &head,
        );
        table.row("namespaces", Distribution::of(errors.collect()).cells());
        bench.print(&table);
    }
    backend.tear_down().await?;
    Ok(())
}

fn node(role: &str) -> Result<()> {
    let listener = TcpListener::bind("0.0.0.0:7")?;
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            thread::spawn(move || stream.set_nodelay(true).and_then(|()| echo(stream)));
        }
    });
    let samples = role.parse().map_or_else(|_| Ok(Default::default()), time_requests)?;
    let name = nix::unistd::gethostname()?;
    std::fs::write(format!("{}.json", name.display()), serde_json::to_vec(&samples)?)?;
    println!("done");
    loop {
        thread::park();
    }
}

fn echo(mut stream: TcpStream) -> io::Result<()> {
    let mut bytes = [0; 64];
    loop {
        stream.read_exact(&mut bytes)?;
        stream.write_all(&bytes)?;
    }
}

/// Returns the round-trip times on each of [`PATHS`].
fn time_requests(requests: usize) -> Result<[Vec<Duration>; 3]> {
    let (clock, local) = (RunClock::start(), SocketAddr::from(([127, 0, 0, 1], 7)));
    let runtime = tokio::runtime::Builder::new_current_thread().build()?;
    let proxies = runtime.block_on(LinkNet::start(clock, RngStreams::new(1)))?;
    let proxy = runtime.block_on(proxies.open(LinkId::between("a", "b"), local.ip(), local))?;
    let mut streams = [
        TcpStream::connect(local)?,
        TcpStream::connect(proxy)?,
        TcpStream::connect("n2:7")?,
    ];
    streams.iter().try_for_each(|stream| stream.set_nodelay(true))?;
    let mut samples: [Vec<Duration>; 3] = Default::default();
    // Each path takes each position in turn.
    for path in (0..requests).flat_map(|round| [round % 3, (round + 1) % 3, (round + 2) % 3]) {
        let sent = clock.now();
        streams[path].write_all(&[0; 64])?;
        streams[path].read_exact(&mut [0; 64])?;
        samples[path].push(clock.now().since(sent));
    }
    Ok(samples)
}
