//! A cluster that a remote caller drives. It exists for as long as the caller renews its lease.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use firedrill_core::{
    base::{Nanos, RunClock, boxed, lock},
    history::{Class, Event, HarnessEvent, HarnessKind},
};
use firedrill_workload::{
    LoadSpec, RetrySpec, ScheduleSpec,
    caller::{CallerError, CallerLog, CallerOperation, CallerSchedule},
};
use tokio::sync::{oneshot, watch};

use super::{
    error::RunError,
    handle::{RunHandle, RunHandleError},
    live::RunOutcome,
    nodes::{ClusterView, NodeInfo},
    requests::{Action, RecoveryStatus},
};
use crate::plan::Plan;

/// The highest rate of a caller's load, in operations per second.
const RATE_MAX: u32 = 10_000;

/// Which load a cluster has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Load {
    /// None so far. The caller may still start its own.
    Undecided,
    None,
    Scenario,
    Caller,
}

/// How near a cluster is to its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    Open,
    Settled,
    Finishing,
}

#[derive(Debug)]
struct State {
    load: Load,
    stage: Stage,
    expired: bool,
    /// The id and the YAML of each step that the caller has injected.
    steps: Vec<(String, String)>,
}

/// The controller's side of a leased cluster.
#[derive(Debug)]
pub(super) struct Cluster {
    run: RunHandle,
    plan: Plan,
    state: Mutex<State>,
    /// The number of calls in progress. Any change renews the lease.
    calls: watch::Sender<usize>,
}

impl Cluster {
    /// Takes over a run that has just started, and ends it after `lease` without a call.
    pub(super) fn start(run: RunHandle, plan: Plan, lease: Duration) -> Arc<Self> {
        let mut load = Load::Undecided;
        if !plan.loads.is_empty() {
            load = Load::Scenario;
            // A failure ends the run, which the next call reports.
            let (plan, reply) = (Box::new(plan.clone()), oneshot::channel().0);
            let _empty_queue = run.enqueue(Action::Load {
                plan,
                closures: None,
                reply,
            });
        }
        let cluster = Arc::new(Self {
            run,
            plan,
            state: Mutex::new(State {
                load,
                stage: Stage::Open,
                expired: false,
                steps: Vec::new(),
            }),
            calls: watch::Sender::new(0),
        });
        tokio::spawn(boxed(Arc::clone(&cluster).expire_after(lease)));
        cluster
    }

    pub(super) fn hold(self: &Arc<Self>) -> ClusterGuard {
        self.calls.send_modify(|calls| *calls += 1);
        ClusterGuard(Arc::clone(self))
    }

    pub(super) fn has_expired(&self) -> bool {
        lock(&self.state).expired
    }

    async fn expire_after(self: Arc<Self>, lease: Duration) {
        let (mut calls, mut ended, clock) = (self.calls.subscribe(), self.run.feed().ended, RunClock::start());
        loop {
            let is_idle = *calls.borrow_and_update() == 0;
            tokio::select! {
                biased;
                _ = ended.wait_for(Option::is_some) => return,
                _ = calls.changed() => {}
                () = clock.sleep(lease), if is_idle => break,
            }
        }
        let mut state = lock(&self.state);
        // The remaining phases are bounded and need nothing from the caller.
        if state.stage == Stage::Finishing {
            return;
        }
        state.expired = true;
        if let Some(view) = self.run.view() {
            view.recorder.record(Event::Harness(HarnessEvent {
                at: view.clock.now(),
                kind: HarnessKind::Interrupted,
                text: format!("the lease of {lease:?} expired; call RenewLease more often"),
            }));
        }
        self.run.stop();
    }
}

/// Access to a leased cluster. The lease does not run out while a guard exists.
///
/// All methods fail with [`RunError::Ended`] once the run has ended, and with [`RunError::WrongPhase`] if called out of
/// order.
#[derive(Debug)]
pub struct ClusterGuard(Arc<Cluster>);

impl Drop for ClusterGuard {
    fn drop(&mut self) {
        self.0.calls.send_modify(|calls| *calls -= 1);
    }
}

