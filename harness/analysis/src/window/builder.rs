//! Folds events into a [`History`] in one pass, during a run or from its file, and passes them on to an observer.
//!
//! Operations are passed on behind a [watermark](super::watermark), on the assumption that no event comes much too late. For
//! example, a client may report an operation a minute after it has ended. [`HistoryBuilder::is_outdated`] then says so, and the
//! events must be folded again with [`HistoryBuilder::holding`], which passes on nothing before the last event.

use std::{collections::BTreeMap, mem, ops::Range, time::Duration};

use firedrill_core::{
    base::{Nanos, sort_nearly_sorted},
    history::{
        ClockError, Custom, CustomEvent, DiskPowerLoss, DriverDelay, Event, FaultEvent, FaultOutcome, Header, ID_SET,
        LateAck, MigrationChange, MigrationEvent, NodeStatus, NodeUnreachable, Observed, Operation, Outcome, Phase,
        PhaseEvent, Phases, ProcessChange, ReadBack, ReadItem, STATUS_DELAY_GAUGE, SessionChange, Subject, TraceIds,
        fault_windows, migrations,
    },
    plan::RecordedLoad,
};

use super::{
    Entry, History, Input, SeenItem, SessionUpdate, Source, StoredRead, SystemView,
    counts::OperationCounts,
    extension, health, host,
    node_requests::{NodeRequests, Request},
    queue::{BATCH, Queue, WaitLimits, Waiting},
    quiet::Activity,
    watermark::{Limits, Watermarks},
};

/// Waiting events are passed on at multiples of this interval, in the events' own time.
const ROUND: Duration = Duration::from_millis(100);
/// An event may be recorded this much later than others of its time, and still be passed on in order.
const REORDER: Duration = Duration::from_millis(500);
/// How many samples are searched for an equal status.
const SHARED_SAMPLES: usize = 16;
/// The watermarks move at this interval, in the events' own time.
const PASS_INTERVAL: Duration = Duration::from_secs(1);
/// Each pass derives the timeline from all faults so far, so the interval grows by itself for each this many faults.
const FAULTS_PER_INTERVAL: usize = 100;
/// The watermarks assume that an event is recorded at most this long after it has happened.
const LATENESS_MAX: Duration = Duration::from_secs(3);
/// Metrics must know this long in advance when the load ends, even with a short `settle.stable_for`.
const LOOK_AHEAD_MIN: Duration = Duration::from_secs(2);
/// A block of rows is packed if it is still needed this long after its last change, or else after it was passed on.
const UNPACKED_MAX: Duration = Duration::from_secs(10);
/// How much longer than the load's timeout an item that was seen waits for its write.
const WRITE_GRACE: Duration = Duration::from_secs(10);
const END: Nanos = Nanos(u64::MAX);

/// Receives the inputs in batches, with the history so far and the system that it concerns.
pub type Observer<'a> = dyn FnMut(&History, &SystemView, &[Input<'_>]) + 'a;

/// The state of the one-pass analysis. Events must come in the order recorded.
#[derive(Debug)]
pub struct HistoryBuilder {
    history: History,
    /// In the order of the history's systems.
    feeds: Vec<Feed>,
    phases: Vec<PhaseEvent>,
    faults: Vec<FaultEvent>,
    migrations: Vec<MigrationEvent>,
    /// Whether those three have changed since the history's timeline was derived.
    is_stale: bool,
    has_restore: bool,
    next_round: Nanos,
    wait_limits: WaitLimits,
    /// How far the watermark of operations stays behind `known_until`.
    look_ahead: Duration,
    /// When the watermarks move next. [`END`] if nothing is passed on before the last event.
    next_pass: Nanos,
    /// What was passed on relies on the events up to this time.
    known_until: Nanos,
    /// Whether an event has contradicted what was passed on.
    is_outdated: bool,
    /// Whether the observer can do without the read entries of the writes that a digest stands for.
    pub(crate) digests_writes: bool,
}

/// What the observer has yet to see of one system.
#[derive(Debug, Default)]
struct Feed {
    queue: Queue,
    /// How many status samples and process events it has seen.
    observed: usize,
    processes: usize,
    watermarks: Watermarks,
    counts: OperationCounts,
    node_requests: NodeRequests,
    /// Whether any operation has been forgotten.
    has_forgotten: bool,
    /// Whether a node has reported a placement map.
    has_placement: bool,
    activity: Activity,
}

