//! History events for admin operations, such as replica moves and rollouts. See docs/history-format.md.
//!
//! The controller polls an operation's progress, so each event carries an interval: from the last poll that did not
//! show the change to the first response that did.

use serde::{Deserialize, Serialize};

use crate::base::Nanos;

/// A progress event of an admin operation.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct MigrationEvent {
    /// When the change was observed.
    pub at: Nanos,
    /// The last time at which the change had not yet occurred. The distance to `at` is the error bound.
    pub since: Nanos,
    /// The id of the fault that started it, such as `1-move_replica`.
    pub id: String,
    /// The fault kind.
    pub kind: String,
    /// The system.
    pub system: String,
    /// The system's id for the operation, if it assigned one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub operation: Option<u64>,
    /// The change.
    pub change: MigrationChange,
}

/// A state change of an admin operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "change", rename_all = "snake_case")]
pub enum MigrationChange {
    /// It entered a phase, as named by the component that runs it: `catch_up`, `stop n2`, `gate 2`.
    Entered {
        /// The phase.
        phase: String,
        /// The progress at that time.
        done: ProgressCounts,
    },
    /// It made progress within the same phase.
    Advanced {
        /// The progress so far.
        done: ProgressCounts,
    },
    /// One of its replica moves entered a phase.
    Moved {
        /// The system's id for the move.
        number: u64,
        /// The replica group, such as `shard:3`.
        group: String,
        /// The source node.
        from: String,
        /// The destination node.
        to: String,
        /// The phase, such as `catch_up`. `done` and `aborted` are final.
        phase: String,
    },
    /// The backup contains everything acknowledged up to this time. Recorded before the backup ends.
    Covers {
        /// The recovery point.
        until: Nanos,
    },
    /// The whole system is restored from a backup taken in this run. Recorded before anything is stopped.
    BeginsFrom {
        /// The id of the backup operation.
        backup: String,
    },
    /// A node of an external system joins or leaves it. Recorded before the node starts, or is told to leave.
    Membership {
        /// The node.
        node: String,
        /// Whether it is a member from now on.
        member: bool,
    },
    /// The controller was killed, and a replacement resumed from the journal.
    TakenOver {
        /// The state that the replacement found.
        found: String,
    },
    /// It has ended.
    Ended {
        /// The outcome.
        how: MigrationEnd,
        /// The final progress.
        done: ProgressCounts,
        /// The reason, or what was observed.
        reason: String,
    },
}

/// The cumulative progress of an operation, over all phases.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProgressCounts {
    /// Units of work completed: entries copied, replicas moved or nodes restarted.
    pub items: u64,
    /// The total units of work, or 0 if unknown.
    pub items_total: u64,
    /// Bytes transferred.
    pub bytes: u64,
}

/// How an operation ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MigrationEnd {
    /// It ran to completion.
    Completed,
    /// It was aborted and rolled back.
    Aborted,
    /// It stopped partway because continuing was unsafe.
    Stopped,
    /// It was not observed to end.
    #[default]
    Unknown,
}

impl MigrationEnd {
    /// Returns the serialized name.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Completed => "completed",
            Self::Aborted => "aborted",
            Self::Stopped => "stopped",
            Self::Unknown => "unknown",
        }
    }
}

/// An admin operation, assembled from its events.
#[derive(Clone, Debug, PartialEq)]
pub struct Migration {
    /// The id of the fault that started it.
    pub id: String,
    /// The fault kind.
    pub kind: String,
    /// The system.
    pub system: String,
    /// The system's id for the operation.
    pub operation: Option<u64>,
    /// Its phases, in order.
    pub phases: Vec<MigrationPhase>,
    /// Its replica moves, in the order observed. Empty if the operation is itself a single move.
    pub moves: Vec<MigrationMove>,
    /// The outcome, end time and reason, or `None` if the history ends first.
    pub ended: Option<(MigrationEnd, Nanos, String)>,
    /// For a complete backup, the time up to which it contains every acknowledged write.
    pub covers: Option<Nanos>,
    /// For a restore, the id of the backup.
    pub begins_from: Option<String>,
    /// When each node joined (`true`) or left (`false`), in order.
    pub membership: Vec<(Nanos, String, bool)>,
    /// How many times a replacement controller took over.
    pub taken_over: u32,
}

/// One phase of an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MigrationPhase {
    /// Its name.
    pub name: String,
    /// When the phase was first observed.
    pub from: Nanos,
    /// How much earlier than `from` the phase may have begun.
    pub from_bound_ns: u64,
    /// When the next phase or the end was first observed, if ever.
    pub to: Option<Nanos>,
    /// How much earlier than `to` the phase may have ended, or 0 if `to` is `None`.
    pub to_bound_ns: u64,
    /// The progress made during this phase.
    pub done: ProgressCounts,
}

