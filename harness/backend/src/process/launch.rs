//! Starts a node's process: journals it, captures its output and waits for readiness.

use std::{
    process::{Command, Stdio},
    sync::{Arc, Mutex},
};

use firedrill_core::{
    base::{Nanos, lock},
    history::{ProcessChange, ProcessEvent},
};
use tokio::sync::oneshot;

use super::{
    backend::{Node, ProcessBackend},
    child::{Process, ProcessState},
};
use crate::{
    BackendError, NodeSpec, Ready,
    journal::{Journal, JournalAction},
    node_log::NodeLog,
    procfs::{MARKER, ProcessId, SYSTEM},
    ready::{StartFailure, until_ready},
};

impl ProcessBackend {
    /// Spawns and watches the process, without waiting for readiness.
    pub(super) async fn launch(&self, spec: &NodeSpec) -> Result<Launched, BackendError> {
        let what = format!("start node `{}` ({})", spec.name, spec.program.display());
        let failed = |source| BackendError::Os {
            what: what.clone(),
            source,
        };
        let with_disk = spec.clone();
        self.disks(move |disks, journal| disks.mount(&with_disk, journal))
            .await??;
        let node = spec.name.clone();
        let intent = self
            .journal(move |journal| journal.begin(JournalAction::Start { node }))
            .await?;
        let log = NodeLog::new(&self.config.logs, &spec.name).map_err(failed)?;
        std::fs::create_dir_all(&spec.dir).map_err(failed)?;
        let mut command = Command::new(&spec.program);
        command
            .args(&spec.args)
            .envs(&spec.env)
            .env(MARKER, self.config.journal.run())
            .env(SYSTEM, &self.config.system)
            .current_dir(&spec.dir)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(log.append().map_err(failed)?);
        let log_from = log.len();
        let at = self.config.clock.now();
        let spawned = self.spawner.spawn(command).await;
        if spawned.is_err() {
            self.journal(move |journal| journal.done(intent)).await?;
        }
        let mut child = spawned.map_err(failed)?;
        let pid = child.id();
        let event = {
            let (system, node) = (self.config.system.clone(), spec.name.clone());
            move |at, change| ProcessEvent {
                at,
                system: system.clone(),
                node: node.clone(),
                pid,
                change,
            }
        };
        // There may be no subscribers.
        let _ = self.events.send(event(at, ProcessChange::Started));
        let undo = Arc::new(StartRecords {
            journal: self.config.journal.clone(),
            state: Mutex::new((vec![intent], false)),
        });
        let (events, ends) = (self.events.clone(), Arc::clone(&undo));
        let process = Process::watch(pid, spec.stop, self.config.clock, move |at, change| {
            let ended = matches!(change, ProcessChange::Ended { .. });
            let _ = events.send(event(at, change));
            if ended {
                ends.ended();
            }
        })
        .map_err(failed)?;
        self.nodes().insert(
            spec.name.clone(),
            Node::Known {
                process: Arc::clone(&process),
                listens: spec.listens.clone(),
            },
        );
        if let Some(id) = ProcessId::of(pid) {
            let act = JournalAction::Started {
                node: spec.name.clone(),
                process: id,
            };
            undo.add(self.journal(move |journal| journal.begin(act)).await?);
        }
        let (ready, line) = oneshot::channel();
        if let Some(output) = child.stdout.take() {
            let prefix = match &spec.ready {
                Ready::Line(prefix) => Some(prefix.clone()),
                _ => None,
            };
            log.copy(output, prefix, ready).map_err(failed)?;
        }
        Ok(Launched {
            process,
            at,
            line,
            log,
            log_from,
        })
    }

    /// Waits until the node is ready, or returns why it is not.
    pub(super) async fn ready(
        &self,
        spec: &NodeSpec,
        launched: &mut Launched,
    ) -> Result<(Nanos, Option<String>), StartFailure> {
        let mut state_rx = launched.process.state();
        let ended = async {
            match state_rx
                .wait_for(|state_rx| matches!(state_rx, ProcessState::Ended { .. }))
                .await
                .as_deref()
            {
                Ok(ProcessState::Ended { how, .. }) => how.clone(),
                _ => "exit status unknown".to_owned(),
            }
        };
        until_ready(spec, self.config.clock, &mut launched.line, ended).await
    }
}

pub(super) struct Launched {
    pub(super) process: Arc<Process>,
    pub(super) at: Nanos,
    pub(super) line: oneshot::Receiver<String>,
    pub(super) log: NodeLog,
    pub(super) log_from: u64,
}

/// The journal records of one incarnation of a node. They are marked as undone once the process has exited, even if
/// they are added after that.
#[derive(Debug)]
struct StartRecords {
    journal: Journal,
    /// Outstanding sequence numbers, and whether the process has exited.
    state: Mutex<(Vec<u64>, bool)>,
}

impl StartRecords {
    fn add(&self, seq: u64) {
        let mut state = lock(&self.state);
        state.0.push(seq);
        self.settle(&mut state);
    }

    fn ended(&self) {
        let mut state = lock(&self.state);
        state.1 = true;
        self.settle(&mut state);
    }

    fn settle(&self, state: &mut (Vec<u64>, bool)) {
        if state.1 {
            for seq in state.0.drain(..) {
                // If this record is lost, a sweep repeats the cleanup, which is harmless.
                let _ = self.journal.done(seq);
            }
        }
    }
}
