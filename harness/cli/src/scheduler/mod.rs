//! Runs the jobs of a batch: repeats, sweeps, scorecards, comparisons, the matrix and searches.
//!
//! ```text
//! submit -> journal: finished before? -> queue -> admission -> a controller | a worker process | a pod -> next, wait
//!                                          ^------------- disturbed or lost ---------------------'
//! ```

mod admission;
mod connection;
mod job;
mod journal;
mod pods;
mod summary;
pub(crate) mod worker;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, VecDeque},
    fs,
    path::{Path, PathBuf},
    rc::Rc,
    time::Duration,
};

use firedrill_analysis::runs::describe_runs;
use firedrill_core::base::{Exit, HumanDuration, RunClock};
use futures_util::{StreamExt as _, future::LocalBoxFuture, stream::FuturesUnordered};
use tokio::sync::watch;

use self::{
    admission::{Admission, JOBS_MAX, Jobs, Usage, may_be_disturbed, next_to_start},
    connection::{JobError, Ran, Stop},
    journal::{Journal, State},
    pods::Pods,
};
pub(crate) use self::{
    connection::{Connection, Display, Order, RunOptions},
    job::{Job, Outcome, describe_settings},
    journal::{DISCARDED, FILE_NAME as JOURNAL, check_requested, counted_runs},
    summary::{FILE_NAME as SUMMARY, RunEntry, SCHEMA as SUMMARY_SCHEMA, Summary},
};
use crate::{
    batch,
    error::{Ended, OrExit as _, fail},
    kubernetes,
    output::note,
    runtime::Signals,
    spinner::spinner,
};

/// How often the scheduler looks at the host and at the time limits.
const TICK: Duration = Duration::from_millis(250);
/// The largest [`Job::surge`] that usually leaves room for a neighbour: a load that becomes four times as high.
const SMALL_SURGE_MAX: f64 = 3.0;
/// How often a job is repeated because its pod was lost.
const LOSSES_MAX: u32 = 2;

/// The options of every command that has several runs.
#[derive(Debug, Default, clap::Args)]
#[command(next_help_heading = "Many runs")]
#[group(id = "scheduler")]
pub(crate) struct Options {
    /// Runs at a time: a number, or `auto` for as many as the host has room for [default: 1]
    #[arg(long, value_name = "N|auto")]
    jobs: Option<Jobs>,
    /// How often to repeat an inconclusive run that names a busy host as its cause [default: 0]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(..=10))]
    retries: Option<u32>,
    /// Heal and end a run that takes longer than this; it then cannot pass
    #[arg(long, value_name = "DURATION")]
    timeout: Option<HumanDuration>,
    /// Spread the runs over this many pods of a Kubernetes Job; see docs/experiments.md
    #[arg(long, value_name = "N", requires = "pod_spec", conflicts_with = "jobs", value_parser = clap::value_parser!(u16).range(1..=JOBS_MAX as i64))]
    pods: Option<u16>,
    /// The `spec` of those pods, in YAML; the image needs firedrill and the system under test
    #[arg(long, value_name = "FILE", requires = "pods")]
    pod_spec: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) cluster: kubernetes::Options,
}

impl Options {
    /// Returns whether the runs are in other processes than this one.
    pub(crate) fn is_parallel(&self) -> bool {
        self.jobs.is_some_and(|it| it != Jobs::AtMost(1)) || self.pods.is_some()
    }

    /// Returns whether even a single run needs the scheduler.
    pub(crate) fn needs_batch(&self) -> bool {
        self.retries.is_some() || self.timeout.is_some() || self.pods.is_some()
    }

    /// Returns whether the nodes of `backend` run on this host.
    pub(crate) fn is_local(&self, backend: &str) -> bool {
        self.pods.is_none() && !kubernetes::runs_pods(backend)
    }
}

/// Where runs take place.
enum Executor {
    Controller(Box<Connection>),
    Workers,
    Pods(Box<Pods>),
}

impl Executor {
    async fn run(&self, order: &Order, stop: Stop) -> Ran {
        match self {
            Self::Controller(connection) => connection.run(order, stop).await,
            Self::Pods(pods) => pods.run(order, stop).await,
            Self::Workers => match worker::run(order, stop).await {
                Ok(ended) => Ok((order.dir.clone().unwrap_or_default(), ended)),
                Err(error) => Err(JobError::new(Exit::Internal, &order.job, error)),
            },
        }
    }
}

