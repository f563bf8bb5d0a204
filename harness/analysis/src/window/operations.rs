//! The table of operations. Each has one row, into which its attempts are merged; a write's row also describes its item.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BinaryHeap, binary_heap::PeekMut},
    ops::Range,
};

use firedrill_core::{
    base::{LookupMap, Nanos},
    history::{CONSUMER, Class, Operation, Outcome, Phase, ReadBack, ReadItem, Subject},
};

use super::{
    Attempt, AttemptLabels, AttemptSubject, CommitStatus, Finished, History, Item, LogicalOp, Name, SystemView,
    digest::{KEPT_FOR, Sum, WriteDigest},
    items::is_served,
    table::{BLOCK_IDS, Table, narrow},
};

/// Stands for all scheduled times.
pub(super) const ALWAYS: Range<Nanos> = Nanos(0)..Nanos(u64::MAX);
const COLUMNS: usize = 18;
/// A scan pauses after this many blocks, which take about a millisecond to analyze.
const BLOCKS_PER_PAUSE: usize = 6;
const OUTCOMES: [Outcome; 4] = [Outcome::Ok, Outcome::Failed, Outcome::Unknown, Outcome::Shed];

/// Returns the time from the start of the run to the end of the steady phase. It is empty if the run has no steady phase.
pub(super) fn until_steady_end(history: &History) -> Range<Nanos> {
    Nanos(0)
        ..history
            .phases
            .window(Phase::Steady, history.ended)
            .map_or(Nanos(0), |(_, end)| end)
}

/// What the operations of one session on one log have in common.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Route {
    session: u64,
    /// `None` if the operations write no item.
    pub(super) log: Option<u32>,
    author: u64,
    recipients: u32,
    group: bool,
}

/// One operation. `class`, `route`, `first`, `deciding` and `subject` are indexes into [`Operations`].
#[derive(Clone, Copy, Debug)]
pub(super) struct OperationRow {
    id: u64,
    class: u32,
    pub(super) route: u32,
    /// The labels of the first and of the deciding attempt.
    first: u32,
    deciding: u32,
    /// The subject of the first attempt. `None` if that subject is an item or empty.
    subject: Option<u32>,
    pub(super) intended: Nanos,
    sent: Nanos,
    decided_sent: Nanos,
    pub(super) done: Nanos,
    pub(super) finished: Nanos,
    /// When the first and the last unserved attempt ended.
    errors: Option<(Nanos, Nanos)>,
    attempts: u32,
    outcome: Outcome,
    retried_after_unknown: bool,
    /// Whether its last attempt has ended.
    pub(super) is_settled: bool,
    /// `None` also if another operation wrote the item first.
    item: Option<u64>,
    hash: u64,
    pub(super) answered: Option<u64>,
}

impl OperationRow {
    /// Related values are stored as differences, which are small.
    fn encode(&self) -> [u64; COLUMNS] {
        let after = |later: Nanos, earlier: Nanos| later.0.wrapping_sub(earlier.0);
        let (first_error, last_error) = self.errors.unwrap_or((self.done, self.done));
        let flags = [
            self.errors.is_some(),
            self.retried_after_unknown,
            self.is_settled,
            self.item.is_some(),
            self.answered.is_some(),
        ];
        [
            self.id,
            self.class.into(),
            0,
            self.route.into(),
            self.first.into(),
            (self.deciding ^ self.first).into(),
            self.subject.map_or(0, |it| u64::from(it) + 1),
            self.intended.0,
            after(self.sent, self.intended),
            after(self.decided_sent, self.sent),
            after(self.done, self.decided_sent),
            after(self.finished, self.done),
            after(self.done, first_error),
            after(self.done, last_error),
            flags
                .into_iter()
                .rfold(u64::from(self.attempts) << 2 | self.outcome as u64, |bits, it| {
                    bits << 1 | u64::from(it)
                }),
            self.hash,
            self.answered.unwrap_or(0),
            self.item.map_or(0, |item| item.wrapping_sub(self.id)),
        ]
    }