impl Feed {
    /// Passes on the operations and deliveries that are finished within `limits`.
    fn pass_on(&mut self, history: &History, system: &SystemView, limits: Limits, observer: &mut Observer<'_>) {
        self.watermarks.pass_operations(system, limits, |operations| {
            operations.iter().for_each(|it| self.counts.add(history, it));
            self.node_requests.add(history, system, operations);
            observer(history, system, &[Input::Operations(operations)]);
        });
        self.watermarks
            .pass_deliveries(system, limits, |it| observer(history, system, &[Input::Deliveries(it)]));
    }

    /// Returns whether a check or a metric goes back to the system's operations at the end. The chat service's checks and the
    /// metrics of admin operations do.
    fn needs_all_operations(&self, history: &History, system: &SystemView) -> bool {
        !system.sessions.is_empty()
            || self.has_placement
            || history.migrations.iter().any(|it| it.system == system.name)
    }
}

impl HistoryBuilder {
    /// Creates the state of a run without events.
    #[must_use]
    pub fn new(header: Header) -> Self {
        let longest =
            |ms: fn(&RecordedLoad) -> u64| Duration::from_millis(header.plan.loads.iter().map(ms).max().unwrap_or(0));
        let first = longest(|it| it.timeout_ms).saturating_add(WRITE_GRACE);
        let wait_limits = WaitLimits {
            first,
            retry: first.saturating_add(longest(|it| it.backoff_max_ms)),
        };
        let look_ahead = longest(|it| it.timeout_ms)
            .max(header.plan.settle.stable_for.get())
            .max(LOOK_AHEAD_MIN);
        let planned = header.plan.systems.clone();
        let mut builder = Self {
            history: History {
                trace_ids: TraceIds::of(&header),
                header,
                changes: Vec::new(),
                revision: 1,
                is_finished: false,
                may_forget: true,
                phases: Phases::default(),
                faults: Vec::new(),
                migrations: Vec::new(),
                harness: Vec::new(),
                host: Vec::new(),
                violations: Vec::new(),
                systems: BTreeMap::new(),
                ended: Nanos(0),
            },
            feeds: Vec::new(),
            phases: Vec::new(),
            faults: Vec::new(),
            migrations: Vec::new(),
            is_stale: false,
            has_restore: false,
            next_round: Nanos(0),
            wait_limits,
            look_ahead,
            next_pass: Nanos(0),
            known_until: Nanos(0),
            is_outdated: false,
            digests_writes: false,
        };
        for planned in planned {
            let plan = builder.history.plan();
            let is_independent = |from: &str| {
                extension::all()
                    .iter()
                    .any(|it| it.is_independent(plan, from, &planned.name))
            };
            let others = plan.systems.iter().map(|it| it.name.clone());
            let affected_by = others.filter(|it| *it != planned.name && !is_independent(it)).collect();
            let (system, _) = builder.system(&planned.name);
            system.affected_by = affected_by;
            (system.depends_on, system.restarts) = (planned.depends_on, planned.restarts);
            (system.kind, system.guarantee) = (planned.kind, planned.guarantee);
        }
        builder
    }

    /// Like [`HistoryBuilder::new`], but holds all operations until the last event, so that no event can come too late.
    #[must_use]
    pub fn holding(header: Header) -> Self {
        let mut builder = Self::new(header);
        (builder.next_pass, builder.history.may_forget) = (END, false);
        builder
    }

    /// Sets a function that is called about every millisecond while many operations of a planned system are passed on. It is not
    /// called after the last event.
    pub(crate) fn set_pause(&mut self, pause: Option<fn()>) {
        self.history
            .systems
            .values_mut()
            .for_each(|it| it.operations.pause = pause);
    }

    /// Builds a finished history from events in any order.
    pub fn fold(header: Header, mut events: Vec<Event>, observer: &mut Observer<'_>) -> History {
        events.sort_by_key(Event::at);
        let mut builder = Self::holding(header);
        for event in events {
            builder.add(&event, observer);
        }
        builder.finish(observer)
    }

    /// Returns the history so far. Its phases and faults may be out of date.
    pub(crate) const fn history(&self) -> &History {
        &self.history
    }

