//! Measures the throughput of a user-space link against direct loopback TCP. `packets` measures its latency.
//!
//! Measurements of the two paths are interleaved, so background load affects both equally.

#[expect(dead_code, reason = "this benchmark needs only part of it")]
mod common;

use std::{
    io::{Read as _, Write as _},
    net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream},
    process::ExitCode,
    thread,
    time::Duration,
};

use common::{About, Bench, Result, Table};
use firedrill::{
    backend::{LinkId, link_net::LinkNet},
    base::RunClock,
};

/// Bytes per write in the throughput test.
const CHUNK: usize = 64 << 10;
/// Socket timeout, so that the benchmark fails instead of hanging.
const IO_TIMEOUT: Duration = Duration::from_secs(30);

const ABOUT: About = About {
    name: "links",
    measures: "throughput of a link against direct loopback TCP",
};

fn main() -> ExitCode {
    common::main(&ABOUT, measure)
}

async fn measure(bench: &Bench) -> Result<()> {
    let net = LinkNet::start(bench.clock, bench.streams).await?;
    let direct = serve()?;
    let linked = net.open(LinkId::clients("bench", "sink"), direct.ip(), direct).await?;
    let transfers = bench.args.rounds(3, 20).min(1000);
    let bytes = if bench.args.quick { 8 << 20 } else { 256 << 20 };
    bench.print(&throughput(bench.clock, [direct, linked], transfers, bytes)?);
    net.close().await;
    Ok(())
}

/// Serves two connections (direct and through the link), each on its own thread.
fn serve() -> Result<SocketAddr> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let address = listener.local_addr()?;
    thread::spawn(move || {
        for stream in listener.incoming().take(2).flatten() {
            // The result is ignored because the client reports any failure.
            thread::spawn(move || sink(stream));
        }
    });
    Ok(address)
}

/// Reads an 8-byte length and that many bytes, then replies with one byte.
fn sink(mut stream: TcpStream) -> std::io::Result<()> {
    stream.set_nodelay(true)?;
    let mut bytes = vec![0; CHUNK];
    loop {
        let mut length = [0; 8];
        stream.read_exact(&mut length)?;
        let mut left = usize::try_from(u64::from_le_bytes(length)).unwrap_or(usize::MAX);
        while left > 0 {
            let most = left.min(bytes.len());
            match stream.read(&mut bytes[..most])? {
                0 => return Ok(()),
                count => left -= count,
            }
        }
        stream.write_all(&[1])?;
    }
}

fn dial(address: SocketAddr) -> Result<TcpStream> {
    let stream = TcpStream::connect(address)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(IO_TIMEOUT))?;
    stream.set_write_timeout(Some(IO_TIMEOUT))?;
    Ok(stream)
}

/// Measures throughput, alternating between the two paths.
fn throughput(clock: RunClock, addresses: [SocketAddr; 2], transfers: u32, bytes: u64) -> Result<Table> {
    let mut streams = [dial(addresses[0])?, dial(addresses[1])?];
    let chunk = vec![0x5a; CHUNK];
    let mut rates = [Vec::new(), Vec::new()];
    for round in 0..transfers {
        for turn in 0..2 {
            let path = (round as usize + turn) % 2;
            let began = clock.now();
            streams[path].write_all(&bytes.to_le_bytes())?;
            for _ in 0..bytes / CHUNK as u64 {
                streams[path].write_all(&chunk)?;
            }
            streams[path].read_exact(&mut [0])?;
            let took = clock.now().since(began);
            rates[path].push(mebibytes(bytes) / took.as_secs_f64());
        }
    }
    for rates in &mut rates {
        rates.sort_by(f64::total_cmp);
    }
    let mut table = Table::new(
        format!(
            "Throughput in MiB/s: {transfers} transfers of {:.0} MiB on one connection, alternating direct and \
             linked",
            mebibytes(bytes)
        ),
        &["way", "slowest", "median", "fastest"],
    );
    let summaries = rates.map(|rates| [rates[0], rates[rates.len() / 2], rates[rates.len() - 1]]);
    let [direct, linked] = summaries;
    table.row("direct", direct.map(|rate| format!("{rate:.0}")));
    table.row("through a link", linked.map(|rate| format!("{rate:.0}")));
    let ratios = [0, 1, 2].map(|i| format!("{:.2}", linked[i] / direct[i]));
    table.row("ratio", ratios);
    table.note("Sender and receiver are threads of this process. All links of a backend share one further thread.");
    Ok(table)
}

#[expect(clippy::cast_precision_loss, reason = "far below 2^53")]
fn mebibytes(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}
