//! Runs a workload against a scripted target in virtual time, deterministically and much faster than real time.

use std::time::Duration;

use firedrill_core::{
    base::{Nanos, RngStreams, RunClock},
    history::{Event, Header, Phase, PhaseEvent, RecordedHistory, Recorder},
};
use firedrill_workload::{LoadSpec, Workload as _};

use super::{Scripted, client::ServedAttempt, script::Script};
use crate::{ScriptedSpec, SystemError, WorkloadContext};

/// The parameters of a scripted run. The script starts with the load, so its first outage should come after the warm-up
/// and steady phases.
#[derive(Clone, Debug)]
pub struct ScriptedRun {
    /// The target and its outages.
    pub target: ScriptedSpec,
    /// The load, of class `put` or `request`.
    pub load: LoadSpec,
    /// The seed.
    pub seed: u64,
    /// Duration of the warm-up phase.
    pub warm_up: Duration,
    /// Duration of the steady phase, which the disturb phase follows.
    pub steady: Duration,
    /// How long the load continues after the last outage.
    pub settle: Duration,
    /// The plan to store in the history's header.
    pub plan: firedrill_core::plan::RecordedPlan,
    /// Start and duration of each simulated harness stall, on the script's time base.
    pub stalls: Vec<(Duration, Duration)>,
}

/// The history of a scripted run, with its ground truth.
#[derive(Debug)]
pub struct ScriptedRunOutput {
    /// The history.
    pub recorded: RecordedHistory,
    /// The script that ran.
    pub script: Script,
    /// The attempts as the target saw them, if its outages have a reaction.
    pub served: Vec<ServedAttempt>,
}

/// Runs the script and returns the history with its ground truth.
///
/// # Errors
/// Fails if the script or the load is invalid.
pub fn run_scripted(scripted_run: &ScriptedRun) -> Result<ScriptedRunOutput, SystemError> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .map_err(|e| SystemError::failed("start a runtime", e))?;
    runtime.block_on(run(scripted_run))
}

async fn run(scripted_run: &ScriptedRun) -> Result<ScriptedRunOutput, SystemError> {
    let clock = RunClock::start_virtual();
    let recorder = Recorder::in_memory(Header {
        started: "1970-01-01T00:00:00Z".to_owned(),
        ..Header::new(scripted_run.plan.clone())
    });
    let phase = |phase| recorder.record(Event::Phase(PhaseEvent::new(clock.now(), phase)));
    let system = Scripted::new(&scripted_run.load.system, &scripted_run.target)?;
    let context = WorkloadContext {
        recorder: recorder.clone(),
        clock,
        streams: RngStreams::new(scripted_run.seed),
        number: 0,
    };
    let mut workload = system.scripted_workload(std::slice::from_ref(&scripted_run.load), context)?;
    let client = std::sync::Arc::clone(&workload.client);
    phase(Phase::Prepare);
    workload.prepare().await?;
    phase(Phase::WarmUp);
    let begin = clock.now();
    workload.start().await?;
    for (at, duration) in scripted_run.stalls.iter().copied() {
        tokio::spawn(async move {
            clock.sleep_until(begin.plus(at)).await;
            clock.simulate_stall(duration).await;
        });
    }
    clock.sleep(scripted_run.warm_up).await;
    phase(Phase::Steady);
    clock.sleep(scripted_run.steady).await;
    phase(Phase::Disturb);
    let script = Script::new(&scripted_run.target, begin);
    let last = script.windows().into_iter().map(|(_, to)| to).max();
    // Wait 1 ms longer, so that the end of the last outage is recorded first.
    clock
        .sleep_until(last.unwrap_or(Nanos(0)).plus(Duration::from_millis(1)))
        .await;
    phase(Phase::Settle);
    clock.sleep(scripted_run.settle).await;
    workload.stop_sending().await;
    phase(Phase::Drain);
    workload.drain(Duration::from_secs(1)).await;
    phase(Phase::Fence);
    workload.fence().await?;
    phase(Phase::ReadBack);
    workload.read_back().await;
    phase(Phase::TearDown);
    workload.shut_down().await;
    Ok(ScriptedRunOutput {
        recorded: recorder.recorded(),
        script,
        served: client.served(),
    })
}
