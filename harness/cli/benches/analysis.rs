//! Measures how the cost of `firedrill report` grows with the events and faults of a synthetic history. The
//! command reads the history, runs all checks and metrics, and writes the reports. `FIREDRILL_PROGRAM` selects another
//! build. `FIREDRILL_CGROUP` names the directory of a control group to run it in, such as one with a memory limit.
//!
//! It also times the query that a run makes while it waits for recovery. That query always uses this build.

#[expect(dead_code, reason = "this benchmark needs only part of it")]
mod common;

use std::{
    fs,
    path::Path,
    process::{Command, ExitCode, Stdio},
    time::Duration,
};

use common::{About, Bench, Result, Table};
use firedrill_analysis::verdict::Analyzer;
use firedrill_core::{
    base::Nanos,
    history::{
        Class, Reader, read_each,
        synthetic::{Effect, OutageSpec, Script},
    },
};

const ABOUT: About = About {
    name: "analysis",
    measures: "time and memory to analyze a history and write its reports",
};
const LENGTH_MS: u64 = 3_600_000;
/// The class of the load, millions of events, and faults. Generating 60 million events of `send` takes about 5 GB of memory.
const ROWS: &[(Class, u32, u64)] = &[
    (Class::Send, 1, 1),
    (Class::Send, 1, 1000),
    (Class::Send, 10, 1),
    (Class::Send, 10, 1000),
    (Class::Send, 60, 1),
    (Class::Request, 10, 1),
    (Class::Request, 60, 1),
    (Class::Put, 10, 1),
    (Class::Put, 60, 1),
];
/// The rate of `request` and `put` loads. It is the same in each row, so more events make a longer run.
const PER_SECOND: u32 = 25_000;
/// The time between two queries, in the history's own time. It is no multiple of a segment's length.
const QUERY_INTERVAL: Duration = Duration::from_secs(47);

fn main() -> ExitCode {
    common::main(&ABOUT, measure)
}

fn script(millions: u32, faults: u64) -> Script {
    let starts = (0..faults).map(|number| 60_000 + number * 3500);
    Script {
        users: 100,
        // A send is three events: the attempt and two deliveries.
        gap: Duration::from_millis(LENGTH_MS) * 3 / (millions * 1_000_000),
        probe_gap: Duration::from_secs(1),
        outages: starts.map(|at| OutageSpec::ms(at, at + 300, Effect::Stall)).collect(),
        disturb: Nanos::from_millis(59_000),
        load_end: Nanos::from_millis(LENGTH_MS),
        ..Script::default()
    }
}

/// Writes the history of one row, and returns its number of events.
fn write(path: &Path, class: Class, millions: u32, faults: u64) -> std::io::Result<u64> {
    if class == Class::Send {
        return script(millions, faults).write(path);
    }
    let script = Script {
        gap: Duration::from_secs(1) / PER_SECOND,
        load_end: Nanos::from_millis(u64::from(millions) * 1_000_000_000 / u64::from(PER_SECOND)),
        ..script(millions, faults)
    };
    script.write_load_of(class, path)
}

async fn measure(bench: &Bench) -> Result<()> {
    let program = std::env::var("FIREDRILL_PROGRAM").unwrap_or_else(|_| env!("CARGO_BIN_EXE_firedrill").to_owned());
    let head = [
        "History",
        "Seconds",
        "µs per event",
        "Peak MiB",
        "report.html, MB",
        "Slowest query, ms",
    ];
    let mut table = Table::new("firedrill report", &head);
    for &(class, millions, faults) in &ROWS[..if bench.args.quick { 1 } else { ROWS.len() }] {
        let name = format!("{}, {millions} M events, faults: {faults}", class.name());
        if !bench.args.wants(&name) {
            continue;
        }
        let dir = tempfile::tempdir_in(bench.dir.path())?;
        let events = write(
            &dir.path().join(firedrill_core::history::FILE_NAME),
            class,
            millions,
            faults,
        )?;
        let began = bench.clock.now();
        let mut command = Command::new(&program);
        let mut child = command.arg("report").arg(dir.path()).stdout(Stdio::null()).spawn()?;
        if let Some(group) = std::env::var_os("FIREDRILL_CGROUP") {
            fs::write(Path::new(&group).join("cgroup.procs"), child.id().to_string())?;
        }
        // getrusage would include this process's own peak, which a child inherits.
        let mut peak_kib = 0;
        while child.try_wait()?.is_none() {
            peak_kib = peak_kib_of(child.id()).unwrap_or(peak_kib);
            bench.clock.sleep(Duration::from_millis(10)).await;
        }
        let status = child.wait()?;
        if !status.success() {
            return Err(format!("{name}: `firedrill report` ended with {status}").into());
        }
        let seconds = (bench.clock.now().as_millis_f64() - began.as_millis_f64()) / 1e3;
        let report = fs::metadata(dir.path().join("report.html"))?.len();
        let cells = [
            format!("{seconds:.1}"),
            format!("{:.1}", seconds * 1e6 / events as f64),
            (peak_kib / 1024).to_string(),
            format!("{:.1}", report as f64 / 1e6),
            slowest_query(bench, &dir.path().join(firedrill_core::history::FILE_NAME))?
                .as_millis()
                .to_string(),
        ];
        table.row(name, cells);
    }
    bench.print(&table);
    Ok(())
}

/// Analyzes a history, and returns the longest time that a query for the recovery metrics took along the way.
fn slowest_query(bench: &Bench, path: &Path) -> Result<Duration> {
    let mut analyzer = Analyzer::new(Reader::open(path)?.header().clone());
    let (mut next, mut slowest) = (Nanos(0), Duration::ZERO);
    read_each(path, &mut |event| {
        analyzer.observe(event);
        if event.at() >= next {
            let began = bench.clock.now();
            analyzer.recovery_so_far(None);
            (next, slowest) = (
                event.at().plus(QUERY_INTERVAL),
                slowest.max(bench.clock.now().since(began)),
            );
        }
    })?;
    Ok(slowest)
}

fn peak_kib_of(pid: u32) -> Option<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"))?;
    line.split_whitespace().next()?.parse().ok()
}
