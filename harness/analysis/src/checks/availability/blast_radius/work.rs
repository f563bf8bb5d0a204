//! Lists what clients asked of a system: their operations, and the deliveries of their messages.
//!
//! Successes that the check cannot tell apart are kept as one row. For example, 25,000 requests per second to three nodes
//! take three rows per second, for as long as none of them is lost. A fault can target any one session, so the work of
//! sessions is never merged.

use std::{collections::BTreeSet, ops::Range, time::Duration};

use firedrill_core::{
    base::{LookupMap, Nanos},
    history::{Class, FaultWindow, Outcome, SessionsSetUp},
};

use crate::window::{Attempt, Delivery, History, LogicalOp, Name, Packed, SystemView};

/// The baseline ends this long before the first fault is requested, because the fault may hit what is in flight.
pub(super) const IN_FLIGHT: Duration = Duration::from_millis(250);

pub(super) const NEVER: Nanos = Nanos(u64::MAX);

pub(super) fn requested_at(fault: &FaultWindow) -> Nanos {
    fault.requested.or(fault.effective).unwrap_or_default()
}

/// A [`PackedList`] packs this many rows at a time.
const BLOCK_ROWS: usize = 256;

/// A list of rows, sorted by the scheduled time in their first column. All but the latest rows are packed.
#[derive(Default)]
struct PackedList<const N: usize> {
    blocks: Vec<Packed<N>>,
    latest: Vec<[u64; N]>,
}

impl<const N: usize> PackedList<N> {
    /// Packs the latest rows if there are enough. They cannot be changed afterwards.
    fn pack(&mut self) {
        if self.latest.len() >= BLOCK_ROWS {
            self.blocks.push(Packed::new(&self.latest));
            self.latest.clear();
        }
    }

    fn during(&self, period: Range<Nanos>) -> impl Iterator<Item = [u64; N]> {
        let first = self
            .blocks
            .partition_point(|it| it.value(0, 0) < period.start.0)
            .saturating_sub(1);
        let rows = self.blocks[first..]
            .iter()
            .flat_map(Packed::rows)
            .chain(self.latest.iter().copied());
        rows.skip_while(move |it| it[0] < period.start.0)
            .take_while(move |it| it[0] < period.end.0)
    }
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

/// An attempt to log in at a known node. The order is by session and time.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Login {
    pub(super) session: u64,
    pub(super) sent: Nanos,
    pub(super) node: Name,
}

/// The column of [`WorkLog::operations`] that has the count.
const COUNT: usize = 6;

