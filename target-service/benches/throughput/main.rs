//! Measures durable write throughput of three nodes at several concurrency levels: the messaging service, and etcd if
//! installed.
//!
//! A fixed concurrency needs clients that wait for their responses, so this is the only closed-loop load in the
//! project. The same loop drives both systems alternately, at the leader and with the same body size.

#[path = "../common/accounts.rs"]
mod accounts;
#[path = "../../../harness/cli/benches/common/mod.rs"]
mod common;
#[path = "../common/etcd.rs"]
mod etcd;
mod in_flight;
mod messages;
#[path = "../common/messaging.rs"]
mod messaging;
mod puts;
#[path = "../common/rig.rs"]
mod rig;

use std::{process::ExitCode, sync::Arc, time::Duration};

use common::{About, Bench, Distribution, Result, Table};
use firedrill::{system::clients::ETCD_GROUP, target::group_of};
use in_flight::{LoadResult, Operation, run_closed_loop};
use messages::Messages;
use puts::Puts;
use rig::Rig;

/// Body size in bytes.
pub(crate) const SIZE: usize = 256;
/// Shard count of the messaging service, as in the scenarios.
const SHARDS: u32 = 4;
/// Numbers of concurrent clients.
const LEVELS: [usize; 3] = [1, 16, 256];
const WARM_UP: Duration = Duration::from_secs(1);

const ABOUT: About = About {
    name: "throughput",
    measures: "acknowledged writes per second on three nodes that sync before acknowledging",
};

fn main() -> ExitCode {
    common::main(&ABOUT, measure)
}

async fn measure(bench: &Bench) -> Result<()> {
    let mut systems: Vec<(&str, Rig, Arc<dyn Operation>)> = Vec::new();
    let mut absent = None;
    if bench.args.wants("messaging") {
        // As in production: unsynced data goes to the kernel's page cache.
        let system = messaging::messaging(bench.args.seed, SHARDS, true)?;
        let rig = Rig::start(&firedrill::backend::ALL[0], bench, "messaging", system).await?;
        for shard in 0..SHARDS {
            rig.wait_healthy(&group_of(shard)).await?;
        }
        let clients = LEVELS.iter().copied().max().unwrap_or_default();
        let messages = Messages::prepare(&rig, clients).await?;
        systems.push(("messaging", rig, Arc::new(messages)));
    }
    if bench.args.wants("etcd") {
        match etcd::etcd(&[])? {
            Ok(system) => {
                let rig = Rig::start(&firedrill::backend::ALL[0], bench, "etcd", system).await?;
                let leader = rig.wait_healthy(ETCD_GROUP).await?;
                let puts = Puts::at(&rig, &leader)?;
                systems.push(("etcd", rig, Arc::new(puts)));
            }
            Err(why) => absent = Some(why),
        }
    }
    let rounds = bench.args.rounds(1, 3);
    let (warm_up, duration) = if bench.args.quick {
        (Duration::from_millis(100), Duration::from_millis(500))
    } else {
        (WARM_UP, Duration::from_secs(5))
    };
    let mut table = Table::new(
        format!(
            "Acknowledged writes of {SIZE} bytes, {rounds} rounds of {duration:?} per row, alternating between the \
         systems"
        ),
        &[
            &["system, clients in flight", "per second"][..],
            &Distribution::HEAD,
            &["failed"],
        ]
        .concat(),
    );
    for clients in LEVELS {
        let mut measured: Vec<LoadResult> = systems.iter().map(|_| LoadResult::default()).collect();
        for _ in 0..rounds {
            for ((_, _, attempts), measured) in systems.iter().zip(&mut measured) {
                measured.add(run_closed_loop(bench.clock, attempts, clients, warm_up, duration).await?);
            }
        }
        let rates: Vec<f64> = measured.iter().map(LoadResult::per_second).collect();
        for ((name, ..), measured) in systems.iter().zip(measured) {
            let rate = format!("{:.0}", measured.per_second());
            let failed = measured.failed.to_string();
            let cells = Distribution::of(measured.latencies).cells();
            table.row(
                format!("{name}, {clients}"),
                [rate].into_iter().chain(cells).chain([failed]),
            );
        }
        if let Some(why) = &absent {
            table.row(format!("etcd, {clients}"), [why.clone()]);
        }
        if let [ours, theirs] = rates[..] {
            table.row(format!("ratio, {clients}"), [format!("{:.2}", ours / theirs)]);
        }
    }
    table.note(format!(
        "The messaging service has {SHARDS} shards. Each message is committed twice, in the conversation's \
         shard and in the recipient's shard, and is acknowledged after the first commit. Nodes reach each \
         other through links; clients connect directly."
    ));
    bench.print(&table);
    for (_, rig, _) in systems {
        rig.tear_down().await?;
    }
    Ok(())
}
