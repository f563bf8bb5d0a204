//! Lists what clients asked of a system: their operations, and the deliveries of their messages.
//!
//! Successes that the check cannot tell apart are kept as one entry. For example, 25,000 requests per second to three nodes
//! take three entries per second, for as long as none of them is lost.

use std::{collections::BTreeSet, ops::Range, time::Duration};

use firedrill_core::{
    base::{LookupMap, Nanos},
    history::{FaultWindow, Outcome, SessionsSetUp},
};

use crate::window::{History, LogicalOp, Name, SystemView};

/// The baseline ends this long before the first fault is requested, because the fault may hit what is in flight.
pub(super) const IN_FLIGHT: Duration = Duration::from_millis(250);

pub(super) const NEVER: Nanos = Nanos(u64::MAX);

pub(super) fn requested_at(fault: &FaultWindow) -> Nanos {
    fault.requested.or(fault.effective).unwrap_or_default()
}

/// The operations or deliveries of one shard and client group.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Traffic<'a> {
    pub(super) is_delivery: bool,
    pub(super) shard: &'a str,
    pub(super) clients: &'a str,
}

impl<'a> Traffic<'a> {
    fn new(system: &'a SystemView, is_delivery: bool, session: u64, shard: &'a str) -> Self {
        let group = system.session_groups.get(&session).and_then(BTreeSet::first);
        Self {
            is_delivery,
            shard,
            clients: group.map_or("", String::as_str),
        }
    }
}

/// An operation or a delivery.
pub(super) struct Work<'a> {
    pub(super) traffic: Traffic<'a>,
    pub(super) operation: u64,
    /// The session that sent the operation.
    pub(super) sender: u64,
    /// The node that an operation was sent to, if known. `None` for a delivery.
    pub(super) node: Option<&'a str>,
    /// The session that a delivery is for. `None` for an operation.
    pub(super) recipient: Option<u64>,
    pub(super) intended: Nanos,
    /// When it succeeded or was lost.
    pub(super) decided: Nanos,
    /// The same, except for a late delivery, which ends when it arrives.
    pub(super) ended: Nanos,
    pub(super) is_lost: bool,
    /// How many operations it stands for. The other fields are those of the first. It is 1 for a loss.
    pub(super) count: u64,
}

/// One operation, or several successes. Names are given by their ids.
#[derive(Clone, Copy)]
struct Entry {
    operation: u64,
    sender: u64,
    intended: Nanos,
    done: Nanos,
    shard: u32,
    node: Option<u32>,
    count: u32,
    is_lost: bool,
}

impl Entry {
    fn of(operation: &LogicalOp<'_>) -> Self {
        Self {
            operation: operation.id,
            sender: operation.session,
            intended: operation.intended,
            done: operation.done,
            shard: operation.shard.id(),
            node: operation.node.map(Name::id),
            count: 1,
            is_lost: operation.outcome != Outcome::Ok,
        }
    }
}

/// The operations of the users of one system.
///
/// It stays empty for a system with sessions. A fault can target any one session at any time, so their operations cannot be
/// merged, and the window keeps them in less memory.
#[derive(Default)]
pub(super) struct WorkLog {
    /// In the order of `intended`.
    entries: Vec<Entry>,
    /// The entry that takes further successes, for each shard, node and number of a list of client groups.
    open: LookupMap<(u32, Option<u32>, usize), usize>,
    /// The start of the interval in which the open entries were scheduled.
    open_since: Nanos,
    /// The distinct lists of client groups so far.
    groups: Vec<BTreeSet<String>>,
    /// The times with which the check compares the times of an operation, in order.
    cuts: Vec<Nanos>,
    /// The times at which a fault may have ended, in order. From each, the check looks for calm in steps of `settle.stable_for`.
    ends: Vec<Nanos>,
    /// The [`History::revision`] that `cuts` and `ends` are from.
    revision: u64,
}