impl From<CallerError> for RunHandleError {
    fn from(error: CallerError) -> Self {
        Self::Run(match error {
            CallerError::Operation { .. } => RunError::InvalidArgument(error.to_string()),
            CallerError::NotNow(_) => RunError::WrongPhase(error.to_string()),
        })
    }
}

fn not_now<T>(reason: &str) -> Result<T, RunHandleError> {
    Err(RunError::WrongPhase(reason.to_owned()).into())
}

impl ClusterGuard {
    /// Returns whether the scenario has a load.
    #[must_use]
    pub fn has_load(&self) -> bool {
        !self.0.plan.loads.is_empty()
    }

    /// Returns the time on the run's clock.
    pub async fn now(&self) -> Result<Nanos, RunError> {
        self.call(async |view| Ok(view.clock.now())).await
    }

    /// Waits until the nodes are ready, and returns their endpoints and latest statuses.
    pub async fn nodes(&self) -> Result<Vec<NodeInfo>, RunError> {
        self.call(async |view| Ok(view.nodes())).await
    }

    /// Starts the schedule of a load that the caller sends: `rate` operations per second, which are `writes` or not.
    pub async fn start_caller_load(&self, rate: u32, writes: bool) -> Result<CallerSchedule, RunError> {
        if !(1..=RATE_MAX).contains(&rate) {
            return Err(RunError::InvalidArgument(format!(
                "the rate is {rate}, but must be from 1 to {RATE_MAX} per second"
            )));
        }
        let class = if writes { Class::Put } else { Class::Request };
        self.call(async |view| {
            let plan = Box::new(with_caller_load(self.0.plan.clone(), class, rate)?);
            let mut state = lock(&self.0.state);
            if state.load != Load::Undecided {
                return not_now("a cluster has one load, which must start before the first fault");
            }
            let (schedule, workload) = caller_log(&view)?.schedule(class, rate)?;
            let workload = Box::new(workload);
            self.0.run.enqueue(Action::CallerLoad { plan, workload })?;
            state.load = Load::Caller;
            Ok(schedule)
        })
        .await
    }

    /// Records the caller's operations.
    pub async fn submit(&self, operations: &[CallerOperation]) -> Result<(), RunError> {
        self.call(async |view| Ok(caller_log(&view)?.submit(operations)?)).await
    }

    /// Waits for the scenario's steady state.
    pub async fn steady(&self) -> Result<(), RunError> {
        let duration = self.0.plan.steady_state.lasts.get();
        self.call(async |_| self.loaded_run()?.steady(duration).await).await
    }

    /// Waits for recovery from `fault`. See [`RunHandle::recovered`].
    pub async fn recovered(&self, fault: &str, timeout: Duration) -> Result<RecoveryStatus, RunError> {
        self.call(async |_| self.loaded_run()?.recovered(fault, timeout).await)
            .await
    }

    /// Heals, settles and ends the load. Returns the id of the last operation of the caller's load, or 0.
    pub async fn settle(&self) -> Result<u64, RunError> {
        self.call(async |view| {
            self.advance(Stage::Open)?;
            self.0.run.request(|reply| Action::Settle { reply }).await?;
            self.advance(Stage::Settled)?;
            Ok(view.caller.as_ref().map_or(0, |log| log.last_id()))
        })
        .await
    }

    /// Ends the run and returns its outcome, also if it has ended already. `read_back` holds the ids that the caller
    /// read after [`ClusterGuard::settle`], and `late` those that were acknowledged between their timeout and that read.
    pub async fn finish(&self, read_back: Option<&[u64]>, late: &[u64]) -> Result<RunOutcome, RunError> {
        let finish = async |view: Arc<ClusterView>| {
            let needs_settle = {
                let state = lock(&self.0.state);
                state.stage < Stage::Settled && (read_back.is_some() || state.load == Load::Caller)
            };
            if needs_settle {
                return not_now("call Settle first, then submit the remaining operations and read the writes back");
            }
            if read_back.is_some() && !caller_log(&view)?.holds_writes() {
                return not_now(
                    "the load was started without `writes`, so there is nothing to compare a read-back with",
                );
            }
            if !late.is_empty() {
                caller_log(&view)?.acknowledge_late(late)?;
            }
            let is_first = self.advance(Stage::Finishing)? < Stage::Finishing;
            if is_first {
                view.close_caller_log(read_back, !self.has_load());
                self.0.run.finish().await?;
            }
            Ok(is_first)
        };
        let is_first = match self.call(finish).await {
            Err(RunError::Ended(_)) => false,
            other => other?,
        };
        if read_back.is_some() && !is_first {
            let reason = "the run was finished or ended without this read-back; call Finish without one for its result";
            return Err(RunError::WrongPhase(reason.to_owned()));
        }
        Ok(self.0.run.feed().outcome().await)
    }

