//! Compares what faults did with what clients saw. If the two contradict each other, the fault missed its target.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    time::Duration,
};

use firedrill_core::{
    base::Nanos,
    history::{
        DiskPowerLoss, DiskRecovery, FaultWindow, LateAck, NodeUnreachable, Outcome, Phase, PodRestart, ProcessChange,
        ProcessEvent, Unreachable,
    },
};

use crate::{
    checks::{DataLoss, describe::timestamp},
    window::{History, LogicalOp, Name, SystemView},
};

/// A node may serve this long before the harness notices that it has started or resumed.
const NOTICE_DELAY: Duration = Duration::from_millis(500);
/// A fault must be confirmed for this long to show whether it stopped the answers.
const CONFIRMED_MIN: Duration = Duration::from_millis(250);
/// A kill is late if the exit is confirmed this long after the signal.
const KILL_DELAY_MAX: Duration = Duration::from_secs(1);
/// Fewer acknowledged writes than this do not show that a disk is unused.
const WRITES_MIN: usize = 5;
/// No record of a write is smaller than the item's id.
const RECORD_BYTES_MIN: u64 = 8;

/// A time in which a node cannot have answered.
struct Silence {
    why: Unreachable,
    during: Range<Nanos>,
    /// Whether the fault was confirmed only as it ended. `during` is then its second half, in which an answer is suspect.
    is_confirmed_late: bool,
}

/// When the nodes of one system cannot have answered.
#[derive(Default)]
struct Silences {
    by_node: BTreeMap<String, Vec<Silence>>,
    /// See [`driver_nodes`].
    driver_nodes: Vec<String>,
}

impl Silences {
    fn of(history: &History, system: &SystemView) -> Self {
        Self {
            by_node: silences(history, system),
            driver_nodes: driver_nodes(system),
        }
    }

    /// Returns the start of each silence whose fault was confirmed late.
    fn late_starts(&self) -> impl Iterator<Item = Nanos> {
        let late = self.by_node.values().flatten().filter(|it| it.is_confirmed_late);
        late.map(|it| it.during.start)
    }

    /// Returns the node that cannot have given `answer`, and why.
    ///
    /// Only `answered_by` counts. The node that the workload chose proves nothing, because a client may go elsewhere. A
    /// driver's answer without a node is impossible only while no node can answer.
    fn contradicting<'a>(&'a self, answer: &'a Answer, clock_error: Duration) -> Option<(&'a str, &'a Silence)> {
        let (sent, done) = (answer.sent.minus(clock_error), answer.done.plus(clock_error));
        let silence_of = |node: &str| {
            let mut silences = self.by_node.get(node)?.iter();
            silences.find(|it| it.during.start < sent && done < it.during.end)
        };
        match (&answer.by, self.driver_nodes.as_slice()) {
            (Some(node), _) => Some((node, silence_of(node)?)),
            (None, [only]) => Some((only, silence_of(only)?)),
            (None, all) if all.iter().all(|node| silence_of(node).is_some()) => {
                Some(("a node", silence_of(all.first()?)?))
            }
            (None, _) => None,
        }
    }
}

/// A successful attempt of the load.
struct Answer {
    sent: Nanos,
    done: Nanos,
    by: Option<Name>,
}

/// The answers that are compared with the faults: the acknowledged writes, and the answers that seemed impossible when they
/// were passed on. Later events may excuse such an answer.
#[derive(Default)]
pub(super) struct Answers(BTreeMap<String, SystemAnswers>);

#[derive(Default)]
struct SystemAnswers {
    silences: Silences,
    /// The [`History::revision`] that `silences` are from.
    revision: u64,
    suspects: Vec<Answer>,
    /// The latest end of an operation that has been passed on.
    last_done: Nanos,
    /// The writes so far, and those before each power loss of a disk, in time order.
    writes: AcknowledgedWrites,
    writes_before_power_loss: Vec<(Nanos, AcknowledgedWrites)>,
}

/// The writes that were acknowledged between the start of the steady phase and some time.
#[derive(Clone, Default)]
struct AcknowledgedWrites {
    /// The number of writes that were also sent in that period, by the node that acknowledged them.
    by_node: BTreeMap<Option<Name>, u64>,
    /// The latest send times, the earliest first.
    last_sent: [Nanos; WRITES_MIN],
}

impl AcknowledgedWrites {
    fn add(&mut self, sent: Nanos, node: Option<&Name>, steady: Nanos) {
        if sent >= steady {
            *self.by_node.entry(node.cloned()).or_default() += 1;
        }
        self.last_sent[0] = self.last_sent[0].max(sent);
        self.last_sent.sort_unstable();
    }
}