impl WorkLog {
    /// Takes the next finished operations.
    pub(super) fn add(&mut self, history: &History, system: &SystemView, operations: &[LogicalOp<'_>]) {
        if !system.sessions.is_empty() {
            return;
        }
        if std::mem::replace(&mut self.revision, history.revision) != history.revision {
            let requests = history.faults.iter().map(requested_at);
            let near_faults = requests.flat_map(|at| {
                [
                    at.minus(IN_FLIGHT),
                    at.minus(history.stable_for()),
                    at.plus(2 * history.stable_for()),
                ]
            });
            self.cuts = near_faults.chain(history.changes.iter().copied()).collect();
            self.cuts.sort_unstable();
            let whole_faults = history.faults.iter().filter(|it| it.parent.is_none());
            self.ends = whole_faults
                .flat_map(|it| [it.effective, it.healed])
                .flatten()
                .collect();
            self.ends.sort_unstable();
        }
        for operation in operations.iter().filter(|it| is_by_user(it)) {
            let entry = Entry::of(operation);
            match self.open_entry_like(system, &entry, self.interval_around(history, entry.intended)) {
                Some(open) => self.entries[open].count += 1,
                None => self.entries.push(entry),
            }
        }
    }

    /// Returns the interval around `at` in which the check cannot tell one time from another.
    fn interval_around(&self, history: &History, at: Nanos) -> Range<Nanos> {
        let step_around = |origin: Nanos, length: Duration| {
            let length = Nanos::from_duration(length).0.max(1);
            let start = at.0 - (at.0 - origin.0) % length;
            Nanos(start)..Nanos(start.saturating_add(length))
        };
        let (earlier, later) = self.cuts.split_at(self.cuts.partition_point(|cut| *cut <= at));
        let between_cuts = earlier.last().copied().unwrap_or_default()..later.first().copied().unwrap_or(NEVER);
        let last_end = self.ends[..self.ends.partition_point(|end| *end <= at)].last();
        let steps = last_end.map(|end| step_around(*end, history.stable_for()));
        let second = step_around(Nanos(0), Duration::from_secs(1));
        steps
            .into_iter()
            .chain([second])
            .fold(between_cuts, |a, b| a.start.max(b.start)..a.end.min(b.end))
    }

    /// Returns the index of the entry that can stand for `next` too. Otherwise `next` must become the next entry.
    fn open_entry_like(&mut self, system: &SystemView, next: &Entry, interval: Range<Nanos>) -> Option<usize> {
        // A later success ends a streak of losses, so it must not count as an earlier one.
        if std::mem::replace(&mut self.open_since, interval.start) != interval.start || next.is_lost {
            self.open.clear();
        }
        if next.is_lost || next.done >= interval.end {
            return None;
        }
        let groups = system.session_groups.get(&next.sender).map_or(0, |own| {
            let known = self.groups.iter().position(|it| it == own);
            self.groups.extend(known.is_none().then(|| own.clone()));
            1 + known.unwrap_or(self.groups.len() - 1)
        });
        let index = *self
            .open
            .entry((next.shard, next.node, groups))
            .or_insert(self.entries.len());
        (index < self.entries.len()).then_some(index)
    }
}

/// What the check judges: one system of a finished history, and the operations of its users.
#[derive(Clone, Copy)]
pub(super) struct Run<'a> {
    pub(super) history: &'a History,
    pub(super) system: &'a SystemView,
    pub(super) log: &'a WorkLog,
}

impl<'a> Run<'a> {
    /// Returns the users' operations that were scheduled during `load`, and then their deliveries.
    pub(super) fn work(self, load: Range<Nanos>, with_deliveries: bool) -> impl Iterator<Item = Work<'a>> {
        let Self { history, system, log } = self;
        let before = |at: Nanos| log.entries.partition_point(|it| it.intended < at);
        let has_sessions = !system.sessions.is_empty();
        let logged = (!has_sessions).then(|| &log.entries[before(load.start)..before(load.end.max(load.start))]);
        let kept = has_sessions
            .then(|| system.operations_in(load.clone()))
            .into_iter()
            .flatten();
        let kept = kept.filter(is_by_user).map(|it| Entry::of(&it));
        let operations = logged.into_iter().flatten().copied().chain(kept).map(|it| Work {
            traffic: Traffic::new(system, false, it.sender, system.name(it.shard)),
            operation: it.operation,
            sender: it.sender,
            node: it.node.map(|node| system.name(node).as_str()),
            recipient: None,
            intended: it.intended,
            decided: it.done,
            ended: it.done,
            is_lost: it.is_lost,
            count: it.count.into(),
        });
        let deliveries = with_deliveries.then(|| deliveries(history, system, load));
        operations.chain(deliveries.into_iter().flatten())
    }
}