/// A job that has no result yet.
struct Task {
    job: Job,
    /// The most runs that may go on together with it, itself included.
    limit: usize,
    retries: u32,
    losses: u32,
}

struct Running {
    task: Task,
    dir: PathBuf,
    started_ms: u64,
    /// The most runs that have gone on together with it, itself included.
    together: usize,
    stop: watch::Sender<u32>,
    has_timed_out: bool,
}

pub(crate) struct Scheduler<'a> {
    options: &'a Options,
    run: RunOptions,
    is_virtual: bool,
    journal: Journal,
    admission: Admission,
    /// `None` until the first run starts.
    executor: Option<Rc<Executor>>,
    signals: Signals,
    clock: RunClock,
    /// How long the batch had run before it was resumed.
    earlier_ms: u64,
    /// The names of all jobs that are queued, running or finished.
    known: BTreeSet<String>,
    queue: VecDeque<Task>,
    running: BTreeMap<String, Running>,
    results: FuturesUnordered<LocalBoxFuture<'static, (String, Ran)>>,
    finished: VecDeque<Outcome>,
    /// The results that `next` and `wait` have returned.
    returned: Vec<RunEntry>,
    /// Whether all results come from shards, so that nothing may start.
    is_merging: bool,
    /// How long each run that this command finished took.
    took_ms: Vec<u64>,
    stopped: Option<(Exit, String)>,
    /// Replaces the count of the runs in the progress line, for work whose size is not known.
    pub(crate) activity: Option<String>,
}

impl<'a> Scheduler<'a> {
    /// Starts a batch in `root`. With `resumes`, continues the one there, which must have had the same `command` and backend.
    pub(crate) fn open(
        options: &'a Options,
        run: RunOptions,
        root: &Path,
        command: &str,
        resumes: bool,
    ) -> Ended<Self> {
        let backend = firedrill_backend::find(&run.backend);
        let shares_nodes = backend.is_some_and(|it| it.nodes == firedrill_backend::NodeKind::ExistingContainers);
        if options.is_parallel() && (shares_nodes || kubernetes::runs_pods(&run.backend)) {
            let backend = &run.backend;
            return fail(
                Exit::Usage,
                format!("runs on the backend `{backend}` may share their nodes; leave out --jobs and --pods"),
            );
        }
        let is_virtual = backend.is_some_and(|it| it.is_virtual());
        let journal = Journal::open(root, &format!("{command} --backend {}", run.backend), resumes)?;
        let jobs = options
            .jobs
            .unwrap_or(Jobs::AtMost(options.pods.map_or(1, usize::from)));
        let processors = std::thread::available_parallelism().map_or(1, usize::from);
        Ok(Self {
            options,
            run,
            is_virtual,
            earlier_ms: journal.elapsed_ms(),
            journal,
            admission: Admission::new(jobs, processors, is_virtual),
            executor: None,
            signals: Signals::listen_or_report()?,
            clock: RunClock::start(),
            known: BTreeSet::new(),
            queue: VecDeque::new(),
            running: BTreeMap::new(),
            results: FuturesUnordered::new(),
            finished: VecDeque::new(),
            returned: Vec::new(),
            is_merging: false,
            took_ms: Vec::new(),
            stopped: None,
            activity: None,
        })
    }

    /// Sends the runs to this controller.
    pub(crate) fn use_controller(&mut self, connection: Connection) {
        self.executor = Some(Rc::new(Executor::Controller(connection.into())));
    }

    pub(crate) fn root(&self) -> &Path {
        &self.journal.root
    }

    /// Returns how long the batch has run, also before it was resumed.
    pub(crate) fn elapsed_ms(&self) -> u64 {
        self.earlier_ms + self.clock.now().0 / 1_000_000
    }

    /// Returns how many jobs a search should submit before it needs their results.
    pub(crate) fn lookahead(&self) -> usize {
        let expected = if self.options.jobs == Some(Jobs::Auto) {
            self.running.len() + 4
        } else {
            JOBS_MAX
        };
        2 * expected.min(self.admission.most - 1)
    }

