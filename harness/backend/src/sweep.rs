//! Cleans up what earlier runs left behind on any backend.
//!
//! A run is swept only if it has a pointer in the user's state directory and its harness has exited. Each backend
//! touches only resources marked with that run's id.

use firedrill_core::base::RunClock;

use crate::{
    info::CleanupReport,
    journal::{self, JournalAction, JournalError, Pointer, StateDir, Undo},
    registry,
};

/// The result of sweeping one run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SweepReport {
    /// The run id.
    pub run: String,
    /// Whether its harness is still running, in which case nothing was touched.
    pub owned: bool,
    /// Pids of the processes that were killed.
    pub killed: Vec<u32>,
    /// Descriptions of the outstanding actions that the sweep undid.
    pub undone: Vec<String>,
    /// What could not be cleaned up. If this is not empty, the host is dirty.
    pub left: Vec<String>,
}

/// Sweeps every run that has a pointer in `state`.
///
/// # Errors
/// Fails if the state directory cannot be read.
pub async fn sweep(state: &StateDir, clock: RunClock) -> Result<Vec<SweepReport>, JournalError> {
    let mut all = Vec::new();
    for pointer in state.pointers()? {
        let swept = sweep_run(&pointer, clock).await;
        if !swept.owned && swept.left.is_empty() {
            state.remove(&pointer.run)?;
        }
        all.push(swept);
    }
    Ok(all)
}

async fn sweep_run(pointer: &Pointer, clock: RunClock) -> SweepReport {
    let mut swept = SweepReport {
        run: pointer.run.clone(),
        owned: pointer.is_owned(),
        ..SweepReport::default()
    };
    if swept.owned {
        return swept;
    }
    let replay = journal::read(&pointer.journal);
    let undone = replay.as_ref().ok().map(|replay| replay.outstanding.clone());
    let CleanupReport { killed, left } = clean_up_run(&pointer.run, undone, clock).await;
    swept.killed = killed;
    swept.left = left;
    match replay {
        Ok(replay) => swept.undone.extend(replay.outstanding.iter().map(describe_undo)),
        // The run directory may have been deleted. The resources were still found by run id.
        Err(error) => swept.undone.push(format!("swept without a journal: {error}")),
    }
    swept
}

/// Cleans up a run's resources on all backends. Called by the run's own harness, or after that has exited. `undone`
/// holds the journal's outstanding actions, or `None` if the journal is unreadable.
pub async fn clean_up_run(run: &str, undone: Option<Vec<JournalAction>>, clock: RunClock) -> CleanupReport {
    let mut all = CleanupReport::default();
    for backend in registry::ALL.iter() {
        let CleanupReport { killed, left } = (backend.clean_up_run)(run.to_owned(), undone.clone(), clock).await;
        all.killed.extend(killed);
        all.left.extend(left);
    }
    all
}

fn describe_undo(act: &JournalAction) -> String {
    match act {
        JournalAction::Start { node } => format!("node `{node}` was starting: killed"),
        JournalAction::Started { node, process } => format!("node `{node}` ran as process {}: killed", process.pid),
        JournalAction::Mount { node, at } => {
            format!("the disk of node `{node}` was mounted at {}: unmounted", at.display())
        }
        JournalAction::Containers { system } => format!("containers and networks of system `{system}`: removed"),
        JournalAction::Compose { project, file } => format!("project {project} of {}: taken down", file.display()),
        JournalAction::Disturb { container, .. } => format!("container {container} had a fault injected: restored"),
        JournalAction::Kubernetes { system } => format!("namespace and cordons of system `{system}`: removed"),
        JournalAction::Freeze { cgroup } => format!("{} was frozen: thawed", cgroup.display()),
        JournalAction::Shape { cgroup } => format!("traffic to {} was shaped: restored", cgroup.display()),
        JournalAction::Fault {
            id,
            kind,
            targets,
            undo,
        } => {
            let how = match undo {
                Undo::EndProcesses => "ended with its processes",
                Undo::EndsWithHarness => "ended with the harness",
            };
            format!("fault {id} ({kind} on {}): {how}", targets.join(", "))
        }
        JournalAction::Operation { id, .. } => format!("operation {id} was in progress: ended with its processes"),
    }
}
