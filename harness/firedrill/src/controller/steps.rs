//! Injects and heals a plan's faults on schedule, and serves manual commands in between.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use firedrill_core::{
    base::{Nanos, boxed},
    history::HarnessKind,
};
use firedrill_fault::{FaultError, Injection};
use firedrill_workload::steady;
use tokio::task::JoinSet;

use super::{
    deployment::Deployment,
    error::Halt,
    late_faults::{Delay, StepTimes},
    run::{Run, TICK, stopped},
};
use crate::{
    plan::{Start, StepPlan},
    scenario::WhenEvent,
};

/// Lead time for preparing a step, so that its targets are resolved and its undo record is on disk when it is due.
const ARM_LEAD_TIME: Duration = Duration::from_millis(100);

/// Executes the steps of one run.
pub(super) struct StepRunner<'a> {
    run: &'a mut Run,
    began: Nanos,
    pending: VecDeque<StepPlan>,
    /// Start time of the previous step, and each group's latest term at that time.
    before: (Nanos, BTreeMap<String, u64>),
    /// When the previous step's injection outcome became known. `None` while it is pending.
    outcome_known_at: Option<Nanos>,
    /// ID of the previous step.
    last: Option<String>,
    /// Scheduled heals: maps the time and fault ID to the index of the deployment.
    heals: BTreeMap<(Nanos, String), usize>,
    /// The steps that have begun. The heal of a fault that took effect late has been moved.
    begun: Vec<StepTimes>,
    /// Whether the previous step waited for an event.
    follows_event: bool,
    tasks: JoinSet<TaskResult>,
    /// Since when the next step has been waiting for replicas.
    waiting_since: Option<Nanos>,
    /// When the next step's event occurred.
    triggered_at: Option<Nanos>,
    /// When an injection or a heal last ended.
    changed_at: Nanos,
    /// The workload in its steady state.
    baseline: &'a [steady::SystemProgress],
}

/// The result of an injection or heal task.
enum TaskResult {
    Injected {
        /// The step's index in `begun`.
        index: usize,
        deployment: usize,
        result: Result<Injection, FaultError>,
    },
    Healed {
        id: String,
        result: Result<(), FaultError>,
    },
}

impl<'a> StepRunner<'a> {
    pub(super) fn new(run: &'a mut Run, baseline: &'a [steady::SystemProgress]) -> Self {
        let began = run.clock.now();
        let pending = run.plan.steps.iter().cloned().collect();
        let terms = run.terms();
        run.channels.steps_end = Some(began.plus(Duration::from_millis(run.plan.steps_end_ms())));
        Self {
            run,
            began,
            pending,
            before: (began, terms),
            outcome_known_at: Some(began),
            last: None,
            heals: BTreeMap::new(),
            begun: Vec::new(),
            follows_event: false,
            tasks: JoinSet::new(),
            waiting_since: None,
            triggered_at: None,
            changed_at: began,
            baseline,
        }
    }

    /// Executes all steps and returns once every fault is healed. After a violation that halts the run, it returns once
    /// no step is in progress.
    pub(super) async fn run_all(mut self) -> Result<(), Halt> {
        loop {
            self.begin_due()?;
            self.heal_due();
            if self.finished() {
                break;
            }
            let until = self.next_instant();
            tokio::select! {
                biased;
                () = stopped(&mut self.run.channels.stopped) => return Err(Halt::Interrupted),
                Some(done) = self.tasks.join_next() => self.on_done(done.map_err(Halt::from)?)?,
                Some(command) = self.run.channels.commands.recv() => self.run.serve(command),
                () = self.run.clock.sleep_until(until) => {}
            }
            self.run.publish_if_due();
            let halt = self.run.check_halt();
            if let Err(Halt::Violated(_)) = halt {
                self.cut_short().await?;
            }
            halt?;
        }
        // Faults without a scheduled heal last until this point.
        self.run.heal_all().await;
        Ok(())
    }

    /// Ends the injections and heals in progress. Dropping one halfway could leave a node down for the final read.
    async fn cut_short(&mut self) -> Result<(), Halt> {
        while !self.tasks.is_empty() {
            // Repeated, because a step that is still resolving its targets cannot be healed yet.
            self.run.heal_all().await;
            tokio::select! {
                biased;
                () = stopped(&mut self.run.channels.stopped) => return Err(Halt::Interrupted),
                // The history has its outcome.
                Some(done) = self.tasks.join_next() => drop(done?),
                () = self.run.clock.sleep(TICK) => {}
            }
        }
        Ok(())
    }

    fn finished(&self) -> bool {
        self.pending.is_empty() && self.heals.is_empty() && self.tasks.is_empty()
    }

    fn is_healed(&self) -> bool {
        self.tasks.is_empty() && self.run.deployments.iter().all(|it| it.engine.active().is_empty())
    }