    pub(crate) fn is_submitted(&self, name: &str) -> bool {
        self.known.contains(name)
    }

    pub(crate) fn has_started(&self, name: &str) -> bool {
        self.journal.has(name)
    }

    /// Records a job that cannot run as started, so that a resumption does not pass over it.
    pub(crate) fn record_unplannable(&mut self, name: String) -> Ended<()> {
        if !self.journal.has(&name) {
            let job = Job { name, ..Job::default() };
            self.journal.record(&job, State::Started, self.elapsed_ms())?;
        }
        Ok(())
    }

    /// Queues a job, unless it was submitted before or the journal has its result.
    pub(crate) fn submit(&mut self, job: Job) -> Ended<()> {
        if self.known.insert(job.name.clone()) {
            match self.journal.outcome(&job)? {
                Some(outcome) => {
                    self.journal.count_if_unjudged(&job)?;
                    self.finished.push_back(outcome);
                }
                None => self.queue.push_back(Task {
                    job,
                    limit: usize::MAX,
                    retries: 0,
                    losses: 0,
                }),
            }
        }
        Ok(())
    }

    /// Orders the queue so that parallel runs end at about the same time: the longest first. Runs with a small surge come before
    /// the others, so that they find calm neighbours. Runs with a large surge leave no room, and come last.
    ///
    /// In real time, the settings of a sweep keep their turns, so that a drift of the host affects all alike.
    pub(crate) fn put_longest_first(&mut self, is_sweep: bool) {
        let is_virtual = self.is_virtual;
        if self.options.is_parallel() && (is_virtual || !is_sweep) {
            let place = |it: &Task| {
                let surge = if is_virtual { 0.0 } else { it.job.surge };
                (surge > SMALL_SURGE_MAX, surge <= 0.0, Reverse(it.job.steps_ms))
            };
            self.queue.make_contiguous().sort_by_key(place);
        }
    }

    /// Returns the worst run of the whole batch if it is worse than `exit`. That includes runs which no caller has asked for.
    pub(crate) fn failure_worse_than(&self, exit: Exit) -> Option<(Exit, PathBuf)> {
        let rank = |exit| Exit::PRECEDENCE.iter().position(|it| *it == exit);
        let worst = self.journal.failures().min_by_key(|it| rank(it.0));
        worst.filter(|it| rank(it.0) < rank(exit))
    }

    /// Fails if a resumed batch has a run that is not among `jobs`.
    pub(crate) fn check_all_among(&self, jobs: &[Job]) -> Ended<()> {
        self.journal.check_all_among(jobs)
    }

    /// Records all `jobs` of the command, also those of other shards. Fails if a resumed batch asked for more.
    pub(crate) fn request(&self, jobs: &[Job]) -> Ended<()> {
        self.journal.request(jobs)
    }

    /// Takes the results of the batches in `shards`, which must all be among `jobs`. From then on, the scheduler starts no run.
    pub(crate) fn merge(&mut self, shards: &[PathBuf], jobs: &[Job]) -> Ended<()> {
        self.is_merging = true;
        shards.iter().try_for_each(|shard| self.journal.merge(shard, jobs))
    }

    /// Withdraws the jobs that have never started, except the `wanted` ones, which are queued in that order.
    pub(crate) fn withdraw_except(&mut self, wanted: &[String]) {
        let (journal, known) = (&self.journal, &mut self.known);
        self.queue
            .retain(|it| wanted.contains(&it.job.name) || journal.has(&it.job.name) || !known.remove(&it.job.name));
        let place = |it: &Task| {
            wanted
                .iter()
                .position(|name| *name == it.job.name)
                .unwrap_or(usize::MAX)
        };
        self.queue.make_contiguous().sort_by_key(place);
    }

    /// Starts no more runs, and ends those in progress.
    pub(crate) fn stop(&mut self, exit: Exit, why: String) {
        if self
            .stopped
            .as_ref()
            .is_none_or(|(before, _)| Exit::worst([*before, exit]) != *before)
        {
            self.stopped = Some((exit, why));
        }
        self.running.values().for_each(Running::abort);
    }

    /// Returns the next result, or `None` if there will be no more.
    pub(crate) async fn next(&mut self) -> Option<Outcome> {
        self.run_until(|_| true).await
    }