/// One replica move within an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MigrationMove {
    /// The system's id for the move.
    pub number: u64,
    /// The replica group, such as `shard:3`.
    pub group: String,
    /// The source node.
    pub from: String,
    /// The destination node.
    pub to: String,
    /// Its phases in order, without progress counts.
    pub phases: Vec<MigrationPhase>,
    /// The outcome and when it was observed, if it was.
    pub ended: Option<(MigrationEnd, Nanos)>,
}

impl MigrationMove {
    /// Enters `phase`, observed at `at` with error `bound`. Ignores a repeat of the current phase, which a replacement
    /// controller reports.
    fn enter(&mut self, phase: &str, at: Nanos, bound: u64) {
        if self.ended.is_some() || self.phases.last().is_some_and(|last| last.name == phase) {
            return;
        }
        if let Some(last) = self.phases.last_mut() {
            last.to = Some(at);
            last.to_bound_ns = bound;
        }
        self.ended = match phase {
            "done" => Some((MigrationEnd::Completed, at)),
            "aborted" => Some((MigrationEnd::Aborted, at)),
            _ => {
                self.phases.push(MigrationPhase::begin(phase, at, bound));
                None
            }
        };
    }
}

impl MigrationPhase {
    fn begin(name: &str, from: Nanos, from_bound_ns: u64) -> Self {
        Self {
            name: name.to_owned(),
            from,
            from_bound_ns,
            to: None,
            to_bound_ns: 0,
            done: ProgressCounts::default(),
        }
    }

    /// Returns the time until the next phase, or until `ended` if there is none.
    #[must_use]
    pub fn duration(&self, ended: Nanos) -> std::time::Duration {
        self.to.unwrap_or(ended).since(self.from)
    }

    /// Returns the error bound of the duration: the sum of the bounds at both ends.
    #[must_use]
    pub const fn bound_ns(&self) -> u64 {
        self.from_bound_ns.saturating_add(self.to_bound_ns)
    }
}

impl Migration {
    /// Returns when the operation was first observed.
    #[must_use]
    pub fn began(&self) -> Option<Nanos> {
        self.phases.first().map(|phase| phase.from)
    }

    /// Returns when the operation ended, or else when its last phase began.
    #[must_use]
    pub fn until(&self) -> Option<Nanos> {
        let last = self.phases.last().map(|phase| phase.from);
        self.ended.as_ref().map(|(_, at, _)| *at).or(last)
    }

    /// Returns the error bound of the operation's total duration.
    #[must_use]
    pub fn bound_ns(&self) -> u64 {
        let first = self.phases.first().map_or(0, |phase| phase.from_bound_ns);
        let last = self.phases.last().map_or(0, |phase| phase.to_bound_ns);
        first.saturating_add(last)
    }

    /// Returns the total progress.
    #[must_use]
    pub fn done(&self) -> ProgressCounts {
        self.phases
            .iter()
            .fold(ProgressCounts::default(), |sum, phase| ProgressCounts {
                items: sum.items + phase.done.items,
                items_total: sum.items_total.max(phase.done.items_total),
                bytes: sum.bytes + phase.done.bytes,
            })
    }
}

/// Assembles operations from events sorted by time. The result is in start order.
#[must_use]
pub fn migrations(events: &[MigrationEvent]) -> Vec<Migration> {
    let mut found: Vec<MigrationBuilder> = Vec::new();
    for event in events {
        let index = found
            .iter()
            .position(|it| it.it.id == event.id && it.it.system == event.system);
        let index = index.unwrap_or_else(|| {
            found.push(MigrationBuilder::new(event));
            found.len() - 1
        });
        found[index].apply(event);
    }
    found.into_iter().map(|builder| builder.it).collect()
}

struct MigrationBuilder {
    it: Migration,
    /// The progress at the start of the current phase.
    at_phase: ProgressCounts,
    last: ProgressCounts,
    /// When the last event was observed.
    last_event: Nanos,
    /// Whether a replacement controller is reporting its first poll.
    after_takeover: bool,
    first_poll: Option<Nanos>,
}