    fn begin_due(&mut self) -> Result<(), Halt> {
        while let Some(step) = self.pending.front() {
            let now = self.run.clock.now();
            match step.at {
                Start::At { ms } if self.began.plus(Duration::from_millis(ms)) > now.plus(ARM_LEAD_TIME) => break,
                Start::At { .. } => {}
                Start::When {
                    event,
                    timeout_ms,
                    delay_ms,
                    start_on_timeout,
                } => {
                    let is_late = now.since(self.before.0) > Duration::from_millis(timeout_ms);
                    if self.triggered_at.is_none() && (self.happened(event) || (is_late && start_on_timeout)) {
                        self.triggered_at = Some(now);
                    }
                    match self.triggered_at {
                        Some(at) if now.since(at) >= Duration::from_millis(delay_ms.unwrap_or(0)) => {}
                        None if is_late => {
                            let text = format!(
                                "step {}: `{event:?}` did not occur within {timeout_ms} ms of the previous step",
                                step.id
                            );
                            self.run.note(HarnessKind::NotTriggered, text);
                            self.pending.pop_front();
                            // The later steps were meant for a system that has recovered.
                            if event == WhenEvent::Recovered {
                                self.pending.clear();
                            }
                            continue;
                        }
                        _ => break,
                    }
                }
            }
            let meets_catch_up = matches!(
                step.at,
                Start::When {
                    event: WhenEvent::Healed,
                    ..
                }
            );
            if !meets_catch_up && self.must_wait_for_replicas() {
                break;
            }
            self.triggered_at = None;
            if let Some(step) = self.pending.pop_front() {
                self.begin(step)?;
            }
        }
        Ok(())
    }

    /// Holds back the step that is due until its system is ready, and then moves the remaining timeline by the wait. A
    /// step that overlaps another fault does not wait, because the scenario intends a degraded system.
    fn must_wait_for_replicas(&mut self) -> bool {
        let (run, now) = (&*self.run, self.run.clock.now());
        let Some(step) = self.pending.front() else { return false };

        let mut targets = run.deployments.iter().filter(|it| it.name() == step.system);
        let is_ready = !self.is_healed() || targets.all(Deployment::is_ready_for_fault);
        if !is_ready
            && now.since(*self.waiting_since.get_or_insert(now)).as_millis()
                < run.plan.steady_state.timeout.as_millis().into()
        {
            return true;
        }
        if let Some(since) = self.waiting_since.take() {
            let waited = now.since(since);
            self.began = self.began.plus(waited);
            let text = format!(
                "step {} waited {} ms for a leader and replicas in sync",
                step.id,
                waited.as_millis()
            );
            match is_ready {
                true => run.note(HarnessKind::Note, text),
                false => run.note(
                    HarnessKind::NotTriggered,
                    text + ", in vain; raise `steady_state.timeout`",
                ),
            }
        }
        false
    }

    /// Returns when a step should start, unless it waits for an event.
    fn planned_start(&self, step: &StepPlan) -> Option<Nanos> {
        match step.at {
            Start::At { ms } => Some(self.began.plus(Duration::from_millis(ms))),
            Start::When { .. } => None,
        }
    }

    /// Moves the steps that have not begun.
    fn postpone(&mut self, by: Duration) {
        self.began = self.began.plus(by);
        self.run.channels.steps_end = self.run.channels.steps_end.map(|it| it.plus(by));
    }

    /// Moves the heal of a fault whose real `start` was late. Otherwise the system would be judged by a shorter outage than the
    /// scenario asks for.
    fn allow_for_delay(&mut self, index: usize, start: Nanos) {
        let own = &self.begun[index];
        let delay = start.since(own.start);
        let pending = self
            .pending
            .iter()
            .filter_map(|it| Some(times_of(it, self.planned_start(it)?)));
        let late = format!(
            "step {} took effect {} ms later than planned",
            own.id,
            delay.as_millis()
        );
        match own.judge(delay, &self.begun, &Vec::from_iter(pending)) {
            Delay::Negligible => return,
            Delay::MovesLaterSteps => {
                self.postpone(delay);
                self.run.note(
                    HarnessKind::Note,
                    late + ", so its heal and the later steps wait that much longer",
                );
            }
            Delay::MovesOnlyItsHeal => self
                .run
                .note(HarnessKind::Note, late + ", so its heal waits that much longer"),
            Delay::Disturbs(other) => self.run.note(
                HarnessKind::NotTriggered,
                format!("{late}, which changed how it overlaps with {other}; leave more time between the two"),
            ),
        }
        let own = &mut self.begun[index];
        own.end = own.end.map(|it| it.plus(delay));
    }