    /// Runs `job` before the others that are queued, and returns its result. Fails if the batch stops.
    pub(crate) async fn wait(&mut self, job: Job) -> Ended<Outcome> {
        let name = job.name.clone();
        self.submit(job)?;
        self.queue.make_contiguous().sort_by_key(|it| it.job.name != name);
        let outcome = self.run_until(|it| it.job.name == name).await;
        match &self.stopped {
            Some((exit, _)) => Err(*exit),
            None => outcome.ok_or(Exit::Internal),
        }
    }

    /// Ends what still runs. If the batch stopped early, says why.
    pub(crate) async fn close(&mut self) -> Summary {
        self.stop(Exit::Pass, String::new());
        self.run_until(|_| false).await;
        match self.executor.take().as_deref() {
            Some(Executor::Controller(connection)) => connection.close().await,
            Some(Executor::Pods(pods)) => pods.close().await,
            Some(Executor::Workers) | None => {}
        }
        let summary = Summary {
            root: self.root().to_owned(),
            stopped: self.stopped.clone().filter(|it| it.0 != Exit::Pass),
            shard: None,
            runs: std::mem::take(&mut self.returned),
            discarded: self.journal.discarded.clone(),
        };
        match &summary.stopped {
            Some((Exit::Interrupted, why)) => note(&format!(
                "{why}; --resume continues the work in {}",
                self.root().display()
            )),
            Some((_, why)) => note(why),
            None => {}
        }
        summary
    }

    /// Returns text such as `3 of 12 runs, about 2 minutes left`.
    pub(crate) fn progress(&self) -> String {
        let (running, open) = (self.running.len(), self.running.len() + self.queue.len());
        if let Some(activity) = &self.activity {
            return format!("{activity} ({running} running)");
        }
        let count = format!(
            "{} of {}",
            self.known.len() - open - self.finished.len(),
            describe_runs(self.known.len())
        );
        let Some(each_ms) = self
            .took_ms
            .iter()
            .sum::<u64>()
            .checked_div(self.took_ms.len() as u64)
            .filter(|_| open > 0)
        else {
            return count;
        };
        let ages = Vec::from_iter(self.running.values().map(|it| self.elapsed_ms() - it.started_ms));
        let work_ms =
            each_ms * self.queue.len() as u64 + ages.iter().map(|it| each_ms.saturating_sub(*it)).sum::<u64>();
        let together = self.running.values().map(|it| it.together).min().unwrap_or(1).min(open);
        format!(
            "{count}, about {} left",
            indicatif::HumanDuration(Duration::from_millis(work_ms / together as u64))
        )
    }

    async fn run_until(&mut self, is_wanted: impl Fn(&Outcome) -> bool) -> Option<Outcome> {
        let line = match self.run.display {
            Display::Live => indicatif::ProgressBar::hidden(),
            _ => spinner(String::new()),
        };
        loop {
            if self.signals.any_received() {
                self.stop(Exit::Interrupted, "interrupted".to_owned());
            }
            if let Some(index) = self.finished.iter().position(&is_wanted) {
                let outcome = self.finished.remove(index)?;
                self.returned.push(RunEntry::of(&outcome));
                return Some(outcome);
            }
            if let Err(exit) = Box::pin(self.start_runs()).await {
                self.stop(exit, "the batch could not start its next run".to_owned());
            }
            if self.running.is_empty() {
                return None;
            }
            line.set_message(self.progress());
            let running = self.running.len();
            tokio::select! {
                biased;
                count = self.signals.next() => {
                    line.suspend(|| connection::note_signal(count));
                    self.running.values().for_each(|it| it.stop.send_modify(|signals| *signals = count));
                }
                Some((name, ran)) = self.results.next() => {
                    if let Err(exit) = line.suspend(|| self.on_ended(&name, ran, &is_wanted)) {
                        self.stop(exit, "the batch could not record a run".to_owned());
                    }
                }
                () = self.clock.sleep(TICK) => {}
            }
            let now_ms = self.elapsed_ms();
            if let Some(usage) = Usage::read() {
                self.admission.observe(now_ms, usage, running);
            }
            if let Err(exit) = self.end_late_runs(now_ms) {
                self.stop(exit, "the batch could not record a run".to_owned());
            }
        }
    }