    #[inline]
    #[expect(clippy::cast_possible_truncation, reason = "these columns were encoded from 32 bits")]
    fn decode(columns: [u64; COLUMNS]) -> Self {
        let [
            id,
            class,
            _,
            route,
            first,
            deciding,
            subject,
            intended,
            lag,
            backoff,
            latency,
            rest,
            first_error,
            last_error,
            state,
            hash,
            answered,
            item,
        ] = columns;
        let has = |flag: u32| state >> flag & 1 == 1;
        let decided_sent = intended.wrapping_add(lag).wrapping_add(backoff);
        let done = decided_sent.wrapping_add(latency);
        Self {
            id,
            class: class as u32,
            route: route as u32,
            first: first as u32,
            deciding: (deciding ^ first) as u32,
            subject: subject.checked_sub(1).map(|it| it as u32),
            intended: Nanos(intended),
            sent: Nanos(intended.wrapping_add(lag)),
            decided_sent: Nanos(decided_sent),
            done: Nanos(done),
            finished: Nanos(done.wrapping_add(rest)),
            errors: has(0).then_some((
                Nanos(done.wrapping_sub(first_error)),
                Nanos(done.wrapping_sub(last_error)),
            )),
            retried_after_unknown: has(1),
            is_settled: has(2),
            item: has(3).then_some(id.wrapping_add(item)),
            answered: has(4).then_some(answered),
            outcome: OUTCOMES[(state >> 5 & 3) as usize],
            attempts: (state >> 7) as u32,
            hash,
        }
    }

    /// Returns the row of a single attempt as the table of retries stores it, as the attempt with this index.
    fn as_retry(&self, index: u32) -> [u64; 7] {
        let subject = self.subject.map_or(0, |it| u64::from(it) + 1);
        let latency = self.done.0.wrapping_sub(self.sent.0);
        [
            self.id,
            self.class.into(),
            index.into(),
            self.first.into(),
            subject,
            self.sent.0,
            latency,
        ]
    }

    /// Merges the attempt that ended next.
    fn merge(&mut self, next: &Self) {
        self.attempts += 1;
        self.retried_after_unknown |= self.outcome == Outcome::Unknown;
        self.is_settled |= next.is_settled;
        self.intended = self.intended.min(next.intended);
        self.sent = self.sent.min(next.sent);
        self.finished = next.done;
        self.answered = self.answered.or(next.answered);
        if let Some((at, _)) = next.errors {
            self.errors = Some((self.errors.map_or(at, |(first, _)| first), at));
        }
        if self.outcome == Outcome::Ok {
            return;
        }
        (self.deciding, self.decided_sent, self.done) = (next.deciding, next.sent, next.done);
        self.outcome = match (self.outcome, next.outcome) {
            (_, Outcome::Ok) => Outcome::Ok,
            (Outcome::Unknown, _) | (_, Outcome::Unknown) => Outcome::Unknown,
            (Outcome::Shed, Outcome::Shed) => Outcome::Shed,
            _ => Outcome::Failed,
        };
    }
}

/// The labels of an attempt, with numbers for its class and names.
type LabelKey = (u32, u32, [Option<u32>; 4], bool, bool, Outcome);

/// What a block of rows holds.
#[derive(Clone, Copy, Debug)]
struct Span {
    /// The earliest and the latest scheduled time.
    earliest: Nanos,
    latest: Nanos,
    /// The id of any of its operations.
    id: u64,
    /// From the earliest time at which one was scheduled or sent to the end of the last attempt.
    began: Nanos,
    finished: Nanos,
    /// Its regular writes.
    writes: Sum,
    /// Whether it has an operation that a checker may look up later, such as a write that is not regular.
    is_needed: bool,
}

/// The operations of one system, and the values that they share.
#[derive(Clone, Debug, Default)]
pub(super) struct Operations {
    rows: Table<COLUMNS>,
    /// What each block of `rows` holds. `None` if the block was forgotten.
    spans: Vec<Option<Span>>,
    /// The attempts of the operations that have several.
    retries: Table<7>,
    classes: Vec<Class>,
    /// Each with its number of attempts.
    labels: Vec<(AttemptLabels, u64)>,
    label_indexes: LookupMap<LabelKey, u32>,
    pub(super) routes: Vec<Route>,
    route_indexes: LookupMap<Route, u32>,
    recipients: Vec<Box<[u64]>>,
    recipient_indexes: LookupMap<Box<[u64]>, u32>,
    /// The attempts whose subject is neither an item nor empty: the subject, labels, id, session and three times.
    subjects: Vec<(Subject, u32, u64, u64, [Nanos; 3])>,
    /// The client groups in each session's latest attempt.
    groups: LookupMap<u64, BTreeMap<String, String>>,
    /// The operation of each item whose id is not that of its operation.
    writers: LookupMap<u64, u64>,