    /// Returns the place of a system, after adding it if it is new.
    #[inline]
    fn place_of(&mut self, name: &str) -> usize {
        self.history
            .systems
            .keys()
            .position(|it| it == name)
            .unwrap_or_else(|| {
                let place = self.history.systems.keys().take_while(|it| it.as_str() < name).count();
                let system = SystemView {
                    name: name.to_owned(),
                    kind: "unknown".to_owned(),
                    ..SystemView::default()
                };
                self.history.systems.insert(name.to_owned(), system);
                self.feeds.insert(place, Feed::default());
                place
            })
    }

    #[inline]
    fn system(&mut self, name: &str) -> (&mut SystemView, &mut Feed) {
        let place = self.place_of(name);
        let system = self.history.systems.values_mut().nth(place);
        (system.expect("each feed has a system"), &mut self.feeds[place])
    }

    /// Adds the next event.
    pub fn add(&mut self, event: &Event, observer: &mut Observer<'_>) {
        let at = event.at();
        self.history.ended = self.history.ended.max(at);
        self.is_outdated |= self.contradicts_what_was_passed_on(event);
        match event {
            Event::Op(event) => self.add_attempt(event, observer),
            Event::Delivered(event) => {
                let (system, feed) = self.system(&event.system);
                let found = ReadItem {
                    position: event.position,
                    author: event.author,
                    item: event.item,
                    hash: event.hash,
                };
                let entry = Entry {
                    connection: event.connection,
                    incarnation: event.incarnation,
                    sequence: event.sequence,
                    repeated_on_wire: event.repeated_on_wire,
                    item: event.item,
                };
                feed.queue
                    .push(at, Waiting::Arrival(found, entry, system.add_arrival(event)));
            }
            Event::Notification(event) => {
                let (system, feed) = self.system(&event.system);
                let device = system.add_device(event.user, event.device, event.session).index;
                feed.queue
                    .push(at, Waiting::Notification(device, Box::new(event.clone())));
                system.notifications.push(event.clone());
            }
            Event::Session(event) => {
                let (system, feed) = self.system(&event.system);
                let (session, user, device, change) = (event.session, event.user, event.device, event.change.clone());
                let known = system.add_device(user, device, session);
                if matches!(change, SessionChange::Connected { .. }) {
                    known.has_connected = true;
                    known.registered = Some(known.registered.map_or(at, |earlier| earlier.min(at)));
                }
                feed.queue.push(at, Waiting::Session(known.index, change.clone()));
                system.first_seen.entry(session).or_insert(at);
                system.holds_revision += u64::from(matches!(
                    change,
                    SessionChange::Paused | SessionChange::Resumed | SessionChange::Held | SessionChange::Released
                ));
                if !matches!(change, SessionChange::Current { .. }) {
                    feed.activity.add(at);
                    system.sessions.push(SessionUpdate {
                        at,
                        session,
                        user,
                        device,
                        change,
                    });
                }
            }
            Event::Read(read) => self.add_read(read, observer),
            Event::Custom(event) => {
                let (system, _) = self.system(event.system());
                if system.clues.add(event) {
                    return;
                }
                system.custom.push(event.clone());
                system
                    .driver_delays
                    .extend(event.get::<DriverDelay>().map(|it| (it.at, it.round_trip())));
                if let Some(clock) = event.get::<ClockError>() {
                    system.clock_error = system.clock_error.max(Duration::from_nanos(clock.error_ns));
                }
                if let Some(read) = event.client_read() {
                    let (log, source) = (
                        system.names.intern(read.log).id(),
                        Source::ClientRead(read.user, read.device),
                    );
                    let entries = &mut read.items.iter().map(|found| (found, source));
                    self.add_seen_items(event.system(), at, log, entries, observer);
                }
                self.history.revision += u64::from(is_fault_evidence(event));
            }
            Event::Observed(event) => {
                let (system, feed) = self.system(&event.system);
                let sample = compact(event, &system.observed);
                feed.has_placement |= event.status.as_ref().is_some_and(|it| it.placement.is_some());
                if !feed.has_placement {
                    feed.activity.add_status(&sample);
                }
                system.observed.push(sample);
            }
            Event::Process(event) => {
                let (system, feed) = self.system(&event.system);
                system.processes.push(event.clone());
                feed.activity.add(at);
                self.history.revision += 1;
            }
            Event::HealthCheck(event) => {
                let (system, feed) = self.system(&event.system);
                health::add_check(&mut system.health, event);
                if event.error.is_some() {
                    feed.activity.add(at);
                }
                feed.node_requests.add_health_check(Request {
                    sent: event.sent,
                    health_check: true,
                    done: event.done,
                    node: system.names.intern(&event.node).id(),
                    error: event.error.as_ref().map(|it| system.names.intern(it).id()),
                    class: None,
                });
            }
            Event::Host(event) => {
                let phase_start = self.phases.last().map_or(Nanos(0), |it| it.at);
                host::add_sample(&mut self.history.host, event, phase_start);
            }
            Event::Harness(event) => {
                for feed in &mut self.feeds {
                    feed.queue.push(at, Waiting::Harness(event.kind));
                }
                self.history.harness.push(event.clone());
            }
            Event::Violation(event) => self.history.violations.push(event.clone()),
            Event::Phase(event) => self.phases.push(event.clone()),
            Event::Fault(event) => self.faults.push(event.clone()),
            Event::Migration(event) => {
                self.has_restore |= matches!(event.change, MigrationChange::BeginsFrom { .. });
                self.migrations.push(event.clone());
            }
        }
        match event {
            Event::Phase(_) | Event::Fault(_) | Event::Migration(_) => self.is_stale = true,
            // Only events that are recorded as they happen show what time it is.
            Event::Op(_) | Event::Delivered(_) | Event::Observed(_) | Event::Host(_) => self.advance(at, observer),
            _ => {}
        }
    }

