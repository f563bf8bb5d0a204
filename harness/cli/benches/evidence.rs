//! Measures the delay from a fault's scheduled time until it is confirmed active, on each available backend.
//!
//! Recovery metrics count from the injection request. The delay before that request shows how much two runs of one plan
//! differ.

mod common;
#[path = "common/messaging.rs"]
mod messaging;
#[path = "common/rig.rs"]
mod rig;

use std::{process::ExitCode, time::Duration};

use common::{About, Bench, Distribution, Result, Table};
use firedrill::{
    backend::{self, BackendInfo, Capability, Plane},
    base::Nanos,
    fault::{FaultSpec, Freeze, Isolate, Kill},
    history::{Event, FaultChange},
    target::{Target, group_of},
};
use rand::RngExt as _;
use rig::Rig;

const ABOUT: About = About {
    name: "evidence",
    measures: "delay from a fault's scheduled time until it is confirmed active",
};
/// A fault's targets are resolved this long before its scheduled time, as in a real run.
const RESOLVE_AHEAD: Duration = Duration::from_millis(50);

fn main() -> ExitCode {
    common::main(&ABOUT, measure)
}

/// Builds a fault for the given target.
type Fault = fn(Target) -> FaultSpec;

/// The faults to measure. Each is injected on a randomly chosen node.
const FAULTS: [(&str, Fault); 3] = [
    ("kill", |target| FaultSpec::from(Kill(target))),
    ("freeze", |target| FaultSpec::from(Freeze(target))),
    ("cut", |target| {
        FaultSpec::from(Isolate {
            target,
            plane: Plane::All,
        })
    }),
];

/// Delays measured from the scheduled time.
#[derive(Default)]
struct Delays {
    /// Until the fault was requested.
    requested: Vec<Duration>,
    /// Until the fault was confirmed active.
    confirmed: Vec<Duration>,
}

async fn measure(bench: &Bench) -> Result<()> {
    for info in backend::ALL
        .iter()
        .filter(|info| !info.existing && info.simulates.is_empty() && !info.capabilities.contains(&Capability::Pods))
    {
        match (info.missing)(&[]) {
            Some(why) => println!("skipping {}: {why}\n", info.name),
            None => measure_on(info, bench).await?,
        }
    }
    Ok(())
}

async fn measure_on(info: &BackendInfo, bench: &Bench) -> Result<()> {
    let system = messaging::messaging(bench.args.seed, 1, &[])?;
    let rig = Rig::start(info, bench, info.name, system).await?;
    let rounds = bench.args.rounds(3, 100);
    let mut rng = bench.streams.stream("evidence");
    let mut delays = FAULTS.map(|_| Delays::default());
    for round in 0..rounds {
        for ((kind, fault), delays) in FAULTS.iter().zip(&mut delays) {
            if !bench.args.wants(kind) {
                continue;
            }
            rig.wait_healthy(&group_of(0)).await?;
            let node = format!("n{}", rng.random_range(1..=messaging::NODES));
            // Jitter, so that the time does not always fall at the same offset within a timer millisecond.
            let at = rig
                .clock
                .now()
                .plus(RESOLVE_AHEAD + Duration::from_micros(rng.random_range(0..10_000)));
            let id = format!("{round}-{kind}");
            let injected = rig.engine.inject_at(&id, &fault(Target::Node(node)), at).await?;
            let confirmed = rig.clock.now();
            injected
                .effective
                .ok_or_else(|| format!("{kind} is {}: {}", injected.outcome, injected.evidence))?;
            delays.requested.push(requested(&rig, &id)?.since(at));
            delays.confirmed.push(confirmed.since(at));
            rig.engine.heal(&id).await?;
        }
    }
    rig.tear_down().await?;
    let mut table = Table::new(
        format!(
            "Delay from a fault's scheduled time on `{}`, three idle messaging nodes",
            info.name
        ),
        &[&["fault"][..], &Distribution::HEAD].concat(),
    );
    for ((kind, _), delays) in FAULTS.iter().zip(delays) {
        for (until, samples) in [("requested", delays.requested), ("confirmed", delays.confirmed)] {
            if bench.args.wants(kind) {
                table.row(format!("{kind}: {until}"), Distribution::of(samples).cells());
            }
        }
    }
    table.note(
        "Recovery metrics count from `requested`. A cut is already active at that time; confirming it takes 10 \
         ms during which no bytes pass.",
    );
    bench.print(&table);
    Ok(())
}

/// Returns the time at which the history shows fault `id` as requested.
fn requested(rig: &Rig, id: &str) -> Result<Nanos> {
    let events = rig.recorder.recorded().events;
    let requested = events.iter().rev().find_map(|event| match event {
        Event::Fault(fault) if fault.id == id && fault.change == FaultChange::Requested => Some(fault.at),
        _ => None,
    });
    requested.ok_or_else(|| format!("fault {id} is not in the history").into())
}