    lowest_item: Option<u64>,
    /// Whether the item with the lowest id is addressed to a driver's consumer.
    pub(super) is_consumed: bool,
    pub(super) digest: WriteDigest,
    /// See [`HistoryBuilder::set_pause`](super::HistoryBuilder::set_pause).
    pub(super) pause: Option<fn()>,
}

impl Operations {
    pub(super) fn pack_idle(&mut self, idle_rounds: u64) {
        self.rows.pack_idle(idle_rounds);
        self.retries.pack_idle(idle_rounds);
    }

    /// Forgets the operations that were scheduled before `until` and that no checker needs, a block at a time. Old regular writes
    /// are among them if `digests_writes`. Returns whether there were any.
    pub(super) fn forget_before(&mut self, until: Nanos, digests_writes: bool) -> bool {
        let mut has_forgotten = false;
        for slot in &mut self.spans {
            let Some(span) = slot.as_mut().filter(|it| !it.is_needed && it.latest < until) else {
                continue;
            };
            if span.writes.count > 0 {
                if !digests_writes || span.finished.plus(KEPT_FOR) >= until {
                    continue;
                }
                let first = span.id - span.id % BLOCK_IDS;
                span.is_needed = !self.digest.take_over(
                    first..first.saturating_add(BLOCK_IDS),
                    span.began..span.finished,
                    span.writes,
                );
            }
            if let Some(span) = slot.take_if(|it| !it.is_needed) {
                self.rows.remove_block_of(span.id);
                self.retries.remove_block_of(span.id);
                has_forgotten = true;
            }
        }
        has_forgotten
    }

    /// Compares a read of the log `log` with the forgotten writes. Returns the read without them, or `None` if there are none.
    pub(super) fn digest_read(&mut self, read: &ReadBack, log: u32) -> Option<ReadBack> {
        if self.digest.count() == 0 {
            return None;
        }
        let mut digest = std::mem::take(&mut self.digest);
        let items = digest.add_read(read, log, |item| {
            self.write(item).map(|it| (it.sent..it.done, it.answered))
        });
        self.digest = digest;
        let (system, log, changes) = (read.system.clone(), read.log.clone(), read.changes.clone());
        Some(ReadBack {
            system,
            log,
            items,
            changes,
            ..*read
        })
    }

    pub(super) fn labels(&self, index: u32) -> &AttemptLabels {
        &self.labels[index as usize].0
    }

    /// Returns the row of the operation that wrote this item.
    #[inline]
    pub(super) fn write(&self, item: u64) -> Option<OperationRow> {
        let mut found = None;
        self.rows
            .for_id(self.writers.get(&item).copied().unwrap_or(item), |columns| {
                let row = OperationRow::decode(columns);
                if row.item == Some(item) {
                    found = Some(row);
                }
            });
        found
    }

    #[inline]
    fn sort_key(&self, row: &OperationRow) -> SortKey {
        SortKey {
            intended: row.intended,
            id: row.id,
            class: self.classes[row.class as usize],
        }
    }

    fn scan(&self, intended: Range<Nanos>) -> Scan<'_> {
        let last = (intended.end < ALWAYS.end).then_some(intended.end);
        let overlaps = |span: &Span| span.latest >= intended.start && last.is_none_or(|end| span.earliest < end);
        let blocks = self.spans.iter().enumerate();
        let mut blocks =
            Vec::from_iter(blocks.filter_map(|(index, span)| Some((span.filter(overlaps)?.earliest, index))));
        blocks.sort_unstable_by(|a, b| b.cmp(a));
        Scan {
            operations: self,
            from: intended.start,
            to: last,
            blocks,
            runs: Vec::new(),
            heads: BinaryHeap::new(),
        }
    }
}

/// Yields rows in the order of their scheduled times. It decodes a block only when its first row is due.
#[derive(Clone)]
struct Scan<'a> {
    operations: &'a Operations,
    from: Nanos,
    to: Option<Nanos>,
    /// The remaining blocks with their earliest scheduled time, the latest first.
    blocks: Vec<(Nanos, usize)>,
    /// The remaining rows of each decoded block, the latest first.
    runs: Vec<Vec<OperationRow>>,
    heads: BinaryHeap<Reverse<Head>>,
}

/// The order of operations.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct SortKey {
    intended: Nanos,
    id: u64,
    class: Class,
}

