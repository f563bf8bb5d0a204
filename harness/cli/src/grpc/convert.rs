//! Conversions from the controller's types to `firedrill.v1` messages.

use firedrill::controller::{
    LiveEvent, OperationUpdate, RunError, RunInfo, RunOutcome, Tick, describe_fault_change, describe_operation_change,
};
use firedrill_core::{
    base::Nanos,
    history::{Class, phase_name},
};
use firedrill_fault::FaultKindInfo;
use firedrill_proto::firedrill::v1 as wire;
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt as _};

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
        RunError::CapabilityMissing(_) => (Code::FailedPrecondition, CAPABILITY_MISSING),
        RunError::NotAllowed(_) => (Code::PermissionDenied, "NOT_ALLOWED"),
        RunError::PathNotAllowed(_) => (Code::PermissionDenied, "PATH_NOT_ALLOWED"),
        RunError::Busy(_) => (Code::ResourceExhausted, "BUSY"),
        RunError::NotFound(_) => (Code::NotFound, "NO_SUCH_RUN"),
        RunError::NoSuchFault(_) => (Code::NotFound, "NO_SUCH_FAULT"),
        RunError::WrongPhase(_) => (Code::FailedPrecondition, "NOT_NOW"),
        RunError::Failure(_) => (Code::Internal, "FAILURE"),
    };
    status(code, reason, error.to_string())
}

/// Returns a status with `reason` in its details.
pub(super) fn status(code: Code, reason: &str, message: String) -> Status {
    let details = ErrorDetails::with_error_info(reason, DOMAIN, <[(String, String); 0]>::default());
    Status::with_error_details(code, message, details)
}

pub(super) fn event(event: LiveEvent) -> wire::RunEvent {
    use wire::run_event::Event;
    let (at, event) = match event {
        LiveEvent::Phase(phase) => (
            phase.at,
            Event::Phase(wire::PhaseChanged {
                phase: phase_name(phase.phase),
            }),
        ),
        LiveEvent::Fault(fault) => {
            let (change, evidence) = describe_fault_change(&fault.change);
            let (change, evidence) = (change.to_owned(), evidence.to_owned());
            let changed = wire::FaultChanged {
                id: fault.id,
                kind: fault.kind,
                targets: fault.targets,
                change,
                evidence,
            };
            (fault.at, Event::Fault(changed))
        }
        LiveEvent::Operation(it) => (it.event.at, Event::Operation(operation_changed(it))),
        LiveEvent::Progress(tick) => (tick.at, Event::Progress(progress(&tick))),
        LiveEvent::Note { at, text, warning } => {
            let level = if warning { "warning" } else { "info" }.to_owned();
            (at, Event::Note(wire::Note { text, level }))
        }
        LiveEvent::RunOutcome(ended) => (ended.at, Event::Ended(run_ended(ended))),
    };
    wire::RunEvent {
        at_ms: whole_millis(at),
        event: Some(event),
    }
}

fn operation_changed(it: OperationUpdate) -> wire::OperationChanged {
    let (change, text) = describe_operation_change(&it.event.change);
    wire::OperationChanged {
        id: it.event.id,
        kind: it.event.kind,
        number: it.event.operation.unwrap_or(0),
        change: change.to_owned(),
        phase: it.phase,
        items: it.done.items,
        items_total: it.done.items_total,
        bytes: it.done.bytes,
        text,
    }
}

fn run_ended(ended: RunOutcome) -> wire::RunEnded {
    wire::RunEnded {
        verdict: ended.verdict,
        exit_code: ended.exit_code,
        reasons: ended.reasons,
        run_json: ended.run_json,
        summary: ended.summary,
        summary_coloured: ended.summary_coloured,
    }
}

fn progress(tick: &Tick) -> wire::Progress {
    let classes = tick
        .progress
        .classes
        .iter()
        .map(|(class, progress)| wire::ClassProgress {
            class: class_name(*class),
            ok: progress.ok,
            failed: progress.failed,
            unknown: progress.unknown,
            shed: progress.shed,
            success_ratio: progress.success.unwrap_or(f64::NAN),
            p99_ms: progress.p99_ms.unwrap_or(f64::NAN),
        });
    wire::Progress {
        classes: classes.collect(),
        faults_active: tick.faults_active,
        backlog: tick.progress.pending,
        sessions_connected: tick.progress.sessions_connected,
        sessions: tick.progress.sessions_total,
    }
}

pub(super) fn run(info: RunInfo) -> wire::Run {
    wire::Run {
        run: info.id,
        scenario: info.scenario,
        state: info.state.to_owned(),
        dir: info.dir.display().to_string(),
        verdict: info.verdict,
        exit_code: info.exit_code,
        phase: info.phase,
    }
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

fn class_name(class: Class) -> String {
    match serde_json::to_value(class) {
        Ok(serde_json::Value::String(name)) => name,
        _ => format!("{class:?}"),
    }
}

fn whole_millis(at: Nanos) -> u64 {
    at.0 / 1_000_000
}

#[cfg(test)]
mod tests {
    use firedrill_core::history::{MigrationChange, MigrationEvent, ProgressCounts};

    use super::*;

    #[test]
    fn operation_event_carries_phase_and_progress() {
        let done = ProgressCounts {
            items: 3,
            items_total: 7,
            bytes: 4096,
        };
        let converted = event(LiveEvent::Operation(OperationUpdate {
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
        }));
        assert_eq!(converted.at_ms, 1500);
        let Some(wire::run_event::Event::Operation(converted)) = converted.event else {
            panic!("{converted:?}")
        };
        assert_eq!((converted.id.as_str(), converted.number), ("2-split_shard", 11));
        assert_eq!(
            (converted.change.as_str(), converted.phase.as_str()),
            ("advanced", "copy")
        );
        assert_eq!((converted.items, converted.items_total, converted.bytes), (3, 7, 4096));
    }
}
