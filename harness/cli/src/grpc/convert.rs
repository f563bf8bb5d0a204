//! Conversions between the controller's types and `firedrill.v1` messages.

use firedrill::controller::{
    LiveEvent, NodeInfo, OperationUpdate, RunError, RunInfo, RunState, Tick, describe_fault_change,
    describe_operation_change,
};
use firedrill::workload::caller::CallerOperation;
use firedrill_core::history::ProcessChange;
use firedrill_core::{
    base::Nanos,
    history::{MigrationChange, MigrationEnd, Outcome, Phase},
};
use firedrill_fault::FaultKindInfo;
use firedrill_proto::firedrill::v1 as wire;
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt as _};

use super::results::run_ended;

/// Domain of the `google.rpc.ErrorInfo` attached to the controller's errors.
const DOMAIN: &str = "firedrill.v1";
/// Error reason for an invalid scenario (exit code 3).
pub(crate) const INVALID_SCENARIO: &str = "INVALID_SCENARIO";
/// Error reason for a scenario that needs a capability the backend or build lacks (exit code 4).
pub(crate) const CAPABILITY_MISSING: &str = "CAPABILITY_MISSING";

/// Converts `error` to a gRPC status with the reason in its details.
pub(super) fn to_status(error: RunError) -> Status {
    let (code, reason) = match error {
        RunError::Invalid(_) => (Code::InvalidArgument, INVALID_SCENARIO),
        RunError::InvalidArgument(_) => (Code::InvalidArgument, "INVALID_ARGUMENT"),
        RunError::CapabilityMissing(_) => (Code::FailedPrecondition, CAPABILITY_MISSING),
        RunError::NotAllowed(_) => (Code::PermissionDenied, "NOT_ALLOWED"),
        RunError::PathNotAllowed(_) => (Code::PermissionDenied, "PATH_NOT_ALLOWED"),
        RunError::Busy(_) => (Code::ResourceExhausted, "BUSY"),
        RunError::NotFound(_) => (Code::NotFound, "NO_SUCH_RUN"),
        RunError::NoSuchFault(_) => (Code::NotFound, "NO_SUCH_FAULT"),
        RunError::NoSuchArtifact(_) => (Code::NotFound, "NO_SUCH_ARTIFACT"),
        RunError::Ended(_) => (Code::FailedPrecondition, "RUN_ENDED"),
        RunError::WrongPhase(_) => (Code::FailedPrecondition, "NOT_NOW"),
        RunError::NodeNotReady(_) => (Code::FailedPrecondition, "NODE_NOT_READY"),
        RunError::Failure(_) => (Code::Internal, "FAILURE"),
    };
    status(code, reason, error.to_string())
}

/// Returns a status with `reason` in its details.
pub(super) fn status(code: Code, reason: &str, message: String) -> Status {
    let details = ErrorDetails::with_error_info(reason, DOMAIN, <[(String, String); 0]>::default());
    Status::with_error_details(code, message, details)
}

pub(super) fn event(event: LiveEvent, sequence: u64) -> wire::RunEvent {
    use wire::run_event::Event;
    let note = |text, kind: wire::NoteKind| {
        Event::Note(wire::Note {
            text,
            kind: kind.into(),
        })
    };
    let (at, event) = match event {
        LiveEvent::Phase(phase) => (
            phase.at,
            Event::Phase(wire::PhaseChanged {
                phase: self::phase(phase.phase).into(),
            }),
        ),
        LiveEvent::Fault(fault) => {
            let (change, evidence) = describe_fault_change(&fault.change);
            let (state, evidence) = (fault_state(change).into(), evidence.to_owned());
            let changed = wire::FaultChanged {
                id: fault.id,
                kind: fault.kind,
                targets: fault.targets,
                state,
                evidence,
            };
            (fault.at, Event::Fault(changed))
        }
        LiveEvent::Operation(it) => (it.event.at, Event::Operation(operation_changed(it))),
        LiveEvent::Violation(it) => {
            let violation = wire::Violation {
                check: it.check,
                system: it.system,
                counterexample: it.text,
            };
            (it.at, Event::Violation(violation))
        }
        LiveEvent::Progress(tick) => (tick.at, Event::Progress(progress(&tick))),
        LiveEvent::Note {
            at,
            text,
            warning: true,
        } => (at, note(text, wire::NoteKind::Warning)),
        LiveEvent::Note { at, text, .. } => (at, note(text, wire::NoteKind::Info)),
        LiveEvent::TelemetryWarning(at, text) => (at, note(text, wire::NoteKind::Telemetry)),
        LiveEvent::RunOutcome(ended) => (ended.at, Event::Ended(run_ended(ended))),
    };
    wire::RunEvent {
        at_ms: whole_millis(at),
        sequence,
        event: Some(event),
    }
}