/// The next row of one of [`Scan::runs`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Head {
    key: SortKey,
    run: usize,
}

impl Iterator for Scan<'_> {
    type Item = OperationRow;

    #[inline]
    fn next(&mut self) -> Option<OperationRow> {
        let next_time = |heads: &BinaryHeap<Reverse<Head>>| heads.peek().map(|Reverse(head)| head.key.intended);
        let is_due = |heads: &_, earliest: Nanos| next_time(heads).is_none_or(|next| earliest <= next);
        while let Some((_, block)) = self.blocks.pop_if(|(earliest, _)| is_due(&self.heads, *earliest)) {
            self.load(block);
        }
        let mut top = self.heads.peek_mut()?;
        let Reverse(head) = &mut *top;
        let run = &mut self.runs[head.run];
        match run.as_slice() {
            [.., next, _] => head.key = self.operations.sort_key(next),
            _ => {
                PeekMut::pop(top);
                return std::mem::take(run).pop();
            }
        }
        run.pop()
    }
}

impl Scan<'_> {
    fn load(&mut self, block: usize) {
        let block = &self.operations.rows.blocks[block];
        let mut rows = Vec::with_capacity(block.len_max());
        block.for_each(|columns| {
            let row = OperationRow::decode(columns);
            if row.intended >= self.from && self.to.is_none_or(|to| row.intended < to) {
                rows.push(row);
            }
        });
        rows.sort_by_key(|row| Reverse(self.operations.sort_key(row)));
        if let Some(first) = rows.last() {
            self.heads.push(Reverse(Head {
                key: self.operations.sort_key(first),
                run: self.runs.len(),
            }));
            self.runs.push(rows);
            if let Some(pause) = self
                .operations
                .pause
                .filter(|_| self.runs.len().is_multiple_of(BLOCKS_PER_PAUSE))
            {
                pause();
            }
        }
    }
}

impl SystemView {
    /// Merges an attempt into its operation. Returns the new row, and the number and end of the previous attempt.
    pub(super) fn add_attempt(&mut self, event: &Operation) -> (OperationRow, Option<(u32, Nanos)>) {
        let attempt = self.row_of(event);
        let table = &mut self.operations;
        let (mut before, mut is_id_known) = (None, false);
        table.rows.for_id(event.id, |columns| {
            is_id_known = true;
            before = before.or(Some(OperationRow::decode(columns)).filter(|it| it.class == attempt.class));
        });
        let (mut row, mut previous) = (before.unwrap_or(attempt), None);
        let may_be_taken = |item: &u64| is_id_known || *item != event.id || !table.writers.is_empty();
        let is_taken = || {
            attempt
                .item
                .filter(may_be_taken)
                .is_some_and(|item| table.write(item).is_some())
        };
        if before.map_or_else(is_taken, |it| it.item != attempt.item) {
            self.item_conflict = self.item_conflict.or(attempt.item).or(row.item);
            row.item = before.and_then(|it| it.item);
        }
        if before.is_some() {
            if row.attempts == 1 {
                table.retries.put(row.as_retry(0));
            }
            let latest = table.retries.latest_first(row.id, row.class.into()).next();
            previous = latest.map(|it| (table.labels[narrow(it[3]) as usize].0.attempt, row.finished));
            table.retries.put(attempt.as_retry(row.attempts));
            row.merge(&attempt);
        }
        let block = table.rows.put(row.encode());
        table.spans.resize(table.rows.blocks.len(), None);
        let span = table.spans[block].get_or_insert(Span {
            earliest: row.intended,
            latest: row.intended,
            id: row.id,
            began: row.intended,
            finished: row.finished,
            writes: Sum::default(),
            is_needed: false,
        });
        (span.earliest, span.latest) = (span.earliest.min(row.intended), span.latest.max(row.intended));
        (span.began, span.finished) = (
            span.began.min(row.intended).min(row.sent),
            span.finished.max(row.finished),
        );
        span.is_needed |= match event.subject {
            Subject::Nothing => false,
            Subject::Item {
                item,
                author,
                hash,
                position,
                ..
            } if self.devices.is_empty() => {
                let is_plain =
                    before.is_none() && event.last && event.outcome == Outcome::Ok && row.item == Some(row.id);
                let log = table.routes[row.route as usize].log.unwrap_or_default();
                let is_regular = table.digest.add_write(
                    item,
                    (event.session, log),
                    row.sent..row.finished,
                    position.filter(|_| is_plain),
                );
                if let Some(position) = position.filter(|_| is_regular) {
                    span.writes.add(
                        log,
                        &ReadItem {
                            position,
                            author,
                            item: Some(item),
                            hash,
                        },
                    );
                }
                !is_regular
            }
            _ => true,
        };
        if let Some(item) = row.item {
            if item != row.id {
                table.writers.insert(item, row.id);
            }
            if table.lowest_item.is_none_or(|lowest| item < lowest) {
                let recipients = table.routes[row.route as usize].recipients;
                (table.lowest_item, table.is_consumed) =
                    (Some(item), *table.recipients[recipients as usize] == [CONSUMER]);
                self.register_consumer();
            }
            self.rebase_arrivals(item, before.as_ref(), &row);
        }
        (row, previous)
    }

