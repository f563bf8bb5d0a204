//! Builds single events of the system `main` for tests. Times given as numbers are in milliseconds.

use std::{collections::BTreeMap, time::Duration};

use crate::{
    base::Nanos,
    history::{
        Class, Event, FaultChange, FaultEvent, GroupStatus, MigrationChange, MigrationEnd, MigrationEvent, Move,
        MovePhase, NodeStatus, Observed, Operation, Outcome, Phase, PhaseEvent, ProcessChange, ProcessEvent,
        ProgressCounts, SessionChange, SessionEvent, Subject,
    },
};

pub fn phase(ms: u64, phase: Phase) -> Event {
    Event::Phase(PhaseEvent::new(Nanos::from_millis(ms), phase))
}

/// Returns an operation on shard 0 that n1 acknowledges after 1 ms.
pub fn operation(id: u64, class: Class, session: u64, at: Nanos, subject: Subject) -> Operation {
    Operation {
        id,
        attempt: 1,
        last: true,
        system: "main".to_owned(),
        session,
        class,
        shard: "shard:0".to_owned(),
        groups: BTreeMap::new(),
        probe: false,
        traced: false,
        intended: at,
        sent: at,
        done: at.plus(Duration::from_millis(1)),
        outcome: Outcome::Ok,
        node: None,
        answered_by: Some("n1".to_owned()),
        error: None,
        subject,
    }
}

/// Returns the number of a device's session.
pub const fn session(user: u64, device: u32) -> u64 {
    user * 10 + device as u64
}

pub fn session_event(at: Nanos, user: u64, device: u32, change: SessionChange) -> Event {
    Event::Session(SessionEvent {
        at,
        system: "main".to_owned(),
        session: session(user, device),
        user,
        device,
        change,
    })
}

pub const fn connected(connection: u32, after: u64) -> SessionChange {
    SessionChange::Connected { connection, after }
}

pub const fn current(sequence: u64, incarnation: u64) -> SessionChange {
    SessionChange::Current { sequence, incarnation }
}

/// Returns the kind in an id such as `1-kill`.
fn kind_of(id: &str) -> String {
    id.split_once('-').map_or(id, |(_, kind)| kind).to_owned()
}

pub fn fault(at: Nanos, id: &str, target: &str, change: FaultChange) -> FaultEvent {
    FaultEvent {
        at,
        id: id.to_owned(),
        kind: kind_of(id),
        system: "main".to_owned(),
        targets: vec![target.to_owned()],
        shards: Vec::new(),
        effects: crate::history::FaultEffects {
            scope: crate::history::FaultScope::Nodes,
            ..Default::default()
        },
        resolved: None,
        change,
    }
}

pub fn installed(effective: Nanos) -> FaultChange {
    let evidence = "gone".to_owned();
    FaultChange::Installed { effective, evidence }
}

pub fn healed(healed: Nanos) -> FaultChange {
    let evidence = "back".to_owned();
    FaultChange::Healed { healed, evidence }
}

/// Returns a change that was observed at `ms` and happened at most `bound_ms` earlier.
pub fn migration(id: &str, operation: Option<u64>, ms: u64, bound_ms: u64, change: MigrationChange) -> MigrationEvent {
    MigrationEvent {
        at: Nanos::from_millis(ms),
        since: Nanos::from_millis(ms - bound_ms),
        id: id.to_owned(),
        kind: kind_of(id),
        system: "main".to_owned(),
        operation,
        change,
    }
}

pub const fn progress(items: u64, items_total: u64, bytes: u64) -> ProgressCounts {
    ProgressCounts {
        items,
        items_total,
        bytes,
    }
}

pub fn entered(phase: &str, done: ProgressCounts) -> MigrationChange {
    let phase = phase.to_owned();
    MigrationChange::Entered { phase, done }
}

pub fn ended(how: MigrationEnd, done: ProgressCounts, reason: &str) -> MigrationChange {
    let reason = reason.to_owned();
    MigrationChange::Ended { how, done, reason }
}

pub fn process(ms: u64, node: &str, pid: u32, change: ProcessChange) -> Event {
    Event::Process(ProcessEvent {
        at: Nanos::from_millis(ms),
        system: "main".to_owned(),
        node: node.to_owned(),
        pid,
        change,
    })
}

pub fn observed(ms: u64, node: &str, status: Option<NodeStatus>) -> Observed {
    Observed {
        at: Nanos::from_millis(ms),
        requested: None,
        system: "main".to_owned(),
        node: node.to_owned(),
        status: status.map(Into::into),
    }
}

/// Returns the status of a node whose only group is shard 0, after `change` has set that group's fields.
pub fn status(change: impl FnOnce(&mut GroupStatus)) -> NodeStatus {
    let mut group = GroupStatus {
        group: "shard:0".to_owned(),
        ..GroupStatus::default()
    };
    change(&mut group);
    NodeStatus {
        groups: vec![group],
        ..NodeStatus::default()
    }
}

/// Returns a move of a replica of shard 0.
pub fn replica_move(id: u64, from: &str, to: &str, phase: MovePhase) -> Move {
    Move {
        id,
        group: "shard:0".to_owned(),
        from: from.to_owned(),
        to: to.to_owned(),
        phase,
        compared: None,
    }
}