    /// Returns whether `event` comes too late for the observer, which has had a finished operation or delivery that it changes.
    #[inline]
    fn contradicts_what_was_passed_on(&mut self, event: &Event) -> bool {
        let is_late = event.at() < self.known_until;
        match event {
            Event::Op(it) => {
                it.intended < self.known_until
                    && it.intended < self.system(&it.system).1.watermarks.finished_operations()
            }
            Event::HealthCheck(it) => it.sent < self.system(&it.system).1.watermarks.operations(),
            Event::Delivered(it) => {
                is_late
                    || it
                        .item
                        .is_some_and(|item| self.system(&it.system).1.watermarks.undelivered.contains(item))
            }
            Event::Session(_) | Event::Process(_) => is_late,
            Event::Custom(it) => match it.get::<ClockError>() {
                Some(clock) => {
                    self.known_until > Nanos(0)
                        && Duration::from_nanos(clock.error_ns) > self.system(&clock.system).0.clock_error
                }
                None => is_late && (it.get::<DriverDelay>().is_some() || is_fault_evidence(it)),
            },
            // Reads are compared entry by entry, and phases and faults when the timeline is derived.
            _ => false,
        }
    }

    /// Returns whether the events so far contradict what was passed on, or need operations that were forgotten.
    pub fn is_outdated(&mut self) -> bool {
        self.derive_timeline();
        let history = &self.history;
        self.is_outdated
            || history.systems.values().zip(&self.feeds).any(|(system, feed)| {
                let late_acks = system.events::<LateAck>().filter(|_| !system.devices.is_empty());
                let mut acknowledged = late_acks.filter_map(|it| system.item(it.item));
                let digest = &system.operations.digest;
                (feed.has_forgotten && feed.needs_all_operations(history, system))
                    || (digest.count() > 0 && !(digest.is_confirmed() && system.devices.is_empty()))
                    || (feed.activity.is_outdated && !system.quiet_periods.is_empty())
                    || acknowledged.any(|item| item.intended < feed.watermarks.deliveries())
            })
    }

    fn add_attempt(&mut self, event: &Operation, observer: &mut Observer<'_>) {
        let (system, feed) = self.system(&event.system);
        system.clues.add_attempt(event);
        match event.subject {
            Subject::Item { item, .. } if feed.queue.abandoned.contains(item) => {
                system.late_write.get_or_insert(item);
            }
            Subject::Device { user, device, .. } => {
                let known = system.add_device(user, device, event.session);
                if event.outcome == Outcome::Ok {
                    known.registered = Some(known.registered.map_or(event.done, |earlier| earlier.min(event.done)));
                }
            }
            _ => {}
        }
        // What was passed on of this session lacks its new group.
        let first_seen = system
            .add_groups(event)
            .then(|| system.first_seen.get(&event.session))
            .flatten();
        let is_relabelled = first_seen.is_some_and(|at| *at < feed.watermarks.operations());
        let (row, previous) = system.add_attempt(event);
        self.is_outdated |= is_relabelled;
        let system = &self.history.systems[&event.system];
        let write = system.item_of(&row);
        observer(
            &self.history,
            system,
            &[Input::Attempt {
                event,
                write: write.as_ref(),
                previous,
            }],
        );
    }