    /// The journal gets the timeout at once, so that an interruption during the heal gives the run no second chance.
    fn end_late_runs(&mut self, now_ms: u64) -> Ended<()> {
        let Some(limit) = self.options.timeout else {
            return Ok(());
        };
        let is_late = |it: &&mut Running| !it.has_timed_out && now_ms > it.started_ms + limit.as_millis();
        for late in self.running.values_mut().filter(is_late) {
            late.has_timed_out = true;
            late.abort();
            let state = State::Abandoned(Exit::Inconclusive.code(), took_too_long(limit));
            self.journal.record(&late.task.job, state, now_ms)?;
        }
        Ok(())
    }

    async fn executor(&mut self) -> Ended<Rc<Executor>> {
        let options = self.options;
        let executor = match (&self.executor, options.pods.zip(options.pod_spec.as_ref())) {
            (Some(executor), _) => return Ok(executor.clone()),
            (None, Some((count, spec))) => Executor::Pods(Pods::create(&options.cluster, count, spec).await?.into()),
            (None, None) if options.is_parallel() => Executor::Workers,
            (None, None) => Executor::Controller(
                Connection::for_backend(&self.run.backend, &options.cluster)
                    .await?
                    .into(),
            ),
        };
        Ok(self.executor.insert(Rc::new(executor)).clone())
    }

    async fn start_runs(&mut self) -> Ended<()> {
        if let Some(first) = self.queue.front().filter(|_| self.is_merging) {
            let (missing, all, first) = (self.queue.len(), describe_runs(self.known.len()), &first.job.name);
            let why = format!("no shard has finished {missing} of the {all}, such as {first}");
            self.stop(Exit::Inconclusive, why);
        }
        while self.stopped.is_none() && !self.queue.is_empty() {
            let executor = self.executor().await?;
            let (running, now_ms) = (self.running.len(), self.elapsed_ms());
            let running_surges = self.running.values().map(|it| it.task.job.surge).sum();
            let next = match self.options.jobs == Some(Jobs::Auto) && !self.is_virtual {
                true => next_to_start(self.queue.iter().map(|it| it.job.surge), running_surges),
                false => 0,
            };
            let mut tasks = self.running.values().map(|it| &it.task).chain(self.queue.get(next));
            let surges = tasks.clone().map(|it| it.job.surge).sum();
            let may_start = tasks.all(|it| running < it.limit) && self.admission.admit(now_ms, running, surges);
            let Some(task) = may_start.then(|| self.queue.remove(next)).flatten() else {
                break;
            };
            let job = task.job.clone();
            batch::remove_results(self.root());
            let dir = self.journal.record(&job, State::Started, now_ms)?;
            if let Some(text) = &job.generated {
                let written = fs::create_dir_all(Path::new(&job.path).with_file_name(""))
                    .and_then(|()| fs::write(&job.path, text));
                written.or_fail_to(format!("write {}", job.path), Exit::Internal)?;
            }
            if self.run.display == Display::Live {
                note(&format!("\n{} seed {}", job.scenario, job.seed));
            }
            let (stop, stopped) = watch::channel(0);
            self.running.insert(
                job.name.clone(),
                Running {
                    task,
                    dir: dir.clone(),
                    started_ms: now_ms,
                    together: 0,
                    stop,
                    has_timed_out: false,
                },
            );
            self.running
                .values_mut()
                .for_each(|it| it.together = it.together.max(running + 1));
            let order = Order {
                job,
                dir: Some(dir),
                options: self.run.clone(),
            };
            self.results.push(Box::pin(async move {
                let ran = Box::pin(executor.run(&order, stopped)).await;
                (order.job.name, ran)
            }));
        }
        Ok(())
    }