    fn begin(&mut self, step: StepPlan) -> Result<(), Halt> {
        let now = self.run.clock.now();
        let follows_event = std::mem::replace(&mut self.follows_event, matches!(step.at, Start::When { .. }));
        // The wait for an event may have made this step overdue. The steps from here on then keep their distances.
        if let Some(planned) = self.planned_start(&step).filter(|_| follows_event) {
            self.postpone(now.since(planned));
        }
        let planned = self.planned_start(&step).unwrap_or(now);
        self.before = (now, self.run.terms());
        (self.outcome_known_at, self.last) = (None, Some(step.id.clone()));
        let deployment = self
            .run
            .deployments
            .iter()
            .position(|deployment| deployment.name() == step.system)
            .ok_or_else(|| {
                Halt::Failed(format!(
                    "step {} refers to the system `{}`, which is not in the plan",
                    step.id, step.system
                ))
            })?;
        let engine = self.run.deployments[deployment].engine.clone();
        let index = self.begun.len();
        self.begun.push(times_of(&step, planned));
        self.tasks.spawn(boxed(async move {
            let result = engine.inject_at(&step.id, &step.fault, planned).await;
            TaskResult::Injected {
                index,
                deployment,
                result,
            }
        }));
        Ok(())
    }

    fn heal_due(&mut self) {
        let now = self.run.clock.now();
        while let Some(entry) = self.heals.first_entry() {
            if entry.key().0 > now {
                break;
            }
            let ((_, id), deployment) = entry.remove_entry();
            let engine = self.run.deployments[deployment].engine.clone();
            self.tasks.spawn(boxed(async move {
                let result = engine.heal(&id).await;
                TaskResult::Healed { id, result }
            }));
        }
    }

    fn on_done(&mut self, done: TaskResult) -> Result<(), Halt> {
        self.changed_at = self.run.clock.now();
        match done {
            TaskResult::Injected {
                index,
                deployment,
                result,
            } => {
                let id = self.begun[index].id.clone();
                if self.last.as_ref() == Some(&id) {
                    self.outcome_known_at = Some(self.run.clock.now());
                }
                let injection = result.map_err(|error| Halt::Failed(format!("failed to inject {id}: {error}")))?;
                if !injection.lasts {
                    self.begun[index].end = Some(self.run.clock.now());
                } else if let Some(start) = injection.lasts_from {
                    self.allow_for_delay(index, start);
                }
                if let (true, Some(heal_at)) = (injection.lasts, self.begun[index].end) {
                    self.heals.insert((heal_at, id), deployment);
                } else if injection.lasts && self.finished() {
                    let text =
                        format!("{id} is the last step and is healed immediately; set `heal_after` to keep it active");
                    self.run.note(HarnessKind::Note, text);
                }
            }
            TaskResult::Healed { id, result } => {
                // The failure is in the history and determines the verdict. Continue to collect the remaining results.
                if let Err(error) = result {
                    self.run
                        .note(HarnessKind::Note, format!("failed to heal {id}: {error}"));
                }
            }
        }
        Ok(())
    }

    /// Returns the next time at which something is due, at most one tick from now.
    fn next_instant(&self) -> Nanos {
        let poll = self.run.clock.now().plus(super::observer::POLL_INTERVAL);
        if self.waiting_since.is_some() {
            return poll;
        }
        let mut next = self.run.clock.now().plus(TICK);
        match self.pending.front().map(|step| &step.at) {
            Some(Start::At { ms }) => next = next.min(self.began.plus(Duration::from_millis(*ms)).minus(ARM_LEAD_TIME)),
            Some(Start::When { .. }) => next = next.min(poll),
            None => {}
        }
        self.heals.keys().next().map_or(next, |(heal_at, _)| next.min(*heal_at))
    }

    fn happened(&self, event: WhenEvent) -> bool {
        match event {
            WhenEvent::Injected => self.outcome_known_at.is_some(),
            WhenEvent::Healed => self.is_healed(),
            WhenEvent::Recovered => {
                self.is_healed()
                    && self.run.clock.now().since(self.changed_at) >= steady::WINDOW
                    && self.run.unsettled(self.baseline).is_empty()
                    && self.run.deployments.iter().all(Deployment::is_ready_for_fault)
            }
            WhenEvent::LeaderElected => {
                let now = self.run.terms();
                now.iter()
                    .any(|(group, term)| self.before.1.get(group).is_none_or(|before| term > before))
            }
            // Progress covers the last second, so it reflects the previous step only after a full window.
            WhenEvent::Steady => {
                let window_elapsed =
                    |outcome_known_at: Nanos| self.run.clock.now().since(outcome_known_at) >= steady::WINDOW;
                self.outcome_known_at.is_some_and(window_elapsed)
                    && steady::unmet(&self.run.progress_by_system(), &self.run.plan.steady_state.require).is_empty()
            }
        }
    }
}

fn times_of(step: &StepPlan, start: Nanos) -> StepTimes {
    StepTimes {
        id: step.id.clone(),
        start,
        end: step.heal_after_ms.map(|ms| start.plus(Duration::from_millis(ms))),
    }
}

impl Run {
    /// Returns the highest leader term of each group that has a leader.
    fn terms(&self) -> BTreeMap<String, u64> {
        let mut terms = BTreeMap::new();
        for deployment in &self.deployments {
            for status in deployment.statuses().values() {
                for group in status.groups.iter().filter(|group| group.leader) {
                    let term = terms
                        .entry(format!("{}/{}", deployment.name(), group.group))
                        .or_insert(0);
                    *term = group.term.max(*term);
                }
            }
        }
        terms
    }
}