impl MigrationBuilder {
    fn new(event: &MigrationEvent) -> Self {
        Self {
            it: Migration {
                id: event.id.clone(),
                kind: event.kind.clone(),
                system: event.system.clone(),
                operation: event.operation,
                phases: Vec::new(),
                moves: Vec::new(),
                ended: None,
                covers: None,
                begins_from: None,
                membership: Vec::new(),
                taken_over: 0,
            },
            at_phase: ProgressCounts::default(),
            last: ProgressCounts::default(),
            last_event: event.since,
            after_takeover: false,
            first_poll: None,
        }
    }

    fn apply(&mut self, event: &MigrationEvent) {
        self.it.operation = self.it.operation.or(event.operation);
        if self.first_poll.is_some_and(|first| event.at > first) {
            (self.after_takeover, self.first_poll) = (false, None);
        }
        // A change in a replacement's first poll may date back to the previous controller's last event.
        let since = if self.after_takeover {
            self.last_event
        } else {
            event.since
        };
        let bound = event.at.0.saturating_sub(since.0);
        match &event.change {
            // A replacement controller reports the current phase again.
            MigrationChange::Entered { phase, done } if self.repeats_phase(phase) => self.update_progress(*done),
            MigrationChange::Entered { phase, done } => {
                self.close_phase(event.at, bound, *done);
                self.it.phases.push(MigrationPhase::begin(phase, event.at, bound));
            }
            MigrationChange::Advanced { done } => self.update_progress(*done),
            MigrationChange::Moved {
                number,
                group,
                from,
                to,
                phase,
            } => {
                let index = self.it.moves.iter().position(|one| one.number == *number);
                let index = index.unwrap_or_else(|| {
                    self.it.moves.push(MigrationMove {
                        number: *number,
                        group: group.clone(),
                        from: from.clone(),
                        to: to.clone(),
                        phases: Vec::new(),
                        ended: None,
                    });
                    self.it.moves.len() - 1
                });
                self.it.moves[index].enter(phase, event.at, bound);
            }
            MigrationChange::Covers { until } => self.it.covers = Some(*until),
            MigrationChange::BeginsFrom { backup } => self.it.begins_from = Some(backup.clone()),
            MigrationChange::Membership { node, member } => self.it.membership.push((event.at, node.clone(), *member)),
            MigrationChange::TakenOver { .. } => self.it.taken_over += 1,
            MigrationChange::Ended { how, done, reason } => {
                self.close_phase(event.at, bound, *done);
                self.it.ended = Some((*how, event.at, reason.clone()));
            }
        }
        if matches!(event.change, MigrationChange::TakenOver { .. }) {
            self.last_event = self.first_poll.take().unwrap_or(self.last_event);
            self.after_takeover = true;
        } else if self.after_takeover {
            self.first_poll = Some(event.at);
        } else {
            self.last_event = event.at;
        }
    }

    fn repeats_phase(&self, phase: &str) -> bool {
        self.after_takeover && self.it.phases.last().is_some_and(|last| last.name == phase)
    }

    /// Updates the progress. Counts never decrease, because the node polled last may be behind.
    fn update_progress(&mut self, done: ProgressCounts) {
        self.last.items = self.last.items.max(done.items);
        self.last.bytes = self.last.bytes.max(done.bytes);
        self.last.items_total = self.last.items_total.max(done.items_total);
        if let Some(phase) = self.it.phases.last_mut() {
            phase.done = ProgressCounts {
                items: self.last.items.saturating_sub(self.at_phase.items),
                items_total: self.last.items_total,
                bytes: self.last.bytes.saturating_sub(self.at_phase.bytes),
            };
        }
    }

