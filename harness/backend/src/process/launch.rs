//! Starts a node's process: journals it, captures its output and waits for readiness.

use std::{
    process::Stdio,
    sync::{Arc, Mutex},
    time::Duration,
};

use firedrill_core::{
    base::{Nanos, lock},
    history::{ProcessChange, ProcessEvent},
};
use tokio::sync::oneshot;

use super::{
    backend::{Node, ProcessBackend},
    child::{Process, ProcessState, Spawned},
    supervisor::Launch,
};
use crate::{
    BackendError, NodeSpec, Ready,
    connect::{ConnectOutcome, connect},
    journal::{Journal, JournalAction},
    namespace,
    node_log::NodeLog,
    otel_env,
    procfs::{MARKER, ProcessId, SYSTEM},
    ready::{Probes, StartFailure, until_ready},
};

/// How long a server may close its ports while it replaces one of its processes.
const REOPEN_TIME: Duration = Duration::from_millis(500);

impl ProcessBackend {
    /// Returns the request that makes a supervisor start the program of `spec`.
    pub(super) fn launch_request(&self, spec: &NodeSpec) -> Result<Launch, BackendError> {
        let mut env = spec.env.clone();
        let effective = otel_env::inherited().into_iter().chain(env.clone()).collect();
        env.extend(otel_env::resource_attributes(&effective, &spec.name, &self.config));
        env.insert(MARKER.to_owned(), self.run().to_owned());
        env.insert(SYSTEM.to_owned(), self.config.system.clone());
        if self.namespaces().is_some() {
            let (name, value) = namespace::ONE_ADDRESS_PER_NAME;
            env.entry(name.to_owned()).or_insert_with(|| value.to_owned());
        }
        Ok(Launch {
            program: spec.program.clone().into(),
            args: spec.args.clone(),
            env,
            dir: spec.dir.clone().into(),
            disk: spec.disk.as_ref().map(|it| it.mount.clone().into()),
            namespaces: self.namespaces().map(|it| it.entry(&spec.name)).transpose()?,
            origin: self.config.clock.origin_monotonic_ns(),
            ends_with_first: false,
        })
    }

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
        let log = self.config.log(&spec.name).map_err(failed)?;
        std::fs::create_dir_all(&spec.dir).map_err(failed)?;
        let mut launch = self.launch_request(spec)?;
        self.assertions
            .redirect(&spec.name, &self.config, &mut launch.env)
            .map_err(failed)?;
        let (errors, log_from) = (log.append().map_err(failed)?, log.len());
        let at = self.config.clock.now();
        let spawned = tokio::task::spawn_blocking(move || {
            Spawned::new(&launch, |command| {
                command.stdout(Stdio::piped()).stderr(errors);
            })
        });
        let spawned = spawned.await.map_err(|_| BackendError::Closed)?;
        if spawned.is_err() {
            self.journal(move |journal| journal.done(intent)).await?;
        }
        let mut spawned = spawned.map_err(failed)?;
        let (pid, output) = (spawned.pid, spawned.stdout.take());
        let is_up = self.net.is_up(&spec.name);
        is_up.send_replace(true);
        let event = {
            let (system, node) = self.config.locate(&spec.name);
            let (system, node) = (system.to_owned(), node.to_owned());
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
        let process = Process::watch(spawned, spec.stop, self.config.clock, move |at, change| {
            let ended = matches!(change, ProcessChange::Ended { .. });
            if ended {
                is_up.send_replace(false);
            }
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
        if let Some(output) = output {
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

    /// Ends a ready node when one of its processes has exited and all of its ports stay closed. Otherwise a helper
    /// process would hide that the server is gone.
    pub(super) fn watch_for_crash(&self, spec: &NodeSpec, process: Arc<Process>) {
        if spec.listens.is_empty() {
            return;
        }
        let (listens, dialer, clock) = (spec.listens.clone(), self.net.dialer(&spec.name), self.config.clock);
        let mut state = process.state();
        let watch = async move {
            'exits: loop {
                process.exits.notified().await;
                clock.sleep(REOPEN_TIME).await;
                for address in &listens {
                    if !matches!(connect(*address, &dialer, clock).await, ConnectOutcome::Refused) {
                        continue 'exits;
                    }
                }
                process.end_after_crash();
            }
        };
        tokio::spawn(async move {
            tokio::select! {
                biased;
                _ = state.wait_for(|state| matches!(state, ProcessState::Ended { .. })) => {}
                () = watch => {}
            }
        });
    }

    /// Waits until the node is ready, or returns why it is not.
    pub(super) async fn ready(
        &self,
        spec: &NodeSpec,
        launched: &mut Launched,
    ) -> Result<(Nanos, Option<String>), StartFailure> {
        let ended = async { launched.process.until_ended().await.2 };
        self.net.sync_listeners().await;
        let probes = Probes {
            dialer: &self.net.dialer(&spec.name),
            log: Some((&launched.log, launched.log_from)),
            commands: Some(self),
        };
        until_ready(spec, probes, self.config.clock, &mut launched.line, ended).await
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