    fn add_read(&mut self, read: &ReadBack, observer: &mut Observer<'_>) {
        let (system, _) = self.system(&read.system);
        let log = system.names.intern(&read.log).clone();
        let digested = system.operations.digest_read(read, log.id());
        let read = digested.as_ref().unwrap_or(read);
        let mut stored = StoredRead::new(read, log);
        stored.missed = digested.is_some().then(|| system.missed.clone());
        let (began, is_full) = (read.began, stored.is_full());
        let sources = stored.kept_items().map(|it| Source::Read {
            began,
            is_full,
            is_repeat: it.is_repeat,
        });
        self.add_seen_items(
            &read.system,
            read.ended,
            stored.log.id(),
            &mut read.items.iter().zip(sources),
            observer,
        );
        self.system(&read.system).0.reads.push(stored);
    }

    /// A final read is too large to queue, so only the entries whose write is still open wait.
    fn add_seen_items(
        &mut self,
        name: &str,
        at: Nanos,
        log: u32,
        entries: &mut dyn Iterator<Item = (&ReadItem, Source<'static>)>,
        observer: &mut Observer<'_>,
    ) {
        if self.has_restore {
            self.derive_timeline();
        }
        let place = self.place_of(name);
        let (system, mut news, mut ready) = (&self.history.systems[name], Vec::new(), Vec::new());
        for (found, source) in entries {
            let write = found.item.and_then(|item| system.operations.write(item));
            ready.push(system.seen_item(at, found, log, write.as_ref(), source));
            let acked = ready
                .last()
                .and_then(|it| it.write.as_ref())
                .filter(|it| it.acked.is_some());
            if let Some(item) = found.item {
                if acked.is_none_or(|it| it.answered.is_none()) {
                    news.push((item, found.position));
                }
                if acked.is_none() || !write.is_some_and(|it| it.is_settled) {
                    ready.pop();
                    self.feeds[place]
                        .queue
                        .push(at, Waiting::Read(found.clone(), log, source));
                }
            }
            if ready.len() == BATCH {
                pass_on(&mut ready, |it| Input::Seen(it), &self.history, system, observer);
            }
        }
        pass_on(&mut ready, |it| Input::Seen(it), &self.history, system, observer);
        self.is_outdated |= news
            .iter()
            .any(|(item, _)| self.feeds[place].watermarks.undelivered.contains(*item));
        let first_reads = &mut self.system(name).0.evidence.first_reads;
        for (item, position) in news {
            let first = first_reads.entry((item, log)).or_insert((at, position));
            *first = (*first).min((at, position));
        }
    }

    /// Passes on the events that have waited long enough at `now`.
    #[inline]
    fn advance(&mut self, now: Nanos, observer: &mut Observer<'_>) {
        if now >= self.next_round {
            let round = Nanos(now.0 - now.0 % Nanos::from_duration(ROUND).0);
            self.next_round = round.plus(ROUND);
            self.release(round.minus(REORDER), observer);
            if now >= self.next_pass && self.next_pass != END {
                self.move_watermarks(now, observer);
            }
            let unpacked = self
                .look_ahead
                .saturating_add(LATENESS_MAX + 2 * PASS_INTERVAL)
                .min(UNPACKED_MAX);
            self.pack_idle(Nanos::from_duration(unpacked).0 / Nanos::from_duration(ROUND).0);
        }
    }

    fn pack_idle(&mut self, idle_rounds: u64) {
        for system in self.history.systems.values_mut() {
            system.operations.pack_idle(idle_rounds);
            system.arrivals.rows.pack_idle(idle_rounds);
        }
    }

    /// Passes on the operations and deliveries that are finished at `now`, and forgets the operations that nothing needs.
    fn move_watermarks(&mut self, now: Nanos, observer: &mut Observer<'_>) {
        self.derive_timeline();
        let history = &self.history;
        let intervals = u32::try_from(1 + history.faults.len() / FAULTS_PER_INTERVAL).unwrap_or(u32::MAX);
        self.next_pass = now.plus(PASS_INTERVAL * intervals);
        let Some(&(_, steady_end)) = history.phases.all().iter().find(|(phase, _)| *phase > Phase::Steady) else {
            return;
        };
        // The confirmation of a fault or of a heal names an earlier time, at which it took effect.
        let unconfirmed = history
            .faults
            .iter()
            .filter(|it| it.bursts == 0)
            .filter_map(|it| match it.outcome {
                FaultOutcome::Indeterminate => it.requested,
                _ => it
                    .heal_requested
                    .filter(|_| it.healed.is_none() && it.heal_failed.is_none()),
            });
        self.known_until = unconfirmed
            .fold(now, Nanos::min)
            .minus(LATENESS_MAX)
            .max(self.known_until);
        let limits = Limits {
            scheduled_before: self.known_until.minus(self.look_ahead),
            known_until: self.known_until,
            steady_end,
            retry_interval: self.wait_limits.retry,
        };
        let (mut may_forget, stable_for) = (Vec::new(), history.stable_for());
        for (system, feed) in history.systems.values().zip(&mut self.feeds) {
            feed.pass_on(history, system, limits, observer);
            may_forget.push(!feed.needs_all_operations(history, system));
        }
        for ((system, feed), may_forget) in self.history.systems.values_mut().zip(&mut self.feeds).zip(may_forget) {
            // A consumer's arrivals and a read during the load are compared with each write.
            let digests_writes = self.digests_writes && system.devices.is_empty() && system.reads.is_empty();
            feed.has_forgotten |= may_forget
                && system
                    .operations
                    .forget_before(feed.watermarks.operations(), digests_writes);
            let quiet = feed
                .activity
                .quiet_times(&self.history.changes, stable_for, self.known_until);
            // The checks of a placement map and the metrics of an admin operation follow the progress of each replica.
            let follows_progress =
                feed.has_placement || self.history.migrations.iter().any(|it| it.system == system.name);
            for period in quiet.into_iter().filter(|_| !follows_progress) {
                feed.observed -= system.drop_samples(period, feed.observed);
            }
        }
    }

    fn release(&mut self, until: Nanos, observer: &mut Observer<'_>) {
        let mut has_exit = false;
        for (system, feed) in self.history.systems.values_mut().zip(&self.feeds) {
            sort_nearly_sorted(&mut system.observed[feed.observed..], |it| it.at);
            let processes = &mut system.processes[feed.processes..];
            processes.sort_by_key(|it| it.at);
            has_exit |= processes
                .iter()
                .any(|it| matches!(it.change, ProcessChange::Ended { asked_for: false, .. }));
        }
        // Deriving the timeline takes time for every fault so far, and observers need it only to explain these two.
        if has_exit || self.has_restore {
            self.derive_timeline();
        }
        let history = &self.history;
        for (system, feed) in history.systems.values().zip(&mut self.feeds) {
            let each = &mut |inputs: &[Input<'_>]| observer(history, system, inputs);
            let processes = system.processes[feed.processes..]
                .iter()
                .take_while(|it| it.at <= until);
            let observed = system.observed[feed.observed..].iter().take_while(|it| it.at <= until);
            let processes = processes.inspect(|_| feed.processes += 1).map(Input::Process);
            let inputs = Vec::from_iter(processes.chain(observed.inspect(|_| feed.observed += 1).map(Input::Observed)));
            if !inputs.is_empty() {
                each(&inputs);
            }
            feed.queue.release(system, until, self.wait_limits, each);
        }
    }

    fn derive_timeline(&mut self) {
        if mem::take(&mut self.is_stale) {
            self.faults.sort_by_key(|it| it.at);
            self.migrations.sort_by_key(|it| it.at);
            self.history.phases = Phases::new(&self.phases);
            self.history.faults = fault_windows(&self.faults);
            self.history.migrations = migrations(&self.migrations);
            self.history.revision += 1;
            let of_faults = self
                .history
                .faults
                .iter()
                .flat_map(|it| [it.requested, it.effective, it.heal_requested, it.healed]);
            let mut changes = Vec::from_iter(
                of_faults
                    .flatten()
                    .chain(self.history.phases.all().iter().map(|(_, at)| *at)),
            );
            changes.sort_unstable();
            changes.dedup();
            let known = |changes: &[Nanos]| changes.partition_point(|at| *at < self.known_until);
            let before = mem::replace(&mut self.history.changes, changes);
            self.is_outdated |= before[..known(&before)] != self.history.changes[..known(&self.history.changes)];
        }
    }

    /// Sorts the lists. Of those that the observer follows, only the parts before and after its place are sorted.
    fn sort_lists(&mut self) {
        self.history.harness.sort_by_key(|it| it.at);
        self.history.host.sort_by_key(|it| it.at);
        for (system, feed) in self.history.systems.values_mut().zip(&self.feeds) {
            sort_nearly_sorted(&mut system.notifications, |it| (it.at, it.sequence));
            sort_nearly_sorted(&mut system.custom, |it| (it.began(), it.at()));
            sort_nearly_sorted(&mut system.sessions, |it| it.at);
            system.reads.sort_by_key(|it| (it.began, it.ended));
            for part in <[_; 2]>::from(system.observed.split_at_mut(feed.observed)) {
                sort_nearly_sorted(part, |it| it.at);
            }
            for part in <[_; 2]>::from(system.processes.split_at_mut(feed.processes)) {
                part.sort_by_key(|it| it.at);
            }
        }
    }

    /// Returns whether what was passed on is unfit for [`HistoryBuilder::so_far`], and can all be passed on again instead.
    pub fn must_start_over(&self, load_end: Option<Nanos>) -> bool {
        let is_past_the_end = |feed: &Feed| load_end.is_some_and(|end| end < feed.watermarks.operations());
        (self.is_outdated || self.feeds.iter().any(is_past_the_end)) && self.feeds.iter().all(|it| !it.has_forgotten)
    }

    /// Returns the history so far, as if the load had ended at `load_end`, or else with the last event. It has everything that
    /// metrics need, but nothing that depends on the final reads.
    ///
    /// `observer` gets the operations and deliveries that are ahead of the watermarks, as if they were finished. They will be
    /// passed on again when they are. If [`HistoryBuilder::must_start_over`], `observer` gets those behind the watermarks too.
    pub fn so_far(&mut self, load_end: Option<Nanos>, observer: &mut Observer<'_>) -> &History {
        let starts_over = self.must_start_over(load_end);
        self.derive_timeline();
        self.sort_lists();
        let load_end = load_end.unwrap_or(self.history.ended);
        // A phase that began after that time would otherwise replace the drain.
        let earlier = self.phases.iter().filter(|it| it.at <= load_end).cloned();
        self.history.phases = Phases::new(&Vec::from_iter(
            earlier.chain([PhaseEvent::new(load_end, Phase::Drain)]),
        ));
        self.is_stale = true;
        self.history.revision += 1;
        let history = &self.history;
        for (system, feed) in history.systems.values().zip(&self.feeds) {
            let mut watermarks = if starts_over {
                Watermarks::default()
            } else {
                feed.watermarks.clone()
            };
            watermarks.pass_operations(system, Limits::END, |it| {
                observer(history, system, &[Input::Operations(it)])
            });
            watermarks.pass_deliveries(system, Limits::END, |it| {
                observer(history, system, &[Input::Deliveries(it)])
            });
        }
        history
    }

    /// Passes on the remaining events, then the final reads, and returns the finished history.
    pub fn finish(mut self, observer: &mut Observer<'_>) -> History {
        self.set_pause(None);
        self.derive_timeline();
        self.sort_lists();
        for system in self.history.systems.values_mut() {
            system.evidence.late_acks = system.find_late_acks();
        }
        self.release(END, observer);
        self.history.is_finished = true;
        self.history.revision += 1;
        self.sort_lists();
        for name in Vec::from_iter(self.history.systems.keys().cloned()) {
            replay_final_reads(&mut self.history, &name, observer);
        }
        let load_end = self.history.load_end().min(self.history.fenced_from());
        for system in self.history.systems.values_mut() {
            extension::all().iter().for_each(|it| it.finish(system));
            system.run_audit(load_end);
        }
        for (system, feed) in self.history.systems.values().zip(&mut self.feeds) {
            feed.pass_on(&self.history, system, Limits::END, observer);
            feed.node_requests.finish(&self.history, system);
        }
        for (system, feed) in self.history.systems.values_mut().zip(self.feeds) {
            (system.counts, system.node_requests) = (feed.counts, feed.node_requests);
        }
        for system in self.history.systems.values() {
            observer(&self.history, system, &[Input::End]);
        }
        self.history
    }
}

impl SystemView {
    /// Drops the status samples of a quiet `period` that are among the first `seen`, and returns their number.
    fn drop_samples(&mut self, period: Range<Nanos>, seen: usize) -> usize {
        let first = self.observed[..seen].partition_point(|it| it.at < period.start);
        let dropped = self
            .observed
            .extract_if(first..seen, |it| period.contains(&it.at))
            .count();
        match self.quiet_periods.last_mut() {
            Some(last) if last.end == period.start => last.end = period.end,
            _ => self.quiet_periods.push(period),
        }
        dropped
    }
}

/// Returns whether `event` says what a fault did to a node. The clients' answers are compared with such events.
fn is_fault_evidence(event: &Custom<dyn CustomEvent>) -> bool {
    event.get::<NodeUnreachable>().is_some() || event.get::<DiskPowerLoss>().is_some()
}

/// Passes on a batch of items that were seen, and clears it.
fn pass_on(
    seen_items: &mut Vec<SeenItem<'_>>,
    input: impl for<'a> Fn(&'a SeenItem<'a>) -> Input<'a>,
    history: &History,
    system: &SystemView,
    observer: &mut Observer<'_>,
) {
    observer(history, system, &Vec::from_iter(seen_items.iter().map(input)));
    seen_items.clear();
}

/// Passes on the entries of the final reads, and notes which items they hold and where.
fn replay_final_reads(history: &mut History, name: &str, observer: &mut Observer<'_>) {
    let system = &history.systems[name];
    let (mut evidence, mut batch) = (super::reads::ReadEvidence::default(), Vec::new());
    // Each read keeps its order, but they take turns by item id, so that the writes they look up are in the cache.
    let mut chunks = Vec::new();
    for (order, read) in (system.streams.len()..).zip(system.final_reads().into_values()) {
        let mut reached = None;
        for chunk in read.chunks() {
            reached = reached.max(chunk.clone().take(8).filter_map(|it| it.item).min());
            chunks.push((reached, order, read, chunk));
        }
    }
    chunks.sort_by_key(|it| it.0);
    for (_, order, read, chunk) in chunks {
        for found in chunk {
            let Some(item) = found.item else { continue };
            let entry = ReadItem {
                position: found.position,
                author: found.author,
                item: found.item,
                hash: 0,
            };
            let source = Source::Read {
                began: read.began,
                is_full: true,
                is_repeat: found.is_repeat,
            };
            let mut seen_item = system.seen_item(
                read.ended,
                &entry,
                read.log.id(),
                system.operations.write(item).as_ref(),
                source,
            );
            match seen_item.write.as_ref().filter(|it| *it.log == read.log) {
                Some(write) if evidence.stored.insert(item) && write.position != Some(found.position) => {
                    evidence.positions.insert(item, found.position);
                }
                Some(_) => {}
                None => drop(evidence.misplaced.insert((item, read.log.id()))),
            }
            seen_item.order = (!found.is_repeat && read.log != ID_SET).then_some(order);
            batch.push(seen_item);
            if batch.len() == BATCH {
                pass_on(&mut batch, |it| Input::Stored(it), history, system, observer);
            }
        }
    }
    pass_on(&mut batch, |it| Input::Stored(it), history, system, observer);
    if let Some(known) = history.systems.get_mut(name).map(|it| &mut it.evidence) {
        (known.stored, known.misplaced, known.positions) = (evidence.stored, evidence.misplaced, evidence.positions);
    }
}

/// Drops the gauges that no analysis reads, and shares a status that one of the `earlier` samples has too.
fn compact(event: &Observed, earlier: &[Observed]) -> Observed {
    let status = event.status.as_ref().map(|it| NodeStatus {
        groups: it.groups.clone(),
        backlog: it.backlog,
        placement: it.placement.clone(),
        release: it.release.clone(),
        gauges: it
            .gauges
            .get(STATUS_DELAY_GAUGE)
            .map(|ms| (STATUS_DELAY_GAUGE.to_owned(), *ms))
            .into_iter()
            .collect(),
    });
    let mut recent = earlier.iter().rev().take(SHARED_SAMPLES).flat_map(|it| &it.status);
    let status = status.map(|new| recent.find(|it| ***it == new).cloned().unwrap_or_else(|| new.into()));
    Observed {
        at: event.at,
        requested: event.requested,
        system: event.system.clone(),
        node: event.node.clone(),
        status,
    }
}