impl SystemAnswers {
    fn add_writes(&mut self, history: &History, system: &SystemView, operations: &[LogicalOp<'_>]) {
        let steady = history.phases.start(Phase::Steady).unwrap_or_default();
        for write in operations
            .iter()
            .filter(|it| it.log.is_some() && it.outcome == Outcome::Ok && it.done >= steady)
        {
            let acknowledged = system.attempts_of(write).find(|it| it.outcome == Outcome::Ok);
            let node = acknowledged.and_then(|it| it.labels.answered_by.as_ref().or(it.labels.node.as_ref()));
            self.writes.add(write.sent, node, steady);
            let later_losses = self
                .writes_before_power_loss
                .iter_mut()
                .rev()
                .take_while(|(at, _)| write.done < *at);
            later_losses.for_each(|(_, writes)| writes.add(write.sent, node, steady));
        }
    }

    fn writes_before(&self, power_loss: Nanos) -> &AcknowledgedWrites {
        let copy = self.writes_before_power_loss.iter().find(|(at, _)| *at == power_loss);
        copy.map_or(&self.writes, |(_, writes)| writes)
    }
}

impl Answers {
    /// Takes the next finished operations.
    pub(super) fn add(&mut self, history: &History, system: &SystemView, operations: &[LogicalOp<'_>]) {
        let own = self.0.entry(system.name.clone()).or_default();
        if std::mem::replace(&mut own.revision, history.revision) != history.revision {
            let known = std::mem::replace(&mut own.silences, Silences::of(history, system));
            // Only the heal shows that a fault was confirmed late. Some of the answers in its second half may be gone by then.
            if own
                .silences
                .late_starts()
                .any(|at| at < own.last_done && !known.late_starts().any(|it| it == at))
            {
                system.miss_forgotten_events();
            }
            // Every operation that has been passed on had ended before a power loss that is new.
            for loss in system.events::<DiskPowerLoss>() {
                if let Err(place) = own
                    .writes_before_power_loss
                    .binary_search_by_key(&loss.at, |(at, _)| *at)
                {
                    own.writes_before_power_loss
                        .insert(place, (loss.at, own.writes.clone()));
                }
            }
        }
        own.last_done = operations.iter().map(|it| it.done).fold(own.last_done, Nanos::max);
        own.add_writes(history, system, operations);
        if own.silences.by_node.is_empty() {
            return;
        }
        let attempts = operations
            .iter()
            .filter(|it| it.class.is_load(it.session))
            .flat_map(|it| system.attempts_of(it));
        let answers = attempts.filter(|it| it.outcome == Outcome::Ok).map(|it| Answer {
            sent: it.sent,
            done: it.done,
            by: it.answered_by.clone(),
        });
        own.suspects
            .extend(answers.filter(|it| own.silences.contradicting(it, Duration::ZERO).is_some()));
    }

    /// Describes each node that answered requests while it was dead, frozen or cut off from clients.
    pub(super) fn impossible(&self, history: &History, system: &SystemView) -> Vec<String> {
        let suspects = self.0.get(&system.name).map_or(&[][..], |it| &it.suspects);
        impossible_answers(system, &Silences::of(history, system), suspects)
    }
}

fn impossible_answers(system: &SystemView, silences: &Silences, answers: &[Answer]) -> Vec<String> {
    let mut found: BTreeMap<&str, (usize, (Nanos, &Silence))> = BTreeMap::new();
    for answer in answers {
        if let Some((node, silence)) = silences.contradicting(answer, system.clock_error) {
            let (count, first) = found.entry(node).or_insert((0, (answer.done, silence)));
            *count += 1;
            *first = std::cmp::min_by_key(*first, (answer.done, silence), |it| it.0);
        }
    }
    let describe = |(node, (count, (_, first))): (&str, (usize, (Nanos, &Silence)))| {
        if first.is_confirmed_late {
            return format!(
                "{count} requests succeeded at {node} of {} late in a fault that was confirmed only just before its heal at {}; \
                 the fault may have missed its target, so lengthen the fault",
                system.name,
                timestamp(first.during.end)
            );
        }
        let state = match first.why {
            Unreachable::Dead => "dead",
            Unreachable::Frozen => "frozen",
            Unreachable::CutOff => "cut off from clients",
        };
        format!(
            "{count} requests succeeded at {node} of {} although it was confirmed {state} at {}; something else \
             answers for it, or the client bypasses the address that it was given",
            system.name,
            timestamp(first.during.start)
        )
    };
    found.into_iter().map(describe).collect()
}

/// Returns the nodes of a system with a driver, if the run started them and so knows them all.
fn driver_nodes(system: &SystemView) -> Vec<String> {
    let mut first_changes = BTreeMap::new();
    for process in system.processes.iter().filter(|_| system.guarantee.is_some()) {
        first_changes.entry(&*process.node).or_insert(&process.change);
    }
    let is_complete = first_changes.values().all(|it| **it == ProcessChange::Started);
    first_changes
        .into_keys()
        .filter(|_| is_complete)
        .map(str::to_owned)
        .collect()
}

/// Returns the times in which each node cannot have answered.
fn silences(history: &History, system: &SystemView) -> BTreeMap<String, Vec<Silence>> {
    let mut all: BTreeMap<String, Vec<Silence>> = BTreeMap::new();
    let pod_restarts = Vec::from_iter(system.events::<PodRestart>());
    // A supervisor may replace a node that exits by itself long before the harness notices.
    let is_planned_exit = |it: &&ProcessEvent| matches!(it.change, ProcessChange::Ended { asked_for: true, .. });
    for exit in system.processes.iter().filter(is_planned_exit) {
        all.entry(exit.node.clone())
            .or_default()
            .push(after_exit(history, system, &pod_restarts, exit));
    }
    for it in system.events::<NodeUnreachable>() {
        all.entry(it.node.clone())
            .or_default()
            .push(while_unreachable(history, system, it));
    }
    all
}

/// Returns the earliest time at which `node` may have served again after the time `after`.
fn next_run(system: &SystemView, node: &str, after: Nanos) -> Option<Nanos> {
    let mut later = system.processes.iter().filter(|it| it.node == node && it.at >= after);
    let next = later.find(|it| matches!(it.change, ProcessChange::Started | ProcessChange::Continued));
    next.map(|it| it.at.minus(NOTICE_DELAY))
}

/// Returns the middle of `fault` if it was confirmed more than `delay_max` after its effect, and only just before its heal. That
/// happens on a busy host.
fn middle_if_confirmed_late(fault: &FaultWindow, confirmed: Nanos, delay_max: Duration) -> Option<Nanos> {
    let (effective, heal) = fault.effective.zip(fault.heal_requested)?;
    let is_late = confirmed.since(effective) > delay_max && heal.since(confirmed) < CONFIRMED_MIN;
    is_late.then(|| Nanos(effective.0.midpoint(heal.0)))
}

/// Returns the silence that follows a node's `exit`.
fn after_exit(history: &History, system: &SystemView, pod_restarts: &[&PodRestart], exit: &ProcessEvent) -> Silence {
    // A flap's own heal moves with each burst, which would lengthen a silence that has been judged.
    let faults = history.faults_of(&system.name).filter(|it| it.bursts == 0);
    let faults = faults.filter(|it| it.targets.contains(&exit.node) && it.healed.is_none_or(|at| at >= exit.at));
    let pods = pod_restarts
        .iter()
        .filter(|it| it.node == exit.node && it.at >= exit.at);
    let ends = faults
        .clone()
        .filter_map(|it| it.heal_requested)
        .chain(pods.map(|it| it.released));
    let end = ends
        .chain(next_run(system, &exit.node, exit.at))
        .fold(history.tear_down(), Nanos::min);
    // A crash loop ends its node many times, and only the first exit confirms that fault.
    let is_first_exit = |fault: &&FaultWindow| {
        let between = fault.requested.unwrap_or(exit.at)..exit.at;
        let mut changes = system
            .processes
            .iter()
            .filter(|it| it.node == exit.node && between.contains(&it.at));
        !changes.any(|it| it.change == ProcessChange::Started)
    };
    let kills = faults.filter(|it| it.effects.ends_nodes_at_once).filter(is_first_exit);
    let middle = kills
        .filter_map(|it| middle_if_confirmed_late(it, exit.at, KILL_DELAY_MAX))
        .min();
    Silence {
        why: Unreachable::Dead,
        during: middle.unwrap_or(exit.at)..end,
        is_confirmed_late: middle.is_some(),
    }
}

/// Returns the silence of a node that a fault has frozen or cut off.
fn while_unreachable(history: &History, system: &SystemView, event: &NodeUnreachable) -> Silence {
    let fault = history.faults_of(&system.name).find(|fault| fault.id == event.fault);
    let resumed = next_run(system, &event.node, event.at).filter(|_| event.why != Unreachable::CutOff);
    let ends = [fault.and_then(|it| it.heal_requested), resumed, Some(event.expires)];
    let end = ends.into_iter().flatten().fold(history.tear_down(), Nanos::min);
    let middle = fault.and_then(|it| middle_if_confirmed_late(it, event.at, CONFIRMED_MIN));
    Silence {
        why: event.why,
        during: middle.unwrap_or(event.at)..end,
        is_confirmed_late: middle.is_some(),
    }
}

/// Describes each power loss of a disk that did not hold the acknowledged writes.
///
/// A node must have used its disk if it acknowledged writes or reported being a follower. Others, such as sentinels,
/// need not, as long as some target of the fault did.
pub(super) fn missed_power_losses(history: &History, system: &SystemView, answers: &Answers) -> Vec<String> {
    let Some(answers) = answers.0.get(&system.name) else {
        return Vec::new();
    };
    let steady = history.phases.start(Phase::Steady).unwrap_or_default();
    let mut by_fault: BTreeMap<&str, Vec<&DiskPowerLoss>> = BTreeMap::new();
    for loss in system.events::<DiskPowerLoss>() {
        by_fault.entry(&loss.fault).or_default().push(loss);
    }
    let recoveries = || system.events::<DiskRecovery>();
    let mut problems = Vec::new();
    for (fault, disks) in by_fault {
        let before = steady..disks[0].at;
        let mut all = answers.writes_before(before.end).clone();
        // A write can be acknowledged after its operation has timed out.
        let late = BTreeSet::from_iter(system.events::<LateAck>().map(|it| it.item));
        for item in late
            .into_iter()
            .filter_map(|id| system.item(id))
            .filter(|it| it.outcome != Outcome::Ok)
        {
            if item.acked.is_some_and(|at| before.contains(&at)) {
                all.add(item.sent, None, steady);
            }
        }
        let AcknowledgedWrites { by_node, last_sent } = all;
        let writes: u64 = by_node.values().sum();
        let acknowledged = |disk: &DiskPowerLoss| {
            let own = by_node.iter().find(|(node, _)| node.as_deref() == Some(&disk.node));
            own.map_or(0, |(_, count)| *count)
        };
        let is_unused = |disk: &&DiskPowerLoss| {
            disk.last_write < Some(steady)
                || disk.bytes_written < acknowledged(disk) * RECORD_BYTES_MIN
                // A node that keeps its data there looks for it after the restart, even if all of it is gone.
                || recoveries().any(|it| it.node == disk.node && !it.searched_disk)
        };
        let holds_data = |disk: &&DiskPowerLoss| {
            let mut statuses = system.observed.iter();
            acknowledged(disk) > 0
                || statuses.any(|it| {
                    it.node == disk.node && before.contains(&it.at) && it.groups().iter().any(|group| !group.leader)
                })
        };
        let is_total = system
            .processes
            .iter()
            .all(|it| disks.iter().any(|disk| disk.node == it.node));
        // No write can have survived on the disks if no node read them back. They then hold something else, such as logs.
        let is_unread = recoveries().count() >= disks.len() && recoveries().all(|it| !it.read_disk);
        // If no node kept its power, writes that began after the last one to any disk cannot have survived on the disks.
        let last_write = disks.iter().filter_map(|it| it.last_write).max().unwrap_or(steady);
        let is_bypassed = is_total && (last_sent[0] > last_write || is_unread);
        let mut unused: Vec<&DiskPowerLoss> = disks
            .iter()
            .copied()
            .filter(|it| is_bypassed || is_unused(it))
            .collect();
        if unused.len() < disks.len() {
            unused.retain(holds_data);
        }
        let targets = || recoveries().filter(|it| disks.iter().any(|disk| disk.node == it.node));
        let mut outside = targets().filter(|it| it.outside_bytes >= writes * RECORD_BYTES_MIN);
        if writes < WRITES_MIN as u64 {
            continue;
        }
        if let Some((node, file)) = outside.find_map(|it| Some((&it.node, it.outside_file.as_ref()?))) {
            problems.push(format!(
                "fault {fault} missed the data of {node}: it wrote {file} under load and read it back after the \
                 restart; keep that file in `{{disk}}`"
            ));
        } else if !unused.is_empty() {
            let nodes: Vec<&str> = unused.iter().map(|it| &*it.node).collect();
            problems.push(format!(
                "fault {fault} missed the data of {}: {writes} writes were acknowledged before it, and the disk did \
                 not receive them, or they were never read back from it; keep the node's data in `{{disk}}`, \
                 or use `kill` for a node that stores nothing",
                nodes.join(", ")
            ));
        } else if let Some((node, why)) = targets().find_map(|it| Some((&it.node, it.incomplete_search.as_ref()?))) {
            problems.push(format!(
                "fault {fault} may have missed the data of {node}: the search for files outside `{{disk}}` {why}; keep \
                 large directories out of the node's directory, arguments and environment"
            ));
        }
    }
    // A system that keeps writes in memory also leaves its disk unused, but then the fault has met them.
    if !problems.is_empty() && DataLoss::count(history).lost > 0 {
        problems.clear();
    }
    problems
}