/// Returns whether a user initiated the operation. Excludes setup, automatic device operations, and probes, which do not
/// retry.
fn is_by_user(it: &LogicalOp<'_>) -> bool {
    it.class.is_load(it.session) && !it.probe && it.outcome != Outcome::Shed
}

/// Returns the deliveries of acknowledged messages. A slow consumer can hold them up while every send is acknowledged, so a
/// delivery counts as lost once it is later than the load's timeout.
fn deliveries<'a>(
    history: &History,
    system: &'a SystemView,
    load: Range<Nanos>,
) -> impl Iterator<Item = Work<'a>> + use<'a> {
    let loads = history.plan().loads.iter().filter(|it| it.system == system.name);
    let longest = loads.map(|it| it.timeout_ms).max().unwrap_or_default();
    let timeouts = system
        .events::<SessionsSetUp>()
        .next()
        .map_or(&[][..], |it| &it.timeouts_ms);
    let timeout = move |author| {
        let own = timeouts.iter().find(|(users, _)| users.contains(&author));
        Duration::from_millis(own.map_or(longest, |(_, timeout)| *timeout))
    };
    system.deliveries_in(load).filter_map(move |it| {
        let (item, due) = (it.item, it.item.acked?.plus(timeout(it.item.author)));
        Some(Work {
            traffic: Traffic::new(system, true, it.session, item.shard),
            operation: item.operation,
            sender: item.session,
            node: None,
            recipient: Some(it.session),
            intended: item.intended,
            decided: it.delivered.map_or(due, |at| at.min(due)),
            ended: it.delivered.unwrap_or(due),
            is_lost: it.delivered.is_none_or(|at| at > due),
            count: 1,
        })
    })
}

#[cfg(test)]
mod tests {
    use firedrill_core::history::{Class, Event, FaultChange, Header, Subject, build};

    use super::*;
    use crate::window::{HistoryBuilder, Input};

    #[test]
    fn merged_successes_count_alike_in_every_period_that_the_check_uses() {
        let at = Nanos::from_millis;
        let request = |ms: u64| build::operation(ms, Class::Request, 1 + ms % 5, at(ms), Subject::Nothing);
        let mut events = Vec::from_iter((0..20_000).map(|ms| Event::Op(request(ms))));
        let changes = [
            (7100, FaultChange::Requested),
            (7110, build::installed(at(7110))),
            (9350, build::healed(at(9350))),
        ];
        events.extend(changes.map(|(ms, change)| Event::Fault(build::fault(at(ms), "1-kill", "n1", change))));
        let mut log = WorkLog::default();
        let history = HistoryBuilder::fold(Header::default(), events, &mut |history, system, inputs| {
            if let [Input::Operations(operations)] = inputs {
                log.add(history, system, operations);
            }
        });
        assert!(log.entries.len() < 100);
        let run = Run {
            history: &history,
            system: &history.systems["main"],
            log: &log,
        };
        let stable = u64::try_from(history.stable_for().as_millis()).unwrap();
        for ms in [
            7100 - stable,
            7100 - 250,
            7100,
            9350 + stable,
            9350 + 3 * stable,
            7100 + 2 * stable,
        ] {
            let scheduled: u64 = run.work(Nanos(0)..at(ms), false).map(|it| it.count).sum();
            let decided: u64 = run
                .work(Nanos(0)..NEVER, false)
                .filter(|it| it.decided < at(ms))
                .map(|it| it.count)
                .sum();
            assert_eq!((scheduled, decided), (ms, ms - 1), "before {ms} ms");
        }
    }
}