    /// Adds the client groups of an attempt to those of its session. Returns whether any is new.
    pub(super) fn add_groups(&mut self, event: &Operation) -> bool {
        let latest = &mut self.operations.groups;
        if event.groups.is_empty() || latest.get(&event.session) == Some(&event.groups) {
            return false;
        }
        latest.insert(event.session, event.groups.clone());
        let known = self.session_groups.entry(event.session).or_default();
        let groups = event.groups.iter().map(|(label, value)| format!("{label}:{value}"));
        groups.filter(|group| known.insert(group.clone())).count() > 0
    }

    /// Returns the row of an operation that has only this attempt.
    fn row_of(&mut self, event: &Operation) -> OperationRow {
        let (table, names) = (&mut self.operations, &mut self.names);
        let class = table.classes.iter().position(|it| it.is(event.class));
        let class = narrow(class.unwrap_or_else(|| {
            table.classes.push(event.class);
            table.classes.len() - 1
        }));
        let texts = [
            Some(&event.shard),
            event.node.as_ref(),
            event.answered_by.as_ref(),
            event.error.as_ref(),
        ];
        let ids = texts.map(|text| text.map(|it| names.intern(it).id()));
        let key = (class, event.attempt, ids, event.last, event.probe, event.outcome);
        let labels = *table.label_indexes.entry(key).or_insert_with(|| {
            let [shard, node, answered_by, error] = ids.map(|id| id.map(|it| names.at(it).clone()));
            let labels = AttemptLabels {
                class: event.class,
                attempt: event.attempt,
                shard: shard.unwrap_or_default(),
                last: event.last,
                probe: event.probe,
                outcome: event.outcome,
                node,
                answered_by,
                error,
            };
            table.labels.push((labels, 0));
            narrow(table.labels.len() - 1)
        });
        table.labels[labels as usize].1 += 1;
        let mut route = Route {
            session: event.session,
            log: None,
            author: 0,
            recipients: 0,
            group: false,
        };
        let (mut write, mut subject) = ((None, 0, None), None);
        match &event.subject {
            Subject::Nothing => {}
            Subject::Item {
                item,
                log,
                author,
                recipients,
                group,
                hash,
                position,
                ..
            } => {
                let known = table.recipient_indexes.get(recipients.as_slice()).copied();
                let recipients = known.unwrap_or_else(|| {
                    let index = narrow(table.recipients.len());
                    table.recipients.push(recipients.as_slice().into());
                    table.recipient_indexes.insert(recipients.as_slice().into(), index);
                    index
                });
                route = Route {
                    log: Some(names.intern(log).id()),
                    author: *author,
                    recipients,
                    group: *group,
                    ..route
                };
                write = (Some(*item), *hash, *position);
            }
            other => {
                subject = Some(narrow(table.subjects.len()));
                let times = [event.intended, event.sent, event.done];
                table
                    .subjects
                    .push((other.clone(), labels, event.id, event.session, times));
            }
        }
        let route = *table.route_indexes.entry(route).or_insert_with(|| {
            self.first_seen.entry(event.session).or_insert(event.intended);
            table.routes.push(route);
            narrow(table.routes.len() - 1)
        });
        OperationRow {
            id: event.id,
            class,
            route,
            first: labels,
            deciding: labels,
            subject,
            intended: event.intended,
            sent: event.sent,
            decided_sent: event.sent,
            done: event.done,
            finished: event.done,
            errors: (!is_served(event.outcome, event.error.as_deref())).then_some((event.done, event.done)),
            attempts: 1,
            outcome: event.outcome,
            retried_after_unknown: false,
            is_settled: event.last,
            item: write.0,
            hash: write.1,
            answered: write.2,
        }
    }