/// The work of the users of one system. Names are given by their ids.
#[derive(Default)]
pub(super) struct WorkLog {
    /// Each row is one operation, or several successes. The columns are the scheduled time, the latency, the id, the sender,
    /// the shard, the node plus one (0 if unknown) and the count (0 for a loss).
    operations: PackedList<7>,
    /// The deliveries of acknowledged messages. The columns are the scheduled time, the time until the acknowledgement, the time
    /// until the arrival plus one (0 if it never arrived), the id, the sender, the author, the recipient and the shard.
    deliveries: PackedList<8>,
    pub(super) logins: Vec<Login>,
    /// Whether any row stands for several operations.
    pub(super) has_merged: bool,
    /// The latest row that takes further successes, for each shard, node and number of a list of client groups.
    open: LookupMap<(u32, Option<u32>, usize), usize>,
    /// The start of the interval in which the open rows were scheduled.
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
        for operation in operations {
            if operation.class.is(Class::LogIn) {
                let login = |it: Attempt<'_>| {
                    Some(Login {
                        session: it.session,
                        sent: it.sent,
                        node: it.node.clone()?,
                    })
                };
                self.logins.extend(system.attempts_of(operation).filter_map(login));
            }
            if !is_by_user(operation) {
                continue;
            }
            let open = system
                .sessions
                .is_empty()
                .then(|| self.open_row_like(system, operation, self.interval_around(history, operation.intended)));
            if let Some(row) = open.flatten() {
                self.operations.latest[row][COUNT] += 1;
                self.has_merged = true;
                continue;
            }
            self.operations.latest.push([
                operation.intended.0,
                operation.done.0.wrapping_sub(operation.intended.0),
                operation.id,
                operation.session,
                operation.shard.id().into(),
                operation.node.map_or(0, |it| u64::from(it.id()) + 1),
                (operation.outcome == Outcome::Ok).into(),
            ]);
            if self.open.is_empty() {
                self.operations.pack();
            }
        }
    }

    /// Takes the next finished deliveries.
    pub(super) fn add_deliveries(&mut self, deliveries: &[Delivery<'_>]) {
        for Delivery {
            item,
            session,
            delivered,
            ..
        } in deliveries
        {
            let Some(acked) = item.acked else { continue };
            let after = |at: Nanos| at.0.saturating_sub(item.intended.0);
            self.deliveries.latest.push([
                item.intended.0,
                after(acked),
                delivered.map_or(0, |at| after(at).saturating_add(1)),
                item.operation,
                item.session,
                item.author,
                *session,
                item.shard.id().into(),
            ]);
            self.deliveries.pack();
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

    /// Returns the index of the latest row that can stand for `next` too. Otherwise `next` must become the next row.
    fn open_row_like(&mut self, system: &SystemView, next: &LogicalOp<'_>, interval: Range<Nanos>) -> Option<usize> {
        let is_lost = next.outcome != Outcome::Ok;
        // A later success ends a streak of losses, so it must not count as an earlier one.
        if std::mem::replace(&mut self.open_since, interval.start) != interval.start || is_lost {
            self.open.clear();
            self.operations.pack();
        }
        if is_lost || next.done >= interval.end {
            return None;
        }
        let groups = system.session_groups.get(&next.session).map_or(0, |own| {
            let known = self.groups.iter().position(|it| it == own);
            self.groups.extend(known.is_none().then(|| own.clone()));
            1 + known.unwrap_or(self.groups.len() - 1)
        });
        let rows = self.operations.latest.len();
        let index = *self
            .open
            .entry((next.shard.id(), next.node.map(Name::id), groups))
            .or_insert(rows);
        (index < rows).then_some(index)
    }
}

/// What the check judges: one system of a finished history, and the work of its users.
#[derive(Clone, Copy)]
pub(super) struct CheckedSystem<'a> {
    pub(super) history: &'a History,
    pub(super) system: &'a SystemView,
    pub(super) log: &'a WorkLog,
}

impl<'a> CheckedSystem<'a> {
    /// Returns the users' operations that were scheduled during `load`, and then their deliveries.
    pub(super) fn work(self, load: Range<Nanos>, with_deliveries: bool) -> impl Iterator<Item = Work<'a>> {
        let system = self.system;
        let operations = self.log.operations.during(load.clone()).map(
            move |[intended, latency, operation, sender, shard, node, count]| {
                let done = Nanos(intended.wrapping_add(latency));
                Work {
                    traffic: Traffic::new(system, false, sender, name(system, shard)),
                    operation,
                    sender,
                    node: node.checked_sub(1).map(|id| name(system, id)),
                    recipient: None,
                    intended: Nanos(intended),
                    decided: done,
                    ended: done,
                    is_lost: count == 0,
                    count: count.max(1),
                }
            },
        );
        operations.chain(with_deliveries.then(|| self.deliveries(load)).into_iter().flatten())
    }

    /// Returns the deliveries of acknowledged messages. A slow consumer can hold them up while every send is acknowledged, so a
    /// delivery counts as lost once it is later than the load's timeout.
    fn deliveries(self, load: Range<Nanos>) -> impl Iterator<Item = Work<'a>> {
        let Self { history, system, log } = self;
        let loads = history.plan().loads.iter().filter(|it| it.system == system.name);
        let longest = loads.map(|it| it.timeout_ms).max().unwrap_or_default();
        let timeouts = system
            .events::<SessionsSetUp>()
            .next()
            .map_or(&[][..], |it| &it.timeouts_ms);
        log.deliveries.during(load).map(
            move |[intended, acked, arrived, operation, sender, author, recipient, shard]| {
                let own_timeout = timeouts.iter().find(|(users, _)| users.contains(&author));
                let due = Nanos(intended + acked).plus(Duration::from_millis(
                    own_timeout.map_or(longest, |(_, timeout)| *timeout),
                ));
                let delivered = arrived.checked_sub(1).map(|after| Nanos(intended + after));
                Work {
                    traffic: Traffic::new(system, true, recipient, name(system, shard)),
                    operation,
                    sender,
                    node: None,
                    recipient: Some(recipient),
                    intended: Nanos(intended),
                    decided: delivered.map_or(due, |at| at.min(due)),
                    ended: delivered.unwrap_or(due),
                    is_lost: delivered.is_none_or(|at| at > due),
                    count: 1,
                }
            },
        )
    }
}

fn name(system: &SystemView, id: u64) -> &str {
    system.name(u32::try_from(id).expect("it was stored from 32 bits"))
}

/// Returns whether a user initiated the operation. Excludes setup, automatic device operations, and probes, which do not
/// retry.
fn is_by_user(it: &LogicalOp<'_>) -> bool {
    it.class.is_load(it.session) && !it.probe && it.outcome != Outcome::Shed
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
        assert!(log.operations.during(Nanos(0)..NEVER).count() < 100);
        let run = CheckedSystem {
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
