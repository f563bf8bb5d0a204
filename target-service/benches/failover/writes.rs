//! Probe writes that detect unavailability, and the waits that make up a measurement round.

use std::time::Duration;

use firedrill::{
    base::{Nanos, Rate},
    history::Class,
    system::WorkloadContext,
    workload::{LoadSpec, RetrySpec, ScheduleSpec, Workload},
};
use rand::RngExt as _;
use rand_chacha::ChaCha8Rng;

use crate::{
    common::{Bench, Result},
    probes::{Probe, Probes},
    rig::Rig,
};

/// Size of a write in bytes.
const SIZE: u32 = 256;
/// All writes must succeed for this long before each fault.
const STABLE_FOR: Duration = Duration::from_millis(500);
/// Maximum wait for stable writes, and for the first acknowledgement after a fault.
const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A fault's targets are resolved this long before its scheduled time, as in a real run.
const RESOLVE_AHEAD_MS: u64 = 50;
/// Range of the random delay added to the fault time. It spans several heartbeats in every row.
const PHASES_MS: u64 = 700;

/// Write rate and client timeout.
#[derive(Clone, Copy)]
pub(crate) struct Pace {
    /// Writes per second.
    pub(crate) per_s: u32,
    /// Client timeout per attempt, in milliseconds.
    timeout_ms: u32,
}

impl Pace {
    /// A pace that a debug build can sustain on a busy machine.
    const QUICK: Self = Self {
        per_s: 100,
        timeout_ms: 1000,
    };

    /// Returns the given pace, or [`Pace::QUICK`] in quick mode.
    pub(crate) fn of(bench: &Bench, per_s: u32, timeout_ms: u32) -> Self {
        if bench.args.quick {
            return Self::QUICK;
        }
        Self { per_s, timeout_ms }
    }

    /// Returns a load of single-attempt probe writes with negligible background traffic.
    pub(crate) fn load(self, class: Class) -> LoadSpec {
        LoadSpec {
            system: "main".to_owned(),
            class,
            users: 2,
            devices: 1,
            topics: 0,
            consumer_groups: false,
            size_bytes: SIZE,
            schedule: ScheduleSpec::constant(1.0),
            retry: RetrySpec {
                attempts: 1,
                ..RetrySpec::default()
            },
            op_timeout_ms: self.timeout_ms.into(),
            in_flight_max: 1000,
            probe: Some(Rate::new(self.per_s.into())),
            request: None,
            settings: serde_json::Map::new(),
        }
    }
}

/// Starts a workload that generates `load`.
pub(crate) async fn begin(bench: &Bench, rig: &Rig, load: LoadSpec) -> Result<Box<dyn Workload>> {
    let stage = WorkloadContext {
        recorder: rig.recorder.clone(),
        clock: rig.clock,
        streams: bench.streams,
        number: 0,
    };
    let mut workload = rig.system.workload(&[load], stage)?;
    workload.prepare().await?;
    workload.start().await?;
    Ok(workload)
}

/// Waits until the cluster is healthy and writes succeed. Returns the leader of `group`.
pub(crate) async fn wait_healthy(rig: &Rig, group: &str, probes: &mut Probes, pace: Pace) -> Result<String> {
    let deadline = rig.clock.now().plus(TIMEOUT);
    // Half of the scheduled writes.
    let expected = STABLE_FOR.as_millis() * u128::from(pace.per_s) / 2000;
    loop {
        let leader = rig.wait_healthy(group).await?;
        let now = rig.clock.now();
        probes.all();
        probes.forget(now.minus(STABLE_FOR));
        if probes.is_healthy(now, STABLE_FOR, expected) {
            return Ok(leader);
        }
        if now >= deadline {
            return Err(format!("writes still fail after {TIMEOUT:?}").into());
        }
        rig.clock.sleep(POLL_INTERVAL).await;
    }
}

/// Picks the time of the next fault, at a random heartbeat phase.
pub(crate) fn next_fault_time(rig: &Rig, rng: &mut ChaCha8Rng) -> Nanos {
    let phase = Duration::from_micros(rng.random_range(0..PHASES_MS * 1000));
    rig.clock.now().plus(Duration::from_millis(RESOLVE_AHEAD_MS) + phase)
}

/// Waits for a write that matches `filter` and returns the earliest completion time.
pub(crate) async fn first(rig: &Rig, probes: &mut Probes, filter: impl Fn(&Probe) -> bool) -> Result<Nanos> {
    let deadline = rig.clock.now().plus(TIMEOUT);
    loop {
        let found = probes
            .all()
            .iter()
            .filter(|probe| filter(probe))
            .map(|probe| probe.done);
        if let Some(first) = found.min() {
            return Ok(first);
        }
        if rig.clock.now() >= deadline {
            return Err(format!("no write was acknowledged within {TIMEOUT:?}").into());
        }
        rig.clock.sleep(POLL_INTERVAL).await;
    }
}