    /// Returns the operations that the window still has, sorted by scheduled time, id and class. Needs a finished history. Those
    /// without a subject are left only if the system has sessions, a placement map or admin operations.
    pub(crate) fn second_pass(&self) -> impl Iterator<Item = Finished<'_>> + Clone {
        self.missed.set_if(self.operations.digest.count() > 0);
        self.operations.scan(ALWAYS).map(|row| Finished {
            operation: self.operation_of(&row),
            write: self.item_of(&row),
        })
    }

    /// Returns the operations up to the end of the steady phase. The window has them until it passes on the first operation.
    pub(crate) fn baseline_operations(&self, history: &History) -> impl Iterator<Item = LogicalOp<'_>> {
        self.operations_in(until_steady_end(history))
    }

    /// Returns the operations in a range of scheduled times, in the order of [`SystemView::second_pass`].
    pub(super) fn operations_in(&self, intended: Range<Nanos>) -> impl Iterator<Item = LogicalOp<'_>> + Clone {
        self.missed.set_if(self.operations.digest.may_have_any_in(&intended));
        self.operations.scan(intended).map(|row| self.operation_of(&row))
    }

    #[inline]
    fn operation_of(&self, row: &OperationRow) -> LogicalOp<'_> {
        let table = &self.operations;
        let (first, route) = (&table.labels[row.first as usize].0, &table.routes[row.route as usize]);
        LogicalOp {
            id: row.id,
            class: first.class,
            session: route.session,
            shard: &first.shard,
            node: first.node.as_ref(),
            log: route.log.map(|log| self.names.at(log)),
            probe: first.probe,
            intended: row.intended,
            sent: row.sent,
            decided_sent: row.decided_sent,
            done: row.done,
            outcome: row.outcome,
            attempts: row.attempts,
            error: table.labels[row.deciding as usize].0.error.as_ref(),
            first_error: row.errors.map(|it| it.0),
            last_error: row.errors.map(|it| it.1),
            finished: row.finished,
            is_settled: row.is_settled,
            labels: row.first,
            subject: row.subject,
        }
    }

    /// Returns the attempts of an operation that a monitor or a review is being given, in order.
    #[inline]
    pub fn attempts_of<'a>(&'a self, operation: &LogicalOp<'a>) -> impl Iterator<Item = Attempt<'a>> + Clone + use<'a> {
        let table = &self.operations;
        let attempt = |labels: u32, subject: Option<u32>, sent: Nanos, done: Nanos| Attempt {
            id: operation.id,
            session: operation.session,
            intended: operation.intended,
            sent,
            done,
            subject: match (subject, operation.log) {
                (Some(index), _) => AttemptSubject::Other(&table.subjects[index as usize].0),
                (None, Some(log)) => AttemptSubject::Write(log),
                (None, None) => AttemptSubject::Nothing,
            },
            labels: table.labels(labels),
        };
        let only = (operation.attempts == 1)
            .then(|| attempt(operation.labels, operation.subject, operation.sent, operation.done));
        let mut retries = Vec::new();
        if only.is_none() {
            table.retries.for_id(operation.id, |row| retries.push(row));
            retries.retain(|[_, class, ..]| table.classes[narrow(*class) as usize] == operation.class);
            retries.sort_unstable();
        }
        let retries = retries.into_iter().map(|[_, _, _, labels, subject, sent, latency]| {
            attempt(
                narrow(labels),
                subject.checked_sub(1).map(narrow),
                Nanos(sent),
                Nanos(sent.wrapping_add(latency)),
            )
        });
        only.into_iter().chain(Vec::from_iter(retries))
    }

    /// Returns the attempts whose subject is neither an item nor empty, in the order recorded. It reads no others.
    pub fn attempts_with_subject(&self) -> impl Iterator<Item = Attempt<'_>> + Clone {
        let table = &self.operations;
        table
            .subjects
            .iter()
            .map(|&(ref subject, labels, id, session, [intended, sent, done])| Attempt {
                id,
                session,
                intended,
                sent,
                done,
                subject: AttemptSubject::Other(subject),
                labels: &table.labels[labels as usize].0,
            })
    }

    /// Returns each combination of labels with its number of attempts.
    pub fn attempt_counts(&self) -> impl Iterator<Item = (&AttemptLabels, u64)> + Clone {
        self.operations.labels.iter().map(|(labels, count)| (labels, *count))
    }

    /// Returns each log that was written to, with an author, the recipients and whether it is a group. A log appears once
    /// for each session that wrote to it.
    pub fn conversations(&self) -> impl Iterator<Item = (&Name, u64, &[u64], bool)> {
        let table = &self.operations;
        table.routes.iter().filter_map(|it| {
            Some((
                self.names.at(it.log?),
                it.author,
                &*table.recipients[it.recipients as usize],
                it.group,
            ))
        })
    }

    /// Returns the items in a range of scheduled times, in that order.
    pub(super) fn items_in(&self, intended: Range<Nanos>) -> impl Iterator<Item = Item<'_>> + Clone {
        self.missed.set_if(self.operations.digest.may_have_any_in(&intended));
        self.kept_items_in(intended)
    }

    /// Like [`SystemView::items_in`], without the writes that a digest stands for.
    pub(super) fn kept_items_in(&self, intended: Range<Nanos>) -> impl Iterator<Item = Item<'_>> + Clone {
        self.operations.scan(intended).filter_map(|row| self.item_of(&row))
    }

    /// Returns the item with this id, if the run wrote it.
    #[must_use]
    pub fn item(&self, id: u64) -> Option<Item<'_>> {
        let row = self.operations.write(id);
        self.missed.set_if(row.is_none() && self.operations.digest.may_have(id));
        self.item_of(&row?)
    }

    #[inline]
    pub(super) fn item_of(&self, row: &OperationRow) -> Option<Item<'_>> {
        let (table, id) = (&self.operations, row.item?);
        let route = &table.routes[row.route as usize];
        let (first, deciding) = (
            &table.labels[row.first as usize].0,
            &table.labels[row.deciding as usize].0,
        );
        let is_ok = row.outcome == Outcome::Ok;
        let mut item = Item {
            item: id,
            operation: row.id,
            log: self.names.at(route.log?),
            author: route.author,
            recipients: &table.recipients[route.recipients as usize],
            group: route.group,
            hash: row.hash,
            session: route.session,
            shard: &first.shard,
            probe: first.probe,
            class: first.class,
            outcome: row.outcome,
            intended: row.intended,
            sent: row.sent,
            finished: row.finished,
            acked: is_ok.then_some(row.done),
            acked_by: deciding
                .answered_by
                .as_ref()
                .or(deciding.node.as_ref())
                .filter(|_| is_ok),
            answered: row.answered,
            first_seen: None,
            position: self.evidence.positions.get(&id).copied().or(row.answered),
            commit_status: match row.outcome {
                Outcome::Ok => CommitStatus::Committed,
                Outcome::Unknown => CommitStatus::Indeterminate,
                Outcome::Failed | Outcome::Shed => CommitStatus::Failed,
            },
            attempts: row.attempts,
            retried_after_unknown: row.retried_after_unknown,
            decided: row.done,
        };
        if !is_ok || item.position.is_none() || item.group {
            self.complete(&mut item);
        }
        Some(item)
    }

    /// Adds what the responses left open. A failed item stays failed if it is observed, which is a violation of its own.
    fn complete<'a>(&'a self, item: &mut Item<'a>) {
        // Being seen in the wrong log does not count.
        let arrivals = self.arrivals_of(item).into_iter().filter(|it| it.log == item.log);
        let read = self.evidence.first_reads.get(&(item.item, item.log.id())).copied();
        let first = arrivals.map(|it| (it.at, it.position)).chain(read).min();
        item.position = item.position.or(first.map(|(_, position)| position));
        if item.acked.is_none() {
            item.acked = self.evidence.late_acks.get(&item.item).copied();
            item.first_seen = first.map(|(at, _)| at).filter(|_| item.acked.is_none());
            if item.acked.is_some() || (first.is_some() && item.commit_status == CommitStatus::Indeterminate) {
                item.commit_status = CommitStatus::Committed;
            }
        }
        let members = self.group_members.get(item.log.as_str()).filter(|_| item.group);
        if let Some((members, position)) = members.zip(item.position) {
            let changes = &members[..members.partition_point(|(after, _)| *after < position)];
            item.recipients = changes.last().map_or(&[], |(_, users)| users);
        }
    }
}