const fn phase(phase: Phase) -> wire::Phase {
    match phase {
        Phase::Prepare => wire::Phase::Prepare,
        Phase::WarmUp => wire::Phase::WarmUp,
        Phase::Steady => wire::Phase::Steady,
        Phase::Disturb => wire::Phase::Disturb,
        Phase::Settle => wire::Phase::Settle,
        Phase::Drain => wire::Phase::Drain,
        Phase::Fence => wire::Phase::Fence,
        Phase::ReadBack => wire::Phase::ReadBack,
        Phase::TearDown => wire::Phase::TearDown,
    }
}

/// Converts the history's name of a fault's state.
pub(super) fn fault_state(name: &str) -> wire::FaultState {
    wire::FaultState::from_str_name(&format!("FAULT_STATE_{}", name.to_uppercase())).unwrap_or_default()
}

pub(super) const fn migration_end(end: Option<MigrationEnd>) -> wire::MigrationEnd {
    match end {
        None => wire::MigrationEnd::Unspecified,
        Some(MigrationEnd::Completed) => wire::MigrationEnd::Completed,
        Some(MigrationEnd::Aborted) => wire::MigrationEnd::Aborted,
        Some(MigrationEnd::Stopped) => wire::MigrationEnd::Stopped,
        Some(MigrationEnd::Unknown) => wire::MigrationEnd::Unknown,
    }
}

fn operation_changed(it: OperationUpdate) -> wire::OperationChanged {
    let (change, text) = describe_operation_change(&it.event.change);
    let change = wire::OperationChange::from_str_name(&format!("OPERATION_CHANGE_{}", change.to_uppercase()));
    let end = match it.event.change {
        MigrationChange::Ended { how, .. } => Some(how),
        _ => None,
    };
    wire::OperationChanged {
        id: it.event.id,
        kind: it.event.kind,
        number: it.event.operation.unwrap_or(0),
        change: change.unwrap_or_default().into(),
        end: migration_end(end).into(),
        phase: it.phase,
        items: it.done.items,
        items_total: it.done.items_total,
        bytes: it.done.bytes,
        text,
    }
}

fn progress(tick: &Tick) -> wire::Progress {
    let classes = tick
        .progress
        .classes
        .iter()
        .map(|(class, progress)| wire::ClassProgress {
            operation_class: class.name().to_owned(),
            ok: progress.ok,
            failed: progress.failed,
            unknown: progress.unknown,
            shed: progress.shed,
            success_ratio: progress.success,
            p99_ms: progress.p99_ms,
        });
    wire::Progress {
        classes: classes.collect(),
        faults_active: tick.faults_active,
        backlog: tick.progress.pending,
        sessions_connected: tick.progress.sessions_connected,
        sessions: tick.progress.sessions_total,
        steps_end_ms: tick.steps_end.map_or(0, |at| at.0 / 1_000_000),
    }
}

pub(super) fn run(info: RunInfo) -> wire::Run {
    let state = match info.state {
        RunState::Running => wire::RunState::Running,
        RunState::Ended => wire::RunState::Ended,
        RunState::Aborted => wire::RunState::Aborted,
        RunState::Expired => wire::RunState::Expired,
    };
    wire::Run {
        run: info.id,
        scenario: info.scenario,
        dir: info.dir.display().to_string(),
        state: state.into(),
        phase: info.phase.map(phase).unwrap_or_default().into(),
        result: info.outcome.map(run_ended),
    }
}