    /// Counts an attempt, or discards it and queues its job again.
    fn on_ended(&mut self, name: &str, ran: Ran, is_wanted: &dyn Fn(&Outcome) -> bool) -> Ended<()> {
        // The time limit may have passed since the last tick.
        self.end_late_runs(self.elapsed_ms())?;
        let Some(Running {
            mut task,
            dir,
            started_ms,
            together,
            has_timed_out,
            ..
        }) = self.running.remove(name)
        else {
            return Ok(());
        };
        // Only a search waits for a particular job.
        let is_search = self.activity.is_some();
        let is_awaited = |it: &Outcome| is_search && is_wanted(it);
        let mut outcome = match ran {
            Ok((_, ended)) => Outcome::new(task.job.clone(), dir, ended),
            Err(error) if error.may_repeat && self.stopped.is_some() => return Ok(()),
            Err(error) if error.may_repeat && task.losses < LOSSES_MAX => {
                task.losses += 1;
                return self.repeat(task, format!("its pod was lost ({error})"), true);
            }
            Err(error) if matches!(error.exit, Exit::Violation | Exit::Budget | Exit::Inconclusive) => {
                return self.abandon(Outcome::abandoned(task.job, dir, error.exit, error.to_string()));
            }
            Err(error) => {
                self.stop(error.exit, error.to_string());
                return Ok(());
            }
        };
        let is_cut_off = outcome.exit == Exit::Interrupted && !self.signals.any_received();
        if is_cut_off || (has_timed_out && outcome.is_complete() && outcome.may_be_replaced()) {
            match (outcome.proven_failure(), self.options.timeout.filter(|_| has_timed_out)) {
                (Some(failure), _) => (outcome.exit, outcome.reasons) = (failure, outcome.reasons_for(failure)),
                (None, Some(limit)) => {
                    return self.abandon(Outcome::abandoned(
                        task.job,
                        outcome.dir,
                        Exit::Inconclusive,
                        took_too_long(limit),
                    ));
                }
                // The batch itself ended this run.
                (None, None) if self.stopped.is_some() => return Ok(()),
                (None, None) => {}
            }
        }
        if !self.is_virtual && together > 1 && may_be_disturbed(&outcome) {
            self.admission.on_disturbed(together);
            let is_first = task.limit == usize::MAX;
            task.limit = if is_first { together - 1 } else { 1 };
            // A repetition that must run alone goes last. Otherwise the host would be half idle while the others end.
            let is_next = task.limit > 1 || is_awaited(&outcome);
            let why = format!("{together} runs at a time may have disturbed it");
            return self.repeat(task, why, is_next);
        }
        let blames_host = outcome.exit == Exit::Inconclusive
            && outcome.may_be_replaced()
            && outcome.result.as_ref().is_some_and(|it| it.blames_host);
        if blames_host && outcome.surprise().is_some() && Some(task.retries) < self.options.retries {
            (task.retries, task.limit) = (task.retries + 1, 1);
            let why = format!("the host was too busy ({})", outcome.reasons.join("; "));
            return self.repeat(task, why, is_awaited(&outcome));
        }
        if outcome.is_complete() {
            self.journal.record(&task.job, State::Counted, self.elapsed_ms())?;
        } else if outcome.exit == Exit::Internal {
            // A resumption must not give a node that crashed at its start a second chance, or lead a search another way.
            return self.abandon(outcome);
        }
        if outcome.exit == Exit::HealFailed {
            self.stop(
                outcome.exit,
                format!("{name} could not clean up: {}", outcome.reasons.join("; ")),
            );
        }
        self.admission.on_undisturbed(together);
        self.took_ms.push(self.elapsed_ms() - started_ms);
        self.finished.push_back(outcome);
        Ok(())
    }

    fn abandon(&mut self, outcome: Outcome) -> Ended<()> {
        let state = State::Abandoned(outcome.exit.code(), outcome.reasons.join("; "));
        self.journal.record(&outcome.job, state, self.elapsed_ms())?;
        self.finished.push_back(outcome);
        Ok(())
    }

    fn repeat(&mut self, task: Task, why: String, is_next: bool) -> Ended<()> {
        note(&format!("{} is not counted and will be repeated: {why}", task.job.name));
        self.journal
            .record(&task.job, State::Discarded(why), self.elapsed_ms())?;
        match is_next {
            true => self.queue.push_front(task),
            false => self.queue.push_back(task),
        }
        Ok(())
    }
}

fn took_too_long(limit: HumanDuration) -> String {
    format!("it took longer than --timeout {limit}")
}

impl Running {
    /// Makes the run heal its faults and end.
    fn abort(&self) {
        if *self.stop.borrow() == 0 {
            self.stop.send_replace(1);
        }
    }
}
