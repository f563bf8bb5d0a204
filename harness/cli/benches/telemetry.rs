//! Measures what the default telemetry costs in throughput.
//!
//! Two overloaded runs go side by side, one with export and one without, so that both see the same noise from the host.
//! Each run and its nodes are confined to one core. The cores of a virtual machine differ in speed, so the runs swap them
//! ten times per second. The collector discards what it gets, so a real collector's own work is not counted. With
//! `--only control`, neither run exports, which shows the noise. `FIREDRILL_PROGRAM` selects another build.

#[expect(dead_code, reason = "this benchmark needs only part of it")]
mod common;

use std::{
    convert::Infallible,
    path::Path,
    process::{ExitCode, Stdio},
    sync::atomic::{AtomicU32, AtomicU64, Ordering},
    time::Duration,
};

use common::{About, Bench, Result, Table};
use firedrill::{
    base::stats::median,
    history::{self, Class, Event, Outcome, Phase},
};
// Registers the events of its histories.
use firedrill_chat as _;
use http_body_util::BodyExt as _;
use hyper::{Request, Response, body::Incoming, server::conn::http1, service::service_fn};
use nix::{
    sched::{CpuSet, sched_setaffinity},
    unistd::Pid,
};
use tokio::{net::TcpListener, process::Command};

const ABOUT: About = About {
    name: "telemetry",
    measures: "acknowledged messages per second under overload, with and without OTLP export",
};

const SWAP_INTERVAL: Duration = Duration::from_millis(100);

static RECEIVED_BYTES: AtomicU64 = AtomicU64::new(0);

fn main() -> ExitCode {
    common::main(&ABOUT, measure)
}

async fn measure(bench: &Bench) -> Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let endpoint = match bench.args.only.as_deref() {
        Some("control") => String::new(),
        _ => format!("http://{}", listener.local_addr()?),
    };
    tokio::spawn(discard(listener));
    let (rate, seconds) = if bench.args.quick { (200, 1) } else { (1500, 8) };
    let scenario = bench.dir.path().join("scenario.yaml");
    std::fs::write(&scenario, scenario_text(rate, seconds))?;
    let mut table = Table::new(
        format!("Messages per second on one core, with {rate} offered, over {seconds} s"),
        &["round", "without export", "with export", "ratio"],
    );
    let mut ratios = Vec::new();
    for round in 0..bench.args.rounds(2, 10) {
        let pids = [AtomicU32::new(0), AtomicU32::new(0)];
        // The run that is moved first gains a few percent, so the two take turns.
        let (first, second) = if round % 2 == 0 { (0, 1) } else { (1, 0) };
        let both = async {
            tokio::try_join!(
                run(&scenario, first, "", &pids[first]),
                run(&scenario, second, &endpoint, &pids[second])
            )
        };
        let (without, with) = tokio::select! {
            biased;
            both = both => both?,
            never = swap_cores(bench, &pids) => match never {},
        };
        ratios.push(with / without);
        let cells = [
            format!("{without:.0}"),
            format!("{with:.0}"),
            format!("{:.3}", with / without),
        ];
        table.row((round + 1).to_string(), cells);
    }
    // Each pair of rounds has both orders, so the advantage of one order cancels instead of counting as noise.
    let mut ratios: Vec<f64> = ratios.chunks_exact(2).map(|pair| (pair[0] * pair[1]).sqrt()).collect();
    ratios.sort_by(f64::total_cmp);
    let received = RECEIVED_BYTES.load(Ordering::Relaxed);
    if received == 0 && !endpoint.is_empty() {
        return Err("the collector received nothing".into());
    }
    let rounds = f64::from(u32::try_from(ratios.len())?);
    let mean = ratios.iter().sum::<f64>() / rounds;
    let variance = ratios.iter().map(|it| (it - mean).powi(2)).sum::<f64>() / (rounds - 1.0);
    table.note(format!(
        "Mean ratio of pairs of rounds: {mean:.3} ± {:.3} (two standard errors). Median: {:.3}. The collector received {} kB.",
        2.0 * (variance / rounds).sqrt(),
        median(&ratios).unwrap_or(f64::NAN),
        received / 1000
    ));
    bench.print(&table);
    Ok(())
}