pub(super) fn node(node: NodeInfo) -> wire::Node {
    let groups = node.status.into_iter().flat_map(|status| status.groups);
    let replicas = groups.map(|it| wire::Replica {
        role: if it.leader {
            wire::Role::Leader
        } else {
            wire::Role::Follower
        }
        .into(),
        group: it.group,
        term: it.term,
    });
    let endpoints = node.endpoints.into_iter();
    let (state, pid) = node
        .process
        .map_or((wire::ProcessState::Unspecified, 0), |it| match it.change {
            ProcessChange::Started | ProcessChange::Continued => (wire::ProcessState::Running, it.pid),
            ProcessChange::Stopped { .. } => (wire::ProcessState::Frozen, it.pid),
            ProcessChange::Ended { .. } => (wire::ProcessState::Down, 0),
        });
    wire::Node {
        state: state.into(),
        pid,
        name: node.name,
        system: node.system,
        zone: node.zone,
        endpoints: endpoints.map(|(name, address)| (name, address.to_string())).collect(),
        client_link: node.client_link.map(|it| it.to_string()).unwrap_or_default(),
        replicas: replicas.collect(),
    }
}

pub(super) fn caller_operation(it: wire::Operation) -> Result<CallerOperation, RunError> {
    let outcome = match it.outcome() {
        wire::Outcome::Ok => Outcome::Ok,
        wire::Outcome::Failed => Outcome::Failed,
        wire::Outcome::Unknown => Outcome::Unknown,
        wire::Outcome::Unspecified => {
            return Err(RunError::InvalidArgument(format!(
                "operation {} has the outcome {}; use OUTCOME_OK, OUTCOME_FAILED or OUTCOME_UNKNOWN",
                it.id, it.outcome
            )));
        }
    };
    let time = |ns| (ns != 0).then_some(Nanos(ns));
    Ok(CallerOperation {
        id: it.id,
        outcome,
        sent: time(it.sent_ns),
        done: time(it.done_ns),
        error: it.error,
    })
}

pub(super) fn fault_kind(kind_info: &FaultKindInfo) -> wire::FaultKind {
    let backends = firedrill_backend::ALL.iter();
    let supporting = backends.filter(|backend| kind_info.needs.iter().all(|need| backend.capabilities.contains(need)));
    wire::FaultKind {
        verb: kind_info.name.to_owned(),
        summary: kind_info.summary.to_owned(),
        group: kind_info.group.name().to_owned(),
        backends: supporting.map(|backend| backend.name.to_owned()).collect(),
        example_yaml: kind_info.example.to_owned(),
    }
}

fn whole_millis(at: Nanos) -> u64 {
    at.0 / 1_000_000
}

#[cfg(test)]
mod tests {
    use firedrill_core::history::{MigrationEvent, ProgressCounts};

    use super::*;

    #[test]
    fn operation_event_carries_phase_and_progress() {
        let done = ProgressCounts {
            items: 3,
            items_total: 7,
            bytes: 4096,
        };
        let converted = event(
            LiveEvent::Operation(OperationUpdate {
                event: MigrationEvent {
                    at: Nanos::from_millis(1500),
                    since: Nanos::from_millis(1490),
                    id: "2-split_shard".to_owned(),
                    kind: "split_shard".to_owned(),
                    system: "main".to_owned(),
                    operation: Some(11),
                    change: MigrationChange::Advanced { done },
                },
                phase: "copy".to_owned(),
                done,
            }),
            1,
        );
        assert_eq!(converted.at_ms, 1500);
        let Some(wire::run_event::Event::Operation(converted)) = converted.event else {
            panic!("{converted:?}")
        };
        assert_eq!((converted.id.as_str(), converted.number), ("2-split_shard", 11));
        assert_eq!(
            (converted.change(), converted.phase.as_str()),
            (wire::OperationChange::Advanced, "copy")
        );
        assert_eq!((converted.items, converted.items_total, converted.bytes), (3, 7, 4096));
    }
}
