//! Measures write unavailability when the leader is killed, partitioned, stopped or transfers leadership.
//!
//! Faults are injected at random heartbeat phases while a probe sends up to 1,000 writes per second. Each row has its
//! own cluster. If etcd is installed, the same probe measures it with its default timeouts and with those of the
//! messaging service.

#[path = "../../../harness/cli/benches/common/mod.rs"]
mod common;
#[path = "../common/etcd.rs"]
mod etcd;
#[path = "../common/messaging.rs"]
mod messaging;
mod outage;
mod probes;
#[path = "../common/rig.rs"]
mod rig;
mod rows;
mod writes;

use std::process::ExitCode;

use common::{About, Bench, Distribution, Result, Table, show};
use outage::Outages;
use rows::ROWS;

const ABOUT: About = About {
    name: "failover",
    measures: "time from the loss of a leader to the next acknowledged write",
};

fn main() -> ExitCode {
    common::main(&ABOUT, measure)
}

async fn measure(bench: &Bench) -> Result<()> {
    let head = [&["row"][..], &Distribution::HEAD, &["probe ±", "not applied"]].concat();
    let mut first = Table::new(
        "Time from the fault to the first acknowledged write that needed a new leader",
        &head,
    );
    let mut silence = Table::new("Longest gap between acknowledgements around the fault", &head);
    let mut writes = Table::new(
        "Latency of writes from 250 ms before the fault until the first acknowledgement, measured from their \
         scheduled send time",
        &[&["row"][..], &Distribution::HEAD, &["not acknowledged"]].concat(),
    );
    for row in ROWS.iter().filter(|row| bench.args.wants(row.name)) {
        let rounds = bench.args.rounds(row.rounds_quick, row.rounds);
        // A debug build runs at a single fixed rate.
        let rates = if bench.args.quick { &row.rates[..1] } else { row.rates };
        for &per_s in rates {
            let name = match bench.args.quick {
                true => row.name.to_owned(),
                false => format!("{}, {per_s}/s", row.name),
            };
            match row.system.make(bench.args.seed)? {
                Err(why) => {
                    first.row(name.as_str(), [why.clone()]);
                    silence.row(name.as_str(), [why.clone()]);
                    writes.row(name.as_str(), [why]);
                }
                Ok(system) => {
                    let outages: Outages = outage::measure(bench, row, per_s, system, rounds).await?;
                    let last = [show(outages.resolution), outages.not_applied.to_string()];
                    let cells = |samples| Distribution::of(samples).cells().into_iter().chain(last.clone());
                    first.row(name.as_str(), cells(outages.first));
                    silence.row(name.as_str(), cells(outages.silence));
                    let took = Distribution::of(outages.writes).cells().into_iter();
                    writes.row(name.as_str(), took.chain([outages.failed.to_string()]));
                }
            }
        }
    }
    first.note(
        "`probe ±` is the measurement resolution: the probe interval plus its p99 scheduling lag. Times count \
         from just before the fault is applied. Faults that did not take effect are excluded and counted in \
         the last column.",
    );
    bench.print(&first);
    bench.print(&silence);
    writes.note(
        "Each write is attempted once with a 250 ms timeout. In rows with repeated writes, a write that \
         definitely failed is retried within milliseconds, and all its attempts count as one write.",
    );
    bench.print(&writes);
    Ok(())
}