    /// Returns the id and the YAML of each step that the caller has injected, in the order of their confirmation.
    #[must_use]
    pub fn injected_steps(&self) -> Vec<(String, String)> {
        lock(&self.0.state).steps.clone()
    }

    pub(super) fn add_step(&self, id: &str, yaml: &str) {
        lock(&self.0.state).steps.push((id.to_owned(), yaml.to_owned()));
    }

    /// Prepares for a fault, after which no load can start.
    pub(super) async fn admit_fault(&self) -> Result<(), RunError> {
        self.call(async |_| self.advance(Stage::Open).map(drop)).await
    }

    /// Moves on to at least `stage`, and returns the previous one. A cluster that has no load by now goes on without one.
    fn advance(&self, stage: Stage) -> Result<Stage, RunHandleError> {
        let mut state = lock(&self.0.state);
        if state.load == Load::Undecided {
            self.0.run.enqueue(Action::SkipLoad)?;
            state.load = Load::None;
        }
        let before = state.stage;
        state.stage = before.max(stage);
        Ok(before)
    }

    fn loaded_run(&self) -> Result<&RunHandle, RunHandleError> {
        match lock(&self.0.state).load {
            Load::Scenario | Load::Caller => Ok(&self.0.run),
            Load::Undecided | Load::None => not_now(
                "steady state and recovery are measured on a load; add `load` to the scenario or start your own",
            ),
        }
    }

    /// Runs `work` once the nodes are ready. If the run has ended, the error says why.
    async fn call<T, F>(&self, work: impl FnOnce(Arc<ClusterView>) -> F) -> Result<T, RunError>
    where
        F: Future<Output = Result<T, RunHandleError>>,
    {
        let result = match self.0.run.ready().await {
            Ok(view) => work(view).await,
            Err(error) => Err(error),
        };
        match result {
            Ok(value) => Ok(value),
            Err(RunHandleError::Run(error)) => Err(error),
            Err(RunHandleError::Ended) => {
                let outcome = self.0.run.feed().outcome().await;
                let reasons = outcome.reasons.iter().map(|reason| format!("; {reason}"));
                let reasons = String::from_iter(reasons);
                Err(RunError::Ended(format!("exit code {}{reasons}", outcome.exit_code)))
            }
        }
    }
}

fn caller_log(view: &ClusterView) -> Result<&Arc<CallerLog>, RunHandleError> {
    let several = || not_now("a caller's operations need a scenario with one system that no other depends on");
    view.caller.as_ref().map_or_else(several, Ok)
}

/// Adds the caller's load to `plan`, so that the analysis holds it to the same rules as any other.
fn with_caller_load(mut plan: Plan, class: Class, rate: u32) -> Result<Plan, RunError> {
    let system = crate::plan::entry_system(&plan).map(str::to_owned);
    let select = system
        .as_ref()
        .filter(|_| plan.systems.len() > 1)
        .map(|it| format!("[system:{it}]"));
    plan.loads.extend(system.map(|system| LoadSpec {
        system,
        class,
        users: 1,
        devices: 1,
        topics: 0,
        consumer_groups: false,
        size_bytes: 0,
        schedule: ScheduleSpec::constant(rate.into()),
        retry: RetrySpec {
            attempts: 1,
            ..RetrySpec::default()
        },
        op_timeout_ms: 0,
        in_flight_max: u32::MAX,
        probe: None,
        request: None,
        settings: serde_json::Map::from_iter([("sent_by".to_owned(), "caller".into())]),
    }));
    if plan.steady_state.require.is_empty() {
        let condition = format!("{}{}.success >= 99%", class.name(), select.unwrap_or_default()).parse();
        plan.steady_state.require = vec![condition.map_err(|error| RunError::Failure(format!("{error}")))?];
    }
    Ok(plan)
}
