//! Folds events into a [`History`] in one pass, during a run or from its file, and passes them on to an observer.

use std::{collections::BTreeMap, mem, time::Duration};

use firedrill_core::{
    base::{Nanos, sort_nearly_sorted},
    history::{
        Event, FaultEvent, Header, ID_SET, MigrationChange, MigrationEvent, NodeStatus, Observed, Operation, Outcome,
        Phase, PhaseEvent, Phases, ProcessChange, ReadBack, ReadItem, STATUS_DELAY_GAUGE, SessionChange, Subject,
        TraceIds, fault_windows, migrations,
    },
    plan::RecordedLoad,
};

use super::{
    Entry, History, Input, SessionUpdate, Sighting, Source, StoredRead, SystemView, extension,
    queue::{BATCH, Patience, Queue, Waiting},
};

/// Waiting events are passed on at multiples of this interval, in the events' own time.
const ROUND: Duration = Duration::from_millis(100);
/// An event may be recorded this much later than others of its time, and still be passed on in order.
const REORDER: Duration = Duration::from_millis(500);
/// How many samples are searched for an equal status.
const SHARED_SAMPLES: usize = 16;
/// Rows stay unpacked for this many rounds after their block's last change, so that checkers find them quickly.
const IDLE_ROUNDS: u64 = 7;
/// How much longer than the load's timeout a sighting waits for its write.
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
    patience: Patience,
}

/// What the observer has yet to see of one system.
#[derive(Debug, Default)]
struct Feed {
    queue: Queue,
    /// How many status samples and process events it has seen.
    observed: usize,
    processes: usize,
}

