//! The scheduled work of a messaging workload.

use std::{pin::Pin, sync::Arc, time::Duration};

use firedrill_core::base::Nanos;
use tokio::runtime::Handle;

use crate::{
    LoadSpec, MergedSchedules, Schedule, ScheduleSpec, WorkloadError,
    dispatcher::{Dispatcher, Executor},
    engine::{Engine, Intent},
};

/// Delay before the schedules start, so that the first instant is not missed.
const START_DELAY: Duration = Duration::from_millis(20);

/// A generated operation.
pub struct Op {
    /// `None` for work that is never shed.
    intent: Option<Intent>,
    work: Pin<Box<dyn Future<Output = ()> + Send>>,
}

impl Op {
    /// Creates an operation that runs `work` with the state and the intent.
    pub fn new<S, F>(state: &Arc<S>, intent: Intent, work: impl FnOnce(Arc<S>, Intent) -> F) -> Self
    where
        F: Future<Output = ()> + Send + 'static,
    {
        Self {
            work: Box::pin(work(Arc::clone(state), intent.clone())),
            intent: Some(intent),
        }
    }

    /// Creates work that no user waits for. It is never shed, so it needs a timeout of its own.
    pub fn background(work: impl Future<Output = ()> + Send + 'static) -> Self {
        Self {
            intent: None,
            work: Box::pin(work),
        }
    }

    /// Starts the operation, unless its user has left. It is shed if `limit` operations are in flight.
    pub fn spawn(self, engine: &Arc<Engine>, limit: u64, handle: &Handle) {
        let guard = match &self.intent {
            Some(intent) if engine.user_has_left(intent) => None,
            Some(intent) => engine.admit(intent, limit),
            None => Some(engine.enter()),
        };
        if let Some(guard) = guard {
            handle.spawn(async move {
                self.work.await;
                drop(guard);
            });
        }
    }
}

/// A schedule, and what generates the operation for each of its instants.
pub struct Source {
    schedule: ScheduleSpec,
    offset: Duration,
    /// Set for a load, whose rate the `load` fault changes.
    in_flight_max: Option<u64>,
    generate: Box<dyn FnMut(Nanos) -> Option<Op> + Send>,
}

impl Source {
    /// Creates the source of a load.
    pub fn load(spec: &LoadSpec, generate: impl FnMut(Nanos) -> Option<Op> + Send + 'static) -> Self {
        Self {
            schedule: spec.schedule.clone(),
            offset: Duration::ZERO,
            in_flight_max: Some(spec.in_flight_max.into()),
            generate: Box::new(generate),
        }
    }

    /// Creates sources that each run `per_s` times a second, evenly staggered.
    pub fn probes<G>(per_s: f64, generators: impl ExactSizeIterator<Item = G>) -> impl Iterator<Item = Self>
    where
        G: FnMut(Nanos) -> Option<Op> + Send + 'static,
    {
        let gap = Duration::from_secs_f64(1.0 / per_s.clamp(1e-3, 1e6));
        let count = u32::try_from(generators.len()).unwrap_or(u32::MAX);
        (0..count).zip(generators).map(move |(turn, generate)| Self {
            schedule: ScheduleSpec::constant(per_s),
            offset: gap * turn / count,
            in_flight_max: None,
            generate: Box::new(generate),
        })
    }
}

/// Starts sending.
pub(super) fn dispatch(
    mut sources: Vec<Source>,
    engine: &Arc<Engine>,
    executor: &Executor,
) -> Result<Dispatcher, WorkloadError> {
    let (begin, mut schedules) = (engine.clock.now().plus(START_DELAY), MergedSchedules::default());
    for (number, source) in sources.iter().enumerate() {
        let name = format!("load {number}");
        let schedule = Schedule::new(&source.schedule, begin.plus(source.offset), &engine.streams, &name);
        let schedule = schedule.map_err(|error| WorkloadError::context(name, error))?;
        match source.in_flight_max {
            Some(_) => schedules.add_paced(schedule),
            None => schedules.add(schedule),
        };
    }
    let (own, handle) = (Arc::clone(engine), executor.handle().clone());
    let submit = move |at, number: usize| {
        let source = &mut sources[number];
        if let Some(op) = (source.generate)(at) {
            op.spawn(&own, source.in_flight_max.unwrap_or(u64::MAX), &handle);
        }
    };
    Dispatcher::start(executor, engine.clock, schedules, Arc::clone(&engine.control), submit)
}