/// Keeps moving two process trees to each other's core. A pid of 0 stands for a run that is not in progress.
async fn swap_cores(bench: &Bench, pids: &[AtomicU32; 2]) -> Infallible {
    let mut cores = [0, 1];
    loop {
        bench.clock.sleep(SWAP_INTERVAL).await;
        cores.reverse();
        for (pid, core) in pids.iter().zip(cores) {
            move_to(&pid.load(Ordering::Relaxed).to_string(), core);
        }
    }
}

/// Moves all threads of a process and its descendants. Errors mean that one of them has ended.
fn move_to(pid: &str, core: usize) {
    let mut cores = CpuSet::new();
    cores.set(core).expect("a core number is 0 or 1");
    for thread in std::fs::read_dir(format!("/proc/{pid}/task"))
        .into_iter()
        .flatten()
        .flatten()
    {
        if let Ok(id) = thread.file_name().to_string_lossy().parse() {
            let _ = sched_setaffinity(Pid::from_raw(id), &cores);
        }
        let children = std::fs::read_to_string(thread.path().join("children")).unwrap_or_default();
        children.split_whitespace().for_each(|child| move_to(child, core));
    }
}

fn scenario_text(rate: u32, seconds: u32) -> String {
    format!(
        "version: 2
name: telemetry-cost
description: More load than one core can serve.
system: {{ kind: messaging, nodes: 3, shards: 2 }}
load:
  - send: {{ users: 200, devices: 1, size: 256B }}
    rate: {rate}/s
    in_flight_max: 64
steady_state: {{ for: {seconds}s, timeout: 60s, require: [\"send.p50 < 5s\"] }}
settle: {{ stable_for: 1s, timeout: 2s }}
"
    )
}

/// Runs the scenario on `core`, and returns the acknowledged messages per second of its steady phase.
async fn run(scenario: &Path, core: usize, endpoint: &str, pid: &AtomicU32) -> Result<f64> {
    let dir = tempfile::tempdir_in(scenario.parent().ok_or("the scenario has no directory")?)?;
    let out = dir.path().join("out");
    let program = std::env::var("FIREDRILL_PROGRAM").unwrap_or_else(|_| env!("CARGO_BIN_EXE_firedrill").to_owned());
    let child = Command::new("taskset")
        .args(["--cpu-list", &core.to_string(), &program, "run"])
        .args([scenario, Path::new("--out"), &out])
        .env("OTEL_EXPORTER_OTLP_ENDPOINT", endpoint)
        .env("OTEL_EXPORTER_OTLP_PROTOCOL", "http/protobuf")
        .env("FIREDRILL_STATE_DIR", dir.path().join("state"))
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .map_err(|error| format!("failed to run taskset, which is part of util-linux: {error}"))?;
    pid.store(child.id().unwrap_or(0), Ordering::Relaxed);
    let output = child.wait_with_output().await?;
    pid.store(0, Ordering::Relaxed);
    // The verdict is irrelevant: a run that sheds load is inconclusive.
    let failure = || {
        format!(
            "the run had no steady phase:\n{}",
            String::from_utf8_lossy(&output.stderr)
        )
    };
    let recorded = history::read(&out.join(history::FILE_NAME)).map_err(|error| format!("{error}; {}", failure()))?;
    let start = |phase| {
        let mut events = recorded.events.iter().rev();
        events
            .find(|event| matches!(event, Event::Phase(it) if it.phase == phase))
            .map(Event::at)
    };
    let (from, to) = start(Phase::Steady).zip(start(Phase::Drain)).ok_or_else(failure)?;
    let acknowledged = recorded.events.iter().filter(|event| {
        matches!(event, Event::Op(it) if it.class == Class::Send && it.outcome == Outcome::Ok && (from..to).contains(&it.done))
    });
    Ok(f64::from(u32::try_from(acknowledged.count())?) / to.since(from).as_secs_f64())
}

async fn discard(listener: TcpListener) {
    let service = service_fn(|request: Request<Incoming>| async {
        let bytes = request.collect().await.map_or(0, |body| body.to_bytes().len());
        RECEIVED_BYTES.fetch_add(bytes as u64, Ordering::Relaxed);
        Ok::<_, Infallible>(Response::new(String::new()))
    });
    while let Ok((stream, _)) = listener.accept().await {
        tokio::spawn(http1::Builder::new().serve_connection(hyper_util::rt::TokioIo::new(stream), service));
    }
}