    fn close_phase(&mut self, at: Nanos, bound: u64, done: ProgressCounts) {
        self.update_progress(done);
        if let Some(phase) = self.it.phases.last_mut().filter(|phase| phase.to.is_none()) {
            phase.to = Some(at);
            phase.to_bound_ns = bound;
        }
        self.at_phase = self.last;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::build::{self, entered};

    fn event(at: u64, since: u64, change: MigrationChange) -> MigrationEvent {
        build::migration("1-move_replica", Some(7), at, at - since, change)
    }

    const fn amounts(items: u64, bytes: u64) -> ProgressCounts {
        build::progress(items, 100, bytes)
    }

    #[test]
    fn phases_are_contiguous_and_have_error_bounds() {
        let advanced = |done| MigrationChange::Advanced { done };
        let ended = build::ended(
            MigrationEnd::Completed,
            amounts(100, 9000),
            "confirmed by the placement map",
        );
        let found = migrations(&[
            event(10, 8, entered("add_learner", amounts(0, 0))),
            event(30, 25, entered("catch_up", amounts(0, 0))),
            event(60, 55, advanced(amounts(40, 4000))),
            // A different node was polled, and it is behind.
            event(70, 65, advanced(amounts(10, 0))),
            event(90, 80, ended),
        ]);
        assert_eq!(found.len(), 1);
        let one = &found[0];
        let names: Vec<&str> = one.phases.iter().map(|phase| phase.name.as_str()).collect();
        assert_eq!(names, ["add_learner", "catch_up"]);
        assert_eq!(one.phases[0].to, Some(Nanos::from_millis(30)));
        assert_eq!(
            (one.phases[0].from_bound_ns, one.phases[0].to_bound_ns),
            (2_000_000, 5_000_000)
        );
        assert_eq!(one.phases[1].bound_ns(), 15_000_000);
        assert_eq!(one.bound_ns(), 12_000_000, "only the first and last bounds count");
        assert_eq!(one.phases[1].duration(Nanos(0)).as_millis(), 60);
        assert_eq!((one.phases[1].done.items, one.phases[1].done.bytes), (100, 9000));
        assert_eq!(one.done(), amounts(100, 9000));
        assert_eq!(one.ended.as_ref().unwrap().0, MigrationEnd::Completed);
        assert_eq!(
            (one.began(), one.until()),
            (Some(Nanos::from_millis(10)), Some(Nanos::from_millis(90)))
        );
    }

    #[test]
    fn takeover_widens_error_bound() {
        let taken_over = MigrationChange::TakenOver {
            found: "operation 7".to_owned(),
        };
        let found = migrations(&[
            event(10, 8, entered("add_learner", amounts(0, 0))),
            event(50, 40, taken_over),
            // The replacement's first poll is at 60.
            event(65, 60, entered("catch_up", amounts(0, 0))),
        ]);
        assert_eq!(found[0].phases[1].from_bound_ns, 55_000_000);
    }

    #[test]
    fn moves_have_their_own_phases() {
        let moved = |at, number, phase: &str| {
            let change = MigrationChange::Moved {
                number,
                group: "shard:1".to_owned(),
                from: "n1".to_owned(),
                to: "n4".to_owned(),
                phase: phase.to_owned(),
            };
            event(at, at - 5, change)
        };
        let taken_over = MigrationChange::TakenOver { found: String::new() };
        let found = migrations(&[
            event(10, 8, entered("move_replicas", amounts(0, 0))),
            moved(15, 8, "catch_up"),
            moved(25, 9, "add_learner"),
            moved(40, 8, "enter_joint"),
            event(42, 42, taken_over),
            // The replacement reports both moves in its first poll.
            moved(55, 8, "enter_joint"),
            moved(55, 9, "aborting"),
            moved(70, 8, "done"),
            moved(75, 9, "aborted"),
            moved(90, 9, "aborted"),
        ]);
        let [one] = &found[..] else { panic!("{found:?}") };
        assert_eq!(one.phases.len(), 1, "move phases are not phases of the operation");
        let [first, second] = &one.moves[..] else {
            panic!("{one:?}")
        };
        let seen: Vec<(&str, Nanos, Option<Nanos>)> =
            first.phases.iter().map(|it| (&*it.name, it.from, it.to)).collect();
        let ms = Nanos::from_millis;
        assert_eq!(
            seen,
            [
                ("catch_up", ms(15), Some(ms(40))),
                ("enter_joint", ms(40), Some(ms(70)))
            ]
        );
        assert_eq!(first.phases[1].bound_ns(), 10_000_000);
        assert_eq!(first.ended, Some((MigrationEnd::Completed, ms(70))));
        assert_eq!(second.ended, Some((MigrationEnd::Aborted, ms(75))));
        assert_eq!((&*second.group, &*second.from, &*second.to), ("shard:1", "n1", "n4"));
        assert_eq!(
            second.phases[1].from_bound_ns, 15_000_000,
            "counted from the last event before the takeover"
        );
    }

    #[test]
    fn unfinished_operation_has_no_end() {
        let mut second = event(30, 29, entered("stop n1", amounts(0, 0)));
        second.id = "2-upgrade".to_owned();
        let found = "operation 7".to_owned();
        let taken_over = event(50, 50, MigrationChange::TakenOver { found });
        let found = migrations(&[event(10, 8, entered("add_learner", amounts(0, 0))), second, taken_over]);
        assert_eq!(found.len(), 2);
        assert_eq!((found[0].taken_over, found[1].taken_over), (1, 0));
        assert!(found.iter().all(|it| it.ended.is_none() && it.phases[0].to.is_none()));
        assert_eq!(found[0].until(), Some(Nanos::from_millis(10)));
    }
}
