//! Injects a series of leader outages into one cluster and measures each.

use std::time::Duration;

use firedrill::{
    base::{HumanDuration, Nanos, millis},
    system::System,
    workload::{LoadSpec, RetrySpec, ScheduleSpec},
};
use rand_chacha::ChaCha8Rng;

use crate::{
    common::{Bench, Result},
    probes::{Probe, Probes, longest_gap},
    rig::Rig,
    rows::{NewLeaderSignal, Row},
    writes::{self, Pace},
};

/// Client timeout per attempt, in milliseconds. It is below every election timeout used here, so that waiting on a dead
/// leader does not dominate the result.
const OP_TIMEOUT_MS: u32 = 250;
/// Retry policy for writes that definitely failed: short delays, and enough attempts to outlast a leader transfer.
const RETRIES: RetrySpec = RetrySpec {
    attempts: 50,
    base: Some(HumanDuration::from_millis(1)),
    cap: Some(HumanDuration::from_millis(5)),
    budget_percent: 100,
    budget_per_s: 1000,
    back_off: true,
    budget: false,
};
/// Length of the observation window before the fault and after the first acknowledgement.
const MARGIN: Duration = Duration::from_millis(250);

/// Outage measurements for one row.
#[derive(Debug, Default)]
pub(crate) struct Outages {
    /// Time from the fault to the first acknowledgement that implies a new leader.
    pub(crate) first: Vec<Duration>,
    /// Longest gap between acknowledgements.
    pub(crate) silence: Vec<Duration>,
    /// Latency of each write around a fault, from its scheduled send time and including retries.
    pub(crate) writes: Vec<Duration>,
    /// Writes around a fault that were never acknowledged.
    pub(crate) failed: u64,
    /// Faults that did not take effect, such as an aborted leader transfer. They yield no samples.
    pub(crate) not_applied: u32,
    /// Resolution of the measurements.
    pub(crate) resolution: Duration,
}

/// Measurements of one outage.
struct Outage {
    /// Just before the fault was applied.
    requested: Nanos,
    /// Time of the first acknowledgement that implies a new leader.
    first: Nanos,
    /// Start and end of the longest gap between acknowledgements.
    silence: (Nanos, Nanos),
    /// Latency of each write around the fault, or `None` if it was not acknowledged.
    writes: Vec<Option<Duration>>,
}

/// Measures one row.
pub(crate) async fn measure(
    bench: &Bench,
    row: &Row,
    per_s: u32,
    system: Box<dyn System>,
    rounds: u32,
) -> Result<Outages> {
    let name = format!(
        "{}{per_s}",
        row.name.replace(|it: char| !it.is_ascii_alphanumeric(), "")
    );
    let rig = Rig::start(&firedrill::backend::ALL[0], bench, &name, system).await?;
    rig.wait_healthy(&row.system.group()).await?;
    let pace = Pace::of(bench, per_s, OP_TIMEOUT_MS);
    let mut workload = writes::begin(bench, &rig, load(row, pace)).await?;
    let mut probes = Probes::new(rig.recorder.clone(), row.retried);
    let mut rng = bench.streams.stream(&format!("phases of {}", row.name));
    let mut outages = Outages::default();
    for round in 1..=rounds {
        let outage = outage(&rig, row, &mut probes, (&mut rng, pace), round).await;
        let outage = match outage.map_err(|error| format!("{}: {error}", row.name))? {
            Ok(outage) => outage,
            Err(why) => {
                eprintln!("{} {round}/{rounds}: {why}", row.name);
                outages.not_applied += 1;
                continue;
            }
        };
        let (from, to) = outage.silence;
        eprintln!(
            "{} {round}/{rounds}: first acknowledgement after {:.1} ms, longest gap from {:.1} to {:.1} ms",
            row.name,
            millis(outage.first.since(outage.requested)),
            from.as_millis_f64() - outage.requested.as_millis_f64(),
            to.as_millis_f64() - outage.requested.as_millis_f64()
        );
        outages.first.push(outage.first.since(outage.requested));
        outages.silence.push(to.since(from));
        outages.failed += outage.writes.iter().filter(|took| took.is_none()).count() as u64;
        outages.writes.extend(outage.writes.into_iter().flatten());
    }
    outages.resolution = Duration::from_secs(1) / pace.per_s + probes.lag_p99();
    workload.stop_sending().await;
    workload.shut_down().await;
    rig.tear_down().await?;
    Ok(outages)
}

/// Builds the row's load. Probe writes are never retried, so that their spacing shows the outage; rows with retries use
/// regular load instead.
fn load(row: &Row, pace: Pace) -> LoadSpec {
    let once = pace.load(row.system.class());
    if !row.retried {
        return once;
    }
    LoadSpec {
        schedule: ScheduleSpec::constant(pace.per_s.into()),
        retry: RETRIES,
        probe: None,
        ..once
    }
}

/// Measures one outage, starting from a healthy cluster, and heals the fault. The inner error means that the fault did
/// not take effect.
async fn outage(
    rig: &Rig,
    row: &Row,
    probes: &mut Probes,
    (rng, pace): (&mut ChaCha8Rng, Pace),
    round: u32,
) -> Result<std::result::Result<Outage, String>> {
    let leader = writes::wait_healthy(rig, &row.system.group(), probes, pace).await?;
    let id = format!("{round}");
    let at = writes::next_fault_time(rig, rng);
    let injected = rig.engine.inject_at(&id, &(row.fault)(), at).await?;
    let Some(effective) = injected.effective else {
        rig.engine.heal(&id).await?;
        return Ok(Err(format!("the fault is {}: {}", injected.outcome, injected.evidence)));
    };
    if !injected.targets.iter().any(|target| target.contains(leader.as_str())) {
        return Err(format!("the leader was {leader}, but the fault targeted {:?}", injected.targets).into());
    }
    let requested = probes.requested_at(&id).ok_or("the fault is not in the history")?;
    let implies_new_leader = |probe: &Probe| match row.signal {
        NewLeaderSignal::SentLater => probe.ok && probe.sent >= effective,
        NewLeaderSignal::OtherNode => {
            probe.ok && probe.done >= requested && probe.answered_by.as_deref().is_some_and(|by| by != leader)
        }
    };
    let first = writes::first(rig, probes, implies_new_leader).await?;
    rig.clock.sleep_until(first.plus(MARGIN)).await;
    let around = |probe: &&Probe| probe.ok && probe.done >= requested.minus(MARGIN) && probe.done <= first.plus(MARGIN);
    let mut acknowledged: Vec<Nanos> = probes.all().iter().filter(around).map(|probe| probe.done).collect();
    acknowledged.sort_unstable();
    let in_window = |probe: &&Probe| probe.intended >= requested.minus(MARGIN) && probe.intended <= first;
    let writes = probes.all().iter().filter(in_window);
    let writes = writes.map(|probe| probe.ok.then(|| probe.done.since(probe.intended)));
    let writes = writes.collect();
    rig.engine.heal(&id).await?;
    Ok(Ok(Outage {
        requested,
        first,
        silence: longest_gap(&acknowledged),
        writes,
    }))
}