impl HistoryBuilder {
    /// Creates the state of a run without events.
    #[must_use]
    pub fn new(header: Header) -> Self {
        let longest =
            |ms: fn(&RecordedLoad) -> u64| Duration::from_millis(header.plan.loads.iter().map(ms).max().unwrap_or(0));
        let first = longest(|it| it.timeout_ms).saturating_add(WRITE_GRACE);
        let patience = Patience {
            first,
            retry: first.saturating_add(longest(|it| it.backoff_max_ms)),
        };
        let planned = header.plan.systems.clone();
        let mut builder = Self {
            history: History {
                trace_ids: TraceIds::of(&header),
                header,
                latency_margin: Duration::ZERO,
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
            patience,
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
            (system.kind, system.guarantee) = (planned.kind, planned.guarantee);
        }
        builder
    }

    /// Builds a finished history from events in any order.
    pub fn fold(header: Header, mut events: Vec<Event>, observer: &mut Observer<'_>) -> History {
        events.sort_by_key(Event::at);
        let mut builder = Self::new(header);
        for event in events {
            builder.add(&event, observer);
        }
        builder.finish(observer)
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
                    known.registered = Some(known.registered.map_or(at, |earlier| earlier.min(at)));
                }
                feed.queue.push(at, Waiting::Session(known.index, change.clone()));
                if !matches!(change, SessionChange::Current { .. }) {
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
                system.custom.push(event.clone());
                if let Some(read) = event.client_read() {
                    let (log, source) = (
                        system.names.intern(read.log).id(),
                        Source::ClientRead(read.user, read.device),
                    );
                    let entries = &mut read.items.iter().map(|found| (found, source));
                    self.add_sightings(event.system(), at, log, entries, observer);
                }
            }
            Event::Observed(event) => {
                let samples = &mut self.system(&event.system).0.observed;
                samples.push(compact(event, samples));
            }
            Event::Process(event) => self.system(&event.system).0.processes.push(event.clone()),
            Event::HealthCheck(event) => self.system(&event.system).0.health_checks.push(event.clone()),
            Event::Host(event) => self.history.host.push(event.clone()),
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

    fn add_attempt(&mut self, event: &Operation, observer: &mut Observer<'_>) {
        let (system, feed) = self.system(&event.system);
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
        let (row, previous) = system.add_attempt(event);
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
        let stored = StoredRead::new(read, self.system(&read.system).0.names.intern(&read.log).clone());
        let (began, is_full) = (read.began, stored.is_full());
        let sources = stored.items().map(|it| Source::Read {
            began,
            is_full,
            is_repeat: it.is_repeat,
        });
        self.add_sightings(
            &read.system,
            read.ended,
            stored.log.id(),
            &mut read.items.iter().zip(sources),
            observer,
        );
        self.system(&read.system).0.reads.push(stored);
    }

    /// A final read is too large to queue, so only the entries whose write is still open wait.
    fn add_sightings(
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
            ready.push(system.sighting(at, found, log, write.as_ref(), source));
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
                pass_on(&mut ready, |it| Input::Sighting(it), &self.history, system, observer);
            }
        }
        pass_on(&mut ready, |it| Input::Sighting(it), &self.history, system, observer);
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
            self.release(round.minus(REORDER), IDLE_ROUNDS, observer);
        }
    }

    fn release(&mut self, until: Nanos, idle_rounds: u64, observer: &mut Observer<'_>) {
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
            feed.queue.release(system, until, self.patience, each);
        }
        for system in self.history.systems.values_mut() {
            system.operations.pack_idle(idle_rounds);
            system.arrivals.rows.pack_idle(idle_rounds);
        }
    }

    fn derive_timeline(&mut self) {
        if mem::take(&mut self.is_stale) {
            self.faults.sort_by_key(|it| it.at);
            self.migrations.sort_by_key(|it| it.at);
            self.history.phases = Phases::new(&self.phases);
            self.history.faults = fault_windows(&self.faults);
            self.history.migrations = migrations(&self.migrations);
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

    /// Returns the history so far, as if the load had ended at `load_end`, or else with the last event. It has
    /// everything that metrics need, but nothing that depends on the final reads.
    pub fn so_far(&mut self, load_end: Option<Nanos>) -> &History {
        self.derive_timeline();
        self.sort_lists();
        if let Some(at) = load_end {
            let drain = PhaseEvent::new(at, Phase::Drain);
            // A phase that began after that time would otherwise replace the drain.
            let earlier = self.phases.iter().filter(|it| it.at <= at).cloned();
            self.history.phases = Phases::new(&Vec::from_iter(earlier.chain([drain])));
            self.is_stale = true;
        }
        &self.history
    }

    /// Passes on the remaining events, then the final reads, and returns the finished history.
    pub fn finish(mut self, observer: &mut Observer<'_>) -> History {
        self.derive_timeline();
        self.sort_lists();
        for system in self.history.systems.values_mut() {
            system.evidence.late_acks = system.find_late_acks();
        }
        self.release(END, 0, observer);
        self.sort_lists();
        for name in Vec::from_iter(self.history.systems.keys().cloned()) {
            replay_final_reads(&mut self.history, &name, observer);
        }
        for system in self.history.systems.values_mut() {
            extension::all().iter().for_each(|it| it.finish(system));
            system.run_audit();
        }
        for system in self.history.systems.values() {
            observer(&self.history, system, &[Input::End]);
        }
        self.history
    }
}

/// Passes on a batch of sightings, and clears it.
fn pass_on(
    sightings: &mut Vec<Sighting<'_>>,
    input: impl for<'a> Fn(&'a Sighting<'a>) -> Input<'a>,
    history: &History,
    system: &SystemView,
    observer: &mut Observer<'_>,
) {
    observer(history, system, &Vec::from_iter(sightings.iter().map(input)));
    sightings.clear();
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
            let mut sighting = system.sighting(
                read.ended,
                &entry,
                read.log.id(),
                system.operations.write(item).as_ref(),
                source,
            );
            match sighting.write.as_ref().filter(|it| *it.log == read.log) {
                Some(write) if evidence.stored.insert(item) && write.position != Some(found.position) => {
                    evidence.positions.insert(item, found.position);
                }
                Some(_) => {}
                None => drop(evidence.misplaced.insert((item, read.log.id()))),
            }
            sighting.order = (!found.is_repeat && read.log != ID_SET).then_some(order);
            batch.push(sighting);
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
